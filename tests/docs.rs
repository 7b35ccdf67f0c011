//! Checks the documentation against the code: routes, exit statuses, events, metrics, configuration
//! keys and links.
//!
//! `UPDATE=1 cargo test --test docs` regenerates the reference tables.

#![cfg(test)]

use ringrift_client::api::ErrorCode;
use ringrift_p2p::Exit;
use ringrift_p2p::internals::config;
use ringrift_p2p::internals::http;
use ringrift_p2p::internals::telemetry::events::{self, EventKind};
use ringrift_p2p::internals::telemetry::{FAMILIES, Family, MetricType};
use ringrift_proto::election::{LossCause, Refused};
use std::collections::BTreeSet;
use std::process::Command;
use support::documents::{
    Markdown, anchor, column, diagnostics, documents, file, files, has_anchor, rows, text, with_key,
};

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
fn code_is_read_by_section_and_language() {
    let text = "\n## A\n1. [`x](y)`](z.md)\n   ```sh\n   one \\\n    two\n   ```\n## B\n```sh\nthree\n```\n";
    let section = Markdown::new("sample", text.to_owned()).section("A");
    assert_eq!(section.blocks("sh"), ["one \\\n two\n"]);
    assert_eq!(section.code_lines(), ["x](y)", "one      two"]);
    assert_eq!(section.links(), ["z.md"]);
}

#[test]
fn every_route_is_documented_once() {
    let served = http::routes().filter(|(method, _)| *method != "HEAD");
    let served = sorted(served.map(|(method, path)| format!("`{method} {path}`")));
    assert_eq!(column(&text("docs/reference/api.md"), "route"), served);
}

/// Asserts that the block between `header` and the next empty line equals `generated`. With
/// `UPDATE=1`, rewrites it.
fn assert_generated(document: &str, header: &str, generated: &str) {
    let page = text(document);
    let (before, old) = page.split_once(header).expect(header);
    let after = old.split_once("\n\n").map_or(String::new(), |(_, after)| format!("\n{after}"));
    let updated = format!("{before}{header}{generated}{after}");
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(file(document), &updated).unwrap();
    }
    assert!(page == updated, "{document} is out of date: run UPDATE=1 cargo test --test docs");
}

#[test]
fn problem_list_is_current() {
    let all = http::problem_codes().map(|(code, meaning)| format!("- `{code}`: {meaning}\n"));
    let header = "<!-- generated: problems -->\n\n";
    assert_generated("docs/reference/api.md", header, &all.collect::<String>());
}

#[test]
fn error_code_table_is_current() {
    let source = text("client/src/api/codes.rs");
    let (_, table) = source.split_once("pub enum ErrorCode {").unwrap();
    let (table, _) = table.split_once('}').unwrap();
    let rows = sorted(table.split("/// ").skip(1).map(|entry| {
        let (meaning, variant) = entry.split_once('\n').unwrap();
        format!("| `{}` | {meaning} |\n", variant.split('"').nth(1).unwrap())
    }));
    assert_generated("docs/reference/errors.md", "| code | meaning |\n|---|---|\n", &rows.concat());
}

#[test]
fn every_refusal_has_a_declared_error_code() {
    for code in Refused::CODES {
        assert!(ErrorCode::from_name(code).is_some(), "add {code} to client/src/api/codes.rs");
    }
}

#[test]
fn loss_cause_table_is_current() {
    let row = |cause: LossCause| format!("| `{}` | {cause} |\n", cause.as_str());
    let header = "| cause | meaning |\n|---|---|\n";
    assert_generated("docs/reference/configuration.md", header, &LossCause::ALL.map(row).concat());
}

#[test]
fn every_exit_status_is_documented_once() {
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
    assert_eq!(column(&text("docs/reference/configuration.md"), "exit status"), codes);
}

