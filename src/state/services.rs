//! Evaluates the leader's record of each service, for `GET /locks`, the summary and the metrics.

use core::net::IpAddr;
use core::time::Duration;
use ringrift_client::api::summary::{
    FailingClaim, LapsingService, MissingClaim, StuckHolder, TiedPreference, UnreachableAddress,
    Unserved,
};
use ringrift_client::api::{CandidateInfo, ServiceInfo};
use ringrift_proto::locks::{
    CandidateStatus, LockStatus, STALE_AFTER, ServiceStatus, takeover_time,
};
use ringrift_proto::node::status::Health as MemberHealth;
use ringrift_proto::node::{Electorate, NoFailover, Status};
use ringrift_proto::time::Instant;
use ringrift_wire::{Candidate, Health, LAST_RANK, NodeId, Stage};
use std::collections::{BTreeMap, BTreeSet};

use super::Snapshot;
use super::stuck_holder;

/// The preference of the machines that `--prefer` does not list.
pub(crate) const UNLISTED: u8 = LAST_RANK - 1;

/// The time that a successor on a LAN needs to commit its grant and to probe for a duplicate address.
const START_TIME: Duration = Duration::from_millis(150);

/// A holder renews at least once a second, so after this long it has missed a renewal.
const OVERDUE_AFTER: Duration = Duration::from_secs(2);

/// Returns whether a holder has stopped renewing. That is evident sooner if its node does not
/// respond to probes either.
pub(crate) fn is_holder_silent(now: Instant, status: &Status, held: &LockStatus) -> bool {
    let member = status.member(held.grant.node);
    let is_unreachable = member
        .is_some_and(|member| !member.is_reachable() || member.health == MemberHealth::Suspect);
    let limit = if is_unreachable { OVERDUE_AFTER } else { STALE_AFTER };
    now.since(held.renewed_at) >= limit
}

/// Returns `false` for a plain lock or a job, which has a record only while its holder reports that it
/// is stuck.
pub(crate) fn is_service(record: &ServiceStatus) -> bool {
    let has_evidence = record.candidates.iter().any(|entry| entry.candidate.evidence.is_some());
    has_evidence || record.candidates.first().and_then(stuck_holder::survivors).is_none()
}

/// Describes every service if this node leads and has recovered the lock table.
pub(crate) fn describe_all(context: &Snapshot<'_>) -> Option<Vec<ServiceInfo>> {
    let view = &context.view;
    let services = view.lock_table()?.services.iter().filter(|record| is_service(record));
    let electorate = context.electorate();
    Some(
        services
            .map(|service| Service::new(view.now, view.status, service).describe(&electorate))
            .collect(),
    )
}

/// Whether a service works, according to the latest request of its holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Served,
    Unserved(Unserved),
    /// There is no evidence, because the client sends none or the holder has yet to renew.
    Unknown,
}

/// A service at one instant.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Service<'a> {
    status: &'a Status,
    pub(crate) record: &'a ServiceStatus,
    pub(crate) held: Option<&'a LockStatus>,
    is_silent: bool,
    /// The holder's report. `None` also if it has none, or has stopped renewing.
    holder: Option<&'a CandidateStatus>,
}

impl<'a> Service<'a> {
    /// Evaluates `record` against the leader's `status`.
    pub(crate) fn new(now: Instant, status: &'a Status, record: &'a ServiceStatus) -> Self {
        let index = status.locks.binary_search_by_key(&record.lock, |held| held.lock);
        let held = index.ok().map(|index| &status.locks[index]);
        let is_silent = held.is_some_and(|held| is_holder_silent(now, status, held));
        let holder = record.candidates.iter().find(|entry| entry.is_holder && !is_silent);
        Self { status, record, held, is_silent, holder }
    }

