//! Valid and invalid examples for each validation rule.

use super::{
    address, assert_error_with, assert_warning_with, election_order, errors, host, id, names, valid,
};
use core::time::Duration;
use ringrift_p2p::internals::config::{
    self, Env, GossipConfig, HostPriority, PlaintextPolicy, Position, Warning,
};
use ringrift_proto::election::auto_lease::{HEARTBEAT, LeaseRange};

#[test]
fn defaults_are_as_documented() {
    let config = valid("voters: [a]").config;
    let election = &config.election;
    let seconds = Duration::from_secs;
    assert_eq!(election.heartbeat_interval, HEARTBEAT);
    let auto = LeaseRange::auto(HEARTBEAT);
    assert_eq!((election.peer_timeout, election.lease), (seconds(60), auto));
    assert_eq!((auto.min, auto.max), (Duration::from_millis(700), seconds(10)));
    assert_eq!(config.max_lease(), seconds(11), "includes a grace period of 1 s");
    assert_eq!(election.election_timeout, seconds(30));
    assert_eq!(election.clock_drift_ppm, 10_000);
    assert_eq!(
        (election.preempt_delay, election.preempt_min_interval),
        (seconds(60), seconds(300))
    );
    assert_eq!(election.step_down_cooldown, seconds(600));
    assert_eq!(config.membership.probe_interval, seconds(1));
    assert_eq!(config.membership.probe_timeout, None);
    assert!(!config.membership.open);
    assert_eq!(config.membership.max_members, 5_000);
    assert_eq!((config.gossip, config.data_dir), (GossipConfig::default(), None));
}

/// The drift and the guard may take 30 ms of the grace period, as they do by default.
#[test]
fn automatic_lease_covers_the_drift_of_a_long_grace_period() {
    for (settings, extension_ms) in [
        ("hooks.grace: 10ms", 10),
        ("hooks.grace: 500ms", 500),
        ("hooks.grace: 1s", 1_000),
        ("hooks.grace: 90s", 92_734),
        ("hooks.grace: 1h", 3_710_552),
        ("election.clock_drift: 500ppm", 1_000),
        ("election.clock_drift: 10%", 1_201),
    ] {
        let config = valid(&format!("voters: [a]\n{settings}\n")).config;
        assert_eq!(config.max_lease().as_millis(), 10_000 + extension_ms, "{settings}");
        let lease = config::derived_params(&config, true).lease;
        assert_eq!(lease.min.as_millis(), 2_800 + extension_ms, "{settings}");
    }

    let fixed = valid("voters: [a]\nhooks.grace: 90s\nelection.lease: 150s\n").config;
    assert_eq!(fixed.max_lease(), Duration::from_secs(150));
}

#[test]
fn lease_and_peer_timeout_default_to_each_other() {
    let timings = |election: &str| {
        let config = valid(&format!("voters: [a]\nelection: {{{election}}}\n")).config;
        (config.election.lease.max.as_millis(), config.election.peer_timeout.as_millis())
    };
    assert_eq!(timings("heartbeat_interval: 100ms, lease: 400ms"), (400, 400));
    assert_eq!(timings("heartbeat_interval: 100ms, peer_timeout: 500ms"), (500, 500));
    assert_eq!(timings("heartbeat_interval: 1, lease: 2, peer_timeout: 10"), (2_000, 10_000));
}

/// The orchestrator's files set timeouts of a minute. These are upper bounds, and must not slow down
/// failover.
#[test]
fn timeouts_limit_an_automatic_lease() {
    let lease = |election: &str| {
        let config = valid(&format!("voters: [a]\nelection: {{{election}}}\n")).config;
        let LeaseRange { min, max } = config.election.lease;
        [config.election.heartbeat_interval, min, max].map(|duration| duration.as_millis())
    };
    let auto = [400, 700, 10_000];
    assert_eq!(lease("heartbeat_interval: 15, peer_timeout: 60, election_timeout: 30"), auto);
    assert_eq!(lease("lease: auto"), auto);
    assert_eq!(lease("peer_timeout: 6"), [400, 700, 6_000]);
    assert_eq!(lease("peer_timeout: 2800ms"), [560, 2_800, 2_800]);
    assert_eq!(lease("heartbeat_interval: 200ms"), [200, 1_400, 5_000]);
    assert_eq!(lease("heartbeat_interval: 100ms"), [100, 700, 2_500]);
    assert_eq!(lease("lease: 20"), [4_000, 20_000, 20_000]);
    let fast = valid("voters: [a]\nelection: {heartbeat_interval: 100ms}\n").config;
    assert_eq!(fast.membership.probe_interval, Duration::from_millis(100));
    assert_eq!(lease("peer_timeout: 2"), [400, 2_000, 2_000]);
}

#[test]
fn p2p_voters_is_an_alias() {
    assert_eq!(names(&valid("p2p_voters: [a, b, c]").config.voters), ["a", "b", "c"]);
    assert_error_with("voters: [a]\np2p_voters: [a]", &["line 2", "p2p_voters", "remove one"]);
}

