//! The engine, which feeds inputs to the sans-I/O node and executes its outputs.
//!
//! The engine never waits; the event loop in [`super`] does. Ordering matters most when leadership
//! ends: the message that lets another voter lead must not be sent while the HTTP API still reports
//! this node as the leader, so the new status is published first.
//!
//! | file | purpose |
//! |---|---|
//! | `protocol.rs` | the node as a trait, for tests |
//! | `kinds.rs` | classifies datagrams and outputs for ordering |
//! | `publish.rs` | schedules status snapshots |
//! | `disk_watchdog.rs` | detects a failed or hung disk |
//! | `unreadable.rs`, `version_skew.rs` | detect strangers, and peers with a different key, cluster or release |
//! | `clock_steps.rs`, `leaderless.rs` | log clock steps and the lack of a leader |
//!
//! # Invariants
//!
//! 1. Outputs are drained after every input, and executed in order.
//! 2. The status is published before the outputs of an input that changes leadership, and before a
//!    reply, so a client's next read reflects its command. Lock commands are too frequent for that,
//!    so readers of the lock table wait for the next status instead.
//! 3. Other changes are published within [`PUBLISH_INTERVAL`], or 50 times the cost of a snapshot
//!    if that is longer, but always before the lease in the last status expires. The final change
//!    is never lost.
//! 4. Events are emitted in order without blocking, and each published status records how many of
//!    them it includes.
//! 5. Queues are bounded. A write that finds the storage queue full fails, and commands beyond
//!    [`MAX_COMMANDS`] are refused. Lock commands are exempt: the node bounds them itself, and
//!    replies to each within its timeout.
//! 6. The supervisor receives an updated crash release before any message that makes it necessary
//!    is sent.

mod clock_steps;
mod disk_watchdog;
mod kinds;
mod leaderless;
mod protocol;
mod publish;
mod unreadable;
mod version_skew;

use arc_swap::ArcSwap;
use core::net::{IpAddr, SocketAddr};
use core::time::Duration;
use ringrift_wire::{
    Boot, DecodeError, Envelope, MAX_DATAGRAM, Message, NodeId, encode, encode_as,
    peek_nonce_and_counter,
};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, TrySendError};
use tokio::sync::{oneshot, watch};
use tracing::{debug, info, trace, warn};

use super::Error;
use crate::config::local_addrs::machine_has;
use crate::config::{HealthCheck, is_private};
use crate::http;
use crate::net::check;
use crate::net::encryption::keyring::Keyring;
use crate::net::encryption::{Encryption, PlaintextPolicy};
use crate::net::peer_names::PeerNames;
pub use crate::net::transport::DatagramSink;
use crate::net::udp::{ErrorClass, classify};
use crate::state::NodeInfo;
use crate::state::succession::is_worker;
use crate::store::disk_probe::DiskProbeResult;
use crate::store::worker::{WriteRequest, WriteResult};
use crate::store::{removals, text_file};
use crate::system::clock::Clock;
use crate::telemetry::Metrics;
use crate::telemetry::events::{is_published, log_event};
use crate::telemetry::work::{Unhealthy, is_deliberate_exit};
use crate::work::policy::health::HealthTracker;
use crate::work::policy::{Action, Observation, WorkPolicy};
use crate::work::supervisor::{SupervisorLink, SupervisorMessage};
use crate::work::{RunnerReport, Work, WorkAction};
use clock_steps::ClockMonitor;
use disk_watchdog::DiskWatchdog;
pub use disk_watchdog::STORE_TIMEOUT;
use kinds::{changes_leadership, is_election, may_change_crash_release};
use leaderless::Leaderless;
pub use protocol::Protocol;
use publish::PublishSchedule;
use ringrift_proto::election::Event as ElectionEvent;
use ringrift_proto::locks::TableWrite;
use ringrift_proto::membership;
use ringrift_proto::node::{
    Command, CrashRelease, Event, Fact, Input, Output, Persisted, Refused, Reply, Status, Write,
};
use ringrift_proto::path_monitor::PathReport;
use ringrift_proto::time::Instant;
use ringrift_proto::transport_choice::Transport;
use unreadable::UnreadableTracker;
use version_skew::VersionSkew;

/// Maximum number of commands awaiting a reply.
pub const MAX_COMMANDS: usize = 256;

