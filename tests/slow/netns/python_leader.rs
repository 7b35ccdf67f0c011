//! Tests that `examples/python-leader.sh` keeps `p2p_orchestrator.py` informed of the leader.
//! The orchestrator keeps the default port, and the nodes use another.

use std::collections::BTreeSet;

use super::TIMING;
use support::cluster::Cluster;
use support::harness::needs;
use support::network::Network;
use support::process::Process;
use support::{NAMES, wait_for};

const HOOK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/python-leader.sh");
const ORCHESTRATOR: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/p2p_orchestrator.py");

/// Starts the orchestrator on the host of `node`.
fn start_orchestrator(cluster: &Cluster, node: usize) -> Process {
    let dir = cluster.dir.path();
    let mut command = cluster.net(node).command("python3");
    command
        .args([ORCHESTRATOR, "--node-id", NAMES[node], "--state"])
        .arg(dir.join(format!("old-{node}")));
    Process::start(command, dir, &format!("old-{node}"))
}

/// Returns the leader and term that the orchestrators on `nodes` follow, ignoring the one on the
/// leader's own host.
fn followed_leader(cluster: &Cluster, nodes: &[usize]) -> Option<(usize, u64)> {
    let statuses: Vec<_> =
        nodes.iter().map(|&node| cluster.try_status(node)).collect::<Option<_>>()?;
    let agreed_term_under = |leader: usize| {
        let others = nodes.iter().zip(&statuses).filter(|(node, _)| **node != leader);
        let terms: BTreeSet<_> = others
            .map(|(_, status)| {
                let follows = status.text("leader_id") == Some(NAMES[leader]);
                follows.then(|| status.number("leader_term"))
            })
            .collect();
        let [Some(term)] = Vec::from_iter(terms)[..] else { return None };
        Some((leader, term))
    };
    (0..cluster.len()).find_map(agreed_term_under)
}

#[test]
fn orchestrator_follows_leader_changes() {
    needs(&["curl", "jq", "python3"]);
    let network = Network::new(3);
    let mut cluster = network.cluster(TIMING);
    cluster.config.replace("    priority:", "    port: 8771\n    priority:");
    cluster.config.append(&format!("hooks: {{on_leader_change: [{HOOK}]}}\n"));
    let mut orchestrators: Vec<_> = (0..2).map(|node| start_orchestrator(&cluster, node)).collect();
    cluster.start_all();
    // An orchestrator that starts late is notified too.
    wait_for("the first notification", || followed_leader(&cluster, &[0, 1]));
    orchestrators.push(start_orchestrator(&cluster, 2));
    let (first_leader, term) =
        wait_for("all orchestrators to be notified", || followed_leader(&cluster, &[0, 1, 2]));
    cluster.kill(first_leader);
    let survivors: Vec<usize> = (0..3).filter(|&node| node != first_leader).collect();
    let (second_leader, _) = wait_for("another leader", || {
        followed_leader(&cluster, &survivors)
            .filter(|(leader, next_term)| *leader != first_leader && *next_term > term)
    });
    cluster.kill(second_leader);
    let last_survivor = survivors
        .into_iter()
        .find(|&node| node != second_leader)
        .expect("expected a surviving node");
    wait_for("the last leader's lease to expire", || {
        cluster.status(last_survivor).text("leader_id").is_none().then_some(())
    });
}
