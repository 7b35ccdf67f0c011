//! Reads each machine's files, and classifies the machine once.
//!
//! Markers and backups outlive the rollouts that have written them, and operators edit files in
//! between. Only this module interprets them. The others decide from its [`Installation`]s.

use core::time::Duration;
use ringrift_client::api::{ProblemCode, StatusResponse};
use ringrift_wire::NodeId;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use super::NewFile;
use super::markers::{Backup, Marker, marker_path};
use crate::config::{self, Activation, Config, SEARCH_PATHS, Scope};
use crate::rollout::cluster::{Cluster, Login, Member, NodeState, Role};
use crate::rollout::machine::{Error, Machine, Permissions};

/// How long a node may take to notice that its configuration or its key file has changed.
pub(super) const FILE_WATCH_DELAY: Duration = Duration::from_secs(6);

/// The progress of a machine towards the new file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// It has the same file as the others, or has only missed a rollout.
    NotStarted,
    /// Its file differs from the others', and no rollout explains that.
    Diverged,
    /// An unfinished rollout, of this file or of another, has begun on it.
    Begun,
    /// It has the new file, from a finished rollout or an edit in place. Its node may not have applied it.
    HasFile,
}

/// What a rollout has found on one machine.
pub(super) struct Installation {
    pub(super) machine: Arc<Machine>,
    pub(super) node: NodeId,
    pub(super) role: Role,
    pub(super) state: NodeState,
    /// The path of its configuration file.
    pub(super) path: String,
    pub(super) file: Vec<u8>,
    /// The hash of `file`, if that is valid.
    pub(super) hash: Option<String>,
    pub(super) progress: Progress,
    /// The configuration that its node is running with, or else the one in `file`.
    pub(super) in_effect: Option<Config>,
    /// Whether its node has yet to apply `file`, and runs with one that no machine has.
    pub(super) runs_lost_file: bool,
    /// The file to put back if the rollout fails.
    pub(super) restore: Vec<u8>,
    /// Whether it has got the new file before the others, without keeping theirs as its previous file.
    pub(super) lacks_backup: bool,
    /// The file before `restore`, which is then the previous file again.
    pub(super) earlier: Option<Vec<u8>>,
    /// The permissions that `file` and the backups were found with, by their contents.
    pub(super) permissions: BTreeMap<Vec<u8>, Permissions>,
    /// Its marker, which is open only with [`Progress::Begun`].
    pub(super) marker: Option<Marker>,
}

impl Installation {
    /// Returns whether every user of the machine can read its file or a backup with these contents.
    pub(super) fn is_public(&self, contents: &[u8]) -> bool {
        self.permissions.get(contents).is_some_and(Permissions::is_world_readable)
    }
}

/// The files of one machine, before they are interpreted.
pub(super) struct Files {
    machine: Arc<Machine>,
    member: Member,
    state: NodeState,
    path: String,
    file: Vec<u8>,
    previous: Option<Vec<u8>>,
    undone: Option<Vec<u8>>,
    permissions: BTreeMap<Vec<u8>, Permissions>,
    marker: Option<Marker>,
}

impl Files {
    /// Reads a member's files. A node that runs with `--join` has none.
    pub(super) fn read(
        cluster: &Cluster<'_>,
        member: Member,
        Login { machine, state }: Login,
        new: &NewFile,
    ) -> Result<Self, Error> {
        let path = match state.status() {
            Some(status) => status.config_version.path.clone(),
            None => Some(SEARCH_PATHS[1].to_owned()),
        };
        let path = path.ok_or_else(|| Error::Failed("it runs with --join.".to_owned()))?;

        // The installed file comes first, so its permissions count if a backup has the same contents.
        let mut permissions = BTreeMap::new();
        let mut read = |path: &str| -> Result<Option<Vec<u8>>, Error> {
            let Some(contents) = machine.read(path)? else { return Ok(None) };
            permissions.entry(contents.clone()).or_insert(machine.permissions(path)?);
            Ok(Some(contents))
        };
        let Some(file) = read(&path)? else {
            return Err(Error::Failed(format!("{path} is missing or empty.")));
        };
        let previous = read(&Backup::Previous.path(&path))?;
        let undone = read(&Backup::Undone.path(&path))?;

        let marker = machine.read(&marker_path(&path))?;
        let marker = marker.map(|json| serde_json::from_slice(&json).unwrap_or_default());
        let mut files =
            Self { machine, member, state, path, file, previous, undone, permissions, marker };

        // Only the node can tell whether a file that was just edited in place needs a restart.
        if files.file == new.bytes
            && let Some(status) = files.state.status()
            && History::new(vec![&files], new).running(status).is_none()
        {
            cluster.environment.sleep(FILE_WATCH_DELAY);
            files.state = NodeState::Running(Box::new(files.machine.status()?));
        }
        Ok(files)
    }

