//! The parameters of a run, drawn from its seed: cluster size, timings, clocks, links, disks and
//! the kinds of fault. `faults` decides when each fault happens.

use ringrift_proto::election::auto_lease::LeaseMemory;
use ringrift_proto::rng::Rng;

/// A duration, or a point in true time (the simulation's global time since the start of the run),
/// in nanoseconds.
pub(crate) type Nanos = u64;

pub(crate) const MS: Nanos = 1_000_000;
pub(crate) const SECOND: Nanos = 1_000 * MS;

/// Delay and error rates of a link. Rates are in permille.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkQuality {
    /// Minimum one-way delay.
    pub(crate) delay_min: Nanos,
    /// Maximum one-way delay, except for late datagrams.
    pub(crate) delay_max: Nanos,
    pub(crate) loss: u64,
    pub(crate) duplicate: u64,
    pub(crate) corrupt: u64,
    /// Rate of datagrams delayed beyond `delay_max`.
    pub(crate) late: u64,
    /// Maximum delay of a late datagram.
    pub(crate) late_max: Nanos,
}

/// A class of faults that a run may enable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// Symmetric and asymmetric partitions.
    Cut,
    /// Links go up and down periodically.
    Flap,
    /// Processes are killed and restart with the same store.
    Crash,
    /// Hosts reboot, which resets the boot clock and loses the promise file.
    Reboot,
    /// Containers restart, runtime directories are lost, and volumes move to other hosts.
    Container,
    /// Disks are restored from backups.
    Restore,
    /// Disks are replaced with empty ones.
    Wipe,
    /// Processes are asked to stop.
    Stop,
    /// Processes are paused and later resume without noticing.
    Pause,
    /// Writes are slow or fail.
    Disk,
    /// Operators ask for elections.
    Trigger,
    /// Operators move leadership, drain and resume, and the leader's work fails.
    Operator,
    /// Hosts are suspended. Their clocks keep running and incoming datagrams are lost.
    Suspend,
    /// Wall clocks are set forwards and backwards.
    WallStep,
    /// Old datagrams are delivered again, possibly after their sender has exited.
    Replay,
    /// A "twin" runs: a second process with a voter's name at a different address.
    Twin,
    /// Hosts are restarted with a voter list that differs by one name.
    WrongVoters,
    /// Hosts are restarted with a different lease duration.
    OtherLease,
}

const FAULT_KINDS: [FaultKind; 16] = [
    FaultKind::Cut,
    FaultKind::Flap,
    FaultKind::Crash,
    FaultKind::Reboot,
    FaultKind::Wipe,
    FaultKind::Stop,
    FaultKind::Pause,
    FaultKind::Disk,
    FaultKind::Trigger,
    FaultKind::Suspend,
    FaultKind::WallStep,
    FaultKind::Replay,
    FaultKind::Twin,
    FaultKind::WrongVoters,
    FaultKind::OtherLease,
    FaultKind::Operator,
];

/// The lease durations that hosts may restart with, in permille of the original.
pub(crate) const OTHER_LEASES: [u64; 4] = [500, 1_000, 1_500, 3_000];

/// The wrong voter list that some hosts are configured with. A run has only one, because two lists
/// that each differ from the correct one by a name can have disjoint quorums.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WrongVoters {
    /// This voter is missing.
    Without(usize),
    /// The first observer is listed as a voter.
    WithObserver,
}

