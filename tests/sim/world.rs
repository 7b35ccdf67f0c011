//! The simulated world and its event queue, ordered by virtual time and then by insertion.
//!
//! All randomness comes from seeded generators, so a seed always produces the same run. "True time"
//! is the simulator's own clock; each host reads a local clock that drifts from it. `process` feeds
//! inputs to nodes, and `observe` passes the resulting state to the checkers.

use ringrift_proto::election::{LossCause, Reply};
use ringrift_proto::node::{CrashRelease, Fact, Input};
use ringrift_proto::rng::Rng;
use ringrift_wire::{Boot, Envelope, NodeId, VoterSet};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::checkers::leases::HeldLease;
use crate::checkers::promises::Commitment;
use crate::checkers::{Checkers, Violation, encoding};
use crate::codec::{TAG, damaged};
use crate::coverage::{Coverage, CoveragePoint};
use crate::faults::Fault;
use crate::host::{CrashKind, Host, address};
use crate::mutator::{Mutation, Mutator, ReceiveContext};
use crate::network::Network;
use crate::options::{Nanos, Options, chance};
use crate::runner::Program;
use crate::timeline::{Timeline, describe};
use crate::transcript::Transcript;

/// An entry in the event queue.
pub(crate) enum Action {
    /// A datagram reaches a host.
    Arrive { from: usize, to: usize, sent: Nanos, envelope: Box<Envelope>, damaged: bool },
    /// A process's timer fires.
    Wake { host: usize, epoch: u64, wake: u64 },
    /// The vote store write in progress completes.
    Written { host: usize, epoch: u64 },
    /// The lock table write in progress completes.
    TableWritten { host: usize, epoch: u64 },
    /// A paused process resumes.
    Resume { host: usize, epoch: u64 },
    /// A host starts its process.
    Start { host: usize },
    /// A process that was asked to stop exits.
    Exit { host: usize, epoch: u64, down: Nanos },
    /// A deadline of a process's leader work has come.
    WorkTimer { host: usize, epoch: u64 },
    /// The program of a process that has died is killed.
    KillProgram { host: usize, program: u64 },
    /// The driver reports a fact to its node.
    DeliverFact { host: usize, epoch: u64, fact: Fact },
    /// The supervisor of a crashed process sends the crash release.
    CrashRelease { host: usize, release: Box<CrashRelease> },
    /// A fault is injected.
    Fault(Fault),
}

/// The hosts, their network and the checkers.
pub(crate) struct World {
    pub(crate) options: Options,
    pub(crate) rng: Rng,
    pub(crate) now: Nanos,
    /// A counter that orders queued actions, and provides the IDs of commands and leader work.
    pub(crate) sequence: u64,
    queue: BTreeMap<(Nanos, u64), Action>,
    pub(crate) hosts: Vec<Host>,
    /// The boot of each host's latest process.
    pub(crate) boots: Vec<Option<Boot>>,
    /// The nonces of all processes that each host has run.
    pub(crate) process_nonces: Vec<BTreeSet<u64>>,
    pub(crate) network: Network,
    /// A sample of earlier datagrams, kept for replay.
    pub(crate) replay_buffer: Vec<(usize, usize, Box<Envelope>)>,
    pub(crate) mutator: Mutator,
    pub(crate) checkers: Checkers,
    /// When the quorum was healed, its hosts, and the one-way delay between them.
    pub(crate) healed: Option<(Nanos, Vec<usize>, Nanos)>,
    /// When a leader was last seen. `None` once the current gap has been counted.
    pub(crate) leader_last_seen: Option<Nanos>,
    /// Each host's current commitment.
    pub(crate) commitments: Vec<Commitment>,
    /// The leader, lease and voter set that were most recently checked against the commitments.
    pub(crate) checked_lease: Option<(usize, HeldLease, Arc<VoterSet>)>,
    /// The leader's lease expiry and voter set before the latest voter change.
    pub(crate) lease_before_change: Option<(Nanos, Arc<VoterSet>)>,
    /// The term in which each host's process has reported gaining leadership.
    pub(crate) leading: Vec<Option<u64>>,
    /// How often each host has lost leadership.
    pub(crate) losses: Vec<u64>,
    /// Why the latest leader lost leadership.
    pub(crate) last_loss: Option<LossCause>,
    /// The leader's program on each host.
    pub(crate) programs: Vec<Option<Program>>,
    /// The crash release held by each supervisor.
    pub(crate) crash_releases: Vec<Option<CrashRelease>>,
    /// When each supervisor finishes sending its crash release.
    pub(crate) supervisor_until: Vec<Nanos>,
    /// Forces all leader work to hang (or not) when asked to stop. `None` decides at random.
    pub(crate) hangs: Option<bool>,
    /// How many voters' disks have been wiped or rolled back.
    pub(crate) wipes: u64,
    /// How many disks have been replaced.
    pub(crate) disks_replaced: u64,
    /// Until when members may still confuse a voter with its twin.
    pub(crate) twin_visible_until: Nanos,
    /// Set while the input being fed was forged by a mutation.
    pub(crate) forging: bool,
    /// How many pre-vote rounds each host has started.
    pub(crate) campaigns: Vec<usize>,
    /// How often each host has declared each member dead.
    pub(crate) deaths: BTreeMap<(usize, NodeId), usize>,
    pub(crate) coverage: Coverage,
    pub(crate) timeline: Timeline,
    /// Present only in scripted scenarios.
    pub(crate) transcript: Option<Transcript>,
    pub(crate) violation: Option<Violation>,
    pub(crate) steps: u64,
    /// IDs of outstanding lock requests, and the replies to completed ones.
    pub(crate) lock_requests: BTreeSet<u64>,
    pub(crate) lock_replies: BTreeMap<u64, Reply>,
    /// The latest reply to any other command.
    pub(crate) last_reply: Option<Reply>,
}

