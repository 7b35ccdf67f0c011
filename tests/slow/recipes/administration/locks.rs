//! The recipes "Service" and "Existing systemd unit".

use super::copies::Copies;
use super::package::{self, MYAPP};
use super::routine::{Administrator, Placement, add_override};
use super::{
    cluster, commands, conversion, old_cluster, old_recipe_commands, recipe_commands, upgrade,
};
use crate::recipes::site::Site;
use support::documents::Markdown;

pub(super) const EXISTING_UNIT: &str = "Existing systemd unit";
const LOCK_UNIT: &str = "ringrift-lock@myapp";

fn apply(site: Site, recipe: &str) -> Administrator<Copies> {
    package::install(&site);
    site.paste_everywhere(recipe);
    let copies = Copies::of_myapp(&site);
    Administrator::new(site, copies, Placement::Lock)
}

/// Returns the manual's commands that undo `systemctl edit` for `unit`.
pub(super) fn undo_edit(unit: &str) -> String {
    commands(&Markdown::read("docs/operations.md"), "Undo `systemctl edit`").replace("UNIT", unit)
}

/// The recipe's TTL would make each partition last two minutes.
fn with_default_ttl(recipe: &str) -> String {
    recipe.replace(" --ttl 2m --grace 30s", "")
}

#[test(part = "recipes")]
fn existing_unit_survives_administration() {
    let mut administrator = apply(cluster(), &recipe_commands(EXISTING_UNIT));
    administrator.run_routine(&MYAPP);

    let removal = administrator.site.machines[0].run("ringrift-p2p setup --remove");
    assert!(removal.contains("myapp.service.d/zz-lock.conf"), "{removal}");
}

#[test(part = "recipes")]
fn existing_unit_recipe_converts() {
    const COMMAND: &str = "ExecStart=\nExecStart=ringrift-p2p lock other -- /usr/local/bin/myapp";
    let mut administrator =
        apply(old_cluster("1.3.3"), &old_recipe_commands("1.3.3", EXISTING_UNIT));

    // The conversion must keep this lock, or two copies would run under different names.
    administrator.site.run_everywhere("systemctl stop myapp");
    administrator.site.run_everywhere(&add_override("myapp", COMMAND));
    administrator.run("systemctl start myapp");
    upgrade(&administrator.site);
    administrator.hand_over();

    let editor = format!("sudoedit() {{ echo '{COMMAND}' >>\"$1\"; }}");
    let steps = conversion("zz-lock.conf");
    administrator.convert(&format!("{editor}\n{steps}systemctl restart myapp"));
    administrator.reboot();
    administrator.override_and_revert(&MYAPP);
}

#[test(part = "recipes")]
fn service_survives_administration() {
    let mut administrator = apply(cluster(), &with_default_ttl(&recipe_commands("Service")));
    administrator.run_routine(&MYAPP);
    administrator.restart(LOCK_UNIT);
}

#[test(part = "recipes")]
fn service_survives_administration_of_its_lock_unit() {
    let recipes = Markdown::read("docs/recipes.md");
    let mut administrator = apply(cluster(), &with_default_ttl(&recipe_commands("Service")));
    administrator.start_during_faults(LOCK_UNIT);

    administrator.run(&add_override(LOCK_UNIT, "Environment=DEBUG=1"));
    administrator.run(&undo_edit(LOCK_UNIT));

    // The manual states this limit, and its repair.
    let install = with_default_ttl(&recipes.section("Service").block_with("sh", "--install"));
    administrator.site.run_everywhere(&format!("systemctl revert {LOCK_UNIT}"));
    administrator.run(&format!("systemctl disable --now {LOCK_UNIT}\n{install}"));
    administrator.fail_over();
}

#[test(part = "recipes")]
fn service_recipe_converts() {
    let old_recipe = with_default_ttl(&old_recipe_commands("1.3.3", "Service"));
    let mut administrator =
        apply(old_cluster("1.3.3"), &format!("sudo systemctl disable --now myapp\n{old_recipe}"));
    upgrade(&administrator.site);

    administrator.convert(&Markdown::read("docs/recipes.md").block_with("sh", "systemctl mask"));
    administrator.override_and_revert(&MYAPP);
}
