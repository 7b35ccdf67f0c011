//! Workers that are not under `hosts` find the voters again after all of them have restarted.

use core::time::Duration;
use std::time::Instant;

use support::config::KEY;
use support::node::Node;
use support::process::Process;
use support::tailnet::Mode::Kernel;
use support::tailnet::cluster::Cluster;
use support::tailnet::{Machine, Tailnet};
use support::wait_for;

const KEY_FILE: &str = "/etc/ringrift/keys";
const VOTERS: usize = 3;
const LIVE_WORKERS: usize = 8;
const DEAD_WORKERS: usize = 8;

/// Starts several workers on one machine. The first has the default port.
fn start_workers(machine: &Machine, count: usize) -> Vec<Process> {
    let mut workers = Vec::new();
    for index in 0..count {
        let node = Node::named(&format!("{}{index}", machine.name))
            .address(&format!("{}:{}", machine.ip(), 8_770 + index))
            .option("--join", "100.64.0.1")
            .option("--key-file", KEY_FILE);
        workers.push(machine.start_node(node));
    }
    workers
}

/// Returns how many members in `state` the node on a machine's default port lists.
fn count_members(machine: &Machine, state: &str) -> Option<usize> {
    let response = machine.json("GET", 8_770, &format!("/members?state={state}"));
    Some(response["members"].as_array()?.len())
}

/// Waits until every voter lists this many members in `state`.
fn wait_members(voters: &Cluster, state: &str, count: usize) {
    for voter in 0..VOTERS {
        voters.wait(&format!("{count} members to be {state}"), || {
            (count_members(&voters[voter], state)? == count).then_some(())
        });
    }
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn dead_workers_do_not_hide_the_restarted_voters() {
    let mut tailnet = Tailnet::new(&[Kernel; VOTERS + 2]);
    tailnet.wait_direct();
    let key = format!("{KEY:02x}").repeat(32);
    for machine in &tailnet.machines {
        machine.run(&format!("echo {key} | install -D -m 600 /dev/stdin {KEY_FILE}"));
    }
    let spot = tailnet.machines.pop().unwrap();
    let survivor = tailnet.machines.pop().unwrap();

    let mut voters = Cluster::on(tailnet);
    let entry = |machine: &Machine| format!("tailscale_ip: {}", machine.ip());
    voters.configure(entry, &format!("gossip: {{key_file: {KEY_FILE}}}"));
    voters.start_all();

    let _survivors = start_workers(&survivor, LIVE_WORKERS);
    let reclaimed = start_workers(&spot, DEAD_WORKERS);
    wait_members(&voters, "alive", VOTERS + LIVE_WORKERS + DEAD_WORKERS);
    wait_for("the survivor to know every member", || {
        (count_members(&survivor, "alive")? == VOTERS + LIVE_WORKERS + DEAD_WORKERS).then_some(())
    });
    spot.set_uplink(false);
    drop(reclaimed);
    wait_members(&voters, "dead", DEAD_WORKERS);
    wait_for("the deaths", || (count_members(&survivor, "dead")? == DEAD_WORKERS).then_some(()));

    let mut job =
        survivor.spawn("lock", "ringrift-p2p lock job -- sh -c 'touch held; exec sleep infinity'");
    survivor.wait_until("test -e held");

    (0..VOTERS).for_each(|voter| voters.stop(voter));
    wait_for("the departures", || (count_members(&survivor, "left")? == VOTERS).then_some(()));
    let restarted_at = Instant::now();
    voters.start_all();
    wait_members(&voters, "alive", VOTERS + LIVE_WORKERS);
    println!("the voters listed every worker after {:.1?}", restarted_at.elapsed());

    // Without a renewal, the job would be stopped within its TTL.
    assert_eq!(job.wait_timeout(Duration::from_secs(15)), None, "{}", job.log());
}
