//! Draws overlapping faults of the cluster, of each service and of the leader's work, and repairs them.

use ringrift_proto::election::VoterChange;
use ringrift_proto::locks::LockCommand;
use ringrift_proto::node::{Command, Fact, Input};
use ringrift_proto::rng::Rng;
use ringrift_wire::LockOp;

use super::FAULT_SPAN;
use super::coordinator::Spec;
use super::provider::Mode;
use super::service::{Kind, Server, Service};
use super::site::Site;
use crate::host::{CrashKind, duration};
use crate::network::Topology;
use crate::operator::Operation;
use crate::options::{Nanos, SECOND, between, chance};
use crate::world::World;

/// No fault begins before the services have come up.
const WARM_UP: Nanos = 15 * SECOND;

/// How often a repair is followed at once by another incident, in permille. That incident meets the
/// penalties and backoffs that the previous one has left behind.
const AFTERSHOCK_RATE: u64 = 200;

/// How often a program's fault affects every machine, as a bad deploy does, in permille.
const DEPLOY_RATE: u64 = 400;

/// The longest run of a program that crashes under `lock`.
pub(super) const MAX_CRASH_TIME: Nanos = 50 * SECOND;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Host { host: usize, kind: HostFault },
    Service { service: usize, machine: usize, kind: ServiceFault },
    Work { host: usize, kind: WorkFault },
}

#[derive(Clone, Copy, Debug)]
enum WorkFault {
    Server(Server),
    HookHangs,
}

#[derive(Clone, Copy, Debug)]
enum HostFault {
    PowerOff,
    /// Only the node is down, and `lock` keeps running.
    NodeDown,
    Isolated,
    /// A probe finds an error within 2 s, and a hung disk within 7 s.
    Disk {
        detection_time: Nanos,
    },
    Drained,
    /// The standby replaces this voter. That needs no repair.
    Replaced,
}

#[derive(Clone, Copy, Debug)]
enum ServiceFault {
    Server(Server),
    LinkDown,
    WrongCredentials,
    LacksOption,
    Provider(Mode),
    /// An operator moves the lock to this machine. That needs no repair.
    Move,
}

pub(super) struct Faults {
    rng: Rng,
    /// How often an incident begins in the cluster, and in each service, in permille per second.
    host_rate: u64,
    service_rate: u64,
    /// The current faults, and when each is repaired.
    active: Vec<(Nanos, Fault)>,
}

impl Faults {
    pub(super) fn new(site: &Site) -> Self {
        let mut rng = Rng::new(site.world.options.seed ^ 0xfa_0175);
        let mut host_rate = between(&mut rng, 2, 12);
        let service_rate = between(&mut rng, 6, 20);
        // Each fault of the cluster restarts the minutes that leader work has for its recovery.
        if site.coordinator.is_some() && chance(&mut rng, 500) {
            host_rate = 0;
        }
        Self { rng, host_rate, service_rate, active: Vec::new() }
    }

    /// Repairs the faults that are due, and draws the incidents of one second. An incident is up to
    /// three faults that begin together.
    pub(super) fn advance(&mut self, site: &mut Site) {
        let now = site.world.now;
        let mut rates = vec![self.service_rate; site.services.len()];
        let repaired = Vec::from_iter(self.active.extract_if(.., |(until, _)| *until <= now));
        for (_, fault) in repaired {
            if let Fault::Service { service, .. } = fault {
                rates[service] = AFTERSHOCK_RATE;
            }
            set(site, fault, false);
            if let Fault::Work { host, .. } = fault {
                self.restore_work_faults(site, host);
            }
        }
        if now < WARM_UP {
            return;
        }
        for _ in 0..self.draw_count(self.host_rate) {
            let fault = self.draw_host_fault(&site.world);
            let length = self.draw_length();
            self.inject(site, fault, length);
        }
        for (service, rate) in rates.into_iter().enumerate() {
            for _ in 0..self.draw_count(rate) {
                let machine = self.rng.below(site.services[service].machines.len() as u64) as usize;
                let kind = self.draw_service_fault(&site.services[service]);
                let Service { spec, machines, .. } = &site.services[service];
                let is_deploy = spec.kind == Kind::Plain && chance(&mut self.rng, DEPLOY_RATE);
                let affected = if is_deploy { 0..machines.len() } else { machine..machine + 1 };
                let length = self.draw_length();
                for machine in affected {
                    self.inject(site, Fault::Service { service, machine, kind }, length);
                }
            }
        }

        let has_check = site.coordinator.as_ref().is_some_and(|work| work.spec.has_check);
        if site.coordinator.is_some() && now == WARM_UP && chance(&mut self.rng, 300) {
            self.break_all_but_one(site);
        } else if has_check && now == WARM_UP && chance(&mut self.rng, 400) {
            self.fail_checks_and_break_one(site);
        }

        // Leader work takes minutes to be judged, so its faults are rarer and last longer.
        if let Some(coordinator) = &site.coordinator
            && chance(&mut self.rng, self.service_rate / 3)
        {
            let kind = self.draw_work_fault(coordinator.spec);
            self.inject_work_incident(site, kind);
        }
    }

