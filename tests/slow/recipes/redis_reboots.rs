//! The Redis recipe keeps every write that `WAIT` confirmed on a majority, however the machines
//! reboot.
//!
//! `REBOOTS` sets the number of faults in the long runs, and `REBOOT_SEED` repeats a schedule.

use core::time::Duration;
use ringrift_proto::rng::Rng;
use std::collections::BTreeSet;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use super::redis::{ALL, PORT};
use super::redis_machines::{Machines, Manager, SENTINEL_PORT, Shutdown};
use support::{NAMES, poll_until, wait_for};

/// How long the machines get to settle after a fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

struct Connection(BufReader<TcpStream>);

impl Connection {
    fn open(address: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&address, Duration::from_secs(1))?;
        stream.set_read_timeout(Some(Duration::from_secs(2)))?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Connects to the primary as a client on the calling thread's machine would.
    fn to_primary(manager: Manager) -> io::Result<Self> {
        if manager == Manager::Recipe {
            return Self::open((Ipv4Addr::LOCALHOST, PORT).into());
        }
        let mut sentinel = Self::open((Ipv4Addr::LOCALHOST, SENTINEL_PORT).into())?;
        let [_, _, ip] = sentinel.request("sentinel get-master-addr-by-name main")?;
        Self::open(SocketAddr::new(ip.parse().map_err(io::Error::other)?, 6379))
    }

    /// Sends a command and returns the first lines of the reply.
    fn request<const LINES: usize>(&mut self, command: &str) -> io::Result<[String; LINES]> {
        self.0.get_mut().write_all(format!("{command}\r\n").as_bytes())?;
        let mut lines = [const { String::new() }; LINES];
        for line in &mut lines {
            if self.0.read_line(line)? == 0 || line.starts_with('-') {
                return Err(io::Error::other(line.clone()));
            }
            line.truncate(line.trim_end().len());
        }
        Ok(lines)
    }
}

/// The state that the writing clients share.
#[derive(Default)]
struct Workload {
    next_sequence: AtomicU64,
    stop: AtomicBool,
    /// The writes that `WAIT` confirmed on two of the three machines, and when.
    confirmed: Mutex<Vec<(u64, Instant)>>,
}

impl Workload {
    fn write_until_error(&self, manager: Manager) -> io::Result<()> {
        let mut connection = Connection::to_primary(manager)?;
        while !self.stop.load(Ordering::Relaxed) {
            let sequence = self.next_sequence.fetch_add(1, Ordering::Relaxed);
            let [_length] = connection.request(&format!("rpush log {sequence}"))?;
            if connection.request("wait 1 1000")? == [":0"] {
                break;
            }
            self.confirmed.lock().expect("mutex poisoned").push((sequence, Instant::now()));
        }
        Ok(())
    }

