//! Resolves this machine's labels and role from the command line and the saved settings.

use ringrift_wire::Labels;

use super::environment_file;
use super::layout::Layout;
use super::options::SetupOptions;
use super::steps::{DesiredFile, Manifest, Step};
use crate::config::Env;
use crate::config::local::LocalNode;
use crate::config::member_options::MemberOptions;
use crate::exit::Failure;
use crate::install::unit::InstalledUnit;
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

    /// Returns warnings about labels that seem mistyped, or that the service will not use.
    pub(super) fn label_warnings(&self, options: &SetupOptions, layout: &Layout) -> Vec<String> {
        if options.label.is_empty() && Env::from_process().labels.is_none() {
            return Vec::new();
        }

        let mut warnings = labels::warnings(&self.labels);
        if layout.is_service()
            && let Some(service) = InstalledUnit::find()
            && let Some(setting) = service.label_override(&self.labels)
        {
            warnings.push(format!(
                "these labels have no effect, because the service starts with {setting}: remove \
                 that from {} or from the unit, and restart the service",
                environment_file::PATH
            ));
        }
        warnings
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
        RoleError::NonVotingWitness => {
            Failure::usage(format!("{error}: use --witness=false or --non-voting=false"))
                .nothing_changed()
        }
        RoleError::NonVotingReplacement | RoleError::NoCluster { .. } => {
            Failure::usage(error.to_string()).nothing_changed()
        }
        RoleError::NonVotingVoter(_)
        | RoleError::NoOtherLeader(_)
        | RoleError::BrokenProgram { .. } => Failure::refused(error.to_string()).nothing_changed(),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::fixtures::{Fixture, OWN_IP, assert_fails, id, no_options};
    use super::*;
    use crate::exit::Exit;

    fn resolve(
        fixture: &Fixture,
        witness: Option<bool>,
        non_voting: Option<bool>,
    ) -> Result<Member, Failure> {
        Member::resolve(&SetupOptions { witness, non_voting, ..no_options() }, &fixture.layout)
    }

    #[test]
    fn witness_keeps_its_role_until_it_is_revoked() {
        let fixture = Fixture::new();
        let local = LocalNode { witness: true, ..LocalNode::new(id("a"), OWN_IP) };
        fixture.install(&LocalNode::path(&fixture.layout.config), &local.to_json());
        let role = |witness, non_voting| {
            resolve(&fixture, witness, non_voting).map(|member| member.role(Some(&local)))
        };
        assert_eq!(role(None, None), Ok(Role::Witness));
        assert_eq!(role(Some(false), None), Ok(Role::Ordinary));
        assert_fails(role(None, Some(true)), Exit::Usage, "use --witness=false");
        assert_eq!(role(Some(false), Some(true)), Ok(Role::NonVoting));
    }

    #[test]
    fn non_voting_role_is_saved_until_it_is_revoked() {
        let fixture = Fixture::new();
        let layout = &fixture.layout;
        let mut manifest = Manifest::read(&layout.manifest);
        let step = resolve(&fixture, None, Some(true)).unwrap().step(layout, &manifest).unwrap();
        step.unwrap().apply(&mut manifest);
        assert_eq!(
            fs::read_to_string(MemberOptions::path(&layout.config)).unwrap(),
            "{\n  \"labels\": {},\n  \"non_voting\": true\n}\n"
        );

        let member = resolve(&fixture, None, None).unwrap();
        assert_eq!(member.role(None), Role::NonVoting);
        assert!(member.step(layout, &manifest).unwrap().is_none());
        assert_fails(resolve(&fixture, Some(true), None), Exit::Usage, "cannot be non-voting");
        assert_eq!(resolve(&fixture, Some(true), Some(false)).unwrap().role(None), Role::Witness);
    }

    #[test]
    fn non_voting_machine_cannot_replace_another() {
        let layout = &Fixture::new().layout;
        let options =
            SetupOptions { non_voting: Some(true), replace: Some(id("a")), ..no_options() };
        assert_fails(Member::resolve(&options, layout), Exit::Usage, "cannot replace another");
        let options = SetupOptions { witness: Some(true), ..options };
        assert_fails(Member::resolve(&options, layout), Exit::Usage, "a witness exists to vote");
    }
}
