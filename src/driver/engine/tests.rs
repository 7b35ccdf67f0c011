//! Tests of the engine with a scripted node.

use super::publish::BASE_COST;
use super::publish::{MAX_SAVED_INTERVALS, PUBLISH_INTERVAL};
use super::*;
use crate::system::clock::tests::SteppedClock;
use crate::telemetry::fixtures;
use crate::telemetry::metrics::MetricType;
use ringrift_proto::election::Event as ElectionEvent;
use ringrift_proto::election::record::Promise;
use ringrift_proto::node::Deadline;
use ringrift_proto::node::Write;
use ringrift_proto::transport_choice::Transport;
use ringrift_wire::{
    Heartbeat, Kind, Ping, Reachability, Refusal, Release, VoterSetId, decode, encode,
};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::sync::mpsc::{Receiver, sync_channel};

pub(super) const CLUSTER: u32 = 7;

/// A node that responds to each input with the next outputs of its script.
pub(super) struct ScriptedNode {
    script: VecDeque<Vec<Output>>,
    outputs: VecDeque<Output>,
    pub(super) inputs: Vec<Input>,
    deadline: Option<Instant>,
    status: Status,
    /// The status after the next input.
    next: Option<Status>,
    /// Makes each snapshot advance the clock by this duration.
    snapshot_cost: Option<(Arc<SteppedClock>, Duration)>,
}

impl Protocol for ScriptedNode {
    fn handle_input(&mut self, _: Instant, input: Input) {
        self.inputs.push(input);
        self.outputs.extend(self.script.pop_front().unwrap_or_default());
        if let Some(next) = self.next.take() {
            self.status = next;
        }
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn poll_timeout(&self) -> Option<Deadline> {
        self.deadline.map(|at| Deadline { at, reason: "test" })
    }

    fn status(&self, _: Instant) -> Status {
        if let Some((clock, duration)) = &self.snapshot_cost {
            clock.advance(*duration);
        }
        self.status.clone()
    }
}

/// A fake socket that records each datagram, and whether the published status claimed leadership
/// when it was sent.
pub(super) struct FakeSocket {
    status: Arc<ArcSwap<Status>>,
    sent: RefCell<Vec<(SocketAddr, Envelope, bool)>>,
    next_errno: RefCell<Option<i32>>,
    /// Whether datagrams must be encrypted.
    sealed: Cell<bool>,
}

impl FakeSocket {
    pub(super) fn new(status: &Arc<ArcSwap<Status>>) -> Self {
        Self {
            status: Arc::clone(status),
            sent: RefCell::default(),
            next_errno: RefCell::default(),
            sealed: Cell::default(),
        }
    }

