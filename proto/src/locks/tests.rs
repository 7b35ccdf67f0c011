//! Behaviour that the model in `tests/model` does not check: timing, queueing, limits and job
//! matching.

mod anchor;
mod coverage;
mod services;

use core::time::Duration;
use ringrift_wire::{
    Caller, Candidate, Change, Invocation, Limit, LockName, LockOp, LockRequest, LockResult,
    NodeId, Outcome, ReplicaHealth, Report, TableFlags, TableVersion, Ttl, UserName,
};

use super::*;
use crate::time::Instant;

const SECOND: Duration = Duration::from_secs(1);
const AUTO_TTL: Ttl = Ttl::Auto { grace_ms: 2_000 };

/// A leader whose changes are committed immediately, unless `auto_commit` is cleared.
struct Leader {
    cx: LeaderContext,
    replica: Replica,
    manager: LockManager,
    auto_commit: bool,
    /// Whether heartbeats are acknowledged.
    has_quorum: bool,
    next_id: u64,
    lock: LockName,
    caller: Option<Caller>,
    candidate: Option<Candidate>,
    stranded: Vec<(NodeId, Instant)>,
}

impl Leader {
    fn new() -> Self {
        let now = Instant::ZERO + SECOND * 100;
        let cx = LeaderContext {
            now,
            unix_ms: 0,
            term: 1,
            lease_end: now + SECOND,
            anchor: now,
            heartbeat_interval: Duration::from_millis(140),
            lease: SECOND,
            round_trip: Duration::ZERO,
            quorum_round_trip: Duration::ZERO,
            commit_index: 0,
            is_stalled: false,
        };
        let replica = Replica::new(StoredTable::default());
        let manager = LockManager::new(now, 1, 0, &replica);
        let lock = "x".parse().unwrap();
        Self {
            cx,
            replica,
            manager,
            auto_commit: true,
            has_quorum: true,
            next_id: 0,
            lock,
            caller: None,
            candidate: None,
            stranded: Vec::new(),
        }
    }

    fn reelect(&mut self) {
        self.cx.term += 1;
        self.manager = LockManager::new(self.cx.now, self.cx.term, 0, &self.replica);
    }

    /// Advances the clock, and returns the responses by node.
    fn advance(&mut self, duration: Duration) -> Vec<(String, LockResult)> {
        self.cx.now = self.cx.now + duration;
        self.cx.lease_end = self.cx.now + self.cx.lease;
        if self.has_quorum {
            self.cx.anchor = self.cx.now;
        }
        self.manager.tick(self.cx, &mut self.replica);
        if self.auto_commit {
            self.cx.commit_index = self.replica.version().index;
            self.manager.tick(self.cx, &mut self.replica);
        }
        core::iter::from_fn(|| self.manager.poll_response())
            .map(|response| (response.to.node.to_string(), response.result))
            .collect()
    }

    fn send(&mut self, node: &str, attempt: u64, op: LockOp) -> Vec<(String, LockResult)> {
        self.next_id += 1;
        let from = Requester {
            caller: self.caller,
            candidate: self.candidate,
            stranded_since: self
                .stranded
                .iter()
                .find(|(other, _)| *other == id(node))
                .map(|&(_, since)| since),
            retransmits: self.candidate.is_some(),
            ..Requester::local(id(node))
        };
        let request = LockRequest {
            term: self.cx.term,
            id: self.next_id,
            age_ms: 0,
            lock: self.lock,
            attempt,
            op,
        };
        self.manager.handle(self.cx, &mut self.replica, from, &request);
        self.advance(Duration::ZERO)
    }

    /// Sends a request that gets exactly one response.
    fn call(&mut self, node: &str, attempt: u64, op: LockOp) -> LockResult {
        let [(_, result)] = self.send(node, attempt, op).try_into().unwrap();
        result
    }

