//! A running cluster with its clients, and the steps that the scenarios share.

use ringrift_proto::election::Reply;
use ringrift_proto::locks::{LockCommand, StoredTable};
use ringrift_proto::node::{Command, Status};
use ringrift_wire::{Invocation, LockName, LockOp, Ttl, UserName};

use super::Workload;
use super::client::{Client, Phase};
use crate::host::{CrashKind, duration};
use crate::inject::UNIX;
use crate::mutator::Mutation;
use crate::network::Topology;
use crate::operator::Operation;
use crate::options::{MS, Nanos, Options, SECOND};
use crate::world::{Action, World};

pub(super) const FOREVER: Nanos = Nanos::MAX;
pub(super) const DEFAULT_TTL: Ttl = Ttl::Auto { grace_ms: 2_000 };

/// The hosts of the lock holder and the waiter. Both are observers; the voters are hosts 0 to 2.
pub(super) const HOLDER: usize = 3;
pub(super) const WAITER: usize = 4;

pub(super) struct Cluster {
    pub(super) world: World,
    pub(super) workload: Workload,
}

pub(super) fn options(seed: u64) -> Options {
    Options {
        seed,
        observers: 2,
        heartbeat: 140 * MS,
        lease: 700 * MS,
        election_timeout: 30 * SECOND,
        probe_interval: SECOND,
        peer_timeout: 60 * SECOND,
        // The datagram limit does not account for lock traffic.
        ignored_rules: vec!["bounds"],
        ..Options::quiet(3)
    }
}

pub(super) fn fixed_ttl(ttl: Nanos) -> Ttl {
    Ttl::Fixed { ms: u32::try_from(ttl / MS).expect("the TTL should fit in 32 bits") }
}

impl Cluster {
    pub(super) fn start(world: World) -> Self {
        let mut cluster = Self { world, workload: Workload::default() };
        (0..cluster.world.hosts.len())
            .for_each(|host| cluster.world.schedule_at(0, Action::Start { host }));
        cluster.wait(30 * SECOND, "leader", |_, world| world.leader().is_some());
        cluster
    }

    pub(super) fn new(options: Options) -> Self {
        Self::start(World::new(options, Mutation::None, false))
    }

    /// Starts a cluster in which [`HOLDER`] holds `lock` as client 0, and [`WAITER`] waits for it
    /// as client 1.
    pub(super) fn contended(options: Options, ttl: Ttl) -> Self {
        let seed = options.seed;
        let mut cluster = Self::new(options);
        cluster.acquire(HOLDER, "lock", ttl, 20 * SECOND);
        cluster.request(WAITER, "lock", ttl);
        // Each seed injects its fault at another point of the renewal interval.
        cluster.run_for(2 * SECOND + seed * 130 * MS);
        cluster
    }

    pub(super) fn request(&mut self, host: usize, lock: &str, ttl: Ttl) -> usize {
        self.workload.add(Client::new(&mut self.world, host, lock, ttl, FOREVER))
    }

    #[track_caller]
    pub(super) fn acquire(&mut self, host: usize, lock: &str, ttl: Ttl, limit: Nanos) {
        let client = self.request(host, lock, ttl);
        self.wait_for_grant(client, limit);
    }

    #[track_caller]
    pub(super) fn wait_for_grant(&mut self, client: usize, limit: Nanos) {
        self.wait(limit, "grant", |workload, _| workload.clients[client].token().is_some());
    }

    #[track_caller]
    pub(super) fn wait(
        &mut self,
        limit: Nanos,
        what: &str,
        condition: impl Fn(&Workload, &World) -> bool,
    ) {
        let took = self.workload.run_until(&mut self.world, limit, condition);
        assert_eq!(self.world.violation, None);
        assert!(
            took.is_some(),
            "no {what} within {:?} in seed {}",
            duration(limit),
            self.world.options.seed
        );
    }

    #[track_caller]
    pub(super) fn run_for(&mut self, length: Nanos) {
        self.workload.run_for(&mut self.world, length);
        assert_eq!(self.world.violation, None);
    }

    pub(super) fn leader(&self) -> usize {
        self.world.leader().expect("there should be a leader")
    }

    pub(super) fn stop_for(
        &mut self,
        hosts: impl IntoIterator<Item = usize>,
        crash_kind: CrashKind,
        length: Nanos,
    ) {
        for host in hosts {
            self.world.crash(host, crash_kind);
            self.world.schedule_at(self.world.now.saturating_add(length), Action::Start { host });
        }
    }

    pub(super) fn isolate(&mut self, host: usize) {
        let groups = (0..self.world.hosts.len()).map(|other| usize::from(other == host));
        self.world.network.set_topology(&Topology::Split(groups.collect()));
    }

    pub(super) fn reconnect(&mut self) {
        self.world.network.set_topology(&Topology::Connected);
    }

    /// Cuts the power of `hosts` until they are started again.
    pub(super) fn power_off(&mut self, hosts: impl IntoIterator<Item = usize>) {
        self.stop_for(hosts, CrashKind::Reboot, FOREVER);
    }

    pub(super) fn power_on(&mut self, host: usize) {
        self.world.schedule_at(self.world.now, Action::Start { host });
    }

    /// Invokes the job `name`, which finishes immediately. Returns the client's index.
    pub(super) fn invoke(&mut self, host: usize, name: &str) -> usize {
        let mut client = Client::new(&mut self.world, host, name, DEFAULT_TTL, 0);
        client.job = Some(invocation(UNIX * 1_000));
        self.workload.add(client)
    }

    /// Lets a holder finish its work, and waits until the leader has confirmed the release.
    #[track_caller]
    pub(super) fn release(&mut self, client: usize) {
        self.workload.clients[client].finish();
        self.wait(10 * SECOND, "release", |workload, _| {
            matches!(workload.clients[client].phase, Phase::Released(_))
        });
    }

    /// Sends an operator's command, and waits for the reply.
    #[track_caller]
    pub(super) fn operate(&mut self, host: usize, operation: Operation) -> Reply {
        self.world.last_reply = None;
        self.world.operate(host, operation);
        self.wait(60 * SECOND, "reply", |_, world| world.last_reply.is_some());
        self.world.last_reply.take().expect("the reply has arrived")
    }

    /// Sends an operator's lock command to the leader, and waits for the reply.
    #[track_caller]
    pub(super) fn operate_on_lock(&mut self, lock: LockName, op: LockOp) -> Reply {
        let timeout = duration(5 * SECOND);
        let command = LockCommand {
            lock,
            attempt: 0,
            term: None,
            op,
            caller: None,
            candidate: None,
            is_late: false,
            timeout,
        };
        let id = self.world.command(self.leader(), Command::Lock(Box::new(command)));
        self.wait(6 * SECOND, "reply", |_, world| world.lock_replies.contains_key(&id));
        self.world.lock_replies.remove(&id).expect("the reply has arrived")
    }

    pub(super) fn client(&self, index: usize) -> &Client {
        &self.workload.clients[index]
    }

    pub(super) fn stored_table(&self, host: usize) -> &StoredTable {
        &self.world.hosts[host].disk.table.stored
    }
}

pub(super) const fn invocation(due_ms: u64) -> Invocation {
    Invocation { user: UserName::ROOT, due_ms, within_ms: 30_000, force: false, retry: true }
}

pub(super) fn lock_name(name: &str) -> LockName {
    name.parse().expect("invalid lock name")
}

pub(crate) fn status(world: &World, host: usize) -> Status {
    let host = &world.hosts[host];
    let process = host.process.as_ref().expect("the node should be running");
    process.node.status(host.clock.local(world.now))
}
