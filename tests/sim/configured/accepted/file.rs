//! Draws configuration files. Only the production parser decides what is accepted, and its limits are
//! found by bisection, so they include those that depend on other settings.

use core::fmt::Write as _;
use core::net::SocketAddr;
use ringrift_p2p::internals::config::{self, Config};
use ringrift_proto::rng::Rng;
use ringrift_wire::MAX_VOTERS;
use std::collections::BTreeMap;

use crate::configured::net::addr;
use crate::configured::seeds::{flip, pick};

/// The values that a setting can take.
#[derive(Clone, Copy)]
enum Values {
    Milliseconds,
    PartsPerMillion,
    Count,
    OneOf(&'static [&'static str]),
}

/// Every setting that affects the timing of a node. Each follows the settings that limit it.
const SETTINGS: &[(&str, Values)] = &[
    ("election.lease", Values::Milliseconds),
    ("election.peer_timeout", Values::Milliseconds),
    ("election.heartbeat_interval", Values::Milliseconds),
    ("election.clock_drift", Values::PartsPerMillion),
    ("election.lease_memory", Values::OneOf(&["short", "long"])),
    ("election.election_timeout", Values::Milliseconds),
    ("election.failback", Values::OneOf(&["true", "false"])),
    ("election.preempt_delay", Values::Milliseconds),
    ("election.preempt_min_interval", Values::Milliseconds),
    ("election.step_down_cooldown", Values::Milliseconds),
    ("election.voter_count", Values::OneOf(&["1", "3", "5", "7", "9"])),
    ("membership.probe_interval", Values::Milliseconds),
    ("membership.probe_timeout", Values::Milliseconds),
    ("voters_replace_after", Values::Milliseconds),
    ("hooks.grace", Values::Milliseconds),
    ("hooks.deadline", Values::Milliseconds),
    ("health.interval", Values::Milliseconds),
    ("health.start_period", Values::Milliseconds),
    ("health.restart_after", Values::Milliseconds),
    ("health.rise", Values::Count),
    ("health.fall", Values::Count),
    ("health.only_leader", Values::OneOf(&["true", "false"])),
];

/// The settings that decide how long a lease can be.
const LEASE_SETTINGS: [&str; 3] = ["election.lease", "election.peer_timeout", "hooks.grace"];

/// No setting accepts a number this large. In milliseconds, it is three days.
const MAX_NUMBER: u64 = 1 << 28;

/// How often to try for a value that is accepted.
const ATTEMPTS: usize = 12;

