//! A bounded model of a lock's TTL across elections, over the production safety core and lock
//! manager (rules 11 to 13 of [`ringrift_proto::locks`]).
//!
//! The invariant is that no leader is due to expire the grant before its holder's deadline, in true
//! time. Leases change in length, voters restart and are replaced, and clocks drift. Replication
//! is taken as given, as in [`crate::locks`].
//!
//! Each test checks every history of a few steps after a scripted prefix, and then plants a
//! tempting shortcut to show that the check finds it. Random walks combine all features.

mod system;

use crate::search::{Search, Violation};
use system::Lease::{Long, Short};
use system::Step::{
    Campaign, Congest, Heartbeat, Invite, Renew, RenewUnanswered, Resign, Restart, SlowHeartbeat,
    ToggleReplication, ToggleVoter, Wait,
};
use system::{Cluster, LONG_TTL, SHORT_TTL, Step};

const EARLY_EXPIRY: Violation = "a leader expires the grant before its holder's deadline";

// Sets of nodes. The first leader is `a`.
const A: u8 = 1;
const B: u8 = 2;
const C: u8 = 4;
const D: u8 = 8;

/// A shortcut that the model takes without modifying production code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// The previous leader counts its deadlines from the present.
    ChangesOnlyNewLeader,
    /// The new leader goes by the last heartbeat that it received itself.
    TrustsOwnMemory,
    /// The new leader asks nobody, and subtracts one lease from the time of its election.
    SubtractsLease,
    /// The new leader takes the reported ages at face value.
    OmitsDriftMargin,
    /// A silent holder's remaining time is counted from the present.
    CheckpointsFromPresent,
    /// A renewal with a shorter TTL lowers the bound as soon as it covers the deadlines from the
    /// present.
    LowersFromPresent,
    /// The anchor is the send time of the grant that determines the lease.
    AnchorsAtLease,
    /// A voter that has restarted reports that it has never made a promise.
    ForgetsPromises,
    /// A renewal relies on a raised bound that is not committed yet.
    TrustsPendingRaise,
}

/// Checks the histories of an election after `prefix`, and that each mutation breaks one of them.
fn check(name: &str, system: Cluster, prefix: &[Step], mutations: &[Mutation]) {
    Search { name, system: &system, prefix }.assert_safe(2);
    for &mutation in mutations {
        let system = Cluster { mutation: Some(mutation), ..system };
        let name = format!("{name}, {mutation:?}");
        Search { name: &name, system: &system, prefix }.assert_finds(EARLY_EXPIRY, 2);
    }
}

/// The leader renews the lock long after its quorum last heard from it.
const STALLED_QUORUM: &[Step] = &[Heartbeat(Long, B), Wait(1_500), Renew(SHORT_TTL), Resign(B | C)];

#[test]
fn renewal_while_the_quorum_is_stalled() {
    check("stalled quorum", Cluster::of(3), STALLED_QUORUM, &[Mutation::ChangesOnlyNewLeader]);
}

#[test]
fn predecessor_has_a_slow_clock() {
    let system = Cluster { fast_clocks: B | C, ..Cluster::of(3) };
    check("slow clock", system, STALLED_QUORUM, &[Mutation::OmitsDriftMargin]);
}

/// Only `b` hears the leader's last heartbeats.
const UNINFORMED_SUCCESSOR: &[Step] =
    &[Heartbeat(Long, B), Wait(1_500), Heartbeat(Short, B), Renew(SHORT_TTL), Resign(B | C)];

#[test]
fn successor_missed_the_last_heartbeats() {
    let mutations = [Mutation::TrustsOwnMemory, Mutation::SubtractsLease];
    check("missed heartbeats", Cluster::of(3), UNINFORMED_SUCCESSOR, &mutations);
}

#[test]
fn only_witness_of_the_last_heartbeat_restarts() {
    let prefix = [UNINFORMED_SUCCESSOR, &[Restart(1)]].concat();
    check("restart", Cluster::of(3), &prefix, &[Mutation::ForgetsPromises]);
}

/// A second and a half of a long TTL is left, and the anchor is six seconds old.
const LONG_SILENCE: &[Step] = &[
    Heartbeat(Long, B),
    Wait(6_000),
    Heartbeat(Long, B),
    Wait(1_500),
    Heartbeat(Long, B),
    Wait(6_000),
];

