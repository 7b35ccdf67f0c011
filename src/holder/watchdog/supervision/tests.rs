use ringrift_client::session::Job;
use ringrift_proto::rng::Rng;
use serde_json::json;

use super::Action::{
    Abandon, Forward, Kill, KillSleeps, Release, ReportKill, ReportKilledWork, ReportLeftovers,
    ReportStuck, ReportSurvivors, ReportTimeout, ReportWait, ResetTerminated, SpareDaemons,
    Terminate,
};
use super::*;

const TTL: Duration = Duration::from_secs(15);
const GRACE: Duration = Duration::from_secs(2);

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn grant(at: Duration, yields: bool) -> Grant {
    let fields = json!({
        "token": 1, "term": 1, "deadline": at + TTL, "ttl": TTL, "grace": GRACE,
        "max_outage": TTL, "yields": yields,
    });
    serde_json::from_value(fields).unwrap()
}

fn renewal(at: u64, yields: bool) -> Event {
    Event::Renewal(Status::Renewed(grant(ms(at), yields)))
}

fn signal(signal: Signal, is_broadcast: bool) -> Event {
    Event::Signal { signal, is_broadcast, is_in_group: true }
}

/// Starts with a grant that leaves only the grace period at 12.9 s, and expires at 15 s.
fn start(is_job: bool) -> Supervision {
    start_with_linger(is_job, Duration::ZERO)
}

fn start_with_linger(is_job: bool, limit: Duration) -> Supervision {
    let job = Job { within: TTL, ..Job::default() };
    let config = Config {
        node: String::new(),
        admin_token: None,
        name: "db".to_owned(),
        ttl: None,
        grace: None,
        rank: 0,
        job: is_job.then_some(job),
        service: None,
    };
    Supervision::new(
        &config,
        grant(Duration::ZERO, false),
        Linger { limit, report_after: ms(5_000) },
    )
}

/// Asserts the actions that each event causes at its time in milliseconds, together with the tick
/// that follows it.
#[track_caller]
fn assert_run(mut supervision: Supervision, steps: &[(u64, Event, &[Action])]) {
    for (at, event, expected) in steps {
        let mut actions = supervision.handle(ms(*at), event.clone());
        if !matches!(event, Event::Tick | Event::Gone) {
            actions.extend(supervision.handle(ms(*at), Event::Tick));
        }
        assert_eq!(actions, *expected, "{event:?} at {at} ms");
    }
}

fn failed() -> Event {
    Event::Renewal(Status::Failed("no leader".to_owned()))
}

#[test]
fn unrenewed_lock_terminates_and_then_kills() {
    let lost = Ending::Lost { status: Some(137), reason: "no leader".to_owned() };
    let steps: &[(_, _, &[_])] = &[
        (12_899, failed(), &[]),
        (12_900, Event::Tick, &[Terminate]),
        (14_899, Event::Tick, &[]),
        (14_900, Event::Tick, &[Kill, ReportKill(ms(2_000))]),
        (14_901, Event::Exited(137), &[Terminate, Kill]),
        (14_901, Event::Gone, &[Release(lost)]),
    ];
    assert_run(start(false), steps);
}

#[test]
fn exit_counts_as_the_commands_own_only_after_the_grace_period() {
    let stopped = Ending::Stopped { status: 0, reason: "no leader".to_owned() };
    for (at, actions, ending) in
        [(14_899, Terminate, stopped), (14_900, ResetTerminated, Ending::Exited(0))]
    {
        let steps: &[(_, _, &[_])] = &[
            (12_900, failed(), &[Terminate]),
            (13_000, renewal(13_000, false), &[]),
            (at, Event::Exited(0), &[actions]),
            (at, Event::Gone, &[Release(ending)]),
        ];
        assert_run(start(true), steps);
    }
}

#[test]
fn move_has_its_own_grace_period_and_spares_a_job() {
    let steps: &[(_, _, &[_])] = &[
        (1_000, renewal(1_000, true), &[Terminate]),
        (9_000, renewal(9_000, false), &[]),
        (9_001, Event::Exited(143), &[Terminate]),
        (15_999, Event::Tick, &[]),
        (16_000, Event::Tick, &[Kill, ReportKill(ms(15_000))]),
        (16_001, Event::Gone, &[Release(Ending::Moved(143))]),
    ];
    assert_run(start(false), steps);
    assert_run(start(true), &[(1_000, renewal(1_000, true), &[])]);
}

