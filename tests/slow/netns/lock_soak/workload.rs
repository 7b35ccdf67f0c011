//! The clients of the soak. Every machine competes for every lock, and invokes `once` for every
//! occasion, which is one scheduled run of a job.

use core::time::Duration;
use ringrift_proto::rng::Rng;
use rustix::process::Pid;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::Path;

use super::history::{Client, Exit, History, now};
use super::machines::{MACHINES, Machines};
use support::process::Process;

struct LockSpec {
    name: &'static str,
    /// Each client picks one of these TTLs, in seconds. `None` is the default.
    ttls: &'static [Option<u32>],
    longest_hold: Duration,
}

const LOCKS: [LockSpec; 4] = [
    LockSpec { name: "busy", ttls: &[Some(2), Some(3)], longest_hold: Duration::from_secs(1) },
    LockSpec { name: "short", ttls: &[Some(2), Some(4)], longest_hold: Duration::from_secs(15) },
    LockSpec {
        name: "mixed",
        ttls: &[Some(2), Some(6), None],
        longest_hold: Duration::from_secs(8),
    },
    LockSpec { name: "long", ttls: &[None, Some(25)], longest_hold: Duration::from_secs(20) },
];

/// The jobs take turns. The last one runs with `--no-retry`.
const JOBS: [&str; 6] = ["backup", "export", "prune", "report", "rotate", "invoice"];
const JOB_TTLS: [Option<u32>; 4] = [Some(4), Some(4), Some(6), None];
const LONGEST_JOB: Duration = Duration::from_secs(6);

/// Seconds between occasions. With six jobs, two occasions of the same job are 15 s apart, well
/// outside [`ONCE_WINDOW`].
const OCCASION_INTERVAL: f64 = 2.5;
const ONCE_WINDOW: &str = "4s";

/// A job with this many occasions outstanding misses its turn, so that no waiter outlives the
/// recorded history.
const MAX_BACKLOG: usize = 3;

/// The default TTL with the shortest and with the longest lease and round trip of the soak.
const DEFAULT_TTL_SECS: u32 = 15;
const LONGEST_DEFAULT_TTL_SECS: u32 = 35;

/// One uncontended lock per machine, which is held while the leader's machine fails.
const STEADY_LOCKS: [&str; MACHINES] = ["steady0", "steady1", "steady2", "steady3", "steady4"];

/// The grace period of every other steady lock.
const LONG_GRACE: &str = "--grace=10m";

pub fn is_steady(client: &Client) -> bool {
    STEADY_LOCKS.contains(&client.name)
}

pub fn lock_names() -> impl Iterator<Item = &'static str> {
    LOCKS.iter().map(|lock| lock.name)
}

pub struct Workload {
    rng: Rng,
    /// The clients that have not exited, by ID.
    running: BTreeMap<usize, Process>,
    occasions: usize,
    next_occasion: f64,
}

impl Workload {
    pub fn new(rng: Rng, dir: &Path) -> Self {
        fs::write(dir.join("command.sh"), include_str!("command.sh")).expect("write the command");
        Self { rng, running: BTreeMap::new(), occasions: 0, next_occasion: now() }
    }

    /// Returns the ID and the process of each client that has not exited.
    pub fn running(&self) -> impl Iterator<Item = (usize, Pid)> {
        self.running.iter().map(|(&id, process)| (id, process.pid()))
    }

    /// Records what has happened, and starts the clients that are due.
    pub fn tick(&mut self, machines: &Machines, history: &mut History) {
        self.reap(machines.dir(), history);
        history.read_journal();
        let up_machines = || (0..MACHINES).filter(|&machine| machines.is_up[machine]);
        for (lock, machine) in
            LOCKS.iter().flat_map(|lock| up_machines().map(move |host| (lock, host)))
        {
            let mut clients = self.running.keys().map(|&id| &history.clients[id]);
            if !clients.any(|client| (client.name, client.machine) == (lock.name, machine)) {
                let client = Client { name: lock.name, machine, ..Client::default() };
                let hold = self.rng.duration_below(lock.longest_hold);
                self.spawn(machines, history, client, lock.ttls, hold);
            }
        }

        if now() < self.next_occasion {
            return;
        }
        self.next_occasion = now() + OCCASION_INTERVAL;
        self.occasions += 1;
        let (occasion, turn) = (Some(self.occasions), self.occasions % JOBS.len());
        let (name, no_retry) = (JOBS[turn], turn == JOBS.len() - 1);
        let clients = self.running.keys().map(|&id| &history.clients[id]);
        let mut backlog: Vec<_> =
            clients.filter(|client| client.name == name).map(|client| client.occasion).collect();
        backlog.dedup();
        if backlog.len() < MAX_BACKLOG {
            let mut order: Vec<usize> = up_machines().collect();
            self.rng.shuffle(&mut order);
            for machine in order {
                let client = Client { name, machine, occasion, no_retry, ..Client::default() };
                let hold = self.rng.duration_below(LONGEST_JOB);
                self.spawn(machines, history, client, &JOB_TTLS, hold);
            }
        }
    }

