//! The machines of one file on a calm network, and what a user may expect of them.

use core::ops::Range;
use core::time::Duration;
use ringrift_p2p::internals::config::{Config, derived_params, static_ranks};
use ringrift_proto::election::{Event as ElectionEvent, LossCause};
use ringrift_proto::membership::{Event as MemberEvent, MIN_PROBE_INTERVAL};
use ringrift_proto::node::{Command, Event, Replacement};
use ringrift_proto::time::Instant;
use ringrift_wire::{NodeId, VoterSet};
use std::collections::BTreeMap;

use super::file::{File, Workload};
use super::is_replay;
use crate::configured::net::{Conditions, MILLISECOND, Net, Process, SECOND, id};

/// A LAN with disks that are fast enough for the shortest timings.
const FAST: Conditions = Conditions {
    loss: 0,
    delay: Duration::from_micros(50),
    write_latency: Duration::from_micros(200),
};

/// What `check` allows for each voter's turn to campaign.
const STAGGER: Duration = Duration::from_millis(50);

/// How long the manual's rolling restart waits for a restarted node to know the leader.
const ROLLING_RESTART_TIMEOUT: Duration = Duration::from_secs(120);

/// How many probe or heartbeat intervals the nodes together may spend in one wait. This bounds the
/// cost of a seed.
const STEPS_PER_WAIT: u32 = 3_000;

/// One in this many seeds affords waits that are this many times as long, such as a lease of an hour.
const LONG_SEED_RATIO: u32 = 25;

/// For how many heartbeats, and at least one probe, a stable cluster is watched.
const WATCHED_HEARTBEATS: u32 = 12;

pub(super) struct Cluster {
    net: Net,
    file: File,
    /// The latest process of each host.
    processes: BTreeMap<usize, usize>,
    steps_per_wait: u32,
}

impl Cluster {
    /// Starts every host for the first time, and waits for the cluster to reach its size.
    pub(super) fn bootstrap(file: &File, seed: u64) -> Self {
        let mut net = Net::new(file.config(), seed);
        net.conditions = FAST;
        net.has_work = file.workload != Workload::None;
        let mut processes = BTreeMap::new();
        for host in 0..file.hosts {
            processes.insert(host, net.start(&file.name(host), file.address(host), None));
        }
        let is_long = seed.is_multiple_of(u64::from(LONG_SEED_RATIO));
        let steps_per_wait =
            if is_long { STEPS_PER_WAIT * LONG_SEED_RATIO } else { STEPS_PER_WAIT };
        let mut cluster = Self { net, file: file.clone(), processes, steps_per_wait };

        let voter_count = usize::from(cluster.net.config.election.voter_count);
        if file.voters > 1 && 2 * file.voters <= voter_count {
            cluster.init_voters();
        }
        cluster.wait_for_leader("the first election", cluster.worst_failover() + SECOND * 10);
        cluster
    }

    /// Runs `voters init`. Voters that are not a majority of `voter_count` wait for it, because their
    /// cluster might be running without them.
    fn init_voters(&mut self) {
        self.net.run(SECOND * 2);
        self.net.command(self.processes[&0], Command::StartWithout { missing: Vec::new() });
    }

    // ---- State ----------------------------------------------------------------------------------

    fn process(&self, host: usize) -> &Process {
        &self.net.processes[self.processes[&host]]
    }

    fn host_of(&self, name: NodeId) -> usize {
        self.hosts().find(|&host| self.process(host).name == name).expect("a known name")
    }

    pub(super) const fn hosts(&self) -> Range<usize> {
        0..self.file.hosts
    }

    fn running(&self) -> Vec<usize> {
        self.hosts().filter(|&host| !self.process(host).stopped).collect()
    }

    fn current_leader(&self) -> Option<usize> {
        let index = *self.net.leaders().first()?;
        Some(self.host_of(self.net.processes[index].name))
    }

    pub(super) fn leader(&self) -> usize {
        self.current_leader().expect("there should be a leader")
    }

    fn voter_set(&self) -> &VoterSet {
        self.process(self.leader()).node.core().voters()
    }

    /// Returns the voters other than the leader.
    pub(super) fn followers(&self) -> Vec<usize> {
        let voters = self.voter_set().ids().map(|name| self.host_of(name));
        voters.filter(|&host| host != self.leader()).collect()
    }

    /// Returns whether the other voters could elect a leader without `host`.
    pub(super) fn can_spare(&self, host: usize) -> bool {
        let voters = self.voter_set();
        let mut others = voters.ids().filter(|&name| name != self.process(host).name);
        let ranks = static_ranks(&self.net.config);
        voters.len() >= 3 && others.any(|name| !ranks[&name].never_leads)
    }

