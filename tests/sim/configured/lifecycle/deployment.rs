//! One cluster as its operator sees it: named machines with a configuration file and a data
//! directory, the commands, and the problems in `status`.

use core::net::{Ipv4Addr, SocketAddr};
use ringrift_client::api::Problem;
use ringrift_p2p::internals::config::{self, Config};
use ringrift_p2p::internals::diagnosis::{Snapshot, problems};
use ringrift_p2p::internals::telemetry::View;
use ringrift_proto::election::{VoterChange, WorkOperation};
use ringrift_proto::locks::{LockCommand, StoredTable};
use ringrift_proto::node::{Command, Fact, Input, Reply, Status};
use ringrift_wire::{LockOp, LockResult, Removal, Ttl, VoterSet, WorkStop};
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::configured::net::{Disk, Net, SECOND, id};
use crate::services::monitor::idle_node_info;

pub(super) type Name = &'static str;

/// Every machine's name. Those that start with `w` run with `--non-voting`.
const NAMES: [Name; 18] = [
    "a", "b", "c", "d", "e", "f", "p", "q", "r", "x", "y", "z", "s1", "s2", "s3", "w1", "w2", "w3",
];

#[track_caller]
pub(super) fn name_of(text: &str) -> Name {
    NAMES.into_iter().find(|name| *name == text).expect("a machine's name")
}

/// The configuration file, which all machines share.
#[derive(Clone, Debug)]
pub(super) struct File {
    pub(super) voters: Vec<Name>,
    pub(super) hosts: Vec<Name>,
    pub(super) witnesses: Vec<Name>,
    /// The size to which a cluster from `setup` grows.
    pub(super) voter_count: Option<usize>,
    pub(super) has_key: bool,
    /// Further lines of YAML.
    pub(super) settings: &'static str,
}

impl File {
    /// Returns a user's own file.
    pub(super) fn listing(voters: &[Name]) -> Self {
        Self {
            voters: voters.to_vec(),
            hosts: voters.to_vec(),
            witnesses: Vec::new(),
            voter_count: None,
            has_key: true,
            settings: "",
        }
    }

    /// Returns the file that `setup` generates for a cluster that will have these voters.
    pub(super) fn from_setup(voters: &[Name]) -> Self {
        Self { voter_count: Some(voters.len().max(3)), ..Self::listing(&voters[..1]) }
    }

    pub(super) fn add_hosts(&mut self, names: &[Name]) {
        self.hosts.extend(names);
        self.hosts.sort_unstable();
        self.hosts.dedup();
    }

    fn parse(&self, subnet: u8) -> Config {
        let mut text = format!("voters: [{}]\nhosts:\n", self.voters.join(", "));
        for &name in &self.hosts {
            let priority = if self.witnesses.contains(&name) { ", priority: never" } else { "" };
            text += &format!("  {name}: {{address: {}{priority}}}\n", address(subnet, name).ip());
        }

        text += "election.failback: false\n";
        text += self.settings;
        if let Some(count) = self.voter_count {
            text += &format!("election.voter_count: {count}\n");
        }
        if self.has_key {
            text += "gossip.key_file: /etc/ringrift/keys\n";
        }
        config::parse(&text).unwrap().config
    }
}

fn address(subnet: u8, name: Name) -> SocketAddr {
    let (host, _) = (1..).zip(NAMES).find(|(_, known)| *known == name).unwrap();
    SocketAddr::from((Ipv4Addr::new(10, 0, subnet, host), 8770))
}

/// A machine's data directory.
#[derive(Clone, Debug)]
pub(super) struct Data {
    pub(super) votes: Disk,
    pub(super) table: StoredTable,
    pub(super) removals: Vec<Removal>,
}

pub(super) struct Deployment {
    pub(super) net: Net,
    pub(super) file: File,
    /// The data of the machines that are off.
    pub(super) data: BTreeMap<Name, Data>,
    subnet: u8,
    processes: BTreeMap<Name, usize>,
    last_store_id: u64,
}

impl Deployment {
    /// Creates a deployment in which no machine is running yet.
    pub(super) fn new(file: File, subnet: u8, seed: u64) -> Self {
        let mut net = Net::new(file.parse(subnet), seed << 8 | u64::from(subnet));
        net.has_work = true;
        Self {
            net,
            file,
            data: BTreeMap::new(),
            subnet,
            processes: BTreeMap::new(),
            last_store_id: u64::from(subnet) << 32,
        }
    }

    /// Returns a working cluster of `a`, `b` and `c` from a file, with these other members.
    pub(super) fn three_voters(others: &[Name]) -> Self {
        let voters = ["a", "b", "c"];
        let mut cluster = Self::new(File::listing(&voters), 1, 1);
        cluster.bootstrap(&voters, others);
        cluster
    }

