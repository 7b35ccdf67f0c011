//! Verifies that a datagram comes from the member that it names, and that the member is at its
//! source address.
//!
//! Sender names and source addresses can be forged, so a new address must pass a challenge: it is
//! sent a ping with a random request ID, which only the real owner of the address can
//! acknowledge. QUIC calls this path validation [RFC 9000 §8.2].
//!
//! | source of the datagram | outcome |
//! |---|---|
//! | the member's address, known process | accepted |
//! | the member's address, higher boot sequence | a restart: the process takes over the name immediately |
//! | the member's address, any other process | the process takes over the name if it passes a challenge |
//! | another address | the member has moved if it passes a challenge there and its previous address is unresponsive |
//! | unknown name | rejected; in an open cluster, added if it passes a challenge |
//!
//! A member can always return to a declared address. When it does, a process that holds the name
//! but has never been seen at a declared address loses the name immediately.
//!
//! # Invariants
//!
//! 1. A member's address changes only after it passes a challenge at the new address. Unless that
//!    address is declared, the previous one must also have been silent for [`SILENCE_INTERVALS`]
//!    intervals and have left a ping unanswered, so a single forged datagram cannot move a member.
//!    An ack is ignored if a process with a higher boot sequence has taken over the name since the
//!    ping was sent, because the responder may be gone.
//! 2. At most [`MAX_CHALLENGES`] challenges are outstanding, and at most one per name.
//! 3. Unroutable addresses are neither challenged nor used.

use core::net::SocketAddr;
use ringrift_wire::{Boot, NodeId, Update};
use std::collections::BTreeMap;

use super::Member;
use super::context::Context;
use super::outstanding::{OutstandingPing, Purpose};
use super::table::Table;
use super::unroutable::{Unroutable, unroutable};
use crate::time::Instant;

const MAX_CHALLENGES: usize = 128;
/// Number of pings per challenge.
const PINGS_PER_CHALLENGE: u32 = 3;
/// Number of pings for a challenge that was acknowledged while the previous address is silent.
const PINGS_WHILE_MOVING: u32 = 14;
/// Intervals for which an address must be silent before another replaces it.
const SILENCE_INTERVALS: u32 = 2;
/// Maximum number of relocated members per interval that are checked for a return to a declared
/// address.
const MAX_RELOCATED: usize = 8;
/// Intervals before a failed challenge is repeated.
const BACKOFF_INTERVALS: u32 = 8;

/// The reason why a challenge was not started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChallengeError {
    Unroutable(Unroutable),
    /// Too many challenges are outstanding.
    Full,
    /// The name is unknown, and the table has no room for it.
    MemberLimit,
    /// The name is being challenged at another address, or is not allowed to join.
    Refused,
}

/// The outcome of an acknowledged challenge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Validated {
    /// A node that is not in the table is at the challenged address.
    NewMember { incarnation: u32 },
    /// The member is now at the challenged address.
    Address { new_process: bool },
    /// The member has moved unless it still responds at this previous address, which must be
    /// pinged.
    CheckPrevious(SocketAddr),
    /// Another process with the same name still responds at the previous address.
    SecondProcess,
}

/// An outstanding challenge of one name at one address.
#[derive(Clone, Debug)]
struct PathChallenge {
    address: SocketAddr,
    /// The update that introduced the name, if any.
    update: Option<Update>,
    tries: u32,
    next_at: Instant,
    /// When the first ack arrived.
    first_ack_at: Option<Instant>,
    /// Whether the previous address has acknowledged a ping sent after `first_ack_at`.
    previous_acked: bool,
}

impl PathChallenge {
    /// Returns whether all pings have been sent without an ack.
    const fn has_failed(&self) -> bool {
        self.first_ack_at.is_none() && self.tries >= PINGS_PER_CHALLENGE
    }
}

/// The outstanding address challenges.
#[derive(Clone, Debug, Default)]
pub(super) struct Identity {
    challenges: BTreeMap<NodeId, PathChallenge>,
}

impl Identity {
    /// Handles a datagram from `from`. If that is a declared address at which a challenge has
    /// failed, clears the challenge so that the next one starts without a backoff.
    pub(super) fn retry_declared(&mut self, id: NodeId, from: SocketAddr, table: &Table) {
        let failed_here =
            |challenge: &PathChallenge| challenge.address == from && challenge.has_failed();
        if is_declared_for(table, id, from) && self.challenges.get(&id).is_some_and(failed_here) {
            self.challenges.remove(&id);
        }
    }

    /// Challenges `id` at `address`. Returns `Ok(false)` if that challenge is already running.
    pub(super) fn challenge(
        &mut self,
        id: NodeId,
        address: SocketAddr,
        update: Option<Update>,
        cx: &Context,
    ) -> Result<bool, ChallengeError> {
        let is_unknown = cx.table.get(id).is_none();
        if is_unknown && !cx.params.open {
            return Err(ChallengeError::Refused);
        }

        if let Some(running) = self.challenges.get(&id) {
            if running.address == address {
                return Ok(false);
            }
            // A running challenge is replaced only if it has failed and is merely backing off, or
            // if only the new address is declared.
            let is_declared = |addr| is_declared_for(&cx.table, id, addr);
            if !running.has_failed() && (!is_declared(address) || is_declared(running.address)) {
                return Err(ChallengeError::Refused);
            }
            self.challenges.remove(&id);
        }

        if let Some(reason) = unroutable(address, cx.me.address) {
            return Err(ChallengeError::Unroutable(reason));
        }
        if self.challenges.len() >= MAX_CHALLENGES {
            return Err(ChallengeError::Full);
        }
        if is_unknown && !cx.has_capacity() && cx.table.next_to_evict().is_none() {
            return Err(ChallengeError::MemberLimit);
        }

        let challenge = PathChallenge {
            address,
            update,
            tries: 0,
            next_at: cx.now,
            first_ack_at: None,
            previous_acked: false,
        };
        self.challenges.insert(id, challenge);
        Ok(true)
    }

