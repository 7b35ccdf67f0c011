//! A soak test of `lock` and `once`: real processes on five machines under random faults.
//!
//! ```sh
//! SOAK_SECONDS=3600 SOAK_SEED=7 cargo test --test slow lock_soak -- --ignored --nocapture
//! ```
//!
//! The run consists of cycles. Each injects every kind of fault once, in random order and often two
//! at a time. It then runs without faults, to time the [progress] of the work, fails the leader's
//! machine once the cluster has settled, and [checks] the history. A cycle takes about four
//! minutes, and new ones start until `SOAK_SECONDS` have passed. The seed fixes the random choices,
//! but not the timing of the processes.
//!
//! `SOAK_PROGRAM` names another binary to test. A failed run leaves its journal and the nodes' logs
//! in `target/tmp`.

mod checks;
mod faults;
mod history;
mod machines;
mod progress;
mod workload;

use core::time::Duration;
use ringrift_proto::rng::Rng;
use std::path::Path;
use std::thread;
use std::time::Instant;

use self::checks::Coverage;
use self::history::{History, now};
use self::machines::Machines;
use self::progress::Progress;
use self::workload::Workload;
use super::soak::{seconds, seed};
use support::harness::needs;
use support::poll_until;
use support::usage::Usage;

/// The limit for anything that must happen on a healthy cluster. It allows for two expiries of the
/// longest TTL.
const TIMEOUT: Duration = Duration::from_secs(90);

/// How long each cycle runs without faults, at least. Abandoned grants expire within this time, and
/// restarted voters stop abstaining.
const CALM_DURATION: Duration = Duration::from_secs(35);

/// How long the workload runs before its processes are first measured.
const WARM_UP: Duration = Duration::from_secs(3);

struct Soak {
    rng: Rng,
    history: History,
    // Declared before `machines`, so that clients are dropped before their hosts.
    workload: Workload,
    machines: Machines,
}

impl Soak {
    fn new(seed: u64) -> Self {
        let machines = Machines::boot();
        let mut rng = Rng::new(seed);
        let history = History::new(machines.dir());
        let workload = Workload::new(Rng::new(rng.next_u64()), machines.dir());
        Self { rng, history, workload, machines }
    }

    /// Keeps the workload running until `poll` returns a value or `timeout` has passed.
    fn run_within<T>(
        &mut self,
        timeout: Duration,
        mut poll: impl FnMut(&mut Self) -> Option<T>,
    ) -> Option<T> {
        poll_until(timeout, || {
            self.workload.tick(&self.machines, &mut self.history);
            poll(self)
        })
    }

    fn run_for(&mut self, duration: Duration) {
        self.run_within(duration, |_| None::<()>);
    }

    #[track_caller]
    fn run_until<T>(&mut self, what: &str, poll: impl FnMut(&mut Self) -> Option<T>) -> T {
        let Some(value) = self.run_within(TIMEOUT, poll) else {
            self.check();
            let unfinished = self.history.unfinished();
            panic!("timed out waiting for {what}\n{}{unfinished}", self.machines.cluster.views());
        };
        value
    }

    /// Waits until all machines agree on a leader, and returns it.
    #[track_caller]
    fn leader(&mut self) -> usize {
        self.run_until("a leader", |soak| soak.machines.agreed_leader())
    }

    /// Runs without faults for [`CALM_DURATION`], and until every lock has had a new holder and
    /// every `once` that is running now has exited.
    fn await_progress(&mut self) {
        let since = now();
        self.history.note("waiting for progress");
        self.history.calm_periods.push(since..since);
        self.run_until("progress without faults", |soak| {
            soak.history.calm_periods.last_mut()?.end = now();
            let is_over = now() >= since + CALM_DURATION.as_secs_f64();
            (is_over && soak.history.has_progressed(since, workload::lock_names())).then_some(())
        });
    }

    #[track_caller]
    fn check(&self) {
        let violations = checks::violations(&self.history);
        assert!(violations.is_empty(), "{}", violations.join("\n"));
    }
}

impl Drop for Soak {
    fn drop(&mut self) {
        if !thread::panicking() {
            return;
        }
        let name = format!("lock-soak-{}", std::process::id());
        let target = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
        match self.machines.cluster.save_files(&target) {
            Ok(()) => eprintln!("the journal and the logs are in {}", target.display()),
            Err(error) => eprintln!("cannot save the logs in {}: {error}", target.display()),
        }
    }
}

#[test]
#[ignore = "takes minutes"]
fn locks_and_jobs_survive_random_faults() {
    needs(&["flock"]);
    let (duration, seed) = (seconds().unwrap_or_default(), seed());
    println!("soak of locks and jobs for at least {duration:?}, seed {seed}");
    let mut soak = Soak::new(seed);
    let watch = soak.machines.cluster.watch();
    soak.leader();
    soak.run_for(WARM_UP);
    let usage = Usage::largest(soak.machines.network.hosts());

    let started_at = Instant::now();
    for cycle in 1.. {
        soak.inject_every_fault();
        soak.await_progress();
        soak.fail_leader();
        soak.check();
        // By chance, a single cycle may interrupt no job.
        let is_covered = Coverage::of(&soak.history).missing().is_none();
        if started_at.elapsed() >= duration && (is_covered || cycle >= 3) {
            break;
        }
    }
    usage.check_after_soak(soak.machines.network.hosts());
    let leaderships = watch.check(/* no_early_release */ false).len();
    let (coverage, progress) = (Coverage::of(&soak.history), Progress::of(&soak.history));
    println!("{:.0?}, {leaderships} leaderships\n{coverage}{progress}", started_at.elapsed());
    assert_eq!(coverage.missing(), None, "the soak exercised too little");
}
