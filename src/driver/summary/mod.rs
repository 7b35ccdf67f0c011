//! Keeps the [summary](crate::state::summary) up to date, on a thread of its own.
//!
//! The leader fetches each voter's local faults, and compiles the summary. The other voters fetch
//! it from the leader. Observers fetch it from those voters, and less often in a large cluster, so
//! the leader's load does not grow with the number of nodes.

mod compile;
mod services;

use arc_swap::ArcSwap;
use core::time::Duration;
use hyper::StatusCode;
use ringrift_proto::node::Status;
use ringrift_proto::time::Instant;
use ringrift_wire::NodeId;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::{io, thread};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::compile::{Compiler, LeaderSetup};
use crate::config::local_addrs::machine_has;
use crate::peer::Peers;
use crate::state::NodeInfo;
use crate::state::summary::{self, FetchError, LatestSummary, Summary, SummaryResponse};
use crate::system::clock::{Clock as _, SystemClock};

/// How often the thread looks at the status. The leader compiles its summary this often.
const TICK: Duration = Duration::from_millis(200);

/// The interval between fetches, except on the observers of a large cluster.
const MIN_INTERVAL: Duration = Duration::from_secs(2);

/// Short enough that a silent holder, which takes 15 s to detect, is known everywhere within 30 s.
const MAX_INTERVAL: Duration = Duration::from_secs(10);

/// Observers lengthen their interval by this much per member, up to [`MAX_INTERVAL`].
const INTERVAL_PER_MEMBER: Duration = Duration::from_millis(100);

/// After an election, the observers' first fetches are spread over this much time per member.
const SPREAD_PER_MEMBER: Duration = Duration::from_millis(5);

/// The interval for a leader that has no summary. It gains one only by being upgraded.
const UNSUPPORTED_INTERVAL: Duration = Duration::from_secs(60);

/// Allows for connecting, the handshake and the request at a round-trip time of a second.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

const MAX_RESPONSE_BYTES: usize = 128 << 10;

/// How many followers an observer tries before it turns to the leader.
const MAX_RELAYS: usize = 2;

type Fetched = Result<SummaryResponse, FetchError>;

/// Starts the thread, which runs until the process exits.
pub(super) fn spawn(
    status: Arc<ArcSwap<Status>>,
    info: Arc<NodeInfo>,
    peers: Arc<Peers>,
) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let updater = Updater { status, info, peers };
    let run = move || runtime.block_on(updater.run());
    thread::Builder::new().name("summary".to_owned()).spawn(run).map(drop)
}

struct Updater {
    status: Arc<ArcSwap<Status>>,
    info: Arc<NodeInfo>,
    peers: Arc<Peers>,
}

impl Updater {
    async fn run(self) {
        loop {
            let leader = self.leader();
            let since = SystemClock.now();
            let leader_since = leader.map(|leader| (leader, since));
            let latest = LatestSummary { leader: leader_since, ..LatestSummary::default() };
            self.info.summary.store(Arc::new(latest));
            let update = async {
                match leader {
                    Some(leader) if leader == self.info.node => self.lead().await,
                    Some(leader) => self.follow(leader).await,
                    None => core::future::pending().await,
                }
            };
            let leader_change = async {
                while self.leader() == leader {
                    sleep(TICK).await;
                }
            };
            tokio::select! {
                () = update => {}
                () = leader_change => {}
            }
        }
    }

    fn leader(&self) -> Option<NodeId> {
        self.status.load().leader_at(SystemClock.now())
    }

    /// Compiles the summary until the future is dropped.
    async fn lead(&self) {
        let virtual_ip = self.info.config.virtual_ip;
        let has_work = self.info.work.load().configured;
        let mut compiler = Compiler::new(LeaderSetup { virtual_ip, has_work });
        let mut fetches = JoinSet::new();
        let mut fetch_at = Instant::ZERO;
        loop {
            let (status, now) = (self.status.load_full(), SystemClock.now());
            while let Some(Ok((voter, fetched))) = fetches.try_join_next() {
                compiler.record_fetch(voter, fetched);
            }
            if now >= fetch_at && fetches.is_empty() {
                fetch_at = now + MIN_INTERVAL;
                for voter in followers(&status, status.node) {
                    let peers = Arc::clone(&self.peers);
                    fetches.spawn(async move { (voter, fetch(&peers, voter).await) });
                }
            }
            let is_assigned = virtual_ip.is_some_and(machine_has);
            let summary = compiler.compile(now, &status, self.info.local_faults(), is_assigned);
            self.publish(Ok((summary, now)));
            sleep(TICK).await;
        }
    }