    /// Takes the datagrams sent so far, with their destinations.
    pub(super) fn take(&self) -> Vec<(SocketAddr, Envelope)> {
        self.sent.take().into_iter().map(|(to, envelope, _)| (to, envelope)).collect()
    }
}

impl DatagramSink for Rc<FakeSocket> {
    fn send(
        &mut self,
        _now: Instant,
        _kind: Kind,
        datagram: &[u8],
        to: SocketAddr,
    ) -> io::Result<()> {
        if let Some(errno) = self.next_errno.borrow_mut().take() {
            return Err(io::Error::from_raw_os_error(errno));
        }
        let is_leader = self.status.load().lease.is_some();
        assert_eq!(ringrift_wire::is_sealed(datagram), self.sealed.get());
        if self.sealed.get() {
            let ping = received(ping(0)).1;
            self.sent.borrow_mut().push((to, ping, is_leader));
            return Ok(());
        }
        self.sent.borrow_mut().push((to, decode(datagram, CLUSTER).unwrap(), is_leader));
        Ok(())
    }
}

pub(super) struct Harness {
    pub(super) engine: Engine<ScriptedNode, Rc<FakeSocket>, Arc<SteppedClock>>,
    pub(super) clock: Arc<SteppedClock>,
    socket: Rc<FakeSocket>,
    disk: Receiver<WriteRequest>,
}

/// Creates a follower whose storage queue has the given capacity.
pub(super) fn harness(capacity: usize) -> Harness {
    let clock = Arc::new(SteppedClock::default());
    clock.advance(fixtures::NOW.since(Instant::ZERO));
    let status = Arc::new(ArcSwap::from_pointee(fixtures::follower()));
    let socket = Rc::new(FakeSocket::new(&status));
    let (storage, disk) = sync_channel(capacity);
    let id = fixtures::follower().node;
    let config = fixtures::config();
    let metrics = Metrics::new(id, &config, None);
    let node = ScriptedNode {
        script: VecDeque::new(),
        outputs: VecDeque::new(),
        inputs: Vec::new(),
        deadline: None,
        status: fixtures::follower(),
        next: None,
        snapshot_cost: None,
    };
    let sender = SenderId { id, boot: Boot { sequence: 1, nonce: 2 }, cluster_tag: CLUSTER };
    let (events, _tap) = http::feed();
    let metrics = Arc::new(metrics);
    let names = PeerNames::default();
    let info = Arc::new(http::fixtures::info());
    let table_storage = sync_channel(1).0;
    let handles = Handles { status, metrics, info, storage, table_storage, names, events };
    let supervisor = SupervisorLink::new(UnixStream::pair().unwrap().0).unwrap();
    let engine = Engine::new(
        node,
        Rc::clone(&socket),
        Arc::clone(&clock),
        sender,
        Encryption::default(),
        handles,
        supervisor,
    );
    Harness { engine, clock, socket, disk }
}

impl Harness {
    pub(super) fn script(&mut self, outputs: impl IntoIterator<Item = Output>) {
        self.engine.node.script.push_back(outputs.into_iter().collect());
    }

    fn published(&self) -> Arc<Status> {
        self.engine.handles.status.load_full()
    }

