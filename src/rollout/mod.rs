//! `rollout`: changes the configuration file or the gossip key of a running cluster, over SSH.
//!
//! Nodes accept no files from each other, so a rollout logs in to each machine with the operator's
//! own `ssh`. It runs only commands there that the previous release has too.
//!
//! | module | purpose |
//! |---|---|
//! | `ssh`, `session.sh` | the only I/O: one root shell per machine, and the commands that it runs |
//! | `machine` | the requests to a machine, and the [`Environment`] that carries them |
//! | `routes` | the SSH destination of each node |
//! | `cluster` | the member list, and logging in to the members |
//! | `config`, `key` | the two procedures, each with a pure `plan` |
//!
//! # Invariants
//!
//! 1. Every check precedes the first change, so a refusal (status 75) leaves every machine as it was.
//! 2. The cluster works after every request, so a rollout can be interrupted anywhere.
//! 3. A rollout keeps no state on the operator's machine. The next run finds out from the machines
//!    what remains to be done.

mod cluster;
pub mod config;
pub mod key;
mod machine;
mod routes;
mod ssh;

pub use ssh::Ssh;

use ringrift_wire::NodeId;

use crate::exit::Failure;

/// The page of the manual that has the manual steps.
const GUIDE: &str = "\"Change a running cluster\" in docs/changes.md";

/// The options that both procedures have.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The SSH destination of the node that supplies the member list. The default is the local node.
    pub via: Option<String>,
    /// The members to leave out.
    pub without: Vec<NodeId>,
    pub dry_run: bool,
}

/// Fails with status 75 if the checks have found any obstacles.
fn refuse_if_any(obstacles: &[String]) -> Result<(), Failure> {
    if obstacles.is_empty() {
        return Ok(());
    }

    let mut message = "the rollout was refused, and nothing has changed:".to_owned();
    for obstacle in obstacles {
        message += &format!("\n- {}", obstacle.replace('\n', "\n  "));
    }
    Err(Failure::refused(message))
}

/// Describes an obstacle on one machine, and how to proceed without that machine.
fn obstacle_on(node: NodeId, reason: impl core::fmt::Display) -> String {
    format!("{node}: {reason}\nTo leave it out, add `--without={node}`.")
}

#[cfg(test)]
mod tests;
