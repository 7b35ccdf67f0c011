//! Chooses the transport of a datagram: UDP, or a TCP stream where UDP fails.
//!
//! Datagrams use UDP until a request has gone unanswered for about a second and a *test*, a small
//! UDP datagram that the peer echoes, has failed too. A stream is then opened (*dialled*), and
//! carries the datagrams until UDP works again.
//!
//! This is transparent to the rest of the protocol. The driver reports what it sends and receives,
//! and [`Paths`] returns which transport to use and when to open or close a stream.
//!
//! # Rules
//!
//! 1. Only a response shows that a path works: an unsolicited datagram may arrive over a path that
//!    is blocked in the other direction.
//! 2. A stream is used until UDP has passed three tests in a row, and is closed if UDP then works
//!    for ten seconds. An unresponsive stream is replaced, which is faster than waiting for TCP to
//!    retransmit.
//! 3. Each dial needs a new unanswered request and a failed test. A temporary outage of a peer or
//!    the network therefore leaves no streams behind, and an idle peer costs nothing.
//! 4. A lossy path is not a blocked one. While UDP has responded recently, datagrams take both
//!    paths, because under loss TCP stalls for seconds, long enough for a peer to be declared dead
//!    or a leader to lose its lease. If UDP has ever worked, a leader's release always takes both.
//! 5. A peer that cannot be reached at any address is reached through the streams that it has
//!    opened. Each such stream gets a synthetic address that is only meaningful on this node
//!    ([`stream_address`]).
//! 6. An overloaded machine responds late, which looks like blocked UDP, and dialling adds to its
//!    load. So only the few *critical* peers, with which leases or locks are at stake, are dialled
//!    freely. The others share a budget of dials, and their streams are closed as soon as one test
//!    passes. Voters have a budget of their own, so that a dial to one never waits for the dials to
//!    workers.
//! 7. When many peers are lost, they must not use up what the others need. Half of the budget is
//!    reserved for first dials, and gossip to silent peers is [expendable](Paths::is_expendable).

use core::net::{IpAddr, Ipv6Addr, SocketAddr};
use core::time::Duration;
use ringrift_wire::Kind;
use std::collections::{BTreeMap, BTreeSet};

use crate::rng::Rng;
use crate::time::Instant;

/// How long a request may go unanswered before the path counts as unresponsive.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_millis(900);

/// How long before a dial the UDP test is sent.
const TEST_LEAD_TIME: Duration = Duration::from_millis(300);

/// The initial and maximum delay between dials.
const MIN_DIAL_BACKOFF: Duration = Duration::from_secs(1);
const MAX_DIAL_BACKOFF: Duration = Duration::from_secs(60);

/// Number of dials before the backoff starts to grow. Where streams are the only path, they must be
/// restored as soon as a brief outage ends.
const DIALS_BEFORE_BACKOFF: u32 = 12;

/// How long a stream stays open in reserve after UDP has taken over again.
const LINGER: Duration = Duration::from_secs(10);

/// [`LINGER`] for a peer that is not critical: just long enough for responses in flight.
const BRIEF_LINGER: Duration = Duration::from_secs(1);

/// How long a peer remains critical after the last datagram about the election or a lock.
const CRITICAL_DURATION: Duration = Duration::from_secs(10);

/// The initial and maximum interval between UDP tests while a stream is in use. The first test
/// often passes, because the peer was fully partitioned and the stream merely reconnected first.
const MIN_TEST_INTERVAL: Duration = Duration::from_secs(1);
const MAX_TEST_INTERVAL: Duration = Duration::from_secs(30);

/// How long after its last response UDP is considered blocked.
const BLOCKED_AFTER: Duration = Duration::from_secs(10);

/// Number of consecutive tests that must pass before returning to UDP.
const TESTS_TO_PASS: u8 = 3;

/// How long an idle peer is remembered.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// Maximum number of streams per peer. A further stream replaces the oldest.
const MAX_STREAMS: usize = 4;

/// Identifies a TCP stream. IDs are never reused within a process.
pub type StreamId = u32;

/// The transport for a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    Udp,
    Stream(StreamId),
}

/// An action for the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Open a stream to this address.
    Dial(SocketAddr),
    /// Send this nonce to the address over UDP, and call [`Paths::on_test_response`] when it is
    /// echoed.
    Test(SocketAddr, u64),
    /// Close a stream, because UDP works or newer streams exist.
    Close(StreamId),
}

