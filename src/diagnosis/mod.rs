//! Diagnoses the problems that an operator should know about, each with a remedy.
//!
//! The terminal, the web page and the alerts all show this one list, so they cannot contradict each
//! other during an incident. `/status` has the full text, and each code is a label value of
//! `ringrift_p2p_problem`.
//!
//! The list is a function of one [`Snapshot`]. Nothing here performs I/O or reads a clock.
//!
//! `kinds` has the table of codes, and `advice` builds the commands that remedies suggest. Every other
//! module has the checks of one subject.
//!
//! Guidelines:
//! 1. A normal, permanent condition is not a problem: people learn to ignore a list that is never
//!    empty.
//! 2. Each fault yields one entry, and the most severe comes first.
//! 3. Messages name actual nodes, and every command in them can be copied as is.

pub(crate) mod advice;
mod kinds;
mod leader_work;
mod leadership;
mod local_node;
mod locks;
mod network;
mod other_clusters;
pub(crate) mod peers;
mod security;
mod services;
#[cfg(test)]
mod tests;
mod voters;

use core::time::Duration;
use ringrift_client::api::Problem;
use ringrift_client::api::summary::{Summary, VoterSummary};
use ringrift_proto::node::status::VoterStatus;
use ringrift_wire::NodeId;

use self::kinds::Kind;
pub use self::kinds::problem_codes;
use crate::state::Snapshot;
use crate::state::summary::LatestSummary;
use crate::telemetry::View;

/// How long a condition must persist before it stops counting as transient.
const PERSISTENCE_THRESHOLD: Duration = Duration::from_secs(10);

/// Returns every code and whether it is active, for the metrics.
pub(crate) fn codes(context: &Snapshot<'_>) -> Vec<(&'static str, bool)> {
    let active = diagnose(context);
    Kind::ALL
        .iter()
        .map(|kind| (kind.code(), active.iter().any(|(found, _)| found == kind)))
        .collect()
}

/// Collects the problems found in one status. Each `check_*` method adds an entry if its condition
/// holds.
struct Problems<'a> {
    context: &'a Snapshot<'a>,
    view: View<'a>,
    latest: &'a LatestSummary,
    /// The current leader's summary and its age, if this node has a recent one.
    summary: Option<(&'a Summary, Duration)>,
    entries: Vec<(Kind, Problem)>,
}

/// Returns the current problems, most severe first.
pub fn problems(context: &Snapshot<'_>) -> Vec<Problem> {
    let mut entries = diagnose(context);
    entries.sort_by_key(|(kind, _)| kind.severity());
    entries.into_iter().map(|(_, problem)| problem).collect()
}

/// Runs every check, and returns the problems in the order in which they were found.
fn diagnose(context: &Snapshot<'_>) -> Vec<(Kind, Problem)> {
    let latest = context.info.summary.load();
    let view = context.view;
    let summary = latest.get(view.leader, view.now);
    let mut problems = Problems { context, view, latest: &latest, summary, entries: Vec::new() };

    problems.check_leadership();
    problems.check_tailscale();
    problems.check_paths();
    problems.check_voters();
    problems.check_peers();
    problems.check_security();
    problems.check_local_node();
    problems.check_lock_table();
    problems.check_work();
    problems.check_shared_job_names();
    problems.check_stalls();
    problems.check_forward_limit();
    problems.entries
}

impl<'a> Problems<'a> {
    /// Returns what the leader's summary says about a voter.
    fn voter_summary(&self, id: NodeId) -> Option<&'a VoterSummary> {
        self.summary?.0.voters.get(id.as_str())
    }

    fn add(&mut self, kind: Kind, mut text: String, fix: impl Into<Option<String>>) {
        if !text.ends_with(['.', '?']) {
            text.push('.');
        }
        let problem = Problem {
            code: kind.code().to_owned(),
            severity: kind.severity().as_str().to_owned(),
            text,
            fix: fix.into(),
        };
        self.entries.push((kind, problem));
    }

    fn voters_where(&self, predicate: impl Fn(&VoterStatus) -> bool) -> Vec<NodeId> {
        self.view
            .status
            .voters
            .iter()
            .filter(|voter| predicate(voter))
            .map(|voter| voter.id)
            .collect()
    }
}
