//! Watches the cluster from its leader before and during a rollout.

use core::time::Duration;
use ringrift_client::api::{LocksResponse, StatusResponse};

use super::health::{Health, leader_work};
use super::plan::Target;
use crate::config::Config;
use crate::rollout::cluster::{Cluster, Role};
use crate::rollout::machine::{Error, Machine, POLL_INTERVAL, poll};
use crate::state::leader_work::allowance;

/// How long the work may be unhealthy before the operator is told what the rollout is waiting for.
const NOTICE_DELAY: Duration = Duration::from_secs(2);

/// How long a new leader may take to report on its work, and the voters to learn of a restart.
pub(super) const SUMMARY_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Monitor<'a> {
    cluster: &'a Cluster<'a>,
    targets: &'a [Target],
    /// How long a node, or the work, may take to come up.
    start_timeout: Duration,
}

impl<'a> Monitor<'a> {
    pub(super) fn new(cluster: &'a Cluster<'a>, targets: &'a [Target], config: &Config) -> Self {
        Self { cluster, targets, start_timeout: allowance(config, config.max_lease()) }
    }

    /// Returns the leader's machine and status. If the leader is left out, returns those of another
    /// node that knows it.
    pub(super) fn leader(&self) -> Result<(&Machine, StatusResponse), Error> {
        let mut machines = vec![&*self.cluster.entry];
        for target in self.targets {
            if target.installation.role == Role::Voter {
                machines.push(&target.machine);
            }
        }

        let mut error = Error::Failed("there is no leader".to_owned());
        for &machine in &machines {
            let status = match machine.status() {
                Ok(status) => status,
                Err(Error::Failed(_)) => continue,
                Err(disconnection) => {
                    error = disconnection;
                    continue;
                }
            };
            let Some(leader) = &status.leader_id else { continue };

            return match machines.iter().find(|other| other.node.as_str() == leader) {
                Some(leader) if !status.is_leader => Ok((leader, leader.status()?)),
                _ => Ok((machine, status)),
            };
        }
        Err(error)
    }

    /// Returns the leader's status and what is healthy now. With a `notice` to show meanwhile, first
    /// waits for work that is starting, which would otherwise count as broken, and so go unguarded.
    pub(super) fn observe(&self, notice: Option<&str>) -> Result<(StatusResponse, Health), Error> {
        let environment = self.cluster.environment;
        let start = environment.elapsed();
        let mut pending_notice = notice;
        loop {
            let (status, locks) = match poll(environment, SUMMARY_TIMEOUT, || self.report()) {
                Err(Error::Failed(_)) if self.leader().is_err() => {
                    (self.cluster.entry.status()?, LocksResponse::default())
                }
                result => result?,
            };
            // A program that keeps completing restarts the leader's clock, so ours counts too.
            let waited = (environment.elapsed() - start).as_secs_f64();
            let is_starting = leader_work(&status).is_some_and(|work| {
                work.unserved_seconds
                    .is_some_and(|seconds| seconds.max(waited) < work.allowance_seconds)
            });
            if notice.is_none() || !is_starting {
                let health = Health::observe(&status, &locks);
                return Ok((status, health));
            }

            if let Some(notice) = pending_notice.take() {
                environment.print(notice);
            }
            environment.sleep(POLL_INTERVAL);
        }
    }

    fn report(&self) -> Result<(StatusResponse, LocksResponse), Error> {
        let (machine, status) = self.leader()?;
        if leader_work(&status).is_none() {
            return Err(Error::Failed(format!("{} has no report from the leader", machine.node)));
        }
        Ok((status, machine.locks()?))
    }

    /// Returns the voters without any one of which there would be no leader.
    pub(super) fn indispensable(&self) -> Result<Vec<String>, Error> {
        let (machine, _) = self.leader()?;
        Ok(machine.voters()?.indispensable)
    }

    pub(super) fn locks(&self) -> Result<LocksResponse, Error> {
        let (machine, _) = self.leader()?;
        machine.locks()
    }

    /// Waits until a restarted node responds. If there should be a leader, the node must also be part of
    /// the cluster again, with the `health` that it had.
    pub(super) fn wait_for_node(
        &self,
        target: &Target,
        health: Option<&Health>,
    ) -> Result<(), Error> {
        poll(self.cluster.environment, self.start_timeout, || {
            let status = target.machine.status()?;
            let Some(health) = health else { return Ok(()) };
            health.check_node(&status).map_err(Error::Failed)?;
            self.check_heard(target)
        })
    }

    /// Fails unless the leader hears a node. That the node hears the leader does not prove it.
    fn check_heard(&self, target: &Target) -> Result<(), Error> {
        let node = target.machine.node.as_str();
        let (leader, status) = self.leader()?;
        let is_heard = if target.installation.role == Role::Voter {
            leader.voters()?.voters.iter().all(|voter| voter.node_id != node || voter.can_vote())
        } else {
            status.all_peers.get(node).is_none_or(|peer| peer.is_alive)
        };
        if is_heard {
            Ok(())
        } else {
            Err(Error::Failed(format!("{} does not hear it", leader.node)))
        }
    }

    /// Waits until the work is as `health` describes. With `must_settle`, its program must also have run
    /// for a while.
    pub(super) fn wait_for_work(&self, health: &Health, must_settle: bool) -> Result<(), Error> {
        let environment = self.cluster.environment;
        if !health.has_leader {
            return Ok(());
        }

        let mut notice_at = Some(environment.elapsed() + NOTICE_DELAY);
        poll(environment, self.start_timeout, || {
            let (leader, status) = self.leader()?;
            let Err(reason) = health.check_work(&status, &leader.locks()?, must_settle) else {
                return Ok(());
            };

            if notice_at.take_if(|at| environment.elapsed() >= *at).is_some() {
                self.cluster.report(leader.node, &format!("waiting: {reason}"));
            }
            Err(Error::Failed(reason))
        })
    }
}
