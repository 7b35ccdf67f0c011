//! The fault schedule, drawn from the seed before the run starts.

use ringrift_proto::rng::Rng;

use crate::host::CrashKind;
use crate::network::{Flap, Topology};
use crate::operator::{self, Operation};
use crate::options::{FaultKind, MS, Nanos, OTHER_LEASES, Options, between, chance};

/// The host that a fault affects.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target {
    /// The current leader, or this host if there is none.
    Leader(usize),
    Host(usize),
}

#[derive(Clone, Debug)]
pub(crate) enum Fault {
    /// Replaces the network topology.
    Topology(Topology),
    /// Drops all of the target's inbound traffic.
    Deafen(Target),
    /// Drops all of the target's outbound traffic.
    Silence(Target),
    /// A link starts flapping.
    Flap(Flap),
    /// All links stop flapping.
    StopFlapping,
    /// A process crashes after `after` more outputs and restarts after `down`.
    Crash { target: Target, crash_kind: CrashKind, after: u64, down: Nanos },
    /// All processes crash simultaneously.
    CrashAll { crash_kind: CrashKind, down: Nanos },
    /// These hosts are lost simultaneously, and return after `down`.
    MassLoss { hosts: Vec<usize>, down: Nanos },
    /// A process shuts down gracefully and restarts after `down`.
    Stop { target: Target, down: Nanos },
    /// A process is paused after `after` more outputs.
    Pause { target: Target, after: u64, duration: Nanos },
    /// A host is suspended.
    Suspend { target: Target, duration: Nanos },
    /// A wall clock is stepped to `ahead_s` seconds ahead of true time.
    WallStep { host: usize, ahead_s: i64 },
    /// Earlier datagrams are delivered again.
    Replay { count: u64 },
    /// The twin starts, with either a copy of the original's store or an empty one.
    Twin { copy: bool },
    /// The twin is killed.
    KillTwin,
    /// A host restarts with the wrong voter list, or with the correct one.
    Voters { host: usize, wrong: bool, down: Nanos },
    /// A host restarts with its lease scaled to `permille` of the original.
    Lease { host: usize, permille: u64, down: Nanos },
    /// Writes take up to `up_to` for a while.
    SlowDisk { target: Target, up_to: Nanos, duration: Nanos },
    /// Writes fail for a while.
    FailDisk { target: Target, duration: Nanos },
    /// An operator asks for an election.
    Trigger(Target),
    /// An operator sends a command to a host, or the host's health or leader work changes.
    Operator { target: Target, operation: Operation },
}

/// Draws the faults of a run with their times, in chronological order.
pub(crate) fn schedule(options: &Options, rng: &mut Rng) -> Vec<(Nanos, Fault)> {
    let mut faults = Vec::new();
    let mut at = options.start_spread;
    if options.fault_kinds.is_empty() {
        return faults;
    }
    loop {
        at += between(rng, 0, 2 * options.fault_gap);
        if at >= options.fault_span {
            return faults;
        }
        let kind = options.fault_kinds[rng.below(options.fault_kinds.len() as u64) as usize];
        faults.push((at, draw(kind, options, rng)));
    }
}

/// Draws the simultaneous loss of at least three hosts, for some runs in which three can survive.
pub(crate) fn mass_loss(options: &Options) -> Option<(Nanos, Fault)> {
    let rng = &mut Rng::new(options.seed ^ 0x1055);
    let count = options.voters + options.observers;
    if count < 6 || options.observers == 0 || options.fault_kinds.is_empty() || chance(rng, 500) {
        return None;
    }
    let mut hosts: Vec<usize> = (0..count).collect();
    rng.shuffle(&mut hosts);
    hosts.truncate(between(rng, 3, count as u64 - 3) as usize);
    let at = between(rng, options.fault_span / 4, options.fault_span * 3 / 4);
    let down = (options.probe_interval * between(rng, 2, 20)).min(options.fault_span - at);
    Some((at, Fault::MassLoss { hosts, down }))
}

