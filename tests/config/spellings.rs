//! Alternative spellings must be either understood or reported, and never silently misread.

use ringrift_p2p::internals::config::{self, Config, scalar};

use crate::{errors, valid};

fn parse(yaml: &str) -> Config {
    let loaded = valid(&format!("voters: [a]\n{yaml}\n"));
    assert_eq!(loaded.unknown_keys, [""; 0], "{yaml}");
    Config { hash: String::new(), ..loaded.config }
}

#[track_caller]
fn assert_equivalent(yaml: &str, canonical: &str) {
    assert_eq!(parse(yaml), parse(canonical), "{yaml}");
    assert_ne!(parse(yaml), parse(""), "{yaml} has no effect");
}

fn warnings(yaml: &str) -> String {
    let loaded = valid(&format!("voters: [a]\n{yaml}\n"));
    loaded.warnings.iter().filter(|warning| !warning.is_advice()).map(ToString::to_string).collect()
}

#[track_caller]
fn assert_error(yaml: &str, expected: &str) {
    let report = errors(&format!("voters: [a]\n{yaml}\n")).concat();
    assert!(report.contains(expected), "{yaml}: {report}");
}

#[test]
fn dotted_keys_are_expanded() {
    for (dotted, nested) in [
        ("election.lease: 4\ngossip.key_file: /k", "election: {lease: 4}\ngossip: {key_file: /k}"),
        (
            "gossip.plaintext: send\ngossip: {key_file: /k}",
            "gossip: {key_file: /k, plaintext: send}",
        ),
        ("election:\nelection.preempt_delay: 90s", "election: {preempt_delay: 90s}"),
        ("forward.16379: 6379\nforward.wait: 1s", "forward: {16379: 6379, wait: 1s}"),
        (
            "hosts.a.address: 10.0.0.1\nhosts.a.http.port: 9",
            "hosts: {a: {address: 10.0.0.1, http: {port: 9}}}",
        ),
        ("hosts.b: {priority: 1, http: {port: 9}}", "hosts: {b: {priority: 1, http: {port: 9}}}"),
        ("hosts.b: 10.0.0.2", "hosts: {b: 10.0.0.2}"),
        (
            "hosts: {a: {address: 10.0.0.1}}\nhosts.a: {priority: 1}",
            "hosts: {a: {address: 10.0.0.1, priority: 1}}",
        ),
        ("hosts.b.lan.port: 9", "hosts: {b.lan: {port: 9}}"),
        ("hosts: {a: {<<: {http.port: 9}, zone: x}}", "hosts: {a: {http: {port: 9}, zone: x}}"),
        ("<<: {http: {port: 9}}\nhttp.bind: all", "http: {port: 9, bind: all}"),
    ] {
        assert_equivalent(dotted, nested);
    }
    assert_error("election: {lease: 4}\nelection.lease: 5", "duplicate key");
    let foreign = "voters: [a]\nhosts.allow: {sshd: all}\nhosts.b.adress: 10.0.0.2";
    assert_eq!(valid(foreign).config.hosts.len(), 1);
    assert!(warnings("gossip.keyfile: /k").contains("did you mean `gossip.key_file`?"));
    assert_eq!(valid("voters: [a]\nhttp.timeout: 5\nssh.user: x").unknown_keys.len(), 2);
}

#[test]
fn every_key_is_read_in_its_dotted_form() {
    for key in config::known_keys().filter(|key| key.contains('.')) {
        let key = key.replace("NAME", "a");
        let unknown_keys =
            config::parse(&format!("voters: [a]\n{key}: 1\n")).map(|loaded| loaded.unknown_keys);
        assert_eq!(unknown_keys.unwrap_or_default(), [""; 0]);
    }
}

#[test]
fn keywords_are_case_insensitive() {
    for yaml in [
        "hosts: {b: {address: 10.0.0.4, priority: Never}}",
        "hosts: {b: {address: 10.0.0.4, bind: Tailscale}}",
        "http: {bind: LOOPBACK}",
        "standbys: All",
        "gossip: {key_file: /k, plaintext: Accept}",
        "election: {lease: Auto, voter_count: OFF, peer_timeout: 30}",
    ] {
        assert_equivalent(yaml, &yaml.to_lowercase());
    }
    assert!(warnings("hosts: {b: {priority: nevre}}").contains("did you mean `never`?"));
}

#[test]
fn forward_accepts_localhost_and_leading_zeros() {
    for yaml in ["forward: {16379: localhost:6379}", "forward: {016379: 06379}"] {
        assert_equivalent(yaml, "forward: {16379: 6379}");
    }
}

#[test]
fn merge_needs_an_alias_only_in_our_sections() {
    assert_error("hosts: {a: {<<: defaults, address: 10.0.0.1}}", "write `<<: *defaults`");
    assert_error("<<: [one, two]\nhttp.port: 9", "`<<` takes");
    let anchors = "x: &x {p: 1}\ny: &y {q: 1}";
    valid(&format!("voters: [a]\n{anchors}\nother: {{<<: *x, <<: *y}}\nmore: {{<<: text}}"));
    valid(&format!("voters: [a]\n{anchors}\nhosts: {{a: {{ssh: {{<<: *x, <<: *y}}}}}}"));
}

#[test]
fn mistyped_ip_address_warns() {
    for host in ["{address: 10.0.0.l}", "10.0.0.1O", "{tailscale_ip: 100.64.O.l}"] {
        assert!(
            warnings(&format!("hosts: {{a: {host}}}")).contains("mistyped IP address"),
            "{host}"
        );
    }
    for name in ["10.0.0.1.nip.io", "1.163.com", "a.b.example.com"] {
        assert_eq!(warnings(&format!("hosts: {{a: {name}}}")), "");
    }
}

#[test]
fn variables_are_reported_as_unexpanded() {
    for yaml in [
        "hosts:\n  a: {address: ${A_IP}}",
        "hosts:\n  a:\n    address: ${A_IP}",
        "hosts:\n  a: $A_IP",
        "election: {lease: \"${LEASE}\"}",
        "gossip:\n  key_file: $HOME/keys",
    ] {
        assert_error(yaml, "variables are not expanded");
    }
    assert!(warnings("cluster: ${NAME}").contains("variables are not expanded"));
    assert_eq!(warnings("hooks: {on_gain: [sh, -c, 'echo ${X}']}"), "");
}

#[test]
fn alias_limit_counts_bytes() {
    let hosts: String = (0..4_000).map(|index| format!("  h{index}: {{zone: *big}}\n")).collect();
    assert_error(&format!("big: &big {}\nhosts:\n{hosts}", "x".repeat(1 << 20)), "too many values");
}

#[test]
fn bare_ipv6_address_names_a_node() {
    let (url, port) = scalar::node_url("fd00::1").expect("the address should parse");
    assert_eq!((url.host(), port), (Some("[fd00::1]"), 8_770));
}

#[test]
fn units_may_be_capitals_and_months_are_explained() {
    assert_equivalent("election: {preempt_delay: 10Min}", "election: {preempt_delay: 10m}");
    assert_equivalent("forward: {1: 2, wait: 30S}", "forward: {1: 2, wait: 30s}");
    assert_error("election: {preempt_delay: 5M}", scalar::MONTHS_HINT);
    assert_error("election: {lease: 1M}", scalar::MONTHS_HINT);
    assert_error("forward: {1: 2, wait: 1M}", scalar::MONTHS_HINT);
}
