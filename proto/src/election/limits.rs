//! Bounds on the lasting effect of a single datagram.
//!
//! Without a cluster key, a forged datagram can impersonate any voter. It may depose the current
//! leader, but it must not prevent all future elections. Every value from a message that is
//! retained in a record or table is therefore bounded, and no bound depends on earlier messages.
//!
//! 1. *Terms:* a message with a term above [`highest_term`] is ignored. The bound depends only on
//!    the clock. If it were relative to the node's own term, a series of datagrams could push one
//!    voter beyond what the others accept, and they could never vote for each other again.
//! 2. *Leases:* no promise, abstention or leader hint lasts longer than [`longest_lease`].
//! 3. *Released terms:* a voter refuses the terms that were released in a process's name. The
//!    refusal reports the term ([`Core::refusal_term`]), so that the process can campaign above it.
//! 4. *Refusals* only count in reply to a request that was actually sent.
//! 5. *Voter sets* are only accepted from a leader or in reply to a request, and their term is
//!    bounded by [`highest_term`].
//!
//! [`Core::refusal_term`]: super::safety::Core::refusal_term

use core::time::Duration;
use ringrift_wire::{Message, VoterSetId};

/// A Unix time that no Linux clock can reach. With this offset, a node whose clock was never set
/// still accepts the terms of the others.
const CLOCK_OFFSET: u64 = 1 << 34;

/// How fast the term bound rises. Each election adds one term and elections are far less frequent,
/// so none is delayed even after an attack has pushed the term to the bound.
const TERMS_PER_SECOND: u64 = 1 << 10;

/// A voter accepts leases of up to this multiple of its own, so that the lease can be reconfigured
/// one node at a time.
const MAX_LEASE_RATIO: u32 = 10;

/// The minimum base for the lease bound. A voter with a very short lease must still accept ordinary
/// ones. Otherwise it would refuse a higher-priority candidate while also deferring to it, and if
/// its vote were needed there would be no leader.
const MIN_BASE_LEASE: Duration = Duration::from_secs(10);

/// Returns the highest acceptable term at the given Unix time. It stays below 2^53 for every
/// representable date, so clients can store fencing tokens as doubles.
pub(super) const fn highest_term(unix_now: u64) -> u64 {
    unix_now.saturating_add(CLOCK_OFFSET).saturating_mul(TERMS_PER_SECOND)
}

/// Returns the longest lease accepted by a node whose own maximum is `own_max`.
#[must_use]
pub fn longest_lease(own_max: Duration) -> Duration {
    own_max.max(MIN_BASE_LEASE).saturating_mul(MAX_LEASE_RATIO)
}

/// Returns the sender's voter set ID and term, if `message` carries them.
pub(crate) const fn set_and_term(message: &Message) -> (Option<VoterSetId>, Option<u64>) {
    match message {
        Message::PreVote(body) => (Some(body.set), Some(body.term)),
        Message::PreVoteReply(body) => (Some(body.set), Some(body.term)),
        Message::VoteRequest(body) => (Some(body.set), Some(body.term)),
        Message::VoteReply(body) => (Some(body.set), Some(body.term)),
        Message::HeartbeatReply(body) => (Some(body.set), Some(body.term)),
        Message::Release(body) => (Some(body.set), Some(body.term)),
        Message::ForwardedTrigger(body) => (Some(body.set), Some(body.term)),
        Message::TransferRequest(body) => (Some(body.set), Some(body.term)),
        Message::TransferReply(body) => (Some(body.set), Some(body.term)),
        Message::TimeoutNow(body) => (Some(body.set), Some(body.term)),
        // A voter set attached to a heartbeat is ignored unless it has the same term.
        Message::Heartbeat(body) => (Some(body.set), Some(body.term)),
        Message::VoterSetRequest(body) => (Some(body.set), None),
        Message::VoterSetReply(_)
        | Message::Ping(_)
        | Message::Ack(_)
        | Message::PingReq(_)
        | Message::Nack(_)
        | Message::RelayedAck(_)
        | Message::Gossip(_)
        | Message::Pull(_)
        | Message::Reachability(_)
        | Message::Conflict(_)
        | Message::LockProbe(_)
        | Message::LockRequest(_)
        | Message::JobRequest(_)
        | Message::ServiceRequest(_)
        | Message::LockResponse(_)
        | Message::TableSync(_)
        | Message::MemberLabels(_)
        | Message::Bulletin(_) => (None, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn term_bound_covers_all_clocks_and_fits_a_double() {
        // The kernel counts wall time in nanoseconds, in 63 bits.
        let last_date = i64::MAX.unsigned_abs() / 1_000_000_000;
        assert!(last_date + 1_000_000 < highest_term(0));
        assert!(highest_term(last_date) < 1 << 53);
        assert_eq!(highest_term(u64::MAX), u64::MAX);
    }
}