#[test]
fn leftover_processes_get_two_grace_periods() {
    let steps: &[(_, _, &[_])] = &[
        (1_000, Event::Exited(3), &[]),
        (2_999, Event::Tick, &[]),
        (3_000, Event::Tick, &[ReportLeftovers, Terminate]),
        (4_999, Event::Tick, &[]),
        (5_000, Event::Tick, &[Kill, ReportKill(ms(2_000))]),
        (5_001, Event::Gone, &[Release(Ending::Exited(3))]),
    ];
    assert_run(start(false), steps);
}

const WORK: Event = Event::Leftovers { has_work: true, has_sleeps: false };
const NO_WORK: Event = Event::Leftovers { has_work: false, has_sleeps: false };

/// Returns the supervision of a command that has exited at 1 s, and may linger for a minute.
fn with_unfinished_work(is_job: bool, status: u8) -> Supervision {
    let mut supervision = start_with_linger(is_job, ms(60_000));
    for event in [Event::Exited(status), WORK, Event::Tick] {
        assert_eq!(supervision.handle(ms(1_000), event), []);
    }
    supervision
}

const SPARE_DAEMONS: &[Action] = &[KillSleeps, SpareDaemons, ReportLeftovers, Terminate];
const STOP_DAEMONS: &[Action] = &[ReportLeftovers, Terminate];

fn work_failed(status: u8) -> Event {
    Event::WorkFailed { status, is_shutting_down: false }
}

#[test]
fn after_the_work_a_job_spares_its_daemons_and_a_lock_stops_them() {
    for (is_job, status, actions) in
        [(true, 0, SPARE_DAEMONS), (true, 3, SPARE_DAEMONS), (false, 0, STOP_DAEMONS)]
    {
        let steps: &[(_, _, &[_])] = &[
            (5_999, WORK, &[]),
            (6_000, WORK, &[ReportWait]),
            (30_000, renewal(30_000, false), &[]),
            (31_000, NO_WORK, &[]),
            (32_999, NO_WORK, &[]),
            (33_000, NO_WORK, actions),
            (33_001, Event::Gone, &[Release(Ending::Exited(status))]),
        ];
        assert_run(with_unfinished_work(is_job, status), steps);
    }
}

#[test]
fn job_stops_its_daemons_without_a_wait_or_if_its_lock_is_expiring() {
    let steps: &[(_, _, &[_])] = &[(1_000, Event::Exited(0), &[]), (3_000, NO_WORK, STOP_DAEMONS)];
    assert_run(start(true), steps);

    let steps: &[(_, _, &[_])] =
        &[(12_000, Event::Exited(0), &[]), (12_900, NO_WORK, STOP_DAEMONS)];
    assert_run(start_with_linger(true, ms(60_000)), steps);
}

#[test]
fn sleeps_are_killed_after_the_grace_period_while_the_wait_goes_on() {
    let logger_and_sleep = || Event::Leftovers { has_work: true, has_sleeps: true };
    let steps: &[(_, _, &[_])] = &[
        (2_999, logger_and_sleep(), &[]),
        (3_000, logger_and_sleep(), &[KillSleeps]),
        (3_001, WORK, &[]),
        (3_002, NO_WORK, &[]),
        (3_002, Event::Gone, &[Release(Ending::Exited(0))]),
    ];
    assert_run(with_unfinished_work(true, 0), steps);
}

#[test]
fn only_sigkill_after_the_grace_period_fails_the_run() {
    let ignored: &[(_, _, &[_])] = &[
        (2_999, work_failed(KILLED), &[]),
        (3_000, work_failed(143), &[]),
        (3_000, work_failed(1), &[]),
        (3_000, NO_WORK, &[]),
        (5_000, NO_WORK, SPARE_DAEMONS),
        (5_000, Event::Gone, &[Release(Ending::Exited(0))]),
    ];
    let killed: &[(_, _, &[_])] = &[
        (3_000, work_failed(KILLED), &[ReportKilledWork]),
        (3_000, NO_WORK, &[]),
        (5_000, NO_WORK, STOP_DAEMONS),
        (5_001, Event::Gone, &[Release(Ending::Exited(KILLED))]),
    ];
    for steps in [ignored, killed] {
        assert_run(with_unfinished_work(true, 0), steps);
    }
}

#[test]
fn work_that_fails_during_a_shutdown_is_not_a_finished_run() {
    let steps: &[(_, _, &[_])] = &[
        (2_000, Event::WorkFailed { status: 1, is_shutting_down: true }, &[]),
        (4_000, Event::Tick, STOP_DAEMONS),
        (4_001, Event::Gone, &[Release(Ending::FailedAtShutdown(1))]),
    ];
    assert_run(with_unfinished_work(true, 0), steps);
}

