//! The messages that nodes exchange.
//!
//! Fields are declared in wire order, except that the piggybacked data of [`Ping`], [`Ack`],
//! [`PingReq`] and [`Gossip`] is encoded last (see `piggyback`). New kinds are appended, and a new
//! field requires a new [`VERSION`](crate::VERSION).
//!
//! Every election message carries the ID of its sender's voter set, so that a node with an older
//! set notices and requests the newer one.

use bincode::{Decode, Encode};
use core::net::SocketAddr;
use std::sync::Arc;

use crate::{
    Boot, Bulletin, JobRequest, LockProbe, LockRequest, LockResponse, MemberLabels, NodeId,
    Priority, ServiceRequest, TableSync, Updates, VoterNotice, VoterSet, VoterSetId,
};

/// A message from one node to another.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// Probes a member, which replies with an [`Ack`].
    Ping(Ping),
    /// The reply to a [`Ping`].
    Ack(Ack),
    /// Asks the receiver to probe another member on the sender's behalf.
    PingReq(PingReq),
    /// Reports that the target of a [`PingReq`] has not responded yet.
    Nack(Nack),
    /// Reports that the target of a [`PingReq`] has responded.
    RelayedAck(RelayedAck),
    /// Carries updates without a probe: a leave announcement, a suspicion sent to the suspect, or a
    /// chunk of the member table.
    Gossip(Gossip),
    /// Requests a chunk of the member table, for anti-entropy.
    Pull(Pull),
    /// Asks whether the receiver would vote for the sender. The reply is not binding.
    PreVote(PreVote),
    /// The reply to a [`PreVote`].
    PreVoteReply(PreVoteReply),
    /// Requests a vote for the sender.
    VoteRequest(VoteRequest),
    /// The reply to a [`VoteRequest`].
    VoteReply(VoteReply),
    /// Asserts leadership and renews the lease.
    Heartbeat(Heartbeat),
    /// The reply to a [`Heartbeat`].
    HeartbeatReply(HeartbeatReply),
    /// Gives up a term permanently, which frees the promises made for it.
    Release(Release),
    /// Requests the receiver's voter set.
    VoterSetRequest(VoterSetRequest),
    /// The reply to a [`VoterSetRequest`].
    VoterSetReply(VoterSetReply),
    /// Forwards an operator's `trigger` to the leader. Its name in logs and metrics is `step_down`,
    /// although the `step-down` command never sends it.
    ForwardedTrigger(ForwardedTrigger),
    /// Tells the receiver to exit, because another live process has its name.
    Conflict(Conflict),
    /// Reports the quality of the sender's link to each other voter.
    Reachability(Reachability),
    /// Asks whether the receiver could take over leadership.
    TransferRequest(TransferRequest),
    /// The reply to a [`TransferRequest`].
    TransferReply(TransferReply),
    /// Completes a leadership transfer by telling the successor to campaign immediately.
    TimeoutNow(TimeoutNow),
    /// Asks a node's lock service for a sign of life.
    LockProbe(LockProbe),
    /// Acquires, renews or releases a lock.
    LockRequest(Box<LockRequest>),
    /// The response to a [`LockRequest`].
    LockResponse(LockResponse),
    /// Replicates the lock table.
    TableSync(TableSync),
    /// The sender's settings, and the nodes that operators have removed.
    Bulletin(Box<Bulletin>),
    /// A [`LockRequest`] for a job, with the user who sent it.
    JobRequest(Box<JobRequest>),
    /// A [`LockRequest`] for a service, with the health of its sender.
    ServiceRequest(Box<ServiceRequest>),
    /// The response to a [`Message::label_request`].
    MemberLabels(MemberLabels),
}

/// SWIM's ping [SWIM §3.1].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Ping {
    /// Echoed by the ack.
    pub request_id: u32,
    /// The digest of the sender's member table, for anti-entropy, or 0 if there is nothing to
    /// compare.
    pub digest: u32,
    /// Requests a beacon in the ack, because the sender has none that is newer than one heartbeat
    /// interval.
    pub wants_beacon: bool,
    /// The sender's view of the leader, if it is new.
    pub beacon: Option<Beacon>,
    pub updates: Updates,
}

/// The reply to a [`Ping`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Ack {
    /// The ID of the ping.
    pub request_id: u32,
    /// The digest of the sender's member table, as in [`Ping`].
    pub digest: u32,
    /// The sender's view of the leader, if it is new or was requested.
    pub beacon: Option<Beacon>,
    pub updates: Updates,
    /// The sender's priority and leadership status, if it is a voter.
    pub notice: Option<Box<VoterNotice>>,
}

/// SWIM's ping-req: asks a relay to ping another member [SWIM §3.1].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PingReq {
    /// Echoed by the relayed ack or the nack.
    pub request_id: u32,
    /// The member to ping.
    pub target: NodeId,
    /// The target's address according to the requester.
    pub address: SocketAddr,
    /// How long to wait for the target before sending a nack, in milliseconds.
    pub nack_after_ms: u32,
    pub updates: Updates,
}