#[test]
fn voter_list_validation() {
    assert_error_with("election: {}", &["voters", "list the names"]);
    assert_error_with("", &["no voters"]);
    assert_error_with("voters: []", &["0 voters", "1 to 9"]);
    let voters: Vec<String> = (0..10).map(|n| format!("v{n}")).collect();
    assert_error_with(&format!("voters: [{}]", voters.join(", ")), &["10 voters"]);
    assert_eq!(valid(&format!("voters: [{}]", voters[..9].join(", "))).config.voters.len(), 9);
    assert_error_with("voters: a", &["expected a list of node names, got a string"]);
    assert_error_with("voters: [a, b, a]", &["voters[2]", "already listed on line 1", "once"]);
    assert_error_with(
        "voters: [a b]",
        &["line 1, column 10", "voters[0]", "separate names with commas"],
    );
    assert_error_with("voters: [ä]", &["letters, digits, '.', '_' and '-'"]);
    assert_error_with("x: {voters: [a]}", &["nested under `x`"]);
    assert_error_with("voters: [true]", &["expected a node name, got a boolean", "quotes"]);
    let numeric_names = "voters: [1, 08, 010]\nhosts: {1: 10.0.0.1, 08: 10.0.0.8, 010: 10.0.0.10}";
    assert_eq!(names(&valid(numeric_names).config.voters), ["1", "08", "010"]);
    assert_error_with("voters:\n- a:\n", &["remove the colon after `a`"]);
    assert_error_with("voters:\n- a: 10.0.0.1\n", &["its address belongs under `hosts`"]);
    assert_error_with("voters: [a, \"Z\u{fffd}\"]", &["save the file as UTF-8"]);
}

/// A name is also a default address and a directory name: the data of a node called `..` would be
/// outside the data directory.
#[test]
fn name_must_be_usable_as_address_and_directory() {
    assert_error_with("voters: [..]", &["line 1, column 10", "voters[0]", "only of dots"]);
    assert_error_with(
        "voters: [a]\nhosts:\n  .: {address: 10.0.0.1}\n",
        &["line 3", "only of dots"],
    );
    assert_error_with(
        "voters: [a..b]",
        &["line 1", "`a..b` is neither", "`address` under `hosts.a..b`"],
    );
    assert_error_with("voters: [node.1]", &["neither an IP address nor a host name"]);
    assert_error_with("voters: [0.0.0.0]", &["not a unicast address", "`hosts.0.0.0.0`"]);
    let config = valid("voters: [a..b]\nhosts:\n  a..b: {address: 10.0.0.1}\n").config;
    assert_eq!(host(&config, "a..b").port, 8_770);
    let config = valid("voters: [10.0.0.1]").config;
    let literal = config::Address::Ip([10, 0, 0, 1].into());
    assert_eq!(
        host(&config, "10.0.0.1").address,
        literal,
        "a name that is an IP address is not resolved"
    );
}

#[test]
fn even_and_two_voters_warn() {
    for (voters, advice) in [
        ("a", "with one voter"),
        ("a, b", "with two voters"),
        ("a, b, c, d", "4 voters tolerate no more failures than 3"),
    ] {
        let warnings = valid(&format!("voters: [{voters}]")).warnings;
        assert!(matches!(&warnings[..], [Warning::Advice(text)] if text.starts_with(advice)));
    }
    assert_eq!(valid("voters: [a, b, c]").warnings, []);
}

#[test]
fn duplicate_key_is_an_error() {
    assert_error_with("voters: [a]\nvoters: [b]", &["line 2", "voters", "first defined on line 1"]);
    assert_error_with(
        "voters: [a]\nelection:\n  lease: 60\n  lease: 61\n",
        &["line 4", "election.lease", "first defined on line 3"],
    );
    assert_error_with(
        "voters: [a]\nhosts:\n  a: {}\n  a: {}\n",
        &["line 4", "hosts.a", "first defined on line 3"],
    );
    assert_error_with("voters: [a]\nhosts:\n  a: {ssh: 1, ssh: 2}\n", &["hosts.a.ssh"]);
    assert_error_with(
        "voters: [a]\nother:\n  - {deep: {x: 1, x: 1}}\n",
        &["line 3", "other.deep.x"],
    );
    assert_error_with(
        "voters: [a]\nx: &x {y: 1}\nhosts: {a: {<<: *x, <<: *x}}",
        &["hosts.a.<<", "line 3"],
    );
    assert_error_with("voters: [a]\nx: &x {y: 1, y: 2}\nz: [*x, *x]", &["x.y"]);
    valid("voters: [a]\nother: {1: x, 1: y}\n");
}

#[test]
fn misspelt_key_in_section_is_an_error() {
    assert_error_with(
        "voters: [a]\nelection:\n  leese: 60\n",
        &["line 3, column 3", "election.leese", "unknown key", "did you mean `lease`?"],
    );
    assert_error_with(
        "voters: [a]\nmembership: {prob_interval: 1}",
        &["did you mean `probe_interval`?"],
    );
    assert_error_with("voters: [a]\ngossip: {keyfile: /k}", &["did you mean `key_file`?"]);
    assert_error_with("voters: [a]\nhttp: {ports: 1}", &["did you mean `port`?"]);
    assert_error_with(
        "voters: [a]\nhosts:\n  a:\n    http: {prot: 1}\n",
        &["hosts.a.http.prot", "`port`"],
    );
    assert_error_with(
        "voters: [a]\nelection: {key_file: /k}",
        &["did you mean `gossip.key_file`?"],
    );
    assert_error_with(
        "voters: [a]\nhttp: {port:80}",
        &["http.port: missing space after `port:`", "write `port: 80`"],
    );
}

