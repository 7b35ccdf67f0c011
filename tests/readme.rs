//! The documents, held against the code and against each other.
//!
//! Every route, exit code, event, metric and configuration key is documented once. Links resolve.
//! `UPDATE=1 cargo test --test readme` writes the lists anew that the code knows: events, metrics, problems, causes, keys.

#![cfg(test)]

#[path = "support/documents.rs"]
mod documents;

use clap::Parser as _;
use clap::error::ErrorKind;
use documents::{column, complaint, file, rows, text, with_key};
use ringrift_p2p::cli::{Arguments, Exit};
use ringrift_p2p::config;
use ringrift_p2p::http;
use ringrift_p2p::telemetry::events::{self, EventKind};
use ringrift_p2p::telemetry::metrics::{FAMILIES, Family, MetricType};
use ringrift_proto::election::LossCause;
use std::collections::BTreeSet;

/// The files below a directory of the project whose names end like this.
fn files(directory: &str, end: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(file(directory)).unwrap() {
        let entry = entry.unwrap();
        let path = format!("{directory}/{}", entry.file_name().to_str().unwrap());
        if entry.file_type().unwrap().is_dir() {
            found.extend(files(&path, end));
        } else if path.ends_with(end) {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// Every document.
fn documents() -> Vec<String> {
    let top = ["README.md", "SECURITY.md", "CONTRIBUTING.md", "CHANGELOG.md"];
    top.iter().map(|&name| name.to_owned()).chain(files("docs", ".md")).collect()
}

/// A document without its code.
fn prose(markdown: &str) -> String {
    let mut fenced = false;
    let lines = markdown.lines().filter(|line| {
        let fence = line.trim_start().starts_with("```");
        fenced ^= fence;
        !fenced && !fence && !line.starts_with("    ")
    });
    let text = lines.collect::<Vec<_>>().join("\n");
    text.split('`').step_by(2).collect::<Vec<_>>().join("`")
}

fn sorted(names: impl Iterator<Item = String>) -> Vec<String> {
    let mut names: Vec<String> = names.collect();
    names.sort();
    names
}

#[test]
fn tables_are_read_by_their_header() {
    let text =
        "| a | b |\n|---|---|\n| 3 | 2 |\n| 1 | |\n\n| c |\n|---|\n| 5 |\n\n| a |\n|---|\n| 0 |\n";
    assert_eq!(column(text, "a"), ["0", "1", "3"]);
    assert_eq!(column(text, "c"), ["5"]);
    assert!(column(text, "x").is_empty());
}

#[test]
fn every_route_is_documented_once() {
    let served = http::routes().filter(|(method, _)| *method != "HEAD");
    let served = sorted(served.map(|(method, path)| format!("`{method} {path}`")));
    assert_eq!(column(&text("docs/http.md"), "route"), served);
}

/// Holds what follows these words, up to an empty line, against what the code says. `UPDATE=1` writes it anew.
fn is_as_in_the_code(document: &str, words: &str, said: &str) {
    let page = text(document);
    let (before, old) = page.split_once(words).expect(words);
    let after = old.split_once("\n\n").map_or(String::new(), |(_, after)| format!("\n{after}"));
    let now = format!("{before}{words}{said}{after}");
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(file(document), &now).unwrap();
    }
    assert!(page == now, "{document} is old: run UPDATE=1 cargo test --test readme");
}

#[test]
fn the_list_of_problems_is_that_of_the_code() {
    let all = http::problem_codes().map(|(code, meaning)| format!("- `{code}`: {meaning}\n"));
    let words = "which is also the label of the metric\n`ringrift_p2p_problem`:\n\n";
    is_as_in_the_code("docs/http.md", words, &all.collect::<String>());
}

#[test]
fn the_list_of_causes_is_that_of_the_code() {
    let row = |cause: LossCause| format!("| `{}` | {cause} |\n", cause.as_str());
    let words = "| cause | why this node leads no longer |\n|---|---|\n";
    is_as_in_the_code("docs/hooks.md", words, &LossCause::ALL.map(row).concat());
}

#[test]
fn every_exit_code_is_documented_once() {
    let all = [
        Exit::Success,
        Exit::NoLeader,
        Exit::Usage,
        Exit::Unavailable,
        Exit::Invariant,
        Exit::VoteStore,
        Exit::Refused,
    ];
    let codes = all.map(|exit| exit.code().to_string());
    assert_eq!(column(&text("docs/operations.md"), "exit code"), codes);
}

#[test]
fn the_list_of_events_is_that_of_the_code() {
    let row = |kind: &EventKind| {
        let fields: Vec<String> = kind.fields.iter().map(|field| format!("`{field}`")).collect();
        format!("| `{}` | {} | {} |\n", kind.name, fields.join(", "), kind.meaning)
    };
    let words = "| event | fields | meaning |\n|---|---|---|\n";
    is_as_in_the_code("docs/events.md", words, &events::kinds().map(row).collect::<String>());
}

/// The keys of a group are declared in one place; the others have rules of their own, and rows that are written by hand.
#[test]
fn the_tables_of_keys_are_those_of_the_code() {
    let page = text("docs/configuration.md");
    let mut lines: Vec<String> = page.lines().map(ToOwned::to_owned).collect();
    let mut before = None;
    for [key, default, meaning] in config::documented() {
        let row = format!("| {key} | {default} | {meaning} |");
        match (lines.iter().position(|line| line.starts_with(&format!("| {key} |"))), before) {
            (Some(at), _) => {
                lines[at] = row;
                before = Some(at);
            }
            // A new one follows the one that is declared before it.
            (None, Some(at)) => {
                lines.insert(at + 1, row);
                before = Some(at + 1);
            }
            (None, None) => panic!("{key} needs a table"),
        }
    }
    let now = lines.join("\n") + "\n";
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(file("docs/configuration.md"), &now).unwrap();
    }
    assert!(page == now, "it is old: run UPDATE=1 cargo test --test readme");
}

#[test]
fn every_configuration_key_is_documented_once_with_its_default() {
    let rows = rows(&text("docs/configuration.md"), "key");
    let keys: Vec<&str> = rows.iter().map(|row| row[0].trim_matches('`')).collect();
    assert_eq!(keys.len(), keys.iter().collect::<BTreeSet<_>>().len(), "one stands there twice");
    let plain = config::parse("voters: [a]").unwrap().config;
    let checked = config::parse(&with_key("health.command", "[x]")).unwrap().config;
    for (key, row) in keys.iter().zip(&rows) {
        // The program knows the key: it complains of a value that no key can have.
        let said = complaint(key);
        assert!(said.contains(&key.replace("NAME", "a")), "{key} is not read: {said}");
        let default = row[1].strip_prefix('`').and_then(|cell| cell.strip_suffix('`'));
        if let Some(default) = default.filter(|cell| !cell.contains('`')) {
            let mut config = config::parse(&with_key(key, default)).unwrap().config;
            let usual = if key.starts_with("health.") { &checked } else { &plain };
            config.hash.clone_from(&usual.hash);
            assert_eq!(config, *usual, "{default} is not the default of {key}");
        }
    }
    for known in config::known_keys() {
        let inner = format!("{known}.");
        let has_row = |key: &&str| **key == known || key.starts_with(&inner);
        assert!(keys.iter().any(has_row), "{known} is not documented");
    }
}

/// What is in the code of a document, in lines; one that ends with a backslash goes on in the next.
fn code(markdown: &str) -> Vec<String> {
    let joined = markdown.replace("\\\n", " ");
    let mut blocks = joined.split("```");
    let mut lines = Vec::new();
    while let Some(text) = blocks.next() {
        let spans = text.split('`').skip(1).step_by(2);
        lines.extend(spans.map(|span| span.replace('\n', " ")));
        lines.extend(blocks.next().into_iter().flat_map(str::lines).map(ToOwned::to_owned));
    }
    lines
}

#[test]
fn every_command_that_is_printed_has_arguments_that_exist() {
    let mut count = 0;
    for document in documents() {
        for line in code(&text(&document)) {
            let words = line.split_whitespace().skip_while(|&word| word != "ringrift-p2p");
            let words: Vec<&str> =
                words.take_while(|word| !["#", ">", "|", "&&"].contains(word)).collect();
            // In `journalctl -u ringrift-p2p -n 50` and `chown ringrift-p2p /etc` it is no command.
            if words.get(1).is_none_or(|word| !word.starts_with(|c: char| c.is_ascii_lowercase())) {
                continue;
            }
            if let Err(error) = Arguments::try_parse_from(&words) {
                // A text may name a command without its arguments.
                let named = error.kind() == ErrorKind::MissingRequiredArgument;
                assert!(named, "{document}: {error}");
            }
            count += 1;
        }
    }
    assert!(count > 30, "only {count} were found");
}

#[test]
fn every_metric_that_is_named_exists() {
    let known: BTreeSet<&str> = FAMILIES.iter().map(|family| family.name).collect();
    // Crates and modules begin likewise.
    let other = ["ringrift_p2p", "ringrift_wire", "ringrift_proto", "ringrift_client"];
    let mut count = 0;
    for document in documents() {
        let text = text(&document);
        let words = text.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'));
        for metric in words.filter(|it| it.starts_with("ringrift_") && !other.contains(it)) {
            assert!(known.contains(metric), "{document} names {metric}, which does not exist");
            count += 1;
        }
    }
    assert!(count > FAMILIES.len() / 2, "only {count} were found");
}

#[test]
fn the_list_of_metrics_is_that_of_the_code() {
    let row = |family: &Family| {
        let Family { name, kind, labels, help, .. } = family;
        let labels =
            if labels.is_empty() { String::new() } else { format!("{{{}}}", labels.join(",")) };
        let kind = match kind {
            MetricType::GAUGE => String::new(),
            other => format!(" ({})", format!("{other:?}").to_lowercase()),
        };
        format!("- `{name}{labels}`{kind}:\n  {help}\n")
    };
    let list: String = FAMILIES.iter().map(row).collect();
    is_as_in_the_code("docs/metrics.md", "shows which to watch.\n\n", &list);
}

#[test]
fn the_runbook_quotes_what_the_program_says() {
    let sources: Vec<String> = ["src", "proto"].iter().flat_map(|it| files(it, ".rs")).collect();
    // Comments and tests may quote what the program no longer says.
    let code = |name: &String| -> String {
        let text = text(name);
        let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
        lines.filter(|line| !line.trim_start().starts_with("//")).collect()
    };
    let sources: String = sources.iter().filter(|it| !it.contains("/tests")).map(code).collect();
    let page = text("docs/runbook.md");
    let reasons = column(&page, "the reason begins with");
    let codes = column(&page, "`error_code`");
    assert!(reasons.len() > 5 && codes.len() > 3, "{reasons:?} {codes:?}");
    for reason in reasons {
        // X stands for a name, N for a number.
        let words = reason.trim_end_matches([' ', 'X', 'N']);
        // Where a node tells of another one, it has that one's name there.
        let of_any = words.replace("this voter", "{who}");
        let is_said = sources.contains(words) || sources.contains(&of_any);
        assert!(is_said, "no reason begins with {words:?}");
    }
    for code in codes.iter().flat_map(|cell| cell.split(", ")) {
        let word = code.replace('`', "\"");
        assert!(sources.contains(&word), "there is no error code {code}");
    }
}

#[test]
fn every_test_that_is_named_exists() {
    let sources: Vec<String> =
        ["tests", "src", "proto", "wire"].iter().flat_map(|it| files(it, ".rs")).collect();
    let sources: String = sources.iter().map(|name| text(name)).collect();
    for document in documents() {
        let text = text(&document);
        // Names of tests are sentences.
        let names = text.split('`').filter(|word| word.matches('_').count() >= 6);
        for name in names.filter(|it| it.chars().all(|c| c.is_ascii_lowercase() || c == '_')) {
            let there = sources.contains(&format!("fn {name}("));
            assert!(there, "{document} names the test {name}, which does not exist");
        }
    }
}

#[test]
fn every_test_and_bench_target_of_a_command_exists() {
    let mut count = 0;
    for document in documents() {
        let text = text(&document);
        let words: Vec<&str> = text.split(|c: char| c.is_whitespace() || c == '`').collect();
        for pair in words.windows(2) {
            let directories: &[&str] = match pair[0] {
                "--test" => &["tests", "wire/tests"],
                "--bench" => &["benches"],
                _ => continue,
            };
            let name = pair[1].trim_matches(|c: char| !c.is_alphanumeric() && c != '_');
            let places = directories
                .iter()
                .flat_map(|it| [format!("{it}/{name}.rs"), format!("{it}/{name}/main.rs")]);
            let there = places.into_iter().any(|it| file(&it).exists());
            assert!(there, "{document}: there is no `{} {name}`", pair[0]);
            count += 1;
        }
    }
    assert!(count > 10, "only {count} were found");
}

#[test]
fn every_document_is_a_page_of_the_book() {
    let summary = text("docs/SUMMARY.md");
    for document in files("docs", ".md") {
        let page = document.trim_start_matches("docs/");
        assert!(page == "SUMMARY.md" || summary.contains(&format!("]({page})")), "{document}");
    }
}

/// What a heading is called in a link.
fn anchor(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase();
    let kept = title.chars().filter(|&c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.map(|c| if c == ' ' { '-' } else { c }).collect()
}

/// The targets of the links of a document, without those to other sites.
fn links(markdown: &str) -> Vec<String> {
    let prose = prose(markdown);
    let targets = prose.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
    targets.filter(|target| !target.contains("://")).map(ToOwned::to_owned).collect()
}

#[test]
fn every_link_leads_to_a_file_and_a_heading() {
    assert_eq!(anchor("## Files, signals, `exit` codes"), "files-signals-exit-codes");
    let mut count = 0;
    for document in documents() {
        for link in links(&text(&document)) {
            let (target, heading) = link.split_once('#').unwrap_or((&link, ""));
            let here = file(&document);
            let target = if target.is_empty() { here } else { here.parent().unwrap().join(target) };
            assert!(target.exists(), "{document}: {link} leads nowhere");
            if !heading.is_empty() {
                let there = std::fs::read_to_string(&target).unwrap();
                let mut headings = there.lines().filter(|line| line.starts_with('#'));
                assert!(
                    headings.any(|it| anchor(it) == heading),
                    "{document}: {link} has no heading"
                );
            }
            count += 1;
        }
    }
    assert!(count > 50, "only {count} links were found");
}
