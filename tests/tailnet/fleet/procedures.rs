//! What happens to the fleet: the manual's procedures, and faults.

use serde_json::Value;

use super::guide::{CONFIG, FIREWALL, PAGE, install_firewall};
use super::instruments::{Instruments, WINDOW};
use super::site::{Role, Site};
use support::documents::Markdown;
use support::systemd::coordinator::{
    self, SETUP_ARGUMENTS, deploy_command, maintenance_commands, rollback_command, running_version,
    save_count,
};
use support::wait_for;

/// Returns the first shell block in a section of the manual.
fn commands(page: &str, heading: &str) -> String {
    Markdown::read(page).section(heading).block("sh")
}

fn term(site: &Site) -> u64 {
    // A leader that is stopping may exit between the two requests.
    wait_for("the term", || site.wait_leader().status()["term"].as_u64())
}

fn transfer_to(site: &Site, name: &str) {
    let leader = site.wait_leader();
    if leader.name != name {
        leader.run(&format!("ringrift-p2p transfer --to {name}"));
    }
    assert_eq!(site.wait_leader().name, name);
}

/// Waits until both paths work everywhere, which lets the leader drop Tailscale's long lease.
fn wait_short_lease(site: &Site) {
    site.wait_leader()
        .wait_until("curl -s localhost:8770/status | jq -en 'input | .lease_length < 10'");
}

pub fn measure_loss(site: &mut Site, instruments: &mut Instruments) {
    wait_short_lease(site);
    // The estimates need time to forget the restarts of the installation.
    instruments.observe(2 * WINDOW);
    for node in site.nodes() {
        instruments.check_no_loss(&format!("node='{}'", node.name));
    }
}

pub fn check_network(site: &mut Site, instruments: &mut Instruments) {
    for from in [&site["a"], &site["e"]] {
        let output = from.run("ringrift-p2p check --net --json 2>/dev/null");
        let report: Value = serde_json::from_str(&output).expect(&output);
        let findings = report["voters"].as_array().expect(&output);
        assert_eq!(findings.len(), 4, "{output}");
        for finding in findings {
            let to = &site[finding["node_id"].as_str().expect(&output)];
            let reported = finding["rtt_ms"].as_f64().expect(&output);
            let expected = from.plausible_round_trip_ms(to);
            if !expected.contains(&reported) {
                instruments.report(&format!(
                    "the round trip from {} to {} is {reported:.0} ms, not in {expected:?}",
                    from.name, to.name
                ));
            }
        }
    }
}

/// Loses 30% of the datagrams to the worker, and of those from the leader to two followers.
pub fn drop_packets(site: &mut Site, instruments: &mut Instruments) {
    transfer_to(site, "a");
    let from_leader = format!("ip saddr {{ {}, {} }}", site["a"].ip(), site["a"].public_ip());
    // Between voters, a datagram is lost only if both its copies are.
    let faults = [("w1", "", 30), ("b", &from_leader, 55), ("e", &from_leader, 55)];
    for (name, source, percent) in faults {
        site[name].net.nft(&format!(
            "table inet lossy {{ chain input {{ type filter hook input priority 0; \
             {source} udp dport 8770 numgen random mod 100 < {percent} drop; }}; }}"
        ));
    }

    instruments.observe(2 * WINDOW);
    instruments.wait_loss("node='w1'", 0.3);
    instruments.wait_loss("node='a',peer=~'b|e'", 0.3);
    instruments.check_no_loss("node='a',peer=~'c|d'");
    for (name, ..) in faults {
        site[name].net.nft("delete table inet lossy");
    }
}

pub fn measure_round_trips(site: &mut Site, instruments: &mut Instruments) {
    instruments.wait_round_trips(site);
}

pub fn type_runbook(site: &mut Site, _: &mut Instruments) {
    let first_term = term(site);
    for block in Markdown::read("docs/runbook.md").blocks("bash") {
        let output = site.wait_leader().run(&format!("set -o pipefail\n{block}"));
        assert!(!output.contains("leader: no"), "{block}\n{output}");
    }
    assert!(term(site) > first_term, "the runbook's trigger should cause an election");
}

/// Forces a leadership change as the orchestrator's runbook does. Each machine has its own PID
/// namespace.
pub fn kill_leader(site: &mut Site, _: &mut Instruments) {
    let first_term = term(site);
    let leader = site.wait_leader();
    let saves = save_count(leader);
    leader.run("pkill -f p2p_orchestrator");
    wait_for("an election", || (term(site) > first_term).then_some(()));
    assert_eq!(save_count(leader), saves + 1);
}

/// Installs a version on every voter, and runs `command` on the worker. Returns whether it succeeded.
fn deploy(site: &Site, version: &str, command: &str) -> bool {
    for voter in site.voters() {
        coordinator::deploy(voter, version);
    }
    site["w1"].try_run(command).0
}

