//! Which promise ages a voter reports, and which a new leader accepts (rule 12 of `locks`).

use ringrift_wire::{Boot, ReplicaStatus, Voter};

use super::*;
use crate::past_promises::PastPromise;

const NOW: Instant = Instant::from_nanos(100_000_000_000);
const SECOND: Duration = Duration::from_secs(1);

/// The term of the new leader.
const TERM: u64 = 5;

/// The vote store and the first process of every voter.
const STORE: u64 = 7;
const NONCE: u64 = 1;

struct AllAlive;

impl Members for AllAlive {
    fn is_reachable(&self, _: NodeId) -> bool {
        true
    }
    fn is_down(&self, _: NodeId, _: Instant) -> bool {
        false
    }
    fn is_removed(&self, _: NodeId) -> bool {
        false
    }
    fn round_trip(&self, _: NodeId) -> Duration {
        Duration::ZERO
    }
    fn distance(&self, _: NodeId) -> Duration {
        Duration::ZERO
    }
}

/// The voter `b`, which last promised the leader `a` a second ago.
struct Survivor {
    service: LockService,
    voters: VoterSet,
    promises: PastPromises,
    lease: Option<OwnLease>,
}

impl Survivor {
    fn new() -> Self {
        let voters =
            ["a", "b", "c"].map(|name| Voter { id: id(name), store: STORE, address: address() });
        let mut promises = PastPromises::default();
        promises.record(PastPromise {
            to: id("a"),
            nonce: NONCE,
            term: TERM - 1,
            made_at: NOW - SECOND,
        });
        Self {
            service: LockService::new(NONCE),
            voters: VoterSet::new(VoterSetId { term: 0, version: 1 }, voters),
            promises,
            lease: None,
        }
    }

    fn receive(&mut self, from: &str, sync: TableSync) {
        let cx = Context {
            now: NOW,
            unix_ms: 0,
            me: id("b"),
            store_id: STORE,
            term: TERM,
            drift_ppm: 0,
            voters: &self.voters,
            lease: self.lease,
            past_promises: &self.promises,
            last_leader: None,
            availability: Availability::Available,
            members: &AllAlive,
        };
        let boot = Boot { sequence: 1, nonce: NONCE };
        let sender = Sender {
            id: id(from),
            from: address(),
            boot,
            is_known_addr: true,
            trust: Trust::Verified,
        };
        self.service.tick(&cx);
        self.service.handle(&cx, Input::Message { sender, message: &Message::TableSync(sync) });
    }
}

fn id(name: &str) -> NodeId {
    name.parse().unwrap()
}

fn address() -> SocketAddr {
    ([127, 0, 0, 1], 8770).into()
}

/// Elects `b`, and returns the anchor that it derives once `c` has reported for `term` from `store`.
fn anchor_after_report(term: u64, store: u64) -> Option<Instant> {
    let mut survivor = Survivor::new();
    survivor.lease = Some(OwnLease {
        term: TERM,
        since: NOW,
        ends_at: NOW + SECOND,
        anchor: NOW,
        heartbeat_interval: SECOND / 5,
        duration: SECOND,
    });
    let (position, durable, health) = Default::default();
    let status = ReplicaStatus { term, store, position, durable, health };
    survivor.receive("c", TableSync::StatusWithAge { status, promise_age_ms: 2_000 });
    survivor.service.leader.unwrap().promise_reports.last_anchor(&survivor.voters)
}

/// Returns the age that `b` reports to the new leader `c`.
fn reported_age_ms(mut survivor: Survivor) -> Option<u32> {
    survivor.receive("c", TableSync::Query { term: TERM });
    let Some(Output::Send { message, .. }) = survivor.service.outputs.pop_back() else {
        panic!("the query should be answered");
    };
    match message {
        Message::TableSync(TableSync::StatusWithAge { promise_age_ms, .. }) => Some(promise_age_ms),
        _ => None,
    }
}

#[test]
fn anchor_is_the_latest_promise_of_a_majority() {
    assert_eq!(anchor_after_report(TERM, STORE), Some(NOW - SECOND));
}

#[test]
fn age_reported_to_an_earlier_leadership_is_ignored() {
    assert_eq!(anchor_after_report(TERM - 2, STORE), None);
}

#[test]
fn age_from_another_vote_store_is_ignored() {
    assert_eq!(anchor_after_report(TERM, STORE + 1), None);
}

#[test]
fn promise_age_is_reported_to_a_new_leader() {
    assert_eq!(reported_age_ms(Survivor::new()), Some(1_000));
}
