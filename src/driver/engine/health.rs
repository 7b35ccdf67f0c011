//! Decides whether this voter is healthy enough to lead.
//!
//! An election cannot detect a machine that responds while its service does not. An unhealthy voter
//! therefore ranks below every healthy one, and an unhealthy leader transfers leadership to a
//! healthy voter if there is one.
//!
//! # Rules
//!
//! 1. A check that runs on every voter must pass once before the voter counts as healthy.
//! 2. Such a check may depend on the leader, as a replication check does. Only failures since a
//!    leader's own election make it step down; otherwise a successor that has not caught up yet
//!    would hand leadership straight back.
//! 3. A leader-only check counts only while this node leads, and only after the start period.
//! 4. A failure as leader is remembered for ten minutes, or until `resume`. The voter is unhealthy
//!    for that long unless its check passes again. It is then *on probation*: it ranks below the
//!    other healthy voters, but takes over from an unhealthy leader.
//! 5. A service may fail only under a leader's load, and would then pass leadership around in
//!    circles. A voter that loses leadership to its check repeatedly is therefore *held down*: it
//!    stays unhealthy for a time that doubles with each repetition. A check that also fails on a
//!    follower rules out that cause, and resets the time.

use core::mem;
use core::time::Duration;
use ringrift_proto::election::{Event as ElectionEvent, Fact, LossCause};
use ringrift_proto::time::Instant;
use std::sync::Arc;

use crate::config::HealthCheck;
use crate::process::health_check::{CheckResults, CheckStatus};
use crate::telemetry::work::{STABLE_AFTER, Unhealthy, WorkCheck, WorkStatus};

/// How long a failure as leader counts.
const FAILURE_MEMORY: Duration = Duration::from_secs(600);
/// The hold-down after the second consecutive failure as leader. It doubles up to
/// [`FAILURE_MEMORY`].
const MIN_HOLD_DOWN: Duration = Duration::from_secs(30);

/// Combines check results and failures of leader work into this voter's health.
#[derive(Debug, Default)]
pub struct HealthTracker {
    check: Option<Check>,
    /// The check of whether this machine could hold the virtual IP.
    address: Option<Arc<CheckResults>>,
    is_stranded: bool,
    leadership: Option<Leadership>,
    /// The last failure as leader, and when it expires.
    remembered_failure: Option<(Unhealthy, Instant)>,
    hold_down: Option<HoldDown>,
    /// The health that was last reported to the node.
    reported_healthy: Option<bool>,
    reported_on_probation: bool,
}

/// The period after a lost leadership during which a passing check does not make a voter healthy.
#[derive(Clone, Copy, Debug)]
struct HoldDown {
    since: Instant,
    length: Duration,
}

impl HoldDown {
    /// Starts a hold-down, which is empty unless the `previous` one ended recently.
    fn after(previous: Option<Self>, now: Instant) -> Self {
        let length = match previous {
            Some(previous) if now < previous.end() + FAILURE_MEMORY => {
                (previous.length * 2).clamp(MIN_HOLD_DOWN, FAILURE_MEMORY)
            }
            _ => Duration::ZERO,
        };
        Self { since: now, length }
    }

    fn end(self) -> Instant {
        self.since + self.length
    }
}

#[derive(Debug)]
struct Check {
    state: Arc<CheckResults>,
    only_leader: bool,
    start_period: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Leadership {
    since: Instant,
    /// When the check first passed during this leadership.
    first_pass: Option<Instant>,
    /// Whether the check has failed `fall` times during this leadership without ever passing.
    is_failing: bool,
}

impl HealthTracker {
    /// Creates a tracker for the configured health check and the virtual IP check. `starts_work` is
    /// whether becoming leader starts a program.
    #[must_use]
    pub fn new(
        check: Option<(&HealthCheck, Arc<CheckResults>)>,
        starts_work: bool,
        address: Option<Arc<CheckResults>>,
    ) -> Self {
        let check = check.map(|(check, state)| {
            let only_leader = check.only_leader.unwrap_or(starts_work);
            Check { state, only_leader, start_period: check.start_period }
        });
        Self { check, address, ..Self::default() }
    }

    /// Returns whether followers are checked too, and therefore start out unhealthy.
    #[must_use]
    pub fn checks_followers(&self) -> bool {
        self.check.as_ref().is_some_and(|check| !check.only_leader)
    }

