use super::Action::{GiveUp, Log, PrepareClaim, StartClaim, StartProbes, StopClaim, StopProbes};
use super::*;

const TOKEN: u64 = 7;
const IP: IpAddr = IpAddr::V4(core::net::Ipv4Addr::new(192, 0, 2, 1));
const OTHER_IP: IpAddr = IpAddr::V4(core::net::Ipv4Addr::new(192, 0, 2, 2));

const PLAIN: Parts = Parts {
    has_command: false,
    has_check: false,
    has_claim: false,
    start_timeout: Duration::from_secs(60),
    stop_timeout: Duration::ZERO,
};
const WITH_CLAIM: Parts = Parts { has_check: true, has_claim: true, ..PLAIN };

/// A time in seconds that no test reaches.
const FAR: u64 = 1_000_000;

fn at(seconds: u64) -> Instant {
    Instant::ZERO + Duration::from_secs(seconds)
}

fn error(reason: &str) -> RunError {
    RunError { reason: reason.to_owned(), output: Some("secret".to_owned()) }
}

fn grant(deadline: u64, yields: bool) -> Event {
    Event::Granted { token: TOKEN, deadline: at(deadline), yields }
}

fn lost(reason: &str) -> Action {
    GiveUp(End::Lost(reason.to_owned()))
}

/// A candidate under a virtual clock. It keeps the latest report, and returns the other actions.
struct Machine {
    candidate: Candidate,
    now: Instant,
    report: CandidateReport,
}

impl Machine {
    fn new(parts: Parts) -> Self {
        Self { candidate: Candidate::new(parts), now: at(0), report: CandidateReport::default() }
    }

    fn waiting(parts: Parts) -> Self {
        let mut machine = Self::new(parts);
        if parts.has_check {
            machine.handle(Event::Checked(Ok(())));
        }
        machine.handle(Event::Waiting);
        machine
    }

    fn holding(parts: Parts, deadline: u64) -> Self {
        let mut machine = Self::waiting(parts);
        assert_eq!(machine.handle(grant(deadline, false)), []);
        machine
    }

    /// Returns a holder whose first run of the claim has just started.
    fn claiming() -> Self {
        let mut machine = Self::waiting(WITH_CLAIM);
        machine.start_tenure();
        machine
    }

    fn handle(&mut self, event: Event) -> Vec<Action> {
        let mut others = Vec::new();
        for action in self.candidate.handle(self.now, event) {
            match action {
                Action::Report(report) => self.report = report,
                action => others.push(action),
            }
        }
        assert_eq!(self.candidate.report(), &self.report, "a change was not emitted");
        assert!(self.candidate.next_deadline().is_none_or(|deadline| deadline > self.now));
        others
    }

    /// Advances to the next deadline. Returns the seconds that have passed, and the actions.
    fn tick(&mut self) -> (u64, Vec<Action>) {
        let (start, deadline) = (self.now, self.candidate.next_deadline().unwrap());
        self.now = deadline - Duration::from_nanos(1);
        assert_eq!(self.candidate.handle(self.now, Event::Tick), [], "before the deadline");
        self.now = deadline;
        (deadline.since(start).as_secs(), self.handle(Event::Tick))
    }

    fn seconds_until_run(&mut self) -> u64 {
        let start = self.now;
        while !self.tick().1.contains(&StartClaim) {}
        self.now.since(start).as_secs()
    }

    fn seconds_until(&mut self, health: Health) -> u64 {
        let start = self.now;
        while self.report.condition.health != health {
            self.tick();
        }
        self.now.since(start).as_secs()
    }

    fn condition(&self) -> (Health, Option<&str>) {
        (self.report.condition.health, self.report.condition.reason.as_deref())
    }

    fn evidence(&self) -> Evidence {
        self.report.evidence.unwrap()
    }

    fn start_tenure(&mut self) {
        self.handle(grant(FAR, false));
        self.handle(Event::Assignment(AddressState::Assigned));
        assert_eq!(self.handle(Event::ClaimPrepared), [StartClaim]);
    }

    fn succeed(&mut self) {
        assert_eq!(self.handle(Event::ClaimExited(Ok(()))), [Log(Notice::ClaimSucceeded)]);
    }

