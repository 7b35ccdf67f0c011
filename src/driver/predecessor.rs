//! Lets a node that is started right after a `kill` wait for its previous process.
//!
//! A stopping node keeps its ports and its vote store until its leader work has exited. It announces
//! the stop by listening on an abstract Unix socket that is named after its data directory. That takes
//! no disk write, and the kernel withdraws the announcement when the process exits.

use core::time::Duration;
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use socket2::{Domain, SockAddr, Socket, Type};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::thread::sleep;
use std::time::Instant;
use tracing::info;

use super::engine::MAX_STOP_TIME;
use crate::store;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The socket on which this node announces that it is stopping.
#[derive(Debug)]
pub struct StopAnnouncement(Option<SockAddr>);

impl StopAnnouncement {
    pub(super) fn new(data_dir: &Path) -> Self {
        Self(socket_address(data_dir).ok())
    }

    /// Announces the stop until this process exits. Without that, a successor merely fails to start.
    pub(super) fn publish(&mut self) {
        if let Some(address) = self.0.take()
            && let Ok(socket) = Socket::new(Domain::UNIX, Type::STREAM, None)
            && socket.bind(&address).and_then(|()| socket.listen(16)).is_ok()
        {
            core::mem::forget(socket);
        }
    }
}

/// Waits until no stopping process uses `data_dir`. Its leader work may take `grace` to exit.
///
/// This gives up on a process that keeps running, so that the startup fails with the usual error.
pub(super) fn wait_for_exit(data_dir: &Path, grace: Duration) {
    // A process that has just been signalled may not have announced its stop yet.
    let deadline = Instant::now() + MAX_STOP_TIME;
    loop {
        let is_locked = store::is_locked(data_dir);
        if let Ok(connection) = connect(data_dir) {
            info!("waiting for the previous process of this node to stop");
            // Nobody accepts the connection, so it ends when the listener's process exits.
            let timeout = connection.set_read_timeout(Some(grace + 2 * MAX_STOP_TIME));
            let _ = timeout.and_then(|()| (&connection).read(&mut [0]));
            // The kernel closes that process's other files at about the same time.
            return sleep(POLL_INTERVAL);
        }

        if !is_locked || Instant::now() >= deadline {
            return;
        }
        sleep(POLL_INTERVAL);
    }
}

/// Connects to the announcement of a stop. Any user can bind an abstract name, so only one by root or
/// by the owner of the data directory counts.
fn connect(data_dir: &Path) -> io::Result<Socket> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    socket.connect(&socket_address(data_dir)?)?;
    socket.set_nonblocking(false)?;

    let listener = getsockopt(&socket, PeerCredentials)?.uid();
    if listener != 0 && listener != data_dir.metadata()?.uid() {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    Ok(socket)
}

fn socket_address(data_dir: &Path) -> io::Result<SockAddr> {
    let directory = data_dir.metadata()?;
    SockAddr::unix(format!("\0ringrift-p2p/stopping/{}:{}", directory.dev(), directory.ino()))
}
