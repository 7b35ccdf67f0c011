//! If a connected quorum can write, the machines have the same options, and one of them could serve,
//! the service works within the documented time, counted from the latest fault or repair. Likewise,
//! leader work and a program under a plain lock reach a machine on which they do not fail.

use super::{Timing, count_reporting_work, is_work_optional};
use crate::options::{Nanos, SECOND};
use crate::services::coordinator::{self, CHECK_INTERVAL, Coordinator, HOOK_DEADLINE};
use crate::services::faults::MAX_CRASH_TIME;
use crate::services::provider::Mode;
use crate::services::service::{Environment, Kind, Machine, START_PERIOD, Server, Service};
use crate::services::site::Site;

/// docs/reference/timing.md, "Several faults at once": the slowest election, and the lease that may precede it.
const ELECTION: Nanos = 14 * SECOND;

/// docs/failover.md: three checks or a restart of the unit, and then the renewals of a handover.
const HANDOVER: Nanos = 6 * SECOND;

/// docs/reference/services.md, "Claims".
const MAX_RETRY_DELAY: Nanos = 30 * SECOND;
const REPEAT_INTERVAL: Nanos = 300 * SECOND;

#[derive(Debug, Default)]
pub(super) struct Live {
    /// When the service should begin to recover, at the latest.
    due_at: Nanos,
    /// Since when every possible leader has been connected to a leader, without a restart.
    complete_since: Nanos,
    /// Whether every running voter has learned that at least half of them have the work.
    is_work_known: bool,
    /// Since when the leader's program has kept exiting, although a sound voter could have taken over.
    hoarded_since: Nanos,
}

impl Live {
    pub(super) fn check(
        &mut self,
        site: &Site,
        service: &Service,
        timing: Timing,
    ) -> Result<(), String> {
        let (now, spec) = (site.world.now, &service.spec);
        if spec.kind == Kind::Plain {
            return self.check_plain(site, service, timing);
        }
        if service.worked_at == now {
            return Ok(());
        }
        let could_serve = site.has_writable_quorum()
            && service.provider.mode == Mode::Works
            && service.machines.iter().all(|machine| !machine.environment.lacks_option)
            && service.machines.iter().any(|machine| is_able(site, machine));
        let since =
            service.worked_at.max(service.changed_at).max(site.changed_at + ELECTION + timing.ttl);
        self.due_at = self.due_at.max(since);
        if !could_serve || now < since + documented_delay(site, service, since) {
            self.due_at = self.due_at.max(now);
        }
        // docs/services.md, "Which machine holds the lock": a machine that has become healthier or more
        // preferred takes the lock even from one that is still starting.
        let handovers = service.machines.len() as Nanos;
        if now > self.due_at + handovers * (HANDOVER + spec.stop_time + spec.start_time) {
            let seconds = (now - self.due_at) / SECOND;
            return Err(format!(
                "live: {} is down, although it could have worked for {seconds} s",
                spec.name
            ));
        }
        Ok(())
    }

    fn check_plain(
        &mut self,
        site: &Site,
        service: &Service,
        timing: Timing,
    ) -> Result<(), String> {
        let now = site.world.now;
        let works = service.holder().is_some_and(|unit| unit.environment.server == Server::Works);
        let mut able = service.machines.iter().filter(|machine| is_able(site, machine));
        if works
            || !site.has_writable_quorum()
            || !able.any(|machine| gets_a_turn(service, machine))
        {
            self.due_at = now;
        }

        let since =
            self.due_at.max(service.changed_at).max(site.changed_at + ELECTION + timing.ttl);
        let turns = service.machines.len() as Nanos;
        if now > since + turns * (MAX_CRASH_TIME + HANDOVER) {
            return Err(format!("live: {} has not reached a healthy machine", service.spec.name));
        }
        Ok(())
    }

    /// Updates `is_work_known`. An unreachable voter keeps counting towards the half, until a restart
    /// loses its report.
    fn track_reports(&mut self, site: &Site, work: &Coordinator) {
        let now = site.world.now;
        let voters = site.possible_leaders();
        let has_restarted = voters.iter().any(|&host| {
            site.world.hosts[host].process.is_some()
                && now < site.monitor.restarted_at[host] + SECOND
        });
        let is_complete =
            site.world.leader().is_some() && voters.iter().all(|&host| site.is_connected(host));
        if has_restarted || !is_complete {
            self.complete_since = now;
        }

        if has_restarted {
            self.is_work_known = false;
        } else if now > self.complete_since + ELECTION {
            self.is_work_known = 2 * count_reporting_work(site, work) >= voters.len();
        }
    }

    pub(super) fn check_leader_work(
        &mut self,
        site: &Site,
        work: &Coordinator,
    ) -> Result<(), String> {
        let now = site.world.now;
        let voters = site.possible_leaders();
        let could_serve =
            site.has_writable_quorum() && voters.iter().any(|&host| could_lead(site, work, host));
        let is_served = site.world.leader().is_some_and(|leader| {
            let works = work.machines[leader].environment.server == Server::Works;
            works && work.worked_at == now
        });
        self.track_reports(site, work);
        let is_optional = is_work_optional(site, work) && !self.is_work_known;
        if is_served || is_optional || !could_serve {
            self.due_at = now;
        }

        // A hook that already hangs still runs until its deadline.
        let changed_at = work.changed_at.unwrap_or(0) + HOOK_DEADLINE;
        let since = self.due_at.max(changed_at).max(site.changed_at + ELECTION);
        let mut limit = trial_time(work.spec, coordinator::Environment::default());
        for host in voters {
            if !could_lead(site, work, host) {
                let mut environment = work.machines[host].environment;
                if work.machines[host].hangs() && environment.server == Server::Works {
                    environment.server = Server::Hangs;
                }
                limit += trial_time(work.spec, environment);
            }
        }
        if now > since + limit {
            let seconds = (now - since) / SECOND;
            return Err(format!("live: the work has not reached a healthy voter in {seconds} s"));
        }
        self.check_last_resort(site, work)
    }