impl World {
    /// Creates a world at time zero with no running processes.
    pub(crate) fn new(options: Options, mutation: Mutation, keep_timeline: bool) -> Self {
        let mut rng = Rng::new(options.seed ^ 0x0005_eed0_fa11);
        let mutator = Mutator::new(mutation, options.lease);
        let hosts = Self::draw_hosts(&options, &mutator, &mut rng);
        let count = hosts.len();
        let mut checkers = Checkers::new(&options);
        for (host, state) in hosts.iter().enumerate() {
            checkers.terms.reset(host, state.disk.record().map_or(0, |record| record.term));
        }
        let mut network = Network::new(count, options.quality);
        let streams = &mut Rng::new(options.seed ^ 0x57_4ea5);
        network.use_streams(streams, options.stream_permille, options.lease);
        let mut world = Self {
            network,
            options,
            rng,
            now: 0,
            sequence: 0,
            queue: BTreeMap::new(),
            hosts,
            boots: vec![None; count],
            process_nonces: vec![BTreeSet::new(); count],
            replay_buffer: Vec::new(),
            mutator,
            checkers,
            healed: None,
            leader_last_seen: Some(0),
            commitments: vec![Commitment::FREE; count],
            checked_lease: None,
            lease_before_change: None,
            leading: vec![None; count],
            losses: vec![0; count],
            last_loss: None,
            programs: vec![None; count],
            crash_releases: vec![None; count],
            supervisor_until: vec![0; count],
            hangs: None,
            wipes: 0,
            disks_replaced: 0,
            twin_visible_until: 0,
            forging: false,
            deaths: BTreeMap::new(),
            campaigns: vec![0; count],
            coverage: Coverage::default(),
            timeline: Timeline::new(keep_timeline),
            transcript: None,
            violation: None,
            steps: 0,
            lock_requests: BTreeSet::new(),
            lock_replies: BTreeMap::new(),
            last_reply: None,
        };
        for host in 0..count {
            world.check_promises(host);
        }
        world
    }

    /// Schedules an action at the given true time.
    pub(crate) fn schedule_at(&mut self, time: Nanos, action: Action) {
        self.sequence += 1;
        self.queue.insert((time.max(self.now), self.sequence), action);
    }

    /// Runs until true time `end` or the first violation.
    pub(crate) fn run_until(&mut self, end: Nanos) {
        while self.violation.is_none() {
            match self.queue.first_entry() {
                Some(next) if next.key().0 <= end => {
                    let ((at, _), action) = next.remove_entry();
                    self.now = at;
                    self.steps += 1;
                    self.handle(action);
                    self.check_cluster();
                }
                _ => {
                    // `end` may already be in the past.
                    self.now = self.now.max(end);
                    self.check_cluster();
                    return;
                }
            }
        }
    }

    pub(crate) fn run_for(&mut self, length: Nanos) {
        self.run_until(self.now + length);
    }

    /// Returns the host that holds a valid lease.
    pub(crate) fn leader(&self) -> Option<usize> {
        self.checkers.leases.leader(self.now).map(|(host, _)| host)
    }

    /// Records the first violation of an enabled rule.
    pub(crate) fn check(&mut self, result: Result<(), Violation>) {
        if let Err(violation) = result
            && self.violation.is_none()
            && !self.options.ignored_rules.contains(&violation.rule)
        {
            let text = format!("VIOLATION of {}: {}", violation.rule, violation.detail);
            self.timeline.note(self.now, "", || text);
            self.violation = Some(violation);
        }
    }

    /// Adds a line about `host` to the timeline.
    pub(crate) fn note(&mut self, host: usize, text: impl FnOnce() -> String) {
        self.timeline.note(self.now, &self.hosts[host].name, text);
    }

