//! A configuration that lists host names: machines recognize their own, and can invite others.

use serde_json::json;

use super::machine::{Machine, stop};
use super::{CONFIG, require_tools};
use support::bridge::bridged_hosts;
use support::process::Process;
use support::wait_for;

const KEY: &str = "gossip: {key_file: /etc/ringrift/keys}\n";

/// Gives the machine a key and `config`. As on Debian, its own name resolves to a loopback address.
fn configure(machine: &Machine, config: &str) {
    machine.write(CONFIG, config);
    machine.write("/etc/ringrift/keys", &"7".repeat(64));
    machine.run_ok("chmod 600 /etc/ringrift/keys");
    let own_name = machine.run_ok("hostname");
    let hosts =
        "10.99.0.1 a\n10.99.0.2 b\n".lines().filter(|line| !line.ends_with(own_name.trim()));
    let hosts = hosts.collect::<Vec<_>>().join("\n");
    machine.write("/etc/hosts", &format!("127.0.1.1 {own_name}{hosts}\n"));
}

/// Installs a `tailscale` command that reports these machines at 100.64.0.N, the local one first.
fn fake_tailnet(machine: &Machine, names: &[(&str, u8)]) {
    let mut status = json!({"BackendState": "Running", "MagicDNSSuffix": "test.ts.net"});
    for (index, (name, octet)) in names.iter().enumerate() {
        let entry = if index == 0 { &mut status["Self"] } else { &mut status["Peer"][*name] };
        entry["DNSName"] = json!(format!("{name}.test.ts.net."));
        entry["TailscaleIPs"] = json!([format!("100.64.0.{octet}")]);
    }
    machine.write("tailscale", &format!("#!/bin/sh\necho '{status}'\n"));
    machine.run_ok("install tailscale /usr/local/bin");
}

#[test]
fn host_name_does_not_overrule_tailscale() {
    require_tools();
    let (_hub, nets) = bridged_hosts(1);
    let twin = Machine::new("b", &nets[0]);
    configure(&twin, "voters: [b]\n");
    fake_tailnet(&twin, &[("b-1", 3), ("b", 2)]);

    for run in ["./ringrift-p2p run --data-dir /mnt/data", "./ringrift-p2p run"] {
        for command in [run, "./ringrift-p2p check", "./ringrift-p2p setup"] {
            let (succeeded, output) = twin.run(&format!("timeout 10 {command}"));
            assert!(!succeeded && output.contains("`--node b`"), "{command}: {output}");
        }

        // After one start under that name, the vote store vouches for it.
        for option in ["--node b", ""] {
            let command = twin.command(&format!("{run} {option}"));
            let mut node = Process::start(command, &twin.shared_path(""), "node");
            twin.wait_leader("b");
            stop(&mut node);
        }
    }
}

#[test]
fn host_name_identifies_the_node_for_every_command() {
    require_tools();
    let (_hub, nets) = bridged_hosts(1);
    let b = Machine::new("B.example.com", &nets[0]);
    b.write(CONFIG, "voters: [b]\nhosts: {a: {port: 9001}, b: {port: 9002}}\n");
    assert!(b.run_ok("./ringrift-p2p check").contains("b (voter)"));
    let _node = b.start("./ringrift-p2p run");
    b.wait_leader("b");

    // A release that ignores the host name needs this file.
    b.run_ok("./ringrift-p2p setup");
    assert_eq!(b.run_ok("cat /etc/ringrift/node-id"), "b\n");
}

