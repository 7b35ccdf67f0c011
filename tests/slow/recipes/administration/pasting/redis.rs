//! "Set up Redis" and "Back up and restore Redis", on a server that has data.

use super::super::old_page;
use super::super::redis::{PUT_BACK, set_up_blocks, start_redis};
use super::{Recipe, boot_with_mount, fail_each_command, reboot_with_mount, single_node};
use crate::recipes::site::{SETUP, Site};
use support::documents::Markdown;
use support::systemd::machine::Machine;

const PAGE: &str = "docs/redis.md";

fn set_up() -> Recipe {
    Recipe { blocks: set_up_blocks(&Markdown::read(PAGE)), assert_complete: assert_durable_primary }
}

fn start_redis_with_data(site: &Site) {
    start_redis(site);
    site.run_everywhere("redis-cli -e sadd existing $(seq 1000); redis-cli -e save");
}

/// Restarts Redis and the node, as the next reboot will.
fn assert_data_survives_restart(machine: &Machine) {
    machine.run("systemctl reset-failed; systemctl restart redis-server ringrift-p2p");
    machine.wait_until("[ $(redis-cli scard existing) = 1000 ]; ringrift-p2p check");
}

/// The command line must have the settings, because `redis.conf` can be replaced.
fn assert_durable_primary(machine: &Machine) {
    machine.wait_until("redis-cli -e -p 16379 set new 1");
    assert_eq!(machine.run("redis-cli scard existing"), "1000");
    let command = machine.run("systemctl show -P ExecStart redis-server");
    assert_eq!(command.matches("--appendonly yes").count(), 1, "{command}");
}

#[test(part = "recipes")]
fn set_up_survives_failed_commands() {
    let site = single_node();
    start_redis_with_data(&site);
    fail_each_command(site, &set_up(), assert_data_survives_restart);
}

/// Only the drop-in has the settings here, and only the append-only file has the last write.
#[test(part = "recipes")]
fn set_up_of_1_3_4_survives_failed_commands() {
    let site = single_node();
    start_redis_with_data(&site);
    site.paste_everywhere(&set_up_blocks(&old_page("1.3.4", "redis.md")).concat());
    assert_durable_primary(&site.machines[0]);
    site.run_everywhere(PUT_BACK);

    fail_each_command(site, &set_up(), |machine| {
        machine.run("systemctl daemon-reload");
        assert_data_survives_restart(machine);
        assert_durable_primary(machine);
    });
}

#[test(part = "recipes")]
fn set_up_survives_a_reboot_with_a_mount() {
    let site = boot_with_mount("/usr/local");
    site.run_everywhere(&format!("{SETUP} --new-cluster"));
    start_redis_with_data(&site);
    reboot_with_mount(site, &set_up(), &set_up_blocks(&old_page("1.3.4", "redis.md")).concat());
}
