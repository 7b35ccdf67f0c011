//! Finds out which keys each member has, and whether the rotation can reach all of them.

use ringrift_client::api::StatusResponse;
use ringrift_proto::node::format_list;
use ringrift_wire::NodeId;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use super::plan::{self, Phase};
use super::{DEFAULT_KEY_FILE, NewKey};
use crate::config::{self, SEARCH_PATHS};
use crate::exit::Failure;
use crate::net::encryption::keyring::Keyring;
use crate::rollout::cluster::{Cluster, Login, Role, Skipped, in_parallel};
use crate::rollout::machine::{Error, Machine, Request};
use crate::rollout::routes::Inventory;
use crate::rollout::{obstacle_on, refuse_if_any};

const UPDATE_BY_HAND: &str = "To update it by hand, append the new key to its key file, run \
    `ringrift-p2p reload-keys` there, and repeat this command.";

/// A machine whose key file the rollout writes.
pub(super) struct Target {
    pub(super) machine: Arc<Machine>,
    pub(super) path: String,
    /// The PID of its node, if that answers.
    pub(super) pid: Option<u32>,
    /// The IDs of the keys that its node uses, or would use if it were started. A node without
    /// encryption has none.
    pub(super) ring: Vec<String>,
    /// The keys in its file, if that is valid.
    pub(super) file: Option<Keyring>,
    /// The old keys that it needs until the last phase.
    pub(super) old_keys: Vec<String>,
}

/// A rotation that has passed its checks.
pub(super) struct Rotation {
    pub(super) targets: Vec<Target>,
    /// The entry of each key in a key file, by its ID.
    pub(super) entries: BTreeMap<String, String>,
    pub(super) skipped: Skipped,
}

/// Logs in to the `named` machines, or to those that the operator confirms, and plans the rotation.
///
/// # Errors
/// Exit status 75 if there is an obstacle, and 64 if the targets are neither named nor confirmed.
pub(super) fn check(
    cluster: &Cluster<'_>,
    new_key: &NewKey,
    named: &[NodeId],
) -> Result<Rotation, Failure> {
    check_quorum(cluster)?;
    let inventory = read_inventory(cluster)?;
    let nodes =
        if named.is_empty() { confirm_targets(cluster, &inventory)? } else { named.to_vec() };
    let logins = cluster.log_in_to_all(&nodes, &inventory)?;
    let inspections = in_parallel(&logins, |login| inspect(login.clone()?));

    let mut targets = Vec::new();
    let mut failures = BTreeMap::new();
    for (&node, inspection) in nodes.iter().zip(inspections) {
        match inspection {
            Ok(target) => targets.push(target),
            Err(error) => {
                failures.insert(node, error.to_string());
            }
        }
    }

    let mut skipped = Skipped::new(cluster);
    let mut obstacles = Vec::new();
    let mut rings: Vec<Vec<String>> = targets.iter().map(|target| target.ring.clone()).collect();
    for member in &cluster.members {
        let node = member.node;
        if targets.iter().any(|target| target.machine.node == node) {
            continue;
        }

        let failure = failures.remove(&node);
        if failure.is_none() && !member.takes_part() {
            skipped.add(node, "not alive; to update such a machine, name it after the file");
            continue;
        }

        let cause = failure.unwrap_or_else(|| "it is a member, but you have not named it.".into());
        match cluster.entry.status_of(node) {
            Ok(status) if Phase::Accept.is_complete(&status.gossip.keys, &new_key.id) => {
                rings.push(status.gossip.keys);
            }
            Ok(status) if status.gossip.keys.is_empty() && status.config_version.path.is_none() => {
                skipped.add(node, "not reached, and runs with --join; copy the key file by hand");
            }
            Ok(status) if !status.gossip.keys.is_empty() => {
                obstacles.push(obstacle_on(node, format!("{cause}\n{UPDATE_BY_HAND}")));
            }
            _ => obstacles.push(obstacle_on(node, cause)),
        }
    }
    for (node, failure) in failures {
        obstacles.push(format!("{node}: {failure}"));
    }

    let mut entries = BTreeMap::from([(new_key.id.clone(), new_key.entry.clone())]);
    for file in targets.iter().filter_map(|target| target.file.as_ref()) {
        entries.extend(file.entries());
    }
    for (index, target) in targets.iter_mut().enumerate() {
        let mut others: Vec<&[String]> = rings.iter().map(Vec::as_slice).collect();
        others.remove(index);
        others.retain(|ring| !ring.is_empty());
        target.old_keys = plan::old_keys(&target.ring, &others, &new_key.id);

        if let Some(key) = target.old_keys.iter().find(|key| !entries.contains_key(*key)) {
            obstacles.push(format!(
                "{}: its node uses the key {key}, which is in no machine's key file. Restore {}.",
                target.machine.node, target.path
            ));
        }
    }

    refuse_if_any(&obstacles)?;
    Ok(Rotation { targets, entries, skipped })
}

