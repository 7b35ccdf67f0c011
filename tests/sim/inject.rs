//! Host lifecycle and fault injection: starts, crashes, pauses, disk faults, and healing a quorum.

use ringrift_p2p::internals::store::StoreError;
use ringrift_proto::election::auto_lease::LeaseRange;
use ringrift_proto::election::record::{Restored, RestoredPromise, VoteRecord};
use ringrift_proto::election::{self, Hysteresis, StaticRank};
use ringrift_proto::membership;
use ringrift_proto::node::{self, Command, Peer, Setup, StandbyParams};
use ringrift_proto::rng::Rng;
use ringrift_proto::time::Instant;
use ringrift_wire::{Boot, NodeId};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use crate::checkers::agreement::Agreement;
use crate::checkers::liveness::{self, Liveness};
use crate::checkers::pre_votes;
use crate::coverage::CoveragePoint;
use crate::faults::{Fault, Target};
use crate::host::{
    Armed, Clock, CrashKind, Disk, Host, Process, address, duration, initial_store_id,
    initial_voter_set,
};
use crate::mutator::{Mutation, Mutator};
use crate::network::Topology;
use crate::options::{LinkQuality, MS, Nanos, Options, SECOND, WrongVoters, between, chance};
use crate::work::WorkDriver;
use crate::world::{Action, World};
use ringrift_proto::node::Node;

/// Unix seconds at the start of a run.
pub(crate) const UNIX: u64 = 1_765_000_000;

/// Wall-clock seconds that replacing a lost disk takes. A voter with a new disk uses the Unix time
/// as its minimum term, which is safe only because a cluster holds less than one election per
/// second.
const DISK_REPLACEMENT_SECS: u64 = 3_600;

impl World {
    /// Draws the hosts of a run, without starting them.
    pub(crate) fn draw_hosts(options: &Options, mutator: &Mutator, rng: &mut Rng) -> Vec<Host> {
        let voters: Vec<NodeId> = (0..options.voters).map(|host| name(options, host)).collect();
        let twin_index = options.voters + options.observers;
        let initial_voters = Arc::new(initial_voter_set(&voters, UNIX - 1_000));
        (0..options.hosts())
            .map(|host| {
                let twin = options.twin.filter(|_| host == twin_index);
                let name_of = twin.unwrap_or(host);
                let id = name(options, name_of);
                let suffix = if twin.is_some() { "'" } else { "" };
                let record = (!options.first_start).then(|| VoteRecord {
                    term: UNIX - 1_000 + rng.below(3),
                    voted_for: None,
                    nonce: 0,
                    longest_lease: duration(options.lease),
                    drained: false,
                    removed: false,
                    voters: Arc::clone(&initial_voters),
                });
                let uptime = between(rng, 100 * options.lease, 1_000_000 * SECOND);
                let mut host = Host {
                    id,
                    name: format!("{id}{suffix}"),
                    id_owner: name_of,
                    configured_voters: voters.iter().copied().collect(),
                    lease: options.lease,
                    clock: Clock::new(0, uptime, mutator.drift_ppm(drift_ppm(options, rng))),
                    wall_ahead_s: between(rng, 0, options.wall_spread_s) as i64,
                    boot_id: 1 + ((host as u128) << 64),
                    disk: Disk::empty(initial_store_id(host)),
                    process: None,
                    starts: 0,
                    retired: false,
                };
                if let Some(record) = record {
                    // Written so long ago that every promise has expired.
                    host.put_record(Instant::from_nanos(1), record);
                }
                host
            })
            .collect()
    }

