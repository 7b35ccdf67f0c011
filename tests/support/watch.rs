//! The leadership checker: polls every node for leadership claims, and verifies that they are
//! consistent.
//!
//! One thread per node sends `GET /leader` over a keep-alive connection inside that node's
//! namespace. A leader is polled every 20 ms, and immediately when another node claims leadership.
//! Other nodes are long-polled, and respond when they learn of a new leader or after 200 ms.
//!
//! A 200 response is a [`Claim`]: the node led in that term at some instant between sending the
//! request and reading the response. Since the exact instant is unknown, the checker reports only
//! violations that hold for every possible choice. A pause of the test machine widens the window
//! but never causes a false alarm.
//!
//! A lost lease is never regained in the same term, so a node that claimed a term twice also led in
//! between. All claims with the same node and term therefore form one [`Tenure`], which lasted at
//! least from the first response to the last request. The rules are:
//!
//! 1. Each term has at most one leader.
//! 2. The tenures of different nodes do not overlap.
//! 3. A tenure that definitely began later has a higher term.
//! 4. No node leads before its predecessor's last reported lease expires. This holds only if no
//!    lease was released early, so tests with a graceful stop, a trigger or a voter change do not
//!    enable it.

use core::time::Duration;
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use crate::http::Client;
use crate::net::Net;
use crate::{WAIT_TIMEOUT, poll_until};

/// The interval between a response and the next request to the same node.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The long-poll timeout, in case a node becomes leader without waking its waiters. It is half the
/// shortest lease in the tests, so that no tenure fits between two responses.
const LONG_POLL_MS: u64 = 200;

/// How long [`wait_until_nodes_polled`] waits for a listening node before it considers the node
/// frozen.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// The nodes of every active watch. Each test runs in its own process, so they all belong to one
/// test.
static TARGETS: Mutex<Vec<Weak<Target>>> = Mutex::new(Vec::new());

/// A 200 response to `GET /leader`.
#[derive(Clone, Copy, Debug)]
pub struct Claim {
    pub node: usize,
    pub term: u64,
    /// When the request was sent.
    pub sent: Instant,
    /// When the response was read.
    pub read: Instant,
    /// The remaining lease that the node reported, rounded down.
    pub remaining: Duration,
    /// When the next request was sent, if it got no response. The node may have renewed its lease
    /// until then.
    pub unanswered_request_at: Option<Instant>,
}

/// The known bounds of one node's leadership in one term.
#[derive(Clone, Copy, Debug)]
pub struct Tenure {
    pub node: usize,
    pub term: u64,
    /// The latest possible start.
    pub began_by: Instant,
    /// The earliest possible end.
    pub lasted_to: Instant,
    /// The earliest possible end if the lease was not released.
    pub granted_to: Instant,
    /// The latest known end, allowing for a renewal that the node did not report before it died.
    pub ended_by: Instant,
}

/// Groups claims into tenures, sorted by term.
pub fn tenures(claims: &[Claim]) -> Vec<Tenure> {
    let mut tenures: BTreeMap<(u64, usize), Tenure> = BTreeMap::new();
    let longest_lease = claims.iter().map(|claim| claim.remaining).max().unwrap_or_default();
    for claim in claims {
        let granted_to = claim.sent + claim.remaining;
        let tenure = tenures.entry((claim.term, claim.node)).or_insert(Tenure {
            node: claim.node,
            term: claim.term,
            began_by: claim.read,
            lasted_to: claim.sent,
            granted_to,
            ended_by: granted_to,
        });
        tenure.began_by = tenure.began_by.min(claim.read);
        tenure.lasted_to = tenure.lasted_to.max(claim.sent);
        tenure.granted_to = tenure.granted_to.max(granted_to);
        let unreported = claim.unanswered_request_at.map_or(granted_to, |at| at + longest_lease);
        tenure.ended_by = tenure.ended_by.max(granted_to).max(unreported);
    }
    tenures.into_values().collect()
}

