//! Replaces permanently lost voters with *standbys*: non-voters that are allowed to become voters.
//!
//! A cluster that only ever loses voters eventually loses its quorum. So the leader replaces a
//! voter that has been dead for a while with a node that has been alive for just as long. The hard
//! part is to distinguish a dead machine from a partition, because a partitioned voter comes back
//! and should still be a voter then.
//!
//! A voter that left gracefully also counts as lost, since a machine is shut down before it is
//! decommissioned. So does a voter that responds only from an address where its votes do not count.
//!
//! # Rules
//!
//! 1. Only the leader replaces voters, so a replacement never happens without a quorum or on the
//!    minority side of a partition.
//! 2. A voter that became unresponsive together with another voter, or with a quarter of all other
//!    nodes, is presumed to be partitioned rather than dead. An operator has to decide.
//! 3. Voters are replaced one at a time, with a cooldown in between. The cooldown doubles whenever
//!    a replaced voter comes back.
//! 4. A replacement never gives a zone a majority of the voters that it did not already have.
//! 5. A voter that has lost its vote store is readmitted immediately, because its machine is up. So
//!    is a configured voter that was missing at bootstrap.
//! 6. If a voter's votes count from an address other than the one in the voter set, the set is
//!    updated.
//! 7. A node that an operator has removed or drained becomes a voter only on an operator's command.
//!    The node stores this itself, and reports it when it is probed or invited. Since it may have
//!    been down when it was removed, the cluster records that too: see [`super::removals`].
//!    A non-voting node reports itself in the same way.
//! 8. A cluster below its target size adds available nodes immediately. From an odd size it grows
//!    only if it can reach the next odd size, because two voters are less available than one.
//!    A former voter is added alone, unless it shares a voter's zone and would take the cluster
//!    beyond its configured size.
//! 9. Without a gossip key, only its address vouches for a node. It is then promoted only at a private
//!    or a declared address, unless the configuration allows plaintext on public ones.
//!
//! [`crate::election::safety::voters`] decides which changes are safe. Nothing in this module can
//! violate that.

use core::net::IpAddr;
use core::time::Duration;
use ringrift_wire::{Eligibility, NodeId, VoterNotice, VoterSet};
use std::collections::{BTreeMap, BTreeSet};

use super::removals::Removals;
use crate::election::{Election, VoterChange};
use crate::membership::{Health, Member, Membership};
use crate::private_ranges::is_private;
use crate::setup::Setup;
use crate::time::Instant;
use crate::transport_choice;

/// The upper limit of the cooldown, unless `replace_after` is longer.
const MAX_COOLDOWN: Duration = Duration::from_secs(3_600);

/// Minimum time between two attempts to add the same node.
const INVITE_RETRY_DELAY: Duration = Duration::from_secs(20);

/// The policy for replacing voters automatically.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StandbyParams {
    /// How long a voter must be dead, and a standby alive, before a replacement. Zero disables
    /// replacement.
    pub replace_after: Duration,
    /// The configured hosts that are standbys.
    pub hosts: BTreeSet<NodeId>,
    /// Whether unconfigured nodes are standbys too.
    pub include_unconfigured: bool,
    /// The zone of each host that has one configured.
    pub zones: BTreeMap<NodeId, String>,
    /// The addresses after the first in each host's address list.
    pub more_addresses: BTreeSet<(NodeId, IpAddr)>,
    /// Whether a node at any public address may be promoted without a gossip key.
    pub allow_public_plaintext: bool,
}

/// The plan for replacing a lost voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replacement {
    /// The lost voter.
    pub old: NodeId,
    /// The standby that will replace it and when, or the reason why an operator has to decide.
    pub plan: Result<(NodeId, Instant), &'static str>,
}