/// Lifeguard's nack: the relay is alive, but the target has not responded yet [Lifeguard §IV-A].
///
/// A nack whose target is its own sender instead announces the digest of that node's [`Bulletin`],
/// in place of the request ID.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Nack {
    /// The ID of the ping-req.
    pub request_id: u32,
    /// The target of the ping-req.
    pub target: NodeId,
}

/// Reports that the target of a ping-req has responded to the relay.
///
/// A [`Message::label_request`] has the same encoding.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct RelayedAck {
    /// The ID of the ping-req.
    pub request_id: u32,
    pub target: NodeId,
    /// The process that responded.
    pub boot: Boot,
}

/// Updates that are sent without a ping.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Gossip {
    /// The sender's view of the leader, if it is new.
    pub beacon: Option<Beacon>,
    pub updates: Updates,
}

/// Requests the members that follow `after` in the receiver's table, sorted by name.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Pull {
    /// The last name received so far, or `None` to start from the beginning.
    pub after: Option<NodeId>,
}

/// A node's view of the leader, obtained directly or through gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Beacon {
    pub leader: NodeId,
    /// The boot nonce of the leader's process.
    pub nonce: u64,
    pub term: u64,
    /// The ID of the heartbeat that this beacon is based on.
    pub heartbeat_id: u64,
    /// How long ago that heartbeat was received, in milliseconds, summed over the hops.
    pub age_ms: u32,
    /// The length of the leader's lease, in milliseconds. An older beacon has expired.
    pub lease_ms: u32,
    /// The sender's voter set.
    pub set: VoterSetId,
}

/// The reason why a voter refuses a vote, a pre-vote or a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Refusal {
    /// The voter has a newer voter set.
    VoterSet,
    /// The voter has a higher term, which the reply carries.
    Term,
    /// The voter has voted for another candidate in this term.
    Voted,
    /// The voter is bound by a promise to another node. A promise is the voter's side of a lease:
    /// it votes for no other node until the promise expires.
    Promised {
        /// Microseconds until the promise expires.
        remaining_micros: u64,
    },
    /// The voter has restarted and does not know which promises it made.
    Abstaining {
        /// Microseconds until any promise that it may have made has expired.
        remaining_micros: u64,
    },
    /// The voter's vote store has failed.
    Store,
    /// The voter follows a live leader.
    LeaderAlive {
        /// Microseconds until it stops following that leader, unless another heartbeat arrives.
        remaining_micros: u64,
    },
    /// The requested lease is longer than the voter allows.
    Lease,
}

/// A voter's response to a [`PreVote`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum PreVoteResult {
    /// The voter would vote for the sender.
    WouldGrant {
        /// Microseconds until its promise to another node expires, or 0 if it can vote now.
        remaining_micros: u64,
    },
    /// The voter would not vote for the sender.
    Rejected(Refusal),
    /// The voter is eligible itself and has a higher priority.
    Outranked(Priority),
}

/// Asks whether the receiver would vote for the sender. The reply is not binding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct PreVote {
    /// The sender's voter set.
    pub set: VoterSetId,
    /// Echoed by the reply.
    pub request_id: u64,
    /// The sender's term.
    pub term: u64,
    /// The sender's priority.
    pub priority: Priority,
}

/// The reply to a [`PreVote`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct PreVoteReply {
    /// The sender's voter set.
    pub set: VoterSetId,
    /// The ID of the pre-vote.
    pub request_id: u64,
    /// The ID of the sender's vote store.
    pub store: u64,
    /// The highest term in which the sender would refuse the requester: its own term, or one that
    /// was released in the requester's name.
    pub term: u64,
    pub result: PreVoteResult,
}

/// Requests a vote for the sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct VoteRequest {
    /// The sender's voter set.
    pub set: VoterSetId,
    /// The term of the campaign.
    pub term: u64,
    /// Echoed by the reply. The lease is counted from when this request was sent.
    pub request_id: u64,
    /// The duration of the requested promise, in milliseconds.
    pub lease_ms: u32,
    /// The sender's priority.
    pub priority: Priority,
}

/// A voter's decision on a vote request or a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Verdict {
    Granted,
    Refused(Refusal),
}

/// The reply to a [`VoteRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct VoteReply {
    pub set: VoterSetId,
    /// The requested term if granted; as in [`PreVoteReply`] if refused.
    pub term: u64,
    /// The ID of the vote request.
    pub request_id: u64,
    /// The ID of the vote store in which the vote is recorded.
    pub store: u64,
    pub verdict: Verdict,
}

/// Asserts the sender's leadership and renews its lease.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Heartbeat {
    /// The leader's voter set.
    pub set: VoterSetId,
    /// The leader's term.
    pub term: u64,
    /// As in [`VoteRequest`].
    pub request_id: u64,
    /// The duration of the requested promise, in milliseconds.
    pub lease_ms: u32,
    /// The whole voter set, for a receiver that is not known to have stored it.
    pub voters: Option<Arc<VoterSet>>,
}

