//! The recipes "Existing systemd unit", "Service" and "systemd timer".

use super::super::locks::EXISTING_UNIT;
use super::super::{package, recipe_commands};
use super::{
    Recipe, boot_with_mount, fail_each_command, reboot_with_mount, single_node, wait_until,
};
use crate::recipes::site::{SETUP, Site};
use support::documents::Markdown;
use support::systemd::machine::Machine;

const RUNS_UNDER_LOCK: &str = "grep -qz ^RINGRIFT_LOCK=myapp /proc/$(pgrep -x myapp)/environ";

fn existing_unit() -> Recipe {
    let assert_complete = |machine: &Machine| {
        machine.run("systemctl is-enabled myapp");
        wait_until(machine, RUNS_UNDER_LOCK);
    };
    Recipe { blocks: vec![recipe_commands(EXISTING_UNIT)], assert_complete }
}

/// Installs the program as on a spare machine, while another machine runs it.
fn install_spare(site: &Site) {
    package::install(site);
    site.machines[0].run("systemctl disable --now myapp");
}

fn assert_no_copy_without_lock(machine: &Machine) {
    wait_until(machine, &format!("! systemctl is-active myapp || {RUNS_UNDER_LOCK}"));
}

fn assert_restarts_under_lock(machine: &Machine) {
    machine.run("systemctl daemon-reload; systemctl restart myapp");
    wait_until(machine, RUNS_UNDER_LOCK);
}

#[test(part = "recipes")]
fn existing_unit_survives_failed_commands() {
    let site = single_node();
    install_spare(&site);
    fail_each_command(site, &existing_unit(), assert_no_copy_without_lock);
}

#[test(part = "recipes")]
fn repeated_existing_unit_recipe_survives_failed_commands() {
    let site = single_node();
    install_spare(&site);
    site.paste_everywhere(&recipe_commands(EXISTING_UNIT));
    fail_each_command(site, &existing_unit(), assert_restarts_under_lock);
}

/// A limit on the size of files has the effect of a full disk: the file is truncated, and stays empty.
#[test(part = "recipes")]
fn existing_unit_keeps_its_lock_if_the_disk_is_full() {
    let site = single_node();
    let machine = &site.machines[0];
    install_spare(&site);
    existing_unit().apply(machine);

    let commands = recipe_commands(EXISTING_UNIT).replace("sudo tee", "sudo prlimit --fsize=0 tee");
    assert!(!machine.try_paste(&commands).0);
    assert_restarts_under_lock(machine);
}

fn existing_unit_survives_a_reboot_with_a_mount_on(directory: &str) {
    let site = boot_with_mount(directory);
    site.run_everywhere(&format!("{SETUP} --new-cluster"));
    install_spare(&site);
    reboot_with_mount(site, &existing_unit());
}

#[test(part = "recipes")]
fn existing_unit_survives_a_reboot_with_a_mount() {
    existing_unit_survives_a_reboot_with_a_mount_on("/usr/local");
}

#[test(part = "recipes")]
fn existing_unit_survives_a_reboot_with_a_mount_on_lib() {
    existing_unit_survives_a_reboot_with_a_mount_on("/usr/local/lib");
}

#[test(part = "recipes")]
fn mask_survives_failed_commands() {
    let site = single_node();
    install_spare(&site);
    let recipe = Recipe {
        blocks: vec![Markdown::read("docs/recipes.md").block_with("sh", "systemctl mask")],
        assert_complete: |machine| {
            machine.assert_fails("systemctl revert myapp; systemctl start myapp", "masked");
        },
    };
    fail_each_command(site, &recipe, assert_no_copy_without_lock);
}

/// The machine already has a unit for the job, which its timer must not start without `once`.
#[test(part = "recipes")]
fn timer_survives_failed_commands() {
    const USES_ONCE: &str = "systemctl show -P ExecStart nightly | grep ' once '";
    let site = single_node();
    site.run_everywhere(
        "printf '[Service]\\nExecStart=/usr/local/bin/nightly\\n' >/etc/systemd/system/nightly.service",
    );
    let recipe = Recipe {
        blocks: vec![recipe_commands("systemd timer")],
        assert_complete: |machine| {
            machine.run(&format!("systemctl is-active nightly.timer; {USES_ONCE}"));
        },
    };
    fail_each_command(site, &recipe, |machine| {
        machine.run(&format!("! systemctl is-enabled nightly.timer || {USES_ONCE}"));
    });
}

/// systemd refuses to enable a generated unit, such as Quadlet's.
#[test(part = "recipes")]
fn existing_unit_gets_its_lock_even_if_it_cannot_be_enabled() {
    let site = single_node();
    let machine = &site.machines[0];
    package::install(&site);
    machine.run(
        r#"mv /lib/systemd/system/myapp.service /srv
           mkdir -p /etc/systemd/system-generators
           printf '#!/bin/sh\ncp /srv/myapp.service "$1"\n' >/etc/systemd/system-generators/myapp
           chmod 755 /etc/systemd/system-generators/myapp"#,
    );

    let (_, output) = machine.try_paste(&recipe_commands(EXISTING_UNIT));
    assert!(output.contains("generated"), "{output}");
    wait_until(machine, RUNS_UNDER_LOCK);
}
