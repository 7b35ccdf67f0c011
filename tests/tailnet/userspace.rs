//! Userspace mode, on some machines or on all.

use core::time::Duration;
use std::thread;

use support::harness::needs;
use support::tailnet::Mode::{self, Kernel, Userspace};
use support::tailnet::Tailnet;
use support::tailnet::cluster::Cluster;

/// Asserts that no node has a warning, and that leadership does not move while peers probe UDP.
#[track_caller]
fn assert_stable(cluster: &Cluster, leader: usize) {
    cluster.make_leader(leader);
    let term = cluster[leader].status()["term"].clone();
    thread::sleep(Duration::from_secs(10));
    assert_eq!(cluster[leader].status()["term"], term, "{}", cluster.logs());
    for node in 0..3 {
        cluster.wait("no problem", || {
            cluster.problems(node)?.iter().all(|code| code == "tailscale_relayed").then_some(())
        });
    }
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn userspace_leader_keeps_lease_among_kernel_peers() {
    let mut cluster = Cluster::new(&[Userspace, Kernel, Kernel], "election: {lease: 2s}");
    cluster.start(0);
    cluster[0].wait_until("curl -s localhost:8770/health");
    (1..3).for_each(|node| cluster.start(node));
    assert_stable(&cluster, 0);
    assert!(!cluster.log(0).contains("foreign address"), "{}", cluster.log(0));
    let check = cluster[0].run("ringrift-p2p check --net");
    assert!(check.contains("proxy"), "{check}");
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn node_leads_while_tailscaled_holds_its_port() {
    let mut cluster = Cluster::new(&[Userspace, Kernel, Kernel], "election: {lease: 2s}");
    (1..3).for_each(|node| cluster.start(node));
    cluster[0].wait_until("ss -Hulpn src 127.0.0.1:8770 | grep tailscaled");
    cluster.start(0);
    assert_stable(&cluster, 0);
    for node in [0, 1, 0] {
        cluster.stop(node);
        cluster.wait_leader();
        cluster.start(node);
        cluster.wait_leader();
    }
}

/// Sets a cluster up with `setup`, and uses every feature on every machine.
fn assert_all_features_work(modes: &[Mode]) {
    needs(&["redis-server"]);
    let mut cluster = Cluster::unconfigured(modes);
    cluster.set_up();
    let _servers: Vec<_> = (0..3)
        .map(|node| {
            let machine = &cluster[node];
            machine.run("! ringrift-p2p voters | grep 192.168");
            let file = "/etc/ringrift/distributed_hosts.yaml";
            machine.run(&format!("echo 'forward: {{16379: 6379}}' >>{file}"));
            // The automatic lease is short enough for a busy machine to move leadership.
            machine.run(&format!("sed -i 's/^election: {{/&lease: 2s, /' {file}"));
            machine.run(&format!("grep 'lease: 2s' {file}"));
            let server = machine.spawn("redis", "redis-server --bind 127.0.0.1 --save ''");
            machine.wait_until(&format!("redis-cli set machine {} | grep OK", machine.name));
            server
        })
        .collect();
    for node in [2, 0, 1] {
        cluster.stop(node);
        cluster.wait_leader();
        cluster.start(node);
        cluster.wait_leader();
    }
    for (node, machine) in cluster.tailnet.machines.iter().enumerate() {
        let successor = cluster[(node + 1) % 3].name;
        cluster.make_leader((node + 2) % 3);
        machine.wait_until(&format!("ringrift-p2p transfer {successor}"));
        machine.run("ringrift-p2p lock -w 30s job -- true");
        machine.run(&format!("ringrift-p2p once {} -- touch ran; test -e ran", machine.name));
        machine
            .wait_until(&format!("timeout 5 redis-cli -p 16379 get machine | grep -x {successor}"));
    }
    assert_stable(&cluster, 0);
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn everything_works_with_all_machines_in_userspace_mode() {
    assert_all_features_work(&[Userspace; 3]);
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn everything_works_in_a_mixed_cluster() {
    assert_all_features_work(&[Kernel, Userspace, Kernel]);
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn another_machine_never_counts_as_local() {
    let mut tailnet = Tailnet::new(&[Userspace, Kernel]);
    let outsider = tailnet.machines.pop().unwrap();
    let mut cluster = Cluster::on(tailnet).with_exec();
    let request = |arguments: &str| {
        let curl = "curl -s -m 20 -w ' %{http_code}' -H 'Host: localhost:8770'";
        outsider.run(&format!("{curl} 100.64.0.1:8770{arguments}"))
    };
    cluster.configure(|machine| format!("tailscale_ip: {}", machine.ip()), "");
    cluster.start_all();
    for path in ["/election/trigger", "/election/drain", "/locks/job"] {
        let response = request(&format!("{path} -X POST"));
        assert!(response.ends_with(" 401") && response.contains("userspace"), "{path}: {response}");
    }
    let status = request("/status");
    assert!(status.ends_with(" 200") && !status.contains("../starts"), "{status}");

    cluster.stop(0);
    cluster.configure(|machine| format!("tailscale_ip: {}", machine.ip()), "http: {readers: []}");
    cluster.start(0);
    cluster[0].wait_until("ringrift-p2p status");
    assert!(request("/status").ends_with(" 401"));
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn missing_proxy_or_key_is_reported() {
    let cluster = Cluster::new(&[Userspace, Kernel], "forward: {16379: 6379}");
    let _node = cluster[0].spawn("node", "ringrift-p2p run");
    cluster.wait_problem(0, "configuration", true);
    let (_, status) = cluster[0].try_run("ringrift-p2p status");
    assert!(status.contains("--proxy") && status.contains("a gossip key"), "{status}");

    let cluster = Cluster::unconfigured(&[Kernel, Userspace]);
    let instructions = cluster[0].run("ringrift-p2p setup");
    let token = support::systemd::machine::join_token(&instructions);
    let (succeeded, output) = cluster[1].try_run(&format!("ringrift-p2p setup --join {token}"));
    assert!(
        !succeeded && output.contains("--proxy") && !output.contains("port is open"),
        "{output}"
    );
}
