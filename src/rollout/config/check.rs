//! Runs every check that precedes the first change.

use core::time::Duration;
use ringrift_client::api::StatusResponse;
use ringrift_client::api::summary::WorkState;
use ringrift_proto::node::format_list;
use ringrift_wire::NodeId;
use similar::TextDiff;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use super::health::{Health, is_failing_voter, leader_work};
use super::inspect::{FILE_WATCH_DELAY, Files, History, Installation, Progress};
use super::markers::Backup;
use super::monitor::{Monitor, SUMMARY_TIMEOUT};
use super::plan::{self, Action, Encryption, Plan, Target};
use super::{NewFile, Overrides};
use crate::config::{Activation, Config, text};
use crate::exit::Failure;
use crate::net::encryption::keyring::Keyring;
use crate::rollout::cluster::{Cluster, Member, NodeState, Role, Skipped, in_parallel};
use crate::rollout::machine::{Error, Request, poll};
use crate::rollout::routes::Inventory;
use crate::rollout::{GUIDE, obstacle_on, refuse_if_any};
use crate::terminal::text::{INDENT, sanitize};

const ALLOW_OUTAGE: &str = "To go ahead anyway, add `--allow-outage`.";

const MAKE_PRIVATE: &str = "give the installed file the node's group and mode 640 there, as in \
    \"Keep secrets in the file\" in docs/changes.md.";

const AWAITING_START: &str =
    "Waiting for the work, which is starting. To skip this, add `--force`.";

const NOT_ALIVE: &str = "not alive; repeat this command once it is. A node that does not start, or \
    has missed a step of turning on encryption, needs the key and the file by hand";

/// Logs in to the members, prints how their files would change, and plans the rollout.
///
/// # Errors
/// Exit status 75 if there is an obstacle.
pub(super) fn check(
    cluster: &Cluster<'_>,
    new: &NewFile,
    overrides: Overrides,
) -> Result<Plan, Failure> {
    let mut plan = Plan { skipped: Skipped::new(cluster), ..Plan::default() };
    let mut obstacles = find_targets(cluster, new, overrides, &mut plan)?;
    print_differences(cluster, &plan.targets, new);
    obstacles.extend(check_changes(&plan.targets, new));
    if !overrides.force {
        obstacles.extend(check_installed_files(&plan.targets));
    }
    refuse_if_any(&obstacles)?;
    if plan.targets.iter().all(|target| target.action == Action::Nothing) {
        return Ok(plan);
    }

    obstacles.extend(check_privacy(&plan.targets, new));
    obstacles.extend(check_privacy_of_undo(&plan.targets));
    obstacles.extend(check_on_machines(cluster, &mut plan, new));
    refuse_if_any(&obstacles)?;

    let Plan { targets, .. } = &plan;
    let monitor = Monitor::new(cluster, targets, &new.config);
    let has_restarts = targets.iter().any(|target| target.action == Action::Restart);
    let awaits_start = has_restarts && !overrides.force;
    let (leader, health) = observe(&monitor, awaits_start.then_some(AWAITING_START))?;
    if !overrides.force {
        obstacles.extend(check_health(targets, &leader, new));
    }
    if !overrides.allow_outage
        && let Err(error) =
            poll(cluster.environment, SUMMARY_TIMEOUT, || check_spare(&monitor, targets, &health))
    {
        obstacles.push(format!("{error} {}", outage_advice(targets, new)));
    }
    let keeps_work = check_work(targets, &leader, new, overrides);
    obstacles.extend(keeps_work.clone().err());
    refuse_if_any(&obstacles)?;

    plan.expect(health, new, keeps_work == Ok(true));
    Ok(plan)
}

