//! Measures the per-member cost of membership in virtual time, for clusters of 5 to 5,000 members.
//!
//! Each member is the production state machine with a full member table, so 5,000 members need more
//! than 24 GB of memory and more than half an hour. Byte counts include the IPv4 and UDP headers.
//! Links are lossless and take 1 to 2 ms.
//!
//! All members start simultaneously with every other member in their configuration, which is the
//! worst case for joining. At 5,000 members the tables are then seeded through gossip, because
//! converging from scratch takes too long to simulate. Next, one member restarts with an empty
//! table, and finally members are killed one at a time.
//!
//! `BENCH_LEAST` and `BENCH_MEMBERS` set the smallest and largest size, and `BENCH_KILLS` the
//! number of kills per size.

mod mass_loss;

use core::net::{IpAddr, SocketAddr};
use core::time::Duration;
use ringrift_proto::membership::{
    Event, Health, LocalNode, Member, Membership, Output, Params, Seed,
};
use ringrift_proto::rng::Rng;
use ringrift_proto::time::Instant;
use ringrift_wire::{
    Boot, Envelope, Gossip, MAX_DATAGRAM, MAX_UPDATES, MemberState, Message, NodeId, Update, encode,
};
use serde_json::json;
use std::collections::{BTreeMap, BinaryHeap};
use std::fs;

use support::report::{Report, Spread, setting};

const SECOND: Duration = Duration::from_secs(1);
/// The UDP and IPv4 header bytes of each datagram.
const HEADER_BYTES: usize = 28;
const VOTERS: usize = 5;

const SIZES: [usize; 5] = [5, 32, 200, 1_000, 5_000];
/// Larger clusters start with seeded member tables.
const MAX_UNSEEDED: usize = 1_000;

fn run() {
    let kills = setting("BENCH_KILLS", 20);
    let columns = [
        "members",
        "first detection, s",
        "median",
        "max",
        "last detection, s",
        "median",
        "max",
        "startup convergence, s",
        "startup KB per member",
        "restart convergence, s",
        "restart KB, restarted member",
        "restart B, each other member",
        "B/s per member",
        "datagrams/s per member",
        "memory KB per member",
        "CPU ms per member-minute",
        "false deaths",
        "kills",
    ];
    let mut report = Report::new("membership-scale", &columns);
    let size_range = setting("BENCH_LEAST", 0)..=setting("BENCH_MEMBERS", 5_000);
    for count in SIZES.into_iter().filter(|size| size_range.contains(size)) {
        let measured = measure(count, kills);
        let spread = |values: &[f64]| {
            let spread = Spread::of(values.to_vec());
            let text = |value: Option<f64>| value.map_or("-".to_owned(), |v| format!("{v:.2}"));
            [
                text(spread.as_ref().map(Spread::min)),
                text(spread.as_ref().map(Spread::median)),
                text(spread.as_ref().map(Spread::max)),
            ]
        };
        report.line(json!({
            "members": count, "start_s": measured.start.0, "start_kb": measured.start.1,
            "restart_s": measured.restart.0, "restart_kb": measured.restart.1,
            "restart_bytes_of_others": measured.restart.2, "first_to_know_s": measured.first,
            "last_to_know_s": measured.last, "bytes_per_second": measured.bytes,
            "datagrams_per_second": measured.datagrams, "table_kilobytes": measured.kilobytes,
            "cpu_ms_per_member_minute": measured.cpu_ms, "false_deaths": measured.false_deaths,
            "not_known_within_60_s": measured.missed,
        }));
        let mut row = vec![count.to_string()];
        row.extend(spread(&measured.first));
        row.extend(spread(&measured.last));
        row.extend([
            format!("{:.1}", measured.start.0),
            format!("{:.1}", measured.start.1),
            format!("{:.1}", measured.restart.0),
            format!("{:.1}", measured.restart.1),
            format!("{:.0}", measured.restart.2),
            format!("{:.0}", measured.bytes),
            format!("{:.2}", measured.datagrams),
            format!("{:.1}", measured.kilobytes),
            format!("{:.1}", measured.cpu_ms),
            measured.false_deaths.to_string(),
            format!("{} ({} missed)", measured.last.len() + measured.missed, measured.missed),
        ]);
        println!("{}", row.join(" | "));
        report.row(row);
    }
    report.finish();
}

struct Measured {
    /// Seconds until convergence, and kilobytes sent per member until the startup gossip has died
    /// down.
    start: (f64, f64),
    /// For one restart: seconds until convergence, extra kilobytes sent by the restarted member,
    /// and extra bytes sent by each other member.
    restart: (f64, f64, f64),
    first: Vec<f64>,
    last: Vec<f64>,
    missed: usize,
    false_deaths: usize,
    bytes: f64,
    datagrams: f64,
    kilobytes: f64,
    cpu_ms: f64,
}

