//! Tests of when leader work starts and stops.

use super::*;
use crate::config;
use ringrift_proto::election::WorkCause;

const LEASE: Duration = Duration::from_secs(60);

fn at(ms: u64) -> Instant {
    Instant::from_nanos(ms * 1_000_000)
}

fn id(name: &str) -> NodeId {
    name.parse().unwrap()
}

struct Harness {
    work: Work,
    requests: mpsc::UnboundedReceiver<RunnerCommand>,
    end_by: watch::Receiver<Option<Instant>>,
    kill_at: watch::Receiver<Instant>,
    interrupted: mpsc::UnboundedSender<RunnerCommand>,
}

/// Creates work with all three hooks, a lease of 60 s and a grace period of 15 s.
fn harness() -> Harness {
    let text = "voters: [a]\nelection: {lease: 60}\nhooks: {on_gain: [g], on_lose: [l], on_leader_change: [c]}\n";
    let hooks = config::parse(text).unwrap().config.hooks;
    assert_eq!(hooks.grace, LEASE / 4);
    let (sender, requests) = mpsc::unbounded_channel();
    let (end_by_sender, end_by) = watch::channel(None);
    let (kill_at_sender, kill_at) = watch::channel(Instant::NEVER);
    let runner =
        RunnerHandle { requests: sender, stop_deadline: end_by_sender, kill_at: kill_at_sender };
    let config = WorkConfig { hooks, command: None, address: None };
    let (interrupted, handed_back) = mpsc::unbounded_channel();
    let work =
        Work::new(id("a"), "/store".into(), config, runner, watch::Sender::new(None), handed_back);
    Harness { work, requests, end_by, kill_at, interrupted }
}

impl Harness {
    /// Takes the requests sent to the runner so far, each as its kind and term.
    fn take_requests(&mut self) -> Vec<(&'static str, u64)> {
        let all = core::iter::from_fn(|| self.requests.try_recv().ok());
        all.map(|request| match request {
            RunnerCommand::Gain(gain) => ("gain", gain.term),
            RunnerCommand::Stop { term, .. } => ("end", term),
            RunnerCommand::LeaderChange { .. } => ("change", 0),
        })
        .collect()
    }

    fn stop_deadline(&self) -> Option<Instant> {
        *self.end_by.borrow()
    }

    fn expiring_lease(&self) -> Option<Instant> {
        *self.work.expiring_lease.borrow()
    }
}

/// A node that resigns waits until its work has stopped.
#[test]
fn stop_is_acknowledged_after_work_ends() {
    let mut harness = harness();
    assert_eq!(
        harness.work.stop(7, LossCause::Stopped, at(9)),
        Some(WorkAction::Report(Fact::WorkEnded { term: 7 })),
        "no work is running"
    );
    harness.work.on_gained(7, Some(at(60_000)));
    assert_eq!(harness.work.stop(7, LossCause::Stopped, at(900)), None);
    assert_eq!(harness.stop_deadline(), Some(at(900)), "running programs are interrupted");
    assert_eq!(harness.take_requests(), [("gain", 7), ("end", 7)]);
    assert!(harness.work.is_busy());
    assert_eq!(
        harness.work.on_report(Instant::ZERO, RunnerReport::Stopped { term: 7 }),
        Some(WorkAction::Report(Fact::WorkEnded { term: 7 }))
    );
    assert_eq!((harness.stop_deadline(), harness.work.is_busy()), (None, false));
}

#[test]
fn acknowledgement_uses_requested_term() {
    let mut harness = harness();
    harness.work.on_gained(7, Some(at(60_000)));
    assert_eq!(harness.work.stop(9, LossCause::Stopped, at(900)), None);
    assert_eq!(harness.take_requests(), [("gain", 7), ("end", 7)]);
    assert_eq!(
        harness.work.on_report(Instant::ZERO, RunnerReport::Stopped { term: 7 }),
        Some(WorkAction::Report(Fact::WorkEnded { term: 9 }))
    );
}

