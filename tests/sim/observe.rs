//! Observes the simulated nodes and reports to the checkers.
//!
//! Leases, promises and abstentions are read directly from a node after each event and serve as
//! ground truth. Its status is sampled periodically and whenever leadership changes.

use ringrift_proto::election::record::VoteRecord;
use ringrift_proto::election::{Event as ElectionEvent, LossCause, TransferOutcome};
use ringrift_proto::membership;
use ringrift_proto::node::event::Event;
use ringrift_proto::node::status::{Health, Status};
use ringrift_wire::{NodeId, Refusal, VoterSet};
use std::sync::Arc;

use crate::checkers::Violation;
use crate::checkers::leases::HeldLease;
use crate::checkers::promises::{self, Commitment};
use crate::checkers::statuses::{self, Published};
use crate::coverage::CoveragePoint;
use crate::host::Host;
use crate::mutator::Mutation;
use crate::options::{MS, Nanos};
use crate::world::{Action, World};
use ringrift_proto::election::record::RestoredPromise;

/// The status is sampled once in this many steps, and on every leadership change.
const STATUS_EVERY: u64 = 16;

/// While there is no leader, eligibility is checked once in this many steps.
const ELIGIBILITY_EVERY: u64 = 8;

/// Returns whether the driver publishes a status before sending the outputs that accompany `event`.
pub(crate) const fn changes_leadership(event: &Event) -> bool {
    matches!(
        event,
        Event::Election(
            ElectionEvent::LeadershipGained { .. }
                | ElectionEvent::LeadershipLost { .. }
                | ElectionEvent::LeaderChanged { .. }
                | ElectionEvent::TermRaised { .. }
        )
    )
}

impl World {
    /// Runs the cluster-wide checks after each step.
    pub(crate) fn check_cluster(&mut self) {
        let leader = self.checkers.leases.leader(self.now);
        if leader.is_some() {
            self.leader_last_seen = Some(self.now);
        } else if self.leader_last_seen.is_some_and(|at| self.now - at > 2 * self.options.lease) {
            self.leader_last_seen = None;
            self.coverage.hit(CoveragePoint::NoQuorum);
        }
        self.check_published_status();
        if self.healed.is_none() {
            return;
        }
        if let Some(mut liveness) = self.checkers.liveness {
            if leader.is_none()
                && self.steps.is_multiple_of(ELIGIBILITY_EVERY)
                && !self.has_eligible_voter()
            {
                liveness.restart_timer(self.now);
            }
            let before = liveness;
            let mut result = liveness.observe(self.now, leader.is_some(), || self.is_ready());
            // In a quiet run, the periodic eligibility check above may not have run yet.
            if result.is_err() && !self.has_eligible_voter() {
                liveness = before;
                liveness.restart_timer(self.now);
                result = Ok(());
            }
            self.checkers.liveness = Some(liveness);
            self.check(result);
        }
        if let Some(stability) = &mut self.checkers.stability {
            let result = stability.observe(self.now, leader.map(|(host, held)| (host, held.nonce)));
            self.check(result);
        }
    }

    /// Returns whether any healed voter is eligible. Drains and failed leader work can exclude them
    /// all.
    fn has_eligible_voter(&self) -> bool {
        let Some((_, healed, _)) = &self.healed else { return false };
        healed.iter().filter(|host| **host < self.options.voters).any(|&host| {
            let local = self.hosts[host].clock.local(self.now);
            let status =
                self.hosts[host].process.as_ref().map(|process| process.node.status(local));
            let own_entry =
                status.as_ref().and_then(|status| status.voters.iter().find(|voter| voter.is_self));
            own_entry.is_some_and(|own_entry| !own_entry.priority.eligibility.is_excluded())
        })
    }

