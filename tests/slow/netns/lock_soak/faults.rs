//! Injects faults and repairs them.

use core::time::Duration;
use rustix::process::{Pid, Signal, kill_process_group};
use std::fs;

use super::Soak;
use super::history::{Disruption, Outage, now};
use super::machines::{LEASES, MACHINES, signal_all};
use super::workload::{lock_names, pick};
use support::NAMES;
use support::network::Links;
use support::process::Process;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FaultKind {
    KillNode,
    FreezeNode,
    KillClient,
    KillWatchdog,
    /// SIGSTOP to `lock` or `once`, and sometimes to its command as well, as after Ctrl-Z.
    FreezeClient,
    /// SIGTERM to every process of a machine, and SIGKILL to those that remain.
    Reboot,
    /// Every process of a machine stops at once. Data that was written but not synced survives.
    PowerCut,
    Isolate,
    DropInbound,
    DropOutbound,
    /// Cuts one link only.
    CutFromLeader,
    PacketLoss,
    SlowLinks,
    ChangeLease,
    RestartAllNodes,
    StepDown,
    MoveLock,
    ReplaceVoter,
}

/// Faults that last for a while, any two of which can coincide.
const CONDITIONS: [FaultKind; 13] = [
    FaultKind::KillNode,
    FaultKind::FreezeNode,
    FaultKind::KillClient,
    FaultKind::KillWatchdog,
    FaultKind::FreezeClient,
    FaultKind::Reboot,
    FaultKind::PowerCut,
    FaultKind::Isolate,
    FaultKind::DropInbound,
    FaultKind::DropOutbound,
    FaultKind::CutFromLeader,
    FaultKind::PacketLoss,
    FaultKind::SlowLinks,
];

/// Procedures that an operator carries out.
const OPERATIONS: [FaultKind; 5] = [
    FaultKind::ChangeLease,
    FaultKind::RestartAllNodes,
    FaultKind::StepDown,
    FaultKind::MoveLock,
    FaultKind::ReplaceVoter,
];

/// Conditions that still let an operation complete.
const BACKGROUND_CONDITIONS: [FaultKind; 2] = [FaultKind::FreezeClient, FaultKind::PacketLoss];

/// The ways in which the leader's machine is lost without warning.
const MACHINE_FAILURES: [FaultKind; 3] =
    [FaultKind::PowerCut, FaultKind::FreezeNode, FaultKind::Isolate];

/// How long the leader's machine stays lost. Holders are told to stop within this time unless
/// another leader renews their locks.
const MACHINE_FAILURE_DURATION: Duration = Duration::from_secs(18);

/// The upper limits for the duration of a condition. The longest exceeds the default TTL.
const MAX_DURATIONS_SECS: [u64; 6] = [2, 4, 6, 8, 10, 20];

/// How long a client may take to send its first request, in seconds.
const CLIENT_STARTUP_SECS: f64 = 1.5;

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// The faults that are in effect together, and the state needed to repair them.
#[derive(Default)]
struct Round {
    leader: usize,
    /// The length of its lease before it failed, in seconds.
    lease_secs: f64,
    /// The machines that are down or cut off, and since when.
    outages: Vec<(usize, f64)>,
    /// The links that drop everything, as (receiver, sender).
    cuts: Vec<(usize, usize)>,
    loss_percent: u8,
    stopped_nodes: Vec<usize>,
    frozen_nodes: Vec<usize>,
    frozen_clients: Vec<usize>,
}

impl Round {
    fn affects(&self, machine: usize) -> bool {
        self.outages.iter().any(|outage| outage.0 == machine)
    }
}

