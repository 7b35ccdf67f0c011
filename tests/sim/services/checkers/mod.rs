//! The properties of services, programs and leader work. They are checked once a second, against what
//! users experience and never against a holder's report. Each exemption cites the part of the manual
//! that allows it.

mod disks;
mod live;
pub(super) mod quiet;
mod truthful;

use ringrift_proto::node::Status;

use self::disks::Disks;
use self::live::Live;
use self::quiet::Quiet;
use self::truthful::Truthful;
use super::coordinator::Coordinator;
use super::service::Service;
use super::site::Site;
use crate::options::Nanos;

/// The TTL of a service's latest holder, and the leader's lease.
#[derive(Clone, Copy, Debug, Default)]
struct Timing {
    ttl: Nanos,
    lease: Nanos,
}

impl Timing {
    fn update(&mut self, leader: &Status, service: &Service) {
        self.lease = leader.election.lease_length.as_nanos() as Nanos;
        if let Some(held) = leader.locks.iter().find(|held| held.lock.as_str() == service.spec.name)
        {
            self.ttl = held.ttl.as_nanos() as Nanos;
        }
    }
}

pub(super) struct Checkers {
    disks: Disks,
    services: Vec<(Timing, Truthful, Quiet, Live)>,
    leader_work: (Truthful, Quiet, Live),
}

impl Checkers {
    pub(super) fn new(site: &Site) -> Self {
        let services = site.services.iter().map(|_| Default::default()).collect();
        Self { disks: Disks::default(), services, leader_work: Default::default() }
    }

    pub(super) fn check(&mut self, site: &mut Site) -> Result<(), String> {
        let loss = site.world.last_loss.take();
        if let Some(coordinator) = &site.coordinator {
            let (truthful, quiet, live) = &mut self.leader_work;
            // docs/hooks.md, "Restart, stop and start the work": a stop is no outage.
            if site.is_work_stopped() {
                truthful.on_work_stopped(site.world.now);
                live.on_work_stopped(site.world.now);
                return quiet::check_stopped_work(site);
            }
            truthful.check_leader_work(site, coordinator)?;
            quiet.check_leader_work(site, coordinator)?;
            return live.check_leader_work(site, coordinator);
        }

        self.disks.check(site, loss)?;
        for (service, (timing, truthful, quiet, live)) in
            site.services.iter().zip(&mut self.services)
        {
            if let Some(leader) = &site.monitor.leader_status {
                timing.update(leader, service);
            }
            truthful.check(site, service, *timing)?;
            quiet.check(site, service)?;
            live.check(site, service, *timing)?;
        }
        Ok(())
    }
}

/// docs/hooks.md, "Voters that lack the work": a leader may lack work that fewer than half have.
fn is_work_optional(site: &Site, work: &Coordinator) -> bool {
    site.world.leader().is_some_and(|leader| work.lacks_work(leader))
        && 2 * count_reporting_work(site, work) < site.possible_leaders().len()
}

/// Counts the possible leaders that have the work, and that can tell the leader so.
fn count_reporting_work(site: &Site, work: &Coordinator) -> usize {
    let mut hosts = site.possible_leaders();
    hosts.retain(|&host| site.is_connected(host) && !work.lacks_work(host));
    hosts.len()
}