/// A file with a key from a later release can be deployed before the nodes are upgraded.
#[test]
fn unknown_key_in_section_warns() {
    let loaded = valid("voters: [a, b, c]\nhttp: {port: 80, tls_certificate: /c}");
    assert_eq!(loaded.config.http.port, Some(80));
    assert_warning_with(
        "voters: [a, b, c]\nhttp: {port: 80, tls_certificate: /c}",
        &["line 2, column 18", "http.tls_certificate", "unknown key, ignored", "port, bind"],
    );
}

#[test]
fn misplaced_key_is_reported() {
    let yaml_with = |text: &str| format!("voters: [a, b, c]\n{text}\n");
    let gossip = "gossip:\nkey_file: /etc/ringrift/keys";
    assert_warning_with(
        &yaml_with(gossip),
        &["line 3, column 1: key_file", "nothing is encrypted", "`gossip.key_file`"],
    );
    assert_warning_with(&yaml_with("on_lose: [/bin/true]"), &["did you mean `hooks.on_lose`?"]);
    assert_warning_with(&yaml_with("lease: 20"), &["did you mean `election.lease`?"]);
    assert_warning_with(
        &yaml_with("port: 9000"),
        &["did you mean `http.port` or `hosts.NAME.port`?"],
    );
    let host = |text: &str| yaml_with(&format!("hosts:\n  d:\n    {text}"));
    assert_warning_with(
        &host("forward: {16379: 6379}"),
        &["hosts.d.forward", "`forward` at the top level"],
    );
    assert_warning_with(
        &host("election: {lease: 5}"),
        &["hosts.d.election", "`election` at the top level"],
    );
    let unindented = "voters: [a]\nhosts:\na: {address: 10.0.0.1}\n";
    assert_warning_with(unindented, &["line 3", "entry is at the top level", "indent it"]);
    assert_error_with(
        "voters: [a]\nhosts:\n  a: 10.0.0.1\n  cluster: prod\n",
        &["is a top-level key"],
    );
}

/// A file may be shared with another program that already uses these keys for other purposes, so
/// such a value must not be an error.
#[test]
fn foreign_value_is_ignored_with_a_warning() {
    for value in [
        "address: {street: x}",
        "address: 12 Main Street",
        "health: ok",
        "health: {score: 3}",
        "forward: true",
        "standbys: {db: x}",
        "hosts: {d: {zone: {id: 1}}}",
        "hosts: {d: {standby: cold}}",
        "hosts: {d: {gpu: [x]}}",
    ] {
        let key = value.trim_start_matches("hosts: {d: {").split(':').next().unwrap();
        assert_warning_with(
            &format!("voters: [a, b, c]\n{value}\n"),
            &[key, "is not a valid value"],
        );
    }
}

#[test]
fn voter_entry_needs_an_address() {
    let yaml_with = |text: &str| format!("voters: [a]\nhosts:\n  a: {{{text}}}\n");
    assert_warning_with(
        &yaml_with("priority: 1"),
        &["line 3", "hosts.a", "no `address`", "`address: a`"],
    );
    assert_warning_with(&yaml_with("ip: 10.0.0.2"), &["if `ip` is its address, rename that key"]);
    assert_warning_with(&yaml_with("ssh_host: 198.18.0.1, ssh_port: 30755"), &["no `address`"]);
    assert_warning_with(&yaml_with("tailscale_ip: 100.x.x.x"), &["is a placeholder"]);
    assert_warning_with(
        &yaml_with("address: 10.0.0.1, status: retired"),
        &["`status: retired` marks it as out of service"],
    );
    assert_error_with(
        &yaml_with("address:10.0.0.1"),
        &["line 3, column 7", "missing space", "write `address: 10.0.0.1`"],
    );
    assert_error_with(
        &yaml_with("address=10.0.0.1"),
        &["expected `address:`, got `address=`", "write `address: 10.0.0.1`"],
    );
    assert_error_with(
        "voters: [a]\nhosts:\n  a: address:10.0.0.1\n",
        &["write `address: 10.0.0.1`"],
    );
    assert_error_with(
        "voters: [a]\nhosts:\n  a:{address: 10.0.0.1}\n",
        &["a space after the colon"],
    );
    let explicit_address = valid(&yaml_with("address: a"));
    assert!(
        explicit_address.warnings.iter().all(Warning::is_advice),
        "{:?}",
        explicit_address.warnings
    );
}

#[test]
fn suspicious_values_warn() {
    let yaml_with = |text: &str| format!("voters: [a, b, c]\n{text}\n");
    assert_warning_with(
        &yaml_with("election: {lease: 3000}"),
        &["3000 is read as seconds, which is 50m", "`lease: 50m`", "`3000ms`"],
    );
    assert_warning_with(&yaml_with("hooks: {grace: 500}"), &["hooks.grace", "500ms"]);
    assert_eq!(valid(&yaml_with("election: {lease: 50m}")).warnings, []);
    assert_warning_with(
        &yaml_with("hooks: {on_gain: [a, '&&', b]}"),
        &["`&&` is passed literally"],
    );
    assert_warning_with(&yaml_with("hooks: {on_lose: [a, $HOME/x]}"), &["$HOME/x", "[sh, -c"]);
    assert_eq!(valid(&yaml_with("hooks: {on_lose: [sh, -c, 'a && b']}")).warnings, []);
    let loopback_voter = "hosts: {a: 127.0.0.1, b: 10.0.0.2, c: 10.0.0.3}";
    assert_warning_with(&yaml_with(loopback_voter), &["hosts.a", "cannot reach a"]);
    let key = "5e".repeat(32);
    let report = errors(&yaml_with(&format!("gossip: {{key_file: {key}}}"))).concat();
    assert!(report.contains("got an encryption key") && !report.contains(&key), "{report}");
}

