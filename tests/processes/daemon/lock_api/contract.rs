//! Tests of acquiring, renewing, waiting for and watching a lock.

use rustix::process::Signal;
use serde_json::{Value, json};

use support::cluster::Cluster;
use support::daemon::lock_api::{
    cli, get, start_cluster, start_cluster_of, tcp_client, wait_for_waiters,
};
use support::{NAMES, wait_for};

fn requests_sent(cluster: &Cluster, node: usize) -> f64 {
    cluster.metric(node, r#"ringrift_p2p_datagrams_sent_total{kind="lock_request"}"#)
}

fn renewal(grant: &Value) -> Value {
    json!({ "attempt": grant["attempt"], "token": grant["token"], "term": grant["term"] })
}

#[test]
fn acquire_renew_release() {
    let (cluster, [leader, a, b]) = start_cluster();
    let (mut holder, mut other) = (tcp_client(&cluster, a), tcp_client(&cluster, b));
    let grant = holder.acquire("x", json!({ "ttl_seconds": 600 }));
    assert_eq!(grant["ttl_seconds"], 600.0);
    let (status, conflict) = other.lock("x", json!({ "attempt": grant["attempt"] }));
    assert_eq!(
        (status, &conflict["holder"], &conflict["token"]),
        (409, &json!(NAMES[a]), &grant["token"])
    );
    for node in [leader, b] {
        let info = &get(&cluster, node, "/locks")["locks"][0];
        assert_eq!((&info["holder"], &info["ttl_seconds"]), (&json!(NAMES[a]), &json!(600.0)));
    }
    assert!(cli(&cluster, b, &["locks"]).contains("10 min"));
    assert_eq!(holder.acquire("x", renewal(&grant))["ttl_seconds"], 600.0);

    let mut stale_renewal = renewal(&grant);
    stale_renewal["term"] = json!(1);
    assert_eq!(holder.lock("x", stale_renewal).1["state"], "new_leader");
    let (status, error) = holder.lock("x", json!({ "ttl_seconds": 1 }));
    assert_eq!((status, &error["error_code"]), (400, &json!("BAD_REQUEST")));

    holder.release(&grant, json!({}));
    assert_eq!(get(&cluster, leader, "/locks")["locks"], json!([]));
    assert_eq!(holder.lock("x", renewal(&grant)).1["state"], "free");
    let next = other.acquire("x", json!({}));
    assert!(next["token"].as_u64() > grant["token"].as_u64());
    assert_eq!(next["ttl_seconds"], 15.0);
}

#[test]
fn waiters_and_watchers_retransmit_slowly_until_the_lock_moves() {
    let (cluster, [leader, a, b]) = start_cluster();
    let mut holder = tcp_client(&cluster, leader);
    let grant = holder.acquire("x", json!({ "ttl_seconds": 600 }));
    let (mut waiter, mut watcher) = (tcp_client(&cluster, a), tcp_client(&cluster, b));
    waiter.send_lock("x", json!({ "wait_seconds": 60 }));
    watcher.send("GET", &format!("/locks/x/leader?wait=60&after={}", grant["token"]), "", "");
    wait_for_waiters(&cluster, leader, 1);
    wait_for("the watch", || (requests_sent(&cluster, b) >= 3.0).then_some(()));
    // Each of the two queued requests is retransmitted every 2 s. The first may still be repeated
    // faster, so look for one quiet period, which lasts 20 heartbeats.
    let heartbeats =
        || cluster.metric(a, r#"ringrift_p2p_datagrams_received_total{kind="heartbeat"}"#);
    let sent = || requests_sent(&cluster, a) + requests_sent(&cluster, b);
    let is_quiet = || {
        let (started_at, before, start) = (std::time::Instant::now(), sent(), heartbeats());
        wait_for("heartbeats", || (heartbeats() >= start + 20.0).then_some(()));
        sent() - before <= 2.0 * (started_at.elapsed().as_secs() / 2 + 1) as f64
    };
    assert!(is_quiet() || is_quiet() || is_quiet());

    holder.release(&grant, json!({}));
    let (next, (status, watched)) = (waiter.receive().1, watcher.receive());
    assert_eq!(next["state"], "yours");
    assert_eq!(
        (status, &watched["leader_id"], &watched["term"]),
        (503, &json!(NAMES[a]), &next["token"])
    );
    assert_eq!(get(&cluster, a, "/locks/x/leader")["term"], next["token"]);
}

#[test]
fn closing_the_connection_withdraws_a_waiter() {
    let (cluster, [leader, a, _]) = start_cluster();
    tcp_client(&cluster, leader).acquire("x", json!({ "ttl_seconds": 600 }));
    let mut waiter = tcp_client(&cluster, a);
    waiter.send_lock("x", json!({ "wait_seconds": 60 }));
    wait_for_waiters(&cluster, leader, 1);
    let start = std::time::Instant::now();
    drop(waiter);
    wait_for_waiters(&cluster, leader, 0);
    assert!(start.elapsed().as_secs() < 30, "the wait merely timed out");
}

#[test]
fn grant_racing_with_withdrawal_is_released() {
    let (mut cluster, [leader, a, _]) = start_cluster_of(5);
    let mut holder = tcp_client(&cluster, leader);
    let grant = holder.acquire("x", json!({ "ttl_seconds": 600 }));
    let mut waiter = tcp_client(&cluster, a);
    waiter.send_lock("x", json!({ "wait_seconds": 60, "ttl_seconds": 600 }));
    wait_for_waiters(&cluster, leader, 1);
    // Without a majority the grant cannot be committed, so it is not delivered.
    let others: Vec<_> = (0..5).filter(|node| ![leader, a].contains(node)).collect();
    others.iter().for_each(|&node| cluster.signal(node, Signal::STOP));
    holder.send_lock("x", json!({ "attempt": grant["attempt"], "ended": true }));
    let wait_for_holder = |cluster: &Cluster, node: Value| {
        wait_for("the holder", || {
            (get(cluster, leader, "/locks")["locks"][0]["holder"] == node).then_some(())
        });
    };
    wait_for_holder(&cluster, json!(NAMES[a]));
    drop(waiter);
    wait_for_holder(&cluster, Value::Null);
}

#[test]
fn holder_stays_reachable_without_a_leader() {
    let (mut cluster, [_, a, b]) = start_cluster_of(5);
    let grant = tcp_client(&cluster, a).acquire("x", json!({ "ttl_seconds": 600 }));
    (0..5).filter(|node| ![a, b].contains(node)).for_each(|node| cluster.kill(node));
    cluster.wait_leaderless(&[a, b]);
    assert_eq!(get(&cluster, a, "/locks/x/leader")["term"], grant["token"]);
    let mut client = tcp_client(&cluster, b);
    for (method, path) in
        [("GET", "/locks/x/leader"), ("GET", "/locks"), ("GET", "/jobs"), ("POST", "/locks/y")]
    {
        client.send(method, path, "", "");
        let (status, body) = client.receive();
        assert_eq!((status, &body["error_code"]), (503, &json!("NO_LEADER")), "{path}");
    }
}
