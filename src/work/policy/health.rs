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
//! 3. A leader-only check counts only while this node leads, and only after the start period. A
//!    restarted program gets that period again if its previous run had passed the check.
//! 4. A failure as leader is remembered for ten minutes, or until `resume`. The voter is unhealthy
//!    for that long unless its check passes again. It is then *on probation*: it ranks below the
//!    other healthy voters, but takes over from an unhealthy leader.
//! 5. A service may fail only under a leader's load, and would then pass leadership around in
//!    circles. A voter that loses leadership to its check repeatedly is therefore *held down*: it
//!    stays unhealthy for a time that doubles with each repetition. A check that also fails on a
//!    follower rules out that cause, and resets the time.
//! 6. No check can show a follower that its crash loop is over, so that voter is held down from the
//!    first time, and is then on probation. As the leader, it is judged by its new runs alone.
//! 7. A leader in a crash loop hands over only between runs, unless it has another problem too.
//! 8. A voter that lacks the work advertises itself as unhealthy, so that voters of every release rank
//!    it last and do not hand leadership back to it.
//! 9. A leader-only check cannot clear a follower either. A voter that is unhealthy for no other reason
//!    is a *last resort*: between two runs, it relieves a leader in a crash loop that has no healthy
//!    successor. It reports this with its faults and not in its priority, so no ranking changes.
//! 10. A last resort that has relieved an unhealthy leader keeps its whole start period. It is still
//!     unhealthy meanwhile, and would otherwise hand back as soon as the other's hold-down ended.
//! 11. Work that is restarted in place gets the start period, even if the check runs on every voter.
//! 12. With `restart_after`, a leader whose run keeps failing the check, and which nobody has relieved,
//!     restarts its work in place. The failure is still remembered.
//! 13. While an operator has stopped the work, no failure of the check or the program counts.

use core::mem;
use core::time::Duration;
use ringrift_proto::election::{Fact, LossCause, Succession};
use ringrift_proto::time::Instant;
use std::sync::Arc;

use super::failure_memory::FailureMemory;
use super::hang_timer::HangTimer;
use super::run_watch::{CheckEvidence, CheckSubject};
use crate::config::HealthCheck;
use crate::process::health_check::{CheckResults, CheckStatus};
use crate::state::leader_work::WorkPlacement;
use crate::telemetry::work::{Phase, STABLE_AFTER, Unhealthy, WorkCheck, WorkStatus};

/// Combines check results and failures of leader work into this voter's health.
#[derive(Debug, Default)]
pub struct HealthTracker {
    check: Option<Check>,
    /// The status of the check at the last update.
    check_status: Arc<CheckStatus>,
    /// The check of whether this machine could hold the virtual IP.
    address: Option<Arc<CheckResults>>,
    is_stranded: bool,
    is_awaited: bool,
    is_work_stopped: bool,
    leadership: Option<Leadership>,
    memory: FailureMemory,
    /// `None` without `restart_after`.
    hang_timer: Option<HangTimer>,
    /// Set until the node has been told to restart the work.
    is_restart_due: bool,
    /// The health that was last reported to the node.
    reported_healthy: Option<bool>,
    reported_on_probation: bool,
    reported_succession: Succession,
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
    /// Only later runs of the check count: this is the election, or the exit of a run that had passed.
    checked_since: Instant,
    start_period_from: Instant,
    /// When the check first passed after `checked_since`.
    first_pass: Option<Instant>,
    verdict: Verdict,
    /// Whether the start period lasted at the last update.
    is_starting: bool,
    crash_loop: Option<CrashLoop>,
    /// Whether `since` is a restart of the work in place, and not the election.
    is_restarted: bool,
    /// The term of the work that is being judged, once it has started.
    work_term: Option<u64>,
}

/// How the status of the check counts against the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// The check is not failing, or its failure says nothing about this leader.
    Ignored,
    /// A check that runs on every voter has failed since the election, and has yet to pass. This is
    /// remembered only if it costs the voter its leadership.
    Transient,
    /// The check has failed after a pass, or after the start period.
    Lasting,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CrashLoop {
    /// The program waits for its next run.
    Exited,
    /// The current run fails its check, but may only be slow to start.
    FailingCheck,
    /// The current run may be the recovery.
    Retrying,
}

