//! An unprivileged installation in a temporary directory, for testing the planners.

use core::net::{IpAddr, Ipv4Addr};
use ringrift_wire::{NodeId, VoterSet};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use tempfile::TempDir;

use super::join::Admission;
use super::layout::Layout;
use super::member_options::Member;
use super::options::SetupOptions;
use super::plan::{Context, Plan};
use super::steps::{DesiredFile, Manifest};
use crate::config::local::LocalNode;
use crate::exit::{Exit, Failure};
use crate::peer::join::{CurrentVoters, JoinResponse};

/// An address that every machine has.
pub(super) const OWN_IP: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// An address that no machine has (RFC 5737). Nothing is sent to it.
pub(super) const FOREIGN_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 51, 100, 7));

pub(super) const BROKEN_HOOK: &str = "hooks: {on_gain: [/nonexistent/hook]}\n";

pub(super) fn id(name: &str) -> NodeId {
    name.parse().unwrap()
}

/// Returns the admission of `name` by a cluster that has sent `config`.
pub(super) fn admission(name: NodeId, config: &str) -> Admission {
    let response = JoinResponse {
        from: "a".to_owned(),
        config: config.to_owned(),
        is_config_private: false,
        keys: String::new(),
        seeds: BTreeMap::new(),
        address: OWN_IP,
        has_other_keys: false,
        voters: CurrentVoters::from(&VoterSet::default()),
    };
    Admission { local: LocalNode::new(name, OWN_IP), response }
}

/// Returns the options of a `setup` without arguments.
pub(super) fn no_options() -> SetupOptions {
    SetupOptions {
        config: None,
        join: None,
        new_cluster: false,
        voters: None,
        node: None,
        address: None,
        proxy: None,
        replace: None,
        witness: None,
        non_voting: None,
        // Overrides any RINGRIFT_LABELS in the environment of the test.
        label: vec![String::new()],
        user: None,
        command: Vec::new(),
        no_command: false,
        dry_run: false,
        remove: false,
        purge: false,
    }
}

/// Asserts that `result` is a failure with this exit status, whose message contains `text`.
#[track_caller]
pub(super) fn assert_fails<T>(result: Result<T, Failure>, exit: Exit, text: &str) {
    let failure = result.err().expect("should fail");
    assert_eq!(failure.exit, exit, "{failure}");
    assert!(failure.message.contains(text), "{failure}");
}

pub(super) struct Fixture {
    pub(super) layout: Layout,
    home: TempDir,
}

impl Fixture {
    pub(super) fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        Self { layout: Layout::for_user(home.path()), home }
    }

    /// Writes a file as `setup` would, so that the manifest lists it.
    pub(super) fn install(&self, path: &Path, text: &str) {
        let mut manifest = Manifest::read(&self.layout.manifest);
        let step = DesiredFile::new(path, text, 0o644).step(&manifest).unwrap();
        step.unwrap().apply(&mut manifest);
    }

    /// Resolves `options`, and calls `planner`. Asserts that planning neither adds nor changes a
    /// file next to the configuration.
    pub(super) fn plan<T>(
        &self,
        options: &SetupOptions,
        planner: impl FnOnce(Context<'_>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let before = self.contents();
        let member = Member::resolve(options, &self.layout)?;
        let manifest = Manifest::read(&self.layout.manifest);
        let result = planner(Context {
            options,
            member: &member,
            layout: &self.layout,
            manifest: &manifest,
            supplied: None,
            chosen_user: None,
        });
        assert_eq!(self.contents(), before);
        result
    }

    /// Executes the plan, and returns the descriptions of its steps with relative paths.
    pub(super) fn apply(&self, plan: Plan) -> Vec<String> {
        let mut manifest = Manifest::read(&self.layout.manifest);
        let prefix = format!("{}/", self.home.path().display());
        plan.steps.into_iter().map(|step| step.apply(&mut manifest).replace(&prefix, "")).collect()
    }

    pub(super) fn saved_node(&self) -> LocalNode {
        LocalNode::load(&self.layout.config).unwrap().unwrap()
    }

    fn contents(&self) -> Vec<Option<String>> {
        let entries = fs::read_dir(self.home.path()).unwrap();
        let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
        paths.sort();
        paths.iter().map(|path| fs::read_to_string(path).ok()).collect()
    }
}