/// Work stops one grace period before the lease expires, and does not restart in the same term.
#[test]
fn expiring_lease_stops_work_and_resigns() {
    let mut harness = harness();
    harness.work.on_gained(7, Some(at(60_000)));
    let end = at(60_000);
    assert_eq!(harness.work.next_deadline(Some(end)), Some(end - LEASE / 4));
    assert!(!harness.work.tick(at(44_999), Some(end)));
    assert!(harness.work.tick(at(45_000), Some(end)));
    assert_eq!(harness.stop_deadline(), Some(end));
    assert_eq!(harness.expiring_lease(), Some(end));
    assert!(!harness.work.tick(at(45_001), Some(at(99_000))), "a renewal changes nothing");
    assert_eq!(harness.take_requests(), [("gain", 7), ("end", 7)]);
    let action = harness.work.on_report(Instant::ZERO, RunnerReport::Stopped { term: 7 });
    assert_eq!(action, Some(WorkAction::Report(Fact::GiveUp { cause: LossCause::LeaseExpiring })));
    assert!(harness.work.status().failure.is_some_and(|why| why.contains("not renewed")));
    // The work does not restart in this term.
    assert!(!harness.work.tick(at(45_002), Some(at(99_000))));
    assert_eq!(harness.take_requests(), []);
    assert_eq!(
        harness.work.stop(7, LossCause::LeaseExpiring, at(99_000)),
        Some(WorkAction::Report(Fact::WorkEnded { term: 7 }))
    );
}

/// Begins a stop at 40 s, with a deadline that lies beyond the lease.
fn planned_stop(cause: LossCause) -> Harness {
    let mut harness = harness();
    harness.work.on_gained(7, Some(at(60_000)));
    harness.work.stop(7, cause, at(140_000));
    harness.work.tick(at(40_000), Some(at(60_000)));
    harness
}

#[test]
fn planned_stop_becomes_urgent_one_grace_period_before_the_lease_ends() {
    use LossCause::{
        CommitsStalled, Drained, Preempted, SteppedDown, Stopped, Transferred, Triggered,
    };
    let requested = [Stopped, Triggered, SteppedDown, Transferred, Drained];
    for cause in requested.into_iter().chain([Preempted, LossCause::Unhealthy, CommitsStalled]) {
        // The last renewal comes before the stop, as it begins, or well into it.
        for end in [60_000, 100_000, 130_000].map(at) {
            let mut harness = planned_stop(cause);
            let urgent_at = end - LEASE / 4;
            harness.work.tick(urgent_at - Duration::from_millis(1), Some(end));
            assert_eq!(harness.expiring_lease(), None);
            assert_eq!(harness.work.next_deadline(Some(end)), Some(urgent_at));

            assert!(!harness.work.tick(urgent_at, Some(end)), "the cause is still {cause:?}");
            assert_eq!(harness.expiring_lease(), Some(end));
            assert_eq!(harness.work.next_deadline(Some(end)), None);
            assert_eq!(harness.take_requests(), [("gain", 7), ("end", 7)]);

            let action = harness.work.on_report(urgent_at, RunnerReport::Stopped { term: 7 });
            assert_eq!(action, Some(WorkAction::Report(Fact::WorkEnded { term: 7 })));
            assert_eq!(harness.expiring_lease(), None);
        }
    }
}

#[test]
fn late_renewal_restores_the_planned_deadline() {
    let mut harness = planned_stop(LossCause::SteppedDown);
    harness.work.tick(at(45_000), Some(at(60_000)));
    harness.work.tick(at(46_000), Some(at(106_000)));
    assert_eq!((harness.stop_deadline(), harness.expiring_lease()), (Some(at(140_000)), None));
}

#[test]
fn planned_stop_without_lose_hook_never_becomes_urgent() {
    let mut harness = planned_stop(LossCause::SteppedDown);
    harness.work.config.hooks.on_lose = None;
    assert_eq!(harness.work.next_deadline(Some(at(60_000))), None);
    harness.work.tick(at(58_000), Some(at(60_000)));
    assert_eq!((harness.stop_deadline(), harness.expiring_lease()), (Some(at(140_000)), None));
}

/// A node whose `on_gain` hook fails resigns.
#[test]
fn failed_start_resigns_and_stops_work() {
    let mut harness = harness();
    harness.work.on_gained(7, Some(at(60_000)));
    let failed = |term| RunnerReport::Failed { term, why: String::from("it did not work") };
    assert_eq!(harness.work.on_report(Instant::ZERO, failed(6)), None, "a stale term is ignored");
    let action = harness.work.on_report(Instant::ZERO, failed(7));
    assert_eq!(action, Some(WorkAction::Report(Fact::GiveUp { cause: LossCause::WorkFailed })));
    assert_eq!(harness.work.status().failure.as_deref(), Some("it did not work, in term 7"));
    assert_eq!(harness.work.stop(7, LossCause::WorkFailed, at(50)), None);
    assert_eq!(harness.take_requests(), [("gain", 7), ("end", 7)]);
}