    fn holder(&self) -> Option<String> {
        self.replica.table().grant(self.lock).map(|grant| grant.node.to_string())
    }

    /// Invokes a job and, if it runs, ends it with `outcome`. Returns `None` if it ran, and
    /// otherwise the response that skipped it.
    fn invoke(
        &mut self,
        node: &str,
        job: Invocation,
        waited: Duration,
        outcome: Outcome,
    ) -> Option<LockResult> {
        let attempt = self.next_id;
        let op = LockOp::Acquire {
            ttl: AUTO_TTL,
            rank: 0,
            waited_ms: millis_u64(waited),
            wait_ms: 0,
            job: Some(job),
        };
        match self.call(node, attempt, op) {
            LockResult::Granted { .. } => {
                self.call(node, attempt, release(Some(outcome)));
                None
            }
            other => Some(other),
        }
    }

    /// Sends the following requests as this user, and returns that user's invocation at `seconds`.
    fn log_in(&mut self, user: &str, uid: u32, seconds: u64) -> Invocation {
        let user = user.parse().unwrap();
        self.caller = Some(Caller { user, uid: Some(uid) });
        Invocation { user, ..invocation_at(seconds) }
    }

    /// Returns the outcomes of the current job, as `user: outcome`.
    fn history(&self) -> Vec<String> {
        let runs = self.replica.table().jobs().runs(self.lock);
        runs.map(|run| format!("{}: {}", run.invocation.user, run.outcome.as_str())).collect()
    }

    /// Invokes the job, and returns whether it ran rather than being skipped.
    fn try_run(&mut self, node: &str, job: Invocation) -> bool {
        self.invoke(node, job, Duration::ZERO, Outcome::Finished).is_none()
    }
}

fn id(name: &str) -> NodeId {
    name.parse().unwrap()
}

const fn acquire(ttl: Ttl, wait_ms: u32) -> LockOp {
    LockOp::Acquire { ttl, rank: 0, waited_ms: 0, wait_ms, job: None }
}

const fn start_job(job: Invocation) -> LockOp {
    LockOp::Acquire { ttl: AUTO_TTL, rank: 0, waited_ms: 0, wait_ms: 0, job: Some(job) }
}

const fn renew(token: u64) -> LockOp {
    LockOp::Renew { token, ttl: None, worked_ms: 0, yields: false, report: None }
}

fn release(outcome: Option<Outcome>) -> LockOp {
    LockOp::Release {
        report: outcome.map(|outcome| Report { outcome, exit_status: Some(0), duration_ms: 5 }),
    }
}

const fn invocation_at(seconds: u64) -> Invocation {
    Invocation {
        user: UserName::ROOT,
        due_ms: seconds * 1_000,
        within_ms: 30_000,
        force: false,
        retry: true,
    }
}

/// Returns the token and the TTL in seconds of a grant. Panics on any other result.
#[track_caller]
fn expect_granted(result: &LockResult) -> (u64, u32) {
    let &LockResult::Granted { token, ttl_ms, .. } = result else {
        panic!("not granted: {result:?}")
    };
    (token, ttl_ms / 1_000)
}

#[test]
fn grant_waits_for_commit_but_renewal_does_not_write() {
    let mut leader = Leader::new();
    leader.auto_commit = false;
    assert_eq!(leader.send("a", 1, acquire(AUTO_TTL, 0)), []);
    leader.auto_commit = true;
    let (token, ttl) = expect_granted(&leader.advance(SECOND)[0].1);
    assert_eq!(ttl, 15);
    let version = leader.replica.version();
    leader.auto_commit = false;
    leader.advance(SECOND);
    assert_eq!(expect_granted(&leader.call("a", 1, renew(token))), (token, 15));
    assert_eq!(leader.replica.version(), version);
}

