//! This node's local view of locks, learned from the requests that pass through it.

use core::time::Duration;
use ringrift_client::api::ErrorCode;
use ringrift_client::attempt::Attempt;
use ringrift_proto::locks::{LockCommand, MAX_LOCKS};
use ringrift_proto::node::Refused;
use ringrift_proto::time::Instant;
use ringrift_wire::{LockName, NodeId};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::watch;

use super::response::code_of;

/// The locks of this node's clients, and the holders that it watches.
#[derive(Debug, Default)]
pub struct KnownLocks {
    clients: Mutex<Clients>,
    pub(super) watches: Watches,
}

#[derive(Debug, Default)]
struct Clients {
    /// The latest grant of each lock that was delivered to a client, with its token.
    grants: BTreeMap<LockName, (u64, Attempt)>,
    /// The number of open requests to acquire, by lock and attempt.
    acquiring: BTreeMap<(LockName, u64), usize>,
}

/// Marks a request to acquire as open until it is dropped.
#[derive(Debug)]
pub(super) struct AcquireGuard<'a> {
    locks: &'a KnownLocks,
    key: (LockName, u64),
}

impl KnownLocks {
    /// Records a grant that is about to be delivered to its client. It lasts for `valid_for`,
    /// counted from `received_at`, when this node received the command.
    pub(super) fn record_grant(
        &self,
        now: Instant,
        received_at: Instant,
        command: &LockCommand,
        token: u64,
        valid_for: Duration,
    ) {
        let grants = &mut self.clients().grants;
        if grants.len() >= 2 * MAX_LOCKS && !grants.contains_key(&command.lock) {
            grants.retain(|_, (_, attempt)| attempt.held(boot_time(now)).is_some());
        }

        let first_grant = (token, Attempt::new(command.attempt));
        let (latest_token, attempt) = grants.entry(command.lock).or_insert(first_grant);
        if *latest_token < token {
            *latest_token = token;
            *attempt = Attempt::new(command.attempt);
        }
        if *latest_token == token {
            attempt.grant(boot_time(now), boot_time(received_at), token, valid_for);
        }
    }

    /// Records that an attempt no longer holds a lock.
    pub(super) fn record_release(&self, lock: LockName, attempt: u64) {
        if let Some((_, holder)) = self.clients().grants.get_mut(&lock)
            && holder.id() == attempt
        {
            holder.end();
        }
    }

    /// Returns the token and the remaining time if a client of this node holds the lock.
    pub(super) fn local_grant(&self, now: Instant, lock: LockName) -> Option<(u64, Duration)> {
        let (token, deadline) = self.clients().grants.get_mut(&lock)?.1.held(boot_time(now))?;
        Some((token, deadline.saturating_sub(boot_time(now))))
    }

    /// Marks a request to acquire as open until the returned guard is dropped.
    pub(super) fn acquiring(&self, lock: LockName, attempt: u64) -> AcquireGuard<'_> {
        let key = (lock, attempt);
        *self.clients().acquiring.entry(key).or_default() += 1;
        AcquireGuard { locks: self, key }
    }

    /// Calls `action` if the client has abandoned the attempt: it has no open request, and neither
    /// `grant_token` nor a later token has been delivered to a client. Any request that follows is
    /// ordered after `action`.
    pub(super) fn if_abandoned(
        &self,
        lock: LockName,
        attempt: u64,
        grant_token: Option<u64>,
        action: impl FnOnce(),
    ) {
        let clients = self.clients();
        let latest_token = clients.grants.get(&lock).map(|&(token, _)| token);
        let was_delivered = grant_token.is_some() && latest_token >= grant_token;
        if !was_delivered && !clients.acquiring.contains_key(&(lock, attempt)) {
            action();
        }
    }

    fn clients(&self) -> MutexGuard<'_, Clients> {
        self.clients.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for AcquireGuard<'_> {
    fn drop(&mut self) {
        let acquiring = &mut self.locks.clients().acquiring;
        if let Some(count @ 2..) = acquiring.remove(&self.key) {
            acquiring.insert(self.key, count - 1);
        }
    }
}