    fn fail(&mut self) {
        let actions = self.handle(Event::ClaimExited(Err(error("denied"))));
        assert_eq!(actions, [Log(Notice::ClaimFailed(error("denied")))]);
    }

    fn fail_three_times(&mut self) {
        for _ in 0..2 {
            self.fail();
            self.seconds_until_run();
        }
        self.fail();
    }

    fn hand_over(&mut self) {
        assert_eq!(self.handle(grant(FAR, true)).last(), Some(&GiveUp(End::Moved)));
        self.handle(Event::Waiting);
    }

    fn miss(&mut self, ip: IpAddr, count: usize) -> Vec<Action> {
        (0..count).flat_map(|_| self.handle(Event::Probed { ip, is_missed: true })).collect()
    }
}

#[test]
fn failed_run_is_retried_with_a_delay_that_doubles() {
    let mut machine = Machine::claiming();
    for delay in [1, 2, 4, 8, 16, 30, 30] {
        machine.fail();
        assert_eq!(machine.seconds_until_run(), delay);
    }
}

#[test]
fn third_failure_makes_the_holder_failing() {
    let mut machine = Machine::claiming();
    for _ in 0..2 {
        machine.fail();
        assert_eq!(machine.condition(), (Health::Unchecked, None));
        assert!(!machine.report.is_claim_failing);
        machine.seconds_until_run();
    }
    machine.fail();
    assert_eq!(machine.condition(), (Health::Failing, Some("--claim: denied")));
    assert!(machine.report.is_claim_failing);
    assert_eq!(machine.handle(grant(FAR, true)), [GiveUp(End::Moved)]);
}

#[test]
fn minute_without_success_makes_the_holder_failing() {
    let mut machine = Machine::holding(WITH_CLAIM, FAR);
    machine.handle(Event::Assignment(AddressState::Assigned));
    machine.now = at(5);
    machine.handle(Event::ClaimPrepared);
    assert_eq!(machine.seconds_until(Health::Failing), 60);
    assert!(machine.condition().1.unwrap().starts_with("--claim has not succeeded in 60 s"));
    assert!(machine.report.is_claim_failing);
}

#[test]
fn failing_holder_keeps_retrying_until_it_is_asked_to_yield() {
    let mut machine = Machine::claiming();
    machine.fail_three_times();
    while machine.now < at(600) {
        assert!(machine.tick().1.iter().all(|action| *action == StartClaim));
        assert_eq!(machine.condition(), (Health::Failing, Some("--claim: denied")));
        machine.handle(Event::ClaimExited(Err(error("denied"))));
    }
    machine.seconds_until_run();
    machine.succeed();
    assert_eq!(machine.condition(), (Health::Passing, None));
    assert!(!machine.report.is_claim_failing);
}

#[test]
fn penalty_doubles_with_each_handover() {
    let mut machine = Machine::waiting(WITH_CLAIM);
    for penalty in [60, 120, 240, 480, 600, 600] {
        machine.start_tenure();
        machine.fail_three_times();
        machine.hand_over();
        assert!(machine.report.is_claim_failing);
        assert_eq!(machine.seconds_until(Health::Passing), penalty);
        assert!(machine.report.is_claim_failing, "the warning outlasts the penalty");
    }
}

#[test]
fn success_resets_the_penalty() {
    let mut machine = Machine::claiming();
    machine.fail_three_times();
    machine.hand_over();
    machine.start_tenure();
    machine.succeed();
    machine.hand_over();
    machine.start_tenure();
    machine.fail_three_times();
    machine.hand_over();
    assert_eq!(machine.seconds_until(Health::Passing), 60);
}

#[test]
fn lock_acquired_during_the_penalty_does_not_end_the_failure() {
    let mut machine = Machine::claiming();
    machine.fail_three_times();
    machine.hand_over();
    machine.start_tenure();
    machine.now = at(600);
    machine.handle(Event::Tick);
    assert_eq!(machine.condition(), (Health::Failing, Some("--claim: denied")));
}

#[test]
fn handover_before_the_third_failure_has_no_penalty() {
    let mut machine = Machine::claiming();
    machine.fail();
    machine.seconds_until_run();
    machine.fail();
    machine.hand_over();
    assert_eq!(machine.condition(), (Health::Passing, None));
    machine.start_tenure();
    machine.fail();
    assert_eq!(machine.condition(), (Health::Unchecked, None), "each tenure counts anew");
}

