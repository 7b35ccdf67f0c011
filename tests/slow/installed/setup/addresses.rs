//! How nodes interpret their machines' addresses.

use super::machine::{Machine, stop};
use super::{CONFIG, require_tools};
use support::bridge::bridged_hosts;
use support::process::Process;
use support::wait_for;

#[test]
fn lan_in_the_shared_range_has_a_short_lease_and_virtual_ips() {
    require_tools();
    let (_hub, nets) = bridged_hosts(3);
    for (number, net) in (1..).zip(&nets) {
        net.ip(&format!("addr add 100.70.0.{number}/24 dev eth0"));
    }
    let [a, b, c] = [0, 1, 2].map(|index| Machine::new(["a", "b", "c"][index], &nets[index]));
    let output = a.run_ok("./ringrift-p2p setup --new-cluster --address 100.70.0.1");
    a.run_ok(&format!("sed -i '$a election.lease_memory: long' {CONFIG}"));
    let _node_a = a.start(&output);
    a.wait_leader("a\n");
    let _nodes = [&b, &c].map(|machine| machine.set_up(&a.join_option()));
    a.wait_output("ringrift-p2p voters", "survives 1 more failure");
    wait_for("the lease of a LAN", || {
        let status = a.run_ok("curl -s localhost:8770/status");
        let status: serde_json::Value = serde_json::from_str(&status).ok()?;
        (status["lease_length"].as_f64()? < 10.0).then_some(())
    });

    let lock = "env -u INVOCATION_ID ringrift-p2p lock web --address";
    let _holder =
        Process::start(a.command(&format!("{lock} 100.70.0.100")), &a.shared_path(""), "lock");
    a.wait_output("ip address show eth0", "100.70.0.100");
    assert!(a.run(&format!("{lock} 100.99.0.100")).1.contains("cannot move"));
    a.run_ok(&format!("sed -i '$a address: 100.70.0.101' {CONFIG}"));
    a.run_ok("ringrift-p2p check");
    a.run_ok(&format!("sed -i s/100.70.0.101/100.99.0.101/ {CONFIG}"));
    assert!(a.run("ringrift-p2p check").1.contains("cannot move"));
}

/// Waits until a node gives `ip` as its own address.
fn wait_advertised(machine: &Machine<'_>, ip: &str) {
    machine.wait_output("curl -s localhost:8770/members", &format!("{ip}:8770"));
    machine.wait_output("curl -s localhost:8770/sd", &format!("{ip}:8770"));
}

#[test]
fn nodes_follow_a_late_network_and_a_new_address() {
    require_tools();
    let (_hub, nets) = bridged_hosts(2);
    for net in &nets {
        net.ip("link add uplink up type veth peer name router");
        net.ip("link set router up");
        net.ip("addr add 192.168.0.5/24 dev uplink");
        net.ip("route add default via 192.168.0.1");
    }
    let [a, b] = [("a", &nets[0]), ("b", &nets[1])].map(|(name, net)| Machine::new(name, net));
    let mut node_a = a.set_up("--new-cluster --address 10.99.0.1");
    stop(&mut b.set_up(&a.join_option()));
    stop(&mut node_a);
    // Without its saved address, `b` depends on the routes, as a node with `run --join` does.
    b.run_ok("rm /etc/ringrift/node.json");
    for net in &nets {
        net.ip("-4 addr flush dev eth0");
    }
    let _node_a = a.start("ringrift-p2p run");
    let _node_b = Process::start(b.command("ringrift-p2p run --node b"), &b.shared_path(""), "b");
    wait_advertised(&a, "192.168.0.5");
    wait_advertised(&b, "192.168.0.5");

    nets[1].ip("addr add 10.99.0.2/24 dev eth0");
    for ip in ["10.99.0.1", "10.99.0.77"] {
        nets[0].ip("-4 addr flush dev eth0");
        nets[0].ip(&format!("addr add {ip}/24 dev eth0"));
        wait_advertised(&a, ip);
        a.wait_output("curl -s localhost:8770/leader", &format!("{ip}:8770"));
        a.wait_output("ringrift-p2p voters export", ip);
        assert!(a.join_option().starts_with(&format!("--join {ip}/")));
        wait_advertised(&b, "10.99.0.2");
    }
}

#[test]
fn join_that_reaches_nobody_names_the_stored_address_and_a_working_remedy() {
    require_tools();
    let (_hub, nets) = bridged_hosts(2);
    // The machines share only a network that `a` does not advertise.
    nets[0].ip("addr add 10.8.0.1/24 dev eth0");
    nets[1].ip("-4 addr flush dev eth0");
    nets[1].ip("addr add 10.8.0.2/24 dev eth0");
    let [a, b] = [("a", &nets[0]), ("b", &nets[1])].map(|(name, net)| Machine::new(name, net));
    let mut node_a = a.set_up("--new-cluster --address 10.99.0.1");
    let edited_join =
        format!("./ringrift-p2p setup {}", a.join_option().replace("10.99.0.1", "10.8.0.1"));
    let mut node_b = b.start(&b.run_ok(&edited_join));
    b.wait_output("curl -s localhost:8770/status", "node_id");

    // Without systemd, `setup` waits for the cluster only if the node is already running.
    let (succeeded, output) = b.run(&edited_join);
    assert!(!succeeded, "{output}");
    for part in ["a at 10.99.0.1:8770", "`setup --address IP`", "setup --remove --purge`"] {
        assert!(output.contains(part), "{output}");
    }

    stop(&mut node_a);
    let _node_a = a.set_up("--address 10.8.0.1");
    stop(&mut node_b);
    b.run_ok("ringrift-p2p setup --remove --purge");
    let _node_b = b.set_up(&a.join_option());
    b.wait_leader("a");
}

#[test]
fn partitioned_voter_that_repeats_its_join_is_not_advised_to_purge() {
    require_tools();
    let (hub, nets) = bridged_hosts(3);
    let [a, b, c] = [0, 1, 2].map(|index| Machine::new(["a", "b", "c"][index], &nets[index]));
    let _node_a = a.set_up("--new-cluster");
    let join_option = a.join_option();
    let _nodes = [&b, &c].map(|machine| machine.set_up(&join_option));
    c.wait_output("ringrift-p2p voters", "survives 1 more failure");

    hub.set_forwarding(2, false);
    wait_for("the loss of the leader", || (!c.run("ringrift-p2p leader").0).then_some(()));
    let (succeeded, output) = c.run(&format!("./ringrift-p2p setup {join_option}"));
    assert!(!succeeded && output.contains("the cluster is not ready"), "{output}");
    assert!(!output.contains("--purge"), "{output}");
    // With a live peer, the voter set would not be the only reason to withhold that advice.
    let status = c.run_ok("curl -s localhost:8770/status");
    assert!(status.contains("\"alive_peers\":0"), "{status}");
}