    fn confirmed(&self) -> Vec<(u64, Instant)> {
        self.confirmed.lock().expect("mutex poisoned").clone()
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Reboot {
    Single,
    /// Each machine goes down shortly after the previous one has booted, even if its Redis has not
    /// caught up yet.
    Rolling,
    /// All machines go down at once, and return one by one.
    Total,
}

/// The result of one reboot.
#[derive(Debug)]
struct Outcome {
    reboot: Reboot,
    lost_writes: usize,
    /// The longest time without a confirmed write.
    longest_pause: Duration,
}

/// Three machines under a write load, which are rebooted repeatedly.
struct Trial {
    machines: Machines,
    workload: Arc<Workload>,
    clients: Vec<JoinHandle<()>>,
    lost_writes: BTreeSet<u64>,
    rng: Rng,
    /// The longest time for which a machine stays down.
    max_downtime: Duration,
}

impl Trial {
    fn start(manager: Manager, seed: u64, max_downtime: Duration) -> Self {
        println!("{manager:?}: REBOOT_SEED={seed}");
        let mut machines = Machines::new(manager);
        for node in ALL {
            machines.boot(node);
        }
        let workload = Arc::new(Workload::default());
        let start_client = |&node: &usize| {
            let (net, workload) = (Arc::clone(machines.cluster.net(node)), Arc::clone(&workload));
            thread::spawn(move || {
                net.enter();
                while !workload.stop.load(Ordering::Relaxed) {
                    let _retried = workload.write_until_error(manager);
                    thread::sleep(Duration::from_millis(50));
                }
            })
        };
        let clients = ALL.iter().chain(&ALL).map(start_client).collect();
        let (lost_writes, rng) = (BTreeSet::new(), Rng::new(seed));
        let mut trial = Self { machines, workload, clients, lost_writes, rng, max_downtime };
        assert_eq!(trial.recover(), 0);
        if manager == Manager::Sentinel {
            for node in ALL {
                wait_for("a Sentinel that knows the others", || {
                    let port = SENTINEL_PORT.to_string();
                    let info = trial.machines.redis_cli(node, &["-p", &port, "info", "sentinel"]);
                    info.contains("slaves=2,sentinels=3").then_some(())
                });
            }
        }
        trial
    }

    fn random_below(&mut self, limit: usize) -> usize {
        usize::try_from(self.rng.next_u64() % limit as u64).unwrap()
    }

    fn sleep_up_to(&mut self, limit: Duration) {
        thread::sleep(limit * u32::try_from(self.random_below(1_000)).unwrap() / 1_000);
    }

    fn run(&mut self, reboot: Reboot, shutdown: Shutdown) -> Outcome {
        let mut order = ALL;
        order.swap(2, self.random_below(3));
        order.swap(1, self.random_below(2));
        let started_at = Instant::now();
        if reboot == Reboot::Total {
            self.machines.shut_down(&ALL, shutdown);
        }
        for &node in &order[..if reboot == Reboot::Single { 1 } else { 3 }] {
            if reboot != Reboot::Total {
                self.sleep_up_to(self.max_downtime / 3);
                self.machines.shut_down(&[node], shutdown);
            }
            self.sleep_up_to(self.max_downtime);
            self.machines.boot(node);
        }
        let lost_writes = self.recover();
        let confirmations = self
            .workload
            .confirmed()
            .into_iter()
            .map(|(_, confirmed_at)| confirmed_at)
            .filter(|confirmed_at| *confirmed_at > started_at);
        let times: Vec<Instant> = [started_at].into_iter().chain(confirmations).collect();
        let longest_pause =
            times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default();
        println!(
            "{reboot:?} {shutdown:?} {order:?}: {lost_writes} lost, longest pause {longest_pause:.1?}"
        );
        Outcome { reboot, lost_writes, longest_pause }
    }

    /// Waits for a primary with two replicas that confirms writes. Returns the number of confirmed
    /// writes that it lacks, not counting those that were already lost.
    fn recover(&mut self) -> usize {
        let started_at = Instant::now();
        let settled = poll_until(RECOVERY_TIMEOUT, || {
            let confirmed = self.workload.confirmed();
            confirmed.last().filter(|(_, confirmed_at)| *confirmed_at > started_at)?;
            let primary = self.machines.primary(&ALL)?;
            let log = self.machines.redis_cli(primary, &["lrange", "log", "0", "-1"]);
            let log = log.lines().map(str::parse).collect::<Result<BTreeSet<u64>, _>>().ok()?;
            (self.machines.primary(&ALL) == Some(primary)).then_some((confirmed, log))
        });
        let (confirmed, log) = settled.unwrap_or_else(|| {
            let info = ALL.map(|node| self.machines.redis_cli(node, &["info", "replication"]));
            panic!("no primary with two replicas:\n{}", info.join("\n\n"))
        });
        let missing = confirmed.iter().filter(|(sequence, _)| !log.contains(sequence));
        missing.filter(|(sequence, _)| self.lost_writes.insert(*sequence)).count()
    }
}

impl Drop for Trial {
    fn drop(&mut self) {
        self.workload.stop.store(true, Ordering::Relaxed);
        for client in self.clients.drain(..) {
            let _already_reported = client.join();
        }
    }
}

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().unwrap())
}

/// Runs each kind of reboot in turn, prints a summary, and returns the number of lost writes.
fn long_run(manager: Manager) -> usize {
    const REBOOTS: [Reboot; 3] = [Reboot::Single, Reboot::Rolling, Reboot::Total];
    let seed = env_number("REBOOT_SEED").unwrap_or(1);
    let mut trial = Trial::start(manager, seed, Duration::from_secs(10));
    let faults = [Shutdown::Orderly, Shutdown::PowerCut]
        .map(|shutdown| REBOOTS.map(|kind| (kind, shutdown)));
    let faults = faults.into_iter().flatten().cycle().zip(0..env_number("REBOOTS").unwrap_or(60));
    let outcomes: Vec<Outcome> =
        faults.map(|((reboot, shutdown), _)| trial.run(reboot, shutdown)).collect();
    println!("{manager:?}: {} confirmed writes", trial.workload.confirmed().len());
    for reboot in REBOOTS {
        let mut runs: Vec<&Outcome> = outcomes.iter().filter(|run| run.reboot == reboot).collect();
        runs.sort_by_key(|run| run.longest_pause);
        let (Some(median), Some(worst)) = (runs.get(runs.len() / 2), runs.last()) else { continue };
        println!(
            "{manager:?} {reboot:?}: {} writes lost in {} of {} runs; longest pause: median {:.1?}, maximum {:.1?}",
            runs.iter().map(|run| run.lost_writes).sum::<usize>(),
            runs.iter().filter(|run| run.lost_writes > 0).count(),
            runs.len(),
            median.longest_pause,
            worst.longest_pause,
        );
    }
    trial.lost_writes.len()
}

