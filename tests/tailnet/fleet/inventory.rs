//! Follows `docs/fleet.md` with the user's own file and rented workers, and rotates that fleet's key.

use super::guide::{CONFIG, PAGE, blocks, install_firewall};
use super::site::{Role, Site};
use support::documents::Markdown;
use support::systemd::coordinator::{self, start_count};
use support::tailnet::login_command;

const VOTERS: &str = "a b c d e";

/// The other entries of `hosts`, which do not include the container `w2`.
const OTHER_HOSTS: &str = "
  w1: {tailscale_ip: 100.64.0.6, is_ephemeral: true}
  laptop: {p2p_enabled: false}";

fn guide_commands(text: &str) -> String {
    Markdown::read(PAGE).block_with("sh", text)
}

#[test]
#[ignore = "takes four minutes: .ci/run fleet"]
fn own_file_leads_to_a_monitored_fleet_whose_key_rotates() {
    let mut site = Site::new();
    for (name, latency) in VOTERS.split(' ').zip([10, 10, 40, 75, 75]) {
        site.boot(name, Role::Voter, latency);
    }
    site.boot("w1", Role::Worker, 30);
    site.boot("w2", Role::Worker, 30);
    site.boot("monitor", Role::Monitor, 10);
    install_voters(&site);
    add_workers(&site);
    monitor(&site);

    rotate(&site);

    set_admin_token(&site);
    rotate(&site);

    let config = site["a"].run(&format!("cat {CONFIG}"))
        + "
voters_replace_after: 20m
";
    site.workstation().change_setting(&config);
    site["w1"].run(&format!("grep 20m {CONFIG}"));
}

fn install_voters(site: &Site) {
    let [firewall] = blocks("nft");
    let [hosts, settings, _] = blocks("yaml");
    let hosts = hosts.replace("hosts:", &format!("hosts:{OTHER_HOSTS}"));
    let file = format!("voters: [a, b, c, d, e]\n{hosts}{settings}");

    let server = &site["monitor"];
    server.write("distributed_hosts.yaml", &file);
    let review = server.run(&guide_commands("keygen"));
    assert!(review.contains("standbys  none"), "{review}");

    for voter in site.voters() {
        install_firewall(voter, &firewall);
        coordinator::install(voter);
        voter.write("distributed_hosts.yaml", &file);
        voter.write("keys", &server.run("cat keys"));
        voter.run(&guide_commands("setup --config"));
    }
}

fn add_workers(site: &Site) {
    let token = site["a"].run("ringrift-p2p invite --quiet");
    site["w1"].run(&guide_commands("setup --join - --non-voting").replace("TOKEN", &token));

    // Only the entry point runs under systemd, in the place of the ordinary `tailscaled`.
    let container = &site["w2"];
    let script = guide_commands("userspace-networking");
    let login = script.lines().find(|line| line.starts_with("tailscale up")).expect(&script);
    container.install("entry-point", &script.replace(login, &login_command()));
    container.write("/etc/ringrift/keys", &site["monitor"].run("cat keys"));
    container.run(
        "chmod 600 /etc/ringrift/keys; mv ringrift-p2p /usr/local/bin
         systemctl stop tailscaled; rm -r /var/lib/tailscale
         sed -i '/^Type=/d; s/^ExecStart=.*/ExecStart=entry-point/' /etc/systemd/system/tailscaled.service
         systemctl daemon-reload; systemctl start tailscaled",
    );

    container.wait_until("ringrift-p2p leader");
    container.wait_until(&format!("[ \"$({})\" = 1 ]", guide_commands("socks5h")));
}

fn monitor(site: &Site) {
    let [_, _, scrape_config] = blocks("yaml");
    let server = &site["monitor"];
    server.write("/etc/prometheus/prometheus.yml", &scrape_config.replace("15s", "2s"));
    server.run("rm -rf /var/lib/prometheus/metrics2/*");
    site["a"].wait_until("curl -s localhost:8770/sd | jq -en 'input | length == 7'");
    server.run(&guide_commands("promtool"));
    server.wait_until(r#"curl -s 'localhost:9090/api/v1/query?query=sum(up)' | grep '"7"'"#);
    server.run("systemctl stop prometheus");
}

fn set_admin_token(site: &Site) {
    site["w1"].run("ringrift-p2p resume --node b");
    for voter in site.voters() {
        voter.run(&guide_commands("SECRET").replace("SECRET", &"5".repeat(32)));
        site.wait_leader();
    }
    for command in ["drain --node b", "voters remove b", "work stop --for 1h"] {
        let output = site["w1"].run(&format!("! ringrift-p2p {command} 2>&1"));
        assert!(output.to_lowercase().contains("token"), "{command}: {output}");
    }
}

/// Rotates the key, which must neither cause an election nor restart the coordinator.
fn rotate(site: &Site) {
    let leader = site.wait_leader();
    let before = (leader.status()["term"].clone(), start_count(leader));
    let old_keys = leader.status()["gossip"]["keys"].clone();

    site.workstation().rotate_key("");

    let keys = leader.status()["gossip"]["keys"].clone();
    assert_ne!(keys, old_keys);
    for node in site.nodes() {
        assert_eq!(node.status()["gossip"]["keys"], keys, "{}", node.name);
        node.run("ringrift-p2p lock -w 30s test -- true");
    }
    assert_eq!((leader.status()["term"].clone(), start_count(leader)), before);
}
