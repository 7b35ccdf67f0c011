//! When a grant expires after an election. `tests/model/anchor` checks that this is never too soon.

use super::*;

const SHORT: Ttl = Ttl::Fixed { ms: 3_000 };

impl Leader {
    /// Elects another leader `delay` after the last heartbeat, and returns how much longer it
    /// protects the holder.
    fn time_left_after_election(&mut self, delay: Duration) -> Duration {
        let last_anchor = self.cx.anchor;
        self.cx.now = last_anchor + delay;
        self.reelect();
        self.manager.backdate(last_anchor, self.replica.table());
        self.cx.now.until(self.status().expires)
    }

    fn status(&self) -> LockStatus {
        self.manager.held(self.replica.table()).next().unwrap()
    }

    /// Renews the grant of `a`, and returns the length of the immediate response.
    fn renewed_for_ms(&mut self, token: u64) -> u32 {
        match self.call("a", 1, renew(token)) {
            LockResult::Granted { valid_ms, .. } => valid_ms,
            other => panic!("not granted: {other:?}"),
        }
    }

    fn bound_ms(&self) -> u32 {
        self.status().grant.bound_ms
    }
}

#[test]
fn only_a_short_ttl_runs_on_through_an_election() {
    for (ms, left_ms) in [(3_000, 2_140), (5_000, 4_140), (5_400, 5_501), (6_000, 6_000)] {
        let mut leader = Leader::new();
        leader.call("a", 1, acquire(Ttl::Fixed { ms }, 0));
        assert_eq!(leader.time_left_after_election(SECOND), Duration::from_millis(left_ms));
        assert_eq!(leader.status().ttl, from_millis(ms));
    }
}

#[test]
fn doubtful_grants_and_running_jobs_keep_their_full_bound() {
    let setups: [fn(&mut Leader); 4] = [
        |leader| {
            leader
                .replica
                .append(1, Change::Flags(TableFlags { settling: true, ..TableFlags::default() }));
        },
        |leader| {
            leader.replica.append(
                1,
                Change::Flags(TableFlags { quarantined: true, ..TableFlags::default() }),
            );
        },
        |leader| {
            let grant = leader.replica.table().grant(leader.lock).unwrap();
            let grant = ringrift_wire::Grant { is_unanchored: true, ..grant };
            leader.replica.append(1, Change::Grant { lock: leader.lock, grant });
        },
        |leader| {
            leader.call("a", 1, release(None));
            let job = Some(invocation_at(0));
            leader.call(
                "a",
                2,
                LockOp::Acquire { ttl: SHORT, rank: 0, waited_ms: 0, wait_ms: 0, job },
            );
        },
    ];
    for setup in setups {
        let mut leader = Leader::new();
        leader.call("a", 1, acquire(SHORT, 0));
        setup(&mut leader);
        let bound = from_millis(leader.bound_ms());
        assert_eq!(leader.time_left_after_election(SECOND * 30), bound);
    }
}

#[test]
fn stalled_quorum_shortens_only_short_grants() {
    for (ms, expected) in [(3_000, [Some(2_140), None]), (15_000, [Some(15_000); 2])] {
        let mut leader = Leader::new();
        let (token, _) = expect_granted(&leader.call("a", 1, acquire(Ttl::Fixed { ms }, 0)));
        leader.has_quorum = false;
        for expected in expected {
            leader.advance(SECOND);
            let valid_ms =
                leader.send("a", 1, renew(token)).pop().map(|(_, result)| match result {
                    LockResult::Granted { valid_ms, .. } => valid_ms,
                    other => panic!("{other:?}"),
                });
            assert_eq!(valid_ms, expected);
        }
    }
}

#[test]
fn silent_holder_with_a_waiter_is_not_given_its_ttl_again() {
    for silence in 0..15 {
        let mut leader = Leader::new();
        leader.call("a", 1, acquire(AUTO_TTL, 0));
        leader.call("b", 2, acquire(AUTO_TTL, 60_000));
        (0..silence * 10).for_each(|_| _ = leader.advance(SECOND / 10));
        let remainder = SECOND * (15 - silence);
        let left = leader.time_left_after_election(Duration::ZERO);
        assert!((remainder..remainder + SECOND * 4).contains(&left), "{left:?} after {silence} s");
        leader.call("b", 2, acquire(AUTO_TTL, 60_000));
        assert_eq!(leader.status().ttl, SECOND * 15);
    }
}

#[test]
fn returning_holder_waits_for_its_bound_to_be_raised() {
    let mut leader = Leader::new();
    let (token, _) = expect_granted(&leader.call("a", 1, acquire(AUTO_TTL, 0)));
    leader.advance(SECOND * 6);
    assert_eq!(leader.bound_ms(), 15_000, "nobody is waiting");
    leader.call("b", 2, acquire(AUTO_TTL, 60_000));
    leader.advance(SECOND / 2);
    leader.advance(SECOND / 2);
    assert_eq!((leader.bound_ms(), leader.status().ttl), (8_001, SECOND * 15));
    leader.auto_commit = false;
    assert_eq!(leader.send("a", 1, renew(token)), []);
    leader.auto_commit = true;
    assert_eq!(expect_granted(&leader.advance(Duration::ZERO)[0].1), (token, 15));
    assert_eq!(leader.bound_ms(), 15_000);
}

