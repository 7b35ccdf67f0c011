//! The recipes "Podman" and "A coordinator in a container".

use super::super::containers::{MYAPP, build_podman_image};
use super::super::recipe_commands;
use super::{
    Recipe, boot_with_mount, fail_each_command, reboot_with_mount, single_node, wait_until,
};
use crate::recipes::coordinator::container::{RECIPE, start_docker};
use crate::recipes::site::{SETUP, Site};
use support::systemd::machine::Machine;

#[test(part = "recipes")]
fn podman_survives_failed_commands() {
    const IS_DELEGATED: &str = "[ $(systemctl show -P Delegate ringrift-lock@web) = yes ]";
    let site = single_node();
    build_podman_image(&site.machines[0]);
    let recipe = Recipe {
        blocks: vec![recipe_commands("Podman")],
        assert_complete: |machine| wait_until(machine, &format!("{IS_DELEGATED}; pgrep -x myapp")),
    };
    fail_each_command(site, &recipe, |machine| {
        machine.run(&format!("! systemctl is-enabled ringrift-lock@web || {IS_DELEGATED}"));
    });
}

fn coordinator() -> Recipe {
    Recipe { blocks: vec![recipe_commands(RECIPE)], assert_complete: assert_container_stops }
}

fn prepare_coordinator(site: &Site) {
    let machine = &site.machines[0];
    machine.install("myapp", MYAPP);
    start_docker(machine);

    // The drop-in's command runs as the node's user.
    machine.run(&format!(
        "useradd --system --create-home --groups docker coordinator
         {SETUP} --new-cluster --user coordinator -- /bin/sleep infinity"
    ));
}

/// The node has no hook here, so only the drop-in can remove the container.
fn assert_container_stops(machine: &Machine) {
    machine.run(
        r#"systemd-run --uid coordinator --collect /home/coordinator/start
           until pgrep -x myapp; do sleep 0.1; done
           systemctl restart ringrift-p2p
           [ -z "$(docker ps --quiet)" ]"#,
    );
}

#[test(part = "recipes")]
fn repeated_coordinator_recipe_survives_failed_commands() {
    let site = Site::boot(1);
    prepare_coordinator(&site);
    site.paste_everywhere(&recipe_commands(RECIPE));
    fail_each_command(site, &coordinator(), assert_container_stops);
}

#[test(part = "recipes")]
fn coordinator_survives_a_reboot_with_a_mount() {
    let site = boot_with_mount("/usr/local");
    prepare_coordinator(&site);
    reboot_with_mount(site, &coordinator());
}
