//! Notices when a virtual IP of this node lapses because its renewals are late.
//!
//! The node sees every grant on its way to the client, and so knows the address's kernel lifetime.

use core::time::Duration;
use ringrift_wire::{LockName, LockOp, LockResult};
use std::collections::BTreeMap;

use super::requests::LockCommand;
use super::{ADDRESS_MARGIN, MAX_LOCKS, from_millis};
use crate::stalls::{Outage, StallLog};
use crate::time::Instant;

/// With less of a grant left than this, the address helper cannot set even the shortest lifetime.
pub const MIN_USABLE_GRANT: Duration = Duration::from_millis(2_260);

/// A single lapse is a problem once it has lasted this long.
const LASTING_LAPSE: Duration = Duration::from_secs(5);

/// Shorter lapses are a problem if this many end within [`RECURRENCE_WINDOW`].
const RECURRING_LAPSES: usize = 3;
const RECURRENCE_WINDOW: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Default)]
pub(super) struct Interruptions {
    /// For each attempt that holds an address, the outage that would follow its last usable renewal.
    holders: BTreeMap<(LockName, u64), Outage>,
    pub(super) stalls: StallLog,
}

impl Interruptions {
    /// Handles a leader's response to `command`, which this node received at `received_at`.
    pub(super) fn on_response(
        &mut self,
        now: Instant,
        received_at: Instant,
        command: &LockCommand,
        result: &LockResult,
    ) {
        let LockCommand { lock, attempt, op, candidate, .. } = *command;
        let (LockOp::Renew { .. }, &LockResult::Granted { valid_ms, ttl_ms, .. }) = (op, result)
        else {
            return self.end_outage(now, lock, attempt);
        };
        if candidate.is_none_or(|candidate| candidate.addresses.is_empty()) {
            return;
        }
        let deadline = received_at + from_millis(valid_ms);
        // A later renewal keeps the lock, but not the address.
        if now + MIN_USABLE_GRANT <= deadline {
            self.end_outage(now, lock, attempt);
        }
        self.stalls.forget_within(lock, from_millis(ttl_ms).saturating_sub(ADDRESS_MARGIN));
        if self.holders.len() >= MAX_LOCKS {
            self.holders.retain(|_, outage| !outage.is_too_long(now));
        }
        if self.holders.len() < MAX_LOCKS {
            let outage = Outage { since: received_at, takes_effect_at: deadline - ADDRESS_MARGIN };
            self.holders.entry((lock, attempt)).or_insert(outage);
        }
    }

    fn end_outage(&mut self, now: Instant, lock: LockName, attempt: u64) {
        if let Some(outage) = self.holders.remove(&(lock, attempt)) {
            self.stalls.record(now, Some(lock), outage);
        }
    }

    /// Returns whether the address that `attempt` holds has been down for a while, or keeps lapsing.
    pub(super) fn is_lapsing(&self, now: Instant, lock: LockName, attempt: u64) -> bool {
        let Some(outage) = self.holders.get(&(lock, attempt)) else { return false };
        now >= outage.takes_effect_at + LASTING_LAPSE
            || self.stalls.count_since(lock, now - RECURRENCE_WINDOW) >= RECURRING_LAPSES
    }
}
