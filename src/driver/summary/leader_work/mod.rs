//! Measures how long the leader's work has not been served, across elections.
//!
//! As for a [service](super::outage), only evidence that the work functions resets the clock. Broken
//! leader work causes elections, however, so the clock cannot belong to one leader. Every node keeps a
//! copy, which it sets from each summary, runs by itself while there is no leader, and continues if it
//! is elected.
//!
//! The clock pauses while there is no quorum, and while there is a leader but no evidence from it.

mod coverage;
mod failures;

use core::sync::atomic::Ordering;
use core::time::Duration;
use ringrift_client::api::summary::{WorkSetup, WorkState, WorkSummary};
use ringrift_proto::node::Status;
use ringrift_proto::time::Instant;
use ringrift_wire::{Eligibility, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use self::coverage::Coverage;
use self::failures::FailureTracker;
use super::compile::{Condition, seconds};
use crate::config::Config;
use crate::state::NodeInfo;
use crate::state::leader_work::{WorkOutage, WorkPlacement, allowance, work_state};
use crate::state::summary::{FIRST_SUMMARY_TIMEOUT, duration, truncate};
use crate::telemetry::View;
use crate::telemetry::work::{WorkCheck, WorkStatus, describe_exit};

/// A longer gap between updates means that this process was suspended, and has observed nothing.
const MAX_STEP: Duration = Duration::from_secs(2);

const STARTING: &str = "its work is starting, and its health check has not passed yet";

/// One node's record of the leader's work.
#[derive(Debug, Default)]
pub struct WorkTracker {
    clock: Clock,
    updated_at: Instant,
    expectation: Expectation,
    /// Holds while there is a leader, but no summary from it.
    uninformed: Condition,
    voters: BTreeMap<String, WorkSetup>,
    failures: FailureTracker,
    /// See [`WorkSummary::times_served`].
    times_served: u64,
    was_served: bool,
    /// The latest successful exit that has been counted.
    completed_at: Option<Instant>,
    /// The term of the latest `work restart` on this node or, as far as it has heard, on another.
    restarted_in_term: u64,
}

/// Whether the lack of a leader leaves work unserved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Expectation {
    /// This process has not heard from any leader.
    #[default]
    Unknown,
    Work,
    /// There is no work to serve, or the last leader gave no evidence. Nothing would ever reset the clock in the latter
    /// case, so ordinary elections would add up to an outage.
    Nothing,
}

#[derive(Clone, Copy, Debug, Default)]
struct Clock {
    unserved: Duration,
    /// The longest allowance of any leader during this outage.
    allowance: Duration,
}

impl Clock {
    fn is_overdue(self) -> bool {
        self.unserved > self.allowance
    }

    /// Combines two accounts of one outage. A longer allowance does not end a report that has begun.
    fn merge(&mut self, other: Self) {
        if other.is_overdue() {
            self.allowance = other.allowance;
        } else if !self.is_overdue() {
            self.allowance = self.allowance.max(other.allowance);
        }
        self.unserved = self.unserved.max(other.unserved);
    }
}

impl WorkTracker {
    /// Records the work that a voter has reported to this leader.
    pub fn record_report(&mut self, voter: NodeId, setup: Option<WorkSetup>) {
        match setup {
            Some(setup) => self.voters.insert(voter.to_string(), setup),
            None => self.voters.remove(voter.as_str()),
        };
    }

    /// Advances the clock on the leader, and returns its account for the summary.
    pub fn lead(&mut self, view: View<'_>, info: &NodeInfo) -> WorkSummary {
        let View { now, status, .. } = view;
        let elapsed = self.step(now);
        let work = info.work.load();
        let setup = info.work_setup();
        self.record_report(status.node, Some(setup));
        self.voters.retain(|name, _| status.voters.iter().any(|voter| voter.id.as_str() == name));

        let mut state = work_state(&work, now);
        let mut reason = describe_obstacle(state, &work, setup, now, self.clock.is_overdue());
        if let Some(part) = Coverage::new(status, &self.voters, setup).missing_part(setup) {
            state = WorkState::Missing;
            reason = Some(format!("it lacks the {} that other voters have", part.noun()));
        }

        if status.voter_set.work_stop.is_some() {
            state = if work.term.is_some() { WorkState::Stopping } else { WorkState::Stopped };
            reason = None;
            self.failures = FailureTracker::default();
        }

        let restarted_in_term = info.summary.restarted_in_term.load(Ordering::Relaxed);
        if restarted_in_term > self.restarted_in_term {
            self.restarted_in_term = restarted_in_term;
            self.failures = FailureTracker::default();
        }
        self.failures.lead(view, &work, state, elapsed);
        let failing_for = self.failures.outage();
        if failing_for.is_some() && state == WorkState::Serving {
            state = WorkState::Crashing;
            reason =
                Some("its program has yet to recover from failures on several leaders".to_owned());
        }
        self.on_evidence(state);

        let allowance = allowance(&info.config, status.election.lease_length);
        let fresh = Clock { unserved: Duration::ZERO, allowance };
        let has_completed = self.take_completion(&work) && state != WorkState::Missing;
        let is_served = reason.is_none() || has_completed;
        if is_served {
            self.clock = fresh;
            self.times_served += u64::from(!self.was_served);
        } else {
            self.clock.merge(fresh);
            self.clock.unserved =
                (self.clock.unserved + elapsed).max(failing_for.unwrap_or_default());
        }
        self.was_served = is_served;

        let started_at = if work.is_ready { work.exits.run_started_at } else { None };
        let summary = WorkSummary {
            state,
            program: work.command.as_ref().map(truncate),
            running_seconds: started_at.map(|at| seconds(now.since(at))),
            restarts: work.exits.restarts,
            unserved_seconds: reason.is_some().then(|| seconds(self.clock.unserved)),
            reason: reason.map(truncate),
            allowance_seconds: seconds(self.clock.allowance),
            times_served: self.times_served,
            voters: self.voters.clone(),
            failures: self.failures.summarize(),
            restarted_in_term: (restarted_in_term > 0).then_some(restarted_in_term),
        };
        self.publish_placement(status, info);
        self.publish(info, describe_outage(status.node.as_str(), &summary));
        summary
    }

