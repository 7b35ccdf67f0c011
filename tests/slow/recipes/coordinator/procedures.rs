//! Rolling back a deployment, maintenance, and replacing a machine.

use super::disaster::{Kind, address, install_command};
use super::{CONFIG, Site};
use support::systemd::coordinator::{
    self, SETUP_ARGUMENTS, deploy_command, maintenance_commands, rollback_command, running_version,
    save_count, start_count,
};
use support::systemd::machine::Machine;
use support::wait_for;

const HEALTH_CHECK: &str =
    r#"health: {http: "http://localhost:8000/health", interval: 1s, start_period: 6s}"#;

fn start_cluster(machine_count: u8, settings: &str) -> Site {
    let site = Site::boot(machine_count);
    for machine in &site.machines {
        coordinator::install(machine);
    }
    site.create_cluster(SETUP_ARGUMENTS, settings);
    wait_serving(&site);
    site
}

/// Waits until the coordinator passes its check, and returns its version.
#[track_caller]
fn wait_serving(site: &Site) -> String {
    wait_for("the coordinator to serve", || site.machines.iter().find_map(running_version))
}

#[track_caller]
fn wait_unhealthy_voters(site: &Site, count: usize) {
    let filter = format!(r#"[.voters[] | select(.ineligible == "unhealthy")] | length == {count}"#);
    site.machines[0].wait_until(&format!(
        "sleep 0.2; set -o pipefail; curl -s localhost:8770/status | jq -e '{filter}'"
    ));
}

fn total(site: &Site, count: fn(&Machine) -> u32) -> u32 {
    site.machines.iter().map(count).sum()
}

fn deploy(site: &Site, version: &str) {
    for machine in &site.machines {
        coordinator::deploy(machine, version);
    }
}

#[test(part = "recipes")]
fn rollback_replaces_a_version_that_fails_its_check() {
    let site = start_cluster(3, HEALTH_CHECK);
    deploy(&site, "unhealthy");
    let (has_succeeded, output) =
        site.machines[1].try_run(&format!("exec 2>&1; {}", deploy_command()));
    assert!(!has_succeeded && output.contains("health check does not pass"), "{output}");
    wait_unhealthy_voters(&site, 3);

    deploy(&site, "1");
    site.machines[1].run(&rollback_command());
    assert_eq!(site.machines.iter().find_map(running_version).unwrap(), "1");
    wait_unhealthy_voters(&site, 0);
}

#[test(part = "recipes")]
fn maintenance_outlasts_a_reboot_of_every_machine_and_a_promotion() {
    let mut site = start_cluster(4, HEALTH_CHECK);
    let [begin, end] = maintenance_commands();
    let starts = total(&site, start_count);
    let saves = total(&site, save_count);
    site.machines[3].run(&begin);
    assert_eq!(total(&site, save_count), saves + 1);

    site.machines.iter_mut().for_each(Machine::power_off);
    site.machines.iter_mut().for_each(Machine::power_on);
    let standby = &site.machines[3];
    standby.wait_until("ringrift-p2p voters replace c d");
    standby.wait_until("ringrift-p2p transfer --to d");
    standby.wait_until("ringrift-p2p status --check | grep 'stopped by an operator'");
    assert_eq!(total(&site, start_count), starts);

    deploy(&site, "2");
    site.machines[0].run(&end);
    assert_eq!(running_version(standby).unwrap(), "2");
    assert_eq!(total(&site, start_count), starts + 1);
}

#[test(part = "recipes")]
fn voter_of_a_cluster_from_a_file_is_replaced() {
    let mut site = Site::with_fleet(Kind::OwnFile);
    site.lose(1);
    site.prepare_successors(&["e"]);

    let [e, b, ..] = &site.machines[..] else { unreachable!() };
    let config = b.run(&format!("cat {CONFIG}")).replace("[a, b, c]", "[b, c, e]");
    let install = install_command(&site.list_hosts(&config), &b.run("cat /etc/ringrift/keys"));
    e.run(&format!("{install} {SETUP_ARGUMENTS}"));
    site.machines[site.wait_leader()]
        .run(&format!("ringrift-p2p voters replace a e={}", address(e)));
    site.apply_file();

    site.assert_recovered();
}
