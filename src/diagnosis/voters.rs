//! Reports voters that are missing or drained, or whose votes do not count.

use ringrift_proto::node::status::{VoteProblem, VoterStatus};
use ringrift_proto::node::{describe_unresponsive, format_list, stranger_warning};
use ringrift_proto::time::format_duration;
use ringrift_proto::transport_choice::is_stream_address;
use ringrift_wire::{Eligibility, NodeId};

use super::advice::{admin_command, command, list_nodes, rescue_remedy, unreachable_remedy};
use super::{Kind, PERSISTENCE_THRESHOLD, Problems};
use crate::state::summary::duration;

impl Problems<'_> {
    pub(super) fn check_voters(&mut self) {
        self.check_suppressed_voters();
        self.check_missing_voters();
        self.check_excluded_standbys();
        self.check_lost_stores();
        for voter in &self.view.status.voters {
            self.check_vote(voter);
        }
        self.check_foreign_members();
        self.check_voter_sets();
        self.check_drained();
        self.check_drained_successors();
        self.check_health();
        self.check_remote_work_failures();
        self.check_voter_connectivity();
        self.check_redundancy();
    }

    /// Reports voters that respond again but are still listed as dead, because flap damping has
    /// suppressed them.
    fn check_suppressed_voters(&mut self) {
        let view = self.view;
        for id in view.status.voters.iter().map(|voter| voter.id) {
            let Some(until) = view.status.suppressed_until(id) else { continue };
            let text = format!(
                "{id} is responding again after repeated outages. It votes and may lead, but is \
                 listed as dead until it has been stable for another {}",
                format_duration(view.now.until(until))
            );
            let fix = format!("If the outages continue, check the network and the load of {id}");
            self.add(Kind::VotersMissing, text, fix);
        }
    }

    /// Reports unreachable voters, unless a more specific problem covers them.
    fn check_missing_voters(&mut self) {
        let view = self.view;
        let lost_leader = view.lost_leader().map(|leader| leader.id);
        let mut missing = self.without_unreadable(self.unreachable_voters());
        missing.retain(|&id| lost_leader != Some(id));
        let Some(&dead_voter) = missing.first() else { return };
        if !view.quorum_ok || view.status.bootstrap.is_some() {
            return;
        }

        let text = self.describe_silence(&missing) + self.bare_quorum_warning();
        let mut fix = unreachable_remedy(self.context, &missing);
        if let Some(advice) = self.replacement_advice(dead_voter) {
            fix += &format!(". {advice}");
        }
        self.add(Kind::VotersMissing, text, fix);
    }

    /// Reports the live standbys that the leader would not promote, before a voter is lost.
    fn check_excluded_standbys(&mut self) {
        let status = self.view.status;
        // The leader's view decides, and a worker may see a node at another address.
        if !status.voter_set.contains(status.node) {
            return;
        }

        let mut unlisted = Vec::new();
        let mut undialled = Vec::new();
        for &id in &status.excluded_standbys {
            match status.member(id).and_then(|member| member.address) {
                Some(address) if !is_stream_address(address) => {
                    unlisted.push(format!("{id} at {}", address.ip()));
                }
                _ => undialled.push(id.to_string()),
            }
        }

        if !unlisted.is_empty() {
            let text = format!(
                "{} cannot replace a voter: without a gossip key, a standby is not promoted at an \
                 unlisted public address",
                list_nodes(&unlisted)
            );
            let fix = "If the machine is yours, list that address under `hosts` on every node, or \
                       give all nodes a key. If a firewall protects the port, set \
                       `allow_public_plaintext: true` instead";
            self.add(Kind::StandbyExcluded, text, fix.to_owned());
        }
        if !undialled.is_empty() {
            let text = format!(
                "{} cannot replace a voter: without a gossip key, a standby is not promoted if it \
                 is reachable only through its own outbound connections",
                list_nodes(&undialled)
            );
            let fix = "Give all nodes a key, or run such a node with `--non-voting`";
            self.add(Kind::StandbyExcluded, text, fix.to_owned());
        }
    }

    /// Recommends a reachable standby in place of `old`, if possible one that the zones allow.
    fn replacement_advice(&self, old: NodeId) -> Option<String> {
        let view = self.view;
        let standbys = view.status.standbys.iter().copied().filter(|&id| view.is_reachable(id));
        let new = standbys.min_by_key(|&id| self.zone_gaining_majority(old, id).is_some())?;

        let replace = admin_command(self.context, &format!("voters replace {old} {new}"));
        Some(match self.zone_gaining_majority(old, new) {
            None => format!("If {old} is permanently gone: {replace}"),
            Some(zone) => format!(
                "If {old} is permanently gone, replace it, preferably with a machine outside zone {zone}. \
                 This command would give that zone a majority of the voters: {replace}"
            ),
        })
    }

    /// Returns the zone of `new` if it would gain a voter by replacing `old`, and then have a majority.
    /// The leader makes no such replacement automatically, but `voters replace` does not check zones.
    fn zone_gaining_majority(&self, old: NodeId, new: NodeId) -> Option<&str> {
        let zone = self.zone_of(new)?;
        if self.zone_of(old) == Some(zone) {
            return None;
        }

        let voters_in_zone = self.voters_where(|voter| self.zone_of(voter.id) == Some(zone)).len();
        (voters_in_zone + 1 >= self.view.status.quorum).then_some(zone)
    }

    fn zone_of(&self, id: NodeId) -> Option<&str> {
        self.context.info.config.hosts.get(&id)?.zone.as_deref()
    }

    /// Returns the unreachable voters.
    pub(super) fn unreachable_voters(&self) -> Vec<NodeId> {
        self.voters_where(|voter| !self.view.is_reachable(voter.id))
    }

    fn describe_silence(&self, ids: &[NodeId]) -> String {
        let view = self.view;
        describe_unresponsive(view.now, ids, |&id| {
            view.status.member(id).and_then(|member| member.last_heard)
        })
    }

    /// Returns a warning to append if only a bare quorum is left, otherwise the empty string.
    pub(super) fn bare_quorum_warning(&self) -> &'static str {
        let view = self.view;
        let is_operational = view.quorum_ok && view.status.bootstrap.is_none();
        if is_operational && view.voters_alive == view.status.quorum {
            ". If one more voter fails, no leader can be elected"
        } else {
            ""
        }
    }

    /// Reports voters that have lost their vote store, if no quorum is left to elect a leader that
    /// could readmit them.
    fn check_lost_stores(&mut self) {
        let view = self.view;
        let lost = self.voters_where(|voter| voter.problem == Some(VoteProblem::LostStore));
        if lost.is_empty() || view.quorum_ok {
            return;
        }

        let (have, them) = if lost.len() == 1 { ("has", "it") } else { ("have", "them") };
        let text = format!(
            "{} {have} lost the vote store, and no quorum is left to readmit {them}",
            format_list(&lost)
        );
        self.add(Kind::VoteNotCounted, text, rescue_remedy(self.context));
    }

    /// Reports a voter that is reachable, but whose vote does not count.
    fn check_vote(&mut self, voter: &VoterStatus) {
        if let Some(text) = self.store_failure(voter) {
            self.report_store_failure(voter, text);
            return;
        }

        let Some(problem) = &voter.problem else { return };
        let id = voter.id;
        let (description, fix) = match problem {
            VoteProblem::LostStore if !self.view.quorum_ok => return,
            VoteProblem::LostStore => {
                ("has lost its vote store, and will vote again once the leader readmits it", None)
            }
            VoteProblem::Unacknowledged => {
                self.report_unacknowledged(id);
                return;
            }
            VoteProblem::Returning => {
                ("has a new address, and will vote again once the leader readmits it", None)
            }
            VoteProblem::Moved => (
                "responds from an address other than its registered one, so it cannot vote",
                self.move_advice(id),
            ),
            VoteProblem::Undialled => (
                "is reachable only through its own outbound connections, so it cannot vote without a \
                 gossip key",
                Some("Give all nodes a key: `ringrift-p2p keygen`".to_owned()),
            ),
        };
        self.add(Kind::VoteNotCounted, format!("{id} {description}"), fix);
    }

    /// Says how to admit a voter at the undeclared address from which it responds.
    fn move_advice(&self, id: NodeId) -> Option<String> {
        let address = self.context.gossip_address(id)?;
        let add = admin_command(self.context, &format!("voters add {id}={address}"));
        let has_key = self.context.info.keys.load().required.is_some();
        Some(match stranger_warning(id.as_str(), address) {
            Some(warning) if !has_key => format!("{warning}. Only if {id} has moved there: {add}"),
            _ => format!("If it has moved: {add}"),
        })
    }

    /// Describes why another voter cannot write its vote store, if that is the case.
    fn store_failure(&self, voter: &VoterStatus) -> Option<String> {
        let id = voter.id;
        let view = self.view;
        if voter.is_self || !view.is_reachable(id) {
            return None;
        }

        let mut text = format!("{id} cannot write its vote store, so it cannot vote");
        if view.leader == Some(id) {
            text += ", and leads only until a successor can be elected";
        }
        if let Some(seen) = self.voter_summary(id) {
            return seen.faults.store_error.as_ref().map(|error| format!("{text}: {error}"));
        }

        // There is no summary without a leader, but a candidate learns why votes are refused.
        let (received_at, response) = voter.last_response?;
        let is_recent = view.now.since(received_at) < PERSISTENCE_THRESHOLD;
        if is_recent && response.is_store_failure() { Some(text) } else { None }
    }

    fn report_store_failure(&mut self, voter: &VoterStatus, text: String) {
        let fix = format!("Repair the disk that holds the data directory of {}", voter.id);
        self.add(Kind::VoteNotCounted, text, fix);
    }

    /// Reports a voter that responds to probes, but not to the leader's heartbeats.
    fn report_unacknowledged(&mut self, id: NodeId) {
        let Some(leader) = self.view.leader else { return };
        if self.unconnected_voters().contains(&[id.min(leader), id.max(leader)]) {
            return;
        }

        let mut text =
            format!("{id} responds to probes, but has not acknowledged the leader, {leader}");
        if let Some((_, age)) = self.summary
            && let Some(voter) = self.voter_summary(id)
            && let Some(seconds) = voter.unacknowledged_seconds
        {
            text += &format!(", for {}", format_duration(duration(seconds) + age));
        }
        text += self.bare_quorum_warning();

        let address = self.context.gossip_address(id).map(|address| format!(", {address}"));
        let fix = format!(
            "If a node of another cluster has taken its address{}, stop that node and start {id}. \
             Otherwise, for the cause: `ringrift-p2p status --why {id}`",
            address.unwrap_or_default()
        );
        self.add(Kind::VoteNotCounted, text, fix);
    }

    fn check_voter_sets(&mut self) {
        let mismatched = self.voters_where(|voter| voter.set_mismatch);
        if !mismatched.is_empty() {
            let have = if mismatched.len() == 1 { "has" } else { "have" };
            let text = format!(
                "{} {have} missed the latest change to the voter set",
                format_list(&mismatched)
            );
            self.add(Kind::VoterSetsDiffer, text, None);
        }
    }

    fn check_drained(&mut self) {
        let view = self.view;
        let mut drained =
            self.voters_where(|voter| voter.priority.eligibility == Eligibility::Drained);
        if let Some(leader) = view.leader
            && drained.contains(&leader)
        {
            drained.retain(|&id| id != leader);
            let text = format!("{leader} is drained, but leads until another voter can take over");
            self.add(Kind::Drained, text, command(self.context, leader, "resume"));
        }

        if let Some(first) = drained.first() {
            let (are, they) = if drained.len() == 1 { ("is", "it") } else { ("are", "they") };
            let text = format!(
                "{} {are} drained: {they} will not lead until resumed",
                format_list(&drained)
            );
            self.add(Kind::Drained, text, command(self.context, *first, "resume"));
        }

        let status = view.status;
        if status.drained && view.voter(status.node).is_none() {
            let text = format!(
                "{} is drained: it queues last for locks and jobs until resumed",
                status.node
            );
            self.add(Kind::Drained, text, command(self.context, status.node, "resume"));
        }
    }

    /// Reports drains that leave the leader without a successor. A cluster with only one voter that is
    /// meant to lead has none by design.
    fn check_drained_successors(&mut self) {
        let view = self.context.view;
        let Some(leader) = view.leader else { return };
        if self.context.electorate().has_candidate_besides(leader) {
            return;
        }

        let drained = self.voters_where(|voter| {
            voter.priority.eligibility == Eligibility::Drained
                && voter.id != leader
                && !self.context.never_leads(voter.id)
        });
        let reachable = drained.iter().find(|&&id| view.is_reachable(id));
        let Some(&first) = reachable.or(drained.first()) else { return };

        let are = if drained.len() == 1 { "is" } else { "are" };
        let text = format!(
            "If {leader} fails, no other voter can lead, because {} {are} drained",
            format_list(&drained)
        );
        self.add(Kind::NoSuccessor, text, command(self.context, first, "resume"));
    }

    /// Reports a two-machine cluster. The second machine looks like a spare, but failover needs a
    /// third, because one of two machines is not a majority.
    fn check_redundancy(&mut self) {
        let view = self.view;
        if view.peers.total() != 1 || view.status.bootstrap.is_some() {
            return;
        }

        let required_voters = match view.status.voters.as_slice() {
            [only] => format!("{}, the only voter,", only.id),
            [_, _] => "either of them".to_owned(),
            _ => return,
        };
        let text = format!(
            "Two machines cannot fail over: while {required_voters} is down, there is no leader"
        );
        let fix = "Add a third machine. A small one will do: `sudo ringrift-p2p setup --join TOKEN --witness`";
        self.add(Kind::NoRedundancy, text, fix.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;
    use ringrift_client::api::Problem;
    use ringrift_proto::membership::Health;
    use ringrift_proto::node::status::{LastResponse, Status};
    use ringrift_proto::transport_choice::stream_address;
    use ringrift_wire::{Eligibility, Refusal};

    use crate::diagnosis::problems;
    use crate::diagnosis::tests::{other_live_voter, texts};
    use crate::http::fixtures::{context, info_of};
    use crate::state::summary::LatestSummary;
    use crate::telemetry::fixtures::{self, NOW};
    use ringrift_client::api::summary::{Summary, VoterSummary, WorkSetup, WorkSummary};

    #[test]
    fn suppressed_voter_is_not_reported_as_unresponsive() {
        let mut status = fixtures::leader();
        let id = other_live_voter(&status);
        let voters_alive = status.voters_alive();
        let member = status.members.iter_mut().find(|member| member.id == id).unwrap();
        member.health = Health::Dead;
        member.accusations.responds_while_suppressed = true;
        member.accusations.suppressed_until = Some(NOW + Duration::from_secs(40));
        assert_eq!(status.voters_alive(), voters_alive);
        let texts = texts(&status, "voters_missing", id);
        assert!(matches!(&texts[..], [text] if text.contains("40 s")), "{texts:?}");
    }

    #[test]
    fn drained_leader_is_reported_as_leading() {
        let mut status = fixtures::leader();
        let (leader, other) = (status.node, other_live_voter(&status));
        for voter in &mut status.voters {
            voter.priority.eligibility = Eligibility::Drained;
        }

        for (id, expected) in [(leader, "leads until"), (other, "will not lead")] {
            let texts = texts(&status, "drained", id);
            assert!(matches!(&texts[..], [text] if text.contains(expected)), "{texts:?}");
        }
    }

    /// Returns the problems `no_successor` if each voter but the leader has this eligibility, except
    /// for the last, which is drained.
    fn no_successor(others: Eligibility, is_last_a_witness: bool) -> Vec<Problem> {
        let mut status = fixtures::follower();
        let leader = status.leader_at(NOW).unwrap();
        for voter in status.voters.iter_mut().filter(|voter| voter.id != leader) {
            voter.priority.eligibility = others;
        }
        let last = status.voters.iter_mut().rfind(|voter| voter.id != leader).unwrap();
        last.priority.eligibility = Eligibility::Drained;

        let setup = WorkSetup { never_leads: is_last_a_witness, ..WorkSetup::default() };
        let voters = [(last.id.to_string(), setup)].into();
        let work = Some(WorkSummary { voters, ..WorkSummary::default() });
        let summary = Summary { leader_id: leader.to_string(), work, ..Summary::default() };
        let info = info_of(&status);
        info.summary.store(LatestSummary { summary: Some((summary, NOW)), ..Default::default() });

        let mut problems = problems(&context(&status, &info));
        problems.retain(|problem| problem.code == "no_successor");
        problems
    }

    #[test]
    fn drains_warn_only_if_they_leave_no_successor() {
        for (others, is_witness, expected) in [
            (Eligibility::Eligible, false, 0),
            (Eligibility::Unhealthy, false, 0),
            (Eligibility::Drained, false, 1),
            (Eligibility::NeverLeads, false, 1),
            (Eligibility::NeverLeads, true, 0),
        ] {
            let problems = no_successor(others, is_witness);
            assert_eq!(problems.len(), expected, "{others:?}, {is_witness}: {problems:?}");
        }
    }

    /// Returns the code of each problem that mentions a vote store.
    fn codes(status: &Status, summary: Option<Summary>) -> Vec<String> {
        let info = info_of(status);
        let summary = summary.map(|summary| (summary, NOW));
        info.summary.store(LatestSummary { summary, ..LatestSummary::default() });
        let mut problems = problems(&context(status, &info));
        problems.retain(|problem| problem.text.contains("vote store"));
        problems.into_iter().map(|problem| problem.code).collect()
    }

    #[test]
    fn failed_disk_of_another_voter_is_a_warning() {
        let mut status = fixtures::follower();
        let leader = status.leader_at(NOW).unwrap();
        assert!(codes(&status, None).is_empty());

        let mut voter = VoterSummary::default();
        voter.faults.store_error = Some("I/O error".to_owned());
        let (leader_id, voters) = (leader.to_string(), [(leader.to_string(), voter)].into());
        let summary = Summary { leader_id, voters, ..Summary::default() };
        assert_eq!(codes(&status, Some(summary)), ["vote_not_counted"]);

        let voter = status.voters.iter_mut().find(|voter| voter.id == leader).unwrap();
        voter.last_response = Some((NOW, LastResponse::PreVoteRejected(Refusal::Store)));
        assert_eq!(codes(&status, None), ["vote_not_counted"]);
    }

    #[test]
    fn standby_that_its_address_excludes_is_named() {
        let mut status = fixtures::leader();
        let id = other_live_voter(&status);
        assert_eq!(texts(&status, "standby_excluded", id), [""; 0]);

        status.excluded_standbys = vec![id];
        let public = "203.0.113.4:8770".parse().unwrap();
        for (address, expected) in [(public, "at 203.0.113.4"), (stream_address(1), "outbound")] {
            let member = status.members.iter_mut().find(|member| member.id == id).unwrap();
            member.address = Some(address);
            let texts = texts(&status, "standby_excluded", id);
            assert!(matches!(&texts[..], [text] if text.contains(expected)), "{texts:?}");
        }
    }
}