    fn params(&self, host: usize, boot: Boot, unix: u64, seed: u64) -> node::Params {
        let options = &self.options;
        let static_ranks = (0..options.voters)
            .map(|voter| {
                let order = u16::try_from(voter + 1).unwrap_or(u16::MAX);
                let never = voter + options.ineligible >= options.voters;
                (self.hosts[voter].id, StaticRank { order, gpu: false, never_leads: never })
            })
            .collect();
        let name_of = self.hosts[host].id_owner;
        // No configuration lists the twin, or observers that join an open cluster.
        let listed_hosts = if options.open_membership {
            options.voters
        } else {
            options.voters + options.observers
        };
        let (heartbeat, lease) = (duration(options.heartbeat), duration(self.hosts[host].lease));
        let setup = Setup {
            id: self.hosts[host].id,
            boot,
            started_unix: unix,
            address: address(host),
            initial_voters: self.hosts[host].configured_voters.clone(),
            peers: (0..listed_hosts)
                .filter(|&peer| peer != name_of)
                .map(|peer| Peer { id: self.hosts[peer].id, address: Some(address(peer)) })
                .collect(),
            bootstraps_alone: false,
            is_exposed: false,
            forbids_public_voters: false,
            listed_ips: BTreeSet::new(),
            voter_count: options.voter_count,
            has_key: options.has_key,
            rng_seed: seed,
        };
        node::Params {
            setup,
            election: election::Params {
                heartbeat_interval: heartbeat,
                lease: LeaseRange {
                    min: options.shortest_lease.map_or(lease, duration).min(lease),
                    max: lease,
                },
                lease_memory: options.lease_memory,
                long_lease_on_tailscale: false,
                max_lease: lease,
                election_timeout: duration(options.election_timeout),
                clock_drift_ppm: options.drift_ppm,
                work_grace: duration(options.work_grace),
                planned_grace: core::time::Duration::ZERO,
                planned_shutdown: false,
                hysteresis: self.hysteresis(),
                checks_health: false,
                static_ranks,
            },
            membership: membership::Params {
                probe_interval: duration(options.probe_interval),
                probe_timeout: None,
                peer_timeout: duration(options.peer_timeout),
                open: options.open_membership,
                max_members: 256,
            },
            standbys: StandbyParams {
                replace_after: duration(options.replace_after),
                hosts: self.hosts.iter().map(|host| host.id).collect(),
                include_unconfigured: options.open_membership,
                ..StandbyParams::default()
            },
        }
    }

    fn hysteresis(&self) -> Hysteresis {
        let step_down_cooldown = duration(self.options.step_down_cooldown);
        match self.options.preemption {
            // With failback off, the checkers must see no preemption even with these short delays.
            None => Hysteresis {
                failback: false,
                preempt_delay: duration(SECOND),
                preempt_min_interval: duration(SECOND),
                step_down_cooldown,
            },
            Some((delay, min_interval)) => Hysteresis {
                failback: true,
                preempt_delay: duration(self.mutator.preempt_delay(delay)),
                preempt_min_interval: duration(self.mutator.preempt_min_interval(min_interval)),
                step_down_cooldown,
            },
        }
    }

    /// Starts a process from the state on the host's disk.
    pub(crate) fn start(&mut self, host: usize) {
        let unix = (UNIX + self.now / SECOND + DISK_REPLACEMENT_SECS * self.wipes)
            .saturating_add_signed(self.hosts[host].wall_ahead_s);
        let nonce = self.rng.next_u64();
        let seed = self.rng.next_u64();
        let state = &mut self.hosts[host];
        state.starts += 1;
        let epoch = state.starts;
        let local = state.clock.local(self.now);
        let min_term = if self.mutator.has(Mutation::IgnoresMinTerm) { 0 } else { unix };
        let (boot, restored, unclean_starts) = match state.open(local, min_term, nonce) {
            Ok(opened) => opened,
            Err(StoreError::Outdated { .. }) => return self.discard_rolled_back_store(host),
            Err(error) => panic!("{}: {error}", state.name),
        };
        let restored = self.mutator.alter_restored(restored);
        let id = state.id;
        self.checkers.pre_votes.on_start(host);
        self.checkers.resurrection.on_start(host, id, boot.sequence);
        self.kill_orphaned_program(host);
        self.checkers.preemptions.on_start(host);
        self.mark_faulty(host, 0);
        let params = self.params(host, boot, unix, seed);
        let highest_term = restored.record.as_ref().map(|record| record.term);
        if restored.record.is_some() {
            self.coverage.hit(match restored.promise {
                RestoredPromise::Exact(_) => CoveragePoint::RestartWithExactPromise,
                RestoredPromise::Unknown { .. } => CoveragePoint::RestartAbstaining,
            });
        }
        if let Some(transcript) = &mut self.transcript {
            transcript.record(self.now, &self.hosts[host].name, describe_start(&restored));
        }
        self.note(host, || format!("starts: boot {boot:x?}, local {local}, {restored:?}"));
        self.check_durable_term(host);
        self.boots[host] = Some(boot);
        self.process_nonces[host].insert(boot.nonce);
        self.leading[host] = None;
        let mut node = Node::new(params, restored, local);
        node.restore_lock_table(self.hosts[host].disk.table.stored.clone());
        node.restore_removals(&self.hosts[host].disk.removals);
        node.remember_unclean_starts(local, &unclean_starts);
        self.hosts[host].process = Some(Process {
            node,
            boot,
            epoch,
            outputs: VecDeque::new(),
            paused: false,
            asleep: false,
            highest_term,
            inbox: VecDeque::new(),
            crash: None,
            pause: None,
            timer_generation: 0,
            wake_at: 0,
            wake_for: Instant::ZERO,
            spins: 0,
            exchanges: None,
            work: WorkDriver::new(id, &self.options),
            stopping: false,
        });
        self.drain(host);
    }

