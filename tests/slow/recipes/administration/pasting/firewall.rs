//! The firewall of `docs/fleet.md`.

use super::super::old_page;
use super::{Recipe, boot_with_mount, fail_each_command, reboot_with_mount};
use crate::recipes::site::Site;
use support::documents::Markdown;
use support::harness::needs;
use support::systemd::machine::Machine;

const PAGE: &str = "docs/fleet.md";

fn commands(page: &Markdown) -> String {
    page.block_with("sh", "ringrift-firewall")
}

fn recipe() -> Recipe {
    Recipe { blocks: vec![commands(&Markdown::read(PAGE))], assert_complete: assert_rules_stay }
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
fn firewall_of_1_3_3_survives_failed_commands() {
    let site = Site::boot(1);
    save_rules(&site);
    site.paste_everywhere(&commands(&old_page("1.3.3", "fleet.md")));
    fail_each_command(site, &recipe(), assert_rules_stay);
}

#[test(part = "recipes")]
fn firewall_survives_a_reboot_with_a_mount() {
    let site = boot_with_mount("/usr/local");
    save_rules(&site);
    reboot_with_mount(site, &recipe(), &commands(&old_page("1.3.4", "fleet.md")));
}
