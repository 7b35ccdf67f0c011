//! The `election` section.

use core::ops::RangeInclusive;
use core::time::Duration;
use ringrift_proto::election::auto_lease::{HEARTBEAT, LeaseMemory, LeaseRange};
use ringrift_wire::MAX_VOTERS;
use serde_json::{Value as Json, json};

use super::duration::format_duration;
use super::group::group;
use super::lease_memory::ExplicitKeys;
use super::section::{DAY, HOUR, Section, minutes, ms, seconds};
use super::yaml::ToValue;

/// NTP alone may slew a clock by 500 ppm. A drift above 10% means that the hardware is broken.
const CLOCK_DRIFT_RANGE: RangeInclusive<u32> = 500..=100_000;

/// Caps the default `heartbeat_interval` with a fixed lease.
const MAX_DEFAULT_HEARTBEAT: Duration = seconds(15);

group! {
    /// Election and lease timings.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct ElectionConfig = "election" {
        /// Interval between the leader's heartbeats. Capped at 0.4 s with an automatic lease.
        heartbeat_interval: Duration = duration(ms(10)..=minutes(10)), or HEARTBEAT, "a fifth of the lease";
        /// Upper limit on the silence before a node is declared dead, which takes 2 to 4 s on a LAN
        /// and about 12 s over Tailscale. Also caps an automatic lease.
        peer_timeout: Duration = duration(ms(20)..=DAY), or seconds(60), "60 s, or `election.lease` if that is fixed";
        /// How long a leader may act after a quorum last acknowledged it: `auto`, or a fixed
        /// duration of at least two heartbeat intervals.
        lease: LeaseRange = lease(ms(20)..=HOUR), or LeaseRange::auto(HEARTBEAT);
        /// How long a stall [lengthens an automatic lease](timing.md#choosing-the-lease): `short` (up to
        /// 2.8 s, for a minute) or `long` (up to 10 s, for weeks).
        lease_memory: LeaseMemory = lease_memory(), or LeaseMemory::Short, "`long` with leader work, ports forwarded to the leader or a `peer_timeout`; otherwise `short`";
        /// Time limit for one election round.
        election_timeout: Duration = short_duration(ms(50)..=HOUR), or seconds(30);
        /// Maximum difference between the clock rates of any two voters, in percent or ppm.
        clock_drift_ppm as "clock_drift": u32 = ratio_ppm(CLOCK_DRIFT_RANGE), or 10_000, to_value ppm, "`1%`";
        /// Whether a higher-ranked voter [preempts](../operations.md#which-voter-leads) a healthy
        /// leader. `setup` sets it to `false`.
        failback: bool = boolean(), or true;
        /// How long a voter must outrank the leader before it
        /// [preempts](../operations.md#which-voter-leads) it.
        preempt_delay: Duration = duration(ms(10)..=DAY), or seconds(60);
        /// Minimum time between two preemptions.
        preempt_min_interval: Duration = duration(ms(10)..=DAY), or minutes(5);
        /// How long a voter ranks last after it was told to step down.
        step_down_cooldown: Duration = duration(ms(0)..=DAY), or minutes(10);
        /// Target number of voters, which must be odd. While there are fewer, the leader promotes
        /// live nodes, including those not listed under `hosts`.
        voter_count: u8 = voter_count(), or 0, to_value count_or_off, "`off`";
    }
}

impl ElectionConfig {
    pub(super) fn from_section(section: Section<'_>) -> (Self, ExplicitKeys) {
        let (election, section) = Self::defaults().read(section);
        let explicit_keys = ExplicitKeys {
            lease_memory: section.position_if_valid("lease_memory").is_some(),
            peer_timeout: section.position_if_valid("peer_timeout").is_some(),
        };
        (election.derive_timings(&section), explicit_keys)
    }

    /// Derives whichever of `heartbeat_interval`, `peer_timeout` and `lease` are unset from the
    /// others, and checks that they are consistent.
    fn derive_timings(mut self, section: &Section<'_>) -> Self {
        let heartbeat = section.position_if_valid("heartbeat_interval");
        let timeout = section.position_if_valid("peer_timeout");
        let lease = section.position_if_valid("lease");

        if lease.is_some() && timeout.is_none() {
            self.peer_timeout = self.lease.max;
        }

        let auto_heartbeat = self.heartbeat_interval.min(HEARTBEAT);
        if lease.is_none() {
            let auto = LeaseRange::auto(auto_heartbeat);
            // `peer_timeout` caps the automatic lease. If it leaves no range to adapt within, it
            // becomes a fixed lease.
            self.lease = if self.peer_timeout > auto.conservative(auto_heartbeat).min {
                LeaseRange { max: auto.max.min(self.peer_timeout), ..auto }
            } else {
                LeaseRange::fixed(self.peer_timeout)
            };
        }

        let max_lease = self.lease.max;
        if !self.lease.is_fixed() {
            self.heartbeat_interval = auto_heartbeat;
        } else if heartbeat.is_none() {
            self.heartbeat_interval = (max_lease / 5).min(MAX_DEFAULT_HEARTBEAT);
        }

        let min_lease = 2 * self.heartbeat_interval;
        if max_lease < min_lease {
            let problem = format!(
                "a lease of {} is shorter than two heartbeat intervals of {}",
                format_duration(max_lease),
                format_duration(self.heartbeat_interval)
            );
            let remedy = format!(
                "raise it to at least {}, lower `heartbeat_interval`, or omit both to use an automatic lease",
                format_duration(min_lease)
            );
            section.diagnostics.error(
                "election.lease",
                lease.or(timeout).or(heartbeat),
                problem,
                remedy,
            );
        }
        self
    }
}

impl ToValue for LeaseRange {
    fn to_value(&self) -> Option<Json> {
        if self.is_fixed() { self.max.to_value() } else { Some("auto".into()) }
    }
}

fn ppm(drift: &u32) -> Option<Json> {
    Some(format!("{drift}ppm").into())
}

fn count_or_off(count: &u8) -> Option<Json> {
    Some(if *count == 0 { "off".into() } else { json!(count) })
}

impl Section<'_> {
    /// Takes a fixed lease duration. Returns `None` for `auto`.
    fn lease(&mut self, name: &str, range: RangeInclusive<Duration>) -> Option<LeaseRange> {
        if self.take_keyword(name, "auto") {
            return None;
        }
        self.short_duration(name, range).map(LeaseRange::fixed)
    }

    /// Takes the target number of voters: an odd number, or 0 for `off`.
    fn voter_count(&mut self, name: &str) -> Option<u8> {
        if self.take_keyword(name, "off") {
            return Some(0);
        }

        let max = u8::try_from(MAX_VOTERS).unwrap_or(u8::MAX);
        let count = self.integer(name, 1..=max)?;
        if count.is_multiple_of(2) {
            let problem = format!("{count} voters tolerate no more failures than {}", count - 1);
            let remedy = format!("use {}, {} or `off`", count - 1, count + 1);
            self.error(name, problem, remedy);
        }
        Some(count)
    }
}
