//! The changes that `rollout` leaves to the operator.

use super::{CONFIG, SETUP, Site, documented, edit_copy, status_field};
use support::bridge::SUBNET_PREFIX;
use support::systemd::machine::Machine;

fn start_cluster() -> Site {
    let site = Site::boot(3);
    let key = site.machines[0].run("/tmp/dist/ringrift-p2p keygen");
    let mut file = "voters: [a, b, c]\ngossip.key_file: /etc/ringrift/keys\nhosts:\n".to_owned();
    for (machine, host) in site.machines.iter().zip(1..) {
        file += &format!("  {}: {{address: {SUBNET_PREFIX}{host}}}\n", machine.name);
    }
    site.run_everywhere(&format!(
        "mkdir /etc/ringrift; (umask 077; echo '{key}' >/etc/ringrift/keys)
         echo '{file}' >/tmp/hosts.yaml; {SETUP} --config /tmp/hosts.yaml"
    ));
    wait_until_whole(&site);
    site
}

fn wait_until_whole(site: &Site) {
    for machine in &site.machines {
        machine.wait_until("sleep 0.2; ringrift-p2p voters --json | jq -en 'input | .leader_id and .survives == 1'");
    }
}

/// Returns the machines with the leader last.
fn in_order(site: &Site) -> Vec<&Machine> {
    let leader = site.machines[0].run("ringrift-p2p leader");
    let mut machines: Vec<&Machine> = site.machines.iter().collect();
    machines.sort_by_key(|machine| machine.name == leader);
    machines
}

#[test(part = "recipes")]
fn data_directory_ports_and_name_are_changed() {
    let site = start_cluster();
    for edit in ["$a data_dir: /var/lib/ringrift-p2p/new", "$a http.port: 8771"] {
        for machine in in_order(&site) {
            edit_copy(machine, edit);
            machine.paste(&documented("check --config", ""));
            wait_until_whole(&site);
        }
    }

    for edit in ["$a cluster: renamed", "s/{address/{port: 8772, address/"] {
        site.run_everywhere(&format!("sed -i '{edit}' {CONFIG}"));
        site.run_everywhere("systemctl restart --no-block ringrift-p2p");
        site.run_everywhere("while systemctl list-jobs | grep ringrift-p2p; do sleep 0.1; done");
        wait_until_whole(&site);
    }
}

#[test(part = "recipes")]
fn admin_token_is_changed() {
    let site = start_cluster();
    let set_token = |machine: &Machine, digit: &str| {
        let token = digit.repeat(32);
        machine
            .run(&format!("echo RINGRIFT_CLUSTER_AUTH_TOKEN={token} >/etc/default/ringrift-p2p"));
        machine.paste(&documented("try-restart", ""));
        wait_until_whole(&site);
    };
    for machine in in_order(&site) {
        set_token(machine, "1");
    }
    site.run_everywhere("ringrift-p2p lock web --health true --install");

    let [first, rest @ ..] = &in_order(&site)[..] else { unreachable!() };
    set_token(first, "2");
    rest[0].wait_until("sleep 0.2; ringrift-p2p status | grep 'admin token'");
    for machine in rest {
        set_token(machine, "2");
    }

    first.wait_until("sleep 0.2; curl -s localhost:8770/status | jq -en 'input | .problems == []'");
    assert_eq!(status_field(first, ".summary.table.services.listed[0].candidate_count"), "3");
    first.run(&format!("ringrift-p2p drain --node {}", rest[0].name));
}