#[test]
fn failed_service_and_cancelled_job_do_not_wait() {
    for (is_job, status) in [(false, 3), (true, 143), (true, 137)] {
        let steps: &[(_, _, &[_])] = &[(3_000, WORK, &[ReportLeftovers, Terminate])];
        assert_run(with_unfinished_work(is_job, status), steps);
    }
}

#[test]
fn run_fails_at_the_limit_of_the_wait() {
    for (status, reported) in [(0, TIMED_OUT), (3, 3)] {
        let steps: &[(_, _, &[_])] = &[
            (60_999, renewal(60_999, false), &[ReportWait]),
            (61_000, WORK, &[ReportTimeout, Terminate]),
            (75_999, renewal(75_999, false), &[]),
            (76_000, Event::Tick, &[Kill, ReportKill(ms(15_000))]),
            (76_001, Event::Gone, &[Release(Ending::Exited(reported))]),
        ];
        assert_run(with_unfinished_work(true, status), steps);
    }
}

#[test]
fn whatever_stops_unfinished_work_interrupts_the_run() {
    let reason = "no leader".to_owned();
    let expiry: &[(_, _, &[_])] = &[
        (12_900, failed(), &[Terminate]),
        (14_900, Event::Tick, &[Kill, ReportKill(ms(2_000))]),
        (14_901, Event::Gone, &[Release(Ending::Lost { status: Some(0), reason })]),
    ];
    let sigterm: &[(_, _, &[_])] = &[
        (2_000, signal(Signal::SIGTERM, false), &[Terminate]),
        (2_001, Event::Gone, &[Release(Ending::Signalled(143))]),
    ];
    let moved: &[(_, _, &[_])] = &[
        (2_000, renewal(2_000, true), &[Terminate]),
        (2_001, Event::Gone, &[Release(Ending::Moved(0))]),
    ];
    let reason = "this machine or process was suspended".to_owned();
    let frozen: &[(_, _, &[_])] = &[
        (20_000, NO_WORK, &[Terminate, Kill]),
        (20_000, Event::Gone, &[Release(Ending::Lost { status: Some(0), reason })]),
    ];
    for steps in [expiry, sigterm, moved, frozen] {
        assert_run(with_unfinished_work(false, 0), steps);
    }
}

#[test]
fn failure_during_a_shutdown_is_not_a_finished_run() {
    let steps: &[(_, _, &[_])] = &[
        (1_000, Event::Exited(1), &[]),
        (1_000, Event::ShuttingDown, &[]),
        (3_000, WORK, &[ReportLeftovers, Terminate]),
        (3_001, Event::Gone, &[Release(Ending::FailedAtShutdown(1))]),
    ];
    assert_run(start_with_linger(true, ms(60_000)), steps);
}

#[test]
fn signal_reaches_the_command_once() {
    let steps: &[(_, _, &[_])] = &[
        (1, signal(Signal::SIGHUP, true), &[]),
        (2, signal(Signal::SIGHUP, false), &[Forward(Signal::SIGHUP)]),
        (3, signal(Signal::SIGTERM, false), &[ResetTerminated, Terminate]),
        (4, Event::Exited(143), &[Terminate]),
        (4, Event::Interrupted, &[]),
        (5, Event::Gone, &[Release(Ending::Signalled(143))]),
    ];
    assert_run(start(false), steps);
}

#[test]
fn sigterm_gives_other_processes_the_time_of_a_move() {
    for is_job in [false, true] {
        let steps: &[(_, _, &[_])] = &[
            (1_000, signal(Signal::SIGTERM, false), &[ResetTerminated, Terminate]),
            (1_001, Event::Exited(143), &[Terminate]),
            // Neither a repeated signal nor a drain changes the deadline.
            (8_000, signal(Signal::SIGTERM, false), &[]),
            (9_000, renewal(9_000, true), &[]),
            (15_999, Event::Tick, &[]),
            (16_000, Event::Tick, &[Kill, ReportKill(ms(15_000))]),
        ];
        assert_run(start(is_job), steps);
    }
}

#[test]
fn sigterm_counts_even_if_the_exit_is_seen_first() {
    let steps: &[(_, _, &[_])] = &[
        (990, Event::Exited(143), &[]),
        (990, Event::UnitTerminated, &[]),
        (1_000, signal(Signal::SIGTERM, true), &[]),
        (13_999, renewal(13_999, false), &[]),
        (14_000, Event::Tick, &[Terminate]),
        (15_999, Event::Tick, &[]),
        (16_000, Event::Tick, &[Kill, ReportKill(ms(15_000))]),
    ];
    assert_run(start(false), steps);

    let steps: &[(_, _, &[_])] = &[
        (1_000, Event::Exited(0), &[]),
        (3_000, Event::Tick, &[ReportLeftovers, Terminate]),
        (4_000, signal(Signal::SIGTERM, false), &[]),
        (18_999, renewal(18_999, false), &[]),
        (19_000, Event::Tick, &[Kill, ReportKill(ms(16_000))]),
    ];
    assert_run(start(false), steps);
}

