//! Simulates months of automatic lease selection under virtual time, and counts how often a healthy
//! leader loses its lease.
//!
//! Each voter keeps its own measurements, and another voter takes over when a lease is lost. Lease
//! durations come from the production code. The stall and loss models are assumptions about rented
//! machines.

#![expect(clippy::disallowed_macros, reason = "the tests print their figures")]

use core::time::Duration;
use ringrift_proto::election::auto_lease::{AutoLease, HEARTBEAT, LeaseMemory, LeaseRange};
use ringrift_proto::election::lease::{self, LeaseGrant};
use ringrift_proto::rng::Rng;
use ringrift_proto::time::Instant;
use ringrift_wire::NodeId;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

const DRIFT_PPM: u32 = 10_000;
const MIN_LEASE: Duration = Duration::from_millis(700);
const HOUR: f64 = 3_600.0;
const DAY: f64 = 24.0 * HOUR;
/// After the first day, stalls shorter than this many seconds no longer affect the lease and are
/// skipped.
const NEGLIGIBLE_STALL: f64 = 0.4;

/// Returns a uniformly distributed number in the open interval (0, 1).
fn uniform(rng: &mut Rng) -> f64 {
    (rng.below(1 << 52) as f64 + 0.5) / (1_u64 << 52) as f64
}

#[derive(Clone, Copy)]
enum StallLength {
    /// Exponentially distributed, with this mean.
    Exponential(f64),
    Between(f64, f64),
}

/// A random sequence of stalls. Anything that arrives during a stall is handled at its end.
#[derive(Clone)]
struct Stalls {
    mean_interval: f64,
    length: StallLength,
    /// The start and end time of each stall generated so far, in seconds.
    generated: VecDeque<(f64, f64)>,
}

impl Stalls {
    const fn new(mean_interval: f64, length: StallLength) -> Self {
        Self { mean_interval, length, generated: VecDeque::new() }
    }

    fn look_ahead(&mut self, rng: &mut Rng, time: f64) {
        while self.generated.back().is_none_or(|stall| stall.0 <= time) {
            let begin = self.generated.back().map_or(0.0, |stall| stall.1)
                - self.mean_interval * uniform(rng).ln();
            let length = match self.length {
                StallLength::Exponential(mean) => -mean * uniform(rng).ln(),
                StallLength::Between(min, max) => min + (max - min) * uniform(rng),
            };
            self.generated.push_back((begin, begin + length));
            while self.generated.len() > 16 && self.generated[0].1 < time - 60.0 {
                self.generated.pop_front();
            }
        }
    }

    fn handled_at(&mut self, rng: &mut Rng, time: f64) -> f64 {
        self.look_ahead(rng, time);
        let stall = self.generated.iter().find(|stall| stall.0 <= time && time < stall.1);
        stall.map_or(time, |stall| stall.1)
    }

    /// Returns the start of the next stall that lasts at least `min_length`, or some earlier time.
    fn next(&mut self, rng: &mut Rng, time: f64, min_length: f64) -> f64 {
        self.look_ahead(rng, time);
        loop {
            let is_relevant = |stall: &&(f64, f64)| {
                stall.1 > time && (stall.1 - stall.0 >= min_length || stall.0 <= time)
            };
            let last = self.generated.back().map_or(time, |stall| stall.0);
            if let Some(next) = self.generated.iter().find(is_relevant) {
                return next.0;
            } else if last > time + HOUR {
                return last;
            }
            self.look_ahead(rng, last);
        }
    }
}

/// The simulated environment.
#[derive(Clone)]
struct Scenario {
    voters: usize,
    /// The one-way latency, in seconds.
    delay: f64,
    /// Whether the latency alternates between `delay` and 150 ms every half hour.
    has_latency_jumps: bool,
    loss: f64,
    processes: Vec<Option<Stalls>>,
    /// Stalls of the whole network.
    network: Option<Stalls>,
}

impl Scenario {
    fn lan(voters: usize) -> Self {
        let processes = vec![None; voters];
        Self {
            voters,
            delay: 0.000_25,
            has_latency_jumps: false,
            loss: 0.0,
            processes,
            network: None,
        }
    }