fn measure(count: usize, kills: usize) -> Measured {
    let before = resident();
    let mut cluster = Cluster::new(count, Network::Lan, 7);
    let began = cluster.now;
    if count > MAX_UNSEEDED {
        cluster.seed_tables();
    }
    let start_s = cluster.run_until_converged(began).unwrap_or(f64::INFINITY);
    println!("{count} members: converged after {start_s:.1} s");
    // Let the startup gossip die down.
    cluster.run(SECOND * if count >= 1_000 { 240 } else { 60 });
    let start = (start_s, cluster.bytes as f64 / 1e3 / count as f64);
    let kilobytes = resident().saturating_sub(before) as f64 / count as f64;
    let (bytes, datagrams) = (cluster.bytes, cluster.datagrams);
    let cpu = cpu_seconds();
    let idle = SECOND * 60;
    cluster.run(idle);
    let each = count as f64 * idle.as_secs_f64();
    let per_second = (cluster.bytes - bytes) as f64 / idle.as_secs_f64();
    let mut measured = Measured {
        start,
        restart: (0.0, 0.0, 0.0),
        first: Vec::new(),
        last: Vec::new(),
        missed: 0,
        false_deaths: 0,
        bytes: (cluster.bytes - bytes) as f64 / each,
        datagrams: (cluster.datagrams - datagrams) as f64 / each,
        kilobytes,
        cpu_ms: (cpu_seconds() - cpu) * 1e3 / count as f64 * 60.0 / idle.as_secs_f64(),
    };
    println!("{count} members: {:.0} B/s each", measured.bytes);
    measured.restart = restart(&mut cluster, per_second);
    measured.false_deaths += cluster.deaths.len();
    for kill in 0..kills {
        // Avoid voters where possible, since they are probed more often.
        let victim = if count == VOTERS { kill % VOTERS } else { VOTERS + kill % (count - VOTERS) };
        cluster.deaths.clear();
        cluster.kill(victim);
        let began = cluster.now;
        let mut all = false;
        while !all && cluster.now.since(began) < SECOND * 60 {
            cluster.run(Duration::from_millis(10));
            all = cluster.all_declared_dead(victim);
        }
        let detection_time = |(_, subject, at): &(usize, usize, Instant)| {
            (*subject == victim).then(|| at.since(began).as_secs_f64())
        };
        let times: Vec<f64> = cluster.deaths.iter().filter_map(detection_time).collect();
        measured.false_deaths += cluster.deaths.len() - times.len();
        if all {
            measured.first.extend(times.iter().copied().min_by(f64::total_cmp));
            measured.last.extend(times.iter().copied().max_by(f64::total_cmp));
        } else {
            measured.missed += 1;
        }
        println!(
            "{count} members: kill {kill}: {:?}, {:?}",
            measured.first.last(),
            measured.last.last()
        );
        cluster.restart(victim);
        cluster.run(SECOND * 20 + Duration::from_millis(137 * kill as u64));
    }
    measured
}

/// Measures the restart of one member with an empty table. `per_second` is the cluster's idle
/// traffic in bytes.
fn restart(cluster: &mut Cluster, per_second: f64) -> (f64, f64, f64) {
    let restarted = cluster.count - 1;
    let (began, bytes, own) = (cluster.now, cluster.bytes, cluster.sent[restarted]);
    cluster.restart(restarted);
    let known = cluster.run_until_converged(began).unwrap_or(f64::INFINITY);
    cluster.run(SECOND * 60);
    let seconds = cluster.now.since(began).as_secs_f64();
    let baseline = per_second / cluster.count as f64 * seconds;
    let own = (cluster.sent[restarted] - own) as f64;
    let others = (cluster.bytes - bytes) as f64 - own - baseline * (cluster.count - 1) as f64;
    (known, (own - baseline) / 1e3, others / (cluster.count - 1) as f64)
}

fn name(index: usize) -> NodeId {
    NodeId::from_bytes(format!("member-{index:04}").as_bytes()).expect("expected a valid node ID")
}

