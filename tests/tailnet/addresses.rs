//! Nodes find, keep and bind their Tailscale addresses.

use core::time::Duration;

use support::tailnet::Machine;
use support::tailnet::Mode::{Kernel, Userspace};
use support::tailnet::cluster::Cluster;

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn tailscaled_restart_keeps_voter_address() {
    let mut cluster = Cluster::unconfigured(&[Kernel; 3]);
    cluster.set_up();
    // Only a leader updates its own address in the voter set, so restart Tailscale on the leader.
    cluster.make_leader(1);
    cluster[1].restart_tailscaled(Duration::from_secs(4));
    cluster.make_leader(0);
    cluster.make_leader(1);
    for machine in &cluster.tailnet.machines {
        let voters = machine.run("ringrift-p2p voters");
        assert!(voters.contains("100.64.0.2") && !voters.contains("192.168"), "{voters}");
    }
}

/// The system resolver cannot resolve these names, and no node is given `--node`.
#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn magic_dns_names_identify_nodes_and_get_the_long_lease() {
    let mut cluster = Cluster::unconfigured(&[Kernel; 3]).with_exec();
    let entry = |name| match name {
        "b" => "address: b.test.ts.net".to_owned(),
        _ => format!("address: {name}, bind: tailscale"),
    };
    // A LAN in the same range must not hide the tailnet.
    for machine in &cluster.tailnet.machines {
        machine.net.ip("address add 100.64.9.9/16 dev eth0");
    }
    cluster.configure(|machine| entry(machine.name), "");
    let leader = cluster.start_all();
    assert_eq!(cluster[leader].status()["lease_length"], 11.0);
    assert!(cluster[0].run("ringrift-p2p check").contains("a (voter)"));
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn bind_tailscale_waits_for_the_daemon_and_keeps_localhost_but_not_the_lan() {
    let mut cluster = Cluster::unconfigured(&[Kernel; 3]);
    cluster.configure(|machine| format!("tailscale_ip: {}, bind: tailscale", machine.ip()), "");
    cluster[0].stop_tailscaled();
    cluster.start(0);
    cluster.wait("the node to wait for its address", || {
        cluster.log(0).contains("waiting for this node's address").then_some(())
    });
    cluster[0].start_tailscaled();
    (1..3).for_each(|node| cluster.start(node));
    cluster.wait_leader();
    cluster[0].restart_tailscaled(Duration::from_secs(2));
    cluster[1].wait_until("curl -s -m 2 100.64.0.1:8770/health");
    cluster[0].run("curl -s localhost:8770/health; ! curl -s 192.168.1.10:8770/health");
}

/// Registers the machine as a new one, and returns the address that Tailscale assigns to it.
pub(crate) fn register_again(machine: &mut Machine) -> String {
    let old_ip = machine.run("tailscale ip -4");
    machine.stop_tailscaled();
    machine.run("rm -r /var/lib/tailscale");
    machine.start_tailscaled();
    machine.log_in();
    let ip = machine.run("tailscale ip -4");
    assert_ne!(ip, old_ip);
    ip
}

/// Prepares three voters whose file has MagicDNS names and a gossip key.
fn named_cluster() -> Cluster {
    let cluster = Cluster::unconfigured(&[Kernel; 3]);
    let key_file = cluster.tailnet.shared("keys");
    cluster[0].run("umask 077; ringrift-p2p keygen >../keys");
    let settings = format!("gossip.key_file: {}", key_file.display());
    cluster.configure(|machine| format!("address: {}", machine.name), &settings);
    cluster
}

/// GCP's images map a machine's own name to its private address.
#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn invite_ignores_the_private_address_in_etc_hosts() {
    let mut cluster = named_cluster();
    for (number, machine) in (1..).zip(&cluster.tailnet.machines) {
        machine.run(&format!("echo 192.168.{number}.10 {} >>/etc/hosts", machine.name));
    }
    cluster.start_all();
    for machine in &cluster.tailnet.machines {
        machine.wait_until(&format!("ringrift-p2p invite --quiet | grep -F {}/", machine.ip()));
    }
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn rebuilt_voter_is_found_although_tailscale_renames_it() {
    let mut cluster = named_cluster();
    cluster.start_all();

    // The test's coordination server does not add the suffix itself.
    cluster.stop(2);
    cluster[2].run("hostname c-1; rm -r /var/lib/ringrift-p2p; echo c >/etc/ringrift/node-id");
    let ip = register_again(&mut cluster[2]);
    cluster.start(2);
    wait_advertised(&cluster, 2, &ip);
    for node in 0..3 {
        cluster.wait_problem(node, "tailscale_misnamed", true);
        assert_eq!(cluster[node].json("GET", 8770, "/leader")["address"], format!("{ip}:8770"));
    }
}

/// Waits until a node gives `ip` as its address, and the voter set has it too.
fn wait_advertised(cluster: &Cluster, node: usize, ip: &str) {
    cluster[node].wait_until(&format!("ringrift-p2p invite --quiet | grep -F {ip}/"));
    cluster.make_leader(node);
    for route in ["leader", "members", "sd"] {
        cluster[node].wait_until(&format!("curl -s localhost:8770/{route} | grep -F {ip}:8770"));
    }
    cluster[0].wait_until(&format!("ringrift-p2p voters export | grep -Fw {ip}"));
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn node_follows_a_new_tailscale_address() {
    let mut cluster = Cluster::unconfigured(&[Kernel; 3]);
    // Without tailscaled, the tailnet is routed from an Ethernet address in its own range.
    cluster[2].net.ip("address add 100.64.9.9/10 dev eth0");
    cluster.set_up();
    let ip = register_again(&mut cluster[2]);
    wait_advertised(&cluster, 2, &ip);
    assert!(!cluster.log(2).contains("100.64.9.9"), "{}", cluster.log(2));

    cluster.stop(2);
    let ip = register_again(&mut cluster[2]);
    cluster.start(2);
    wait_advertised(&cluster, 2, &ip);
    cluster[2].run(&format!("ringrift-p2p setup; grep -Fw {ip} /etc/ringrift/node.json"));
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn node_follows_a_new_tailscale_address_in_userspace_mode() {
    let mut cluster = Cluster::unconfigured(&[Kernel, Kernel, Userspace]);
    cluster.set_up();
    let ip = register_again(&mut cluster[2]);
    wait_advertised(&cluster, 2, &ip);
}