    fn backups(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.previous.iter().chain(&self.undone)
    }

    /// Returns whether the node has noticed that its file has changes which it has not applied.
    fn has_unapplied_changes(&self) -> bool {
        let mut problems = self.state.status().into_iter().flat_map(|status| &status.problems);
        problems.any(|problem| problem.code() == Some(ProblemCode::FileChanged))
    }
}

/// The files of all machines, which together show what earlier rollouts have done.
pub(super) struct History<'a> {
    machines: Vec<&'a Files>,
    /// The valid files that the machines have, or have had.
    versions: Vec<(&'a [u8], Config)>,
    new: &'a NewFile,
    /// The leader's status once its work is no longer starting, which is later than the machines' own.
    settled_leader: Option<StatusResponse>,
}

impl<'a> History<'a> {
    pub(super) fn new(machines: Vec<&'a Files>, new: &'a NewFile) -> Self {
        let mut versions: Vec<(&[u8], Config)> = Vec::new();
        for file in machines.iter().flat_map(|files| files.backups().chain([&files.file])) {
            if versions.iter().all(|(known, _)| known != file)
                && let Ok(loaded) = config::parse_file(Path::new(""), file)
            {
                versions.push((file, loaded.config));
            }
        }
        Self { machines, versions, new, settled_leader: None }
    }

    /// Returns whether the file to restore depends on how the leader's work turns out: every node has
    /// the file of an interrupted rollout, but the work does not serve, perhaps because it is starting.
    pub(super) fn depends_on_work(&self) -> bool {
        self.machines.iter().any(|files| {
            let (Some(marker), Some(saved)) = (&files.marker, self.saved_file(files)) else {
                return false;
            };
            self.has_reached_every_node(marker, saved) && !self.has_work_survived(marker)
        })
    }

    /// Takes the leader's status into account, once its work serves or counts as down.
    pub(super) fn settle(&mut self, leader: StatusResponse) {
        self.settled_leader = Some(leader);
    }

    /// Returns the file that a node is running with, and its configuration. A node reports only the
    /// hash, and its own machine may no longer have that file.
    pub(super) fn running(&self, status: &StatusResponse) -> Option<&(&'a [u8], Config)> {
        self.versions.iter().find(|(_, config)| config.hash == status.config_version.hash)
    }

    /// Classifies the machines, in their order.
    pub(super) fn classify(&self) -> Vec<Installation> {
        let mut installations: Vec<_> =
            self.machines.iter().map(|files| self.describe(files)).collect();
        let common = majority_file(&installations).unwrap_or(&self.new.bytes).to_vec();

        // A machine that has missed a rollout has a file that the others have kept as a backup.
        let mut shared = vec![&common, &self.new.bytes];
        for (files, installation) in self.machines.iter().zip(&installations) {
            if is_same_text(&installation.restore, &common) {
                shared.extend(files.backups());
            }
        }

        let markers: Vec<&Marker> = self.machines.iter().flat_map(|files| &files.marker).collect();
        let is_common_new = is_same_text(&common, &self.new.bytes);
        for (files, installation) in self.machines.iter().zip(&mut installations) {
            let Installation { file, progress, restore, lacks_backup, .. } = installation;
            let is_explained = shared.iter().any(|other| is_same_text(other, file))
                || markers.iter().any(|marker| self.accounts_for(marker, file))
                // New voters that were installed with the new file may outnumber the survivors.
                || (is_common_new && self.lists_other_machines(file));
            match progress {
                Progress::NotStarted if !is_explained => *progress = Progress::Diverged,
                // An edit in place has overwritten this file, and the node may run with an older one.
                Progress::HasFile if !is_common_new => {
                    restore.clone_from(&common);
                    *lacks_backup = files.previous.as_ref() != Some(&common);
                }
                _ => {}
            }
        }
        installations
    }

    /// Classifies a machine, except that it does not compare its file with the others'.
    fn describe(&self, files: &Files) -> Installation {
        let Files { member, state, path, file, previous, marker, .. } = files;
        let running = state.status().and_then(|status| self.running(status));
        let config = self.config_of(file);

        let (progress, restore, marker) = match self.saved_file(files) {
            Some(saved) if !self.is_complete(files, saved) => {
                (Progress::Begun, saved, marker.clone())
            }
            _ if *file == self.new.bytes => {
                let restore = running.map_or(&file[..], |(bytes, _)| bytes);
                (Progress::HasFile, restore, marker.as_ref().map(Marker::closed))
            }
            _ => (Progress::NotStarted, &file[..], marker.as_ref().map(Marker::closed)),
        };
        Installation {
            machine: Arc::clone(&files.machine),
            node: member.node,
            role: member.role,
            state: state.clone(),
            path: path.clone(),
            file: file.clone(),
            hash: config.map(|config| config.hash.clone()),
            progress,
            in_effect: running.map(|(_, config)| config).or(config).cloned(),
            runs_lost_file: running.is_none() && files.has_unapplied_changes(),
            restore: restore.to_vec(),
            lacks_backup: false,
            earlier: previous.clone().filter(|previous| previous != restore),
            permissions: files.permissions.clone(),
            marker,
        }
    }