    /// Returns whether the holder renews the lock and reports that every part of the service works.
    pub(crate) fn verdict(self) -> Verdict {
        let candidates = &self.record.candidates;
        let Some(first) = candidates.first() else {
            return Verdict::Unserved(Unserved::NoHolder);
        };
        // The waiters matter only while there is no report from a holder.
        let sources = if first.is_holder { &candidates[..1] } else { candidates };
        let Some(evidence) = sources.iter().find_map(|entry| entry.candidate.evidence) else {
            return Verdict::Unknown;
        };

        if self.record.holder.is_none() {
            return Verdict::Unserved(Unserved::NoHolder);
        }
        if self.is_silent {
            return Verdict::Unserved(Unserved::Silent);
        }
        if let Some(cause) = self.missing_option() {
            return Verdict::Unserved(cause);
        }
        if !first.is_holder {
            // The holder has none of the options of a service, or has yet to renew with this leader.
            return Verdict::Unknown;
        }

        let is_healthy = first.candidate.health.is_healthy() || evidence.is_penalized;
        Verdict::Unserved(match evidence.stage {
            _ if !is_healthy => Unserved::Unhealthy,
            Stage::Waiting => Unserved::Unused,
            Stage::Assigning => Unserved::Assigning,
            Stage::Starting => Unserved::Starting,
            Stage::Claiming => Unserved::Claiming,
            Stage::Stopping => Unserved::Stopping,
            Stage::Serving => return Verdict::Served,
        })
    }

    /// Returns the option without which the holder gets no traffic, if another candidate has it.
    fn missing_option(self) -> Option<Unserved> {
        let candidates = &self.record.candidates;
        if candidates.iter().any(has_address) && !self.holder.is_some_and(has_address) {
            return Some(Unserved::NoAddress);
        }
        if candidates.iter().any(has_claim) && !self.holder.is_some_and(has_claim) {
            return Some(Unserved::NoClaim);
        }
        None
    }

    /// Returns whether no healthy machine has the service, or is about to get it.
    pub(crate) fn has_no_healthy_machine(self) -> bool {
        if self.record.holder.is_some() && self.holder.is_none() {
            // It has yet to renew with this leader, or else it is reported as a silent holder.
            return false;
        }

        // Drain outranks health, so a drained machine does not relieve an unhealthy one.
        let candidates = &self.record.candidates;
        let has_undrained = candidates.iter().any(|entry| !entry.is_drained && has_link(entry));
        !candidates.iter().any(|entry| is_promising(entry) && !(entry.is_drained && has_undrained))
    }

    /// Returns whether the service has a holder that has reported recently.
    pub(crate) const fn has_live_holder(self) -> bool {
        self.holder.is_some()
    }

    /// Describes the holder if it keeps the lock for processes that it cannot kill.
    pub(crate) fn stuck_holder(self) -> Option<StuckHolder> {
        stuck_holder::find(self.record.lock, self.holder?)
    }

    /// Returns the machine that would take over if the holder's were lost.
    pub(crate) fn successor(self, electorate: &Electorate<'_>) -> Result<NodeId, Obstacle> {
        let next = &self.record.candidates[self.next_in_queue().ok_or(Obstacle::NoCandidate)?];
        if !next.candidate.health.is_healthy() {
            return Err(Obstacle::Unhealthy);
        }
        // A virtual IP does not depend on Tailscale.
        if self.status.paths.stranded.contains_key(&next.node) && !has_address(next) {
            return Err(Obstacle::Stranded);
        }

        electorate.without(self.record.holder).map_err(Obstacle::NoLeader)?;
        Ok(next.node)
    }

    /// Returns how long it would take to replace the holder's machine.
    fn failover_time(self) -> Option<Duration> {
        let held = self.held?;
        let lease = if held.grant.node == self.status.node {
            self.status.election.lease_length
        } else {
            Duration::ZERO
        };
        Some(takeover_time(held, lease) + START_TIME)
    }

    /// Returns the index of the first candidate on a machine other than the holder's.
    pub(crate) fn next_in_queue(self) -> Option<usize> {
        self.record.candidates.iter().position(|entry| Some(entry.node) != self.record.holder)
    }

    /// Returns the index of the first candidate whose addresses differ from the first candidate's.
    pub(crate) fn first_disagreement(self) -> Option<usize> {
        let expected = addresses(self.record.candidates.first()?);
        self.record.candidates.iter().position(|entry| addresses(entry) != expected)
    }