    fn with_stalls(voters: usize, mean_interval: f64, length: StallLength) -> Self {
        Self {
            processes: vec![Some(Stalls::new(mean_interval, length)); voters],
            ..Self::lan(voters)
        }
    }

    /// Each process stalls about once a minute, and about once an hour for 0.9 s or more.
    fn busy(voters: usize) -> Self {
        Self::with_stalls(voters, 60.0, StallLength::Exponential(0.22))
    }

    /// Returns when a datagram sent at `time` arrives, or `None` if it is lost.
    fn arrival_time(&mut self, rng: &mut Rng, time: f64) -> Option<f64> {
        if uniform(rng) < self.loss {
            return None;
        }
        let time = self.network.as_mut().map_or(time, |network| network.handled_at(rng, time));
        let is_high_latency = self.has_latency_jumps && (time / HOUR * 2.0) as u64 % 2 == 1;
        Some(time + if is_high_latency { 0.15 } else { self.delay } * (1.0 + 0.2 * uniform(rng)))
    }

    fn handled_at(&mut self, rng: &mut Rng, process: usize, time: f64) -> f64 {
        self.processes[process].as_mut().map_or(time, |stalls| stalls.handled_at(rng, time))
    }

    /// Returns the time until which nothing can affect the lease.
    fn quiet_until(&mut self, rng: &mut Rng, time: f64) -> f64 {
        if self.loss > 0.0 || self.has_latency_jumps {
            return time;
        }
        let min_length = if time < DAY { 0.0 } else { NEGLIGIBLE_STALL };
        let stalls = self.processes.iter_mut().flatten().chain(&mut self.network);
        stalls.map(|stalls| stalls.next(rng, time, min_length)).fold(time + HOUR / 6.0, f64::min)
    }
}

fn at(seconds: f64) -> Instant {
    Instant::from_nanos((seconds * 1e9) as u64)
}

fn seconds(at: Instant) -> f64 {
    at.as_nanos() as f64 / 1e9
}

fn voter(index: usize) -> NodeId {
    format!("v{index}").parse().expect("a valid node ID")
}

fn auto_lease() -> AutoLease {
    AutoLease::new(LeaseRange::auto(HEARTBEAT), LeaseMemory::Long, HEARTBEAT, at(0.0))
}

struct Voter {
    name: NodeId,
    auto_lease: AutoLease,
    /// Its latest grant to the leader.
    granted: LeaseGrant,
    /// When its promise expires.
    bound_until: f64,
    /// Whether it has yet to acknowledge the last heartbeat.
    is_unacknowledged: bool,
}

/// The simulated voters and their current leader.
struct Cluster {
    scenario: Scenario,
    rng: Rng,
    now: f64,
    leader: usize,
    elected_at: f64,
    voters: Vec<Voter>,
    /// Replies in flight: arrival time, sender, and the heartbeat's send time and lease duration.
    replies: BinaryHeap<Reverse<(u64, usize, u64, Duration)>>,
    next_heartbeat: f64,
    /// When the last heartbeat is next resent, and the delay before the retry after that.
    retry: (f64, f64),
    /// The process nonce shared by all voters.
    nonce: u64,
    /// The times at which a healthy leader lost its lease.
    lost_leases: Vec<f64>,
    longest_lease: Duration,
}

impl Cluster {
    fn new(scenario: Scenario, seed: u64) -> Self {
        let voter = |index| Voter {
            name: voter(index),
            auto_lease: auto_lease(),
            granted: LeaseGrant::new(at(0.0), Duration::ZERO, DRIFT_PPM),
            bound_until: 0.0,
            is_unacknowledged: false,
        };
        let mut cluster = Self {
            rng: Rng::new(seed),
            now: 0.0,
            leader: 0,
            elected_at: 0.0,
            voters: (0..scenario.voters).map(voter).collect(),
            replies: BinaryHeap::new(),
            next_heartbeat: 0.0,
            retry: (0.0, 0.0),
            nonce: 1,
            lost_leases: Vec::new(),
            longest_lease: Duration::ZERO,
            scenario,
        };
        cluster.elect(0, 0.0);
        cluster
    }

