//! Explains why there is no leader, in terms that an operator can act on.

use core::net::IpAddr;
use ringrift_wire::{Eligibility, NodeId};

use super::status::VoteProblem;
use super::{Node, RescueStatus, stranger_warning};
use crate::election::{BootstrapStatus, ElectionStatus, Ineligible};
use crate::membership::Member;
use crate::time::{Instant, format_duration};

impl Node {
    /// Explains why there is no leader. If there currently is one, the result is the explanation
    /// that applies once its lease has expired.
    pub(super) fn no_leader_reason(&self, now: Instant, election: &ElectionStatus) -> String {
        let remaining = |until: Instant| format_duration(now.until(until));
        if let Some(RescueStatus::InProgress(wait)) = &self.rescue_status {
            return format!("rescue: {}", wait.describe(now));
        }
        if let Some(reason) = self.no_quorum_reason(now) {
            return match &self.rescue_status {
                Some(RescueStatus::Aborted(aborted)) => format!("{reason}; {aborted}"),
                _ => reason,
            };
        }

        let core = self.core();
        if !core.is_voter() {
            return "no voter has reported a leader with a valid lease to this observer".to_owned();
        }

        let ineligible = election.ineligible;
        let store_problem = election.store_problem.as_deref();
        let explanation =
            ineligible.and_then(|cause| why_ineligible(cause, "this voter", now, store_problem));
        let cannot_vote = matches!(
            ineligible,
            Some(Ineligible::Stopping | Ineligible::StoreFailed | Ineligible::Abstaining { .. })
        );
        if cannot_vote && let Some(explanation) = &explanation {
            return explanation.clone();
        }

        if let Some(promise) = core.promise(now).filter(|promise| promise.to != self.id) {
            return format!(
                "the lease of the previous leader, {}, expires in at most {}; a new leader will then be elected",
                promise.to,
                remaining(promise.until)
            );
        }
        if election.in_progress {
            return "an election is in progress".to_owned();
        }

        let mut candidates = self.election.ranking(now);
        candidates.retain(|(id, priority)| {
            !priority.eligibility.is_excluded() && self.is_responsive(now, *id)
        });
        let candidates: Vec<NodeId> = candidates.into_iter().map(|(id, _)| id).collect();
        if matches!(ineligible, Some(Ineligible::Drained | Ineligible::NeverLeads)) {
            return self.ineligible_voter_reason(now, &candidates);
        }

        explanation.unwrap_or_else(|| match candidates.first() {
            Some(first) if *first != self.id => {
                format!("waiting for a higher-priority voter to campaign: {first}")
            }
            _ => "this voter has not won an election yet, and will campaign shortly".to_owned(),
        })
    }

    /// Explains, on a drained voter or a witness, why none of the `candidates` has been elected.
    /// They are the reachable voters that may lead.
    fn ineligible_voter_reason(&self, now: Instant, candidates: &[NodeId]) -> String {
        if candidates.is_empty() {
            return self.no_eligible_voter_reason(now);
        }

        format!(
            "this voter may not lead, and is waiting for {} to campaign",
            format_list(candidates)
        )
    }

    /// Explains why no reachable voter may lead, and how to get one that may.
    fn no_eligible_voter_reason(&self, now: Instant) -> String {
        let (mut drained, mut never_leading) = (Vec::new(), Vec::new());
        let (mut work_failed, mut unreachable) = (Vec::new(), Vec::new());
        for (id, priority) in self.election.ranking(now) {
            match priority.eligibility {
                Eligibility::NeverLeads => never_leading.push(id),
                Eligibility::Drained if self.is_responsive(now, id) => drained.push(id),
                Eligibility::WorkFailed if self.is_responsive(now, id) => work_failed.push(id),
                _ => unreachable.push(id),
            }
        }

        let remedy = if let Some(id) = drained.first() {
            format!("run `ringrift-p2p resume` on {id} to make it eligible")
        } else if let Some(id) = work_failed.first() {
            format!("{id} will try again, and `ringrift-p2p status` on it shows the failure")
        } else if let Some(id) = unreachable.first() {
            format!("start {id}, or repair its network")
        } else {
            "on a voter that should lead, run `sudo ringrift-p2p setup --witness=false`, or remove \
             `priority: never` and restart it"
                .to_owned()
        };

        let reasons = [
            ("drained", drained),
            ("leader work failed", work_failed),
            ("configured never to lead", never_leading),
            ("unreachable", unreachable),
        ];
        let reasons = reasons.iter().filter(|(_, ids)| !ids.is_empty());
        let reasons: Vec<String> =
            reasons.map(|(label, ids)| format!("{label}: {}", join_names(ids))).collect();
        format!("no reachable voter is eligible to lead ({}); {remedy}", reasons.join("; "))
    }