    /// Returns whether a quorum of the healed voters can vote.
    fn is_ready(&self) -> bool {
        let Some((_, healed, _)) = &self.healed else { return false };
        let can_vote = |host: &usize| {
            let state = &self.hosts[*host];
            let local = state.clock.local(self.now);
            state.process.as_ref().is_some_and(|process| {
                let core = process.node.core();
                core.store_works() && core.abstains_until(local).is_none()
            })
        };
        let voters = self.newest_voters(healed);
        let healed_voters = healed.iter().copied().filter(|host| self.is_voter_of(&voters, *host));
        !voters.is_empty() && healed_voters.filter(can_vote).count() >= voters.quorum()
    }

    /// Returns the newest voter set known to any of these hosts.
    pub(crate) fn newest_voters(&self, hosts: &[usize]) -> Arc<VoterSet> {
        let voter_sets = hosts.iter().map(|&host| self.hosts[host].voters());
        voter_sets.max_by_key(|voters| voters.id).unwrap_or_default()
    }

    /// Returns whether a host, with its current store, is in `voters`.
    pub(crate) fn is_voter_of(&self, voters: &VoterSet, host: usize) -> bool {
        let state = &self.hosts[host];
        state.id_owner == host && voters.contains_store(state.id, state.disk.store_id)
    }

    /// Checks the published status of one process, chosen round-robin.
    fn check_published_status(&mut self) {
        let host = (self.steps % self.hosts.len() as u64) as usize;
        let state = &self.hosts[host];
        let Some(process) = state.process.as_ref().filter(|process| !process.paused) else {
            return;
        };
        let local = state.clock.local(self.now);
        let leads = || process.node.is_leader(local);
        let has_led = |name, term| self.has_led(name, term);
        let result = self.checkers.statuses.check_published(self.now, host, local, leads, has_led);
        self.check(result);
    }

    /// Checks a process after it has handled an input.
    pub(crate) fn observe(&mut self, host: usize, leadership_changed: bool) {
        let state = &self.hosts[host];
        let clock = state.clock;
        let local = clock.local(self.now);
        let Some(process) = &state.process else { return };
        let nonce = process.boot.nonce;
        let core = process.node.core();
        let lease = core.lease().map(|lease| lease.ends_at).filter(|end| local < *end);
        let term = core.leading_term();
        let reported = process.node.is_leader(local);
        if core.is_confirmed() {
            let result = self.checkers.outcomes.check_confirmed(self.now, core.voters().id);
            self.check(result);
        }
        match lease {
            _ if reported != lease.is_some() => {
                let detail =
                    format!("host {host} reports is_leader={reported}, but its lease is {lease:?}");
                self.check(Err(Violation { at: self.now, rule: "I10", detail }));
            }
            None => {
                self.checkers.leases.on_lease_end(self.now, host);
                self.checkers.releases.on_lease_end(self.now, nonce);
            }
            Some(_) if term != self.leading[host] => {
                let reported = self.leading[host];
                let detail =
                    format!("host {host} leads term {term:?} but has reported {reported:?}");
                self.check(Err(Violation { at: self.now, rule: "I10", detail }));
            }
            Some(end) => {
                let held = HeldLease { nonce, term: term.unwrap_or(0), until: clock.real(end) };
                let result = self.checkers.leases.on_lease(self.now, host, held);
                self.check(result);
                let result = self.checkers.releases.on_lease(self.now, host, held);
                self.check(result);
            }
        }
        self.check_promises(host);
        if leadership_changed || self.steps.is_multiple_of(STATUS_EVERY) {
            self.take_status(host, lease.is_some());
        }
    }