/// Deploys, rolls back, stops and starts while one voter is off, which must not move leadership.
pub fn operate_work_without_a_voter(site: &mut Site, instruments: &mut Instruments) {
    transfer_to(site, "a");
    site["e"].run("systemctl stop ringrift-p2p");
    let leader = &site["a"];
    let saves = save_count(leader);

    assert!(deploy(site, "2", &deploy_command()));
    assert_eq!(running_version(leader).unwrap(), "2");
    let log = leader.run(&commands(PAGE, "Read the coordinator's log"));
    assert!(log.contains("coordinator 2 started"), "{log}");

    assert!(deploy(site, "1", &rollback_command()));
    assert_eq!(running_version(leader).unwrap(), "1");

    let [begin, end] = maintenance_commands();
    site["b"].run(&begin);
    assert_eq!(save_count(leader), saves + 3);
    instruments.observe(WINDOW);
    assert!(site.voters().all(|voter| running_version(voter).is_none()));
    site["w1"].run("ringrift-p2p status --check && ringrift-p2p lock -w 30s maintenance -- true");

    site["c"].run(&end);
    assert_eq!(running_version(leader).unwrap(), "1");
    let history = site["d"].run("ringrift-p2p history");
    assert!(history.contains("an operator stopped its work"), "{history}");
    site["e"].run("systemctl start ringrift-p2p");
}

pub fn deploy_broken_version(site: &mut Site, instruments: &mut Instruments) {
    assert!(!deploy(site, "broken", &deploy_command()));
    instruments.wait_alert("LeaderUnhealthy");
    site["w1"].wait_until("! ringrift-p2p status --check");

    assert!(deploy(site, "2", &rollback_command()));
}

pub fn restart_nodes(site: &mut Site, _: &mut Instruments) {
    let config = site["a"].run(&format!("cat {CONFIG}"));
    site.workstation().change_setting(&format!("{config}\nvoters_replace_after: 20m"));
}

pub fn update_tailscale(site: &mut Site, instruments: &mut Instruments) {
    wait_short_lease(site);
    let first_term = term(site);
    for voter in site.voters() {
        voter.run("systemctl stop tailscaled; sleep 3; systemctl start tailscaled");
        site["monitor"].wait_until(&format!("curl -sf -m 1 {}:8770/ready", voter.ip()));
    }
    if term(site) != first_term {
        instruments.report("the leader did not keep its lease");
    }
}

pub fn reboot_leader(site: &mut Site, instruments: &mut Instruments) {
    let name = site.wait_leader().name;
    let script = commands("docs/operations.md", "Reboot a machine");
    site[name].run(script.strip_suffix("sudo reboot\n").expect(&script));
    // The network namespace outlives the reboot.
    site[name].run("nft delete table inet ringrift");
    site.reboot(name);
    site[name].wait_until("nft list table inet ringrift");

    assert_ne!(site.wait_leader().name, name);
    instruments.wait_alert("Drained");
    site[name].run("ringrift-p2p resume");

    // Tailscale can take 20 s to reach a peer again, which the next step must not be blamed for.
    for node in site.nodes() {
        site[name].wait_until(&format!("curl -sf -m 1 {}:8770/ready", node.ip()));
    }
}

pub fn cut_off_leader(site: &mut Site, instruments: &mut Instruments) {
    let name = site.wait_leader().name;
    site.set_connected(name, false);
    wait_for("the coordinator to move", || site.coordinator().filter(|host| host.name != name));
    instruments.wait_alert("NodeAbsent");
    site.set_connected(name, true);
}

pub fn lose_worker(site: &mut Site, instruments: &mut Instruments) {
    site.lose("w1");
    instruments.wait_alert("NotScraped");
    let leader = site.wait_leader();
    leader.wait_until("sleep 0.5; ringrift-p2p members --label role=worker --state dead | grep w1");
    leader.run("ringrift-p2p voters remove w1");
}

/// Loses the leader `c` for good, and follows "Replace a machine".
pub fn replace_lost_leader(site: &mut Site, instruments: &mut Instruments) {
    transfer_to(site, "c");
    let old_address = site["c"].public_ip();
    site.lose("c");
    let leader = site.wait_leader();
    instruments.wait_alert("NodeAbsent");
    instruments.observe(4);
    instruments.check_dashboard(site, Some(leader));

    let config = site["a"].run(&format!("cat {CONFIG}"));
    let hosts = "\nhosts:\n  f: {address: [100.64.0.8, 198.18.0.8]}\n";
    let config = config.replace("\nhosts:\n", hosts);
    site.workstation().try_change_setting(&config, "--without c").unwrap();

    site.boot("f", Role::Voter, 40);
    let a = &site["a"];
    let new = &site["f"];
    assert!(hosts.contains(&new.ip()));
    let firewall = a.run(&format!("cat {FIREWALL}")).replace(&old_address, &new.public_ip());
    for voter in site.voters() {
        install_firewall(voter, &firewall);
    }
    coordinator::install(new);

    let token = a.run("ringrift-p2p invite --quiet");
    let join = commands("docs/operations.md", "Replace a machine").replace("TOKEN", &token);
    new.run(&format!("{} {SETUP_ARGUMENTS}", join.trim()));
    transfer_to(site, "f");
    wait_short_lease(site);
}