/// The parameters of one run.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) seed: u64,
    /// Configured voters, 1 to 9.
    pub(crate) voters: usize,
    /// Share of host pairs that use TCP streams, in permille.
    pub(crate) stream_permille: u64,
    /// All nodes, including the twin, have the gossip key.
    pub(crate) has_key: bool,
    /// Number of non-voting nodes.
    pub(crate) observers: usize,
    /// Observers are not listed in any configuration and join on their own.
    pub(crate) open_membership: bool,
    /// The voter whose name the twin uses.
    pub(crate) twin: Option<usize>,
    pub(crate) wrong_voters: Option<WrongVoters>,
    /// The voter set changes during the run, so any host may become a voter.
    pub(crate) voter_changes: bool,
    /// How long a voter must be dead before a standby replaces it. Zero disables replacement.
    pub(crate) replace_after: Nanos,
    /// The target number of voters, or zero for the configured number.
    pub(crate) voter_count: u8,
    /// Number of voters that never lead. Always a minority.
    pub(crate) ineligible: usize,
    /// The heartbeat interval, h.
    pub(crate) heartbeat: Nanos,
    /// The lease duration, L.
    pub(crate) lease: Nanos,
    /// If set, leaders choose their lease between this and `lease`.
    pub(crate) shortest_lease: Option<Nanos>,
    pub(crate) lease_memory: LeaseMemory,
    /// Maximum duration of an election round.
    pub(crate) election_timeout: Nanos,
    pub(crate) probe_interval: Nanos,
    /// The longest silence before a member is declared dead, regardless of suspicion.
    pub(crate) peer_timeout: Nanos,
    /// Maximum clock drift (rho) in parts per million: hosts' clocks run at between 1 - rho and 1 +
    /// rho times the rate of true time.
    pub(crate) drift_ppm: u32,
    /// Maximum difference between the hosts' wall clocks, in seconds.
    pub(crate) wall_spread_s: u64,
    /// Link quality during the fault phase.
    pub(crate) quality: LinkQuality,
    /// Maximum duration of a durable write on a healthy disk.
    pub(crate) fsync_max: Nanos,
    /// Maximum delay between a deadline and the process handling it.
    pub(crate) loop_lag: Nanos,
    /// A write may replace a queued write of the same kind.
    pub(crate) coalesce: bool,
    /// All stores start empty, so the cluster must bootstrap.
    pub(crate) first_start: bool,
    /// The processes of a run start within this time.
    pub(crate) start_spread: Nanos,
    /// The preemption delay and the minimum interval between preemptions. `None` disables failback.
    pub(crate) preemption: Option<(Nanos, Nanos)>,
    /// How long a voter ranks last after stepping down on request.
    pub(crate) step_down_cooldown: Nanos,
    /// The grace period for stopping leader work. Zero means that there is no leader work.
    pub(crate) work_grace: Nanos,
    /// Share of hosts that have a supervisor, in permille.
    pub(crate) supervised_permille: u64,
    /// Probability that a supervisor dies with its process, in permille.
    pub(crate) supervisor_crash_rate: u64,
    /// Operators keep sending commands after the quorum is healed.
    pub(crate) operates_after_healing: bool,
    /// The enabled kinds of fault.
    pub(crate) fault_kinds: Vec<FaultKind>,
    /// Mean time between two faults.
    pub(crate) fault_gap: Nanos,
    /// Duration of the fault phase.
    pub(crate) fault_span: Nanos,
    /// Rules whose violations are ignored.
    pub(crate) ignored_rules: Vec<&'static str>,
}

/// Picks one of `choices` with probability proportional to its weight.
fn weighted<T: Copy>(rng: &mut Rng, choices: &[(u64, T)]) -> T {
    let total = choices.iter().map(|(weight, _)| weight).sum();
    let mut roll = rng.below(total);
    for &(weight, choice) in choices {
        if roll < weight {
            return choice;
        }
        roll -= weight;
    }
    choices[0].1
}

/// Draws a number in `low..=high`.
pub(crate) fn between(rng: &mut Rng, low: u64, high: u64) -> u64 {
    low + rng.below(high.saturating_sub(low) + 1)
}

/// Returns true with probability `permille` / 1000.
pub(crate) fn chance(rng: &mut Rng, permille: u64) -> bool {
    rng.below(1_000) < permille
}

