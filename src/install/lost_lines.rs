//! Finds the lines of an environment file that are meant to set a variable, but do not.
//!
//! A node that has lost its admin token starts without one, and clients that send it keep working,
//! so nobody would notice. No message contains a value, or anything that may be part of one.

use ringrift_client::environment_file::{EnvironmentFile, Rejection, is_variable_name};
use ringrift_client::text::{INVISIBLE_CHARS, REPLACEMENT};
use ringrift_client::token::{FILE_VARIABLE, VARIABLE};
use std::collections::BTreeMap;
use std::path::Path;

use crate::config::token::READ_VARIABLE;

const TOKEN_VARIABLES: [&str; 3] = [VARIABLE, FILE_VARIABLE, READ_VARIABLE];

/// Once the node has the admin token, it rejects renewals and releases from a `lock` that started
/// without it, whereas a node without a token accepts a `lock` that has one.
const RESTART: &str =
    "Then restart the services that read this file: any that run `lock` first, and the node last";

/// What systemd loses from the service's environment files.
#[derive(Default)]
pub struct Losses {
    /// The lines whose loss costs the service a token.
    pub tokens: Vec<String>,
    /// The other lines.
    pub warnings: Vec<String>,
}

impl Losses {
    /// Examines the file at `path`, which has these `bytes`. `variables` is the environment that the
    /// service ends up with.
    pub(super) fn add(
        &mut self,
        path: &Path,
        bytes: &[u8],
        file: &EnvironmentFile,
        variables: &BTreeMap<String, String>,
    ) {
        let lines = find(bytes, file);
        if lines.is_empty()
            && let Some(rejection) = file.rejection
        {
            let (reason, remedy) = Cause::Rejected(rejection).explain("");
            let path = path.display();
            self.warnings.push(format!("systemd ignores {path}, because {reason}. {remedy}"));
        }

        for line in lines {
            let list = if line.loses_token(file, variables) {
                &mut self.tokens
            } else {
                &mut self.warnings
            };
            list.push(line.describe(path));
        }
    }
}

/// An assignment that has no effect.
struct LostLine {
    number: usize,
    name: String,
    /// The rest of the line.
    value: String,
    cause: Cause,
    /// Whether systemd writes the value to the journal at each start.
    is_logged: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Export,
    InvisibleCharacter,
    Malformed,
    /// The assignment was appended to a line that had no line ending.
    Appended,
    /// The line is part of the value that starts in this one.
    InsideValue(usize),
    InsideComment,
    Rejected(Rejection),
}

impl Cause {
    /// Returns the reason why the variable `name` is lost, and the remedy.
    fn explain(self, name: &str) -> (String, String) {
        let rewrite = format!(
            "To set the variable, replace the line with `{name}=` and the complete, literal value, \
             because systemd does not expand variables or commands"
        );
        match self {
            Self::Export => ("the line starts with `export`".to_owned(), rewrite),
            Self::InvisibleCharacter => (
                "the line has an invisible character, such as a byte order mark".to_owned(),
                rewrite,
            ),
            Self::Malformed => (format!("the line does not start with `{name}=`"), rewrite),
            Self::Appended => (
                "it has been appended to another assignment or a comment".to_owned(),
                format!("Insert a line break before the last `{name}=` in that line"),
            ),
            Self::InsideValue(start) => (
                format!("it is part of the value that starts in line {start}"),
                "Close that value's quote, or remove its final backslash".to_owned(),
            ),
            Self::InsideComment => (
                "the comment above it ends in a backslash".to_owned(),
                "Remove that backslash".to_owned(),
            ),
            Self::Rejected(Rejection::Nul(line)) => (
                format!("a NUL byte in line {line} invalidates the whole file"),
                "Save the file as UTF-8".to_owned(),
            ),
            Self::Rejected(Rejection::InvalidText(line)) => (
                format!("line {line} is not valid UTF-8, which invalidates the whole file"),
                "Save the file as UTF-8".to_owned(),
            ),
        }
    }
}

impl LostLine {
    /// Returns whether this is a token that neither a later line overrides, nor another one provides.
    fn loses_token(&self, file: &EnvironmentFile, variables: &BTreeMap<String, String>) -> bool {
        let is_overridden = file
            .accepted()
            .any(|later| later.name == self.name && *later.lines.start() > self.number);
        // A file that a shell also reads may have `export TOKEN=$TOKEN`.
        let lost = self.value.trim_matches(['"', '\'']);
        let is_own_value =
            lost.strip_prefix('$').is_some_and(|name| name.trim_matches(['{', '}']) == self.name);
        let is_provided =
            variables.get(&self.name).is_some_and(|value| lost == value || is_own_value);
        TOKEN_VARIABLES.contains(&self.name.as_str())
            && !self.value.is_empty()
            && !is_overridden
            && !is_provided
    }

