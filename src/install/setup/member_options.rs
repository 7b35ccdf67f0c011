//! Resolves this machine's labels and role from the command line and the saved settings.

use ringrift_wire::Labels;

use super::layout::Layout;
use super::options::SetupOptions;
use super::steps::{DesiredFile, Manifest, Step};
use crate::config::Env;
use crate::config::local::LocalNode;
use crate::config::member_options::MemberOptions;
use crate::exit::Failure;
use crate::startup::labels;
use crate::startup::role::{Role, RoleError};

/// How this machine is to present itself to the cluster.
pub(super) struct Member {
    labels: Labels,
    /// `None` if the machine votes, and keeps whichever witness setting it has.
    role: Option<Role>,
}

impl Member {
    /// Applies the command line to the saved settings.
    ///
    /// # Errors
    /// Exit status 64 if a label is invalid, or if the role conflicts with another option.
    pub(super) fn resolve(options: &SetupOptions, layout: &Layout) -> Result<Self, Failure> {
        let saved = MemberOptions::load(Some(&layout.config))?;
        let labels = labels::given(&options.label, &Env::from_process())?.unwrap_or(saved.labels);
        let non_voting = options.non_voting.unwrap_or(saved.non_voting);
        let witness = if non_voting {
            let was_witness = LocalNode::load(&layout.config)?.is_some_and(|local| local.witness);
            Some(options.witness.unwrap_or(was_witness))
        } else {
            options.witness
        };
        let Some(witness) = witness else { return Ok(Self { labels, role: None }) };
        let role = Role::new(witness, non_voting).map_err(role_failure)?;
        if options.replace.is_some() {
            role.check_replacement().map_err(role_failure)?;
        }
        Ok(Self { labels, role: Some(role) })
    }

    /// Returns the machine's role, given its `previous` settings as a member. A new machine has
    /// none, and neither has a clone, whose `node.json` describes another member.
    pub(super) fn role(&self, previous: Option<&LocalNode>) -> Role {
        let was_witness = previous.is_some_and(|local| local.witness);
        self.role.unwrap_or(if was_witness { Role::Witness } else { Role::Ordinary })
    }

    /// Returns the step that writes `member.json`, or `None` if its options are unchanged.
    pub(super) fn step(
        &self,
        layout: &Layout,
        manifest: &Manifest,
    ) -> Result<Option<Step>, Failure> {
        let options = MemberOptions {
            labels: self.labels.clone(),
            non_voting: self.role == Some(Role::NonVoting),
        };
        if options == MemberOptions::load(Some(&layout.config))? {
            return Ok(None);
        }
        let file = DesiredFile::new(&MemberOptions::path(&layout.config), options.to_json(), 0o644);
        DesiredFile { overwrite: true, ..file }.step(manifest)
    }
}

/// Converts `error` to the message and the exit status with which `setup` reports it.
pub(super) fn role_failure(error: RoleError) -> Failure {
    match error {
        RoleError::NonVotingWitness => Failure::usage(format!(
            "{error}: use --witness=false or --non-voting=false. Nothing has changed"
        )),
        RoleError::NonVotingReplacement | RoleError::NoCluster { .. } => {
            Failure::usage(format!("{error}. Nothing has changed"))
        }
        RoleError::NonVotingVoter(_)
        | RoleError::NoOtherLeader(_)
        | RoleError::BrokenProgram { .. } => {
            Failure::refused(format!("{error}. Nothing has changed"))
        }
    }
}
