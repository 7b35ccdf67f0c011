//! Who is at the other end of a connection.

use core::fmt;
use core::net::SocketAddr;
use nix::unistd::{Uid, User};
use ringrift_wire::UserName;

/// The other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Peer {
    /// A TCP client. Its user is unknown, even on loopback.
    Tcp(SocketAddr),
    /// A process on this machine that connected to the Unix socket.
    Unix(LocalUser),
}

/// The effective user of a local process when it connected, as reported by the kernel (`SO_PEERCRED`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LocalUser {
    pub(super) uid: u32,
}

impl Peer {
    /// Returns the user that this peer's jobs are recorded under. Unidentified callers count as root.
    pub(super) async fn user_name(self) -> UserName {
        match self {
            Self::Tcp(_) | Self::Unix(LocalUser { uid: 0 }) => UserName::ROOT,
            Self::Unix(user) => {
                // The user database may be on the network.
                let lookup = move || User::from_uid(Uid::from_raw(user.uid));
                let entry = tokio::task::spawn_blocking(lookup).await.ok().and_then(Result::ok);
                user.name(entry.flatten().map(|entry| entry.name).as_deref())
            }
        }
    }
}

impl LocalUser {
    /// Returns the name of an unprivileged user: its `login` if that is usable, otherwise `uid-N`.
    fn name(self, login: Option<&str>) -> UserName {
        let login = login.and_then(|login| login.parse().ok());
        login.filter(|&name| name != UserName::ROOT).unwrap_or_else(|| {
            format!("uid-{}", self.uid).parse().expect("letters, digits and a hyphen are valid")
        })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unusable_login_is_replaced_by_the_uid() {
        let user = LocalUser { uid: u32::MAX };
        assert_eq!(user.name(Some("postgres")).as_str(), "postgres");
        for login in [None, Some("CORP\\ann"), Some(""), Some("root")] {
            assert_eq!(user.name(login).as_str(), "uid-4294967295");
        }
    }
}