/// Fails if the voters that are left out are needed for a quorum. They would be cut off, and might even
/// keep a leader among themselves.
fn check_quorum(cluster: &Cluster<'_>) -> Result<(), Failure> {
    let Cluster { status, members, .. } = cluster;
    let has_leader = status.leader_id.is_some();
    let mut remaining = 0;
    for member in members.iter().filter(|member| member.role == Role::Voter) {
        remaining += usize::from(member.is_alive || !has_leader);
    }

    let leaves_out_voter =
        cluster.options.without.iter().any(|node| status.voters.contains_key(node.as_str()));
    if !leaves_out_voter || status.gossip.keys.is_empty() || remaining >= status.voter_quorum_size {
        return Ok(());
    }
    refuse_if_any(&[
        "the voters that would get the key are no quorum. First replace those that you \
         have left out, with `ringrift-p2p voters replace OLD NEW`."
            .to_owned(),
    ])
}

/// Reads the SSH destinations in the entry node's configuration file.
fn read_inventory(cluster: &Cluster<'_>) -> Result<Inventory, Failure> {
    let Some(path) = &cluster.status.config_version.path else { return Ok(Inventory::default()) };
    match cluster.entry.read(path) {
        Ok(file) => Ok(Inventory::parse(&file.unwrap_or_default())),
        Err(error) => {
            Err(Failure::refused(format!("cannot read {path}: {error}")).nothing_changed())
        }
    }
}

/// Lists the voters and the live members, and asks whether they may get the key. Whoever has the old
/// key can join under any name, so no member is contacted before that.
fn confirm_targets(cluster: &Cluster<'_>, inventory: &Inventory) -> Result<Vec<NodeId>, Failure> {
    cluster.environment.print("These members would get the new key:");
    let mut nodes = Vec::new();
    for member in cluster.members.iter().filter(|member| member.takes_part()) {
        cluster.report(member.node, &cluster.route(member.node, inventory).to_string());
        nodes.push(member.node);
    }

    match cluster.environment.confirm("Anyone with the old key can join. Are all of these yours?") {
        Some(true) => Ok(nodes),
        Some(false) => Err(Failure::refused(
            "nothing has changed. To keep the new key from a member, add `--without=NODE`",
        )),
        None => Err(Failure::usage(format!(
            "without a terminal, name the machines after the file. Anyone with the old key can join, \
             so check that {} are yours",
            format_list(&nodes)
        ))),
    }
}

fn inspect(Login { machine, state }: Login) -> Result<Target, Error> {
    let configured_path = match state.status() {
        Some(status) if status.gossip.keys.is_empty() => None,
        Some(status) => key_file_of_running_node(&machine, status)?,
        None => match machine.read(SEARCH_PATHS[1])? {
            Some(file) => gossip_settings(SEARCH_PATHS[1], &file)?.0,
            None => None,
        },
    };
    let is_encrypted = configured_path.is_some();
    let path = configured_path.unwrap_or_else(|| DEFAULT_KEY_FILE.to_owned());
    machine.run(Request::CheckWritable(&path))?;

    let contents = machine.read(&path)?.unwrap_or_default();
    let file = Keyring::from_bytes(Path::new(&path), &contents).ok();
    let (pid, ring) = match (state.status(), &file) {
        (Some(status), _) => (Some(status.pid), status.gossip.keys.clone()),
        (None, Some(file)) if is_encrypted => (None, file.id_strings()),
        (None, _) => {
            return Err(Error::Failed("its node is down, and has no key file.".to_owned()));
        }
    };
    Ok(Target { machine, path, pid, ring, file, old_keys: Vec::new() })
}

/// Returns the file that a reload would read.
fn key_file_of_running_node(
    machine: &Machine,
    status: &StatusResponse,
) -> Result<Option<String>, Error> {
    let Some(config_path) = &status.config_version.path else {
        return Ok(status.gossip.key_file.clone());
    };

    // A reload would also apply a pending change of `gossip.plaintext`.
    let file = machine.read(config_path)?.unwrap_or_default();
    let (path, policy) = gossip_settings(config_path, &file)?;
    if path.is_none() || status.gossip.plaintext.as_deref() != Some(policy) {
        return Err(Error::Failed(format!(
            "its node has not applied the `gossip` settings in {config_path}. Run `rollout config` first."
        )));
    }
    Ok(path)
}

/// Returns the key file and the plaintext policy in a configuration file.
fn gossip_settings(path: &str, file: &[u8]) -> Result<(Option<String>, &'static str), Error> {
    let loaded = config::parse_file(Path::new(path), file)
        .map_err(|errors| Error::Failed(errors.to_string()))?;
    let gossip = loaded.config.gossip;
    let key_file = gossip.key_file.map(|path| path.to_string_lossy().into_owned());
    Ok((key_file, gossip.plaintext.as_str()))
}