#[test]
fn new_leader_waits_a_full_ttl_for_recorded_holders_only() {
    let mut leader = Leader::new();
    leader.call("a", 1, acquire(Ttl::Fixed { ms: 40_000 }, 0));
    leader.advance(SECOND * 39);
    leader.reelect();
    assert_eq!(leader.call("b", 2, acquire(AUTO_TTL, 60_000)), LockResult::Queued);
    leader.lock = "other".parse().unwrap();
    expect_granted(&leader.call("c", 3, acquire(Ttl::Fixed { ms: 60_000 }, 0)));
    assert_eq!(leader.advance(SECOND * 40 - Duration::from_millis(1)), []);
    let (node, result) = leader.advance(Duration::from_millis(1)).remove(0);
    assert_eq!(node, "b");
    // The validity is counted from the request, which was sent 40 s ago.
    assert!(
        matches!(result, LockResult::Granted { valid_ms: 55_000, ttl_ms: 15_000, .. }),
        "{result:?}"
    );
}

#[test]
fn default_ttl_follows_the_lease_and_is_recorded_first() {
    let mut leader = Leader::new();
    let (token, _) = expect_granted(&leader.call("a", 1, acquire(AUTO_TTL, 0)));
    leader.cx.lease = SECOND * 30;
    leader.auto_commit = false;
    assert_eq!(leader.send("a", 1, renew(token)), []);
    leader.auto_commit = true;
    assert_eq!(expect_granted(&leader.advance(Duration::ZERO)[0].1), (token, 42));

    leader.cx.lease = SECOND;
    let bound = |leader: &Leader| leader.replica.table().grant(leader.lock).unwrap().bound_ms;
    for elapsed in 1..=30 {
        leader.advance(SECOND);
        assert_eq!(expect_granted(&leader.call("a", 1, renew(token))), (token, 15));
        assert_eq!(bound(&leader), if elapsed < 27 { 42_000 } else { 15_000 }, "after {elapsed} s");
    }
}

#[test]
fn queue_order_is_move_then_rank_then_age() {
    let mut leader = Leader::new();
    leader.call("a", 1, acquire(AUTO_TTL, 0));
    for (node, rank, waited_ms) in [("b", 1, 9_000), ("c", 0, 0), ("d", 0, 5_000), ("e", 2, 0)] {
        leader.call(
            node,
            1,
            LockOp::Acquire { ttl: AUTO_TTL, rank, waited_ms, wait_ms: 60_000, job: None },
        );
    }
    assert_eq!(leader.call("a", 0, LockOp::Handover { to: id("e") }), LockResult::Moving);
    let mut order = String::new();
    while let Some(holder) = leader.holder() {
        order += &holder;
        leader.send(&holder, 1, release(None));
    }
    assert_eq!(order, "aedcb");
}

#[test]
fn unreachable_waiter_is_skipped() {
    let mut leader = Leader::new();
    leader.call("a", 1, acquire(AUTO_TTL, 0));
    leader.call("b", 2, acquire(AUTO_TTL, 60_000));
    leader.manager.set_reachable(id("b"), false);
    leader.send("a", 1, release(None));
    assert_eq!(leader.holder(), None);
    leader.manager.set_reachable(id("b"), true);
    leader.advance(Duration::ZERO);
    assert_eq!(leader.holder().as_deref(), Some("b"));
}

#[test]
fn long_ttl_requires_confirmed_grant() {
    let hour = Ttl::Fixed { ms: 3_600_000 };
    let mut leader = Leader::new();
    leader.call("a", 1, acquire(hour, 0));
    leader.call("lost", 2, acquire(hour, 60_000));
    leader.advance(SECOND);
    leader.call("c", 3, acquire(hour, 60_000));
    leader.send("a", 1, release(None));
    let (node, result) = leader.advance(UNCONFIRMED_TTL).remove(0);
    assert!(
        node == "c" && matches!(result, LockResult::Granted { valid_ms: 30_000, .. }),
        "{result:?}"
    );
    leader.call("c", 3, acquire(hour, 0));
    leader.advance(SECOND * 3_599);
    assert_eq!(leader.holder().as_deref(), Some("c"));
}