#[test]
fn invisible_character_is_reported() {
    let hosts = "voters: [a, b, c]\nhosts:\n\u{a0} \u{a0} a: {address: 10.0.0.1}\n";
    assert_error_with(hosts, &["line 3, column 1", "no-break space (U+00A0)"]);
    let key = "voters: [a, b, c]\nhosts:\n  a: {address\u{200b}: 10.0.0.1}\n";
    assert_warning_with(
        key,
        &["line 3, column 14", "hosts.a.address", "zero-width space (U+200B)"],
    );
    assert_eq!(address(&valid(key).config, "a"), "10.0.0.1");
    let zone = "voters: [a, b, c]\nhosts:\n  a: {address: 10.0.0.1, zone: eu\u{a0}west}\n";
    assert_warning_with(
        zone,
        &["hosts.a.zone", "`eu<U+00A0>west` contains a no-break space (U+00A0)"],
    );
    assert_error_with(
        "voters: [a]\nhosts: {a: {gpu: \"A\u{fffd}\"}}",
        &["hosts.a.gpu", "save the file as UTF-8"],
    );
}

#[test]
fn foreign_keys_are_accepted_at_the_top_level_and_under_hosts() {
    let loaded = valid(
        "\
voters: [gpu-1]
defaults: &defaults {ssh_user: ubuntu, retries: 3}
p2p_settings:
  relays: [a, b]
  ratio: .inf
hosts:
  gpu-1:
    <<: *defaults
    ssh_host: 10.0.0.9
    ssh_port: 22
    tailscale_ip: 100.64.1.2
    status: ready
    gpu: RTX 4090
    memory_gb: 64
    ringrift_path: ~/ringrift/ai-service
    venv_activate: source ~/venv/bin/activate
    selfplay: {enabled: true, boards: [hex8, square8]}
    1: odd
  vast-1:
    ssh_host: ssh5.vast.ai
    ssh_port: 14398
    gpu: false
    priority: high
    tailscale_ip: null
  vast-2:
",
    );
    assert!(loaded.warnings.iter().all(Warning::is_advice), "{:?}", loaded.warnings);
    let config = loaded.config;
    assert_eq!(address(&config, "gpu-1"), "100.64.1.2");
    assert_eq!(host(&config, "gpu-1").tailscale_ip.as_deref(), Some("100.64.1.2"));
    assert_eq!(host(&config, "gpu-1").gpu.as_deref(), Some("RTX 4090"));
    assert_eq!(host(&config, "vast-1").gpu, None);
    assert_eq!(address(&config, "vast-1"), "vast-1");
    assert_eq!(address(&config, "vast-2"), "vast-2");
    for key in ["defaults", "p2p_settings", "hosts.gpu-1.ssh_host", "hosts.gpu-1.selfplay"] {
        assert!(
            loaded.unknown_keys.iter().any(|unknown_key| unknown_key == key),
            "{key}: {:?}",
            loaded.unknown_keys
        );
    }
    assert!(
        !loaded.unknown_keys.iter().any(|key| key.contains("tailscale")),
        "{:?}",
        loaded.unknown_keys
    );
}

#[test]
fn misspelt_shared_key_and_unlisted_voter_warn() {
    assert_warning_with(
        "voters: [a]\nelections: {lease: 1}",
        &["elections", "did you mean `election`?"],
    );
    let text =
        "voters: [a, b, c]\nhosts: {a: {tailscale_ip: 100.64.0.1, adress: 10.0.0.1}, b: 10.0.0.2}";
    let warnings = valid(text).warnings;
    let [Warning::Key(misspelt_key), Warning::File(unlisted)] = warnings.as_slice() else {
        panic!("{warnings:?}")
    };
    assert!(
        misspelt_key.to_string().contains("hosts.a.adress: ignored here; did you mean `address`?")
    );
    assert!(unlisted.starts_with("voter c is not listed under `hosts`"), "{unlisted}");
    assert_eq!(valid("voters: [a, b, c]").warnings, [], "no warning if `hosts` is absent");
    assert_error_with("voter: [a]", &["no voters", "did you mean `voters` instead of `voter`?"]);
}