#[test]
fn host_name_changes_neither_the_name_nor_the_file() {
    require_tools();
    let (_hub, nets) = bridged_hosts(1);
    let b = Machine::new("b", &nets[0]);
    b.write(
        CONFIG,
        "voters: [a]\nhosts: {a: {address: 10.99.0.50, bind: 0.0.0.0, bind_wait: 60}, b: {}}\n",
    );
    let mut node = b.start("./ringrift-p2p run");
    wait_for("the node to wait", || node.log().contains("waiting for this node's").then_some(()));
    nets[0].ip("addr add 10.99.0.50/24 dev eth0");
    b.wait_output("curl -s localhost:8770/status", r#""node_id":"a""#);
    stop(&mut node);

    // The address is too late for the next start.
    nets[0].ip("addr del 10.99.0.50/24 dev eth0");
    b.run_ok(&format!("sed -i 's/, bind_wait: 60//' {CONFIG}"));
    assert!(b.run("timeout 10 ./ringrift-p2p run").1.contains("cannot determine this node's name"));

    b.write(CONFIG, "voters: [b]\n");
    b.write("config/distributed_hosts.yaml", "voters: [x]\n");
    assert!(b.run_ok("./ringrift-p2p check").starts_with("valid     config/"));
}

#[test]
fn worker_joins_and_voter_is_rebuilt() {
    require_tools();
    let (_hub, nets) = bridged_hosts(3);
    let [a, b, worker] = [0, 1, 2].map(|index| Machine::new(["a", "b", "w"][index], &nets[index]));
    let config = format!("voters: [a, b]\nhosts: {{b: {{gpu: H100}}}}\n{KEY}");
    let [_node_a, mut node_b] = [&a, &b].map(|voter| {
        configure(voter, &config);
        voter.start("./ringrift-p2p run")
    });
    a.wait_leader("b");

    // The worker cannot resolve the names.
    let join = a.join_option();
    assert!(join.starts_with("--join 10.99.0.1/"), "{join}");
    let mut worker_node = worker.set_up(&format!("{join} --non-voting"));
    worker.restart(&mut worker_node);
    worker.wait_leader("b");

    let mistyped = "./ringrift-p2p setup --join 10.99.0.1/mmzh-654a-3n9v-3whe-9pqc";
    for member in [&b, &worker] {
        member.assert_refused(mistyped, "already in that machine's cluster");
    }

    stop(&mut node_b);
    b.run_ok("rm -r /etc/ringrift /var/lib/ringrift-p2p");
    b.run_ok(&format!("./ringrift-p2p setup {join}"));
    assert_eq!(b.run_ok(&format!("cat {CONFIG}")), config);
}

#[test]
fn invite_names_the_change_that_admits_a_machine() {
    require_tools();
    let (_hub, nets) = bridged_hosts(1);
    let a = Machine::new("a", &nets[0]);
    let voter = "voters: [a]\nhosts: {a: 10.99.0.1}\n";
    configure(&a, voter);
    let mut node = a.start("./ringrift-p2p run");
    a.wait_leader("a");

    for (settings, advice) in [
        (String::new(), KEY.trim()),
        (String::new(), "under `hosts`"),
        ("membership.open: true".to_owned(), "--config FILE --node NAME"),
        (format!("{KEY}gossip.plaintext: accept"), "remove `gossip.plaintext`"),
        (KEY.to_owned(), "still accepts unencrypted gossip"),
    ] {
        a.write(CONFIG, &format!("{voter}{settings}"));
        let (succeeded, output) = a.run("./ringrift-p2p invite");
        assert!(!succeeded && output.contains(advice), "{settings}: {output}");
    }

    a.write(CONFIG, &format!("{voter}{KEY}membership.open: false"));
    stop(&mut node);
    let _node = a.start("./ringrift-p2p run");
    a.wait_leader("a");
    assert!(a.run_ok("./ringrift-p2p invite").contains("`membership.open: true`"));
}

#[test]
fn listed_address_gets_no_second_name_by_default() {
    require_tools();
    let (_hub, nets) = bridged_hosts(2);
    let [a, worker] = [0, 1].map(|index| Machine::new(["a", "w"][index], &nets[index]));
    for address in ["10.99.0.2", "b", "[10.98.0.2, 10.99.0.2]"] {
        let hosts = format!("hosts: {{a: 10.99.0.1, gpu: {{address: {address}}}}}");
        configure(&a, &format!("voters: [a]\n{hosts}\n{KEY}"));
        let mut node = a.start("./ringrift-p2p run");
        a.wait_leader("a");

        let join = format!("./ringrift-p2p setup {}", a.join_option());
        worker.assert_refused(&join, "`--node gpu`");
        for name in ["gpu", "w"] {
            worker.run_ok(&format!("{join} --node {name} --dry-run"));
        }
        stop(&mut node);
    }
}

#[test]
fn voter_restarts_without_its_first_address() {
    require_tools();
    let (_hub, nets) = bridged_hosts(1);
    let voter = Machine::new("rented", &nets[0]);
    let hosts = "hosts: {a: {address: [100.64.0.1, 10.99.0.1]}}";
    configure(&voter, &format!("voters: [a]\n{hosts}\n{KEY}"));
    let (succeeded, output) = voter.run("timeout 10 ./ringrift-p2p run");
    assert!(!succeeded && output.contains("cannot determine this node's name"), "{output}");

    voter.run_ok("ip address add 100.64.0.1/32 dev lo");
    let mut node = voter.start("./ringrift-p2p run");
    voter.wait_leader("a");
    stop(&mut node);

    voter.run_ok("ip address delete 100.64.0.1/32 dev lo");
    let _node = voter.start("./ringrift-p2p run");
    voter.wait_leader("a");
}
