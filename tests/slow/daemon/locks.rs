//! A lock has at most one holder while random processes are killed or frozen.

use core::time::Duration;
use ringrift_proto::rng::Rng;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::path::Path;
use std::process::{Child, Stdio};
use std::thread;
use std::time::Instant;

use super::ALL_FIVE;
use support::daemon::locks::{Fixture, JOB_PROLOGUE, SHORT_LEASE};
use support::{NAMES, wait_for};

/// A short job that records a violation if another holder wrote a token in the meantime.
const WRITER_JOB: &str =
    "sleep 0.2; [ $(tail -n1 tokens) = $RINGRIFT_TOKEN ] || echo $RINGRIFT_TOKEN overtaken >>wrong";

/// Injects random faults.
struct Faults {
    rng: Rng,
    started_at: Instant,
    /// The frozen processes, each with the time to resume it.
    frozen: Vec<(Instant, Pid)>,
    /// Operator commands, which can take long while there is no leader.
    commands: Vec<Child>,
    /// The faults injected so far, with their times.
    history: Vec<(Duration, String)>,
}

impl Faults {
    fn new(seed: u64) -> Self {
        let (rng, started_at) = (Rng::new(seed), Instant::now());
        Self { rng, started_at, frozen: Vec::new(), commands: Vec::new(), history: Vec::new() }
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> Option<T> {
        let index = self.rng.below(choices.len().max(1) as u64);
        choices.get(usize::try_from(index).expect("the index should fit in usize")).copied()
    }

    fn freeze(&mut self, pid: Pid) {
        // The process may have exited by now.
        let _may_be_gone = kill_process(pid, Signal::STOP);
        let length = Duration::from_millis(self.rng.below(8_000));
        self.frozen.push((Instant::now() + length, pid));
    }

    /// Resumes the processes that are due, and reaps finished commands.
    fn thaw(&mut self, now: Instant) {
        self.frozen.retain(|(until, pid)| {
            let is_over = now >= *until;
            let _may_be_gone = is_over.then(|| kill_process(*pid, Signal::CONT));
            !is_over
        });
        self.commands.retain_mut(|child| matches!(child.try_wait(), Ok(None)));
    }

    /// Injects one fault.
    fn inject(&mut self, fixture: &mut Fixture, locks: &[&str]) {
        let node = self.pick(&ALL_FIVE).expect("there should be such a node");
        let client = self.pick(&fixture.processes(1, "lock"));
        let reaper = self.pick(&fixture.processes(0, "leader-work"));
        let description = match (self.rng.below(12), client, reaper) {
            (0..3, Some(pid), _) => {
                let _may_be_gone = kill_process(pid, Signal::KILL);
                format!("killed a client, {pid:?}")
            }
            (3..6, Some(pid), _) => {
                self.freeze(pid);
                format!("froze a client, {pid:?}")
            }
            // A frozen client would not notice that its reaper has died.
            (6, _, Some(pid)) if self.frozen.is_empty() => {
                let _may_be_gone = kill_process(pid, Signal::KILL);
                format!("killed a reaper, {pid:?}")
            }
            (7, ..) => {
                fixture.cluster.kill(node);
                fixture.cluster.start(node);
                format!("restarted {}", NAMES[node])
            }
            (8, ..) => {
                let pid = fixture.cluster.process(node).pid();
                self.freeze(pid);
                format!("froze {}", NAMES[node])
            }
            (9, ..) => {
                let (lock, to) = (
                    self.pick(locks).expect("expected a lock"),
                    self.pick(&ALL_FIVE).expect("there should be such a node"),
                );
                self.spawn_operator_command(fixture, node, &["locks", "move", lock, NAMES[to]])
            }
            _ => self.spawn_operator_command(fixture, node, &["step-down"]),
        };
        self.history.push((self.started_at.elapsed(), description));
    }

    fn spawn_operator_command(&mut self, fixture: &Fixture, node: usize, args: &[&str]) -> String {
        let mut command = fixture.cluster.cli(node, args);
        command.stdout(Stdio::null()).stderr(Stdio::null());
        self.commands.push(command.spawn().expect("spawn the command"));
        format!("{} on {}", args.join(" "), NAMES[node])
    }
}

/// `SOAK_SECONDS` (default 8) sets the duration, and `SOAK_SEED` (default 1) selects the faults.
#[test]
fn one_holder_under_random_faults() {
    let mut fixture = Fixture::started(5, SHORT_LEASE);
    let setting = |name| {
        std::env::var(name).ok().map(|text| text.parse().expect("parse the setting as an integer"))
    };
    let (seconds, seed) = (setting("SOAK_SECONDS"), setting("SOAK_SEED").unwrap_or(1));
    let locks = ["x", "y", "z"];
    let mut loops = Vec::new();
    for lock in locks {
        let dir = fixture.lock_dir(lock);
        for node in ALL_FIVE {
            // Restart in a loop, as a service manager would.
            let mut command = fixture.cluster.net(node).command("sh");
            let loop_script = "while :; do \"$0\" lock --ttl 3 $LOCK --url $AT -- sh -c \"$JOB\" 2>/dev/null; sleep 0.1; done";
            command.args(["-c", loop_script, env!("CARGO_BIN_EXE_ringrift-p2p")]).current_dir(&dir);
            command.env("LOCK", lock).env("AT", fixture.cluster.http(node).to_string());
            command.env("JOB", format!("{JOB_PROLOGUE}{WRITER_JOB}")).env("NAME", NAMES[node]);
            loops.push(command.stdin(Stdio::null()).spawn().expect("spawn the command"));
        }
    }
    let read =
        |dir: &Path, lock, file| fs::read_to_string(dir.join(lock).join(file)).unwrap_or_default();
    let check = |faults: &Faults, dir: &Path| {
        for lock in locks {
            let violations = read(dir, lock, "wrong");
            let recent_faults = &faults.history[faults.history.len().saturating_sub(20)..];
            assert_eq!(violations, "", "{lock}, with SOAK_SEED={seed}, after {recent_faults:#?}");
        }
    };
    let mut faults = Faults::new(seed);
    let end = faults.started_at + Duration::from_secs(seconds.unwrap_or(8));
    while Instant::now() < end {
        thread::sleep(Duration::from_millis(100 + faults.rng.below(900)));
        faults.thaw(Instant::now());
        faults.inject(&mut fixture, &locks);
        check(&faults, &fixture.dir);
    }
    faults.thaw(end + Duration::from_secs(3_600));
    // Every lock still makes progress.
    let count = |lock| read(&fixture.dir, lock, "ran").lines().count();
    for lock in locks {
        let before = count(lock);
        wait_for("another holder", || (count(lock) > before + 1).then_some(()));
    }
    for mut restart_loop in loops {
        restart_loop.kill().and_then(|()| restart_loop.wait()).expect("kill the loop");
    }
    check(&faults, &fixture.dir);
    if seconds.is_some() {
        println!("{} faults, holders of {locks:?}: {:?}", faults.history.len(), locks.map(count));
    }
}
