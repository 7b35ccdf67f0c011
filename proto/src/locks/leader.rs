//! The leader's side of the lock service. It runs the replication and the lock manager of one
//! leadership, and tracks which voters are behind.

use core::net::SocketAddr;
use core::time::Duration;
use core::{iter, mem};
use ringrift_wire::{
    LockOp, LockRequest, LockResponse, LockResult, Message, NodeId, ReplicaStatus,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::anchor::PromiseReports;
use super::congestion::QuorumLatency;
use super::io::{CommitStall, LeaderContext, LockStatus, LockTableStatus, Requester, Response};
use super::manager::LockManager;
use super::replica::Replica;
use super::replication::Replication;
use super::service::{Context, Destination, ElectionOutput, LockServiceStatus, Output, OwnLease};
use super::table::Table;
use super::{MAX_PENDING, STALE_AFTER, millis};
use crate::latest::push_bounded;
use crate::time::Instant;

/// The delays after which the response to a queued request is repeated, in case it was lost.
const REPEAT_DELAYS: [Duration; 3] =
    [Duration::from_millis(250), Duration::from_secs(1), Duration::from_secs(3)];

/// A voter is lagging once it has taken this long, plus two round trips, to store a change.
const MAX_LAG: Duration = Duration::from_secs(1);

/// No lock is handed over once a commit has taken this long, plus two round trips.
const MAX_COMMIT_TIME: Duration = Duration::from_secs(3);

/// The oldest change that is known not to be stored yet: its index, and when it was made.
#[derive(Clone, Copy, Debug, Default)]
struct Outstanding(Option<(u64, Instant)>);

impl Outstanding {
    fn update(&mut self, now: Instant, stored_index: u64, last_index: u64) {
        self.0.take_if(|(index, _)| *index <= stored_index);
        if stored_index < last_index {
            self.0.get_or_insert((last_index, now));
        }
    }
}

/// The state of the lock service that exists only while this node is the leader.
#[derive(Clone, Debug)]
pub(super) struct Leader {
    pub(super) since: Instant,
    first_term: u64,
    pub(super) replication: Replication,
    pub(super) promise_reports: PromiseReports,
    /// `None` until the table has been recovered.
    manager: Option<LockManager>,
    /// Requests that have not been handled yet, and when each arrived.
    inbox: VecDeque<(Instant, Requester, LockRequest)>,
    /// Responses to queued requests that are to be repeated, keyed by when they are due.
    repeats: BTreeMap<Instant, Vec<(SocketAddr, LockResponse)>>,
    quorum_latency: QuorumLatency,
    uncommitted: Outstanding,
    unstored: BTreeMap<NodeId, Outstanding>,
    /// The voters that have not caught up, or cannot write their table.
    lagging: BTreeSet<NodeId>,
}

/// What a leader needs from the rest of the lock service during one step.
pub(super) struct Shared<'a> {
    pub(super) replica: &'a mut Replica,
    pub(super) outputs: &'a mut VecDeque<Output>,
}

