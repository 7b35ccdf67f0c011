//! Test fixtures: statuses of the example cluster in `config/distributed_hosts.yaml`.

use core::net::{IpAddr, Ipv4Addr, SocketAddr};
use core::time::Duration;
use ringrift_wire::{
    Boot, Change, Eligibility, Grant, Invocation, NodeId, Outcome, Priority, Run, Ttl, UserName,
    Voter, VoterSet, VoterSetId,
};
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::config::{self, Config, node_params};
use ringrift_proto::election::ElectionCause;
use ringrift_proto::election::record::{Restored, RestoredPromise, VoteRecord};
use ringrift_proto::locks::Table;
use ringrift_proto::node::status::{
    ElectionCounters, ElectionStatus, Health, LeaderHint, Lease, LinkQuality, LockStatus,
    LockTableStatus, MemberStatus, NORMAL_LOSS, PastElection, Promise, ReachabilityRow, Role,
    VoteOutcome, VoterStatus,
};
use ringrift_proto::node::{Node, Status};
use ringrift_proto::time::Instant;

/// The current time of every fixture.
pub(crate) const NOW: Instant = Instant::from_nanos(200_000_000_000);

/// The voters, in configuration order.
pub(crate) const VOTERS: [&str; 5] =
    ["nebius-backbone-1", "nebius-h100-3", "hetzner-cpu1", "hetzner-cpu2", "vultr-a100-20gb"];

/// A configured host that is not a voter.
pub(crate) const OBSERVER: &str = "lambda-gh200";

pub(crate) fn id(name: &str) -> NodeId {
    name.parse().expect("a fixture's name is valid")
}

fn ago(seconds: u64) -> Instant {
    NOW - Duration::from_secs(seconds)
}

fn from_now(seconds: u64) -> Instant {
    NOW + Duration::from_secs(seconds)
}

fn address(name: &str) -> SocketAddr {
    let index = VOTERS.iter().position(|&voter| voter == name).unwrap_or(9) as u8;
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(100, 64, 0, index + 1)), 8770)
}

/// Returns the example configuration with one observer added.
pub(crate) fn config() -> Config {
    let example = include_str!("../../config/distributed_hosts.yaml");
    let observer = format!("  {OBSERVER}: {{tailscale_ip: {}}}\n", address(OBSERVER).ip());
    config::parse(&(example.to_owned() + &observer))
        .expect("the example configuration is valid")
        .config
}

/// Marks a member as alive and heard from one second ago.
fn mark_alive(member: MemberStatus) -> MemberStatus {
    MemberStatus {
        health: Health::Alive,
        since: ago(100),
        lost_since: None,
        is_unresponsive: false,
        sequence: Some(1_765_000_000),
        nonce: Some(42),
        incarnation: 2,
        last_heard: Some(ago(1)),
        round_trip: Some(Duration::from_micros(1_500)),
        loss_permille: 10,
        probes_answered: 99,
        probes_failed: 1,
        ..member
    }
}

fn voter_set() -> VoterSet {
    let voter = |name: &str| Voter { id: id(name), store: 1, address: address(name) };
    VoterSet::new(VoterSetId { term: 7, version: 1 }, VOTERS.map(voter))
}

/// Adds a working link between every two voters.
pub(crate) fn connected(mut status: Status) -> Status {
    let link = Some(LinkQuality { round_trip: Duration::from_millis(2), loss: NORMAL_LOSS });
    status.reachability.clear();
    for reporter in VOTERS.map(id) {
        let mut links = VOTERS.map(|name| (id(name), link)).to_vec();
        links.retain(|(to, _)| *to != reporter);
        status.reachability.push(ReachabilityRow {
            reporter,
            stable_since: ago(100),
            received_at: ago(1),
            links,
        });
    }
    status
}

