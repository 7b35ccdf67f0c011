//! Follows `docs/fleet.md`.

use super::site::{Host, Role, Site};
use support::documents::all_blocks;

const PAGE: &str = "docs/fleet.md";

pub const CONFIG: &str = "/etc/ringrift/distributed_hosts.yaml";
pub const FIREWALL: &str = "/etc/ringrift.nft";

/// The voters and their latencies in milliseconds, which add up to round trips of 20 to 150 ms.
const VOTERS: [(&str, u64); 5] = [("a", 10), ("b", 10), ("c", 40), ("d", 75), ("e", 75)];

/// Returns the guide's code blocks, with the public addresses of the test bed.
fn blocks<const N: usize>(language: &str) -> [String; N] {
    all_blocks(PAGE, language).map(|block| block.replace("203.0.113.", "198.18.0."))
}

/// Builds the fleet from empty machines.
pub fn follow() -> Site {
    let [load_firewall, create, join, restart, inspect, join_worker, list_workers, monitor] =
        blocks("sh");
    let [firewall] = blocks("nft");
    let [hosts, scrape_config] = blocks("yaml");
    let [last_report] = blocks("text");

    let mut site = Site::new();
    for (name, latency) in VOTERS {
        site.boot(name, Role::Voter, latency);
    }
    site.boot("w1", Role::Worker, 30);
    site.boot("monitor", Role::Monitor, 10);
    for node in site.nodes() {
        node.write(FIREWALL, &firewall);
        node.run(&load_firewall);
    }

    let a = &site["a"];
    let instructions = a.run(&create);
    let token = instructions.split_whitespace().skip_while(|word| *word != "--join").nth(1);
    let join = join.replace("TOKEN", token.expect(&instructions));
    let reports: Vec<String> = site.voters().skip(1).map(|voter| voter.run(&join)).collect();
    assert!(reports[1].contains("The voters are a, b and c"), "{}", reports[1]);
    assert!(reports[3].contains(last_report.trim()), "{}", reports[3]);

    for voter in site.voters() {
        let config = voter.run(&format!("cat {CONFIG}"));
        let old_hosts = "hosts:\n  a: {address: 100.64.0.1}\n";
        assert!(config.contains(old_hosts), "{config}");
        voter.write(CONFIG, &config.replace(old_hosts, &hosts));
        install_coordinator(voter);
    }
    for voter in site.voters() {
        voter.run(&restart);
    }
    a.run(&inspect);

    site["w1"].run(&join_worker.replace("TOKEN", &a.run("ringrift-p2p invite --quiet")));
    site.wait_leader().wait_until(&format!("[ \"$({list_workers})\" = w1 ]"));

    // Sample more often than the guide does, to see every alert that unlucky timing could raise.
    let server = &site["monitor"];
    let config = scrape_config.replace("15s", "2s") + "global: {evaluation_interval: 2s}";
    server.write("/etc/prometheus/prometheus.yml", &config);
    server.run("rm -rf /var/lib/prometheus/metrics2/*");
    server.run(&monitor);
    server.assert_fails(&format!("curl -sS -m 1 {}:8770/health", a.public_ip()), "(28)");
    site
}

/// Installs the coordinator and its drop-in, as `systemctl edit` would.
pub fn install_coordinator(voter: &Host) {
    let [drop_in] = blocks("ini");
    voter.install("coordinator", "while sleep 3600; do :; done");
    voter.write("/etc/systemd/system/ringrift-p2p.service.d/override.conf", &drop_in);
    voter.run("systemctl daemon-reload");
}
