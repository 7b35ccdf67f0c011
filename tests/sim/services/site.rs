//! The cluster and its services, and the facts about them that only the simulator knows.

use ringrift_proto::node::{Fact, Input};
use ringrift_proto::rng::Rng;
use ringrift_wire::VoterSet;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::coordinator::{Coordinator, knows_of_stop};
use super::monitor::{FETCH_INTERVAL, Monitor};
use super::service::{Kind, Service};
use super::unit::Unit;
use crate::locks::failover;
use crate::mutator::Mutation;
use crate::options::{FaultKind, LinkQuality, MS, Nanos, Options, SECOND, between, chance};
use crate::timeline::Timeline;
use crate::world::World;

const STEP: Nanos = 100 * MS;
const COMPILE_INTERVAL: Nanos = 500 * MS;

/// Claims have the most states, so they get the most services.
const SERVICES: [(&str, Kind); 6] = [
    ("shop", Kind::FloatingIp),
    ("forum", Kind::FloatingIp),
    ("blog", Kind::FloatingIp),
    ("wiki", Kind::VirtualIp),
    ("billing", Kind::Program),
    ("mailer", Kind::Plain),
];

/// What a site runs. Broken leader work keeps causing elections, each of which would excuse a service,
/// so the two have separate sites.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Workload {
    Services,
    LeaderWork,
}

pub(super) struct Site {
    pub(super) world: World,
    pub(super) services: Vec<Service>,
    pub(super) coordinator: Option<Coordinator>,
    pub(super) monitor: Monitor,
    /// Whether each machine has lost power.
    pub(super) is_off: Vec<bool>,
    /// Whether each machine is cut off from the other nodes. Users still reach it.
    pub(super) is_isolated: Vec<bool>,
    /// When the probe of each failed disk reports the failure.
    pub(super) disk_failures: BTreeMap<usize, Nanos>,
    /// When a fault of the cluster last began or ended.
    pub(super) changed_at: Nanos,
    pub(super) timeline: Timeline,
    /// The latest entry of the timeline for each service and node.
    logged: BTreeMap<String, String>,
}

impl Site {
    pub(super) fn new(seed: u64, workload: Workload, keep_timeline: bool) -> Self {
        Self::with_options(seed, workload, keep_timeline, |_| {})
    }

    /// Creates a site, and lets `adjust` change the options that the seed has drawn.
    pub(super) fn with_options(
        seed: u64,
        workload: Workload,
        keep_timeline: bool,
        adjust: impl FnOnce(&mut Options),
    ) -> Self {
        let three_voter_rate = if workload == Workload::LeaderWork { 500 } else { 750 };
        let mut rng = Rng::new(seed ^ 0x5e41_1ce5);
        let mut options = Options {
            voters: if chance(&mut rng, three_voter_rate) { 3 } else { 5 },
            observers: 1,
            ineligible: rng.below(2) as usize,
            voter_changes: true,
            quality: LinkQuality::reliable(between(&mut rng, MS, 10 * MS)),
            fault_kinds: vec![FaultKind::Disk, FaultKind::Operator, FaultKind::Cut],
            ..failover::options(seed)
        };
        if workload == Workload::LeaderWork {
            options.work_grace = SECOND;
            options.shortest_lease = Some(2_800 * MS);
        }
        adjust(&mut options);
        let mut world = World::new(options, Mutation::None, false);
        let hosts = world.hosts.len();
        (0..hosts).for_each(|host| world.start(host));

        let mut timeline = Timeline::new(keep_timeline);
        let mut services = Vec::new();
        let mut coordinator = None;
        match workload {
            Workload::Services => {
                for (name, kind) in SERVICES {
                    let service = Service::draw(name, kind, &world, &mut rng);
                    timeline.note(0, "", || format!("{:?}", service.spec));
                    services.push(service);
                }
            }
            Workload::LeaderWork => {
                let work = coordinator.insert(Coordinator::draw(&world, &mut rng));
                let lacking = Vec::from_iter((0..hosts).filter(|&host| work.lacks_work(host)));
                timeline.note(0, "", || format!("{:?}, except on hosts {lacking:?}", work.spec));
            }
        }

        Self {
            monitor: Monitor::new(&world),
            world,
            services,
            coordinator,
            is_off: vec![false; hosts],
            is_isolated: vec![false; hosts],
            disk_failures: BTreeMap::new(),
            changed_at: 0,
            timeline,
            logged: BTreeMap::new(),
        }
    }