    fn elect(&mut self, leader: usize, now: f64) {
        (self.leader, self.now, self.elected_at, self.next_heartbeat) = (leader, now, now, now);
        self.replies.clear();
        let lease = self.voters[leader].auto_lease.length_for_votes();
        self.voters[leader].auto_lease.record_contact(at(now));
        self.renew(lease);
    }

    /// Makes every voter grant `lease` now.
    fn renew(&mut self, lease: Duration) {
        for voter in &mut self.voters {
            voter.granted = LeaseGrant::new(at(self.now), lease, DRIFT_PPM);
            voter.bound_until = self.now + lease.as_secs_f64();
            voter.is_unacknowledged = false;
        }
    }

    fn lease(&self) -> LeaseGrant {
        let granted = self.voters.iter().map(|voter| &voter.granted);
        lease::lease(granted, self.voters.len() / 2 + 1).expect("a quorum")
    }

    fn renewed_at(&self) -> Instant {
        self.lease().renewed_at(self.voters[self.leader].auto_lease.length(), DRIFT_PPM)
    }

    fn run(mut self, days: f64) -> Self {
        while self.now < days * DAY {
            let all_acknowledged = self.voters.iter().all(|voter| !voter.is_unacknowledged);
            let timer = if all_acknowledged {
                self.next_heartbeat
            } else {
                self.next_heartbeat.min(self.retry.0)
            };
            let reply_at =
                self.replies.peek().map_or(f64::MAX, |Reverse(reply)| reply.0 as f64 / 1e9);
            let due = timer.min(reply_at).max(self.now);
            self.now = self.scenario.handled_at(&mut self.rng, self.leader, due);
            if at(self.now) >= self.lease().ends_at {
                self.replace_leader();
            } else if reply_at <= timer {
                self.receive_reply();
            } else {
                if self.now >= self.next_heartbeat {
                    self.skip_quiet_period();
                }
                self.send_heartbeat();
            }
        }
        self
    }

    /// Replaces a healthy leader whose lease has expired with the first voter that is not stalled.
    fn replace_leader(&mut self) {
        self.lost_leases.push(self.now);
        let (renewed_at, ends_at) = (self.renewed_at(), seconds(self.lease().ends_at));
        self.voters[self.leader].auto_lease.record_lost_lease(Some(renewed_at));
        let others = || (0..self.voters.len()).filter(|&other| other != self.leader);
        let mut free: Vec<f64> = others().map(|other| self.voters[other].bound_until).collect();
        free.sort_by(f64::total_cmp);
        // The old leader releases the promises when it notices.
        let free = free[self.voters.len() / 2].min(self.now).max(ends_at);
        let runs_at = |other| (self.scenario.handled_at(&mut self.rng, other, free), other);
        let others: Vec<usize> = others().collect();
        let first = others.into_iter().map(runs_at).min_by(|a, b| a.0.total_cmp(&b.0));
        let (now, successor) = first.expect("another voter");
        self.elect(successor, now + 4.0 * self.scenario.delay + 0.005);
    }

    fn receive_reply(&mut self) {
        let Some(Reverse((_, from, sent, lease))) = self.replies.pop() else { return };
        let (now, name) = (at(self.now), self.voters[from].name);
        let grant = LeaseGrant::new(Instant::from_nanos(sent), lease, DRIFT_PPM);
        let auto_lease = &mut self.voters[self.leader].auto_lease;
        auto_lease.on_heartbeat_reply(now, name, self.nonce);
        auto_lease.record_round_trip(now, name, now.since(grant.sent_at));
        let voter = &mut self.voters[from];
        (voter.granted, voter.is_unacknowledged) = (grant.max(voter.granted), false);
    }

