//! Evaluates a published status at a given instant.
//!
//! The status is published only periodically, but a lease can expire at any time. Leadership is
//! therefore not stored in the status. It is computed here, and nowhere else, from the status and
//! the clock for each response, scrape and log line.
//!
//! Invariants:
//! 1. `role` is leader if and only if `is_leader` is true, which holds if and only if `leader` is
//!    this node.
//! 2. A view is created for one response and never stored.

use core::time::Duration;
use ringrift_proto::election::RivalState;
use ringrift_proto::node::Status;
use ringrift_proto::node::status::{
    Health, LeaderHint, LockTableStatus, MemberStatus, Role, VoteProblem, VoterStatus,
};
use ringrift_proto::time::Instant;
use ringrift_wire::{Eligibility, NodeId};
use std::collections::{BTreeMap, BTreeSet};

/// A status evaluated at one instant.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    pub status: &'a Status,
    pub now: Instant,
    pub role: Role,
    /// Whether this node is the leader.
    pub is_leader: bool,
    /// The leader, if this node knows of a valid lease.
    pub leader: Option<NodeId>,
    pub leader_term: Option<u64>,
    /// Like `leader`, but `None` while the leader is suspected.
    pub effective_leader: Option<NodeId>,
    /// The time remaining on this node's lease; zero if it is not the leader.
    pub lease_left: Duration,
    pub peers: PeerCounts<'a>,
    /// The number of reachable voters, including this node.
    pub voters_alive: usize,
    /// Whether a quorum of voters is reachable.
    pub quorum_ok: bool,
}

/// Counts the members other than this node.
#[derive(Clone, Copy, Debug)]
pub struct PeerCounts<'a>(&'a [MemberStatus]);

impl PeerCounts<'_> {
    #[must_use]
    pub fn in_state(self, health: Health) -> usize {
        self.0.iter().filter(|member| member.health == health).count()
    }

    /// Returns the number of reachable peers.
    #[must_use]
    pub fn reachable(self) -> usize {
        self.0.iter().filter(|member| member.is_reachable()).count()
    }

    /// Returns the number of peers that have not left.
    #[must_use]
    pub fn total(self) -> usize {
        self.0.len() - self.in_state(Health::Left)
    }
}

/// Whether this node is partitioned from the rest of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Partition {
    /// A quorum of voters is reachable.
    None,
    /// Some nodes are reachable, but not a quorum of voters.
    Minority,
    /// There are peers, but none is reachable.
    Isolated,
}

impl Partition {
    /// Returns the value used in JSON.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Minority => "minority",
            Self::Isolated => "isolated",
        }
    }
}

/// The leader that the most voters report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Agreement {
    /// Ties go to the first name in sort order. `None` if no voter reports a leader.
    pub leader: Option<NodeId>,
    /// The number of voters that report it, including this node.
    pub voters: usize,
}