#[test]
fn silent_holder_has_a_waiter() {
    let system = Cluster { first_ttl: LONG_TTL, has_waiter: true, ..Cluster::of(3) };
    let prefix = [LONG_SILENCE, &[Resign(B | C)]].concat();
    check("checkpoint", system, &prefix, &[Mutation::CheckpointsFromPresent]);
}

#[test]
fn silent_holder_has_a_waiter_while_acknowledgements_are_slow() {
    let system = Cluster { first_ttl: LONG_TTL, has_waiter: true, ..Cluster::of(3) };
    let prefix = [&[SlowHeartbeat(B, 1_500); 9][..], &[Resign(B | C)]].concat();
    check("slow checkpoint", system, &prefix, &[Mutation::CheckpointsFromPresent]);
}

#[test]
fn holder_renews_while_its_bound_is_raised() {
    let prefix = [
        ToggleReplication,
        SlowHeartbeat(B, 1_500),
        Congest(250),
        Renew(SHORT_TTL),
        Congest(1_500),
        Renew(SHORT_TTL),
        Resign(B | C),
    ];
    check("pending raises", Cluster::of(3), &prefix, &[Mutation::TrustsPendingRaise]);
}

/// The committed bound is long, but the next leader may recover the short one that follows it.
#[test]
fn bound_is_raised_before_its_lowering_is_committed() {
    let system = Cluster { first_ttl: LONG_TTL, looks_ahead: true, ..Cluster::of(3) };
    let lowering = [Heartbeat(Long, B), ToggleReplication, Renew(SHORT_TTL)];
    let prefix = [LONG_SILENCE, &lowering, &[Wait(1_500), Congest(1_500)]].concat();
    check("pending lowering", system, &prefix, &[Mutation::TrustsPendingRaise]);
}

#[test]
fn holder_shortens_its_ttl() {
    let system = Cluster { first_ttl: LONG_TTL, ..Cluster::of(3) };
    let prefix = [LONG_SILENCE, &[RenewUnanswered(SHORT_TTL), Resign(B | C)]].concat();
    check("shorter TTL", system, &prefix, &[Mutation::LowersFromPresent]);
}

/// The lease rests on an old, long promise of `b` and a new, short one of `c`.
#[test]
fn lease_shrinks_among_five_voters() {
    let prefix =
        [Heartbeat(Long, B), Wait(300), Heartbeat(Short, C), Renew(SHORT_TTL), Resign(0b11110)];
    check("shrinking lease", Cluster::of(5), &prefix, &[Mutation::AnchorsAtLease]);
}

/// The leader's promises to itself carry the term that its successor goes on to win.
#[test]
fn predecessor_sought_reelection() {
    let prefix = [&[Campaign(0, 0)], UNINFORMED_SUCCESSOR].concat();
    check("re-election", Cluster::of(3), &prefix, &[]);
}

#[test]
fn voter_is_replaced() {
    let replace = [
        Heartbeat(Long, B),
        Invite(3),
        Heartbeat(Long, B | C | D),
        ToggleVoter(3),
        Heartbeat(Long, B | C | D),
        ToggleVoter(1),
        Heartbeat(Long, C | D),
    ];
    let prefix =
        [&replace[..], &[Wait(1_500), Heartbeat(Short, D), Renew(SHORT_TTL), Resign(B | C | D)]]
            .concat();
    check(
        "replacement",
        Cluster { nodes: 4, ..Cluster::of(3) },
        &prefix,
        &[Mutation::TrustsOwnMemory],
    );
}

#[test]
fn random_walks_combine_every_feature() {
    let base = Cluster { nodes: 4, has_waiter: true, looks_ahead: true, ..Cluster::of(3) };
    for system in [
        base,
        Cluster { first_ttl: LONG_TTL, ..base },
        Cluster { fast_clocks: B | C, ..base },
        Cluster { fast_clocks: A | D, first_ttl: LONG_TTL, ..base },
        Cluster { voters: 5, nodes: 5, fast_clocks: B, ..base },
    ] {
        Search { name: "random walks", system: &system, prefix: &[] }.assert_safe_on_costly_walks();
    }
}
