//! The hosts whose gossip this node rejects.

use core::net::IpAddr;
use core::time::Duration;
use ringrift_proto::time::Instant;
use ringrift_wire::{DecodeError, NodeId};
use std::collections::BTreeMap;

/// The silence that ends a series.
const SERIES_TTL: Duration = Duration::from_secs(30);

/// The hosts whose gossip cannot be decoded, for example because of a different key.
pub type UnreadablePeers = BTreeMap<IpAddr, Series<DecodeError>>;

/// The public senders that a node without a key ignores, each with the name that it claims.
pub type Strangers = BTreeMap<IpAddr, Series<Option<NodeId>>>;

/// A series of rejected datagrams from one host.
#[derive(Clone, Copy, Debug)]
pub struct Series<T> {
    /// What is known about the latest datagram.
    pub latest: T,
    pub first_at: Instant,
    pub last_at: Instant,
}

impl<T> Series<T> {
    #[must_use]
    pub fn is_recent(&self, now: Instant) -> bool {
        now.since(self.last_at) < SERIES_TTL
    }

    /// Returns whether the series is still going on, and has lasted for at least `duration`.
    #[must_use]
    pub fn has_lasted(&self, duration: Duration, now: Instant) -> bool {
        self.is_recent(now) && self.last_at.since(self.first_at) >= duration
    }
}
