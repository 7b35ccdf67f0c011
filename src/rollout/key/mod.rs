//! `rollout key`: rotates the gossip key without a partition or a restart.
//!
//! The new key travels only over SSH, never under the old key, so a rotation can expel a machine.

mod check;
mod plan;

use core::time::Duration;
use ringrift_proto::node::format_list;
use ringrift_wire::NodeId;
use std::collections::BTreeSet;
use std::path::Path;

use self::check::{Rotation, Target};
use self::plan::Phase;
use super::cluster::{Cluster, in_parallel, list_members};
use super::machine::{Access, Environment, Error, Request};
use super::{GUIDE, Options};
use crate::exit::Failure;
use crate::net::encryption::keyring::Keyring;

/// Where a machine without encryption gets the key.
const DEFAULT_KEY_FILE: &str = "/etc/ringrift/keys";

/// How long a datagram that was encrypted with an old key may be in flight.
const IN_FLIGHT_TIME: Duration = Duration::from_secs(1);

/// The key to rotate to.
pub struct NewKey {
    id: String,
    /// Its lines in a key file.
    entry: String,
}

impl NewKey {
    /// Parses the `contents` of the file at `path`.
    ///
    /// # Errors
    /// Exit status 64 unless the file has exactly one key.
    pub fn parse(path: &Path, contents: &[u8]) -> Result<Self, Failure> {
        let keyring = Keyring::from_bytes(path, contents)
            .map_err(|error| Failure::usage(error.to_string()))?;
        match <[_; 1]>::try_from(keyring.entries()) {
            Ok([(id, entry)]) => Ok(Self { id, entry }),
            Err(entries) => Err(Failure::usage(format!(
                "{} has {} keys; give a file with only the new one, from `ringrift-p2p keygen`",
                path.display(),
                entries.len()
            ))),
        }
    }
}

/// Rotates the key on the `named` machines or, if there are none, on those that the operator confirms.
///
/// # Errors
/// Exit status 64 for invalid arguments, 75 if a check fails, and 69 if the rotation is unfinished.
pub fn run(
    environment: &dyn Environment,
    options: &Options,
    new_key: &NewKey,
    named: &[NodeId],
) -> Result<(), Failure> {
    let mut targets = BTreeSet::from_iter(named.iter().copied());
    targets.retain(|node| !options.without.contains(node));
    if targets.is_empty() && !named.is_empty() {
        return Err(Failure::usage("--without leaves out every machine that you have named"));
    }

    let cluster = Cluster::survey(environment, options)?;
    // This is no error, because the machine to expel may have been removed already.
    for node in options.without.iter().filter(|node| !cluster.knows(**node)) {
        environment.print(&format!("warning: --without: {node} is not a member. Is it misspelt?"));
    }
    let rotation = check::check(&cluster, new_key, &Vec::from_iter(targets))?;

    if options.dry_run {
        environment.print("The planned steps:");
    }

    let rollout = Rollout { cluster: &cluster, rotation: &rotation, new_key };
    for phase in Phase::ALL {
        rollout.run_phase(phase).map_err(|reasons| {
            Failure::unavailable(format!(
                "the rotation is unfinished, and the cluster works meanwhile:\n- {}\n\
                 To finish it, repeat this command.",
                reasons.join("\n- ")
            ))
        })?;
    }

    if options.dry_run {
        environment.print("\nThe checks have passed. Nothing has changed, because of --dry-run.");
    } else {
        rollout.summarize();
    }
    rotation.skipped.print(environment);
    Ok(())
}

struct Rollout<'a> {
    cluster: &'a Cluster<'a>,
    rotation: &'a Rotation,
    new_key: &'a NewKey,
}

