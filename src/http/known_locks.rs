//! This node's local view of locks, learned from the requests that pass through it.

use core::ops::RangeInclusive;
use core::time::Duration;
use ringrift_client::api::ErrorCode;
use ringrift_client::attempt::Attempt;
use ringrift_proto::locks::MAX_LOCKS;
use ringrift_proto::node::Refused;
use ringrift_proto::time::Instant;
use ringrift_wire::{LockName, LockOp, LockResult, NodeId};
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
    requests: BTreeMap<RequestKey, RequestState>,
    last_serial: u64,
}

/// Identifies an open request. The requests of an attempt sort together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RequestKey {
    lock: LockName,
    attempt: u64,
    serial: u64,
}

impl RequestKey {
    fn all_of(lock: LockName, attempt: u64) -> RangeInclusive<Self> {
        Self { lock, attempt, serial: 0 }..=Self { lock, attempt, serial: u64::MAX }
    }
}

/// How the result of an open request affects the record of grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestState {
    Acquiring,
    Renewing {
        token: u64,
    },
    /// The request cannot be granted, or its attempt has been released since.
    Void,
}

/// Marks a client's request as open until it is dropped.
#[derive(Debug)]
pub(super) struct OpenRequest<'a> {
    locks: &'a KnownLocks,
    key: RequestKey,
}

impl KnownLocks {
    /// Registers a request that is about to be submitted. A release takes effect here at once.
    pub(super) fn open(&self, lock: LockName, attempt: u64, op: LockOp) -> OpenRequest<'_> {
        let mut clients = self.clients();
        let state = match op {
            LockOp::Acquire { .. } => RequestState::Acquiring,
            LockOp::Renew { token, .. } => RequestState::Renewing { token },
            LockOp::Release { .. } => {
                clients.release(lock, attempt);
                RequestState::Void
            }
            _ => RequestState::Void,
        };

        clients.last_serial += 1;
        let key = RequestKey { lock, attempt, serial: clients.last_serial };
        clients.requests.insert(key, state);
        OpenRequest { locks: self, key }
    }

    /// Returns the token and the remaining time if a client of this node holds the lock.
    pub(super) fn local_grant(&self, now: Instant, lock: LockName) -> Option<(u64, Duration)> {
        let (token, deadline) = self.clients().grants.get_mut(&lock)?.1.held(boot_time(now))?;
        Some((token, deadline.saturating_sub(boot_time(now))))
    }

    /// Calls `action` if the client has abandoned the attempt: it has no open acquire, and neither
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
        let mut requests = clients.requests.range(RequestKey::all_of(lock, attempt));
        let is_acquiring = requests.any(|(_, state)| *state == RequestState::Acquiring);
        if !was_delivered && !is_acquiring {
            action();
        }
    }

    fn clients(&self) -> MutexGuard<'_, Clients> {
        self.clients.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Clients {
    fn release(&mut self, lock: LockName, attempt: u64) {
        if let Some((_, holder)) = self.grants.get_mut(&lock)
            && holder.id() == attempt
        {
            holder.end();
        }

        // A grant may already be on its way to one of these requests. Later requests are not
        // affected, because a client may reuse its attempt ID.
        for (_, state) in self.requests.range_mut(RequestKey::all_of(lock, attempt)) {
            *state = RequestState::Void;
        }
    }

    /// Returns the record for a grant of `token`, or `None` if a later grant has been delivered.
    fn record_for(&mut self, now: Duration, key: RequestKey, token: u64) -> Option<&mut Attempt> {
        if self.grants.len() >= 2 * MAX_LOCKS && !self.grants.contains_key(&key.lock) {
            self.grants.retain(|_, (_, attempt)| attempt.is_held(now));
        }

        let first_grant = (token, Attempt::new(key.attempt));
        let (latest_token, attempt) = self.grants.entry(key.lock).or_insert(first_grant);
        if *latest_token < token {
            *latest_token = token;
            *attempt = Attempt::new(key.attempt);
        }
        (*latest_token == token).then_some(attempt)
    }
}

impl OpenRequest<'_> {
    /// Records a result that is about to be delivered to the client. A grant counts from
    /// `received_at`, when this node received the request.
    pub(super) fn record_result(self, now: Instant, received_at: Instant, result: &LockResult) {
        let now = boot_time(now);
        let mut clients = self.locks.clients();
        let Some(state) = clients.requests.remove(&self.key) else { return };

        match (state, result) {
            (RequestState::Void, _) => {}
            (_, &LockResult::Granted { token, valid_ms, .. }) => {
                let Some(holder) = clients.record_for(now, self.key, token) else { return };
                // A client that is still acquiring has not used an earlier grant of this token, so
                // its tenure can begin after that grant has lapsed.
                if state == RequestState::Acquiring && !holder.is_held(now) {
                    *holder = Attempt::new(self.key.attempt);
                }
                let valid_for = Duration::from_millis(valid_ms.into());
                holder.grant(now, boot_time(received_at), token, valid_for);
            }
            (RequestState::Renewing { token }, _) => {
                if let Some((latest_token, holder)) = clients.grants.get_mut(&self.key.lock)
                    && *latest_token == token
                    && holder.id() == self.key.attempt
                {
                    holder.end();
                }
            }
            (RequestState::Acquiring, _) => {}
        }
    }
}

impl Drop for OpenRequest<'_> {
    fn drop(&mut self) {
        self.locks.clients().requests.remove(&self.key);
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
mod tests;
