//! An entry of the member table.
//!
//! It holds the state that several components need. Each component keeps the rest of its per-member
//! state itself.

use core::net::SocketAddr;
use ringrift_wire::{Boot, MemberState, NodeId, Update};

use super::addresses::Addresses;
use super::precedence::Claim;
use super::probe_stats::ProbeStats;
use super::{Sender, Trust};
use crate::tailscale::SharedLan;
use crate::time::Instant;

/// A member's state as this node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case", const_into_str)]
pub enum Health {
    /// Configured, but not seen since this process started.
    Unknown,
    Alive,
    /// Accused, but still counted as reachable.
    Suspect,
    Dead,
    /// Left the cluster gracefully.
    Left,
}

impl Health {
    /// Returns whether the member is alive or suspect.
    #[must_use]
    pub const fn is_reachable(self) -> bool {
        matches!(self, Self::Alive | Self::Suspect)
    }
}

/// Another node, as recorded in the table.
#[derive(Clone, Debug)]
pub struct Member {
    pub id: NodeId,
    /// Whether the member is a voter.
    pub voter: bool,
    pub health: Health,
    /// When the member entered its current state.
    pub since: Instant,
    /// The boot sequence of the member's process, once known.
    pub sequence: Option<u64>,
    /// The boot nonce of the member's process, once a datagram has arrived directly from it.
    pub nonce: Option<u64>,
    pub incarnation: u32,
    /// When the member's last datagram arrived.
    pub last_heard: Option<Instant>,
    pub probes: ProbeStats,
    /// Since when nothing should wait for the member: it has died or left, or it would have been
    /// declared dead if it were not reached over Tailscale.
    pub lost_since: Option<Instant>,
    /// The last process whose supervisor has reported a crash.
    pub(super) crashed: Option<Boot>,
    /// The first accuser of a suspect, or the node that declared a dead member dead.
    pub(super) by: Option<NodeId>,
    pub(super) addrs: Addresses,
    /// When the current boot sequence was first seen.
    pub(super) sequence_since: Instant,
    /// When this node last tried to reconnect to the member.
    pub(super) last_attempt: Option<Instant>,
    /// The highest boot sequence of a process that is known to have been replaced.
    pub(super) superseded: Option<u64>,
}

impl Member {
    pub(super) fn new(id: NodeId, addrs: Addresses, now: Instant) -> Self {
        Self {
            id,
            voter: false,
            health: Health::Unknown,
            since: now,
            sequence: None,
            nonce: None,
            incarnation: 0,
            last_heard: None,
            probes: ProbeStats::default(),
            lost_since: None,
            crashed: None,
            by: None,
            addrs,
            sequence_since: now,
            last_attempt: None,
            superseded: None,
        }
    }

    /// Returns the address in use, or `None` until the host name is resolved.
    #[must_use]
    pub const fn address(&self) -> Option<SocketAddr> {
        self.addrs.in_use()
    }

    /// Returns the Tailscale address at which the member has answered, if another one is in use.
    pub(crate) fn tailnet_address(&self) -> Option<SocketAddr> {
        self.addrs.listed_tailnet()
    }

    /// Returns whether a silence of several seconds may be routine for this member.
    pub(super) fn may_be_changing_path(&self, lan: &SharedLan) -> bool {
        let has_crashed = self.crashed.is_some_and(|boot| self.is_boot(boot));
        !has_crashed && self.address().is_some_and(|address| lan.is_tailscale(address.ip()))
    }

    /// Returns the node that declared the member dead, if it is dead.
    #[must_use]
    pub fn declared_dead_by(&self) -> Option<NodeId> {
        self.by.filter(|_| self.health == Health::Dead)
    }

    /// Returns whether the configuration, the voter set or an operator lists the member.
    #[must_use]
    pub const fn is_configured(&self) -> bool {
        self.addrs.is_configured()
    }

    /// Returns whether the member has left but is configured, and so is expected to return.
    #[must_use]
    pub const fn is_away(&self) -> bool {
        self.addrs.is_configured() && matches!(self.health, Health::Left)
    }

