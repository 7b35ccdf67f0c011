//! The file `legacy-voters`: the voters that were last seen running a release without the lock
//! table, one per line.
//!
//! During a rollback, it keeps a leader that restarts from granting long TTLs while the rolled-back
//! voter is down.

use ringrift_wire::NodeId;
use std::path::Path;

use super::text_file;

pub const FILE: &str = "legacy-voters";

/// Reads the stored voters, skipping lines that cannot be parsed.
#[must_use]
pub fn read(data_dir: &Path) -> Vec<NodeId> {
    text_file::read(data_dir, FILE).lines().filter_map(|line| line.parse().ok()).collect()
}

/// Returns the contents of the file.
#[must_use]
pub fn format(voters: &[NodeId]) -> String {
    voters.iter().flat_map(|voter| [voter.as_str(), "\n"]).collect()
}