impl Leadership {
    const fn new(now: Instant) -> Self {
        Self {
            since: now,
            checked_since: now,
            start_period_from: now,
            first_pass: None,
            verdict: Verdict::Ignored,
            is_starting: true,
            crash_loop: None,
            is_restarted: false,
            work_term: None,
        }
    }

    const fn restarted(now: Instant) -> Self {
        Self { is_restarted: true, ..Self::new(now) }
    }

    /// Starts over when the work runs in another term, because nothing that the check has said so far
    /// applies to the new run (rule 11).
    fn follow_restart(&mut self, now: Instant, work: &WorkStatus) {
        if matches!(work.phase(now), Phase::Idle | Phase::Stopping) {
            return;
        }
        if self.work_term != work.term && (self.work_term.is_some() || self.is_restarted) {
            *self = Self::restarted(now);
        }
        self.work_term = work.term;
    }

    /// Records the check's first pass, and begins another start period when that run has exited.
    fn follow_check(&mut self, check: &Check, work: &WorkStatus) {
        if let Some(passed_at) = check.state.passed_at.load_full()
            && *passed_at >= self.checked_since
        {
            self.first_pass.get_or_insert(*passed_at);
        }

        if check.only_leader
            && let Some(exit) = work.exits.last
            && self.first_pass.is_some_and(|passed_at| passed_at < exit.at)
        {
            self.first_pass = None;
            self.checked_since = exit.at;
            self.start_period_from = exit.restart_at;
        }
    }

