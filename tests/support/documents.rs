//! Reads tables, recipes and configuration keys from the documentation.

use core::fmt::Display;
use std::path::{Path, PathBuf};

/// Returns the path of a file in the repository.
pub fn file(name: &str) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2);
    root.expect("this crate is in tests/support").join(name)
}

/// Reads a file in the repository.
#[track_caller]
pub fn text(name: &str) -> String {
    std::fs::read_to_string(file(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// Returns the rows of every table whose first column has this header.
pub fn rows(text: &str, header: &str) -> Vec<Vec<String>> {
    let mut rows = Vec::new();
    let mut lines = text.lines();
    while lines.any(|line| line.starts_with(&format!("| {header} |"))) {
        let table = lines.by_ref().skip(1).take_while(|line| line.starts_with('|'));
        rows.extend(table.map(|line| {
            let cells = line.trim_matches('|').split(" | ");
            cells.map(|cell| cell.trim().to_owned()).collect()
        }));
    }
    rows
}

/// Returns the first column of every table that [`rows`] finds, sorted and including duplicates.
pub fn column(text: &str, header: &str) -> Vec<String> {
    let mut cells: Vec<String> =
        rows(text, header).into_iter().filter_map(|row| row.into_iter().next()).collect();
    cells.sort();
    cells
}

/// Builds a configuration that sets `key` to `value`. `NAME` in the key stands for the only voter.
pub fn with_key(key: &str, value: &str) -> String {
    let mut text = value.to_owned();
    for part in key.replace("NAME", "a").rsplit('.') {
        text = format!("{{{part}: {text}}}");
    }
    let text = text.trim_start_matches('{').strip_suffix('}').unwrap_or_default().to_owned();
    // A health check needs a command or a URL.
    let extra =
        if ["health.command", "health.http"].contains(&key) { "" } else { ", command: [x]}" };
    let text =
        match text.strip_suffix('}').filter(|_| key.starts_with("health.") && !extra.is_empty()) {
            Some(rest) => rest.to_owned() + extra,
            None => text,
        };
    if matches!(key, "voters" | "p2p_voters") { text } else { format!("voters: [a]\n{text}") }
}

/// Returns the diagnostics for an invalid value of `key`: errors, or warnings if the key might
/// belong to another program. `parse` returns the warnings or the errors of a configuration.
pub fn diagnostics<W: Display, E: Display>(
    key: &str,
    parse: impl Fn(&str) -> Result<Vec<W>, E>,
) -> String {
    match parse(&with_key(key, "{x: [y]}")) {
        Err(errors) => errors.to_string(),
        Ok(warnings) => {
            let name = key.rsplit('.').next().unwrap_or_default();
            let warnings = warnings.iter().map(|warning| format!("{warning}\n"));
            warnings.filter(|warning| warning.contains(name)).collect()
        }
    }
}

/// Returns the URL fragment of a heading.
pub fn anchor(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase();
    let kept = title.chars().filter(|&c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.map(|c| if c == ' ' { '-' } else { c }).collect()
}

/// Returns whether a page has a heading or an explicit anchor with this URL fragment.
pub fn has_anchor(page: &str, fragment: &str) -> bool {
    page.contains(&format!("<a id=\"{fragment}\">"))
        || page.lines().any(|line| line.starts_with('#') && anchor(line) == fragment)
}

/// Returns the first code block in `language` below a heading of `docs/recipes.md`.
#[track_caller]
pub fn recipe(heading: &str, language: &str) -> String {
    recipe_in(&text("docs/recipes.md"), heading, language)
}

/// Like [`recipe`], for another version of that page.
#[track_caller]
pub fn recipe_in(page: &str, heading: &str, language: &str) -> String {
    let (_, rest) = page.split_once(&format!("\n## {heading}\n")).expect(heading);
    let section = rest.split("\n## ").next().unwrap_or_default();
    let (_, block) = section.split_once(&format!("```{language}\n")).expect(language);
    block.split("```").next().unwrap_or_default().to_owned()
}

/// Returns the code blocks of a page that are in `language`.
#[track_caller]
pub fn code_blocks(page: &str, language: &str) -> Vec<String> {
    let page = text(page);
    let opening = format!("{language}\n");
    let blocks = page.split("```").filter_map(|block| block.strip_prefix(&opening));
    blocks.map(ToOwned::to_owned).collect()
}

/// Like [`code_blocks`], but checks their number, so that a new one cannot go untested.
#[track_caller]
pub fn all_blocks<const N: usize>(page: &str, language: &str) -> [String; N] {
    code_blocks(page, language).try_into().expect("the number of code blocks has changed")
}
