//! The order of candidates, handovers between them, and the TTL of a virtual IP.

use ringrift_wire::{Addresses, Health, LAST_RANK};

use super::*;

const WAIT: LockOp = acquire(AUTO_TTL, 60_000);
const DRAINED_WAIT: LockOp =
    LockOp::Acquire { ttl: AUTO_TTL, rank: LAST_RANK, waited_ms: 0, wait_ms: 60_000, job: None };

fn with(health: Health) -> Candidate {
    Candidate { health, ..Candidate::default() }
}

fn preferred(position: u8, healthy_seconds: u32) -> Candidate {
    let healthy_ms = healthy_seconds * 1_000;
    Candidate { preference: Some(position), healthy_ms, ..with(Health::Passing) }
}

impl Leader {
    /// Returns a leader whose lock is held by `a`.
    fn with_holder() -> Self {
        let mut leader = Self::new();
        leader.report("a", with(Health::Passing), WAIT);
        leader
    }

    fn report(&mut self, node: &str, candidate: Candidate, op: LockOp) -> LockResult {
        self.candidate = Some(candidate);
        self.call(node, 1, op)
    }

    /// Renews the lock of `a`, and returns whether it is asked to yield.
    fn yields(&mut self, candidate: Candidate, is_drained: bool) -> bool {
        let token = self.replica.table().grant(self.lock).unwrap().token;
        let op = LockOp::Renew { token, ttl: None, worked_ms: 0, yields: is_drained, report: None };
        // A healthy holder is told with the renewal after the one that prompts a trial commit.
        self.report("a", candidate, op);
        match self.report("a", candidate, op) {
            LockResult::Granted { yields, .. } => yields,
            other => panic!("{other:?}"),
        }
    }

    /// Releases the lock of `a`, and returns the next holder.
    fn hand_over(&mut self) -> Option<String> {
        self.send("a", 1, release(None));
        self.holder()
    }

    fn service(&self) -> ServiceStatus {
        self.manager.services(self.cx.now, self.replica.table()).remove(0)
    }
}

#[test]
fn drain_outranks_health() {
    use Health::{Failing, Passing, Unable, Unchecked};
    // The holder's health and drain, the waiter's, and whether the holder yields.
    for case in [
        (Passing, false, Passing, false, false),
        (Failing, false, Passing, false, true),
        (Failing, false, Unchecked, false, true),
        (Failing, false, Failing, false, false),
        (Failing, false, Passing, true, false),
        (Passing, true, Failing, false, true),
        (Passing, true, Passing, true, false),
        (Failing, true, Passing, true, true),
        (Passing, true, Unable, false, false),
        (Unable, false, Failing, true, true),
        (Unable, true, Unable, false, false),
    ] {
        let (holder, is_drained, waiter, waiter_is_drained, expected) = case;
        let mut leader = Leader::with_holder();
        leader.report("b", with(waiter), if waiter_is_drained { DRAINED_WAIT } else { WAIT });
        assert_eq!(leader.yields(with(holder), is_drained), expected, "{case:?}");
    }
}

#[test]
fn stranded_holder_yields_only_to_a_healthy_connected_waiter() {
    let healthy = with(Health::Passing);
    let addresses = Addresses::new(&[[10, 0, 0, 9].into()]).unwrap();
    let with_address = Candidate { addresses, ..healthy };
    // The stranded nodes, the holder a, the waiter b, and whether the holder yields.
    for case in [
        (&["a"][..], healthy, healthy, true),
        (&["a"], preferred(0, 600), preferred(1, 0), true),
        (&["a"], healthy, with(Health::Failing), false),
        (&["a"], with(Health::Failing), with(Health::Failing), false),
        (&["a"], with_address, with_address, false),
        (&["a", "b"], healthy, healthy, false),
        (&["b"], preferred(1, 600), preferred(0, 600), false),
    ] {
        let (stranded, holder, waiter, expected) = case;
        let mut leader = Leader::with_holder();
        leader.stranded = stranded.iter().map(|node| (id(node), leader.cx.now)).collect();
        leader.report("b", waiter, WAIT);
        assert_eq!(leader.yields(holder, false), expected, "{case:?}");
    }
}