impl Soak {
    /// Injects each kind of fault at least once, in random order.
    pub(super) fn inject_every_fault(&mut self) {
        let mut kinds = [CONDITIONS.as_slice(), &OPERATIONS].concat();
        self.rng.shuffle(&mut kinds);
        for kind in kinds {
            let mut round = Round { leader: self.leader(), ..Round::default() };
            self.pause(Duration::from_millis(500), Duration::from_secs(2));
            let started = now();
            let is_operation = OPERATIONS.contains(&kind);
            if self.rng.below(2) == 0 {
                let concurrent_fault = pick(
                    &mut self.rng,
                    if is_operation { &BACKGROUND_CONDITIONS } else { &CONDITIONS },
                );
                self.inject(concurrent_fault, &mut round);
                self.pause(Duration::ZERO, Duration::from_secs(2));
            }
            self.inject(kind, &mut round);
            if !is_operation {
                let longest = Duration::from_secs(pick(&mut self.rng, &MAX_DURATIONS_SECS));
                self.pause(longest / 2, longest);
            }
            self.repair(round);
            self.leader();
            self.history
                .disruptions
                .push(Disruption { period: started..now(), sole_failure: None });
        }
    }

    /// Fails the leader's machine while every other machine holds a lock with the default TTL. The
    /// cluster must have settled.
    pub(super) fn fail_leader(&mut self) {
        let leader = self.leader();
        let Self { workload, machines, history, .. } = self;
        let hold = MACHINE_FAILURE_DURATION + Duration::from_secs(2);
        let holders: Vec<usize> = (0..MACHINES)
            .filter(|&machine| machine != leader)
            .map(|machine| workload.hold_steady_lock(machines, history, machine, hold))
            .collect();
        self.run_until("the steady locks to be acquired", |soak| {
            holders.iter().all(|&id| soak.history.clients[id].start.is_some()).then_some(())
        });
        let mut round = Round { leader, ..Round::default() };
        let started = now();
        let kind = pick(&mut self.rng, &MACHINE_FAILURES);
        self.inject_on(leader, kind, &mut round);
        self.run_for(MACHINE_FAILURE_DURATION);
        self.repair(round);
        self.leader();
        let disruption = Disruption { period: started..now(), sole_failure: Some(leader) };
        self.history.disruptions.push(disruption);
        self.run_until("the steady locks to be released", |soak| {
            holders.iter().all(|&id| soak.history.clients[id].exit.is_some()).then_some(())
        });
    }

    fn pause(&mut self, shortest: Duration, longest: Duration) {
        let duration = shortest + self.rng.duration_below(longest - shortest);
        self.run_for(duration);
    }

    fn inject(&mut self, kind: FaultKind, round: &mut Round) {
        let machine = self.pick_machine(round);
        self.inject_on(machine, kind, round);
    }

    fn inject_on(&mut self, machine: usize, kind: FaultKind, round: &mut Round) {
        let leader = round.leader;
        if !round.affects(leader) {
            let status = self.machines.cluster.status(leader);
            round.lease_secs = round.lease_secs.max(status.0["lease_length"].as_f64().unwrap());
        }

        let detail = match kind {
            FaultKind::KillNode => {
                round.outages.push((machine, now()));
                round.stopped_nodes.push(machine);
                self.machines.cluster.kill(machine);
                format!("machine {machine}")
            }
            FaultKind::FreezeNode => {
                round.outages.push((machine, now()));
                round.frozen_nodes.push(machine);
                self.machines.cluster.signal(machine, Signal::STOP);
                format!("machine {machine}")
            }
            FaultKind::KillClient | FaultKind::KillWatchdog | FaultKind::FreezeClient => {
                format!("clients {:?}", self.signal_clients(kind, round))
            }
            FaultKind::Reboot => {
                self.shut_down(machine, round);
                format!("machine {machine}")
            }
            FaultKind::PowerCut => {
                self.cut_power(machine, round);
                format!("machine {machine}")
            }
            FaultKind::Isolate | FaultKind::DropInbound | FaultKind::DropOutbound => {
                self.cut(machine, round, |receiver, sender| {
                    (receiver == machine && kind != FaultKind::DropOutbound)
                        || (sender == machine && kind != FaultKind::DropInbound)
                });
                format!("machine {machine}")
            }
            FaultKind::CutFromLeader => {
                let machine = if machine == leader { (leader + 1) % MACHINES } else { machine };
                self.cut(machine, round, |receiver, sender| {
                    [(machine, leader), (leader, machine)].contains(&(receiver, sender))
                });
                format!("machine {machine}")
            }
            FaultKind::PacketLoss => {
                round.loss_percent = pick(&mut self.rng, &[5, 15, 30]);
                self.apply_links(round);
                format!("{} %", round.loss_percent)
            }
            FaultKind::SlowLinks => {
                let one_way = Duration::from_millis(pick(&mut self.rng, &[100, 250, 500, 500]));
                self.machines.network.set_delay(one_way.mul_f64(0.8)..one_way);
                format!("round trip up to {:?}", 2 * one_way)
            }
            FaultKind::ChangeLease => self.change_lease(),
            FaultKind::RestartAllNodes => self.restart_all_nodes(round),
            FaultKind::StepDown => self.step_down(),
            FaultKind::MoveLock => self.move_lock(),
            FaultKind::ReplaceVoter => self.replace_voter(round),
        };
        *self.history.faults.entry(format!("{kind:?}")).or_default() += 1;
        let line = format!("fault {kind:?}: {detail} (leader {leader})");
        println!("{:.2} {line}", now());
        self.history.note(line);
    }