    fn judge(&self, check: &Check, status: &CheckStatus) -> Verdict {
        let &CheckStatus::Failing { since, .. } = status else { return Verdict::Ignored };
        let has_start_period = check.only_leader || self.is_restarted;

        match self.first_pass {
            // Failures that began before the first pass are ignored, even if `rise` has not been
            // reached yet.
            Some(first_pass_at) if since > first_pass_at => Verdict::Lasting,
            None if has_start_period && !self.is_starting => Verdict::Lasting,
            None if !has_start_period && since >= self.since => Verdict::Transient,
            Some(_) | None => Verdict::Ignored,
        }
    }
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
        let restart_after = check.as_ref().and_then(|(check, _)| check.restart_after);
        let check = check.map(|(check, state)| {
            let only_leader = check.only_leader.unwrap_or(starts_work);
            Check { state, only_leader, start_period: check.start_period }
        });
        Self { check, address, hang_timer: restart_after.map(HangTimer::new), ..Self::default() }
    }

    /// Returns whether followers are checked too, and therefore start out unhealthy.
    #[must_use]
    pub fn checks_followers(&self) -> bool {
        self.check.as_ref().is_some_and(|check| !check.only_leader)
    }

    /// Takes in the latest results of the check and the state of the work.
    pub fn update(&mut self, now: Instant, is_leader: bool, work: &WorkStatus) {
        if let Some(check) = &self.check {
            self.check_status = check.state.status.load_full();
        }

        if self.is_work_stopped {
            self.leadership = is_leader.then_some(Leadership::restarted(now));
            self.forget_failure();
        } else if is_leader {
            self.update_as_leader(now, work);
        } else {
            self.update_as_follower();
        }
        self.memory.expire(now);
        self.update_hang_timer(now, work);
    }

    fn update_hang_timer(&mut self, now: Instant, work: &WorkStatus) {
        let Some(timer) = &mut self.hang_timer else { return };
        let Some(leadership) = self.leadership else { return timer.reset() };
        let has_recovered =
            leadership.first_pass.is_some() && *self.check_status == CheckStatus::Passing;
        if has_recovered || self.is_work_stopped {
            return timer.reset();
        }

        // A program that exits is restarted anyway, and a hook has a deadline.
        let is_failing = work.phase(now).is_running() && leadership.verdict != Verdict::Ignored;
        self.is_restart_due |= timer.update(now, is_failing);
    }

    /// Returns why this voter is unhealthy as of the last update, or `None` if it is healthy.
    #[must_use]
    pub fn current_problem(&self, now: Instant) -> Option<Unhealthy> {
        self.transient_problem().or(self.remembered_problem(now)).or(self.address_problem())
    }

    /// Returns the problem that ends as soon as the check passes.
    fn transient_problem(&self) -> Option<Unhealthy> {
        let counts = match self.leadership {
            Some(leadership) => leadership.verdict == Verdict::Transient,
            None => self.checks_followers() && !self.is_work_stopped,
        };
        match &*self.check_status {
            CheckStatus::Failing { why, .. } if counts => {
                Some(Unhealthy::CheckFailing(why.clone()))
            }
            CheckStatus::Pending if counts => Some(Unhealthy::CheckPending),
            _ => None,
        }
    }

    /// Returns the failure as leader, if it still makes this voter unhealthy.
    fn remembered_problem(&self, now: Instant) -> Option<Unhealthy> {
        let is_held_down = self.leadership.is_none() && self.memory.is_held_down(now);
        match self.memory.failure()? {
            Unhealthy::CheckFailing(_) if *self.check_status == CheckStatus::Passing => {
                is_held_down.then_some(Unhealthy::HeldDown)
            }
            Unhealthy::CrashLoop(_) if !is_held_down && self.crash_loop().is_none() => None,
            why => Some(why.clone()),
        }
    }

    /// Returns whether this follower is unhealthy only because its leader-only check failed (rule 9).
    #[must_use]
    pub fn is_last_resort(&self, now: Instant) -> bool {
        self.leadership.is_none()
            && self.has_failed_leader_only_check()
            && self.remembered_problem(now).is_some()
            && self.address_problem().is_none()
    }

    fn has_failed_leader_only_check(&self) -> bool {
        !self.checks_followers()
            && matches!(self.memory.failure(), Some(Unhealthy::CheckFailing(_)))
    }

    /// Returns whether this leader was a last resort, and its new run has yet to be judged (rule 10).
    fn is_starting_as_last_resort(&self, placement: &WorkPlacement) -> bool {
        placement.has_relieved
            && !placement.succession.leader_lacks_work()
            && self.has_failed_leader_only_check()
            && self.leadership.is_some_and(|leadership| leadership.verdict == Verdict::Ignored)
    }

    fn crash_loop(&self) -> Option<CrashLoop> {
        self.leadership?.crash_loop
    }

    /// Returns what the check says about the leader work, as of the last update.
    #[must_use]
    pub fn work_check(&self) -> WorkCheck {
        if self.check.is_none() {
            return WorkCheck::Passing;
        }
        let Some(leadership) = self.leadership else { return WorkCheck::Pending };
        let is_excused = leadership.is_starting && leadership.verdict == Verdict::Ignored;
        match &*self.check_status {
            CheckStatus::Failing { why, .. } if is_excused => WorkCheck::Starting(why.clone()),
            CheckStatus::Failing { why, .. } => WorkCheck::Failing(why.clone()),
            CheckStatus::Passing if leadership.first_pass.is_some() => WorkCheck::Passing,
            CheckStatus::Passing | CheckStatus::Pending => WorkCheck::Pending,
        }
    }

    /// Returns how the check bears on the current run, as of the last update.
    pub(super) fn evidence(&self) -> CheckEvidence {
        let subject = match &self.check {
            None => CheckSubject::Nothing,
            Some(check) if check.only_leader => CheckSubject::Work,
            Some(_) => CheckSubject::Machine,
        };
        CheckEvidence {
            subject,
            has_failed: self.leadership.is_some_and(|run| run.verdict != Verdict::Ignored),
        }
    }

    /// Records whether an operator has stopped the work (rule 13).
    pub(super) const fn set_work_stopped(&mut self, is_work_stopped: bool) {
        self.is_work_stopped = is_work_stopped;
    }

    /// Sets whether an operator is waiting for the current run, which a failback must then not end.
    pub(super) const fn set_awaited(&mut self, is_awaited: bool) {
        self.is_awaited = is_awaited;
    }

    /// Records whether this machine is [stranded](ringrift_proto::path_monitor).
    pub(super) const fn set_stranded(&mut self, is_stranded: bool) {
        self.is_stranded = is_stranded;
    }

    /// Returns why clients could not reach this machine as the leader: at the virtual IP if there
    /// is one, and otherwise at its own address. That is never remembered.
    pub(super) fn address_problem(&self) -> Option<Unhealthy> {
        let Some(virtual_ip) = &self.address else {
            return self.is_stranded.then_some(Unhealthy::Stranded);
        };
        match &**virtual_ip.status.load() {
            CheckStatus::Failing { why, .. } => Some(Unhealthy::Address(why.clone())),
            CheckStatus::Pending | CheckStatus::Passing => None,
        }
    }

    fn update_as_follower(&mut self) {
        self.leadership = None;
        if self.checks_followers()
            && let CheckStatus::Failing { since, .. } = *self.check_status
        {
            self.memory.record_failure_as_follower(since);
        }
    }

    /// Judges the check and the program, and remembers a lasting failure of either.
    fn update_as_leader(&mut self, now: Instant, work: &WorkStatus) {
        let leadership = self.leadership.get_or_insert(Leadership::new(now));
        leadership.follow_restart(now, work);
        if let Some(check) = &self.check {
            leadership.follow_check(check, work);
            leadership.is_starting = now < leadership.start_period_from + check.start_period
                && !work.exits.is_restart_overdue(now);
            leadership.verdict = leadership.judge(check, &self.check_status);
        }

        // Work that this node has stopped is bound to fail its check until the leadership ends.
        let phase = work.phase(now);
        if phase == Phase::Stopping || (work.configured && phase == Phase::Idle) {
            return;
        }

        if let Some(description) = work.describe_crash_loop(now) {
            leadership.crash_loop = Some(match leadership.verdict {
                _ if phase == Phase::Restarting => CrashLoop::Exited,
                Verdict::Transient | Verdict::Lasting => CrashLoop::FailingCheck,
                Verdict::Ignored => CrashLoop::Retrying,
            });
            self.memory.record_failure(now, Unhealthy::CrashLoop(description));
            return;
        }

        leadership.crash_loop = None;
        if let CheckStatus::Failing { why, .. } = &*self.check_status {
            if leadership.verdict == Verdict::Lasting {
                self.memory.record_failure(now, Unhealthy::CheckFailing(why.clone()));
            }
        } else if now.since(leadership.since) >= STABLE_AFTER && work.is_stable(now) {
            self.memory.record_recovery();
        }
    }

    /// Says why this leader counts as unhealthy, given its current `problem`, as a clause in the past tense.
    pub(super) fn explain_loss(&self, problem: Option<&Unhealthy>) -> Option<&'static str> {
        if self.reported_succession.leader_lacks_work() {
            return Some("it lacked the work that other voters have");
        }
        Some(match problem? {
            Unhealthy::CheckPending => "its health check had not passed yet",
            Unhealthy::CheckFailing(_) | Unhealthy::HeldDown => "its health check failed",
            Unhealthy::CrashLoop(_) => "its program kept exiting with an error",
            Unhealthy::Address(_) => "it could not hold the virtual IP",
            Unhealthy::Stranded => "it was cut off from the tailnet",
        })
    }

    /// Starts a hold-down if this node has lost its leadership to its check, or in a crash loop.
    /// Returns the failure of the program or the check, if that was the cause.
    pub fn on_lost(
        &mut self,
        now: Instant,
        cause: LossCause,
        problem: Option<&Unhealthy>,
    ) -> Option<Unhealthy> {
        let is_work_to_blame = cause == LossCause::Unhealthy
            && self.address_problem().is_none()
            && !self.reported_succession.leader_lacks_work();

        if self.crash_loop().is_some() && self.memory.failure().is_some() {
            self.memory.hold_down_after_crash_loop(now);
        } else if cause == LossCause::Unhealthy {
            // Without this memory, a check that passes only on followers would move leadership around
            // forever.
            if self.leadership.is_some_and(|leadership| leadership.verdict == Verdict::Transient)
                && let Some(why) = problem
            {
                self.memory.record_failure(now, why.clone());
            }
            if is_work_to_blame {
                self.memory.hold_down_after_check(now);
            }
        }

        // This node may be elected again before its health is next evaluated.
        self.leadership = None;

        let why = self.memory.failure()?;
        is_work_to_blame.then(|| why.clone())
    }

    /// Clears the remembered failure.
    pub(super) fn forget_failure(&mut self) {
        self.memory = FailureMemory::default();
    }

    /// Records the current health, and returns the changes to report to the node. Without a check,
    /// the node initially assumes that it is healthy.
    pub fn take_changes(&mut self, is_healthy: bool, placement: &WorkPlacement) -> Vec<Fact> {
        let succession = self.succession(is_healthy, placement);
        let is_healthy = is_healthy && !succession.leader_lacks_work();

        let mut changes = Vec::new();
        let is_on_probation = is_healthy && self.memory.failure().is_some();
        if mem::replace(&mut self.reported_on_probation, is_on_probation) != is_on_probation {
            changes.push(Fact::SetProbation { is_on_probation });
        }

        let assumed = self.check.is_none().then_some(true);
        if self.reported_healthy.replace(is_healthy).or(assumed) != Some(is_healthy) {
            changes.push(Fact::SetHealth { is_healthy });
        }

        if succession != self.reported_succession {
            self.reported_succession.clone_from(&succession);
            // The node acts on each fact at once, so it must never be unhealthy without the restrictions.
            let index = if is_healthy { changes.len() } else { 0 };
            changes.insert(index, Fact::SetSuccession(succession));
        }

        if mem::take(&mut self.is_restart_due) && !placement.cannot_raise_term {
            changes.push(Fact::WorkHangs);
        }
        changes
    }

    /// Returns the restrictions on a successor that apply in this voter's state.
    fn succession(&self, is_healthy: bool, placement: &WorkPlacement) -> Succession {
        // A leader that clients cannot reach leaves at once, for any healthy voter.
        let equipped = placement.succession.equipped.clone();
        if self.address_problem().is_some() {
            return Succession { equipped, ..Succession::default() };
        }

        if !is_healthy || self.memory.failure().is_some() || placement.is_recovering {
            let mut succession = placement.succession.clone();
            match self.crash_loop() {
                Some(CrashLoop::Exited) => {
                    succession.last_resorts.clone_from(&placement.last_resorts);
                }
                Some(CrashLoop::FailingCheck) => {}
                Some(CrashLoop::Retrying) => succession.is_deferred = true,
                None => {
                    succession.is_deferred =
                        !is_healthy && self.is_starting_as_last_resort(placement);
                }
            }
            return succession;
        }
        // A voter that lacks the work must not attract a failback, whatever health it advertises.
        let lacking = placement.incomplete.clone();
        // During a stop, a follower that fails its check also advertises itself as healthy.
        let is_health_hidden = self.is_work_stopped && self.checks_followers();
        let is_deferred = equipped.is_empty() && (self.is_awaited || is_health_hidden);
        Succession { equipped, lacking, is_deferred, ..Succession::default() }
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

        fn problem(&mut self, is_leader: bool) -> Option<Unhealthy> {
            self.health.update(self.now, is_leader, &self.work);
            self.health.current_problem(self.now)
        }

        fn resign(&mut self, cause: LossCause) {
            let problem = self.problem(true);
            self.health.on_lost(self.now, cause, problem.as_ref());
        }

        /// Advances time by `seconds`, and returns whether the voter is then unhealthy.
        fn is_unhealthy_after(&mut self, seconds: u32, is_leader: bool) -> bool {
            for _ in 0..seconds {
                self.now = self.now + SECOND;
                self.health.update(self.now, is_leader, &self.work);
            }
            self.problem(is_leader).is_some()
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

        fn exit(&mut self) {
            self.work.exits.record(self.now, 1, SECOND, SECOND);
        }

        fn restart(&mut self) {
            self.work.exits.run_started_at = Some(self.now);
        }

        /// Leads until the program has failed three times.
        fn enter_crash_loop(&mut self) {
            self.work.term = Some(7);
            self.work.exits.begin_term();
            for _ in 0..3 {
                assert!(!self.is_unhealthy_after(1, true));
                self.exit();
            }
            assert!(self.is_unhealthy_after(0, true));
        }

        fn is_deferred_after(&mut self, seconds: u32) -> bool {
            assert!(self.is_unhealthy_after(seconds, true));
            self.health.succession(false, &WorkPlacement::default()).is_deferred
        }

        /// Replaces the run with one in the next term, as `work restart` does.
        fn restart_in_place(&mut self) {
            self.work.is_stopping = true;
            self.is_unhealthy_after(1, true);
            self.work.is_stopping = false;
            self.work.term = self.work.term.map(|term| term + 1);
            self.is_unhealthy_after(1, true);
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
            self.health.take_changes(is_healthy, &WorkPlacement::default());
            self.health.reported_on_probation
        }
    }

    #[test]
    fn healthy_leader_avoids_voters_that_lack_required_work() {
        let incomplete = ["b".parse().unwrap()].into();
        let placement = WorkPlacement { incomplete, ..WorkPlacement::default() };
        let succession = HealthTracker::default().succession(true, &placement);
        assert_eq!(succession.lacking, placement.incomplete);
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
            health.update(Instant::ZERO, true, &WorkStatus::default());
            assert_eq!(health.current_problem(Instant::ZERO), expected);
            health.set_stranded(false);
            health.update(Instant::ZERO, false, &WorkStatus::default());
            assert_eq!(health.current_problem(Instant::ZERO), None);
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
        let earlier = Unhealthy::CrashLoop("an earlier failure".to_owned());
        harness.health.memory.record_failure(START, earlier);
        harness.is_unhealthy_after(1, true);
        harness.set_failing();
        let problem = harness.problem(true);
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
        assert!(!harness.is_unhealthy_after(15, true));
        harness.work = WorkStatus { configured: true, ..WorkStatus::default() };
        assert!(!harness.is_unhealthy_after(15, true) && !harness.is_unhealthy_after(1, false));
    }

    #[test]
    fn crash_loop_holds_down_from_the_first_time_and_ends_in_probation() {
        let mut harness = Harness::new(false);
        let hold_downs = [(); 7].map(|()| {
            harness.enter_crash_loop();
            harness.resign(LossCause::Unhealthy);
            harness.set_failing();
            assert!(harness.is_unhealthy_after(0, false));
            harness.recover()
        });
        assert_eq!(hold_downs, [30, 60, 120, 240, 480, 600, 600]);
        assert!(harness.is_on_probation_after(599, false));
        assert!(!harness.is_on_probation_after(2, false));

        harness.enter_crash_loop();
        harness.resign(LossCause::Unhealthy);
        harness.health.forget_failure();
        assert_eq!(harness.recover(), 0, "after `resume`");
    }

    #[test]
    fn crash_loop_spares_a_running_program_unless_there_is_another_problem() {
        let mut harness = Harness::new(true);
        harness.enter_crash_loop();
        assert!(!harness.is_deferred_after(1));
        harness.restart();
        harness.set_passing();
        assert!(harness.is_deferred_after(1));

        harness.health.set_stranded(true);
        assert!(!harness.is_deferred_after(1));
        harness.health.set_stranded(false);
        harness.set_failing();
        assert!(!harness.is_deferred_after(1));
    }

    #[test]
    fn last_resort_has_no_problem_but_its_leader_only_check() {
        for only_leader in [false, true] {
            let mut harness = Harness::new(only_leader);
            harness.fail_as_leader();
            assert_eq!(harness.health.is_last_resort(harness.now), only_leader);
            harness.health.set_stranded(true);
            assert!(!harness.health.is_last_resort(harness.now));
        }

        let mut harness = Harness::new(true);
        harness.enter_crash_loop();
        harness.resign(LossCause::Unhealthy);
        assert!(!harness.health.is_last_resort(harness.now));
    }

    #[test]
    fn last_resort_is_used_only_between_the_runs_of_a_crash_loop() {
        let last_resorts = ["b".parse().unwrap()].into();
        let placement = WorkPlacement { last_resorts, ..WorkPlacement::default() };
        let mut harness = Harness::new(true);
        harness.set_failing();
        harness.enter_crash_loop();
        assert!(harness.is_unhealthy_after(60, true));
        assert_eq!(
            harness.health.succession(false, &placement).last_resorts,
            placement.last_resorts
        );

        // The next run fails its check, both during the crash loop and after it.
        harness.restart();
        for seconds in [1, 60] {
            assert!(harness.is_unhealthy_after(seconds, true));
            assert_eq!(harness.health.succession(false, &placement), Succession::default());
        }
    }

    #[test]
    fn only_a_run_that_has_passed_earns_another_start_period() {
        let mut harness = Harness::new(true);
        harness.is_unhealthy_after(1, true);
        harness.set_passing();
        harness.is_unhealthy_after(100, true);
        for _ in 0..2 {
            harness.exit();
            harness.restart();
            harness.set_failing();
            assert!(!harness.is_unhealthy_after(30, true));
        }
        assert!(harness.is_unhealthy_after(1, true));
    }

    #[test]
    fn immediate_reelection_begins_another_start_period() {
        let mut harness = Harness::new(true);
        harness.is_unhealthy_after(1, true);
        harness.set_passing();
        harness.is_unhealthy_after(100, true);
        harness.resign(LossCause::LeaseExpiring);
        harness.set_failing();
        assert!(!harness.is_unhealthy_after(30, true));
    }

    #[test]
    fn blocked_restart_gets_no_start_period() {
        let mut harness = Harness::new(true);
        harness.is_unhealthy_after(1, true);
        harness.set_passing();
        harness.is_unhealthy_after(1, true);
        harness.exit();
        harness.set_failing();
        assert!(harness.is_unhealthy_after(6, true));
    }

    #[test]
    fn restarted_work_gets_a_start_period_and_needs_a_pass_of_its_own() {
        for only_leader in [true, false] {
            let mut harness = Harness::new(only_leader);
            harness.work.term = Some(7);
            harness.is_unhealthy_after(100, true);
            harness.set_passing();
            assert!(!harness.is_unhealthy_after(1, true));

            harness.restart_in_place();
            assert_eq!(harness.health.work_check(), WorkCheck::Pending);
            harness.set_failing();
            assert!(!harness.is_unhealthy_after(58, true), "{only_leader}");
            assert!(!harness.health.evidence().has_failed);
            assert!(harness.is_unhealthy_after(2, true), "{only_leader}");
            assert!(harness.health.evidence().has_failed);
        }
    }

    #[test]
    fn stop_defers_a_failback_only_if_it_hides_the_health_of_followers() {
        for only_leader in [true, false] {
            let mut harness = Harness::new(only_leader);
            harness.health.set_work_stopped(true);
            assert!(!harness.is_unhealthy_after(1, true));
            let succession = harness.health.succession(true, &WorkPlacement::default());
            assert_eq!(succession.is_deferred, !only_leader);
        }
    }

    #[test]
    fn no_failure_counts_during_a_stop() {
        for (only_leader, is_leader) in [(true, true), (false, true), (true, false), (false, false)]
        {
            let mut harness = Harness::new(only_leader);
            harness.fail_as_leader();
            assert!(harness.is_unhealthy_after(1, is_leader));

            harness.health.set_work_stopped(true);
            assert!(!harness.is_unhealthy_after(200, is_leader));

            harness.health.set_work_stopped(false);
            harness.work.term = is_leader.then_some(9);
            let is_checked_follower = !only_leader && !is_leader;
            assert_eq!(harness.is_unhealthy_after(59, is_leader), is_checked_follower);
            assert_eq!(harness.is_unhealthy_after(3, is_leader), is_checked_follower || is_leader);
        }
    }
}