#[test]
fn stranded_holder_first_waits_for_its_explicit_ttl() {
    let healthy = with(Health::Passing);
    let mut leader = Leader::new();
    leader.report("a", healthy, acquire(Ttl::Fixed { ms: 600_000 }, 0));
    leader.stranded = vec![(id("a"), leader.cx.now), (id("b"), leader.cx.now)];
    leader.advance(SECOND * 599);
    leader.report("b", healthy, WAIT);
    leader.report("c", healthy, WAIT);
    assert!(!leader.yields(healthy, false));
    leader.advance(SECOND);
    assert!(leader.yields(healthy, false));
    assert_eq!(leader.hand_over().as_deref(), Some("c"));
}

#[test]
fn health_outranks_preference_in_the_queue() {
    let mut leader = Leader::with_holder();
    let failed = Candidate { health: Health::Unchecked, failed_recently: true, ..preferred(1, 0) };
    leader.report("unable", Candidate { health: Health::Unable, ..preferred(0, 0) }, WAIT);
    leader.report("drained", preferred(0, 0), DRAINED_WAIT);
    leader.report("failing", Candidate { health: Health::Failing, ..preferred(0, 0) }, WAIT);
    leader.report("failed", failed, WAIT);
    leader.report("third", preferred(3, 90), WAIT);
    leader.report("second", preferred(2, 0), WAIT);
    let nodes: Vec<String> =
        leader.service().candidates.iter().map(|status| status.node.to_string()).collect();
    assert_eq!(nodes, ["a", "second", "third", "failed", "failing", "drained", "unable"]);
    assert_eq!(leader.hand_over().as_deref(), Some("second"));
}

#[test]
fn lock_returns_after_a_healthy_minute() {
    let mut leader = Leader::with_holder();
    leader.report("c", preferred(1, 600), WAIT);
    leader.report("b", preferred(0, 56), WAIT);
    leader.advance(SECOND * 3);
    assert!(!leader.yields(preferred(2, 600), false), "the lock would go to b, which must wait");
    leader.advance(SECOND);
    assert!(leader.yields(preferred(2, 600), false));
    assert!(!leader.yields(preferred(0, 0), false), "the holder is equally preferred");
    assert!(!leader.yields(with(Health::Passing), false), "the holder has no preference");
}

#[test]
fn recent_failure_delays_only_the_return() {
    let mut leader = Leader::with_holder();
    let failed = Candidate { health: Health::Unchecked, failed_recently: true, ..preferred(0, 90) };
    leader.report("b", failed, WAIT);
    assert!(!leader.yields(preferred(1, 90), false));
    assert!(leader.yields(Candidate { health: Health::Failing, ..preferred(1, 0) }, false));
}

#[test]
fn slow_starter_yields_only_to_a_waiter_that_has_not_failed() {
    for (has_passed, failed_recently, expected) in
        [(false, false, true), (false, true, false), (true, true, true)]
    {
        let mut leader = Leader::new();
        leader.report("a", with(Health::Unchecked), WAIT);
        if has_passed {
            leader.yields(with(Health::Passing), false);
        }
        leader.report("b", Candidate { failed_recently, ..with(Health::Unchecked) }, WAIT);
        assert_eq!(leader.yields(with(Health::Failing), false), expected);
        assert!(leader.yields(with(Health::Failing), true), "a drain still moves the lock");
    }
}

#[test]
fn failing_holder_yields_after_an_election() {
    let mut leader = Leader::with_holder();
    leader.reelect();
    leader.report("b", Candidate { failed_recently: true, ..with(Health::Unchecked) }, WAIT);
    assert!(leader.yields(with(Health::Failing), false));
}

