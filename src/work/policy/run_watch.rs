//! Decides whether the run that an operator has started serves or has failed.
//!
//! The first outcome is final. A client that polls for it can therefore neither miss a failure, nor
//! mistake a later run for the one that it has asked for.

use core::time::Duration;
use ringrift_proto::election::LossCause;
use ringrift_proto::time::Instant;

use crate::state::work_run::{RunState, WorkRun};
use crate::telemetry::work::{Phase, WorkCheck, WorkStatus, describe_exit};
use crate::work::RunnerReport;
use crate::work::hook::Hook;

/// How long a program must run if no health check shows that it works.
pub const SETTLING_TIME: Duration = Duration::from_secs(10);

/// How long a run may lack its virtual IP. The helper may just be restarting.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(10);

/// What the health check tests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum CheckSubject {
    /// There is no check.
    #[default]
    Nothing,
    /// The check passes on followers too, so it does not show that the run works.
    Machine,
    /// Only the leader's work can pass the check.
    Work,
}

/// What the health check says about the run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CheckEvidence {
    pub(super) subject: CheckSubject,
    /// Whether its failure counts, because the start period is over or the run has passed it before.
    pub(super) has_failed: bool,
}

/// The command whose outcome is awaited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Goal {
    Restart,
    #[default]
    Start,
    Stop,
}

#[derive(Debug, Default)]
pub(super) struct RunWatch {
    run: Option<WorkRun>,
    /// When the wait began. An earlier exit does not count.
    since: Instant,
    goal: Goal,
    /// The term of the latest stop on this node.
    stopped_in_term: Option<u64>,
    /// Why clients cannot reach this machine at the virtual IP.
    address_problem: Option<String>,
}

impl RunWatch {
    /// Begins to wait for the outcome of the command that has taken effect in `term`.
    pub(super) fn begin(&mut self, now: Instant, term: u64, goal: Goal) {
        if goal == Goal::Stop {
            self.stopped_in_term = Some(term);
        }

        let stopped_in_term = self.stopped_in_term;
        self.run = Some(WorkRun { term, stopped_in_term, ..WorkRun::default() });
        self.since = now;
        self.goal = goal;
    }

    /// Like [`Self::begin`], but continues a wait for the same run.
    pub(super) fn resume(&mut self, now: Instant, term: u64) {
        if !self.is_waiting() || self.run.as_ref().is_some_and(|run| run.term != term) {
            self.begin(now, term, Goal::Start);
        }
    }

    pub(super) const fn run(&self) -> Option<&WorkRun> {
        self.run.as_ref()
    }

    /// Returns whether the outcome is still open.
    pub(super) fn is_waiting(&self) -> bool {
        self.run.as_ref().is_some_and(|run| run.state == RunState::Pending)
    }

    /// See [`WorkPolicy::on_report`](super::WorkPolicy::on_report).
    pub(super) fn on_report(&mut self, report: &RunnerReport, current_term: Option<u64>) {
        // If the restart's own hook fails, the old version may be what passes the check.
        if let Some((Hook::Lose, Some(why))) = report.finished_hook()
            && self.goal != Goal::Start
        {
            self.fail(describe_lose_failure(why));
        }

        match report {
            _ if report.term() != current_term => {}
            RunnerReport::Failed { why, .. } => self.fail(why.clone()),
            RunnerReport::CommandExited { code, .. } => {
                self.fail(format!("the command has ended with {}", describe_exit(*code)));
            }
            _ => {}
        }
    }

    /// Records a failure, unless the outcome is already known.
    fn fail(&mut self, why: String) {
        self.record(RunState::Failed, why);
    }

    pub(super) fn on_leadership_lost(&mut self, cause: LossCause) {
        self.fail(format!("the node has given up leadership: {cause}"));
    }

    pub(super) fn set_address_problem(&mut self, problem: Option<String>) {
        self.address_problem = problem;
    }

