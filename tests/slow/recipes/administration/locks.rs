//! The recipes "Service" and "Existing systemd unit".

use super::copies::Copies;
use super::package::{self, MYAPP};
use super::routine::{Administrator, Placement, add_override};
use super::{cluster, commands, recipe_commands, single_node};
use support::documents::Markdown;
use support::harness::needs;

pub(super) const EXISTING_UNIT: &str = "Existing systemd unit";
const LOCK_UNIT: &str = "ringrift-lock@myapp";

fn apply(recipe: &str) -> Administrator<Copies> {
    let site = cluster();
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
    let mut administrator = apply(&recipe_commands(EXISTING_UNIT));
    administrator.run_routine(&MYAPP);

    let removal = administrator.site.machines[0].run("ringrift-p2p setup --remove");
    assert!(removal.contains("myapp.service.d/zz-lock.conf"), "{removal}");
}

/// With `PIDFile=`, systemd would take the program for the main process, and not notice that `lock` has died.
#[test(part = "recipes")]
fn program_with_a_pid_file_dies_with_its_lock() {
    needs(&["nginx"]);
    let site = single_node();
    let a = &site.machines[0];
    a.run("mkdir -p /var/log/nginx");
    let command = "/usr/sbin/nginx -g 'daemon off;'";
    let recipe = recipe_commands(EXISTING_UNIT).replace("/usr/local/bin/myapp", command);
    a.paste(&recipe.replace("myapp", "nginx"));
    a.wait_until("test -s /run/nginx.pid");
    let pid = a.run("systemctl reload nginx; cat /run/nginx.pid");

    a.run(
        r#"pids=$(for pid in $(cat /sys/fs/cgroup/system.slice/nginx.service/cgroup.procs); do
               [ /proc/$pid/exe -ef /usr/sbin/nginx ] || echo $pid
           done)
           kill -STOP $pids; kill -KILL $pids"#,
    );
    a.wait_until(&format!("test ! -e /proc/{pid}"));
}

/// Returns the setting that starts with `prefix` in the notes on "Existing systemd unit".
fn advised_setting(prefix: &str) -> String {
    let spans = Markdown::read("docs/recipes.md").section(EXISTING_UNIT).code_lines();
    let setting = spans.into_iter().find(|span| span.starts_with(prefix));
    setting.unwrap_or_else(|| panic!("the recipe has no advice on {prefix}"))
}

/// The program refuses to start while its PID file exists. Its user cannot delete that file, as
/// when it writes the file before it drops its privileges.
#[test(part = "recipes")]
fn program_restarts_after_a_kill_with_the_documented_cleanup() {
    let site = single_node();
    let a = &site.machines[0];
    package::install(&site);
    a.run("systemctl stop myapp; install -d -m 1777 /run/myapp");
    a.install("myapp", "set -eC; echo $$ >/run/myapp/pid; exec sleep 600");
    a.run(&add_override("myapp", "User=nobody\nPIDFile=/run/myapp/pid"));

    let setting = advised_setting("ExecStopPost=");
    let recipe = recipe_commands(EXISTING_UNIT);
    a.paste(&recipe.replace("[Service]", &format!("[Service]\n{setting} /run/myapp/pid")));
    a.wait_until("test -s /run/myapp/pid");

    let pid = a.run("chown root /run/myapp/pid; cat /run/myapp/pid");
    a.run(&format!("kill -KILL {pid}"));
    a.wait_until(&format!("pid=$(cat /run/myapp/pid); [ $pid != {pid} ]; kill -0 $pid"));
}

/// Like memcached, this program starts as root with few capabilities, and then changes its user.
#[test(part = "recipes")]
fn program_that_changes_its_user_stops_with_the_documented_capability() {
    const COMMAND: &str = "setpriv --reuid nobody /usr/local/bin/myapp";
    let site = single_node();
    let a = &site.machines[0];
    package::install(&site);
    a.run("systemctl stop myapp");
    a.install("myapp", "trap 'touch /tmp/terminated' TERM; touch /tmp/started; sleep 600 & wait");
    a.run(&add_override("myapp", "CapabilityBoundingSet=CAP_SETUID"));

    let setting = advised_setting("CapabilityBoundingSet=CAP_");
    let recipe = recipe_commands(EXISTING_UNIT).replace("/usr/local/bin/myapp", COMMAND);
    a.paste(&recipe.replace("[Service]", &format!("[Service]\n{setting}")));
    a.wait_until("test -e /tmp/started");

    // systemd signals only `lock`, which must pass the signal on.
    a.run("systemctl stop myapp; test -e /tmp/terminated");
}

#[test(part = "recipes")]
fn service_survives_administration() {
    let mut administrator = apply(&with_default_ttl(&recipe_commands("Service")));
    administrator.run_routine(&MYAPP);
    administrator.restart(LOCK_UNIT);
}

#[test(part = "recipes")]
fn service_survives_administration_of_its_lock_unit() {
    let recipes = Markdown::read("docs/recipes.md");
    let mut administrator = apply(&with_default_ttl(&recipe_commands("Service")));
    administrator.start_during_faults(LOCK_UNIT);

    administrator.run(&add_override(LOCK_UNIT, "Environment=DEBUG=1"));
    administrator.run(&undo_edit(LOCK_UNIT));

    // The manual states this limit, and its repair.
    let install = with_default_ttl(&recipes.section("Service").block_with("sh", "--install"));
    administrator.site.run_everywhere(&format!("systemctl revert {LOCK_UNIT}"));
    administrator.run(&format!("systemctl disable --now {LOCK_UNIT}\n{install}"));
    administrator.fail_over();
}
