//! Looks up users and groups.
//!
//! A static binary cannot load NSS modules, so it does not see LDAP or SSSD entries itself. What it
//! cannot find is therefore looked up with `getent`, which uses the system's C library.

use core::time::Duration;
use nix::unistd::{Gid, Group, Uid, User, getgrouplist};
use std::ffi::CString;
use std::process::Stdio;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

/// The user database may be on the network. Clients allow at least 3 s for a whole request.
pub(super) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Bounds the processes that local users can make the node spawn.
static GETENT_SLOTS: Semaphore = Semaphore::const_new(8);

/// Returns the login of a user.
pub(super) async fn login(uid: u32) -> Option<String> {
    match spawn_blocking(move || User::from_uid(Uid::from_raw(uid))).await {
        Ok(Ok(Some(user))) => Some(user.name),
        _ => getent("passwd", &uid.to_string(), 0).await,
    }
}

/// Returns the ID of a group.
pub(super) async fn group_id(name: &str) -> Option<u32> {
    let owned_name = name.to_owned();
    match spawn_blocking(move || Group::from_name(&owned_name)).await {
        Ok(Ok(Some(group))) => Some(group.gid.as_raw()),
        _ => getent("group", name, 2).await?.parse().ok(),
    }
}

/// Returns whether the user database lists a user as a member of a group.
pub(super) async fn is_listed_in(uid: u32, gid: u32) -> bool {
    let groups = spawn_blocking(move || groups_of(uid)).await;
    matches!(groups, Ok(Some(groups)) if groups.contains(&Gid::from_raw(gid)))
}

fn groups_of(uid: u32) -> Option<Vec<Gid>> {
    let user = User::from_uid(Uid::from_raw(uid)).ok()??;
    getgrouplist(&CString::new(user.name).ok()?, user.gid).ok()
}

/// Returns one field of the entry for `key`.
async fn getent(database: &str, key: &str, field: usize) -> Option<String> {
    let _slot = GETENT_SLOTS.acquire().await.ok()?;
    let mut command = tokio::process::Command::new("getent");
    command.args([database, key]).stdin(Stdio::null()).kill_on_drop(true);
    crate::system::remove_private_variables(command.as_std_mut());

    let output = command.output().await.ok()?;
    if !output.status.success() {
        return None;
    }
    String::from_utf8_lossy(&output.stdout).split(':').nth(field).map(ToOwned::to_owned)
}