#[derive(Clone, Debug, Default)]
struct Peer {
    /// When the oldest unanswered request was sent.
    unanswered_since: Option<Instant>,
    /// When the first unanswered request was sent that has not led to a dial or a change of path
    /// yet.
    pending_since: Option<Instant>,
    /// When UDP was tested because of that request.
    pretested_at: Option<Instant>,
    /// Whether dialling for that request has been postponed for lack of budget.
    is_postponed: bool,
    last_request: Instant,
    critical_until: Instant,
    /// When the last response arrived over UDP.
    udp_response_at: Option<Instant>,
    /// The open streams. The last one is in use.
    streams: Vec<StreamId>,
    /// When to close the streams, once UDP is in use again.
    close_at: Option<Instant>,
    /// Number of dials since the peer last responded.
    dials: u32,
    next_dial: Instant,
    /// The nonce of the outstanding test.
    test: Option<u64>,
    next_test: Instant,
    /// How long the current test may take before it counts as failed.
    test_timeout: Duration,
    tests_passed: u8,
    /// When [`Paths::poll`] next checks this peer.
    check_at: Option<Instant>,
}

/// The next action for a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    /// Return to the stream, because UDP is unresponsive again.
    FallBack,
    CloseStreams,
    TestBeforeDial,
    Dial,
    /// Test UDP while a stream is in use.
    Test,
    Forget,
}

impl Peer {
    fn uses_stream(&self) -> bool {
        !self.streams.is_empty() && self.close_at.is_none()
    }

    fn clear_pending(&mut self) {
        self.pending_since = None;
        self.pretested_at = None;
        self.is_postponed = false;
    }

    fn is_critical(&self, now: Instant) -> bool {
        now < self.critical_until
    }

    /// Returns whether TCP has already failed to get a response from the peer.
    fn is_redial(&self) -> bool {
        self.dials > 0 || !self.streams.is_empty()
    }

    /// Returns the nonce for a test. It is reused until it has been echoed, so that a late response
    /// counts.
    fn test_nonce(&mut self, rng: &mut Rng) -> u64 {
        *self.test.get_or_insert_with(|| rng.next_u64())
    }

    /// Returns the next step, and when it is due.
    fn next_step(&self) -> Option<(Instant, Step)> {
        let unresponsive_at = self.pending_since.map(|since| since + RESPONSE_TIMEOUT);
        let dial_at = unresponsive_at.map(|at| at.max(self.next_dial));
        let steps = if let Some(close_at) = self.close_at {
            [unresponsive_at.map(|at| (at, Step::FallBack)), Some((close_at, Step::CloseStreams))]
        } else if self.streams.is_empty() {
            let reconnect = dial_at.map(|at| match self.pretested_at {
                None => (at - TEST_LEAD_TIME, Step::TestBeforeDial),
                Some(tested_at) => (at.max(tested_at + TEST_LEAD_TIME), Step::Dial),
            });
            [
                reconnect,
                Some((self.last_request.max(self.critical_until) + IDLE_TIMEOUT, Step::Forget)),
            ]
        } else {
            [dial_at.map(|at| (at, Step::Dial)), Some((self.next_test, Step::Test))]
        };

        steps.into_iter().flatten().min()
    }
}

/// Limits how often peers that are not critical are dialled.
#[derive(Clone, Copy, Debug, Default)]
struct DialBudget {
    /// When the budget is full again.
    refilled_at: Instant,
    /// The same for the larger budget that applies while this node evidently depends on TCP.
    tcp_refilled_at: Instant,
}

impl DialBudget {
    /// The time in which the budget gains one dial.
    const INTERVAL: Duration = Duration::from_secs(1);

    /// The same for a node that depends on TCP. Dials that time out then never occupy all of the
    /// driver's 256 slots, which critical peers need too.
    const TCP_INTERVAL: Duration = Duration::from_millis(54);

    /// The time in which an empty budget fills up.
    const BURST: Duration = Duration::from_secs(8);

    /// Spends one dial. Returns `false` if the budget is empty.
    fn spend(&mut self, now: Instant, is_redial: bool, depends_on_tcp: bool) -> bool {
        let (refilled_at, interval) = if depends_on_tcp {
            (&mut self.tcp_refilled_at, Self::TCP_INTERVAL)
        } else {
            (&mut self.refilled_at, Self::INTERVAL)
        };
        let burst = if is_redial { Self::BURST / 2 } else { Self::BURST };
        let is_available = now.until(*refilled_at) < burst;
        if is_available {
            *refilled_at = now.max(*refilled_at) + interval;
        }
        is_available
    }

    /// Suspends dialling for a while, because a stream has turned out to be unnecessary.
    fn suspend(&mut self, now: Instant) {
        self.refilled_at = now + Self::BURST + BLOCKED_AFTER;
    }
}

/// The dial budgets of the voters and of all other peers (rule 6).
#[derive(Clone, Debug, Default)]
struct DialBudgets {
    voter_addresses: Vec<SocketAddr>,
    voters: DialBudget,
    others: DialBudget,
    /// The last response from any peer over UDP, and over a stream.
    udp_response_at: Option<Instant>,
    stream_response_at: Option<Instant>,
}

