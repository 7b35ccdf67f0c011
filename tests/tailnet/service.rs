//! The recipe in `docs/tailscale.md` that points a Tailscale Service at `forward`.
//!
//! In production, Tailscale's coordination server chooses the host of a Service. The test server
//! cannot, so the test chooses the host itself.

use support::documents::Markdown;
use support::harness::needs;
use support::tailnet::Mode::Kernel;
use support::tailnet::Tailnet;
use support::tailnet::cluster::Cluster;

/// Returns the recipe's first code block in `language`.
fn recipe(language: &str) -> String {
    let section = Markdown::read("docs/tailscale.md").section("One address for the leader");
    section.block(language).replace("sudo ", "")
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn service_reaches_leader_through_any_host() {
    needs(&["redis-server"]);
    // The fourth machine is a client without a node.
    let mut tailnet = Tailnet::new(&[Kernel; 4]);
    let client = tailnet.machines.pop().unwrap();
    let mut cluster = Cluster::on(tailnet);
    cluster.configure(|machine| format!("tailscale_ip: {}", machine.ip()), &recipe("yaml"));
    let route_to = |cluster: &Cluster, host: &str| {
        let path = format!("/test/service?name=svc:redis&ip=100.100.7.7&host={host}");
        assert!(cluster.tailnet.control("POST", &path));
    };
    route_to(&cluster, "c");
    let _servers = [0, 1, 2].map(|node| {
        let machine = &cluster[node];
        let server = machine.spawn("redis", "redis-server --bind 127.0.0.1 --save ''");
        machine.wait_until(&format!("redis-cli set machine {} | grep OK", machine.name));
        machine.run(&recipe("sh"));
        server
    });
    // Real Services need no such flag; the test server announces them as subnet routes.
    client.run("tailscale set --accept-routes");
    cluster.start_all();
    for (host, leader) in [("c", 0), ("c", 1), ("a", 1), ("a", 0)] {
        route_to(&cluster, host);
        cluster.make_leader(leader);
        let name = cluster[leader].name;
        client.wait_until(&format!(
            "timeout 3 redis-cli -h 100.100.7.7 get machine | grep -x {name}"
        ));
    }
}