    fn repair(&mut self, round: Round) {
        self.history.note("repair");
        self.machines.network.heal();
        self.machines.network.set_delay(Duration::ZERO..Duration::ZERO);
        for &machine in &round.frozen_nodes {
            self.machines.cluster.signal(machine, Signal::CONT);
        }
        for &machine in &round.stopped_nodes {
            self.machines.start_node(machine);
        }
        self.machines.is_up = [true; MACHINES];
        for (id, pid) in self.workload.running().filter(|(id, _)| round.frozen_clients.contains(id))
        {
            let _ = kill_process_group(pid, Signal::CONT);
            let frozen = &mut self.history.clients[id].frozen;
            *frozen = frozen.take().map(|period| period.start..now());
        }
        for (machine, since) in round.outages {
            let leader_lease_secs = (machine == round.leader).then_some(round.lease_secs);
            self.history.outages.push(Outage { machine, period: since..now(), leader_lease_secs });
        }
    }

    /// Picks an unaffected machine, preferring the leader and machines that are running commands.
    fn pick_machine(&mut self, round: &Round) -> usize {
        let mut machines: Vec<usize> = (0..MACHINES).chain([round.leader; 4]).collect();
        let clients = self.workload.running().map(|(id, _)| &self.history.clients[id]);
        machines.extend(
            clients.filter(|client| client.is_running_command()).map(|client| client.machine),
        );
        machines.retain(|&machine| !round.affects(machine));
        pick(&mut self.rng, &machines)
    }

    /// Signals one holder of a lock, one runner of a job and one waiter. Returns their IDs.
    fn signal_clients(&mut self, kind: FaultKind, round: &mut Round) -> Vec<usize> {
        let victims = self.run_until("a command to run", |soak| {
            let mut clients: Vec<_> = soak.workload.running().collect();
            clients.retain(|(id, _)| {
                let client = &soak.history.clients[*id];
                // A `once` that is suspended before it reads the clock belongs to a later occasion.
                let has_started =
                    client.start.is_some() || now() > client.invoked + CLIENT_STARTUP_SECS;
                has_started && client.killed.is_none() && !round.frozen_clients.contains(id)
            });
            soak.rng.shuffle(&mut clients);
            let find = |is_running: bool, is_job: bool| {
                clients.iter().copied().find(|&(id, _)| {
                    let client = &soak.history.clients[id];
                    (client.is_running_command(), client.occasion.is_some()) == (is_running, is_job)
                })
            };
            let mut victims = Vec::from_iter(find(true, false).into_iter().chain(find(true, true)));
            let has_holder = !victims.is_empty();
            victims.extend(find(false, true).filter(|_| kind != FaultKind::KillWatchdog));
            // Under another fault, no command may be able to run.
            (has_holder || !round.outages.is_empty() || !round.frozen_clients.is_empty())
                .then_some(victims)
        });
        for &(id, pid) in &victims {
            let client = &mut self.history.clients[id];
            if kind == FaultKind::FreezeClient {
                client.frozen = Some(now()..f64::INFINITY);
                round.frozen_clients.push(id);
                if client.is_running_command() && self.rng.below(2) == 0 {
                    let _ = kill_process_group(pid, Signal::STOP);
                } else {
                    signal_all(&[pid], Signal::STOP);
                }
            } else {
                client.killed = Some(now());
                let pids = if kind == FaultKind::KillClient { vec![pid] } else { children(pid) };
                signal_all(&pids, Signal::KILL);
            }
        }
        victims.into_iter().map(|(id, _)| id).collect()
    }