/// How long a stopping node waits for pending writes.
pub const STOP_GRACE: Duration = Duration::from_millis(500);

/// Upper bound on the time to stop, including stopping leader work, unless the shutdown is planned.
pub const MAX_STOP_TIME: Duration = Duration::from_millis(950);

/// A message that cannot be encoded is usually sent again with every heartbeat or probe.
const ENCODE_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The sender identity in every datagram from this process.
#[derive(Clone, Copy, Debug)]
pub struct SenderId {
    pub id: NodeId,
    pub boot: Boot,
    /// The hash of the cluster's name.
    pub cluster_tag: u32,
}

/// The state and queues that the engine shares with other threads.
#[derive(Clone, Debug)]
pub struct Handles {
    /// The published status, which the HTTP API serves.
    pub status: Arc<ArcSwap<Status>>,
    pub metrics: Arc<Metrics>,
    /// Other information about this node for the HTTP API.
    pub info: Arc<NodeInfo>,
    /// The queue of the storage thread.
    pub storage: SyncSender<WriteRequest>,
    /// The queue of the thread that writes the lock table.
    pub table_storage: SyncSender<TableWrite>,
    /// The resolver of peers that are configured by host name.
    pub names: PeerNames,
    /// The stream of `GET /events`.
    pub events: http::Feed,
}

/// A node together with its socket, clock and other resources.
pub struct Engine<M, S, C> {
    node: M,
    socket: S,
    clock: C,
    sender: SenderId,
    handles: Handles,
    encryption: Encryption,
    buffer: [u8; MAX_DATAGRAM],
    /// Reply channels of pending commands, by command ID.
    replies: BTreeMap<u64, oneshot::Sender<Reply>>,
    /// Reply channels of pending lock commands, by command ID.
    lock_replies: BTreeMap<u64, oneshot::Sender<Reply>>,
    next_command_id: u64,
    /// Writes that found the queue full, and have yet to be reported to the node as failed.
    failed_writes: VecDeque<Persisted>,
    /// The number of writes that the storage threads have not completed.
    pending_writes: usize,
    /// `None` if the node has no hooks, command or virtual IP.
    work: Option<Work>,
    /// Actions that the leader work has requested, and that have yet to run.
    work_actions: VecDeque<WorkAction>,
    policy: WorkPolicy,
    is_check_needed: watch::Sender<bool>,
    publishing: PublishSchedule,
    /// How long leader work may take to stop in a planned shutdown, if this node's are planned.
    shutdown_grace: Option<Duration>,
    /// When a shutdown that has begun times out.
    stop_deadline: Option<Instant>,
    /// A fatal error, for the event loop to collect.
    error: Option<Error>,
    supervisor: SupervisorLink,
    /// The crash release that the supervisor currently holds.
    crash_release: Option<CrashRelease>,
    /// `None` until [`Engine::watch_disk`].
    disk_watchdog: Option<DiskWatchdog>,
    clock_monitor: ClockMonitor,
    /// When the previous tick expected the next timeout.
    expected_timeout: Option<Instant>,
    next_encode_warning_at: Instant,
    leaderless: Leaderless,
    version_skew: VersionSkew,
    unreadable: UnreadableTracker,
    removals: text_file::Writer,
}

impl<M: Protocol, S: DatagramSink, C: Clock> Engine<M, S, C> {
    /// Creates an engine for a node that has not received any input yet.
    pub fn new(
        node: M,
        socket: S,
        clock: C,
        sender: SenderId,
        encryption: Encryption,
        handles: Handles,
        supervisor: SupervisorLink,
    ) -> Self {
        Self {
            removals: text_file::Writer::new(handles.info.data_dir.clone(), removals::FILE),
            node,
            socket,
            clock,
            sender,
            handles,
            encryption,
            buffer: [0; MAX_DATAGRAM],
            replies: BTreeMap::new(),
            lock_replies: BTreeMap::new(),
            next_command_id: 0,
            failed_writes: VecDeque::new(),
            pending_writes: 0,
            work: None,
            work_actions: VecDeque::new(),
            policy: WorkPolicy::default(),
            is_check_needed: watch::Sender::default(),
            publishing: PublishSchedule::new(),
            shutdown_grace: None,
            stop_deadline: None,
            error: None,
            supervisor,
            crash_release: None,
            disk_watchdog: None,
            clock_monitor: ClockMonitor::default(),
            expected_timeout: None,
            next_encode_warning_at: Instant::ZERO,
            leaderless: Leaderless::default(),
            version_skew: VersionSkew::default(),
            unreadable: UnreadableTracker::default(),
        }
    }

