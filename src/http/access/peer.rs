//! Identifies the remote end of a connection.

use core::fmt;
use core::net::SocketAddr;
use nix::unistd::Uid;
use ringrift_client::user_namespace::identifies_user;
use tokio::time::timeout;

use crate::http::server::socket::Socket;
use crate::system::accounts::{self, LOOKUP_TIMEOUT};

/// The other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::http) enum Peer {
    /// A TCP client. Its user is unknown, even on loopback.
    Tcp(SocketAddr),
    /// A process on this machine that connected to the Unix socket.
    Unix(LocalUser),
}

/// The effective user of a local process when it connected, as reported by the kernel
/// (`SO_PEERCRED`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::http) struct LocalUser {
    pub(in crate::http) uid: u32,
    pub(in crate::http) gid: u32,
}

/// A local user's privilege with respect to the admin group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::http) enum Privilege {
    /// Root, the node's own user, or a member of the group.
    Admin,
    Ordinary,
    /// An ordinary user of a machine that lacks the group.
    NoSuchGroup,
}

impl LocalUser {
    /// Looks up whether this user, who is connected to `socket`, is an admin.
    ///
    /// The groups of the process cover accounts that the node cannot look up. The user database
    /// covers a new member who has not logged in again.
    pub(super) async fn privilege(self, group: Option<&str>, socket: &Socket) -> Privilege {
        if !identifies_user(self.uid) {
            return Privilege::Ordinary;
        }
        if self.uid == 0 || self.uid == Uid::effective().as_raw() {
            return Privilege::Admin;
        }
        let Some(group) = group else { return Privilege::Ordinary };

        let lookup = async {
            let Some(gid) = accounts::group_id(group).await else { return Privilege::NoSuchGroup };
            // Unmapped groups share the overflow ID, just as unmapped users do.
            let process_has_group =
                identifies_user(gid) && (self.gid == gid || socket.peer_groups().contains(&gid));
            if process_has_group || accounts::is_listed_in(self.uid, gid).await {
                Privilege::Admin
            } else {
                Privilege::Ordinary
            }
        };
        timeout(LOOKUP_TIMEOUT, lookup).await.unwrap_or(Privilege::Ordinary)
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