    /// Returns how much time it is affordable to simulate with the timings of `config`.
    fn longest_wait(&self, config: &Config) -> Duration {
        step(config) * (self.steps_per_wait / self.file.hosts as u32)
    }

    /// Returns whether it is affordable to let the longest lease of `config` expire, with its own
    /// timings and with the current ones.
    pub(super) fn can_outlast_lease(&self, config: &Config) -> bool {
        config.max_lease() <= self.longest_wait(config).min(self.longest_wait(&self.net.config))
    }

    // ---- The figures of `check` -----------------------------------------------------------------

    /// Returns the worst failover time, which covers a voter that has just booted.
    pub(super) fn worst_failover(&self) -> Duration {
        let derived = derived_params(&self.net.config, self.file.workload == Workload::Exec);
        // `check` counts the voters in the file, but standbys may have joined them.
        let standbys = self.file.hosts - self.file.voters;
        derived.worst_failover_near + STAGGER * standbys as u32
    }

    /// Returns the failover time with the longest lease of a running cluster.
    pub(super) fn calm_failover(&self) -> Duration {
        let derived = derived_params(&self.net.config, self.file.workload == Workload::Exec);
        self.worst_failover() - (self.net.config.max_lease() - derived.lease.max)
    }

    // ---- Operations -----------------------------------------------------------------------------

    pub(super) fn power_off(&mut self, host: usize) {
        self.net.kill(self.processes[&host]);
    }

    pub(super) fn power_on(&mut self, host: usize) {
        let index = self.net.start_again(self.processes[&host], true);
        self.processes.insert(host, index);
    }

    /// Applies `file` as the manual's rolling restart does: followers, leader and then standbys.
    pub(super) fn apply(&mut self, file: &File) {
        let mut order = self.followers();
        order.push(self.leader());
        let standbys: Vec<usize> =
            self.running().into_iter().filter(|host| !order.contains(host)).collect();
        order.extend(standbys);

        self.file = file.clone();
        self.net.config = file.config();
        for host in order {
            let index = self.processes[&host];
            self.net.command(index, Command::Stop);
            let has_left = self.net.run_until(SECOND * 20, |net| !net.node(index).is_leaving());
            assert!(has_left.is_some(), "host {host} does not stop");
            self.net.run(MILLISECOND * 10);
            self.net.kill(index);

            let index = self.net.start_again(index, false);
            self.processes.insert(host, index);
            // The manual says to continue if the node ignores the leader's much longer lease.
            let timeout = ROLLING_RESTART_TIMEOUT.min(self.longest_wait(&self.net.config));
            self.run_until(timeout, |cluster| cluster.net.leader_seen_by(index).is_some());
        }
    }

    /// Waits until no voter has a promise that is longer than its configuration allows.
    pub(super) fn outlast_promises(&mut self) {
        let now = self.net.now;
        let mut end = now;
        for host in self.running() {
            let core = self.process(host).node.core();
            end = end.max(core.promise(now).map_or(now, |promise| promise.until));
            end = end.max(core.abstains_until(now).unwrap_or(now));
        }
        let excess = end.since(now).saturating_sub(self.net.config.max_lease());
        self.net.run(excess);
    }

    fn run_until(&mut self, timeout: Duration, condition: impl Fn(&Self) -> bool) -> bool {
        let deadline = self.net.now + timeout;
        while !condition(self) {
            if self.net.now >= deadline {
                return false;
            }
            self.net.run(step(&self.net.config).min(self.net.now.until(deadline)));
        }
        true
    }

    // ---- Expectations ---------------------------------------------------------------------------

    #[track_caller]
    pub(super) fn wait_for_leader(&mut self, occasion: &str, limit: Duration) {
        let is_elected = self.run_until(limit, |cluster| cluster.current_leader().is_some());
        assert!(is_elected, "{occasion}: no leader within {limit:?}");
    }

    /// Returns the number of elections and of starts of the work so far.
    pub(super) fn counts(&self) -> Counts {
        let mut counts = Counts { at: self.net.now, elections: 0, starts: 0 };
        for process in &self.net.processes {
            counts.starts += process.work.as_ref().map_or(0, |work| work.starts);
            for (_, event) in &process.events {
                if matches!(event, Event::Election(ElectionEvent::LeadershipGained { .. })) {
                    counts.elections += 1;
                }
            }
        }
        counts
    }

