//! `rollout config`: installs a configuration file on every machine, and restarts the nodes that need it.
//!
//! `inspect` classifies the machines, `plan` decides what each needs, `check` looks for obstacles, and
//! `apply` does it. After each step, `monitor` waits until `health` finds the work as healthy as before.
//! `markers` lets a later run continue after an interruption.

mod apply;
mod check;
mod health;
mod inspect;
mod markers;
mod monitor;
mod plan;

use ringrift_proto::node::format_list;
use ringrift_wire::NodeId;
use std::path::Path;

use self::apply::Rollout;
use self::markers::Backup;
use self::plan::{Action, Plan, Target};
use super::Options;
use super::cluster::{Cluster, NodeState};
use super::machine::Environment;
use crate::config::{self, Config};
use crate::exit::Failure;

/// The file to install.
pub struct NewFile {
    bytes: Vec<u8>,
    config: Config,
    warnings: Vec<String>,
    /// Whether it is a pipe, or other users cannot read it, so that it may contain passwords.
    is_private: bool,
    /// Where each machine keeps the file that this one replaces.
    backup: Backup,
}

impl NewFile {
    /// Validates `bytes`, the contents of the file at `path`.
    ///
    /// # Errors
    /// Exit status 64 if they are not a valid configuration.
    pub fn parse(path: &Path, bytes: Vec<u8>, is_private: bool) -> Result<Self, Failure> {
        let loaded = config::parse_file(path, &bytes)?;
        let warnings = loaded.warnings.iter().map(ToString::to_string).collect();
        // A previous file must not be overwritten by its own rollout, which may have to be repeated.
        let is_undo = path.extension().is_some_and(|extension| extension == "previous");
        let backup = if is_undo { Backup::Undone } else { Backup::Previous };
        Ok(Self { bytes, config: loaded.config, warnings, is_private, backup })
    }
}

/// The checks that the operator has waived.
#[derive(Clone, Copy, Debug, Default)]
pub struct Overrides {
    /// The installed files may differ, the new health check may fail, and the work may be starting or
    /// be removed.
    pub force: bool,
    /// Voters may restart although the cluster cannot spare them, or the next leader lacks the program.
    pub allow_outage: bool,
}

/// Installs `file` on every member that has a configuration file.
///
/// # Errors
/// Exit status 64 for invalid arguments, 75 if nothing has changed, and 69 if the rollout is
/// unfinished or has been undone.
pub fn run(
    environment: &dyn Environment,
    options: &Options,
    file: &NewFile,
    overrides: Overrides,
) -> Result<(), Failure> {
    for warning in &file.warnings {
        environment.print(&format!("warning: {warning}"));
    }

    let cluster = Cluster::survey(environment, options)?;
    // A typing error must not restart the machine that was to be left out.
    if let Some(node) = options.without.iter().find(|node| !cluster.knows(**node)) {
        let message = format!("--without: {node} is not a member; see `ringrift-p2p members`");
        return Err(Failure::usage(message));
    }

    let plan = check::check(&cluster, file, overrides)?;
    print_plan(environment, &plan);

    if plan.targets.iter().all(|target| target.action == Action::Nothing) {
        environment.print("Every machine that was checked already has this file.");
    } else if options.dry_run {
        environment.print("\nThe checks have passed. Nothing has changed, because of --dry-run.");
    } else {
        environment.print(&Rollout::new(&cluster, &plan, file, overrides).run()?);
        if plan.has_warnings || !file.warnings.is_empty() {
            environment.print("Read the warnings above.");
        }
    }
    for Target { installation, .. } in &plan.targets {
        if matches!(installation.state, NodeState::Silent) && !options.dry_run {
            environment.print(&format!(
                "{} does not answer, so only its file is up to date. Start its node, or restart its \
                 container.",
                installation.node
            ));
        }
    }
    plan.skipped.print(environment);
    Ok(())
}

fn print_plan(environment: &dyn Environment, plan: &Plan) {
    let headings = [
        (Action::Restart, "Install the file and restart the node"),
        (Action::Reload, "Install the file and reload the keys"),
        (Action::Install, "Install the file, without a restart"),
        (Action::Finish, "Finish an earlier rollout"),
    ];
    for (action, heading) in headings {
        let targets = plan.targets.iter().filter(|target| target.action == action);
        let nodes: Vec<NodeId> = targets.map(|target| target.machine.node).collect();
        if !nodes.is_empty() {
            environment.print(&format!("{heading}: {}.", format_list(&nodes)));
        }
    }
}