    /// Sets the checks that determine this voter's health, and the switch that pauses them on a worker.
    pub fn set_health_tracker(
        &mut self,
        health: HealthTracker,
        is_check_needed: watch::Sender<bool>,
    ) {
        self.is_check_needed = is_check_needed;
        self.policy = WorkPolicy::new(health);
    }

    /// Starts probing the disk. Each message to `start` requests one probe.
    pub fn watch_disk(&mut self, start: SyncSender<()>, is_witness: bool) {
        self.disk_watchdog = Some(DiskWatchdog::new(start, is_witness, self.clock.now()));
    }

    /// Returns the transport that datagrams are sent over.
    pub const fn socket(&mut self) -> &mut S {
        &mut self.socket
    }

    /// Fires the node's timeout if it is due, and records how late the event loop is.
    fn tick_node(&mut self) {
        let now = self.clock.now();
        let mut next = self.node.poll_timeout();
        if let Some(deadline) = next
            && deadline.at <= now
        {
            // An input, such as a member's departure, can produce a deadline that is long past. The
            // loop is not to blame for that.
            let due_at = deadline.at.max(self.expected_timeout.unwrap_or(now));
            let lateness = now.since(due_at);
            self.handles.metrics.loop_delay.observe(lateness);
            trace!(reason = deadline.reason, late_us = lateness.as_micros(), "deadline");
            self.handle(Input::Timeout);
            next = self.node.poll_timeout();
        }

        self.expected_timeout = next.map(|deadline| deadline.at.max(now));
    }

    /// Runs everything that is due. Called on each iteration of the event loop.
    pub fn tick(&mut self) {
        self.tick_node();
        // Handle only the failed writes that are queued now, since each may cause another.
        for _ in 0..self.failed_writes.len() {
            if let Some(persisted) = self.failed_writes.pop_front() {
                self.handle(Input::Persisted(persisted));
            }
        }

        self.tick_work();
        self.tick_policy();
        self.tick_disk_watchdog();
        self.clock_monitor.tick(&self.clock, &self.handles.metrics);

        let now = self.clock.now();
        self.socket.tick(now);
        if self.publishing.next_deadline().is_some_and(|at| at <= now) {
            self.publish(now, 0);
        }
    }