/// Returns the violations of rules 1 to 3 in the module documentation. If `no_early_release` is
/// set, it also checks rule 4: no node leads within its predecessor's lease.
pub fn violations(tenures: &[Tenure], no_early_release: bool) -> Vec<String> {
    let mut violations = Vec::new();
    for (index, lower) in tenures.iter().enumerate() {
        for higher in &tenures[index + 1..] {
            let lower_came_first = lower.lasted_to <= higher.began_by;
            let higher_came_first = higher.lasted_to <= lower.began_by;
            let violation = if lower.node != higher.node && lower.term == higher.term {
                "two nodes in one term"
            } else if lower.node != higher.node && !lower_came_first && !higher_came_first {
                "two nodes at one instant"
            } else if !lower_came_first && higher_came_first {
                // The list is sorted by term, so `higher` must not come first.
                "a later leader with a lower term"
            } else if no_early_release
                && lower.node != higher.node
                && lower.granted_to > higher.began_by
            {
                "a leader within its predecessor's lease"
            } else {
                continue;
            };
            violations.push(format!("{violation}:\n  {lower:?}\n  {higher:?}"));
        }
    }
    violations
}

/// Returns the writes that arrived at a former leader after its successor had definitely begun to
/// lead, and before it led again. Each arrival is a time and a node.
pub fn stale(
    tenures: &[Tenure],
    arrivals: impl Iterator<Item = (Instant, usize)>,
) -> Vec<(Instant, usize)> {
    let is_stale = |&(at, node): &(Instant, usize)| {
        let newest =
            tenures.iter().filter(|tenure| tenure.began_by <= at).max_by_key(|tenure| tenure.term);
        // A node may start leading shortly before its first claim.
        newest.is_some_and(|newest| {
            newest.node != node
                && tenures.iter().all(|tenure| tenure.node != node || tenure.term < newest.term)
        })
    };
    arrivals.filter(is_stale).collect()
}

/// Returns the arrivals that are [`stale`] or came after the node's lease had expired.
pub fn outside_leases(tenures: &[Tenure], arrivals: &[(Instant, usize)]) -> Vec<(Instant, usize)> {
    let stale_arrivals = stale(tenures, arrivals.iter().copied());
    let expired = arrivals.iter().copied().filter(|&(at, node)| {
        let newest_index = tenures.iter().rposition(|tenure| tenure.began_by <= at);
        newest_index.is_some_and(|newest_index| {
            let next = tenures.get(newest_index + 1);
            let newest = &tenures[newest_index];
            newest.node == node && newest.ended_by < at && next.is_none_or(|next| next.node != node)
        })
    });
    expired.chain(stale_arrivals).collect()
}

/// The claims that all polling threads have collected.
#[derive(Default)]
struct ClaimLog {
    claims: Mutex<Vec<Claim>>,
    /// Signaled when a claim belongs to a different tenure than the previous one.
    new_tenure: Condvar,
}

impl ClaimLog {
    fn claims(&self) -> MutexGuard<'_, Vec<Claim>> {
        self.claims.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends a claim and returns its index.
    fn add(&self, claim: Claim) -> usize {
        let mut claims = self.claims();
        let is_new =
            claims.last().is_none_or(|last| (last.node, last.term) != (claim.node, claim.term));
        claims.push(claim);
        if is_new {
            self.new_tenure.notify_all();
        }
        claims.len() - 1
    }

    /// Waits until the next poll is due.
    fn pause(&self) {
        let _guard = self.new_tenure.wait_timeout(self.claims(), POLL_INTERVAL);
    }
}

/// A watched node.
struct Target {
    net: Arc<Net>,
    http: SocketAddr,
    responses: AtomicU64,
}

impl Target {
    fn responses(&self) -> u64 {
        self.responses.load(Ordering::Relaxed)
    }

    fn is_responsive(&self) -> bool {
        let deadline = Instant::now() + PROBE_TIMEOUT;
        let probe =
            || Client::connect(self.http)?.request("GET", "/leader", || Instant::now() > deadline);
        self.net.within(probe).is_ok()
    }
}

/// Waits until every active watch has had a response from each of its nodes that is up.
///
/// [`Watch::check`] requires a response from every node, and a fast test could stop a node before
/// the first poll. So this runs when a watch starts, once a cluster agrees on a leader, and before
/// a [`Process`](crate::process::Process) or node is signaled.
pub(crate) fn wait_until_nodes_polled() {
    let targets = TARGETS.lock().unwrap_or_else(PoisonError::into_inner).clone();
    for target in targets.iter().filter_map(Weak::upgrade) {
        poll_until(WAIT_TIMEOUT, || {
            (target.responses() > 0 || !target.is_responsive()).then_some(())
        });
    }
}