    /// Starts the voters, and then the other members.
    pub(super) fn bootstrap(&mut self, voters: &[Name], others: &[Name]) {
        self.start(voters);
        self.wait_until("all voters", |cluster| {
            cluster.agreed_leader().is_some() && cluster.voters() == voters
        });
        self.start(others);
        self.run(10);
        self.wait_for_leader();
    }

    pub(super) fn address(&self, name: Name) -> SocketAddr {
        address(self.subnet, name)
    }

    pub(super) fn start(&mut self, names: &[Name]) {
        self.net.config = self.file.parse(self.subnet);
        for &name in names {
            if self.file.voter_count.is_some() && !self.net.seeds.contains_key(&id(name)) {
                self.write_seeds(name);
            }

            self.last_store_id += 1;
            let empty = Data {
                votes: (self.last_store_id, None),
                table: StoredTable::default(),
                removals: Vec::new(),
            };
            let data = self.data.remove(name).unwrap_or(empty);
            // After a reboot, the daemon skips the terms in which it may have forgotten a vote.
            let (store, record) = data.votes;
            let record = record.map(|record| record.after_possible_rollback(self.net.unix_now()));
            let index = self.net.start(name, self.address(name), Some((store, record)));
            assert_eq!(self.processes.insert(name, index), None, "{name} was running");

            let process = &mut self.net.processes[index];
            process.node.set_settings(vec![1]);
            process.node.set_non_voting(name.starts_with('w'));
            process.node.restore_removals(&data.removals);
            process.node.restore_lock_table(data.table.clone());
            process.removals = data.removals;
            process.table = data.table;
        }
    }

    /// Lists the running voters and standbys in a new machine's `node.json`, as `setup --join` does.
    fn write_seeds(&mut self, name: Name) {
        let seeds = self.running().into_iter().filter(|seed| !seed.starts_with('w'));
        let seeds = seeds.map(|seed| (seed.to_owned(), self.address(seed))).collect();
        self.net.seeds.insert(id(name), seeds);
    }

    pub(super) fn power_off(&mut self, names: &[Name]) {
        for &name in names {
            let Some(index) = self.processes.remove(name) else { continue };
            self.net.kill(index);

            let process = &self.net.processes[index];
            let data = Data {
                votes: process.disk.clone(),
                table: process.table.clone(),
                removals: process.removals.clone(),
            };
            self.data.insert(name, data);
        }
    }

    pub(super) fn restart(&mut self, names: &[Name]) {
        self.power_off(names);
        self.start(names);
    }

    /// Restarts every running machine, and skips the time in between.
    pub(super) fn restart_after_days(&mut self, days: u32) {
        let running = self.running();
        self.power_off(&running);
        self.net.now = self.net.now + SECOND * 86_400 * days;
        self.start(&running);
    }

    /// Powers the machines off, and deletes their data.
    pub(super) fn wipe(&mut self, names: &[Name]) {
        self.power_off(names);
        self.data.retain(|name, _| !names.contains(name));
    }

    /// Cuts every link between `side` and the other machines.
    pub(super) fn partition(&mut self, side: &[Name]) {
        for other in NAMES.into_iter().filter(|name| !side.contains(name)) {
            for &name in side {
                let inside = self.address(name);
                let outside = self.address(other);
                self.net.cut.extend([(inside, outside), (outside, inside)]);
            }
        }
    }

    pub(super) fn run(&mut self, seconds: u32) {
        self.net.run(SECOND * seconds);
    }

    #[track_caller]
    pub(super) fn wait_until(&mut self, what: &str, condition: impl Fn(&Self) -> bool) {
        for _ in 0..120 {
            if condition(self) {
                return;
            }
            self.run(1);
        }
        panic!("timed out waiting for {what}\n{}", self.describe());
    }

    #[track_caller]
    pub(super) fn wait_for_leader(&mut self) -> Name {
        self.wait_until("all nodes to follow one leader", |cluster| {
            cluster.agreed_leader().is_some()
        });
        self.leaders()[0]
    }
}

// Observations.
impl Deployment {
    pub(super) fn running(&self) -> Vec<Name> {
        self.processes.keys().copied().collect()
    }

    pub(super) fn status(&self, name: Name) -> Status {
        self.net.node(self.processes[name]).status(self.net.now)
    }

    pub(super) fn voter_set(&self, name: Name) -> Arc<VoterSet> {
        Arc::clone(self.net.node(self.processes[name]).core().voters())
    }

    /// Returns the voters according to the leader.
    pub(super) fn voters(&self) -> Vec<Name> {
        self.voter_set(self.leaders()[0]).ids().map(|id| name_of(id.as_str())).collect()
    }

    pub(super) fn leaders(&self) -> Vec<Name> {
        let mut leaders = self.running();
        leaders.retain(|name| self.net.node(self.processes[name]).is_leader(self.net.now));
        leaders
    }

