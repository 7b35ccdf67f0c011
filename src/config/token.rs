//! The admin token, which authorizes HTTP requests that change state, and the read token.
//!
//! [`ringrift_client::token`] implements the lookup. This module adds the node's side:
//!
//! - A token is never logged, and is compared in constant time.
//! - A token matches with or without surrounding quotes and a leading `VARIABLE=`, because some
//!   programs that read the same file strip those.

use core::fmt;
use ringrift_client::token::{self, Sources};
pub use ringrift_client::token::{TokenError, VARIABLE};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use subtle::{Choice, ConstantTimeEq as _};

use super::Env;
use super::scalar::strip_quotes;

/// The environment variable that holds the read token.
pub const READ_VARIABLE: &str = "RINGRIFT_READ_TOKEN";

/// The `error` of a 401 response that only lacks the admin token. It is a protocol value: commands
/// of every release replace it with their own advice.
pub const NO_EXPLANATION: &str = "unauthorized";

/// Tokens shorter than this draw a warning, since nothing limits the rate of guesses.
const MIN_SAFE_LENGTH: usize = 20;

/// A secret that a request presents.
#[derive(Clone, PartialEq, Eq)]
pub struct Token(token::Token);

impl Token {
    /// Parses a token; see [`token::Token::new`].
    #[must_use]
    pub fn new(text: &str) -> Option<Self> {
        token::Token::new(text).map(Self)
    }

    /// Returns whether `presented` matches the token, in constant time.
    #[must_use]
    pub fn matches(&self, presented: &[u8]) -> bool {
        let text = self.0.as_str();
        let inner = self.unquoted();
        let is_inner =
            inner.as_bytes().ct_eq(presented) & Choice::from(u8::from(!inner.is_empty()));
        (text.as_bytes().ct_eq(presented) | is_inner).into()
    }

    /// Returns whether the token is only a pair of quotes, as `VARIABLE=""` yields where quotes are
    /// not removed. Anyone could guess that.
    fn is_blank(&self) -> bool {
        self.unquoted().is_empty()
    }

    fn unquoted(&self) -> &str {
        let text = self.0.as_str();
        let value = text.strip_prefix(VARIABLE).and_then(|rest| rest.strip_prefix('='));
        strip_quotes(value.unwrap_or(text))
    }

    /// Returns the token in the form that the client library takes.
    #[must_use]
    pub const fn for_client(&self) -> &token::Token {
        &self.0
    }

