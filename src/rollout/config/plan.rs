//! Decides what a new file requires of each machine, and whether a rollout can install it safely.

use ringrift_client::api::summary::WorkState;
use ringrift_client::api::{GossipKeys, LockInfo, LocksResponse, StatusResponse};
use ringrift_proto::election::longest_lease;
use ringrift_wire::NodeId;
use std::path::Path;
use std::sync::Arc;

use super::NewFile;
use super::health::{Health, leader_work};
use super::inspect::Installation;
use super::markers::{Backup, Marker};
use crate::config::{self, Activation, Config, DEFAULT_PORT, GossipConfig, PlaintextPolicy, Scope};
use crate::rollout::GUIDE;
use crate::rollout::cluster::{NodeState, Role, Skipped};
use crate::rollout::machine::{Access, Error, Machine, Request};
use crate::state::leader_work::WorkPart;

/// A lock with at least this TTL outlasts a restart of its holder's node, with a wide margin.
const SAFE_TTL_SECONDS: f64 = 10.0;

/// A rollout that has passed its checks.
#[derive(Default)]
pub(super) struct Plan {
    pub(super) targets: Vec<Target>,
    pub(super) skipped: Skipped,
    /// What must stay healthy after each step.
    pub(super) health: Health,
    /// What must be healthy in the end. That includes work which an unfinished rollout has broken.
    pub(super) final_health: Health,
    pub(super) has_warnings: bool,
}

impl Plan {
    /// Decides what must stay healthy, given what is healthy now.
    pub(super) fn expect(&mut self, health: Health, new: &NewFile, keeps_work: bool) {
        self.health = health.clone();
        self.final_health = health;
        for marker in self.targets.iter().flat_map(|target| &target.installation.marker) {
            if marker.new_hash == new.config.hash {
                self.health.expect_all_of(&marker.health);
                self.final_health.expect_all_of(&marker.health);
            } else {
                // This file may be the repair, so the work need not serve until every node has it.
                self.final_health.expect_work_of(&marker.health);
            }
        }
        if !keeps_work {
            self.health.waive_work();
            self.final_health.waive_work();
        }
    }
}

/// A machine that has a configuration file.
pub(super) struct Target {
    pub(super) machine: Arc<Machine>,
    pub(super) installation: Installation,
    pub(super) action: Action,
}

impl Target {
    /// Writes a file with the owner and the permissions of the machine's configuration.
    pub(super) fn write(&self, path: &str, contents: &[u8]) -> Result<(), Error> {
        let access = Access::Like(&self.installation.path);
        self.machine.run(Request::Write { path, contents, access })
    }

    /// Writes a backup. Contents that the machine already had keep their permissions, because an older
    /// file may have secrets that the installed one lacks.
    pub(super) fn write_backup(&self, backup: Backup, contents: &[u8]) -> Result<(), Error> {
        let Installation { path, permissions, .. } = &self.installation;
        let access = permissions.get(contents).map_or(Access::Like(path), Access::Saved);
        self.machine.run(Request::Write { path: &backup.path(path), contents, access })
    }
}

/// What a machine needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Nothing,
    /// It has the change, but the rollout that made it has not ended.
    Finish,
    Install,
    Reload,
    Restart,
}

/// The steps of turning encryption on. Two nodes understand each other only if they are at most one
/// step apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Encryption {
    Off,
    Send,
    Accept,
    Deny,
}

impl Encryption {
    pub(super) fn configured(gossip: &GossipConfig) -> Self {
        match gossip.plaintext {
            _ if gossip.key_file.is_none() => Self::Off,
            PlaintextPolicy::Send => Self::Send,
            PlaintextPolicy::Accept => Self::Accept,
            PlaintextPolicy::Deny => Self::Deny,
        }
    }

    pub(super) fn in_effect(keys: &GossipKeys) -> Self {
        match keys.plaintext.as_deref().and_then(PlaintextPolicy::from_keyword) {
            None => Self::Off,
            Some(PlaintextPolicy::Send) => Self::Send,
            Some(PlaintextPolicy::Accept) => Self::Accept,
            Some(PlaintextPolicy::Deny) => Self::Deny,
        }
    }

    pub(super) const fn understands(self, other: Self) -> bool {
        (self as u8).abs_diff(other as u8) <= 1
    }

    const fn describe(self) -> &'static str {
        match self {
            Self::Off => "no key",
            Self::Send => "`plaintext: send`",
            Self::Accept => "`plaintext: accept`",
            Self::Deny => "`plaintext: deny`",
        }
    }
}

