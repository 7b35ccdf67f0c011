//! The recipes for Podman and Docker.

use super::copies::Copies;
use super::locks::undo_edit;
use super::routine::{Administrator, Placement, add_override};
use super::{cluster, recipe_commands};
use crate::recipes::coordinator::container::{follow_recipe, setup_arguments, start_docker};
use crate::recipes::site::SETUP;
use support::harness::needs;
use support::systemd::machine::{BUILD_IMAGE, Machine};

/// As the first process of a container, it would ignore SIGTERM without the trap.
pub(super) const MYAPP: &str = "trap exit TERM; while :; do sleep 600 & wait; done";

/// Builds the image `localhost/web` on the machine's disk, where it survives a reboot.
pub(super) fn build_podman_image(machine: &Machine) {
    needs(&["podman", "runc"]);
    let storage = r#"[storage]
driver = "vfs"
graphroot = "/srv/containers"
runroot = "/run/containers/storage""#;
    machine.install("myapp", MYAPP);
    machine.run(&format!("echo '{storage}' >/etc/containers/storage.conf{BUILD_IMAGE}"));
}

#[test(part = "recipes")]
fn podman_container_survives_administration() {
    const UNIT: &str = "ringrift-lock@web";
    let site = cluster();
    for machine in &site.machines {
        build_podman_image(machine);
        machine.paste(&recipe_commands("Podman"));
    }

    let copies = Copies::of_myapp(&site);
    let mut administrator = Administrator::new(site, copies, Placement::Lock);
    administrator.reboot();
    administrator.restart(UNIT);
    administrator.start_during_faults(UNIT);
    administrator.run(&add_override(UNIT, "Environment=DEBUG=1"));
    administrator.run(&undo_edit(UNIT));
    administrator.fail_over();
}

#[test(part = "docker")]
fn lock_inside_a_container_survives_administration() {
    let site = cluster();
    for machine in &site.machines {
        machine.install("myapp", MYAPP);
        start_docker(machine);
        machine.run(&format!("docker tag myapp:1 localhost/web\n{}", recipe_commands("Docker")));
    }

    let copies = Copies::of_myapp(&site);
    let mut administrator = Administrator::new(site, copies, Placement::Lock);
    administrator.reboot();
    administrator.run("docker restart web");
    administrator.run("systemctl revert docker; systemctl restart docker");
    administrator.hand_over();
    administrator.fail_over();
}

#[test(part = "docker")]
fn coordinator_in_a_container_survives_administration() {
    let site = follow_recipe();
    let copies = Copies::of_myapp(&site);
    let mut administrator = Administrator::new(site, copies, Placement::Leader);
    administrator.reboot();
    administrator.run("systemctl restart docker");
    administrator.attempt("docker start coordinator");

    administrator.run(&format!("systemctl revert ringrift-p2p; {SETUP} {}", setup_arguments()));
    let active = administrator.expect_one_copy("the repair");
    administrator.kill_node(active);
    administrator.expect_one_copy("a crash of the node");
}