    /// Lets the program work on only one machine, as a missing secret does.
    fn break_all_but_one(&mut self, site: &mut Site) {
        let working = self.rng.below(site.world.options.voters as u64) as usize;
        let kind = WorkFault::Server(Server::CrashesAfter(self.rng.below(3) * SECOND));
        for host in (0..site.world.hosts.len()).filter(|&host| host != working) {
            self.inject(site, Fault::Work { host, kind }, FAULT_SPAN);
        }
    }

    /// Lets an outage fail the check everywhere, while one machine cannot run the program at all.
    fn fail_checks_and_break_one(&mut self, site: &mut Site) {
        let broken = self.rng.below(site.world.options.voters as u64) as usize;
        let outage = between(&mut self.rng, 60, 330) * SECOND;
        for host in 0..site.world.hosts.len() {
            let (server, length) = if host == broken {
                (Server::CrashesAfter(0), FAULT_SPAN)
            } else {
                (Server::Hangs, outage)
            };
            self.inject(site, Fault::Work { host, kind: WorkFault::Server(server) }, length);
        }
    }

    /// Keeps a machine broken after the end of an outage that has overlapped with its own fault.
    fn restore_work_faults(&self, site: &mut Site, repaired: usize) {
        for &(_, fault) in &self.active {
            if matches!(fault, Fault::Work { host, .. } if host == repaired) {
                set(site, fault, true);
            }
        }
    }

    fn inject_work_incident(&mut self, site: &mut Site, mut kind: WorkFault) {
        let mut affected = Vec::from_iter(0..site.world.hosts.len());
        let length = 4 * self.draw_length();
        match (self.rng.below(8), site.world.leader()) {
            (0..3, Some(leader)) => affected = vec![leader],
            // A dependency is down.
            (3..6, _) => {
                let longest = [0, 30, 120][self.rng.below(3) as usize];
                let run_time = self.rng.below(longest + 1) * SECOND;
                kind = WorkFault::Server(Server::CrashesAfter(run_time));
            }
            // A deploy breaks every machine.
            _ => {}
        }

        for host in affected {
            self.inject(site, Fault::Work { host, kind }, length);
        }
    }

    pub(super) fn repair_all(self, site: &mut Site) {
        for (_, fault) in self.active {
            set(site, fault, false);
        }
        if let Some(coordinator) = &mut site.coordinator {
            coordinator.install_everywhere(&mut site.world);
        }
        // A node that was down, or could not write, has missed its `resume`.
        for host in 0..site.world.hosts.len() {
            if site.world.is_drained(host) {
                set(site, Fault::Host { host, kind: HostFault::Drained }, false);
            }
        }
    }

    fn draw_count(&mut self, rate: u64) -> u64 {
        if chance(&mut self.rng, rate) { between(&mut self.rng, 1, 3) } else { 0 }
    }

    fn draw_length(&mut self) -> Nanos {
        let (shortest, longest) = [(4, 15), (15, 60), (60, 200)][self.rng.below(3) as usize];
        between(&mut self.rng, shortest, longest) * SECOND
    }

    fn inject(&mut self, site: &mut Site, fault: Fault, length: Nanos) {
        self.active.push((site.world.now + length, fault));
        set(site, fault, true);
    }

    fn draw_host_fault(&mut self, world: &World) -> Fault {
        let rng = &mut self.rng;
        let any_host = rng.below(world.hosts.len() as u64) as usize;
        let host = world.leader().filter(|_| chance(rng, 250)).unwrap_or(any_host);
        let kind = match rng.below(11) {
            0..2 => HostFault::PowerOff,
            2 => HostFault::NodeDown,
            3 => HostFault::Isolated,
            4..8 => HostFault::Disk { detection_time: between(rng, 0, 7) * SECOND },
            8 => HostFault::Drained,
            _ => HostFault::Replaced,
        };
        Fault::Host { host, kind }
    }

    fn draw_work_fault(&mut self, spec: Spec) -> WorkFault {
        let rng = &mut self.rng;
        match rng.below(8) {
            0..2 if spec.hook_time.is_some() => WorkFault::HookHangs,
            0..5 if spec.has_check => WorkFault::Server(Server::Hangs),
            5 => WorkFault::Server(Server::CrashesAfter(between(rng, 1, 10) * SECOND)),
            _ => WorkFault::Server(Server::CrashesAfter(between(rng, 20, 70) * SECOND)),
        }
    }