#[test]
fn unconfirmed_grant_stays_short_across_an_election() {
    let hour = Ttl::Fixed { ms: 3_600_000 };
    let mut leader = Leader::new();
    leader.call("a", 1, acquire(hour, 0));
    leader.call("lost", 2, acquire(hour, 60_000));
    leader.send("a", 1, release(None));
    leader.reelect();
    leader.advance(UNCONFIRMED_TTL);
    assert_eq!(leader.holder(), None);
}

#[test]
fn holder_yields_only_to_a_reachable_waiter() {
    let mut leader = Leader::new();
    let (token, _) = expect_granted(&leader.call("a", 1, acquire(AUTO_TTL, 0)));
    let yields = |leader: &mut Leader, is_drained| {
        let op = LockOp::Renew { token, ttl: None, worked_ms: 0, yields: is_drained, report: None };
        matches!(leader.call("a", 1, op), LockResult::Granted { yields: true, .. })
    };
    leader.call("b", 2, acquire(AUTO_TTL, 60_000));
    assert_eq!(leader.call("a", 0, LockOp::Handover { to: id("b") }), LockResult::Moving);
    assert!(yields(&mut leader, false));
    leader.manager.set_reachable(id("b"), false);
    assert!(!yields(&mut leader, true));
    assert!(matches!(
        leader.call("a", 0, LockOp::Handover { to: id("b") }),
        LockResult::Held { .. }
    ));
    assert_eq!(leader.manager.held(leader.replica.table()).next().unwrap().waiting, []);
    leader.manager.set_reachable(id("b"), true);
    assert!(!yields(&mut leader, false));
    assert!(!yields(&mut leader, true), "the trial change is not committed yet");
    assert!(yields(&mut leader, true));
}

#[test]
fn break_expires_only_a_stale_grant_with_that_token() {
    let mut leader = Leader::new();
    let job = Some(invocation_at(1_000));
    let ttl = Ttl::Fixed { ms: 3_600_000 };
    let op = LockOp::Acquire { ttl, rank: 0, waited_ms: 0, wait_ms: 0, job };
    let (token, _) = expect_granted(&leader.call("a", 1, op));
    leader.advance(STALE_AFTER);
    leader.reelect();
    leader.advance(SECOND * 10);
    leader.call("a", 1, renew(token));
    leader.advance(STALE_AFTER - SECOND);
    let refusal = LockResult::RecentlyRenewed { by: id("a"), ago_ms: 14_000 };
    assert_eq!(leader.call("b", 0, LockOp::Break { token }), refusal);
    leader.advance(SECOND);
    let other_token = LockOp::Break { token: token + 1 };
    assert!(matches!(leader.call("b", 0, other_token), LockResult::Held { .. }));
    assert_eq!(leader.call("b", 0, LockOp::Break { token }), LockResult::Broken);
    assert_eq!((leader.holder(), leader.history()), (None, vec!["root: lost".to_owned()]));
}

#[test]
fn default_ttl_keeps_its_margin_at_any_grace_period() {
    for grace in [2, 85, 600, 3_000].map(|seconds| SECOND * seconds) {
        let mut leader = Leader::new();
        leader.manager = LockManager::new(leader.cx.now, 1, 10_000, &leader.replica);
        let result = leader.call("a", 1, acquire(Ttl::Auto { grace_ms: millis(grace) }, 0));
        let LockResult::Granted { valid_ms, ttl_ms, .. } = result else { panic!("{result:?}") };
        let margin_ms = valid_ms - millis(grace);
        assert!((12_700..13_700).contains(&margin_ms), "{margin_ms} ms with {grace:?}");
        assert!(grace > DEFAULT_GRACE || ttl_ms == 15_000);
    }
}

