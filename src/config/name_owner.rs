//! `machine.json`: the machine to which the name in `/etc/ringrift/node-id` belongs.
//!
//! It exposes a cloned disk on a machine that has the user's own configuration, and therefore no
//! `node.json`. It is a separate file because all of `node-id` is read as the name.

use ringrift_wire::NodeId;
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::{Path, PathBuf};

use super::error::ConfigErrors;
use super::local::{load_beside, machine_id};

const FILE_NAME: &str = "machine.json";

/// The contents of `machine.json`.
#[derive(Debug, Serialize, Deserialize)]
pub struct NameOwner {
    /// A clone may run under any other name, however it gets that name.
    name: String,
    machine_id: String,
}

impl NameOwner {
    /// Assigns `name` to this machine, if it has a permanent machine ID.
    pub fn this_machine(name: NodeId) -> Option<Self> {
        let mounts = fs::read("/proc/self/mounts").unwrap_or_default();
        if has_transient_id(&String::from_utf8_lossy(&mounts)) {
            return None;
        }
        Some(Self { name: name.to_string(), machine_id: machine_id()? })
    }

    /// Returns the path of the `machine.json` next to the file `config`.
    pub fn path(config: &Path) -> PathBuf {
        config.with_file_name(FILE_NAME)
    }

    /// Returns whether the `machine.json` next to `config` assigns `name` to another machine.
    ///
    /// # Errors
    /// The file exists and cannot be read or parsed.
    pub fn is_other_machine(config: &Path, name: NodeId) -> Result<bool, ConfigErrors> {
        let Some(owner) = load_beside::<Self>(config, FILE_NAME)? else { return Ok(false) };
        Ok(owner.name == name.as_str() && machine_id().is_some_and(|id| id != owner.machine_id))
    }

    pub fn to_json(&self) -> String {
        serde_json::to_string_pretty(self).unwrap_or_default() + "\n"
    }
}

/// Returns whether systemd has mounted a machine ID that lasts only until the next boot, as it does
/// in a container or on a read-only root.
fn has_transient_id(mounts: &str) -> bool {
    mounts.contains(" /etc/machine-id tmpfs ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frozen_file_of_1_2_0_round_trips() {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/1.2.0");
        let config = directory.join("distributed_hosts.yaml");
        let owner: NameOwner = load_beside(&config, FILE_NAME).unwrap().unwrap();
        assert_eq!(owner.name, "hetzner-cpu1");
        assert_eq!(owner.to_json(), fs::read_to_string(NameOwner::path(&config)).unwrap());
    }

    #[test]
    fn only_a_machine_id_on_tmpfs_is_transient() {
        assert!(has_transient_id("tmpfs /etc/machine-id tmpfs ro 0 0\n"));
        assert!(!has_transient_id("tmpfs /run tmpfs rw 0 0\nsda /etc/machine-id ext4 ro 0 0\n"));
    }
}