    /// Returns this node's view of the member, or `None` if its state is unknown.
    pub(super) fn claim(&self) -> Option<Claim> {
        let state = match self.health {
            Health::Unknown => return None,
            Health::Alive => MemberState::Alive,
            Health::Suspect => MemberState::Suspect { by: self.by? },
            Health::Dead => MemberState::Dead { by: self.by? },
            Health::Left => MemberState::Left,
        };
        Some(Claim { sequence: self.sequence?, incarnation: self.incarnation, state })
    }

    /// Returns this node's view as an update, or `None` if the state or the address is unknown.
    pub(super) fn update(&self) -> Option<Update> {
        let Claim { sequence, incarnation, state } = self.claim()?;
        let address = self.tailnet_address().or(self.address())?;
        Some(Update { member: self.id, address, sequence, incarnation, state })
    }

    /// Returns whether the member is reachable, but at an address from which its votes do not
    /// count.
    #[must_use]
    pub fn has_moved(&self) -> bool {
        let counts_in_elections = |addr| self.addrs.counts_in_elections(addr);
        self.health.is_reachable() && !self.address().is_none_or(counts_in_elections)
    }

    /// Returns the addresses that the configuration, the voter set or an operator gives.
    pub(crate) fn declared_addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.addrs.declared_addrs()
    }

    /// Returns whether the address in use is a declared one.
    pub(crate) fn is_at_declared_address(&self) -> bool {
        self.address().is_some_and(|address| self.addrs.is_declared_addr(address))
    }

    /// Returns whether other nodes can learn the member's address from the configuration or the
    /// voter set.
    #[must_use]
    pub fn is_address_published(&self) -> bool {
        self.addrs.is_published()
    }

    /// Returns the address for election messages: the validated address if there is one, otherwise
    /// the declared one.
    #[must_use]
    pub fn election_address(&self) -> Option<SocketAddr> {
        self.addrs.election_addr()
    }

    /// Returns whether `addr` is the member's address in use or one of its declared addresses. With
    /// a key, an alias counts too. Without one, the source of the second ack could be forged.
    pub(crate) fn has_address(&self, addr: SocketAddr) -> bool {
        self.address() == Some(addr)
            || self.addrs.is_declared_addr(addr)
            || (self.addrs.has_key && self.has_alias(addr))
    }

    /// Returns whether the member's process has proved to be at both `addr` and the address in use.
    pub(crate) fn has_alias(&self, addr: SocketAddr) -> bool {
        self.addrs.is_alias(addr)
    }

    /// Returns the identity of the member's process, once a datagram has arrived directly from it.
    pub(super) fn boot(&self) -> Option<Boot> {
        Some(Boot { sequence: self.sequence?, nonce: self.nonce? })
    }

    /// Returns the highest boot sequence that any process with this name is known to have had.
    pub(super) fn highest_sequence(&self) -> Option<u64> {
        self.sequence.max(self.superseded)
    }

    pub(crate) fn is_boot(&self, boot: Boot) -> bool {
        self.sequence == Some(boot.sequence) && self.nonce.is_none_or(|nonce| nonce == boot.nonce)
    }

    /// Records a datagram that carries this member's name, and returns `sender` with its trust
    /// level set.
    pub(super) fn note_datagram(&mut self, now: Instant, sender: Sender) -> Sender {
        let Sender { from, boot, .. } = sender;
        let is_known_addr = self.has_address(from);
        if !self.is_boot(boot) {
            return Sender { is_known_addr, trust: Trust::Unproven, ..sender };
        }

        self.last_heard = Some(now);
        if self.address() == Some(from) {
            self.nonce = Some(boot.nonce);
        }

        let is_known = self.nonce == Some(boot.nonce);
        let counts_in_elections = self.addrs.note_datagram(now, from, is_known);
        let trust = match (is_known, counts_in_elections) {
            (false, _) => Trust::Plausible,
            (true, false) => Trust::Known,
            (true, true) => Trust::Verified,
        };
        Sender { is_known_addr, trust, ..sender }
    }

    pub(super) fn set_health(&mut self, now: Instant, health: Health, by: Option<NodeId>) {
        if self.health != health {
            self.lost_since = match health {
                Health::Dead => self.lost_since.or(Some(now)),
                Health::Left => Some(now),
                Health::Unknown | Health::Alive | Health::Suspect => None,
            };
            self.health = health;
            self.since = now;
        }
        self.by = by;
    }
}
