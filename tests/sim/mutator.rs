//! Injects bugs without modifying production code. The mutator sits between a node and its network,
//! disk, clock and status, where it drops, rewrites, forges or delays data. `mutations` verifies
//! that the checkers catch each bug.

use ringrift_proto::election::record::{Restored, RestoredPromise, VoteRecord};
use ringrift_proto::node::Write;
use ringrift_proto::time::Instant;
use ringrift_wire::{
    Boot, Envelope, LockOp, LockResult, MemberState, Message, PreVoteResult, Release, TableSync,
    Ttl, Update, Verdict, decode,
};
use std::collections::BTreeMap;

use crate::checkers::statuses::Published;
use crate::codec::repair;
use crate::host::{duration, initial_store_id};
use crate::options::{MS, Nanos};

/// An injected bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutation {
    None,
    /// A restarted voter recovers the record from before its last vote, so it can vote twice in a
    /// term.
    ForgetsVote,
    /// A restarted voter recovers no promise.
    ForgetsPromise,
    /// A voter that cannot recover its promise assumes that it expired long ago.
    BackdatesPromise,
    /// A voter with a restored disk takes part in terms that it may have forgotten.
    IgnoresMinTerm,
    /// A crash rolls the disk back by one record.
    RollsBackRecord,
    /// Every fourth record write is acknowledged but dropped.
    DropsWrites,
    /// Every reply echoes the latest request ID, so the lease is measured from the reply's
    /// arrival. Some replies also arrive a second time, late.
    LeaseFromArrival,
    /// Every grant is duplicated in another voter's name, which reduces a quorum of three to two.
    QuorumOfTwo,
    /// A granted pre-vote is duplicated in every other voter's name.
    ForgedPreVotes,
    /// Every heartbeat is followed by a forged `Release`.
    ForgedRelease,
    /// Clocks drift eleven times as much as the configured bound.
    FastClocks,
    /// The twin (a second process with the same node ID) sends and receives as if it had the
    /// original's address.
    AcceptsTwin,
    /// Only every eighth status is published.
    LateStatus,
    /// The status overstates the lease expiry by one lease duration.
    OverstatesLease,
    /// Gossip reports members that have left as alive.
    Resurrects,
    /// The first host executes only one output per input.
    NeverDrained,
    /// Heartbeat replies are dropped during two of every twelve lease durations.
    DropsHeartbeatReplies,
    /// All pre-vote replies are dropped.
    DropsPreVoteReplies,
    /// The first host's membership messages are dropped.
    MuteMember,
    /// The decoder ignores a trailing byte.
    TrailingBytes,
    /// A leader continues as if it had not sent `TimeoutNow`.
    ResumesAfterTimeoutNow,
    /// Preemptions are not rate-limited.
    UnlimitedPreemptions,
    /// Preemption is delayed by hours.
    NoPreemption,
    /// Leader work is reported as stopped but keeps running.
    WorkKeepsRunning,
    /// The leader work takes the lease to end a quarter of the grace period later than it does.
    WorkStopsLate,
    /// A new leader starts its work although an operator has stopped it.
    IgnoresWorkStop,
    /// A supervisor sends the crash release while its process is still leading.
    PrematureCrashRelease,
    /// Every second reply to an operator is lost.
    LosesReplies,
    /// A refused command is reported as successful.
    FalseSuccess,
    /// The default TTL is the grace period plus 13 s, whatever the drift and the round-trip time.
    TtlIgnoresDrift,
    /// A lock request is not retransmitted once the leader has queued it.
    QueuedRequestSentOnce,
    /// A drained holder is asked to yield even if no waiter is alive.
    YieldsToAnyWaiter,
    /// The target of a transfer has less than half a second to report that it is ready.
    FixedReadyTimeout,
    /// A voter reports changes to the lock table as stored although it cannot write them.
    HidesFailedTableWrites,
    /// A voter reports its last promise as a second older than it is.
    OverstatesPromiseAge,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RequestKind {
    PreVote,
    Vote,
    Heartbeat,
}

/// The context in which a datagram is received.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReceiveContext<'a> {
    pub(crate) now: Nanos,
    /// The cluster's lease duration.
    pub(crate) lease: Nanos,
    /// The receiving host.
    pub(crate) host: usize,
    /// Each voter's host and current boot.
    pub(crate) voters: &'a [(usize, Boot)],
    /// The host that owns the sender's node ID.
    pub(crate) sender_id_owner: usize,
}

