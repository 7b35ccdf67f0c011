//! Follows the advice of `docs/recovery.md` for lost voters that cannot be wiped, and then boots them.
//! They have no Tailscale, but still reach each other at their public addresses.

use super::guide::{CONFIG, PAGE, blocks, install_firewall};
use super::site::{Host, Role, Site};
use support::documents::Markdown;
use support::systemd::coordinator::{self, SETUP_ARGUMENTS, running_version};
use support::wait_for;

const COPY: &str = "distributed_hosts.yaml";

const FIRST_VOTERS: &str = r#"["a=100.64.0.1:8770","b=100.64.0.2:8770","c=100.64.0.3:8770"]"#;

#[test]
#[ignore = "takes two minutes: .ci/run fleet"]
fn old_key_keeps_lost_voters_out_after_a_rescue() {
    let mut site = build_fleet();
    let lost = ["b", "c"].map(|name| site.lose_and_delete_device(name));

    let a = &site["a"];
    a.wait_until("ringrift-p2p voters | grep 'voters rescue --lost b,c'");
    let rescue = recovery_commands("--lost a,b").replace("a,b", "b,c");
    a.run(&format!("{rescue} --yes-these-are-off b,c,workers"));
    a.wait_until("ringrift-p2p leader");
    a.run(&recovery_commands("end-quarantine"));

    add_successors(&mut site, &["d", "e"]);
    for name in ["b", "c"] {
        site["a"].run(&recovery_commands("voters remove").replace("NAME", name));
    }

    site.workstation().rotate_key("");
    assert_kept_out(&site, lost);
}

#[test]
#[ignore = "takes two minutes: .ci/run fleet"]
fn old_key_keeps_lost_voters_out_after_a_restore_with_a_survivor() {
    let mut site = build_fleet();
    let lost = lose_voters_and_restore(&mut site);

    let a = &site["a"];
    a.wait_until("ringrift-p2p status | grep 'voters rescue --lost c'");
    a.run("sudo ringrift-p2p voters rescue --lost c --yes-these-are-off c");
    site.wait_leader().run(&recovery_commands("end-quarantine"));
    roll_out(&site, CONFIG);
    add_successors(&mut site, &["d"]);

    site.workstation().rotate_key("");
    assert_kept_out(&site, lost);
}

#[test]
#[ignore = "takes two minutes: .ci/run fleet"]
fn old_key_keeps_lost_voters_out_after_a_second_bootstrap() {
    let mut site = build_fleet();
    site.lose("w1");
    let lost = lose_voters_and_restore(&mut site);
    site["a"].run(&(recovery_commands("voters init") + " --yes-these-are-off c"));
    add_successors(&mut site, &["d"]);

    site.workstation().rotate_key("");
    assert_kept_out(&site, lost);
}

fn recovery_commands(text: &str) -> String {
    Markdown::read("docs/recovery.md").block_with("sh", text).trim_end().to_owned()
}

/// Gives `nodes` their entries under `hosts` in a file on `host`, and keeps the other entries.
fn list_hosts<'a>(host: &Host, path: &str, nodes: impl IntoIterator<Item = &'a Host>) {
    for node in nodes {
        let address = match node.role {
            Role::Voter => format!("[{}, {}]", node.ip(), node.public_ip()),
            Role::Worker | Role::Monitor => node.ip(),
        };
        let name = node.name;
        host.run(&format!(
            "sed -i -e '/^  {name}:/d' -e '/^hosts:/a\\  {name}: {{address: {address}}}' {path}"
        ));
    }
}