#[test]
fn healthy_holder_yields_only_once_a_change_has_been_committed() {
    let mut leader = Leader::with_holder();
    leader.report("b", with(Health::Passing), WAIT);
    leader.auto_commit = false;
    assert!(!leader.yields(with(Health::Passing), true));
    leader.auto_commit = true;
    assert!(leader.yields(with(Health::Passing), true));
}

#[test]
fn nothing_is_handed_over_while_grants_are_blocked() {
    let quarantine = |leader: &mut Leader| {
        leader
            .replica
            .append(1, Change::Flags(TableFlags { quarantined: true, ..TableFlags::default() }));
    };
    let stall = |leader: &mut Leader| leader.cx.is_stalled = true;
    let quarantined = LockResult::Quarantined { for_ms: millis(MAX_TTL) };
    for (block, reason) in
        [(quarantine as fn(&mut Leader), quarantined), (stall, LockResult::CommitsStalled)]
    {
        let mut leader = Leader::with_holder();
        leader.report("b", with(Health::Passing), WAIT);
        block(&mut leader);
        assert!(!leader.yields(with(Health::Passing), true));
        assert_eq!(leader.call("x", 0, LockOp::Handover { to: id("b") }), reason);
    }
}

#[test]
fn move_to_a_drained_machine_is_refused() {
    let mut leader = Leader::with_holder();
    leader.report("b", with(Health::Passing), DRAINED_WAIT);
    assert_eq!(leader.call("x", 0, LockOp::Handover { to: id("b") }), LockResult::Drained);
    assert!(!leader.yields(with(Health::Passing), false));
}

#[test]
fn long_queue_allows_for_slower_retransmissions() {
    let mut leader = Leader::with_holder();
    leader.candidate = Some(with(Health::Passing));
    (0..2_000).for_each(|attempt| _ = leader.call("b", attempt, WAIT));
    leader.report("c", preferred(0, 90), WAIT);
    leader.advance(SECOND * 6);
    assert!(leader.service().candidates.iter().any(|candidate| candidate.node == id("c")));
}

#[test]
fn waiter_that_is_not_retransmitted_is_passed_over() {
    let mut leader = Leader::with_holder();
    leader.report("b", preferred(0, 90), WAIT);
    leader.advance(SECOND * 4);
    leader.report("c", preferred(2, 90), WAIT);
    assert_eq!(leader.advance(SECOND), []);
    assert!(!leader.yields(preferred(1, 90), false));
    assert_eq!(leader.hand_over().as_deref(), Some("c"));
}

#[test]
fn unable_waiter_is_not_granted_a_free_lock() {
    let mut leader = Leader::with_holder();
    leader.report("b", with(Health::Unable), WAIT);
    assert_eq!(leader.hand_over(), None);
    assert_eq!(leader.service().candidates.len(), 1);
    assert!(matches!(leader.report("b", with(Health::Failing), WAIT), LockResult::Granted { .. }));
}

#[test]
fn delayed_request_does_not_restore_earlier_health() {
    let mut leader = Leader::with_holder();
    leader.next_id = 10;
    leader.report("b", with(Health::Failing), WAIT);
    leader.next_id = 5;
    leader.report("b", with(Health::Passing), WAIT);
    leader.next_id = 20;
    assert!(!leader.yields(with(Health::Failing), false));
}

#[test]
fn move_to_a_less_healthy_machine_is_refused() {
    let mut leader = Leader::with_holder();
    let op = LockOp::Handover { to: id("b") };
    leader.report("b", with(Health::Failing), WAIT);
    assert!(matches!(leader.call("x", 0, op), LockResult::Held { .. }));
    leader.report("b", with(Health::Passing), WAIT);
    assert_eq!(leader.call("x", 0, op), LockResult::Moving);
    assert!(leader.yields(preferred(0, 90), false));
}

