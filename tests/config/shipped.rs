//! Tests of the shipped configuration files, and of the values derived from a configuration.

use super::{
    ORCHESTRATOR_FILE, PRIORITY_ORDER, VOTER_LIST, address, election_order, host, id, names,
    shipped, valid,
};
use core::time::Duration;
use ringrift_p2p::internals::config::{self, Address, Layout};
use ringrift_proto::election::auto_lease::{HEARTBEAT, LeaseRange};
use ringrift_wire::Boot;
use std::path::Path;

#[test]
fn shipped_file_loads() {
    let loaded = shipped();
    assert_eq!((loaded.warnings, loaded.unknown_keys), (vec![], vec![]));
    let config = loaded.config;
    assert_eq!(names(&config.voters), VOTER_LIST);
    assert_eq!(election_order(&config), PRIORITY_ORDER);
    // The priorities alone give the same order as GPUs and priorities together.
    let mut by_priority: Vec<_> = config::static_ranks(&config).into_iter().collect();
    by_priority.sort_by_key(|(_, rank)| rank.order);
    let by_priority: Vec<_> = by_priority.iter().map(|(id, _)| id.as_str()).collect();
    assert_eq!(by_priority, PRIORITY_ORDER);
    assert_eq!(config.election.peer_timeout, Duration::from_secs(60));
    assert_eq!(config.election.lease, LeaseRange::auto(HEARTBEAT), "60 s is only an upper bound");
    assert_eq!(config.election.election_timeout, Duration::from_secs(30));
    assert!(config.path.is_some());
    assert_eq!(config.hash.len(), 16);
}

/// Scripts extract the addresses with `grep tailscale_ip | awk '{print $2}'`.
#[test]
fn grep_for_tailscale_ip_finds_voter_addresses() {
    let text = include_str!("../../config/distributed_hosts.yaml");
    let extracted: Vec<_> = text
        .lines()
        .filter(|line| line.contains("tailscale_ip"))
        .map(|line| line.split_whitespace().nth(1).unwrap_or_default())
        .collect();
    let config = shipped().config;
    let listed: Vec<_> = VOTER_LIST.iter().map(|name| address(&config, name)).collect();
    assert_eq!(extracted, listed);
}

#[test]
fn commented_out_keys_are_valid() {
    let text = include_str!("../../config/distributed_hosts.yaml");
    let uncommented: String = text
        .lines()
        .map(|line| {
            let body = line.trim_start().strip_prefix("# ").unwrap_or_default();
            let key = body.trim_start().split(':').next().unwrap_or_default();
            let is_key = body.contains(':') && !key.contains(' ') && !key.contains('`');
            if is_key { line.replacen("# ", "", 1) + "\n" } else { format!("{line}\n") }
        })
        .collect();
    let config = valid(&uncommented).config;
    assert_eq!(config.gossip.key_file.as_deref(), Some(Path::new("/etc/ringrift/keys")));
    assert!(config.hooks.on_gain.is_some() && config.hooks.on_lose.is_some());
}

#[test]
fn loopback_file_mirrors_shipped_file() {
    let loaded = valid(include_str!("../../config/loopback.yaml"));
    assert_eq!((loaded.warnings, loaded.unknown_keys), (vec![], vec![]));
    let config = loaded.config;
    assert_eq!(names(&config.voters), VOTER_LIST);
    assert_eq!(election_order(&config), PRIORITY_ORDER);
    for (index, name) in VOTER_LIST.iter().enumerate() {
        assert_eq!(address(&config, name), format!("127.0.0.{}", index + 1));
        assert_eq!((host(&config, name).port, host(&config, name).http_port), (8770, 8770));
    }
    assert_eq!(config.election.heartbeat_interval, Duration::from_millis(100));
    assert_eq!(config.election.lease, LeaseRange::fixed(Duration::from_millis(400)));
    assert_eq!(config.election.election_timeout, Duration::from_millis(500));
    assert_eq!(config.membership.probe_interval, Duration::from_millis(100));
    let shipped_config = shipped().config;
    for name in VOTER_LIST {
        assert_eq!(host(&config, name).priority, host(&shipped_config, name).priority, "{name}");
        assert_eq!(host(&config, name).gpu, host(&shipped_config, name).gpu, "{name}");
    }
}

#[test]
fn orchestrator_file_uses_names_as_addresses() {
    let loaded = valid(ORCHESTRATOR_FILE);
    assert_eq!((loaded.warnings, loaded.unknown_keys), (vec![], vec![]));
    let config = loaded.config;
    assert_eq!(config.hosts.len(), 5);
    for name in VOTER_LIST {
        assert_eq!(host(&config, name).address, Address::Name(name.to_owned()));
        assert_eq!((host(&config, name).port, host(&config, name).http_port), (8770, 8770));
    }
    assert_eq!(election_order(&config), VOTER_LIST);
    assert_eq!(config.cluster, "ringrift");
}

