//! The `membership` section: failure detection and cluster size.

use core::time::Duration;
use ringrift_proto::election::auto_lease::HEARTBEAT;

use super::ElectionConfig;
use super::duration::format_duration;
use super::gossip::GossipConfig;
use super::group::group;
use super::section::{Section, minutes, ms, seconds};

const DEFAULT_PROBE_INTERVAL: Duration = seconds(1);

group! {
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct MembershipConfig = "membership" {
        /// Interval between failure detector probes. At most half of `election.peer_timeout`. Workers briefly
        /// know no leader if it is half the lease or more.
        probe_interval: Duration = duration(ms(10)..=minutes(1)), or DEFAULT_PROBE_INTERVAL,
            "1 s, or `election.heartbeat_interval` if that is set lower";
        /// Timeout for the reply to a probe. At most half of `probe_interval`.
        probe_timeout: Option<Duration> = duration(ms(1)..=seconds(30)), "adapts to the measured round-trip time";
        /// Whether a node that is not listed under `hosts` may join as an observer. It needs a key to hold locks.
        open: bool = boolean(), "`true` if encryption is required, otherwise `false`";
        /// Maximum number of members that a node tracks.
        max_members: usize = integer(1..=100_000_usize), or 5_000;
    }
}

impl MembershipConfig {
    /// Parses the section. `hosts` is the number of configured hosts.
    pub(super) fn from_section(
        section: Section<'_>,
        election: &ElectionConfig,
        gossip: &GossipConfig,
        hosts: usize,
    ) -> Self {
        let mut defaults = Self::defaults();
        defaults.open = gossip.requires_key();
        // Gossip need not be as frequent as the heartbeats of an automatic lease.
        if election.lease.is_fixed() || election.heartbeat_interval != HEARTBEAT {
            defaults.probe_interval = election.heartbeat_interval.min(DEFAULT_PROBE_INTERVAL);
        }
        let (membership, section) = defaults.read(section);

        let Self { probe_interval, probe_timeout, max_members, .. } = membership;
        if election.peer_timeout < 2 * probe_interval {
            let problem = format!(
                "{} is more than half of `election.peer_timeout` ({})",
                format_duration(probe_interval),
                format_duration(election.peer_timeout)
            );
            section.error("probe_interval", problem, "lower it, or raise `election.peer_timeout`");
        }

        if let Some(timeout) = probe_timeout
            && 2 * timeout > probe_interval
        {
            let problem = format!(
                "{} is more than half of `probe_interval` ({})",
                format_duration(timeout),
                format_duration(probe_interval)
            );
            let remedy = "lower it, or omit it to adapt to the measured round-trip time";
            section.error("probe_timeout", problem, remedy);
        }

        if hosts > max_members {
            let problem = format!("the limit is {max_members} members, but `hosts` lists {hosts}");
            section.diagnostics.error("membership.max_members", section.at, problem, "raise it");
        }
        membership
    }
}