    /// Explains which voters are missing, or returns `None` if a quorum is reachable.
    pub(super) fn no_quorum_reason(&self, now: Instant) -> Option<String> {
        if let Some(bootstrap) = self.election.bootstrap_status() {
            return Some(bootstrap_reason(&bootstrap));
        }

        let is_responsive = |id: &NodeId| self.is_responsive(now, *id);
        let available = self.counted_voters().filter(is_responsive).count();
        let quorum = self.voters.quorum();
        if available >= quorum {
            return None;
        }

        let with_problem = |problem| {
            let has_problem = move |id: &NodeId| self.vote_problem(*id) == Some(problem);
            self.voters.ids().filter(has_problem).collect::<Vec<NodeId>>()
        };
        let lost_store = with_problem(VoteProblem::LostStore);
        let moved = with_problem(VoteProblem::Moved);
        let unresponsive: Vec<NodeId> =
            self.voters.ids().filter(|id| !is_responsive(id) && !lost_store.contains(id)).collect();

        let total = self.voters.len();
        let mut reason =
            format!("no quorum: {available} of {total} voters can vote (quorum {quorum})");
        if !unresponsive.is_empty() {
            let last_heard = |id: &NodeId| self.membership.member(*id)?.last_heard;
            reason += &format!("; {}", describe_unresponsive(now, &unresponsive, last_heard));
        }
        if !lost_store.is_empty() {
            reason += &format!("; vote store lost on {}", join_names(&lost_store));
        }
        if let Some(&id) = moved.first()
            && let Some(address) = self.membership.member(id).and_then(Member::address)
        {
            let add = format!("run `ringrift-p2p voters add {id}={address}`");
            reason += &match stranger_warning(id.as_str(), address) {
                Some(warning) if !self.setup().has_key => {
                    format!("; {warning}. Only if {id} has moved there, {add}")
                }
                _ => format!("; {id} has moved: {add}"),
            };
        }
        Some(reason)
    }
}

/// Explains what a node without a voter set is waiting for.
fn bootstrap_reason(bootstrap: &BootstrapStatus) -> String {
    let BootstrapStatus {
        unresponsive,
        mismatched,
        bootstrap_node,
        has_majority,
        needs_confirmation,
        is_exposed,
        exposed_voters,
    } = bootstrap;
    if !mismatched.is_empty() {
        return format!(
            "there is no cluster yet, and the configured voter list differs on {}; use the same \
             configuration file on all voters",
            join_names(mismatched)
        );
    }

    if unresponsive.is_empty() {
        let bootstrap_node =
            bootstrap_node.map_or_else(|| "a voter".to_owned(), |id| id.to_string());
        if *needs_confirmation {
            return format!(
                "this node has no vote history, and no other node has sent it a voter set. If it is merely \
                 cut off from its cluster, run `ringrift-p2p check --net`. If all voters have lost their \
                 data, run `ringrift-p2p voters init` on {bootstrap_node}, which starts a new cluster \
                 without the old one's locks or `work stop`"
            );
        }
        if *is_exposed {
            return exposure_reason(exposed_voters, &bootstrap_node);
        }
        return format!(
            "there is no cluster yet: {bootstrap_node} is about to bootstrap it. If it does not, \
             `ringrift-p2p status` there says why"
        );
    }

    let waiting = format!("there is no cluster yet: waiting for {}", join_names(unresponsive));
    let subject = if unresponsive.len() == 1 { "it is" } else { "they are" };
    if !has_majority {
        return format!(
            "{waiting}. If {subject} running, run `ringrift-p2p check --net` to diagnose the connection. \
             If {subject} permanently lost, not merely cut off, and `status` offers a rescue on no other node, \
             start a new cluster, without the old one's locks or `work stop`: list only the remaining machines \
             under `voters` and `hosts` in every configuration file, and restart the nodes"
        );
    }

    let unresponsive = unresponsive.iter().map(NodeId::as_str).collect::<Vec<_>>().join(",");
    format!(
        "{waiting}. Bootstrapping requires all voters. If {subject} running, run `ringrift-p2p check --net` \
         to diagnose the connection; if {subject} permanently lost, run \
         `ringrift-p2p voters init --missing {unresponsive}`"
    )
}