/// The work of successive terms never overlaps.
#[test]
fn new_term_waits_for_previous_work() {
    let mut harness = harness();
    harness.work.on_gained(7, Some(at(60_000)));
    harness.work.on_lost(at(5), LossCause::LeaseExpired);
    assert_eq!(harness.stop_deadline(), Some(Instant::ZERO), "the work is killed immediately");
    harness.work.on_gained(8, Some(at(60_000)));
    assert_eq!(harness.take_requests(), [("gain", 7), ("end", 7)]);
    harness.work.on_report(Instant::ZERO, RunnerReport::Stopped { term: 7 });
    harness.work.tick(at(6), Some(at(60_000)));
    assert_eq!(harness.take_requests(), [("gain", 8)]);
    assert_eq!(harness.stop_deadline(), None);
    // A term that is lost while deferred never starts.
    harness.work.on_lost(at(6), LossCause::LeaseExpired);
    harness.work.on_gained(9, Some(at(60_000)));
    harness.work.on_lost(at(7), LossCause::LeaseExpired);
    harness.work.on_report(Instant::ZERO, RunnerReport::Stopped { term: 8 });
    assert_eq!(harness.take_requests(), [("end", 8)]);
}

/// The node must not start another run, or hand over, while the work of an earlier term is left.
#[test]
fn stop_of_a_deferred_term_waits_for_previous_work() {
    let mut harness = harness();
    harness.work.on_gained(7, Some(at(60_000)));
    harness.work.on_lost(at(5), LossCause::LeaseExpired);
    harness.work.on_gained(8, Some(at(60_000)));
    assert_eq!(harness.work.stop(9, LossCause::SteppedDown, at(900)), None);

    let action = harness.work.on_report(at(6), RunnerReport::Stopped { term: 7 });
    assert_eq!(action, Some(WorkAction::Report(Fact::WorkEnded { term: 9 })));
    harness.work.tick(at(7), Some(at(60_000)));
    assert_eq!(harness.take_requests(), [("gain", 7), ("end", 7)]);
}

#[test]
fn leader_change_hook_gets_previous_leader() {
    let mut harness = harness();
    for leader in [Some(id("b")), None, Some(id("c"))] {
        harness.work.on_leader_changed(leader, 5);
    }
    let leaders = core::iter::from_fn(|| harness.requests.try_recv().ok()).map(|request| {
        let RunnerCommand::LeaderChange { job, .. } = request else { panic!("{request:?}") };
        let value = |name: &str| job.environment.iter().find(|(key, _)| key == name).unwrap();
        ["RINGRIFT_LEADER", "RINGRIFT_PREVIOUS_LEADER"].map(|name| value(name).1.clone())
    });
    assert_eq!(leaders.collect::<Vec<_>>(), [["b", ""], ["", "b"], ["c", "b"]]);
}

#[test]
fn on_gain_is_told_of_the_predecessor_until_it_has_succeeded() {
    let mut harness = harness();
    harness.work.on_leader_changed(Some(id("b")), 6);
    harness.work.on_leader_changed(Some(id("a")), 7);
    harness.take_requests();

    for (term, previous, succeeds) in [(7, "b", false), (8, "b", true), (9, "", true)] {
        harness.work.on_gained(term, Some(at(60_000)));
        let Ok(RunnerCommand::Gain(gain)) = harness.requests.try_recv() else { panic!() };
        let variable = ("RINGRIFT_PREVIOUS_LEADER".to_owned(), previous.to_owned());
        assert!(gain.hook.unwrap().environment.contains(&variable), "in term {term}");

        if succeeds {
            harness.work.on_report(at(1), RunnerReport::Prepared { term });
        }
        harness.work.stop(term + 1, StopCause::InPlace(WorkCause::Restart), at(15_000));
        harness.work.on_report(at(2), RunnerReport::Stopped { term });
        harness.take_requests();
    }
}

