//! Measures membership with real processes, alongside Serf: detection time, false positives and
//! resource usage.
//!
//! `BENCH_MEMBERS` members (by default 5, then 32) share a network namespace, each on its own
//! loopback address. Serf has its default settings. ringrift-p2p has five voters, the default probe
//! interval of 1 s, a heartbeat interval of 15 s and a lease of 60 s. It runs without a supervisor,
//! which would announce a crash. Partitions and loss are nftables rules at the receiver. Detection
//! times and deaths are read from the logs.
//!
//! Each fault is repeated `BENCH_RUNS` times (default 10). Each 40/60 partition and gray failure
//! lasts `BENCH_SECONDS` (default 36), and uniform loss five times as long. `BENCH_KEEP` preserves
//! the logs of ringrift-p2p.
//!
//! Every part has its own cluster, and `BENCH_PARTS` selects a comma-separated list of them:
//! `idle`, `kill`, `stop`, `spread`, `partition`, `mass-loss`, `loss-20`, `loss-40` and `gray`. Serf runs at
//! the same time in all but `partition` and `gray`. `BENCH_JOBS` clusters run at a time: by default 16, or
//! two above [`MAX_CONCURRENT_SIZE`] members. Above [`MAX_FULL_SUITE_SIZE`], the loss and gray failure
//! parts are skipped.
//!
//! The part `mass-loss` kills a third, two thirds, and all but three of the members at once. It stops
//! repeating each loss after `BENCH_SECONDS`, because one run can take Serf minutes.

use core::time::Duration;
use rustix::process::{Signal, geteuid};
use std::thread;
use std::time::{Instant, SystemTime};

use super::concurrent::run_trials;
use super::gossip::{Change, GossipCluster, SPREAD_TIMEOUT};
use super::members::Members;
use super::peers::SERF;
use super::serf::Serf;
use super::spread::{SUMMARY_COLUMNS, add_summary_row};
use support::lab::{PORT, sleep_phase_offset};
use support::report::{Report, setting};

/// Above this size, the parts run one after another.
const MAX_CONCURRENT_SIZE: usize = 32;
/// Above this size, the 40/60 partition, loss and gray failures are skipped.
const MAX_FULL_SUITE_SIZE: usize = 64;

const MASS_LOSS_TIMEOUT: Duration = Duration::from_secs(120);

const SECOND: Duration = Duration::from_secs(1);

