//! No critical problem names a service that has worked for a minute, or a program that has recovered
//! from its failures. Healthy leader work may take its time to move. After all faults are repaired,
//! every warning ends.

use crate::options::{Nanos, SECOND};
use crate::services::coordinator::{CHECK_INTERVAL, Coordinator, knows_of_stop};
use crate::services::monitor::FETCH_INTERVAL;
use crate::services::service::{Kind, MOVE_GRACE, START_PERIOD, Service};
use crate::services::site::Site;
use crate::services::unit::Unit;

/// How long a node may keep a summary that is out of date, for example after it was cut off.
const CLEARING_DELAY: Nanos = 15 * SECOND;

#[derive(Debug, Default)]
pub(super) struct Quiet {
    works_since: Nanos,
    /// When every node could last know that the leader's work was up.
    proven_at: Nanos,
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
                let limit = match problem.code.as_str() {
                    "program_failing" => (service.recovery_time() + CLEARING_DELAY) / SECOND,
                    _ => 60,
                };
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

    pub(super) fn check_leader_work(
        &mut self,
        site: &Site,
        work: &Coordinator,
    ) -> Result<(), String> {
        let now = site.world.now;
        let leader = site.world.leader();
        // docs/hooks.md, "Voters that lack the work": work that few voters have is optional.
        let voters = site.possible_leaders();
        let with_work = voters.iter().filter(|&&host| !work.lacks_work(host)).count();
        if leader.is_none_or(|leader| !work.lacks_work(leader)) || 2 * with_work >= voters.len() {
            self.works_since = self.works_since.max(work.failed_at);
        }
        let works_for = now - self.works_since;
        if works_for > 2 * CHECK_INTERVAL + CLEARING_DELAY {
            self.proven_at = now;
        }

        let has_recovered =
            leader.is_some_and(|leader| works_for > work.recovery_time(leader) + CLEARING_DELAY);
        // A voter that lacks the work does not know its start period either.
        let start_period =
            if with_work < voters.len() { START_PERIOD } else { work.spec.start_period };
        let is_moving =
            work.changed_at.is_none() && now < self.proven_at + MOVE_GRACE + start_period;
        if !(has_recovered || is_moving) || !now.is_multiple_of(FETCH_INTERVAL) {
            return Ok(());
        }
        for diagnosis in &site.monitor.diagnoses {
            if let Some(problem) = diagnosis.with_code("leader_unhealthy").next() {
                let node = &diagnosis.node;
                return Err(format!("quiet: the work is healthy, but {node} reports {problem:?}"));
            }
        }
        Ok(())
    }
}

/// Checks that no node which knows of a stop holds a failed check or program against itself.
pub(super) fn check_stopped_work(site: &Site) -> Result<(), String> {
    for (host, info) in site.monitor.infos.iter().enumerate() {
        if knows_of_stop(&site.world, host)
            && let Some(why) = info.unhealthy.load_full()
        {
            return Err(format!("quiet: the work is stopped, but on {}, {why}", info.node));
        }
    }
    Ok(())
}

/// Checks that all services work, and that no node has a warning other than the `allowed` ones.
pub(in crate::services) fn check_calm(site: &Site, allowed: &[&str]) -> Result<(), String> {
    if let Some(service) = site.services.iter().find(|service| service.worked_at < site.world.now) {
        return Err(format!("live: {} is still down after all repairs", service.spec.name));
    }
    if site.coordinator.as_ref().is_some_and(|work| work.worked_at < site.world.now) {
        return Err("live: the leader's work is still down after all repairs".to_owned());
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