impl DialBudgets {
    fn of(&mut self, peer: SocketAddr) -> &mut DialBudget {
        if self.voter_addresses.contains(&peer) { &mut self.voters } else { &mut self.others }
    }

    /// Spends one dial to `peer`. Returns `false` if its budget is empty.
    fn spend(&mut self, now: Instant, peer: SocketAddr, is_redial: bool) -> bool {
        let is_recent = |at: Option<Instant>| at.is_some_and(|at| now.since(at) < BLOCKED_AFTER);
        let depends_on_tcp = is_recent(self.stream_response_at) && !is_recent(self.udp_response_at);
        self.of(peer).spend(now, is_redial, depends_on_tcp)
    }
}

/// The transport state of all peers.
#[derive(Clone, Debug)]
pub struct Paths {
    peers: BTreeMap<SocketAddr, Peer>,
    /// When each peer is next checked.
    checks: BTreeSet<(Instant, SocketAddr)>,
    /// Streams that the driver has yet to be told to close.
    closing: Vec<StreamId>,
    budgets: DialBudgets,
    /// Generates the test nonces.
    rng: Rng,
}

/// Returns the synthetic address of a stream whose peer has no other. It is in the discard-only
/// prefix (RFC 6666), which is never routed.
#[must_use]
pub fn stream_address(stream: StreamId) -> SocketAddr {
    let [high, low] = [(stream >> 16) as u16, stream as u16];
    (Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, high, low), 1).into()
}

/// Returns whether `address` is the synthetic address of a stream.
#[must_use]
pub fn is_stream_address(address: SocketAddr) -> bool {
    matches!(address.ip(), IpAddr::V6(ip) if ip.segments()[..6] == [0x100, 0, 0, 0, 0, 0])
}

/// Returns the address to advertise to other nodes. A stream address is meaningless to them and
/// becomes `0.0.0.0:0`.
#[must_use]
pub fn advertised_address(address: SocketAddr) -> SocketAddr {
    if is_stream_address(address) { SocketAddr::from(([0, 0, 0, 0], 0)) } else { address }
}

/// Returns whether an [`advertised_address`] belongs to a peer that is reachable only over a stream.
pub(crate) const fn is_stream_only(advertised: SocketAddr) -> bool {
    advertised.port() == 0
}

/// Returns whether a lease or a lock may depend on a datagram. Voter set requests are excluded,
/// because any two nodes exchange them.
fn is_critical(kind: Kind) -> bool {
    !kind.is_gossip() && !matches!(kind, Kind::VoterSetRequest | Kind::VoterSetReply)
}

