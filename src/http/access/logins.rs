//! Finds the name under which a local user's jobs are recorded.
//!
//! Every node must arrive at the same name for an account, or its job runs once per name. If a node
//! finds none, it uses `uid-N`, which the leader matches to the login by its UID.

use core::time::Duration;
use ringrift_wire::UserName;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::time::{Instant, timeout};

use crate::system::accounts::{self, LOOKUP_TIMEOUT};
use crate::system::user_name::recorded_name;

const CACHE_TTL: Duration = Duration::from_secs(10);

/// One account can use thousands of subordinate UIDs.
const MAX_CACHED_USERS: usize = 4_096;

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

#[cfg(test)]
mod tests {
    use super::*;
    use core::future::{pending, ready};
    use tokio::time::advance;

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