    /// Samples, checks and publishes the status of a process.
    fn take_status(&mut self, host: usize, leads: bool) {
        let local = self.hosts[host].clock.local(self.now);
        let Some(process) = &self.hosts[host].process else { return };
        let status = process.node.status(local);
        self.check(statuses::check_status(self.now, host, &status, local, leads));
        let result = self.checkers.bounds.check_status(self.now, host, &status);
        self.check(result);
        if let Some(published) = self.mutator.alter_status(Published::from_status(&status)) {
            self.checkers.statuses.on_publish(host, published);
        }
        for member in &status.members {
            let Some(sequence) = member.sequence else { continue };
            let (reachable, left) = (member.health.is_reachable(), member.health == Health::Left);
            let now = self.now;
            let result = self
                .checkers
                .resurrection
                .check_member(now, host, member.id, sequence, reachable, left);
            if left {
                self.coverage.hit(CoveragePoint::MemberLeft);
            }
            self.check(result);
        }
        self.compare_members(host, &status);
    }

    /// After healing, checks a host's view of the other members and of the leader.
    fn compare_members(&mut self, host: usize, status: &Status) {
        let Some((_, healed, _)) = &self.healed else { return };
        if self.checkers.agreement.is_none() || !healed.contains(&host) {
            return;
        }
        let local = self.hosts[host].clock.local(self.now);
        let mut disagreement = None;
        // While the twin runs, and for a while afterwards, gossip about either process may reach
        // any node.
        if self.hosts.last().is_some_and(|twin| twin.process.is_some()) {
            self.twin_visible_until = self.now + 4 * self.options.lease_range().1;
        }
        let twinned_host = self.options.twin.filter(|_| self.now < self.twin_visible_until);
        let others = healed.iter().filter(|&&other| other != host && Some(other) != twinned_host);
        for &other in others {
            let Some(boot) = self.boots[other] else { continue };
            let name = self.hosts[other].id;
            match status.member(name) {
                Some(member) if member.accusations.suppressed_until.is_some() => {}
                Some(member)
                    if member.health.is_reachable() && member.sequence == Some(boot.sequence) => {}
                member => {
                    let seen = member.map(|member| (member.health, member.sequence));
                    disagreement =
                        Some(format!("sees {name} as {seen:?}, but its boot is {boot:x?}"));
                }
            }
        }
        let leads = self.checkers.leases.leader(self.now).map(|(leader, _)| leader);
        let leader = leads.filter(|leader| healed.contains(leader)).map(|host| self.hosts[host].id);
        let (leads, now) = (leads.map(|leads| self.hosts[leads].id), self.now);
        let is_recent = leads
            .zip(self.checkers.agreement.as_mut())
            .is_some_and(|(leads, agreement)| agreement.is_recent_leader(now, leads));
        let reported = status.leader_at(local);
        if let (Some(leader), Some(reported)) = (leader, reported)
            && leader != reported
            && !is_recent
        {
            disagreement = Some(format!("reports {reported} as leader, but {leader} leads"));
        }
        if let Some(agreement) = &mut self.checkers.agreement {
            let is_correct = leader.is_none() || reported.is_some();
            let result = agreement.on_leader_report(self.now, host, is_correct);
            self.check(result);
        }
        let Some(difference) = disagreement else { return };
        if let Some(agreement) = &mut self.checkers.agreement {
            let result = agreement.on_disagreement(self.now, host, &difference);
            self.check(result);
        }
    }