    fn datagram(&mut self, message: Message) {
        self.engine.on_datagrams(&mut vec![received(message)]);
    }
}

fn peer() -> SocketAddr {
    "127.0.0.2:8770".parse().unwrap()
}

fn voter_set_id() -> VoterSetId {
    VoterSetId { term: 1, version: 1 }
}

fn ping(request_id: u32) -> Message {
    Message::Ping(Ping {
        request_id,
        digest: 0,
        wants_beacon: false,
        beacon: None,
        updates: Default::default(),
    })
}

fn release() -> Message {
    Message::Release(Release { set: voter_set_id(), nonce: 1, term: 1, dead: false })
}

fn received(message: Message) -> (SocketAddr, Envelope) {
    let boot = Boot { sequence: 9, nonce: 9 };
    (peer(), Envelope { sender: fixtures::id("hetzner-cpu1"), boot, message })
}

fn send(message: Message) -> Output {
    Output::Send { to: peer(), message }
}

fn persist(write_id: u64) -> Output {
    let until = Instant::NEVER;
    let to = fixtures::id("hetzner-cpu1");
    Output::Persist {
        write_id,
        write: Write::Promise(Some(Promise { to, nonce: 1, term: 1, until })),
    }
}

impl<C: Clock> Clock for Arc<C> {
    fn now(&self) -> Instant {
        (**self).now()
    }
    fn unix(&self) -> Duration {
        (**self).unix()
    }
    fn time_suspended(&self) -> Duration {
        (**self).time_suspended()
    }
}

/// Each published status records how many of the emitted events it includes.
#[test]
fn status_counts_included_events() {
    let mut harness = harness(1);
    let events = harness.engine.handles.events.clone();
    let (member, by) = (fixtures::id("peer"), fixtures::id("self"));
    let suspected = membership::Event::MemberSuspected { member, by };
    harness.script([Output::Notify(Event::Member(suspected))]);
    harness.engine.on_command(Command::Trigger, None);
    assert_eq!((events.progress.sent(), events.progress.included()), (1, 0));
    harness.clock.advance(PUBLISH_INTERVAL);
    harness.engine.tick();
    assert_eq!((events.progress.sent(), events.progress.included()), (1, 1));
    // The status shows a new leader before its event is emitted.
    harness.script([
        Output::Notify(Event::Election(ElectionEvent::LeaderChanged { leader: None, term: 8 })),
        Output::Notify(Event::Election(ElectionEvent::TermRaised { term: 9 })),
    ]);
    harness.engine.on_command(Command::Trigger, None);
    assert_eq!((events.progress.sent(), events.progress.included()), (3, 3));
}

#[test]
fn status_is_published_before_release() {
    let mut harness = harness(1);
    harness.engine.handles.status.store(Arc::new(fixtures::leader()));
    // Publish now, so that only the ordering rule can cause the next snapshot.
    harness.engine.tick();
    harness.engine.node.status = fixtures::leader();
    harness.engine.handles.status.store(Arc::new(fixtures::leader()));
    harness.engine.node.next = Some(fixtures::follower());
    harness.script([send(ping(1)), send(release())]);
    harness.datagram(ping(9));
    let sent = harness.socket.sent.borrow();
    assert_eq!(sent.len(), 2);
    assert!(sent.iter().all(|(_, _, is_leader)| !is_leader));
}

#[test]
fn status_is_published_before_first_heartbeat() {
    let mut harness = harness(1);
    harness.engine.tick();
    harness.engine.node.next = Some(fixtures::leader());
    let gained = ElectionEvent::LeadershipGained { term: 1, took: Duration::ZERO };
    harness.script([Output::Notify(Event::Election(gained)), send(ping(1))]);
    harness.datagram(ping(9));
    assert!(harness.socket.sent.borrow()[0].2);
}

#[test]
fn unauthenticated_peer_cannot_force_a_snapshot() {
    let mut harness = harness(1);
    harness.engine.tick();
    harness.engine.node.next = Some(fixtures::leader());
    let voter = fixtures::id("hetzner-cpu1");
    let refused = ElectionEvent::VoteRefused { candidate: voter, term: 1, why: Refusal::Term };
    let events = [Event::ForeignAddress { voter }, Event::Election(refused)];
    harness.script(events.map(Output::Notify));
    harness.datagram(ping(9));
    assert_eq!(harness.published().lease, None, "the snapshot is not due yet");
}

#[test]
fn slow_snapshot_is_refreshed_before_lease_expires() {
    let mut harness = harness(1);
    let cost = Duration::from_millis(200);
    harness.engine.node.snapshot_cost = Some((Arc::clone(&harness.clock), cost));
    harness.engine.publishing.cost = cost;
    harness.engine.node.status = fixtures::leader();
    harness.engine.node.status.lease.as_mut().unwrap().ends_at =
        harness.clock.now() + Duration::from_secs(1);
    harness.engine.tick();
    harness.datagram(ping(9));
    // 50 times the cost would be 10 s, but a quarter of the remaining 800 ms is sooner.
    let due = harness.engine.next_deadline().unwrap();
    assert_eq!(harness.clock.now().until(due), cost);
}

/// A process that is paused during a snapshot must not serve a stale status for long afterwards.
#[test]
fn one_slow_snapshot_does_not_delay_the_next() {
    let mut harness = harness(1);
    harness.engine.node.snapshot_cost = Some((Arc::clone(&harness.clock), Duration::from_secs(6)));
    harness.engine.tick();
    harness.datagram(ping(9));
    let due = harness.engine.next_deadline().unwrap();
    assert_eq!(harness.clock.now().until(due), BASE_COST * 50);
}

#[test]
fn other_changes_are_batched_after_a_burst() {
    let mut harness = harness(1);
    harness.engine.tick();
    for _ in 0..MAX_SAVED_INTERVALS {
        harness.datagram(ping(0));
        harness.engine.tick();
        assert_eq!(harness.engine.next_deadline(), None, "a burst needs no further wakeup");
    }
    let term = |term| Status { term, ..fixtures::follower() };
    for (number, next) in (1..).zip([term(101), term(102)]) {
        harness.engine.node.next = Some(next);
        harness.datagram(ping(number));
        harness.engine.tick();
        assert_eq!(harness.published().term, fixtures::follower().term);
    }
    let due = harness.engine.next_deadline().unwrap();
    assert_eq!(harness.clock.now().until(due), PUBLISH_INTERVAL);
    harness.clock.advance(PUBLISH_INTERVAL);
    harness.engine.tick();
    assert_eq!(harness.published().term, 102);
    assert_eq!(harness.engine.next_deadline(), None);
}

#[test]
fn outputs_are_executed_in_order() {
    let mut harness = harness(4);
    harness.script([send(ping(1)), persist(1), send(ping(2)), persist(2)]);
    harness.datagram(ping(9));
    let messages: Vec<Message> = harness
        .socket
        .sent
        .borrow()
        .iter()
        .map(|(_, envelope, _)| envelope.message.clone())
        .collect();
    assert_eq!(messages, [ping(1), ping(2)]);
    let written: Vec<u64> = harness.disk.try_iter().map(|request| request.write_id).collect();
    assert_eq!(written, [1, 2]);
    assert!(harness.engine.node.outputs.is_empty());
}

#[test]
fn datagram_carries_sender_and_boot() {
    let mut harness = harness(1);
    harness.script([send(ping(1))]);
    harness.datagram(ping(9));
    let sent = harness.socket.sent.borrow();
    let (to, envelope, _) = &sent[0];
    assert_eq!(*to, peer());
    let expected = (fixtures::follower().node, Boot { sequence: 1, nonce: 2 });
    assert_eq!((envelope.sender, envelope.boot), expected);
}

#[test]
fn encoding_failures_are_logged_with_their_cause_once_a_minute() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).finish();
    let _guard = tracing::subscriber::set_default(subscriber);

    let mut harness = harness(1);
    let oversized = Message::Reachability(Reachability { version: 1, row: vec![0; 100] });
    for (seconds, warnings) in [(0, 1), (59, 1), (1, 2)] {
        harness.clock.advance(Duration::from_secs(seconds));
        harness.script([send(oversized.clone())]);
        harness.datagram(ping(9));

        let text = std::fs::read_to_string(log.path()).unwrap();
        let lines =
            text.lines().filter(|line| line.contains("WARN") && line.contains("too many voters"));
        assert_eq!(lines.count(), warnings, "{text}");
    }
    assert_eq!(harness.socket.take(), []);
}

