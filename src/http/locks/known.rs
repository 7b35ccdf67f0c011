//! Who holds which lock, for connections that lead to the holder: `forward` asks for each of them, and cannot ask the leader
//! as often.

use core::time::Duration;
use ringrift_client::api::LockInfo;
use ringrift_wire::{LockName, NodeId};
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use tokio::time::{Instant, timeout};

use crate::http::Shared;
use ringrift_client::attempt::Attempt;
use ringrift_proto::locks::{LockCommand, MAX_LOCKS};
use ringrift_proto::time::Instant as Time;

/// How long the leader may take for the table, and for how long all connections use it.
const PATIENCE: Duration = Duration::from_secs(1);
const FRESH: Duration = Duration::from_millis(250);

/// What this node has heard of locks.
#[derive(Debug, Default)]
pub struct KnownLocks {
    /// The last process of this machine that has held each, and its token.
    here: Mutex<BTreeMap<LockName, (u64, Attempt)>>,
    table: tokio::sync::Mutex<Table>,
}

/// The last table of a leader.
#[derive(Debug, Default)]
struct Table {
    asked: Option<Instant>,
    locks: Vec<LockInfo>,
    /// Why there is no later one.
    problem: Option<String>,
}

impl KnownLocks {
    /// Records a grant that is `valid` from when its command was `received`, and is being passed on to the client.
    pub(super) fn granted(
        &self,
        now: Time,
        received: Time,
        command: &LockCommand,
        token: u64,
        valid: Duration,
    ) {
        let mut here = self.here.lock().unwrap_or_else(PoisonError::into_inner);
        if here.len() >= 2 * MAX_LOCKS && !here.contains_key(&command.lock) {
            here.retain(|_, (_, attempt)| attempt.held(boot_time(now)).is_some());
        }
        let grant = (token, Attempt::new(command.attempt));
        let latest = here.entry(command.lock).or_insert(grant);
        if latest.0 < token {
            *latest = grant;
        }
        if latest.0 == token {
            latest.1.grant(boot_time(now), boot_time(received), token, valid);
        }
    }

    /// An attempt does not hold that lock, or not any more.
    pub(super) fn ended(&self, lock: LockName, attempt: u64) {
        let mut here = self.here.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, held)) = here.get_mut(&lock).filter(|(_, it)| it.id() == attempt) {
            held.end();
        }
    }

    fn token(&self, now: Time, lock: LockName) -> Option<u64> {
        let mut here = self.here.lock().unwrap_or_else(PoisonError::into_inner);
        here.get_mut(&lock)?.1.held(boot_time(now)).map(|(token, _)| token)
    }
}

impl Shared {
    /// The token with which a process of this machine holds a lock.
    #[must_use]
    pub fn token_of(&self, lock: LockName) -> Option<u64> {
        self.locks.token((self.now)(), lock)
    }

    /// Which node holds a lock, as far as is known; that one knows better.
    ///
    /// # Errors
    /// Why none is known, in words.
    pub async fn holder_of(&self, lock: LockName) -> Result<NodeId, String> {
        if self.token_of(lock).is_some() {
            return Ok(self.info.node);
        }
        let mut table = self.locks.table.lock().await;
        if table.asked.is_none_or(|at| at.elapsed() >= FRESH) {
            match timeout(PATIENCE, self.lent(false)).await {
                Ok(Ok(new)) => (table.locks, table.problem) = (new.locks, None),
                // While there is no leader, most locks are where they were.
                Ok(Err((_, why))) => table.problem = Some(why),
                Err(_) => table.problem = Some("the leader does not answer".to_owned()),
            }
            table.asked = Some(Instant::now());
        }
        let held = table.locks.iter().find(|it| it.lock == lock.as_str());
        let problem =
            || table.problem.clone().unwrap_or_else(|| format!("no machine holds {lock}"));
        held.and_then(|it| it.holder.parse().ok()).ok_or_else(problem)
    }
}

fn boot_time(moment: Time) -> Duration {
    moment.since(Time::ZERO)
}