    /// Checks that a quorum backs the current lease, after the lease or a commitment may have
    /// changed (I3).
    pub(crate) fn check_promises(&mut self, host: usize) {
        let commitment = self.commitment(&self.hosts[host]);
        let changed = core::mem::replace(&mut self.commitments[host], commitment) != commitment;
        let leader = self.checkers.leases.leader(self.now);
        let set = leader.map(|(leader, _)| self.hosts[leader].voters()).unwrap_or_default();
        let covered = leader.map(|(leader, held)| (leader, held, set));
        if self.checked_lease == covered && !changed {
            return;
        }
        let last = core::mem::replace(&mut self.checked_lease, covered.clone());
        let Some((leader, held, set)) = covered else { return };
        match last {
            Some((last_leader, _, last)) if last_leader == leader && last.id == set.id => {}
            Some((last_leader, _, last)) if last_leader == leader => {
                self.lease_before_change = Some((held.until, last));
            }
            _ => self.lease_before_change = None,
        }
        let id = self.hosts[leader].id;
        let covered_by = |set: &VoterSet| {
            let commitment_of = |host: usize| {
                // A voter that has lost its registered store cannot cast a vote that counts.
                if self.is_voter_of(set, host) {
                    self.commitments[host]
                } else {
                    Commitment::CANNOT_VOTE
                }
            };
            let is_member = |host: &usize| {
                self.hosts[*host].id_owner == *host && set.contains(self.hosts[*host].id)
            };
            let voters =
                (0..self.hosts.len()).filter(is_member).map(|host| (host, commitment_of(host)));
            promises::check(self.now, id, held, set.quorum(), &voters.collect::<Vec<_>>())
        };
        // A voter change does not shorten the lease, so the previous voters count until it expires.
        let previous_voters =
            self.lease_before_change.as_ref().filter(|(until, _)| held.until <= *until);
        let result = covered_by(&set).or_else(|violation| {
            previous_voters.map_or(Err(violation), |(_, set)| covered_by(set))
        });
        self.check(result);
    }

    /// Returns what currently prevents a voter from voting for another candidate.
    fn commitment(&self, state: &Host) -> Commitment {
        let local = state.clock.local(self.now);
        let real = |at| state.clock.real(at);
        if let Some(process) = &state.process {
            let core = process.node.core();
            let promise = core.promise(local);
            return Commitment {
                promised: promise.map(|promise| (promise.to, promise.nonce, real(promise.until))),
                abstains_until: core.abstains_until(local).map_or(0, real),
            };
        }
        let restored = state.expected_recovery(local);
        let Some(record) = restored.record else { return Commitment::CANNOT_VOTE };
        match restored.promise {
            RestoredPromise::Exact(promise) => Commitment {
                promised: promise.map(|promise| (promise.to, promise.nonce, real(promise.until))),
                abstains_until: 0,
            },
            RestoredPromise::Unknown { last_possible } => {
                let abstains_until = real(last_possible + record.longest_lease);
                Commitment { promised: None, abstains_until }
            }
        }
    }

    /// Checks a record that a process is about to write (I6).
    pub(crate) fn check_record_write(&mut self, host: usize, record: VoteRecord) {
        let state = &self.hosts[host];
        let local = state.clock.local(self.now);
        let Some(process) = &state.process else { return };
        let is_own_vote = record.voted_for == Some(state.id) && record.nonce == process.boot.nonce;
        let quorum = state.voters().quorum();
        // Match by name, since a voter may have lost its disk after granting the pre-vote.
        let other_voters = self.other_voters(host);
        let leads = process.node.is_leader(local);
        let highest_term = process.highest_term;
        let now = self.now;
        if is_own_vote && record.term > highest_term.unwrap_or(0) && !leads {
            let result =
                self.checkers.pre_votes.on_campaign(now, host, record.term, quorum, &other_voters);
            self.check(result);
        }
        if let Some(process) = &mut self.hosts[host].process {
            process.highest_term = Some(highest_term.unwrap_or(0).max(record.term));
        }
    }

    /// Returns the other voters in a host's voter set.
    fn other_voters(&self, host: usize) -> Vec<usize> {
        let (set, me) = (self.hosts[host].voters(), self.hosts[host].id_owner);
        let is_other = |other: &usize| {
            let state = &self.hosts[*other];
            *other != me && state.id_owner == *other && set.contains(state.id)
        };
        (0..self.hosts.len()).filter(is_other).collect()
    }

    /// Marks a host as faulty from now until `duration` has passed.
    pub(crate) fn mark_faulty(&mut self, host: usize, duration: Nanos) {
        self.checkers.retention.mark_faulty(host, self.now + duration);
    }