#[test]
fn all_errors_are_reported_in_file_order() {
    let yaml = "\
cluster: ''
voters: [a, b, a]
election:
  heartbeat_interval: 20s
  peer_timeout: -5
  leese: 3
membership: 7
http: {port: 70000}
hosts:
  a: {address: 0.0.0.0, port: 0}
  b: {priority: first}
";
    let errors = config::parse(yaml).unwrap_err();
    let keys: Vec<_> = errors.errors.iter().map(|error| error.key.as_str()).collect();
    assert_eq!(
        keys,
        [
            "cluster",
            "voters[2]",
            "election.peer_timeout",
            "election.leese",
            "membership",
            "http.port",
            "hosts.a.address",
            "hosts.a.port",
            "hosts.b.priority"
        ]
    );
    assert!(
        errors.errors.iter().all(|error| !error.problem.is_empty() && !error.remedy.is_empty())
    );
    assert_eq!(errors.errors[3].at, Some(Position { line: 6, column: 3 }));
    let text = errors.to_string();
    assert!(text.starts_with("configuration: 9 errors\n") && text.lines().count() == 10, "{text}");
}

#[test]
fn duration_units_and_bounds() {
    let yaml_with = |value: &str| format!("voters: [a]\nelection: {{election_timeout: {value}}}");
    let duration = |value: &str| valid(&yaml_with(value)).config.election.election_timeout;
    assert_eq!(duration("30"), Duration::from_secs(30));
    assert_eq!(duration("250ms"), Duration::from_millis(250));
    assert_eq!(duration("1.5s"), Duration::from_millis(1_500));
    assert_eq!(duration("2m"), Duration::from_secs(120));
    for bad in ["0", "-1", "0s", "2h", "1000000000000", "30ms"] {
        assert_error_with(
            &yaml_with(bad),
            &["election.election_timeout", "out of range", "from 50ms to 1h"],
        );
    }
    assert_error_with(&yaml_with("-3s"), &["`-3s` is not a duration"]);
    assert_eq!(duration("0.5"), Duration::from_millis(500));
    assert_eq!([duration("'30'"), duration("15.0")], [30, 15].map(Duration::from_secs));
    assert_error_with(&yaml_with("1,5"), &["election.5", "decimal point"]);
    assert_error_with(&yaml_with("soon"), &["`soon` is not a duration", "250ms"]);
    assert_error_with(&yaml_with("[1]"), &["expected a duration, got a list"]);
    // Zero is allowed only where it is meaningful.
    let zero_cooldown = "voters: [a]\nelection: {step_down_cooldown: 0}";
    assert_eq!(valid(zero_cooldown).config.election.step_down_cooldown, Duration::ZERO);
}

#[test]
fn lease_covers_two_heartbeats() {
    let yaml_with = |text: &str| format!("voters: [a]\nelection: {{{text}}}");
    valid(&yaml_with("heartbeat_interval: 30, lease: 60"));
    assert_error_with(
        &yaml_with("heartbeat_interval: 30, lease: 59"),
        &["election.lease", "column 43", "59s", "two heartbeat intervals of 30s", "1m"],
    );
    assert_error_with(
        &yaml_with("heartbeat_interval: 1, lease: 1, peer_timeout: 10"),
        &["election.lease", "omit both"],
    );
    assert_error_with(&yaml_with("lease: 2h"), &["election.lease", "out of range"]);
    valid(&yaml_with("peer_timeout: 2h"));
}

#[test]
fn clock_drift_unit_and_bounds() {
    let yaml_with = |text: &str| format!("voters: [a]\nelection: {{clock_drift: {text}}}");
    assert_eq!(valid(&yaml_with("0.2 %")).config.election.clock_drift_ppm, 2_000);
    assert_eq!(valid(&yaml_with("500ppm")).config.election.clock_drift_ppm, 500);
    assert_error_with(&yaml_with("0.01"), &["the unit is missing", "1%"]);
    assert_error_with(&yaml_with("0%"), &["out of range", "500ppm"]);
    assert_error_with(&yaml_with("11%"), &["out of range", "10%"]);
    assert_error_with(&yaml_with("low"), &["not a ratio"]);
}

#[test]
fn probes_fit_their_interval_and_the_peer_timeout() {
    let yaml_with = |text: &str| format!("voters: [a]\nmembership: {{{text}}}");
    valid(&yaml_with("probe_interval: 1, probe_timeout: 500ms"));
    assert_error_with(
        &yaml_with("probe_interval: 1, probe_timeout: 501ms"),
        &["probe_timeout", "more than half", "omit it"],
    );
    assert_error_with(
        &yaml_with("probe_interval: 31"),
        &["membership.probe_interval", "`election.peer_timeout` (1m)"],
    );
    assert_error_with(&yaml_with("open: maybe"), &["membership.open", "expected a boolean"]);
    assert_error_with(&yaml_with("max_members: 0"), &["max_members", "from 1 to 100000"]);
    let too_few_members = "voters: [a, b, c]\nmembership: {max_members: 2}";
    assert_error_with(too_few_members, &["the limit is 2 members", "lists 3"]);
}