/// The reply to a [`Heartbeat`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct HeartbeatReply {
    /// The voter set that the voter has stored.
    pub set: VoterSetId,
    /// The leader's term if granted; as in [`PreVoteReply`] if refused.
    pub term: u64,
    /// The ID of the heartbeat.
    pub request_id: u64,
    /// As in [`VoteReply`].
    pub store: u64,
    /// The voter's current priority.
    pub priority: Priority,
    /// `Granted` renews the promise.
    pub verdict: Verdict,
}

/// Announces that the sender will never again lead in `term`, which frees the promises made to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Release {
    /// The sender's voter set.
    pub set: VoterSetId,
    /// The process that the promises were made to: the sender, or a dead predecessor that used the
    /// same vote store.
    pub nonce: u64,
    pub term: u64,
    /// Whether that process is dead, which frees every promise made to it in `term` or earlier.
    pub dead: bool,
}

/// Requests the receiver's voter set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct VoterSetRequest {
    /// The sender's voter set. If it is newer, the receiver requests it in turn.
    pub set: VoterSetId,
    /// Echoed by the reply.
    pub request_id: u64,
}

/// The reply to a [`VoterSetRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct VoterSetReply {
    /// The ID of the request.
    pub request_id: u64,
    /// The ID of the sender's vote store.
    pub store: u64,
    /// A hash of the voter names in the sender's configuration, from which a new cluster is
    /// bootstrapped.
    pub configured_voters_hash: u64,
    /// The voter set, or `None` if the sender does not have one yet.
    pub voters: Option<Arc<VoterSet>>,
}

/// Asks the leader of `term` to transfer leadership to a voter that is ready, because an operator
/// requested an election.
///
/// A leader that has just failed to find a successor responds with a [`TransferReply`] that gives
/// the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct ForwardedTrigger {
    /// The sender's voter set.
    pub set: VoterSetId,
    /// The term to end. A leader of any other term ignores the request.
    pub term: u64,
}

/// Asks whether the receiver could take over from the leader of `term`. The reply is not binding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct TransferRequest {
    /// The leader's voter set.
    pub set: VoterSetId,
    /// Echoed by the reply. Retransmissions use the same ID.
    pub request_id: u64,
    /// The term that would end.
    pub term: u64,
}

/// The reason why a voter cannot take over leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum TransferRejection {
    /// The voter is drained, or is configured never to lead.
    Drained,
    /// The voter's vote store is empty or has failed.
    Store,
    /// The voter has restarted and is abstaining.
    Abstaining,
    /// Too few voters are reachable from it or would vote for it.
    NoQuorum,
    /// The voter has a different voter set.
    VoterSet,
    /// The voter is shutting down.
    Stopping,
    /// The voter does not follow the requester in that term.
    NotFollowing,
}

impl TransferRejection {
    /// Returns the name used in logs and JSON.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Drained => "drained",
            Self::Store => "store",
            Self::Abstaining => "abstaining",
            Self::NoQuorum => "no_quorum",
            Self::VoterSet => "voter_set",
            Self::Stopping => "stopping",
            Self::NotFollowing => "not_following",
        }
    }
}

/// The reply to a [`TransferRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct TransferReply {
    pub set: VoterSetId,
    /// The ID of the request.
    pub request_id: u64,
    /// The term of the request.
    pub term: u64,
    /// `None` if the sender is ready, which means that a quorum would vote for it.
    pub rejection: Option<TransferRejection>,
}

/// Announces that the sender has released `term`. `successor` campaigns immediately, and the other
/// voters wait for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct TimeoutNow {
    /// The sender's voter set.
    pub set: VoterSetId,
    /// The term that has ended. For the receiver this message is also a [`Release`] of it.
    pub term: u64,
    /// The voter that should campaign.
    pub successor: NodeId,
    /// Whether a higher-priority voter is taking over, which counts towards the preemption rate
    /// limit.
    pub preemption: bool,
}

/// Tells the receiver that another live process has its name, and has just responded to the sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Conflict {
    /// The nonce of the duplicate process. Any other process ignores the message.
    pub duplicate_nonce: u64,
    /// The process that keeps the name.
    pub holder: Boot,
    /// The address from which that process responded.
    pub address: SocketAddr,
}

/// The maximum number of voters in one [`Reachability`].
pub const MAX_ROW: usize = 64;

/// Reports the quality of the sender's link to each voter. There is no reply.
///
/// The row is encoded as a one-byte length, at most [`MAX_ROW`], followed by its bytes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Reachability {
    /// The version of the sender's voter set.
    pub version: u32,
    /// One byte per voter, sorted by name. 255 means unreachable. Otherwise the low five bits `n`
    /// mean a round-trip time below 16 ms × 2^`n`, and the high bits are a packet loss class.
    pub row: Vec<u8>,
}
