//! Reports the health of a service with each lock request.

use core::net::IpAddr;
use core::time::Duration;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::elapsed;
use crate::api::{Health, ServiceReport};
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

/// Follows the condition that the owner of a session publishes.
#[derive(Debug, Default)]
pub(super) struct Reporter {
    updates: Option<watch::Receiver<Condition>>,
    /// The health in the last report.
    reported: Health,
    healthy_since: Option<Duration>,
    unreachable: Option<watch::Receiver<Vec<IpAddr>>>,
    pub(super) short_ttl: bool,
    pub(super) claim_failing: Option<watch::Receiver<bool>>,
}

impl Reporter {
    pub(super) fn follow(&mut self, updates: watch::Receiver<Condition>) {
        self.updates = Some(updates);
    }

    pub(super) fn follow_unreachable(&mut self, addresses: watch::Receiver<Vec<IpAddr>>) {
        self.unreachable = Some(addresses);
    }

    pub(super) fn condition(&self) -> Condition {
        self.updates.as_ref().map(|updates| updates.borrow().clone()).unwrap_or_default()
    }

    /// Builds the report for the next request, with which [`Self::changed`] compares from now on.
    pub(super) fn report(&mut self, service: &Service) -> ServiceReport {
        let Condition { health, reason } = self.condition();
        self.reported = health;
        if !health.is_healthy() {
            self.healthy_since = None;
        } else if self.healthy_since.is_none() {
            self.healthy_since = Some(boot_clock());
        }
        let unreachable =
            self.unreachable.as_mut().map(|latest| latest.borrow_and_update().clone());
        ServiceReport {
            unreachable: unreachable.unwrap_or_default(),
            addresses: service.addresses.clone(),
            prefer: service.prefer.clone(),
            has_program: service.has_program,
            short_ttl: self.short_ttl,
            claim_failing: self.claim_failing.as_ref().is_some_and(|failing| *failing.borrow()),
            health,
            reason,
            healthy_seconds: self.healthy_since.map_or(0.0, |since| elapsed(since).as_secs_f64()),
        }
    }

    /// Completes when the health or the unreachable addresses differ from the last report. A new
    /// reason alone waits for the next request.
    pub(super) fn changed(&self) -> impl Future<Output = ()> + use<> {
        let (updates, reported) = (self.updates.clone(), self.reported);
        let unreachable = self.unreachable.clone();
        let health_changed = async move {
            updates?.wait_for(|condition| condition.health != reported).await.ok().map(drop)
        };
        let unreachable_changed = async move { unreachable?.changed().await.ok() };
        async move {
            tokio::select! {
                Some(()) = health_changed => {}
                Some(()) = unreachable_changed => {}
                else => core::future::pending().await,
            }
        }
    }
}
