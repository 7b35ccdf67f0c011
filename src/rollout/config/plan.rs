//! Decides what a new file requires of each machine, and whether a rollout can install it safely.

use ringrift_client::api::summary::WorkState;
use ringrift_client::api::{GossipKeys, LockInfo, LocksResponse, ProblemCode, StatusResponse};
use ringrift_proto::election::longest_lease;
use ringrift_wire::NodeId;
use std::path::Path;

use super::NewFile;
use super::health::leader_work;
use super::markers::Marker;
use crate::config::{self, Config, DEFAULT_PORT, GossipConfig, HealthCheck, PlaintextPolicy};
use crate::rollout::GUIDE;
use crate::rollout::cluster::Role;
use crate::rollout::machine::is_drained;

/// A lock with at least this TTL outlasts a restart of its holder's node, with a wide margin.
const SAFE_TTL_SECONDS: f64 = 10.0;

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

    /// Returns whether a node can change from `self` to `other` without a restart.
    pub(super) const fn reloads_to(self, other: Self) -> bool {
        matches!((self, other), (Self::Send, Self::Accept) | (Self::Accept, Self::Send))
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

/// The state of a machine's node.
#[derive(Clone, Debug)]
pub(super) enum NodeState {
    Running(Box<StatusResponse>),
    /// An operator has stopped the service, so it stays stopped.
    Stopped,
    /// The service fails to start, perhaps because of its file.
    Failed,
}

/// What a rollout has found on one machine.
#[derive(Clone, Debug)]
pub(super) struct Installation {
    pub(super) node: NodeId,
    pub(super) role: Role,
    pub(super) state: NodeState,
    /// The path of its configuration file.
    pub(super) path: String,
    pub(super) file: Vec<u8>,
    pub(super) previous: Option<Vec<u8>>,
    pub(super) marker: Option<Marker>,
}

impl Installation {
    pub(super) fn status(&self) -> Option<&StatusResponse> {
        match &self.state {
            NodeState::Running(status) => Some(status),
            NodeState::Stopped | NodeState::Failed => None,
        }
    }

    /// Returns whether the node has noticed that its file has changes which it has not applied.
    pub(super) fn has_unapplied_changes(&self) -> bool {
        let mut problems = self.status().into_iter().flat_map(|status| &status.problems);
        problems.any(|problem| problem.code() == Some(ProblemCode::FileChanged))
    }
}

/// The valid files that the machines have, or have had. A node reports only the hash of the file that
/// it is running with, which may have been replaced on its own machine.
pub(super) struct Versions<'a>(Vec<(&'a [u8], Config)>);

impl<'a> Versions<'a> {
    pub(super) fn collect(installations: impl IntoIterator<Item = &'a Installation>) -> Self {
        let mut versions = Self(Vec::new());
        for installation in installations {
            for bytes in [&installation.file].into_iter().chain(&installation.previous) {
                if versions.config_of(bytes).is_none()
                    && let Some(config) = parse(bytes)
                {
                    versions.0.push((bytes, config));
                }
            }
        }
        versions
    }

    fn config_of(&self, file: &[u8]) -> Option<&Config> {
        self.0.iter().find(|(bytes, _)| *bytes == file).map(|(_, config)| config)
    }

    /// Returns the file that a node is running with, and its configuration.
    pub(super) fn running(&self, status: &StatusResponse) -> Option<&(&'a [u8], Config)> {
        self.0.iter().find(|(_, config)| config.hash == status.config_version.hash)
    }

    /// Returns the configuration in effect on a machine, as far as it is known.
    pub(super) fn in_effect(&self, installation: &Installation) -> Option<&Config> {
        match installation.status().and_then(|status| self.running(status)) {
            Some((_, config)) => Some(config),
            None => self.config_of(&installation.file),
        }
    }

    /// Returns the file to put back on a machine if the rollout fails.
    pub(super) fn fallback(&self, installation: &Installation, new: &NewFile) -> Vec<u8> {
        if installation.marker.is_some()
            && let Some(previous) = &installation.previous
        {
            return previous.clone();
        }

        // The operator may have edited the installed file in place.
        if installation.file == new.bytes
            && let Some((bytes, _)) = installation.status().and_then(|status| self.running(status))
        {
            return bytes.to_vec();
        }
        installation.file.clone()
    }
}

pub(super) fn parse(file: &[u8]) -> Option<Config> {
    config::parse_file(Path::new(""), file).ok().map(|loaded| loaded.config)
}

