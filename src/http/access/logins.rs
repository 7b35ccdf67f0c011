//! Finds the name under which a local user's jobs are recorded.
//!
//! Every node must arrive at the same name for an account, or its job runs once per name. If a node
//! finds none, it uses `uid-N`, which the leader matches to the login by its UID.

use core::time::Duration;
use ringrift_wire::UserName;
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::time::{Instant, timeout};

use super::accounts::{self, LOOKUP_TIMEOUT};

const CACHE_TTL: Duration = Duration::from_secs(10);

/// One account can use thousands of subordinate UIDs.
const MAX_CACHED_USERS: usize = 4_096;

/// Marks a name as an escaped login.
const ESCAPE_PREFIX: &str = "x--";

/// How much of an overlong name is kept. The rest of its 63 bytes holds a digest.
const TRUNCATED_LENGTH: usize = 29;

/// A cache of the names of local users.
#[derive(Debug, Default)]
pub(in crate::http) struct Logins(Mutex<BTreeMap<u32, Arc<tokio::sync::Mutex<Entry>>>>);

#[derive(Debug, Default)]
struct Entry {
    name: Option<UserName>,
    checked_at: Option<Instant>,
}

impl Logins {
    /// Returns the name that this user's jobs are recorded under.
    pub(in crate::http) async fn name(&self, uid: u32) -> UserName {
        self.name_with(uid, accounts::login(uid)).await
    }

    async fn name_with(&self, uid: u32, lookup: impl Future<Output = Option<String>>) -> UserName {
        if uid == 0 {
            return UserName::ROOT;
        }

        let entry = self.entry(uid);
        let mut entry = entry.lock().await;
        if entry.checked_at.is_none_or(|checked_at| checked_at.elapsed() >= CACHE_TTL) {
            let login = timeout(LOOKUP_TIMEOUT, lookup).await.ok().flatten();
            // An unreachable directory often reports that the user does not exist, so keep the
            // previous name in that case too.
            if let Some(login) = login {
                entry.name = Some(recorded_name(&login));
            }
            entry.checked_at = Some(Instant::now());
        }
        entry.name.unwrap_or_else(|| UserName::from_uid(uid))
    }

    fn entry(&self, uid: u32) -> Arc<tokio::sync::Mutex<Entry>> {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if entries.len() >= MAX_CACHED_USERS && !entries.contains_key(&uid) {
            // Subordinate UIDs are the highest.
            entries.pop_last();
        }
        Arc::clone(entries.entry(uid).or_default())
    }
}

/// Interprets an operator's `text`, which is either a recorded name or the login that it stands for.
#[must_use]
pub fn recorded_user(text: &str) -> UserName {
    text.parse().unwrap_or_else(|_| recorded_name(text))
}

/// Returns the name for an unprivileged user's login. Different logins get different names.
///
/// A login is escaped if it is not a valid name, or could be mistaken for a name with a special
/// meaning: `svc@corp.example` becomes `x--svc_40corp.example`.
fn recorded_name(login: &str) -> UserName {
    let is_reserved = [UserName::ROOT.as_str(), UserName::ANONYMOUS.as_str()].contains(&login)
        || login.starts_with(ESCAPE_PREFIX)
        || login.strip_prefix("uid-").is_some_and(|uid| uid.parse::<u32>().is_ok());
    if !is_reserved && let Ok(name) = login.parse() {
        return name;
    }

    let mut name = ESCAPE_PREFIX.to_owned();
    for byte in login.bytes() {
        if byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-') {
            name.push(byte.into());
        } else {
            name += &format!("_{byte:02x}");
        }
    }
    if let Ok(name) = name.parse() {
        return name;
    }

    // The name is too long. No escaped login contains `_-`, so the result cannot collide with a
    // shorter one.
    name.truncate(TRUNCATED_LENGTH);
    name += "_-";
    name.extend(Sha256::digest(login).iter().take(16).map(|byte| format!("{byte:02x}")));
    name.parse().expect("the name has 63 valid bytes")
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::future::{pending, ready};
    use std::collections::BTreeSet;
    use tokio::time::advance;

    #[test]
    fn ordinary_login_is_unchanged() {
        for login in ["postgres", "_apt", "ec2-user", "ann.lee", "uid-admin"] {
            assert_eq!(recorded_name(login).as_str(), login);
        }
        assert_eq!(recorded_name("svc@corp.example").as_str(), "x--svc_40corp.example");
    }

    #[test]
    fn different_logins_get_different_names() {
        let long = |last: char| format!("{}{last}", "é".repeat(40));
        let logins = ["a@b", "a_40b", "x--a_40b", "a\\b", "", "root", "anonymous", "uid-7"];
        let logins = logins.map(String::from).into_iter().chain([long('a'), long('b')]);
        let mut names =
            BTreeSet::from([UserName::ROOT, UserName::ANONYMOUS, UserName::from_uid(7)]);
        for login in logins {
            assert!(names.insert(recorded_name(&login)), "{login}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn name_survives_a_directory_outage() {
        let logins = Logins::default();
        let found = |login: &str| ready(Some(login.to_owned()));
        assert_eq!(logins.name_with(7, pending()).await.as_str(), "uid-7");
        advance(CACHE_TTL).await;
        assert_eq!(logins.name_with(7, found("ann")).await.as_str(), "ann");
        advance(CACHE_TTL).await;
        assert_eq!(logins.name_with(7, ready(None)).await.as_str(), "ann");
        advance(CACHE_TTL).await;
        assert_eq!(logins.name_with(7, found("bob")).await.as_str(), "bob");
    }
}
