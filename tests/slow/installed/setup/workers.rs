//! `setup` on workers: labels, `--non-voting` and unattended installation.

use std::fs;

use super::machine::{Machine, stop};
use super::{join_command, require_tools};
use support::bridge::bridged_hosts;
use support::process::Process;
use support::releases::previous_binary;
use support::wait_for;

#[test]
fn non_voting_workers_keep_their_options_and_leave_without_harm() {
    require_tools();
    let (_hub, nets) = bridged_hosts(3);
    let [a, b, c] = [0, 1, 2].map(|index| Machine::new(["a", "b", "c"][index], &nets[index]));
    a.assert_refused("./ringrift-p2p setup --non-voting", "needs a cluster to join");
    let _node_a = a.set_up("--new-cluster");
    a.assert_refused("./ringrift-p2p setup --non-voting", "a is a voter");
    assert!(a.run("ringrift-p2p run --non-voting").1.contains("a is a voter"));

    let options = format!("{} --non-voting --label gpu=h100", a.join_option());
    let mut node_b = b.set_up(&options);
    let mut node_c = c.set_up(&options);
    b.assert_refused("./ringrift-p2p setup --witness", "cannot be non-voting");
    b.run_ok("ringrift-p2p lock -w 30s train -- true");
    b.run_ok("./ringrift-p2p setup --label gpu=b200");
    b.restart(&mut node_b);
    a.wait_output("ringrift-p2p members", "gpu=b200");
    b.wait_output("ringrift-p2p status --why", "non-voting");
    let rerun = c.run_ok(&format!("./ringrift-p2p setup {options}"));
    assert!(
        rerun.contains("Already up to date") && rerun.contains("The only voter is a"),
        "{rerun}"
    );

    stop(&mut node_b);
    stop(&mut node_c);
    a.run_ok("ringrift-p2p lock -w 30s train -- true");
    c.run_ok("./ringrift-p2p setup --remove");
    assert!(!c.run("ls /etc/ringrift").0);
}

#[test]
fn previous_release_starts_with_the_files_of_a_worker() {
    require_tools();
    let release = previous_binary();
    let (_hub, nets) = bridged_hosts(2);
    let [a, b] = [("a", &nets[0]), ("b", &nets[1])].map(|(name, net)| Machine::new(name, net));
    let _node_a = a.set_up("--new-cluster");
    stop(&mut b.set_up(&format!("{} --non-voting --label gpu=h100", a.join_option())));
    fs::copy(release, b.shared_path("old")).unwrap();
    let _node_b = b.start("./old run");
    b.wait_leader("a");
}

#[test]
fn unlisted_machine_joins_with_a_supplied_file() {
    require_tools();
    let (_hub, nets) = bridged_hosts(2);
    let [a, b] = [("a", &nets[0]), ("b", &nets[1])].map(|(name, net)| Machine::new(name, net));
    let _node_a = a.set_up("--new-cluster");
    a.run_ok("tar -cf files.tar -C /etc ringrift/keys ringrift/distributed_hosts.yaml");
    fs::copy(a.shared_path("files.tar"), b.shared_path("files.tar")).unwrap();
    b.run_ok("tar -xf files.tar -C /etc");
    let _node_b = b.set_up("--node spot-7 --non-voting --label gpu=h100");
    a.wait_output("ringrift-p2p members --label gpu=h100", "spot-7");
    b.wait_output("ringrift-p2p status --why", "non-voting");
}

#[test]
fn join_waits_for_the_inviting_node() {
    require_tools();
    let (_hub, nets) = bridged_hosts(2);
    let [a, b] = [("a", &nets[0]), ("b", &nets[1])].map(|(name, net)| Machine::new(name, net));
    let output = a.run_ok("./ringrift-p2p setup --new-cluster");
    let mut join = Process::start(b.command(&join_command(&output)), &b.shared_path(""), "join");
    wait_for("the first attempt", || join.log().contains("cannot reach").then_some(()));
    let _node_a = a.start(&output);
    assert!(join.wait().success(), "{}", join.log());
}