#[test]
fn host_address_must_be_unicast() {
    let yaml_with = |text: &str| format!("voters: [a]\nhosts:\n  a: {{address: '{text}'}}\n");
    let parsed_address = |text: &str| address(&valid(&yaml_with(text)).config, "a");
    assert_eq!(parsed_address("10.0.0.1"), "10.0.0.1");
    assert_eq!(parsed_address("fd7a:115c::1"), "fd7a:115c::1");
    assert_eq!(parsed_address("::ffff:10.0.0.1"), "10.0.0.1");
    assert_eq!(parsed_address("a.tailnet.ts.net"), "a.tailnet.ts.net");
    assert_eq!(parsed_address(""), "a");
    for bad in ["0.0.0.0", "::", "224.0.0.1", "ff02::1", "255.255.255.255", "::ffff:0.0.0.0"] {
        assert_error_with(&yaml_with(bad), &["hosts.a.address", "line 3", "not a unicast address"]);
    }
    for bad in ["10.0.0.1:8770", "[::1]", "10.0.0", "300.1.1.1", "a..b", "a b", "fe80::1%eth0"] {
        assert_error_with(&yaml_with(bad), &["hosts.a.address", "without a port or brackets"]);
    }
    assert_error_with("voters: [a]\nhosts: {a: {address: 7}}", &["`7` is neither an IP address"]);
    let both_keys = "voters: [a]\nhosts: {a: {address: x.example, tailscale_ip: 100.64.0.1}}";
    assert_eq!(address(&valid(both_keys).config, "a"), "x.example");
}

#[test]
fn port_and_bind_validation() {
    let yaml_with =
        |text: &str| format!("voters: [a]\nhttp: {{port: 80}}\nhosts:\n  a: {{{text}}}\n");
    let ports = |text: &str| {
        let config = valid(&yaml_with(text)).config;
        (host(&config, "a").port, host(&config, "a").http_port)
    };
    assert_eq!(ports(""), (8770, 80));
    assert_eq!(ports("port: 9, http: {port: 10}"), (9, 10));
    let custom_port = valid("voters: [a]\nhosts: {a: {port: 9}}").config;
    assert_eq!((host(&custom_port, "a").port, host(&custom_port, "a").http_port), (9, 9));
    for bad in ["port: 0", "port: 65536", "port: -1", "http: {port: 0}"] {
        assert_error_with(&yaml_with(bad), &["from 1 to 65535"]);
    }
    let binds = valid(&yaml_with("bind: 10.0.0.1, http: {bind: '::'}")).config;
    assert_eq!(host(&binds, "a").bind.unwrap().to_string(), "10.0.0.1");
    assert_eq!(host(&binds, "a").http_bind.unwrap().to_string(), "::");
    assert_error_with(&yaml_with("bind: 224.0.0.1"), &["hosts.a.bind", "not a valid bind address"]);
    assert_error_with(&yaml_with("bind: eth0"), &["hosts.a.bind", "0.0.0.0"]);
}

#[test]
fn bind_wait_defaults() {
    let bind_wait_secs = |text: &str| {
        let config = valid(&format!("voters: [a]\nhosts:\n  a: {{{text}}}\n")).config;
        host(&config, "a").bind_wait.as_secs()
    };
    assert_eq!(bind_wait_secs("address: 10.0.0.1"), 0);
    assert_eq!(bind_wait_secs("bind: 10.0.0.1"), 0);
    assert_eq!(bind_wait_secs("bind: 10.0.0.1, bind_wait: 2m"), 120);
    assert_eq!(bind_wait_secs("bind: tailscale"), 60);
    assert_eq!(bind_wait_secs("bind: 0.0.0.0, http: {bind: tailscale}"), 60);
    assert_eq!(bind_wait_secs("bind: tailscale, bind_wait: 0"), 0);
    let yaml_with = |text: &str| format!("voters: [a]\nhosts:\n  a: {{{text}}}\n");
    assert_error_with(
        &yaml_with("bind_wait: 60"),
        &["hosts.a.bind_wait", "without a bind address"],
    );
    assert_error_with(
        &yaml_with("bind: tailscale, bind_wait: 2h"),
        &["hosts.a.bind_wait", "out of range"],
    );
    let global_bind = "voters: [a]\nhttp: {bind: tailscale}\nhosts:\n  a: {port: 9}\n";
    assert_eq!(host(&valid(global_bind).config, "a").bind_wait.as_secs(), 60);
}

#[test]
fn http_bind_is_independent_of_gossip() {
    let bind_addresses = |http: &str, host_keys: &str| {
        let text = format!("voters: [a]\nhttp: {{{http}}}\nhosts:\n  a: {{{host_keys}}}\n");
        let config = valid(&text).config;
        let host = host(&config, "a");
        [host.bind, host.http_bind].map(|ip| ip.map_or(String::from("-"), |ip| ip.to_string()))
    };
    assert_eq!(bind_addresses("", ""), ["-", "-"]);
    assert_eq!(bind_addresses("bind: loopback", ""), ["-", "127.0.0.1"]);
    assert_eq!(bind_addresses("bind: all", "bind: 10.0.0.1"), ["10.0.0.1", "::"]);
    assert_eq!(bind_addresses("", "bind: 10.0.0.1"), ["10.0.0.1", "10.0.0.1"]);
    assert_eq!(bind_addresses("bind: loopback", "http: {bind: 10.0.0.2}"), ["-", "10.0.0.2"]);
    let yaml_with = |http: &str| format!("voters: [a]\nhttp: {{{http}}}\n");
    for bad in ["bind: everywhere", "bind: lo", "bind: 224.0.0.1", "bind: localhost"] {
        assert_error_with(&yaml_with(bad), &["http.bind", "not a valid bind address"]);
    }
    assert_error_with(&yaml_with("bind: 4"), &["http.bind", "`4` is not a valid bind address"]);
    assert_error_with(&yaml_with("binds: all"), &["http.binds", "did you mean `bind`?"]);
    // The gossip socket does not accept these keywords.
    assert_error_with("voters: [a]\nhosts: {a: {bind: loopback}}\n", &["hosts.a.bind"]);
}

