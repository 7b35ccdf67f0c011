//! The files that a rollout keeps beside a machine's configuration: the previous file and, until the
//! whole rollout has ended, a marker.

use ringrift_wire::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::check::Target;
use super::health::Health;
use crate::rollout::machine::{Error, Request};

/// Records that a rollout has begun on a machine, with what a later run could not find out by itself.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Marker {
    /// The hash of the file that the node was running with.
    pub(super) running_hash: String,
    /// The hash of the file that is being rolled out.
    pub(super) new_hash: String,
    pub(super) needs_restart: bool,
    /// Whether the rollout, rather than an operator, has drained the node.
    pub(super) has_drained: bool,
    /// The state of the work before the rollout.
    pub(super) health: Health,
}

pub(super) fn marker_path(config_path: &str) -> String {
    format!("{config_path}.rollout")
}

pub(super) fn previous_path(config_path: &str) -> String {
    format!("{config_path}.previous")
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

    /// Removes a machine's marker, unless that records a drain which has yet to be undone.
    pub(super) fn remove(&self, target: &Target) -> Result<(), Error> {
        if self.get(target).is_none_or(|marker| marker.has_drained) {
            return Ok(());
        }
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
