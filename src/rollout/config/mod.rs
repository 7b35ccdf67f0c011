//! `rollout config`: installs a configuration file on every machine, and restarts the nodes that need it.
//!
//! `check` inspects the machines, `plan` decides what each needs, and `apply` does it. After each
//! step, `monitor` waits until `health` finds the work as healthy as before. `markers` lets a later
//! run continue after an interruption.

mod apply;
mod check;
mod health;
mod markers;
mod monitor;
mod plan;

use ringrift_proto::node::format_list;
use ringrift_wire::NodeId;
use std::path::Path;

use self::apply::Rollout;
use self::check::Plan;
use self::plan::Action;
use super::Options;
use super::cluster::Cluster;
use super::machine::Environment;
use crate::config::{self, Config};
use crate::exit::Failure;

/// The file to install.
pub struct NewFile {
    bytes: Vec<u8>,
    config: Config,
    warnings: Vec<String>,
    /// Whether other users cannot read it, so that it may contain passwords.
    is_private: bool,
}

impl NewFile {
    /// Validates `bytes`, the contents of the file at `path`.
    ///
    /// # Errors
    /// Exit status 64 if they are not a valid configuration.
    pub fn parse(path: &Path, bytes: Vec<u8>, is_private: bool) -> Result<Self, Failure> {
        let loaded = config::parse_file(path, &bytes)?;
        let warnings = loaded.warnings.iter().map(ToString::to_string).collect();
        Ok(Self { bytes, config: loaded.config, warnings, is_private })
    }
}

/// The checks that the operator has waived.
#[derive(Clone, Copy, Debug, Default)]
pub struct Overrides {
    /// The installed files may differ, and the new health check may fail.
    pub force: bool,
    /// Voters may restart although the cluster cannot spare them.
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
    print_warnings(environment, file);

    let cluster = Cluster::survey(environment, options)?;
    // A typing error must not restart the machine that was to be left out.
    if let Some(node) = options.without.iter().find(|node| !cluster.knows(**node)) {
        let message = format!("--without: {node} is not a member; see `ringrift-p2p members`");
        return Err(Failure::usage(message));
    }

    let plan = check::check(&cluster, file, overrides)?;
    print_plan(environment, &plan);

    if plan.targets.iter().all(|target| target.action == Action::Nothing) {
        environment.print("Every machine already has this file.");
    } else if options.dry_run {
        environment.print("\nThe checks have passed. Nothing has changed, because of --dry-run.");
    } else {
        let summary = Rollout::new(&cluster, &plan, file, overrides).run()?;
        environment.print(&summary);
        // A misspelt key has no effect, and its warning has scrolled away by now.
        print_warnings(environment, file);
    }
    plan.skipped.print(environment);
    Ok(())
}

fn print_warnings(environment: &dyn Environment, file: &NewFile) {
    for warning in &file.warnings {
        environment.print(&format!("warning: {warning}"));
    }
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