    /// Handles a start that was refused because the store was rolled back. The operator has no
    /// newer copy, so they remove the store and start again.
    fn discard_rolled_back_store(&mut self, host: usize) {
        self.coverage.hit(CoveragePoint::OlderStoreRefused);
        self.note(host, || "refuses to start from a rolled-back store".to_owned());
        self.wipe(host);
        self.start(host);
    }

    /// Creates an empty disk with a store ID that no other disk or copy has.
    fn new_disk(&mut self, host: usize) -> Disk {
        self.disks_replaced += 1;
        Disk::empty(1_000 * self.disks_replaced + host as u64)
    }

    fn wipe(&mut self, host: usize) {
        // An observer's disk does not affect elections.
        self.wipes += u64::from(host < self.options.voters || self.options.voter_changes);
        self.hosts[host].disk = self.new_disk(host);
        self.checkers.terms.reset(host, 0);
    }

    /// Kills a process immediately, abandoning any work in progress.
    pub(crate) fn crash(&mut self, host: usize, crash_kind: CrashKind) {
        if let Some(process) = self.hosts[host].process.take() {
            self.note(host, || format!("exits: {crash_kind:?}"));
            if process.stopping && !process.node.is_leaving() {
                self.hosts[host].disk.mark_clean();
            }
            self.checkers.releases.on_lease_end(self.now, process.boot.nonce);
            self.run_supervisor(host, crash_kind);
        }
        self.checkers.replies.on_exit(host);
        self.checkers.outcomes.on_exit(host);
        self.checkers.leases.on_lease_end(self.now, host);
        self.checkers.statuses.on_exit(host);
        self.mark_faulty(host, 0);
        self.leading[host] = None;
        self.end_table_write(host, false);
        let keep = chance(&mut self.rng, 500);
        let now = self.now;
        let disk = &mut self.hosts[host].disk;
        if let Some(torn) = disk.in_progress.take() {
            self.coverage.hit(if keep {
                CoveragePoint::TornWriteKept
            } else {
                CoveragePoint::TornWriteLost
            });
            if keep {
                disk.apply(torn.write);
            }
        }
        disk.close();
        if let Some(older) = self.mutator.rolled_back_record(host) {
            let state = &mut self.hosts[host];
            state.edit_record(state.clock.local(now), |record| *record = older);
        }
        self.check_durable_term(host);
        let rate = self.mutator.drift_ppm(drift_ppm(&self.options, &mut self.rng));
        let state = &mut self.hosts[host];
        let new_boot_id = state.boot_id + 1;
        match crash_kind {
            CrashKind::Killed => {}
            CrashKind::Reboot => {
                self.coverage.hit(CoveragePoint::KernelRebooted);
                (state.boot_id, state.clock) = (new_boot_id, Clock::new(now, 0, rate));
                state.disk.lose_runtime();
            }
            CrashKind::Container => {
                self.coverage.hit(CoveragePoint::ContainerRestarted);
                state.boot_id = new_boot_id;
                state.disk.lose_runtime();
            }
            CrashKind::Runtime => {
                self.coverage.hit(CoveragePoint::RuntimeLost);
                state.disk.lose_runtime();
            }
            CrashKind::Moved => {
                self.coverage.hit(CoveragePoint::VolumeMoved);
                let uptime = between(&mut self.rng, 0, 1_000_000 * SECOND);
                (state.boot_id, state.clock) = (new_boot_id, Clock::new(now, uptime, rate));
                // If the runtime directory moved with the volume, its promise file must not be
                // trusted.
                state.disk.invalidate_promise();
            }
            CrashKind::Restored { in_place, rebooted } => {
                if state.disk.restore(in_place) {
                    self.coverage.hit(CoveragePoint::OlderStoreRestored);
                    self.wipes +=
                        u64::from(host < self.options.voters || self.options.voter_changes);
                    self.checkers.terms.reset(host, 0);
                }
                if rebooted {
                    (state.boot_id, state.clock) = (new_boot_id, Clock::new(now, 0, rate));
                    state.disk.lose_runtime();
                }
            }
            CrashKind::Wiped => {
                self.coverage.hit(CoveragePoint::DiskWiped);
                self.wipe(host);
            }
        }
        self.check_promises(host);
    }

