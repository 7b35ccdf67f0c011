//! Observers that join without a configuration file, and shadow nodes that run alongside the
//! process they will replace.

mod proxy;

use core::time::Duration;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;
use support::cluster::{Cluster, Timing, on_loopback};
use support::http::Client;
use support::net::Net;
use support::node::Node;
use support::orchestrator::MockOrchestrator;
use support::process::{Process, program};
use support::{NAMES, wait_for};

/// A lease long enough to survive a busy machine.
const TIMING: Timing = Timing { heartbeat_ms: 500, lease_ms: 2_500 };

/// The address of the joining node.
const OBSERVER_ADDRESS: &str = "127.0.0.77:8770";

/// Starts a node without a configuration file.
fn start_observer(cluster: &Cluster, net: &Arc<Net>, name: &str, arguments: &[&str]) -> Process {
    let home = cluster.dir.path().join(format!("home-of-{name}"));
    fs::create_dir_all(&home).unwrap();
    let node = Node::named(name).address(OBSERVER_ADDRESS).data_dir(home.join("data"));
    let mut command = node.command(program(net));
    command.args(arguments).current_dir(&home).env("RINGRIFT_CONFIG", home.join("none.yaml"));
    Process::start(command, cluster.dir.path(), name)
}

fn observer_status(net: &Net) -> Option<Value> {
    let deadline = Instant::now() + Duration::from_secs(5);
    let address: SocketAddr = OBSERVER_ADDRESS.parse().unwrap();
    let request = || {
        Client::connect(address).ok()?.request("GET", "/status", || Instant::now() > deadline).ok()
    };
    serde_json::from_str(&net.within(request)?.body).ok()
}

/// The host accepts no connections, and can only connect through a proxy.
#[test]
fn observer_joins_through_proxy() {
    let mut cluster = on_loopback(3, TIMING);
    cluster.config.append("membership: {open: true}\n");
    let observer_net = Arc::new(Net::new(&[]));
    cluster.start_all();
    let (leader, _) = cluster.wait_agreed(&[0, 1, 2]);
    let cluster_net = Arc::clone(cluster.net(0));
    let requests = proxy::start(
        &observer_net,
        "127.0.0.1:1055".parse().unwrap(),
        &cluster_net,
        cluster.http(0),
    );
    for (scheme, protocol) in [("socks5", "socks"), ("http", "connect")] {
        let proxy_url = format!("{scheme}://{}@127.0.0.1:1055", proxy::LOGIN);
        let name = format!("by-{protocol}");
        let arguments = ["--join", proxy::NAME, "--proxy", &proxy_url, "--label", "udp=no"];
        let mut process = start_observer(&cluster, &observer_net, &name, &arguments);
        wait_for("the observer to find the leader", || {
            let report = observer_status(&observer_net)?;
            let knows_cluster = report["leader_id"] == NAMES[leader] && report["alive_peers"] == 3;
            (knows_cluster && report["role"] == "observer" && report["cluster"] == "test")
                .then_some(())
        });
        wait_for("all voters to see the observer", || {
            let observer_seen_by = |node| {
                let response = cluster.request(node, "GET", "/members")?;
                let report: Value = serde_json::from_str(&response.body).ok()?;
                let members = report["members"].as_array()?;
                members
                    .iter()
                    .find(|member| member["node_id"] == *name && member["state"] == "alive")
                    .cloned()
            };
            (0..3)
                .map(observer_seen_by)
                .all(|member| {
                    member.is_some_and(|member| {
                        member["via"] == "tcp" && member["labels"]["udp"] == "no"
                    })
                })
                .then_some(())
        });
        assert!(!process.log().contains("pass"), "{}", process.log());
        assert!(requests.lock().unwrap().contains(&format!("{protocol} {}:8770", proxy::NAME)));
        process.signal(Signal::TERM);
        assert_eq!(process.wait().code(), Some(0));
    }
}

#[test]
fn refused_observer_reports_remedy() {
    let mut cluster = on_loopback(3, TIMING);
    cluster.start_all();
    cluster.wait_agreed(&[0, 1, 2]);
    let net = Arc::clone(cluster.net(0));
    let run_to_exit = |name: &str, arguments: &[&str]| {
        let mut process = start_observer(&cluster, &net, name, arguments);
        let code = wait_for("the node to exit", || process.wait_timeout(Duration::from_secs(20)));
        (code.code(), process.log())
    };
    let (code, log) = run_to_exit("stranger", &["--join", &cluster.url(0)]);
    assert_eq!(code, Some(69), "{log}");
    assert!(log.contains("membership.open: true"), "{log}");
    for arguments in [
        &["--join", "https://a"][..],
        &["--join", "a", "--proxy", "socks4://a:1"],
        &["--join", "a", "--config", "b"],
        &["--key-file", "a"],
        &["--join", "a", "--label", "gpu-type=h100"],
    ] {
        let (code, log) = run_to_exit("stranger", arguments);
        assert_eq!(code, Some(64), "{arguments:?}: {log}");
    }
}

#[test]
fn without_a_key_only_a_listed_observer_gets_locks() {
    let mut cluster = on_loopback(1, TIMING);
    cluster
        .config
        .append("  listed: {address: 127.0.0.77, standby: false}\nmembership: {open: true}\n");
    cluster.start_all();
    cluster.wait_agreed(&[0]);
    let net = Arc::clone(cluster.net(0));

    for (name, status) in [("listed", 0), ("unlisted", 75)] {
        let mut observer = start_observer(&cluster, &net, name, &["--join", &cluster.url(0)]);
        wait_for("the observer to find the leader", || {
            observer_status(&net).filter(|report| report["leader_id"] == NAMES[0])
        });
        for command in ["lock", "once"] {
            let mut lock = program(&net);
            lock.args([command, "x", "--url", OBSERVER_ADDRESS, "--", "true"]);
            let mut lock = Process::start(lock, cluster.dir.path(), command);
            assert_eq!(lock.wait().code(), Some(status), "{name}: {}", lock.log());
            assert_eq!(lock.log().contains("`hosts`"), status != 0, "{name}: {}", lock.log());
        }
        observer.signal(Signal::TERM);
        observer.wait();
    }
}