    /// Checks that a lease expiry was justified by faults (I7).
    fn check_expiry(&mut self, host: usize) {
        let set = self.hosts[host].voters();
        let works = |host: usize| {
            let process = self.hosts[host].process.as_ref();
            process.is_some_and(|process| process.node.core().store_works())
        };
        let is_healthy = |other: &usize| self.is_voter_of(&set, *other) && works(*other);
        let others = (0..self.hosts.len()).filter(|other| *other != host).filter(is_healthy);
        let others: Vec<usize> = others.collect();
        if !works(host) {
            return;
        }
        match self.checkers.retention.check_expiry(self.now, host, set.quorum(), &others) {
            Ok(true) => self.coverage.hit(CoveragePoint::HealthyLeaderLostQuorum),
            Ok(false) => {}
            Err(violation) => self.check(Err(violation)),
        }
    }

    /// Passes an event emitted by a node to the checkers and coverage counters.
    pub(crate) fn on_event(&mut self, host: usize, event: &Event) {
        self.note(host, || format!("** {event:?}"));
        if let Some(transcript) = &mut self.transcript {
            let state = &self.hosts[host];
            transcript.record_event(self.now, state.id, &state.name, event);
        }
        let event = match event {
            Event::Election(event) => event,
            Event::Member(event) => return self.on_member_event(host, event),
            Event::Lock(_) | Event::MachineAdmitted { .. } | Event::AdminCommand(_) => return,
            Event::ForeignAddress { .. } => {
                return self.coverage.hit(CoveragePoint::ForeignAddress);
            }
        };
        match event {
            ElectionEvent::CampaignStarted { .. } => self.campaigns[host] += 1,
            ElectionEvent::ElectionStarted { .. } => {
                let now = self.now;
                self.checkers.liveness.iter_mut().for_each(|liveness| liveness.on_campaign(now));
            }
            ElectionEvent::TransferEnded {
                cause: LossCause::Triggered, to: None, outcome, ..
            } if *outcome == TransferOutcome::Released => {
                let detail = format!("host {host} stepped down for a trigger without a successor");
                self.check(Err(Violation { at: self.now, rule: "I7", detail }));
            }
            _ => {}
        }
        let point = match event {
            ElectionEvent::LeadershipGained { term, .. } => {
                self.leading[host] = Some(*term);
                self.checkers.preemptions.on_leader(self.now, host, self.hosts[host].id_owner);
                self.checkers.retention.on_leadership_gained(self.now, host);
                if self.checkers.leader_work.is_stopped() {
                    self.coverage.hit(CoveragePoint::ElectedDuringStop);
                    if self.mutator.has(Mutation::IgnoresWorkStop) {
                        self.start_work(host, *term);
                    }
                }
                CoveragePoint::LeaderElected
            }
            ElectionEvent::TermRaised { term } => {
                self.leading[host] = Some(*term);
                CoveragePoint::TermRaisedWhileLeading
            }
            ElectionEvent::LeadershipLost { cause, .. } => {
                self.leading[host] = None;
                self.losses[host] += 1;
                self.last_loss = Some(*cause);
                self.on_leadership_lost(host, *cause);
                match cause {
                    LossCause::LeaseExpired => {
                        self.check_expiry(host);
                        CoveragePoint::LeaseLapsed
                    }
                    _ => CoveragePoint::LeaderStopped,
                }
            }
            ElectionEvent::ElectionLost { .. } => CoveragePoint::ElectionLost,
            ElectionEvent::VoteRefused { why, .. } => match why {
                Refusal::Promised { .. } => CoveragePoint::RefusedPromised,
                Refusal::Voted => CoveragePoint::RefusedVoted,
                Refusal::Term => CoveragePoint::RefusedTerm,
                Refusal::Abstaining { .. } => CoveragePoint::RefusedAbstaining,
                Refusal::VoterSet => CoveragePoint::RefusedVoterSet,
                Refusal::Store | Refusal::LeaderAlive { .. } | Refusal::Lease => return,
            },
            ElectionEvent::PromiseReleased { .. } => CoveragePoint::PromiseReleased,
            ElectionEvent::ClusterBootstrapped { .. } => {
                // docs/reference/leader-work.md: a stop is lost if the cluster is recreated.
                let mut records = self.hosts.iter().filter_map(|host| host.disk.record());
                if records.all(|record| record.voters.work_stop.is_none()) {
                    self.checkers.leader_work.on_start_requested();
                }
                CoveragePoint::ClusterBootstrapped
            }
            ElectionEvent::VotersChanged { joined: Some(_), .. } => CoveragePoint::VoterJoined,
            ElectionEvent::VotersChanged { .. } => CoveragePoint::VotersChanged,
            ElectionEvent::LeaseChanged { .. } => return,
            ElectionEvent::StoreHealth { works } => {
                self.mark_faulty(host, 0);
                if *works {
                    return;
                }
                CoveragePoint::StoreFailedEvent
            }
            ElectionEvent::LeaderChanged { leader: Some(leader), term } => {
                let (leader, term) = (*leader, *term);
                if let Some(leader_host) = self.hosts.iter().position(|host| host.id == leader) {
                    self.checkers.preemptions.on_leader(self.now, host, leader_host);
                }
                self.check_reported_leader(host, leader, term);
                return;
            }
            ElectionEvent::CampaignStarted { .. }
            | ElectionEvent::ElectionStarted { .. }
            | ElectionEvent::TransferEnded { .. }
            | ElectionEvent::LeaderChanged { .. }
            | ElectionEvent::WorkControlled { .. }
            | ElectionEvent::WorkStopped { .. }
            | ElectionEvent::WorkStarted { .. }
            | ElectionEvent::VoteGranted { .. } => return,
        };
        self.coverage.hit(point);
    }