    /// Suspends a host: its process is paused and incoming datagrams are lost.
    fn suspend(&mut self, host: usize, duration: Nanos) {
        self.pause(host, duration);
        if let Some(process) = &mut self.hosts[host].process {
            process.asleep = true;
            process.inbox.retain(|input| !matches!(input, node::Input::Datagram { .. }));
            self.coverage.hit(CoveragePoint::HostSuspended);
        }
    }

    /// Restarts a process with a changed configuration.
    fn reconfigure(&mut self, host: usize, down: Nanos, change: impl FnOnce(&mut Host)) {
        self.crash(host, CrashKind::Killed);
        change(&mut self.hosts[host]);
        self.schedule_at(self.now + down, Action::Start { host });
    }

    /// Returns the correct or the wrong list of configured voters.
    fn configured_voters(&self, wrong: bool) -> BTreeSet<NodeId> {
        let mut voters: BTreeSet<NodeId> =
            (0..self.options.voters).map(|host| name(&self.options, host)).collect();
        match self.options.wrong_voters.filter(|_| wrong) {
            Some(WrongVoters::Without(voter)) => {
                voters.remove(&name(&self.options, voter));
            }
            Some(WrongVoters::WithObserver) => {
                voters.insert(name(&self.options, self.options.voters));
            }
            None => {}
        }
        voters
    }

    /// Starts the twin, with either a copy of the original's store or an empty one.
    fn start_twin(&mut self, copy: bool) {
        let Some(original) = self.options.twin else { return };
        let host = self.options.voters + self.options.observers;
        if self.hosts[host].process.is_some() || self.hosts[host].retired {
            return;
        }
        let mut disk = self.new_disk(host);
        // A copied store that runs at the original's recorded address cannot be told from the
        // original. docs/design/proof.md lists this case as an exception, so it is not simulated.
        let all: Vec<usize> = (0..self.hosts.len()).collect();
        let (id, voters) = (self.hosts[original].id, self.newest_voters(&all));
        let is_at_recorded_address =
            voters.voters().iter().any(|voter| voter.id == id && voter.address == address(host));
        if copy && !is_at_recorded_address {
            disk.copy_store_from(&self.hosts[original].disk);
        }
        self.hosts[host].disk = disk;
        self.checkers.terms.reset(host, 0);
        self.coverage.hit(CoveragePoint::TwinStarted);
        self.start(host);
    }

    /// Redelivers up to `count` earlier datagrams.
    fn replay(&mut self, count: u64) {
        for _ in 0..count.min(self.replay_buffer.len() as u64) {
            let index = self.rng.below(self.replay_buffer.len() as u64) as usize;
            let (from, to, envelope) = self.replay_buffer[index].clone();
            self.coverage.hit(CoveragePoint::DatagramReplayed);
            if self.boots[from] != Some(envelope.boot) {
                self.coverage.hit(CoveragePoint::OlderBootReplayed);
            }
            let at = self.now + between(&mut self.rng, 0, self.options.heartbeat);
            self.schedule_at(at, Action::Arrive { from, to, sent: at, envelope, damaged: false });
        }
    }

