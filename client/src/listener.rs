//! Connects to a node, and checks who is listening before a token is sent over loopback.
//!
//! While the node is down, any local user can bind its TCP port or the name of its Unix socket. A
//! token therefore goes only to a listener whose owner is one of these:
//!
//! - root, or the caller;
//! - the account `ringrift-p2p`, or the owner of the service's state directory;
//! - the UID of the container image, unless it belongs to an account;
//! - the user that `RINGRIFT_NODE_USER` names.
//!
//! Any other listener gets the request without the token, which is enough for a node that has none.
//! Only Linux reports the owner, so other systems do not check it.

use core::fmt;
use core::net::{IpAddr, SocketAddr};
use std::env;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::text::strip_quotes;
use crate::unix_socket;
use crate::user_namespace::identifies_user;

/// The environment variable that names the user who runs the node, or gives that user's UID.
const USER_VARIABLE: &str = "RINGRIFT_NODE_USER";

/// The account that runs the packaged service.
const SERVICE_ACCOUNT: &str = "ringrift-p2p";

/// systemd gives this directory to whichever account runs the service.
const STATE_DIRECTORY: &str = "/var/lib/ringrift-p2p";

/// The user that runs the node in the container image.
const CONTAINER_UID: u32 = 8770;

/// The state of a listening socket in `/proc/net/tcp`.
const TCP_LISTEN: &str = "0A";

/// A Unix or TCP connection.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A listener on this machine that must not receive a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnknownListener {
    /// `None` if the listener cannot be attributed to one user.
    owner: Option<u32>,
}

impl UnknownListener {
    /// Returns the value that `error` was converted from, if any.
    pub(crate) fn of(error: &io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref().copied()
    }

    /// Returns whether the owner is outside the caller's user namespace, which no retry changes.
    pub(crate) fn is_unmapped(self) -> bool {
        self.owner.is_some_and(|uid| !identifies_user(uid))
    }
}

impl fmt::Display for UnknownListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the token was not sent, because ")?;
        match self.owner {
            Some(_) if self.is_unmapped() => f.write_str(
                "this process has a user namespace that hides the owner of the listener, as with \
                 systemd's `PrivateUsers=`; remove that setting, or use `--node ADDRESS` with the \
                 node's own address instead of localhost",
            ),
            Some(uid) => write!(
                f,
                "the listener belongs to user {uid}; if that user runs the node, set \
                 {USER_VARIABLE}={uid}"
            ),
            None => f.write_str(
                "the owner of the listener cannot be identified; if it is the node, connect to \
                 the node's own address instead of localhost",
            ),
        }
    }
}

impl core::error::Error for UnknownListener {}

impl From<UnknownListener> for io::Error {
    fn from(listener: UnknownListener) -> Self {
        Self::new(ErrorKind::PermissionDenied, listener)
    }
}

/// Connects to the node at `host:port`: through its Unix socket if it is local and has one, so that
/// it can identify the caller, and otherwise by awaiting `tcp`.
///
/// If the caller has a token and must not send it, the reason is returned with the stream. The
/// caller should report that reason in place of a response with status 401.
///
/// # Errors
/// Returns the error of `tcp`.
pub async fn connect<E>(
    authority: &str,
    has_token: bool,
    tcp: impl Future<Output = Result<TcpStream, E>>,
) -> Result<(Box<dyn Stream>, Option<UnknownListener>), E> {
    if let Some(stream) = unix_socket::connect(authority).await {
        let owner = stream.peer_cred().ok().map(|credentials| credentials.uid());
        return Ok((Box::new(stream), if has_token { check(owner) } else { None }));
    }

    if !has_token || cfg!(not(target_os = "linux")) {
        return Ok((Box::new(tcp.await?), None));
    }

    // The port may change hands at any moment, so it must have the same owner before and after.
    let before: Vec<_> = tcp_listeners().collect();
    let stream = tcp.await?;
    let unknown = match stream.peer_addr() {
        Ok(peer) if !peer.ip().to_canonical().is_loopback() => None,
        Ok(peer) => {
            let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
            let owner = sole_owner(before.into_iter(), peer);
            if owner.is_some() && tcp_owner(peer) == owner { check(owner) } else { check(None) }
        }
        Err(_) => check(None),
    };
    Ok((Box::new(stream), unknown))
}

fn check(owner: Option<u32>) -> Option<UnknownListener> {
    if owner.is_some_and(|uid| identifies_user(uid) && may_run_node(uid)) {
        return None;
    }
    Some(UnknownListener { owner })
}