#[test]
fn watcher_keeps_waiting_while_the_holder_is_unknown() {
    let mut leader = Leader::new();
    let flags = TableFlags { settling: true, ..Default::default() };
    leader.replica.append(1, Change::Flags(flags));
    leader.reelect();
    assert_eq!(
        leader.call("w", 0, LockOp::Watch { token: 7, wait_ms: 60_000 }),
        LockResult::Queued
    );
    assert_eq!(leader.advance(SETTLING), [("w".to_owned(), LockResult::Free)]);
}

#[test]
fn delayed_acquire_does_not_outlive_its_release() {
    let mut leader = Leader::new();
    leader.next_id = 10;
    leader.call("a", 1, release(None));
    leader.next_id = 5;
    leader.call("a", 1, acquire(AUTO_TTL, 0));
    assert_eq!(leader.holder(), None);
}

#[test]
fn acquire_after_renewal_is_not_a_retry() {
    let mut leader = Leader::new();
    let (token, _) = expect_granted(&leader.call("a", 42, acquire(AUTO_TTL, 0)));
    assert_eq!(
        expect_granted(&leader.call("a", 42, acquire(AUTO_TTL, 0))).0,
        token,
        "a retry gets the same token"
    );
    leader.call("a", 42, renew(token));
    assert!(matches!(leader.call("a", 42, acquire(AUTO_TTL, 0)), LockResult::Held { .. }));
}

#[test]
fn watcher_sees_the_new_holder_rather_than_the_gap() {
    let mut leader = Leader::new();
    let (token, _) = expect_granted(&leader.call("a", 1, acquire(AUTO_TTL, 0)));
    assert_eq!(leader.call("w", 0, LockOp::Watch { token, wait_ms: 60_000 }), LockResult::Queued);
    leader.call("b", 2, acquire(AUTO_TTL, 60_000));
    let responses = leader.send("a", 1, release(None));
    let (_, watch_result) = responses.iter().find(|(node, _)| node == "w").unwrap();
    assert!(
        matches!(watch_result, LockResult::Held { by, .. } if *by == id("b")),
        "{watch_result:?}"
    );
}

#[test]
fn limits_are_refused_immediately() {
    let mut leader = Leader::new();
    for index in 0..MAX_LOCKS {
        leader.lock = format!("lock{index}").parse().unwrap();
        expect_granted(&leader.call("a", 1, acquire(AUTO_TTL, 60_000)));
    }
    for attempt in 0..MAX_WAITERS as u64 {
        assert_eq!(leader.call("b", attempt, acquire(AUTO_TTL, 60_000)), LockResult::Queued);
    }
    assert_eq!(leader.call("c", 1, acquire(AUTO_TTL, 60_000)), LockResult::TooMany(Limit::Waiters));
    leader.lock = "more".parse().unwrap();
    assert_eq!(leader.call("c", 1, acquire(AUTO_TTL, 60_000)), LockResult::TooMany(Limit::Locks));
}

