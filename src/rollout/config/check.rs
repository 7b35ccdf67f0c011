//! Inspects the machines, and runs every check that precedes the first change.

use core::time::Duration;
use ringrift_client::api::{LocksResponse, StatusResponse};
use ringrift_proto::node::format_list;
use ringrift_wire::NodeId;
use similar::TextDiff;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use super::health::{Health, leader_work};
use super::markers::{marker_path, previous_path};
use super::plan::{self, Action, Encryption, Installation, NodeState, Versions};
use super::{NewFile, Overrides};
use crate::config::{Config, SEARCH_PATHS, text};
use crate::exit::Failure;
use crate::net::encryption::keyring::Keyring;
use crate::rollout::cluster::{Cluster, Login, Member, Role, Skipped, in_parallel};
use crate::rollout::machine::{Access, Error, Machine, Request, poll};
use crate::rollout::routes::Inventory;
use crate::rollout::{GUIDE, obstacle_on, refuse_if_any};
use crate::terminal::text::sanitize;

/// How long a node may take to notice that its file has changed.
const FILE_WATCH_DELAY: Duration = Duration::from_secs(6);

/// How long a new leader may take to report on its work, and the voters to learn of a restart.
const SUMMARY_TIMEOUT: Duration = Duration::from_secs(5);

const ALLOW_OUTAGE: &str = "To go ahead anyway, add `--allow-outage`.";

/// A machine that has a configuration file.
pub(super) struct Target {
    pub(super) machine: Arc<Machine>,
    pub(super) installation: Installation,
    pub(super) action: Action,
    /// The file to put back if the rollout fails.
    pub(super) fallback: Vec<u8>,
}

impl Target {
    /// Writes a file with the owner and the mode of the machine's configuration.
    pub(super) fn write(&self, path: &str, contents: &[u8]) -> Result<(), Error> {
        let access = Access::Like(&self.installation.path);
        self.machine.run(Request::Write { path, contents, access })
    }
}

/// A rollout that has passed its checks.
pub(super) struct Plan {
    pub(super) targets: Vec<Target>,
    pub(super) skipped: Skipped,
    /// The state of the work before the rollout.
    pub(super) health: Health,
}

/// The result of inspecting one member.
enum Inspection {
    Installed(Arc<Machine>, Box<Installation>),
    /// Its node runs with `--join`, and so has no file.
    Joined(Encryption),
    /// The login has failed. The status, if any, has come over HTTP.
    Unreached(Error, Option<Box<StatusResponse>>),
}

/// Logs in to the members, prints how their files would change, and plans the rollout.
///
/// # Errors
/// Exit status 75 if there is an obstacle.
pub(super) fn check(
    cluster: &Cluster<'_>,
    new: &NewFile,
    overrides: Overrides,
) -> Result<Plan, Failure> {
    let mut skipped = Skipped::new(cluster);
    let mut members = Vec::new();
    for &member in &cluster.members {
        if member.is_alive || member.role == Role::Voter {
            members.push(member);
        } else {
            skipped.add(member.node, "not alive; repeat this command once it is back");
        }
    }

    let inventory = Inventory::parse(&new.bytes);
    let inspections = in_parallel(&members, |&member| inspect(cluster, member, &inventory, new));
    let mut installations = Vec::new();
    for inspection in &inspections {
        if let Inspection::Installed(_, installation) = inspection {
            installations.push(&**installation);
        }
    }
    let versions = Versions::collect(installations.iter().copied());
    print_differences(cluster, &installations, &versions, new);

    let mut targets = Vec::new();
    let mut obstacles = Vec::new();
    let encryption = Encryption::configured(&new.config.gossip);
    for (&Member { node, role, .. }, inspection) in members.iter().zip(&inspections) {
        match inspection {
            Inspection::Installed(machine, installation) => targets.push(Target {
                machine: Arc::clone(machine),
                installation: Installation::clone(installation),
                action: plan::action(installation, &versions, new),
                fallback: versions.fallback(installation, new),
            }),
            Inspection::Joined(current) if !current.understands(encryption) => {
                let reason = format!(
                    "it runs with --join, and would be cut off until you restart it, as in {GUIDE}."
                );
                obstacles.push(obstacle_on(node, reason));
            }
            Inspection::Joined(_)
                if role != Role::Voter && would_expel(node, &installations, &versions, new) =>
            {
                let reason = "it runs with --join, and the new file would cut it off. List it under \
                              `hosts`, or set `membership.open: true`.";
                obstacles.push(obstacle_on(node, reason));
            }
            Inspection::Joined(_) => skipped.add(node, "runs with --join, and has no file"),
            Inspection::Unreached(_, Some(status))
                if can_do_without(role, status, &versions, new) =>
            {
                skipped.add(node, "not reached, and does not need the change");
            }
            Inspection::Unreached(error, _) => obstacles.push(obstacle_on(node, error)),
        }
    }

    obstacles.extend(check_changes(&targets, &versions, new));
    if !overrides.force {
        obstacles.extend(check_installed_files(&installations, &versions, new));
    }
    refuse_if_any(&obstacles)?;

    obstacles.extend(check_privacy(&targets, new));
    obstacles.extend(check_on_machines(&targets, &versions, new, overrides));
    if !overrides.allow_outage
        && let Err(error) =
            poll(cluster.environment, SUMMARY_TIMEOUT, || check_spare(cluster, &targets))
    {
        obstacles.push(format!("{error} {ALLOW_OUTAGE}"));
    }
    refuse_if_any(&obstacles)?;

    // An interrupted rollout of this file may already have broken the work.
    let mut markers = installations.iter().filter_map(|installation| installation.marker.as_ref());
    let health = match markers.find(|marker| marker.new_hash == new.config.hash) {
        Some(marker) => marker.health.clone(),
        None => observe_health(cluster).map_err(|error| {
            Failure::refused(format!("{}: {error}", cluster.entry.node)).nothing_changed()
        })?,
    };
    Ok(Plan { targets, skipped, health })
}

