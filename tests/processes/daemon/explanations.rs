//! `status --why` and `history` name the actual cause.

use rustix::process::Signal;

use super::{ALL, three_voters};
use support::cluster::{Cluster, Timing, on_loopback};
use support::{NAMES, wait_for};

/// Runs a command on `node`, and returns its output on one line.
fn output(cluster: &Cluster, node: usize, args: &[&str]) -> String {
    let output = cluster.cli(node, args).output().expect("run the binary");
    String::from_utf8_lossy(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn wait_output(cluster: &Cluster, node: usize, args: &[&str], expected: &str) {
    wait_for(expected, || output(cluster, node, args).contains(expected).then_some(()));
}

/// Waits until one of `nodes` other than `previous` leads, and returns it.
fn next_leader(cluster: &Cluster, nodes: &[usize], previous: usize) -> usize {
    wait_for("another leader", || {
        Some(cluster.wait_agreed(nodes).0).filter(|next| *next != previous)
    })
}

#[test]
fn health_failure_is_named_as_the_cause() {
    let mut cluster = three_voters();
    let dir = cluster.dir.path().to_owned();
    cluster.config.append(&format!(
        "health: {{command: [sh, -c, 'test ! -e {}/sick-$RINGRIFT_NODE_ID'], interval: 200ms}}\n",
        dir.display()
    ));
    let fail = |node: usize| {
        std::fs::write(dir.join(format!("sick-{}", NAMES[node])), "")
            .expect("write the marker file");
    };
    cluster.start_all();
    let (first, _) = cluster.wait_agreed(&ALL);
    for node in ALL {
        wait_output(&cluster, node, &["history"], "current");
    }
    fail(first);
    let second = next_leader(&cluster, &ALL, first);
    wait_output(&cluster, first, &["status", "--why"], "stepped down because its health check");
    for node in ALL {
        wait_output(&cluster, node, &["history"], "ended: its health check");
    }

    ALL.into_iter().for_each(fail);
    wait_for("an unhealthy leader that remains", || {
        let why = output(&cluster, cluster.wait_agreed(&ALL).0, &["status", "--why"]);
        why.contains("is unhealthy, but remains the leader because no reachable voter")
            .then_some(())
    });
    assert!(!output(&cluster, second, &["status", "--why"]).contains("on request"));
}

#[test]
fn followers_show_what_the_leader_announced() {
    // A follower that hears of the successor first records only that another leader was elected. With
    // one of four voters stopped, a successor needs every vote, and a follower votes only after it
    // has heard the announcement.
    let mut cluster = on_loopback(4, Timing::LONG);
    cluster.start_all();
    cluster.transfer_to(0);
    cluster.signal(3, Signal::TERM);
    cluster.wait_exit(3);

    // Unlike `history`, this lists only the node's own records.
    let wait_everywhere = |cluster: &Cluster, nodes: &[usize], expected: &str| {
        nodes.iter().for_each(|node| wait_output(cluster, *node, &["status", "--why"], expected));
    };
    cluster.transfer_to(1);
    wait_everywhere(&cluster, &ALL[1..], "ended: it resigned and named a successor");

    let drained = cluster.request(1, "POST", "/election/drain");
    assert_eq!(drained.map(|response| response.status), Some(200));
    let leader = next_leader(&cluster, &ALL, 1);
    wait_everywhere(&cluster, &ALL, "ended: it was drained");

    cluster.signal(leader, Signal::TERM);
    cluster.wait_exit(leader);
    cluster.start_with(leader, cluster.supervised_command(leader));
    cluster.wait_agreed(&ALL);
    cluster.transfer_to(leader);
    cluster.signal_node(leader, Signal::KILL);
    let others: Vec<usize> = ALL.into_iter().filter(|node| *node != leader).collect();
    wait_everywhere(&cluster, &others, "ended: its process crashed or was killed");
}

#[test]
fn only_why_mentions_the_memory_of_the_lease() {
    let mut cluster = on_loopback(3, Timing::AUTO);
    cluster.start_all();
    wait_output(&cluster, 0, &["status", "--why"], "stalls are remembered");
    wait_for("a status with a lease, but without that line", || {
        let status = output(&cluster, 0, &["status"]);
        (status.contains("is replaced within") && !status.contains("remembered")).then_some(())
    });
}