    /// Returns the first machine that lacks the claim that another one has.
    pub(crate) fn missing_claim(self) -> Option<MissingClaim> {
        let claimant = self.record.candidates.iter().find(|entry| has_claim(entry))?;
        let other = self.record.candidates.iter().find(|entry| lacks_claim(entry))?;
        Some(MissingClaim {
            lock: self.record.lock.to_string(),
            missing_on: other.node.to_string(),
            present_on: claimant.node.to_string(),
        })
    }

    /// Describes the service if its holder's renewals arrive too late to keep its addresses.
    pub(crate) fn lapsing(self) -> Option<LapsingService> {
        let holder = self.holder.filter(|holder| holder.candidate.addresses.are_lapsing())?;
        Some(LapsingService { lock: self.record.lock.to_string(), holder: holder.node.to_string() })
    }

    /// Returns the first machine whose claim is failing.
    pub(crate) fn failing_claim(self) -> Option<FailingClaim> {
        let entry =
            self.record.candidates.iter().find(|entry| entry.candidate.marks.claim_failing)?;
        Some(FailingClaim { lock: self.record.lock.to_string(), node: entry.node.to_string() })
    }

    /// Returns the first address of a working holder for which a waiter gets no reply.
    pub(crate) fn unreachable_address(self) -> Option<UnreachableAddress> {
        let holder = self.holder?;
        // A machine without a link is reported as such.
        if !has_link(holder) {
            return None;
        }
        // The network is not to blame for an address that the holder does not have.
        if holder.candidate.addresses.are_lapsing() {
            return None;
        }

        let mut held = addresses(holder);
        // A holder whose command is stopping marks the addresses that it has removed.
        held.retain(|ip| holder.candidate.addresses.unreachable().all(|removed| removed != *ip));

        for waiter in &self.record.candidates {
            if waiter.node == holder.node || !has_link(waiter) {
                continue;
            }
            if let Some(address) =
                waiter.candidate.addresses.unreachable().find(|ip| held.contains(ip))
            {
                return Some(UnreachableAddress {
                    lock: self.record.lock.to_string(),
                    address: address.to_string(),
                    holder: holder.node.to_string(),
                    waiter: waiter.node.to_string(),
                });
            }
        }
        None
    }

    /// Returns the first two machines that have the same position in their `--prefer` lists.
    pub(crate) fn tied_preference(self) -> Option<TiedPreference> {
        let mut claims = BTreeMap::new();
        for entry in &self.record.candidates {
            let Some(position) = entry.candidate.preference else { continue };
            if position >= UNLISTED {
                continue;
            }

            let other = *claims.entry(position).or_insert(entry.node);
            if other != entry.node {
                let nodes = [other.min(entry.node), other.max(entry.node)];
                return Some(TiedPreference {
                    lock: self.record.lock.to_string(),
                    nodes: nodes.map(|node| node.to_string()),
                    position,
                });
            }
        }
        None
    }

    /// Returns the addresses that any candidate claims.
    pub(crate) fn claimed_addresses(self) -> BTreeSet<IpAddr> {
        self.record.candidates.iter().flat_map(|entry| entry.candidate.addresses.iter()).collect()
    }

    pub(crate) fn describe(self, electorate: &Electorate<'_>) -> ServiceInfo {
        let ServiceStatus { lock, holder, candidates, .. } = self.record;

        let mut info = ServiceInfo {
            lock: lock.to_string(),
            holder: holder.map(|holder| holder.to_string()),
            health: self.holder.map(|holder| holder.candidate.health.as_str().to_owned()),
            ..ServiceInfo::default()
        };

        match self.successor(electorate) {
            // A successor would suggest that the service is about to move.
            _ if self.stuck_holder().is_some() => {
                let reason = "its holder keeps the lock for a process that cannot be killed";
                info.no_failover_reason = Some(reason.to_owned());
            }
            Ok(node) => {
                info.successor = Some(node.to_string());
                info.failover_ms = self.failover_time().map(|time| time.as_millis() as u64);
            }
            Err(obstacle) => info.no_failover_reason = Some(obstacle.as_str().to_owned()),
        }

        info.candidates = candidates.iter().map(describe_candidate).collect();
        info.candidate_count = candidates.len();
        info.addresses =
            info.candidates.first().map(|first| first.addresses.clone()).unwrap_or_default();
        info
    }
}