    /// Returns the value of the `Authorization` header.
    #[must_use]
    pub fn to_header(&self) -> String {
        self.0.to_header()
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Finds the token that a node requires, if one is configured.
///
/// # Errors
/// The token is unreadable or invalid.
pub fn find(env: &Env) -> Result<Option<Token>, TokenError> {
    Ok(find_even_if_blank(env)?.filter(|token| !token.is_blank()))
}

/// Returns whether the admin token is configured, but empty. That must not lift the restriction
/// that a token imposes on local users.
#[must_use]
pub fn is_empty(env: &Env) -> bool {
    match find_even_if_blank(env) {
        Ok(Some(token)) => token.is_blank(),
        Ok(None) => env.has_empty_token_variable,
        Err(_) => false,
    }
}

fn find_even_if_blank(env: &Env) -> Result<Option<Token>, TokenError> {
    // `ProtectHome=` hides all of /home from the service, whether or not its user has a directory
    // there. An unreadable token in a visible home directory is still an error.
    let mut home = env.home.clone().filter(|home| home.exists());
    // A home directory that is not mounted yet may be a closed mount point.
    if env.runs_in_home {
        home.take_if(|home| !home.join(".").exists());
    }

    let sources = Sources { value: env.token.clone(), file: env.token_file.clone(), home };
    Ok(sources.find()?.map(Token))
}

/// Returns the file in which [`find`] looks for the token, unless the environment has the token itself.
fn file(env: &Env) -> Option<PathBuf> {
    match (&env.token, &env.token_file) {
        (Some(_), _) => None,
        (None, Some(file)) => Some(file.clone()),
        (None, None) => Some(env.home.as_ref()?.join(".ringrift/cluster_auth_token")),
    }
}

/// Returns a warning if every user can read the token file. Access for a group is taken to be
/// deliberate.
pub(crate) fn exposed_file_warning(env: &Env) -> Option<String> {
    let path = file(env)?.canonicalize().ok()?;
    let others_may = |path: &Path, bit| path.metadata().is_ok_and(|meta| meta.mode() & bit != 0);
    let is_reachable = path.ancestors().skip(1).all(|directory| others_may(directory, 0o001));
    if !path.is_file() || !is_reachable || !others_may(&path, 0o004) {
        return None;
    }

    // A bare `chmod` would lock the node out of a file that root owns.
    Some(format!(
        "every user of this machine can read the admin token in {0}: make the node's user its owner, \
         run `sudo chmod 600 {0}`, and consider changing the token",
        path.display()
    ))
}

/// Reports a named pipe in the place of the token file, on which [`find`] would block.
pub(crate) fn fifo_error(env: &Env) -> Option<String> {
    let path = file(env)?;

    // A shell's `<(...)` has a writer, and no real path.
    let is_fifo = path.canonicalize().ok()?.metadata().ok()?.file_type().is_fifo();
    is_fifo.then(|| {
        format!("the token file {} is a FIFO: replace it with a regular file", path.display())
    })
}

/// Finds the token that a command sends to a node.
///
/// # Errors
/// The token is unreadable or invalid.
pub fn find_for_client() -> Result<Option<Token>, TokenError> {
    Ok(token::find()?.map(Token))
}

/// Returns the read token, if one is configured.
///
/// # Errors
/// The token is invalid.
pub fn find_read_token(env: &Env) -> Result<Option<Token>, String> {
    let Some(text) = &env.read_token else { return Ok(None) };
    match Token::new(text) {
        Some(token) if token.is_blank() => Ok(None),
        Some(token) => Ok(Some(token)),
        None => {
            Err(format!("{READ_VARIABLE} must be one word of at most 512 visible ASCII characters"))
        }
    }
}

/// Returns warnings about tokens that are empty or easy to guess.
#[must_use]
pub fn warnings(env: &Env) -> Vec<String> {
    if is_empty(env) {
        return vec![format!(
            "the admin token is empty, so only root, the node's own user and `http.admin_group` may take locks or \
             send commands, through the Unix socket: set {VARIABLE} or {VARIABLE}_FILE, or remove the empty variable"
        )];
    }

    let value = env.token.as_deref().map(strip_quotes);
    if value.is_some_and(|value| value.starts_with('/') && Path::new(value).is_file()) {
        return vec![format!(
            "{VARIABLE} is set to a file path, so the path itself is the admin token; to read the token from that file, set {VARIABLE}_FILE instead"
        )];
    }

    let tokens =
        [("admin", find(env).ok().flatten()), ("read", find_read_token(env).ok().flatten())];
    let mut warnings = Vec::new();
    for (kind, token) in tokens {
        if let Some(token) = token
            && token.0.as_str().len() < MIN_SAFE_LENGTH
        {
            warnings.push(format!(
                "the {kind} token is shorter than {MIN_SAFE_LENGTH} characters and may be \
                 guessed: generate one with `openssl rand -hex 16`"
            ));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::scalar::trimmed;
    use std::fs;

    fn env(token: Option<&str>, file: Option<&Path>, home: Option<&Path>) -> Env {
        Env {
            token: token.map(ToOwned::to_owned),
            token_file: file.map(Path::to_owned),
            home: home.map(Path::to_owned),
            ..Env::default()
        }
    }

    #[test]
    fn lookup_order() {
        let home = tempfile::tempdir().unwrap();
        assert_eq!(find(&env(None, None, None)), Ok(None));
        assert_eq!(find(&env(None, None, Some(home.path()))), Ok(None));
        fs::create_dir(home.path().join(".ringrift")).unwrap();
        fs::write(home.path().join(".ringrift/cluster_auth_token"), "from-home\n").unwrap();
        let file = home.path().join("token");
        fs::write(&file, " from-file \n").unwrap();
        let home = Some(home.path());
        for (env, expected) in [
            (env(Some("from-env"), Some(&file), home), "from-env"),
            (env(None, Some(&file), home), "from-file"),
            (env(None, None, home), "from-home"),
        ] {
            assert_eq!(find(&env), Ok(Token::new(expected)));
        }
    }

    #[test]
    fn hidden_home_is_skipped_but_an_unreadable_token_is_not() {
        // Permissions do not stop root, so a file in place of a directory blocks each path.
        let home = tempfile::tempdir().unwrap();
        let obstacle = home.path().join(".ringrift");
        fs::write(&obstacle, "").unwrap();
        assert_eq!(find(&env(None, None, Some(&obstacle.join("user")))), Ok(None));
        assert!(find(&env(None, None, Some(home.path()))).is_err());
    }

    #[test]
    fn path_as_token_draws_a_warning() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_str();
        assert!(warnings(&env(path, None, None))[0].contains("_FILE"));
        assert!(warnings(&env(Some("/x7+a0123456789abcde"), None, None)).is_empty());
        assert!(warnings(&env(None, None, None)).is_empty());
    }

    #[test]
    fn short_token_draws_a_warning() {
        let both =
            Env { read_token: Some("hunter2".to_owned()), ..env(Some("hunter3"), None, None) };
        let warnings = warnings(&both);
        assert!(warnings[0].contains("admin token") && warnings[1].contains("read token"));
        assert!(!warnings.concat().contains("hunter"));
    }

    #[test]
    fn invalid_token_is_an_error() {
        let none = Path::new("/nowhere/token");
        let error = find(&env(None, Some(none), None)).unwrap_err().to_string();
        assert!(error.contains("/nowhere/token"), "{error}");
        for bad in ["two words", "\u{e9}", "a\u{7}b", &"x".repeat(513)] {
            let error = find(&env(Some(bad), None, None)).unwrap_err().to_string();
            assert!(error.contains(VARIABLE), "{error}");
            assert!(!error.contains(bad), "{error}");
        }
    }

    #[test]
    fn token_matching() {
        let token = Token::new("secret").unwrap();
        assert!(token.matches(b"secret"));
        for presented in ["", "secre", "secret2", "Secret", "secret "] {
            assert!(!token.matches(presented.as_bytes()), "{presented}");
        }
        for typed in ["\"secret\"", "RINGRIFT_CLUSTER_AUTH_TOKEN='secret'", "\u{feff}secret\r\n"] {
            let token = Token::new(typed).unwrap();
            assert!(
                token.matches(b"secret") && token.matches(trimmed(typed).as_bytes()),
                "{typed:?}"
            );
            assert!(!token.matches(b"") && !token.matches(b"\"secret"), "{typed:?}");
        }
        assert!(Token::new("# for all nodes\nsecret\n").unwrap().matches(b"secret"));
        assert!(!Token::new("\"\"").unwrap().matches(b""));
        assert_eq!(format!("{token:?}"), "Token(..)");
        assert_eq!(token.to_header(), "Bearer secret");
    }

    #[test]
    fn empty_token_is_neither_a_token_nor_absent() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, format!("{VARIABLE}=\n")).unwrap();
        let unset = env(None, None, None);
        let empty_variable = Env { has_empty_token_variable: true, ..unset.clone() };
        for env in
            [&empty_variable, &env(Some("''"), None, None), &env(None, Some(file.path()), None)]
        {
            assert_eq!((find(env), is_empty(env)), (Ok(None), true));
            assert!(warnings(env)[0].contains("is empty"));
        }
        assert!(!is_empty(&unset));
        assert!(!is_empty(&Env { token: Some("secret".to_owned()), ..empty_variable }));
        assert_eq!(find_read_token(&Env { read_token: Some("''".to_owned()), ..unset }), Ok(None));

        fs::write(&file, "\n").unwrap();
        assert!(find(&env(None, Some(file.path()), None)).is_err());
    }
}
