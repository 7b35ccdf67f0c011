//! Decides whether the work that was healthy before a rollout still is.

use ringrift_client::api::summary::{WorkState, WorkSummary};
use ringrift_client::api::{Ineligibility, LocksResponse, ServiceInfo, StatusResponse, VoterInfo};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

use crate::state::services::is_healthy_name;
use crate::work::policy::SETTLING_TIME;

/// The parts of a cluster that were healthy.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Health {
    pub(super) has_leader: bool,
    /// Whether the leader's work served, or there was none.
    work: bool,
    /// Whether there was work, and it served.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    was_serving: bool,
    /// How long its program had been running, up to [`SETTLING_TIME`].
    settled_seconds: f64,
    /// The voters that passed their own health check.
    voters: BTreeSet<String>,
    services: BTreeSet<String>,
    /// The services that another machine could have taken over.
    services_with_successor: BTreeSet<String>,
}

impl Health {
    /// Records what is healthy now.
    pub(super) fn observe(status: &StatusResponse, locks: &LocksResponse) -> Self {
        let work = leader_work(status);
        let mut health = Self {
            has_leader: status.leader_id.is_some(),
            work: work
                .is_some_and(|work| matches!(work.state, WorkState::Serving | WorkState::Idle)),
            was_serving: work.is_some_and(|work| work.state == WorkState::Serving),
            settled_seconds: running_seconds(status)
                .unwrap_or(0.0)
                .min(SETTLING_TIME.as_secs_f64()),
            ..Self::default()
        };

        for (name, voter) in status.voters.iter() {
            if voter.alive && voter.ineligible.is_none() {
                health.voters.insert(name.clone());
            }
        }
        for service in locks.services.iter().filter(|service| is_served(service)) {
            health.services.insert(service.lock.clone());
            if service.successor.is_some() {
                health.services_with_successor.insert(service.lock.clone());
            }
        }
        health
    }

    /// Also expects everything that was healthy `earlier`.
    pub(super) fn expect_all_of(&mut self, earlier: &Self) {
        self.expect_work_of(earlier);
        self.has_leader |= earlier.has_leader;
        self.settled_seconds = self.settled_seconds.max(earlier.settled_seconds);
        self.voters.extend(earlier.voters.clone());
        self.services.extend(earlier.services.clone());
        self.services_with_successor.extend(earlier.services_with_successor.clone());
    }

    /// Also expects the leader's work to be as healthy as it was `earlier`.
    pub(super) fn expect_work_of(&mut self, earlier: &Self) {
        self.work |= earlier.work;
        self.was_serving |= earlier.was_serving;
    }

    /// Expects nothing of the leader's work, because the operator has agreed to lose it.
    pub(super) fn waive_work(&mut self) {
        self.work = false;
        self.was_serving = false;
    }

    /// Checks the status of a node that has been restarted.
    pub(super) fn check_node(&self, status: &StatusResponse) -> Result<(), String> {
        if status.leader_id.is_none() {
            let reason = status.no_leader_reason.as_deref().unwrap_or_default();
            return Err(format!("it knows no leader: {reason}"));
        }

        if self.voters.contains(&status.node_id)
            && let Some(voter) = status.voters.get(&status.node_id)
            && voter.ineligibility() == Some(Ineligibility::Unhealthy)
        {
            return Err("it fails its health check".to_owned());
        }
        Ok(())
    }

    /// Returns whether the node that has sent `status` was a healthy voter, and is now failing.
    pub(super) fn has_lost_voter(&self, status: &StatusResponse) -> bool {
        self.voters.contains(&status.node_id) && is_failing_voter(status)
    }

    /// Checks the leader's work and the services. `must_settle` is for work without a health check,
    /// where only the length of a run shows that it works.
    pub(super) fn check_work(
        &self,
        status: &StatusResponse,
        locks: &LocksResponse,
        must_settle: bool,
    ) -> Result<(), String> {
        self.check_leader_work(status, must_settle)?;

        for name in &self.services {
            let service = locks.services.iter().find(|service| service.lock == *name);
            let Some(service) = service.filter(|service| is_served(service)) else {
                return Err(format!("the service {name} has no healthy holder"));
            };
            if service.successor.is_none() && self.services_with_successor.contains(name) {
                return Err(format!("no other machine could take over the service {name}"));
            }
        }
        Ok(())
    }

    /// Like [`Self::check_work`], without the services.
    pub(super) fn check_leader_work(
        &self,
        status: &StatusResponse,
        must_settle: bool,
    ) -> Result<(), String> {
        if !self.work {
            return Ok(());
        }

        let work = leader_work(status).ok_or("the leader has not reported on its work")?;
        let leader = status.leader_id.as_deref().unwrap_or_default();
        if work.state == WorkState::Idle && self.was_serving {
            return Err(format!("{leader} leads, but has no work to run"));
        }
        if !matches!(work.state, WorkState::Serving | WorkState::Idle | WorkState::Stopped) {
            let reason = work.reason.as_deref().unwrap_or("its work does not serve");
            return Err(format!("{leader} leads, but {reason}"));
        }
        if must_settle
            && running_seconds(status).is_some_and(|seconds| seconds < self.settled_seconds)
        {
            return Err(format!(
                "the leader's program has not run for {:.0} s",
                self.settled_seconds
            ));
        }
        Ok(())
    }
}

/// Returns whether the node that has sent `status` is a voter whose work or health check has failed.
pub(super) fn is_failing_voter(status: &StatusResponse) -> bool {
    let ineligibility = status.voters.get(&status.node_id).and_then(VoterInfo::ineligibility);
    matches!(ineligibility, Some(Ineligibility::WorkFailed | Ineligibility::Unhealthy))
}

/// Returns the current leader's account of its work.
pub(super) fn leader_work(status: &StatusResponse) -> Option<&WorkSummary> {
    let summary = status.summary.as_ref()?;
    if status.leader_id.as_ref() != Some(&summary.leader_id) {
        return None;
    }
    summary.work.as_ref()
}

/// Returns the age of the current run of the leader's program.
fn running_seconds(status: &StatusResponse) -> Option<f64> {
    let work = leader_work(status).filter(|work| work.program.is_some())?;
    Some(work.running_seconds? + status.summary.as_ref()?.age_seconds)
}

fn is_served(service: &ServiceInfo) -> bool {
    service.health.as_deref().is_some_and(is_healthy_name)
}