#[test]
fn scheduling_validation() {
    let scheduling =
        |text: &str| valid(&format!("voters: [a]\nscheduling: {{{text}}}\n")).config.scheduling;
    assert_eq!((scheduling("").nice, scheduling("").lock_memory), (None, false));
    assert_eq!(
        (scheduling("nice: -20").nice, scheduling("lock_memory: true").lock_memory),
        (Some(-20), true)
    );
    let yaml_with = |text: &str| format!("voters: [a]\nscheduling: {{{text}}}\n");
    assert_error_with(&yaml_with("nice: 1"), &["scheduling.nice", "from -20 to 0"]);
    assert_error_with(
        &yaml_with("lock_memory: 5"),
        &["scheduling.lock_memory", "expected a boolean"],
    );
    assert_error_with(&yaml_with("nise: -1"), &["scheduling.nise", "did you mean `nice`?"]);
}

#[test]
fn hosts_need_distinct_endpoints() {
    let yaml_with = |a: &str, b: &str| format!("voters: [a]\nhosts:\n  a: {{{a}}}\n  b: {{{b}}}\n");
    let endpoint = "address: 10.0.0.1";
    assert_error_with(
        &yaml_with(endpoint, endpoint),
        &["line 4", "hosts.b", "10.0.0.1 with port 8770", "also used by a"],
    );
    assert_error_with(
        &yaml_with(endpoint, "address: 10.0.0.1, port: 1, http: {port: 8770}"),
        &["http.port 8770", "also used by a"],
    );
    valid(&yaml_with(endpoint, "address: 10.0.0.1, port: 8771"));
    assert_error_with(
        "voters: [a, b]\nhosts: {a: {address: b}}",
        &["b with port 8770", "also used by a"],
    );
    // A host's secondary addresses must be distinct too, because private addresses can collide
    // between the networks of different providers.
    let shared_second_address =
        "voters: [a, b]\nhosts: {a: {address: 10.0.0.1}, b: {address: [10.9.0.2, 10.0.0.1]}}";
    assert_error_with(
        shared_second_address,
        &["hosts.b", "10.0.0.1 with port 8770", "also used by a"],
    );
}

#[test]
fn priority_is_distinct_or_never() {
    let yaml_with = |a: &str, b: &str| {
        format!("voters: [a, b, c]\nhosts:\n  a: {{priority: {a}}}\n  b: {{priority: {b}}}\n")
    };
    let config = valid(&yaml_with("never", "7")).config;
    assert_eq!(host(&config, "a").priority, HostPriority::Never);
    assert_eq!(election_order(&config), ["b", "c", "a"]);
    let ranks = config::static_ranks(&config);
    assert_eq!(ranks[&id("b")].order, 1);
    assert!(ranks[&id("a")].never_leads && !ranks[&id("c")].never_leads);
    for bad in ["0", "-1", "65536", "first", "1.5", "true"] {
        assert_error_with(
            &yaml_with("1", bad),
            &["line 4", "hosts.b.priority", "from 1 (highest)", "never"],
        );
    }
    assert_error_with(&yaml_with("3", "3"), &["hosts.b.priority", "a also has priority 3"]);
    let all_never = "voters: [a, b, c]\nhosts:\n  a: &n {priority: never}\n  b: *n\n  c: *n\n";
    assert_error_with(all_never, &["no node can lead"]);
}

/// A non-voter's `priority` is read if it is valid, because the host may be promoted later. An
/// invalid one is not an error, because the key may belong to another program.
#[test]
fn only_voters_need_a_valid_priority() {
    let yaml = "voters: [a]\nhosts:\n  a: {priority: 2}\n  b: {priority: 1}\n  c: {priority: x}\n";
    let config = valid(yaml).config;
    assert_eq!(host(&config, "b").priority, HostPriority::Order(1));
    assert_eq!(host(&config, "c").priority, HostPriority::Unnumbered);
    assert_eq!(config::static_ranks(&config).len(), 3);
}

#[test]
fn gpu_values() {
    let gpu = |text: &str| {
        let config = valid(&format!("voters: [a]\nhosts: {{a: {{gpu: {text}}}}}")).config;
        let rank = config::static_ranks(&config)[&id("a")];
        assert_eq!(rank.gpu, host(&config, "a").gpu.is_some());
        host(&config, "a").gpu.clone()
    };
    assert_eq!(gpu("L40S").as_deref(), Some("L40S"));
    assert_eq!(gpu("4090").as_deref(), Some("4090"));
    assert_eq!(gpu("true").as_deref(), Some("yes"));
    for no_gpu in ["''", "null", "false", "0", "off", "cpu", "CPU-only"] {
        assert_eq!(gpu(no_gpu), None, "{no_gpu}");
    }
}

