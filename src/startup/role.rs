//! The conditions under which `run` and `setup` accept `--non-voting`.

use ringrift_wire::NodeId;
use std::path::Path;

use crate::config::Config;
use crate::store;

pub const WITNESS_CONFLICT: &str = "a witness exists to vote, so it cannot be non-voting";

/// Returns whether `node` was a voter when it last ran, or is configured as one if it has not run.
pub fn is_voter(config: &Config, node: NodeId, data_dir: &Path) -> bool {
    match store::stored_voters(data_dir, node) {
        Ok(voters) if !voters.is_empty() => voters.contains(node),
        _ => config.voters.contains(&node),
    }
}

pub fn voter_conflict(node: NodeId) -> String {
    format!(
        "{node} is a voter, so it cannot be non-voting: first run `ringrift-p2p voters remove \
         {node}`, while its node runs without --non-voting"
    )
}