/// Applies one mutation to a run.
#[derive(Clone, Debug)]
pub(crate) struct Mutator {
    mutation: Mutation,
    lease: Nanos,
    /// The latest request ID by sender, recipient and kind.
    last_request_ids: BTreeMap<(usize, usize, RequestKind), u64>,
    departures: BTreeMap<usize, Update>,
    overwritten_records: BTreeMap<usize, VoteRecord>,
    /// When each request that the mutation affects was first seen, by term and request ID.
    marked_requests: BTreeMap<(u64, u64), Nanos>,
    write_count: u64,
    status_count: u64,
}

impl Mutator {
    pub(crate) const fn new(mutation: Mutation, lease: Nanos) -> Self {
        Self {
            mutation,
            lease,
            last_request_ids: BTreeMap::new(),
            departures: BTreeMap::new(),
            overwritten_records: BTreeMap::new(),
            marked_requests: BTreeMap::new(),
            write_count: 0,
            status_count: 0,
        }
    }

    /// Returns whether no mutation is active.
    pub(crate) fn is_inactive(&self) -> bool {
        self.mutation == Mutation::None
    }

    /// Returns the actual drift of a clock whose nominal drift is `ppm`.
    pub(crate) fn drift_ppm(&self, ppm: i64) -> i64 {
        if self.mutation == Mutation::FastClocks { ppm * 11 } else { ppm }
    }

    /// Alters the state that a starting process recovers.
    pub(crate) fn alter_restored(&self, mut restored: Restored) -> Restored {
        match self.mutation {
            Mutation::ForgetsVote => {
                if let Some(record) = &mut restored.record
                    && record.voted_for.take().is_some()
                {
                    record.term = record.term.saturating_sub(1);
                    record.nonce = 0;
                }
            }
            Mutation::ForgetsPromise if restored.record.is_some() => {
                restored.promise = RestoredPromise::Exact(None);
            }
            Mutation::BackdatesPromise if !restored.may_release => {
                restored.promise = RestoredPromise::Unknown { last_possible: Instant::ZERO };
            }
            _ => {}
        }
        restored
    }

    /// Returns whether to acknowledge a write without applying it.
    pub(crate) fn drops_write(&mut self, write: &Write) -> bool {
        if self.mutation != Mutation::DropsWrites || !matches!(write, Write::Record { .. }) {
            return false;
        }
        self.write_count += 1;
        self.write_count.is_multiple_of(4)
    }

    /// Remembers the record that a write has replaced.
    pub(crate) fn on_overwrite(&mut self, host: usize, before: Option<VoteRecord>) {
        if let Some(before) = before.filter(|_| self.mutation == Mutation::RollsBackRecord) {
            self.overwritten_records.insert(host, before);
        }
    }

    /// Returns the record to which a crash rolls the disk back, if any.
    pub(crate) fn rolled_back_record(&mut self, host: usize) -> Option<VoteRecord> {
        self.overwritten_records.remove(&host)
    }

    /// Alters a status before publication, or returns `None` to suppress it.
    pub(crate) fn alter_status(&mut self, mut published: Published) -> Option<Published> {
        self.status_count += 1;
        match self.mutation {
            Mutation::LateStatus if !self.status_count.is_multiple_of(8) => return None,
            Mutation::OverstatesLease => {
                published.lease_ends = published.lease_ends.map(|end| end + duration(self.lease));
            }
            _ => {}
        }
        Some(published)
    }

    /// Returns the value to use for `preempt_min_interval`.
    pub(crate) fn preempt_min_interval(&self, interval: Nanos) -> Nanos {
        if self.mutation == Mutation::UnlimitedPreemptions { 0 } else { interval }
    }

    /// Returns the value to use for `preempt_delay`.
    pub(crate) fn preempt_delay(&self, delay: Nanos) -> Nanos {
        if self.mutation == Mutation::NoPreemption { delay * 1_000_000 } else { delay }
    }

    pub(crate) fn has(&self, mutation: Mutation) -> bool {
        self.mutation == mutation
    }

    /// Returns whether the twin receives the original's datagrams.
    pub(crate) fn mirrors_to_twin(&self) -> bool {
        self.mutation == Mutation::AcceptsTwin
    }

    /// Returns how many outputs a host executes per input.
    pub(crate) fn output_limit(&self, host: usize) -> usize {
        if self.mutation == Mutation::NeverDrained && host == 0 { 1 } else { usize::MAX }
    }