/// Decides what a machine needs.
pub(super) fn action(installation: &Installation, new: &NewFile) -> Action {
    let without_restart = if installation.file != new.bytes || installation.lacks_backup {
        Action::Install
    } else if installation.marker.is_some() {
        Action::Finish
    } else {
        Action::Nothing
    };
    let status = match &installation.state {
        NodeState::Running(status) => status,
        NodeState::Silent => return without_restart,
        NodeState::Failed => return Action::Restart,
    };

    let is_pending = installation.marker.as_ref().is_some_and(|marker| marker.needs_restart);
    let running = match &installation.in_effect {
        _ if status.config_version.hash == new.config.hash => &new.config,
        Some(running) if !is_pending && !installation.runs_lost_file => running,
        _ => return Action::Restart,
    };
    match activation(installation.role, status, running, &new.config) {
        Activation::Nothing => without_restart,
        Activation::Reload => Action::Reload,
        Activation::Restart => Action::Restart,
    }
}

/// Decides what a machine needs to return to its previous file. `status` is its node's present one.
pub(super) fn action_to_undo(
    installation: &Installation,
    marker: &Marker,
    status: Option<&StatusResponse>,
    new: &NewFile,
) -> Action {
    if matches!(installation.state, NodeState::Silent) {
        return Action::Install;
    }
    let Some(status) = status else { return Action::Restart };
    let hash = &status.config_version.hash;
    let Ok(loaded) = config::parse_file(Path::new(""), &installation.restore) else {
        // The node could not start with this file.
        return Action::Install;
    };
    let previous = &loaded.config;

    // A node that the rollout has not restarted may still need a restart, because an operator may have
    // tried the new file on it.
    let running = match &installation.in_effect {
        _ if *hash == previous.hash => previous,
        _ if *hash != marker.running_hash => return Action::Restart,
        _ if *hash == new.config.hash => &new.config,
        // Every machine had the new file already, so a restart would only spread it.
        _ if previous.hash == new.config.hash => previous,
        Some(running) if !installation.runs_lost_file => running,
        _ => return Action::Restart,
    };
    match activation(installation.role, status, running, previous) {
        Activation::Nothing => Action::Install,
        Activation::Reload => Action::Reload,
        Activation::Restart => Action::Restart,
    }
}

/// Returns what the node that has sent `status`, and has started with `running`, needs to apply `new`.
pub(super) fn activation(
    role: Role,
    status: &StatusResponse,
    running: &Config,
    new: &Config,
) -> Activation {
    // A drained standby is listed as a worker, but may be resumed at any time.
    let is_worker = role == Role::Worker && status.drained != Some(true);
    let scope = if is_worker { Scope::Worker } else { Scope::Voter };
    running.with_active_keys(&status.gossip).activation(new, scope)
}

/// Lists the changes from `old` to `new` that no rolling restart of `node` can make safely.
pub(super) fn unsafe_changes(node: NodeId, old: &Config, new: &Config) -> Vec<String> {
    let ports = |config: &Config| {
        let own_ports = config.hosts.get(&node).map(|host| (host.port, host.http_port));
        own_ports.unwrap_or((DEFAULT_PORT, config.http.port.unwrap_or(DEFAULT_PORT)))
    };
    let data_dir =
        |config: &Config| config.data_dir.clone().unwrap_or_else(|| config::STATE_DIRECTORY.into());

    let mut reasons = Vec::new();
    if old.cluster != new.cluster {
        reasons.push("a new `cluster` name would cut each restarted node off from the others");
    }
    if ports(old) != ports(new) {
        reasons.push("a new port would cut a node off from the other nodes or from its clients");
    }
    if data_dir(old) != data_dir(new) {
        reasons.push("a new `data_dir` would make each voter lose its votes and its lock table");
    }
    if new.max_lease() > longest_lease(old.max_lease())
        || old.max_lease() > longest_lease(new.max_lease())
    {
        reasons.push(
            "the old and the new lease differ so much that nodes would reject the longer one",
        );
    }
    reasons.iter().map(|reason| format!("{reason}. To do that by hand, see {GUIDE}.")).collect()
}

/// Describes the step of turning encryption on or off that the change would skip.
pub(super) fn skipped_encryption_step(from: Encryption, to: Encryption) -> Option<String> {
    if from.understands(to) {
        return None;
    }

    let next = match from {
        Encryption::Off | Encryption::Accept => Encryption::Send,
        Encryption::Send | Encryption::Deny => Encryption::Accept,
    };
    Some(format!(
        "a node with {} cannot talk to one with {}. Roll out `gossip.key_file` with {} first, as in \
         {GUIDE}.",
        from.describe(),
        to.describe(),
        next.describe()
    ))
}