    /// Returns whether `id` is being challenged at `address`.
    pub(super) fn is_challenged(&self, id: NodeId, address: SocketAddr) -> bool {
        self.challenges.get(&id).is_some_and(|challenge| challenge.address == address)
    }

    /// Returns the names and addresses whose next challenge ping is due.
    pub(super) fn due(&mut self, cx: &Context) -> Vec<(NodeId, SocketAddr)> {
        let mut due = Vec::new();
        self.challenges.retain(|&id, challenge| {
            if challenge.next_at > cx.now {
                return true;
            }

            challenge.tries += 1;
            // While the previous address is silent the member may have moved, so keep trying.
            let may_be_moving = challenge.first_ack_at.is_some() && !challenge.previous_acked;
            let max_pings = if may_be_moving { PINGS_WHILE_MOVING } else { PINGS_PER_CHALLENGE };
            // Back off, so that a member at a wrong address is not pinged continuously.
            let backs_off = challenge.tries >= max_pings && cx.table.get(id).is_some();
            challenge.next_at =
                cx.now + cx.interval() / 4 * if backs_off { BACKOFF_INTERVALS * 4 } else { 1 };

            let continues = challenge.tries <= max_pings;
            due.extend(continues.then_some((id, challenge.address)));
            continues
        });
        due
    }

    pub(super) fn next_ping(&self) -> Option<Instant> {
        self.challenges.values().map(|challenge| challenge.next_at).min()
    }

    /// Handles an ack that came from the address that the ping was sent to (invariant 1).
    pub(super) fn on_ack(
        &mut self,
        boot: Boot,
        ping: &OutstandingPing,
        cx: &Context,
    ) -> Option<Validated> {
        let id = ping.member;
        let from = ping.to;
        let interval = cx.interval();
        let challenge = self.challenges.get_mut(&id)?;
        let member = cx.table.get(id);

        if ping.purpose == Purpose::PreviousAddress {
            let is_current_process = |member: &Member| {
                member.nonce == Some(boot.nonce) && member.address() == Some(from)
            };
            challenge.previous_acked |= member.is_some_and(is_current_process);
            return None;
        }
        if ping.purpose != Purpose::Challenge || challenge.address != from {
            return None;
        }

        let Some(member) = member else {
            let update = self.challenges.remove(&id)?.update;
            let update = update.filter(|update| update.sequence == boot.sequence);
            let incarnation = update.map_or(0, |update| update.incarnation);
            return Some(Validated::NewMember { incarnation });
        };

        let new_process = !member.is_boot(boot);
        if new_process
            && member.highest_sequence() > Some(boot.sequence)
            && member.sequence_since > ping.sent
        {
            return None;
        }

        let addrs = &member.addrs;
        let returns_to_declared = if new_process {
            addrs.is_declared_addr(from) && !addrs.is_confirmed()
        } else {
            addrs.takes_precedence(from)
        };
        if let Some(previous) =
            addrs.in_use().filter(|&previous| previous != from && !returns_to_declared)
            && let Some(last_seen) =
                addrs.last_seen_in_use().filter(|_| member.health.is_reachable())
        {
            let first_ack_at = *challenge.first_ack_at.get_or_insert(cx.now);
            if challenge.previous_acked && !new_process && addrs.is_alias(from) {
                // A backoff would delay the switch to the alias if the other network fails.
                self.challenges.remove(&id);
                return None;
            }
            if challenge.previous_acked {
                // Both addresses respond. That is a duplicate only if the processes differ, since a
                // single process may have two addresses. Keep the challenge until its backoff ends.
                return new_process.then_some(Validated::SecondProcess);
            }

            if cx.since(first_ack_at) < interval / 2
                || cx.since(last_seen) < interval * SILENCE_INTERVALS
            {
                return Some(Validated::CheckPrevious(previous));
            }
        }

        self.challenges.remove(&id);
        Some(Validated::Address { new_process })
    }

    /// Returns the relocated members to challenge in this round, each with the declared address to
    /// try.
    pub(super) fn relocated_to_check(&self, round: u64, cx: &Context) -> Vec<(NodeId, SocketAddr)> {
        let unchallenged =
            cx.table.relocated().iter().filter(|id| !self.challenges.contains_key(id));
        let with_address = |&id| Some((id, cx.table.get(id)?.addrs.nth_preferred(round)?));
        unchallenged.filter_map(with_address).take(MAX_RELOCATED).collect()
    }
}

/// Returns whether a datagram from `from` suggests that `member` has moved there.
pub(super) fn may_have_moved(member: &Member, from: SocketAddr, cx: &Context) -> bool {
    let addrs = &member.addrs;
    if addrs.in_use() == Some(from) {
        false
    } else if addrs.is_alias(from) || addrs.is_validated(from) {
        addrs.last_seen_in_use().is_none_or(|at| cx.since(at) >= cx.interval() * SILENCE_INTERVALS)
    } else {
        true
    }
}

/// Returns whether `member` was recently seen at a declared address.
pub(super) fn is_at_declared_addr(member: &Member, cx: &Context) -> bool {
    let since = cx.now - cx.interval() * SILENCE_INTERVALS;
    member.health.is_reachable() && member.addrs.seen_at_declared_addr_since(since)
}

fn is_declared_for(table: &Table, id: NodeId, address: SocketAddr) -> bool {
    table.get(id).is_some_and(|member| member.addrs.is_declared_addr(address))
}