    /// Starts a client that holds the steady lock of `machine` with the default TTL, and returns its
    /// ID.
    pub fn hold_steady_lock(
        &mut self,
        machines: &Machines,
        history: &mut History,
        machine: usize,
        hold: Duration,
    ) -> usize {
        let client = Client { name: STEADY_LOCKS[machine], machine, ..Client::default() };
        self.spawn(machines, history, client, &[None], hold);
        history.clients.len() - 1
    }

    fn spawn(
        &mut self,
        machines: &Machines,
        history: &mut History,
        client: Client,
        ttls: &[Option<u32>],
        hold: Duration,
    ) {
        let id = history.clients.len();
        let ttl = pick(&mut self.rng, ttls);
        let mut command = machines.command(client.machine);
        let on_term = if client.occasion.is_some() {
            command
                .args(["once", "--within", ONCE_WINDOW])
                .args(client.no_retry.then_some("--no-retry"));
            pick(&mut self.rng, &["die", "checkpoint"])
        } else {
            let has_long_grace = is_steady(&client) && client.machine % 2 == 1;
            command.arg("lock").args(has_long_grace.then_some(LONG_GRACE));
            pick(&mut self.rng, &["die", "ignore"])
        };
        command.args(ttl.map(|ttl| format!("--ttl={ttl}s")));
        command.args(["--url", "http://127.0.0.1:8770", client.name, "--", "sh", "command.sh"]);
        let seconds = format!("{:.2}", hold.as_secs_f64());
        let status = pick(&mut self.rng, &["0", "0", "3"]);
        command.args([&id.to_string(), &client.machine.to_string(), &seconds, status, on_term]);
        let leftover = match ttl {
            _ if client.occasion.is_some() => pick(&mut self.rng, &["none", "work"]),
            // A daemon keeps the lock for the grace period, which must leave time for the handover.
            Some(..=4) => pick(&mut self.rng, &["none", "daemon"]),
            _ => "none",
        };
        command.arg(leftover);
        command.process_group(0);

        let Client { name, machine, occasion, .. } = client;
        history.note(format_args!(
            "invoke {id} {name} on {machine}: occasion {occasion:?}, TTL {ttl:?}, {seconds} s, {on_term} on SIGTERM, leaves {leftover}"
        ));
        let has_default_ttl = ttl.is_none();
        let ttl_secs = f64::from(ttl.unwrap_or(LONGEST_DEFAULT_TTL_SECS));
        // The documented outage that a holder survives: the TTL minus the grace period and one
        // renewal interval.
        let ttl = f64::from(ttl.unwrap_or(DEFAULT_TTL_SECS));
        let max_outage_secs = ttl - (ttl / 4.0).min(2.0) - (ttl / 20.0).min(1.0);
        history.clients.push(Client {
            invoked: now(),
            has_default_ttl,
            ttl_secs,
            max_outage_secs,
            ..client
        });
        self.running.insert(id, Process::start(command, machines.dir(), &format!("client-{id}")));
    }

    fn reap(&mut self, dir: &Path, history: &mut History) {
        self.running.retain(|&id, process| {
            let Some(status) = process.wait_timeout(Duration::ZERO) else { return true };
            let stderr = process.log();
            history.note(format_args!("exit {id}: {status} {stderr:?}"));
            history.clients[id].exit = Some(Exit { at: now(), code: status.code(), stderr });
            for extension in ["out", "log"] {
                fs::remove_file(dir.join(format!("client-{id}.{extension}"))).expect("remove log");
            }
            false
        });
    }
}

pub fn pick<T: Copy>(rng: &mut Rng, items: &[T]) -> T {
    items[rng.below(items.len() as u64) as usize]
}