#[test]
fn sigterm_to_a_group_soon_reaches_the_processes_outside_it() {
    let steps: &[(_, _, &[_])] = &[
        (1_000, signal(Signal::SIGTERM, true), &[]),
        (1_500, Event::Exited(143), &[]),
        (3_500, Event::Tick, &[Terminate]),
        (15_999, renewal(15_999, false), &[]),
        (16_000, Event::Tick, &[Kill, ReportKill(ms(15_000))]),
    ];
    assert_run(start(false), steps);
}

#[test]
fn sigterm_to_the_unit_is_repeated_only_before_the_kill() {
    let steps: &[(_, _, &[_])] = &[
        (990, Event::UnitTerminated, &[]),
        (1_000, signal(Signal::SIGTERM, true), &[]),
        (1_500, Event::Exited(143), &[]),
        (13_999, renewal(13_999, false), &[]),
        (14_000, Event::Tick, &[Terminate]),
        (16_000, Event::Tick, &[Kill, ReportKill(ms(15_000))]),
    ];
    assert_run(start(false), steps);
}

#[test]
fn late_exit_after_sigterm_still_leaves_the_grace_period() {
    let steps: &[(_, _, &[_])] = &[
        (1_000, signal(Signal::SIGTERM, false), &[ResetTerminated, Terminate]),
        (20_000, renewal(20_000, false), &[]),
        (20_000, Event::Exited(0), &[Terminate]),
        (21_999, Event::Tick, &[]),
        (22_000, Event::Tick, &[Kill, ReportKill(ms(21_000))]),
    ];
    assert_run(start(false), steps);
}

#[test]
fn deadline_of_the_lock_cuts_a_stop_short() {
    let steps: &[(_, _, &[_])] = &[
        (1_000, signal(Signal::SIGTERM, false), &[ResetTerminated, Terminate]),
        (1_001, Event::Exited(143), &[Terminate]),
        (14_899, failed(), &[]),
        (14_900, Event::Tick, &[Kill, ReportKill(ms(13_900))]),
    ];
    assert_run(start(false), steps);
}

#[test]
fn other_signals_leave_only_the_grace_period() {
    let steps: &[(_, _, &[_])] = &[
        (1_000, signal(Signal::SIGINT, false), &[Forward(Signal::SIGINT)]),
        (1_000, Event::Exited(130), &[Terminate]),
        (2_999, Event::Tick, &[]),
        (3_000, Event::Tick, &[Kill, ReportKill(ms(2_000))]),
    ];
    assert_run(start(false), steps);
}

#[test]
fn immediate_kill_is_not_reported_as_a_timeout() {
    let revoked = Event::Renewal(Status::Revoked("broken".to_owned()));
    assert_run(start(false), &[(1_000, revoked, &[Terminate, Kill])]);
}

#[test]
fn lock_is_kept_for_a_survivor_until_it_is_lost() {
    let lost = Ending::Lost { status: None, reason: "no leader".to_owned() };
    let steps: &[(_, _, &[_])] = &[
        (1_000, Event::Orphaned { has_protected: true }, &[Terminate]),
        (3_000, Event::Tick, &[Kill, ReportKill(ms(2_000))]),
        (4_000, Event::Tick, &[Kill, ReportSurvivors]),
        (14_999, failed(), &[Kill]),
        (15_000, Event::Tick, &[Kill, Abandon(lost)]),
    ];
    assert_run(start(false), steps);
}

#[test]
fn survivor_is_reported_to_the_leader_a_minute_after_the_kill() {
    let steps: &[(_, _, &[_])] = &[
        (1_000, Event::Exited(0), &[]),
        (3_000, Event::Tick, &[ReportLeftovers, Terminate]),
        (5_000, Event::Tick, &[Kill, ReportKill(ms(2_000))]),
        (6_000, Event::Tick, &[Kill, ReportSurvivors]),
        (64_999, renewal(64_999, false), &[Kill]),
        (65_000, Event::Tick, &[Kill, ReportStuck]),
        (66_000, Event::Tick, &[Kill]),
        (67_000, Event::Gone, &[Release(Ending::Exited(0))]),
    ];
    assert_run(start(true), steps);
}