    pub(super) const fn on_work_stopped(&mut self, now: Nanos) {
        self.due_at = now;
        self.hoarded_since = now;
    }

    /// docs/reference/leader-work.md, "Failing leader work": a failed check does not bar a voter from relieving a
    /// leader whose program keeps exiting, unless more voters have other faults.
    fn check_last_resort(&mut self, site: &Site, work: &Coordinator) -> Result<(), String> {
        let now = site.world.now;
        let Some(leader) = site.world.leader() else { return Ok(()) };
        let Server::CrashesAfter(run_time) = work.machines[leader].environment.server else {
            return Ok(());
        };

        let mut last_resorts = 0;
        let mut others = 0;
        for host in site.possible_leaders() {
            if is_sound(site, work, host) && work.machines[host].is_barred_by_check() {
                last_resorts += 1;
            } else if !could_lead(site, work, host) {
                others += 1;
            }
        }

        let has_successor = last_resorts > 0 && last_resorts >= others;
        if !work.machines[leader].keeps_failing() || !has_successor || !site.has_writable_quorum() {
            self.hoarded_since = now;
        }

        let changed_at = site.changed_at.max(work.changed_at.unwrap_or(0));
        let since = self.hoarded_since.max(site.monitor.elected_at).max(changed_at + ELECTION);
        if now > since + run_time + ELECTION {
            return Err(format!(
                "live: host {leader} keeps the work, although its program keeps exiting"
            ));
        }
        Ok(())
    }
}

/// docs/runbook.md, "A program keeps failing": two machines that rank higher pass a plain lock between
/// them, even if the program fails on both.
fn gets_a_turn(service: &Service, machine: &Machine) -> bool {
    let ranks = &service.spec.ranks;
    service.machines.iter().filter(|other| ranks[other.host] < ranks[machine.host]).count() < 2
}

/// docs/reference/leader-work.md, "Health checks of voters": a voter that has failed as the leader relieves no other for a while.
fn could_lead(site: &Site, work: &Coordinator, host: usize) -> bool {
    is_sound(site, work, host) && work.machines[host].barred_until() <= site.world.now
}

fn is_sound(site: &Site, work: &Coordinator, host: usize) -> bool {
    let machine = &work.machines[host];
    site.is_connected(host)
        && !site.world.is_drained(host)
        && !site.disk_failures.contains_key(&host)
        && machine.environment == coordinator::Environment::default()
        && !machine.hangs()
}

/// Returns how long a voter takes to be elected, and then to bring the work up or to find it broken.
fn trial_time(spec: coordinator::Spec, environment: coordinator::Environment) -> Nanos {
    if environment.lacks_work {
        return ELECTION;
    }
    if environment.hook_hangs {
        return ELECTION + HOOK_DEADLINE;
    }
    let program_time = match environment.server {
        Server::Works => spec.start_time,
        Server::Hangs => spec.start_period + 3 * CHECK_INTERVAL,
        Server::CrashesAfter(time) => 3 * time,
    };
    ELECTION + spec.hook_time.unwrap_or(0) + program_time
}

/// docs/services.md, "Which machine holds the lock": a drained machine relieves no unhealthy one, and
/// a removed one queues in the same way.
fn is_able(site: &Site, machine: &Machine) -> bool {
    site.is_connected(machine.host)
        && machine.environment == Environment::default()
        && !site.world.is_drained(machine.host)
        && !crate::locks::cluster::status(&site.world, machine.host).removed
}

/// Returns how long after `since` the current holder may keep the service down, before a handover or
/// a working claim begins.
fn documented_delay(site: &Site, service: &Service, since: Nanos) -> Nanos {
    let Some(holder) = service.holder() else { return 0 };
    let (spec, tenure) = (&service.spec, holder.tenure.unwrap_or_default());
    let able = service.machines.iter().filter(|machine| is_able(site, machine));
    let penalty =
        able.map(|machine| machine.penalized_until.saturating_sub(since)).min().unwrap_or(0);
    match (spec.kind, holder.environment.server) {
        // docs/reference/services.md, "Services with a command": a program is known to be broken only once it has
        // been tried, and keeps the lock while the others have failed recently too.
        (Kind::Program, Server::Hangs | Server::CrashesAfter(_)) => {
            let trials =
                service.machines.len() as Nanos * (START_PERIOD + HANDOVER + spec.stop_time);
            trials + penalty
        }
        // docs/reference/services.md, "Claims": a failing claim does not move the lock to a penalized machine, and
        // a failed repeat moves nothing at all.
        (Kind::FloatingIp, Server::Works) if holder.environment.has_wrong_credentials => {
            if holder.has_claimed() { Nanos::MAX - since } else { penalty + spec.start_timeout }
        }
        // docs/cloud.md, "Move a floating IP": a late call is undone by the next repeat.
        (Kind::FloatingIp, Server::Works) if service.is_misdirected() => {
            REPEAT_INTERVAL + spec.start_timeout
        }
        // docs/reference/services.md, "Claims": a call from before the repair has to end, and the retry has a delay.
        (Kind::FloatingIp, Server::Works)
            if tenure.has_failed_call
                || tenure.call.is_some_and(|(_, since)| since <= service.changed_at) =>
        {
            spec.start_timeout + MAX_RETRY_DELAY
        }
        _ => 0,
    }
}