    fn describe(&self, path: &Path) -> String {
        let Self { number, name, .. } = self;
        let (reason, remedy) = self.cause.explain(name);
        let logged = match name.as_str() {
            _ if !self.is_logged => "",
            VARIABLE | READ_VARIABLE => {
                " At each start, systemd has logged the value in the journal, so replace the token \
                 with a new one."
            }
            _ => {
                " At each start, systemd has logged the value in the journal, so replace it if it \
                 is confidential."
            }
        };
        format!(
            "systemd ignores {name} in line {number} of {}, because {reason}.{logged} {remedy}. \
             {RESTART}",
            path.display()
        )
    }
}

/// Compares each line, as a person would read it, with what systemd has made of it.
fn find(bytes: &[u8], file: &EnvironmentFile) -> Vec<LostLine> {
    let text = String::from_utf8_lossy(bytes);
    let mut lost = Vec::new();
    for (number, line) in (1..).zip(text.split('\n')) {
        lost.extend(line.split('\r').filter_map(|line| examine(number, line, file)));
    }
    lost
}

fn examine(number: usize, line: &str, file: &EnvironmentFile) -> Option<LostLine> {
    let visible = visible_text(line);
    if file.rejection.is_none()
        && let Some((name, value)) = appended_token(&visible)
    {
        let (name, value) = (name.to_owned(), value.to_owned());
        return Some(LostLine { number, name, value, cause: Cause::Appended, is_logged: false });
    }

    let (name, value) = intended_assignment(&visible)?;
    if file.accepted().any(|accepted| accepted.name == name && *accepted.lines.start() == number) {
        return None;
    }

    let parsed = file.assignments.iter().find(|assignment| assignment.lines.contains(&number));
    let start = parsed.map(|assignment| *assignment.lines.start());
    let cause = match (file.rejection, start) {
        (Some(rejection), _) => Cause::Rejected(rejection),
        (None, Some(start)) if start < number => Cause::InsideValue(start),
        (None, None) if visible.contains('=') => Cause::InsideComment,
        _ if visible.split_whitespace().next() == Some("export") => Cause::Export,
        _ if visible.split('=').next().is_some_and(|key| key.trim() == name) => {
            Cause::InvisibleCharacter
        }
        _ => Cause::Malformed,
    };

    // Any other name may be a piece of a value.
    let is_ours = name.starts_with("RINGRIFT_") || name == "REDISCLI_AUTH";
    if matches!(cause, Cause::InsideValue(_) | Cause::Rejected(_)) && !is_ours {
        return None;
    }

    let is_logged = match file.rejection {
        Some(rejection) => start.is_some_and(|start| rejection == Rejection::InvalidText(start)),
        None => parsed.is_some_and(|assignment| !is_variable_name(&assignment.name)),
    };
    let value = value.trim().to_owned();
    Some(LostLine { number, name: name.to_owned(), value, cause, is_logged })
}

/// Returns a line as an editor shows it, even if it is in UTF-16.
fn visible_text(line: &str) -> String {
    let mut visible = String::new();
    for c in line.chars() {
        let is_invisible = INVISIBLE_CHARS.iter().any(|(invisible, _)| *invisible == c);
        if c.is_whitespace() {
            visible.push(' ');
        } else if !is_invisible && c != REPLACEMENT && !c.is_control() {
            visible.push(c);
        }
    }
    visible.trim().to_owned()
}

/// Finds a token that `>>` or `tee -a` has joined to the last line of a file, and its value.
fn appended_token(line: &str) -> Option<(&'static str, &str)> {
    for name in TOKEN_VARIABLES {
        if let Some((before, value)) = line.rsplit_once(&format!("{name}="))
            && !value.is_empty()
            && !value.contains(' ')
            && is_complete_line(before)
        {
            return Some((name, value));
        }
    }
    None
}

/// Returns whether `text`, which precedes a token's name, is a line of its own rather than a way to
/// introduce or to mention that name.
fn is_complete_line(text: &str) -> bool {
    let last_word = text.rsplit([' ', '=', '"', '\'', '#', ';']).next().unwrap_or_default();
    let is_name_prefix =
        last_word.ends_with('_') && last_word.chars().all(|c| c.is_ascii_uppercase() || c == '_');
    if is_name_prefix || text.ends_with(['$', '{']) || text.contains("Environment=") {
        return false;
    }

    // A comment may well show an assignment, but not in the middle of a word.
    if text.starts_with(['#', ';']) || text.contains(" #") {
        return text.ends_with(|c: char| c.is_alphanumeric() || ".=)".contains(c));
    }
    text.split_once('=').is_some_and(|(name, _)| is_variable_name(name.trim()))
}

/// Returns the variable that a line is meant to set, and the text after its name.
fn intended_assignment(line: &str) -> Option<(&str, &str)> {
    if line.starts_with(['#', ';']) {
        return None;
    }
    if let Some(token) = TOKEN_VARIABLES.into_iter().find_map(|name| token_assignment(line, name)) {
        return Some(token);
    }

    let (key, value) = line.split_once('=')?;
    let name = key.strip_prefix("export ").unwrap_or(key).trim();
    is_variable_name(name).then_some((name, value))
}

