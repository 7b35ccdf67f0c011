//! Keeps systemd from giving away a volume that is mounted below the state directory.
//!
//! If that directory has another user or group than the service, `StateDirectory=` changes the owner
//! of everything below it, across mount points. So `setup` hands over the node's own files first.

use ringrift_wire::NodeId;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fs, io};

use super::{WorkPlan, ownership, planned_settings};
use crate::config::{Config, SERVICE_USER, STATE_DIRECTORY};
use crate::exit::Failure;
use crate::install::setup::layout::Layout;
use crate::install::setup::service;
use crate::install::setup::steps::Step;
use crate::system::accounts::{find_group, find_user, uid_and_gid};
use crate::system::entry::{Entry, set_owner};

/// Returns the steps that follow those of `work`, while the service is stopped.
///
/// # Errors
/// Exit status 75 if one of the node's paths cannot be given to the service's user.
pub(in crate::install::setup) fn steps(
    layout: &Layout,
    work: Option<&WorkPlan>,
    config: &Config,
    name: NodeId,
) -> Result<Vec<Step>, Failure> {
    if !layout.is_service() || !has_volume() {
        return Ok(Vec::new());
    }
    let settings = planned_settings(layout, work);
    let group = settings.value("Group");
    let user = match settings.value("User") {
        user if user.is_empty() => "root".to_owned(),
        user => user,
    };

    // The service's own account may not exist yet. Any other unknown one is dynamic or remote.
    let is_unknown_user = user != SERVICE_USER && find_user(&user).is_err();
    let is_unknown_group =
        !group.is_empty() && group != SERVICE_USER && find_group(&group).is_none();
    if is_unknown_user || is_unknown_group {
        return Ok(Vec::new());
    }

    // A running node can use its files, even if they belong to another account.
    let state = fs::metadata(STATE_DIRECTORY)?;
    let is_protected = ids(&user, &group).is_ok_and(|ids| ids == (state.uid(), state.gid()));
    if is_protected && service::is_active() {
        return Ok(Vec::new());
    }

    let mut owned = Vec::new();
    if work.is_none_or(|work| work.user.is_none()) {
        owned = ownership::owned_paths(layout, config, Some(name));
        owned.retain(|owned| owned.path.starts_with(STATE_DIRECTORY));
    }
    owned.extend(ownership::parents_of_new(&layout.data_dir(config.data_dir.as_deref(), name)));

    let mut steps = ownership::steps(&owned, &user)?;
    if is_protected {
        return Ok(steps);
    }

    // Those steps ignore `Group=`, and skip a directory that only has the wrong group.
    let step = Step::new(format!("protect the volumes below {STATE_DIRECTORY}"), move || {
        let directory = Entry::resolve_target(Path::new(STATE_DIRECTORY))?.handle()?;
        set_owner(&directory, ids(&user, &group)?)
    });
    steps.push(step.required_for_start());
    Ok(steps)
}

/// Resolves the values of `User=` and `Group=`.
fn ids(user: &str, group: &str) -> io::Result<(u32, u32)> {
    let (uid, primary_gid) = uid_and_gid(user)?;
    Ok((uid, find_group(group).map_or(primary_gid, |gid| gid.as_raw())))
}

fn has_volume() -> bool {
    let Ok(directory) = fs::canonicalize(STATE_DIRECTORY) else { return false };
    let prefix = format!("{}/", directory.display()).replace(' ', r"\040");
    let mounts = fs::read("/proc/self/mounts").unwrap_or_default();
    String::from_utf8_lossy(&mounts)
        .lines()
        .filter_map(|line| line.split(' ').nth(1))
        .any(|mount_point| mount_point.starts_with(&prefix))
}
