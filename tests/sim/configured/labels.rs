//! How labels spread.

use core::net::SocketAddr;
use core::time::Duration;
use ringrift_wire::{Envelope, Labels, MemberLabels, Message};

use super::net::{Net, SECOND, default_voters, id};

const OPEN: &str = "membership: {open: true}\n";

fn worker_address(number: u8) -> SocketAddr {
    ([10, 0, 1, number], 8_770).into()
}

/// Returns the `hosts` entries of `count` workers.
fn listed_workers(count: u8) -> String {
    (1..=count).map(|n| format!("  w{n}: {{address: 10.0.1.{n}}}\n")).collect()
}

fn labels(gpu: Option<&str>) -> Labels {
    Labels::new(gpu.map(|gpu| ("gpu", gpu))).unwrap()
}

fn start_worker(net: &mut Net, number: u8, gpu: Option<&str>) -> usize {
    let index = net.start(&format!("w{number}"), worker_address(number), None);
    net.processes[index].node.set_labels(labels(gpu));
    index
}

/// Returns whether every running node sees this value of the worker's label.
fn all_see(net: &Net, worker: &str, gpu: Option<&str>) -> bool {
    let mut running = net.processes.iter().filter(|process| !process.stopped);
    running
        .all(|process| process.node.status(net.now).labels_of(id(worker)) == labels(gpu).as_map())
}

#[track_caller]
fn assert_spreads(net: &mut Net, worker: &str, gpu: Option<&str>, limit: Duration) {
    let took = net.run_until(limit, |net| all_see(net, worker, gpu));
    println!("{worker}: {gpu:?} after {took:?}");
    assert!(took.is_some(), "not every node sees {gpu:?} on {worker} after {limit:?}");
}

#[track_caller]
fn assert_idle(net: &mut Net) {
    let before = net.label_messages;
    net.run(SECOND * 60);
    assert_eq!(net.label_messages, before);
}

/// Starts five voters and `w1`, and returns the index of `w1` once its labels have spread.
fn with_one_worker(extra: &str) -> (Net, usize) {
    let mut net = Net::with_voters(default_voters(extra), 1);
    let worker = start_worker(&mut net, 1, Some("h100"));
    assert_spreads(&mut net, "w1", Some("h100"), SECOND * 3);
    (net, worker)
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn labels_reach_fifty_nodes_within_three_seconds_and_cost_no_idle_traffic() {
    for (seed, extra) in (0..4).zip([OPEN, &listed_workers(46)].into_iter().cycle()) {
        let mut net = Net::with_voters(default_voters(extra), seed);
        for number in 1..=44 {
            start_worker(&mut net, number, None);
        }
        net.run(SECOND * 20);
        assert_eq!(net.label_messages, 0, "no node has labels yet");

        start_worker(&mut net, 45, Some("a100"));
        assert_spreads(&mut net, "w45", Some("a100"), SECOND * 3);
        net.run(SECOND * 5);
        start_worker(&mut net, 46, Some("h100"));
        assert_spreads(&mut net, "w46", Some("h100"), SECOND * 3);
        net.run(SECOND * 3);
        assert!(all_see(&net, "w45", Some("a100")));
        assert_idle(&mut net);
    }
}

#[test]
fn late_node_learns_labels_without_a_leader() {
    let (mut net, _) = with_one_worker(OPEN);
    (0..3).for_each(|voter| net.kill(voter));
    net.run(SECOND * 20);
    start_worker(&mut net, 2, None);
    assert_spreads(&mut net, "w1", Some("h100"), SECOND * 3);
    assert!(net.leaders().is_empty());
}

#[test]
fn restart_keeps_the_previous_labels_until_the_new_ones_arrive() {
    let (mut net, worker) = with_one_worker(OPEN);
    net.kill(worker);
    net.run(SECOND * 30);
    net.label_loss = 100;
    let worker = start_worker(&mut net, 1, Some("b200"));
    net.run(SECOND * 3);
    assert_eq!(net.node(0).status(net.now).labels_of(id("w1"))["gpu"], "h100");
    net.label_loss = 0;
    assert_spreads(&mut net, "w1", Some("b200"), SECOND * 3);

    net.kill(worker);
    start_worker(&mut net, 1, None);
    assert_spreads(&mut net, "w1", None, SECOND * 3);
}

#[test]
fn member_that_ignores_requests_loses_its_labels() {
    let (mut net, worker) = with_one_worker(OPEN);
    net.kill(worker);
    net.label_loss = 100;
    start_worker(&mut net, 1, None);
    assert_spreads(&mut net, "w1", None, SECOND * 20);
}

#[test]
fn labels_are_relayed_between_nodes_without_a_direct_path() {
    let (mut net, _) = with_one_worker(&listed_workers(2));
    let [first, second] = [1, 2].map(worker_address);
    net.cut.extend([(first, second), (second, first)]);
    start_worker(&mut net, 2, None);
    assert_spreads(&mut net, "w1", Some("h100"), SECOND * 3);
    net.run(SECOND * 10);
    assert_idle(&mut net);
}

#[test]
fn labels_spread_despite_loss() {
    let (mut net, _) = with_one_worker(OPEN);
    net.label_loss = 30;
    start_worker(&mut net, 2, Some("a100"));
    assert_spreads(&mut net, "w2", Some("a100"), SECOND * 10);
}

#[test]
fn relay_cannot_overwrite_known_labels() {
    let (mut net, worker) = with_one_worker(OPEN);
    net.wait_for_leader();
    let forged =
        MemberLabels { member: id("w1"), boot: net.processes[worker].boot, labels: labels(None) };
    let message = Message::MemberLabels(forged);
    let envelope = Envelope { sender: id("v2"), boot: net.processes[1].boot, message };
    net.deliver(0, net.processes[1].address, envelope);
    assert!(all_see(&net, "w1", Some("h100")));
}
