//! Looks up the admin token.
//!
//! The first of these wins: `RINGRIFT_CLUSTER_AUTH_TOKEN`, the file named by
//! `RINGRIFT_CLUSTER_AUTH_TOKEN_FILE`, `~/.ringrift/cluster_auth_token`, and, for clients only,
//! those two variables in `/etc/default/ringrift-p2p`. The token is never a command-line argument,
//! because every user can read those.
//!
//! A token that is configured but unusable is an error. It is never treated as absent.

use core::fmt;
use serde::{Deserialize, Serialize};
use std::env;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::environment_file::{self, EnvironmentFile};
use super::text::{self, only_line, strip_quotes, trimmed};

/// The environment variable that holds the token.
pub const VARIABLE: &str = "RINGRIFT_CLUSTER_AUTH_TOKEN";

/// The environment variable that names a file with the token.
pub const FILE_VARIABLE: &str = "RINGRIFT_CLUSTER_AUTH_TOKEN_FILE";

const HOME_FILE: &str = ".ringrift/cluster_auth_token";

const MAX_TOKEN_BYTES: usize = 512;
const MAX_FILE_BYTES: u64 = 4_096;

/// The admin token. `Debug` does not reveal it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token(String);

impl Token {
    /// Parses a token, ignoring comment lines and surrounding whitespace.
    ///
    /// Returns `None` unless it is 1 to 512 visible ASCII characters, which a header can carry.
    #[must_use]
    pub fn new(text: &str) -> Option<Self> {
        let text = trimmed(only_line(text));
        let is_valid = (1..=MAX_TOKEN_BYTES).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_graphic());
        is_valid.then(|| Self(text.to_owned()))
    }

    /// Returns the secret.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the value of an `Authorization` header.
    #[must_use]
    pub fn to_header(&self) -> String {
        format!("Bearer {}", self.0)
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(..)")
    }
}

/// The error returned when a configured token is unreadable or invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot use the token in {origin}: {reason}")]
pub struct TokenError {
    origin: String,
    reason: String,
}

/// The sources of the token in an environment, in order of precedence.
#[derive(Default)]
pub struct Sources {
    /// `RINGRIFT_CLUSTER_AUTH_TOKEN`.
    pub value: Option<String>,
    /// `RINGRIFT_CLUSTER_AUTH_TOKEN_FILE`.
    pub file: Option<PathBuf>,
    /// `HOME`.
    pub home: Option<PathBuf>,
}

impl Sources {
    /// Returns the token from the first source that is set.
    ///
    /// # Errors
    /// Fails if that source is unreadable or invalid.
    pub fn find(&self) -> Result<Option<Token>, TokenError> {
        if let Some(value) = &self.value {
            return parse(VARIABLE.to_owned(), value).map(Some);
        }

        let path = match (&self.file, &self.home) {
            (Some(file), _) => file.clone(),
            (None, Some(home)) => home.join(HOME_FILE),
            (None, None) => return Ok(None),
        };
        let origin = path.display().to_string();
        match text::read(&path, MAX_FILE_BYTES) {
            Ok(text) => parse(origin, &text).map(Some),
            Err(error) if self.file.is_none() && error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(TokenError { origin, reason: error.to_string() }),
        }
    }

    /// Reads this process's environment. An empty variable counts as unset.
    fn from_process() -> Self {
        let value = env::var_os(VARIABLE).map(|value| value.to_string_lossy().into_owned());
        Self {
            value: value.filter(|value| !value.trim().is_empty()),
            file: path_from_env(FILE_VARIABLE),
            // After `setpriv` or under `ProtectHome=`, HOME may be a directory that this user
            // cannot enter.
            home: path_from_env("HOME")
                .filter(|home| home.is_absolute() && home.join(HOME_FILE).exists()),
        }
    }

    /// Reads the service's environment file, which cron jobs do not inherit.
    fn from_environment_file(file: &EnvironmentFile) -> Self {
        let variable = |name| file.get(name).filter(|value| !value.trim().is_empty());
        Self {
            value: variable(VARIABLE).map(str::to_owned),
            file: variable(FILE_VARIABLE).map(|path| PathBuf::from(strip_quotes(path))),
            home: None,
        }
    }
}

/// Finds the token that a client sends, if one is configured.
///
/// # Errors
/// Fails if the token is unreadable or invalid.
pub fn find() -> Result<Option<Token>, TokenError> {
    match Sources::from_process().find()? {
        Some(token) => Ok(Some(token)),
        None => find_in_environment_file(Path::new(environment_file::PATH)),
    }
}

fn find_in_environment_file(path: &Path) -> Result<Option<Token>, TokenError> {
    let Ok(bytes) = environment_file::read(path) else { return Ok(None) };
    Sources::from_environment_file(&EnvironmentFile::parse(&bytes)).find().map_err(|error| {
        TokenError { origin: format!("{} (set in {})", error.origin, path.display()), ..error }
    })
}

fn path_from_env(name: &str) -> Option<PathBuf> {
    let value = env::var_os(name).filter(|value| !value.is_empty())?;
    match value.to_str() {
        Some(text) => Some(PathBuf::from(strip_quotes(text))),
        None => Some(PathBuf::from(value)),
    }
}

fn parse(origin: String, text: &str) -> Result<Token, TokenError> {
    Token::new(text).ok_or_else(|| TokenError {
        origin,
        reason: format!(
            "a token is one word of 1 to {MAX_TOKEN_BYTES} visible ASCII characters, alone on its line"
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn reads_the_service_environment_file() {
        let dir = tempfile::tempdir().unwrap();
        let (path, secret) = (dir.path().join("default"), dir.path().join("secret"));
        assert_eq!(find_in_environment_file(&path), Ok(None));
        fs::write(&secret, "\u{feff}# rotated yearly\nfrom-file\r\n").unwrap();
        let find = |text: String| {
            fs::write(&path, text).unwrap();
            find_in_environment_file(&path)
        };
        assert_eq!(find(format!("#{VARIABLE}=old\n{VARIABLE}=\nRINGRIFT_LOG=info\n")), Ok(None));
        assert_eq!(
            find(format!("{VARIABLE}=old\n{VARIABLE} = \"a=b\"\r\n")),
            Ok(Token::new("a=b"))
        );
        assert_eq!(find(format!("{VARIABLE}='a'\"b\"c\\\nd\n")), Ok(Token::new("abcd")));
        let file_assignment = format!("{FILE_VARIABLE}='{}'\n", secret.display());
        assert_eq!(find(file_assignment.clone()), Ok(Token::new("from-file")));
        assert_eq!(find(format!("{VARIABLE}=direct\n{file_assignment}")), Ok(Token::new("direct")));

        let error = find(format!("{VARIABLE}=two words\n")).unwrap_err().to_string();
        assert!(error.contains(path.to_str().unwrap()) && !error.contains("two words"), "{error}");
    }
}