    /// Skips to shortly before the next stall, as if every heartbeat until then had been
    /// acknowledged.
    fn skip_quiet_period(&mut self) {
        let is_settled = self.now > self.elected_at + 5.0 && self.replies.is_empty();
        let next = self.scenario.quiet_until(&mut self.rng, self.now);
        let until = next - 0.5 - uniform(&mut self.rng) * HEARTBEAT.as_secs_f64();
        if is_settled && until > self.now + 1.0 {
            self.now = until;
            self.renew(self.voters[self.leader].auto_lease.length());
            // Pretend that all processes restarted, so that the skipped time is not measured as a
            // gap.
            self.nonce += 1;
        }
    }

    /// Sends a heartbeat, or resends the last one to the voters that have not acknowledged it.
    fn send_heartbeat(&mut self) {
        let (now, leader, renewed_at) = (self.now, self.leader, self.renewed_at());
        let auto_lease = &mut self.voters[leader].auto_lease;
        auto_lease.record_wait(at(now), renewed_at);
        let lease = auto_lease.choose(at(now), self.scenario.voters / 2);
        self.longest_lease = self.longest_lease.max(lease);
        if now >= self.next_heartbeat {
            let interval = auto_lease.heartbeat_interval().as_secs_f64();
            self.next_heartbeat = now + interval;
            self.retry = (now, (interval / 16.0).max(4.0 * self.scenario.delay));
            for (index, voter) in self.voters.iter_mut().enumerate() {
                voter.is_unacknowledged = index != leader;
            }
        }
        let (_, interval) = self.retry;
        self.retry = (now + interval, interval * 2.0);
        let own_grant = LeaseGrant::new(at(now), lease, DRIFT_PPM);
        self.voters[leader].granted = own_grant.max(self.voters[leader].granted);
        let name = self.voters[leader].name;
        for to in 0..self.voters.len() {
            if !self.voters[to].is_unacknowledged {
                continue;
            }
            let Some(arrives_at) = self.scenario.arrival_time(&mut self.rng, now) else { continue };
            let received_at = self.scenario.handled_at(&mut self.rng, to, arrives_at);
            let voter = &mut self.voters[to];
            voter.auto_lease.on_heartbeat(at(received_at), name, self.nonce, lease);
            voter.auto_lease.record_contact(at(received_at));
            voter.bound_until = voter.bound_until.max(received_at + lease.as_secs_f64());
            if let Some(returns_at) = self.scenario.arrival_time(&mut self.rng, received_at) {
                self.replies.push(Reverse((
                    at(returns_at).as_nanos(),
                    to,
                    at(now).as_nanos(),
                    lease,
                )));
            }
        }
    }

    fn last_lease(&self) -> Duration {
        self.voters[self.leader].auto_lease.length()
    }
}

/// Returns the total number of lost leases over `runs` simulations.
fn lost_leases(scenario: &Scenario, days: f64, runs: u64) -> usize {
    (1..=runs).map(|seed| Cluster::new(scenario.clone(), seed).run(days).lost_leases.len()).sum()
}

#[test]
fn at_most_a_quarter_of_busy_clusters_lose_leader_on_first_day() {
    let (losses, runs) = (lost_leases(&Scenario::busy(3), 1.0, 40), 40);
    println!("{losses} on {runs} first days");
    assert!(losses * 4 <= runs, "{losses} on {runs} first days");
}

#[test]
fn packet_loss_and_latency_jumps_keep_leader() {
    assert_eq!(lost_leases(&Scenario { loss: 0.2, ..Scenario::lan(3) }, 0.1, 1), 0);
    assert_eq!(lost_leases(&Scenario { has_latency_jumps: true, ..Scenario::lan(3) }, 0.1, 1), 0);
}

#[test]
#[ignore = "long: a minute with optimisation"]
fn busy_cluster_loses_leader_at_most_monthly() {
    for voters in [3, 5] {
        let changes = lost_leases(&Scenario::busy(voters), 30.0, 40);
        println!("{voters} voters: {changes} in 40 months");
        assert!(changes <= 40, "{voters} voters: {changes} in 40 months");
        assert_eq!(
            lost_leases(&Scenario { has_latency_jumps: true, ..Scenario::lan(voters) }, 30.0, 1),
            0
        );
        let mut slow = Scenario::lan(voters);
        slow.processes[1] = Some(Stalls::new(4.0, StallLength::Between(1.0, 6.0)));
        assert_eq!(lost_leases(&slow, 30.0, 1), 0);
    }
}