/// A measurement's name, unit and samples.
type Row = (String, &'static str, Vec<f64>);

/// A scenario for a new cluster of the given size.
type Scenario = fn(usize) -> Vec<Row>;

/// Each part's name, its largest size, and its scenarios for ringrift-p2p and for Serf.
const PARTS: [(&str, usize, Scenario, Option<Scenario>); 11] = [
    ("idle", usize::MAX, idle::<Members>, Some(idle::<Serf>)),
    ("kill", usize::MAX, kill::<Members>, Some(kill::<Serf>)),
    ("stop", usize::MAX, stop::<Members>, Some(stop::<Serf>)),
    ("spread", usize::MAX, spread::<Members>, Some(spread::<Serf>)),
    ("partition", usize::MAX, partition, None),
    ("mass-loss", usize::MAX, mass_loss::<Members, 1>, Some(mass_loss::<Serf, 1>)),
    ("mass-loss", usize::MAX, mass_loss::<Members, 2>, Some(mass_loss::<Serf, 2>)),
    ("mass-loss", usize::MAX, mass_loss::<Members, 3>, Some(mass_loss::<Serf, 3>)),
    ("loss-20", MAX_FULL_SUITE_SIZE, loss::<Members, 20>, Some(loss::<Serf, 20>)),
    ("loss-40", MAX_FULL_SUITE_SIZE, loss::<Members, 40>, Some(loss::<Serf, 40>)),
    ("gray", MAX_FULL_SUITE_SIZE, gray, None),
];

pub fn run() {
    if !geteuid().is_root() {
        println!("not run: needs root for a network namespace");
        return;
    }
    let mut report = Report::new("membership", &SUMMARY_COLUMNS);
    let serf = SERF.find().inspect(|version| println!("Serf version: {version}"));
    let sizes = match setting("BENCH_MEMBERS", 0) {
        0 => vec![5, 32],
        size => vec![size],
    };
    let jobs = if sizes.iter().all(|&size| size <= MAX_CONCURRENT_SIZE) { 16 } else { 2 };
    let cases: Vec<(usize, Scenario)> =
        sizes.into_iter().flat_map(|size| scenarios(size, serf.is_some())).collect();
    let results = run_trials(&mut report, jobs, &cases, |&(size, scenario)| scenario(size));
    for (label, unit, values) in results.into_iter().flatten().flatten() {
        add_summary_row(&mut report, &label, unit, values);
    }
    report.finish();
}

/// Returns the selected scenarios that apply to `size` members.
fn scenarios(size: usize, with_serf: bool) -> Vec<(usize, Scenario)> {
    let selection = std::env::var("BENCH_PARTS").unwrap_or_default();
    let is_selected = |name| selection.is_empty() || selection.split(',').any(|part| part == name);
    let parts = PARTS.into_iter().filter(|&(name, limit, ..)| is_selected(name) && size <= limit);
    let scenarios =
        parts.flat_map(|(_, _, ringrift, serf)| [Some(ringrift), serf.filter(|_| with_serf)]);
    scenarios.flatten().map(|scenario| (size, scenario)).collect()
}

fn runs() -> usize {
    setting("BENCH_RUNS", 10)
}

/// Returns the duration of a lasting fault.
fn fault_seconds() -> u64 {
    setting("BENCH_SECONDS", 36) as u64
}

/// The results of one scenario, which are printed as they arrive.
struct Rows {
    size: usize,
    suffix: &'static str,
    rows: Vec<Row>,
}

impl Rows {
    fn of<C: GossipCluster>(cluster: &C) -> Self {
        Self { size: cluster.lab().len(), suffix: C::SUFFIX, rows: Vec::new() }
    }

    fn add(&mut self, label: &str, unit: &'static str, values: Vec<f64>) {
        let label = format!("{} members: {label}{}", self.size, self.suffix);
        println!("{label}, {unit}: {values:.2?}");
        self.rows.push((label, unit, values));
    }
}

fn idle<C: GossipCluster>(size: usize) -> Vec<Row> {
    let cluster = C::start(size);
    let mut rows = Rows::of(&cluster);
    let idle = cluster.idle();
    rows.add("idle, traffic with headers", "B/s", vec![idle.bytes_per_second]);
    rows.add("idle, CPU", "s/min", idle.cpu_seconds_per_minute);
    rows.add("idle, resident", "MB", idle.resident_megabytes);
    rows.rows
}

fn kill<C: GossipCluster>(size: usize) -> Vec<Row> {
    let mut cluster = C::start(size);
    let mut rows = Rows::of(&cluster);
    let mut detection_times = Vec::new();
    for run in 0..runs() {
        let victim = run % size;
        sleep_phase_offset(run, SECOND);
        let started_at = SystemTime::now();
        cluster.kill(victim);
        detection_times.extend(cluster.time_to_detect(victim, started_at));
        cluster.spawn(victim);
        cluster.wait_settled();
    }
    rows.add("kill -9, detected by all", "s", detection_times);
    rows.rows
}

/// Kills `THIRDS` thirds of the members at once, but spares three voters.
fn mass_loss<C: GossipCluster, const THIRDS: usize>(size: usize) -> Vec<Row> {
    let mut cluster = C::start(size);
    let mut rows = Rows::of(&cluster);
    let survivors = (size - size * THIRDS / 3).max(3);
    let victims: Vec<usize> = (survivors..size).collect();
    let deadline = Instant::now() + Duration::from_secs(fault_seconds());
    let mut detection_times = Vec::new();
    let mut timeouts = 0.0;
    for run in (0..runs()).take_while(|_| Instant::now() < deadline) {
        if run > 0 {
            victims.iter().for_each(|&victim| cluster.spawn(victim));
            cluster.wait_settled();
        }
        sleep_phase_offset(run, SECOND);
        let started_at = SystemTime::now();
        // Killing waits for each process, so stop them all first.
        victims.iter().for_each(|&victim| cluster.signal(victim, Signal::STOP));
        victims.iter().for_each(|&victim| cluster.kill(victim));
        match cluster.time_to_detect_all(&victims, started_at, MASS_LOSS_TIMEOUT) {
            Some(seconds) => detection_times.push(seconds),
            None => timeouts += 1.0,
        }
    }
    let label = format!("{} killed at once", victims.len());
    rows.add(&format!("{label}, detected by all"), "s", detection_times);
    rows.add(&format!("{label}, undetected after {MASS_LOSS_TIMEOUT:?}"), "runs", vec![timeouts]);
    rows.rows
}

/// Restarts the cluster before any member fails a second time, because flap damping would delay its
/// recovery. [`gray`] measures that case.
fn avoid_flapping(cluster: &mut impl GossipCluster, run: usize) {
    if run > 0 && run.is_multiple_of(cluster.lab().len()) {
        cluster.restart_all();
    }
}

fn stop<C: GossipCluster>(size: usize) -> Vec<Row> {
    let mut cluster = C::start(size);
    let mut rows = Rows::of(&cluster);
    let (mut detection_times, mut recovery_times) = (Vec::new(), Vec::new());
    for run in 0..runs() {
        avoid_flapping(&mut cluster, run);
        let victim = (run * 3 + 1) % size;
        sleep_phase_offset(run, SECOND);
        let started_at = SystemTime::now();
        cluster.signal(victim, Signal::STOP);
        detection_times.extend(cluster.time_to_detect(victim, started_at));
        cluster.signal(victim, Signal::CONT);
        recovery_times.extend(cluster.time_to_converge());
        cluster.wait_settled();
    }
    rows.add("SIGSTOP, detected by all", "s", detection_times);
    rows.add("SIGCONT, back in every view", "s", recovery_times);
    rows.rows
}

/// Lets one new member after another join, leave, restart, and leave for good.
fn spread<C: GossipCluster>(size: usize) -> Vec<Row> {
    let viewers = size - 1;
    let mut cluster = C::new(viewers + runs());
    for node in 0..viewers {
        cluster.spawn(node);
        thread::sleep(SECOND / 10);
    }
    // Let the startup gossip die down.
    thread::sleep(SECOND * 20);

    let steps = [("join", Change::Started), ("leave", Change::Left), ("restart", Change::Started)];
    let mut samples = steps.map(|_| Vec::new());
    for run in 0..runs() {
        let subject = viewers + run;
        for (&(_, change), samples) in steps.iter().zip(&mut samples) {
            sleep_phase_offset(run, SECOND);
            let started_at = SystemTime::now();
            if change == Change::Left {
                cluster.signal(subject, Signal::INT);
            } else {
                cluster.spawn(subject);
            }
            let seconds = cluster.time_to_spread(viewers, subject, change, started_at);
            samples.push(seconds.unwrap_or(SPREAD_TIMEOUT.as_secs_f64()));

            if change == Change::Left {
                // Serf lingers for a few seconds after it has announced its departure.
                thread::sleep(SECOND * 3);
                cluster.kill(subject);
            }
        }
        cluster.signal(subject, Signal::INT);
        thread::sleep(SECOND * 6);
    }

    let mut rows = Rows { size, ..Rows::of(&cluster) };
    for ((label, _), samples) in steps.into_iter().zip(samples) {
        rows.add(&format!("{label}, known to all"), "s", samples);
    }
    rows.rows
}

fn partition(size: usize) -> Vec<Row> {
    let mut cluster = Members::start(size);
    let mut rows = Rows::of(&cluster);
    let (mut detection_times, mut recovery_times) = (Vec::new(), Vec::new());
    for run in 0..runs() {
        avoid_flapping(&mut cluster, run);
        let victim = (run * 3 + 2) % size;
        sleep_phase_offset(run, SECOND);
        let started_at = SystemTime::now();
        cluster.cut(&[victim]);
        detection_times.extend(cluster.time_to_detect(victim, started_at));
        thread::sleep(SECOND * 4);
        cluster.clear_rules();
        recovery_times.extend(cluster.time_to_converge());
        cluster.wait_settled();
    }
    rows.add("partitioned, detected by all", "s", detection_times);
    rows.add("partitioned, back in every view", "s", recovery_times);

    let seconds = fault_seconds();
    let mut convergence_times = Vec::new();
    for _ in 0..if size > MAX_FULL_SUITE_SIZE { 0 } else { runs().div_ceil(10) } {
        let minority: Vec<usize> = (0..size * 2 / 5).collect();
        cluster.cut(&minority);
        thread::sleep(Duration::from_secs(seconds));
        cluster.clear_rules();
        convergence_times.extend(cluster.time_to_converge());
    }
    rows.add(&format!("40/60 partition for {seconds} s, converged"), "s", convergence_times);
    rows.add(
        "all partitions: event loop stalls over 100 ms",
        "times",
        Vec::from_iter(cluster.event_loop_stalls()),
    );
    rows.rows
}

/// Drops a share of all packets, including TCP, to which both implementations fall back.
fn loss<C: GossipCluster, const PERCENT: u8>(size: usize) -> Vec<Row> {
    let mut cluster = C::start(size);
    let mut rows = Rows::of(&cluster);
    let seconds = fault_seconds() * 5;
    let before = cluster.deaths();
    cluster.set_rules(&format!("numgen random mod 100 < {PERCENT} drop"));
    thread::sleep(Duration::from_secs(seconds));
    let label = format!("{PERCENT} % loss for {seconds} s: healthy members declared dead");
    rows.add(&label, "deaths", vec![cluster.deaths() - before]);
    cluster.clear_rules();
    let recovery_times = Vec::from_iter(cluster.time_to_converge());
    rows.add(&format!("{PERCENT} % loss: converged"), "s", recovery_times);
    let stalls = Vec::from_iter(cluster.event_loop_stalls());
    rows.add(&format!("{PERCENT} % loss: event loop stalls over 100 ms"), "times", stalls);
    rows.rows
}

/// Degrades one member in several ways, restarting the cluster in between.
fn gray(size: usize) -> Vec<Row> {
    let mut cluster = Members::start(size);
    let mut rows = Rows::of(&cluster);
    let seconds = fault_seconds();
    let duration = Duration::from_secs(seconds);
    let faulty = size - 1;
    let healthy_members = (size - 1) as f64;
    let address = cluster.address(faulty);
    let counts = |cluster: &Members| (cluster.deaths(), cluster.deaths_of(faulty));

    cluster.set_udp_rules(&format!(
        "ip saddr {address} udp dport {PORT} numgen random mod 100 < 80 drop"
    ));
    thread::sleep(duration);
    let (total_deaths, faulty_deaths) = counts(&cluster);
    cluster.clear_rules();
    let label = format!("80 % outbound loss for {seconds} s");
    rows.add(
        &format!("{label}: times declared dead, per healthy member"),
        "deaths",
        vec![faulty_deaths / healthy_members],
    );
    rows.add(
        &format!("{label}: healthy members declared dead"),
        "deaths",
        vec![total_deaths - faulty_deaths],
    );
    cluster.wait_settled();

    cluster.restart_all();
    let before = cluster.false_accusations_excluding(faulty);
    let started_at = SystemTime::now();
    cluster.set_udp_rules(&format!("ip daddr {address} udp dport {PORT} drop"));
    rows.add(
        "inbound blocked, detected by all",
        "s",
        cluster.time_to_detect(faulty, started_at).into_iter().collect(),
    );
    thread::sleep(duration);
    let label = format!("inbound blocked for {seconds} s: false accusations among healthy members");
    rows.add(&label, "times", vec![cluster.false_accusations_excluding(faulty) - before]);
    cluster.clear_rules();
    cluster.wait_settled();

    cluster.restart_all();
    let before = counts(&cluster);
    for _ in 0..(seconds / 9).max(1) {
        cluster.signal(faulty, Signal::STOP);
        thread::sleep(Duration::from_secs(6));
        cluster.signal(faulty, Signal::CONT);
        thread::sleep(Duration::from_secs(3));
    }
    let (total_deaths, faulty_deaths) = counts(&cluster);
    let faulty_deaths = faulty_deaths - before.1;
    let label = format!("paused for 6 s in every 9 s, over {seconds} s");
    rows.add(
        &format!("{label}: times declared dead, per healthy member"),
        "deaths",
        vec![faulty_deaths / healthy_members],
    );
    rows.add(
        &format!("{label}: healthy members declared dead"),
        "deaths",
        vec![total_deaths - before.0 - faulty_deaths],
    );
    rows.add(
        &format!("{label}: back in every view"),
        "s",
        cluster.time_to_converge().into_iter().collect(),
    );
    rows.rows
}
