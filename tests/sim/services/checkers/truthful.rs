//! Once users have been without a service for its allowance, counted from the latest election at the
//! earliest, `status --check` fails on every node that has a current summary.

use ringrift_client::api::Problem;

use super::Timing;
use crate::options::{Nanos, SECOND};
use crate::services::monitor::FETCH_INTERVAL;
use crate::services::service::{MOVE_GRACE, Service};
use crate::services::site::Site;

/// docs/runbook.md, "What `status` cannot see": a renewal and a fetch of the summary take this long.
const REPORT_DELAY: Nanos = 2 * SECOND + FETCH_INTERVAL;

#[derive(Debug, Default)]
pub(super) struct Truthful {
    /// When the outage began, as far as it could be known.
    since: Nanos,
    /// How much of it has been spent in grace periods.
    stopping_for: Nanos,
}

impl Truthful {
    pub(super) fn check(
        &mut self,
        site: &Site,
        service: &Service,
        timing: Timing,
    ) -> Result<(), String> {
        let now = site.world.now;
        let since = match is_invisible(site, service) {
            true => now,
            false => service.worked_at.max(site.monitor.elected_at),
        };
        if since > self.since {
            *self = Self { since, stopping_for: 0 };
        }
        let mut grace = self.stopping_for.min(MOVE_GRACE);
        if service.holder().and_then(|unit| unit.tenure?.stopping_since).is_some() {
            self.stopping_for += SECOND;
            grace = MOVE_GRACE;
        }
        let allowance = timing.ttl + timing.lease + grace + service.spec.start_timeout;
        if now < self.since + allowance + REPORT_DELAY || !now.is_multiple_of(FETCH_INTERVAL) {
            return Ok(());
        }
        for diagnosis in site.monitor.diagnoses.iter().filter(|diagnosis| diagnosis.is_current) {
            if !diagnosis.critical().any(|problem| explains(problem, service)) {
                let (name, seconds) = (service.spec.name, (now - self.since) / SECOND);
                return Err(format!(
                    "truthful: {name} has been down for {seconds} s, but {diagnosis:?}"
                ));
            }
        }
        Ok(())
    }
}

/// Returns whether a problem concerns this service. Any other might as well be absent.
fn explains(problem: &Problem, service: &Service) -> bool {
    problem.text.contains(service.spec.name)
        // Beyond the first three, services are only counted.
        || problem.text.ends_with(" more.")
        || matches!(&*problem.code, "no_quorum" | "commits_stalled")
}

/// Returns whether one of the limits in docs/services.md, "When a service counts as down", applies.
fn is_invisible(site: &Site, service: &Service) -> bool {
    let is_option_known = service
        .machines
        .iter()
        .any(|machine| site.is_connected(machine.host) && !machine.environment.lacks_option);
    !is_option_known
        || service.is_misdirected()
        || service.holder().is_some_and(|unit| unit.is_check_outdated(site.world.now))
}
