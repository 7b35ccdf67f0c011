//! Voters on public addresses without a key: a new cluster is refused, but never one that exists.

use std::net::Ipv4Addr;

use super::machine::{Machine, stop};
use super::{CONFIG, require_tools};
use support::bridge::Bridge;
use support::net::Net;

const INSTALL: &str = "./ringrift-p2p setup --config mine.yaml";
const CHECK: &str = "./ringrift-p2p check --config mine.yaml";
const FILE: &str = "voters: [a, b]\nhosts: {a: 203.0.113.1, b: 203.0.113.2}\n";
const REFUSAL: &str = "needs a gossip key";

fn public_hosts<const N: usize>() -> (Bridge, [Net; N]) {
    require_tools();
    let bridge = Bridge::new();
    let address = |port: usize| Ipv4Addr::new(203, 0, 113, u8::try_from(port).unwrap() + 1);
    let nets = core::array::from_fn(|port| bridge.add_host(port, address(port)));
    (bridge, nets)
}

#[test]
fn new_cluster_needs_one_of_the_printed_remedies() {
    let (_bridge, [net, workstation_net]) = public_hosts();
    let a = Machine::new("a", &net);
    a.write("mine.yaml", FILE);
    a.assert_refused(INSTALL, REFUSAL);
    let (is_valid, refusal) = a.run(CHECK);
    assert!(!is_valid && refusal.contains(REFUSAL), "{refusal}");

    // On a machine that the file does not list, it may be that of a running cluster.
    let workstation = Machine::new("workstation", &workstation_net);
    workstation.write("mine.yaml", &FILE.replace("113.2", "113.22"));
    assert!(workstation.run_ok(CHECK).contains("warning"));

    a.run_ok("sh -c 'mkdir /etc/ringrift; umask 077; ./ringrift-p2p keygen >/etc/ringrift/keys'");
    let remedies: Vec<&str> =
        refusal.lines().filter_map(|line| line.strip_prefix("    ")).collect();
    assert_eq!(remedies.len(), 2, "{refusal}");
    for remedy in remedies {
        a.write("mine.yaml", &format!("{FILE}{remedy}\n"));
        a.run_ok(CHECK);
        a.run_ok(&format!("{INSTALL} --dry-run"));
    }

    a.write("mine.yaml", "voters: [a, b]\n");
    a.run_ok(&format!("{INSTALL} --dry-run"));
    a.run_ok("sh -c 'echo 203.0.113.2 b >/etc/hosts'");
    a.assert_refused(INSTALL, "b at 203.0.113.2");

    a.write(CONFIG, FILE);
    a.assert_refused("./ringrift-p2p setup", REFUSAL);
}

#[test]
fn existing_cluster_is_upgraded_rebuilt_and_restored() {
    let (_bridge, nets) = public_hosts::<3>();
    let [a, b] = [("a", &nets[0]), ("b", &nets[1])].map(|(name, net)| Machine::new(name, net));
    let [mut node_a, mut node_b] = [&a, &b].map(|machine| {
        machine.write(CONFIG, FILE);
        machine.write("mine.yaml", FILE);
        machine.start("./ringrift-p2p run")
    });
    b.wait_output("./ringrift-p2p status", "allow_public_plaintext");
    a.wait_output("./ringrift-p2p voters init", "has been bootstrapped");
    b.wait_output("./ringrift-p2p status", "2 of 2 reachable");
    a.run_ok(CHECK);

    // This machine has a new address, and so may not read the cluster's API.
    let added = Machine::new("c", &nets[2]);
    added.write("mine.yaml", &format!("{FILE}hosts.c: 203.0.113.3\n"));
    added.wait_output(&format!("{INSTALL} --dry-run"), "Dry run");

    stop(&mut node_b);
    b.run_ok("rm -r /etc/ringrift /var/lib/ringrift-p2p");
    b.run_ok(CHECK);
    b.run_ok(INSTALL);

    // With the whole cluster down, a has its data, and b what a backup holds.
    stop(&mut node_a);
    for machine in [&a, &b] {
        machine.run_ok(CHECK);
        machine.run_ok("./ringrift-p2p setup");
    }
}