    /// Watches the cluster, and demands one election and one start of the work since `before`. Failback
    /// may add one of each.
    #[track_caller]
    pub(super) fn assert_elected_once(&mut self, occasion: &str, before: Counts) {
        self.watch();
        let mut preemptions = 0;
        for process in &self.net.processes {
            for (_, event) in process.events.iter().filter(|(at, _)| *at > before.at) {
                if let Event::Election(ElectionEvent::LeadershipLost { cause, .. }) = event {
                    assert_eq!(*cause, LossCause::Preempted, "{occasion}: a leader was deposed");
                    preemptions += 1;
                }
            }
        }
        assert!(preemptions <= 1, "{occasion}: {preemptions} preemptions");

        let after = self.counts();
        assert_eq!(after.elections - before.elections, 1 + preemptions, "{occasion}: elections");
        if let Some(work) = &self.process(self.leader()).work {
            assert!(work.is_running(), "{occasion}: the leader does not run its work");
            assert_eq!(after.starts - before.starts, 1 + preemptions, "{occasion}: starts");
        }
    }

    /// Lets the cluster run, and demands that no running node is suspected or loses sight of the leader.
    #[track_caller]
    pub(super) fn watch(&mut self) {
        let config = &self.net.config;
        let probe_interval = config.membership.probe_interval;
        let length = (config.election.heartbeat_interval * WATCHED_HEARTBEATS).max(probe_interval);
        let length = length.min(self.longest_wait(config) / 4);
        // Workers learn of the leader from probes, and remember it for one lease. What they learn from a
        // follower is already up to a heartbeat old.
        let effective_interval = probe_interval.max(MIN_PROBE_INTERVAL);
        let workers_know_leader =
            effective_interval * 2 + config.election.heartbeat_interval < config.max_lease();

        // The first half lets the news of the last election spread.
        self.net.run(length);
        let start = self.counts();
        self.net.run(length);
        let has_moved = self.counts().elections > start.elections;

        let running: Vec<NodeId> =
            self.running().into_iter().map(|host| id(&self.file.name(host))).collect();
        for host in self.running() {
            let process = self.process(host);
            let must_know_leader = workers_know_leader || process.node.core().is_voter();
            for (_, event) in process.events.iter().filter(|(at, _)| *at > start.at) {
                match event {
                    Event::Member(MemberEvent::MemberSuspected { member, .. }) => {
                        assert!(!running.contains(member), "host {host} suspects {member}");
                    }
                    Event::Election(ElectionEvent::LeaderChanged { leader: None, .. }) => {
                        assert!(has_moved || !must_know_leader, "host {host} forgets the leader");
                    }
                    _ => {}
                }
            }
        }
    }

    /// If the leader announces the replacement of a lost voter, demands that it keeps its word.
    #[track_caller]
    pub(super) fn assert_announced_replacement_happens(&mut self) {
        let now = self.net.now;
        let status = self.process(self.leader()).node.status(now);
        let Some(Replacement { old, plan: Ok((_, due_at)) }) = status.replacement else { return };
        let limit = now.until(due_at) + self.worst_failover() + SECOND * 10;
        if limit > self.longest_wait(&self.net.config) {
            return;
        }

        // The announcement also ends if the standby fills a vacancy instead, and after a failback,
        // because a new leader starts to wait again.
        let leader = self.leader();
        let is_settled = self.run_until(limit, |cluster| {
            match cluster.current_leader() {
                None => return false,
                Some(current) if current != leader => return true,
                Some(_) => {}
            }
            let status = cluster.process(leader).node.status(cluster.net.now);
            let is_announced = status.replacement.is_some_and(|pending| pending.plan.is_ok());
            !is_announced && status.voter_set.next.is_none()
        });
        assert!(is_settled, "{old} is not replaced within {limit:?}");
    }
}

impl Drop for Cluster {
    /// Prints the timeline of a replayed seed.
    fn drop(&mut self) {
        if !is_replay() {
            return;
        }
        let mut timeline = Vec::new();
        for (index, process) in self.net.processes.iter().enumerate() {
            let host = self.host_of(process.name);
            for (at, event) in &process.events {
                timeline.push((*at, format!("host {host}, process {index}: {event:?}")));
            }
        }
        timeline.sort_by_key(|&(at, _)| at);
        for (at, line) in timeline {
            println!("{at} {line}");
        }
        println!("{} the end", self.net.now);
    }
}

/// Returns the shortest interval at which a node with `config` acts on its own.
fn step(config: &Config) -> Duration {
    config.membership.probe_interval.min(config.election.heartbeat_interval)
}

/// The history of a cluster up to one instant.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    at: Instant,
    elections: usize,
    starts: usize,
}