/// Returns the words of a line of Markdown, without backticks and the targets of links.
fn plain_words(markdown: &str) -> Vec<String> {
    let mut plain = markdown.replace(['`', '['], "");
    while let Some((before, link)) = plain.split_once("](") {
        let (_, after) = link.split_once(')').unwrap();
        plain = format!("{before}{after}");
    }
    plain.split_whitespace().map(str::to_owned).collect()
}

/// The man page is generated from the same text as the help.
#[test]
fn help_describes_exit_statuses_as_the_manual_does() {
    let output = Command::new(env!("CARGO_BIN_EXE_ringrift-p2p")).arg("--help").output().unwrap();
    let help = String::from_utf8(output.stdout).unwrap();
    let (_, list) = help.split_once("\nExit status:\n").unwrap();
    let (list, _) = list.split_once("\n\n").unwrap();

    let table = rows(&text("docs/reference/configuration.md"), "exit status").concat().join(" ");
    assert_eq!(plain_words(list).join(" "), plain_words(&table).join(" "));
}

#[test]
fn event_table_is_current() {
    let row = |kind: &EventKind| {
        let fields: Vec<String> = kind.fields.iter().map(|field| format!("`{field}`")).collect();
        format!("| `{}` | {} | {} |\n", kind.name, fields.join(", "), kind.meaning)
    };
    let header = "| event | fields | meaning |\n|---|---|---|\n";
    assert_generated(
        "docs/reference/events.md",
        header,
        &events::kinds().map(row).collect::<String>(),
    );
}

/// Only keys declared with `group!` are generated. The other rows are written by hand.
#[test]
fn configuration_tables_are_current() {
    let page = text("docs/reference/configuration.md");
    let mut lines: Vec<String> = page.lines().map(ToOwned::to_owned).collect();
    let mut previous_row = None;
    for [key, default, meaning] in config::documented_keys() {
        let row = format!("| {key} | {default} | {meaning} |");
        match (lines.iter().position(|line| line.starts_with(&format!("| {key} |"))), previous_row)
        {
            (Some(at), _) => {
                lines[at] = row;
                previous_row = Some(at);
            }
            // A new key goes after the key declared before it.
            (None, Some(at)) => {
                lines.insert(at + 1, row);
                previous_row = Some(at + 1);
            }
            (None, None) => panic!("{key} needs a table"),
        }
    }
    let updated = lines.join("\n") + "\n";
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(file("docs/reference/configuration.md"), &updated).unwrap();
    }
    assert!(page == updated, "the tables are out of date: run UPDATE=1 cargo test --test docs");
}

#[test]
fn every_configuration_key_is_documented_once_with_its_default() {
    let rows = rows(&text("docs/reference/configuration.md"), "key");
    let keys: Vec<&str> = rows.iter().map(|row| row[0].trim_matches('`')).collect();
    assert_eq!(keys.len(), keys.iter().collect::<BTreeSet<_>>().len(), "a key is listed twice");
    let plain = config::parse("voters: [a]").unwrap().config;
    let with_health_check = config::parse(&with_key("health.command", "[x]")).unwrap().config;
    for (key, row) in keys.iter().zip(&rows) {
        // `diagnostics` gives the key an invalid value. An error proves that the parser reads it.
        let error = diagnostics(key, |text| config::parse(text).map(|loaded| loaded.warnings));
        assert!(error.contains(&key.replace("NAME", "a")), "{key} is not read: {error}");
        let default = row[1].strip_prefix('`').and_then(|cell| cell.strip_suffix('`'));
        if let Some(default) = default.filter(|cell| !cell.contains('`')) {
            let mut config = config::parse(&with_key(key, default)).unwrap().config;
            let expected = if key.starts_with("health.") { &with_health_check } else { &plain };
            config.hash.clone_from(&expected.hash);
            assert_eq!(config, *expected, "{default} is not the default of {key}");
        }
    }
    for known in config::known_keys() {
        let inner = format!("{known}.");
        let has_row = |key: &&str| **key == known || key.starts_with(&inner);
        assert!(keys.iter().any(has_row), "{known} is not documented");
    }
}