    fn cut(&mut self, machine: usize, round: &mut Round, is_cut: impl Fn(usize, usize) -> bool) {
        round.outages.push((machine, now()));
        for receiver in 0..MACHINES {
            let senders = (0..MACHINES).filter(|&sender| is_cut(receiver, sender));
            round.cuts.extend(senders.map(|sender| (receiver, sender)));
        }
        self.apply_links(round);
    }

    fn apply_links(&self, round: &Round) {
        let links = Links::full_mesh(MACHINES).lossy(round.loss_percent);
        self.machines.network.set(&links.except(|to, from| round.cuts.contains(&(to, from))));
    }

    /// Marks a machine as down, and returns its processes. Clients come first, because a service
    /// manager stops them before the node.
    fn take_down(&mut self, machine: usize) -> Vec<Pid> {
        self.machines.is_up[machine] = false;
        let mut pids = Vec::new();
        for (id, pid) in self.workload.running() {
            let client = &mut self.history.clients[id];
            if client.machine == machine {
                client.killed.get_or_insert(now());
                pids.push(pid);
            }
        }
        let mut others = self.machines.processes(machine);
        others.retain(|pid| !pids.contains(pid));
        [pids, others].concat()
    }

    fn shut_down(&mut self, machine: usize, round: &mut Round) {
        round.outages.push((machine, now()));
        let marker = self.machines.dir().join(format!("shutdown-{machine}"));
        fs::write(&marker, "").expect("create the marker");
        let pids = self.take_down(machine);
        signal_all(&pids, Signal::TERM);
        signal_all(&pids, Signal::CONT);
        self.run_within(SHUTDOWN_TIMEOUT, |soak| {
            soak.machines.processes(machine).is_empty().then_some(())
        });
        self.cut_power(machine, round);
        fs::remove_file(marker).expect("remove the marker");
    }

    fn cut_power(&mut self, machine: usize, round: &mut Round) {
        // Stop and disconnect every process first, so that none can react to the death of another.
        // The second pass catches processes that were forked during the first.
        signal_all(&self.take_down(machine), Signal::STOP);
        signal_all(&self.take_down(machine), Signal::STOP);
        self.cut(machine, round, |receiver, sender| receiver == machine || sender == machine);
        self.run_until("a machine's processes to die", |soak| {
            let pids = soak.take_down(machine);
            signal_all(&pids, Signal::KILL);
            pids.is_empty().then_some(())
        });
        self.machines.cluster.kill(machine);
        self.machines.cluster.forget_promises(machine);
        round.stopped_nodes.push(machine);
    }

    fn await_node_exit(&mut self, machine: usize) {
        let status = self.run_until("a node to stop", |soak| {
            soak.machines.cluster.process(machine).wait_timeout(Duration::ZERO)
        });
        assert!(status.success(), "node {machine} stopped with {status}");
    }

    /// Restarts the nodes one by one with another lease.
    fn change_lease(&mut self) -> String {
        let old = self.machines.leases[0];
        let new =
            pick(&mut self.rng, &Vec::from_iter(LEASES.into_iter().filter(|&lease| lease != old)));
        let mut order = Vec::from_iter(0..MACHINES);
        self.rng.shuffle(&mut order);
        for machine in order {
            self.history.note(format_args!("restart node {machine} with lease {new}"));
            let since = now();
            self.machines.cluster.signal(machine, Signal::TERM);
            self.await_node_exit(machine);
            self.machines.leases[machine] = new;
            self.machines.start_node(machine);
            self.history.outages.push(Outage {
                machine,
                period: since..now(),
                leader_lease_secs: None,
            });
            self.leader();
        }
        format!("{old} to {new}")
    }