/// All machines stall alike, so the leader usually learns of a stall from another voter before it
/// suffers one.
#[test]
fn twice_daily_stalls_rarely_depose_leader() {
    let stalls = Scenario::with_stalls(3, DAY / 2.0, StallLength::Between(0.5, 4.0));
    let changes = lost_leases(&stalls, 30.0, 10);
    assert!(changes <= 15, "{changes} in 10 months");
}

/// The first stall is unpredictable, and hits the leader a third of the time.
#[test]
fn rare_stalls_depose_at_most_one_leader_in_two_months() {
    let rare = Scenario::with_stalls(3, 10.0 * DAY, StallLength::Between(0.5, 2.4));
    let changes = lost_leases(&rare, 30.0, 40);
    assert!(changes * 2 <= 40, "{changes} in 40 months");
}

/// Returns a network with five increasingly long stalls, and none afterwards.
fn growing_stalls(phase: f64) -> Scenario {
    let mut network = Stalls::new(f64::MAX, StallLength::Between(0.0, 0.0));
    let stalls = [(100.3, 2.3), (160.1, 2.9), (220.2, 3.5), (280.4, 4.3), (340.0, 5.0)];
    let stalls = stalls.iter().map(|(from, length)| (from + phase, from + phase + length));
    network.generated = stalls.chain([(1e12, 1e12)]).collect();
    Scenario { network: Some(network), ..Scenario::lan(3) }
}

/// Only the first stall, which is unpredictable, may depose the leader.
#[test]
fn lease_grows_with_each_stall() {
    for phase in 0..20 {
        let cluster = Cluster::new(growing_stalls(f64::from(phase) * 0.02), 1).run(600.0 / DAY);
        assert!(cluster.lost_leases.len() <= 1, "phase {phase}: {:?}", cluster.lost_leases);
        assert!(cluster.last_lease() >= Duration::from_secs(6), "{:?}", cluster.last_lease());
    }
}

#[test]
fn quiet_network_keeps_minimum_lease() {
    let cluster = Cluster::new(Scenario::lan(5), 1).run(10.0);
    assert_eq!((cluster.longest_lease, cluster.lost_leases.len()), (MIN_LEASE, 0));
}

/// A partition must not count as a stall, or it would slow down failover for days.
#[test]
fn partition_does_not_lengthen_lease() {
    let mut auto = auto_lease();
    for beat in 1..=6 {
        auto.record_wait(at(f64::from(beat) * 0.4), at(0.0));
        auto.choose(at(f64::from(beat) * 0.4), 1);
    }
    assert!(auto.length() > MIN_LEASE, "the gap could still be a stall");
    auto.record_lost_lease(Some(at(0.0)));
    auto.record_contact(at(15.0));
    // The voter on the other side of the partition responds again.
    auto.on_heartbeat_reply(at(0.0), voter(1), 1);
    auto.on_heartbeat_reply(at(15.0), voter(1), 1);
    assert_eq!(auto.choose(at(15.0), 1), MIN_LEASE);
}

/// The former leader is not sent any requests meanwhile, so its silence must not lengthen the
/// lease.
#[test]
fn silence_after_release_is_not_a_gap() {
    let mut auto = auto_lease();
    auto.on_heartbeat(at(1.0), voter(1), 1, MIN_LEASE);
    auto.on_release(at(1.1), voter(1), 1);
    auto.on_heartbeat_reply(at(4.0), voter(1), 1);
    assert_eq!(auto.choose(at(4.0), 1), MIN_LEASE);
    for beat in 1..=3 {
        auto.on_heartbeat_reply(at(4.0 + f64::from(beat) * 0.1), voter(1), 1);
    }
    auto.on_heartbeat_reply(at(7.3), voter(1), 1);
    assert!(
        auto.choose(at(7.3), 1) > Duration::from_secs(3),
        "a gap between regular heartbeats counts"
    );
}