    /// Returns when [`Engine::tick`] is next due.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let node = self.node.poll_timeout().map(|deadline| deadline.at);
        let publish = self.publishing.next_deadline();
        let failed_write = (!self.failed_writes.is_empty()).then_some(Instant::ZERO);
        let stop = self.stop_deadline;
        let work = self.work.as_ref().and_then(|work| work.next_deadline(self.node.lease_end()));
        let disk = self.disk_watchdog.as_ref().map(DiskWatchdog::next_deadline);
        let transport = self.socket.next_deadline();
        [node, publish, failed_write, stop, work, disk, transport].into_iter().flatten().min()
    }

    /// Handles a batch of received datagrams, heartbeats and votes first.
    pub fn on_datagrams(&mut self, batch: &mut Vec<(SocketAddr, Envelope)>) {
        batch.sort_by_key(|(_, envelope)| !is_election(envelope.message.kind()));
        for (from, envelope) in batch.drain(..) {
            self.handle(Input::Datagram { from, envelope });
        }
    }

    /// Decrypts, decodes and counts a datagram. The buffer's contents are unspecified afterwards.
    ///
    /// Returns `None` if the datagram is corrupt, does not belong to this cluster, or comes from a
    /// stranger.
    pub fn decode(
        &mut self,
        datagram: &mut [u8],
        from: SocketAddr,
        path: Transport,
    ) -> Option<Envelope> {
        let now = self.clock.now();
        let metrics = &self.handles.metrics;
        let is_encrypted = peek_nonce_and_counter(datagram).is_some();
        let decoded = self.encryption.decode(datagram, self.sender.cluster_tag);

        match &decoded {
            // A stream was judged when it opened.
            Ok(envelope) if path == Transport::Udp && !is_encrypted && self.ignores(from.ip()) => {
                self.on_stranger(from.ip(), Some(envelope.sender));
                return None;
            }
            Ok(envelope) => {
                let kind = envelope.message.kind();
                metrics.received.count(kind, datagram.len());
                trace!(%from, kind = kind.as_str(), "received");
                // Ignore our own datagrams: userspace Tailscale echoes those sent to a node that is
                // down, so they do not show that the path works.
                if envelope.sender != self.sender.id {
                    self.socket.on_received(now, kind, from, path);
                }
                self.unreadable.on_decoded(&self.handles.info, kind, from);
            }
            // Expected duplicates must not count as `replayed`, which raises an alert for an
            // attack.
            Err(DecodeError::Replayed) if self.socket.expects_duplicates(from) => {
                trace!(%from, "duplicate datagram");
            }
            Err(error) => {
                if check::Datagram::decode(datagram).is_some() {
                    metrics.rejected.add([Metrics::NETWORK_CHECK], 1);
                } else {
                    metrics.rejected.add([error.as_str()], 1);
                    if let DecodeError::Version(version) = *error {
                        self.version_skew.log_once(version, from);
                    }
                    self.unreadable.on_rejected(&self.handles.info, now, *error, from);
                }
                debug!(%from, reason = error.as_str(), "datagram rejected");
            }
        }
        decoded.ok()
    }

    /// Returns whether `source` is a stranger's address, according to the published status.
    pub fn ignores(&self, source: IpAddr) -> bool {
        // Most clusters never need to load the status here.
        !is_private(source) && self.published_status().source_filter.ignores(source)
    }

    /// Counts a stranger's datagram, which has its `name`, or its stream.
    pub fn on_stranger(&mut self, source: IpAddr, name: Option<NodeId>) {
        self.handles.metrics.rejected.add([Metrics::STRANGER], 1);
        self.unreadable.on_ignored(&self.handles.info, self.clock.now(), source, name);
    }

    /// Handles the completion of a write to the vote store.
    pub fn on_written(&mut self, result: WriteResult) {
        self.pending_writes = self.pending_writes.saturating_sub(1);
        if let Some(took) = result.took {
            self.handles.metrics.writes.observe(took);
        }
        if let Some(error) = result.error {
            warn!(%error, "cannot write the vote store");
        }
        self.handle(Input::Persisted(result.persisted));
    }

    /// Handles the result of a disk probe.
    pub fn on_disk_probed(&mut self, DiskProbeResult { took, error }: DiskProbeResult) {
        let now = self.clock.now();
        if let Some(took) = took {
            self.handles.metrics.writes.observe(took);
        }
        if let Some(watchdog) = &mut self.disk_watchdog {
            watchdog.on_probe_finished(now, error.is_none());
        }
        self.report_store_problem(error.map(|error| error.to_string()));
    }

    /// Submits a command to the node, which responds on `reply`.
    pub fn on_command(&mut self, command: Command, reply: Option<oneshot::Sender<Reply>>) {
        if self.replies.len() >= MAX_COMMANDS {
            // First drop the entries of clients that have disconnected.
            self.replies.retain(|_, reply_sender| !reply_sender.is_closed());
        }

        if let Some(reply) = reply {
            if let Some(why) = self.reason_to_refuse(&command) {
                let _ = reply.send(Reply::Refused(why));
                return;
            }
            self.replies.insert(self.next_command_id, reply);
        }
        self.policy.on_command(self.next_command_id, &command);
        self.submit(command);
    }

    /// Returns why a command must not reach the node.
    fn reason_to_refuse(&self, command: &Command) -> Option<Refused> {
        if self.replies.len() >= MAX_COMMANDS {
            return Some(Refused::TooBusy);
        }
        WorkPolicy::reason_to_refuse(command, &self.handles.info.summary.work_placement.load())
    }

    /// Handles a call to the lock service.
    pub fn on_lock_call(&mut self, call: http::LockCall) {
        match call {
            http::LockCall::Command(command, reply) => {
                self.lock_replies.insert(self.next_command_id, reply);
                self.submit(Command::Lock(command));
            }
            http::LockCall::Refresh(done) => self.publishing.notify_when_current(done),
        }
    }

    /// Handles the completion of a write of the lock table.
    pub fn on_table_written(&mut self, succeeded: bool) {
        self.pending_writes = self.pending_writes.saturating_sub(1);
        self.handle(Input::TableStored { succeeded });
    }

    /// Passes the resolved addresses of a peer's host name to the node.
    pub fn on_resolved(&mut self, peer: NodeId, addresses: Vec<SocketAddr>) {
        self.handle(Input::Resolved { peer, addresses });
    }

    pub fn on_network_change(&mut self, change: Input) {
        self.handle(change);
    }

    /// Handles new verdicts of the path monitor.
    pub fn on_paths(&mut self, report: PathReport) {
        self.policy.set_stranded(report.stranded.contains_key(&self.sender.id));
        self.handle(Input::Paths(report));
        self.tick_work();
        self.tick_policy();
    }

    /// Makes a shutdown wait up to `grace` for leader work.
    pub const fn set_shutdown_grace(&mut self, grace: Duration) {
        self.shutdown_grace = Some(grace);
    }

    /// Returns the time allowed for a shutdown that begins now, including stopping leader work.
    #[must_use]
    pub fn stop_timeout(&self) -> Duration {
        let Some(work) = &self.work else { return STOP_GRACE };
        match self.shutdown_grace {
            Some(grace) if work.is_busy() => grace + MAX_STOP_TIME,
            _ => (STOP_GRACE + work.grace()).min(MAX_STOP_TIME),
        }
    }

    /// Begins a graceful shutdown. Further calls have no effect.
    pub fn stop(&mut self) {
        if self.stop_deadline.is_none() {
            self.stop_deadline = Some(self.clock.now() + self.stop_timeout());
            self.on_command(Command::Stop, None);
        }
    }

    /// Returns whether the shutdown has completed or timed out.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        let Some(deadline) = self.stop_deadline else { return false };
        let is_writing = self.pending_writes > 0 || !self.failed_writes.is_empty();
        let is_working = self.work.as_ref().is_some_and(Work::is_busy);
        let is_busy = is_writing || is_working || self.node.is_leaving();
        !is_busy || self.clock.now() >= deadline
    }

    /// Returns the most recently published status.
    #[must_use]
    pub fn published_status(&self) -> arc_swap::Guard<Arc<Status>> {
        self.handles.status.load()
    }

    /// Takes the fatal error, if one has occurred.
    pub const fn take_error(&mut self) -> Option<Error> {
        self.error.take()
    }

    /// Handles a socket error, which is fatal only if the socket has become unusable.
    pub fn on_socket_error(&mut self, error: io::Error, to: Option<SocketAddr>) {
        match classify(&error) {
            ErrorClass::Fatal => self.error = Some(Error::Descriptor(error)),
            ErrorClass::WouldBlock | ErrorClass::Transient(_) => {
                debug!(?to, %error, "datagram lost");
            }
        }
    }

    /// Sets the work to run while this node leads.
    pub fn set_work(&mut self, work: Work) {
        self.work = Some(work);
    }

    /// Returns the exit status of an `exec` command that will not be restarted. The process exits
    /// with the same status.
    #[must_use]
    pub fn exit_code(&self) -> Option<u8> {
        self.work.as_ref().and_then(Work::exit_code)
    }

    /// Handles a report from the runner thread.
    pub fn on_runner_report(&mut self, report: RunnerReport) {
        if let RunnerReport::Failed { term, why } = &report {
            warn!(term, why, "cannot start leader work; resigning");
            self.handles.metrics.totals.work_failures.add(1);
        }
        self.policy.on_report(&report, self.work.as_ref().and_then(Work::current_term));
        if let RunnerReport::CommandRestarts { code, ran, .. } = report {
            self.handles.metrics.totals.work_restarts.add(1);
            if !is_deliberate_exit(code, ran) {
                self.handles.metrics.totals.work_crashes.add(1);
            }
        }

        let now = self.clock.now();
        if let Some(work) = &mut self.work
            && let Some(action) = work.on_report(now, report)
        {
            self.work_actions.push_back(action);
        }
        self.run_work_actions();
        self.tick_work();
        // A crash loop hands over between two runs, and the next report may end that pause.
        self.tick_policy();
    }

    /// Withdraws the crash release, because the node is stopping cleanly and has released the
    /// voters itself.
    pub fn withdraw_crash_release(&mut self) {
        self.supervisor.send(&SupervisorMessage::NO_CRASH_RELEASE);
        self.supervisor.send(&SupervisorMessage::Idle);
    }

    /// Switches to a new key ring, and encrypts the crash release with it.
    pub fn replace_keys(&mut self, keyring: Arc<Keyring>, plaintext: PlaintextPolicy) {
        self.encryption.replace_keys(keyring, plaintext);
        self.crash_release = None;
        self.update_crash_release();
    }

    fn submit(&mut self, command: Command) {
        let command_id = self.next_command_id;
        self.next_command_id += 1;
        self.handle(Input::Command { command_id, command });
    }

    /// Feeds an input to the node and executes all resulting outputs.
    fn handle(&mut self, input: Input) {
        let now = self.clock.now();
        self.node.handle_input(now, input);
        let outputs: Vec<Output> = core::iter::from_fn(|| self.node.poll_output()).collect();
        self.publishing.is_dirty = true;

        if outputs.iter().any(|output| changes_leadership(output) || self.is_admin_reply(output)) {
            let pending_events = outputs
                .iter()
                .filter(|output| matches!(output, Output::Notify(event) if is_published(event)))
                .count();
            self.publish(now, pending_events as u64);
        }
        if outputs.iter().any(may_change_crash_release) {
            self.update_crash_release();
        }

        for output in outputs {
            self.update_work(now, &output);
            self.execute(now, output);
        }
        self.run_work_actions();
    }

    fn is_admin_reply(&self, output: &Output) -> bool {
        matches!(output, Output::Reply { command_id, .. } if !self.lock_replies.contains_key(command_id))
    }

    fn execute(&mut self, now: Instant, output: Output) {
        match output {
            Output::Persist { write_id, write } => self.persist(now, write_id, write),
            // The queue cannot be full, because the node waits for each write. The event loop
            // notices if the thread has exited.
            Output::StoreTable(write) => {
                if self.handles.table_storage.try_send(write).is_ok() {
                    self.pending_writes += 1;
                }
            }
            Output::StoreRemovals(list) => self.removals.store(removals::format(&list)),
            Output::Send { to, message } => self.send(to, message),
            Output::Notify(event) => {
                self.handles.metrics.record(&event, now);
                log_event(&event, self.sender.id);
                self.handles.events.send(now, event);
                if let Event::Member(event) = event {
                    self.on_member_event(event);
                }
            }
            Output::Reply { command_id, reply } => {
                let reply_sender = self.lock_replies.remove(&command_id);
                if let Some(reply_sender) =
                    reply_sender.or_else(|| self.replies.remove(&command_id))
                {
                    // The client may have disconnected.
                    let _ = reply_sender.send(reply);
                }
            }
            // Handled by `update_work`.
            Output::StartWork { .. } | Output::StopWork { .. } => {}
        }
    }

    /// Queues a write to the vote store, or records its failure if it cannot be queued.
    fn persist(&mut self, now: Instant, write_id: u64, write: Write) {
        if matches!(write, Write::Record { .. })
            && let Some(watchdog) = &mut self.disk_watchdog
        {
            watchdog.probe_soon(now);
        }

        let version = self.node.common_version();
        match self.handles.storage.try_send(WriteRequest { write_id, write, version }) {
            Ok(()) => self.pending_writes += 1,
            Err(error) => {
                if matches!(error, TrySendError::Full(_)) {
                    warn!("vote store write failed: the disk is too slow");
                }
                self.failed_writes.push_back(Persisted { write_id, succeeded: false });
            }
        }
    }

    fn on_member_event(&mut self, event: membership::Event) {
        use membership::Event;
        let names = &self.handles.names;
        match event {
            Event::MemberJoined { member, .. }
            | Event::MemberSuspected { member, .. }
            | Event::MemberDied { member, .. }
            | Event::MemberLeft { member }
            | Event::MemberRestarted { member }
            | Event::MemberMoved { member, .. } => names.peer_changed(member),
            Event::NameTaken { address } => {
                self.error = Some(Error::NameTaken { name: self.sender.id, address });
            }
            _ => {}
        }
    }

    fn send(&mut self, to: SocketAddr, message: Message) {
        let kind = message.kind();
        let SenderId { id, boot, cluster_tag } = self.sender;
        let envelope = Envelope { sender: id, boot, message };
        let version = self.node.version_for(to);
        let encoded = encode_as(version, &envelope, cluster_tag, &mut self.buffer);
        let encrypted =
            encoded.and_then(|length| self.encryption.encrypt(&mut self.buffer, length));
        let length = match encrypted {
            Ok(length) => length,
            Err(error) => {
                self.handles.metrics.totals.unsent.add(1);
                let now = self.clock.now();
                if now >= self.next_encode_warning_at {
                    self.next_encode_warning_at = now + ENCODE_WARNING_INTERVAL;
                    warn!(%to, kind = kind.as_str(), %error, "cannot encode a datagram; please report this as a bug");
                }
                return;
            }
        };

        let now = self.clock.now();
        match self.socket.send(now, kind, self.buffer.get(..length).unwrap_or_default(), to) {
            Ok(()) => {
                self.handles.metrics.sent.count(kind, length);
                trace!(%to, kind = kind.as_str(), "sent");
            }
            Err(error) => {
                self.handles.metrics.totals.unsent.add(1);
                self.on_socket_error(error, Some(to));
            }
        }
    }

    /// Publishes the node's status, marked as including all emitted events and the next
    /// `pending_events`.
    fn publish(&mut self, now: Instant, pending_events: u64) {
        let included_events = self.handles.events.progress.sent().saturating_add(pending_events);
        let mut status = self.node.status(now);
        let summary = self.handles.info.summary.load();
        summary.mark_unacknowledged(&mut status);
        summary.mark_stranded(&mut status);
        self.leaderless.log(now, &status);

        let valid_until = match status.lease {
            Some(lease) => Some(lease.ends_at),
            None => status.follows.map(|leader| leader.valid_until()),
        };
        self.handles.status.store(Arc::new(status));
        self.handles.events.mark_published(included_events);
        self.publishing.on_published(now, self.clock.now(), valid_until);
    }

    fn tick_disk_watchdog(&mut self) {
        let now = self.clock.now();
        if let Some(watchdog) = &mut self.disk_watchdog
            && watchdog.tick(now)
        {
            let seconds = STORE_TIMEOUT.as_secs();
            self.report_store_problem(Some(format!(
                "the disk has not responded for {seconds} s; check dmesg and the disk's load"
            )));
        }
    }

    /// Reports the state of the vote store to the node if it has changed.
    fn report_store_problem(&mut self, problem: Option<String>) {
        let Some(watchdog) = &mut self.disk_watchdog else { return };
        if watchdog.set_problem(problem.as_deref()) {
            self.handle(Input::Fact(Fact::StoreChecked { problem }));
        }
    }

    /// Passes an output of the node to the leader work and its policy.
    fn update_work(&mut self, now: Instant, output: &Output) {
        self.policy.on_output(now, output);
        if self.is_admin_reply(output) {
            self.policy.publish(&self.handles.info);
        }

        let Some(work) = &mut self.work else {
            if let Output::StopWork { term, .. } = output {
                self.work_actions.push_back(WorkAction::Report(Fact::WorkEnded { term: *term }));
            }
            return;
        };

        match output {
            Output::StartWork { term } => work.on_gained(*term, self.node.lease_end()),
            Output::StopWork { term, cause, by } => {
                if let Some(action) = work.stop(*term, *cause, *by) {
                    self.work_actions.push_back(action);
                }
            }
            Output::Notify(Event::Election(event)) => match event {
                ElectionEvent::LeadershipLost { cause, .. } => work.on_lost(now, *cause),
                ElectionEvent::LeaderChanged { leader, term } => {
                    work.on_leader_changed(*leader, *term);
                }
                _ => {}
            },
            _ => {}
        }
    }

    /// Stops the leader work if the lease is about to expire, and reports its state to the supervisor.
    fn tick_work(&mut self) {
        let Some(work) = &mut self.work else { return };
        let lease_end = self.node.lease_end();
        if work.tick(self.clock.now(), lease_end) {
            warn!("lease not renewed; stopping leader work");
            self.handles.metrics.totals.lease_resignations.add(1);
            self.handles.metrics.totals.work_failures.add(1);
        }

        for message in work.supervisor_messages(lease_end) {
            self.supervisor.send(&message);
        }
        self.supervisor.flush();
    }

    /// Runs the actions that the leader work and its policy have requested. They can cause new outputs,
    /// so call this only when no output is pending.
    fn run_work_actions(&mut self) {
        while let Some(action) = self.policy.poll_action() {
            self.run_policy_action(action);
        }

        while let Some(action) = self.work_actions.pop_front() {
            match action {
                WorkAction::Report(fact) => self.handle(Input::Fact(fact)),
                WorkAction::Finish(code) => {
                    info!(code, "command exited; stopping");
                    self.stop();
                }
            }
        }
    }

    fn run_policy_action(&mut self, action: Action) {
        match action {
            Action::Report(fact) => self.handle(Input::Fact(fact)),
            Action::ForgetExits => {
                if let Some(work) = &mut self.work {
                    work.forget_exits();
                }
            }
            Action::RecordFailure { term, why } => {
                self.handles.metrics.totals.work_failures.add(1);
                if let Some(work) = &mut self.work {
                    work.record_failure(term, &why);
                }
            }
            Action::CountRestart => {
                self.handles.metrics.totals.work_restarts.add(1);
                if let Some(work) = &mut self.work {
                    work.count_restart();
                }
            }
        }
    }

    /// Sends the crash release to the supervisor if it has changed.
    ///
    /// A dead leader cannot release the voters from their promises, so it encodes and encrypts that
    /// message in advance, and the supervisor keeps the latest one.
    fn update_crash_release(&mut self) {
        let crash_release = self.node.crash_release();
        if crash_release == self.crash_release {
            return;
        }

        let message = match &crash_release {
            None => SupervisorMessage::NO_CRASH_RELEASE,
            Some(CrashRelease { boot, message, to }) => {
                let message = message.clone();
                let envelope = Envelope { sender: self.sender.id, boot: *boot, message };
                let buffer = &mut self.buffer;
                let encrypted = encode(&envelope, self.sender.cluster_tag, buffer)
                    .and_then(|length| self.encryption.encrypt_crash_release(buffer, length));
                match encrypted {
                    Ok(length) => {
                        let datagram = self.buffer.get(..length).unwrap_or_default().to_vec();
                        SupervisorMessage::CrashRelease { datagram, to: to.clone() }
                    }
                    Err(error) => {
                        warn!(%error, "cannot encode the crash release");
                        return;
                    }
                }
            }
        };

        self.supervisor.send(&message);
        self.crash_release = crash_release;
    }

    /// Updates the policy, and passes its conclusions to the HTTP API and the node.
    fn tick_policy(&mut self) {
        let info = &self.handles.info;
        let status = self.handles.status.load();
        let is_worker = is_worker(&status, &info.config, info.node);

        let is_check_needed =
            !is_worker || info.config.health.as_ref().is_some_and(HealthCheck::runs_on_workers);
        if *self.is_check_needed.borrow() != is_check_needed {
            self.is_check_needed.send_replace(is_check_needed);
        }

        self.policy.set_work_stop(self.clock.now(), status.voter_set.work_stop);
        let observation = Observation {
            is_worker,
            is_leader: self.node.lease_end().is_some(),
            is_work_stopped: status.voter_set.work_stop.is_some(),
            work: self.work.as_ref().map(Work::status).unwrap_or_default(),
            placement: &info.summary.work_placement.load(),
            lacks_address: self.policy.is_run_awaited()
                && info.config.virtual_ip.is_some_and(|ip| !machine_has(ip)),
        };
        self.policy.update(self.clock.now(), observation);

        // Becoming a worker hides a problem, which is not a recovery.
        if !is_worker {
            log_health_change(info.unhealthy.load().as_deref(), self.policy.problem());
        }
        self.policy.publish(info);
        let is_running = info.work.load().phase(self.clock.now()).is_running();
        self.handles.metrics.totals.work_running.set(is_running.into());
        self.run_work_actions();
    }
}

fn log_health_change(previous: Option<&Unhealthy>, current: Option<&Unhealthy>) {
    // The check is briefly pending after every start, which is not worth logging.
    let was_failing = !matches!(previous, None | Some(Unhealthy::CheckPending));
    match current {
        None | Some(Unhealthy::CheckPending) if was_failing => info!("this voter is healthy again"),
        None | Some(Unhealthy::CheckPending) => {}
        Some(why) if !was_failing => warn!(why = why.to_string(), "this voter is unhealthy"),
        Some(_) => {}
    }
}

#[cfg(test)]
mod tests;