impl Rollout<'_> {
    /// Completes a phase on every target. Fails with one reason for each machine that has not.
    fn run_phase(&self, phase: Phase) -> Result<(), Vec<String>> {
        let Cluster { environment, options, .. } = self.cluster;
        let mut pending = Vec::new();
        for target in &self.rotation.targets {
            if let Some(ring) = self.next_ring(target, phase) {
                pending.push((target, ring));
            }
        }

        if options.dry_run {
            for (target, ring) in &pending {
                self.cluster.report(target.machine.node, &describe(target, ring, &self.new_key.id));
            }
            return Ok(());
        }

        match phase {
            Phase::Accept => {}
            Phase::Switch => self.check_other_members(Phase::Accept)?,
            Phase::Retire => self.check_other_members(Phase::Switch)?,
        }
        if phase == Phase::Retire && !pending.is_empty() {
            environment.sleep(IN_FLIGHT_TIME);
        }

        let results = in_parallel(&pending, |(target, ring)| {
            self.install(target, phase, ring)
                .map_err(|error| format!("{}: {error}", target.machine.node))
        });
        let failures: Vec<String> = results.into_iter().filter_map(Result::err).collect();
        if !failures.is_empty() {
            return Err(failures);
        }

        if phase == Phase::Retire { self.check_other_members(Phase::Retire) } else { Ok(()) }
    }

    /// Returns the ring that a target gets in `phase`, unless it already has it by then.
    fn next_ring(&self, target: &Target, phase: Phase) -> Option<Vec<String>> {
        let ring_in = |phase: Phase| phase.ring(&target.ring, &target.old_keys, &self.new_key.id);
        let ring = ring_in(phase);
        let is_current = match phase {
            Phase::Accept => {
                let is_in_file = target.file.as_ref().is_some_and(|file| file.id_strings() == ring);
                is_in_file && (target.ring.is_empty() || target.ring == ring)
            }
            Phase::Switch => ring == ring_in(Phase::Accept),
            Phase::Retire => ring == ring_in(Phase::Switch),
        };
        if is_current { None } else { Some(ring) }
    }

    /// Writes a target's key file, and has its node load it.
    fn install(&self, target: &Target, phase: Phase, ring: &[String]) -> Result<(), Error> {
        let Target { machine, path, pid, .. } = target;
        if Phase::ALL.into_iter().find(|&first| self.next_ring(target, first).is_some())
            == Some(phase)
        {
            machine.run(Request::Record(&format!("rollout key {}", self.new_key.id)))?;
        }

        let entries = ring.iter().filter_map(|key| self.rotation.entries.get(key));
        let contents: String = entries.map(String::as_str).collect();
        let access = match pid {
            Some(pid) if target.ring.is_empty() || target.file.is_none() => Access::UserOf(*pid),
            _ => Access::Like(path),
        };
        machine.run(Request::Write { path, contents: contents.as_bytes(), access })?;

        if pid.is_some() && !target.ring.is_empty() {
            machine.run(Request::ReloadKeys)?;
            if machine.status()?.gossip.keys != ring {
                return Err(Error::Failed(format!("its node does not read its keys from {path}")));
            }
        }
        self.cluster.report(machine.node, &describe(target, ring, &self.new_key.id));
        Ok(())
    }

    /// Checks that the members which are updated by hand have completed `phase`. The member list is
    /// read again, because a machine may have joined with the old key in the meantime.
    fn check_other_members(&self, phase: Phase) -> Result<(), Vec<String>> {
        let Cluster { entry, options, .. } = self.cluster;
        let members = entry
            .status()
            .and_then(|status| Ok(list_members(&status, &entry.voters()?)))
            .map_err(|error| vec![format!("{}: {error}", entry.node)])?;

        let mut others = Vec::new();
        for member in members {
            let is_target =
                self.rotation.targets.iter().any(|target| target.machine.node == member.node);
            if member.takes_part() && !is_target && !options.without.contains(&member.node) {
                others.push(member.node);
            }
        }

        let mut reasons = Vec::new();
        for (node, status) in others.iter().zip(in_parallel(&others, |&node| entry.status_of(node)))
        {
            let step = match status.map(|status| status.gossip.keys) {
                Ok(ring) if ring.is_empty() || phase.is_complete(&ring, &self.new_key.id) => {
                    continue;
                }
                Ok(_) if phase == Phase::Accept => "append the new key to its key file",
                Ok(_) => "make the new key the only one in its key file",
                Err(error) => {
                    reasons
                        .push(format!("{node}: {error}. To leave it out, add `--without={node}`."));
                    continue;
                }
            };
            reasons.push(format!(
                "{node}: by hand, {step}, and run `ringrift-p2p reload-keys` there."
            ));
        }
        if reasons.is_empty() { Ok(()) } else { Err(reasons) }
    }

    fn summarize(&self) {
        let Cluster { environment, status, members, .. } = self.cluster;
        let Rotation { targets, skipped, .. } = self.rotation;
        let id = &self.new_key.id;
        if status.gossip.keys.is_empty() && targets.iter().all(|target| target.ring.is_empty()) {
            let nodes: Vec<NodeId> = targets.iter().map(|target| target.machine.node).collect();
            return environment.print(&format!(
                "\nThe key {id} is installed on {}, but gossip is not encrypted yet.\n\
                 Run `ringrift-p2p rollout config FILE` three times, with these lines in FILE:\n\
                 1. gossip: {{key_file: {DEFAULT_KEY_FILE}, plaintext: send}}\n\
                 2. gossip: {{key_file: {DEFAULT_KEY_FILE}, plaintext: accept}}\n\
                 3. gossip: {{key_file: {DEFAULT_KEY_FILE}}}\n\
                 For workers that run with --join, see {GUIDE}.",
                format_list(&nodes)
            ));
        }

        environment.print("");
        let mut confirmed = Vec::new();
        let mut has_revoked = false;
        for Target { machine, pid, ring, .. } in targets {
            let node = machine.node;
            if pid.is_none() {
                environment.print(&format!(
                    "{node} does not answer, so only its key file has the key. Start its node, or \
                     run `ringrift-p2p reload-keys` in its container."
                ));
            } else if ring.is_empty() {
                environment.print(&format!(
                    "{node} has the key file, but does not use it. Give it the voters' `gossip` \
                     settings by hand, as in {GUIDE}."
                ));
            } else {
                confirmed.push(node);
                // The key of a machine that was cut off has been revoked earlier.
                let is_alive = members.iter().any(|member| member.node == node && member.is_alive);
                has_revoked |= is_alive && !Phase::Retire.is_complete(ring, id);
            }
        }

        if !confirmed.is_empty() {
            environment.print(&format!("The only key of {} is {id}.", format_list(&confirmed)));
        }
        if has_revoked {
            environment.print(
                "Their other keys, and the join tokens of those, are revoked. Update your vaults, \
                 images and backups.",
            );
        } else if Phase::Switch.is_complete(&status.gossip.keys, id) {
            environment.print(&format!(
                "The key {id} was already in use, so this run has revoked nothing. If an \
                 earlier run has installed it, update your vaults, images and backups."
            ));
        }
        if !skipped.is_empty() {
            environment.print(
                "A skipped machine keeps its keys. If it is yours, repeat this command with its name \
                 once it is back.",
            );
        }
    }
}

/// Describes the state of a target that has this ring.
fn describe(target: &Target, ring: &[String], new_key: &str) -> String {
    if target.ring.is_empty() || target.pid.is_none() {
        format!("has the key {new_key} in {}", target.path)
    } else if Phase::Retire.is_complete(ring, new_key) {
        format!("accepts only the key {new_key}")
    } else if Phase::Switch.is_complete(ring, new_key) {
        format!("encrypts with the key {new_key}")
    } else {
        format!("accepts the key {new_key}")
    }
}