/// Returns a shadow's comparison of a field as `[ours, theirs, agrees]`.
fn comparison(report: &Value, field: &str) -> Value {
    let field = &report["shadow"]["fields"][field];
    json!([field["ours"], field["theirs"], field["agrees"]])
}

/// Ordinary voters on the default port stand in for the orchestrators.
#[test]
fn shadows_report_differences_and_never_lead() {
    let mut cluster = on_loopback(5, TIMING);
    cluster.start_all();
    cluster.wait_settled();
    let (leader, _) = cluster.wait_agreed(&[0, 1, 2, 3, 4]);
    let start = |node: usize| {
        let dir = cluster.dir.path();
        let options = Node::named(NAMES[node])
            .option("--port", "8771")
            .option("--shadow", cluster.url(node))
            .data_dir(dir.join(format!("shadow-{node}")));
        let command = cluster.command_of(node, options);
        Process::start(command, dir, &format!("shadow-{node}"))
    };
    let mut shadows: Vec<_> = (0..5).map(start).collect();
    let request = |cluster: &Cluster, node: usize, method: &str, path: &str| {
        let deadline = Instant::now() + Duration::from_secs(5);
        let address = SocketAddr::new(cluster.address(node).into(), 8_771);
        cluster.net(node).within(|| {
            Client::connect(address).ok()?.request(method, path, || Instant::now() > deadline).ok()
        })
    };
    let status = |cluster: &Cluster, node: usize| -> Option<Value> {
        serde_json::from_str(&request(cluster, node, "GET", "/status")?.body).ok()
    };
    for node in 0..5 {
        wait_for("agreement", || {
            let report = status(&cluster, node)?;
            let agrees = comparison(&report, "alive_peers") == json!([4, 4, true])
                && comparison(&report, "voters_alive") == json!([5, 5, true])
                && comparison(&report, "leader_id") == json!([null, NAMES[leader], true]);
            agrees.then_some(())
        });
    }
    // Kill a voter but not its shadow.
    let killed_voter = (leader + 1) % 5;
    let survivor = (leader + 2) % 5;
    cluster.kill(killed_voter);
    wait_for("a disagreement", || {
        let report = status(&cluster, survivor)?;
        let disagreement = json!([4, 3, false]);
        (comparison(&report, "alive_peers") == disagreement && report["leader_id"].is_null())
            .then_some(())
    });
    let metrics = request(&cluster, survivor, "GET", "/metrics").expect("no response").body;
    let line = "ringrift_p2p_shadow_disagreement{field=\"alive_peers\"} 1";
    assert!(metrics.lines().any(|sample| sample == line), "no {line} in {metrics}");
    shadows[killed_voter].kill();
    wait_for("agreement again", || {
        let report = status(&cluster, survivor)?;
        (comparison(&report, "alive_peers") == json!([3, 3, true])).then_some(())
    });
    // The remaining shadows have never led, and refuse to campaign.
    for node in (0..5).filter(|&node| node != killed_voter) {
        let refused = request(&cluster, node, "POST", "/election/trigger").expect("no response");
        assert_eq!(refused.status, 409, "{}", refused.body);
        let report = status(&cluster, node).expect("no response");
        assert_eq!((&report["is_leader"], &report["leader_changes"]), (&false.into(), &0.into()));
        assert!(!report["problems"].to_string().contains("file_changed"), "{}", report["problems"]);
    }
}

/// The Python orchestrator has fewer fields in `/status`, and different conventions.
#[test]
fn shadow_compares_with_orchestrator() {
    let mut cluster = on_loopback(5, TIMING);
    let net = Arc::clone(cluster.net(0));
    let orchestrator_address: SocketAddr = "127.0.0.66:8770".parse().unwrap();
    let orchestrator = MockOrchestrator::start(&net, orchestrator_address, NAMES[1]);
    let orchestrator_url = format!("http://{orchestrator_address}");
    for node in 0..5 {
        let mut command = cluster.command(node);
        command.args(["--shadow", &orchestrator_url]);
        cluster.start_with(node, command);
    }
    let wait_comparisons = |fields: [Value; 3]| {
        wait_for("the comparison", || {
            let report = cluster.try_status(0)?.0;
            let names = ["leader_id", "alive_peers", "voters_alive"];
            (names.map(|name| comparison(&report, name)) == fields).then_some(())
        });
    };
    let peers = json!([4, 4, true]);
    let voters = json!([5, 5, true]);
    wait_comparisons([json!([null, NAMES[1], true]), peers.clone(), voters.clone()]);
    orchestrator.set("leader_id", json!("gone-since-december"));
    wait_comparisons([json!([null, "gone-since-december", false]), peers.clone(), voters.clone()]);
    orchestrator.set("leader_id", json!(""));
    orchestrator.set("voters_alive", json!(2));
    wait_comparisons([json!([null, "", true]), peers, json!([5, 2, false])]);
    let metric_name = "ringrift_p2p_shadow_disagreement{field=\"voters_alive\"}";
    wait_for("the metric", || (cluster.metric(0, metric_name) > 0.5).then_some(()));
    orchestrator.fail();
    let error = wait_for("the error", || {
        cluster.try_status(0)?.0["shadow"]["error"].as_str().map(str::to_owned)
    });
    assert!(error.contains("500"), "{error}");
}
