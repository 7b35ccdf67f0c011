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

/// Lists the files under a project directory that have this suffix.
pub fn files(directory: &str, suffix: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(file(directory)).unwrap() {
        let entry = entry.unwrap();
        let path = format!("{directory}/{}", entry.file_name().to_str().unwrap());
        if entry.file_type().unwrap().is_dir() {
            found.extend(files(&path, suffix));
        } else if path.ends_with(suffix) {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// Lists the pages of the manual, and the other documents.
pub fn documents() -> Vec<String> {
    let top = [
        "README.md",
        "SECURITY.md",
        "CONTRIBUTING.md",
        "RELEASING.md",
        "CHANGELOG.md",
        "ARCHITECTURE.md",
        "benches/README.md",
        "tests/README.md",
    ];
    top.iter().map(|&name| name.to_owned()).chain(files("docs", ".md")).collect()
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

/// A fenced code block, without the indentation of a list item that it is in.
pub struct CodeBlock {
    pub language: String,
    pub code: String,
}

/// A Markdown page, or one of its sections.
pub struct Markdown {
    /// Identifies the text when a test fails.
    name: String,
    text: String,
}

impl Markdown {
    pub fn new(name: &str, text: String) -> Self {
        Self { name: name.to_owned(), text }
    }

    /// Reads a page in the repository.
    #[track_caller]
    pub fn read(page: &str) -> Self {
        Self::new(page, text(page))
    }

    /// Returns the text below a second-level heading.
    #[track_caller]
    pub fn section(&self, heading: &str) -> Self {
        let name = format!("\"{heading}\" in {}", self.name);
        let Some((_, rest)) = self.text.split_once(&format!("\n## {heading}\n")) else {
            panic!("there is no section {name}");
        };
        Self { name, text: rest.split("\n## ").next().unwrap_or_default().to_owned() }
    }

    /// Substitutes the test's own addresses or paths for the documented ones.
    #[must_use]
    pub fn replace(&self, from: &str, to: &str) -> Self {
        Self::new(&self.name, self.text.replace(from, to))
    }

    /// Separates the running text from the fenced code blocks.
    fn split(&self) -> (String, Vec<CodeBlock>) {
        let mut running_text = String::new();
        let mut blocks = Vec::new();
        let mut lines = self.text.split_inclusive('\n');
        while let Some(line) = lines.next() {
            let Some(language) = line.trim().strip_prefix("```") else {
                running_text += line;
                continue;
            };

            let indentation = &line[..line.len() - line.trim_start().len()];
            let mut code = String::new();
            for line in lines.by_ref().take_while(|line| line.trim() != "```") {
                code += line.strip_prefix(indentation).unwrap_or(line);
            }
            blocks.push(CodeBlock { language: language.to_owned(), code });
        }
        (running_text, blocks)
    }

    pub fn code_blocks(&self) -> Vec<CodeBlock> {
        self.split().1
    }

    /// Returns the code of the blocks that are in `language`, of which there must be at least one.
    #[track_caller]
    pub fn blocks(&self, language: &str) -> Vec<String> {
        let mut blocks = self.code_blocks();
        blocks.retain(|block| block.language == language);
        assert!(!blocks.is_empty(), "{} has no {language} block", self.name);
        blocks.into_iter().map(|block| block.code).collect()
    }

    /// Returns the code of the first block in `language`.
    #[track_caller]
    pub fn block(&self, language: &str) -> String {
        self.blocks(language).remove(0)
    }

    /// Returns the code of the first block in `language` that contains `text`.
    #[track_caller]
    pub fn block_with(&self, language: &str, text: &str) -> String {
        let found = self.blocks(language).into_iter().find(|code| code.contains(text));
        found.unwrap_or_else(|| panic!("{} has no {language} block with `{text}`", self.name))
    }

    /// Returns the code spans, and the lines of the code blocks with continuation lines joined. Skips
    /// the output in `console` blocks.
    pub fn code_lines(&self) -> Vec<String> {
        let (running_text, blocks) = self.replace("\\\n", " ").split();
        let spans = running_text.split('`').skip(1).step_by(2);
        let mut lines: Vec<String> = spans.map(|span| span.replace('\n', " ")).collect();
        for block in blocks {
            for line in block.code.lines() {
                if block.language != "console" || line.contains("$ ") {
                    lines.push(line.to_owned());
                }
            }
        }
        lines
    }

    /// Returns the targets of all relative links.
    pub fn links(&self) -> Vec<String> {
        let (running_text, _) = self.split();
        let prose = running_text.split('`').step_by(2).collect::<Vec<_>>().join("`");
        let targets = prose.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
        targets.filter(|target| !target.contains("://")).map(ToOwned::to_owned).collect()
    }
}

/// Returns the first code block in `language` below a heading of `docs/recipes.md`.
#[track_caller]
pub fn recipe(heading: &str, language: &str) -> String {
    Markdown::read("docs/recipes.md").section(heading).block(language)
}

/// Returns a page's code blocks in `language`, and checks their number, so that a new one cannot go
/// untested.
#[track_caller]
pub fn all_blocks<const N: usize>(page: &str, language: &str) -> [String; N] {
    let blocks = Markdown::read(page).blocks(language);
    blocks.try_into().expect("the number of code blocks has changed")
}
