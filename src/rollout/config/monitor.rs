//! Watches the cluster from its leader while a rollout restarts the nodes.

use core::time::Duration;
use ringrift_client::api::{LocksResponse, StatusResponse};

use super::check::{Plan, Target};
use crate::rollout::cluster::{Cluster, Role};
use crate::rollout::machine::{Error, Machine, poll};

/// How long the work may be unhealthy before the operator is told what the rollout is waiting for.
const NOTICE_DELAY: Duration = Duration::from_secs(2);

pub(super) struct Monitor<'a> {
    pub(super) cluster: &'a Cluster<'a>,
    pub(super) plan: &'a Plan,
    /// How long a node, or the work, may take to come up.
    pub(super) start_timeout: Duration,
}

impl Monitor<'_> {
    /// Returns the leader's machine and status. If the leader is left out, returns those of another
    /// node that knows it.
    pub(super) fn leader(&self) -> Result<(&Machine, StatusResponse), Error> {
        let mut machines = vec![&*self.cluster.entry];
        for target in &self.plan.targets {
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

    /// Returns the voters without any one of which there would be no leader.
    pub(super) fn indispensable(&self) -> Result<Vec<String>, Error> {
        let (machine, _) = self.leader()?;
        Ok(machine.voters()?.indispensable)
    }

    pub(super) fn locks(&self) -> Result<LocksResponse, Error> {
        let (machine, _) = self.leader()?;
        machine.locks()
    }

    /// Waits until a restarted node responds and, with `expects_leader`, is part of the cluster again.
    pub(super) fn wait_for_node(&self, target: &Target, expects_leader: bool) -> Result<(), Error> {
        poll(self.cluster.environment, self.start_timeout, || {
            let status = target.machine.status()?;
            if !expects_leader {
                return Ok(());
            }

            self.plan.health.check_node(&status).map_err(Error::Failed)?;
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

    /// Waits until the work is as healthy as before. With `must_settle`, its program must also have run
    /// for a while.
    pub(super) fn wait_for_work(&self, must_settle: bool) -> Result<(), Error> {
        let environment = self.cluster.environment;
        let health = &self.plan.health;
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