fn inspect(
    cluster: &Cluster<'_>,
    member: Member,
    inventory: &Inventory,
    new: &NewFile,
) -> Inspection {
    let error = match cluster.log_in(member.node, inventory) {
        Ok(login) => match inspect_machine(cluster, member, login, new) {
            Ok(inspection) => return inspection,
            Err(error) => error,
        },
        Err(error) => error,
    };

    let status = if member.is_alive { cluster.entry.status_of(member.node).ok() } else { None };
    match status {
        Some(status) if status.config_version.path.is_none() => {
            Inspection::Joined(Encryption::in_effect(&status.gossip))
        }
        status => Inspection::Unreached(error, status.map(Box::new)),
    }
}

fn inspect_machine(
    cluster: &Cluster<'_>,
    Member { node, role, .. }: Member,
    Login { machine, status }: Login,
    new: &NewFile,
) -> Result<Inspection, Error> {
    let (state, path) = match status {
        Ok(status) => match status.config_version.path.clone() {
            Some(path) => (NodeState::Running(Box::new(status)), path),
            None => return Ok(Inspection::Joined(Encryption::in_effect(&status.gossip))),
        },
        Err(reason) => match service_property(&machine, "ActiveState")?.as_str() {
            "inactive" => (NodeState::Stopped, SEARCH_PATHS[1].to_owned()),
            "failed" | "activating" => (NodeState::Failed, SEARCH_PATHS[1].to_owned()),
            _ => return Err(Error::Failed(reason)),
        },
    };

    let Some(file) = machine.read(&path)? else {
        return Err(Error::Failed(format!("{path} is missing or empty.")));
    };
    let previous = machine.read(&previous_path(&path))?;
    let marker = machine.read(&marker_path(&path))?;
    let marker = marker.map(|json| serde_json::from_slice(&json).unwrap_or_default());
    let mut installation = Installation { node, role, state, path, file, previous, marker };

    // Only the node can tell whether a file that was just edited in place needs a restart.
    if installation.file == new.bytes
        && let Some(status) = installation.status()
        && Versions::collect([&installation]).running(status).is_none()
    {
        cluster.environment.sleep(FILE_WATCH_DELAY);
        installation.state = NodeState::Running(Box::new(machine.status()?));
    }
    Ok(Inspection::Installed(machine, Box::new(installation)))
}

fn service_property(machine: &Machine, name: &str) -> Result<String, Error> {
    let properties = machine.text(Request::Service)?;
    let value = properties.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    Ok(value.unwrap_or_default().to_owned())
}

/// Returns whether the new file no longer admits a non-voter as a member.
fn would_expel(
    node: NodeId,
    installations: &[&Installation],
    versions: &Versions<'_>,
    new: &NewFile,
) -> bool {
    let admits = |config: &Config| config.membership.open || config.hosts.contains_key(&node);
    let mut in_effect =
        installations.iter().filter_map(|installation| versions.in_effect(installation));
    in_effect.any(admits) && !admits(&new.config)
}

/// Returns whether a non-voter would behave the same with the new file as it does now.
fn can_do_without(
    role: Role,
    status: &StatusResponse,
    versions: &Versions<'_>,
    new: &NewFile,
) -> bool {
    role != Role::Voter
        && Encryption::in_effect(&status.gossip) == Encryption::configured(&new.config.gossip)
        && versions
            .running(status)
            .is_some_and(|(_, old)| !plan::needs_restart(old, &new.config, role))
}