#[test]
fn address_ttl_grows_with_the_lease() {
    let addresses = Addresses::new(&[[10, 0, 0, 100].into()]).unwrap();
    let ttl = |has_program, lease_ms, round_trip_ms, drift_ppm| {
        let mut leader = Leader::new();
        leader.manager = LockManager::new(leader.cx.now, 1, drift_ppm, &leader.replica);
        leader.cx.lease = Duration::from_millis(lease_ms);
        leader.cx.round_trip = Duration::from_millis(round_trip_ms);
        leader.advance(Duration::ZERO);
        leader.report("a", Candidate { addresses, has_program, ..Candidate::default() }, WAIT);
        let ServiceStatus { ttl, ttl_cause, .. } = leader.service();
        (ttl.unwrap().as_millis(), ttl_cause)
    };
    assert_eq!(ttl(false, 700, 1, 10_000), (3_400, None));
    assert_eq!(ttl(false, 10_000, 1, 10_000), (13_000, Some(TtlCause::Lease(SECOND * 10))));
    assert_eq!(ttl(false, 700, 100, 10_000), (4_000, Some(TtlCause::RoundTrip(SECOND / 10))));
    assert_eq!(ttl(false, 700, 1, 50_000), (3_700, Some(TtlCause::ClockDrift)));
    assert_eq!(ttl(true, 700, 1, 10_000), (15_000, None));
}

#[test]
fn fluctuating_ttl_does_not_starve_the_holder() {
    let addresses = Addresses::new(&[[10, 0, 0, 100].into()]).unwrap();
    let mut leader = Leader::new();
    leader.report("a", Candidate { addresses, ..Candidate::default() }, WAIT);
    let token = leader.replica.table().grant(leader.lock).unwrap().token;
    leader.auto_commit = false;
    for lease in [3, 2, 3] {
        leader.cx.lease = SECOND * lease;
        leader.advance(SECOND * 2);
        let result = leader.call("a", 1, renew(token));
        assert!(matches!(result, LockResult::Granted { valid_ms: 3_540, .. }), "{result:?}");
    }

    // A client that asks for a longer TTL does wait, but only for the first rise.
    let mut first_rise = None;
    for ms in [9_000, 8_000, 9_000] {
        leader.advance(SECOND * 2);
        let ttl = Some(Ttl::Fixed { ms });
        let renewal = LockOp::Renew { token, ttl, worked_ms: 0, yields: false, report: None };
        assert_eq!(leader.send("a", 1, renewal), []);
        first_rise.get_or_insert(leader.replica.version().index);
    }
    leader.cx.commit_index = first_rise.unwrap();
    let responses = leader.advance(Duration::ZERO);
    assert!(matches!(responses[..], [(_, LockResult::Granted { .. }), ..]), "{responses:?}");
}

fn program(health: Health) -> Candidate {
    Candidate { has_program: true, failed_recently: health == Health::Unchecked, ..with(health) }
}

impl Leader {
    /// Has `node` acquire the free lock with `health`, and release it because its program failed.
    fn crash(&mut self, node: &str, attempt: u64, health: Health) {
        self.candidate = Some(program(health));
        self.call(node, attempt, WAIT);
        self.candidate = Some(program(Health::Failing));
        self.send(node, attempt, release(None));
    }
}

#[test]
fn lock_returns_only_to_a_machine_that_worked() {
    for (health, expected) in [(Health::Passing, true), (Health::Unchecked, false)] {
        let mut leader = Leader::new();
        leader.crash("c", 9, health);
        for node in ["a", "b", "c"] {
            leader.report(node, program(Health::Unchecked), WAIT);
        }
        assert!(!leader.yields(program(Health::Unchecked), false), "a is still starting");
        assert_eq!(leader.yields(program(Health::Failing), false), expected);
        assert_eq!(leader.hand_over().as_deref(), Some(if expected { "c" } else { "b" }));
    }
}

