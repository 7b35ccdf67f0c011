//! The recipe "Units on the leader".

use super::super::units::RECIPE;
use super::super::{old_recipe_commands, package, recipe_commands};
use super::{Recipe, boot_with_mount, fail_each_command, reboot_with_mount, single_node};
use crate::recipes::site::{SETUP, Site};
use support::systemd::machine::Machine;

fn recipe() -> Recipe {
    Recipe { blocks: vec![recipe_commands(RECIPE)], assert_complete: assert_restricted }
}

/// Boots a machine that follows the recipe of an earlier release.
fn converted_from(release: &str) -> Site {
    let site = single_node();
    package::install(&site);
    site.paste_everywhere(&old_recipe_commands(release, RECIPE));
    site
}

/// Stops the node, runs `script`, and checks that no unit is left. The node must then start again.
fn assert_stopped_without_node(machine: &Machine, script: &str) {
    machine.run(&format!(
        "systemctl stop ringrift-p2p
         {script}
         if systemctl is-active myapp worker; then false; fi
         systemctl start ringrift-p2p"
    ));
}

fn assert_follows_leader(machine: &Machine) {
    assert_stopped_without_node(machine, "");
    machine.wait_until("systemctl is-active myapp");
}

fn assert_restricted(machine: &Machine) {
    machine.wait_until("systemctl is-active myapp; systemctl is-active worker");
    assert_stopped_without_node(machine, "systemctl start myapp worker");
    machine.wait_until("systemctl is-active myapp");
}

#[test(part = "recipes")]
fn units_survive_failed_commands() {
    let site = single_node();
    package::install(&site);
    site.run_everywhere("systemctl disable --now myapp");
    fail_each_command(site, &recipe(), |machine| {
        assert_stopped_without_node(machine, "");
        machine.wait_until("ringrift-p2p check; ringrift-p2p status --check");
    });
}

#[test(part = "recipes")]
fn units_of_1_3_3_survive_failed_commands() {
    fail_each_command(converted_from("1.3.3"), &recipe(), assert_follows_leader);
}

/// This run also releases `worker`, which must not be left running.
#[test(part = "recipes")]
fn units_of_1_3_4_survive_failed_commands() {
    let recipe = Recipe {
        blocks: vec![recipe_commands(RECIPE).replace("myapp worker", "myapp")],
        assert_complete: |machine| {
            machine.wait_until("systemctl is-active myapp");
            machine.assert_fails("systemctl is-active worker", "inactive");
            assert_eq!(machine.run("systemctl show -P DropInPaths worker"), "");
        },
    };
    fail_each_command(converted_from("1.3.4"), &recipe, |machine| {
        assert_stopped_without_node(machine, "systemctl start myapp");
        machine.wait_until("systemctl is-active myapp");
    });
}

#[test(part = "recipes")]
fn units_survive_a_reboot_with_a_mount() {
    let site = boot_with_mount("/usr/local");
    site.run_everywhere(&format!("{SETUP} --new-cluster"));
    package::install(&site);
    reboot_with_mount(site, &recipe(), &old_recipe_commands("1.3.4", RECIPE));
}