    fn handle(&mut self, action: Action) {
        match action {
            Action::Arrive { from, to, sent, envelope, damaged } => {
                self.arrive(from, to, sent, *envelope, damaged);
            }
            Action::Wake { host, epoch, wake } => {
                let is_current = self.is_current_process(host, epoch)
                    && self.hosts[host]
                        .process
                        .as_ref()
                        .is_some_and(|p| p.timer_generation == wake);
                if is_current {
                    self.feed(host, Input::Timeout);
                }
            }
            Action::Written { host, epoch } => {
                if self.is_current_process(host, epoch) {
                    self.finish_write(host);
                }
            }
            Action::TableWritten { host, epoch } => {
                if self.is_current_process(host, epoch) {
                    self.table_written(host);
                }
            }
            Action::Resume { host, epoch } => {
                if self.is_current_process(host, epoch) {
                    self.resume(host);
                }
            }
            Action::Start { host } if self.supervisor_until[host] > self.now => {
                // A service manager waits for the supervisor to exit before it restarts the
                // process.
                self.schedule_at(self.supervisor_until[host] + 1, Action::Start { host });
            }
            Action::Start { host } => {
                if self.hosts[host].process.is_none() && !self.hosts[host].retired {
                    self.start(host);
                }
            }
            Action::Exit { host, epoch, down } => {
                if self.is_current_process(host, epoch) {
                    self.crash(host, CrashKind::Killed);
                    self.schedule_at(self.now + down, Action::Start { host });
                }
            }
            Action::WorkTimer { host, epoch } => {
                if self.is_current_process(host, epoch) {
                    self.on_work_timer(host);
                }
            }
            Action::KillProgram { host, program } => self.end_program(host, program),
            Action::DeliverFact { host, epoch, fact } => {
                if self.is_current_process(host, epoch) {
                    self.feed(host, Input::Fact(fact));
                }
            }
            Action::CrashRelease { host, release } => self.send_crash_release(host, &release),
            Action::Fault(fault) => self.inject(fault),
        }
    }

    fn is_current_process(&self, host: usize, epoch: u64) -> bool {
        self.hosts[host].process.as_ref().is_some_and(|process| process.epoch == epoch)
    }

    fn arrive(&mut self, from: usize, to: usize, sent: Nanos, envelope: Envelope, corrupted: bool) {
        // Drop datagrams from the fault phase that would arrive later than healed links allow.
        if let Some((healed_at, _, one_way)) = self.healed
            && sent < healed_at
            && self.now > healed_at + one_way
        {
            return;
        }
        if self.now - sent > self.options.lease {
            self.coverage.hit(CoveragePoint::DatagramLate);
        }
        if corrupted {
            self.damage(&envelope);
            return;
        }
        if self.timeline.is_enabled()
            && let Some(text) = describe(&envelope.message)
        {
            let sender = envelope.sender;
            self.note(to, || format!("<- {sender} {text}"));
        }
        if self.mutator.is_inactive() {
            self.feed(to, Input::Datagram { from: address(from), envelope });
            return;
        }
        let voters: Vec<(usize, Boot)> =
            (0..self.options.voters).filter_map(|v| self.boots[v].map(|boot| (v, boot))).collect();
        let name_of = self.hosts[from].id_owner;
        let (now, lease) = (self.now, self.options.lease);
        let receiver =
            ReceiveContext { now, lease, host: to, voters: &voters, sender_id_owner: name_of };
        let Some(envelope) = self.mutator.alter_lock_traffic(now, envelope) else { return };
        let mirrored =
            self.options.twin.filter(|original| *original == to && self.mutator.mirrors_to_twin());
        for (index, (from, mut envelope)) in
            self.mutator.intercept(receiver, from, envelope).into_iter().enumerate()
        {
            envelope.sender = self.hosts[from].id;
            // Only the first datagram is genuine. The checkers must not count forged ones.
            self.forging = index > 0;
            let input = Input::Datagram { from: address(from), envelope };
            if mirrored.is_some() {
                self.feed(self.hosts.len() - 1, input.clone());
            }
            self.feed(to, input);
        }
        self.forging = false;
    }

    /// Corrupts a datagram and checks the decoder. The checksum must catch a few flipped bits. If
    /// the checksum is repaired, as in another program's datagram, whatever decodes must re-encode
    /// to the same bytes.
    fn damage(&mut self, envelope: &Envelope) {
        self.coverage.hit(CoveragePoint::DatagramDamaged);
        let repaired = chance(&mut self.rng, 500);
        let bytes = damaged(envelope, &mut self.rng, repaired);
        let Some(decoded) = self.mutator.decode(TAG, &bytes) else { return };
        self.check(encoding::check(self.now, TAG, &bytes, &decoded));
        if repaired {
            self.coverage.hit(CoveragePoint::CorruptDatagramDecoded);
        } else if &decoded != envelope {
            let detail = format!("{bytes:02x?} passed the checksum as {decoded:?}");
            self.check(Err(Violation { at: self.now, rule: "checksum", detail }));
        }
    }
}
