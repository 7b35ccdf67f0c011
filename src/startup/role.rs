//! A node's role, and every rule that restricts it.
//!
//! A [`Role`] cannot be both a witness and non-voting. The other rules depend on facts that `run`
//! and `setup` learn at different times, so each is a method of its own.

use ringrift_wire::NodeId;
use std::path::Path;

use crate::config::{Config, Env};
use crate::store;

/// The part that the operator allows a node to play in elections.
///
/// It is stored as two flags: `witness` in `node.json`, and `non_voting` in `member.json`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// May vote and lead.
    Ordinary,
    /// Votes, but never leads.
    Witness,
    /// Is never promoted to a voter automatically.
    NonVoting,
}

/// The reason why a node cannot have a role.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RoleError {
    #[error("a witness exists to vote, so it cannot be non-voting")]
    NonVotingWitness,
    #[error("a non-voting machine cannot replace another: use --non-voting=false")]
    NonVotingReplacement,
    #[error(
        "{0} is a voter, so it cannot be non-voting: first run `ringrift-p2p voters remove {0}`, \
         while its node runs without --non-voting"
    )]
    NonVotingVoter(NodeId),
    #[error("{option} needs a cluster to join: add `--join TOKEN`")]
    NoCluster { option: &'static str },
    #[error("{0} cannot be a witness while no other voter can lead")]
    NoOtherLeader(NodeId),
    #[error(
        "cannot run the cluster's {key} on this machine: {problem}. Install it, or use `--witness` \
         if this machine should only vote"
    )]
    BrokenProgram { key: &'static str, problem: String },
}

impl Role {
    /// Combines the two flags into a role. Fails if both are set.
    pub const fn new(witness: bool, non_voting: bool) -> Result<Self, RoleError> {
        match (witness, non_voting) {
            (false, false) => Ok(Self::Ordinary),
            (true, false) => Ok(Self::Witness),
            (false, true) => Ok(Self::NonVoting),
            (true, true) => Err(RoleError::NonVotingWitness),
        }
    }

    /// Fails unless the node can bootstrap a cluster, which it must then lead as the only voter.
    pub const fn check_bootstrap(self) -> Result<(), RoleError> {
        match self {
            Self::Ordinary => Ok(()),
            Self::Witness => Err(RoleError::NoCluster { option: "--witness" }),
            Self::NonVoting => Err(RoleError::NoCluster { option: "--non-voting" }),
        }
    }

    /// Fails unless the node can replace another, which may make it a voter.
    pub const fn check_replacement(self) -> Result<(), RoleError> {
        match self {
            Self::Ordinary | Self::Witness => Ok(()),
            Self::NonVoting => Err(RoleError::NonVotingReplacement),
        }
    }

    /// Fails if a voter would be non-voting.
    ///
    /// `is_voter` is called only for that role, because it may have to query another node.
    pub fn check_voter(
        self,
        node: NodeId,
        is_voter: impl FnOnce() -> bool,
    ) -> Result<(), RoleError> {
        if self == Self::NonVoting && is_voter() {
            return Err(RoleError::NonVotingVoter(node));
        }
        Ok(())
    }

    /// Fails if the only voter that can lead would be a witness.
    pub fn check_leader_remains(
        self,
        node: NodeId,
        is_only_eligible_voter: bool,
    ) -> Result<(), RoleError> {
        if self == Self::Witness && is_only_eligible_voter {
            return Err(RoleError::NoOtherLeader(node));
        }
        Ok(())
    }

    /// Fails if the node may lead, but this machine cannot run a hook or the health check.
    pub fn check_programs(self, config: &Config) -> Result<(), RoleError> {
        if self != Self::Ordinary {
            return Ok(());
        }
        match config.broken_programs(&Env::from_process()).into_iter().next() {
            Some((key, problem)) => Err(RoleError::BrokenProgram { key, problem }),
            None => Ok(()),
        }
    }
}

/// Returns whether `node` was a voter when it last ran, or is configured as one if it has not run.
pub fn is_voter(config: &Config, node: NodeId, data_dir: &Path) -> bool {
    match store::stored_voters(data_dir, node) {
        Ok(voters) if !voters.is_empty() => voters.contains(node),
        _ => config.voters.contains(&node),
    }
}