impl Paths {
    /// Creates an empty set of paths. `seed` must be unpredictable.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            peers: BTreeMap::new(),
            checks: BTreeSet::new(),
            closing: Vec::new(),
            budgets: DialBudgets::default(),
            rng: Rng::new(seed),
        }
    }

    /// Sets the addresses of the voters.
    pub fn set_voters(&mut self, addresses: impl Iterator<Item = SocketAddr>) {
        self.budgets.voter_addresses.clear();
        self.budgets.voter_addresses.extend(addresses);
    }

    /// Records an outgoing datagram and returns its transport, or `None` if `to` is the address of
    /// a stream that has closed.
    pub fn route(&mut self, now: Instant, to: SocketAddr, kind: Kind) -> Option<Transport> {
        let is_stream_only = is_stream_address(to);
        let is_tracked = kind.is_request() || is_critical(kind);
        if !self.peers.contains_key(&to) && (is_stream_only || !is_tracked) {
            return (!is_stream_only).then_some(Transport::Udp);
        }

        let peer = self.peers.entry(to).or_default();
        if kind.is_request() {
            peer.unanswered_since.get_or_insert(now);
            peer.pending_since.get_or_insert(now);
            peer.last_request = now;
        }
        if is_critical(kind) {
            peer.critical_until = now + CRITICAL_DURATION;
        }

        self.schedule(to);
        let peer = self.peers.get(&to)?;
        let stream = peer.streams.last().filter(|_| peer.uses_stream());
        stream.map(|id| Transport::Stream(*id)).or((!is_stream_only).then_some(Transport::Udp))
    }

    /// Returns whether a datagram sent to `to` over a stream should also be sent over UDP (rule 4).
    #[must_use]
    pub fn uses_both(&self, now: Instant, to: SocketAddr, kind: Kind) -> bool {
        let responded_at = self.peers.get(&to).and_then(|peer| peer.udp_response_at);
        // A leader that receives nothing can still send over UDP, but not over TCP. Its heartbeats have
        // then extended the voters' promises, so its release must take the same path.
        responded_at.is_some_and(|at| now.since(at) < BLOCKED_AFTER || kind == Kind::Release)
    }

    /// Returns whether a stream to this peer is open, so that its datagrams may arrive twice.
    #[must_use]
    pub fn has_stream(&self, address: SocketAddr) -> bool {
        self.peers.get(&address).is_some_and(|peer| !peer.streams.is_empty())
    }

    /// Returns whether a peer has proved that it is at this address, by responding over UDP or by
    /// having a stream.
    #[must_use]
    pub fn is_validated(&self, address: SocketAddr) -> bool {
        self.peers
            .get(&address)
            .is_some_and(|peer| peer.udp_response_at.is_some() || !peer.streams.is_empty())
    }

    /// Returns whether `nonce` belongs to the outstanding test of this peer.
    #[must_use]
    pub fn is_own_test(&self, address: SocketAddr, nonce: u64) -> bool {
        self.peers.get(&address).is_some_and(|peer| peer.test == Some(nonce))
    }

    /// Returns whether a request to this peer has gone unanswered for [`RESPONSE_TIMEOUT`].
    #[must_use]
    pub fn is_unresponsive(&self, now: Instant, address: SocketAddr) -> bool {
        let unanswered_since = self.peers.get(&address).and_then(|peer| peer.unanswered_since);
        unanswered_since.is_some_and(|since| now.since(since) >= RESPONSE_TIMEOUT)
    }

    /// Returns whether a datagram should be dropped rather than fill the UDP send buffer (rule 7).
    /// Call this before [`Paths::route`].
    #[must_use]
    pub fn is_expendable(&self, now: Instant, to: SocketAddr, kind: Kind) -> bool {
        let is_silent = |peer: &Peer| {
            peer.unanswered_since.is_some()
                && peer.udp_response_at.is_none_or(|at| now.since(at) >= BLOCKED_AFTER)
        };
        kind.is_gossip() && !kind.is_reply() && self.peers.get(&to).is_some_and(is_silent)
    }

    /// Records an incoming datagram. Only responses have an effect (rule 1).
    pub fn on_received(
        &mut self,
        now: Instant,
        from: SocketAddr,
        kind: Kind,
        transport: Transport,
    ) {
        let Some(peer) = self.peers.get_mut(&from).filter(|_| kind.is_reply()) else { return };
        peer.unanswered_since = None;
        peer.dials = 0;
        peer.clear_pending();

        if transport == Transport::Udp {
            peer.udp_response_at = Some(now);
            self.budgets.udp_response_at = Some(now);
        } else {
            self.budgets.stream_response_at = Some(now);
        }

        if let Transport::Stream(id) = transport
            && peer.streams.last() != Some(&id)
            && peer.streams.contains(&id)
        {
            peer.streams.retain(|other| *other != id);
            peer.streams.push(id);
        }

        // The peer responds, so cut a long dial backoff short.
        peer.next_dial = peer.next_dial.min(now + MIN_DIAL_BACKOFF);
    }

    /// Records a new stream, whichever side opened it. A new stream means that UDP is failing for
    /// at least one side.
    pub fn on_stream_opened(&mut self, now: Instant, from: SocketAddr, id: StreamId) {
        let peer = self.peers.entry(from).or_default();
        if peer.streams.len() == MAX_STREAMS {
            self.closing.push(peer.streams.remove(0));
        }
        peer.streams.push(id);

        peer.close_at = None;
        peer.tests_passed = 0;
        peer.test = None;

        // The request is sent again over the new stream.
        peer.unanswered_since = peer.unanswered_since.map(|_| now);
        peer.pending_since = peer.pending_since.map(|_| now);
        peer.pretested_at = None;
        peer.next_test = if peer.is_critical(now) { now + MIN_TEST_INTERVAL } else { now };
        peer.test_timeout = MIN_TEST_INTERVAL;

        self.schedule(from);
    }

    /// Records that a stream has closed.
    pub fn on_stream_closed(&mut self, now: Instant, from: SocketAddr, id: StreamId) {
        let Some(peer) = self.peers.get_mut(&from) else { return };
        peer.streams.retain(|other| *other != id);
        if !peer.streams.is_empty() {
            return;
        }
        if is_stream_address(from) {
            self.peers.remove(&from);
        } else {
            peer.close_at = None;
            peer.next_dial = now;
            self.schedule(from);
        }
    }

    /// Records the echo of a UDP test.
    pub fn on_test_response(&mut self, now: Instant, from: SocketAddr, nonce: u64) {
        let Some(peer) = self.peers.get_mut(&from).filter(|peer| peer.test == Some(nonce)) else {
            return;
        };

        peer.test = None;
        peer.udp_response_at = Some(now);
        self.budgets.udp_response_at = Some(now);
        if peer.streams.is_empty() {
            peer.clear_pending();
            return;
        }

        peer.tests_passed += 1;
        if !peer.is_critical(now) {
            peer.close_at = Some(now + BRIEF_LINGER);
            self.budgets.of(from).suspend(now);
        } else if peer.tests_passed >= TESTS_TO_PASS {
            peer.close_at = Some(now + LINGER);
        }

        peer.next_test = now + MIN_TEST_INTERVAL;
        peer.test_timeout = MIN_TEST_INTERVAL;
        self.schedule(from);
    }

    /// Returns the next action that is due. Call this until it returns `None`.
    pub fn poll(&mut self, now: Instant) -> Option<Action> {
        while let Some(&(at, address)) = self.checks.first().filter(|(at, _)| *at <= now) {
            self.checks.remove(&(at, address));
            if let Some(action) = self.advance(now, address) {
                return Some(action);
            }
        }
        self.closing.pop().map(Action::Close)
    }

    /// Returns when [`Paths::poll`] is due.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        if self.closing.is_empty() {
            self.checks.first().map(|(at, _)| *at)
        } else {
            Some(Instant::ZERO)
        }
    }

    /// Returns the peers that are currently reached over a stream.
    pub fn by_stream(&self) -> impl Iterator<Item = SocketAddr> + '_ {
        self.peers.iter().filter(|(_, peer)| peer.uses_stream()).map(|(address, _)| *address)
    }

    /// Takes the next step for a peer if it is due, and schedules the one after.
    fn advance(&mut self, now: Instant, address: SocketAddr) -> Option<Action> {
        let peer = self.peers.get_mut(&address)?;
        peer.check_at = None;

        let mut action = None;
        match peer.next_step().filter(|(due, _)| *due <= now).map(|(_, step)| step) {
            None => {}
            Some(Step::FallBack) => {
                peer.clear_pending();
                peer.close_at = None;
                peer.tests_passed = 0;
                peer.next_test = now + MAX_TEST_INTERVAL;
                peer.test_timeout = MAX_TEST_INTERVAL;
            }
            Some(Step::CloseStreams) => {
                peer.close_at = None;
                self.closing.append(&mut peer.streams);
            }
            Some(Step::Dial)
                if !peer.is_critical(now)
                    && !self.budgets.spend(now, address, peer.is_redial()) =>
            {
                // The budget is empty. Postpone the dial once: by then the first streams may have
                // shown that this node depends on TCP, which raises the limit.
                if core::mem::replace(&mut peer.is_postponed, true) {
                    peer.clear_pending();
                }
                peer.next_dial = now + MIN_DIAL_BACKOFF;
            }
            Some(Step::Dial) => {
                peer.clear_pending();
                peer.dials = peer.dials.saturating_add(1);
                let doublings = peer.dials.saturating_sub(DIALS_BEFORE_BACKOFF).min(6);
                peer.next_dial =
                    now + (MIN_DIAL_BACKOFF * 2_u32.pow(doublings)).min(MAX_DIAL_BACKOFF);
                action = Some(Action::Dial(address));
            }
            Some(Step::TestBeforeDial) => {
                peer.pretested_at = Some(now);
                action = Some(Action::Test(address, peer.test_nonce(&mut self.rng)));
            }
            Some(Step::Test) => {
                if peer.test.is_some() {
                    peer.tests_passed = 0;
                }
                peer.test_timeout = (peer.test_timeout * 2).min(MAX_TEST_INTERVAL);
                peer.next_test = now + peer.test_timeout;
                action = Some(Action::Test(address, peer.test_nonce(&mut self.rng)));
            }
            Some(Step::Forget) => drop(self.peers.remove(&address)),
        }

        self.schedule(address);
        action
    }

    /// Schedules a check for the peer's next step, unless an earlier one is scheduled. A peer that
    /// only has a stream address can be neither dialled nor tested.
    fn schedule(&mut self, address: SocketAddr) {
        let Some(peer) = self.peers.get_mut(&address) else { return };
        let Some((due_at, _)) = peer.next_step().filter(|_| !is_stream_address(address)) else {
            return;
        };
        if let Some(scheduled_at) = peer.check_at {
            if scheduled_at <= due_at {
                return;
            }
            self.checks.remove(&(scheduled_at, address));
        }
        peer.check_at = Some(due_at);
        self.checks.insert((due_at, address));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at_ms(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    fn peer() -> SocketAddr {
        "10.0.0.2:8770".parse().unwrap()
    }

    /// Polls until `end`, and returns the actions with their times in milliseconds.
    fn poll_until(paths: &mut Paths, end: u64) -> Vec<(u64, Action)> {
        let mut actions = Vec::new();
        while let Some(due) = paths.next_deadline().filter(|due| *due <= at_ms(end)) {
            while let Some(action) = paths.poll(due) {
                actions.push((due.as_nanos() / 1_000_000, action));
            }
        }
        actions
    }

    #[test]
    fn responsive_peer_needs_no_action() {
        let mut paths = Paths::new(1);
        for second in 0..600 {
            assert_eq!(
                paths.route(at_ms(second * 1_000), peer(), Kind::Heartbeat),
                Some(Transport::Udp)
            );
            paths.on_received(
                at_ms(second * 1_000 + 50),
                peer(),
                Kind::HeartbeatReply,
                Transport::Udp,
            );
            assert_eq!(poll_until(&mut paths, second * 1_000 + 999), []);
        }
    }

    fn dials(actions: &[(u64, Action)]) -> Vec<u64> {
        let dials = actions.iter().filter(|(_, action)| matches!(action, Action::Dial(_)));
        dials.map(|(when, _)| *when).collect()
    }

    #[test]
    fn one_unanswered_request_costs_one_test_and_one_dial() {
        let mut paths = Paths::new(1);
        paths.route(at_ms(0), peer(), Kind::Ping);
        // A request from the peer is not a response.
        paths.on_received(at_ms(10), peer(), Kind::Ping, Transport::Udp);
        let actions = poll_until(&mut paths, 2_000_000);
        assert!(
            matches!(actions[..], [(600, Action::Test(..)), (900, Action::Dial(_))]),
            "{actions:?}"
        );
        assert!(paths.peers.is_empty() && paths.checks.is_empty());
    }

    #[test]
    fn peer_that_passes_the_test_is_not_dialled() {
        let mut paths = Paths::new(1);
        paths.route(at_ms(0), peer(), Kind::Ping);
        let [(600, Action::Test(to, nonce))] = poll_until(&mut paths, 650)[..] else { panic!() };
        assert!(paths.is_own_test(to, nonce));
        paths.on_test_response(at_ms(650), to, nonce);
        assert_eq!(poll_until(&mut paths, 100_000), []);
    }

    #[test]
    fn dials_promptly_at_first_and_then_backs_off() {
        let mut paths = Paths::new(1);
        let mut actions = Vec::new();
        for now in (0..200_000).step_by(100) {
            paths.route(at_ms(now), peer(), Kind::Heartbeat);
            actions.extend(poll_until(&mut paths, now + 99));
        }
        let dials = dials(&actions);
        let gaps: Vec<u64> = dials.windows(2).map(|pair| (pair[1] - pair[0]) / 1_000).collect();
        assert_eq!(gaps, [&[1; 12][..], &[2, 4, 8, 16, 32, 60, 60]].concat());
    }

    /// Echoes every test immediately until `end`, and returns the other actions.
    fn with_working_udp(paths: &mut Paths, end: u64) -> Vec<(u64, Action)> {
        let mut actions = Vec::new();
        for now in (0..=end).step_by(100) {
            for (when, action) in poll_until(paths, now) {
                match action {
                    Action::Test(to, nonce) => paths.on_test_response(at_ms(when), to, nonce),
                    _ => actions.push((when, action)),
                }
            }
        }
        actions
    }

    #[test]
    fn stream_is_closed_once_udp_works() {
        for (kind, closed_at) in [(Kind::HeartbeatReply, 13_000), (Kind::Ack, 1_000)] {
            let mut paths = Paths::new(1);
            paths.route(at_ms(0), peer(), kind);
            paths.on_stream_opened(at_ms(0), peer(), 7);
            assert!(paths.has_stream(peer()));
            assert_eq!(with_working_udp(&mut paths, 100_000), [(closed_at, Action::Close(7))]);
            assert_eq!(paths.route(at_ms(100_000), peer(), Kind::Ack), Some(Transport::Udp));
        }
    }

    /// Pings a hundred silent peers at `now`, and sends one more a heartbeat.
    fn send_to_many(paths: &mut Paths, now: u64) {
        for port in 1..=100 {
            paths.route(at_ms(now), SocketAddr::from(([10, 0, 0, 1], port)), Kind::Ping);
        }
        paths.route(at_ms(now), SocketAddr::from(([10, 0, 0, 3], 1)), Kind::Heartbeat);
    }

    #[test]
    fn outage_costs_a_few_dials_however_many_peers_are_silent() {
        let mut paths = Paths::new(1);
        send_to_many(&mut paths, 0);
        assert_eq!(dials(&poll_until(&mut paths, 100_000)), [&[900; 9][..], &[1_900]].concat());
    }

    #[test]
    fn needless_stream_suspends_all_but_critical_dials() {
        let mut paths = Paths::new(1);
        paths.on_stream_opened(at_ms(0), peer(), 7);
        with_working_udp(&mut paths, 1_000);
        send_to_many(&mut paths, 1_000);
        assert_eq!(dials(&poll_until(&mut paths, 100_000)), [1_900]);
    }

    #[test]
    fn node_that_depends_on_tcp_dials_every_peer() {
        let mut paths = Paths::new(1);
        send_to_many(&mut paths, 0);
        let mut actions = poll_until(&mut paths, 1_000);
        paths.on_stream_opened(at_ms(1_000), peer(), 7);
        paths.on_received(at_ms(1_001), peer(), Kind::Ack, Transport::Stream(7));
        actions.extend(poll_until(&mut paths, 2_000));
        assert_eq!(dials(&actions).len(), 101);
    }

    fn lost_peers(count: u16) -> impl Iterator<Item = SocketAddr> {
        (0..count).map(|port| SocketAddr::from(([10, 0, 0, 1], port)))
    }

    #[test]
    fn node_that_depends_on_tcp_has_a_budget_too() {
        let mut paths = Paths::new(1);
        paths.on_stream_opened(at_ms(0), peer(), 7);
        paths.on_received(at_ms(0), peer(), Kind::Ack, Transport::Stream(7));
        let mut actions = Vec::new();
        for ms in (0..5_500).step_by(250) {
            lost_peers(1_000).for_each(|lost| _ = paths.route(at_ms(ms), lost, Kind::Ping));
            actions.extend(poll_until(&mut paths, ms + 250));
        }
        let count = dials(&actions).len();
        assert!((150..256).contains(&count), "{count} dials");
    }

    #[test]
    fn lost_peers_do_not_use_up_the_dials() {
        let mut paths = Paths::new(1);
        for ms in (0..5_000).step_by(250) {
            lost_peers(8).for_each(|lost| _ = paths.route(at_ms(ms), lost, Kind::Ping));
            poll_until(&mut paths, ms + 250);
        }
        for to in lost_peers(8).chain([peer()]) {
            paths.route(at_ms(5_000), to, Kind::Ping);
        }
        assert!(poll_until(&mut paths, 6_000).contains(&(5_900, Action::Dial(peer()))));
    }

    #[test]
    fn dials_to_workers_do_not_delay_a_dial_to_a_voter() {
        let mut paths = Paths::new(1);
        paths.set_voters([peer()].into_iter());
        for to in lost_peers(100).chain([peer()]) {
            paths.route(at_ms(0), to, Kind::Ping);
        }
        let actions = poll_until(&mut paths, 900);
        assert!(actions.contains(&(900, Action::Dial(peer()))));
        assert_eq!(dials(&actions).len(), 8 + 1);
    }

    #[test]
    fn only_gossip_to_a_silent_peer_is_expendable() {
        let mut paths = Paths::new(1);
        assert!(!paths.is_expendable(at_ms(0), peer(), Kind::Ping));
        paths.route(at_ms(0), peer(), Kind::Ping);
        assert!(paths.is_expendable(at_ms(250), peer(), Kind::Ping));
        for kind in [Kind::Ack, Kind::Heartbeat, Kind::LockRequest] {
            assert!(!paths.is_expendable(at_ms(250), peer(), kind), "{kind:?}");
        }
        paths.on_received(at_ms(300), peer(), Kind::Ack, Transport::Udp);
        paths.route(at_ms(500), peer(), Kind::Ping);
        assert!(!paths.is_expendable(at_ms(750), peer(), Kind::Ping));
    }

    #[test]
    fn stream_is_used_until_three_tests_pass() {
        let mut paths = Paths::new(1);
        paths.route(at_ms(0), peer(), Kind::Heartbeat);
        paths.on_stream_opened(at_ms(1_000), peer(), 7);
        assert_eq!(paths.route(at_ms(1_001), peer(), Kind::Ack), Some(Transport::Stream(7)));
        paths.on_received(at_ms(1_100), peer(), Kind::Ack, Transport::Stream(7));
        let failed_tests: Vec<u64> =
            poll_until(&mut paths, 100_000).iter().map(|(when, _)| *when).collect();
        assert_eq!(failed_tests, [2_000, 4_000, 8_000, 16_000, 32_000, 62_000, 92_000]);
        assert!(!paths.uses_both(at_ms(100_000), peer(), Kind::Heartbeat));
        for (passed, end) in [122_000, 123_010, 124_020].into_iter().enumerate() {
            assert_eq!(
                paths.route(at_ms(end - 500), peer(), Kind::HeartbeatReply),
                Some(Transport::Stream(7))
            );
            assert_eq!(paths.uses_both(at_ms(end - 500), peer(), Kind::Heartbeat), passed > 0);
            let actions = poll_until(&mut paths, end);
            let [(when, Action::Test(to, nonce))] = actions[..] else { panic!("{actions:?}") };
            paths.on_test_response(at_ms(when + 5), to, nonce);
        }
        assert_eq!(paths.route(at_ms(125_000), peer(), Kind::Ping), Some(Transport::Udp));
        // UDP fails again while the stream is still open.
        assert_eq!(poll_until(&mut paths, 125_900), []);
        assert_eq!(paths.route(at_ms(125_901), peer(), Kind::Ping), Some(Transport::Stream(7)));
    }

    #[test]
    fn unresponsive_stream_is_replaced() {
        let mut paths = Paths::new(1);
        paths.route(at_ms(0), peer(), Kind::Heartbeat);
        paths.on_stream_opened(at_ms(0), peer(), 1);
        assert_eq!(poll_until(&mut paths, 901), [(900, Action::Dial(peer()))]);
        paths.on_stream_opened(at_ms(1_000), peer(), 2);
        assert_eq!(paths.route(at_ms(1_000), peer(), Kind::Heartbeat), Some(Transport::Stream(2)));
        paths.on_received(at_ms(1_200), peer(), Kind::HeartbeatReply, Transport::Stream(1));
        assert_eq!(paths.route(at_ms(1_200), peer(), Kind::Heartbeat), Some(Transport::Stream(1)));
        paths.on_stream_closed(at_ms(1_300), peer(), 1);
        paths.on_stream_closed(at_ms(1_300), peer(), 2);
        assert_eq!(paths.route(at_ms(1_300), peer(), Kind::Heartbeat), Some(Transport::Udp));
    }

    /// A stalled stream must not be the only path to a member with heavy loss (rule 4).
    #[test]
    fn lossy_udp_uses_both_transports() {
        let mut paths = Paths::new(1);
        paths.route(at_ms(0), peer(), Kind::Ping);
        paths.on_received(at_ms(1), peer(), Kind::Ack, Transport::Udp);
        paths.route(at_ms(1_000), peer(), Kind::Ping);
        paths.on_stream_opened(at_ms(2_000), peer(), 7);
        assert_eq!(paths.route(at_ms(2_000), peer(), Kind::Ping), Some(Transport::Stream(7)));
        assert!(paths.uses_both(at_ms(10_000), peer(), Kind::Heartbeat));
        paths.on_received(at_ms(10_000), peer(), Kind::Ack, Transport::Udp);
        paths.on_received(at_ms(11_000), peer(), Kind::Ack, Transport::Stream(7));
        assert!(paths.uses_both(at_ms(19_999), peer(), Kind::Heartbeat));
        assert!(!paths.uses_both(at_ms(20_000), peer(), Kind::Heartbeat), "UDP is blocked");
    }

    #[test]
    fn release_of_a_leader_that_receives_nothing_also_takes_udp() {
        let mut paths = Paths::new(1);
        paths.on_stream_opened(at_ms(0), peer(), 7);
        paths.on_received(at_ms(0), peer(), Kind::HeartbeatReply, Transport::Udp);
        paths.route(at_ms(400), peer(), Kind::Heartbeat);

        assert_eq!(paths.route(at_ms(10_500), peer(), Kind::Release), Some(Transport::Stream(7)));
        assert!(paths.uses_both(at_ms(10_500), peer(), Kind::Release));
        assert!(!paths.uses_both(at_ms(10_500), peer(), Kind::Heartbeat));
    }

    /// A test that is always due would keep [`Paths::poll`] from ever returning.
    #[test]
    fn unresponsive_peer_with_stream_does_not_spin() {
        let mut paths = Paths::new(1);
        paths.on_stream_opened(at_ms(0), peer(), 1);
        for second in 0..60 {
            paths.route(at_ms(second * 1_000), peer(), Kind::Ping);
            let actions = poll_until(&mut paths, second * 1_000 + 999);
            assert!(actions.len() <= 2, "at most a dial and a test: {actions:?}");
        }
    }

    #[test]
    fn peer_without_address_uses_only_its_stream() {
        let mut paths = Paths::new(1);
        let synthetic = stream_address(70_000);
        assert!(is_stream_address(synthetic) && !is_stream_address(peer()));
        assert_eq!(paths.route(at_ms(0), synthetic, Kind::Ping), None);
        paths.on_stream_opened(at_ms(0), synthetic, 70_000);
        assert_eq!(paths.route(at_ms(0), synthetic, Kind::Ping), Some(Transport::Stream(70_000)));
        assert_eq!(poll_until(&mut paths, 400_000), [], "no dials or tests");
        paths.on_stream_closed(at_ms(400_000), synthetic, 70_000);
        assert_eq!(paths.route(at_ms(400_000), synthetic, Kind::Ping), None);
    }
}
