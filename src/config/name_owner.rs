//! `machine.json`: the machine to which the name in `/etc/ringrift/node-id` belongs.
//!
//! It exposes a cloned disk on a machine that has the user's own configuration, and therefore no
//! `node.json`. It is a separate file because earlier releases read all of `node-id` as the name.

use ringrift_wire::NodeId;
use serde::{Deserialize, Serialize};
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
    /// Assigns `name` to this machine, if it has a machine ID.
    pub fn this_machine(name: NodeId) -> Option<Self> {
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