#[test]
fn documented_metrics_exist() {
    let known: BTreeSet<&str> = FAMILIES.iter().map(|family| family.name).collect();
    // Crate names share the prefix, which also occurs alone in patterns.
    let other =
        ["ringrift_p2p", "ringrift_p2p_", "ringrift_wire", "ringrift_proto", "ringrift_client"];
    // So do the playbook's variables.
    let playbook = text("examples/playbook.yml");
    let mut count = 0;
    for document in documents() {
        // The changelog names the metrics that have been removed.
        if document == "CHANGELOG.md" {
            continue;
        }

        let text = text(&document);
        let words = text.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'));
        for metric in words.filter(|word| word.starts_with("ringrift_") && !other.contains(word)) {
            if document == "docs/automation.md" && playbook.contains(metric) {
                continue;
            }
            assert!(known.contains(metric), "{document} names {metric}, which does not exist");
            count += 1;
        }
    }
    assert!(count > FAMILIES.len() / 2, "only {count} were found");
}

#[test]
fn metric_list_is_current() {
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
    assert_generated("docs/reference/metrics.md", "<!-- generated: metrics -->\n\n", &list);
}

/// Returns the value of a key in the text of one alert rule.
fn rule_field<'a>(rule: &'a str, key: &str) -> Option<&'a str> {
    rule.lines().find_map(|line| line.trim_start().strip_prefix(key)?.strip_prefix(": "))
}

#[test]
fn alert_table_matches_the_rules() {
    let rules = text("config/prometheus/alerts.yaml");
    let shipped = sorted(rules.split("- alert: ").skip(1).map(|rule| {
        let name = rule.lines().next().unwrap();
        let labels = rule_field(rule, "labels").expect(name);
        let severity = labels.trim_start_matches("{severity: ").trim_end_matches('}');
        let duration = rule_field(rule, "for").unwrap_or("at once");
        let runbook = rule_field(rule, "runbook").expect(name);
        let link = runbook.strip_prefix("docs/").map_or(format!("../{runbook}"), str::to_owned);
        format!("[`{name}`](../{link}) | {severity} | {duration}")
    }));
    let table = rows(&text("docs/reference/metrics.md"), "alert");
    let documented = sorted(table.iter().map(|row| row[..3].join(" | ")));
    for row in &shipped {
        assert!(documented.contains(row), "docs/reference/metrics.md lacks the row {row}");
    }
    assert_eq!(documented, shipped);
}

#[test]
fn readme_agrees_with_the_failover_table() {
    let readme = text("README.md");
    let table = rows(&text("docs/failover.md"), "set-up");
    for (set_up, claim) in [("on a LAN", "on a LAN"), ("only by Tailscale", "if only Tailscale")] {
        let row = table.iter().find(|row| row[0].contains(set_up)).expect(set_up);
        let expected = format!("**{}** {claim}", row[1]);
        assert!(readme.contains(&expected), "the README should say: {expected}");
    }
}

#[test]
fn documented_cargo_targets_exist() {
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
            let paths = directories
                .iter()
                .flat_map(|dir| [format!("{dir}/{name}.rs"), format!("{dir}/{name}/main.rs")]);
            let exists = paths.into_iter().any(|path| file(&path).exists());
            assert!(exists, "{document}: there is no `{} {name}`", pair[0]);
            count += 1;
        }
    }
    assert!(count > 10, "only {count} were found");
}

#[test]
fn every_page_is_in_the_book_and_the_index() {
    // The book omits the index, which mdbook would make its front page instead of start.md.
    let summary = text("docs/SUMMARY.md");
    let index = text("docs/README.md");
    for document in files("docs", ".md") {
        let page = document.trim_start_matches("docs/");
        if matches!(page, "SUMMARY.md" | "README.md") {
            continue;
        }

        let link = format!("]({page})");
        assert!(summary.contains(&link), "the book lacks {page}");
        assert!(page == "start.md" || index.contains(&link), "the index lacks {page}");
    }
}

