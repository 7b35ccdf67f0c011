//! Keeps the copy of a private file private, since it may contain passwords. The copy comes from
//! `setup --config`, or from the inviting node.
//!
//! The copy belongs to root, so that the node cannot change it, and the service's group can read it.

use ringrift_wire::NodeId;
use rustix::fs::{Access, OFlags};
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{PermissionsExt as _, fchown};
use std::path::Path;

use super::plan::Context;
use super::refuse;
use super::steps::{DesiredFile, Step};
use super::work::{self, WorkPlan};
use crate::config::{Config, SERVICE_USER, recorded_port};
use crate::exit::Failure;
use crate::install::sandbox::Sandbox;
use crate::system::accounts::{find_group, find_user};
use crate::system::entry::Entry;

/// Returns the mode with which a copy is written. [`group_step`] then shares a private one.
pub(super) const fn initial_mode(is_private: bool) -> u32 {
    if is_private { 0o600 } else { 0o644 }
}

/// Returns whether `setup` has installed a private file, or is about to install a supplied one.
pub(super) fn is_private_copy(context: Context<'_>) -> bool {
    let Context { layout, manifest, supplied, .. } = context;
    match supplied {
        Some(file) if !file.is_installed => file.is_private,
        _ => manifest.lists(&layout.config) && recorded_port::is_private(&layout.config),
    }
}

/// Returns the step that tells other users the port of the node `name`, unless they know it.
pub(super) fn port_step(
    context: Context<'_>,
    config: &Config,
    name: NodeId,
) -> Result<Option<Step>, Failure> {
    let file = &context.layout.config;
    let Some(port) = recorded_port::unrecorded(file, config, name) else { return Ok(None) };
    let record = DesiredFile::new(&recorded_port::path(file), format!("{port}\n"), 0o644);
    DesiredFile { overwrite: true, ..record }.step(context.manifest)
}

/// Returns the step that lets the service read the copy, unless it can.
///
/// # Errors
/// Exit status 75 if the copy is new, and the service has no permanent group.
pub(super) fn group_step(
    context: Context<'_>,
    work: Option<&WorkPlan>,
) -> Result<Option<Step>, Failure> {
    let layout = context.layout;
    if !layout.is_service() {
        return Ok(None);
    }
    let settings = work::planned_settings(layout, work);
    let sandbox = Sandbox::new(|key| settings.value(key));
    let path = layout.config.clone();
    if sandbox.why_inaccessible(&path, Access::READ_OK).is_none() {
        return Ok(None);
    }

    let (user, group) = (settings.value("User"), settings.value("Group"));
    if user.is_empty() || work::root_user::is_root(&user) {
        return Ok(None);
    }
    if user != SERVICE_USER && find_gid(&user, &group).is_err() {
        return if path.exists() {
            Ok(None)
        } else {
            Err(refuse(&format!(
                "the service could not read a private copy of the file, because its user {user} has \
                 no local account. If the file has no secrets, make it readable with `chmod o+r`"
            )))
        };
    }

    let text = format!("let the group of {user} read {}", path.display());
    // On a new machine, the account does not exist until an earlier step has run.
    Ok(Some(Step::new(text, move || share(&path, find_gid(&user, &group)?)).required_for_start()))
}

fn find_gid(user: &str, group: &str) -> io::Result<u32> {
    Ok(find_group(group).map_or_else(|| find_user(user).map(|user| user.gid), Ok)?.as_raw())
}

fn share(path: &Path, gid: u32) -> io::Result<()> {
    let file = Entry::resolve(path)?.open(OFlags::RDONLY)?;
    fchown(&file, None, Some(gid))?;
    file.set_permissions(Permissions::from_mode(0o640))
}