#[test]
fn yaml_round_trip() {
    let many_keys = "\
cluster: 'yes'
voters: [a, b, c, '1e3']
standbys: all
voters_replace_after: 1h
election: {heartbeat_interval: 250ms, lease: 1.5s, clock_drift: 0.3%, preempt_min_interval: 1h}
membership: {probe_interval: 200ms, probe_timeout: 90ms, open: true, max_members: 77}
http: {port: 8080, bind: 10.0.0.3}
data_dir: /srv/state
scheduling: {nice: -5, lock_memory: true}
hosts:
  a: {address: 'fd7a::1', tailscale_ip: 100.64.0.1, port: 9, bind: '::', http: {port: 10}, gpu: '4090'}
  b: {priority: never, http: {bind: 10.0.0.4}}
  c: {priority: 3, http: {bind: 10.0.0.3}}
  obs-1: {address: obs.example, bind: tailscale}
  obs-2: {address: [10.0.0.9, 203.0.113.9], bind: 10.0.0.9, bind_wait: 90}
  obs-3: {http: {bind: tailscale}, bind_wait: 0}
  obs-4: {address: 10.0.0.8, status: retired}
";
    // The default grace period does not fit in this lease.
    let short_lease = "voters: [a]\nelection: {heartbeat_interval: 1s, lease: 2s}\nhooks: {on_leader_change: [x, +7]}\n";
    for config in [valid(many_keys), valid(short_lease), valid(ORCHESTRATOR_FILE), shipped()]
        .map(|loaded| loaded.config)
    {
        let yaml = config.to_yaml();
        let mut reparsed = valid(&yaml).config;
        assert_ne!(reparsed.hash, config.hash);
        reparsed.path.clone_from(&config.path);
        reparsed.hash.clone_from(&config.hash);
        reparsed.explicit_keys = config.explicit_keys;
        assert_eq!(reparsed, config, "{yaml}");
    }
}

#[test]
fn on_loopback_assigns_addresses_and_keeps_timings() {
    let shipped_config = shipped().config;
    let loopback = config::on_loopback(&shipped_config, Layout::Addresses);
    for (index, name) in VOTER_LIST.iter().enumerate() {
        assert_eq!(address(&loopback, name), format!("127.0.0.{}", index + 1));
        assert_eq!(host(&loopback, name).port, 8770);
    }
    assert_eq!(loopback.election, shipped_config.election);
    assert_eq!(loopback.http.effective_admin_group(false), None, "the page needs its buttons");
    assert_eq!(election_order(&loopback), PRIORITY_ORDER);
    let loopback = config::on_loopback(&shipped_config, Layout::Ports);
    for (port, name) in (8770..).zip(VOTER_LIST) {
        assert_eq!(address(&loopback, name), "127.0.0.1");
        assert_eq!((host(&loopback, name).port, host(&loopback, name).http_port), (port, port));
    }
    let with_binds_and_observer = "voters: [a]\nhttp: {bind: 10.0.0.1}\ndata_dir: /srv\nhosts:\n  \
                     a: {bind: 10.0.0.1}\n  observer: {}\n";
    let loopback = config::on_loopback(&valid(with_binds_and_observer).config, Layout::Addresses);
    assert_eq!(loopback.hosts.len(), 1);
    assert_eq!((host(&loopback, "a").bind, host(&loopback, "a").http_bind), (None, None));
    assert_eq!((loopback.http.bind, loopback.data_dir.clone()), (None, None));
    valid(&loopback.to_yaml());
}

#[test]
fn node_params_match_file() {
    let yaml = "\
voters: [b, a]
standbys: hosts
election: {heartbeat_interval: 1, peer_timeout: 8, lease: 4, election_timeout: 3, clock_drift: 2%}
membership: {probe_timeout: 100ms}
hosts: {a: {address: 10.0.0.1}, b: {address: 10.0.0.2, port: 9}, c: {address: c.example}}
";
    let config = valid(yaml).config;
    let boot = Boot { sequence: 5, nonce: 6 };
    let own_address = "10.0.0.1:8770".parse().unwrap();
    let params = config::node_params(&config, id("a"), boot, 1_700, own_address, 42, false);
    assert_eq!(
        (params.setup.id, params.setup.boot, params.setup.started_unix),
        (id("a"), boot, 1_700)
    );
    assert_eq!((params.setup.address, params.setup.rng_seed), (own_address, 42));
    assert_eq!(params.setup.initial_voters, [id("a"), id("b")].into());
    assert_eq!(params.standbys.hosts, [id("a"), id("b"), id("c")].into());
    let peers: Vec<_> = params.setup.peers.iter().map(|peer| (peer.id, peer.address)).collect();
    assert_eq!(peers, [(id("b"), Some("10.0.0.2:9".parse().unwrap())), (id("c"), None)]);
    assert_eq!(params.election.heartbeat_interval, Duration::from_secs(1));
    assert_eq!(params.election.lease, LeaseRange::fixed(Duration::from_secs(4)));
    assert_eq!(params.election.max_lease, Duration::from_secs(4));
    assert_eq!(params.election.election_timeout, Duration::from_secs(3));
    assert_eq!(params.election.clock_drift_ppm, 20_000);
    assert_eq!(params.election.static_ranks[&id("b")].order, 1);
    assert_eq!(params.membership.peer_timeout, Duration::from_secs(8));
    assert_eq!(params.membership.probe_interval, Duration::from_secs(1));
    assert_eq!(params.membership.probe_timeout, Some(Duration::from_millis(100)));
    assert_eq!((params.membership.open, params.membership.max_members), (false, 5_000));
}

#[test]
fn derived_figures() {
    let derived = config::derived_params(&valid(ORCHESTRATOR_FILE).config, false);
    assert_eq!((derived.quorum, derived.failures_tolerated), (3, 2));
    assert_eq!(derived.heartbeats_per_lease, 5);
    assert_eq!(derived.mean_failover, Duration::from_millis(630));
    // 11 s plus 2% drift, five staggers, and two round trips of half a stagger each.
    assert_eq!(derived.worst_failover_near, Duration::from_millis(11_220 + 6 * 50));
    assert_eq!(derived.worst_failover_far, Duration::from_millis(11_220 + 6 * 1_000));
    let single_voter = config::derived_params(&valid("voters: [a]").config, false);
    assert_eq!((single_voter.quorum, single_voter.failures_tolerated), (1, 0));
}
