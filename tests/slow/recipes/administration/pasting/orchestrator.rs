//! "Keep the old program for its jobs" in `docs/migration.md`.

use super::super::orchestrator::{KEEP, PAGE, keep_blocks, prepare_to_keep};
use super::{Recipe, boot_with_mount, fail_each_command, reboot_with_mount, wait_until};
use crate::recipes::site::Site;
use support::documents::Markdown;
use support::systemd::machine::Machine;

const FIND_COORDINATOR: &str =
    "grep -slz ^RINGRIFT_IS_COORDINATOR=true /proc/[0-9]*/environ | grep .";

fn recipe() -> Recipe {
    Recipe { blocks: keep_blocks(), assert_complete }
}

/// Uses the page's configuration with only its first voter.
fn prepare(site: &Site) {
    let mut config = String::new();
    for line in Markdown::read(PAGE).section(KEEP).block("yaml").lines() {
        if !line.starts_with("  b:") && !line.starts_with("  c:") {
            config += &format!("{}\n", line.replace("a, b, c", "a"));
        }
    }
    prepare_to_keep(site, &config);
}

fn assert_complete(machine: &Machine) {
    wait_until(machine, &format!("systemctl is-active ringrift-python-leader; {FIND_COORDINATOR}"));
    machine.run(
        "systemctl show -P ExecCondition ringrift-python-leader | grep python-may-lead
         systemctl show -P ExecStopPost ringrift-p2p | grep on_lose
         test -e /run/ringrift-p2p/python-may-lead",
    );
}

/// A node that is elected before its hooks can work would leave the cluster without a Python leader.
#[test(part = "recipes")]
fn orchestrator_survives_failed_commands() {
    let site = Site::boot(1);
    prepare(&site);
    fail_each_command(site, &recipe(), |machine| {
        if machine.try_run("systemctl is-active ringrift-p2p").0 {
            assert_complete(machine);
        }
    });
}

#[test(part = "recipes")]
fn orchestrator_survives_a_reboot_with_a_mount() {
    let site = boot_with_mount("/usr/local");
    prepare(&site);
    reboot_with_mount(site, &recipe());
}