#[test]
fn every_page_is_in_the_package() {
    let manifest = text("Cargo.toml");
    for document in documents() {
        let directory = document.rsplit_once('/').map_or("", |(directory, _)| directory);
        let pattern = match document.strip_prefix("docs/s") {
            Some("tart.md") => continue,
            Some(rest) if !rest.starts_with('t') => "s[!t]*.md",
            None if directory == "docs" => "[!s]*.md",
            _ => "*.md",
        };
        let assets = [format!("[\"{document}\""), format!("[\"{directory}/{pattern}\"")];
        let is_listed = assets.iter().any(|asset| manifest.contains(asset));
        assert!(is_listed, "the Debian package lacks {document}");
    }
}

#[test]
fn links_resolve() {
    assert_eq!(anchor("## Files, signals, `exit` codes"), "files-signals-exit-codes");
    let mut count = 0;
    for document in documents() {
        for link in Markdown::read(&document).links() {
            let (target, heading) = link.split_once('#').unwrap_or((&link, ""));
            let here = file(&document);
            let target = if target.is_empty() { here } else { here.parent().unwrap().join(target) };
            assert!(target.exists(), "{document}: {link} is broken");
            if !heading.is_empty() {
                let page = std::fs::read_to_string(&target).unwrap();
                assert!(
                    has_anchor(&page, heading),
                    "{document}: {link} points to a missing heading"
                );
            }
            count += 1;
        }
    }
    assert!(count > 50, "only {count} links were found");
}

/// The alert rules, messages and examples of the last release point at these, and stay installed
/// during an upgrade.
#[test]
fn links_in_released_alerts_and_messages_resolve() {
    for link in text("tests/fixtures/links.txt").lines() {
        let (page, fragment) = link.split_once('#').unwrap_or((link, ""));
        let page = text(page);
        assert!(fragment.is_empty() || has_anchor(&page, fragment), "{link}");
    }
}

/// The alert rules of this release stay installed during the next upgrade.
#[test]
fn links_in_the_alert_rules_are_recorded() {
    let recorded = text("tests/fixtures/links.txt");
    for rule in text("config/prometheus/alerts.yaml").split("- alert: ").skip(1) {
        let link = rule_field(rule, "runbook").expect(rule);
        assert!(
            recorded.lines().any(|line| line == link),
            "add {link} to tests/fixtures/links.txt"
        );
    }
}

/// `systemctl revert`, the usual way to undo an edit, deletes the command of our units.
#[test]
fn advice_to_edit_a_unit_says_how_to_undo_it() {
    let mut count = 0;
    for page in files("docs", ".md") {
        for paragraph in text(&page).split("\n\n") {
            if paragraph.contains("systemctl edit ringrift-") {
                assert!(paragraph.contains("#undo-systemctl-edit)"), "{page}: {paragraph}");
                count += 1;
            }
        }
    }
    assert!(count > 0);
}

/// curl sends even a request for localhost to the proxy in `http_proxy`.
#[test]
fn examples_and_health_checks_bypass_proxies() {
    let mut commands = Vec::new();
    for script in files("examples", ".sh") {
        commands.extend(text(&script).lines().map(str::to_owned));
    }
    for page in documents() {
        for line in Markdown::read(&page).code_lines() {
            let is_check = line.contains("curl -f") || line.ends_with("/health");
            let is_sample_request = line.contains("curl -i");
            if is_check && !is_sample_request {
                commands.push(line);
            }
        }
    }

    commands.retain(|command| command.contains("curl -") && command.contains("localhost"));
    assert!(commands.len() > 10, "{commands:#?}");
    commands.retain(|command| !command.contains("--noproxy '*'"));
    assert!(commands.is_empty(), "{commands:#?}");
}