    /// Decodes a datagram, leniently if the mutation requires it.
    pub(crate) fn decode(&self, tag: u32, bytes: &[u8]) -> Option<Envelope> {
        let strict = decode(bytes, tag).ok();
        if strict.is_some() || self.mutation != Mutation::TrailingBytes {
            return strict;
        }
        let mut shorter = bytes[..bytes.len().checked_sub(1)?].to_vec();
        repair(&mut shorter);
        decode(&shorter, tag).ok()
    }

    /// Records the request IDs and departures needed to forge later messages.
    pub(crate) fn on_send(&mut self, from: usize, to: usize, message: &Message) {
        if self.mutation == Mutation::None {
            return;
        }
        let departure = message.updates().iter().find(|update| update.state == MemberState::Left);
        if let Some(update) = departure.filter(|_| self.mutation == Mutation::Resurrects) {
            self.departures.insert(from, *update);
        }
        let (kind, request_id) = match message {
            Message::PreVote(m) => (RequestKind::PreVote, m.request_id),
            Message::VoteRequest(m) => (RequestKind::Vote, m.request_id),
            Message::Heartbeat(m) => (RequestKind::Heartbeat, m.request_id),
            _ => return,
        };
        self.last_request_ids.insert((from, to, kind), request_id);
    }

    /// Returns the delay after which a duplicate of `message` arrives, if any.
    pub(crate) fn duplicate_delay(&self, message: &Message, lease: Nanos) -> Option<Nanos> {
        match message {
            Message::HeartbeatReply(m)
                if self.mutation == Mutation::LeaseFromArrival && m.verdict == Verdict::Granted =>
            {
                Some(lease / 2 + m.request_id % 8 * lease / 4)
            }
            _ => None,
        }
    }

    /// Returns the datagrams, with their senders, to deliver in place of `envelope`.
    pub(crate) fn intercept(
        &self,
        context: ReceiveContext<'_>,
        from: usize,
        mut envelope: Envelope,
    ) -> Vec<(usize, Envelope)> {
        match self.mutation {
            Mutation::LeaseFromArrival => {
                let request_id = match &mut envelope.message {
                    Message::VoteReply(m) => Some((&mut m.request_id, RequestKind::Vote)),
                    Message::HeartbeatReply(m) => Some((&mut m.request_id, RequestKind::Heartbeat)),
                    _ => None,
                };
                if let Some((request_id, kind)) = request_id
                    && let Some(latest_id) = self.last_request_id(context.host, from, kind)
                {
                    *request_id = latest_id;
                }
                vec![(from, envelope)]
            }
            Mutation::QuorumOfTwo => self.with_forged_copies(context, from, envelope, 1),
            Mutation::ForgedPreVotes if matches!(envelope.message, Message::PreVoteReply(_)) => {
                self.with_forged_copies(context, from, envelope, usize::MAX)
            }
            Mutation::ForgedRelease => {
                let mut delivered = vec![(from, envelope.clone())];
                if let Message::Heartbeat(m) = &envelope.message {
                    let nonce = envelope.boot.nonce;
                    let release = Release { set: m.set, nonce, term: m.term, dead: false };
                    delivered
                        .push((from, Envelope { message: Message::Release(release), ..envelope }));
                }
                delivered
            }
            Mutation::AcceptsTwin => vec![(context.sender_id_owner, envelope)],
            Mutation::Resurrects => {
                let revived = self.departures.values().map(|update| Update {
                    state: MemberState::Alive,
                    incarnation: update.incarnation + 1,
                    ..*update
                });
                if let Message::Ping(ringrift_wire::Ping { updates, .. })
                | Message::Ack(ringrift_wire::Ack { updates, .. }) = &mut envelope.message
                {
                    updates.extend(revived.take(2));
                    updates.truncate(8);
                }
                vec![(from, envelope)]
            }
            Mutation::DropsHeartbeatReplies
                if matches!(envelope.message, Message::HeartbeatReply(_))
                    && context.now / context.lease % 12 >= 10 =>
            {
                Vec::new()
            }
            Mutation::DropsPreVoteReplies
                if matches!(envelope.message, Message::PreVoteReply(_)) =>
            {
                Vec::new()
            }
            Mutation::MuteMember
                if from == 0
                    && matches!(
                        envelope.message,
                        Message::Ping(_)
                            | Message::Ack(_)
                            | Message::PingReq(_)
                            | Message::Nack(_)
                            | Message::RelayedAck(_)
                            | Message::Gossip(_)
                            | Message::Pull(_)
                    ) =>
            {
                Vec::new()
            }
            _ => vec![(from, envelope)],
        }
    }