/// Explains why voters on public addresses do not bootstrap a cluster.
fn exposure_reason(exposed_voters: &[(NodeId, IpAddr)], bootstrap_node: &str) -> String {
    let addresses: Vec<_> = exposed_voters.iter().map(|(id, ip)| format!("{id} at {ip}")).collect();
    let addresses =
        if addresses.is_empty() { String::new() } else { format!(" ({})", addresses.join(", ")) };
    format!(
        "there is no cluster yet, because voters have public addresses{addresses} and there is no \
         gossip key. On every node, list the voters' private addresses under `hosts`, set \
         `gossip.key_file` to a key from `ringrift-p2p keygen`, or set `allow_public_plaintext: true` \
         if a firewall protects the port, and restart it. To restore a cluster as it was, run \
         `sudo ringrift-p2p voters init` on {bootstrap_node}"
    )
}

fn join_names(ids: &[NodeId]) -> String {
    ids.iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ")
}

/// Formats node IDs as `a`, `a and b` or `a, b and c`.
#[must_use]
pub fn format_list(ids: &[NodeId]) -> String {
    match ids {
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", join_names(first)),
        _ => join_names(ids),
    }
}

/// Describes unresponsive nodes, for example `b and c have not responded for 12 s`.
#[must_use]
pub fn describe_unresponsive(
    now: Instant,
    ids: &[NodeId],
    last_heard: impl Fn(&NodeId) -> Option<Instant>,
) -> String {
    let subject = format_list(ids);
    let have = if ids.len() == 1 { "has" } else { "have" };
    // Use the most recent contact. The others have been silent for at least as long.
    match ids.iter().filter_map(last_heard).max() {
        Some(heard) => {
            format!("{subject} {have} not responded for {}", format_duration(now.since(heard)))
        }
        None => format!("{subject} {have} not responded since this node started"),
    }
}

/// Explains why a voter is not eligible to lead. Returns `None` if the condition is transient, or
/// is itself the reason why there is no leader.
#[must_use]
pub fn why_ineligible(
    cause: Ineligible,
    subject: &str,
    now: Instant,
    store_problem: Option<&str>,
) -> Option<String> {
    let remaining = |until: Instant| format_duration(now.until(until));
    Some(match cause {
        Ineligible::Stopping => format!("{subject} is stopping"),
        Ineligible::Drained => format!(
            "{subject} is drained: an operator asked it not to lead; run `ringrift-p2p resume` on it to undo that"
        ),
        Ineligible::NeverLeads => {
            format!(
                "{subject} votes only: it is a witness, or is configured with `priority: never`"
            )
        }
        Ineligible::WorkFailed { until } if now < until => format!(
            "leader work failed on {subject}; it becomes eligible again in {}, or immediately after \
             `ringrift-p2p resume`",
            remaining(until)
        ),
        Ineligible::StoreFailed => format!(
            "the vote store of {subject} cannot be written: {}",
            store_problem.unwrap_or("see its log")
        ),
        Ineligible::Abstaining { until } if now < until => format!(
            "{subject} has restarted without a record of its last promise; it can vote again in {}",
            remaining(until)
        ),
        _ => return None,
    })
}
