//! Writes to the system log, for a process whose standard error cron would mail.

use std::io;
use std::os::unix::net::UnixDatagram;

/// The facility `user` with the severity `info`.
const PRIORITY: u8 = 14;

/// Logs one line without blocking.
///
/// # Errors
/// Neither the journal nor another logger is listening, or its queue is full.
pub(crate) fn info(text: &str) -> io::Result<()> {
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;

    let message = format!("<{PRIORITY}>ringrift-p2p[{}]: {text}", std::process::id());
    socket.send_to(message.as_bytes(), "/dev/log")?;
    Ok(())
}
