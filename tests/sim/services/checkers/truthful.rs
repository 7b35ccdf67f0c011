//! Once users have been without a service for its allowance, counted from the latest election at the
//! earliest, `status --check` fails on every node that has a current summary. The same holds for leader
//! work, whose outage is counted across elections, and for a program that keeps failing.

use ringrift_client::api::Problem;
use std::collections::BTreeMap;

use super::{Timing, count_reporting_work, is_work_optional};
use crate::options::{Nanos, SECOND};
use crate::services::coordinator::{CHECK_INTERVAL, Coordinator, HOOK_DEADLINE};
use crate::services::monitor::FETCH_INTERVAL;
use crate::services::service::{Kind, MOVE_GRACE, Server, Service};
use crate::services::site::Site;

/// docs/reference/limits.md, "What `status` cannot see": a renewal and a fetch of the summary take this long.
const REPORT_DELAY: Nanos = 2 * SECOND + FETCH_INTERVAL;

/// The same section: how long a change of the cluster may take to show on every node.
const SETTLING_TIME: Nanos = 30 * SECOND;

#[derive(Debug, Default)]
pub(super) struct Truthful {
    /// When the outage began, as far as it could be known.
    since: Nanos,
    /// How much of it has been spent in grace periods.
    stopping_for: Nanos,
    /// How much of the outage of leader work each node has been able to observe.
    observed: BTreeMap<usize, Nanos>,
    /// The longest lease during that outage.
    lease: Nanos,
    /// When the leader's program was last not in a crash loop.
    stable_at: Nanos,
}

