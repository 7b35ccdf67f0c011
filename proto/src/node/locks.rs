//! Connects the lock service to the election, to membership and to the driver.
//!
//! Lock messages are accepted only from a member at its own address and, without a gossip key, only
//! from a voter or a configured host. In a cluster without a key, anyone who can forge datagrams
//! can forge a release and so cause two holders. Other members are only told that they may not hold
//! locks.

use core::time::Duration;
use ringrift_wire::{NodeId, VoterSet};

use super::removals::Removals;
use super::{Event, Node, Output, Refused, Reply};
use crate::election::Election;
use crate::election::auto_lease::LeaseMemory;
use crate::locks::{
    self, Availability, CommandResult, Context, Destination, ElectionOutput, Failure, LastLeader,
    LockServiceStatus, OwnLease, StoredTable,
};
use crate::membership::{Health, Member, Membership, Sender, Trust};
use crate::path_monitor::PathReport;
use crate::time::Instant;

/// The parts of a node that the lock service may read.
struct Surroundings<'a> {
    election: &'a Election,
    membership: &'a Membership,
    removals: &'a Removals,
    voters: &'a VoterSet,
    paths: &'a PathReport,
}

impl Surroundings<'_> {
    fn context(&self, now: Instant) -> Context<'_> {
        let Self { election, voters, .. } = *self;
        let (me, core) = (election.setup().id, election.safety());

        let lease = core.lease().filter(|lease| now < lease.ends_at).and_then(|lease| {
            Some(OwnLease {
                term: core.leading_term()?,
                since: election.leads_since()?,
                ends_at: lease.ends_at,
                anchor: core.anchor()?,
                heartbeat_interval: election.heartbeat_interval(),
                duration: self.lease_to_outlast(now.until(lease.ends_at)),
            })
        });

        let last_leader = election.last_leader().map(|hint| LastLeader {
            id: hint.id,
            term: hint.term,
            is_current: now < hint.valid_until(),
        });

        let availability = if core.record().drained {
            Availability::Drained
        } else if core.record().removed || locks::Members::is_removed(self, me) {
            Availability::Removed
        } else {
            Availability::Available
        };

        Context {
            now,
            unix_ms: election.unix_now(now).saturating_mul(1_000),
            me,
            store_id: core.store_id(),
            term: core.record().term,
            drift_ppm: election.params().clock_drift_ppm,
            voters,
            lease,
            past_promises: core.past_promises(),
            last_leader,
            availability,
            members: self,
        }
    }

    /// Returns the lease duration that default TTLs must outlast, given what is left of the lease.
    fn lease_to_outlast(&self, remaining: Duration) -> Duration {
        match self.election.params().lease_memory {
            LeaseMemory::Long => self.election.lease().max(remaining),
            LeaseMemory::Short => {
                let distances = self.voters.ids().map(|id| locks::Members::distance(self, id));
                self.election.steady_lease(distances.max().unwrap_or_default())
            }
        }
    }
}

impl locks::Members for Surroundings<'_> {
    fn is_reachable(&self, id: NodeId) -> bool {
        self.membership.member(id).is_some_and(|member| member.health.is_reachable())
    }

    fn is_down(&self, id: NodeId, since: Instant) -> bool {
        self.membership.member(id).is_none_or(|member| match member.health {
            Health::Alive => false,
            Health::Suspect => member.last_heard.is_none_or(|heard_at| heard_at <= since),
            Health::Unknown | Health::Dead | Health::Left => true,
        })
    }

    fn is_removed(&self, id: NodeId) -> bool {
        !self.voters.contains(id) && self.removals.excludes(id)
    }

    fn round_trip(&self, id: NodeId) -> Duration {
        self.membership
            .member(id)
            .and_then(|member| member.probes.shortest_round_trip())
            .unwrap_or_default()
    }

    fn min_lease(&self, id: NodeId) -> Duration {
        self.election.min_lease_for(id)
    }

    fn stranded_since(&self, id: NodeId) -> Option<Instant> {
        self.paths.stranded.get(&id).copied()
    }

    fn distance(&self, id: NodeId) -> Duration {
        match self.election.params().lease_memory {
            LeaseMemory::Long => self.round_trip(id),
            LeaseMemory::Short => {
                let member = self.membership.member(id);
                member.and_then(|member| member.probes.steady_round_trip()).unwrap_or_default()
            }
        }
    }
}

