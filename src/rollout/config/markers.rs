//! The files that a rollout keeps beside a machine's configuration: the file that it has replaced and,
//! until the whole rollout has ended, a marker. Only `inspect` reads them.

use ringrift_wire::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::health::Health;
use super::plan::Target;
use crate::rollout::machine::{Error, Request};

/// Records that a rollout has begun on a machine, with what a later run could not find out by itself.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Marker {
    /// The hash of the file that the node was running with.
    pub(super) running_hash: String,
    /// The hash of the file that is being rolled out. It is empty if the marker only records a drain.
    pub(super) new_hash: String,
    /// The hashes of the files that the rollout has found on all machines, and may overwrite.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) replaces: BTreeSet<String>,
    /// The copy that has the file to restore.
    #[serde(skip_serializing_if = "Backup::is_previous")]
    pub(super) backup: Backup,
    pub(super) needs_restart: bool,
    /// Whether the rollout, rather than an operator, has drained the node.
    pub(super) has_drained: bool,
    /// The state of the work before the rollout.
    pub(super) health: Health,
}

impl Marker {
    pub(super) fn is_open(&self) -> bool {
        !self.new_hash.is_empty()
    }

    /// Returns what remains of a marker once its rollout is over.
    pub(super) fn closed(&self) -> Self {
        Self { has_drained: self.has_drained, ..Self::default() }
    }
}

/// A copy of a file that is no longer installed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Backup {
    #[default]
    Previous,
    /// The file that has been taken back. It must never become the previous file, or an undo that is
    /// repeated would install it again.
    Undone,
}

impl Backup {
    pub(super) fn path(self, config_path: &str) -> String {
        match self {
            Self::Previous => format!("{config_path}.previous"),
            Self::Undone => format!("{config_path}.undone"),
        }
    }

    fn is_previous(&self) -> bool {
        *self == Self::Previous
    }
}

pub(super) fn marker_path(config_path: &str) -> String {
    format!("{config_path}.rollout")
}

/// The markers that are on the machines, or that may be if a write has failed.
pub(super) struct Markers(Mutex<BTreeMap<NodeId, Marker>>);

impl Markers {
    pub(super) fn found_on(targets: &[Target]) -> Self {
        let mut markers = BTreeMap::new();
        for Target { installation, .. } in targets {
            if let Some(marker) = &installation.marker {
                markers.insert(installation.node, marker.clone());
            }
        }
        Self(Mutex::new(markers))
    }

    pub(super) fn get(&self, target: &Target) -> Option<Marker> {
        self.lock().get(&target.machine.node).cloned()
    }

    pub(super) fn has_drained(&self, target: &Target) -> bool {
        self.get(target).is_some_and(|marker| marker.has_drained)
    }

    pub(super) fn save(&self, target: &Target, marker: Marker) -> Result<(), Error> {
        let json = serde_json::to_vec(&marker).map_err(|error| Error::Failed(error.to_string()))?;
        self.lock().insert(target.machine.node, marker);
        target.write(&marker_path(&target.installation.path), &json)
    }

    pub(super) fn set_drained(&self, target: &Target, has_drained: bool) -> Result<(), Error> {
        self.save(target, Marker { has_drained, ..self.get(target).unwrap_or_default() })
    }

    /// Removes a machine's marker, except for the record of a drain that has yet to be undone.
    pub(super) fn close(&self, target: &Target) -> Result<(), Error> {
        if self.has_drained(target) {
            return self.save(target, Marker { has_drained: true, ..Marker::default() });
        }
        self.lock().remove(&target.machine.node);
        target.machine.run(Request::Remove(&marker_path(&target.installation.path)))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Marker>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frozen_marker_of_2_0_0_round_trips() {
        let config =
            concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/2.0.0/distributed_hosts.yaml");
        let json = std::fs::read_to_string(marker_path(config)).unwrap();
        let marker: Marker = serde_json::from_str(&json).unwrap();
        assert!(marker.has_drained);
        assert_eq!(serde_json::to_string(&marker).unwrap(), json);
    }
}
