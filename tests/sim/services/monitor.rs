//! What `status` reports on each node. This replaces only the transport of the summary.

use core::net::SocketAddr;
use ringrift_client::api::Problem;
use ringrift_p2p::internals::config;
use ringrift_p2p::internals::diagnosis::{
    Compiler, LatestSummary, Snapshot, WorkTracker, problems,
};
use ringrift_p2p::internals::http::NodeInfo;
use ringrift_p2p::internals::telemetry::View;
use ringrift_proto::node::Status;
use ringrift_wire::NodeId;
use std::sync::Arc;

use super::coordinator::Coordinator;
use crate::host::address;
use crate::locks::cluster::status;
use crate::options::{Nanos, SECOND};
use crate::world::World;

/// The interval at which nodes fetch a summary that keeps changing.
pub(super) const FETCH_INTERVAL: Nanos = 2 * SECOND;

/// The output of `status` on one node.
#[derive(Clone, Debug)]
pub(super) struct Diagnosis {
    pub(super) host: usize,
    pub(super) node: String,
    /// Whether the node has just fetched the summary of the current leader.
    pub(super) is_current: bool,
    pub(super) problems: Vec<Problem>,
}

impl Diagnosis {
    pub(super) fn with_code(&self, code: &str) -> impl Iterator<Item = &Problem> {
        self.problems.iter().filter(move |problem| problem.code == code)
    }

    pub(super) fn critical(&self) -> impl Iterator<Item = &Problem> {
        self.problems.iter().filter(|problem| problem.severity == "critical")
    }
}

pub(super) struct Monitor {
    pub(super) infos: Vec<NodeInfo>,
    /// The epoch of the process to which each entry of `infos` belongs.
    epochs: Vec<Option<u64>>,
    /// When each host's process last started or ended.
    pub(super) restarted_at: Vec<Nanos>,
    trackers: Vec<WorkTracker>,
    compiler: Compiler,
    /// The leader, and the number of leaderships that it had lost before this one.
    leadership: Option<(usize, u64)>,
    /// When there was last no leader, or another one.
    pub(super) elected_at: Nanos,
    pub(super) leader_status: Option<Status>,
    /// One entry for each running node, as of the latest fetch.
    pub(super) diagnoses: Vec<Diagnosis>,
}

impl Monitor {
    pub(super) fn new(world: &World) -> Self {
        Self {
            infos: (0..world.hosts.len()).map(|host| node_info(world, host, "")).collect(),
            epochs: vec![None; world.hosts.len()],
            restarted_at: vec![0; world.hosts.len()],
            trackers: world.hosts.iter().map(|_| WorkTracker::default()).collect(),
            compiler: Compiler::default(),
            leadership: None,
            elected_at: 0,
            leader_status: None,
            diagnoses: Vec::new(),
        }
    }

    /// Discards the state of each process that has ended.
    pub(super) fn follow_restarts(&mut self, world: &World, coordinator: Option<&Coordinator>) {
        for (host, known_epoch) in self.epochs.iter_mut().enumerate() {
            let epoch = world.hosts[host].process.as_ref().map(|process| process.epoch);
            if core::mem::replace(known_epoch, epoch) != epoch {
                let settings = coordinator.map(|coordinator| coordinator.settings(host));
                self.infos[host] = node_info(world, host, &settings.unwrap_or_default());
                self.trackers[host] = WorkTracker::default();
                self.restarted_at[host] = world.now;
            }
        }
    }

    fn status(&self, world: &World, host: usize) -> Status {
        let mut status = status(world, host);
        self.infos[host].summary.load().mark_unacknowledged(&mut status);
        status
    }

    /// Lets the leader compile its summary.
    pub(super) fn compile(&mut self, world: &World) {
        let leadership = world.leader().map(|host| (host, world.losses[host]));
        if leadership.is_none() || leadership != self.leadership {
            (self.leadership, self.elected_at) = (leadership, world.now);
            (self.compiler, self.leader_status) = (Compiler::default(), None);
            self.infos.iter().for_each(|info| info.summary.store(LatestSummary::default()));
        }
        let Some((leader, _)) = leadership else { return };
        let (status, info) = (self.status(world, leader), &self.infos[leader]);
        let now = status.taken_at;
        let mut summary = self.compiler.compile(now, &status, info.local_report(&status), false);
        summary.work = Some(self.trackers[leader].lead(View::new(&status, now), info));
        info.summary
            .store(LatestSummary { summary: Some((summary, now)), ..LatestSummary::default() });
        self.leader_status = Some(status);
    }

    /// Exchanges the summary and the voters' faults, and runs the diagnosis on every node.
    pub(super) fn diagnose(&mut self, world: &World) {
        self.diagnoses.clear();
        for host in (0..world.hosts.len()).filter(|&host| world.hosts[host].process.is_some()) {
            let (status, info) = (self.status(world, host), &self.infos[host]);
            let now = status.taken_at;
            let source = world.leader().filter(|&leader| {
                status.leader_at(now) == Some(world.hosts[leader].id)
                    && world.network.is_open(world.now, leader, host)
            });
            if let Some(leader) = source.filter(|&leader| leader != host) {
                let report = info.local_report(&status);
                self.trackers[leader].record_report(status.node, report.work);
                self.compiler.record_fetch(status.node, Ok(report));
                let summary = self.infos[leader].summary.load().summary.clone();
                let summary = summary.map(|(summary, _)| (summary, now));
                info.summary.store(LatestSummary { summary, ..LatestSummary::default() });
            }
            if world.leader() != Some(host) {
                self.trackers[host].follow(View::new(&status, now), info);
            }
            self.diagnoses.push(Diagnosis {
                host,
                node: status.node.to_string(),
                is_current: source.is_some(),
                problems: problems(&Snapshot::simulated(View::new(&status, now), info)),
            });
        }
    }
}

fn node_info(world: &World, host: usize, settings: &str) -> NodeInfo {
    let config =
        config::parse(&format!("voters: [v1]\nhosts: {{v1: {{address: 10.0.0.1}}}}\n{settings}"));
    let config = config.expect("the configuration should be valid").config;
    idle_node_info(world.hosts[host].id, config, address(host))
}

/// Returns what a daemon that has just started knows besides the protocol's status.
pub(crate) fn idle_node_info(
    node: NodeId,
    config: config::Config,
    address: SocketAddr,
) -> NodeInfo {
    NodeInfo {
        node,
        config: Arc::new(config),
        file_config: None,
        address: address.into(),
        initial_ip: address.ip(),
        initial_ip_warning: None,
        http_port: 8_770,
        data_dir: "/var/lib/ringrift-p2p".into(),
        installation: Default::default(),
        work: Default::default(),
        unhealthy: Default::default(),
        lock_table_error: Default::default(),
        broken_programs: Default::default(),
        summary: Default::default(),
        history: Default::default(),
        tailscale: Default::default(),
        keys: Default::default(),
        unreadable: Default::default(),
        strangers: Default::default(),
        forward_limit: Default::default(),
        shared_names: Default::default(),
        tcp_peers: Default::default(),
        supervisor_pid: None,
        warnings: Vec::new(),
        token: None,
        has_empty_token: false,
        read_token: None,
        shadow: None,
    }
}
