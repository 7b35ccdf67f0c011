//! The firewall of `docs/fleet.md`.

use super::{Recipe, boot_with_mount, fail_each_command, reboot_with_mount};
use crate::recipes::site::Site;
use support::documents::Markdown;
use support::harness::needs;
use support::systemd::machine::Machine;

const PAGE: &str = "docs/fleet.md";

fn recipe() -> Recipe {
    let commands = Markdown::read(PAGE).block_with("sh", "ringrift-firewall");
    Recipe { blocks: vec![commands], assert_complete: assert_rules_stay }
}

fn save_rules(site: &Site) {
    needs(&["nft"]);
    let rules = Markdown::read(PAGE).block("nft");
    site.run_everywhere(&format!("cat >/etc/ringrift.nft <<'END'\n{rules}END"));
    site.run_everywhere("systemctl enable nftables");
}

fn assert_rules_stay(machine: &Machine) {
    machine.run("systemctl reset-failed; systemctl restart nftables; nft list table inet ringrift");
}

#[test(part = "recipes")]
fn repeated_firewall_recipe_survives_failed_commands() {
    let site = Site::boot(1);
    save_rules(&site);
    recipe().apply(&site.machines[0]);
    fail_each_command(site, &recipe(), assert_rules_stay);
}

#[test(part = "recipes")]
fn firewall_survives_a_reboot_with_a_mount() {
    let site = boot_with_mount("/usr/local");
    save_rules(&site);
    reboot_with_mount(site, &recipe());
}
