//! Tests of configuration parsing: the shipped files, each validation rule, and alternative
//! spellings.

mod after_setup;
mod rules;
mod shipped;
mod spellings;

use ringrift_p2p::internals::config::{self, Config, Host, LoadedConfig, Warning};
use ringrift_wire::NodeId;
use std::path::Path;

/// The ranking of the shipped voters, which differs from their list order.
pub(crate) const PRIORITY_ORDER: [&str; 5] =
    ["nebius-backbone-1", "vultr-a100-20gb", "nebius-h100-3", "hetzner-cpu1", "hetzner-cpu2"];

pub(crate) const VOTER_LIST: [&str; 5] =
    ["nebius-backbone-1", "nebius-h100-3", "hetzner-cpu1", "hetzner-cpu2", "vultr-a100-20gb"];

/// A configuration written for the Python orchestrator.
pub(crate) const ORCHESTRATOR_FILE: &str = "\
voters:
  - nebius-backbone-1
  - nebius-h100-3
  - hetzner-cpu1
  - hetzner-cpu2
  - vultr-a100-20gb

election:
  heartbeat_interval: 15 # seconds
  peer_timeout: 60 # seconds
  election_timeout: 30 # seconds
";

pub(crate) fn id(name: &str) -> NodeId {
    name.parse().expect("valid node name")
}

pub(crate) fn valid(yaml: &str) -> LoadedConfig {
    config::parse(yaml).unwrap_or_else(|errors| panic!("{errors}\n{yaml}"))
}

/// Returns the errors of a configuration that must be invalid.
pub(crate) fn errors(yaml: &str) -> Vec<String> {
    let errors = config::parse(yaml).expect_err(yaml);
    errors.errors.iter().map(ToString::to_string).collect()
}

/// Asserts that `yaml` has exactly one error, which contains all of `parts`.
#[track_caller]
pub(crate) fn assert_error_with(yaml: &str, parts: &[&str]) {
    let errors = errors(yaml);
    assert_eq!(errors.len(), 1, "{errors:#?}\n{yaml}");
    for part in parts {
        assert!(errors[0].contains(part), "no `{part}` in `{}`", errors[0]);
    }
}

/// Asserts that `yaml` loads with exactly one key warning, which contains all of `parts`.
#[track_caller]
pub(crate) fn assert_warning_with(yaml: &str, parts: &[&str]) {
    let warnings = valid(yaml).warnings;
    let key_warnings: Vec<_> =
        warnings.iter().filter(|warning| matches!(warning, Warning::Key(_))).collect();
    assert_eq!(key_warnings.len(), 1, "{warnings:#?}\n{yaml}");
    let text = key_warnings[0].to_string();
    for part in parts {
        assert!(text.contains(part), "no `{part}` in `{text}`");
    }
}

/// Returns the voters in election order, assuming equal stability and centrality.
pub(crate) fn election_order(config: &Config) -> Vec<String> {
    let ranks = config::static_ranks(config);
    let mut ranked: Vec<_> = ranks.into_iter().collect();
    ranked.sort_by_key(|(id, rank)| (rank.never_leads, !rank.gpu, rank.order, *id));
    ranked.into_iter().map(|(id, _)| id.to_string()).collect()
}

pub(crate) fn names(ids: &[NodeId]) -> Vec<&str> {
    ids.iter().map(|id| id.as_str()).collect()
}

pub(crate) fn host<'a>(config: &'a Config, name: &str) -> &'a Host {
    &config.hosts[&id(name)]
}

pub(crate) fn address(config: &Config, name: &str) -> String {
    host(config, name).address.to_string()
}

pub(crate) fn shipped() -> LoadedConfig {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("config/distributed_hosts.yaml");
    config::load(&path).unwrap_or_else(|errors| panic!("{errors}"))
}