    /// Pauses a process for `duration`.
    pub(crate) fn pause(&mut self, host: usize, duration: Nanos) {
        let Some(process) = &mut self.hosts[host].process else { return };
        if process.paused {
            return;
        }
        process.paused = true;
        let epoch = process.epoch;
        self.mark_faulty(host, duration);
        self.note(host, || format!("is paused for {duration} ns"));
        if let Some((leader, held)) = self.checkers.leases.leader(self.now)
            && leader == host
            && self.now + duration > held.until
        {
            self.coverage.hit(CoveragePoint::LeaderPausedBeyondLease);
        }
        self.schedule_at(self.now + duration, Action::Resume { host, epoch });
    }

    /// Resumes a paused process.
    pub(crate) fn resume(&mut self, host: usize) {
        let Some(process) = &mut self.hosts[host].process else { return };
        if !core::mem::replace(&mut process.paused, false) {
            return;
        }
        process.asleep = false;
        let mut inbox = core::mem::take(&mut process.inbox);
        self.mark_faulty(host, 0);
        self.note(host, || "resumes".to_owned());
        self.checkers.bounds.on_resume(self.now, host, inbox.len());
        // The timer has also expired, and the event loop may see it before or after the queued
        // inputs.
        if chance(&mut self.rng, 500) {
            inbox.push_front(node::Input::Timeout);
        } else {
            inbox.push_back(node::Input::Timeout);
        }
        self.tick_work(host);
        self.execute_outputs(host);
        self.begin_write(host);
        for input in inbox {
            self.feed(host, input);
        }
    }

    fn target(&self, target: Target) -> usize {
        match target {
            Target::Host(host) => host,
            Target::Leader(host) => self.leader().unwrap_or(host),
        }
    }

    pub(crate) fn inject(&mut self, fault: Fault) {
        self.timeline.note(self.now, "!!", || format!("{fault:?}"));
        match fault {
            Fault::Topology(shape) => self.network.set_topology(&shape),
            Fault::Deafen(target) => {
                self.network.set_topology(&Topology::Deaf(self.target(target)));
            }
            Fault::Silence(target) => {
                self.network.set_topology(&Topology::Mute(self.target(target)));
            }
            Fault::Flap(flap) => self.network.flap(flap),
            Fault::StopFlapping => self.network.stop_flapping(),
            Fault::Crash { target, crash_kind, after: 0, down } => {
                let host = self.target(target);
                self.crash(host, crash_kind);
                self.schedule_at(self.now + down, Action::Start { host });
            }
            Fault::Crash { target, crash_kind, after, down } => {
                let host = self.target(target);
                if let Some(process) = &mut self.hosts[host].process {
                    process.crash = Some(Armed { after, fault: (crash_kind, down) });
                }
            }
            Fault::CrashAll { crash_kind, down } => {
                for host in 0..self.hosts.len() {
                    self.crash(host, crash_kind);
                    let down = between(&mut self.rng, 0, down);
                    self.schedule_at(self.now + down, Action::Start { host });
                }
            }
            Fault::MassLoss { hosts, down } => {
                self.coverage.hit(CoveragePoint::MassLoss);
                for host in hosts {
                    self.crash(host, CrashKind::Reboot);
                    self.schedule_at(self.now + down, Action::Start { host });
                }
            }
            Fault::Stop { target, down } => {
                let host = self.target(target);
                self.mark_faulty(host, down);
                if let Some(process) = &mut self.hosts[host].process {
                    process.stopping = true;
                }
                self.command(host, Command::Stop);
                if let Some(process) = &self.hosts[host].process {
                    let epoch = process.epoch;
                    self.schedule_at(self.now + 10 * MS, Action::Exit { host, epoch, down });
                }
            }
            Fault::Pause { target, after: 0, duration } => {
                self.pause(self.target(target), duration);
            }
            Fault::Pause { target, after, duration } => {
                let host = self.target(target);
                if let Some(process) = &mut self.hosts[host].process {
                    process.pause = Some(Armed { after, fault: duration });
                }
            }
            Fault::SlowDisk { target, up_to, duration } => {
                let host = self.target(target);
                self.hosts[host].disk.slow = Some((self.now + duration, up_to));
                self.mark_faulty(host, duration + up_to);
            }
            Fault::FailDisk { target, duration } => {
                let host = self.target(target);
                self.hosts[host].disk.failing_until = self.now + duration;
                self.mark_faulty(host, duration);
            }
            Fault::Trigger(target) => {
                self.command(self.target(target), Command::Trigger);
            }
            Fault::Operator { target, operation } => self.operate(self.target(target), operation),
            Fault::Suspend { target, duration } => self.suspend(self.target(target), duration),
            Fault::WallStep { host, ahead_s } => {
                self.coverage.hit(CoveragePoint::WallClockSet);
                self.hosts[host].wall_ahead_s = ahead_s;
            }
            Fault::Replay { count } => self.replay(count),
            Fault::Twin { copy } => self.start_twin(copy),
            Fault::KillTwin => {
                if self.options.twin.is_some() {
                    self.crash(self.hosts.len() - 1, CrashKind::Killed);
                }
            }
            Fault::Voters { host, wrong, down } => {
                let seed = self.configured_voters(wrong);
                self.reconfigure(host, down, |host| host.configured_voters = seed);
            }
            Fault::Lease { host, permille, down } => {
                self.coverage.hit(CoveragePoint::LeaseConfigured);
                let lease = self.options.lease * permille / 1_000;
                self.reconfigure(host, down, |host| host.lease = lease);
            }
        }
    }