    /// Fetches the summary of `leader` until the future is dropped.
    async fn follow(&self, leader: NodeId) {
        let seed = RandomState::new().hash_one(self.info.node) as u16;
        let spread = per_member(&self.status.load(), SPREAD_PER_MEMBER);
        sleep(spread.mul_f64(f64::from(seed) / f64::from(u16::MAX))).await;
        let (mut first_relay, mut failures) = (usize::from(seed), 0);
        loop {
            let status = self.status.load_full();
            let source = source(&status, leader, first_relay, failures);
            let interval = per_member(&status, INTERVAL_PER_MEMBER).max(MIN_INTERVAL);
            let term = status.leader_term_at(SystemClock.now());
            drop(status);
            // A relay may be out of touch with the leader, or even belong to another cluster.
            let is_current = |summary: &Summary| {
                let is_fresh = summary::duration(summary.age_seconds) < 3 * MIN_INTERVAL;
                summary.leader_id == leader.as_str()
                    && (source == leader || (is_fresh && Some(summary.term) == term))
            };
            let requested_at = SystemClock.now();
            let result = fetch(&self.peers, source).await.and_then(|response| {
                let missing = || FetchError::Failed("it has no summary".to_owned());
                response.summary.filter(is_current).ok_or_else(missing)
            });
            let is_complete = result.as_ref().is_ok_and(|summary| {
                summary.table.is_some()
                    && summary.virtual_ip.as_ref().is_none_or(|ip| !ip.is_pending)
            });
            let delay = match &result {
                Err(FetchError::Unsupported) if source == leader => UNSUPPORTED_INTERVAL,
                _ if is_complete => interval,
                _ => interval / (8 >> failures.min(3)),
            };
            if is_complete {
                // Keep a relay that works.
                (first_relay, failures) = (first_relay + failures, 0);
            } else {
                failures += 1;
            }
            if result.is_ok() || source == leader {
                self.publish(result.map(|summary| {
                    let compiled_at = requested_at - summary::duration(summary.age_seconds);
                    (summary, compiled_at)
                }));
            }
            sleep(delay).await;
        }
    }

    fn publish(&self, result: Result<(Summary, Instant), FetchError>) {
        let previous = self.info.summary.load();
        let (summary, error) = match result {
            Ok(summary) => (Some(summary), None),
            Err(error) => (previous.summary.clone(), Some(error)),
        };
        let latest = LatestSummary { leader: previous.leader, summary, error };
        self.info.summary.store(Arc::new(latest));
    }
}

/// Returns the working voters other than `leader`.
fn followers(status: &Status, leader: NodeId) -> Vec<NodeId> {
    let voters = status.voters.iter().filter(|voter| voter.id != leader && status.can_vote(voter));
    voters.map(|voter| voter.id).collect()
}

/// Chooses the node to fetch the summary from after `failures` consecutive failures.
fn source(status: &Status, leader: NodeId, first_relay: usize, failures: usize) -> NodeId {
    let relays = followers(status, leader);
    // The attempts cycle, because an observer may be able to reach only some of the voters.
    let attempt = failures % (MAX_RELAYS + 1);
    if is_voter(status) || attempt >= relays.len().min(MAX_RELAYS) {
        return leader;
    }
    relays[(first_relay + failures) % relays.len()]
}

fn is_voter(status: &Status) -> bool {
    status.voters.iter().any(|voter| voter.is_self)
}

/// Scales a delay with the size of the cluster on an observer. On a voter it is zero.
fn per_member(status: &Status, delay: Duration) -> Duration {
    let members = if is_voter(status) { 0 } else { status.members.len() };
    delay.saturating_mul(u32::try_from(members).unwrap_or(u32::MAX)).min(MAX_INTERVAL)
}

async fn fetch(peers: &Peers, node: NodeId) -> Fetched {
    let read = peers.read(node, summary::PATH, MAX_RESPONSE_BYTES);
    let problem = match timeout(FETCH_TIMEOUT, read).await {
        Ok(Ok((StatusCode::OK, body))) => match serde_json::from_slice(&body) {
            Ok(response) => return Ok(response),
            Err(error) => format!("it sent an invalid response: {error}"),
        },
        Ok(Ok((StatusCode::NOT_FOUND, _))) => return Err(FetchError::Unsupported),
        Ok(Ok((status, _))) => format!("it responded with {status}"),
        Ok(Err(error)) => error,
        Err(_) => "it did not respond".to_owned(),
    };
    Err(FetchError::Failed(problem))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::fixtures;
    use std::collections::BTreeSet;

    #[test]
    fn observers_spare_the_leader() {
        let mut status = fixtures::follower();
        let leader = status.leader_at(fixtures::NOW).unwrap();
        assert_eq!(source(&status, leader, 0, 0), leader);
        assert_eq!(per_member(&status, INTERVAL_PER_MEMBER), Duration::ZERO);

        status.voters.retain(|voter| !voter.is_self);
        let sources: BTreeSet<_> = (0..9).map(|seed| source(&status, leader, seed, 0)).collect();
        assert_eq!(sources.len(), status.voters.len() - 1);
        assert!(!sources.contains(&leader));
        assert_ne!(source(&status, leader, 0, 1), source(&status, leader, 0, 0));
        assert_eq!(source(&status, leader, 0, MAX_RELAYS), leader);

        status.voters.retain(|voter| voter.id == leader);
        assert_eq!(source(&status, leader, 0, 0), leader);
        status.members = vec![status.members[0].clone(); 2_000];
        assert_eq!(per_member(&status, INTERVAL_PER_MEMBER), MAX_INTERVAL);
    }
}
