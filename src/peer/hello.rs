//! The JSON payloads that the two ends of a connection exchange during the handshake.
//!
//! Unknown fields are ignored, so a later release may add some. A new [`Purpose`] is refused as
//! unsupported.

use core::net::SocketAddr;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// The initiator's payload.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Hello {
    /// The initiator's name.
    pub(super) from: String,
    /// The initiator's boot nonce, which selects the replay window.
    pub(super) process: u64,
    /// A number that the initiator never reuses, for replay protection.
    pub(super) counter: u64,
    /// The cluster name, which separates clusters that share a key. `None` from a joining node,
    /// which does not know it yet.
    pub(super) cluster: Option<String>,
    /// The responder's name. Gossip streams are dialled by address and have none.
    pub(super) to: Option<String>,
    /// The responder's boot nonce, if known. It keeps a recorded handshake from being accepted
    /// after the responder restarts.
    pub(super) to_process: Option<u64>,
    pub(super) purpose: Purpose,
}

/// The responder's payload.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Reply {
    pub(super) refusal: Option<Refusal>,
}

/// The purpose of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    /// An HTTP request that reads locks, jobs or the status.
    Read,
    /// An HTTP request with an admin command.
    Command,
    /// The traffic of a `forward` client. The service is written as in the configuration: `PORT` or
    /// `LOCK:PORT`.
    Forward { service: String },
    /// Gossip datagrams between nodes that cannot reach each other over UDP.
    Gossip { origin: Option<StreamOrigin> },
    /// Asks whether the responder opened the gossip stream with this nonce to the address `to`. No
    /// data follows.
    ConfirmStream {
        #[serde(rename = "number")]
        nonce: u64,
        to: SocketAddr,
    },
}

/// The claimed origin of a gossip stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamOrigin {
    /// The initiator's gossip address.
    pub address: SocketAddr,
    /// A random value with which the node at that address can confirm the stream.
    #[serde(rename = "number")]
    pub nonce: u64,
}

/// The reason why a node refuses a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{reason}")]
pub struct Refusal {
    /// An HTTP status code.
    pub status: u16,
    pub reason: Cow<'static, str>,
}

impl Refusal {
    pub(super) const UNAUTHORIZED: Self =
        Self::new(401, "the nodes do not have the same gossip key and admin token");

    pub(super) const UPGRADE_REQUIRED: Self = Self::new(426, "Upgrade Required");

    /// The reply to a keyless gossip stream from a public address that the node was not told about.
    pub const STRANGER: Self =
        Self::new(403, "it has no gossip key, and does not list this address");

    /// The reply to a request for a port that is not configured.
    pub const NOT_FORWARDED: Self = Self::new(404, "that port is not configured in its `forward`");

    #[must_use]
    pub const fn new(status: u16, reason: &'static str) -> Self {
        Self { status, reason: Cow::Borrowed(reason) }
    }
}