#[test]
fn supervisor_receives_deadlines_and_lose_hook() {
    let mut harness = harness();
    assert!(harness.work.supervisor_messages(None).is_empty());
    harness.work.on_gained(7, Some(at(60_000)));
    let working = |act_at, end_at| {
        let (act_at, end_at) = (at(act_at), at(end_at));
        SupervisorMessage::Working(WorkDeadline { act_at, end_at, address: None })
    };
    let messages = harness.work.supervisor_messages(Some(at(60_000)));
    assert_eq!(messages[0], working(52_500, 60_000), "the supervisor gets half the grace period");
    assert!(
        matches!(&messages[1], SupervisorMessage::LoseHook(Some(job)) if job.command == ["l"]),
        "{messages:?}"
    );
    assert!(harness.work.supervisor_messages(Some(at(60_000))).is_empty(), "sent only once");
    assert_eq!(harness.work.supervisor_messages(Some(at(70_000))), [working(62_500, 70_000)]);
    harness.work.stop(7, LossCause::Stopped, at(20_000));
    // A node that hangs during a planned stop leaves the supervisor the same time for `on_lose`.
    assert_eq!(harness.work.supervisor_messages(Some(at(80_000))), [working(72_500, 80_000)]);
    harness.work.tick(at(65_000), Some(at(80_000)));
    assert_eq!(harness.work.supervisor_messages(Some(at(80_000))), [working(79_250, 80_000)]);
    // After a sudden loss, the supervisor gives the node time to kill the work.
    harness.work.on_lost(at(10), LossCause::LeaseExpired);
    assert_eq!(harness.work.supervisor_messages(None), [working(210, 10)]);
    harness.work.on_report(Instant::ZERO, RunnerReport::Stopped { term: 7 });
    assert_eq!(harness.work.supervisor_messages(None), [SupervisorMessage::Idle]);
}

#[test]
fn supervisor_receives_the_lose_hook_of_a_restarted_run() {
    let mut harness = harness();
    let lease_end = Some(at(60_000));
    harness.work.on_gained(7, lease_end);
    harness.work.supervisor_messages(lease_end);

    harness.work.stop(8, StopCause::InPlace(WorkCause::Restart), at(15_000));
    harness.work.on_report(at(1), RunnerReport::Stopped { term: 7 });
    harness.work.on_gained(8, lease_end);
    let expected = SupervisorMessage::LoseHook(harness.work.lose_job(8, "node_died"));
    assert_eq!(harness.work.supervisor_messages(lease_end), [expected]);
}

/// The reapers kill the work before the lease expires, in case the node cannot.
#[test]
fn kill_time_follows_lease() {
    let mut harness = harness();
    let killed_at = |harness: &Harness| *harness.kill_at.borrow();
    harness.work.tick(at(0), None);
    assert_eq!(killed_at(&harness), Instant::NEVER, "`on_leader_change` is not leader work");
    harness.work.on_gained(7, Some(at(60_000)));
    assert_eq!(killed_at(&harness), at(58_500));
    harness.work.tick(at(1), Some(at(70_000)));
    assert_eq!(killed_at(&harness), at(68_500));
    harness.work.stop(7, LossCause::Stopped, at(900));
    harness.work.tick(at(2), None);
    assert_eq!(killed_at(&harness), at(68_500), "resigning keeps the kill time");
    harness.work.on_report(Instant::ZERO, RunnerReport::Stopped { term: 7 });
    harness.work.tick(at(3), None);
    assert_eq!(killed_at(&harness), Instant::NEVER);
}

#[test]
fn interrupted_leader_change_runs_again_unless_leadership_ends() {
    let restart = StopCause::InPlace(WorkCause::Restart);
    for (cause, expected) in [
        (restart, &[("gain", 8), ("change", 0)][..]),
        (StopCause::InPlace(WorkCause::Stop), &[("change", 0)]),
        (StopCause::Loss(LossCause::LeaseExpiring), &[]),
    ] {
        let mut harness = harness();
        let lease_end = Some(at(0) + LEASE);
        harness.work.on_leader_changed(Some(id("a")), 7);
        let change = harness.requests.try_recv().unwrap();
        harness.work.on_gained(7, lease_end);
        harness.work.stop(8, cause, at(1_000));
        harness.interrupted.send(change).unwrap();
        harness.work.tick(at(1), lease_end);
        assert_eq!(harness.take_requests(), [("gain", 7), ("end", 7)]);

        harness.work.on_report(at(2), RunnerReport::Stopped { term: 7 });
        if cause == restart {
            harness.work.on_gained(8, lease_end);
        }
        harness.work.tick(at(2), lease_end);
        assert_eq!(harness.take_requests(), expected, "{cause:?}");
    }
}