#[test]
fn silent_holder_keeps_its_lock_while_nothing_can_be_committed() {
    let mut leader = Leader::new();
    let (token, _) = expect_granted(&leader.call("a", 1, acquire(AUTO_TTL, 0)));
    leader.call("b", 2, acquire(AUTO_TTL, 60_000));
    leader.auto_commit = false;
    for _ in 0..3 {
        (0..80).for_each(|_| _ = leader.advance(SECOND / 10));
        assert_eq!(expect_granted(&leader.call("a", 1, renew(token))), (token, 15));
    }
}

#[test]
fn job_with_a_short_ttl_renews_while_the_quorum_is_stalled() {
    let mut leader = Leader::new();
    let job = Some(invocation_at(0));
    let start = LockOp::Acquire { ttl: SHORT, rank: 0, waited_ms: 0, wait_ms: 0, job };
    let (token, _) = expect_granted(&leader.call("a", 1, start));
    leader.has_quorum = false;
    for _ in 0..6 {
        leader.advance(SECOND);
        assert_eq!(expect_granted(&leader.call("a", 1, renew(token))), (token, 3));
    }
}

#[test]
fn grant_during_a_stall_does_not_expire_at_once() {
    let mut leader = Leader::new();
    leader.has_quorum = false;
    leader.advance(SECOND * 5);
    assert_eq!(leader.send("a", 1, acquire(SHORT, 0)), []);
    leader.advance(SECOND);
    assert_eq!(leader.holder().as_deref(), Some("a"));
}

#[test]
fn slow_link_to_the_quorum_does_not_shorten_a_grant() {
    let mut leader = Leader::new();
    (leader.cx.round_trip, leader.has_quorum) = (SECOND, false);
    leader.advance(SECOND + leader.cx.heartbeat_interval);
    let result = leader.call("a", 1, acquire(SHORT, 0));
    assert!(matches!(result, LockResult::Granted { valid_ms: 3_000, .. }), "{result:?}");
}

#[test]
fn bound_of_a_running_job_is_not_lowered() {
    let mut leader = Leader::new();
    leader.call("a", 1, start_job(invocation_at(0)));
    leader.call("b", 2, acquire(AUTO_TTL, 60_000));
    (0..100).for_each(|_| _ = leader.advance(SECOND / 10));
    assert_eq!(leader.time_left_after_election(SECOND), SECOND * 15);
}

#[test]
fn renewals_stay_within_the_committed_bound_while_it_is_raised() {
    let mut leader = Leader::new();
    let (token, _) = expect_granted(&leader.call("a", 1, acquire(SHORT, 0)));
    (leader.auto_commit, leader.has_quorum) = (false, false);
    leader.advance(SECOND);
    for (heartbeat_ms, bound_ms) in [(500, 3_500), (2_000, 5_000)] {
        leader.cx.heartbeat_interval = Duration::from_millis(heartbeat_ms);
        assert_eq!(leader.renewed_for_ms(token), 2_140);
        assert_eq!(leader.bound_ms(), bound_ms);
    }
    for valid_ms in [2_500, 3_000] {
        leader.cx.commit_index += 1;
        assert_eq!(leader.renewed_for_ms(token), valid_ms);
    }
}

#[test]
fn renewals_stay_within_a_lower_bound_that_is_not_committed_yet() {
    let mut leader = Leader::new();
    leader.cx.heartbeat_interval = SECOND * 2;
    let (token, _) = expect_granted(&leader.call("a", 1, acquire(SHORT, 0)));
    (leader.auto_commit, leader.cx.heartbeat_interval) = (false, SECOND / 10);
    for _ in 0..=10 {
        assert_eq!(leader.bound_ms(), 5_000, "a fluctuation is not worth a write");
        leader.advance(SECOND);
        leader.renewed_for_ms(token);
    }
    assert_eq!(leader.bound_ms(), 3_100);

    (leader.has_quorum, leader.cx.heartbeat_interval) = (false, SECOND * 2);
    leader.advance(SECOND);
    assert_eq!((leader.renewed_for_ms(token), leader.bound_ms()), (2_100, 5_000));
}

#[test]
fn silent_holders_bound_is_lowered_from_the_anchor() {
    let mut leader = Leader::new();
    leader.call("a", 1, acquire(AUTO_TTL, 0));
    leader.call("b", 2, acquire(AUTO_TTL, 60_000));
    let deadline = leader.status().expires;
    // Each acknowledgement takes a second.
    leader.has_quorum = false;
    while leader.bound_ms() > 5_500 {
        leader.cx.anchor = leader.cx.now;
        leader.advance(SECOND);
    }
    leader.time_left_after_election(SECOND);
    assert!(leader.status().expires >= deadline);
}