/// The reason why a lock request has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unavailable {
    /// The leader has confirmed that the lock is free.
    #[error("{}", Refused::NotHeld { lock: *.0 })]
    NoHolder(LockName),
    #[error("{0}")]
    NoLeader(String),
    #[error("{0}")]
    NoAnswer(String),
    #[error("{0}")]
    Refused(Box<Refused>),
}

impl Unavailable {
    /// Returns the `error_code` of the response.
    pub(super) fn code(&self) -> ErrorCode {
        match self {
            Self::NoHolder(_) => ErrorCode::NoHolder,
            Self::NoLeader(_) => ErrorCode::NoLeader,
            Self::NoAnswer(_) => ErrorCode::NoAnswer,
            Self::Refused(why) => code_of(why),
        }
    }
}

impl From<Refused> for Unavailable {
    fn from(why: Refused) -> Self {
        Self::Refused(Box::new(why))
    }
}

/// The holder of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Holder {
    pub(super) node: NodeId,
    pub(super) token: u64,
    /// The time remaining on the grant when the leader responded.
    pub(super) remaining: Duration,
}

/// The holder of a lock, or why none is known.
pub(super) type HolderResult = Result<Holder, Unavailable>;

/// The latest result for a watched lock; `None` until the first.
pub(super) type LatestHolder = Option<HolderResult>;

/// The locks whose holders this node is watching.
#[derive(Debug, Default)]
pub(super) struct Watches(Mutex<WatchState>);

#[derive(Debug, Default)]
pub(super) struct WatchState {
    pub(super) active: BTreeMap<LockName, watch::Sender<LatestHolder>>,
    /// The last known holder of each lock under `forward`.
    pub(super) forwarded: BTreeMap<LockName, NodeId>,
}

impl Watches {
    pub(super) fn state(&self) -> MutexGuard<'_, WatchState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn boot_time(instant: Instant) -> Duration {
    instant.since(Instant::ZERO)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringrift_wire::LockOp;

    const LOCK: LockName = LockName::ANY;

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(100 + seconds)
    }

    /// Grants a lock for 4 s from `received_at`.
    fn grant(locks: &KnownLocks, lock: LockName, received_at: u64, token: u64, attempt: u64) {
        let (op, timeout) = (LockOp::Withdraw, Duration::ZERO);
        let command = LockCommand {
            lock,
            attempt,
            term: None,
            op,
            caller: None,
            candidate: None,
            is_late: false,
            timeout,
        };
        locks.record_grant(
            at(received_at),
            at(received_at),
            &command,
            token,
            Duration::from_secs(4),
        );
    }

    #[test]
    fn grant_is_known_until_it_expires_or_ends() {
        let locks = KnownLocks::default();
        let token = |now| locks.local_grant(at(now), LOCK).map(|(token, _)| token);
        grant(&locks, LOCK, 0, 7, 1);
        assert_eq!((token(3), token(4)), (Some(7), None));
        grant(&locks, LOCK, 5, 8, 2);
        grant(&locks, LOCK, 6, 7, 1);
        locks.record_release(LOCK, 1);
        assert_eq!(token(6), Some(8), "the previous holder's messages are ignored");
        locks.record_release(LOCK, 2);
        grant(&locks, LOCK, 6, 8, 2);
        assert_eq!(token(7), None, "a late renewal does not revive it");
    }

    #[test]
    fn ended_grants_are_forgotten() {
        let locks = KnownLocks::default();
        for attempt in 0..3 * MAX_LOCKS as u64 {
            let lock = format!("job-{attempt}").parse().unwrap();
            grant(&locks, lock, 0, 9, attempt);
            locks.record_release(lock, attempt);
        }
        assert!(locks.clients().grants.len() <= 2 * MAX_LOCKS);
    }

    #[test]
    fn retrying_or_holding_attempt_is_not_abandoned() {
        let locks = KnownLocks::default();
        let is_abandoned = || {
            let mut was_called = false;
            locks.if_abandoned(LOCK, 1, Some(7), || was_called = true);
            was_called
        };
        let (first, second) = (locks.acquiring(LOCK, 1), locks.acquiring(LOCK, 1));
        drop(first);
        assert!(!is_abandoned());
        drop(second);
        assert!(is_abandoned());
        grant(&locks, LOCK, 0, 7, 1);
        assert!(!is_abandoned());
    }
}