/// Returns the index of a member.
fn index_of(name: NodeId) -> usize {
    name.as_str().trim_start_matches("member-").parse().unwrap_or(0)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Network {
    Lan,
    /// Round trips of 20 to 150 ms.
    Wan,
    /// The same, with Tailscale addresses.
    Tailscale,
}

impl Network {
    fn address(self, index: usize) -> SocketAddr {
        let [_, _, high, low] = (index as u32 + 1).to_be_bytes();
        let ip = if self == Self::Tailscale { [100, 64, high, low] } else { [10, 0, high, low] };
        (ip, 8770).into()
    }

    /// Returns the one-way delay of a link, without jitter.
    fn delay(self, from: usize, to: usize) -> Duration {
        let link = ((from.min(to) << 16) | from.max(to)) as u64;
        Duration::from_millis(if self == Self::Lan { 1 } else { 10 + Rng::new(link).below(65) })
    }
}

fn index_at(address: SocketAddr) -> usize {
    let IpAddr::V4(ip) = address.ip() else { return usize::MAX };
    ((ip.to_bits() & 0xffff) as usize).wrapping_sub(1)
}

/// The time and sequence number of a queued action, ordered earliest first.
type Due = core::cmp::Reverse<(Instant, u64)>;

#[derive(Clone)]
enum Action {
    Arrives { from: usize, to: usize, message: Message },
    Wakes { member: usize },
}

#[derive(Clone)]
struct Cluster {
    network: Network,
    /// The members below this index are partitioned from the others.
    split_at: usize,
    now: Instant,
    rng: Rng,
    count: usize,
    members: Vec<Option<Membership>>,
    boots: Vec<Boot>,
    wakes: Vec<Instant>,
    heap: BinaryHeap<Due>,
    actions: BTreeMap<u64, Action>,
    sequence: u64,
    bytes: usize,
    /// Bytes that each member has sent.
    sent: Vec<usize>,
    datagrams: usize,
    /// Every declared death, as (observer, subject, time).
    deaths: Vec<(usize, usize, Instant)>,
    buffer: [u8; MAX_DATAGRAM],
}

impl Cluster {
    fn new(count: usize, network: Network, seed: u64) -> Self {
        let mut cluster = Self {
            network,
            split_at: 0,
            now: Instant::ZERO + SECOND * 1_000,
            rng: Rng::new(seed),
            count,
            members: (0..count).map(|_| None).collect(),
            boots: (0..count).map(|n| Boot { sequence: 1_000, nonce: n as u64 }).collect(),
            wakes: vec![Instant::NEVER; count],
            heap: BinaryHeap::new(),
            actions: BTreeMap::new(),
            sequence: 0,
            bytes: 0,
            sent: vec![0; count],
            datagrams: 0,
            deaths: Vec::new(),
            buffer: [0; MAX_DATAGRAM],
        };
        for member in 0..count {
            cluster.start(member);
        }
        cluster
    }

    fn start(&mut self, member: usize) {
        let seeds = (0..self.count).filter(|&seed| seed != member);
        let seeds = seeds.map(|seed| Seed {
            id: name(seed),
            address: Some(self.network.address(seed)),
            voter: seed < VOTERS,
        });
        let me = LocalNode {
            id: name(member),
            boot: self.boots[member],
            address: self.network.address(member),
            incarnation: 0,
            voter: member < VOTERS,
        };
        let params = Params {
            probe_interval: SECOND,
            probe_timeout: None,
            peer_timeout: SECOND * 60,
            open: false,
            max_members: 10_000,
        };
        let seed = self.rng.next_u64();
        let now = self.now;
        self.members[member] = Some(Membership::new(params, me, seeds.collect(), seed, now));
        self.drain(member);
    }

    /// Seeds every member's table with all other members.
    fn seed_tables(&mut self) {
        for member in 0..self.count {
            let sender = usize::from(member == 0);
            let updates: Vec<Update> = (0..self.count)
                .filter(|&other| other != member)
                .map(|other| Update {
                    member: name(other),
                    address: self.network.address(other),
                    sequence: self.boots[other].sequence,
                    incarnation: 0,
                    state: MemberState::Alive,
                })
                .collect();
            for chunk in updates.chunks(MAX_UPDATES) {
                let gossip = Gossip { beacon: None, updates: chunk.to_vec() };
                self.arrive(sender, member, &Message::Gossip(gossip));
            }
        }
    }

    fn kill(&mut self, member: usize) {
        self.members[member] = None;
        self.wakes[member] = Instant::NEVER;
    }

    fn restart(&mut self, member: usize) {
        self.boots[member].sequence += 1;
        self.start(member);
    }

    /// Returns whether every running member has declared `victim` dead.
    fn all_declared_dead(&self, victim: usize) -> bool {
        let id = name(victim);
        let mut up = self.members.iter().flatten();
        up.all(|member| member.member(id).is_some_and(|m| m.health == Health::Dead))
    }

    /// Runs until every member sees all others as reachable under their current boots. Returns the
    /// seconds since `started_at`, or `None` after ten minutes.
    fn run_until_converged(&mut self, started_at: Instant) -> Option<f64> {
        // Do not recheck members that have converged. At 5,000 members that would dominate the run
        // time.
        let mut converged_count = 0;
        while self.now.since(started_at) < SECOND * 600 {
            self.run(SECOND / 10);
            converged_count += (converged_count..self.count)
                .take_while(|&member| self.has_converged(member))
                .count();
            if converged_count == self.count {
                return Some(self.now.since(started_at).as_secs_f64());
            }
        }
        None
    }

    /// Returns whether a member is down or sees all others as reachable under their current boots.
    fn has_converged(&self, member: usize) -> bool {
        let Some(member) = &self.members[member] else { return true };
        let is_current = |other: &&Member| {
            other.health.is_reachable()
                && other
                    .sequence
                    .is_some_and(|sequence| sequence >= self.boots[index_of(other.id)].sequence)
        };
        member.members().filter(is_current).count() + 1 == self.count
    }

    fn push(&mut self, at: Instant, action: Action) {
        self.sequence += 1;
        self.actions.insert(self.sequence, action);
        self.heap.push(core::cmp::Reverse((at, self.sequence)));
    }

    fn run(&mut self, length: Duration) {
        let end = self.now + length;
        while let Some(core::cmp::Reverse((at, sequence))) = self.heap.peek().copied() {
            if at > end {
                break;
            }
            self.heap.pop();
            self.now = self.now.max(at);
            match self.actions.remove(&sequence) {
                Some(Action::Arrives { from, to, message }) => self.arrive(from, to, &message),
                Some(Action::Wakes { member }) if self.wakes[member] <= self.now => {
                    let now = self.now;
                    self.wakes[member] = Instant::NEVER;
                    if let Some(node) = &mut self.members[member] {
                        node.handle_timeout(now);
                    }
                    self.drain(member);
                }
                Some(Action::Wakes { .. }) | None => {}
            }
        }
        self.now = end;
    }

    fn arrive(&mut self, from: usize, to: usize, message: &Message) {
        let now = self.now;
        if let Some(node) = &mut self.members[to] {
            node.handle_message(
                now,
                self.network.address(from),
                name(from),
                self.boots[from],
                message,
            );
            self.drain(to);
        }
    }

    fn drain(&mut self, member: usize) {
        while let Some(output) = self.members[member].as_mut().and_then(Membership::poll_output) {
            match output {
                Output::Send { to, message, .. } => {
                    let to = index_at(to);
                    let envelope =
                        Envelope { sender: name(member), boot: self.boots[member], message };
                    let length = encode(&envelope, 1, &mut self.buffer)
                        .expect("the message fits in a datagram");
                    self.bytes += length + HEADER_BYTES;
                    self.sent[member] += length + HEADER_BYTES;
                    self.datagrams += 1;
                    self.send(member, to, envelope.message);
                }
                Output::Event(Event::MemberDied { member: subject, .. }) => {
                    self.deaths.push((member, index_of(subject), self.now));
                }
                Output::Event(_) | Output::Lost { .. } | Output::RoundTrip { .. } => {}
            }
        }
        let due = self.members[member].as_ref().and_then(Membership::poll_timeout);
        let Some(due) = due.map(|deadline| deadline.at.max(self.now)) else { return };
        if due < self.wakes[member] {
            self.wakes[member] = due;
            self.push(due, Action::Wakes { member });
        }
    }

    fn send(&mut self, from: usize, to: usize, message: Message) {
        if to < self.count && (from < self.split_at) == (to < self.split_at) {
            let delay = self.network.delay(from, to) + self.rng.duration_below(SECOND / 1_000);
            let at = self.now + delay;
            self.push(at, Action::Arrives { from, to, message });
        }
    }
}

/// Returns the resident set size in kilobytes.
fn resident() -> usize {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    line.and_then(|rest| rest.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

/// Returns the CPU time of this process in seconds.
fn cpu_seconds() -> f64 {
    let text = fs::read_to_string("/proc/self/schedstat").unwrap_or_default();
    let run_time_ns = text.split(' ').next().and_then(|nanos| nanos.parse::<f64>().ok());
    run_time_ns.unwrap_or(0.0) / 1e9
}

/// Runs both simulations, or the one that `BENCH_ONLY` names: `scale` or `mass-loss`.
fn main() {
    support::register_target!();
    if !std::env::args().any(|argument| argument == "--bench") {
        println!("run this benchmark with `cargo bench`");
        return;
    }

    let only = std::env::var("BENCH_ONLY").unwrap_or_default();
    if only.is_empty() || only == "scale" {
        run();
    }
    if only.is_empty() || only == "mass-loss" {
        mass_loss::run();
    }
}
