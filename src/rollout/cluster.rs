//! The cluster as a rollout finds it: its members, and logins to their machines.

use core::sync::atomic::{AtomicUsize, Ordering};
use ringrift_client::api::{StatusResponse, VotersResponse};
use ringrift_proto::node::format_list;
use ringrift_wire::NodeId;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::thread;

use super::machine::{CATCH_UP_TIMEOUT, Environment, Error, Machine, Request, poll};
use super::routes::{Destination, Inventory, Route};
use super::{GUIDE, Options, refuse_if_any};
use crate::exit::Failure;

/// Below the ten simultaneous logins that sshd accepts by default, for the sake of jump hosts.
const MAX_PARALLEL: usize = 8;

/// A node's part in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Voter,
    Standby,
    Worker,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Member {
    pub(super) node: NodeId,
    pub(super) role: Role,
    pub(super) is_alive: bool,
}

impl Member {
    /// Returns whether a rollout has to account for this member.
    pub(super) fn takes_part(&self) -> bool {
        self.is_alive || self.role == Role::Voter
    }
}

/// The state of a machine's node.
#[derive(Clone, Debug)]
pub(super) enum NodeState {
    Running(Box<StatusResponse>),
    /// It answers neither on its machine nor in the cluster, and systemd is not trying to start it. It
    /// has been stopped, or it runs in a container and is cut off.
    Silent,
    /// The service fails to start, perhaps because of its file.
    Failed,
}

impl NodeState {
    pub(super) fn status(&self) -> Option<&StatusResponse> {
        match self {
            Self::Running(status) => Some(status),
            Self::Silent | Self::Failed => None,
        }
    }
}

/// A member's machine, which is locked against other rollouts.
#[derive(Clone)]
pub(super) struct Login {
    pub(super) machine: Arc<Machine>,
    pub(super) state: NodeState,
}

/// The cluster, according to the *entry node*: the local one, or the one that `--via` names.
pub(super) struct Cluster<'a> {
    pub(super) environment: &'a dyn Environment,
    pub(super) options: &'a Options,
    pub(super) entry: Arc<Machine>,
    entry_route: Route,
    /// The entry node's status when the rollout began.
    pub(super) status: StatusResponse,
    /// Every member, except those that `--without` names.
    pub(super) members: Vec<Member>,
}

impl<'a> Cluster<'a> {
    /// Logs in to the entry node's machine, and reads the member list.
    ///
    /// # Errors
    /// Exit status 75 if that node is unreachable.
    pub(super) fn survey(
        environment: &'a dyn Environment,
        options: &'a Options,
    ) -> Result<Self, Failure> {
        let entry_route = match &options.via {
            Some(host) => Route::Ssh(Destination::named(host)),
            None => Route::Local,
        };
        let (entry, status, voters) = enter(environment, &entry_route).map_err(|error| {
            let place = options.via.as_deref().unwrap_or("this machine");
            Failure::refused(format!(
                "cannot ask the node on {place} for the members: {error}\nNothing has changed. To ask \
                 another node, add `--via HOST`."
            ))
        })?;

        let mut members = list_members(&status, &voters);
        members.retain(|member| !options.without.contains(&member.node));

        Ok(Self { environment, options, entry: Arc::new(entry), entry_route, status, members })
    }

    /// Returns whether the entry node knows of a node, even one that is dead or left out.
    pub(super) fn knows(&self, node: NodeId) -> bool {
        node == self.entry.node || self.status.all_peers.contains_key(node.as_str())
    }

    pub(super) fn route(&self, node: NodeId, inventory: &Inventory) -> Route {
        if node == self.entry.node { self.entry_route.clone() } else { inventory.route(node) }
    }

    /// Logs in to the machines of `nodes`, and locks those that it has reached.
    ///
    /// # Errors
    /// Exit status 75 if one cannot be locked. Leaving it out would let two rollouts run at once.
    pub(super) fn log_in_to_all(
        &self,
        nodes: &[NodeId],
        inventory: &Inventory,
    ) -> Result<Vec<Result<Login, Error>>, Failure> {
        let logins = in_parallel(nodes, |&node| self.log_in(node, inventory));
        let obstacles = in_parallel(&logins, |login| {
            let machine = &login.as_ref().ok()?.machine;
            let error = machine.run(Request::Lock).err()?;
            Some(format!("{}: {error}", machine.node))
        });
        refuse_if_any(&Vec::from_iter(obstacles.into_iter().flatten()))?;
        Ok(logins)
    }

    fn log_in(&self, node: NodeId, inventory: &Inventory) -> Result<Login, Error> {
        let route = self.route(node, inventory);
        let machine = if node == self.entry.node {
            Arc::clone(&self.entry)
        } else {
            Arc::new(Machine { node, session: self.environment.connect(&route)? })
        };

        let status = match machine.patient_status(self.environment)? {
            Ok(status) => status,
            Err(reason) => {
                let state = self.judge_silence(&machine, &reason)?;
                return Ok(Login { machine, state });
            }
        };
        if status.node_id != node.as_str() || status.cluster != self.status.cluster {
            return Err(Error::Failed(format!(
                "`{route}` leads to the node {} of the cluster `{}`. Correct ~/.ssh/config.",
                status.node_id, status.cluster
            )));
        }
        if have_different_leaders(&status, &self.status) {
            poll(self.environment, CATCH_UP_TIMEOUT, || self.check_leader(&machine, &route))?;
        }
        Ok(Login { machine, state: NodeState::Running(Box::new(status)) })
    }

