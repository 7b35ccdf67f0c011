//! Edits to the file that `setup` writes, whose `voters` names only the first machine.

use ringrift_p2p::internals::config::{self, LoadedConfig, generate};
use std::collections::BTreeMap;
use std::path::Path;
use support::documents::Markdown;

use crate::{address, election_order, host, id, valid};

const KEYS: &str = "/etc/ringrift/keys";

fn edited(lines: &str) -> LoadedConfig {
    let file = generate::for_bootstrap_node(
        id("a"),
        ([10, 0, 0, 1], 8770).into(),
        Path::new(KEYS),
        None,
        3,
    );
    valid(&format!("{file}{lines}\n"))
}

#[test]
fn priorities_apply_to_joined_machines() {
    assert_eq!(election_order(&edited("hosts.b.priority: 1").config), ["b", "a"]);
    assert_eq!(
        election_order(&edited("hosts.a.priority: never\nhosts.b.zone: x").config),
        ["b", "a"]
    );
    for (lines, expected) in [
        ("hosts.b.priority: 1\nhosts.c.priority: 1", "b also has priority 1"),
        ("hosts.b.priority: first", "invalid priority"),
    ] {
        let warnings: String = edited(lines).warnings.iter().map(ToString::to_string).collect();
        assert!(warnings.contains(expected), "{lines}: {warnings}");
    }
}

#[test]
fn repeated_host_setting_is_ignored_with_a_warning() {
    for hosts in
        ["hosts: {a: {address: 10.0.0.1}}", "hosts: {a: 10.0.0.1}", "hosts.a.address: 10.0.0.1"]
    {
        let loaded = valid(&format!("voters: [a]\n{hosts}\nhosts.a: {{address: 10.0.0.9}}\n"));
        assert_eq!(address(&loaded.config, "a"), "10.0.0.1", "{hosts}");
        let warnings: String = loaded.warnings.iter().map(ToString::to_string).collect();
        assert!(warnings.contains("hosts.a"), "{hosts}: {warnings}");
    }
}

#[test]
fn host_settings_survive_printing_and_joining() {
    let config = edited("hosts.b.priority: 1\nhosts.c.zone: x").config;
    assert_eq!(valid(&config.to_yaml()).config.hosts, config.hosts);
    assert!(config.is_valid_for_joining_node(id("b"), Path::new(KEYS)));
    let joining_node = (id("b"), ([10, 0, 0, 2], 9).into());
    let rewritten = config.for_joining_node(&BTreeMap::new(), joining_node, Path::new(KEYS));
    let rewritten = valid(&rewritten).config;
    assert_eq!(address(&rewritten, "b"), "10.0.0.2");
    assert_eq!(host(&rewritten, "b").priority, config::HostPriority::Order(1));
    assert_eq!(rewritten.settings_digests(), config.settings_digests());
}

#[test]
fn documented_leases_can_be_appended() {
    let mut examples = Markdown::read("docs/failover.md").section("Tuning").code_lines();
    examples.retain(|line| line.starts_with("election.lease:"));
    assert_eq!(examples.len(), 2, "{examples:?}");
    for example in &examples {
        assert!(edited(example).config.election.lease.is_fixed(), "{example}");
    }
}