/// Decides what a machine needs.
pub(super) fn action(
    installation: &Installation,
    versions: &Versions<'_>,
    new: &NewFile,
) -> Action {
    let without_restart = if installation.file != new.bytes {
        Action::Install
    } else if installation.marker.is_some() {
        Action::Finish
    } else {
        Action::Nothing
    };
    let status = match &installation.state {
        NodeState::Running(status) => status,
        NodeState::Stopped => return without_restart,
        NodeState::Failed => return Action::Restart,
    };

    if status.config_version.hash != new.config.hash {
        let is_pending = installation.marker.as_ref().is_some_and(|marker| marker.needs_restart);
        let is_unknown = versions.running(status).is_none() && installation.has_unapplied_changes();
        let role = effective_role(installation.role, status);
        let current = versions.in_effect(installation);
        if is_pending
            || is_unknown
            || current.is_none_or(|old| needs_restart(old, &new.config, role))
        {
            return Action::Restart;
        }
    }

    // A reload changes this without changing the hash.
    let from = Encryption::in_effect(&status.gossip);
    let to = Encryption::configured(&new.config.gossip);
    if from == to {
        without_restart
    } else if from.reloads_to(to) {
        Action::Reload
    } else {
        Action::Restart
    }
}

/// A drained standby is listed as a worker, but may be resumed at any time.
fn effective_role(role: Role, status: &StatusResponse) -> Role {
    if role == Role::Worker && is_drained(status) {
        return Role::Standby;
    }
    role
}

/// Returns whether a node with this role must restart to change from `old` to `new`. The plaintext
/// policy is not compared, because the node may have reloaded it.
pub(super) fn needs_restart(old: &Config, new: &Config, role: Role) -> bool {
    let mut equivalent = Config {
        path: new.path.clone(),
        hash: new.hash.clone(),
        gossip: GossipConfig { plaintext: new.gossip.plaintext, ..old.gossip.clone() },
        ..old.clone()
    };

    // The cluster stores its own voter set, but the order of the list still ranks the voters.
    let kept_in_old_order = old.voters.iter().filter(|id| new.voters.contains(id));
    let kept_in_new_order = new.voters.iter().filter(|id| old.voters.contains(id));
    if role == Role::Worker || kept_in_old_order.eq(kept_in_new_order) {
        equivalent.voters.clone_from(&new.voters);
    }

    if role == Role::Worker {
        equivalent.hooks.on_gain.clone_from(&new.hooks.on_gain);
        equivalent.hooks.on_lose.clone_from(&new.hooks.on_lose);
        equivalent.hooks.kill_mode = new.hooks.kill_mode;
        if !old.health.iter().chain(&new.health).any(HealthCheck::runs_on_workers) {
            equivalent.health.clone_from(&new.health);
        }
    }
    equivalent != *new
}

/// Returns whether the installed files are all the same, except for the effects of an unfinished
/// rollout: some machines may have the new file, or one that has replaced the others'.
pub(super) fn files_agree(installations: &[&Installation], new: &NewFile) -> bool {
    // A machine that has just been installed may have a pasted copy of the new file.
    let is_new = |file: &[u8]| file.trim_ascii_end() == new.bytes.trim_ascii_end();
    let outdated: Vec<_> = installations.iter().filter(|other| !is_new(&other.file)).collect();
    let is_common_origin = |file: &Vec<u8>| {
        outdated.iter().all(|other| other.file == *file || other.previous.as_ref() == Some(file))
    };
    outdated.is_empty() || outdated.iter().any(|installation| is_common_origin(&installation.file))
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
/// failures would count there, and nothing is failing there yet.
pub(super) fn must_pass_check(status: &StatusResponse, old: Option<&Config>, new: &Config) -> bool {
    let Some(check) = &new.health else { return false };
    if let Some(present) = old.and_then(|old| old.health.as_ref())
        && present.probe == check.probe
        && present.only_leader == check.only_leader
    {
        return false;
    }

    let has_command = status.work.as_ref().is_some_and(|work| work.command.is_some());
    if check.only_leader.unwrap_or(has_command || new.hooks.has_work()) {
        let is_serving = leader_work(status).is_some_and(|work| work.state == WorkState::Serving);
        return status.is_leader && is_serving;
    }
    status.voters.get(&status.node_id).is_some_and(|voter| voter.ineligible.is_none())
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