/// Prints the difference between the new file and each of the installed ones.
fn print_differences(
    cluster: &Cluster<'_>,
    installations: &[&Installation],
    versions: &Versions<'_>,
    new: &NewFile,
) {
    let mut nodes_by_file: BTreeMap<Vec<u8>, Vec<NodeId>> = BTreeMap::new();
    for installation in installations {
        let is_edited_in_place = installation.file == new.bytes && installation.marker.is_none();
        let file = if is_edited_in_place {
            versions.fallback(installation, new)
        } else {
            installation.file.clone()
        };
        let is_applied =
            is_edited_in_place && plan::action(installation, versions, new) == Action::Nothing;
        if file != new.bytes && !is_applied {
            nodes_by_file.entry(file).or_default().push(installation.node);
        }
    }

    // An editor that changes the line endings must not make every line differ.
    let decode = |file: &[u8]| text::decode(file).unwrap_or_default().replace("\r\n", "\n");
    let new_text = decode(&new.bytes);
    for (file, nodes) in nodes_by_file {
        let old_text = decode(&file);
        let old_name = format!("the file on {}", format_list(&nodes));
        let difference = TextDiff::from_lines(&old_text, &new_text)
            .unified_diff()
            .context_radius(2)
            .header(&old_name, "the new file")
            .to_string();
        let lines: Vec<String> = difference.lines().map(sanitize).collect();
        cluster.environment.print(&format!("{}\n", lines.join("\n")));
    }
}

/// Lists the changes that a rollout cannot make safely, each once.
fn check_changes(targets: &[Target], versions: &Versions<'_>, new: &NewFile) -> Vec<String> {
    let mut obstacles = Vec::new();
    for Target { installation, .. } in targets {
        let old = versions.in_effect(installation);
        if let Some(old) = old {
            obstacles.extend(plan::unsafe_changes(installation.node, old, &new.config));
        }

        let encryption = match installation.status() {
            Some(status) => Some(Encryption::in_effect(&status.gossip)),
            None => old.map(|old| Encryption::configured(&old.gossip)),
        };
        if let Some(from) = encryption {
            let to = Encryption::configured(&new.config.gossip);
            obstacles.extend(plan::skipped_encryption_step(from, to));
        }
    }

    obstacles.sort();
    obstacles.dedup();
    obstacles
}

/// Reports edits on the machines that the rollout would overwrite or could not judge.
fn check_installed_files(
    installations: &[&Installation],
    versions: &Versions<'_>,
    new: &NewFile,
) -> Option<String> {
    if !plan::files_agree(installations, new) {
        return Some(
            "the installed files differ between machines, as shown above. To overwrite them all, add \
             `--force`."
                .to_owned(),
        );
    }

    let edited = installations.iter().find(|installation| {
        installation.role == Role::Voter
            && installation.file == new.bytes
            && installation.marker.is_none()
            && installation.has_unapplied_changes()
            && installation.status().is_some_and(|status| versions.running(status).is_none())
    })?;
    Some(format!(
        "{} already has the new file, and no machine has the one that its node is running with. The \
         change can therefore be neither checked nor undone. To apply it anyway, add `--force`.",
        edited.node
    ))
}

/// Reports the machines on which a private file would become readable by every user. A rollout keeps the
/// mode of the installed file, because a stricter one could lock out the node or other programs.
fn check_privacy(targets: &[Target], new: &NewFile) -> Option<String> {
    if !new.is_private {
        return None;
    }

    let exposed = in_parallel(targets, |Target { machine, installation, .. }| {
        let is_exposed = installation.file != new.bytes
            && !machine
                .text(Request::WorldReadable(&installation.path))
                .is_ok_and(|path| path.is_empty());
        is_exposed.then_some(machine.node)
    });
    let exposed: Vec<NodeId> = exposed.into_iter().flatten().collect();
    if exposed.is_empty() {
        return None;
    }
    Some(format!(
        "the new file is private, but every user on {} could read it. If it has no secrets, make it \
         readable with `chmod o+r`. Otherwise give the installed file the node's group and mode 640 there.",
        format_list(&exposed)
    ))
}

