//! The state of Tailscale on this machine, as the node reports it.

use core::net::IpAddr;
use core::time::Duration;
use ringrift_wire::NodeId;
use std::collections::BTreeMap;
use std::time::SystemTime;

/// How long before its expiry a node key becomes a problem.
const EXPIRY_NOTICE: Duration = Duration::from_secs(14 * 24 * 3_600);

/// The last observation of Tailscale. The default means that nothing is wrong, or that the node
/// does not use it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TailscaleHealth {
    pub outage: Option<Outage>,
    /// When this machine's node key expires; `None` if expiry is disabled.
    pub key_expires: Option<SystemTime>,
    /// The voters that are reachable only through a DERP relay.
    pub relayed: Vec<NodeId>,
    /// This machine's fully qualified MagicDNS name.
    pub dns_name: Option<String>,
    pub misnamed: BTreeMap<NodeId, Misnamed>,
}

/// A live member whose configured MagicDNS name leads to another machine, or to none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Misnamed {
    /// The member's Tailscale address.
    pub address: IpAddr,
    /// The machine's name in Tailscale.
    pub actual: String,
    /// The machine's name according to the configuration.
    pub expected: String,
}

impl TailscaleHealth {
    /// Returns the expiry time of the node key if that is within the next two weeks.
    #[must_use]
    pub fn expires_soon(&self, now: SystemTime) -> Option<SystemTime> {
        let expiry = self.key_expires?;
        let left = expiry.duration_since(now).ok()?;
        (left <= EXPIRY_NOTICE).then_some(expiry)
    }
}

/// Why Tailscale carries no traffic on this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    NotResponding,
    Stopped,
    LoggedOut,
    KeyExpired,
    NeedsApproval,
    Starting,
}

impl Outage {
    /// Returns a description and a remedy.
    #[must_use]
    pub const fn explain(self) -> (&'static str, &'static str) {
        match self {
            Self::NotResponding => (
                "The Tailscale daemon on this machine is not responding",
                "Start it: `sudo systemctl start tailscaled`",
            ),
            Self::Stopped => ("Tailscale is stopped on this machine", "Run `tailscale up`"),
            Self::LoggedOut => {
                ("Tailscale is logged out on this machine", "Log in with `tailscale up`")
            }
            Self::KeyExpired => (
                "Tailscale is logged out on this machine, because its key has expired",
                "Log in with `tailscale up`, then disable key expiry in Tailscale's admin console",
            ),
            Self::NeedsApproval => (
                "Tailscale is waiting for this machine to be approved",
                "Approve it in Tailscale's admin console",
            ),
            Self::Starting => {
                ("Tailscale has not connected on this machine yet", "See `tailscale status`")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_expiry_is_reported_for_the_last_two_weeks() {
        let day = |day: u64| SystemTime::UNIX_EPOCH + Duration::from_secs(day * 24 * 3_600);
        let health = TailscaleHealth { key_expires: Some(day(180)), ..Default::default() };
        let reported = [165, 166, 179, 181].map(|now| health.expires_soon(day(now)).is_some());
        assert_eq!(reported, [false, true, true, false]);
    }
}
