//! A soak test: hours of random faults on a real cluster, without resource leaks.
//!
//! Five voters on separate hosts are killed, frozen, terminated and partitioned at random. The
//! watch checks throughout that there is at most one leader. After each fault is healed, all nodes
//! must agree on a leader within a bounded time. Two voters are never restarted, and their resident
//! memory and open files must not grow.
//!
//! `SOAK_SECONDS=3600 SOAK_SEED=7 cargo test --release --test slow netns::soak -- --ignored
//! --nocapture`

use core::fmt;
use core::time::Duration;
use ringrift_proto::rng::Rng;
use rustix::process::Signal;
use std::fs;
use std::thread;
use std::time::Instant;

use super::{SLACK, TIMING, poll_until, wait_for};
use support::cluster::Cluster;
use support::network::{Links, Network};
use support::usage::Usage;

const VOTERS: usize = 5;
/// The voters that are never restarted.
const LONG_LIVED: [usize; 2] = [3, 4];
/// The number of rounds between two resource samples.
const SAMPLE_ROUNDS: usize = 5;
const MAX_FAULT_DURATION: Duration = Duration::from_secs(4);
/// The allowed memory growth from the second tenth of the soak to its end. The allocator retains
/// what a burst needed.
const MAX_GROWTH_KB: u64 = 2_048;

/// The resource usage of a process.
#[derive(Clone, Copy, Debug)]
struct Sample {
    node: usize,
    at: Duration,
    resident_kb: u64,
    files: usize,
}

