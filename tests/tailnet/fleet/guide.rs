//! Follows `docs/fleet.md`.

use super::site::{Host, Role, Site};
use support::documents::{Markdown, all_blocks};
use support::systemd::coordinator::{
    self, deploy_command, maintenance_commands, rollback_command, running_version,
};

pub const PAGE: &str = "docs/fleet.md";

pub const CONFIG: &str = "/etc/ringrift/distributed_hosts.yaml";
pub const FIREWALL: &str = "/etc/ringrift.nft";

/// The voters and their latencies in milliseconds, which add up to round trips of 20 to 150 ms.
const VOTERS: [(&str, u64); 5] = [("a", 10), ("b", 10), ("c", 40), ("d", 75), ("e", 75)];

/// Returns the guide's code blocks, with the public addresses of the test bed.
pub fn blocks<const N: usize>(language: &str) -> [String; N] {
    all_blocks(PAGE, language).map(|block| block.replace("203.0.113.", "198.18.0."))
}

/// Builds the fleet from empty machines.
pub fn follow() -> Site {
    // `coordinator::install`, `inventory`, the procedures and the slow tests run the other blocks.
    let [
        _,
        _,
        create,
        restart,
        join,
        inspect,
        _,
        _,
        join_worker,
        list_workers,
        find_coordinator,
        _,
        _,
        _,
        monitor,
        check_targets,
        _,
        _,
        _,
        _,
        _,
        _,
    ] = blocks("sh");
    let [firewall] = blocks("nft");
    let [hosts, _, scrape_config] = blocks("yaml");
    let [last_report] = blocks("text");

    let mut site = Site::new();
    for (name, latency) in VOTERS {
        site.boot(name, Role::Voter, latency);
    }
    site.boot("w1", Role::Worker, 30);
    site.boot("monitor", Role::Monitor, 10);
    for node in site.nodes() {
        install_firewall(node, &firewall);
    }
    for voter in site.voters() {
        coordinator::install(voter);
    }

    let a = &site["a"];
    let instructions = a.run(&create);
    let join = join.replace("TOKEN", support::systemd::machine::join_token(&instructions));
    assert!(instructions.contains(&join), "{instructions}");

    let config = a.run(&format!("cat {CONFIG}"));
    let old_hosts = "hosts:\n  a: {address: 100.64.0.1}\n";
    assert!(config.contains(old_hosts), "{config}");
    a.write(CONFIG, &config.replace(old_hosts, &hosts));
    a.run(&restart);

    let reports: Vec<String> = site.voters().skip(1).map(|voter| voter.run(&join)).collect();
    assert!(reports[1].contains("The voters are a, b and c"), "{}", reports[1]);
    assert!(reports[2].contains("d will vote once"), "{}", reports[2]);
    assert!(reports[3].contains(last_report.trim()), "{}", reports[3]);

    a.run(&inspect);

    site["w1"].run(&join_worker.replace("TOKEN", &a.run("ringrift-p2p invite --quiet")));
    site.wait_leader().wait_until(&format!("[ \"$({list_workers})\" = w1 ]"));
    assert_eq!(site["w1"].run(&find_coordinator), "1");

    // Sample more often than the guide does, to see every alert that unlucky timing could raise.
    let server = &site["monitor"];
    let config = scrape_config.replace("15s", "2s") + "global: {evaluation_interval: 2s}";
    server.write("/etc/prometheus/prometheus.yml", &config);
    server.run("rm -rf /var/lib/prometheus/metrics2/*");
    server.run(&monitor);
    server.wait_until(&format!("[ \"$({} | grep -c ' up$')\" = 6 ]", check_targets.trim()));
    server.assert_fails(&format!("curl -sS -m 1 {}:8770/health", a.public_ip()), "(28)");
    site
}

/// Installs `rules` and their unit, and checks what a mistake in them does.
pub fn install_firewall(host: &Host, rules: &str) {
    let commands = Markdown::read(PAGE).block_with("sh", "ringrift-firewall");
    host.run("nft add table inet other");
    host.write(FIREWALL, &rules.replace("accept", "acept"));
    host.assert_fails(&commands, "ringrift-firewall.service failed");

    host.write(FIREWALL, rules);
    host.run(&commands);
    host.run("nft delete table inet other");
}

/// Unlike `instruments_match_the_operations`, this is short enough to repeat on Debian 13.
#[test]
#[ignore = "takes two minutes: .ci/run fleet"]
fn every_section_works() {
    let site = follow();
    let worker = &site["w1"];
    site["monitor"]
        .wait_until(r#"curl -s 'localhost:9090/api/v1/query?query=sum(up)' | grep '"6"'"#);

    for (version, command) in [("2", deploy_command()), ("1", rollback_command())] {
        for voter in site.voters() {
            coordinator::deploy(voter, version);
        }
        worker.run(&command);
        assert_eq!(running_version(site.wait_leader()).unwrap(), version);
    }
    let read_log = Markdown::read(PAGE).section("Read the coordinator's log").block("sh");
    let log = site.wait_leader().run(&read_log);
    assert!(log.contains("coordinator 1 started"), "{log}");

    let [begin, end] = maintenance_commands();
    worker.run(&begin);
    assert!(site.voters().all(|voter| running_version(voter).is_none()));
    worker.run(&end);
    site.wait_leader();
}