#[test]
fn new_name_replaces_only_its_users_finished_one_off_job() {
    let mut leader = Leader::new();
    let invoke = |leader: &mut Leader, name: &str, user: &str, seconds, outcome| {
        leader.lock = name.parse().unwrap();
        let job = Invocation { force: true, ..leader.log_in(user, 1_000, seconds) };
        leader.invoke("a", job, Duration::ZERO, outcome)
    };
    invoke(&mut leader, "other-user", "bob", 0, Outcome::Finished);
    invoke(&mut leader, "unfinished", "ann", 0, Outcome::Interrupted);
    invoke(&mut leader, "recurring", "ann", 0, Outcome::Finished);
    invoke(&mut leader, "recurring", "ann", 100, Outcome::Finished);
    for index in 2..MAX_JOBS_PER_USER {
        assert_eq!(
            invoke(&mut leader, &format!("job{index}"), "ann", 1_000, Outcome::Finished),
            None
        );
    }
    let refusal = Some(LockResult::TooMany(Limit::Jobs));
    assert_eq!(invoke(&mut leader, "more", "ann", 1_030, Outcome::Finished), refusal);
    assert_eq!(invoke(&mut leader, "more", "ann", 1_031, Outcome::Finished), None);
    let runs = |name: &str| leader.replica.table().jobs().runs(name.parse().unwrap()).count();
    assert_eq!(
        ["other-user", "unfinished", "recurring", "job2", "job3"].map(runs),
        [1, 1, 2, 0, 1]
    );

    for index in MAX_JOBS_PER_USER + 1..MAX_UNPRIVILEGED_JOBS {
        assert_eq!(
            invoke(&mut leader, &format!("job{index}"), "bob", 1_000, Outcome::Finished),
            None
        );
    }
    assert_eq!(invoke(&mut leader, "new", "cat", 9_000, Outcome::Finished), refusal);
    assert_eq!(invoke(&mut leader, "new", "root", 9_000, Outcome::Finished), None);
    assert_eq!(invoke(&mut leader, "recurring", "ann", 9_000, Outcome::Finished), None);
}

#[test]
fn forget_removes_a_history_unless_it_is_running() {
    let mut leader = Leader::new();
    let ann = leader.log_in("ann", 1_000, 1_000);
    assert!(leader.try_run("a", ann));
    let bob = leader.log_in("bob", 1_001, 1_000);
    leader.call("a", 77, start_job(bob));
    assert!(matches!(
        leader.call("b", 0, LockOp::ForgetJob { user: None }),
        LockResult::Held { .. }
    ));
    assert_eq!(leader.history(), ["ann: finished", "bob: running"]);
    assert_eq!(leader.call("b", 0, LockOp::ForgetJob { user: Some(ann.user) }), LockResult::Free);
    assert_eq!(leader.history(), ["bob: running"]);
}

#[test]
fn report_without_a_run_records_nothing() {
    let mut leader = Leader::new();
    leader.log_in("nobody", 65_534, 0);
    let (token, _) = expect_granted(&leader.call("a", 1, acquire(AUTO_TTL, 0)));
    let report = Some(Report { outcome: Outcome::Finished, exit_status: Some(0), duration_ms: 5 });
    let done = |token| LockOp::Renew { token, ttl: None, worked_ms: 0, yields: false, report };
    leader.call("a", 1, done(token));
    leader.call("a", 1, release(Some(Outcome::Finished)));
    leader.reelect();
    leader.call("a", 2, done(token));
    assert_eq!(leader.history(), [""; 0]);

    // The run's record may have been lost, but not if its token is of a later term.
    leader.replica.append(2, Change::Flags(TableFlags { settling: true, ..Default::default() }));
    leader.call("a", 3, done(1 << 52));
    leader.call("a", 3, renew(1 << 52));
    assert_eq!((leader.history().len(), leader.holder()), (0, None));
    leader.call("a", 4, done(token));
    assert_eq!(leader.history(), ["nobody: finished"]);
}

#[test]
fn only_a_runs_user_can_report_its_outcome() {
    for (reporter, outcome) in [("bob", "interrupted"), ("ann", "finished"), ("root", "finished")] {
        let mut leader = Leader::new();
        let job = leader.log_in("ann", 1_000, 1_000);
        leader.call("a", 7, start_job(job));
        leader.log_in(reporter, 1_001, 0);
        leader.call("a", 7, release(Some(Outcome::Finished)));
        assert_eq!(leader.history(), [format!("ann: {outcome}")]);
    }
}

#[test]
fn failed_login_lookup_shares_the_history() {
    for users in [["ann", "uid-1000"], ["uid-1000", "ann"]] {
        let mut leader = Leader::new();
        for (seconds, first, second) in [(1_000, users[0], users[1]), (2_000, users[1], users[0])] {
            leader.advance(SECOND * 1_000);
            let job = leader.log_in(first, 1_000, seconds);
            assert!(leader.try_run("a", job));
            let job = leader.log_in(second, 1_000, seconds);
            assert!(!leader.try_run("b", job), "{second} after {first}");
        }
        assert_eq!(leader.history(), ["ann: finished"; 2]);
        let other = leader.log_in("uid-1001", 1_001, 2_000);
        assert!(leader.try_run("c", other));
    }
}