impl Truthful {
    pub(super) fn check(
        &mut self,
        site: &Site,
        service: &Service,
        timing: Timing,
    ) -> Result<(), String> {
        if service.spec.kind == Kind::Plain {
            check_crash_loop(site, service)?;
        }

        let now = site.world.now;
        let since = match is_invisible(site, service) {
            true => now,
            false => service.worked_at.max(site.monitor.elected_at),
        };
        if since > self.since {
            *self = Self { since, ..Self::default() };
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

    pub(super) fn check_leader_work(
        &mut self,
        site: &Site,
        work: &Coordinator,
    ) -> Result<(), String> {
        let now = site.world.now;
        self.follow_outage(site, work);
        if !now.is_multiple_of(FETCH_INTERVAL) {
            return Ok(());
        }

        // docs/reference/leader-work.md, "The allowance of leader work".
        let mut allowance = self.lease + MOVE_GRACE + work.spec.start_period;
        if work.spec.hook_time.is_some() {
            allowance += HOOK_DEADLINE;
        }
        if work.spec.has_check {
            allowance += 2 * CHECK_INTERVAL;
        }

        let keeps_failing =
            now > self.stable_at + REPORT_DELAY || has_failed_everywhere_for(site, work, allowance);
        for diagnosis in site.monitor.diagnoses.iter().filter(|diagnosis| diagnosis.is_current) {
            if diagnosis.with_code("no_quorum").next().is_some() {
                continue;
            }
            let observed = self.observed.entry(diagnosis.host).or_default();
            if now >= site.monitor.elected_at + FETCH_INTERVAL {
                *observed += FETCH_INTERVAL;
            }
            if diagnosis.with_code("leader_unhealthy").next().is_some() {
                continue;
            }
            if *observed > allowance + REPORT_DELAY {
                let seconds = *observed / SECOND;
                return Err(format!(
                    "truthful: the work has been down for {seconds} s, but {diagnosis:?}"
                ));
            }
            if keeps_failing {
                return Err(format!("truthful: the work keeps failing, but {diagnosis:?}"));
            }
        }
        check_missing_work(site, work)
    }

    pub(super) fn on_work_stopped(&mut self, now: Nanos) {
        self.stable_at = now;
        self.observed.clear();
    }

    fn follow_outage(&mut self, site: &Site, work: &Coordinator) {
        let now = site.world.now;
        let leader = site.world.leader();
        if !leader.is_some_and(|leader| work.machines[leader].keeps_failing()) {
            self.stable_at = now;
        }

        // docs/reference/leader-work.md, "The allowance of leader work": the clock starts with the third failed check,
        // work that few voters have is optional, and a restart of a node may lose its count.
        let detection_time = if work.spec.has_check { 3 * CHECK_INTERVAL } else { SECOND };
        if now <= work.worked_at + detection_time || is_work_optional(site, work) {
            self.observed.clear();
        }
        self.observed.retain(|&host, _| now > site.monitor.restarted_at[host] + SECOND);

        if work.failed_at + SETTLING_TIME < now {
            self.lease = 0;
        }
        if let Some(status) = &site.monitor.leader_status {
            self.lease = self.lease.max(status.election.lease_length.as_nanos() as Nanos);
        }
    }
}

/// Returns whether the program fails in the same way on every machine, has kept failing on one leader
/// since `allowance` ago, and has then failed on the next.
fn has_failed_everywhere_for(site: &Site, work: &Coordinator, allowance: Nanos) -> bool {
    let server = work.machines[0].environment.server;
    let is_uniform = work.machines.iter().all(|machine| machine.environment.server == server);
    if !is_uniform || !matches!(server, Server::CrashesAfter(_)) || is_work_optional(site, work) {
        return false;
    }

    let runs = work.failed_runs(work.changed_at.unwrap_or(0).max(site.changed_at + SETTLING_TIME));
    runs.windows(4).any(|runs| {
        let on_first_host = runs.iter().take_while(|run| run.host == runs[0].host).count();
        let due_at = runs[3].ended_at.max(runs[0].ended_at + allowance);
        on_first_host == 3 && site.world.now > due_at + 2 * REPORT_DELAY
    })
}

/// Checks that every follower that lacks the work is named in advance.
fn check_missing_work(site: &Site, work: &Coordinator) -> Result<(), String> {
    let world = &site.world;
    let is_settled = world.now > site.changed_at.max(site.monitor.elected_at) + SETTLING_TIME;
    if !is_settled || !site.disk_failures.is_empty() || count_reporting_work(site, work) == 0 {
        return Ok(());
    }

    for host in site.possible_leaders() {
        let is_successor =
            site.is_connected(host) && !world.is_drained(host) && world.leader() != Some(host);
        if !is_successor || !work.lacks_work(host) {
            continue;
        }
        let name = &world.hosts[host].name;
        for diagnosis in site.monitor.diagnoses.iter().filter(|diagnosis| diagnosis.is_current) {
            if !diagnosis
                .with_code("cannot_take_over")
                .any(|problem| problem.text.starts_with(name))
            {
                return Err(format!("truthful: {name} lacks the work, but {diagnosis:?}"));
            }
        }
    }
    Ok(())
}

/// Checks that a program is reported once it has failed on every machine that gets a turn.
fn check_crash_loop(site: &Site, service: &Service) -> Result<(), String> {
    let now = site.world.now;
    let streak = Vec::from_iter(service.runs.streak(site.changed_at.max(site.monitor.elected_at)));
    // Even if the best machine gets every other turn, the queue has gone round by then.
    if streak.len() < 2 * service.machines.len() || !now.is_multiple_of(FETCH_INTERVAL) {
        return Ok(());
    }
    let Some(holder) = service.holder() else { return Ok(()) };
    let is_untried = streak.iter().all(|run| run.host != holder.host);
    let has_recovered = now + REPORT_DELAY >= streak[0].ended_at + service.recovery_time();
    if is_untried || has_recovered {
        return Ok(());
    }

    for diagnosis in site.monitor.diagnoses.iter().filter(|diagnosis| diagnosis.is_current) {
        if !diagnosis.critical().any(|problem| explains(problem, service)) {
            let name = service.spec.name;
            return Err(format!(
                "truthful: {name} has failed {} times, but {diagnosis:?}",
                streak.len()
            ));
        }
    }
    Ok(())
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
