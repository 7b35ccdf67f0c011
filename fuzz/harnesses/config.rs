//! Fuzzes the configuration parser.

use ringrift_p2p::internals::config::{self, Config};
use ringrift_wire::MAX_VOTERS;

/// Checks that any text is either rejected with a reason, or yields a configuration that survives a
/// YAML round trip and has values that the protocol can use.
pub(crate) fn config_round_trips(bytes: &[u8]) {
    let Ok(text) = core::str::from_utf8(bytes) else { return };
    let loaded = match config::parse(text) {
        Ok(loaded) => loaded,
        Err(errors) => {
            assert!(!errors.errors.is_empty(), "refused without a reason");
            assert!(!errors.to_string().is_empty());
            return;
        }
    };
    for warning in &loaded.warnings {
        assert!(!warning.to_string().is_empty());
    }
    let yaml = loaded.config.to_yaml();
    let reparsed = config::parse(&yaml).unwrap_or_else(|errors| panic!("{errors}\nin\n{yaml}"));
    assert_eq!(without_origin(reparsed.config), without_origin(loaded.config.clone()), "{yaml}");
    let Config { election, voters, hosts, .. } = &loaded.config;
    assert!(voters.len() <= MAX_VOTERS && !voters.is_empty());
    assert!(voters.iter().all(|voter| hosts.contains_key(voter)), "{voters:?}");
    let shortest = election.lease.min;
    let heartbeat = election.lease.heartbeat_interval_for(shortest, election.heartbeat_interval);
    assert!(shortest >= heartbeat * 2, "{election:?}");
    assert!(election.lease.max.as_millis() <= u128::from(u32::MAX), "{election:?}");
    let derived = config::derived_params(&loaded.config, false);
    assert!(2 * derived.quorum > voters.len(), "{derived:?}");
    assert_eq!(config::static_ranks(&loaded.config).len(), hosts.len());
}

fn without_origin(config: Config) -> Config {
    Config { path: None, hash: String::new(), explicit_keys: Default::default(), ..config }
}