#[test]
fn successful_claim_is_repeated() {
    let mut machine = Machine::claiming();
    for time in [10, 60, 360, 660] {
        machine.succeed();
        assert_eq!(machine.tick().1, [StartClaim]);
        assert_eq!((machine.now, machine.condition()), (at(time), (Health::Passing, None)));
    }
}

#[test]
fn failed_repeat_is_retried_and_reported_but_moves_nothing() {
    let mut machine = Machine::claiming();
    machine.fail();
    machine.seconds_until_run();
    machine.succeed();
    machine.seconds_until_run();
    for delay in [1, 2, 4, 8, 16, 30, 30] {
        machine.fail();
        assert_eq!(machine.tick(), (delay, vec![StartClaim]));
        assert_eq!(machine.condition(), (Health::Passing, Some("--claim: denied")));
        assert!(machine.report.is_claim_failing);
    }
    machine.fail();
    machine.hand_over();
    assert_eq!(machine.condition(), (Health::Passing, None));
    assert!(machine.report.is_claim_failing && !machine.evidence().penalized);
}

#[test]
fn claim_starts_once_the_addresses_are_assigned_and_is_limited_to_a_minute() {
    let mut machine = Machine::holding(WITH_CLAIM, FAR);
    assert_eq!(machine.condition(), (Health::Unchecked, None));
    assert_eq!(machine.handle(Event::Assignment(AddressState::Pending)), []);
    let prepare = PrepareClaim { token: TOKEN, time_limit: Duration::from_secs(60) };
    assert_eq!(machine.handle(Event::Assignment(AddressState::Assigned)), [prepare]);
    assert_eq!(machine.handle(Event::ClaimPrepared), [StartClaim]);
    assert_eq!(machine.handle(Event::Assignment(AddressState::Assigned)), []);
}

#[test]
fn run_is_killed_however_the_tenure_ends() {
    for (event, end) in [
        (grant(FAR, true), GiveUp(End::Moved)),
        (Event::Signalled(Signal::SIGTERM), GiveUp(End::Signalled(Signal::SIGTERM))),
        (Event::Revoked("broken".to_owned()), lost("broken")),
        (grant(0, false), lost("it was not renewed in time")),
    ] {
        let mut machine = Machine::claiming();
        assert_eq!(machine.handle(event), [StopClaim, end]);
        assert_eq!(machine.handle(Event::ClaimExited(Err(error("cancelled")))), []);
        assert_eq!(machine.condition(), (Health::Passing, None));
        assert_eq!(machine.candidate.next_deadline(), None);
    }
}

#[test]
fn success_that_overtakes_the_kill_counts() {
    let mut machine = Machine::claiming();
    machine.fail_three_times();
    machine.seconds_until_run();
    machine.handle(grant(FAR, true));
    machine.succeed();
    assert_eq!(machine.condition(), (Health::Passing, None));
    assert_eq!(machine.candidate.next_deadline(), None);
}

#[test]
fn no_run_starts_once_the_lock_has_expired() {
    let mut machine = Machine::claiming();
    machine.handle(grant(10, false));
    machine.succeed();
    assert_eq!(machine.tick(), (10, vec![lost("it was not renewed in time")]));

    let mut machine = Machine::holding(WITH_CLAIM, 10);
    machine.handle(Event::Assignment(AddressState::Assigned));
    machine.now = at(10);
    let actions = machine.handle(Event::ClaimPrepared);
    assert_eq!(actions, [lost("it was not renewed in time")]);
}

#[test]
fn service_without_a_claim_runs_none() {
    let mut machine = Machine::holding(Parts { has_check: true, ..PLAIN }, FAR);
    assert_eq!(machine.handle(Event::Assignment(AddressState::Assigned)), []);
    assert_eq!(machine.condition(), (Health::Passing, None));
}

#[test]
fn health_follows_the_check_and_only_changes_are_logged() {
    let mut machine = Machine::holding(PLAIN, FAR);
    assert_eq!(machine.condition(), (Health::Unchecked, None));
    assert_eq!(machine.handle(Event::Checked(Ok(()))), [Log(Notice::CheckPassing)]);
    assert_eq!(machine.handle(Event::Checked(Ok(()))), []);
    assert_eq!(machine.condition(), (Health::Passing, None));
    let actions = machine.handle(Event::Checked(Err(error("refused"))));
    assert_eq!(actions, [Log(Notice::CheckFailing(error("refused")))]);
    assert_eq!(machine.handle(Event::Checked(Err(error("timed out")))), []);
    assert_eq!(machine.condition(), (Health::Failing, Some("timed out")));
}