/// Finds an attempt to set the token `name` in any syntax, such as that of YAML or of a unit file.
fn token_assignment<'a>(line: &'a str, name: &'a str) -> Option<(&'a str, &'a str)> {
    let (before, after) = line.split_once(name)?;
    let is_other_word = before.ends_with(|c: char| c.is_ascii_alphanumeric() || "_${".contains(c));
    if is_other_word || before.contains('#') {
        return None;
    }

    match after.trim_start().strip_prefix(['=', ':']) {
        Some(value) => Some((name, value)),
        None => (before.is_empty() && after.starts_with(' ')).then_some((name, after)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Examines `text`, in which `TOKEN` stands for the admin token's variable and `ü` for Latin-1.
    fn losses(text: &str) -> Losses {
        let text = text.replace("TOKEN", VARIABLE);
        let bytes = text.split('ü').map(str::as_bytes).collect::<Vec<_>>().join(&0xfc);
        let file = EnvironmentFile::parse_as(252, &bytes);
        let variables = file.accepted().map(|set| (set.name.clone(), set.value.clone())).collect();
        let mut losses = Losses::default();
        losses.add(Path::new("FILE"), &bytes, &file, &variables);
        losses
    }

    #[test]
    fn every_lost_token_is_reported_with_its_line_but_not_its_value() {
        for (text, reason, is_logged) in [
            ("\nexport TOKEN=hunter2", "`export`", true),
            ("TOKEN=old\nexport TOKEN=hunter2", "`export`", true),
            ("\n\u{a0}TOKEN=hunter2", "invisible", true),
            ("\nTOKEN\u{200b}=hunter2", "invisible", true),
            ("\nEnvironment=TOKEN=hunter2", "does not start with", false),
            ("\ndeclare -x TOKEN=hunter2", "does not start with", true),
            ("\nTOKEN: hunter2", "does not start with", false),
            ("\nA=1TOKEN=hunter2", "appended", false),
            ("\nA=TOKEN=hunter2", "appended", false),
            ("\nA='x y'TOKEN=hunter2", "appended", false),
            ("\nA=x_TOKEN=hunter2", "appended", false),
            ("\nTOKEN=oldTOKEN=hunter2", "appended", false),
            ("\nB=1 TOKEN=hunter2", "appended", false),
            ("\n# A comment.TOKEN=hunter2", "appended", false),
            ("\n#TOKEN=TOKEN=hunter2", "appended", false),
            ("A='x\nTOKEN=hunter2", "starts in line 1", false),
            ("export A='x\nTOKEN=hunter2", "starts in line 1", true),
            ("A=x\\\nTOKEN=hunter2", "starts in line 1", false),
            ("# x\\\nTOKEN=hunter2", "comment", false),
            ("A=Zürich\nTOKEN=hunter2", "line 1 is not valid UTF-8", false),
            ("\nTOKEN=hunter2ü", "line 2 is not valid UTF-8", true),
            ("\0\nTOKEN=hunter2", "NUL", false),
        ] {
            let report = losses(text).tokens.concat();
            assert!(report.contains(&format!("{VARIABLE} in line 2 of FILE")), "{text}: {report}");
            assert!(report.contains(reason) && !report.contains("hunter2"), "{text}: {report}");
            assert_eq!(report.contains("journal"), is_logged, "{text}: {report}");
        }

        let utf16: String = format!("{READ_VARIABLE}=x").chars().flat_map(|c| [c, '\0']).collect();
        assert_eq!(losses(&format!("üü{utf16}")).tokens.len(), 1);
    }

    #[test]
    fn loss_that_costs_no_token_is_a_warning() {
        for text in [
            "export TOKEN=hunter2\nTOKEN=new",
            "TOKEN=hunter2\nexport TOKEN='hunter2'",
            "TOKEN=hunter2\nexport TOKEN=$TOKEN",
            "TOKEN=hunter2\nexport TOKEN=\"${TOKEN}\"",
            "export TOKEN=",
            "\u{feff}A=1",
            "export\tA = 1",
            "A='x\nRINGRIFT_LOG=info",
            "A=Zürich",
        ] {
            let Losses { tokens, warnings } = losses(text);
            assert_eq!((tokens.len(), warnings.len()), (0, 1), "{text}");
        }
    }

    #[test]
    fn accepts_lines_that_lose_no_assignment() {
        for text in [
            "TOKEN=1\nexport TOKEN",
            "TOKEN_FILE=/token\r\nA=1\rB=2",
            "A=$TOKEN\nB=${TOKEN:-x}\nOLD_TOKEN=1\nC=1 # TOKEN=2",
            "#TOKEN=1\n#OLD_TOKEN=1\n#Environment=TOKEN=1\n# Set `TOKEN=1`\nA=-e MY_TOKEN=1",
            "export=1\nexported=1\nA=export B=1",
            "# export TOKEN=1\n ;export B=1\n# Zürich",
            "\u{feff}# A comment\nA=1",
            "\u{feff}#A=1",
            // These must not be taken for names.
            "A=\"x\nexport secret=\"",
            "A=x\\\nexport secret=",
            "export KEY secret=",
            "export KEY:secret=",
        ] {
            let Losses { tokens, warnings } = losses(text);
            assert_eq!([tokens, warnings].concat(), [""; 0], "{text:?}");
        }
    }
}