impl Node {
    /// Sets the lock table to what is on stable storage. Call this before the first input; without
    /// it the table is that of a new vote store.
    pub fn restore_lock_table(&mut self, stored: StoredTable) {
        // A node that joins another cluster can crash after it has stored the voter set, and before
        // it has discarded its table. A later leader would take that table for the newest.
        let is_left_over = !self.voters.is_empty()
            && !self.core().is_voter()
            && stored.version.term > self.voters.id.term;
        self.locks.restore_table(stored);
        if is_left_over {
            self.locks.discard_table();
        }
    }

    pub(super) fn accepts_lock_messages_from(&self, sender: Sender) -> bool {
        let is_at_own_addr = sender.trust == Trust::Verified
            || (self.setup().has_key && sender.trust == Trust::Known);
        is_at_own_addr && (self.is_trusted(sender.id) || self.voters.contains(sender.id))
    }

    /// Returns whether `sender` is a member, at its own address, that the lack of a key bars from locks.
    pub(super) fn is_unlisted_member(&self, sender: Sender) -> bool {
        let is_member = sender.is_known_addr && sender.trust >= Trust::Known;
        is_member && !self.is_trusted(sender.id) && !self.voters.contains(sender.id)
    }

    pub(super) fn lock_status(&self, now: Instant) -> LockServiceStatus {
        let Self { election, membership, standbys, voters, paths, .. } = self;
        let surroundings =
            Surroundings { election, membership, removals: &standbys.removals, voters, paths };
        self.locks.status(&surroundings.context(now))
    }

    pub(super) fn handle_lock_input(&mut self, input: locks::Input<'_>) {
        self.with_locks(|locks, cx| locks.handle(cx, input));
    }

    fn with_locks(&mut self, action: impl FnOnce(&mut locks::LockService, &Context<'_>)) {
        let Self { election, membership, standbys, voters, paths, locks, now, .. } = self;
        let surroundings =
            Surroundings { election, membership, removals: &standbys.removals, voters, paths };
        action(locks, &surroundings.context(*now));
    }

    /// Advances the lock service and routes its outputs.
    pub(super) fn drain_locks(&mut self) {
        self.with_locks(locks::LockService::tick);
        while let Some(output) = self.locks.poll_output() {
            match output {
                locks::Output::Send { to, message } => {
                    let address = match to {
                        Destination::Address(address) => Some(address),
                        Destination::Voter(id) => self.address_of(id),
                        Destination::Member(id) => {
                            let current = self.membership.member(id).and_then(Member::address);
                            current.or_else(|| self.address_of(id))
                        }
                    };
                    if let Some(to) = address {
                        self.push(Output::Send { to, message });
                    }
                }
                locks::Output::StoreTable(write) => self.push(Output::StoreTable(write)),
                locks::Output::Notify(event) => self.push(Output::Notify(Event::Lock(event))),
                locks::Output::Reply { command_id, result } => {
                    self.reply(command_id, reply_from(self.id, result));
                }
                locks::Output::Election(ElectionOutput::RaiseTerm) => {
                    self.election.raise_term(self.now);
                }
                locks::Output::Election(ElectionOutput::AllowVoterChange(set)) => {
                    self.election.allow_change_of(self.now, set);
                }
                locks::Output::Election(ElectionOutput::Lagging(voters)) => {
                    self.election.set_lagging(self.now, voters);
                }
            }
        }
    }
}

fn reply_from(me: NodeId, result: CommandResult) -> Reply {
    Reply::Refused(match result {
        Ok((term, result)) => return Reply::Lock { term, result },
        Err(Failure::TooBusy) => Refused::TooBusy,
        Err(Failure::TimedOut { leader: Some(leader) }) if leader == me => Refused::NotCommitted,
        Err(Failure::TimedOut { leader: Some(leader) }) => Refused::LeaderUnresponsive { leader },
        Err(Failure::TimedOut { leader: None }) => Refused::NoLeader,
    })
}