    /// Clears the drained flag in a stopped host's record, so that it can lead a healed quorum.
    pub(crate) fn resume_drained(&mut self, host: usize) {
        let state = &mut self.hosts[host];
        state.edit_record(state.clock.local(self.now), |record| record.drained = false);
    }

    /// Raises the stored term of a stopped host and returns the new term.
    pub(crate) fn bump_persisted_term(&mut self, host: usize, increment: u64) -> u64 {
        let state = &mut self.hosts[host];
        state.edit_record(state.clock.local(self.now), |record| {
            (record.term, record.voted_for) = (record.term + increment, None);
        });
        state.disk.record().expect("the voter should have a record").term
    }

    /// Returns whether these voters can elect a leader once they are healed.
    fn can_elect_leader(&self, healed: &[usize]) -> bool {
        let voters = self.newest_voters(healed);
        if voters.is_empty() {
            let all: Vec<usize> = (0..self.hosts.len()).collect();
            return healed.len() == self.options.voters && self.newest_voters(&all).is_empty();
        }
        healed.iter().filter(|host| self.is_voter_of(&voters, **host)).count() >= voters.quorum()
    }

    /// Permanently heals one quorum and some observers: their processes, their disks and the links
    /// between them. Returns the healed hosts.
    ///
    /// The remaining hosts are, at random, killed, partitioned, connected in one direction, or left
    /// as they are.
    pub(crate) fn heal(&mut self, one_way: Nanos) -> Vec<usize> {
        let voters = self.options.voters;
        let mut order: Vec<usize> = (0..voters).collect();
        self.rng.shuffle(&mut order);
        let quorum = voters / 2 + 1;
        let size = between(&mut self.rng, quorum as u64, voters as u64) as usize;
        // The quorum must consist of current voters with their current stores. Bootstrap needs all
        // voters.
        let mut size = size;
        while size < voters && !self.can_elect_leader(&order[..size]) {
            size += 1;
        }
        let mut healed: Vec<usize> = order[..size].to_vec();
        for observer in voters..voters + self.options.observers {
            if chance(&mut self.rng, 500) {
                healed.push(observer);
            }
        }
        let style = self.rng.below(5);
        self.network.stop_flapping();
        for host in (0..self.hosts.len()).filter(|host| !healed.contains(host)) {
            for &member in &healed {
                let (sends, receives) = match style {
                    0 | 1 => (false, false),
                    2 => (true, false),
                    3 => (false, true),
                    _ => continue,
                };
                self.network.link(host, member, sends);
                self.network.link(member, host, receives);
            }
            if style == 0 {
                self.hosts[host].retired = true;
                self.crash(host, CrashKind::Killed);
            }
        }
        self.network.heal(&healed, LinkQuality::reliable(one_way));
        self.healed = Some((self.now, healed.clone(), one_way));
        let is_candidate = |host: &Host| {
            host.process.as_ref().is_some_and(|process| process.node.core().tally().is_some())
        };
        let has_candidate = self.hosts.iter().any(is_candidate);
        let bound = liveness::bound(&self.options, one_way, style >= 2);
        let all: Vec<usize> = (0..self.hosts.len()).collect();
        let is_new = self.newest_voters(&all).is_empty();
        let ready_bound = liveness::ready_bound(&self.options, one_way, is_new);
        let pre_vote_max_age = pre_votes::pre_vote_max_age(&self.options) + 2 * one_way;
        let mut liveness = Liveness::new(self.now, ready_bound, bound)
            .with_round(liveness::round(&self.options), pre_vote_max_age);
        if has_candidate {
            liveness.on_campaign(self.now);
        }
        self.checkers.agreement = Some(Agreement::new(self.now, &self.options, one_way));
        self.timeline.note(self.now, "!!", || format!("heals {healed:?}, others: style {style}"));
        for host in 0..self.hosts.len() {
            if let Some(process) = &mut self.hosts[host].process {
                process.crash = None;
                process.pause = None;
            }
            self.hosts[host].disk.slow = None;
            self.hosts[host].disk.failing_until = 0;
        }
        let correct_voters = self.configured_voters(false);
        for &host in &healed {
            self.hosts[host].retired = false;
            let stopping =
                self.hosts[host].process.as_ref().is_some_and(|process| process.stopping);
            let drained = self.is_drained(host);
            if stopping || drained || self.hosts[host].configured_voters != correct_voters {
                self.crash(host, CrashKind::Killed);
                self.hosts[host].configured_voters = correct_voters.clone();
                self.resume_drained(host);
            }
            if self.hosts[host].process.is_none() {
                self.start(host);
            }
            self.resume(host);
        }
        // After losing a majority of the disks, only an operator can recover the cluster. Some
        // losses are detected only at startup.
        let is_lost = !self.can_elect_leader(&healed);
        self.coverage.hit(if is_lost {
            CoveragePoint::MajorityLost
        } else {
            CoveragePoint::MajoritySurvived
        });
        self.checkers.liveness = (!is_lost).then_some(liveness);
        healed
    }
}

