//! Moves a voter to a new address while its old one still works.
//!
//! A restarted node trusts only the addresses in the voter set and in its configuration. The set
//! therefore keeps the old address until every voter reaches the new one:
//!
//! 1. Once per probe interval, the moving voter asks the others to ping it at the new address. The
//!    request is a ping-req whose target is its sender.
//! 2. A voter that gets an ack from there, and would count a vote from there, sends the leader an
//!    update with that address.
//! 3. The leader changes the set once it has a recent report from every other voter.
//!
//! A voter that has lost its old address does not wait for this. See rule 6 of [`super::standbys`].

use core::net::SocketAddr;
use ringrift_wire::{Gossip, MemberState, Message, NodeId, PingReq, Update};
use std::collections::BTreeMap;

use super::{Node, Output};
use crate::election::VoterChange;
use crate::membership::{Sender, Trust};
use crate::time::Instant;

/// Probe intervals after which a request or a report expires.
const EXPIRY_INTERVALS: u32 = 5;

/// The moves that voters have requested, including this node's own.
#[derive(Clone, Debug, Default)]
pub(super) struct Moves {
    /// This node's address, if it may differ from the one in the voter set.
    pub(super) own_destination: Option<SocketAddr>,
    next_request_at: Instant,
    pending: BTreeMap<NodeId, PendingMove>,
}

#[derive(Clone, Debug)]
struct PendingMove {
    to: SocketAddr,
    requested_at: Instant,
    /// When each voter last reached the new address.
    reached_by: BTreeMap<NodeId, Instant>,
}

impl Moves {
    /// Returns the new address of each voter that is waiting to move.
    pub(super) fn destinations(&self) -> BTreeMap<NodeId, SocketAddr> {
        self.pending.iter().map(|(&id, pending)| (id, pending.to)).collect()
    }

    fn record_request(&mut self, now: Instant, voter: NodeId, to: SocketAddr) {
        let previous = self.pending.remove(&voter).filter(|pending| pending.to == to);
        let reached_by = previous.map(|pending| pending.reached_by).unwrap_or_default();
        self.pending.insert(voter, PendingMove { to, requested_at: now, reached_by });
    }

    /// Records that `by` has reached `voter` at an address. Returns whether a move depends on that.
    fn record_contact(&mut self, now: Instant, by: NodeId, voter: NodeId, at: SocketAddr) -> bool {
        let Some(pending) = self.pending.get_mut(&voter).filter(|pending| pending.to == at) else {
            return false;
        };
        pending.reached_by.insert(by, now);
        true
    }
}

impl Node {
    /// Repeats this voter's request. On the leader, also starts a move that is ready.
    pub(super) fn tick_moves(&mut self, now: Instant) {
        self.request_move(now);

        let expiry = self.membership.probe_interval() * EXPIRY_INTERVALS;
        self.moves.pending.retain(|&id, pending| {
            pending.reached_by.retain(|_, at| now.since(*at) < expiry);
            now.since(pending.requested_at) < expiry
                && self.voters.get(id).is_some_and(|voter| voter.address != pending.to)
        });

        for (&id, pending) in &mut self.moves.pending {
            let mut others = self.voters.ids().filter(|&other| other != id);
            let change = VoterChange::Move { id, to: pending.to };
            if others.all(|other| pending.reached_by.contains_key(&other))
                && self.election.start_automatic_voter_change(now, change)
            {
                pending.reached_by.clear();
            }
        }
    }

    fn request_move(&mut self, now: Instant) {
        let Some(address) = self.moves.own_destination else { return };
        let is_outdated = self.voters.get(self.id).is_some_and(|own| own.address != address);
        if !is_outdated || now < self.moves.next_request_at || self.membership.has_left() {
            return;
        }
        self.moves.next_request_at = now + self.membership.probe_interval();
        self.moves.record_request(now, self.id, address);

        let request = PingReq {
            request_id: 0,
            target: self.id,
            address,
            nack_after_ms: u32::MAX,
            updates: Vec::new(),
        };
        let others: Vec<_> = self.voters.ids().filter_map(|id| self.address_of(id)).collect();
        for to in others {
            self.push(Output::Send { to, message: Message::PingReq(request.clone()) });
        }
    }

    /// Handles the part of a membership message that concerns a move.
    pub(super) fn on_move_message(&mut self, now: Instant, sender: Sender, message: &Message) {
        if sender.trust != Trust::Verified || !self.voters.contains(sender.id) {
            return;
        }

        match message {
            Message::PingReq(request) if request.target == sender.id => {
                self.moves.record_request(now, sender.id, request.address);
                self.membership.ping_new_address(sender.id, request.address);
            }
            Message::Ack(_) => self.report_contact(now, sender),
            Message::Gossip(gossip) => {
                for update in
                    gossip.updates.iter().filter(|update| update.state == MemberState::Alive)
                {
                    self.moves.record_contact(now, sender.id, update.member, update.address);
                }
            }
            _ => {}
        }
    }

    /// Tells the leader if a voter has responded from the address to which it wants to move.
    fn report_contact(&mut self, now: Instant, voter: Sender) {
        let Some(member) = self.membership.member(voter.id) else { return };
        let is_there = member.address() == Some(voter.from) || member.has_alias(voter.from);
        if !is_there || !self.moves.record_contact(now, self.id, voter.id, voter.from) {
            return;
        }

        let update = Update {
            member: voter.id,
            address: voter.from,
            sequence: voter.boot.sequence,
            incarnation: member.incarnation,
            state: MemberState::Alive,
        };
        if let Some(leader) = self.election.followed_leader(now)
            && let Some(to) = self.address_of(leader.id)
        {
            let gossip = Gossip { beacon: None, updates: vec![update] };
            self.push(Output::Send { to, message: Message::Gossip(gossip) });
        }
    }

    /// Attributes a reply to the address to which this leader is moving its sender, if that is an
    /// alias. The reply's source only shows at which address the voter knows the leader.
    pub(super) fn at_destination(&self, sender: Sender) -> Sender {
        if let Some(to) = self.election.destination_of(sender.id)
            && self.membership.member(sender.id).is_some_and(|member| member.has_alias(to))
        {
            return Sender { from: to, ..sender };
        }
        sender
    }
}