    /// Returns the state of a node that does not answer on its machine. Fails if it is running all the
    /// same, because it could not confirm a change, and this may not even be its machine.
    fn judge_silence(&self, machine: &Machine, reason: &str) -> Result<NodeState, Error> {
        let peers = self.entry.status()?.all_peers;
        let is_alive = peers.get(machine.node.as_str()).is_some_and(|peer| peer.is_alive);
        let service = match machine.service_property("ActiveState") {
            // The machine has no systemd.
            Err(Error::Failed(_)) => "inactive".to_owned(),
            result => result?,
        };
        match service.as_str() {
            "inactive" if !is_alive => Ok(NodeState::Silent),
            "failed" | "activating" if !is_alive => Ok(NodeState::Failed),
            _ => Err(Error::Failed(format!(
                "its node is running, but does not answer on that machine: {reason}\nIf it is in a \
                 container, update it by hand, as in {GUIDE}. Otherwise check it, and ~/.ssh/config."
            ))),
        }
    }

    /// Fails if the machine follows another leader than the entry node. Two clusters may have the
    /// same names throughout, as for staging and production.
    fn check_leader(&self, machine: &Machine, route: &Route) -> Result<(), Error> {
        if have_different_leaders(&machine.status()?, &self.entry.status()?) {
            return Err(Error::Failed(format!(
                "`{route}` leads to a node that has another leader than {}, so it may belong to \
                 another cluster. Check ~/.ssh/config.",
                self.entry.node
            )));
        }
        Ok(())
    }

    /// Prints one step of one machine.
    pub(super) fn report(&self, node: NodeId, step: &str) {
        let names = self.members.iter().map(|member| member.node.as_str().len());
        let width = names.max().unwrap_or(0);
        self.environment.print(&format!("{:width$}  {step}", node.as_str()));
    }
}

fn enter(
    environment: &dyn Environment,
    route: &Route,
) -> Result<(Machine, StatusResponse, VotersResponse), Error> {
    let session = environment.connect(route)?;
    let status = poll(environment, CATCH_UP_TIMEOUT, || session.status(None))?;
    let node = status.node_id.parse().map_err(|error| Error::Failed(format!("{error}")))?;

    let machine = Machine { node, session };
    let voters = machine.voters()?;
    Ok((machine, status, voters))
}

/// Lists the members that a node knows, including itself, in order of their names.
pub(super) fn list_members(status: &StatusResponse, voters: &VotersResponse) -> Vec<Member> {
    let mut roles = BTreeMap::new();
    for name in status.all_peers.keys().chain([&status.node_id]) {
        roles.insert(name, Role::Worker);
    }
    for standby in &voters.standbys {
        roles.insert(&standby.node_id, Role::Standby);
    }
    for voter in &voters.voters {
        roles.insert(&voter.node_id, Role::Voter);
    }

    let mut members = Vec::new();
    for (name, role) in roles {
        let Ok(node) = name.parse() else { continue };
        let is_alive =
            *name == status.node_id || status.all_peers.get(name).is_some_and(|peer| peer.is_alive);
        members.push(Member { node, role, is_alive });
    }
    members
}

fn have_different_leaders(first: &StatusResponse, second: &StatusResponse) -> bool {
    first.leader_id.is_some()
        && second.leader_id.is_some()
        && (first.leader_id != second.leader_id
            || first.this.leader_term != second.this.leader_term)
}

/// Applies `task` to several items at a time, and returns the results in the order of the items.
pub(super) fn in_parallel<T: Sync, R: Send + Sync>(
    items: &[T],
    task: impl Fn(&T) -> R + Sync,
) -> Vec<R> {
    let results: Vec<OnceLock<R>> = items.iter().map(|_| OnceLock::new()).collect();
    let next = AtomicUsize::new(0);
    thread::scope(|scope| {
        for _ in 0..items.len().min(MAX_PARALLEL) {
            scope.spawn(|| {
                loop {
                    let index = next.fetch_add(1, Ordering::Relaxed);
                    let Some(item) = items.get(index) else { return };
                    results[index].get_or_init(|| task(item));
                }
            });
        }
    });
    results.into_iter().filter_map(OnceLock::into_inner).collect()
}

/// The members that a rollout does not change, grouped by the reason.
#[derive(Debug, Default)]
pub(super) struct Skipped(BTreeMap<&'static str, Vec<NodeId>>);

impl Skipped {
    pub(super) fn new(cluster: &Cluster<'_>) -> Self {
        let mut skipped = Self::default();
        for &node in cluster.options.without.iter().filter(|node| cluster.knows(**node)) {
            skipped.add(node, "left out by --without");
        }
        skipped
    }

    pub(super) fn add(&mut self, node: NodeId, reason: &'static str) {
        self.0.entry(reason).or_default().push(node);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn print(&self, environment: &dyn Environment) {
        for (reason, nodes) in &self.0 {
            environment.print(&format!("Skipped {}: {reason}.", format_list(nodes)));
        }
    }
}
