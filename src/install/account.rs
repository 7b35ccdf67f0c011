//! Looks up the accounts that a unit may run as.
//!
//! Unlike a running node, the installer can wait for a directory service such as LDAP.

use nix::unistd::{Gid, Group, Uid, User, getgrouplist};
use std::ffi::CString;
use std::io;
use std::process::Command;

/// Finds a user by name or by UID, as `User=` does.
pub(super) fn find_user(name: &str) -> io::Result<User> {
    let found = match name.parse() {
        Ok(uid) => User::from_uid(Uid::from_raw(uid)),
        Err(_) => User::from_name(name),
    };
    found.ok().flatten().ok_or_else(|| io::Error::other(format!("user {name} does not exist")))
}

/// Returns a user's UID and primary GID.
pub(super) fn uid_and_gid(name: &str) -> io::Result<(u32, u32)> {
    let user = find_user(name)?;
    Ok((user.uid.as_raw(), user.gid.as_raw()))
}

/// Finds a group by name or by GID, as `Group=` does.
pub(super) fn find_group(name: &str) -> Option<Gid> {
    match name.parse() {
        Ok(gid) => Some(Gid::from_raw(gid)),
        Err(_) => Some(Group::from_name(name).ok()??.gid),
    }
}

/// Returns `primary`, and the groups that list `user` as a member.
pub(super) fn groups_of(user: &User, primary: Gid) -> Vec<Gid> {
    let Ok(name) = CString::new(user.name.as_str()) else { return vec![primary] };
    getgrouplist(&name, primary).unwrap_or_else(|_| vec![primary])
}

/// Returns whether the user is known not to exist. `getent` also sees the LDAP and SSSD accounts that
/// a static binary cannot.
pub(super) fn is_missing(name: &str) -> bool {
    const KEY_NOT_FOUND: i32 = 2;
    if find_user(name).is_ok() {
        return false;
    }
    let lookup = Command::new("getent").args(["passwd", name]).output();
    lookup.is_ok_and(|output| output.status.code() == Some(KEY_NOT_FOUND))
}