#[test]
fn timeout_fires_at_deadline() {
    let mut harness = harness(1);
    harness.engine.node.deadline = Some(harness.clock.now() + Duration::from_millis(5));
    harness.engine.tick();
    assert_eq!(harness.engine.node.inputs, []);
    harness.clock.advance(Duration::from_millis(5));
    harness.engine.tick();
    assert_eq!(harness.engine.node.inputs, [Input::Timeout]);
}

#[test]
fn heartbeats_are_handled_before_gossip() {
    let mut harness = harness(1);
    let heartbeat = Message::Heartbeat(Heartbeat {
        set: voter_set_id(),
        term: 1,
        request_id: 1,
        lease_ms: 400,
        voters: None,
    });
    let mut batch = vec![received(ping(1)), received(ping(2)), received(heartbeat.clone())];
    harness.engine.on_datagrams(&mut batch);
    let messages: Vec<Message> = harness
        .engine
        .node
        .inputs
        .iter()
        .filter_map(|input| match input {
            Input::Datagram { envelope, .. } => Some(envelope.message.clone()),
            _ => None,
        })
        .collect();
    assert_eq!(messages, [heartbeat, ping(1), ping(2)]);
}

#[test]
fn write_fails_when_queue_is_full() {
    let mut harness = harness(1);
    harness.script([persist(1), persist(2)]);
    harness.datagram(ping(9));
    assert_eq!(harness.engine.next_deadline(), Some(Instant::ZERO));
    harness.engine.tick();
    let failed = Input::Persisted(Persisted { write_id: 2, succeeded: false });
    assert_eq!(harness.engine.node.inputs.last(), Some(&failed));
    assert_eq!(harness.disk.try_iter().count(), 1);
}