#[test]
fn machine_is_checked_before_it_waits_unless_it_has_a_command() {
    assert!(Candidate::new(PLAIN).may_wait());
    assert!(Candidate::new(Parts { has_check: true, has_command: true, ..PLAIN }).may_wait());
    let mut machine = Machine::new(Parts { has_check: true, ..PLAIN });
    assert!(!machine.candidate.may_wait());
    machine.handle(Event::Checked(Err(error("refused"))));
    assert!(machine.candidate.may_wait());
}

#[test]
fn address_outranks_the_check_and_the_check_outranks_the_claim() {
    let mut machine = Machine::claiming();
    machine.fail_three_times();
    machine.handle(Event::Checked(Err(error("refused"))));
    assert_eq!(machine.condition(), (Health::Failing, Some("refused")));
    machine.handle(Event::Assignment(AddressState::Failed("duplicate".to_owned())));
    assert_eq!(machine.condition(), (Health::Unable, Some("duplicate")));
    machine.handle(Event::AddressProblem(Some("no carrier".to_owned())));
    assert_eq!(machine.condition(), (Health::Unable, Some("no carrier")));
    assert!(machine.report.is_claim_failing);
}

#[test]
fn address_problem_is_logged_when_it_changes() {
    let mut machine = Machine::new(PLAIN);
    for reason in ["no carrier", "no route"] {
        let problem = Event::AddressProblem(Some(reason.to_owned()));
        assert_eq!(machine.handle(problem.clone()), [Log(Notice::Unable(reason.to_owned()))]);
        assert_eq!(machine.handle(problem), []);
    }
    assert_eq!(machine.handle(Event::AddressProblem(None)), [Log(Notice::Able)]);
    assert_eq!(machine.condition(), (Health::Unchecked, None));
}

#[test]
fn failed_assignment_is_forgotten_after_two_seconds_of_waiting() {
    let mut machine = Machine::holding(PLAIN, FAR);
    machine.handle(Event::Assignment(AddressState::Failed("duplicate".to_owned())));
    machine.now = at(30);
    machine.hand_over();
    assert_eq!(machine.condition(), (Health::Unable, Some("duplicate")));
    assert_eq!(machine.tick(), (2, vec![StartProbes, Log(Notice::Able)]));
}

#[test]
fn address_is_unreachable_after_four_misses_in_a_row() {
    let mut machine = Machine::waiting(PLAIN);
    machine.tick();
    machine.miss(IP, 3);
    machine.handle(Event::Probed { ip: IP, is_missed: false });
    assert_eq!(machine.miss(OTHER_IP, 3), []);
    assert_eq!(machine.miss(IP, 3), []);
    assert_eq!(machine.miss(IP, 1), [Log(Notice::Unreachable(IP))]);
    assert_eq!(machine.miss(IP, 1), []);
    assert_eq!(machine.report.unreachable, [IP]);
    assert_eq!(machine.condition(), (Health::Unchecked, None));
    let actions = machine.handle(Event::Probed { ip: IP, is_missed: false });
    assert_eq!(actions, [Log(Notice::Reachable(IP))]);
    assert!(machine.report.unreachable.is_empty());
}

#[test]
fn probes_end_with_the_wait() {
    let mut machine = Machine::waiting(PLAIN);
    machine.tick();
    machine.miss(IP, 4);
    assert_eq!(machine.handle(grant(FAR, false)), [StopProbes]);
    assert_eq!(machine.miss(IP, 4), []);
    assert!(machine.report.unreachable.is_empty());
    machine.hand_over();
    machine.tick();
    assert_eq!(machine.miss(IP, 3), [], "each wait counts anew");
    assert_eq!(machine.handle(Event::Withdrawn), [StopProbes]);
}

#[test]
fn lock_is_lost_at_its_deadline_for_the_latest_reason() {
    let mut machine = Machine::holding(PLAIN, 3);
    assert_eq!(machine.handle(Event::RenewalFailed("no leader".to_owned())), []);
    assert_eq!(machine.tick(), (3, vec![lost("no leader")]));
    assert_eq!(machine.handle(grant(9, false)), []);
    assert_eq!(machine.candidate.next_deadline(), None, "a late renewal revives nothing");
}