#[test]
fn lock_returns_once_in_ten_minutes() {
    let mut leader = Leader::new();
    leader.crash("b", 9, Health::Passing);
    leader.crash("c", 9, Health::Passing);
    for node in ["a", "b", "c"] {
        leader.report(node, program(Health::Unchecked), WAIT);
    }
    assert!(leader.yields(program(Health::Failing), false));
    assert_eq!(leader.hand_over().as_deref(), Some("b"));
    let token = leader.replica.table().grant(leader.lock).unwrap().token;
    let result = leader.report("b", program(Health::Failing), renew(token));
    assert!(matches!(result, LockResult::Granted { yields: false, .. }), "{result:?}");
}

#[test]
fn crash_loop_needs_three_recent_failures_on_every_machine() {
    let mut leader = Leader::new();
    let count = |leader: &Leader, delay| {
        leader.manager.crash_loops(leader.cx.now + delay, leader.replica.table()).len()
    };
    for attempt in 1..=3 {
        assert_eq!(count(&leader, SECOND), 0);
        leader.crash("a", attempt, Health::Unchecked);
    }
    assert_eq!([count(&leader, SECOND), count(&leader, SECOND * 300)], [1, 0]);
    leader.report("b", program(Health::Unchecked), WAIT);
    assert_eq!(count(&leader, SECOND), 0);
}

#[test]
fn consecutive_failures_are_a_crash_loop_until_a_success_or_a_long_run() {
    let is_failing = |leader: &Leader, seconds: u32| {
        let now = leader.cx.now + SECOND * seconds;
        !leader.manager.crash_loops(now, leader.replica.table()).is_empty()
    };
    let mut leader = Leader::new();
    for node in ["a", "b", "c"] {
        assert!(!is_failing(&leader, 0));
        leader.crash(node, 9, Health::Unchecked);
        leader.advance(SECOND * 200);
    }
    leader.report("a", program(Health::Unchecked), WAIT);
    assert_eq!([0, 44, 45].map(|seconds| is_failing(&leader, seconds)), [true, true, false]);

    leader.report("d", program(Health::Unchecked), WAIT);
    assert!(!is_failing(&leader, 0), "d has not been tried");
    leader.send("d", 1, LockOp::Withdraw);
    assert!(is_failing(&leader, 0));

    leader.candidate = None;
    leader.send("a", 1, release(None));
    assert!(!is_failing(&leader, 0));
}

impl Leader {
    fn is_crash_loop(&self, delay: Duration) -> bool {
        !self.manager.crash_loops(self.cx.now + delay, self.replica.table()).is_empty()
    }

    /// Asks for a plain lock, which does not expire during a test.
    fn queue(&mut self, node: &str, attempt: u64, rank: u8) {
        let ttl = Ttl::Fixed { ms: 900_000 };
        self.candidate = None;
        self.send(
            node,
            attempt,
            LockOp::Acquire { ttl, rank, waited_ms: 0, wait_ms: 60_000, job: None },
        );
    }

    fn fail(&mut self, node: &str, attempt: u64) {
        self.candidate = Some(program(Health::Failing));
        self.send(node, attempt, release(None));
    }
}

#[test]
fn crash_loop_waits_only_for_the_machines_that_get_a_turn() {
    // The ranks of the machines, and the number of failures after which the report begins.
    for (ranks, expected) in [
        (&[0, 0, LAST_RANK][..], 3),
        (&[1, 1, 2], 3),
        (&[1, 2, 3], 3),
        (&[0, 0, 0, 0, 0], 5),
        (&[1, 2, 2, 2], 6),
    ] {
        let mut leader = Leader::new();
        for (node, &rank) in ranks.iter().enumerate() {
            leader.queue(&format!("n{node}"), 0, rank);
        }

        for failures in 1..10 {
            leader.advance(SECOND / 10);
            let holder = leader.holder().unwrap();
            let attempt = leader.replica.table().grant(leader.lock).unwrap().attempt;
            leader.fail(&holder, attempt);
            assert_eq!(leader.is_crash_loop(Duration::ZERO), failures >= expected, "{ranks:?}");

            leader.queue(&holder, failures, ranks[holder[1..].parse::<usize>().unwrap()]);
            assert_eq!(leader.is_crash_loop(Duration::ZERO), failures >= expected, "{ranks:?}");
        }
    }
}