    pub(super) fn update(&mut self, now: Instant, work: &WorkStatus, check: CheckEvidence) {
        if self.is_waiting()
            && let Some(run) = &self.run
        {
            let (state, detail) = self.judge(now, run.term, work, check);
            self.record(state, detail);
        }
    }

    fn record(&mut self, state: RunState, detail: String) {
        if let Some(run) = &mut self.run
            && run.state == RunState::Pending
        {
            run.state = state;
            run.detail = detail;
        }
    }

    fn judge(
        &self,
        now: Instant,
        term: u64,
        work: &WorkStatus,
        check: CheckEvidence,
    ) -> (RunState, String) {
        let waiting = |detail: &str| (RunState::Pending, detail.to_owned());
        let phase = work.phase(now);
        if self.goal == Goal::Stop && phase == Phase::Idle {
            // A repeated stop runs no hook, so it must not succeed where the first one has failed.
            if let Some(why) = &work.lose_hook_failure {
                return (RunState::Failed, describe_lose_failure(why));
            }
            return (RunState::Stopped, "an operator has stopped the work".to_owned());
        }
        if !work.configured {
            return (RunState::Failed, "that node has no leader work to start".to_owned());
        }
        if work.term != Some(term) {
            return waiting("stopping the previous run");
        }
        // The reason follows when the leadership ends.
        if phase == Phase::Stopping {
            return waiting("the run is being stopped");
        }

        let program = work.command.as_deref().unwrap_or_default();
        if let Some(exit) = work.exits.last
            && exit.at >= self.since
        {
            let why = format!("`{program}` has ended with {}", describe_exit(exit.code));
            return (RunState::Failed, why);
        }
        if check.has_failed
            && let WorkCheck::Failing(error) = &work.check
        {
            return (RunState::Failed, format!("the health check does not pass: {error}"));
        }

        if phase.is_running()
            && let Some(problem) = &self.address_problem
        {
            if work.exits.run_time(now).min(now.since(self.since)) < ADDRESS_TIMEOUT {
                return waiting("waiting for the virtual IP");
            }
            return (RunState::Failed, format!("the virtual IP does not work: {problem}"));
        }

        match phase {
            Phase::Idle | Phase::Stopping | Phase::Preparing => {
                return waiting("preparing the work");
            }
            Phase::Restarting | Phase::Recovering => {
                return waiting("waiting for the program to recover from its failures");
            }
            Phase::Unhealthy => return waiting("waiting for the health check"),
            Phase::Serving => {}
        }

        let result = match check.subject {
            CheckSubject::Work => {
                return (RunState::Serving, "it has passed its health check".to_owned());
            }
            CheckSubject::Machine => "the machine's health check passes",
            CheckSubject::Nothing => "no health check tests it",
        };
        if work.command.is_none() {
            (RunState::Serving, format!("it has started; {result}"))
        } else if work.exits.run_time(now) >= SETTLING_TIME {
            let seconds = SETTLING_TIME.as_secs();
            (RunState::Serving, format!("it has run for {seconds} s; {result}"))
        } else {
            waiting("waiting to see whether the program keeps running")
        }
    }
}