    /// Applies the mutations that the liveness checks of the locks must catch. Returns `None` to
    /// drop the datagram.
    pub(crate) fn alter_lock_traffic(
        &mut self,
        now: Nanos,
        mut envelope: Envelope,
    ) -> Option<Envelope> {
        let marked = &mut self.marked_requests;
        match (self.mutation, &mut envelope.message) {
            (Mutation::TtlIgnoresDrift, Message::LockRequest(request)) => {
                if let LockOp::Acquire { ttl, .. } | LockOp::Renew { ttl: Some(ttl), .. } =
                    &mut request.op
                    && let Ttl::Auto { grace_ms } = *ttl
                {
                    *ttl = Ttl::Fixed { ms: grace_ms + 13_000 };
                }
            }
            (Mutation::QueuedRequestSentOnce, Message::LockResponse(response))
                if response.result == LockResult::Queued =>
            {
                marked.insert((response.term, response.id), now);
            }
            (Mutation::QueuedRequestSentOnce, Message::LockRequest(request))
                if marked.contains_key(&(request.term, request.id)) =>
            {
                return None;
            }
            (Mutation::YieldsToAnyWaiter, Message::LockRequest(request))
                if matches!(request.op, LockOp::Renew { yields: true, .. }) =>
            {
                marked.insert((request.term, request.id), now);
            }
            (Mutation::YieldsToAnyWaiter, Message::LockResponse(response)) => {
                if let LockResult::Granted { yields, .. } = &mut response.result {
                    *yields |= marked.contains_key(&(response.term, response.id));
                }
            }
            (Mutation::FixedReadyTimeout, Message::TransferRequest(request)) => {
                marked.entry((request.term, request.request_id)).or_insert(now);
            }
            (Mutation::FixedReadyTimeout, Message::TransferReply(reply))
                if marked
                    .get(&(reply.term, reply.request_id))
                    .is_some_and(|at| now - at > 450 * MS) =>
            {
                return None;
            }
            (
                Mutation::HidesFailedTableWrites,
                Message::TableSync(
                    TableSync::Status(status) | TableSync::StatusWithAge { status, .. },
                ),
            ) => {
                status.durable = status.position.version;
            }
            (
                Mutation::OverstatesPromiseAge,
                Message::TableSync(TableSync::StatusWithAge { promise_age_ms, .. }),
            ) => {
                *promise_age_ms += 1_000;
            }
            _ => {}
        }
        Some(envelope)
    }

    fn last_request_id(&self, host: usize, peer: usize, kind: RequestKind) -> Option<u64> {
        self.last_request_ids.get(&(host, peer, kind)).copied()
    }

    /// Returns a reply followed by up to `max_copies` copies forged in other voters' names.
    fn with_forged_copies(
        &self,
        context: ReceiveContext<'_>,
        from: usize,
        envelope: Envelope,
        max_copies: usize,
    ) -> Vec<(usize, Envelope)> {
        let mut delivered = vec![(from, envelope.clone())];
        let others = context.voters.iter().filter(|(id, _)| *id != context.host && *id != from);
        for &(other, boot) in others.take(max_copies) {
            let mut forged = Envelope { boot, ..envelope.clone() };
            let request_id = match &mut forged.message {
                Message::PreVoteReply(m)
                    if matches!(m.result, PreVoteResult::WouldGrant { .. }) =>
                {
                    Some((&mut m.request_id, RequestKind::PreVote))
                }
                Message::VoteReply(m) if m.verdict == Verdict::Granted => {
                    m.store = initial_store_id(other);
                    Some((&mut m.request_id, RequestKind::Vote))
                }
                Message::HeartbeatReply(m) if m.verdict == Verdict::Granted => {
                    m.store = initial_store_id(other);
                    Some((&mut m.request_id, RequestKind::Heartbeat))
                }
                _ => None,
            };
            if let Some((request_id, kind)) = request_id
                && let Some(latest_id) = self.last_request_id(context.host, other, kind)
            {
                *request_id = latest_id;
                delivered.push((other, forged));
            }
        }
        delivered
    }
}