    fn restart_all_nodes(&mut self, round: &mut Round) -> String {
        let is_orderly = self.rng.below(2) == 0;
        for machine in 0..MACHINES {
            round.outages.push((machine, now()));
            round.stopped_nodes.push(machine);
            if is_orderly {
                self.machines.cluster.signal(machine, Signal::TERM);
            } else {
                self.machines.cluster.kill(machine);
            }
        }
        if is_orderly {
            (0..MACHINES).for_each(|machine| self.await_node_exit(machine));
        }
        self.pause(Duration::ZERO, Duration::from_secs(4));
        if is_orderly { "SIGTERM" } else { "SIGKILL" }.to_owned()
    }

    /// Runs an operator's command on `machine`, and returns whether it succeeded.
    fn run_operator_command(&mut self, machine: usize, args: &[&str]) -> bool {
        let mut command = self.machines.command(machine);
        command.args(args).args(["--url", "http://127.0.0.1:8770"]);
        let mut process = Process::start(command, self.machines.dir(), "operator");
        let status = self.run_until(args[0], |_| process.wait_timeout(Duration::ZERO));
        self.history.note(format_args!("{} on {machine}: {status}", args.join(" ")));
        if !status.success() {
            self.run_for(Duration::from_millis(300));
        }
        status.success()
    }

    fn step_down(&mut self) -> String {
        self.run_until("a step-down", |soak| {
            let leader = soak.machines.agreed_leader()?;
            soak.run_operator_command(leader, &["step-down"]).then(|| format!("machine {leader}"))
        })
    }

    fn move_lock(&mut self) -> String {
        self.run_until("a lock to move", |soak| {
            let lock = pick(&mut soak.rng, &Vec::from_iter(lock_names()));
            let mut clients = soak.history.clients.iter();
            let from =
                clients.rfind(|client| client.name == lock && client.is_running_command())?.machine;
            let to = (from + 1 + soak.rng.below(MACHINES as u64 - 1) as usize) % MACHINES;
            let leader = soak.machines.agreed_leader()?;
            let has_moved = soak.run_operator_command(leader, &["locks", "move", lock, NAMES[to]]);
            has_moved.then(|| format!("{lock} from machine {from} to {to}"))
        })
    }

    /// Replaces a voter with a standby. Half of the time, the voter's machine and disk are lost
    /// first.
    fn replace_voter(&mut self, round: &mut Round) -> String {
        let voters = self.machines.voters.clone();
        let standbys: Vec<usize> = (0..MACHINES).filter(|node| !voters.contains(node)).collect();
        let (old, new) = (pick(&mut self.rng, &voters), pick(&mut self.rng, &standbys));
        let is_lost = self.rng.below(2) == 0;
        if is_lost {
            self.history.note(format_args!("machine {old} loses power and its disk"));
            self.cut_power(old, round);
            fs::remove_dir_all(self.machines.cluster.store(old)).expect("remove the store");
        }
        let target_voters: Vec<usize> = (0..MACHINES)
            .filter(|&node| node == new || (node != old && voters.contains(&node)))
            .collect();
        self.run_until("a voter to be replaced", |soak| {
            let leader = soak.machines.agreed_leader()?;
            let current = soak.machines.voters_seen_by(leader)?;
            if current == target_voters {
                return Some(());
            }
            // An interrupted replacement can leave both machines as voters.
            if current.contains(&new) {
                soak.run_operator_command(leader, &["voters", "remove", NAMES[old]]);
            } else if current.contains(&old) {
                soak.run_operator_command(leader, &["voters", "replace", NAMES[old], NAMES[new]]);
            } else {
                soak.run_operator_command(leader, &["voters", "add", NAMES[new]]);
            }
            None
        });
        self.machines.voters = target_voters;
        format!("{} machine {old} with {new}", if is_lost { "lost" } else { "live" })
    }
}

/// Returns the children of a client, which include its watchdog but not its command.
fn children(parent: Pid) -> Vec<Pid> {
    let pid = parent.as_raw_nonzero();
    let text = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    text.split_whitespace().filter_map(|child| Pid::from_raw(child.parse().ok()?)).collect()
}