/// A command and a lock, as the property test knows them.
struct World {
    rng: Rng,
    now: Duration,
    deadline: Duration,
    /// The deadline at the time when `lock` was suspended.
    suspended_deadline: Option<Duration>,
    has_exited: bool,
    is_gone: bool,
}

impl World {
    fn next_event(&mut self) -> Event {
        let flag = self.rng.below(2) == 0;
        match self.rng.below(100) {
            0..20 if self.now < self.deadline => {
                // A reply may be late, and so move the deadline backwards.
                let sent_at = self.now.saturating_sub(self.rng.duration_below(TTL - GRACE));
                self.deadline = sent_at + TTL;
                Event::Renewal(Status::Renewed(grant(sent_at, self.rng.below(8) == 0)))
            }
            20..30 => failed(),
            30 => {
                self.deadline = self.now;
                Event::Renewal(Status::Revoked("broken".to_owned()))
            }
            31..37 => {
                self.suspended_deadline =
                    flag.then(|| self.suspended_deadline.unwrap_or(self.deadline));
                Event::Suspended(flag)
            }
            37..41 => signal(Signal::SIGTERM, flag),
            41..45 => signal(Signal::SIGUSR1, flag),
            45 => Event::Orphaned { has_protected: flag },
            46..50 if !self.has_exited => {
                self.has_exited = true;
                Event::Exited(0)
            }
            54 => Event::UnitTerminated,
            55..75 if self.has_exited => {
                Event::Leftovers { has_work: self.rng.below(8) > 0, has_sleeps: flag }
            }
            75 if self.has_exited => Event::WorkFailed { status: KILLED, is_shutting_down: flag },
            50..54 if self.has_exited => {
                self.is_gone = true;
                Event::Gone
            }
            _ => Event::Tick,
        }
    }
}

/// Runs one random history, in which time passes only as far as the supervision allows. Returns the
/// last action, and whether the command was killed.
fn run_random(seed: u64) -> (Action, bool) {
    let is_job = seed.is_multiple_of(2);
    let mut supervision = start_with_linger(is_job, ms(seed % 3 * 4_000));
    let mut world = World {
        rng: Rng::new(seed),
        now: Duration::ZERO,
        deadline: TTL,
        suspended_deadline: None,
        has_exited: false,
        is_gone: false,
    };
    let (mut is_terminated, mut is_killed) = (false, false);
    let mut is_kill_reported = false;
    for _ in 0..100_000 {
        let mut events = Vec::new();
        while !world.is_gone && !matches!(events.last(), Some(Event::Tick)) {
            events.push(world.next_event());
        }
        for action in events.into_iter().flat_map(|event| supervision.handle(world.now, event)) {
            match action {
                Terminate => is_terminated = true,
                Kill => is_killed = true,
                Release(_) => {
                    assert!(world.is_gone, "seed {seed}: released while the command runs");
                    return (action, is_killed);
                }
                Abandon(_) => {
                    assert!(is_killed && world.now >= world.deadline, "seed {seed}: gave up early");
                    return (action, is_killed);
                }
                ReportKill(_) => {
                    assert!(is_killed && !is_kill_reported, "seed {seed}: untimely report");
                    is_kill_reported = true;
                }
                SpareDaemons => {
                    let has_lock = world.now < world.deadline;
                    assert!(is_job && world.has_exited && has_lock && !is_killed, "seed {seed}");
                }
                KillSleeps | ReportKilledWork | Forward(_) | ResetTerminated | ReportSurvivors
                | ReportStuck | ReportWait | ReportTimeout | ReportLeftovers => {}
            }
        }
        assert!(!world.is_gone, "seed {seed}: not released");
        assert!(is_terminated || !is_killed, "seed {seed}: killed without SIGTERM");
        assert!(!(supervision.is_serving() && (is_killed || world.has_exited)), "seed {seed}");
        let due = supervision.next_deadline(world.now).expect("a deadline");
        let deadline = world.deadline.min(world.suspended_deadline.unwrap_or(Duration::MAX));
        assert!(is_killed || due < deadline, "seed {seed}: may run past the deadline");
        world.now = due.min(world.now + world.rng.duration_below(2 * GRACE));
    }
    panic!("seed {seed}: the supervision did not end");
}

#[test]
fn command_is_killed_by_the_deadline_and_outlived_by_the_lock() {
    let results: Vec<_> = (0..5_000).map(run_random).collect();
    let count = |is_match: fn(&&(Action, bool)) -> bool| results.iter().filter(is_match).count();
    assert!(count(|result| matches!(result, (Release(_), false))) > 100);
    assert!(count(|result| matches!(result, (Release(_), true))) > 100);
    assert!(count(|result| matches!(result, (Abandon(_), _))) > 10);
}
