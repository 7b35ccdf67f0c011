//! Snapshots of member state for status reporting.

use core::net::SocketAddr;
use core::time::Duration;
use ringrift_wire::NodeId;

use super::{Health, LastRefutation, Unroutable};
use crate::time::Instant;

/// The current and past accusations against one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccusationStats {
    /// The current accusers and when each accused the member, oldest first.
    pub accusers: Vec<(NodeId, Instant)>,
    /// The node that declared the member dead, if it is dead.
    pub declared_dead_by: Option<NodeId>,
    /// The member's most recent refutation of an accusation.
    pub refuted: Option<LastRefutation>,
    /// Until when flap damping suppresses the member, provided that it keeps responding. A
    /// suppressed member counts as dead.
    pub suppressed_until: Option<Instant>,
    /// Whether the member is suppressed and currently responds.
    pub responds_while_suppressed: bool,
    /// Acks that arrived after their probe round had ended.
    pub late_acks: u64,
}

/// A snapshot of one entry of the member table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    pub id: NodeId,
    /// The address in use; `None` until the host name is resolved.
    pub address: Option<SocketAddr>,
    /// The last address that was rejected as unroutable, and why.
    pub unroutable_address: Option<(SocketAddr, Unroutable)>,
    /// The address of a second live process with the same name.
    pub duplicate: Option<SocketAddr>,
    pub health: Health,
    /// When the member entered its current state.
    pub since: Instant,
    /// See [`Member::lost_since`](super::Member::lost_since).
    pub lost_since: Option<Instant>,
    /// Whether the member has been silent long enough to be reported as missing, although it may
    /// not have been declared dead yet.
    pub is_unresponsive: bool,
    /// The boot sequence of the member's process, once known.
    pub sequence: Option<u64>,
    /// The boot nonce of the member's process, once a datagram has arrived directly from it.
    pub nonce: Option<u64>,
    pub incarnation: u32,
    /// When the member's last datagram arrived.
    pub last_heard: Option<Instant>,
    /// The smoothed round-trip time from this node.
    pub round_trip: Option<Duration>,
    /// Fraction of this node's recent probes without a direct ack, from 0 to 1,000.
    pub loss_permille: u16,
    pub accusations: AccusationStats,
    pub probes_answered: u64,
    pub probes_failed: u64,
}

impl MemberStatus {
    /// Returns whether the member should be reported to operators as reachable.
    #[must_use]
    pub const fn is_reachable(&self) -> bool {
        self.health.is_reachable() && !self.is_unresponsive
    }
}