/// Adds each member to the plan's targets or to those that it skips, or else returns it as an obstacle.
fn find_targets(
    cluster: &Cluster<'_>,
    new: &NewFile,
    overrides: Overrides,
    plan: &mut Plan,
) -> Result<Vec<String>, Failure> {
    let Plan { targets, skipped, .. } = plan;
    let (members, dead): (Vec<Member>, Vec<Member>) =
        cluster.members.iter().partition(|member| member.takes_part());
    for member in dead {
        skipped.add(member.node, NOT_ALIVE);
    }

    let nodes: Vec<NodeId> = members.iter().map(|member| member.node).collect();
    let logins = cluster.log_in_to_all(&nodes, &Inventory::parse(&new.bytes))?;
    let members: Vec<_> = members.into_iter().zip(logins).collect();
    let results =
        in_parallel(&members, |(member, login)| Files::read(cluster, *member, login.clone()?, new));
    let mut history = History::new(results.iter().flatten().collect(), new);
    *targets = plan_targets(&history, new);
    // Only a forced undo does not wait for this, because it is the way out of a file that does not work.
    let is_forced_undo = overrides.force && new.backup == Backup::Undone;
    if history.depends_on_work() && !is_forced_undo {
        let notice = "Waiting for the work, which is starting, to see if the installed file works.";
        let (leader, _) = observe(&Monitor::new(cluster, targets, &new.config), Some(notice))?;
        history.settle(leader);
        *targets = plan_targets(&history, new);
    }

    let mut obstacles = Vec::new();
    for ((Member { node, role, is_alive }, login), result) in members.into_iter().zip(&results) {
        let Err(error) = result else { continue };
        let status = match login {
            Ok(login) => login.state.status().cloned(),
            Err(_) if is_alive => cluster.entry.status_of(node).ok(),
            Err(_) => None,
        };
        match status {
            Some(status) if status.config_version.path.is_none() => {
                match check_joined(node, role, &status, targets, new) {
                    Some(reason) => obstacles.push(obstacle_on(node, reason)),
                    None => skipped.add(node, "runs with --join, and has no file"),
                }
            }
            Some(status) if can_do_without(role, &status, &history, new) => {
                skipped.add(node, "not reached, but needs no restart; copy the file there by hand");
            }
            _ => obstacles.push(obstacle_on(node, error)),
        }
    }
    Ok(obstacles)
}

fn plan_targets(history: &History<'_>, new: &NewFile) -> Vec<Target> {
    let mut targets = Vec::new();
    for installation in history.classify() {
        let action = plan::action(&installation, new);
        targets.push(Target { machine: Arc::clone(&installation.machine), installation, action });
    }
    targets
}

fn observe(
    monitor: &Monitor<'_>,
    notice: Option<&str>,
) -> Result<(StatusResponse, Health), Failure> {
    monitor.observe(notice).map_err(|error| Failure::refused(error.to_string()).nothing_changed())
}

/// Describes how the new file would cut off a node that runs with `--join`.
fn check_joined(
    node: NodeId,
    role: Role,
    status: &StatusResponse,
    targets: &[Target],
    new: &NewFile,
) -> Option<String> {
    if !Encryption::in_effect(&status.gossip)
        .understands(Encryption::configured(&new.config.gossip))
    {
        return Some(format!(
            "it runs with --join, and would be cut off until you restart it, as in {GUIDE}."
        ));
    }

    let admits = |config: &Config| config.membership.open || config.hosts.contains_key(&node);
    let mut in_effect = targets.iter().flat_map(|target| &target.installation.in_effect);
    let would_expel = role != Role::Voter && in_effect.any(admits) && !admits(&new.config);
    let reason = "it runs with --join, and the new file would cut it off. List it under `hosts`, or \
                  set `membership.open: true`.";
    would_expel.then(|| reason.to_owned())
}

/// Returns whether a non-voter would behave the same with the new file as it does now.
fn can_do_without(
    role: Role,
    status: &StatusResponse,
    history: &History<'_>,
    new: &NewFile,
) -> bool {
    role != Role::Voter
        && history.running(status).is_some_and(|(_, running)| {
            plan::activation(role, status, running, &new.config) == Activation::Nothing
        })
}

