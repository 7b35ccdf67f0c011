//! Identifies the remote end of a connection.

use core::fmt;
use core::net::SocketAddr;
use nix::unistd::{Gid, Group, Uid, User, getgrouplist};
use ringrift_client::user_namespace::identifies_user;
use std::ffi::CString;
use tokio::task::spawn_blocking;

/// The other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Peer {
    /// A TCP client. Its user is unknown, even on loopback.
    Tcp(SocketAddr),
    /// A process on this machine that connected to the Unix socket.
    Unix(LocalUser),
}

/// The effective user of a local process when it connected, as reported by the kernel
/// (`SO_PEERCRED`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LocalUser {
    pub(super) uid: u32,
    pub(super) gid: u32,
}

/// A local user's privilege with respect to `http.admin_group`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Privilege {
    /// Root, the node's own user, or a member of the group.
    Admin,
    Ordinary,
    /// An ordinary user of a machine that lacks the group.
    NoSuchGroup,
}

impl LocalUser {
    /// Looks up whether this user is an admin. Nothing is cached, so a change of membership applies
    /// immediately.
    pub(super) async fn privilege(self, group: &str) -> Privilege {
        if !identifies_user(self.uid) {
            return Privilege::Ordinary;
        }
        if self.uid == 0 || self.uid == Uid::effective().as_raw() {
            return Privilege::Admin;
        }
        let group = group.to_owned();
        let lookup = move || match Group::from_name(&group) {
            Ok(Some(group)) if self.is_member(group.gid) => Privilege::Admin,
            Ok(None) => Privilege::NoSuchGroup,
            Ok(Some(_)) | Err(_) => Privilege::Ordinary,
        };
        spawn_blocking(lookup).await.unwrap_or(Privilege::Ordinary)
    }

    /// Checks group membership. The kernel reports only the effective group; the others come from
    /// the user database.
    fn is_member(self, group: Gid) -> bool {
        let list_groups =
            |entry: User| getgrouplist(&CString::new(entry.name).ok()?, entry.gid).ok();
        self.gid == group.as_raw()
            || self
                .passwd_entry()
                .and_then(list_groups)
                .is_some_and(|groups| groups.contains(&group))
    }

    fn passwd_entry(self) -> Option<User> {
        User::from_uid(Uid::from_raw(self.uid)).ok().flatten()
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(f),
            Self::Unix(user) => write!(f, "uid {}", user.uid),
        }
    }
}