fn describe_lose_failure(why: &str) -> String {
    format!("{why}, so the previous run may not have stopped")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::fixtures::NOW;

    const SECOND: Duration = Duration::from_secs(1);
    const CHECKED: CheckEvidence = CheckEvidence { subject: CheckSubject::Work, has_failed: false };

    fn running(term: u64) -> WorkStatus {
        let mut work = WorkStatus {
            configured: true,
            command: Some("app".to_owned()),
            term: Some(term),
            is_ready: true,
            ..WorkStatus::default()
        };
        work.exits.run_started_at = Some(NOW);
        work
    }

    fn watch(term: u64) -> RunWatch {
        let mut watch = RunWatch::default();
        watch.begin(NOW, term, Goal::Restart);
        watch
    }

    fn state(watch: &RunWatch) -> RunState {
        watch.run().unwrap().state
    }

    #[test]
    fn only_the_run_of_its_term_counts() {
        let mut watch = watch(8);
        for other_term in [7, 9] {
            watch.update(NOW, &running(other_term), CHECKED);
            assert_eq!(state(&watch), RunState::Pending);
        }

        watch.update(NOW, &WorkStatus { check: WorkCheck::Pending, ..running(8) }, CHECKED);
        assert_eq!(state(&watch), RunState::Pending);
        watch.update(NOW, &running(8), CHECKED);
        assert_eq!(state(&watch), RunState::Serving);
    }

    #[test]
    fn exit_is_a_failure_even_if_the_next_run_serves() {
        for code in [0, 1] {
            let mut watch = watch(8);
            let mut work = running(8);
            work.exits.record(NOW + SECOND, code, SECOND, SECOND);
            work.exits.run_started_at = Some(NOW + SECOND * 2);
            watch.update(NOW + SECOND * 3, &work, CHECKED);
            assert_eq!(state(&watch), RunState::Failed);

            // `work start` waits again for a run that is not stopped.
            watch.resume(NOW + SECOND * 4, 8);
            watch.update(NOW + SECOND * 4, &work, CHECKED);
            assert_eq!(state(&watch), RunState::Serving);
        }
    }

    #[test]
    fn repeated_stop_fails_while_on_lose_has_failed() {
        for (failure, expected) in [(Some("failed"), RunState::Failed), (None, RunState::Stopped)] {
            let lose_hook_failure = failure.map(str::to_owned);
            let work = WorkStatus { term: None, lose_hook_failure, ..running(8) };
            let mut watch = RunWatch::default();
            watch.begin(NOW, 9, Goal::Stop);
            watch.update(NOW, &work, CHECKED);
            assert_eq!(state(&watch), expected);
        }
    }

    #[test]
    fn leader_without_work_is_not_awaited() {
        let mut watch = watch(8);
        watch.update(NOW, &WorkStatus::default(), CHECKED);
        assert_eq!(state(&watch), RunState::Failed);
    }

    #[test]
    fn failing_check_counts_after_the_start_period() {
        let mut watch = watch(8);
        let work = WorkStatus { check: WorkCheck::Failing("refused".to_owned()), ..running(8) };
        watch.update(NOW, &work, CHECKED);
        assert_eq!(state(&watch), RunState::Pending);
        watch.update(NOW, &work, CheckEvidence { has_failed: true, ..CHECKED });
        assert_eq!(state(&watch), RunState::Failed);
    }

    #[test]
    fn unchecked_program_must_last_but_hooks_need_not() {
        let mut program = watch(8);
        program.update(NOW + SETTLING_TIME - SECOND, &running(8), CheckEvidence::default());
        assert_eq!(state(&program), RunState::Pending);
        program.update(NOW + SETTLING_TIME, &running(8), CheckEvidence::default());
        assert_eq!(state(&program), RunState::Serving);

        let mut hooks = watch(8);
        let work = WorkStatus { command: None, ..running(8) };
        hooks.update(
            NOW,
            &WorkStatus { is_ready: false, ..work.clone() },
            CheckEvidence::default(),
        );
        assert_eq!(state(&hooks), RunState::Pending);
        hooks.update(NOW, &work, CheckEvidence::default());
        assert_eq!(state(&hooks), RunState::Serving);
    }

    #[test]
    fn first_outcome_is_final() {
        let mut served = watch(8);
        served.update(NOW, &running(8), CHECKED);
        served.on_leadership_lost(LossCause::SteppedDown);
        assert_eq!(state(&served), RunState::Serving);

        let mut lost = watch(8);
        lost.on_leadership_lost(LossCause::SteppedDown);
        lost.update(NOW, &running(8), CHECKED);
        assert_eq!(state(&lost), RunState::Failed);
    }
}