#[test]
fn report_tells_a_new_leader_the_login() {
    let mut leader = Leader::new();
    let job = leader.log_in("ann", 1_000, 1_000);
    leader.call("a", 7, start_job(job));
    leader.reelect();
    leader.call("a", 7, release(Some(Outcome::Finished)));
    let job = leader.log_in("uid-1000", 1_000, 1_000);
    assert!(!leader.try_run("b", job));
}

#[test]
fn invocations_match_by_their_own_clocks_across_leaders() {
    let mut leader = Leader::new();
    assert!(leader.try_run("a", invocation_at(1_000)));
    leader.advance(SECOND * 3_600);
    leader.reelect();
    assert!(!leader.try_run("b", invocation_at(970)) && !leader.try_run("c", invocation_at(1_030)));
    assert!(leader.try_run("b", invocation_at(1_031)));
}

#[test]
fn simultaneous_invocations_match_despite_skew() {
    let mut leader = Leader::new();
    assert!(leader.try_run("ahead", invocation_at(40_000_000)));
    assert!(!leader.try_run("b", invocation_at(1_000)));
    leader.advance(SECOND * 60);
    assert!(
        leader.try_run("b", invocation_at(1_060)),
        "a clock that is ahead must not suppress later runs"
    );
}

#[test]
fn late_run_does_not_cover_the_next_invocation() {
    let mut leader = Leader::new();
    assert_eq!(leader.invoke("a", invocation_at(1_000), SECOND * 55, Outcome::Finished), None);
    leader.advance(SECOND * 5);
    assert!(leader.try_run("a", invocation_at(1_060)));
}

#[test]
fn unfinished_run_is_repeated_unless_either_side_forbids_it() {
    let no_retry = Invocation { retry: false, ..invocation_at(1_000) };
    for outcome in [Outcome::Interrupted, Outcome::NotStarted] {
        for (first, second, repeats) in [
            (invocation_at(1_000), invocation_at(1_000), true),
            (no_retry, invocation_at(1_000), false),
            (invocation_at(1_000), no_retry, false),
        ] {
            let mut leader = Leader::new();
            leader.invoke("a", first, Duration::ZERO, outcome);
            assert_eq!(leader.try_run("b", second), repeats, "{outcome:?} {first:?} {second:?}");
            assert!(leader.try_run("c", Invocation { force: true, ..no_retry }));
        }
    }
}

#[test]
fn late_report_completes_a_lost_run_without_touching_the_lock() {
    let mut leader = Leader::new();
    leader.call(
        "a",
        1,
        LockOp::Acquire {
            ttl: AUTO_TTL,
            rank: 0,
            waited_ms: 0,
            wait_ms: 0,
            job: Some(invocation_at(1_000)),
        },
    );
    leader.advance(SECOND * 15);
    let outcome =
        |leader: &Leader| leader.replica.table().jobs().runs(leader.lock).next().unwrap().outcome;
    assert_eq!(outcome(&leader), Outcome::Lost);
    leader.call("b", 2, acquire(AUTO_TTL, 0));
    leader.call("a", 1, release(Some(Outcome::Finished)));
    assert_eq!((outcome(&leader), leader.holder().as_deref()), (Outcome::Finished, Some("b")));
}

#[test]
fn only_roots_runs_count_for_other_users() {
    let nobody = Invocation { user: "nobody".parse().unwrap(), ..invocation_at(1_000) };
    let mut leader = Leader::new();
    assert!(leader.try_run("a", nobody) && !leader.try_run("b", nobody));
    assert!(leader.try_run("a", invocation_at(1_000)));
    assert!(!leader.try_run("a", Invocation { user: "postgres".parse().unwrap(), ..nobody }));
}

