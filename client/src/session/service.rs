//! Reports the health of a service with each lock request.

use core::net::IpAddr;
use core::time::Duration;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::elapsed;
use crate::api::{Evidence, Health, ServiceReport};
use crate::leadership::boot_clock;

/// The maximum number of virtual IPs of one service.
pub const MAX_ADDRESSES: usize = 4;

/// The options of a lock that guards a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// The virtual IPs that the holder assigns.
    pub addresses: Vec<IpAddr>,
    /// The preferred nodes, best first.
    pub prefer: Vec<String>,
    /// Whether the holder runs a program, which needs a grace period to stop.
    pub has_program: bool,
}

/// The health of this machine's service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// The state that the leader acts on.
    pub health: Health,
    /// Why it is not healthy. The whole cluster can read this.
    pub reason: Option<String>,
}

/// Everything that a machine reports about its part in a service, whether it holds the lock or waits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CandidateReport {
    /// The health of the service on this machine.
    pub condition: Condition,
    /// The addresses that this machine cannot reach while it waits.
    pub unreachable: Vec<IpAddr>,
    /// Whether this machine's claim is failing.
    pub is_claim_failing: bool,
    /// Whether this machine provides the service.
    pub evidence: Option<Evidence>,
}

impl CandidateReport {
    /// Returns whether the change from `last` must be sent immediately, instead of with the next
    /// renewal or long poll.
    #[must_use]
    pub fn is_urgent_after(&self, last: &Self) -> bool {
        self.condition.health != last.condition.health
            || self.unreachable != last.unreachable
            || self.is_penalized() != last.is_penalized()
    }

    fn is_penalized(&self) -> bool {
        self.evidence.is_some_and(|evidence| evidence.penalized)
    }
}

/// Follows the report that the owner of a session publishes.
#[derive(Debug, Default)]
pub(super) struct Reporter {
    /// The whole report. `updates` and `unreachable` each override a part of it.
    candidate: Option<watch::Receiver<CandidateReport>>,
    /// The value of `candidate` at the last report.
    reported_candidate: CandidateReport,
    updates: Option<watch::Receiver<Condition>>,
    /// The health in the last report.
    reported: Health,
    healthy_since: Option<Duration>,
    unreachable: Option<watch::Receiver<Vec<IpAddr>>>,
    pub(super) short_ttl: bool,
    pub(super) stuck: Option<watch::Receiver<Option<String>>>,
}

impl Reporter {
    pub(super) fn follow_candidate(&mut self, candidate: watch::Receiver<CandidateReport>) {
        self.candidate = Some(candidate);
    }

    pub(super) fn follow(&mut self, updates: watch::Receiver<Condition>) {
        self.updates = Some(updates);
    }

    pub(super) fn follow_unreachable(&mut self, addresses: watch::Receiver<Vec<IpAddr>>) {
        self.unreachable = Some(addresses);
    }

    pub(super) fn condition(&self) -> Condition {
        match &self.updates {
            Some(updates) => updates.borrow().clone(),
            None => self.candidate().condition,
        }
    }

    fn candidate(&self) -> CandidateReport {
        self.candidate.as_ref().map(|latest| latest.borrow().clone()).unwrap_or_default()
    }

    /// Builds the report for the next request, with which [`Self::changed`] compares from now on.
    pub(super) fn report(&mut self, service: &Service) -> ServiceReport {
        let candidate = self.candidate();
        self.reported_candidate = candidate.clone();

        let Condition { health, reason } = match &self.updates {
            Some(updates) => updates.borrow().clone(),
            None => candidate.condition,
        };
        self.reported = health;
        if !health.is_healthy() {
            self.healthy_since = None;
        } else if self.healthy_since.is_none() {
            self.healthy_since = Some(boot_clock());
        }

        let unreachable =
            self.unreachable.as_mut().map(|latest| latest.borrow_and_update().clone());
        ServiceReport {
            unreachable: unreachable.unwrap_or(candidate.unreachable),
            addresses: service.addresses.clone(),
            prefer: service.prefer.clone(),
            has_program: service.has_program,
            short_ttl: self.short_ttl,
            claim_failing: candidate.is_claim_failing,
            health,
            reason,
            healthy_seconds: self.healthy_since.map_or(0.0, |since| elapsed(since).as_secs_f64()),
        }
    }

