//! The engine's view of the node, as a trait so that tests can script it.

use core::net::SocketAddr;
use ringrift_proto::node::{CrashRelease, Deadline, Input, Node, Output, Status};
use ringrift_proto::time::Instant;
use ringrift_wire::OLDEST_VERSION;

/// The sans-I/O state machine that the engine drives.
pub trait Protocol {
    fn handle_input(&mut self, now: Instant, input: Input);

    /// Returns the next output. Call it until it returns `None`.
    fn poll_output(&mut self) -> Option<Output>;

    /// Returns when the node needs the next [`Input::Timeout`].
    fn poll_timeout(&self) -> Option<Deadline>;

    /// Returns a snapshot of the node's state.
    fn status(&self, now: Instant) -> Status;

    /// Returns the message that the supervisor must send if this process dies.
    fn crash_release(&self) -> Option<CrashRelease> {
        None
    }

    /// Returns when the node's lease expires, or `None` if it is not the leader.
    fn lease_end(&self) -> Option<Instant> {
        None
    }

    /// Returns whether the node is stopping and has not sent its last message yet.
    fn is_leaving(&self) -> bool {
        false
    }

    /// Returns the newest format version that all voters can read.
    fn common_version(&self) -> u8 {
        OLDEST_VERSION
    }

    /// Returns the format version to use for datagrams to an address.
    fn version_for(&self, _to: SocketAddr) -> u8 {
        OLDEST_VERSION
    }
}

impl Protocol for Node {
    fn handle_input(&mut self, now: Instant, input: Input) {
        Self::handle_input(self, now, input);
    }

    fn poll_output(&mut self) -> Option<Output> {
        Self::poll_output(self)
    }

    fn poll_timeout(&self) -> Option<Deadline> {
        Self::poll_timeout(self)
    }

    fn status(&self, now: Instant) -> Status {
        Self::status(self, now)
    }

    fn crash_release(&self) -> Option<CrashRelease> {
        Self::crash_release(self)
    }

    fn lease_end(&self) -> Option<Instant> {
        Self::lease_end(self)
    }

    fn is_leaving(&self) -> bool {
        Self::is_leaving(self)
    }

    fn common_version(&self) -> u8 {
        Self::common_version(self)
    }

    fn version_for(&self, to: SocketAddr) -> u8 {
        Self::version_for(self, to)
    }
}