    /// Advances everything, and returns any violation of mutual exclusion or of the election's rules.
    pub(super) fn run_for_a_second(&mut self) -> Result<(), String> {
        for (&host, &known_at) in &self.disk_failures {
            if self.world.now >= known_at {
                let problem = Some("the probe failed".to_owned());
                self.world.feed(host, Input::Fact(Fact::StoreChecked { problem }));
            }
        }
        for _ in 0..SECOND / STEP {
            self.world.run_for(STEP);
            if let Some(violation) = &self.world.violation {
                return Err(format!("{violation:?}"));
            }
            self.monitor.follow_restarts(&self.world, self.coordinator.as_ref());
            for service in &mut self.services {
                service.step(&mut self.world, &self.is_off);
                if service.units().filter(|unit| unit.tenure.is_some()).count() > 1 {
                    return Err(format!("safe: {} has two holders", service.spec.name));
                }
            }
            if let Some(coordinator) = &mut self.coordinator {
                coordinator.step(&mut self.world, &self.monitor.infos);
            }
            if self.world.now.is_multiple_of(COMPILE_INTERVAL) {
                self.monitor.compile(&self.world);
            }
        }
        if self.world.now.is_multiple_of(FETCH_INTERVAL) {
            self.monitor.diagnose(&self.world);
        }
        if self.timeline.is_enabled() {
            self.log_changes();
        }
        Ok(())
    }

    /// Restarts each unit whose claim has failed, as the warning advises.
    pub(super) fn restart_failed_claims(&mut self) {
        let now = self.world.now;
        for service in &mut self.services {
            let units = service.machines.iter_mut().filter_map(|machine| machine.unit.as_mut());
            for unit in units.filter(|unit| unit.report.is_claim_failing) {
                unit.terminate(now);
                service.changed_at = now;
            }
        }
    }

    /// Returns whether a call to a provider that began no later than `time` is still running.
    pub(super) fn has_call_from(&self, time: Nanos) -> bool {
        let units = self.services.iter().flat_map(Service::units);
        units.filter_map(Unit::call_started_at).any(|started_at| started_at <= time)
    }

    /// Returns whether the leader has a stop of the work or, while there is no leader, any node has one.
    pub(super) fn is_work_stopped(&self) -> bool {
        match self.world.leader() {
            Some(leader) => knows_of_stop(&self.world, leader),
            None => (0..self.world.hosts.len()).any(|host| knows_of_stop(&self.world, host)),
        }
    }

    pub(super) fn is_connected(&self, host: usize) -> bool {
        self.world.hosts[host].process.is_some() && !self.is_isolated[host]
    }

    pub(super) fn voters(&self) -> Arc<VoterSet> {
        self.world.newest_voters(&Vec::from_iter(0..self.world.hosts.len()))
    }

    fn is_witness(&self, host: usize) -> bool {
        let Options { voters, ineligible, .. } = self.world.options;
        (voters - ineligible..voters).contains(&host)
    }

    /// Returns the voters that are not witnesses.
    pub(super) fn possible_leaders(&self) -> Vec<usize> {
        let voters = self.voters();
        let mut hosts = Vec::from_iter(0..self.world.hosts.len());
        hosts.retain(|&host| voters.contains(self.world.hosts[host].id) && !self.is_witness(host));
        hosts
    }

    /// Returns whether the voters for which `is_usable` holds could elect one of their number.
    pub(super) fn can_elect(&self, is_usable: impl Fn(usize) -> bool) -> bool {
        let (voters, world) = (self.voters(), &self.world);
        let mut usable = Vec::from_iter(0..world.hosts.len());
        usable.retain(|&host| world.is_voter_of(&voters, host) && is_usable(host));
        usable.len() >= voters.quorum()
            && usable.iter().any(|&host| !self.is_witness(host) && !world.is_drained(host))
    }

    /// Returns whether a connected quorum can write, and includes a voter that may lead.
    pub(super) fn has_writable_quorum(&self) -> bool {
        self.can_elect(|host| self.is_connected(host) && !self.disk_failures.contains_key(&host))
    }

    fn log_changes(&mut self) {
        let now = self.world.now;
        let voters: Vec<_> = self.voters().ids().collect();
        let leader = self.world.leader().map(|host| self.world.hosts[host].id);
        let mut states = vec![("cluster".to_owned(), format!("{leader:?} leads {voters:?}"))];
        for service in &self.services {
            let mut state = if service.worked_at == now { "up" } else { "DOWN" }.to_owned();
            for unit in service.units() {
                let stage = unit.report.evidence.unwrap_or_default().stage;
                let (node, health) =
                    (&self.world.hosts[unit.host].name, unit.report.condition.health);
                state += &format!("; {node} {stage:?} {health:?}");
            }
            states.push((service.spec.name.to_owned(), state));
        }
        if let Some(coordinator) = &self.coordinator {
            let state = if coordinator.worked_at == now { "up" } else { "DOWN" };
            states.push(("work".to_owned(), state.to_owned()));
        }
        for diagnosis in &self.monitor.diagnoses {
            let codes: Vec<&str> =
                diagnosis.problems.iter().map(|problem| &*problem.code).collect();
            states.push((diagnosis.node.clone(), format!("reports {codes:?}")));
        }
        for (source, state) in states {
            if self.logged.insert(source.clone(), state.clone()).as_ref() != Some(&state) {
                self.timeline.note(now, &source, || state);
            }
        }
    }
}