    /// Returns the backup that a machine's marker vouches for, unless its file has been edited since.
    fn saved_file<'f>(&self, files: &'f Files) -> Option<&'f [u8]> {
        let marker = files.marker.as_ref().filter(|marker| marker.is_open())?;
        let saved = match marker.backup {
            Backup::Previous => files.previous.as_deref()?,
            Backup::Undone => files.undone.as_deref()?,
        };
        (files.file == saved || self.accounts_for(marker, &files.file)).then_some(saved)
    }

    /// Returns whether every node has run with the file of a machine's marker, and the work has survived
    /// it. That file, and no longer `saved`, is then the one to restore. A rollout of the same file still
    /// has to verify it.
    fn is_complete(&self, files: &Files, saved: &[u8]) -> bool {
        let Some(marker) = &files.marker else { return true };
        self.has_reached_every_node(marker, saved) && self.has_work_survived(marker)
    }

    /// Returns whether every node has run with a marker's file, unless that is the new one.
    fn has_reached_every_node(&self, Marker { new_hash, .. }: &Marker, saved: &[u8]) -> bool {
        *new_hash != self.new.config.hash
            && self
                .machines
                .iter()
                .all(|files| files.file != saved && self.has_run_with(files, new_hash))
    }

    fn has_work_survived(&self, marker: &Marker) -> bool {
        let statuses = self.machines.iter().filter_map(|files| files.state.status());
        statuses
            .chain(&self.settled_leader)
            .any(|status| marker.health.check_leader_work(status, false).is_ok())
    }

    fn has_run_with(&self, files: &Files, hash: &str) -> bool {
        let has_hash = |file: &[u8]| self.config_of(file).is_some_and(|config| config.hash == hash);
        let is_pending = match &files.marker {
            // The file has been edited since that rollout.
            Some(marker) if marker.new_hash == hash && self.saved_file(files).is_none() => {
                return true;
            }
            Some(marker) => marker.needs_restart,
            // A later rollout has replaced it.
            None if files.backups().any(|backup| has_hash(backup)) => return true,
            None => files.member.role == Role::Voter && files.has_unapplied_changes(),
        };
        match &files.state {
            NodeState::Running(status) if status.config_version.hash == hash => true,
            NodeState::Running(_) => has_hash(&files.file) && !is_pending,
            NodeState::Silent => has_hash(&files.file),
            NodeState::Failed => false,
        }
    }

    /// Returns whether a marker's rollout has installed `file`, or was allowed to overwrite it.
    fn accounts_for(&self, marker: &Marker, file: &[u8]) -> bool {
        self.config_of(file).is_some_and(|config| {
            config.hash == marker.new_hash || marker.replaces.contains(&config.hash)
        })
    }

    /// Returns whether `file` lists other machines than the new file, and differs in nothing else.
    fn lists_other_machines(&self, file: &[u8]) -> bool {
        let Some(old) = self.config_of(file) else { return false };
        let new = &self.new.config;
        let relisted =
            Config { voters: new.voters.clone(), hosts: new.hosts.clone(), ..old.clone() };
        relisted != *old && relisted.activation(new, Scope::Voter) != Activation::Restart
    }

    fn config_of(&self, file: &[u8]) -> Option<&Config> {
        self.versions.iter().find(|(bytes, _)| *bytes == file).map(|(_, config)| config)
    }
}

/// Returns the file that most voters had before any unfinished change. If all voters are left out, the
/// other machines count instead.
fn majority_file(installations: &[Installation]) -> Option<&[u8]> {
    let has_voters = installations.iter().any(|machine| machine.role == Role::Voter);
    let counted = installations.iter().filter(|machine| machine.role == Role::Voter || !has_voters);
    let files: Vec<&[u8]> = counted.map(|machine| &machine.restore[..]).collect();
    let count = |file: &[u8]| files.iter().filter(|other| is_same_text(other, file)).count();
    files.iter().copied().find(|file| 2 * count(file) > files.len())
}

/// A machine may have been installed with a pasted copy of a file.
fn is_same_text(first: &[u8], second: &[u8]) -> bool {
    first.trim_ascii_end() == second.trim_ascii_end()
}