/// Prints the difference between the new file and each of the installed ones.
fn print_differences(cluster: &Cluster<'_>, targets: &[Target], new: &NewFile) {
    let mut nodes_by_file: BTreeMap<&[u8], Vec<NodeId>> = BTreeMap::new();
    for Target { installation, action, .. } in targets {
        let Installation { node, file, restore, progress, .. } = installation;
        let old = if *progress == Progress::HasFile { restore } else { file };
        if *old != new.bytes && *action != Action::Nothing {
            nodes_by_file.entry(old).or_default().push(*node);
        }
    }

    // An editor that changes the line endings must not make every line differ.
    let decode = |file: &[u8]| text::decode(file).unwrap_or_default().replace("\r\n", "\n");
    let new_text = decode(&new.bytes);
    for (file, nodes) in nodes_by_file {
        let old_text = decode(file);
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
fn check_changes(targets: &[Target], new: &NewFile) -> Vec<String> {
    let mut obstacles = Vec::new();
    for Target { installation, .. } in targets {
        let old = installation.in_effect.as_ref();
        if let Some(old) = old {
            obstacles.extend(plan::unsafe_changes(installation.node, old, &new.config));
        }

        let encryption = match installation.state.status() {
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
fn check_installed_files(targets: &[Target]) -> Option<String> {
    let mut installations = targets.iter().map(|target| &target.installation);
    if installations.clone().any(|installation| installation.progress == Progress::Diverged) {
        let reason = "the installed files differ between machines, as shown above. To overwrite them \
                      all, add `--force`.";
        return Some(reason.to_owned());
    }

    let edited = installations.find(|installation| {
        installation.role == Role::Voter
            && installation.progress == Progress::HasFile
            && installation.runs_lost_file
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

    let exposed = machines_that_expose(targets, |installation| installation.file != new.bytes)?;
    Some(format!(
        "the new file is private or comes from a pipe, but every user on {exposed} could read it. If it \
         has no secrets, save it with mode 644, and roll that file out. Otherwise {MAKE_PRIVATE}"
    ))
}

/// Like [`check_privacy`], for the file that a failed rollout would put back. That is an older one than
/// the installed file after an edit in place, or an interruption.
fn check_privacy_of_undo(targets: &[Target]) -> Option<String> {
    let is_public = |file: &[u8]| targets.iter().any(|target| target.installation.is_public(file));
    let exposed = machines_that_expose(targets, |installation| !is_public(&installation.restore))?;
    Some(format!(
        "the file that would be put back after a failure is private, but every user on {exposed} could \
         read it. First {MAKE_PRIVATE}"
    ))
}

/// Lists the changing machines that get a private file, although every user can read the installed one.
fn machines_that_expose(
    targets: &[Target],
    gets_private_file: impl Fn(&Installation) -> bool,
) -> Option<String> {
    let mut nodes = Vec::new();
    for Target { installation, action, .. } in targets {
        if *action != Action::Nothing
            && gets_private_file(installation)
            && installation.is_public(&installation.file)
        {
            nodes.push(installation.node);
        }
    }
    (!nodes.is_empty()).then(|| format_list(&nodes))
}

/// Has each machine check that it would work with the new file, and prints each of their warnings once.
fn check_on_machines(cluster: &Cluster<'_>, plan: &mut Plan, new: &NewFile) -> Vec<String> {
    let results = in_parallel(&plan.targets, |target| match target.action {
        Action::Nothing | Action::Finish => Ok((String::new(), Vec::new())),
        _ => Ok::<_, Error>((check_machine(target, new)?, keys_to_load(cluster, target, new)?)),
    });

    let mut obstacles = Vec::new();
    let mut rings = Vec::new();
    let mut warnings: BTreeMap<String, Vec<NodeId>> = BTreeMap::new();
    for (Target { installation, .. }, result) in plan.targets.iter().zip(results) {
        rings.extend(installation.state.status().map(|status| status.gossip.keys.clone()));
        match result {
            Ok((report, ring)) => {
                rings.push(ring);
                for warning in warnings_in(&report) {
                    warnings.entry(warning).or_default().push(installation.node);
                }
            }
            Err(error) => obstacles.push(obstacle_on(installation.node, error)),
        }
    }

    warnings.retain(|warning, _| !new.warnings.contains(warning));
    for (warning, nodes) in &warnings {
        cluster.environment.print(&format!("warning: on {}: {warning}", format_list(nodes)));
    }
    plan.has_warnings = !warnings.is_empty();
    if new.config.gossip.key_file.is_some() && !plan::keys_agree(&rings) {
        obstacles.push(
            "the machines' gossip keys differ from each other or from those in use, so nodes would be \
             cut off. Run `ringrift-p2p rollout key FILE` first."
                .to_owned(),
        );
    }
    obstacles
}

/// Returns the warnings in the output of `check`, which wraps them.
fn warnings_in(report: &str) -> Vec<String> {
    let unwrapped = report.replace(&format!("\n{:INDENT$}", ""), " ");
    let warnings = unwrapped.lines().filter_map(|line| line.strip_prefix("warning"));
    warnings.map(|warning| sanitize(warning.trim())).collect()
}

/// Checks that a machine can take the new file, and returns the output of `check`.
fn check_machine(target: &Target, new: &NewFile) -> Result<String, Error> {
    let Target { machine, installation, action, .. } = target;
    if *action == Action::Restart
        && let Some(status) = installation.state.status()
    {
        let main_pid = status.supervisor_pid.unwrap_or(status.pid).to_string();
        if !machine.service_property("MainPID").is_ok_and(|pid| pid == main_pid) {
            let reason = "its node is not the systemd service ringrift-p2p, so you have to copy the \
                          file and restart the node yourself.";
            return Err(Error::Failed(reason.to_owned()));
        }
    }

    machine.run(Request::CheckWritable(&installation.path))?;
    match machine.text(Request::CheckConfig { path: &installation.path, contents: &new.bytes }) {
        Err(Error::Failed(reason)) => {
            Err(Error::Failed(format!("{reason}\nCorrect the file, or that machine.")))
        }
        result => result,
    }
}

/// Returns the IDs of the keys that a node would load with the new file. The key file is read only if
/// the node cannot tell, because sudo may record what a session reads.
fn keys_to_load(
    cluster: &Cluster<'_>,
    target: &Target,
    new: &NewFile,
) -> Result<Vec<String>, Error> {
    let Target { machine, installation, .. } = target;
    let Some(key_file) = new.config.gossip.key_file.as_deref().and_then(Path::to_str) else {
        return Ok(Vec::new());
    };
    if let Some(status) = installation.state.status()
        && let Some(old) = &installation.in_effect
        && old.gossip.key_file == new.config.gossip.key_file
        && !status.gossip.keys.is_empty()
    {
        // The node looks at its key file only every few seconds.
        let age = machine.text(Request::SecondsSinceChange(key_file))?;
        let age = age.parse().map_or(Duration::MAX, Duration::from_secs);
        cluster.environment.sleep(FILE_WATCH_DELAY.saturating_sub(age));
        return Ok(machine.status()?.gossip.keys_in_file);
    }

    // `check` has judged a file that only the service can see.
    let Some(contents) = machine.read(key_file)? else { return Ok(Vec::new()) };
    match Keyring::from_bytes(Path::new(key_file), &contents) {
        Ok(keyring) => Ok(keyring.id_strings()),
        Err(error) => Err(Error::Failed(error.to_string())),
    }
}

/// Runs the new health check on the machines on which it must pass.
fn check_health(targets: &[Target], leader: &StatusResponse, new: &NewFile) -> Vec<String> {
    let obstacles = in_parallel(targets, |Target { machine, installation, action }| {
        let check = new.config.health.as_ref()?;
        let pid = installation.state.status()?.pid;
        if *action != Action::Restart || !plan::must_pass_check(installation, leader, &new.config) {
            return None;
        }

        let node = machine.node;
        let error = machine.run(Request::CheckHealth { check, node, pid }).err()?;
        Some(format!(
            "{node}: the new health check fails, although this machine is healthy: {error}\n\
             To install it anyway, add `--force`."
        ))
    });
    obstacles.into_iter().flatten().collect()
}

/// Returns whether the leader's work will still run somewhere. Fails if not, unless that is overridden.
fn check_work(
    targets: &[Target],
    leader: &StatusResponse,
    new: &NewFile,
    overrides: Overrides,
) -> Result<bool, String> {
    let target = targets
        .iter()
        .find(|target| leader.leader_id.as_deref() == Some(target.machine.node.as_str()));
    let Some(Target { installation, action: Action::Restart, .. }) = target else {
        return Ok(true);
    };

    // The rest of the work would go on serving, so no later check would notice this loss.
    if !overrides.force
        && let Some(old) = &installation.in_effect
        && plan::removes_virtual_ip(old, &new.config)
    {
        let obstacle = "the new file has no `address`, so the leader would lose its virtual IP. If \
                        you mean to remove it, add `--force`.";
        return Err(obstacle.to_owned());
    }

    let Some(work) = leader_work(leader) else { return Ok(true) };
    // Work that is failing cannot be lost, and this may be its repair.
    if !matches!(work.state, WorkState::Serving | WorkState::Stopped) {
        return Ok(true);
    }
    if work.program.is_none()
        && installation.in_effect.as_ref().is_some_and(|old| plan::removes_work(old, &new.config))
    {
        let obstacle = "the new file removes the leader's work. If you mean to, add `--force`.";
        return if overrides.force { Ok(false) } else { Err(obstacle.to_owned()) };
    }
    if work.program.is_some()
        && let Some(successor) = plan::successor_without_program(leader)
    {
        let obstacle = format!(
            "{successor} would take over, but lacks the leader's program, which would then run \
             nowhere. Give it the same `setup -- COMMAND`. {ALLOW_OUTAGE}"
        );
        return if overrides.allow_outage { Ok(false) } else { Err(obstacle) };
    }
    Ok(true)
}

/// Advises the operator of a cluster that cannot afford the restarts. The new file may be the reason.
fn outage_advice(targets: &[Target], new: &NewFile) -> String {
    let mut failing = Vec::new();
    for Target { installation, .. } in targets {
        if let Some(status) = installation.state.status()
            && status.config_version.hash == new.config.hash
            && is_failing_voter(status)
        {
            failing.push(installation.node);
        }
    }

    if failing.is_empty() {
        ALLOW_OUTAGE.to_owned()
    } else {
        format!(
            "The work or the health check fails on {} with the new file, so correct that first.",
            format_list(&failing)
        )
    }
}

/// Fails unless the cluster has a leader, and keeps one while each voter restarts.
fn check_spare(monitor: &Monitor<'_>, targets: &[Target], health: &Health) -> Result<(), Error> {
    if !health.has_leader {
        return Err(Error::Failed("the cluster has no leader.".to_owned()));
    }

    // The step at which a rollout was interrupted may itself be the cause. It is finished first, and
    // every later step repeats this check.
    let is_interrupted = |target: &Target| {
        let Installation { marker, state, .. } = &target.installation;
        let Some(marker) = marker else { return false };
        marker.has_drained
            || matches!(state, NodeState::Failed)
            || state.status().is_some_and(|status| marker.health.has_lost_voter(status))
    };
    if targets.iter().any(is_interrupted) {
        return Ok(());
    }

    let voters = monitor.indispensable()?;
    let restarts = targets.iter().filter(|target| target.action == Action::Restart);
    let mut indispensable: Vec<NodeId> = restarts.map(|target| target.machine.node).collect();
    indispensable.retain(|node| voters.contains(&node.to_string()));
    if indispensable.is_empty() {
        return Ok(());
    }
    Err(Error::Failed(format!(
        "the cluster cannot spare {}, and would have no leader during the restart; see \
         `ringrift-p2p voters`.",
        format_list(&indispensable)
    )))
}