/// Returns whether every ring has the first key of every other.
pub(super) fn keys_agree(rings: &[Vec<String>]) -> bool {
    let mut sending_keys = rings.iter().filter_map(|ring| ring.first());
    sending_keys.all(|key| rings.iter().all(|ring| ring.is_empty() || ring.contains(key)))
}

/// Returns whether the new health check must pass on a voter now: it differs from the present one, its
/// failures would count there, and according to the `leader`, nothing is failing there yet.
pub(super) fn must_pass_check(
    installation: &Installation,
    leader: &StatusResponse,
    new: &Config,
) -> bool {
    let Some(check) = &new.health else { return false };
    if let Some(present) = installation.in_effect.as_ref().and_then(|old| old.health.as_ref())
        && present.probe == check.probe
        && present.only_leader == check.only_leader
    {
        return false;
    }

    let node = installation.node.as_str();
    let own_work = installation.state.status().and_then(|status| status.work.as_ref());
    let has_command = own_work.is_some_and(|work| work.command.is_some());
    if check.only_leader.unwrap_or(has_command || new.hooks.has_work()) {
        let is_serving = leader_work(leader).is_some_and(|work| work.state == WorkState::Serving);
        return leader.leader_id.as_deref() == Some(node) && is_serving;
    }
    leader.voters.get(node).is_some_and(|voter| voter.ineligible.is_none())
}

/// Returns whether a leader would lose its virtual IP by changing from `old` to `new`.
pub(super) fn removes_virtual_ip(old: &Config, new: &Config) -> bool {
    old.virtual_ip.is_some() && new.virtual_ip.is_none()
}

/// Returns whether a leader without a program would lose its work by changing from `old` to `new`.
pub(super) fn removes_work(old: &Config, new: &Config) -> bool {
    let has_work = |config: &Config| config.hooks.has_work() || config.virtual_ip.is_some();
    (has_work(old) && !has_work(new))
        || (old.hooks.on_gain.is_some() && new.hooks.on_gain.is_none())
}

/// Returns the voter that would succeed the `leader`, if it would then lead without the program.
pub(super) fn successor_without_program(leader: &StatusResponse) -> Option<&String> {
    let setups = &leader_work(leader)?.voters;
    let candidates = leader.voters.iter().filter(|(name, voter)| {
        leader.leader_id.as_ref() != Some(name) && voter.alive && voter.ineligible.is_none()
    });
    let (successor, _) = candidates.min_by_key(|(_, voter)| voter.priority)?;

    // A voter gives way by itself if it lacks what at least half of the possible leaders have.
    let possible_leaders = setups.values().filter(|setup| !setup.never_leads).count();
    let equipped = setups.values().filter(|&&setup| WorkPart::Exec.runs_on(setup)).count();
    (!setups.get(successor)?.has_exec && 2 * equipped < possible_leaders).then_some(successor)
}

/// Returns the locks that would not survive a restart of their holder's node.
pub(super) fn fragile_locks(locks: &LocksResponse) -> impl Iterator<Item = &LockInfo> {
    let is_fragile = |lock: &&LockInfo| lock.ttl_seconds.is_some_and(|ttl| ttl < SAFE_TTL_SECONDS);
    locks.locks.iter().filter(|lock| !lock.done).filter(is_fragile)
}

/// Returns a lock that should move off `node` before it restarts, and has somewhere to go.
pub(super) fn lock_to_move(locks: &LocksResponse, node: NodeId) -> Option<&str> {
    for lock in fragile_locks(locks).filter(|lock| lock.holder == node.as_str()) {
        let has_successor = match locks.services.iter().find(|service| service.lock == lock.lock) {
            Some(service) => service.candidates.iter().any(|candidate| {
                Some(&candidate.node) == service.successor.as_ref() && !candidate.drained
            }),
            None => lock.waiting.iter().any(|waiter| waiter != node.as_str()),
        };
        if has_successor {
            return Some(&lock.lock);
        }
    }
    None
}

/// Returns the voter that will take the work from the current leader because of failback.
pub(super) fn failback_target(status: &StatusResponse, config: &Config) -> Option<NodeId> {
    let work = leader_work(status)?;
    if !config.election.failback || work.state == WorkState::Idle {
        return None;
    }

    let mut ranks = config::static_ranks(config);
    ranks.retain(|id, _| {
        status
            .voters
            .get(id.as_str())
            .is_some_and(|voter| voter.alive && voter.ineligible.is_none())
    });
    let (&best, _) = ranks.iter().min_by_key(|(_, rank)| (!rank.gpu, rank.order))?;
    if status.leader_id.as_deref() == Some(best.as_str()) { None } else { Some(best) }
}