/// The leader's state for automatic voter changes.
#[derive(Clone, Debug, Default)]
pub(super) struct Standbys {
    params: StandbyParams,
    /// The target number of voters. With 0, the cluster keeps the size that it was bootstrapped
    /// with.
    voter_count: u8,
    has_key: bool,
    /// Configured and former voters, which are added first whenever there are too few voters.
    preferred: BTreeSet<NodeId>,
    /// The number of configured voters.
    initial_size: usize,
    leads_since: Option<Instant>,
    /// When each node was last invited to join or rejoin.
    invited_at: BTreeMap<NodeId, Instant>,
    /// When the last replacement started, and the standby that it invited.
    last_replacement: Option<(Instant, NodeId)>,
    /// Voters that were replaced and have not come back.
    replaced: BTreeSet<NodeId>,
    /// Number of replaced voters that have come back (rule 3).
    return_count: u32,
    /// Nodes that reported that only an operator may add them (rule 7).
    retired: BTreeSet<NodeId>,
    pub(super) removals: Removals,
}

impl Standbys {
    pub(super) fn new(params: StandbyParams, setup: &Setup) -> Self {
        let voter_count = setup.voter_count;
        let preferred = setup.initial_voters.clone();
        let initial_size = preferred.len();
        let has_key = setup.has_key;
        Self { params, voter_count, has_key, initial_size, preferred, ..Self::default() }
    }

    /// Handles a new voter set. A node that was dropped automatically gets the next vacancy.
    pub(super) fn on_voters_changed(&mut self, previous_voters: &VoterSet, voters: &VoterSet) {
        let dropped = previous_voters.ids().filter(|id| !voters.contains(*id));
        if voters.target_size < previous_voters.target_size {
            dropped.for_each(|id| _ = self.preferred.remove(&id));
        } else {
            self.preferred.extend(dropped);
        }
    }

    /// Excludes a node that has declined its invitation from automatic changes (rule 7).
    pub(super) fn retire(&mut self, id: NodeId) {
        self.retired.insert(id);
        // No voter was replaced, so the next standby need not wait for the cooldown.
        self.last_replacement.take_if(|(_, invited)| *invited == id);
    }

    /// Records whether a probed node is drained or removed (rule 7).
    pub(super) fn on_ack(&mut self, from: NodeId, notice: Option<&VoterNotice>) {
        if notice.is_some_and(|notice| notice.priority.eligibility == Eligibility::Drained) {
            self.retired.insert(from);
        } else {
            self.retired.remove(&from);
        }
    }

    /// Returns the non-voters that declined to be standbys when they were last probed, other than
    /// those that an operator has removed.
    pub(super) fn non_voting(&self, voters: &VoterSet) -> Vec<NodeId> {
        let retired = self.retired.iter().copied();
        retired.filter(|&id| !voters.contains(id) && !self.removals.excludes(id)).collect()
    }