/// The length of the longest node name.
const MAX_NAME: usize = 63;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Workload {
    None,
    Exec,
    Hooks,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Network {
    Lan,
    Ipv6,
    Tailscale,
}

/// A configuration file, and the work with which its nodes are started.
#[derive(Clone, Debug)]
pub(super) struct File {
    /// The first hosts are the voters, and the others are standbys.
    pub(super) hosts: usize,
    pub(super) voters: usize,
    /// How many of the last voters never lead.
    witnesses: usize,
    has_long_names: bool,
    network: Network,
    has_key: bool,
    pub(super) workload: Workload,
    has_health_check: bool,
    settings: BTreeMap<&'static str, String>,
}

impl File {
    /// Draws a file with which the daemon would start.
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let voters = pick(rng, &[1, 2, 3, 3, 3, 3, 4, 5, 6, 7, 8, MAX_VOTERS, MAX_VOTERS]);
        let workload =
            pick(rng, &[Workload::None, Workload::Exec, Workload::Exec, Workload::Hooks]);
        let mut file = Self {
            hosts: voters + pick(rng, &[0, 1, 1, 2]),
            voters,
            // A cluster needs a voter that may lead; see the exemptions.
            witnesses: pick(rng, &[0, 0, 0, 1, 1, voters / 2, voters]).min(voters - 1),
            has_long_names: flip(rng),
            network: pick(rng, &[Network::Lan, Network::Lan, Network::Ipv6, Network::Tailscale]),
            has_key: flip(rng),
            workload,
            has_health_check: workload != Workload::None && flip(rng),
            settings: BTreeMap::new(),
        };

        // Most people change a few settings, and a fault may need the defaults of the others.
        let percent = pick(rng, &[10, 25, 50]);
        for &(key, values) in SETTINGS {
            let is_favoured =
                matches!(key, "hooks.grace" | "election.voter_count" | "voters_replace_after");
            if rng.below(100) < if is_favoured { 50 } else { percent } {
                file.draw_setting(rng, key, values);
            }
        }
        file
    }

    /// Returns this file with another value for one setting, which is often one that affects the lease.
    pub(super) fn with_changed_setting(&self, rng: &mut Rng) -> Self {
        loop {
            let (key, values) = if flip(rng) {
                (pick(rng, &LEASE_SETTINGS), Values::Milliseconds)
            } else {
                pick(rng, SETTINGS)
            };
            let mut changed = self.clone();
            changed.draw_setting(rng, key, values);
            if changed.settings != self.settings {
                return changed;
            }
        }
    }

    /// Sets `key` to its smallest or largest accepted value, or to one in between. Leaves the file
    /// unchanged if no accepted value is found.
    fn draw_setting(&mut self, rng: &mut Rng, key: &'static str, values: Values) {
        let unit = match values {
            Values::Milliseconds => "ms",
            Values::PartsPerMillion => "ppm",
            Values::Count => "",
            Values::OneOf(words) => {
                self.try_set(key, pick(rng, words).to_owned());
                return;
            }
        };

        for _ in 0..ATTEMPTS {
            // Every order of magnitude is equally likely.
            let magnitude = 1 << rng.below(u64::from(MAX_NUMBER.ilog2()));
            let number = magnitude + rng.below(magnitude);
            if self.try_set(key, format!("{number}{unit}")) {
                if let Some(limit) = pick(rng, &[None, None, Some(0), Some(MAX_NUMBER)]) {
                    self.approach_limit(key, unit, number, limit);
                }
                return;
            }
        }
    }

    /// Moves `key` from the value `accepted` as close to `limit` as the parser allows.
    fn approach_limit(&mut self, key: &'static str, unit: &str, mut accepted: u64, limit: u64) {
        if self.try_set(key, format!("{limit}{unit}")) {
            return;
        }

        let mut refused = limit;
        while accepted.abs_diff(refused) > 1 {
            let middle = accepted.midpoint(refused);
            if self.try_set(key, format!("{middle}{unit}")) {
                accepted = middle;
            } else {
                refused = middle;
            }
        }
    }

    /// Sets `key` if the file is still accepted with that value, and returns whether it is.
    fn try_set(&mut self, key: &'static str, value: String) -> bool {
        let mut changed = self.clone();
        changed.settings.insert(key, value);
        let is_accepted = changed.validate().is_some();
        if is_accepted {
            *self = changed;
        }
        is_accepted
    }

    /// Returns the configuration, if the daemon would start with it.
    fn validate(&self) -> Option<Config> {
        let config = config::parse(&self.text()).ok()?.config;
        // The parser does not know about `exec`, which checks this when it starts.
        if self.workload == Workload::Exec && config.hooks.grace_error(&config.election).is_some() {
            return None;
        }
        Some(config)
    }

    pub(super) fn config(&self) -> Config {
        self.validate().expect("the file should be accepted")
    }

    pub(super) fn name(&self, host: usize) -> String {
        let name = format!("n{host:02}");
        if self.has_long_names { format!("{name:x<MAX_NAME$}") } else { name }
    }

    pub(super) fn address(&self, host: usize) -> SocketAddr {
        let number = host + 1;
        addr(&match self.network {
            Network::Lan => format!("10.0.0.{number}:8770"),
            Network::Ipv6 => format!("[2001:db8:ffff:ffff:ffff:ffff:ffff:{number}]:8770"),
            Network::Tailscale => format!("100.64.0.{number}:8770"),
        })
    }

    pub(super) fn text(&self) -> String {
        let voters: Vec<String> = (0..self.voters).map(|host| self.name(host)).collect();
        let mut text = format!("voters: [{}]\nhosts:\n", voters.join(", "));
        for host in 0..self.hosts {
            let is_witness = (self.voters - self.witnesses..self.voters).contains(&host);
            let priority = if is_witness { ", priority: never" } else { "" };
            let (name, ip) = (self.name(host), self.address(host).ip());
            let _ = writeln!(text, "  {name}: {{address: \"{ip}\"{priority}}}");
        }

        if self.has_key {
            text += "gossip.key_file: /etc/ringrift/key\n";
        } else if self.network == Network::Ipv6 {
            text += "allow_public_plaintext: true\n";
        }
        if self.workload == Workload::Hooks {
            text += "hooks.on_gain: [start]\nhooks.on_lose: [stop]\n";
        }
        if self.has_health_check {
            text += "health.command: [check]\n";
        }
        for (key, value) in &self.settings {
            let _ = writeln!(text, "{key}: {value}");
        }
        text
    }
}

/// Otherwise a misspelt key or a wrong unit would silently drop out of the sweep.
#[test]
fn every_setting_is_drawn() {
    let rng = &mut Rng::new(1);
    let file = File {
        workload: Workload::Exec,
        has_health_check: true,
        settings: BTreeMap::new(),
        ..File::draw(rng)
    };
    for &(key, values) in SETTINGS {
        let mut changed = file.clone();
        for _ in 0..ATTEMPTS {
            changed.draw_setting(rng, key, values);
            if changed.config() != file.config() {
                break;
            }
        }
        assert_ne!(changed.config(), file.config(), "{key}");
    }
}

#[test]
fn limits_are_reached() {
    let mut file = File { settings: BTreeMap::new(), ..File::draw(&mut Rng::new(1)) };
    for (limit, expected) in [(0, "10ms"), (MAX_NUMBER, "3600000ms")] {
        file.approach_limit("hooks.grace", "ms", 1_000, limit);
        assert_eq!(file.settings["hooks.grace"], expected);
    }
}