#[test]
fn confirmed_writes_survive_a_cycle_of_reboots() {
    let seed = env_number("REBOOT_SEED").unwrap_or_else(|| std::process::id().into());
    let mut trial = Trial::start(Manager::Recipe, seed, Duration::from_secs(2));
    assert_eq!(trial.run(Reboot::Rolling, Shutdown::Orderly).lost_writes, 0);
    assert_eq!(trial.run(Reboot::Total, Shutdown::PowerCut).lost_writes, 0);
}

#[test]
#[ignore = "takes half an hour: cargo test --test slow redis_reboots -- --ignored"]
fn confirmed_writes_survive_many_reboots() {
    assert_eq!(long_run(Manager::Recipe), 0);
}

/// A measurement for comparison: it fails only if Sentinel does not recover.
#[test]
#[ignore = "takes half an hour: cargo test --test slow redis_reboots -- --ignored"]
fn sentinel_recovers_from_the_same_reboots() {
    long_run(Manager::Sentinel);
}

/// Boots two replicas after a power cut, while the last primary stays down.
///
/// Each entry of `copies` gives a replica the tick of the recipe's version stamp, and a value. A
/// replica without an entry is empty. The second replica is drained, so the first one is elected.
fn boot_without_primary(copies: &[(u64, &str)]) -> Machines {
    let mut machines = Machines::new(Manager::Recipe);
    for node in ALL {
        machines.cluster.start(node);
    }
    machines.cluster.wait_agreed(&ALL);
    wait_for("a drain", || {
        machines.cluster.request(1, "POST", "/election/drain").filter(|reply| reply.status == 200)
    });
    let version = machines.cluster.status(0).number("voter_config_version");
    let mut servers = ALL.map(|node| NAMES[node]);
    servers.sort_unstable();
    machines.shut_down(&ALL, Shutdown::PowerCut);
    for (node, (tick, value)) in copies.iter().enumerate() {
        let stamp = format!(
            "#!lua name=ringrift\nredis.register_function{{function_name='ringrift', \
             callback=function() return '5 {tick} {} {version} {}' end, flags={{'no-writes'}}}}",
            NAMES[2],
            servers.join(",")
        );
        // A long member makes the set a hash table, whose order differs between servers.
        let members = ["sadd", "set", "a", "b", "c", "d", "e", "f", &"g".repeat(100)];
        machines.restore(node, &[&["function", "load", &stamp], &members, &["set", "key", value]]);
    }
    machines.boot(0);
    machines.boot(1);
    machines
}

#[track_caller]
fn wait_value(machines: &Machines) -> String {
    machines.redis_cli(wait_for("a primary", || machines.primary(&[0, 1])), &["get", "key"])
}

#[test]
fn leader_with_an_older_copy_hands_over() {
    let machines = boot_without_primary(&[(7, "old"), (8, "new")]);
    machines.wait_read_only(&format!("{} has newer data", NAMES[1]));
    machines.cluster.request(1, "POST", "/election/resume");
    assert_eq!(wait_value(&machines), "new");
}

#[test]
fn identical_copies_resume_without_last_primary() {
    assert_eq!(wait_value(&boot_without_primary(&[(7, "same"), (7, "same")])), "same");
}

#[test]
fn copies_of_unknown_order_wait_for_the_last_primary_until_forced() {
    let machines = boot_without_primary(&[(7, "one"), (7, "other")]);
    machines.wait_read_only(&format!("waiting for the Redis of {}", NAMES[2]));
    machines.force_promotion(0);
    assert_eq!(wait_value(&machines), "one");
}

/// The report of a reachable copy can lapse at any time, and that copy may be the newest.
#[test]
fn forced_promotion_waits_for_a_reachable_copy_to_report() {
    const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
    let machines = boot_without_primary(&[(7, "one"), (7, "other")]);
    machines.wait_read_only(&format!("waiting for the Redis of {}, which", NAMES[2]));
    machines.freeze_redis(1);
    machines.wait_problem(&format!("waiting for the Redis of {} or {}", NAMES[2], NAMES[1]));
    let forced_at = Instant::now();
    let _force = machines.start_force(0);
    wait_for("a primary", || machines.primary(&[0]));
    let waited = forced_at.elapsed();
    assert!(waited >= REPORT_TIMEOUT, "promoted after {waited:?}");
}

#[test]
fn empty_copy_does_not_count_towards_a_majority() {
    let machines = boot_without_primary(&[(7, "old")]);
    machines.wait_read_only(&format!("waiting for the Redis of {}", NAMES[2]));
}
