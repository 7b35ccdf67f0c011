//! Saves, confirms or changes the name of a machine that has the user's own configuration.

use ringrift_wire::NodeId;
use std::path::Path;

use super::kept_data::KeptData;
use super::layout::{NODE_ID_FILE, StartMethod};
use super::plan::{Context, Plan};
use super::steps::DesiredFile;
use super::{machine, refuse};
use crate::config::identity::identify;
use crate::config::local_addrs::machine_has;
use crate::config::name_owner::NameOwner;
use crate::config::{Config, Env};
use crate::exit::Failure;
use crate::install::unit::InstalledUnit;

/// What has to happen to `/etc/ringrift/node-id`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NameAction {
    /// A file or an address already identifies the machine.
    Keep,
    /// A saved name survives a new host name.
    Save,
    Replace,
}

/// Returns the name with which `--node` replaces the saved name `current`, if it does.
///
/// # Errors
/// Exit status 75 if the disk is a clone and `--node` is missing, or if the name cannot change now,
/// and 64 if the configuration does not admit the new name.
pub(super) fn new_name(
    context: Context<'_>,
    config: &Config,
    current: NodeId,
    is_running: bool,
) -> Result<Option<NodeId>, Failure> {
    let Context { options, layout, manifest, .. } = context;
    let is_clone = NameOwner::is_other_machine(&layout.config, current)?;
    let Some(flag) = options.node.as_deref() else {
        if !is_clone {
            return Ok(None);
        }
        return Err(refuse(&format!(
            "this disk was set up as {current} on another machine (/etc/machine-id differs). If \
             this is a clone, repeat this command with `--node NEW-NAME`. If this is {current} \
             itself, confirm that with `--node {current}`"
        )));
    };

    let may_replace = is_clone || manifest.is_unmodified(Path::new(NODE_ID_FILE));
    if flag == current.as_str() || !may_replace {
        return Ok(None);
    }
    let name = machine::name(Some(flag))?;
    identify(Some(name.as_str()), &Env::default(), config, machine_has)?;

    if let Some(service) = InstalledUnit::find()
        && let Some(service_name) = service.env(&Env::default()).node
        && service_name != name.as_str()
    {
        return Err(refuse(&format!(
            "the service would still start as {service_name}: remove RINGRIFT_NODE_ID or `--node` \
             from its settings, and repeat this command"
        )));
    }
    // A command that was meant for another machine must not cost the cluster a voter.
    if options.config.is_none() && !is_clone {
        return Err(refuse(&format!(
            "this machine is configured as {current}. To rename it, stop the node and repeat this \
             command with `--config FILE`. {name} would not inherit the vote of {current}"
        )));
    }
    if is_running && !is_clone {
        return Err(refuse(&format!(
            "this machine is running as {current}. To rename it, stop the node and repeat this \
             command. {name} would not inherit the vote of {current}"
        )));
    }
    Ok(Some(name))
}

/// Adds the steps that save the name of `plan`, and that tie it to this machine.
pub(super) fn plan(
    plan: &mut Plan,
    action: NameAction,
    context: Context<'_>,
    config: &Config,
) -> Result<(), Failure> {
    let Context { options, layout, manifest, .. } = context;
    let name = plan.name;
    if layout.start_method == StartMethod::User {
        if action != NameAction::Keep && options.node.is_some() {
            plan.notes +=
                &format!("Only root can save the name: start the node with `--node {name}`.\n");
        }
        return Ok(());
    }

    let is_renamed = action == NameAction::Replace;
    if is_renamed && let Some(data) = KeptData::find(layout, config, name) {
        plan.warnings.extend(data.check_file(config)?);
    }

    let node_id = Path::new(NODE_ID_FILE);
    if action != NameAction::Keep {
        let file = DesiredFile::new(node_id, format!("{name}\n"), 0o644);
        plan.steps.extend(DesiredFile { overwrite: is_renamed, ..file }.step(manifest)?);
    }

    // A mere upgrade confirms nothing, because this machine may already be a clone.
    let path = NameOwner::path(&layout.config);
    let is_confirmed = options.node.is_some() || !layout.config.exists();
    let needs_owner =
        action != NameAction::Keep || (is_confirmed && (node_id.exists() || path.exists()));
    // A container's machine ID may change with each image.
    let has_stable_id = layout.is_service() || path.exists();
    if needs_owner
        && has_stable_id
        && let Some(owner) = NameOwner::this_machine(name)
    {
        let file = DesiredFile::new(&path, owner.to_json(), 0o644);
        plan.steps.extend(DesiredFile { overwrite: true, ..file }.step(manifest)?);
    }
    Ok(())
}