/// Returns the status of `node` in a healthy cluster, before any leader is set.
fn status(node: &str) -> Status {
    let voted_for = Some(id(VOTERS[0]));
    let voters = Arc::new(voter_set());
    let record = VoteRecord { term: 7, voted_for, voters, ..VoteRecord::new(Duration::ZERO) };
    let (store, promise) = (1, RestoredPromise::Exact(None));
    let restored = Restored { store, record: Some(record), promise, may_release: false };
    let boot = Boot { sequence: 1_765_000_000, nonce: 42 };
    let params = node_params(&config(), id(node), boot, 1_765_000_000, address(node), 1, false);
    let started = Node::new(params, restored, ago(150)).status(ago(1));
    let order = |name: &str| VOTERS.iter().position(|&voter| voter == name).unwrap_or(9) as u16 + 1;
    let voter = |voter: VoterStatus| VoterStatus {
        rank: usize::from(order(voter.id.as_str())),
        priority: Priority {
            eligibility: Eligibility::Eligible,
            ranks_last: false,
            instability: 0,
            centrality: 0,
            lacks_gpu: u8::from(!voter.id.as_str().contains("100")),
            order: order(voter.id.as_str()),
        },
        term: Some(7),
        voted_for,
        round_trip_at: Some(ago(1)),
        is_address_published: true,
        reports_leader: voted_for,
        ..voter
    };
    let mut table = Table::default();
    table.apply(&Change::Run { lock: "backup".parse().unwrap(), run: run() });
    Status {
        incarnation: 1,
        election: ElectionStatus {
            lease_length: Duration::from_secs(60),
            history: vec![PastElection {
                term: 7,
                cause: ElectionCause::NoLeader.reason(),
                winner: voted_for,
                started_at: ago(140),
                took: Duration::from_millis(12),
                ended: None,
                lapsed_at: None,
                votes: BTreeMap::from([
                    (id(VOTERS[0]), VoteOutcome::Granted),
                    (id(VOTERS[1]), VoteOutcome::Refused),
                    (id(VOTERS[2]), VoteOutcome::NoResponse),
                ]),
            }],
            counters: ElectionCounters {
                elections: 3,
                leader_changes: 2,
                ..ElectionCounters::default()
            },
            ..started.election
        },
        no_leader_reason: "waiting for the votes of 3 of 5 voters".to_owned(),
        voters: started.voters.into_iter().map(voter).collect(),
        members: started.members.into_iter().map(mark_alive).collect(),
        locks: vec![LockStatus {
            lock: "nightly".parse().unwrap(),
            grant: Grant {
                node: id(VOTERS[1]),
                attempt: 1,
                token: 5,
                ttl: Ttl::Fixed { ms: 15_000 },
                bound_ms: 15_000,
                is_unanchored: false,
            },
            ttl: Duration::from_secs(15),
            since: ago(9),
            expires: ago(0),
            renewed_at: NOW,
            holder_removed: false,
            job_finished: false,
            waiting: Vec::new(),
        }],
        commit_stall: None,
        lagging_voters: Vec::new(),
        stalls: Vec::new(),
        lock_table: Some(LockTableStatus { jobs: table.jobs().clone(), ..Default::default() }),
        ..started
    }
}

/// Returns a successful run of a job.
pub(crate) fn run() -> Run {
    let (user, due_ms) = (UserName::ROOT, 1_765_000_000_000);
    Run {
        token: 4,
        node: id(VOTERS[1]),
        attempt: 1,
        invocation: Invocation { user, due_ms, within_ms: 30_000, force: false, retry: true },
        started_ms: due_ms,
        outcome: Outcome::Finished,
        exit_status: Some(0),
        duration_ms: Some(1_500),
    }
}

fn promise(to: &str, seconds: u64) -> Promise {
    Promise { to: id(to), nonce: 42, term: 7, until: from_now(seconds) }
}

/// Returns the status of the first voter as the leader, with 50 s of its lease left.
pub(crate) fn leader() -> Status {
    let mut status = status(VOTERS[0]);
    status.role = Role::Leader;
    status.lease =
        Some(Lease { term: 7, since: ago(75), ends_at: from_now(50), renewed_at: ago(10) });
    status.promise = Some(promise(VOTERS[0], 50));
    status
}

/// Returns the status of the first voter 1 s after its lease expired.
pub(crate) fn expired() -> Status {
    let mut status = leader();
    status.lease = Some(Lease { term: 7, since: ago(75), ends_at: ago(1), renewed_at: ago(61) });
    status
}

fn with_leader(mut status: Status) -> Status {
    let heard_at = ago(5);
    status.follows = Some(LeaderHint {
        id: id(VOTERS[0]),
        nonce: 42,
        term: 7,
        heartbeat_id: 1,
        heard_at,
        lease: Duration::from_secs(60),
        kept_for: Duration::from_secs(60),
        direct_at: Some(heard_at),
    });
    status
}

/// Returns the status of `vultr-a100-20gb` following the first voter, with all peers alive.
pub(crate) fn follower() -> Status {
    let mut status = with_leader(status(VOTERS[4]));
    status.members.retain(|member| member.id != id(OBSERVER));
    status.promise = Some(promise(VOTERS[0], 55));
    status
}

/// Returns the status of `hetzner-cpu1` as a candidate, with one voter dead, one suspected and one
/// unknown.
pub(crate) fn no_leader() -> Status {
    let mut status = status(VOTERS[2]);
    status.role = Role::Candidate;
    status.election.in_progress = true;
    status.candidates = vec![id(VOTERS[2])];
    status.election.leaderless_since = Some(ago(12));
    for voter in &mut status.voters {
        voter.reports_leader = None;
        voter.term = None;
        voter.voted_for = None;
    }
    for member in &mut status.members {
        match member.id.as_str() {
            "nebius-backbone-1" => member.health = Health::Dead,
            "vultr-a100-20gb" => {
                member.health = Health::Suspect;
                member.accusations.accusers = vec![(id(VOTERS[1]), ago(3))];
            }
            "nebius-h100-3" => {
                member.health = Health::Unknown;
                member.sequence = None;
                member.last_heard = None;
                member.round_trip = None;
            }
            _ => {}
        }
    }
    status
}

/// Returns the status of the observer following the first voter.
pub(crate) fn observer() -> Status {
    let mut status = with_leader(status(OBSERVER));
    status.role = Role::Observer;
    status.voted_for = None;
    status
}

/// Returns all of the statuses above.
pub(crate) fn all() -> [Status; 5] {
    [leader(), expired(), follower(), no_leader(), observer()]
}
