//! Changing a setting, rolling back a deployment, and maintenance.

use super::{CONFIG, Site};
use support::systemd::coordinator::{self, running_version, save_count, start_count};
use support::systemd::machine::Machine;
use support::systemd::workstation::Workstation;
use support::wait_for;

const HEALTH_CHECK: &str =
    r#"health: {http: "http://localhost:8000/health", interval: 1s, start_period: 6s}"#;

const MARKER: &str = "/etc/ringrift/maintenance";
const START_SCRIPT: &str = "/home/coordinator/start";

fn start_cluster(machine_count: u8, settings: &str) -> Site {
    let site = Site::boot(machine_count);
    for machine in &site.machines {
        coordinator::install(machine);
    }
    site.create_cluster(settings);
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

#[track_caller]
fn assert_maintenance_fails(workstation: &Workstation, expected: &str) {
    let output = workstation.begin_maintenance().unwrap_err();
    assert!(output.contains(expected) && !output.contains("is stopped"), "{output}");
}

#[test(part = "systemd")]
fn changing_a_setting_moves_the_coordinator_once() {
    let site = start_cluster(3, "");
    assert_eq!(site.wait_leader(), 0, "the leader should be first in the list of hosts");
    let starts = total(&site, start_count);

    let config = site.machines[0].run(&format!("cat {CONFIG}"));
    Workstation::new(&site.machines)
        .change_setting(&format!("{config}\nvoters_replace_after: 20m\n"));

    wait_serving(&site);
    assert_eq!(total(&site, start_count), starts + 1);
    for machine in &site.machines {
        machine.run(&format!("grep 'voters_replace_after: 20m' {CONFIG}"));
        assert!(!machine.run("ringrift-p2p status").contains("has changed"));
    }
}

#[test(part = "systemd")]
fn rollback_replaces_a_version_that_fails_its_check() {
    let site = start_cluster(3, HEALTH_CHECK);
    deploy(&site, "unhealthy");
    site.machines[0].wait_until("ringrift-p2p step-down");
    wait_unhealthy_voters(&site, 3);

    deploy(&site, "1");
    Workstation::new(&site.machines).roll_back();
    assert_eq!(wait_serving(&site), "1");
    wait_unhealthy_voters(&site, 0);
}

#[test(part = "systemd")]
fn maintenance_outlasts_failovers_a_reboot_and_a_promotion() {
    let mut site = start_cluster(4, HEALTH_CHECK);
    let workstation = Workstation::new(&site.machines);
    let starts = total(&site, start_count);
    let saves = total(&site, save_count);
    workstation.begin_maintenance().unwrap();
    assert_eq!(total(&site, save_count), saves + 1);

    let a = &mut site.machines[0];
    a.power_off();
    a.power_on();
    a.wait_until("ringrift-p2p voters replace c d");
    workstation.connect(a);

    // A voter becomes unhealthy only by leading for a whole start period.
    a.wait_until("curl -s localhost:8770/status | jq -c '.voters | keys' | grep '\"b\",\"d\"'");
    wait_unhealthy_voters(&site, 3);
    assert_eq!(total(&site, start_count), starts);

    deploy(&site, "2");
    workstation.end_maintenance();
    assert_eq!(wait_serving(&site), "2");
    wait_unhealthy_voters(&site, 0);
    site.run_everywhere(&format!("test ! -e {MARKER}"));
}

#[test(part = "systemd")]
fn maintenance_fails_if_a_coordinator_could_run() {
    // Of two machines, the second is a standby.
    let site = start_cluster(2, "");
    let a = &site.machines[0];
    let standby = &site.machines[1];
    let workstation = Workstation::new([a]);
    assert_maintenance_fails(&workstation, "FAILED on b");

    // Without that line, it is the start script of 0.9.0's guide.
    workstation.connect(standby);
    standby.run(&format!("sed -i.new /^while/d {START_SCRIPT}"));
    assert_maintenance_fails(&workstation, "on b: could not confirm that the start script waits");
    site.run_everywhere(&format!("test ! -e {MARKER}"));
    assert!(running_version(a).is_some());

    // Someone has started a copy by hand.
    standby.run(&format!("systemd-run --uid coordinator {START_SCRIPT}"));
    wait_for("the second copy", || running_version(standby));
    standby.run(&format!("mv {START_SCRIPT}.new {START_SCRIPT}"));
    assert_maintenance_fails(&workstation, "on b: could not confirm that the port is closed");

    // The line has been added after `exec`, where it has no effect.
    a.run(&format!("sed -i '/^while/ {{ h; d }}; $G' {START_SCRIPT}"));
    assert_maintenance_fails(&workstation, "on a: could not confirm that the leader is waiting");
}
