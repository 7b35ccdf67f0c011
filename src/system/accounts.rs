//! Looks up users and groups.
//!
//! The user database may be on the network, as with LDAP or SSSD, so there are three kinds of
//! lookup:
//!
//! - [`LocalAccounts`] reads only `/etc/passwd` and `/etc/group`, for a node that must not wait.
//! - The blocking functions ask the C library, for the installer.
//! - The asynchronous functions do so on another thread, for a request that has a timeout.
//!
//! A static binary cannot load NSS modules, so it does not see network accounts itself. Where they
//! matter, an account that it cannot find is looked up with `getent`.

use core::time::Duration;
use nix::unistd::{Gid, Group, Uid, User, getgrouplist};
use std::ffi::CString;
use std::process::{Command, Stdio};
use std::{fs, io};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use crate::config::SERVICE_USER;

/// How long a request may wait for a lookup. Clients allow at least 3 s for a whole request.
pub(crate) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Bounds the processes that local users can make the node spawn.
static GETENT_SLOTS: Semaphore = Semaphore::const_new(8);

/// The contents of `/etc/passwd` and `/etc/group`.
pub(crate) struct LocalAccounts {
    users: String,
    groups: String,
}

impl LocalAccounts {
    /// Reads both files. One that is unreadable counts as empty.
    pub(crate) fn read() -> Self {
        Self {
            users: fs::read_to_string("/etc/passwd").unwrap_or_default(),
            groups: fs::read_to_string("/etc/group").unwrap_or_default(),
        }
    }

    /// Returns the UID of the service's account, if it exists.
    pub(crate) fn service_uid(&self) -> Option<u32> {
        self.users().find(|(name, ..)| *name == SERVICE_USER).map(|(_, uid, _)| uid)
    }

    pub(crate) fn has_group(&self, name: &str) -> bool {
        self.groups.lines().any(|line| line.split(':').next() == Some(name))
    }

    /// Returns whether all members of `group` are `trusted` users. A group that is not listed is
    /// assumed to be the private group of the user with the same ID.
    pub(crate) fn is_private_group(&self, group: u32, trusted: &[u32]) -> bool {
        let Some(members) = self.listed_members(group) else { return trusted.contains(&group) };
        self.users()
            .filter(|(name, _, gid)| *gid == group || members.contains(name))
            .all(|(_, uid, _)| trusted.contains(&uid))
    }

    /// Returns each user's name, UID and primary GID.
    fn users(&self) -> impl Iterator<Item = (&str, u32, u32)> {
        self.users.lines().filter_map(|line| {
            let mut fields = line.split(':');
            let name = fields.next()?;
            let uid = fields.nth(1)?.parse().ok()?;
            let gid = fields.next()?.parse().ok()?;
            Some((name, uid, gid))
        })
    }

    /// Returns the users that are listed for `group`, or `None` if there is no such group.
    fn listed_members(&self, group: u32) -> Option<Vec<&str>> {
        for line in self.groups.lines() {
            let mut fields = line.split(':');
            if let Some(gid) = fields.nth(2)
                && gid.parse() == Ok(group)
            {
                return Some(fields.next().unwrap_or_default().split(',').collect());
            }
        }
        None
    }
}

/// Finds a user by name or by UID, as `User=` does.
pub(crate) fn find_user(name: &str) -> io::Result<User> {
    let found = match name.parse() {
        Ok(uid) => User::from_uid(Uid::from_raw(uid)),
        Err(_) => User::from_name(name),
    };
    found.ok().flatten().ok_or_else(|| io::Error::other(format!("user {name} does not exist")))
}

/// Returns a user's UID and primary GID.
pub(crate) fn uid_and_gid(name: &str) -> io::Result<(u32, u32)> {
    let user = find_user(name)?;
    Ok((user.uid.as_raw(), user.gid.as_raw()))
}

/// Finds a group by name or by GID, as `Group=` does.
pub(crate) fn find_group(name: &str) -> Option<Gid> {
    match name.parse() {
        Ok(gid) => Some(Gid::from_raw(gid)),
        Err(_) => Some(Group::from_name(name).ok()??.gid),
    }
}