#[test]
fn reply_reaches_its_requester() {
    let mut harness = harness(1);
    let (first_sender, mut first) = oneshot::channel();
    let (second_sender, mut second) = oneshot::channel();
    harness.engine.on_command(Command::Trigger, Some(first_sender));
    harness.script([Output::Reply { command_id: 0, reply: Reply::AlreadyInProgress }]);
    harness.engine.on_command(Command::Trigger, Some(second_sender));
    assert_eq!(first.try_recv(), Ok(Reply::AlreadyInProgress));
    assert!(second.try_recv().is_err());
}

#[test]
fn pending_commands_are_bounded() {
    let mut harness = harness(1);
    let mut pending_replies = Vec::new();
    for _ in 0..MAX_COMMANDS {
        let (to, reply) = oneshot::channel();
        harness.engine.on_command(Command::Trigger, Some(to));
        pending_replies.push(reply);
    }
    let (to, mut reply) = oneshot::channel();
    harness.engine.on_command(Command::Trigger, Some(to));
    assert!(matches!(reply.try_recv(), Ok(Reply::Refused(Refused::TooBusy))));
    pending_replies.pop();
    let (to, mut reply) = oneshot::channel();
    harness.engine.on_command(Command::Trigger, Some(to));
    assert!(reply.try_recv().is_err());
    assert_eq!(harness.engine.node.inputs.len(), MAX_COMMANDS + 1);
}

#[test]
fn lock_commands_neither_use_admin_capacity_nor_publish() {
    use ringrift_wire::{LockName, LockOp};
    let mut harness = harness(1);
    let (lock, op, timeout) = (LockName::ANY, LockOp::Withdraw, Duration::ZERO);
    let command = ringrift_proto::locks::LockCommand {
        lock,
        attempt: 1,
        term: None,
        op,
        caller: None,
        candidate: None,
        is_late: false,
        timeout,
    };
    let mut replies = Vec::new();
    for _ in 0..2 * MAX_COMMANDS {
        let (sender, reply) = oneshot::channel();
        harness.engine.on_lock_call(http::LockCall::Command(Box::new(command), sender));
        replies.push(reply);
    }
    let before = harness.published();
    harness.script([Output::Reply { command_id: 0, reply: Reply::Refused(Refused::NoLeader) }]);
    harness.engine.on_command(Command::Trigger, Some(oneshot::channel().0));
    assert_eq!(harness.engine.node.inputs.len(), 2 * MAX_COMMANDS + 1);
    assert!(replies[0].try_recv().is_ok() && Arc::ptr_eq(&before, &harness.published()));

    let (sender, mut refreshed) = oneshot::channel();
    harness.engine.on_lock_call(http::LockCall::Refresh(sender));
    assert!(refreshed.try_recv().is_err());
    harness.engine.tick();
    assert!(refreshed.try_recv().is_ok() && !Arc::ptr_eq(&before, &harness.published()));
}

#[test]
fn stop_times_out_on_hung_disk() {
    let mut harness = harness(1);
    assert!(!harness.engine.is_finished());
    harness.script([persist(1)]);
    harness.engine.stop();
    harness.engine.stop();
    assert_eq!(harness.engine.node.inputs.len(), 1, "the second signal is ignored");
    assert!(!harness.engine.is_finished());
    harness.clock.advance(STOP_GRACE);
    assert!(harness.engine.is_finished());
}

#[test]
fn stop_completes_after_last_write() {
    let mut harness = harness(1);
    harness.script([persist(1)]);
    harness.engine.stop();
    assert!(!harness.engine.is_finished());
    let persisted = Persisted { write_id: 1, succeeded: true };
    harness.engine.on_written(WriteResult { persisted, took: None, error: None });
    assert!(harness.engine.is_finished());
}

#[test]
fn only_broken_socket_is_fatal() {
    let mut harness = harness(1);
    for (errno, fatal) in [(rustix::io::Errno::HOSTUNREACH, false), (rustix::io::Errno::BADF, true)]
    {
        *harness.socket.next_errno.borrow_mut() = Some(errno.raw_os_error());
        harness.script([send(ping(1))]);
        harness.datagram(ping(9));
        assert_eq!(harness.engine.take_error().is_some(), fatal, "{errno}");
    }
}