fn draw(kind: FaultKind, options: &Options, rng: &mut Rng) -> Fault {
    let hosts = if chance(rng, 600) { options.voters } else { options.hosts() };
    let host = rng.below(hosts as u64) as usize;
    let target = if chance(rng, 500) { Target::Leader(host) } else { Target::Host(host) };
    let lease = options.lease;
    let after = if chance(rng, 300) { 0 } else { rng.below(40) };
    let down = match rng.below(4) {
        0 => between(rng, 0, 5 * MS),
        1 => between(rng, 0, lease / 2),
        2 => between(rng, 0, 2 * lease),
        _ => between(rng, 0, 6 * lease),
    };
    match kind {
        FaultKind::Cut => match rng.below(10) {
            0 => Fault::Deafen(target),
            1 => Fault::Silence(target),
            2 | 3 => Fault::Topology(Topology::Connected),
            _ => Fault::Topology(draw_topology(options.hosts(), rng)),
        },
        FaultKind::Flap => {
            let hosts = options.hosts() as u64;
            let periods = [options.heartbeat, lease / 2, lease];
            if chance(rng, 250) {
                return Fault::StopFlapping;
            }
            Fault::Flap(Flap {
                from: host,
                to: rng.below(hosts) as usize,
                period: periods[rng.below(3) as usize],
            })
        }
        FaultKind::Crash if chance(rng, 60) => {
            Fault::CrashAll { crash_kind: CrashKind::Killed, down }
        }
        FaultKind::Crash => Fault::Crash { target, crash_kind: CrashKind::Killed, after, down },
        FaultKind::Reboot => Fault::Crash { target, crash_kind: CrashKind::Reboot, after, down },
        FaultKind::Container => {
            let kinds = [CrashKind::Container, CrashKind::Runtime, CrashKind::Moved];
            Fault::Crash { target, crash_kind: kinds[rng.below(3) as usize], after, down }
        }
        FaultKind::Restore => {
            let (in_place, rebooted) = (chance(rng, 500), chance(rng, 700));
            Fault::Crash {
                target,
                crash_kind: CrashKind::Restored { in_place, rebooted },
                after,
                down,
            }
        }
        FaultKind::Wipe if chance(rng, 60) => {
            Fault::CrashAll { crash_kind: CrashKind::Wiped, down }
        }
        FaultKind::Wipe => Fault::Crash { target, crash_kind: CrashKind::Wiped, after, down },
        FaultKind::Stop => Fault::Stop { target, down },
        FaultKind::Pause => {
            let duration = match rng.below(3) {
                0 => between(rng, 0, lease / 2),
                1 => between(rng, lease / 2, 2 * lease),
                _ => between(rng, lease, 10 * lease),
            };
            Fault::Pause { target, after, duration }
        }
        FaultKind::Disk => {
            let duration = between(rng, 0, 3 * lease);
            if chance(rng, 500) {
                Fault::FailDisk { target, duration }
            } else {
                Fault::SlowDisk { target, up_to: between(rng, MS, 2 * lease), duration }
            }
        }
        FaultKind::Trigger => Fault::Trigger(target),
        FaultKind::Operator => Fault::Operator { target, operation: operator::draw(options, rng) },
        FaultKind::Suspend => {
            let duration = match rng.below(2) {
                0 => between(rng, 0, 2 * lease),
                _ => between(rng, lease, 10 * lease),
            };
            Fault::Suspend { target, duration }
        }
        FaultKind::WallStep => {
            Fault::WallStep { host, ahead_s: between(rng, 0, 1_200) as i64 - 600 }
        }
        FaultKind::Replay => Fault::Replay { count: between(rng, 1, 16) },
        FaultKind::Twin if chance(rng, 300) => Fault::KillTwin,
        FaultKind::Twin => Fault::Twin { copy: chance(rng, 500) },
        FaultKind::WrongVoters => Fault::Voters { host, wrong: chance(rng, 600), down },
        FaultKind::OtherLease => {
            let permille = OTHER_LEASES[rng.below(OTHER_LEASES.len() as u64) as usize];
            Fault::Lease { host, permille, down }
        }
    }
}

/// Draws a topology over a random permutation of the hosts.
fn draw_topology(hosts: usize, rng: &mut Rng) -> Topology {
    let mut order: Vec<usize> = (0..hosts).collect();
    rng.shuffle(&mut order);
    let groups = |limits: &[usize]| {
        let mut group = vec![0; hosts];
        for (position, &host) in order.iter().enumerate() {
            group[host] = limits.iter().filter(|&&limit| position >= limit).count();
        }
        group
    };
    match rng.below(8) {
        0 => Topology::Split(groups(&[hosts / 2])),
        1 => Topology::Split(groups(&[1])),
        2 => Topology::Split(groups(&[hosts * 2 / 5, hosts * 4 / 5])),
        3 => Topology::Star(order[0]),
        4 => Topology::Bridge(groups(&[hosts / 2]), order[0]),
        5 if hosts >= 4 => Topology::OnlyThrough(vec![(order[0], order[1]), (order[2], order[3])]),
        6 => {
            let mut cut = Vec::new();
            for from in 0..hosts {
                for to in 0..hosts {
                    if chance(rng, 330) {
                        cut.push((from, to));
                    }
                }
            }
            Topology::Links(cut)
        }
        _ => Topology::Chain(order),
    }
}
