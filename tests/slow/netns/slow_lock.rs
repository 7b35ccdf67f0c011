//! Locks and leadership transfers over slow links.

use core::time::Duration;

use super::Scene;
use support::cluster::Timing;
use support::network::Network;
use support::process::Process;
use support::{NAMES, poll_until};

/// The command outlasts its TTL, so it finishes only if renewals work.
#[test]
fn lock_is_renewed_at_one_second_rtt() {
    let network = Network::slow(3, Duration::ZERO..Duration::ZERO);
    let scene = Scene::on(network, 3, Timing { heartbeat_ms: 250, lease_ms: 5_000 });
    let one_way = Duration::from_millis(500);
    scene.network.set_delay(one_way..one_way);

    let [follower, _] = scene.others();
    let mut command = scene.cluster.cli(follower, &["lock", "--ttl", "5s", "--grace", "1s"]);
    command.args(["train", "--", "sleep", "7"]);
    let mut holder = Process::start(command, scene.cluster.dir.path(), "holder");
    let status = holder.wait();
    assert!(status.success(), "{status}: {}", holder.log());
}

/// With five voters, the successor needs two round trips to report that it is ready.
#[test]
fn step_down_completes_at_one_second_rtt() {
    let network = Network::slow(5, Duration::ZERO..Duration::ZERO);
    let scene = Scene::on(network, 5, Timing { heartbeat_ms: 250, lease_ms: 6_000 });
    let one_way = Duration::from_millis(500);
    scene.network.set_delay(one_way..one_way);

    // The first attempts are refused, until the nodes have measured the new round-trip time.
    let printed = poll_until(Duration::from_secs(60), || {
        let output =
            scene.cluster.cli(scene.leader, &["step-down"]).output().expect("run the binary");
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    });
    let (next, term) = scene.cluster.wait_agreed(&scene.all());
    assert_ne!(next, scene.leader);
    assert_eq!(printed, Some(format!("{} leads in term {term}\n", NAMES[next])));
}

/// Such a round trip looks like blocked UDP, so the voters open streams, which must be confirmed.
#[test]
fn slow_streams_do_not_look_like_forgery() {
    let network = Network::slow(3, Duration::ZERO..Duration::ZERO);
    let scene = Scene::on(network, 3, Timing { heartbeat_ms: 250, lease_ms: 6_000 });
    let one_way = Duration::from_millis(550);
    scene.network.set_delay(one_way..one_way);

    let mut has_used_tcp = false;
    let rejecting_node = poll_until(Duration::from_secs(15), || {
        has_used_tcp |= scene.cluster.metric(scene.leader, "ringrift_p2p_peers_by_tcp") > 0.0;
        (0..3)
            .find(|&node| scene.cluster.metric(node, "ringrift_p2p_foreign_addresses_total") > 0.0)
    });
    assert_eq!(rejecting_node, None);
    assert!(has_used_tcp);
}