    /// Advances the clock on any other node.
    pub fn follow(&mut self, view: View<'_>, info: &NodeInfo) {
        let elapsed = self.step(view.now);
        self.times_served = 0;
        self.was_served = false;
        self.failures.follow(view);

        let latest = info.summary.load();
        let reason = if view.status.voter_set.work_stop.is_some() {
            self.on_evidence(WorkState::Stopped);
            self.clock = Clock::default();
            self.failures = FailureTracker::default();
            None
        } else if let Some((summary, age)) = latest.get(view.leader, view.now) {
            if let Some(work) = &summary.work {
                self.adopt(work, age, elapsed);
                describe_outage(&summary.leader_id, work)
            } else {
                self.expectation = Expectation::Nothing;
                self.failures = FailureTracker::default();
                None
            }
        } else if !view.quorum_ok {
            None
        } else if view.leaders_reported().is_empty() {
            self.count_vacancy(view.status, &info.config, elapsed);
            Some("there is no leader".to_owned())
        } else {
            // A report continues while a new leader's summary is on its way, so that its alert does too.
            if self.uninformed.update(view.now, true, FIRST_SUMMARY_TIMEOUT).is_some() {
                self.expectation = Expectation::Nothing;
            }
            info.summary.work_outage.load().is_some().then(|| "the leader is changing".to_owned())
        };
        self.publish_placement(view.status, info);
        self.publish(info, reason);
    }

    /// Returns the time that this node has observed since the last update.
    fn step(&mut self, now: Instant) -> Duration {
        now.since(core::mem::replace(&mut self.updated_at, now)).min(MAX_STEP)
    }

    fn on_evidence(&mut self, state: WorkState) {
        self.uninformed = Condition::default();
        self.expectation = match state {
            WorkState::Idle | WorkState::Stopped => Expectation::Nothing,
            _ => Expectation::Work,
        };
    }

    /// Returns whether the command has exited successfully since the last call, without a failing check.
    fn take_completion(&mut self, work: &WorkStatus) -> bool {
        let Some(exit) = work.exits.last else { return false };
        let is_new = exit.code == 0 && self.completed_at.replace(exit.at) != Some(exit.at);
        is_new && !matches!(work.check, WorkCheck::Starting(_) | WorkCheck::Failing(_))
    }

    /// Sets the clock from the leader's account, which has this `age`.
    fn adopt(&mut self, work: &WorkSummary, age: Duration, elapsed: Duration) {
        self.on_evidence(work.state);
        self.failures.adopt(&work.failures, age);
        self.restarted_in_term = self.restarted_in_term.max(work.restarted_in_term.unwrap_or(0));
        if self.voters != work.voters {
            self.voters.clone_from(&work.voters);
        }

        let unserved =
            work.unserved_seconds.map_or(Duration::ZERO, |seconds| duration(seconds) + age);
        let reported = Clock { unserved, allowance: duration(work.allowance_seconds) };
        if work.times_served > 0 {
            self.clock = reported;
        } else {
            // The leader may have restarted during the outage, and missed its beginning. Its account
            // already includes this step, so compare the two as they were before it.
            self.clock.merge(Clock { unserved: unserved.saturating_sub(elapsed), ..reported });
            self.clock.unserved += elapsed;
        }
    }

    /// Counts time in which a quorum has no leader.
    fn count_vacancy(&mut self, status: &Status, config: &Config, elapsed: Duration) {
        self.uninformed = Condition::default();

        // A leader whose `on_gain` fails at once resigns before anyone has fetched its summary.
        let has_failed =
            status.voters.iter().any(|voter| voter.priority.eligibility == Eligibility::WorkFailed);
        if has_failed && self.expectation == Expectation::Unknown {
            self.expectation = Expectation::Work;
            self.clock.allowance = allowance(config, status.election.lease_length);
        }

        if self.expectation == Expectation::Work {
            self.clock.unserved += elapsed;
        }
    }

