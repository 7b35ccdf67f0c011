//! Finds and follows the holder of a lock.
//!
//! All local watchers of a lock share one long poll at the leader, which pushes each change.

use core::time::Duration;
use ringrift_proto::locks::{LockCommand, MAX_WAIT};
use ringrift_proto::time::millis_u32;
use ringrift_wire::{LockName, LockOp, LockResult, NodeId};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::request::DEFAULT_TIMEOUT;
use super::response::{quarantined, unsettled};
use crate::http::known_locks::{Holder, HolderResult, LatestHolder, Unavailable};
use crate::http::shared::Shared;

/// The maximum number of locks that one node watches. Any reader can start a watch, and each takes
/// one of the leader's waiter slots.
const MAX_WATCHES: usize = 128;

/// The interval between requests while the leader cannot push changes.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the holder's token, or 0 if none is known.
pub(super) fn token(result: &HolderResult) -> u64 {
    result.as_ref().map_or(0, |holder| holder.token)
}

impl Shared {
    /// Returns the node to forward a lock's connections to. That node checks whether it really
    /// holds the lock.
    ///
    /// # Errors
    /// Returns the reason if no holder is known.
    pub async fn holder_of(&self, lock: LockName) -> Result<NodeId, String> {
        if self.token_of(lock).is_some() {
            return Ok(self.info.node);
        }

        // No limit is needed here, because only locks named in the `forward` configuration are
        // watched this way.
        let mut changes = self.subscribe(lock, usize::MAX).ok_or("too many locks are watched")?;
        let _ = timeout(DEFAULT_TIMEOUT, changes.wait_for(Option::is_some)).await;
        let latest = changes.borrow().clone();

        let last_holders = &mut self.locks.watches.state().forwarded;
        match latest {
            Some(Ok(Holder { node, .. })) => {
                last_holders.insert(lock, node);
            }
            Some(Err(error @ Unavailable::NoHolder(_))) => {
                last_holders.remove(&lock);
                return Err(error.to_string());
            }
            // While there is no leader, assume that the last known holder still has the lock.
            Some(Err(error)) => {
                return last_holders.get(&lock).copied().ok_or_else(|| error.to_string());
            }
            None => {}
        }
        last_holders.get(&lock).copied().ok_or_else(|| "the leader did not respond".to_owned())
    }

    /// Follows the holder of a lock. Returns `None` if this node already follows too many.
    pub(super) fn watch_holder(&self, lock: LockName) -> Option<watch::Receiver<LatestHolder>> {
        self.subscribe(lock, MAX_WATCHES)
    }

    fn subscribe(&self, lock: LockName, limit: usize) -> Option<watch::Receiver<LatestHolder>> {
        let active = &mut self.locks.watches.state().active;
        if !active.contains_key(&lock) && active.len() < limit {
            let sender = watch::Sender::new(None);
            active.insert(lock, sender.clone());
            tokio::spawn(self.clone().run_watch(lock, sender));
        }
        active.get(&lock).map(watch::Sender::subscribe)
    }

    /// Publishes the holder until a poll ends with nobody subscribed.
    async fn run_watch(self, lock: LockName, sender: watch::Sender<LatestHolder>) {
        let mut known_token = None;
        loop {
            let (result, is_watching) = match self.request_holder(lock, known_token).await {
                Some(result) => (result, true),
                None => (self.poll_holder(lock).await, false),
            };

            let is_first = sender.borrow().is_none();
            known_token = if is_watching { Some(token(&result)) } else { None };
            sender.send_if_modified(|latest| {
                let previous = latest.replace(result.clone());
                previous.is_none_or(|previous| token(&previous) != token(&result))
            });
            if !is_watching {
                sleep(POLL_INTERVAL).await;
            }

            let active = &mut self.locks.watches.state().active;
            // `forward` unsubscribes as soon as it has a result. Poll once more after the first, so
            // that connections that follow find a current result.
            if sender.is_closed() && !is_first {
                active.remove(&lock);
                return;
            }
        }
    }

    /// Returns the current holder of a lock.
    pub(super) async fn poll_holder(&self, lock: LockName) -> HolderResult {
        if let Some(result) = self.request_holder(lock, None).await {
            return result;
        }

        // Fall back to reading the lock table. A leader ignores lock requests from a host that it does not trust.
        let table = self.lock_table(false).await?;
        let Some(info) = table.locks.iter().find(|info| info.lock == lock.as_str()) else {
            return Err(Unavailable::NoHolder(lock));
        };
        Ok(Holder {
            node: info.holder.parse().map_err(|_| Unavailable::NoHolder(lock))?,
            token: info.token,
            remaining: Duration::try_from_secs_f64(info.seconds_left).unwrap_or_default(),
        })
    }

    /// Requests the holder from the leader, either immediately or once its token differs from
    /// `known_token`. Returns `None` if no leader responded.
    async fn request_holder(
        &self,
        lock: LockName,
        known_token: Option<u64>,
    ) -> Option<HolderResult> {
        if known_token.is_none() && self.with_context(|context| context.view.leader.is_none()) {
            return None;
        }

        let wait = if known_token.is_some() { MAX_WAIT } else { Duration::ZERO };
        let op = LockOp::Watch { token: known_token.unwrap_or(0), wait_ms: millis_u32(wait) };
        let command = LockCommand {
            lock,
            attempt: 0,
            term: None,
            op,
            caller: None,
            candidate: None,
            is_late: false,
            timeout: DEFAULT_TIMEOUT,
        };

        let (_, result) = self.lock_command(command).await.ok()?;
        Some(match result? {
            LockResult::Held { by: node, token, left_ms, .. } => {
                Ok(Holder { node, token, remaining: Duration::from_millis(left_ms.into()) })
            }
            LockResult::Free => Err(Unavailable::NoHolder(lock)),
            LockResult::Unsettled { for_ms } => Err(unsettled(lock, for_ms).into()),
            LockResult::Quarantined { for_ms } => Err(quarantined(lock, for_ms).into()),
            _ => return None,
        })
    }
}