/// Boots machines with the coordinator. Every firewall then admits them, and still admits the lost
/// voters, which is the worst case.
fn boot_voters(site: &mut Site, names: &[&'static str]) {
    for name in names {
        site.boot(name, Role::Voter, 10);
        coordinator::install(&site[name]);
    }

    let [rules] = blocks("nft");
    let rules = rules.replace("198.18.0.5", "198.18.0.5, 198.18.0.6, 198.18.0.7");
    for voter in site.voters() {
        install_firewall(voter, &rules);
    }
}

fn join(site: &Site, names: &[&str]) {
    let token = site["a"].run("ringrift-p2p invite --quiet");
    for name in names {
        site[name].run(&format!("sudo ./ringrift-p2p setup --join {token} {SETUP_ARGUMENTS}"));
    }
}

/// Adds new voters. The lost ones stay under `hosts`, so the cluster keeps contacting them.
fn add_successors(site: &mut Site, names: &[&'static str]) {
    boot_voters(site, names);
    join(site, names);
    wait_recovered(site);

    // Until now, no voter could be spared for a restart.
    let a = &site["a"];
    a.run(&format!("cp {CONFIG} {COPY}"));
    list_hosts(a, COPY, site.voters());
    roll_out(site, COPY);
}

/// Rolls out the file that `a` has at `path`.
fn roll_out(site: &Site, path: &str) {
    let config = site["a"].run(&format!("cat {path}")) + "\n";
    site.workstation().change_setting(&config);
}

/// Builds the guide's fleet with the voters `a` to `c`, and the worker `w1`.
fn build_fleet() -> Site {
    let mut site = Site::new();
    boot_voters(&mut site, &["a", "b", "c"]);
    let a = &site["a"];
    a.run(&format!("sudo ./ringrift-p2p setup --new-cluster {SETUP_ARGUMENTS}"));
    list_hosts(a, CONFIG, site.voters());
    a.run(&Markdown::read(PAGE).block_with("sh", "ringrift-p2p check --config"));
    join(&site, &["b", "c"]);

    site.boot("w1", Role::Worker, 10);
    let token = site["a"].run("ringrift-p2p invite --quiet");
    site["w1"].run(&format!("sudo ./ringrift-p2p setup --join {token} --non-voting"));
    site.wait_leader();
    site
}

/// Follows steps 1 and 2 of "Restore from a backup" for `a` and `b`, and returns the old `b` and `c`.
/// If `c` were restored too, no node would know an old address, and the key would make no difference.
fn lose_voters_and_restore(site: &mut Site) -> [Host; 2] {
    let mut backups = Vec::new();
    for voter in site.voters() {
        voter.run(&recovery_commands("tar -c"));
        backups.push(voter.run("base64 backup.tar"));
    }
    site.lose("a");
    let lost = ["b", "c"].map(|name| site.lose_and_delete_device(name));

    boot_voters(site, &["a", "b"]);
    for (voter, backup) in site.voters().zip(backups) {
        voter.run(&format!("base64 -d >backup.tar <<END\n{backup}\nEND"));
        voter.run(&recovery_commands("tar -x"));
        list_hosts(voter, CONFIG, site.nodes());
        let setup = recovery_commands("setup --node").replace("NAME", voter.name);
        voter.run(&format!("{setup} || [ $? = 69 ]"));
    }
    lost
}

/// Waits until every node has a voter set that consists of the current voters.
fn wait_recovered(site: &Site) {
    let voters: Vec<String> =
        site.voters().map(|voter| format!("{}={}:8770", voter.name, voter.ip())).collect();
    let expected = serde_json::to_string(&voters).unwrap();
    wait_for(&expected, || site.nodes().all(|node| voter_set(node) == expected).then_some(()));
}

/// Returns the name and the address of each voter in the voter set of `host`.
fn voter_set(host: &Host) -> String {
    host.run(
        "set -o pipefail
         curl -sf localhost:8770/voters | jq -c '[.voters[] | .node_id + \"=\" + .address] | sort'",
    )
}

/// Starts to count the packets from the current voters that pass the firewall of `host`.
fn count_packets(site: &Site, host: &Host) {
    let addresses: Vec<String> = site.voters().map(Host::public_ip).collect();
    host.net.nft(&format!(
        "table inet count {{ chain input {{ type filter hook input priority 10; \
         ip saddr {{ {} }} meta l4proto {{ tcp, udp }} th dport 8770 counter; }}; }}",
        addresses.join(", ")
    ));
}

fn packet_count(host: &Host) -> u64 {
    host.run(r"nft list table inet count | grep -oP 'packets \K[0-9]+'").parse().unwrap()
}

/// Boots the lost voters, and asserts that they neither rejoin nor take the cluster back.
fn assert_kept_out(site: &Site, mut lost: [Host; 2]) {
    let voters = voter_set(site.wait_leader());

    // As the manual warns, they elect a leader and run the program.
    for host in &mut lost {
        site.bring_back(host);
    }
    wait_for("a second coordinator", || lost.iter().find_map(|host| running_version(host)));

    // The current voters keep probing `c`, so only the key keeps the two sides apart.
    let [_, c] = &lost;
    count_packets(site, c);
    wait_for("probes of a lost voter", || (packet_count(c) >= 20).then_some(()));

    site.wait_leader();
    for node in site.nodes() {
        assert_eq!(voter_set(node), voters, "{}", node.name);
    }
    for host in &lost {
        assert_eq!(voter_set(host), FIRST_VOTERS, "{}", host.name);
    }
}
