//! Measures how long a service has not been served, across handovers.
//!
//! Only evidence that the service works stops the clock. A fault therefore needs no detector of its
//! own in order to be reported.

use core::time::Duration;
use ringrift_client::api::summary::Outage;
use ringrift_proto::time::Instant;
use ringrift_wire::Stage;

use super::compile::seconds;
use crate::state::services::{Service, Verdict};
use crate::state::summary::MIN_START_TIMEOUT;

#[derive(Debug, Default)]
pub(super) struct OutageClock {
    /// When the service was last served, or may have been.
    served_at: Instant,
    updated_at: Instant,
    /// The TTL of the latest holder.
    ttl: Duration,
    start_timeout: Duration,
    /// The grace period of the latest holder that was stopping.
    grace: Duration,
    /// How much of this outage holders have spent stopping.
    stopping_for: Duration,
    /// Once set, a handover that lengthens the allowance does not end the report.
    is_overdue: bool,
}

impl OutageClock {
    pub(super) fn new(now: Instant) -> Self {
        Self { served_at: now, updated_at: now, ..Self::default() }
    }

    fn reset(&mut self, served_at: Instant) {
        self.served_at = self.served_at.max(served_at);
        self.stopping_for = Duration::ZERO;
        self.is_overdue = false;
    }

    /// Advances the clock, and describes the outage if it has lasted for the service's allowance.
    pub(super) fn update(
        &mut self,
        now: Instant,
        lease: Duration,
        service: Service<'_>,
    ) -> Option<Outage> {
        let elapsed = now.since(core::mem::replace(&mut self.updated_at, now));
        if let Some(held) = service.held {
            self.ttl = held.ttl;
        }
        if let Some(at) = service.record.completed_at
            && at > self.served_at
        {
            self.reset(at);
        }

        let Verdict::Unserved(cause) = service.verdict() else {
            // A report is only as recent as the renewal that carried it.
            self.reset(service.held.map_or(now, |held| held.renewed_at));
            return None;
        };

        // The next holder's start does not pay for the time that the last one took to stop.
        let mut grace = self.grace.min(self.stopping_for);
        if let Some(first) = service.record.candidates.first()
            && let Some(evidence) = first.candidate.evidence
        {
            self.start_timeout = Duration::from_millis(evidence.start_timeout_ms.into());
            if evidence.stage == Stage::Stopping {
                self.grace = Duration::from_millis(evidence.stop_timeout_ms.into());
                self.stopping_for += elapsed;
                grace = self.grace;
            }
        }

        let allowance = self.ttl + lease + grace + self.start_timeout.max(MIN_START_TIMEOUT);
        let length = now.since(self.served_at);
        self.is_overdue |= length >= allowance;
        if !self.is_overdue {
            return None;
        }
        Some(Outage { lock: service.record.lock.to_string(), seconds: seconds(length), cause })
    }
}
