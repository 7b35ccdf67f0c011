//! State shared by all membership components: the time, the parameters, the local node and the
//! member table.
//!
//! [`Membership`](super::Membership) owns the context and passes it to each component, so
//! components store only their own state.

use core::net::SocketAddr;
use core::time::Duration;
use ringrift_wire::{MemberState, NodeId, Update};
use std::collections::BTreeSet;

use super::local_health::LocalHealth;
use super::table::{Table, member_hash};
use super::{LocalNode, Member, Params};
use crate::rng::Rng;
use crate::tailscale::SharedLan;
use crate::time::Instant;

/// State shared by all membership components.
#[derive(Clone, Debug)]
pub(crate) struct Context {
    /// The time of the input being handled.
    pub(super) now: Instant,
    pub(super) params: Params,
    pub(crate) me: LocalNode,
    pub(crate) shared_lan: SharedLan,
    /// Whether this node has left the cluster. If so, it ignores all further inputs.
    pub(super) has_left: bool,
    pub(super) table: Table,
    /// The members that an operator has removed, and that the cluster need not find again.
    pub(crate) removed: BTreeSet<NodeId>,
    pub(crate) health: LocalHealth,
    /// A single generator for all components, so that one seed reproduces a whole run.
    pub(super) rng: Rng,
}

impl Context {
    pub(super) fn since(&self, then: Instant) -> Duration {
        self.now.since(then)
    }

    /// Returns the configured probe interval (SWIM's protocol period).
    pub(super) const fn interval(&self) -> Duration {
        self.params.probe_interval
    }

    /// Returns the probe interval scaled by local health.
    pub(super) fn stretched_interval(&self) -> Duration {
        self.interval() * self.health.factor()
    }

    /// Returns how long to wait for an ack from `member`. Unless it is configured, the timeout
    /// follows the round-trip time, clamped to between 1/20 and 1/2 of the interval. It is then
    /// scaled by local health.
    pub(super) fn ack_timeout(&self, member: &Member) -> Duration {
        let interval = self.interval();
        let timeout = self.params.probe_timeout.unwrap_or_else(|| {
            let measured = member.probes.timeout().unwrap_or(interval / 4);
            measured.clamp(interval / 20, interval / 2)
        });
        timeout * self.health.factor()
    }

    /// Returns whether this node advertises a Tailscale address.
    pub(super) fn is_on_tailnet(&self) -> bool {
        self.shared_lan.is_tailscale(self.me.address.ip())
    }

    /// Returns whether the table can hold another member.
    pub(super) fn has_capacity(&self) -> bool {
        self.table.len() < self.params.max_members
    }

    /// Returns the address in use for `member`.
    pub(super) fn address_of(&self, member: NodeId) -> Option<SocketAddr> {
        self.table.get(member)?.address()
    }

    /// Returns a digest of this node's view. Nodes have equal digests if they consider the same
    /// members reachable, with the same boot sequences and incarnations.
    pub(super) fn digest(&self) -> u32 {
        self.table.digest(member_hash(self.me.id, self.me.boot.sequence, self.me.incarnation))
    }

    /// Returns the update that describes this node.
    pub(super) const fn own_update(&self) -> Update {
        let LocalNode { id: member, boot, address, incarnation, .. } = self.me;
        let state = if self.has_left { MemberState::Left } else { MemberState::Alive };
        Update { member, address, sequence: boot.sequence, incarnation, state }
    }

    /// Returns the update that describes a member or this node, or `None` if its state is unknown.
    pub(super) fn update_of(&self, id: NodeId) -> Option<Update> {
        if id == self.me.id { Some(self.own_update()) } else { self.table.get(id)?.update() }
    }
}