#[test]
fn host_entry_forms() {
    assert_error_with("voters: [a]\nhosts: [a]", &["hosts", "expected a mapping, got a list"]);
    assert_error_with("voters: [a]\nhosts: {a: 7}", &["hosts.a", "`7` is neither an IP address"]);
    assert_error_with("voters: [a]\nhosts: {a: true}", &["hosts.a", "expected a mapping"]);
    assert_error_with(
        "voters: [a]\nhosts: {a: 'a b'}",
        &["hosts.a", "neither an IP address nor a host name"],
    );
    let config = valid("voters: [a]\nhosts: {a: 10.0.0.1}").config;
    assert_eq!(address(&config, "a"), "10.0.0.1", "shorthand for `address`");
    assert_error_with("voters: [a]\nhosts: {a b: {}}", &["hosts.a b", "one word"]);
    assert_error_with(
        "voters: [a]\nhosts: {a: 'http://10.0.0.1'}",
        &["neither an IP address nor a host name"],
    );
    assert_error_with("voters: [a]\nhosts: {a: {address: {{ ip }}}}", &["render the template"]);
    assert_eq!(address(&valid("voters: [7]\nhosts: {7: 10.0.0.7}").config, "7"), "10.0.0.7");
}

#[test]
fn key_file_denies_plaintext_by_default() {
    let text = "voters: [a]\ngossip: {key_file: /etc/ringrift/key}";
    let config = valid(text).config;
    assert_eq!(config.gossip.plaintext, PlaintextPolicy::Deny);
    assert!(config.membership.open, "any node with the key may join");
    let config = valid("voters: [a]\ngossip: {key_file: /k, plaintext: accept}").config;
    assert_eq!(config.gossip.plaintext, PlaintextPolicy::Accept);
    assert!(!config.membership.open, "anyone could join without the key");
    assert_error_with("voters: [a]\ngossip: {key_file: k}", &["gossip.key_file", "absolute path"]);
    assert_error_with(
        "voters: [a]\ngossip: {plaintext: send}",
        &["gossip.plaintext", "without a key"],
    );
    assert_error_with(
        "voters: [a]\ngossip: {key_file: /k, plaintext: never}",
        &["gossip.plaintext", "`send`, `accept` or `deny`"],
    );
}

#[test]
fn paths_and_names_are_checked() {
    assert_error_with("voters: [a]\ndata_dir: state", &["data_dir", "use an absolute path"]);
    assert_eq!(valid("voters: [a]\ncluster: 7").config.cluster, "7");
    assert_error_with(
        "voters: [a]\ncluster: true",
        &["cluster", "expected a string, got a boolean"],
    );
    assert_error_with("voters: [a]\ncluster: {name: x}", &["write it on one line: `cluster: x`"]);
    assert_error_with(&format!("voters: [a]\ncluster: {}", "x".repeat(64)), &["1 to 63 bytes"]);
}

#[test]
fn unreadable_or_malformed_file() {
    let dir = tempfile::tempdir().unwrap();
    let load = |name: &str, bytes: &[u8]| {
        let path = dir.path().join(name);
        std::fs::write(&path, bytes).unwrap();
        config::load(&path).map_err(|errors| errors.to_string())
    };
    let missing = config::load(&dir.path().join("none")).unwrap_err().to_string();
    assert!(missing.contains("none: cannot be read") && missing.contains("--config"), "{missing}");
    assert!(load("latin", b"voters: [\xe4]").unwrap_err().contains("UTF-8"));
    assert!(load("comment", b"voters: [a] # Z\xfcrich").is_ok(), "harmless in a comment");
    assert!(load("utf-16", b"\xff\xfev\0o\0t\0e\0r\0s\0:\0 \0[\0a\0]\0").is_ok());
    assert!(load("unmarked", b"v\0o\0").unwrap_err().contains("without a byte order mark"));
    assert!(load("broken", b"voters: [a").unwrap_err().contains("not valid YAML"));
    assert!(load("bomb", &vec![b'['; 1 << 20]).is_err());
    assert!(load("list", b"- a\n").unwrap_err().contains("expected a mapping"));
    let oversized_len = usize::try_from(config::MAX_FILE_BYTES).unwrap() + 1;
    assert!(load("long", &vec![b'#'; oversized_len]).unwrap_err().ends_with("than 8 MiB"));
    assert!(load("good", b"voters: [a]").is_ok());
}

#[test]
fn voters_variable_is_ignored_with_a_warning() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "voters: [a]").unwrap();
    let env = Env { has_voters_variable: true, ..Default::default() };
    let loaded = config::open(Some(file.path()), &env).unwrap();
    let report: String = loaded.warnings.iter().map(ToString::to_string).collect();
    assert!(report.contains("RINGRIFT_P2P_VOTERS is ignored"), "{report}");
    assert_eq!(names(&loaded.config.voters), ["a"]);
}

#[test]
fn voter_count_is_odd_or_off() {
    let voter_count = |value: &str| {
        let loaded = valid(&format!("voters: [a]\nelection: {{voter_count: {value}}}"));
        (
            loaded.config.election.voter_count,
            loaded.config.standbys.allow_unlisted,
            loaded.warnings.len(),
        )
    };
    assert_eq!(voter_count("3"), (3, true, 0), "further voters are promoted automatically");
    assert_eq!(voter_count("off"), (0, false, 1));
    assert_error_with(
        "voters: [a]\nelection: {voter_count: 4}",
        &["no more failures than 3", "use 3, 5"],
    );
    assert_error_with("voters: [a]\nelection: {voter_count: 11}", &["from 1 to 9"]);
}
