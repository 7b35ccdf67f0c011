//! The account that runs the service, and the lookup of users in `/etc/passwd`.
//!
//! A running node must not wait for a directory service such as LDAP. The installer may, and has its
//! own lookup in `install::account`.

use std::{fs, io};

/// The service's user account, which the package and `setup` create.
pub const SERVICE_USER: &str = "ringrift-p2p";

/// The service's state directory, which systemd gives to whichever account runs the service.
pub const STATE_DIRECTORY: &str = "/var/lib/ringrift-p2p";

/// Looks up a user's UID and primary GID.
///
/// # Errors
/// This machine has no such user.
pub fn uid_and_gid(user: &str) -> io::Result<(u32, u32)> {
    let users = fs::read_to_string("/etc/passwd")?;
    let Some((_, uid, gid)) = users_in(&users).find(|(name, ..)| *name == user) else {
        return Err(io::Error::other(format!("user {user} does not exist")));
    };
    Ok((uid, gid))
}

/// Parses `/etc/passwd` into names, UIDs and primary GIDs.
pub(crate) fn users_in(text: &str) -> impl Iterator<Item = (&str, u32, u32)> {
    text.lines().filter_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        let uid = fields.nth(1)?.parse().ok()?;
        let gid = fields.next()?.parse().ok()?;
        Some((name, uid, gid))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_lookup_matches_whole_name() {
        let users = "root:x:0:0:root:/root:/bin/sh\nringrift-p2p-old:x:997:997::/:/bin/false\n\
                     ringrift-p2p:x:998:996:Gossip:/var/lib/ringrift-p2p:/usr/sbin/nologin\n";
        let found = |user: &str| users_in(users).find(|(name, ..)| *name == user);
        assert_eq!(found(SERVICE_USER), Some((SERVICE_USER, 998, 996)));
        assert_eq!(found("nobody"), None);
    }
}
