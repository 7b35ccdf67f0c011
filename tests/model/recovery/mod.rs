//! An abstract model of recovering the lock table: the quarantine that ends once late tables are
//! merged, the rescue, and `locks break`.
//!
//! Unlike [`crate::locks`] and [`crate::replication`], it runs no production code. Its steps are
//! coarse enough to explore every history within a budget of elections, grants and faults, including
//! those of five voters. There is one leader at a time and one lock, and a table is copied in one
//! step.

mod system;

use crate::search::{Search, Violation};
use system::{Budget, Recovery};

const OVERLAP: Violation = "two clients hold the lock";
const FORGOTTEN_RUN: Violation = "the lock is granted although a finished run is forgotten";

/// A rule that the model disables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// The leader replicates to a late voter first, and then counts it as intact.
    OverwritesBeforeReading,
    /// A late voter counts although it has lost its table.
    CountsLostTable,
    /// A voter counts although it was added after the election.
    CountsNewVoter,
    /// A leader ends an inherited quarantine because a majority is intact again.
    EndsInheritedQuarantine,
    /// A late table counts although an earlier leader recovered it under a quarantine.
    IgnoresMergedQuarantine,
    /// The rescuer ends the quarantine because its own table is a majority of the new set.
    EndsAfterRescue,
    /// A merged grant expires sooner than its recorded bound.
    MergesWithoutFullTtl,
    /// A grant with a known token is not merged, so a raised bound is lost.
    KeepsKnownGrant,
    /// A conflict between two grants is decided by their tokens instead of their tables' versions.
    HigherTokenWins,
    /// Only the grants of a late table are merged.
    MergesNoRuns,
    /// The rescuer does not fetch the survivors' tables.
    RescueKeepsOwnTable,
    /// `locks break` frees the lock, whoever holds it by then.
    BreaksAnyToken,
}

/// Asserts that the invariants hold in every history, and that each mutation violates one of them.
fn check(name: &str, system: Recovery, mutations: &[(Mutation, Violation)]) {
    Search { name, system: &system, prefix: &[] }.assert_safe_at_any_depth();
    for &(mutation, violation) in mutations {
        let name = &format!("{name}, {mutation:?}");
        let system = &Recovery { mutation: Some(mutation), ..system };
        Search { name, system, prefix: &[] }.assert_finds(violation, usize::MAX);
    }
}

fn cluster(voters: usize, budget: Budget) -> Recovery {
    Recovery { voters, budget, ..Recovery::default() }
}

/// One election after one table is lost. The second grant is the one that could overlap.
const ONE_LOSS: Budget = Budget {
    elections: 1,
    grants: 2,
    lost_tables: 1,
    voter_changes: 0,
    rescues: 0,
    breaks: 0,
    finished_jobs: 0,
};

#[test]
fn late_table_ends_the_quarantine() {
    let mutations = [
        (Mutation::OverwritesBeforeReading, OVERLAP),
        (Mutation::CountsLostTable, OVERLAP),
        (Mutation::MergesWithoutFullTtl, OVERLAP),
        (Mutation::KeepsKnownGrant, OVERLAP),
        (Mutation::MergesNoRuns, FORGOTTEN_RUN),
    ];
    let budget = Budget { lost_tables: 2, finished_jobs: 1, ..ONE_LOSS };
    check("late table", cluster(3, budget), &mutations);
}

#[test]
fn successive_leaders() {
    let mutations = [
        (Mutation::EndsInheritedQuarantine, OVERLAP),
        (Mutation::IgnoresMergedQuarantine, OVERLAP),
    ];
    let budget = Budget { elections: 2, lost_tables: 2, ..ONE_LOSS };
    check("successive leaders", cluster(3, budget), &mutations);
}

#[test]
fn diverged_tables() {
    let budget = Budget { elections: 2, grants: 3, ..ONE_LOSS };
    check("diverged tables", cluster(3, budget), &[(Mutation::HigherTokenWins, OVERLAP)]);
}

#[test]
fn five_voters() {
    let budget = Budget { lost_tables: 2, ..ONE_LOSS };
    check("five voters", cluster(5, budget), &[(Mutation::CountsLostTable, OVERLAP)]);
}

#[test]
fn voter_change() {
    let system = Recovery { standbys: 1, ..cluster(3, Budget { voter_changes: 2, ..ONE_LOSS }) };
    check("voter change", system, &[(Mutation::CountsNewVoter, OVERLAP)]);
}

#[test]
fn rescue_keeps_the_newest_table() {
    let mutations =
        [(Mutation::EndsAfterRescue, OVERLAP), (Mutation::RescueKeepsOwnTable, FORGOTTEN_RUN)];
    let budget = Budget { rescues: 1, finished_jobs: 1, ..ONE_LOSS };
    check("rescue", Recovery { standbys: 1, ..cluster(3, budget) }, &mutations);
}

#[test]
fn break_frees_only_the_token_shown() {
    let budget = Budget { breaks: 1, grants: 3, ..ONE_LOSS };
    check("break", cluster(3, budget), &[(Mutation::BreaksAnyToken, OVERLAP)]);
}
