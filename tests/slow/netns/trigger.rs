//! `POST /election/trigger` during a partition.

use serde_json::Value;

use super::Scene;
use support::cluster::Timing;
use support::network::Links;
use support::wait_for;

/// The lease outlasts the partition, and heartbeats are so rare that the partitioned voters' last
/// responses still look recent.
const LONG_LEASE: Timing = Timing { heartbeat_ms: 5_000, lease_ms: 40_000 };

/// If the trigger deposed the leader, there would be none until the partition healed.
#[test]
fn trigger_without_quorum_keeps_leader() {
    let scene = Scene::settled(5, LONG_LEASE);
    let leader = scene.leader;
    let [b, c, d, e] = scene.others();
    let claims = || scene.watch.claims().iter().filter(|claim| claim.node == leader).count();
    let (responses, claimed) = (scene.watch.responses(leader), claims());
    let trigger = |node| {
        let response = scene
            .cluster
            .request(node, "POST", "/election/trigger")
            .expect("the node should respond");
        let body: Value =
            serde_json::from_str(&response.body).expect("the value should be a JSON object");
        assert_eq!((response.status, &body["started"]), (409, &false.into()), "{body}");
        body["error_code"].as_str().expect("expected a code").to_owned()
    };
    scene.network.set(&Links::groups(&[&[leader, b], &[c, d, e]]));
    // The leader stays, whether or not it has noticed the partition yet.
    let code = trigger(leader);
    assert!(["NO_TARGET", "NO_QUORUM"].contains(&code.as_str()), "{code}");
    for node in [leader, b] {
        wait_for("the quorum loss to be noticed", || {
            let status = scene.cluster.try_status(node)?;
            (status.0["voter_quorum_ok"] == false).then_some(())
        });
        assert_eq!(trigger(node), "NO_QUORUM");
    }
    scene.network.heal();
    scene.cluster.wait_settled();
    // A response is counted just before its claim is recorded.
    let responses = scene.watch.responses(leader) - responses;
    let claimed = claims() - claimed;
    assert!(claimed as u64 + 1 >= responses, "{claimed} of {responses} responses were 200");
    scene.ends_unchanged();
}
