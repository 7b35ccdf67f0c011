//! Notices when a virtual IP of this node lapses because its renewals have stalled.

use ringrift_wire::{LockName, LockOp, LockResult};
use std::collections::BTreeMap;

use super::requests::LockCommand;
use super::{ADDRESS_MARGIN, MAX_LOCKS, from_millis};
use crate::stalls::{Outage, StallLog};
use crate::time::Instant;

#[derive(Clone, Debug, Default)]
pub(super) struct Interruptions {
    /// For each attempt that holds an address, the outage that would follow its last renewal.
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
        if let Some(outage) = self.holders.remove(&(lock, attempt)) {
            self.stalls.record(now, Some(lock), outage);
        }
        if let (LockOp::Renew { .. }, &LockResult::Granted { valid_ms, ttl_ms, .. }) = (op, result)
            && candidate.is_some_and(|candidate| !candidate.addresses.is_empty())
        {
            self.stalls.forget_within(lock, from_millis(ttl_ms).saturating_sub(ADDRESS_MARGIN));
            if self.holders.len() >= MAX_LOCKS {
                self.holders.retain(|_, outage| !outage.is_too_long(now));
            }
            if self.holders.len() < MAX_LOCKS {
                let takes_effect_at = received_at + from_millis(valid_ms) - ADDRESS_MARGIN;
                self.holders
                    .insert((lock, attempt), Outage { since: received_at, takes_effect_at });
            }
        }
    }
}
