//! No critical problem names a service that has worked for a minute, or for five in the case of
//! `program_failing`. After all faults are repaired, every warning ends.

use crate::options::{Nanos, SECOND};
use crate::services::monitor::FETCH_INTERVAL;
use crate::services::service::{Kind, Service};
use crate::services::site::Site;
use crate::services::unit::Unit;

#[derive(Debug, Default)]
pub(super) struct Quiet {
    works_since: Nanos,
}

impl Quiet {
    pub(super) fn check(&mut self, site: &Site, service: &Service) -> Result<(), String> {
        let (now, name) = (site.world.now, service.spec.name);
        self.works_since = self.works_since.max(service.failed_at);
        // docs/services.md, "When a service counts as down": the cluster cannot see that a floating IP
        // still leads to a working server without the holder's claim.
        if service.spec.kind == Kind::FloatingIp
            && (service.is_misdirected() || !service.holder().is_some_and(Unit::has_claimed))
        {
            self.works_since = now;
        }
        if !now.is_multiple_of(FETCH_INTERVAL) {
            return Ok(());
        }
        let seconds = (now - self.works_since) / SECOND;
        for diagnosis in &site.monitor.diagnoses {
            for problem in diagnosis.critical().filter(|problem| problem.text.contains(name)) {
                let limit = if problem.code == "program_failing" { 300 } else { 60 };
                if seconds > limit {
                    let node = &diagnosis.node;
                    return Err(format!(
                        "quiet: {name} has worked for {seconds} s, but {node} reports {problem:?}"
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Checks that all services work, and that no node has a warning other than the `allowed` ones.
pub(in crate::services) fn check_calm(site: &Site, allowed: &[&str]) -> Result<(), String> {
    if let Some(service) = site.services.iter().find(|service| service.worked_at < site.world.now) {
        return Err(format!("live: {} is still down after all repairs", service.spec.name));
    }
    for diagnosis in &site.monitor.diagnoses {
        for problem in &diagnosis.problems {
            if problem.severity != "info" && !allowed.contains(&&*problem.code) {
                return Err(format!(
                    "quiet: after all repairs, {} reports {problem:?}",
                    diagnosis.node
                ));
            }
        }
    }
    Ok(())
}
