//! Tests of the orderings and set-ups that the simulator meets rarely or never.

use core::time::Duration;

use super::*;
use crate::config;
use crate::process::health_check::{CheckResults, CheckStatus};
use crate::state::work_run::{RunState, WorkRun};
use crate::telemetry::fixtures::NOW;
use crate::telemetry::work::WorkCheck;

/// A leader whose work consists of hooks and a health check.
struct Leader {
    policy: WorkPolicy,
    results: Arc<CheckResults>,
    work: WorkStatus,
    now: Instant,
    is_work_stopped: bool,
    lacks_address: bool,
}

impl Leader {
    fn new(only_leader: bool) -> Self {
        let config = config::parse("voters: [a]\nhealth.command: [x]\n").unwrap().config;
        let results = Arc::<CheckResults>::default();
        let check = config.health.as_ref().map(|check| (check, Arc::clone(&results)));
        Self {
            policy: WorkPolicy::new(HealthTracker::new(check, only_leader, None)),
            results,
            work: WorkStatus { configured: true, ..WorkStatus::default() },
            now: NOW,
            is_work_stopped: false,
            lacks_address: false,
        }
    }

    fn advance(&mut self, seconds: u64) {
        self.now = self.now + Duration::from_secs(seconds);
        let observation = Observation {
            is_leader: true,
            is_worker: false,
            is_work_stopped: self.is_work_stopped,
            work: self.work.clone(),
            placement: &WorkPlacement::default(),
            lacks_address: self.lacks_address,
        };
        self.policy.update(self.now, observation);
    }

    fn notify(&mut self, event: ElectionEvent) {
        self.policy.on_output(self.now, &Output::Notify(Event::Election(event)));
    }

    /// Lets a command take effect in `term`.
    fn execute(&mut self, cause: WorkCause, term: u64) {
        self.notify(ElectionEvent::WorkControlled { term, cause });
        self.is_work_stopped = cause == WorkCause::Stop;
        self.work.is_ready = !self.is_work_stopped;
        self.work.term = self.work.is_ready.then_some(term);
        self.work.exits.run_started_at = Some(self.now);
        self.advance(1);
    }

    fn pass_check(&mut self) {
        self.results.passed_at.store(Some(Arc::new(self.now)));
        self.results.status.store(Arc::new(CheckStatus::Passing));
        self.advance(1);
    }

    fn outcome_of(&self, term: u64) -> RunState {
        WorkRun::outcome_of(term, self.policy.run_watch.run().cloned()).state
    }
}

#[test]
fn failure_that_precedes_the_reply_to_start_is_kept() {
    let mut leader = Leader::new(true);
    leader.policy.on_command(1, &Command::Work(WorkOperation::Start));
    leader.execute(WorkCause::Start, 8);
    leader.policy.on_report(&RunnerReport::Failed { term: 8, why: "failed".to_owned() }, Some(8));

    let reply = Reply::Done { leader: None, term: 8, note: None };
    leader.policy.on_output(leader.now, &Output::Reply { command_id: 1, reply });
    assert_eq!(leader.outcome_of(8), RunState::Failed);
}

#[test]
fn pass_of_the_previous_run_is_no_success() {
    let mut leader = Leader::new(true);
    for term in [8, 9] {
        leader.execute(WorkCause::Restart, term);
        assert_eq!(leader.outcome_of(term), RunState::Pending);
        leader.pass_check();
        assert_eq!(leader.outcome_of(term), RunState::Serving);
    }
}

#[test]
fn outcome_mentions_a_check_that_followers_pass_too() {
    let mut leader = Leader::new(false);
    leader.execute(WorkCause::Restart, 8);
    leader.pass_check();

    let run = leader.policy.run_watch.run().unwrap();
    assert_eq!(run.state, RunState::Serving);
    assert!(run.detail.contains("health check passes"), "{}", run.detail);
}

#[test]
fn later_run_counts_unless_a_stop_has_intervened() {
    let mut leader = Leader::new(true);
    leader.execute(WorkCause::Restart, 8);
    leader.execute(WorkCause::Stop, 9);
    leader.execute(WorkCause::Start, 10);
    leader.execute(WorkCause::Restart, 11);
    leader.pass_check();

    assert_eq!(leader.outcome_of(8), RunState::Stopped);
    assert_eq!(leader.outcome_of(10), RunState::Serving);
    assert_eq!(leader.outcome_of(12), RunState::Failed);
}

#[test]
fn run_serves_only_with_its_virtual_ip() {
    for (is_assigned_late, expected) in [(true, RunState::Serving), (false, RunState::Failed)] {
        let mut leader = Leader::new(true);
        leader.lacks_address = true;
        leader.execute(WorkCause::Restart, 8);
        leader.pass_check();
        assert_eq!(leader.outcome_of(8), RunState::Pending);

        leader.lacks_address = !is_assigned_late;
        leader.advance(10);
        assert_eq!(leader.outcome_of(8), expected);
    }
}

#[test]
fn stop_defers_a_failback_to_voters_whose_checks_it_hides() {
    let mut leader = Leader::new(false);
    leader.execute(WorkCause::Stop, 8);
    let succession = leader.policy.actions.iter().find_map(|action| match action {
        Action::Report(Fact::SetSuccession(succession)) => Some(succession),
        _ => None,
    });
    assert!(succession.unwrap().is_deferred);
}

#[test]
fn check_is_blamed_only_after_the_start_period() {
    let mut leader = Leader::new(true);
    let why = "refused".to_owned();
    leader.results.status.store(Arc::new(CheckStatus::Failing { why: why.clone(), since: NOW }));
    leader.execute(WorkCause::Start, 8);
    assert_eq!(leader.policy.assessment.work.check, WorkCheck::Starting(why.clone()));

    leader.advance(60);
    assert_eq!(leader.policy.assessment.work.check, WorkCheck::Failing(why));
}

#[test]
fn follower_dates_an_extended_stop_but_not_a_restored_one() {
    let mut policy = WorkPolicy::default();
    let restored = WorkStop { since_unix: 1, overdue_unix: 2 };
    policy.set_work_stop(NOW, Some(restored));
    assert_eq!(policy.stopped_at, None);

    let extended = WorkStop { overdue_unix: 3, ..restored };
    policy.set_work_stop(NOW, Some(extended));
    policy.set_work_stop(NOW + Duration::from_secs(1), Some(extended));
    assert_eq!(policy.stopped_at, Some(NOW));
}
