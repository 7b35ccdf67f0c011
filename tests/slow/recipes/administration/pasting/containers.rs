//! The recipe "Podman".

use super::super::containers::build_podman_image;
use super::super::recipe_commands;
use super::{Recipe, fail_each_command, single_node, wait_until};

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