/// Returns `primary`, and the groups that list `user` as a member.
pub(crate) fn groups_of(user: &User, primary: Gid) -> Vec<Gid> {
    let Ok(name) = CString::new(user.name.as_str()) else { return vec![primary] };
    getgrouplist(&name, primary).unwrap_or_else(|_| vec![primary])
}

/// Returns whether the user is known not to exist.
pub(crate) fn is_missing(name: &str) -> bool {
    const KEY_NOT_FOUND: i32 = 2;
    if find_user(name).is_ok() {
        return false;
    }
    let lookup = getent("passwd", name).output();
    lookup.is_ok_and(|output| output.status.code() == Some(KEY_NOT_FOUND))
}

/// Returns the login of a user.
pub(crate) async fn login(uid: u32) -> Option<String> {
    match spawn_blocking(move || User::from_uid(Uid::from_raw(uid))).await {
        Ok(Ok(Some(user))) => Some(user.name),
        _ => getent_field("passwd", &uid.to_string(), 0).await,
    }
}

/// Returns the ID of a group.
pub(crate) async fn group_id(name: &str) -> Option<u32> {
    let owned_name = name.to_owned();
    match spawn_blocking(move || Group::from_name(&owned_name)).await {
        Ok(Ok(Some(group))) => Some(group.gid.as_raw()),
        _ => getent_field("group", name, 2).await?.parse().ok(),
    }
}

/// Returns whether the user database lists a user as a member of a group.
pub(crate) async fn is_listed_in(uid: u32, gid: u32) -> bool {
    let lookup = spawn_blocking(move || {
        let Ok(Some(user)) = User::from_uid(Uid::from_raw(uid)) else { return false };
        groups_of(&user, user.gid).contains(&Gid::from_raw(gid))
    });
    lookup.await.unwrap_or(false)
}

/// Returns one field of the entry for `key`.
async fn getent_field(database: &str, key: &str, field: usize) -> Option<String> {
    let _slot = GETENT_SLOTS.acquire().await.ok()?;
    let mut command = tokio::process::Command::from(getent(database, key));
    let output = command.kill_on_drop(true).output().await.ok()?;
    if !output.status.success() {
        return None;
    }
    String::from_utf8_lossy(&output.stdout).split(':').nth(field).map(ToOwned::to_owned)
}

fn getent(database: &str, key: &str) -> Command {
    let mut command = Command::new("getent");
    command.args([database, key]).stdin(Stdio::null());
    super::remove_private_variables(&mut command);
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accounts(users: &str, groups: &str) -> LocalAccounts {
        LocalAccounts { users: users.to_owned(), groups: groups.to_owned() }
    }

    #[test]
    fn lookup_matches_whole_name() {
        let others = "root:x:0:0:root:/root:/bin/sh\nringrift-p2p-old:x:997:997::/:/bin/false\n";
        let service = "ringrift-p2p:x:998:996:Gossip:/var/lib/ringrift-p2p:/usr/sbin/nologin\n";
        assert_eq!(accounts(&format!("{others}{service}"), "").service_uid(), Some(998));
        assert_eq!(accounts(others, "").service_uid(), None);

        let accounts = accounts("", "users:x:100:\n");
        assert!(accounts.has_group("users") && !accounts.has_group("user"));
    }

    #[test]
    fn private_group_has_only_trusted_members() {
        let users = "root:x:0:0::/:\nann:x:1000:1000::/:\nbob:x:1001:100::/:\ncy:x:1002:100::/:\n";
        let groups = "root:x:0:\nusers:x:100:\nann:x:1000:\nops:x:1005:ann,bob\nann2:x:1006:ann\n";
        let accounts = accounts(users, groups);
        let private = |group| accounts.is_private_group(group, &[0, 1000]);
        assert!(private(0) && private(1000) && private(1006));
        assert!(!private(100) && !private(1005));
        assert!(!private(5000), "an unlisted group that is not the user's own");
        assert!(accounts.is_private_group(5000, &[0, 5000]));
    }
}
