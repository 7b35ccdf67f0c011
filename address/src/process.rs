//! Starts the helper, accepts connections, and decides when it exits.
//!
//! Only connections from root and from this process's own user are served.

use core::net::IpAddr;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use nix::unistd::{Uid, geteuid, setsid};
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::AsFd as _;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::thread;

use crate::alarm::wait_readable;
use crate::service::{Connection, SharedState};
use crate::{PROGRAM, Refusal, neighbors, netlink};

/// Serves connections until the process is terminated.
pub(crate) fn run(ip: IpAddr) -> io::Result<()> {
    let listener = start(ip)?;
    let state = SharedState::default();
    for id in 1.. {
        accept(&listener, ip, id, &state, None)?;
    }
    Ok(())
}

/// Serves connections until the parent and all clients are gone. See [`crate::PRIVATE`].
pub(crate) fn run_private(ip: IpAddr) -> io::Result<()> {
    // Signals for the parent's job or service must leave this process time to remove the address.
    setsid()?;
    let mut signals = SigSet::all();
    signals.remove(Signal::SIGCONT);
    signals.thread_set_mask()?;

    // The process would otherwise be named after /proc/self/exe.
    let _ = nix::sys::prctl::set_name(c"ringrift-address");

    let mut parent = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let listener = start(ip);
    writeln!(parent, "{}", listener.as_ref().err().map(ToString::to_string).unwrap_or_default())?;
    let listener = listener?;

    // Each connection keeps a copy of `in_use`, so `unused` reports EOF when the last one ends.
    let (unused, in_use) = io::pipe()?;
    let mut in_use = Some(in_use);
    let state = SharedState::default();
    for id in 1.. {
        let end = if in_use.is_some() { parent.as_fd() } else { unused.as_fd() };
        let [has_ended, has_client] = wait_readable([end, listener.as_fd()], None)?;
        if has_ended && in_use.take().is_none() {
            break;
        }

        if has_client {
            let in_use = in_use.as_ref().map(io::PipeWriter::try_clone).transpose()?;
            accept(&listener, ip, id, &state, in_use)?;
        }
    }

    // A connection that was opened after the parent's exit may still hold the address.
    state.close(ip)
}

/// Claims the address on this machine, and checks this process's privileges.
fn start(ip: IpAddr) -> io::Result<UnixListener> {
    netlink::check_privileges().and_then(|()| neighbors::check_privileges()).map_err(|error| {
        let hint = "run it as root, or with CAP_NET_ADMIN and CAP_NET_RAW";
        Refusal::Unprivileged(format!("{error}; {hint}"))
    })?;

    // An abstract socket is scoped to the network namespace, as the address is.
    let name = SocketAddr::from_abstract_name(format!("{PROGRAM}/{ip}"))?;
    let listener = UnixListener::bind_addr(&name).map_err(|error| match error.kind() {
        ErrorKind::AddrInUse => io::Error::other(format!(
            "another process on this machine already manages {ip}: {PROGRAM}, or `lock --address`"
        )),
        _ => error,
    })?;

    // An earlier instance may have left the address behind.
    netlink::remove_virtual(ip)?;
    Ok(listener)
}

/// Accepts a client, and serves it on a thread that keeps `in_use` open.
fn accept(
    listener: &UnixListener,
    ip: IpAddr,
    id: u64,
    state: &SharedState,
    in_use: Option<io::PipeWriter>,
) -> io::Result<()> {
    let (mut stream, _) = listener.accept()?;
    let user = Uid::from_raw(getsockopt(&stream, PeerCredentials)?.uid());
    if user != geteuid() && !user.is_root() {
        let _ = stream.write_all(b"ringrift-address and the node run as different users\n");
        return Ok(());
    }

    let state = state.clone();
    thread::Builder::new().spawn(move || {
        // An error means that the client is gone.
        let _ = Connection::new(ip, id, &state).serve(&stream);
        drop(in_use);
    })?;
    Ok(())
}