#[test]
fn second_invocation_on_a_node_is_flagged_as_repeated() {
    let mut leader = Leader::new();
    assert!(leader.try_run("a", invocation_at(1_000)));
    let repeated = ["b", "a", "b", "c"].map(|node| {
        matches!(
            leader.invoke(node, invocation_at(1_010), Duration::ZERO, Outcome::Finished),
            Some(LockResult::Done { repeated: true, .. })
        )
    });
    assert_eq!(repeated, [false, true, true, false]);
}

#[test]
fn invocation_older_than_history_is_skipped() {
    let mut leader = Leader::new();
    assert!(leader.try_run("a", invocation_at(1_000)));
    for minute in 1..=MAX_RUNS as u64 {
        leader.advance(SECOND * 60);
        leader.invoke(
            "a",
            invocation_at(1_000 + 60 * minute),
            Duration::ZERO,
            Outcome::Interrupted,
        );
    }
    let (_, job) = leader.replica.table().jobs().iter().next().unwrap();
    assert_eq!((job.runs.len(), job.last_success_ms), (MAX_RUNS, Some(1_000_005)));
    assert_eq!(
        leader.invoke("b", invocation_at(1_000), SECOND * 600, Outcome::Finished),
        Some(LockResult::TooOld)
    );
    assert!(
        leader.try_run("b", invocation_at(500)),
        "a fresh invocation must run even if its clock is slow"
    );
}

#[test]
fn lagging_or_diverged_replica_converges_by_windows() {
    let mut leader = Leader::new();
    assert!(leader.try_run("a", invocation_at(1)));
    let mut diverged = leader.replica.clone();
    diverged.append(1, Change::Release { lock: leader.lock });
    let mut replicas = [Replica::new(StoredTable::default()), leader.replica.clone(), diverged];
    leader.reelect();
    // The replicas first lag by less than the log holds, and then by more, which needs a snapshot.
    for jobs in [0..20, 20..600] {
        for index in jobs {
            leader.lock = format!("job{index}").parse().unwrap();
            assert!(leader.try_run("a", invocation_at(1)));
        }
        for replica in &mut replicas {
            for round in 0.. {
                assert!(round < 1_000, "no progress at {:?}", replica.position());
                if replica.version() == leader.replica.version() {
                    break;
                }
                let window = leader.replica.window(2, replica.position(), None);
                // Some datagrams are lost, and the table changes meanwhile.
                for (index, transfer) in window.iter().enumerate() {
                    if (round + index) % 7 != 3 {
                        replica.receive(transfer, 0);
                    }
                }
                if round == 1 {
                    assert!(leader.try_run("a", Invocation { force: true, ..invocation_at(1) }));
                }
            }
            assert_eq!(replica.table(), leader.replica.table());
        }
    }
}

#[test]
fn failed_write_is_retried_in_full() {
    let now = Instant::ZERO + SECOND;
    let mut replica = Replica::new(StoredTable::default());
    assert_eq!(replica.poll_write(now), None);
    let change = Change::Release { lock: LockName::ANY };
    replica.append(1, change);
    assert_eq!(replica.poll_write(now).unwrap().changes, Some(vec![change]));
    replica.set_health(ReplicaHealth::Stale);
    assert_eq!(replica.poll_write(now), None, "one write at a time");
    replica.on_write_completed(now, false);
    assert_eq!((replica.durable(), replica.poll_write(now)), (TableVersion::default(), None));
    let retry = replica.poll_write(now + SECOND).unwrap();
    assert_eq!((retry.changes, retry.state.health), (None, ReplicaHealth::Stale));
    replica.on_write_completed(now + SECOND, true);
    assert_eq!(replica.durable(), replica.version());
}