impl Options {
    /// Draws the parameters of a run.
    pub(crate) fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let rng = &mut rng;
        let voters = weighted(
            rng,
            &[(2, 1), (3, 2), (24, 3), (5, 4), (46, 5), (4, 6), (8, 7), (3, 8), (5, 9)],
        );
        let heartbeat = weighted(rng, &[(3, 20), (4, 50), (4, 100), (2, 250)]) * MS;
        let lease = heartbeat * weighted(rng, &[(2, 2), (4, 3), (6, 4), (1, 8)]);
        let delay_max = weighted(
            rng,
            &[(4, heartbeat / 50), (4, heartbeat / 10), (2, heartbeat / 2), (1, lease)],
        );
        let quality = LinkQuality {
            delay_min: rng.below(delay_max / 2 + 1),
            delay_max,
            loss: weighted(rng, &[(4, 0), (3, 10), (3, 100), (1, 400)]),
            duplicate: weighted(rng, &[(2, 0), (2, 20), (1, 200)]),
            corrupt: weighted(rng, &[(3, 0), (1, 20)]),
            late: weighted(rng, &[(3, 0), (2, 10), (2, 100)]),
            late_max: weighted(rng, &[(2, 2 * lease), (1, 12 * lease)]),
        };
        let density = weighted(rng, &[(2, 150), (3, 350), (1, 600)]);
        let mut kinds: Vec<FaultKind> =
            FAULT_KINDS.into_iter().filter(|_| chance(rng, density)).collect();
        if kinds.is_empty() {
            kinds.push(FaultKind::Crash);
        }
        let observers = match rng.below(1_000) {
            0 => between(rng, 60, 200),
            1..10 => between(rng, 9, 40),
            10..60 => between(rng, 3, 8),
            _ => weighted(rng, &[(8, 0), (1, 1), (1, 2)]),
        };
        let is_large = observers > 8;
        // The shortest lease must span two heartbeats.
        if is_large || lease < 4 * heartbeat {
            kinds.retain(|&kind| kind != FaultKind::OtherLease);
        }
        // If one voter is a quorum, no other node can tell its twin that the name is taken.
        if voters < 2 || (voters == 2 && kinds.contains(&FaultKind::WrongVoters)) {
            kinds.retain(|&kind| kind != FaultKind::Twin);
        }
        let mut twin = None;
        if kinds.contains(&FaultKind::Twin) {
            twin = Some(rng.below(voters as u64) as usize);
        }
        let mut wrong_voters = None;
        if kinds.contains(&FaultKind::WrongVoters) {
            let without = WrongVoters::Without(rng.below(voters as u64) as usize);
            let with_observer = observers > 0 && chance(rng, 500);
            wrong_voters =
                if with_observer { Some(WrongVoters::WithObserver) } else { Some(without) };
            if voters == 1 && !with_observer {
                wrong_voters = None;
                kinds.retain(|&kind| kind != FaultKind::WrongVoters);
            }
        }
        let extra_rng = &mut Rng::new(seed ^ 0x6ead);
        let preemption = (!is_large && chance(extra_rng, 400)).then(|| {
            let delay = lease * weighted(extra_rng, &[(2, 1), (1, 4)]);
            (delay, lease * weighted(extra_rng, &[(1, 4), (2, 12)]))
        });
        let step_down_cooldown = weighted(extra_rng, &[(2, 600 * SECOND), (3, 4 * lease), (1, 0)]);
        let grace_divisor = if kinds.contains(&FaultKind::OtherLease) { 16 } else { 8 };
        let work_grace =
            weighted(extra_rng, &[(2, 0), (2, lease / grace_divisor), (2, lease / 16)]);
        let supervised = weighted(extra_rng, &[(2, 0), (1, 500), (2, 1_000)]);
        let operates_after_healing = kinds.contains(&FaultKind::Operator) && chance(extra_rng, 500);
        let fault_span = lease * if is_large { between(rng, 4, 8) } else { between(rng, 6, 30) };
        if chance(extra_rng, density) {
            kinds.push(FaultKind::Container);
        }
        // A restored record may predate the longest lease that the voter has promised.
        if chance(extra_rng, density) && !kinds.contains(&FaultKind::OtherLease) {
            kinds.push(FaultKind::Restore);
        }
        let streams = weighted(&mut Rng::new(seed ^ 0x7c9), &[(3, 0), (1, 300), (1, 1_000)]);
        let has_key = chance(&mut Rng::new(seed ^ 0x6e7), 500);
        let drawn = Self {
            seed,
            voters,
            stream_permille: streams,
            has_key,
            observers: observers as usize,
            open_membership: observers > 0 && chance(rng, 300),
            twin,
            wrong_voters,
            voter_changes: false,
            replace_after: 0,
            voter_count: 0,
            ineligible: if voters > 2 && chance(rng, 100) { 1 } else { 0 },
            heartbeat,
            lease,
            shortest_lease: chance(extra_rng, 500).then_some(2 * heartbeat),
            lease_memory: weighted(
                &mut Rng::new(seed ^ 0x1ea5e),
                &[(1, LeaseMemory::Short), (1, LeaseMemory::Long)],
            ),
            election_timeout: weighted(rng, &[(1, lease / 2), (3, lease), (1, 2 * lease)]),
            probe_interval: weighted(rng, &[(3, heartbeat), (1, 2 * heartbeat)]),
            peer_timeout: lease * weighted(rng, &[(3, 1), (1, 4)]),
            drift_ppm: weighted(rng, &[(1, 100), (4, 10_000), (1, 50_000)]),
            wall_spread_s: weighted(rng, &[(1, 0), (1, 2), (1, 600)]),
            quality,
            fsync_max: weighted(rng, &[(3, MS), (3, 10 * MS), (1, lease / 2)]),
            loop_lag: weighted(rng, &[(2, MS / 10), (2, 2 * MS), (1, heartbeat / 2)]),
            coalesce: chance(rng, 300),
            first_start: chance(rng, 300),
            start_spread: weighted(rng, &[(1, MS), (2, lease), (1, 4 * lease)]),
            preemption,
            step_down_cooldown,
            work_grace,
            supervised_permille: supervised,
            supervisor_crash_rate: 150,
            operates_after_healing,
            fault_kinds: kinds,
            fault_gap: weighted(rng, &[(1, lease / 4), (3, lease), (2, 4 * lease)]),
            fault_span,
            // With a key, the leader may admit the twin's copied disk, which makes the twin the
            // voter. The safety rules must still hold.
            ignored_rules: if has_key && twin.is_some() {
                vec!["I6", "I7", "I8", "I9", "agreement"]
            } else {
                Vec::new()
            },
        };
        // The daemon refuses to start unless the peer timeout spans two probe intervals.
        Self { peer_timeout: drawn.peer_timeout.max(2 * drawn.probe_interval), ..drawn }
    }

    /// Returns the total number of hosts.
    pub(crate) fn hosts(&self) -> usize {
        self.voters + self.observers + usize::from(self.twin.is_some())
    }

    /// Returns how many hosts, counted from the first, may appear in a voter list. This includes an
    /// observer that is listed by mistake.
    pub(crate) fn max_voters(&self) -> usize {
        if self.voter_changes { self.hosts() } else { self.voters + 1 }
    }

    /// Returns whether old datagrams are replayed.
    pub(crate) fn replays(&self) -> bool {
        self.fault_kinds.contains(&FaultKind::Replay)
    }

    /// Returns the shortest and longest lease that a host may be configured with.
    pub(crate) fn lease_range(&self) -> (Nanos, Nanos) {
        if !self.fault_kinds.contains(&FaultKind::OtherLease) {
            return (self.lease, self.lease);
        }
        let scale = |permille: Option<&u64>| self.lease * permille.unwrap_or(&1_000) / 1_000;
        (scale(OTHER_LEASES.iter().min()), scale(OTHER_LEASES.iter().max()))
    }

    /// Returns a fault-free cluster with the timings of the loopback configuration.
    pub(crate) fn quiet(voters: usize) -> Self {
        Self {
            seed: 1,
            voters,
            stream_permille: 0,
            has_key: false,
            observers: 0,
            open_membership: false,
            twin: None,
            wrong_voters: None,
            voter_changes: false,
            replace_after: 0,
            voter_count: 0,
            ineligible: 0,
            heartbeat: 100 * MS,
            lease: 400 * MS,
            shortest_lease: None,
            lease_memory: LeaseMemory::Short,
            election_timeout: 400 * MS,
            probe_interval: 100 * MS,
            peer_timeout: 400 * MS,
            drift_ppm: 10_000,
            wall_spread_s: 0,
            quality: LinkQuality::reliable(MS),
            fsync_max: 2 * MS,
            loop_lag: 0,
            coalesce: false,
            first_start: false,
            start_spread: 0,
            preemption: None,
            step_down_cooldown: 600 * SECOND,
            work_grace: 0,
            supervised_permille: 0,
            supervisor_crash_rate: 0,
            operates_after_healing: false,
            fault_kinds: Vec::new(),
            fault_gap: 400 * MS,
            fault_span: 0,
            ignored_rules: Vec::new(),
        }
    }
}

impl LinkQuality {
    /// Returns a lossless link with a one-way delay of at most `delay_max`.
    pub(crate) const fn reliable(delay_max: Nanos) -> Self {
        Self {
            delay_min: delay_max / 4,
            delay_max,
            loss: 0,
            duplicate: 0,
            corrupt: 0,
            late: 0,
            late_max: 0,
        }
    }
}