#[test]
fn foreign_datagrams_are_rejected() {
    let mut harness = harness(1);
    assert_eq!(harness.engine.decode(&mut b"noise".to_vec(), peer(), Transport::Udp), None);
    let mut buffer = [0; MAX_DATAGRAM];
    let (_, envelope) = received(ping(1));
    let length = encode(&envelope, CLUSTER + 1, &mut buffer).unwrap();
    assert_eq!(harness.engine.decode(&mut buffer[..length], peer(), Transport::Udp), None);
    let length = encode(&envelope, CLUSTER, &mut buffer).unwrap();
    assert_eq!(
        harness.engine.decode(&mut buffer[..length], peer(), Transport::Udp),
        Some(envelope)
    );
}

/// `check --net` uses a cluster tag of its own, which does not indicate a misconfigured peer.
#[test]
fn network_check_is_not_an_unreadable_peer() {
    let mut harness = harness(1);
    let request =
        check::Datagram { is_reply: false, from: fixtures::id("a"), nonce: 1, request_id: 1 };
    let mut decode = |bytes: &mut [u8]| {
        assert!(harness.engine.decode(bytes, peer(), Transport::Udp).is_none());
        harness.engine.handles.info.unreadable.load().len()
    };
    assert_eq!(decode(&mut request.encode(check::MIN_LEN)), 0);
    let mut buffer = [0; MAX_DATAGRAM];
    let length = encode(&received(ping(1)).1, CLUSTER + 1, &mut buffer).unwrap();
    assert_eq!(decode(&mut buffer[..length]), 1);
}

#[test]
fn key_enforces_encryption_in_both_directions() {
    use crate::net::encryption::PlaintextPolicy;
    use crate::net::encryption::keyring::Keyring;
    let mut harness = harness(1);
    let ring = Keyring::new(vec![ringrift_wire::Key::new([1; 32])]).unwrap();
    harness.engine.encryption.replace_keys(Arc::new(ring), PlaintextPolicy::Deny);
    let mut buffer = [0; MAX_DATAGRAM];
    let (_, envelope) = received(ping(1));
    let length = encode(&envelope, CLUSTER, &mut buffer).unwrap();
    assert_eq!(harness.engine.decode(&mut { buffer }[..length], peer(), Transport::Udp), None);
    let length = harness.engine.encryption.encrypt(&mut buffer, length).unwrap();
    assert_eq!(
        harness.engine.decode(&mut buffer[..length], peer(), Transport::Udp),
        Some(envelope)
    );
    harness.socket.sealed.set(true);
    harness.script([Output::Send { to: peer(), message: ping(3) }]);
    harness.datagram(ping(2));
    assert_eq!(harness.socket.sent.borrow().len(), 1, "one encrypted datagram was sent");
}

#[test]
fn status_is_published_before_reply() {
    let mut harness = harness(1);
    let (to, mut reply) = oneshot::channel();
    let done = Reply::Done { leader: None, term: 9, note: None };
    harness.script([Output::Reply { command_id: 0, reply: done }]);
    harness.engine.node.next = Some(fixtures::leader());
    harness.engine.on_command(Command::Resume, Some(to));
    assert!(matches!(reply.try_recv(), Ok(Reply::Done { .. })));
    assert_eq!(*harness.published(), fixtures::leader());
}

#[test]
fn loop_delay_ignores_a_deadline_that_was_set_in_the_past() {
    let Harness { mut engine, clock, .. } = harness(1);
    let second = Duration::from_secs(1);
    engine.node.deadline = Some(clock.now() + second);
    engine.tick();

    engine.node.deadline = Some(clock.now() - second * 100);
    engine.tick();

    engine.node.deadline = Some(clock.now() + second);
    engine.tick();
    clock.advance(second * 3);
    engine.tick();

    let sample = engine.handles.metrics.loop_delay.sample(&[]);
    let metric = sample.metric(MetricType::HISTOGRAM, Vec::new());
    let delays = metric.get_histogram();
    assert_eq!(delays.get_sample_count(), 2);
    assert_eq!(Duration::from_secs_f64(delays.get_sample_sum()), second * 2);
}