    fn draw_service_fault(&mut self, service: &Service) -> ServiceFault {
        let (rng, spec) = (&mut self.rng, &service.spec);
        match (rng.below(16), spec.kind) {
            (roll, Kind::Plain) => {
                let longest = if roll < 10 { 10 * SECOND } else { MAX_CRASH_TIME };
                ServiceFault::Server(Server::CrashesAfter(between(rng, SECOND, longest)))
            }
            (0, _) => ServiceFault::LacksOption,
            (1..4, _) => ServiceFault::Move,
            // docs/services.md, "When a service counts as down": only a check finds a hung program.
            (4..9, _) if spec.has_check => ServiceFault::Server(Server::Hangs),
            (9, Kind::FloatingIp) => ServiceFault::Provider(Mode::Hangs),
            (10, Kind::FloatingIp) => {
                ServiceFault::Provider(Mode::Slow(between(rng, 20, 130) * SECOND))
            }
            (11..13, Kind::FloatingIp) => ServiceFault::WrongCredentials,
            (_, Kind::FloatingIp) => ServiceFault::Provider(Mode::Refuses),
            (..14, Kind::Program) => {
                ServiceFault::Server(Server::CrashesAfter(between(rng, SECOND, MAX_CRASH_TIME)))
            }
            _ => ServiceFault::LinkDown,
        }
    }
}

/// Injects or repairs a fault.
fn set(site: &mut Site, fault: Fault, is_active: bool) {
    let now = site.world.now;
    site.timeline.note(now, if is_active { "fault" } else { "repair" }, || format!("{fault:?}"));
    match fault {
        Fault::Host { kind: HostFault::Replaced, .. }
        | Fault::Service { kind: ServiceFault::Move, .. }
            if !is_active => {}
        Fault::Host { host, kind } => {
            site.changed_at = now;
            set_host_fault(site, host, kind, is_active);
        }
        Fault::Service { service, machine, kind } => {
            let service = &mut site.services[service];
            service.changed_at = now;
            set_service_fault(&mut site.world, service, machine, kind, is_active);
        }
        Fault::Work { host, kind } => {
            let coordinator = site.coordinator.as_mut().expect("the site should have leader work");
            coordinator.changed_at = Some(now);
            let environment = &mut coordinator.machines[host].environment;
            match kind {
                WorkFault::Server(server) if is_active => environment.server = server,
                WorkFault::Server(_) => environment.server = Server::Works,
                WorkFault::HookHangs => environment.hook_hangs = is_active,
            }
        }
    }
}

fn set_host_fault(site: &mut Site, host: usize, kind: HostFault, is_active: bool) {
    let voters = site.voters();
    let world = &mut site.world;
    match kind {
        HostFault::PowerOff if is_active => {
            world.crash(host, CrashKind::Reboot);
            site.is_off[host] = true;
        }
        HostFault::NodeDown if is_active => world.crash(host, CrashKind::Killed),
        HostFault::PowerOff | HostFault::NodeDown => {
            site.is_off[host] = false;
            if world.hosts[host].process.is_none() {
                world.start(host);
            }
        }
        HostFault::Isolated => {
            site.is_isolated[host] = is_active;
            let groups = (1..)
                .zip(&site.is_isolated)
                .map(|(own, &is_isolated)| if is_isolated { own } else { 0 });
            world.network.set_topology(&Topology::Split(groups.collect()));
        }
        HostFault::Disk { detection_time } => {
            let disk = &mut world.hosts[host].disk;
            (disk.is_broken, disk.table.is_full) = (is_active, is_active);
            world.mark_faulty(host, 0);
            if is_active {
                site.disk_failures.entry(host).or_insert(world.now + detection_time);
            } else {
                site.disk_failures.remove(&host);
                world.feed(host, Input::Fact(Fact::StoreChecked { problem: None }));
            }
        }
        HostFault::Drained => {
            world.operate(host, if is_active { Operation::Drain } else { Operation::Resume });
        }
        HostFault::Replaced => {
            let standby = world.hosts.iter().map(|host| host.id).find(|&id| !voters.contains(id));
            if let Some((leader, new)) = world.leader().zip(standby) {
                let change = VoterChange::Replace { old: world.hosts[host].id, new };
                world.operate(leader, Operation::Voters(change));
            }
        }
    }
}

fn set_service_fault(
    world: &mut World,
    service: &mut Service,
    machine: usize,
    kind: ServiceFault,
    is_active: bool,
) {
    let machine = &mut service.machines[machine];
    let environment = &mut machine.environment;
    match kind {
        ServiceFault::Server(server) => {
            environment.server = if is_active { server } else { Server::Works }
        }
        ServiceFault::LinkDown => environment.is_link_down = is_active,
        ServiceFault::WrongCredentials => environment.has_wrong_credentials = is_active,
        ServiceFault::LacksOption => {
            environment.lacks_option = is_active;
            if let Some(unit) = &mut machine.unit {
                unit.terminate(world.now);
            }
        }
        ServiceFault::Provider(mode) => {
            service.provider.mode = if is_active { mode } else { Mode::Works }
        }
        ServiceFault::Move => {
            let command = LockCommand {
                lock: service.spec.name.parse().expect("invalid lock name"),
                attempt: 0,
                term: None,
                op: LockOp::Handover { to: world.hosts[machine.host].id },
                caller: None,
                candidate: None,
                is_late: false,
                timeout: duration(SECOND),
            };
            world.command(machine.host, Command::Lock(Box::new(command)));
        }
    }
}