    /// Marks the report of a renewal as failing if the holder is stuck. A plain lock has no report otherwise.
    pub(super) fn add_stuck(&self, report: &mut Option<ServiceReport>) {
        let Some(reason) = self.stuck.as_ref().and_then(|stuck| stuck.borrow().clone()) else {
            return;
        };
        let report = report.get_or_insert_default();
        report.has_program = true;
        report.health = Health::Failing;
        report.reason = Some(reason);
    }

    /// Reports no healthy time for the next `delay`, which keeps a preferred machine from taking the
    /// lock back.
    pub(super) fn postpone_failback(&mut self, delay: Duration) {
        self.healthy_since = Some(boot_clock() + delay);
    }

    /// Returns the evidence that belongs to the last report.
    pub(super) const fn reported_evidence(&self) -> Option<Evidence> {
        self.reported_candidate.evidence
    }

    /// Completes when there is an [urgent](CandidateReport::is_urgent_after) change to the last
    /// report.
    pub(super) fn changed(&self) -> impl Future<Output = ()> + use<> {
        let updates = self.updates.clone();
        let reported = self.reported;
        let health_changed = async move {
            updates?.wait_for(|condition| condition.health != reported).await.ok().map(drop)
        };

        let unreachable = self.unreachable.clone();
        let unreachable_changed = async move { unreachable?.changed().await.ok() };

        let candidate = self.candidate.clone();
        let last = self.reported_candidate.clone();
        let candidate_changed = async move {
            candidate?.wait_for(|latest| latest.is_urgent_after(&last)).await.ok().map(drop)
        };

        async move {
            tokio::select! {
                Some(()) = candidate_changed => {}
                Some(()) = health_changed => {}
                Some(()) = unreachable_changed => {}
                else => core::future::pending().await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use core::pin::pin;
    use core::task::{Context, Waker};

    use super::*;

    fn following() -> (watch::Sender<CandidateReport>, Reporter) {
        let (sender, receiver) = watch::channel(CandidateReport::default());
        let mut reporter = Reporter::default();
        reporter.follow_candidate(receiver);
        (sender, reporter)
    }

    fn has_changed(reporter: &Reporter) -> bool {
        pin!(reporter.changed()).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[test]
    fn only_health_and_reachability_are_reported_immediately() {
        let (sender, mut reporter) = following();
        sender.send_modify(|report| {
            report.condition.reason = Some("denied".to_owned());
            report.is_claim_failing = true;
        });
        assert!(!has_changed(&reporter));

        sender.send_modify(|report| report.condition.health = Health::Passing);
        assert!(has_changed(&reporter));
        let sent = reporter.report(&Service::default());
        assert_eq!((sent.health, sent.reason.as_deref()), (Health::Passing, Some("denied")));
        assert!(sent.claim_failing && !has_changed(&reporter));

        let ip = IpAddr::from([192, 0, 2, 1]);
        sender.send_modify(|report| report.unreachable.push(ip));
        assert!(has_changed(&reporter));
        assert_eq!(reporter.report(&Service::default()).unreachable, [ip]);
        assert!(!has_changed(&reporter));
    }

    #[test]
    fn separate_condition_overrides_the_candidate() {
        let (_sender, mut reporter) = following();
        reporter.follow(watch::channel(Condition { health: Health::Failing, reason: None }).1);
        assert_eq!(reporter.report(&Service::default()).health, Health::Failing);
        assert!(!has_changed(&reporter));
    }
}
