//! Logs peers that send datagrams in an unsupported format version.
//!
//! Their datagrams are rejected and counted like any other undecodable ones. Since one side has to
//! be upgraded, each version is also logged once.

use core::net::SocketAddr;
use core::time::Duration;
use ringrift_proto::time::Instant;
use ringrift_wire::{OLDEST_VERSION, VERSION};
use tracing::warn;

/// The minimum interval between upgrade notices to nodes of the first 0.1.0 release.
const NOTICE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct VersionSkew {
    /// The highest newer version that was logged.
    highest_logged_version: Option<u8>,
    has_logged_older: bool,
    next_notice: Instant,
}

impl VersionSkew {
    /// Handles a datagram that was rejected for its version. Returns whether to send its sender an
    /// upgrade notice.
    pub(super) fn on_rejected(&mut self, now: Instant, version: u8, from: SocketAddr) -> bool {
        self.log_once(version, from);
        let is_due = version < OLDEST_VERSION && now >= self.next_notice;
        if is_due {
            self.next_notice = now + NOTICE_INTERVAL;
        }
        is_due
    }

    /// Logs an unsupported version, unless it has been logged before. Returns whether it logged.
    fn log_once(&mut self, version: u8, from: SocketAddr) -> bool {
        if version < OLDEST_VERSION {
            let is_new = !core::mem::replace(&mut self.has_logged_older, true);
            if is_new {
                warn!(
                    %from,
                    "peer runs the first release, which is incompatible with this one; stop all nodes, \
                     upgrade them, and start them again"
                );
            }
            return is_new;
        }

        let is_new = version > self.highest_logged_version.unwrap_or(VERSION);
        if is_new {
            self.highest_logged_version = Some(version);
            warn!(
                %from, version, own_version = VERSION,
                "peer uses a newer datagram version than this binary supports; upgrade this node"
            );
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_other_version_is_logged_once() {
        let from = "127.0.0.2:8770".parse().unwrap();
        let mut skew = VersionSkew::default();
        let logged = [0, VERSION, VERSION + 1, VERSION + 1, VERSION + 2, VERSION + 1, 0]
            .map(|version| skew.log_once(version, from));
        assert_eq!(logged, [true, false, true, false, true, false, false]);
    }
}
