//! `docs/redis.md`, with Debian's unit and configuration file, and the Redis that is first in `PATH`.

use std::path::Path;
use std::process::Command;

use super::routine::{Administrator, Placement, Program, Work, add_override};
use super::{cluster, conversion, old_cluster, old_page, upgrade};
use crate::recipes::site::Site;
use support::documents::Markdown;
use support::harness::needs;
use support::process::run_checked;

const BATCH_SIZE: usize = 100;

pub(super) const COMMAND: &str =
    "/usr/bin/redis-server /etc/redis/redis.conf --supervised systemd --daemonize no";

pub(super) const PUT_BACK: &str = "cp -p /var/tmp/redis.conf /etc/redis/redis.conf";

/// The machines keep their logs in memory, so the directory has to be created at each boot.
const PREPARE: &str = "
rm -f /usr/sbin/policy-rc.d
cp -p /etc/redis/redis.conf /var/tmp
sed -i '/^User=/a LogsDirectory=redis' /lib/systemd/system/redis-server.service
";

/// Replaces Debian's server with the one in `$prefix`, which cannot notify systemd.
const USE_OTHER_BUILD: &str = r#"
install -D -t /usr/lib/redis/bin "$prefix"/bin/redis-server
cp -a "$prefix"/lib /usr/lib/redis
ln -sf /usr/lib/redis/bin/redis-server /usr/bin/redis-server
sed -i 's/^Type=notify/Type=exec/' /lib/systemd/system/redis-server.service
"#;

/// Writes that `WAIT` has confirmed on every server.
#[derive(Default)]
struct ConfirmedWrites {
    batches: usize,
}

impl Work for ConfirmedWrites {
    /// A Redis that keeps restarting is never promoted, so this looks for the leader's script.
    fn active_machines(&self, site: &Site) -> Vec<usize> {
        let mut active = Vec::new();
        for (index, net) in site.nets.iter().enumerate() {
            let status =
                net.command("curl").args(["-s", "localhost:8770/status"]).output().unwrap();
            let status: serde_json::Value =
                serde_json::from_slice(&status.stdout).unwrap_or_default();
            if status["is_leader"] == true && status["work"]["state"] == "running" {
                active.push(index);
            }
        }
        active
    }

    fn check_data(&mut self, site: &Site) {
        self.batches += 1;
        let batch = self.batches;
        site.machines[0].wait_until(&format!(
            "{{ echo sadd confirmed $(seq -f {batch}-%g {BATCH_SIZE}); echo wait 2 1000; }} |
                 timeout 5 redis-cli -p 16379 | paste -s | grep -xE '[0-9]+\\s2'"
        ));

        for machine in &site.machines {
            let count = machine.run("redis-cli scard confirmed");
            assert_eq!(count, (batch * BATCH_SIZE).to_string(), "{} lost writes", machine.name);
        }
    }
}

/// Starts Redis as its package does.
pub(super) fn start_redis(site: &Site) {
    needs(&["redis-server"]);
    site.run_everywhere(PREPARE);
    let server = run_checked(Command::new("which").arg("redis-server"));
    if let Some(prefix) = Path::new(server.trim()).ancestors().nth(2)
        && prefix != Path::new("/usr")
    {
        site.run_everywhere(&format!("prefix={}{USE_OTHER_BUILD}", prefix.display()));
    }
    site.run_everywhere("systemctl enable --now redis-server");
    for machine in &site.machines {
        machine.wait_until("redis-cli -e ping");
    }
}

/// Returns the blocks of "Set up Redis". The machines have the packages, and cannot reach a mirror.
pub(super) fn set_up_blocks(page: &Markdown) -> Vec<String> {
    page.section("Set up Redis").replace("sudo apt install", ": ").blocks("sh")
}

fn apply(site: Site, page: &Markdown) -> Administrator<ConfirmedWrites> {
    start_redis(&site);
    site.paste_everywhere(&set_up_blocks(page).concat());
    Administrator::new(site, ConfirmedWrites::default(), Placement::Leader)
}

/// Without the recipe's settings, the leader's Redis returns as a primary with an old snapshot.
fn crash_primary(administrator: &mut Administrator<ConfirmedWrites>) {
    let primary = administrator.expect_one_copy("the step before a crash of Redis");
    administrator.site.machines[primary].run("systemctl kill -s KILL redis-server");
    administrator.expect_one_copy("a crash of Redis");
}

#[test(part = "recipes")]
fn redis_survives_administration() {
    let mut administrator = apply(cluster(), &Markdown::read("docs/redis.md"));
    administrator.run_routine(&Program {
        unit: "redis-server",
        command: COMMAND,
        reinstall: &format!("dpkg-reconfigure redis-server; {PUT_BACK}"),
    });
    crash_primary(&mut administrator);

    // The drop-in must also win against an override while the file lacks the settings.
    administrator.run(&add_override("redis-server", &format!("ExecStart=\nExecStart={COMMAND}")));
    administrator.restart("redis-server");
    crash_primary(&mut administrator);
}

#[test(part = "recipes")]
fn redis_recipe_converts_after_its_file_was_put_back() {
    let mut administrator = apply(old_cluster("1.3.3"), &old_page("1.3.3", "redis.md"));
    upgrade(&administrator.site);
    administrator.run(&format!("{PUT_BACK}; systemctl restart redis-server"));

    // The steps restart nothing, and restarts without a pause are harmless after them.
    let steps =
        conversion("aof_") + &Markdown::read("docs/redis.md").block_with("sh", "ExecStart=");
    administrator.run(&format!(
        "pid=$(systemctl show -P MainPID redis-server)
         {steps}
         [ $(systemctl show -P MainPID redis-server) = $pid ]"
    ));
    administrator.run("systemctl restart redis-server");
    crash_primary(&mut administrator);
}