    /// Returns whether a node names `leader` as its leader, and has the same voter set.
    pub(super) fn follows(&self, name: Name, leader: Name) -> bool {
        self.voter_set(name) == self.voter_set(leader)
            && self.net.leader_seen_by(self.processes[name]) == Some(id(leader))
    }

    /// Returns the leader that all of `machines` follow.
    pub(super) fn leader_of(&self, machines: &[Name]) -> Option<Name> {
        let mut leaders = self.leaders().into_iter();
        leaders.find(|leader| machines.iter().all(|machine| self.follows(machine, leader)))
    }

    /// Returns the leader, if every running node follows it.
    pub(super) fn agreed_leader(&self) -> Option<Name> {
        self.leader_of(&self.running())
    }

    pub(super) fn problems(&self, name: Name) -> Vec<Problem> {
        let status = self.status(name);
        let info = idle_node_info(id(name), self.net.config.clone(), self.address(name));
        problems(&Snapshot::simulated(View::new(&status, self.net.now), &info))
    }

    pub(super) fn problem(&self, name: Name, code: &str) -> Option<Problem> {
        self.problems(name).into_iter().find(|problem| problem.code == code)
    }

    /// Describes the state of every running node, for a failure's message.
    pub(super) fn describe(&self) -> String {
        let mut text = format!("{:?}\n{:?}\n", self.file, self.net.conditions);
        text += &format!("leaders: {:?}\n", self.leaders());
        for name in self.running() {
            let set = self.voter_set(name);
            let voters: Vec<String> = set.ids().map(|id| id.to_string()).collect();
            text += &format!("{name}: {voters:?}, {:?}\n", set.id);
            for problem in self.problems(name) {
                text += &format!("    {} {}\n", problem.text, problem.fix.unwrap_or_default());
            }
        }
        text
    }
}

// Commands.
impl Deployment {
    pub(super) fn report(&mut self, name: Name, fact: Fact) {
        self.net.input(self.processes[name], Input::Fact(fact));
    }

    /// Sends a command to a node, and waits for the reply.
    pub(super) fn command(&mut self, name: Name, command: Command) -> Reply {
        let index = self.processes[name];
        self.net.processes[index].last_reply = None;
        self.net.command(index, command);
        self.net.run_until(SECOND * 60, |net| net.processes[index].last_reply.is_some());
        self.net.processes[index].last_reply.take().expect("the node should reply")
    }

    /// Repeats a command on the leader until it succeeds.
    #[track_caller]
    pub(super) fn administer(&mut self, command: &Command) {
        let mut refusals = Vec::new();
        while refusals.len() < 20 {
            let leader = self.wait_for_leader();
            let reply = self.command(leader, command.clone());
            self.run(2);
            match reply {
                Reply::Done { .. }
                | Reply::Lock { result: Some(LockResult::Granted { .. }), .. } => return,
                refusal => refusals.push(refusal),
            }
        }
        panic!("{command:?} was refused: {:?}\n{}", refusals.last(), self.describe());
    }

    pub(super) fn change_voters(&mut self, change: VoterChange) {
        self.administer(&Command::ChangeVoters { change, address: None, if_version: None });
        self.run(8);
        self.wait_for_leader();
    }

    /// Starts `new`, and makes it a voter in place of `old`.
    pub(super) fn replace(&mut self, old: Name, new: Name) {
        self.start(&[new]);
        self.run(3);
        self.change_voters(VoterChange::Replace { old: id(old), new: id(new) });
    }

    /// Powers off all voters but `survivor`, and rescues the cluster there.
    pub(super) fn lose_quorum_and_rescue(&mut self, survivor: Name) {
        let mut lost = self.voters();
        lost.retain(|&voter| voter != survivor);
        self.power_off(&lost);
        self.run(30);

        let running = self.running();
        let lost = NAMES.into_iter().filter(|name| !running.contains(name)).map(id).collect();
        let reply = self.command(survivor, Command::Rescue { lost });
        assert!(matches!(reply, Reply::Done { .. }), "{reply:?}");
        self.wait_for_leader();
        self.run(10);
    }

    pub(super) fn stop_work(&mut self) {
        let stop = WorkStop { since_unix: self.subnet.into(), overdue_unix: u32::MAX.into() };
        self.administer(&Command::Work(WorkOperation::Stop(stop)));
    }

    /// Acquires a lock on the leader, for an hour.
    pub(super) fn acquire(&mut self, lock: &str) {
        let ttl = Ttl::Fixed { ms: 3_600_000 };
        self.administer(&Command::Lock(Box::new(LockCommand {
            lock: lock.parse().unwrap(),
            attempt: 1,
            term: None,
            op: LockOp::Acquire { ttl, rank: 0, waited_ms: 0, wait_ms: 0, job: None },
            caller: None,
            candidate: None,
            is_late: false,
            timeout: SECOND * 5,
        })));
    }
}