/// Has each machine check that it would work with the new file.
fn check_on_machines(
    targets: &[Target],
    versions: &Versions<'_>,
    new: &NewFile,
    overrides: Overrides,
) -> Vec<String> {
    let results = in_parallel(targets, |target| {
        if matches!(target.action, Action::Nothing | Action::Finish) {
            return Ok(Vec::new());
        }

        let node = target.machine.node;
        let rings = check_machine(target, new).map_err(|error| obstacle_on(node, error))?;
        if !overrides.force {
            check_health(target, versions, new).map_err(|error| {
                format!(
                    "{node}: the new health check fails, although this machine is healthy: {error}\n\
                     To install it anyway, add `--force`."
                )
            })?;
        }
        Ok(rings)
    });

    let mut obstacles = Vec::new();
    let mut rings = Vec::new();
    for (target, result) in targets.iter().zip(results) {
        rings.extend(target.installation.status().map(|status| status.gossip.keys.clone()));
        match result {
            Ok(ring) => rings.push(ring),
            Err(obstacle) => obstacles.push(obstacle),
        }
    }
    if new.config.gossip.key_file.is_some() && !plan::keys_agree(&rings) {
        obstacles.push(
            "the machines' gossip keys differ from each other or from those in use, so nodes would be \
             cut off. Run `ringrift-p2p rollout key FILE` first."
                .to_owned(),
        );
    }
    obstacles
}

/// Checks that a machine can take the new file, and returns the IDs of the keys that it would load.
fn check_machine(target: &Target, new: &NewFile) -> Result<Vec<String>, Error> {
    let Target { machine, installation, action, .. } = target;
    if *action == Action::Restart
        && let Some(status) = installation.status()
    {
        let main_pid = status.supervisor_pid.unwrap_or(status.pid).to_string();
        if !service_property(machine, "MainPID").is_ok_and(|pid| pid == main_pid) {
            let reason = "its node is not the systemd service ringrift-p2p, so you have to copy the \
                          file and restart the node yourself.";
            return Err(Error::Failed(reason.to_owned()));
        }
    }

    machine.run(Request::CheckWritable(&installation.path))?;
    match machine.run(Request::CheckConfig { path: &installation.path, contents: &new.bytes }) {
        Err(Error::Failed(reason)) => {
            return Err(Error::Failed(format!("{reason}\nCorrect the file, or that machine.")));
        }
        result => result?,
    }

    let Some(key_file) = new.config.gossip.key_file.as_deref().and_then(Path::to_str) else {
        return Ok(Vec::new());
    };
    // `check` has judged a file that only the service can see.
    let Some(contents) = machine.read(key_file)? else { return Ok(Vec::new()) };
    match Keyring::from_bytes(Path::new(key_file), &contents) {
        Ok(keyring) => Ok(keyring.id_strings()),
        Err(error) => Err(Error::Failed(error.to_string())),
    }
}

fn check_health(target: &Target, versions: &Versions<'_>, new: &NewFile) -> Result<(), Error> {
    let Target { machine, installation, .. } = target;
    if let Some(status) = installation.status()
        && let Some(check) = &new.config.health
        && plan::must_pass_check(status, versions.in_effect(installation), &new.config)
    {
        return machine.run(Request::CheckHealth { check, node: machine.node, pid: status.pid });
    }
    Ok(())
}

/// Fails unless the cluster has a leader, and keeps one while each voter restarts.
fn check_spare(cluster: &Cluster<'_>, targets: &[Target]) -> Result<(), Error> {
    let voters = cluster.entry.voters()?;
    if voters.leader_id.is_none() && targets.iter().any(|target| target.action != Action::Nothing) {
        return Err(Error::Failed("the cluster has no leader.".to_owned()));
    }

    // The step at which a rollout was interrupted may itself be the cause. It is finished first, and
    // every later step repeats this check.
    let is_interrupted = |target: &Target| {
        let Installation { marker, state, .. } = &target.installation;
        marker
            .as_ref()
            .is_some_and(|marker| marker.has_drained || matches!(state, NodeState::Failed))
    };
    if targets.iter().any(is_interrupted) {
        return Ok(());
    }

    let mut indispensable = Vec::new();
    for target in targets.iter().filter(|target| target.action == Action::Restart) {
        if voters.indispensable.iter().any(|voter| voter == target.machine.node.as_str()) {
            indispensable.push(target.machine.node);
        }
    }
    if indispensable.is_empty() {
        return Ok(());
    }
    Err(Error::Failed(format!(
        "the cluster cannot spare {}, and would have no leader during the restart; see \
         `ringrift-p2p voters`.",
        format_list(&indispensable)
    )))
}

fn observe_health(cluster: &Cluster<'_>) -> Result<Health, Error> {
    poll(cluster.environment, SUMMARY_TIMEOUT, || {
        let status = cluster.entry.status()?;
        if status.leader_id.is_none() {
            return Ok(Health::observe(&status, &LocksResponse::default()));
        }
        if leader_work(&status).is_none() {
            return Err(Error::Failed("it has no report from the leader".to_owned()));
        }
        Ok(Health::observe(&status, &cluster.entry.locks()?))
    })
}