#[derive(Clone, Debug)]
enum Fault {
    Kill(usize),
    Terminate(usize),
    Freeze(usize),
    Unplug(usize),
    /// Partitions the voters, given the group of each.
    Partition(Vec<usize>),
    DropInbound(usize),
    DropOutbound(usize),
    Lossy(u8),
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// Returns the duration that `SOAK_SECONDS` requests, if it is set.
pub(super) fn seconds() -> Option<Duration> {
    let text = std::env::var("SOAK_SECONDS").ok()?;
    Some(Duration::from_secs(text.parse().expect("SOAK_SECONDS is an integer")))
}

pub(super) fn seed() -> u64 {
    let text = std::env::var("SOAK_SEED").unwrap_or_else(|_| String::from("1"));
    text.parse().expect("SOAK_SEED is an integer")
}

fn random_fault(rng: &mut Rng, leader: usize) -> Fault {
    let below = |rng: &mut Rng, bound: usize| rng.below(bound as u64) as usize;
    // Pick the leader at least half of the time.
    let any_node = |rng: &mut Rng| if rng.below(2) == 0 { leader } else { below(rng, VOTERS) };
    let restartable = |rng: &mut Rng| {
        let node = any_node(rng);
        if LONG_LIVED.contains(&node) { below(rng, LONG_LIVED[0]) } else { node }
    };
    match rng.below(8) {
        0 => Fault::Kill(restartable(rng)),
        1 => Fault::Terminate(restartable(rng)),
        2 => Fault::Freeze(any_node(rng)),
        3 => Fault::Unplug(any_node(rng)),
        4 => Fault::Partition((0..VOTERS).map(|_| below(rng, 3)).collect()),
        5 => Fault::DropInbound(any_node(rng)),
        6 => Fault::DropOutbound(any_node(rng)),
        _ => Fault::Lossy(u8::try_from(10 + rng.below(60)).expect("a percentage should fit in u8")),
    }
}

fn inject(cluster: &mut Cluster, network: &Network, fault: &Fault) {
    let links = Links::full_mesh(VOTERS);
    match fault {
        Fault::Kill(node) => cluster.kill(*node),
        Fault::Terminate(node) => {
            cluster.signal(*node, Signal::TERM);
            let code = cluster.wait_exit(*node);
            assert_eq!(code, Some(0), "node {node} did not exit cleanly");
        }
        Fault::Freeze(node) => cluster.signal(*node, Signal::STOP),
        Fault::Unplug(node) => network.link(*node, "down"),
        Fault::Partition(group) => network.set(&links.except(|a, b| group[a] != group[b])),
        Fault::DropInbound(node) => network.set(&links.except(|receiver, _| receiver == *node)),
        Fault::DropOutbound(node) => network.set(&links.except(|_, sender| sender == *node)),
        Fault::Lossy(percent) => network.set(&links.lossy(*percent)),
    }
}

fn heal(cluster: &mut Cluster, network: &Network, fault: &Fault) {
    match fault {
        Fault::Kill(node) | Fault::Terminate(node) => cluster.start(*node),
        Fault::Freeze(node) => cluster.signal(*node, Signal::CONT),
        Fault::Unplug(node) => network.link(*node, "up"),
        _ => network.heal(),
    }
}

fn sample(cluster: &Cluster, node: usize, at: Duration) -> Option<Sample> {
    let pid = *cluster.net(node).pids().first()?;
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let resident_kb = line.split_whitespace().next()?.parse().ok()?;
    let files = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.count();
    Some(Sample { node, at, resident_kb, files })
}

/// Asserts that each long-lived voter's usage late in the soak is close to that early on: the peak of
/// its memory, and the minimum of its open files. A leak raises that minimum, whereas the usual number
/// depends on the latest faults, because a connection to a peer that was cut off stays open until it
/// times out.
fn assert_no_growth(samples: &[Sample], duration: Duration) {
    for node in LONG_LIVED {
        let window = |from: f64, to: f64| {
            let period = duration.mul_f64(from)..=duration.mul_f64(to);
            samples.iter().filter(move |sample| sample.node == node && period.contains(&sample.at))
        };
        let memory = |from, to| window(from, to).map(|sample| sample.resident_kb).max();
        let files = |from, to| window(from, to).map(|sample| sample.files).min();

        let early = memory(0.1, 0.2).zip(files(0.1, 0.3));
        let late = memory(0.9, 2.0).zip(files(0.8, 2.0));
        let (Some(early), Some(late)) = (early, late) else {
            println!("voter {node}: the soak was too short to compare");
            continue;
        };
        println!(
            "voter {node}: {} kB and {} files early, {} kB and {} files late",
            early.0, early.1, late.0, late.1
        );
        assert!(late.0 <= early.0 + MAX_GROWTH_KB, "the memory of {node} grows: {samples:?}");
        assert!(late.1 <= early.1 + 4, "the open files of {node} grow: {samples:?}");
    }
}

#[test]
#[ignore = "takes an hour"]
fn soak() {
    let (duration, seed) = (seconds().unwrap_or(Duration::from_secs(3_600)), seed());
    let network = Network::new(VOTERS);
    let mut cluster = network.cluster(TIMING);
    let watch = cluster.watch();
    cluster.start_all();
    let all: Vec<usize> = (0..VOTERS).collect();
    let (mut leader, _) = cluster.wait_agreed(&all);
    let usage = Usage::largest(network.hosts());
    println!("soak of {duration:?}, seed {seed}");
    let (mut rng, started_at) = (Rng::new(seed), Instant::now());
    let (mut samples, mut slowest, mut rounds) = (Vec::new(), Duration::ZERO, 0);
    // Allow for a leader that loses its quorum and then abstains, plus the campaign stagger.
    let bound = TIMING.lease().mul_f64(3.1) + Duration::from_millis(500) + SLACK;
    while started_at.elapsed() < duration {
        let fault = random_fault(&mut rng, leader);
        println!("{:>8.1} s: {fault}", started_at.elapsed().as_secs_f64());
        inject(&mut cluster, &network, &fault);
        // This sleep is the duration of the fault, rather than a wait for a condition.
        thread::sleep(rng.duration_below(MAX_FAULT_DURATION));
        heal(&mut cluster, &network, &fault);
        let healed_at = Instant::now();
        let agreed = poll_until(bound, || cluster.agreed(&all));
        let Some(agreed) = agreed else {
            panic!("no leader {bound:?} after {fault}:\n{}", cluster.views());
        };
        (leader, slowest) = (agreed.0, slowest.max(healed_at.elapsed()));
        rounds += 1;
        if rounds % SAMPLE_ROUNDS == 0 {
            let now = started_at.elapsed();
            for node in 0..VOTERS {
                let usage = wait_for("a process", || sample(&cluster, node, now));
                println!("{:>8.1} s: {usage:?}", now.as_secs_f64());
                samples.push(usage);
            }
        }
    }
    cluster.wait_settled();
    let tenures = watch.check(/* no_early_release */ false);
    println!("{rounds} faults, {} leaderships, slowest agreement {slowest:?}", tenures.len());
    assert_no_growth(&samples, duration);
    usage.check_after_soak(network.hosts());
}