/// After a partition, a voter receives a few heartbeats and then none for several seconds.
#[test]
fn unsteady_reconnect_does_not_lengthen_lease() {
    let mut auto = auto_lease();
    for second in [1.0, 16.0, 16.0, 16.1, 16.2, 16.3, 16.4, 16.5, 18.4, 18.6, 20.9] {
        auto.on_heartbeat(at(second), voter(1), 1, MIN_LEASE);
    }
    assert_eq!(auto.choose(at(21.0), 1), MIN_LEASE);
}

/// The first replies are slow, because votes wait for the disk and new processes compete for the
/// CPU.
#[test]
fn slow_first_replies_do_not_lengthen_lease() {
    let lease_after = |round_trips: [u64; 10]| {
        let mut auto = auto_lease();
        for took in round_trips {
            auto.record_round_trip(at(0.0), voter(1), Duration::from_millis(took));
            auto.choose(at(0.0), 1);
        }
        auto.length()
    };
    assert_eq!(lease_after([30, 12, 1, 1, 1, 1, 1, 1, 1, 1]), MIN_LEASE);
    assert_eq!(lease_after([150; 10]), MIN_LEASE * 2);
}

#[test]
fn lease_shrinks_within_three_weeks_of_last_stall() {
    assert_eq!(Cluster::new(growing_stalls(0.0), 1).run(21.0).last_lease(), MIN_LEASE);
}

fn short_memory() -> AutoLease {
    AutoLease::new(LeaseRange::auto(HEARTBEAT), LeaseMemory::Short, HEARTBEAT, at(0.0))
}

/// Leads from `from` to `to`, with every heartbeat acknowledged after `rtt`. Returns the longest lease.
fn lead(auto: &mut AutoLease, from: f64, to: f64, rtt: Duration) -> Duration {
    let (mut now, mut longest) = (from, Duration::ZERO);
    while now < to {
        auto.on_heartbeat_reply(at(now), voter(1), 1);
        auto.record_round_trip(at(now), voter(1), rtt);
        auto.record_wait(at(now), at(now));
        longest = longest.max(auto.choose(at(now), 1));
        now += auto.heartbeat_interval().as_secs_f64();
    }
    longest
}

#[test]
fn short_memory_caps_a_stall_and_forgets_it_within_a_minute() {
    let (near, interval) = (Duration::from_millis(1), Duration::from_millis(140));
    for (stall, phase) in
        [2.0, 4.0, 9.0].into_iter().flat_map(|stall| (1..30).map(move |phase| (stall, phase)))
    {
        let (mut auto, start) = (short_memory(), f64::from(phase));
        assert_eq!(lead(&mut auto, 0.0, start, near), MIN_LEASE);
        let end = start + stall;
        auto.record_lost_lease(Some(at(start)));
        auto.record_contact(at(end));
        assert_eq!(lead(&mut auto, end, end + 20.0, near), Duration::from_millis(2_800));
        assert_eq!(
            (auto.length(), auto.heartbeat_interval()),
            (Duration::from_millis(2_800), interval)
        );
        lead(&mut auto, end + 20.0, end + 60.0, near);
        assert_eq!(auto.length(), MIN_LEASE, "{stall} s at {phase} s");
    }
}

#[test]
fn short_memory_forgets_while_there_is_no_leader() {
    let mut auto = short_memory();
    auto.record_lost_lease(Some(at(0.0)));
    auto.record_contact(at(3.0));
    assert_eq!(auto.choose(at(63.0), 1), MIN_LEASE);
}

#[test]
fn distance_lengthens_the_lease_with_either_memory() {
    for rtt in [30, 150, 400, 1_000].map(Duration::from_millis) {
        let [short, long] = [short_memory(), auto_lease()].map(|mut auto| {
            lead(&mut auto, 0.0, 90.0, rtt);
            assert!(auto.heartbeat_interval() >= rtt.min(HEARTBEAT), "{rtt:?}");
            auto.length()
        });
        assert!(short == long && short > MIN_LEASE, "{short:?} and {long:?} at {rtt:?}");
    }
}
