//! Configuration errors and warnings.

use core::fmt;
use std::path::PathBuf;

/// A 1-based position in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub line: u64,
    /// The column, in characters.
    pub column: u64,
}

/// One problem in a configuration, with its remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    /// The key's path, such as `election.lease` or `hosts.a.port`. Empty if the problem concerns
    /// the whole file.
    pub key: String,
    /// `None` if the key is missing or there is no file.
    pub at: Option<Position>,
    /// What is wrong, as a lowercase fragment.
    pub problem: String,
    /// What to do about it, as a lowercase fragment.
    pub remedy: String,
    pub(super) kind: ProblemKind,
}

/// Identifies the problems that callers act on, whatever their wording.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProblemKind {
    /// The node would start without the virtual IP that the file sets.
    IgnoredVirtualIp,
    Other,
}

impl ConfigError {
    pub(crate) fn new(
        key: impl Into<String>,
        at: Option<Position>,
        problem: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self {
            key: key.into(),
            at,
            problem: problem.into(),
            remedy: remedy.into(),
            kind: ProblemKind::Other,
        }
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(Position { line, column }) = self.at {
            write!(f, "line {line}, column {column}: ")?;
        }
        if !self.key.is_empty() {
            write!(f, "{}: ", self.key)?;
        }
        f.write_str(&self.problem)?;
        if !self.remedy.is_empty() {
            write!(f, "; {}", self.remedy)?;
        }
        Ok(())
    }
}

/// Limits the errors printed and the warnings kept. A longer list is usually one mistake repeated.
const MAX_SHOWN: usize = 20;

/// All errors in one file, in file order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigErrors {
    /// `None` if the configuration did not come from a file.
    pub path: Option<PathBuf>,
    pub errors: Vec<ConfigError>,
    /// The number of further errors that were counted but not kept.
    pub omitted_count: usize,
}

impl ConfigErrors {
    /// Creates a report of one error without a key or position.
    pub(super) fn single(path: Option<PathBuf>, problem: String, remedy: &str) -> Self {
        let error = ConfigError::new("", None, problem, remedy);
        Self { path, errors: vec![error], omitted_count: 0 }
    }
}

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.path {
            Some(path) => write!(f, "configuration {}", path.display())?,
            None => f.write_str("configuration")?,
        }
        if let [error] = self.errors.as_slice() {
            return write!(f, ": {error}");
        }

        let total = self.errors.len() + self.omitted_count;
        write!(f, ": {total} errors")?;
        for error in self.errors.iter().take(MAX_SHOWN) {
            write!(f, "\n  {error}")?;
        }
        if total > MAX_SHOWN {
            write!(f, "\n  and {} more", total - MAX_SHOWN)?;
        }
        Ok(())
    }
}

impl core::error::Error for ConfigErrors {}

/// A finding that does not prevent the configuration from being used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Warning {
    /// A hint, such as about the number of voters, that is useful while editing the file but not at
    /// every start.
    #[error("{0}")]
    Advice(String),
    /// A key that has no effect, or probably not the intended one.
    #[error("{0}")]
    Key(ConfigError),
    /// Any other warning about the file.
    #[error("{0}")]
    File(String),
}

impl Warning {
    /// Converts findings to warnings. Those beyond the limit, and `more` that were already dropped,
    /// are summarized in a final warning.
    pub(super) fn from_findings(findings: Vec<ConfigError>, more: usize) -> Vec<Self> {
        let more = more + findings.len().saturating_sub(MAX_SHOWN);
        let mut warnings: Vec<Self> = findings.into_iter().take(MAX_SHOWN).map(Self::Key).collect();
        if more > 0 {
            warnings.push(Self::File(format!("{more} more keys have warnings")));
        }
        warnings
    }

    /// Returns whether this is [`Warning::Advice`].
    #[must_use]
    pub const fn is_advice(&self) -> bool {
        matches!(self, Self::Advice(_))
    }
}

#[cfg(test)]
mod tests {
    use crate::config::parse;

    #[test]
    fn repeated_mistake_is_truncated() {
        let hosts = |entry: &str| {
            let line = |index: usize| {
                format!("  h{index}: {{address: 10.0.{}.{}{entry}}}\n", index / 250, index % 250)
            };
            format!("voters: [h0, h1, h2]\nhosts:\n{}", (0..2_000).map(line).collect::<String>())
        };
        let errors = parse(&hosts(", port: 80O")).unwrap_err();
        let text = errors.to_string();
        assert!(text.starts_with("configuration: 2000 errors\n  line 3, "), "{text}");
        assert!(text.lines().count() == 22 && text.ends_with("  and 1980 more"), "{text}");
        let warnings = parse(&hosts(", prot: 8771")).unwrap().warnings;
        assert_eq!(warnings.len(), 21);
        assert!(warnings[20].to_string().starts_with("1980 more keys"), "{}", warnings[20]);
    }
}
