//! Notices when a virtual IP of this node lapses because its renewals are late.
//!
//! The node sees every grant on its way to the client, and so knows the address's kernel lifetime.

use core::time::Duration;
use ringrift_wire::{LockName, LockOp, LockResult, Ttl};
use std::collections::{BTreeMap, VecDeque};

use super::requests::LockCommand;
use super::ttl::MAX_CONGESTED_TTL;
use super::{ADDRESS_MARGIN, MAX_LOCKS, from_millis};
use crate::latest::push_bounded;
use crate::stalls::{Outage, StallLog};
use crate::time::Instant;

/// With less of a grant left than this, the address helper cannot set even the shortest lifetime.
pub const MIN_USABLE_GRANT: Duration = Duration::from_millis(2_260);

/// A single lapse is a problem once it has lasted this long.
const LASTING_LAPSE: Duration = Duration::from_secs(5);

/// Shorter lapses are a problem if this many end within [`RECURRENCE_WINDOW`].
const RECURRING_LAPSES: usize = 3;
const RECURRENCE_WINDOW: Duration = Duration::from_secs(60);

/// An attempt that holds an address.
#[derive(Clone, Debug)]
struct Holder {
    /// The outage that would follow its last usable renewal.
    outage: Outage,
    /// When its latest lapses ended.
    lapses: VecDeque<Instant>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Interruptions {
    holders: BTreeMap<(LockName, u64), Holder>,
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
        let (LockOp::Renew { ttl, .. }, &LockResult::Granted { valid_ms, ttl_ms, .. }) =
            (op, result)
        else {
            if let Some(holder) = self.holders.remove(&(lock, attempt)) {
                self.stalls.record(now, Some(lock), holder.outage);
            }
            return;
        };
        if candidate.is_none_or(|candidate| candidate.addresses.is_empty()) {
            return;
        }

        let deadline = received_at + from_millis(valid_ms);
        let outage = Outage { since: received_at, takes_effect_at: deadline - ADDRESS_MARGIN };
        match self.holders.get_mut(&(lock, attempt)) {
            None => self.add_holder(now, lock, attempt, outage),
            // So late a renewal keeps the lock, but not the address.
            Some(_) if deadline < now + MIN_USABLE_GRANT => {}
            Some(holder) => {
                if now >= holder.outage.takes_effect_at {
                    push_bounded(&mut holder.lapses, RECURRING_LAPSES, now);
                }
                self.stalls.record(now, Some(lock), holder.outage);
                holder.outage = outage;
            }
        }

        // A TTL that congestion has raised falls again, and would not ride out the next stall.
        if matches!(ttl, Some(Ttl::Fixed { .. })) || from_millis(ttl_ms) > MAX_CONGESTED_TTL {
            self.stalls.forget_within(lock, from_millis(ttl_ms).saturating_sub(ADDRESS_MARGIN));
        }
    }

    fn add_holder(&mut self, now: Instant, lock: LockName, attempt: u64, outage: Outage) {
        if self.holders.len() >= MAX_LOCKS {
            self.holders.retain(|_, holder| !holder.outage.is_too_long(now));
        }
        if self.holders.len() < MAX_LOCKS {
            self.holders.insert((lock, attempt), Holder { outage, lapses: VecDeque::new() });
        }
    }

    /// Returns whether the address that `attempt` holds has been down for a while, or keeps lapsing.
    pub(super) fn is_lapsing(&self, now: Instant, lock: LockName, attempt: u64) -> bool {
        let Some(holder) = self.holders.get(&(lock, attempt)) else { return false };
        let recent = holder.lapses.iter().filter(|&&at| now.since(at) <= RECURRENCE_WINDOW);
        now >= holder.outage.takes_effect_at + LASTING_LAPSE || recent.count() >= RECURRING_LAPSES
    }
}
