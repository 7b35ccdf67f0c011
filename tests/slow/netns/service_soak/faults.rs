//! Injects faults and repairs them.

use core::time::Duration;
use ringrift_proto::locks::FAILBACK_DELAY;
use rustix::process::{Pid, Signal};
use std::time::Instant;

use super::Soak;
use super::checks::{Flap, LOST_MACHINE_BOUND, OUTAGE_BOUND, TTL};
use super::machines::{Health, MACHINES, PAIR, SERVERS, WITH_COMMAND, signal_all, virtual_ip};
use support::lan;
use support::network::Links;
use support::process::Process;

/// A kind of process on a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    Node,
    Lock,
    Watchdog,
    Helper,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Kill(&'static [Target]),
    Freeze(&'static [Target]),
    Isolate,
    DropInbound,
    DropOutbound,
    /// Like `DropInbound`, for long enough that the address would return to its preferred server.
    StayDeaf,
    /// The same for `DropOutbound`.
    StayMute,
    /// Cuts the link between the servers, both of which still reach the witness.
    CutServers,
    PullCable,
    PowerCut,
    FailCheck,
    /// The check fails for long enough to count, again and again.
    Flap,
    /// The check keeps failing, but never three times in a row.
    Flicker,
    Drain,
}

const TARGETS: [&[Target]; 7] = [
    &[Target::Node],
    &[Target::Lock],
    &[Target::Watchdog],
    &[Target::Helper],
    &[Target::Lock, Target::Watchdog],
    &[Target::Lock, Target::Watchdog, Target::Helper],
    &[Target::Node, Target::Lock, Target::Watchdog, Target::Helper],
];

/// Faults that can coincide with each other and with signals.
const CONDITIONS: [Fault; 6] = [
    Fault::Isolate,
    Fault::DropInbound,
    Fault::DropOutbound,
    Fault::PullCable,
    Fault::PowerCut,
    Fault::FailCheck,
];

/// Faults whose expected outcome is defined only in an otherwise healthy cluster.
const SOLE_FAULTS: [Fault; 6] = [
    Fault::StayDeaf,
    Fault::StayMute,
    Fault::CutServers,
    Fault::Flap,
    Fault::Flicker,
    Fault::Drain,
];

/// The number of periods for which a check flaps.
const FLAP_PERIODS: u32 = 3;

/// How long a rebooted voter does not vote, with a second for its start.
const ABSTENTION: Duration = Duration::from_secs(12);

/// The faults that are in effect together, and the state needed to repair them.
#[derive(Default)]
struct Round {
    /// The machines that do not count towards a quorum.
    absent: Vec<usize>,
    /// The other servers that cannot be expected to serve.
    impaired: Vec<usize>,
    /// The links that drop everything, as (receiver, sender).
    cuts: Vec<(usize, usize)>,
    frozen: Vec<Pid>,
    powered_off: Vec<usize>,
    drained: Option<usize>,
}

impl Round {
    /// Returns whether a healthy server has a quorum.
    fn can_serve(&self) -> bool {
        let present =
            Vec::from_iter((0..MACHINES).filter(|machine| !self.absent.contains(machine)));
        let is_healthy = |server| present.contains(server) && !self.impaired.contains(server);
        present.len() > MACHINES / 2 && SERVERS.iter().any(is_healthy)
    }
}

impl Soak {
    /// Injects each fault at least once, in random order.
    pub(super) fn inject_every_fault(&mut self) {
        let signals = TARGETS.into_iter().flat_map(|each| [Fault::Kill(each), Fault::Freeze(each)]);
        let combinable: Vec<Fault> = signals.chain(CONDITIONS).collect();
        let mut faults = [combinable.as_slice(), &SOLE_FAULTS].concat();
        self.rng.shuffle(&mut faults);
        for fault in faults {
            let mut round = Round::default();
            self.pause(Duration::from_secs(1));
            // A fault on a server without an address would test little.
            let service = match fault {
                Fault::Kill(targets) | Fault::Freeze(targets)
                    if targets.contains(&Target::Watchdog) =>
                {
                    WITH_COMMAND
                }
                _ => self.pick(&PAIR),
            };
            let server = self.run_until("a holder", |soak| {
                soak.machines.addresses.holders(virtual_ip(service)).pop()
            });
            self.inject(fault, server, &mut round);
            let is_sole = SOLE_FAULTS.contains(&fault);
            if !is_sole && self.rng.below(2) == 0 {
                self.pause(Duration::from_secs(2));
                let (second, machine) = (self.pick(&combinable), self.pick(&[server, 0, 1, 2]));
                self.inject(second, machine, &mut round);
            }
            // Most faults outlast the bound. The rest are repaired in the middle of a failover.
            if is_sole || self.rng.below(4) > 0 {
                let is_lasting = matches!(fault, Fault::StayDeaf | Fault::StayMute);
                let wait = if is_lasting { FAILBACK_DELAY + OUTAGE_BOUND } else { Duration::ZERO };
                self.run_for(wait + OUTAGE_BOUND + Duration::from_millis(500));
            } else {
                self.pause(TTL);
            }
            self.repair(&round);
            self.settle();
        }

        // Warnings are delayed, so the last fault can still raise one until the voters have
        // reported that they reach each other again.
        self.run_until("a successor for every service", |soak| soak.machines.failover_ready());
        self.run_until("the warnings to clear", |soak| {
            soak.machines.service_warning().is_none().then_some(())
        });
        self.stay_calm();
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.rng.below(items.len() as u64) as usize]
    }

    fn pause(&mut self, longest: Duration) {
        let duration = self.rng.duration_below(longest);
        self.run_for(duration);
    }

    pub(super) fn settle(&mut self) {
        let ttls = self.run_until("the services to settle", |soak| soak.machines.settled_ttls());
        assert_eq!(ttls, [TTL.as_secs_f64(); 4]);
        self.history.record_settled();
    }

    fn begin_phase(&mut self, description: &str, round: &Round, bound: Duration) {
        let line = format!("{:.3} {description}", jiff::Timestamp::now());
        println!("{line}");
        self.history.begin_phase(line, round.can_serve().then_some(bound));
    }

    fn inject(&mut self, fault: Fault, machine: usize, round: &mut Round) {
        let affects_quorum = match fault {
            Fault::Kill(targets) | Fault::Freeze(targets) => targets.contains(&Target::Node),
            Fault::Isolate | Fault::DropInbound | Fault::DropOutbound | Fault::PowerCut => true,
            Fault::StayDeaf | Fault::StayMute => true,
            _ => false,
        };
        if affects_quorum { &mut round.absent } else { &mut round.impaired }.push(machine);
        let is_only_loss = matches!(fault, Fault::Isolate | Fault::PowerCut)
            && self.history.phases_since_settled() == 0;
        let bound = if is_only_loss { LOST_MACHINE_BOUND } else { OUTAGE_BOUND };
        self.begin_phase(&format!("{fault:?} on machine {machine}"), round, bound);

        let seconds = Duration::from_secs_f64;
        match fault {
            Fault::Kill(targets) => self.kill(machine, targets),
            Fault::Freeze(targets) => {
                let pids = self.pids(machine, targets);
                signal_all(&pids, Signal::STOP);
                round.frozen.extend(pids);
            }
            Fault::Isolate => self.cut(round, |to, from| to == machine || from == machine),
            Fault::DropInbound | Fault::StayDeaf => self.cut(round, |to, _| to == machine),
            Fault::DropOutbound | Fault::StayMute => self.cut(round, |_, from| from == machine),
            Fault::CutServers => {
                self.cut(round, |to, from| SERVERS.contains(&to) && SERVERS.contains(&from));
            }
            Fault::PowerCut => self.cut_power(machine, round),
            // The witness has neither a cable to the client nor a check.
            Fault::PullCable | Fault::FailCheck if !SERVERS.contains(&machine) => {}
            Fault::PullCable => self.machines.lan.switch.set_cable(machine, false),
            Fault::FailCheck => self.machines.health[machine] = Health::Down,
            Fault::Flap => self.flap(machine, seconds(4.0), seconds(7.5)),
            Fault::Flicker => self.flap(machine, seconds(1.5), seconds(3.7)),
            Fault::Drain => {
                self.operate(machine, "drain");
                round.drained = Some(machine);
            }
        }
    }

    fn repair(&mut self, round: &Round) {
        let rebooted = Round { absent: round.powered_off.clone(), ..Round::default() };
        self.begin_phase("repair", &rebooted, OUTAGE_BOUND);
        self.machines.network.heal();
        signal_all(&round.frozen, Signal::CONT);
        SERVERS.into_iter().for_each(|server| self.machines.lan.switch.set_cable(server, true));
        self.machines.health = [Health::Up; 2];
        self.machines.restarts_locks = [true; MACHINES];
        let running = self.machines.cluster.running();
        for machine in (0..MACHINES).filter(|machine| !running.contains(machine)) {
            self.machines.start_node(machine);
        }
        if let Some(machine) = round.drained {
            self.operate(machine, "resume");
        }
        if !round.powered_off.is_empty() {
            self.run_for(ABSTENTION);
            self.begin_phase("rebooted voters vote again", &Round::default(), OUTAGE_BOUND);
        }
    }

    /// Returns the `targets` on `machine`. Those that are missing must be due to an earlier fault.
    fn pids(&mut self, machine: usize, targets: &[Target]) -> Vec<Pid> {
        let machines = &mut self.machines;
        let is_running = machines.cluster.running().contains(&machine);
        let mut pids = Vec::new();
        for target in targets {
            let found = match target {
                Target::Node if is_running => vec![machines.cluster.process(machine).pid()],
                Target::Node => Vec::new(),
                Target::Lock => machines.locks(machine),
                Target::Watchdog => machines.processes_named(machine, "leader-work"),
                Target::Helper => machines.processes_named(machine, "ringrift-addr"),
            };
            let is_first_fault = self.history.phases_since_settled() == 1;
            assert!(!(found.is_empty() && is_first_fault), "no {target:?} on machine {machine}");
            pids.extend(found);
        }
        pids
    }

    fn kill(&mut self, machine: usize, targets: &[Target]) {
        // Stop the processes first, so that none can react to the death of another.
        let pids = self.pids(machine, targets);
        signal_all(&pids, Signal::STOP);
        signal_all(&pids, Signal::KILL);
        if targets.contains(&Target::Lock) {
            self.machines.restarts_locks[machine] = false;
        }
        if targets.contains(&Target::Node) {
            self.reap_node(machine);
        }
    }

    fn reap_node(&mut self, machine: usize) {
        if self.machines.cluster.running().contains(&machine) {
            self.machines.cluster.kill(machine);
        }
    }

    fn cut(&self, round: &mut Round, is_cut: impl Fn(usize, usize) -> bool) {
        for receiver in 0..MACHINES {
            let senders = (0..MACHINES).filter(|&sender| is_cut(receiver, sender));
            round.cuts.extend(senders.map(|sender| (receiver, sender)));
        }
        let links = Links::full_mesh(MACHINES).except(|to, from| round.cuts.contains(&(to, from)));
        self.machines.network.set(&links);
    }

    fn cut_power(&mut self, machine: usize, round: &mut Round) {
        self.machines.restarts_locks[machine] = false;
        // The second pass catches processes that were forked during the first.
        signal_all(&self.machines.processes(machine), Signal::STOP);
        signal_all(&self.machines.processes(machine), Signal::STOP);
        if SERVERS.contains(&machine) {
            let interface = lan::interface(machine);
            self.machines.cluster.net(machine).ip(&format!("-4 address flush {interface} dynamic"));
            self.machines.lan.switch.set_cable(machine, false);
        }
        self.cut(round, |to, from| to == machine || from == machine);
        self.run_until("a machine's processes to die", |soak| {
            let pids = soak.machines.processes(machine);
            signal_all(&pids, Signal::KILL);
            pids.is_empty().then_some(())
        });
        self.reap_node(machine);
        self.machines.cluster.forget_promises(machine);
        round.powered_off.push(machine);
    }

    /// Makes the check of `server` fail for `down` in each `period`, until the repair.
    fn flap(&mut self, server: usize, down: Duration, period: Duration) {
        let since = Instant::now();
        self.machines.health[server] = Health::Flapping { since, down, period };
        self.run_for(period * FLAP_PERIODS);
        self.history.flaps.push(Flap { server, down, period: since..Instant::now() });
    }

    /// Runs an operator's command on `machine`, and asserts that it succeeds.
    fn operate(&mut self, machine: usize, subcommand: &str) {
        let mut command = self.machines.command(machine);
        command.arg(subcommand);
        let mut process = Process::start(command, self.machines.dir(), "operator");
        let status = self.run_until(subcommand, |_| process.wait_timeout(Duration::ZERO));
        assert!(status.success(), "{subcommand} on machine {machine}: {}", process.log());
    }
}