    /// Returns why this voter is unhealthy, or `None` if it is healthy.
    pub fn problem(
        &mut self,
        now: Instant,
        is_leader: bool,
        work: &WorkStatus,
    ) -> Option<Unhealthy> {
        let verdict = self.check.as_ref().map(|check| check.state.status.load_full());
        let failure = match verdict.as_deref() {
            Some(CheckStatus::Failing { why, since }) => {
                Some((Unhealthy::CheckFailing(why.clone()), *since))
            }
            _ => None,
        };

        let current = if is_leader {
            self.problem_as_leader(now, failure, work)
        } else {
            let is_pending = verdict.as_deref() == Some(&CheckStatus::Pending);
            self.problem_as_follower(failure, is_pending)
        };

        self.remembered_failure.take_if(|(_, until)| *until <= now);
        let is_passing = verdict.as_deref() == Some(&CheckStatus::Passing);
        let is_held_down = !is_leader && self.hold_down.is_some_and(|hold| now < hold.end());
        let remembered = match &self.remembered_failure {
            Some((Unhealthy::CheckFailing(_), _)) if is_passing => {
                is_held_down.then_some(Unhealthy::HeldDown)
            }
            // A passing check says nothing about leader work that kept crashing.
            Some((why, _)) => Some(why.clone()),
            None => None,
        };

        current.or(remembered).or_else(|| self.address_problem())
    }

    /// Returns what the check says about the leader work, regardless of the start period.
    #[must_use]
    pub fn work_check(&self) -> WorkCheck {
        let Some(check) = &self.check else { return WorkCheck::Passing };
        let Some(leadership) = self.leadership else { return WorkCheck::Pending };
        match &**check.state.status.load() {
            CheckStatus::Failing { why, .. } => WorkCheck::Failing(why.clone()),
            CheckStatus::Passing if leadership.first_pass.is_some() => WorkCheck::Passing,
            CheckStatus::Passing | CheckStatus::Pending => WorkCheck::Pending,
        }
    }

    /// Records whether this machine is [stranded](ringrift_proto::path_monitor).
    pub(super) const fn set_stranded(&mut self, is_stranded: bool) {
        self.is_stranded = is_stranded;
    }

    /// Returns why clients could not reach this machine as the leader: at the virtual IP if there
    /// is one, and otherwise at its own address. That is never remembered.
    fn address_problem(&self) -> Option<Unhealthy> {
        let Some(virtual_ip) = &self.address else {
            return self.is_stranded.then_some(Unhealthy::Stranded);
        };
        match &**virtual_ip.status.load() {
            CheckStatus::Failing { why, .. } => Some(Unhealthy::Address(why.clone())),
            CheckStatus::Pending | CheckStatus::Passing => None,
        }
    }

    /// Evaluates this node's health while it does not lead.
    fn problem_as_follower(
        &mut self,
        failure: Option<(Unhealthy, Instant)>,
        is_pending: bool,
    ) -> Option<Unhealthy> {
        self.leadership = None;
        if !self.checks_followers() {
            return None;
        }

        match failure {
            Some((why, failing_since)) => {
                self.hold_down.take_if(|hold_down| hold_down.since <= failing_since);
                Some(why)
            }
            None if is_pending => Some(Unhealthy::CheckPending),
            None => None,
        }
    }

    /// Evaluates this node's health as the leader. A lasting failure is stored in
    /// `remembered_failure`. Only a transient failure is returned: that of a check which has not
    /// passed since the election.
    fn problem_as_leader(
        &mut self,
        now: Instant,
        failure: Option<(Unhealthy, Instant)>,
        work: &WorkStatus,
    ) -> Option<Unhealthy> {
        let check = self.check.as_ref();
        let leadership = self.leadership.get_or_insert(Leadership {
            since: now,
            first_pass: None,
            is_failing: false,
        });
        if let Some(check) = check
            && let Some(passed_at) = check.state.passed_at.load_full()
            && *passed_at >= leadership.since
        {
            leadership.first_pass.get_or_insert(*passed_at);
        }

        let led_for = now.since(leadership.since);
        let is_passing = failure.is_none();
        let mut lasting_failure = work.describe_crash_loop(now).map(Unhealthy::CrashLoop);
        let mut current = None;
        if let Some((why, since)) = failure
            && let Some(check) = check
        {
            let is_lasting = match leadership.first_pass {
                // Ignore failures that began before the first pass, even if `rise` has not been
                // reached yet.
                Some(first_pass_at) => since > first_pass_at,
                None => check.only_leader && led_for >= check.start_period,
            };
            if is_lasting {
                lasting_failure.get_or_insert(why);
            } else if leadership.first_pass.is_none()
                && !check.only_leader
                && since >= leadership.since
            {
                current = Some(why);
            }
        }
        leadership.is_failing = current.is_some();

        if !work.is_stopping {
            if let Some(why) = lasting_failure {
                self.remembered_failure = Some((why, now + FAILURE_MEMORY));
            } else if led_for >= STABLE_AFTER && work.is_stable(now) && is_passing {
                self.remembered_failure = None;
            }
        }
        current
    }