/// The polling threads and the claims that they have collected.
pub struct Watch {
    stop: Arc<AtomicBool>,
    log: Arc<ClaimLog>,
    targets: Vec<Arc<Target>>,
    threads: Vec<JoinHandle<()>>,
}

impl Watch {
    /// Starts polling these nodes.
    pub fn start(nodes: impl IntoIterator<Item = (Arc<Net>, SocketAddr)>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let log = Arc::new(ClaimLog::default());
        let mut targets = Vec::new();
        let mut threads = Vec::new();
        for (node, (net, http)) in nodes.into_iter().enumerate() {
            let target = Arc::new(Target { net, http, responses: AtomicU64::new(0) });
            TARGETS.lock().unwrap_or_else(PoisonError::into_inner).push(Arc::downgrade(&target));
            targets.push(Arc::clone(&target));
            let (stop, log) = (Arc::clone(&stop), Arc::clone(&log));
            threads.push(thread::spawn(move || poll(node, &target, &stop, &log)));
        }
        wait_until_nodes_polled();
        Self { stop, log, targets, threads }
    }

    /// Returns all claims so far.
    pub fn claims(&self) -> Vec<Claim> {
        self.log.claims().clone()
    }

    /// Returns the number of responses from `node` so far, with any status.
    pub fn responses(&self, node: usize) -> u64 {
        self.targets[node].responses()
    }

    /// Stops polling, checks the rules in the module documentation, and returns the tenures.
    ///
    /// Set `no_early_release` if no leader in the test gives up its lease early, to also check that
    /// no node leads within its predecessor's lease.
    ///
    /// # Panics
    /// Panics if a rule is violated, or if a node never responded, in which case nothing has been
    /// verified for it.
    #[track_caller]
    pub fn check(self, no_early_release: bool) -> Vec<Tenure> {
        // A short test can finish before the first responses arrive.
        let unseen = || -> Vec<_> {
            (0..self.targets.len()).filter(|&node| self.responses(node) == 0).collect()
        };
        let all_seen = poll_until(WAIT_TIMEOUT, || unseen().is_empty().then_some(()));
        assert!(all_seen.is_some(), "nodes {:?} never responded to the watch", unseen());
        let tenures = tenures(&self.claims());
        let violations = violations(&tenures, no_early_release);
        assert!(violations.is_empty(), "{}", violations.join("\n"));
        tenures
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let result = thread.join();
            assert!(result.is_ok() || thread::panicking(), "a polling thread panicked");
        }
        if thread::panicking() {
            // The tenures may explain the failure.
            let tenures = tenures(&self.claims());
            tenures.iter().for_each(|tenure| eprintln!("{tenure:?}"));
            violations(&tenures, false).iter().for_each(|violation| eprintln!("{violation}"));
        }
    }
}

fn poll(node: usize, target: &Target, stop: &AtomicBool, log: &ClaimLog) {
    target.net.enter();
    let mut client = None;
    let mut last_claim_index: Option<usize> = None;
    let mut path = String::from("/leader");
    while !stop.load(Ordering::Relaxed) {
        log.pause();
        let Some(connection) = client.as_mut() else {
            client = Client::connect(target.http).ok();
            continue;
        };
        let sent = Instant::now();
        let response = Client::request(connection, "GET", &path, || stop.load(Ordering::Relaxed));
        let read = Instant::now();
        let Ok(response) = response else {
            if let Some(last_claim_index) = last_claim_index.take() {
                log.claims()[last_claim_index].unanswered_request_at = Some(sent);
            }
            client = None;
            continue;
        };
        target.responses.fetch_add(1, Ordering::Relaxed);
        if response.status == 200 {
            let number = |name| response.header(name).and_then(|text| text.parse::<u64>().ok());
            let term = number("x-leader-term").expect("expected an X-Leader-Term header");
            let remaining =
                number("x-lease-remaining-ms").expect("expected an X-Lease-Remaining-Ms header");
            let remaining = Duration::from_millis(remaining);
            last_claim_index = Some(log.add(Claim {
                node,
                term,
                sent,
                read,
                remaining,
                unanswered_request_at: None,
            }));
            "/leader".clone_into(&mut path);
        } else {
            last_claim_index = None;
            let body: Value = serde_json::from_str(&response.body).unwrap_or_default();
            let known_term =
                if body["leader_id"].is_null() { 0 } else { body["term"].as_u64().unwrap_or(0) };
            path = format!("/leader?wait={LONG_POLL_MS}ms&after={known_term}");
        }
    }
}