/// Why no other machine could take over a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    NoCandidate,
    Unhealthy,
    Stranded,
    NoLeader(NoFailover),
}

impl Obstacle {
    const fn as_str(self) -> &'static str {
        match self {
            Self::NoCandidate => "no other machine is waiting for it",
            Self::Unhealthy => "no healthy machine is next in its queue",
            Self::Stranded => "the next machine in its queue is cut off from the tailnet",
            Self::NoLeader(NoFailover::NoQuorum) => "there is no quorum without its holder",
            Self::NoLeader(NoFailover::NoCandidate) => "no voter but its holder may lead",
            Self::NoLeader(NoFailover::Disconnected) => {
                "no voter that may lead is known to reach a quorum without its holder"
            }
        }
    }
}

fn is_promising(entry: &CandidateStatus) -> bool {
    // A program that fails everywhere keeps moving, and is unchecked whenever it starts.
    entry.candidate.health.is_healthy() && !entry.candidate.failed_recently
}

fn has_link(entry: &CandidateStatus) -> bool {
    entry.candidate.health != Health::Unable
}

fn has_address(entry: &CandidateStatus) -> bool {
    !entry.candidate.addresses.is_empty()
}

fn has_claim(entry: &CandidateStatus) -> bool {
    entry.candidate.evidence.is_some_and(|evidence| evidence.has_claim)
}

fn lacks_claim(entry: &CandidateStatus) -> bool {
    match entry.candidate.evidence {
        Some(evidence) => !evidence.has_claim,
        // A plain lock reports nothing at all. Any other client has not said whether it claims.
        None => entry.candidate == Candidate::default(),
    }
}

fn addresses(entry: &CandidateStatus) -> BTreeSet<IpAddr> {
    entry.candidate.addresses.iter().collect()
}

fn describe_candidate(entry: &CandidateStatus) -> CandidateInfo {
    let report = &entry.candidate;
    let reason = report.reason.as_str();
    CandidateInfo {
        node: entry.node.to_string(),
        health: report.health.as_str().to_owned(),
        reason: (!reason.is_empty()).then(|| reason.to_owned()),
        failed_recently: report.failed_recently,
        drained: entry.is_drained,
        preference: report.preference,
        addresses: addresses(entry).iter().map(ToString::to_string).collect(),
        unreachable: report.addresses.unreachable().map(|ip| ip.to_string()).collect(),
    }
}

/// Parses a candidate's health. A later release may send a name that this one does not know.
fn parse_health(name: &str) -> Option<Health> {
    [Health::Unchecked, Health::Passing, Health::Failing, Health::Unable]
        .into_iter()
        .find(|health| health.as_str() == name)
}

/// Returns whether a candidate passes its check, or has none.
pub(crate) fn is_healthy_name(health: &str) -> bool {
    parse_health(health).is_some_and(Health::is_healthy)
}

/// Describes what is wrong with a candidate as a clause, for example `b is drained`.
pub(crate) fn candidate_fault(candidate: &CandidateInfo) -> Option<String> {
    let CandidateInfo { node, health, reason, .. } = candidate;
    let state = match parse_health(health) {
        Some(Health::Unable) => "cannot hold it",
        Some(Health::Failing) | None => "is unhealthy",
        _ if candidate.failed_recently => "failed recently",
        _ if candidate.drained => return Some(format!("{node} is drained")),
        Some(Health::Passing | Health::Unchecked) => return None,
    };

    Some(match reason {
        // Backticks mark commands in our own text, and the reason is a peer's.
        Some(reason) => format!("{node} {state} ({})", reason.replace('`', "'")),
        None => format!("{node} {state}"),
    })
}