/// Returns the node ID of a host other than the twin.
fn name(options: &Options, host: usize) -> NodeId {
    let name = match host.checked_sub(options.voters) {
        None => format!("v{}", host + 1),
        Some(observer) => format!("o{}", observer + 1),
    };
    NodeId::from_bytes(name.as_bytes()).unwrap()
}

/// Describes the state that a process recovered, for the transcript.
fn describe_start(restored: &Restored) -> String {
    let promise = match (&restored.record, &restored.promise) {
        (None, _) => return "starts with an empty store".to_owned(),
        (_, RestoredPromise::Exact(Some(promise))) => {
            format!("and its promise to {}", promise.to)
        }
        (_, RestoredPromise::Exact(None)) => "and no promise".to_owned(),
        (_, RestoredPromise::Unknown { .. }) => "but cannot recover its promise".to_owned(),
    };
    format!("starts with its record {promise}")
}

/// Returns whether heartbeats are acknowledged before the lease expires, even with maximum loop
/// lag.
pub(crate) fn is_timely(options: &Options, one_way: Nanos) -> bool {
    let (lease, longest) = options.lease_range();
    let drift = |span: Nanos| span * u64::from(options.drift_ppm) / 1_000_000;
    let guard = (2 * MS).max(longest / 100);
    let ack_time = 2 * options.loop_lag + options.heartbeat + 2 * one_way + MS;
    ack_time + drift(2 * ack_time) + drift(3 * lease) + guard + 2 * options.work_grace < lease
}

/// Draws a clock drift within the configured bound, biased towards the extremes.
fn drift_ppm(options: &Options, rng: &mut Rng) -> i64 {
    let bound = i64::from(options.drift_ppm);
    match rng.below(3) {
        0 => -bound,
        1 => bound,
        _ => between(rng, 0, 2 * u64::from(options.drift_ppm)) as i64 - bound,
    }
}
