//! The recipe "Units on the leader".

use super::copies::Copies;
use super::package::{self, MYAPP};
use super::pasting::boot_with_mount;
use super::routine::{Administrator, Placement, add_override};
use super::{cluster, recipe_commands, single_node};
use crate::recipes::site::{SETUP, Site};
use support::documents::Markdown;

pub(super) const RECIPE: &str = "Units on the leader";

fn follow_recipe() -> Administrator<Copies> {
    let site = cluster();
    package::install(&site);
    site.paste_everywhere(&recipe_commands(RECIPE));
    let copies = Copies::of_myapp(&site);
    Administrator::new(site, copies, Placement::Leader)
}

/// Checks the protections that an administrator could remove with `systemctl revert`.
fn revert_and_crash(administrator: &mut Administrator<Copies>) {
    administrator.run("systemctl revert myapp worker ringrift-p2p");
    administrator.run("systemctl reset-failed; systemctl restart myapp worker");
    administrator.crash_node_and_start("myapp");
    administrator.hand_over();
}

#[test(part = "recipes")]
fn units_survive_administration() {
    let mut administrator = follow_recipe();
    administrator.run_routine(&MYAPP);
    revert_and_crash(&mut administrator);
    administrator.run(SETUP);
}

#[test(part = "recipes")]
fn new_machine_joins_and_then_applies_the_recipe() {
    let site = Site::boot(2);
    let [a, b] = [0, 1].map(|machine| &site.machines[machine]);
    package::install(&site);
    a.run(&format!("{SETUP} --new-cluster"));
    a.paste(&recipe_commands(RECIPE));
    a.wait_until("systemctl is-active myapp");

    let script = a.run("tail -n +2 /usr/local/bin/leader-units");
    b.install("leader-units", &script);
    let token = a.run("ringrift-p2p invite --quiet");
    b.run(&format!("{SETUP} --join {token}"));
    b.paste(&recipe_commands(RECIPE));
    b.assert_fails("systemctl restart myapp; systemctl is-active myapp", "inactive");
}

/// `on_lose` is killed before these units have stopped, and `on_gain` then finds their stop pending.
#[test(part = "recipes")]
fn units_that_stop_slowly_restart_on_the_same_leader() {
    let mut administrator = follow_recipe();
    administrator.run(&add_override("worker", "ExecStop=/bin/sleep 18"));
    let leader = administrator.expect_one_copy("a slower stop");

    administrator.site.machines[leader].assert_fails("ringrift-p2p work restart", "on_lose");
    administrator.site.machines[leader].wait_until("systemctl is-active myapp");
    assert_eq!(administrator.expect_one_copy("work restart"), leader);
}

#[test(part = "recipes")]
fn setup_reads_lists_and_purges_the_drop_ins() {
    let site = Site::boot(1);
    let a = &site.machines[0];
    package::install(&site);
    a.run(&format!("useradd -m ann; {SETUP} --new-cluster"));
    a.paste(&recipe_commands(RECIPE));

    // After a purge, the next node must not run as root.
    a.run(&format!("ringrift-p2p setup --remove --purge; {SETUP} --new-cluster"));
    assert_eq!(a.run("systemctl show -P User ringrift-p2p"), "ringrift-p2p");
    a.paste(&recipe_commands(RECIPE));

    let removal = a.run("ringrift-p2p setup --remove");
    assert!(removal.contains("/usr/local/lib/systemd/system/myapp.service.d/"), "{removal}");
    a.assert_fails(&format!("{SETUP} --user ann -- /bin/sleep 600"), "root.conf");
}

#[test(part = "recipes")]
fn backup_has_the_drop_ins() {
    let administrator = follow_recipe();
    let backup = Markdown::read("docs/recovery.md").block_with("sh", "tar -c");
    let files = administrator.site.machines[0].run(&format!("{backup}tar -tf backup.tar"));
    for drop_in in ["ringrift-p2p.service.d/root.conf", "myapp.service.d/"] {
        assert!(files.contains(drop_in), "{files}");
    }
}

/// The node needs the recipe's hook before the recipe can be run again.
#[test(part = "recipes")]
fn restored_machine_runs_the_units_only_on_the_leader() {
    let recovery = Markdown::read("docs/recovery.md");
    let old_site = single_node();
    package::install(&old_site);
    let old = &old_site.machines[0];
    old.paste(&recipe_commands(RECIPE));
    old.paste(&recovery.block_with("sh", "tar -c"));
    let backup = old.run("base64 ~admin/backup.tar");
    drop(old_site);

    // This machine does not find the archive's drop-ins at boot.
    let mut site = boot_with_mount("/usr/local");
    package::install(&site);
    let a = &mut site.machines[0];
    a.run(&format!(
        "systemctl disable --now myapp; base64 -d >~admin/backup.tar <<END\n{backup}\nEND"
    ));
    a.paste(&recovery.block_with("sh", "tar -x"));
    a.try_run(&format!("{SETUP} --node a"));
    a.run("ringrift-p2p leader || ringrift-p2p voters init");
    a.wait_until("systemctl is-active myapp");

    a.paste(&recipe_commands(RECIPE));
    a.reboot();
    a.wait_until("systemctl is-active myapp");
    a.assert_fails(
        "systemctl stop ringrift-p2p; systemctl start myapp; systemctl is-active myapp",
        "inactive",
    );
}