impl<'a> View<'a> {
    /// Returns the lock table if this node leads and has recovered it.
    #[must_use]
    pub fn lock_table(&self) -> Option<&'a LockTableStatus> {
        if self.is_leader { self.status.lock_table.as_ref() } else { None }
    }

    /// Returns the highest cluster term known to this node.
    ///
    /// After a reboot, a node advances its own term to the Unix time. A voter then makes the leader
    /// catch up to that term, but an observer does not, so an observer reports the leader's term
    /// instead of its own. Before the bootstrap a node is neither, and reports its own.
    #[must_use]
    pub fn term(&self) -> u64 {
        if self.role != Role::Observer {
            return self.status.term;
        }
        let last_election_term = self.status.election.history.first().map(|election| election.term);
        let voter_set = &self.status.voter_set;
        let fallback = if voter_set.is_empty() { self.status.term } else { voter_set.id.term };
        self.leader_term.or(last_election_term).unwrap_or(fallback)
    }

    /// Evaluates `status` at `now`.
    #[must_use]
    pub fn new(status: &'a Status, now: Instant) -> Self {
        let is_leader = status.is_leader(now);
        let voters_alive = status.voters_alive();
        Self {
            status,
            now,
            role: status.role_at(now),
            is_leader,
            leader: status.leader_at(now),
            leader_term: status.leader_term_at(now),
            effective_leader: status.effective_leader_at(now),
            lease_left: status.lease_left(now),
            peers: PeerCounts(&status.members),
            voters_alive,
            quorum_ok: voters_alive >= status.quorum,
        }
    }

    /// Returns whether this node is partitioned.
    #[must_use]
    pub fn partition(&self) -> Partition {
        if self.peers.total() > 0 && self.peers.reachable() == 0 {
            Partition::Isolated
        } else if !self.quorum_ok {
            Partition::Minority
        } else {
            Partition::None
        }
    }

    /// Returns the reachable fraction of the nodes that have not left, including this one. The
    /// result is in (0, 1].
    #[must_use]
    pub fn health_ratio(&self) -> f64 {
        (self.peers.reachable() + 1) as f64 / (self.peers.total() + 1) as f64
    }

    /// Returns the quorum health: 0 if quorum is lost, 1 for a bare quorum, 2 if some voters are
    /// unreachable, and 3 if all are reachable.
    #[must_use]
    pub fn quorum_level(&self) -> u8 {
        let total_voters = self.status.voters.len();
        match self.voters_alive {
            alive if alive < self.status.quorum => 0,
            alive if alive == total_voters => 3,
            alive if alive == self.status.quorum => 1,
            _ => 2,
        }
    }

    /// Returns the leader that a voter last reported, or `None` if the voter is unreachable.
    #[must_use]
    pub fn leader_reported_by(&self, voter: &VoterStatus) -> Option<NodeId> {
        if voter.is_self {
            self.leader
        } else if self.is_reachable(voter.id) {
            voter.reports_leader
        } else {
            None
        }
    }

    /// Returns every leader reported by this node or by a reachable voter.
    #[must_use]
    pub fn leaders_reported(&self) -> BTreeSet<NodeId> {
        let voters = self.status.voters.iter().filter_map(|voter| self.leader_reported_by(voter));
        voters.chain(self.leader).collect()
    }

    /// Returns the leader that the most voters report.
    #[must_use]
    pub fn agreement(&self) -> Agreement {
        let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
        for leader in self.status.voters.iter().filter_map(|voter| self.leader_reported_by(voter)) {
            *counts.entry(leader).or_default() += 1;
        }

        let mut best = Agreement::default();
        for (leader, voters) in counts {
            if voters > best.voters {
                best = Agreement { leader: Some(leader), voters };
            }
        }
        best
    }

    /// Returns the node on which to run `voters rescue`, the command that recovers from permanent
    /// quorum loss, and the nodes to list as lost. Returns `None` while the remaining voters can
    /// elect a leader, or another cluster is running. The node is a witness only if no other node is
    /// left.
    #[must_use]
    pub fn rescue(&self) -> Option<(NodeId, Vec<NodeId>)> {
        let status = self.status;
        let (survivors, lost_voters): (Vec<&VoterStatus>, Vec<&VoterStatus>) =
            status.voters.iter().partition(|voter| self.has_survived(voter));
        if self.leader.is_some()
            || survivors.len() >= status.quorum
            || status.bootstrap.is_some()
            || status.election.rival != RivalState::NoMajority
        {
            return None;
        }

        // A voter that has lost its store still has the leader's programs, which a worker lacks.
        let reachable =
            status.voters.iter().filter(|voter| voter.is_self || self.is_reachable(voter.id));
        let best_voter = reachable.max_by_key(|voter| {
            (!self.is_witness(voter.id), self.has_survived(voter), voter.is_self)
        });
        let run_on = match best_voter {
            Some(voter) if !self.is_witness(voter.id) => voter.id,
            Some(witness) => self.reachable_non_voter().unwrap_or(witness.id),
            None => self.reachable_non_voter()?,
        };

        // An unreachable observer may have become a voter without this node's knowledge.
        let members =
            status.members.iter().map(|member| member.id).filter(|&id| !self.is_reachable(id));
        let voters = lost_voters.iter().map(|voter| voter.id).filter(|&id| id != run_on);
        let lost: BTreeSet<NodeId> = voters.chain(members).collect();
        Some((run_on, lost.into_iter().collect()))
    }

    /// Returns the unreachable members that were last known as non-voting.
    pub(crate) fn lost_workers(&self) -> Vec<NodeId> {
        let mut workers = self.status.non_voting_members.clone();
        workers.retain(|&id| self.status.member(id).is_some() && !self.is_reachable(id));
        workers
    }

    fn has_survived(&self, voter: &VoterStatus) -> bool {
        (voter.is_self || self.is_reachable(voter.id))
            && voter.problem != Some(VoteProblem::LostStore)
    }

    /// Returns a reachable node that is not a voter, preferring a standby and then this node.
    fn reachable_non_voter(&self) -> Option<NodeId> {
        let status = self.status;
        let others = status.members.iter().map(|member| member.id);
        let mut nodes = status.standbys.iter().copied().chain([status.node]).chain(others);
        nodes.find(|&id| self.voter(id).is_none() && self.health_of(id).is_reachable())
    }

    /// Returns whether `id` is a voter that is configured never to lead.
    #[must_use]
    pub fn is_witness(&self, id: NodeId) -> bool {
        self.voter(id).is_some_and(|voter| voter.priority.eligibility == Eligibility::NeverLeads)
    }

    /// Returns a voter's status, or `None` if `id` is not a voter.
    #[must_use]
    pub fn voter(&self, id: NodeId) -> Option<&'a VoterStatus> {
        self.status.voters.iter().find(|voter| voter.id == id)
    }

    /// Returns a node's membership state, in which a stranded node is a suspect. Otherwise, this
    /// node is always alive.
    #[must_use]
    pub fn health_of(&self, id: NodeId) -> Health {
        let health = if id == self.status.node {
            Health::Alive
        } else {
            self.status.member(id).map_or(Health::Unknown, |member| member.health)
        };
        if health == Health::Alive && self.status.paths.stranded.contains_key(&id) {
            return Health::Suspect;
        }
        health
    }

    /// Returns whether a node counts as reachable.
    #[must_use]
    pub fn is_reachable(&self, id: NodeId) -> bool {
        id == self.status.node
            || self.status.member(id).is_some_and(MemberStatus::is_reachable)
            || self.status.suppressed_until(id).is_some()
    }

    /// Returns the leader if it is suspected but its lease has not expired yet.
    #[must_use]
    pub fn lost_leader(&self) -> Option<LeaderHint> {
        if !self.status.leader_suspected {
            return None;
        }
        self.status.follows.filter(|leader| self.leader == Some(leader.id))
    }

    /// Returns the highest-ranked eligible voter other than `id`.
    #[must_use]
    pub fn top_voter_except(&self, id: NodeId) -> Option<NodeId> {
        self.status
            .voters
            .iter()
            .filter(|voter| voter.id != id && self.may_lead(voter.id))
            .min_by_key(|voter| voter.rank)
            .map(|voter| voter.id)
    }

    /// Returns whether a node is a reachable voter that is eligible to lead.
    #[must_use]
    pub fn may_lead(&self, id: NodeId) -> bool {
        let Some(voter) = self.voter(id) else { return false };
        !voter.priority.eligibility.is_excluded() && self.is_reachable(id)
    }

    /// Returns a node's role as seen from this node.
    #[must_use]
    pub fn role_of(&self, id: NodeId) -> Role {
        if id == self.status.node {
            self.role
        } else if self.leader == Some(id) {
            Role::Leader
        } else if self.status.candidates.contains(&id) {
            Role::Candidate
        } else if self.voter(id).is_some() {
            Role::Follower
        } else {
            Role::Observer
        }
    }

    /// Returns the time since the leader was last heard from: zero on the leader itself, and `None`
    /// if there is no leader.
    #[must_use]
    pub fn leader_silence(&self) -> Option<Duration> {
        self.leader?;
        if self.is_leader {
            return Some(Duration::ZERO);
        }
        self.status.follows.map(|leader| self.now.since(leader.heard_at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::fixtures::{self, id};

    #[test]
    fn role_matches_lease() {
        for status in fixtures::all() {
            for seconds in 0..400 {
                let view = View::new(&status, Instant::ZERO + Duration::from_secs(seconds));
                assert_eq!(view.role == Role::Leader, view.is_leader);
                assert_eq!(view.leader == Some(status.node), view.is_leader);
                assert_eq!(view.lease_left > Duration::ZERO, view.is_leader);
            }
        }
    }

    #[test]
    fn rebooted_standby_reports_the_term_of_the_leader() {
        let mut status = fixtures::follower();
        let leader_term = status.term;
        (status.role, status.term) = (Role::Observer, leader_term + 1_000);
        assert_eq!(View::new(&status, fixtures::NOW).term(), leader_term);
        status.follows = None;
        assert_eq!(View::new(&status, fixtures::NOW).term(), leader_term);
    }

    #[test]
    fn stored_term_is_reported_before_the_bootstrap() {
        let mut status = fixtures::observer();
        (status.follows, status.voter_set, status.term) = (None, Default::default(), 1_790_000_007);
        status.election.history = Default::default();
        assert_eq!(View::new(&status, fixtures::NOW).term(), 1_790_000_007);
    }

    #[test]
    fn expired_lease_leaves_no_leader() {
        let status = fixtures::leader();
        let expires_at = status.lease.map(|lease| lease.ends_at).expect("the fixture leads");
        assert!(View::new(&status, expires_at - Duration::from_nanos(1)).is_leader);
        let view = View::new(&status, expires_at);
        assert_eq!((view.is_leader, view.role, view.leader), (false, Role::Follower, None));
    }

    #[test]
    fn agreement_ignores_unreachable_voter() {
        let mut status = fixtures::follower();
        let before = View::new(&status, fixtures::NOW).agreement();
        assert_eq!(before, Agreement { leader: Some(id("nebius-backbone-1")), voters: 5 });
        status.members[0].health = Health::Dead;
        assert_eq!(View::new(&status, fixtures::NOW).agreement().voters, 4);
    }

    #[test]
    fn rescue_picks_survivor_and_lists_lost_nodes() {
        let mut status = fixtures::follower();
        let rescue = |status: &Status| View::new(status, fixtures::NOW).rescue();
        status.follows = None;
        assert_eq!(rescue(&status), None, "a majority can vote");
        status.members.iter_mut().for_each(|member| member.health = Health::Dead);
        let member_ids: Vec<NodeId> = status.members.iter().map(|member| member.id).collect();
        let summarize = |(run_on, lost): (NodeId, Vec<NodeId>)| (run_on, lost.len());
        assert_eq!(rescue(&status).map(summarize), Some((status.node, member_ids.len())));
        status.members[0].health = Health::Alive;
        for voter in &mut status.voters {
            voter.problem = voter.is_self.then_some(VoteProblem::LostStore);
        }
        assert_eq!(
            rescue(&status).map(summarize),
            Some((member_ids[0], member_ids.len())),
            "its own store is lost"
        );
    }

    #[test]
    fn partition_distinguishes_isolated_from_minority() {
        let mut status = fixtures::follower();
        let partition = |status: &Status| View::new(status, fixtures::NOW).partition();
        assert_eq!(partition(&status), Partition::None);
        for member in &mut status.members[..3] {
            member.health = Health::Dead;
        }
        assert_eq!(partition(&status), Partition::Minority);
        status.members[3].health = Health::Unknown;
        assert_eq!(partition(&status), Partition::Isolated);
        assert_eq!(View::new(&status, fixtures::NOW).quorum_level(), 0);
    }

    #[test]
    fn suspected_leader_is_not_effective() {
        let mut status = fixtures::follower();
        status.leader_suspected = true;
        let view = View::new(&status, fixtures::NOW);
        assert_eq!(view.leader, Some(id("nebius-backbone-1")));
        assert_eq!(view.effective_leader, None);
    }
}
