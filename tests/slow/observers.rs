//! A shadow node beside several orchestrators.

use core::time::Duration;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use support::cluster::{Timing, on_loopback};
use support::http::Client;
use support::orchestrator::MockOrchestrator;
use support::{NAMES, wait_for};

/// A lease long enough to survive a busy machine.
const TIMING: Timing = Timing { heartbeat_ms: 500, lease_ms: 2_500 };

/// Several orchestrators each claim leadership, unaware of the others.
#[test]
fn shadow_counts_leading_orchestrators() {
    let mut cluster = on_loopback(5, TIMING);
    let net = Arc::clone(cluster.net(0));
    let orchestrators: Vec<_> = (0..5)
        .map(|node| {
            let orchestrator = MockOrchestrator::start(&net, cluster.http(node), NAMES[node]);
            orchestrator.set("node_id", json!(NAMES[node]));
            orchestrator
        })
        .collect();
    orchestrators[1].set("is_leader", json!(true));
    orchestrators[3].set("role", json!("leader"));
    orchestrators[4].set("is_leader", json!(true));
    let mut command = cluster.command(0);
    command.args(["--port", "8771", "--shadow", &cluster.url(0)]);
    cluster.start_with(0, command);
    let report = || {
        let address = SocketAddr::new(cluster.address(0).into(), 8_771);
        let deadline = Instant::now() + Duration::from_secs(5);
        let request = || {
            Client::connect(address)
                .ok()?
                .request("GET", "/status", || Instant::now() > deadline)
                .ok()
        };
        serde_json::from_str::<Value>(&net.within(request)?.body).ok()
    };
    let wait_leaders = |leaders: &[&str]| {
        wait_for("the count of leaders", || {
            let report = report().filter(|report| report["shadow"]["leaders"] == json!(leaders))?;
            let problems = report["problems"].as_array()?;
            Some(problems.iter().find(|problem| problem["code"] == "old_leaders").cloned())
        })
    };
    let mut names = [NAMES[1], NAMES[3], NAMES[4]];
    names.sort_unstable();
    let [a, b, c] = names;
    let problem = wait_leaders(&names).unwrap();
    assert_eq!(problem["severity"], "warning");
    let text = problem["text"].as_str().unwrap();
    assert!(text.contains(&format!("{a}, {b} and {c}")), "{text}");
    orchestrators[3].set("role", json!("follower"));
    orchestrators[4].fail();
    assert_eq!(wait_leaders(&[NAMES[1]]), None);
    let log = cluster.process(0).log();
    assert_eq!(log.matches("has more than one leader").count(), 1, "{log}");
}
