//! How nodes interpret their machines' addresses.

use super::super::hosts::bridged_hosts;
use super::machine::Machine;
use super::{CONFIG, require_tools};
use crate::support::process::Process;
use crate::support::wait_for;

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