    fn publish_placement(&self, status: &Status, info: &NodeInfo) {
        let coverage = Coverage::new(status, &self.voters, info.work_setup());
        let mut succession = coverage.succession(status.node);
        succession.tried = self.failures.tried();
        let last_resorts = last_resorts(status, info, &coverage, &succession.lacking);

        let placement = WorkPlacement {
            succession,
            is_recovering: self.failures.is_recovering(),
            incomplete: coverage.incomplete(),
            last_resorts,
            has_relieved: self.failures.has_relieved(),
            restarted_in_term: self.restarted_in_term,
            cannot_raise_term: cannot_raise_term(status, info),
        };
        if **info.summary.work_placement.load() != placement {
            info.summary.work_placement.store(Arc::new(placement));
        }
    }

    fn publish(&self, info: &NodeInfo, reason: Option<String>) {
        let published = &info.summary.work_outage;
        let is_due = self.expectation == Expectation::Work && self.clock.is_overdue();
        if is_due && let Some(reason) = reason {
            published.store(Some(Arc::new(WorkOutage { length: self.clock.unserved, reason })));
        } else if published.load().is_some() {
            published.store(None);
        }
    }
}

/// Returns the voters that have offered themselves as a last resort during this node's leadership. An
/// earlier leader's list could name a voter on which the program has kept exiting since.
///
/// Returns none if they are a minority of the unhealthy voters. An outage affects all sound voters alike,
/// so the few that differ are probably the broken ones, and would keep the work without serving.
fn last_resorts(
    status: &Status,
    info: &NodeInfo,
    coverage: &Coverage,
    lacking: &BTreeSet<NodeId>,
) -> BTreeSet<NodeId> {
    let mut voters = BTreeSet::new();
    let latest = info.summary.load();
    let Some((summary, _)) = latest.get(Some(status.node), status.taken_at) else { return voters };

    let mut otherwise_unhealthy = 0;
    for (name, voter) in &summary.voters {
        let Ok(id) = name.parse() else { continue };
        // A voter without the work fails its check too, but says nothing about the outage.
        if lacking.contains(&id) || !coverage.may_lead(id) {
            continue;
        }

        if id == status.node || (voter.faults.unhealthy.is_some() && !voter.faults.is_last_resort) {
            otherwise_unhealthy += 1;
        } else if voter.faults.is_last_resort {
            voters.insert(id);
        }
    }

    if voters.len() < otherwise_unhealthy { BTreeSet::new() } else { voters }
}

/// See [`WorkPlacement::cannot_raise_term`].
fn cannot_raise_term(status: &Status, info: &NodeInfo) -> bool {
    let latest = info.summary.load();
    let Some((summary, _)) = latest.get(Some(status.node), status.taken_at) else { return false };

    let failed = summary.voters.values().filter(|voter| voter.faults.store_error.is_some()).count();
    failed > 0 && summary.voters.len() - failed <= status.voters.len() / 2
}

/// Describes why the leader's own work is not served, as a clause in which "it" is the leader.
fn describe_obstacle(
    state: WorkState,
    work: &WorkStatus,
    setup: WorkSetup,
    now: Instant,
    is_outage: bool,
) -> Option<String> {
    let last_exit = work.exits.last.map(|exit| describe_exit(exit.code)).unwrap_or_default();
    Some(match state {
        WorkState::Idle | WorkState::Serving | WorkState::Stopped => return None,
        WorkState::Preparing if setup.has_on_gain => {
            "its `on_gain` hook has not succeeded".to_owned()
        }
        WorkState::Preparing | WorkState::Missing | WorkState::Other => {
            "its work has not started".to_owned()
        }
        WorkState::Restarting if work.exits.is_restart_overdue(now) => {
            format!(
                "its program has ended with {last_exit}, and has left a process that cannot be killed"
            )
        }
        WorkState::Restarting => format!("its program has ended with {last_exit}"),
        WorkState::Crashing => format!("its program keeps failing with {last_exit}"),
        WorkState::Unhealthy => match &work.check {
            // During an ordinary start, the error may date from before the program was up.
            WorkCheck::Starting(_) if !is_outage => STARTING.to_owned(),
            WorkCheck::Pending | WorkCheck::Passing => STARTING.to_owned(),
            WorkCheck::Starting(error) | WorkCheck::Failing(error) => {
                format!("its health check does not pass: {error}")
            }
        },
        WorkState::Stopping => "its work is stopping".to_owned(),
    })
}

fn describe_outage(leader: &str, work: &WorkSummary) -> Option<String> {
    Some(format!("{leader} leads, but {}", work.reason.as_ref()?))
}

#[cfg(test)]
mod tests;