/// Returns whether a listener of this user is taken to be the node.
pub(crate) fn may_run_node(uid: u32) -> bool {
    if uid == 0 || uid == rustix::process::geteuid().as_raw() {
        return true;
    }
    let passwd = fs::read_to_string("/etc/passwd").unwrap_or_default();
    is_node_account(uid, &passwd, &env::var(USER_VARIABLE).unwrap_or_default())
        || fs::metadata(STATE_DIRECTORY).is_ok_and(|directory| directory.uid() == uid)
}

fn is_node_account(uid: u32, passwd: &str, configured: &str) -> bool {
    let configured = strip_quotes(configured);
    let mut names = Vec::new();
    for line in passwd.lines() {
        let fields: Vec<&str> = line.split(':').collect();
        if let [name, _, id, ..] = fields[..]
            && id.parse() == Ok(uid)
        {
            names.push(name);
        }
    }

    configured.parse() == Ok(uid)
        || names.iter().any(|&name| name == SERVICE_ACCOUNT || name == configured)
        || (uid == CONTAINER_UID && names.is_empty())
}

/// Returns the user who owns the TCP listener at a loopback address.
pub(crate) fn tcp_owner(target: SocketAddr) -> Option<u32> {
    sole_owner(tcp_listeners(), target)
}

/// Returns the user who owns every listener that might accept a connection to `target`.
fn sole_owner(
    listeners: impl Iterator<Item = (SocketAddr, u32)>,
    target: SocketAddr,
) -> Option<u32> {
    let mut owner: Option<u32> = None;
    for (address, uid) in listeners {
        if !might_accept(address, target) {
            continue;
        }
        if owner.is_some_and(|owner| owner != uid) {
            return None;
        }
        owner = Some(uid);
    }
    owner
}

fn might_accept(listener: SocketAddr, target: SocketAddr) -> bool {
    if listener.ip().is_unspecified() {
        return listener.port() == target.port();
    }
    // `localhost` may resolve to either loopback address.
    unix_socket::name(listener) == unix_socket::name(target)
}

/// Returns the TCP listeners of this network namespace, with their owners.
fn tcp_listeners() -> impl Iterator<Item = (SocketAddr, u32)> {
    let tables = ["/proc/thread-self/net/tcp", "/proc/thread-self/net/tcp6"];
    tables.into_iter().flat_map(File::open).flat_map(|table| {
        // The kernel lists the listeners first, so the connections need not be read.
        BufReader::new(table).lines().skip(1).map_while(|line| parse_listener(&line.ok()?))
    })
}

/// Parses a row of `/proc/net/tcp`. Returns `None` unless it describes a listener.
fn parse_listener(row: &str) -> Option<(SocketAddr, u32)> {
    let fields: Vec<&str> = row.split_whitespace().collect();
    let [_, local, _, TCP_LISTEN, _, _, _, uid, ..] = fields[..] else { return None };
    let (ip, port) = local.split_once(':')?;

    // The address is printed as 32-bit words in the machine's byte order.
    let mut bytes = Vec::new();
    for start in (0..ip.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(ip.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
    };

    Some((SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?), uid.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listener_must_have_a_single_owner() {
        let owner = |listeners: &[(&str, u32)]| {
            let listeners = listeners.iter().map(|&(address, uid)| (address.parse().unwrap(), uid));
            sole_owner(listeners, crate::LOCAL)
        };
        assert_eq!(owner(&[("[::]:8770", 7), ("127.0.0.2:8770", 9), ("0.0.0.0:80", 9)]), Some(7));
        assert_eq!(owner(&[("[::1]:8770", 9), ("0.0.0.0:8770", 7)]), None);
        assert_eq!(owner(&[("192.0.2.1:8770", 7)]), None);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn finds_the_owner_of_a_real_listener() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let owner = tcp_owner(listener.local_addr().unwrap());
        assert_eq!(owner, Some(rustix::process::geteuid().as_raw()));
    }

    #[test]
    fn recognizes_the_accounts_of_a_node() {
        let passwd = "ringrift-p2p-x:x:7:7::/:/bin/sh\nringrift-p2p:x:998:997::/:/bin/false\n";
        let trusted = |passwd, configured| {
            [7, 9, 998, CONTAINER_UID].map(|uid| is_node_account(uid, passwd, configured))
        };
        assert_eq!(trusted(passwd, ""), [false, false, true, true]);
        assert_eq!(trusted(passwd, "ringrift-p2p-x"), [true, false, true, true]);
        assert_eq!(trusted(passwd, " '9'"), [false, true, true, true]);
        assert_eq!(trusted("ann:x:8770:8770::/:/bin/sh\n", "bob"), [false; 4]);
    }
}