    /// Checks that a reported leader really has led the reported term (I10).
    fn check_reported_leader(&mut self, host: usize, leader: NodeId, term: u64) {
        let has_led = match self.leading[host].filter(|_| self.hosts[host].id == leader) {
            Some(leading) => leading == term,
            None => self.has_led(leader, term),
        };
        if !has_led {
            let detail = format!(
                "host {host} reports {leader} as leader of term {term}, which it never led"
            );
            self.check(Err(Violation { at: self.now, rule: "I10", detail }));
        }
    }

    pub(crate) fn has_led(&self, name: NodeId, term: u64) -> bool {
        let leader = self.checkers.leases.leader_of(term);
        leader.is_some_and(|leader| self.hosts[leader].id == name)
    }

    fn on_member_event(&mut self, host: usize, event: &membership::Event) {
        use membership::Event;
        let point = match event {
            Event::MemberSuspected { .. } => CoveragePoint::MemberSuspected,
            Event::MemberDied { member, .. } => {
                *self.deaths.entry((host, *member)).or_default() += 1;
                CoveragePoint::MemberDied
            }
            Event::MemberRefuted { .. } => CoveragePoint::MemberRefuted,
            Event::MemberMoved { .. } => CoveragePoint::MemberMoved,
            Event::NameInConflict { .. } => CoveragePoint::NameInConflict,
            Event::NameTaken { .. } => {
                // The driver exits immediately in this case.
                if let Some(process) = &self.hosts[host].process {
                    let (epoch, down) = (process.epoch, self.options.lease);
                    self.schedule_at(self.now + MS, Action::Exit { host, epoch, down });
                }
                CoveragePoint::NameTaken
            }
            Event::MemberJoined { .. }
            | Event::SuspicionConfirmed { .. }
            | Event::MemberSuppressed { .. }
            | Event::MemberLeft { .. }
            | Event::MemberRestarted { .. }
            | Event::AddressRefused { .. } => return,
        };
        self.coverage.hit(point);
    }
}