impl Leader {
    pub(super) fn new(lease: OwnLease) -> Self {
        Self {
            since: lease.since,
            first_term: lease.term,
            replication: Replication::new(lease.term),
            promise_reports: PromiseReports::default(),
            manager: None,
            inbox: VecDeque::new(),
            repeats: BTreeMap::new(),
            quorum_latency: QuorumLatency::default(),
            uncommitted: Outstanding::default(),
            unstored: BTreeMap::new(),
            lagging: BTreeSet::new(),
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let deadlines = [
            self.replication.next_deadline(),
            self.manager.as_ref().and_then(LockManager::next_deadline),
            self.repeats.keys().next().copied(),
        ];
        deadlines.into_iter().flatten().min()
    }

    pub(super) fn on_request(&mut self, now: Instant, from: Requester, request: LockRequest) {
        push_bounded(&mut self.inbox, MAX_PENDING, (now, from, request));
    }

    /// Handles a voter's report of how long ago it last promised an earlier leadership (rule 12:
    /// promise ages).
    pub(super) fn on_promise_age(
        &mut self,
        cx: &Context<'_>,
        voter: NodeId,
        status: ReplicaStatus,
        age: Duration,
    ) {
        // An earlier leadership's query may have been answered before later promises.
        if status.term < self.first_term {
            return;
        }

        // Another vote store under the same name knows nothing of the voter's promises.
        if !cx.voters.contains_store(voter, status.store) {
            return;
        }

        self.promise_reports.record(cx.now, voter, age, cx.drift_ppm);
    }

    pub(super) fn on_member(&mut self, id: NodeId, is_alive: bool, has_restarted: bool) {
        if has_restarted {
            self.replication.on_restart(id);
        }
        if let Some(manager) = &mut self.manager {
            if has_restarted {
                manager.on_restart(id);
            }
            manager.set_reachable(id, is_alive);
        }
    }

    /// Replicates the table, handles the pending requests and sends the responses. Returns the
    /// responses to this node's own clients.
    pub(super) fn step(
        &mut self,
        cx: &Context<'_>,
        lease: OwnLease,
        shared: &mut Shared<'_>,
    ) -> Vec<LockResponse> {
        self.quorum_latency.observe(cx.now, lease.anchor);
        self.replicate(cx, lease, shared);
        if !self.replication.is_recovered() {
            return Vec::new();
        }

        let mut manager = self.manager.take().unwrap_or_else(|| {
            let mut manager =
                LockManager::new(self.since, self.first_term, cx.drift_ppm, shared.replica);
            if let Some(last_anchor) = self.promise_reports.last_anchor(cx.voters) {
                manager.backdate(last_anchor, shared.replica.table());
            }
            manager
        });

        let version_before = shared.replica.version();
        let missed = self.replication.take_missed();
        if let Some(missed) = &missed {
            manager.merge(self.manager_context(cx, lease, shared), shared.replica, missed);
        }

        let mut responses = Vec::new();
        while let Some((received_at, from, mut request)) = self.inbox.pop_front() {
            // A client counts its grant from when it sent the request, so any time spent waiting for
            // the table would otherwise be deducted from the TTL.
            request.age_ms = request.age_ms.saturating_add(millis(cx.now.since(received_at)));
            match refusal(cx, shared.replica.table(), &request) {
                Some(result) => {
                    responses.push(Response {
                        to: from,
                        id: request.id,
                        result,
                        was_queued: false,
                    });
                }
                None => {
                    let manager_cx = self.manager_context(cx, lease, shared);
                    manager.handle(manager_cx, shared.replica, from, &request);
                }
            }
        }

        manager.tick(self.manager_context(cx, lease, shared), shared.replica);
        if shared.replica.version() != version_before || missed.is_some() {
            self.replicate(cx, lease, shared);
        }

        shared.outputs.extend(iter::from_fn(|| manager.poll_event()).map(Output::Notify));
        responses.extend(iter::from_fn(|| manager.poll_response()));
        let local_responses = self.send_responses(cx.now, lease.term, responses, shared.outputs);
        if manager.needs_higher_term(lease.term) {
            shared.outputs.push_back(Output::Election(ElectionOutput::RaiseTerm));
        }
        self.manager = Some(manager);

        if self.track_lag(cx, shared) {
            let lagging = ElectionOutput::Lagging(self.lagging.clone());
            shared.outputs.push_back(Output::Election(lagging));
        }
        if self.replication.allows_voter_change(cx.quorum(), shared.replica) {
            let permission = ElectionOutput::AllowVoterChange(cx.voters.id);
            shared.outputs.push_back(Output::Election(permission));
        }

        local_responses
    }

    fn replicate(&mut self, cx: &Context<'_>, lease: OwnLease, shared: &mut Shared<'_>) {
        let quorum = cx.quorum();
        for (voter, sync) in self.replication.poll(cx.now, lease.term, quorum, shared.replica) {
            let (to, message) = (Destination::Voter(voter), Message::TableSync(sync));
            shared.outputs.push_back(Output::Send { to, message });
        }
    }

    fn manager_context(
        &self,
        cx: &Context<'_>,
        lease: OwnLease,
        shared: &Shared<'_>,
    ) -> LeaderContext {
        let reachable_voters = cx.voters.ids().filter(|&id| cx.members.is_reachable(id));
        let round_trip =
            reachable_voters.map(|id| cx.members.distance(id)).max().unwrap_or_default();

        let commit_index = self.replication.committed(cx.quorum(), shared.replica);
        let is_stalled = self.uncommitted.0.is_some_and(|(index, at)| {
            index > commit_index && cx.now.since(at) > MAX_COMMIT_TIME + round_trip * 2
        });

        LeaderContext {
            now: cx.now,
            unix_ms: cx.unix_ms,
            term: lease.term,
            lease_end: lease.ends_at,
            anchor: lease.anchor,
            heartbeat_interval: lease.heartbeat_interval,
            lease: lease.duration,
            round_trip,
            quorum_round_trip: self.quorum_latency.round_trip(),
            commit_index,
            is_stalled,
        }
    }

    /// Sends `responses` and the repeats that are due. Returns the responses to local clients.
    fn send_responses(
        &mut self,
        now: Instant,
        term: u64,
        responses: Vec<Response>,
        outputs: &mut VecDeque<Output>,
    ) -> Vec<LockResponse> {
        let mut local_responses = Vec::new();
        let mut send = |address, response| {
            let message = Message::LockResponse(response);
            outputs.push_back(Output::Send { to: Destination::Address(address), message });
        };

        for Response { to, id, result, was_queued } in responses {
            let response = LockResponse { term, id, result };
            let Some(address) = to.address else {
                local_responses.push(response);
                continue;
            };

            for delay in REPEAT_DELAYS.into_iter().filter(|_| was_queued) {
                self.repeats.entry(now + delay).or_default().push((address, response.clone()));
            }
            send(address, response);
        }

        while let Some(due) = self.repeats.first_entry().filter(|entry| *entry.key() <= now) {
            for (address, response) in due.remove() {
                send(address, response);
            }
        }

        local_responses
    }

    /// Returns the index that each voter has stored during this leadership.
    fn stored_indexes(
        &self,
        cx: &Context<'_>,
        replica: &Replica,
    ) -> impl Iterator<Item = (NodeId, Option<u64>)> {
        let own_index = self.replication.own_index(replica.durable());
        cx.voters.voters().iter().map(move |voter| match voter.id == cx.me {
            true => (voter.id, Some(own_index)),
            false => (voter.id, self.replication.durable_index(voter)),
        })
    }

    /// Updates what is waiting to be stored. Returns whether the lagging voters have changed.
    fn track_lag(&mut self, cx: &Context<'_>, shared: &Shared<'_>) -> bool {
        let last_index = shared.replica.version().index;
        let commit_index = self.replication.committed(cx.quorum(), shared.replica);
        self.uncommitted.update(cx.now, commit_index, last_index);

        self.unstored.retain(|&id, _| cx.voters.contains(id));
        let mut lagging = BTreeSet::new();
        for (id, stored_index) in self.stored_indexes(cx, shared.replica).collect::<Vec<_>>() {
            let stored_index = stored_index.unwrap_or(0);
            let unstored = self.unstored.entry(id).or_default();
            unstored.update(cx.now, stored_index, last_index);

            let max_lag = MAX_LAG + cx.members.round_trip(id) * 2;
            // A voter that has stored nothing from this leader may need the whole table.
            if unstored.0.is_some_and(|(_, at)| stored_index == 0 || cx.now.since(at) > max_lag) {
                lagging.insert(id);
            }
        }

        mem::replace(&mut self.lagging, lagging) != self.lagging
    }

    pub(super) fn status(&self, cx: &Context<'_>, replica: &Replica) -> LockServiceStatus {
        let Some(manager) = &self.manager else {
            let silent = self.stored_indexes(cx, replica).filter(|(_, index)| index.is_none());
            let stall =
                CommitStall { since: self.since, voters: silent.map(|(id, _)| id).collect() };
            return LockServiceStatus { commit_stall: Some(stall), ..LockServiceStatus::default() };
        };

        let commit_stall = self.uncommitted.0.map(|(index, since)| {
            let behind =
                self.stored_indexes(cx, replica).filter(|(_, stored)| *stored < Some(index));
            CommitStall { since, voters: behind.map(|(id, _)| id).collect() }
        });

        let table = replica.table();
        LockServiceStatus {
            locks: manager
                .held(table)
                .map(|held| LockStatus {
                    holder_removed: cx.members.is_removed(held.grant.node),
                    ..held
                })
                .collect(),
            table: Some(LockTableStatus {
                jobs: table.jobs().clone(),
                services: manager.services(cx.now, table),
                crash_loops: manager.crash_loops(cx.now, table),
                settling_until: manager.settling_until(table),
                quarantined_until: manager.quarantined_until(table),
                quarantine_cause: self.replication.quarantine_cause(),
            }),
            commit_stall,
            lagging_voters: self.lagging.iter().copied().collect(),
        }
    }
}

/// Returns the response to a request to break a lock whose holder is still a live member.
fn refusal(cx: &Context<'_>, table: &Table, request: &LockRequest) -> Option<LockResult> {
    let LockOp::Break { token } = request.op else { return None };
    let by = table.grant(request.lock).filter(|grant| grant.token == token)?.node;
    let is_gone = cx.members.is_down(by, cx.now - STALE_AFTER) || cx.members.is_removed(by);
    (by == cx.me || !is_gone).then_some(LockResult::HolderAlive { by })
}
