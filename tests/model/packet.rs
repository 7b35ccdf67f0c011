//! A compact form of the election messages.
//!
//! Terms, request IDs and nonces are small in the model, so each fits in a byte. A packet is
//! expanded to a real message on delivery.

use core::time::Duration;
use ringrift_wire::{
    Eligibility, Heartbeat, HeartbeatReply, Message, Priority, Release, Verdict, VoteReply,
    VoteRequest, VoterSet, VoterSetId,
};
use std::sync::Arc;

use crate::setup::TICK;

/// The priority of every voter. The safety core ignores it.
pub const PRIORITY: Priority = Priority {
    eligibility: Eligibility::Eligible,
    ranks_last: false,
    instability: 0,
    centrality: 0,
    lacks_gpu: 0,
    order: 1,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Packet {
    /// Index of the sending process.
    pub from: u8,
    /// Index of the receiving process.
    pub to: u8,
    /// Nonce of the sending process.
    pub nonce: u8,
    pub body: Body,
}

/// The contents of a packet. Leases are in ticks, and request ID 0 marks a request whose
/// replies no longer count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Body {
    VoteRequest {
        term: u8,
        request_id: u8,
        lease: u8,
    },
    /// A granted vote.
    Vote {
        term: u8,
        request_id: u8,
    },
    Heartbeat {
        term: u8,
        request_id: u8,
        lease: u8,
    },
    /// A granted heartbeat.
    Ack {
        term: u8,
        request_id: u8,
    },
    Release {
        nonce: u8,
        term: u8,
        dead: bool,
    },
}

impl Packet {
    pub const fn with_request_id(self, request_id: u8) -> Self {
        Self { body: self.body.with_request_id(request_id), ..self }
    }
}

fn small(value: u64) -> u8 {
    u8::try_from(value).expect("the model's numbers are small")
}

fn ticks(millis: u32) -> u8 {
    small(u64::from(millis) / TICK.as_secs() / 1_000)
}

fn millis(ticks: u8) -> u32 {
    u32::try_from((TICK * u32::from(ticks)).as_millis()).expect("too many ticks for the model")
}

/// Converts ticks to a duration.
pub fn duration(ticks: u8) -> Duration {
    TICK * u32::from(ticks)
}

impl Body {
    /// Compacts a message. Returns `None` for refusals, which have no effect on safety.
    pub fn of(message: &Message) -> Option<Self> {
        Some(match message {
            Message::VoteRequest(body) => Self::VoteRequest {
                term: small(body.term),
                request_id: small(body.request_id),
                lease: ticks(body.lease_ms),
            },
            Message::VoteReply(VoteReply {
                verdict: Verdict::Granted, term, request_id, ..
            }) => Self::Vote { term: small(*term), request_id: small(*request_id) },
            Message::Heartbeat(body) => Self::Heartbeat {
                term: small(body.term),
                request_id: small(body.request_id),
                lease: ticks(body.lease_ms),
            },
            Message::HeartbeatReply(HeartbeatReply {
                verdict: Verdict::Granted,
                term,
                request_id,
                ..
            }) => Self::Ack { term: small(*term), request_id: small(*request_id) },
            Message::Release(body) => {
                Self::Release { nonce: small(body.nonce), term: small(body.term), dead: body.dead }
            }
            _ => return None,
        })
    }

    /// Expands the packet to a message from a sender with this voter set and store ID.
    pub fn message(self, set: VoterSetId, store: u64, voters: Option<Arc<VoterSet>>) -> Message {
        match self {
            Self::VoteRequest { term, request_id, lease } => Message::VoteRequest(VoteRequest {
                set,
                term: term.into(),
                request_id: request_id.into(),
                lease_ms: millis(lease),
                priority: PRIORITY,
            }),
            Self::Vote { term, request_id } => Message::VoteReply(VoteReply {
                set,
                term: term.into(),
                request_id: request_id.into(),
                store,
                verdict: Verdict::Granted,
            }),
            Self::Heartbeat { term, request_id, lease } => Message::Heartbeat(Heartbeat {
                set,
                term: term.into(),
                request_id: request_id.into(),
                lease_ms: millis(lease),
                voters,
            }),
            Self::Ack { term, request_id } => Message::HeartbeatReply(HeartbeatReply {
                set,
                term: term.into(),
                request_id: request_id.into(),
                store,
                priority: PRIORITY,
                verdict: Verdict::Granted,
            }),
            Self::Release { nonce, term, dead } => {
                Message::Release(Release { set, nonce: nonce.into(), term: term.into(), dead })
            }
        }
    }

    /// Returns whether this is a reply. Delivering a reply again has no further effect.
    pub const fn is_reply(self) -> bool {
        matches!(self, Self::Vote { .. } | Self::Ack { .. })
    }

    /// Replaces the request ID, if the packet has one.
    pub const fn with_request_id(self, request_id: u8) -> Self {
        match self {
            Self::VoteRequest { term, lease, .. } => Self::VoteRequest { term, request_id, lease },
            Self::Heartbeat { term, lease, .. } => Self::Heartbeat { term, request_id, lease },
            Self::Vote { term, .. } => Self::Vote { term, request_id },
            Self::Ack { term, .. } => Self::Ack { term, request_id },
            other => other,
        }
    }

    /// Replaces the requested promise duration, if the packet has one.
    pub const fn with_lease(self, lease: u8) -> Self {
        match self {
            Self::VoteRequest { term, request_id, .. } => {
                Self::VoteRequest { term, request_id, lease }
            }
            Self::Heartbeat { term, request_id, .. } => Self::Heartbeat { term, request_id, lease },
            other => other,
        }
    }

    /// Returns the request ID from which a lease may be measured.
    pub const fn request_id(self) -> Option<u8> {
        match self {
            Self::VoteRequest { request_id, .. }
            | Self::Heartbeat { request_id, .. }
            | Self::Vote { request_id, .. }
            | Self::Ack { request_id, .. } => Some(request_id),
            Self::Release { .. } => None,
        }
    }
}