#[test]
fn recovery_ends_the_report_until_the_next_failure() {
    for (failed_run, recovery) in [(3, 45), (40, 80), (200, 300)] {
        for fails_again in [false, true] {
            let mut leader = Leader::new();
            for attempt in 1..=3 {
                leader.queue("a", attempt, 0);
                leader.advance(SECOND * failed_run);
                leader.fail("a", attempt);
            }
            leader.queue("a", 4, 0);
            assert!(leader.is_crash_loop(SECOND * (recovery - 1)));
            assert!(!leader.is_crash_loop(SECOND * recovery));

            leader.advance(SECOND * recovery);
            if fails_again {
                leader.fail("a", 4);
            } else {
                leader.send("a", 4, release(None));
            }
            assert_eq!(leader.is_crash_loop(Duration::ZERO), fails_again && recovery < 300);
        }
    }
}

#[test]
fn short_ttl_without_an_address_must_be_requested() {
    for (short_ttl, expected_ms) in [(true, 3_400), (false, 15_000)] {
        let mut leader = Leader::new();
        leader.manager = LockManager::new(leader.cx.now, 1, 10_000, &leader.replica);
        leader.cx.lease = Duration::from_millis(700);
        leader.advance(Duration::ZERO);
        let mut candidate = Candidate::default();
        candidate.marks.short_ttl = short_ttl;
        leader.report("a", candidate, WAIT);
        assert_eq!(leader.service().ttl, Some(Duration::from_millis(expected_ms)));
    }
}

#[test]
fn late_client_learns_whether_a_waiter_could_take_over() {
    let ttl = Ttl::Auto { grace_ms: 2_000 };
    let reacquire = LockOp::Reacquire { ttl, rank: 0, waited_ms: 0, wait_ms: 0 };
    let yields = |leader: &mut Leader, op| match leader.report("a", with(Health::Passing), op) {
        LockResult::Granted { yields, .. } => yields,
        other => panic!("{other:?}"),
    };
    let mut leader = Leader::with_holder();
    leader.report("b", with(Health::Unable), WAIT);
    assert!(!yields(&mut leader, reacquire));
    leader.report("c", with(Health::Passing), WAIT);
    assert!(yields(&mut leader, reacquire));
    assert!(!yields(&mut leader, WAIT));
}

#[test]
fn failed_claim_ranks_between_healthy_and_failing() {
    let evidence = Some(ringrift_wire::Evidence { is_penalized: true, ..Default::default() });
    let penalized = Candidate { evidence, ..with(Health::Failing) };
    let ranking = [with(Health::Passing), penalized, with(Health::Failing)];
    for (holder_rank, holder) in ranking.into_iter().enumerate() {
        for (waiter_rank, waiter) in ranking.into_iter().enumerate() {
            let mut leader = Leader::with_holder();
            leader.report("b", waiter, WAIT);
            assert_eq!(leader.yields(holder, false), waiter_rank < holder_rank);
        }
    }
}

#[test]
fn successful_exit_counts_as_serving_only_without_an_address() {
    use ringrift_wire::{Addresses, Evidence, Stage};
    let ip = [10, 0, 0, 100].into();
    for (stage, ips, expected) in [
        (Stage::Serving, &[][..], true),
        (Stage::Serving, &[ip], false),
        (Stage::Starting, &[], false),
    ] {
        let mut leader = Leader::with_holder();
        leader.report("b", program(Health::Unchecked), WAIT);
        leader.candidate = Some(Candidate {
            addresses: Addresses::new(ips).unwrap(),
            evidence: Some(Evidence { stage, ..Evidence::default() }),
            ..program(Health::Unchecked)
        });
        leader.hand_over();
        assert_eq!(leader.service().completed_at.is_some(), expected);
    }
}