    /// Remembers the current `problem` and starts a hold-down, if the problem has just cost this
    /// node its leadership.
    pub fn on_event(&mut self, now: Instant, event: &ElectionEvent, problem: Option<&Unhealthy>) {
        if !matches!(event, ElectionEvent::LeadershipLost { cause: LossCause::Unhealthy, .. }) {
            return;
        }

        // Without this memory, a check that passes only on followers would move leadership around
        // forever.
        if self.leadership.is_some_and(|leadership| leadership.is_failing)
            && let Some(why) = problem
        {
            self.remembered_failure = Some((why.clone(), now + FAILURE_MEMORY));
        }
        if self.remembered_failure.is_some() && self.address_problem().is_none() {
            self.hold_down = Some(HoldDown::after(self.hold_down, now));
        }
    }

    /// Clears the remembered failure.
    pub(super) fn forget_failure(&mut self) {
        self.remembered_failure = None;
        self.hold_down = None;
    }

    /// Records the current health, and returns the changes to report to the node. Without a check,
    /// the node initially assumes that it is healthy.
    pub fn changes(&mut self, is_healthy: bool) -> Vec<Fact> {
        let mut changes = Vec::new();
        let is_on_probation = is_healthy && self.remembered_failure.is_some();
        if mem::replace(&mut self.reported_on_probation, is_on_probation) != is_on_probation {
            changes.push(Fact::SetProbation { is_on_probation });
        }

        let assumed = self.check.is_none().then_some(true);
        if self.reported_healthy.replace(is_healthy).or(assumed) != Some(is_healthy) {
            changes.push(Fact::SetHealth { is_healthy });
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const START: Instant = Instant::from_nanos(1_000_000_000_000);

    struct Harness {
        health: HealthTracker,
        state: Arc<CheckResults>,
        now: Instant,
        work: WorkStatus,
    }

    impl Harness {
        fn new(only_leader: bool) -> Self {
            let state = Arc::<CheckResults>::default();
            let check = Check { state: Arc::clone(&state), only_leader, start_period: SECOND * 60 };
            let health = HealthTracker { check: Some(check), ..HealthTracker::default() };
            Self { health, state, now: START, work: WorkStatus::default() }
        }

        /// Records one successful run, which is not enough to reach `rise`.
        fn record_single_pass(&self) {
            self.state.passed_at.store(Some(Arc::new(self.now)));
        }

        fn set_passing(&self) {
            self.state.status.store(Arc::new(CheckStatus::Passing));
            self.record_single_pass();
        }

        fn set_failing(&self) {
            let verdict = CheckStatus::Failing { why: "no answer".to_owned(), since: self.now };
            self.state.status.store(Arc::new(verdict));
        }

        fn resign(&mut self, cause: LossCause) {
            let problem = self.health.problem(self.now, true, &self.work);
            let event = ElectionEvent::LeadershipLost { term: 1, cause };
            self.health.on_event(self.now, &event, problem.as_ref());
        }

        /// Advances time by `seconds`, and returns whether the voter is then unhealthy.
        fn is_unhealthy_after(&mut self, seconds: u32, is_leader: bool) -> bool {
            for _ in 0..seconds {
                self.now = self.now + SECOND;
                self.health.problem(self.now, is_leader, &self.work);
            }
            self.health.problem(self.now, is_leader, &self.work).is_some()
        }

        /// Leads with a passing check, which then fails and costs the voter its leadership.
        fn fail_as_leader(&mut self) {
            self.is_unhealthy_after(1, true);
            self.set_passing();
            assert!(!self.is_unhealthy_after(1, true));
            self.set_failing();
            assert!(self.is_unhealthy_after(1, true));
            self.resign(LossCause::Unhealthy);
        }

        /// Lets the check pass, and returns how many seconds the follower stays unhealthy.
        fn recover(&mut self) -> u32 {
            self.set_passing();
            let mut seconds = 0;
            while self.is_unhealthy_after(u32::from(seconds > 0), false) {
                seconds += 1;
            }
            seconds
        }

        fn is_on_probation_after(&mut self, seconds: u32, is_leader: bool) -> bool {
            let is_healthy = !self.is_unhealthy_after(seconds, is_leader);
            self.health.changes(is_healthy);
            self.health.reported_on_probation
        }
    }

    #[test]
    fn leader_only_failure_is_remembered() {
        let mut harness = Harness::new(true);
        assert!(!harness.is_unhealthy_after(0, false), "a follower has nothing to check");
        assert!(!harness.is_unhealthy_after(10, true));
        harness.set_failing();
        assert!(!harness.is_unhealthy_after(49, true), "within the start period");
        assert!(harness.is_unhealthy_after(2, true));
        assert!(harness.is_unhealthy_after(599, false));
        assert!(!harness.is_unhealthy_after(2, false));
        assert!(!harness.is_unhealthy_after(1, true));
        harness.set_passing();
        assert!(!harness.is_unhealthy_after(1, true));
        harness.set_failing();
        assert!(harness.is_unhealthy_after(1, true), "the first success ends the start period");
        harness.set_passing();
        assert!(harness.is_on_probation_after(10, true));
        assert!(!harness.is_on_probation_after(30, true), "it has led well for half a minute");
    }

    #[test]
    fn failures_as_follower_do_not_count_while_the_check_rises() {
        let mut harness = Harness::new(true);
        harness.set_failing();
        assert!(!harness.is_unhealthy_after(1, true));
        harness.record_single_pass();
        assert!(!harness.is_unhealthy_after(5, true));
    }

    #[test]
    fn pass_before_the_election_says_nothing_about_the_work() {
        let mut harness = Harness::new(true);
        harness.set_passing();
        harness.is_unhealthy_after(1, true);
        assert_eq!(harness.health.work_check(), WorkCheck::Pending);

        harness.set_passing();
        harness.is_unhealthy_after(1, true);
        assert_eq!(harness.health.work_check(), WorkCheck::Passing);
    }

    #[test]
    fn stranded_leader_is_unhealthy_unless_it_has_a_virtual_ip() {
        for (address, expected) in [(None, Some(Unhealthy::Stranded)), (Some(Arc::default()), None)]
        {
            let mut health = HealthTracker::new(None, true, address);
            health.set_stranded(true);
            assert_eq!(health.problem(Instant::ZERO, true, &WorkStatus::default()), expected);
            health.set_stranded(false);
            assert_eq!(health.problem(Instant::ZERO, false, &WorkStatus::default()), None);
        }
    }

    #[test]
    fn follower_is_unhealthy_until_its_check_passes() {
        let mut harness = Harness::new(false);
        assert!(harness.is_unhealthy_after(1, false));
        harness.set_passing();
        assert!(!harness.is_unhealthy_after(1, false));
        harness.set_failing();
        assert!(harness.is_unhealthy_after(1, false));
        harness.set_passing();
        assert!(!harness.is_unhealthy_after(0, false));
    }

    #[test]
    fn failure_without_a_leader_is_not_held_against_the_first_one() {
        let mut harness = Harness::new(false);
        harness.set_failing();
        assert!(harness.is_unhealthy_after(5, false));
        assert!(!harness.is_unhealthy_after(5, true));
        harness.set_failing();
        assert!(harness.is_unhealthy_after(1, true), "it has now failed under a leader too");
        harness.record_single_pass();
        assert!(!harness.is_unhealthy_after(1, true));
        harness.set_passing();
        assert!(!harness.is_unhealthy_after(1, false), "nothing is remembered");
    }

    #[test]
    fn new_leader_is_not_judged_by_its_failures_as_follower() {
        let mut harness = Harness::new(false);
        harness.set_failing();
        assert!(harness.is_unhealthy_after(1, false));
        assert!(!harness.is_unhealthy_after(5, true));
        harness.resign(LossCause::Unhealthy);
        harness.set_passing();
        assert!(!harness.is_unhealthy_after(0, false), "nothing is remembered");
    }

    #[test]
    fn leader_reports_current_failure_instead_of_remembered_one() {
        let mut harness = Harness::new(false);
        harness.health.remembered_failure =
            Some((Unhealthy::CrashLoop("an earlier failure".to_owned()), START + FAILURE_MEMORY));
        harness.is_unhealthy_after(1, true);
        harness.set_failing();
        let problem = harness.health.problem(harness.now, true, &harness.work);
        assert_eq!(problem, Some(Unhealthy::CheckFailing("no answer".to_owned())));
    }

    #[test]
    fn recovered_voter_is_healthy_but_on_probation() {
        let mut harness = Harness::new(false);
        harness.fail_as_leader();
        assert_eq!(harness.recover(), 0);
        assert!(harness.is_on_probation_after(599, false));
        assert!(!harness.is_on_probation_after(2, false));
    }

    #[test]
    fn hold_down_doubles_while_the_check_fails_only_on_the_leader() {
        let mut harness = Harness::new(false);
        let cycle = |harness: &mut Harness| {
            harness.fail_as_leader();
            harness.recover()
        };
        let hold_downs = [(); 8].map(|()| cycle(&mut harness));
        assert_eq!(hold_downs, [0, 30, 60, 120, 240, 480, 600, 600]);
        harness.is_unhealthy_after(600, false);
        assert_eq!([(); 2].map(|()| cycle(&mut harness)), [0, 30], "after ten quiet minutes");
        harness.health.forget_failure();
        assert_eq!(cycle(&mut harness), 0, "after `resume`");
    }

    #[test]
    fn lost_carrier_does_not_prolong_the_hold_down() {
        let mut harness = Harness::new(false);
        let address = Arc::<CheckResults>::default();
        harness.health.address = Some(Arc::clone(&address));
        harness.fail_as_leader();
        harness.recover();
        let no_carrier = CheckStatus::Failing { why: "no carrier".to_owned(), since: harness.now };
        address.status.store(Arc::new(no_carrier));
        harness.resign(LossCause::Unhealthy);
        address.status.store(Arc::new(CheckStatus::Passing));
        assert_eq!(harness.recover(), 0);
    }

    #[test]
    fn check_that_also_fails_on_a_follower_is_not_held_down() {
        for (only_leader, expected) in [(false, [0, 0, 0]), (true, [0, 30, 60])] {
            let mut harness = Harness::new(only_leader);
            let hold_downs = [(); 3].map(|()| {
                harness.fail_as_leader();
                harness.set_failing();
                assert!(harness.is_unhealthy_after(0, false));
                harness.recover()
            });
            assert_eq!(hold_downs, expected, "only_leader: {only_leader}");
        }
    }

    #[test]
    fn never_passing_check_is_remembered_if_it_caused_transfer() {
        for (cause, remembered) in [(LossCause::Unhealthy, true), (LossCause::Transferred, false)] {
            let mut harness = Harness::new(false);
            harness.is_unhealthy_after(1, true);
            harness.set_failing();
            harness.resign(cause);
            harness.set_passing();
            assert_eq!(harness.is_on_probation_after(599, false), remembered, "{cause:?}");
        }
    }

    #[test]
    fn check_may_fail_while_work_is_stopping() {
        let mut harness = Harness::new(true);
        harness.is_unhealthy_after(1, true);
        harness.set_passing();
        harness.is_unhealthy_after(1, true);
        harness.work.is_stopping = true;
        harness.set_failing();
        assert!(!harness.is_unhealthy_after(15, true) && !harness.is_unhealthy_after(1, false));
    }

    #[test]
    fn crash_loop_is_remembered_until_cleared() {
        let mut harness = Harness { health: HealthTracker::default(), ..Harness::new(false) };
        harness.work = WorkStatus { configured: true, term: Some(7), ..WorkStatus::default() };
        for _ in 0..3 {
            assert!(!harness.is_unhealthy_after(1, true));
            harness.work.exits.record(harness.now, 1, SECOND, SECOND);
        }
        assert!(harness.is_unhealthy_after(0, true));
        harness.work.term = None;
        assert!(harness.is_unhealthy_after(599, false));
        harness.health.forget_failure();
        assert!(!harness.is_unhealthy_after(0, false));
    }
}