    /// Returns the standbys, regardless of their health.
    pub(super) fn candidates<'a>(
        &'a self,
        voters: &'a VoterSet,
        membership: &'a Membership,
    ) -> impl Iterator<Item = &'a Member> {
        self.candidates_at_any_address(voters, membership)
            .filter(|member| !self.has_doubtful_address(member))
    }

    /// Returns the live nodes that only their address keeps from being standbys (rule 9).
    pub(super) fn excluded_by_address<'a>(
        &'a self,
        voters: &'a VoterSet,
        membership: &'a Membership,
    ) -> impl Iterator<Item = &'a Member> {
        self.candidates_at_any_address(voters, membership)
            .filter(|member| member.health == Health::Alive && self.has_doubtful_address(member))
    }

    /// Returns whether a node's address keeps it from being promoted (rule 9).
    fn has_doubtful_address(&self, member: &Member) -> bool {
        // A listed host that is down may return at its declared address.
        if self.has_key || (member.is_configured() && !member.health.is_reachable()) {
            return false;
        }
        let Some(address) = member.address() else { return true };
        // A node that cannot be dialled needs a key to vote.
        if transport_choice::is_stream_address(address) {
            return true;
        }

        let is_declared = member.is_at_declared_address()
            || self.params.more_addresses.contains(&(member.id, address.ip()));
        !(is_private(address.ip()) || is_declared || self.params.allow_public_plaintext)
    }

    fn candidates_at_any_address<'a>(
        &'a self,
        voters: &'a VoterSet,
        membership: &'a Membership,
    ) -> impl Iterator<Item = &'a Member> {
        let is_eligible = |id| {
            let is_configured = || membership.member(id).is_some_and(Member::is_configured);
            !self.retired.contains(&id)
                && !self.removals.excludes(id)
                && (self.params.hosts.contains(&id)
                    || (self.params.include_unconfigured && !is_configured()))
        };

        membership
            .members()
            .filter(move |member| !voters.contains(member.id) && is_eligible(member.id))
    }

    /// Returns the next automatic voter change that the leader should make.
    pub(super) fn next_change(
        &mut self,
        now: Instant,
        voters: &VoterSet,
        election: &Election,
        membership: &Membership,
    ) -> Option<VoterChange> {
        if !election.leads(now) {
            self.leads_since = None;
            return None;
        }

        self.leads_since.get_or_insert(now);
        self.retired.retain(|id| !voters.contains(*id) && membership.member(*id).is_some());

        // Skip nodes that were invited recently, so that an unreachable one does not block the
        // others.
        self.invited_at.retain(|_, invited_at| now.since(*invited_at) < INVITE_RETRY_DELAY);

        if let Some(change) = self.readmission(voters, election, membership) {
            return Some(change);
        }
        if let Some(change) = self.address_change(voters, membership) {
            return Some(change);
        }
        let has_vacancy = voters.len() < usize::from(voters.target_size.max(self.voter_count));
        if has_vacancy && let Some(id) = self.growth(now, voters, membership) {
            return Some(VoterChange::Add(id));
        }

        self.count_returned_voters(membership);
        self.due_replacement(now, voters, membership)
    }

    /// Returns the readmission of a voter that is alive but has lost its vote store (rule 5).
    fn readmission(
        &self,
        voters: &VoterSet,
        election: &Election,
        membership: &Membership,
    ) -> Option<VoterChange> {
        for id in voters.ids() {
            let store = election.peers().get(id).and_then(|peer| peer.store);
            let has_lost_store = store.is_some_and(|store| !voters.contains_store(id, store));
            if has_lost_store && self.may_invite(id, membership) {
                return Some(VoterChange::Replace { old: id, new: id });
            }
        }
        None
    }

    /// Returns the change that tells the other nodes a voter's current address (rule 6).
    fn address_change(&self, voters: &VoterSet, membership: &Membership) -> Option<VoterChange> {
        for voter in voters.voters() {
            let Some(member) = membership.member(voter.id) else { continue };
            let Some(address) = member.address() else { continue };
            let to = transport_choice::advertised_address(address);
            if to != voter.address && !member.has_moved() && self.may_invite(voter.id, membership) {
                return Some(VoterChange::Move { id: voter.id, to });
            }
        }
        None
    }

    /// Returns the node that should fill a vacancy: a configured or former voter if one is alive,
    /// and otherwise a standby (rules 5 and 8).
    fn growth(&self, now: Instant, voters: &VoterSet, membership: &Membership) -> Option<NodeId> {
        let mut returning = Vec::new();
        for &id in self.preferred.difference(&self.retired) {
            if !voters.contains(id)
                && !self.removals.excludes(id)
                && self.may_invite(id, membership)
                && membership.member(id).is_some_and(|member| !self.has_doubtful_address(member))
            {
                returning.push(id);
            }
        }

        if let Some(&id) = returning.first() {
            let mut standbys = self.candidates(voters, membership);
            let has_partner = returning.len() > 1
                || standbys.any(|standby| standby.id != id && standby.health == Health::Alive);
            return (has_partner || !self.needs_partner(id, voters)).then_some(id);
        }

        if self.voter_count > 0 {
            return self.next_for_growth(voters, membership);
        }
        let (standby, eligible_at) = self.best_standby(now, None, voters, membership)?;
        (eligible_at <= now).then_some(standby)
    }

    /// Returns whether a configured or former voter must wait for a second spare node (rule 8). As a
    /// fourth voter, it would give its zone half of the votes.
    fn needs_partner(&self, id: NodeId, voters: &VoterSet) -> bool {
        let Some(zone) = self.params.zones.get(&id) else { return false };
        let size = voters.len();
        let is_growing = (self.initial_size.max(3)..usize::from(self.voter_count)).contains(&size);
        is_growing && !size.is_multiple_of(2) && self.voters_in(zone, voters) > 0
    }

    /// Counts the replaced voters that have come back, each of which doubles the cooldown (rule 3).
    fn count_returned_voters(&mut self, membership: &Membership) {
        let returned: Vec<NodeId> =
            self.replaced.iter().copied().filter(|&id| is_alive(id, membership)).collect();
        for id in returned {
            self.replaced.remove(&id);
            self.return_count = (self.return_count + 1).min(16);
        }
    }

    /// Returns the replacement of a lost voter, once it is due.
    fn due_replacement(
        &self,
        now: Instant,
        voters: &VoterSet,
        membership: &Membership,
    ) -> Option<VoterChange> {
        let Replacement { old, plan } = self.replacement(now, voters, membership)?;
        let (new, due_at) = plan.ok()?;
        (now >= due_at).then_some(VoterChange::Replace { old, new })
    }

    /// Returns whether a node is alive and has not been invited recently.
    fn may_invite(&self, id: NodeId, membership: &Membership) -> bool {
        is_alive(id, membership) && !self.invited_at.contains_key(&id)
    }

    /// Records that a change has started.
    pub(super) fn on_change_started(&mut self, now: Instant, change: VoterChange) {
        let (VoterChange::Add(new)
        | VoterChange::Replace { new, .. }
        | VoterChange::Move { id: new, .. }) = change
        else {
            return;
        };
        self.invited_at.insert(new, now);
        if let VoterChange::Replace { old, .. } = change
            && old != new
        {
            self.last_replacement = Some((now, new));
            self.replaced.insert(old);
        }
    }

    /// Returns the leader's plan for a lost voter, or `None` if no voter is lost or a pending change
    /// blocks all others.
    pub(super) fn replacement(
        &self,
        now: Instant,
        voters: &VoterSet,
        membership: &Membership,
    ) -> Option<Replacement> {
        let leads_since = self.leads_since?;
        if voters.next.is_some() {
            return None;
        }

        let lost = voters.ids().filter_map(|id| membership.member(id));
        let lost = lost.filter(|member| !member.health.is_reachable() || member.has_moved());
        let is_partitioned = |member: &&Member| self.is_partitioned(member, voters, membership);
        let old = lost.min_by_key(|member| (is_partitioned(member), member.since, member.id))?;

        let replace_after = self.params.replace_after;
        let by = if replace_after.is_zero() {
            Err("`voters_replace_after` is 0")
        } else if is_partitioned(&old) {
            Err(
                "other nodes became unresponsive at the same time, so the network may be partitioned",
            )
        } else {
            let cooldown = replace_after.saturating_mul(2_u32.saturating_pow(self.return_count));
            let cooldown = cooldown.min(MAX_COOLDOWN.max(replace_after));
            let cooldown_end = self.last_replacement.map_or(now, |(at, _)| at + cooldown);
            let replaceable_at = old.since.max(leads_since) + replace_after;
            match self.best_standby(now, Some(old.id), voters, membership) {
                Some((new, eligible_at)) => {
                    Ok((new, eligible_at.max(cooldown_end).max(replaceable_at)))
                }
                None if self.available_standbys(voters, membership).next().is_some() => {
                    Err("any available standby would give its zone a majority of the voters")
                }
                None if self.excluded_by_address(voters, membership).next().is_some() => {
                    Err("there is no gossip key, and no standby responds from a private or listed \
                     address")
                }
                None => Err("there is no standby"),
            }
        };

        Some(Replacement { old: old.id, plan: by })
    }

    /// Returns whether a lost voter is presumed to be partitioned (rule 2).
    fn is_partitioned(&self, lost: &Member, voters: &VoterSet, membership: &Membership) -> bool {
        // A voter that was never heard from counts as unresponsive. Any other configured host does
        // not, because it may never have existed.
        let is_unresponsive = |member: &Member| match member.health {
            Health::Dead => true,
            Health::Unknown => voters.contains(member.id),
            Health::Alive | Health::Suspect | Health::Left => false,
        };
        let window = (self.params.replace_after / 10).max(membership.probe_interval() * 2);
        let failed_together = |other: &&Member| {
            let time_apart = lost.since.max(other.since).since(lost.since.min(other.since));
            other.id != lost.id && is_unresponsive(other) && time_apart <= window
        };

        if !is_unresponsive(lost) {
            return false;
        }

        let others: Vec<&Member> = membership.members().filter(failed_together).collect();
        let member_count = membership.members().count();
        others.iter().any(|other| voters.contains(other.id))
            || (others.len() > 1 && others.len() * 4 >= member_count)
    }

    /// Returns the best standby to replace `old` or to fill a vacancy, and when it becomes
    /// eligible.
    fn best_standby(
        &self,
        now: Instant,
        old: Option<NodeId>,
        voters: &VoterSet,
        membership: &Membership,
    ) -> Option<(NodeId, Instant)> {
        let replace_after = self.params.replace_after;
        if replace_after.is_zero() {
            return None;
        }

        let eligible_standbys = self.eligible_standbys(old, voters, membership);
        let eligible_standbys =
            eligible_standbys.map(|standby| (standby.id, now.max(standby.since + replace_after)));

        let zone = |id: NodeId| self.params.zones.get(&id);
        let own_zone = old.and_then(zone);
        let is_elsewhere = |id: NodeId| own_zone.is_some() && zone(id) != own_zone;
        eligible_standbys.min_by_key(|&(id, eligible_at)| (eligible_at, is_elsewhere(id), id))
    }

    /// Returns the next node to add in order to reach the target size (rule 8).
    fn next_for_growth(&self, voters: &VoterSet, membership: &Membership) -> Option<NodeId> {
        let mut eligible_standbys: Vec<&Member> =
            self.eligible_standbys(None, voters, membership).collect();
        eligible_standbys.sort_by_key(|standby| (standby.since, standby.id));
        let needed = if voters.len().is_multiple_of(2) { 1 } else { 2 };
        eligible_standbys
            .first()
            .filter(|_| eligible_standbys.len() >= needed)
            .map(|standby| standby.id)
    }

    /// Returns the standbys that could currently replace `old` or fill a vacancy.
    fn eligible_standbys<'a>(
        &'a self,
        old: Option<NodeId>,
        voters: &'a VoterSet,
        membership: &'a Membership,
    ) -> impl Iterator<Item = &'a Member> {
        self.available_standbys(voters, membership)
            .filter(move |standby| self.is_balanced(old, standby.id, voters))
    }

    /// Returns the standbys that could be invited now, whatever their zones.
    fn available_standbys<'a>(
        &'a self,
        voters: &'a VoterSet,
        membership: &'a Membership,
    ) -> impl Iterator<Item = &'a Member> {
        self.candidates(voters, membership)
            .filter(|standby| self.may_invite(standby.id, membership))
    }

    /// Returns whether the zone of `new` allows it to replace `old` or to fill a vacancy (rule 4).
    fn is_balanced(&self, old: Option<NodeId>, new: NodeId, voters: &VoterSet) -> bool {
        let Some(zone) = self.params.zones.get(&new) else { return true };
        let size = match old {
            Some(old) if self.params.zones.get(&old) == Some(zone) => return true,
            // A replacement does not fill a vacancy, so the target size is irrelevant.
            Some(_) => voters.len(),
            None => usize::from(voters.target_size),
        };
        (self.voters_in(zone, voters) + 1) * 2 <= size
    }

    fn voters_in(&self, zone: &str, voters: &VoterSet) -> usize {
        let zones = voters.ids().filter_map(|id| self.params.zones.get(&id));
        zones.filter(|other| *other == zone).count()
    }
}

fn is_alive(id: NodeId, membership: &Membership) -> bool {
    membership.member(id).is_some_and(|member| member.health == Health::Alive)
}
