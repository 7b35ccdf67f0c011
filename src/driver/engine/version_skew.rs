//! Logs peers that send datagrams in a newer format version.
//!
//! Their datagrams are rejected and counted like any other undecodable ones. Since this node has
//! to be upgraded, each version is also logged once.

use core::net::SocketAddr;
use ringrift_wire::VERSION;
use tracing::warn;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct VersionSkew {
    /// The highest newer version that was logged.
    highest_logged_version: Option<u8>,
}

impl VersionSkew {
    /// Logs a newer version, unless it has been logged before. Returns whether it logged.
    pub(super) fn log_once(&mut self, version: u8, from: SocketAddr) -> bool {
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
    fn each_newer_version_is_logged_once() {
        let from = "127.0.0.2:8770".parse().unwrap();
        let mut skew = VersionSkew::default();
        let logged = [0, VERSION, VERSION + 1, VERSION + 1, VERSION + 2, VERSION + 1, 0]
            .map(|version| skew.log_once(version, from));
        assert_eq!(logged, [false, false, true, false, true, false, false]);
    }
}