#[test]
fn renewal_extends_the_deadline_and_clears_the_failure() {
    let mut machine = Machine::holding(PLAIN, 3);
    machine.handle(Event::RenewalFailed("no leader".to_owned()));
    machine.handle(grant(5, false));
    assert_eq!(machine.tick(), (5, vec![lost("it was not renewed in time")]));
}

#[test]
fn first_grant_may_already_ask_to_yield() {
    let mut machine = Machine::waiting(WITH_CLAIM);
    assert_eq!(machine.handle(grant(3, true)), [GiveUp(End::Moved)]);
    assert_eq!(machine.handle(Event::Assignment(AddressState::Assigned)), []);
}

#[test]
fn expiry_outranks_a_request_to_yield() {
    let mut machine = Machine::holding(PLAIN, 3);
    machine.now = at(5);
    assert_eq!(machine.handle(grant(5, true)), [lost("it was not renewed in time")]);
}

#[test]
fn lock_of_a_command_is_left_to_its_watchdog() {
    let mut machine = Machine::waiting(Parts { has_command: true, ..PLAIN });
    assert_eq!(machine.handle(grant(3, true)), []);
    assert_eq!(machine.candidate.next_deadline(), None);
    machine.handle(Event::Assignment(AddressState::Failed("duplicate".to_owned())));
    assert_eq!(machine.condition(), (Health::Unable, Some("duplicate")));
}

#[test]
fn timeout_is_configurable_and_its_messages_name_the_option() {
    let time_limit = Duration::from_secs(120);
    let mut machine = Machine::holding(Parts { start_timeout: time_limit, ..WITH_CLAIM }, FAR);
    let actions = machine.handle(Event::Assignment(AddressState::Assigned));
    assert_eq!(actions, [PrepareClaim { token: TOKEN, time_limit }]);
    machine.handle(Event::ClaimPrepared);
    assert_eq!(machine.seconds_until(Health::Failing), 120);
    assert!(machine.condition().1.unwrap().contains("--claim-timeout"));
    let actions = machine.handle(Event::ClaimExited(Err(error("timed out"))));
    let [Log(Notice::ClaimFailed(logged))] = &actions[..] else { panic!("{actions:?}") };
    assert!(logged.reason.contains("--claim-timeout"));
}

#[test]
fn penalized_waiter_whose_server_fails_tells_the_leader_at_once() {
    let mut machine = Machine::claiming();
    machine.fail_three_times();
    machine.hand_over();
    assert!(machine.evidence().penalized);
    let before = machine.report.clone();
    machine.handle(Event::Checked(Err(error("refused"))));
    assert!(!machine.evidence().penalized && machine.report.is_urgent_after(&before));
}

#[test]
fn each_tenure_needs_its_own_assignment_and_claim_to_serve() {
    let mut machine = Machine::waiting(WITH_CLAIM);
    for _ in 0..2 {
        assert_eq!(machine.evidence().stage, Stage::Waiting);
        machine.handle(grant(FAR, false));
        assert_eq!(machine.evidence().stage, Stage::Assigning);
        machine.start_tenure();
        assert_eq!(machine.evidence().stage, Stage::Claiming);
        machine.succeed();
        machine.seconds_until_run();
        machine.fail();
        assert_eq!(machine.evidence().stage, Stage::Serving);
        machine.hand_over();
    }
}

#[test]
fn command_serves_once_it_runs_and_has_passed_its_check() {
    for (has_check, once_started) in [(false, Stage::Serving), (true, Stage::Starting)] {
        let mut machine = Machine::new(Parts { has_command: true, has_check, ..PLAIN });
        for (event, stage) in [
            (Event::Waiting, Stage::Waiting),
            (grant(FAR, false), Stage::Assigning),
            (Event::Assignment(AddressState::Assigned), Stage::Starting),
            (Event::CommandStarted, once_started),
            (Event::Checked(Ok(())), Stage::Serving),
            (Event::Assignment(AddressState::Pending), Stage::Assigning),
        ] {
            machine.handle(event);
            assert_eq!(machine.evidence().stage, stage);
        }
    }
}
