//! `docs/redis.md`, with Debian's unit and configuration file, and the Redis that is first in `PATH`.

use std::path::Path;
use std::process::Command;

use super::cluster;
use super::routine::{Administrator, Placement, Program, Work, add_override};
use crate::recipes::site::Site;
use support::documents::Markdown;
use support::harness::needs;
use support::process::run_checked;
use support::{WAIT_TIMEOUT, poll_until};

const PAGE: &str = "docs/redis.md";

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
ln -sf /usr/lib/redis/bin/redis-server /usr/bin/redis-check-rdb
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
        let write = format!(
            "{{ echo sadd confirmed $(seq -f {batch}-%g {BATCH_SIZE}); echo wait 2 1000; }} |
                 timeout 5 redis-cli -p 16379 | paste -s | grep -xE '[0-9]+\\s2'"
        );
        let confirmed =
            poll_until(WAIT_TIMEOUT, || site.machines[0].try_run(&write).0.then_some(()));
        assert!(confirmed.is_some(), "WAIT does not confirm a write\n{}", describe_servers(site));

        for machine in &site.machines {
            let count = machine.run("redis-cli scard confirmed");
            assert_eq!(count, (batch * BATCH_SIZE).to_string(), "{} lost writes", machine.name);
        }
    }
}

fn describe_servers(site: &Site) -> String {
    const REPORT: &str = "
set +e
echo \"== $(hostname)\"
ringrift-p2p status
timeout 5 redis-cli info replication persistence
timeout 5 redis-cli fcall_ro ringrift 0
tail -n 20 /var/log/redis/redis-server.log
journalctl --no-pager -n 40 -o short-precise
";
    site.machines.iter().map(|machine| machine.try_run(REPORT).1).collect()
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
pub(super) fn set_up_blocks() -> Vec<String> {
    Markdown::read(PAGE).section("Set up Redis").replace("sudo apt install", ": ").blocks("sh")
}

fn follow_recipe() -> Administrator<ConfirmedWrites> {
    let site = cluster();
    start_redis(&site);
    site.paste_everywhere(&set_up_blocks().concat());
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
    let mut administrator = follow_recipe();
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

/// Adds members to the set `live` until it is stopped, and logs those that `WAIT` has confirmed.
const WRITER: &str = r#"
n=0
while n=$((n + 1)); do
    reply=$(printf 'sadd live %s\nwait 1 1000\n' $n | timeout 5 redis-cli -p 16379 2>&1 | paste -s)
    case $reply in 1?[12]) echo $n >>/tmp/confirmed ;; esac
    sleep 0.02
done
"#;

/// Repeats the recipe in a cluster whose `redis.conf` has been put back, while a client writes.
#[test(part = "recipes")]
fn repeated_set_up_loses_no_write() {
    let mut administrator = follow_recipe();
    administrator.run(&format!("{PUT_BACK}; systemctl restart redis-server"));
    administrator.site.machines[0].install("writer", WRITER);
    administrator.site.machines[0].run("systemd-run --unit writer writer");
    administrator.site.machines[0].wait_until("test -s /tmp/confirmed");

    // The first block must run on a live primary too, and restart no Redis.
    let [install, configure] = set_up_blocks().try_into().unwrap();
    let leader = administrator.expect_one_copy("the start of the writer");
    for index in [leader, (leader + 1) % 3, (leader + 2) % 3] {
        let machine = &administrator.site.machines[index];
        let pid = machine.run("systemctl show -P MainPID redis-server");
        machine.paste(&install);
        assert_eq!(machine.run("systemctl show -P MainPID redis-server"), pid);
        administrator.expect_one_copy("redis.sh install");
    }
    for index in 0..administrator.site.machines.len() {
        administrator.site.machines[index].paste(&configure);
        administrator.hand_over();
    }

    let client = &administrator.site.machines[0];
    client.run("systemctl stop writer");
    client.wait_until(
        "redis-cli -e -p 16379 set probe 1
         redis-cli -p 16379 smembers live >/tmp/stored
         ! grep -vxFf /tmp/stored /tmp/confirmed",
    );
}

#[test(part = "recipes")]
fn install_detaches_a_replica_only_if_no_primary_responds() {
    const REPLICAOF_CALLS: &str = "redis-cli info commandstats | grep cmdstat_replicaof";
    let mut administrator = follow_recipe();
    let install = set_up_blocks().remove(0);
    let primary = administrator.expect_one_copy("the recipe");
    let replica = &administrator.site.machines[(primary + 1) % 3];

    let calls = replica.run(REPLICAOF_CALLS);
    replica.paste(&install);
    assert_eq!(replica.run(REPLICAOF_CALLS), calls);

    // The next cluster that this machine joins would otherwise erase its data.
    replica.run("systemctl stop ringrift-p2p; redis-cli info replication | grep master_port:16379");
    replica.paste(&install);
    replica.run("redis-cli info replication | grep master_port:0");
}

/// Returns the page's commands that save a snapshot, and that restore it.
pub(super) fn backup_commands() -> (String, String) {
    let section = Markdown::read(PAGE).section("Back up and restore Redis");
    (section.code_lines().remove(0), section.block("sh"))
}

#[test(part = "recipes")]
fn snapshot_is_restored_after_a_mistake() {
    let mut administrator = follow_recipe();
    let (back_up, restore) = backup_commands();
    administrator.site.machines[0].paste(&back_up);
    let snapshot = administrator.site.machines[0].run("base64 ~admin/backup.rdb");
    administrator
        .site
        .run_everywhere(&format!("base64 -d >~admin/backup.rdb <<END\n{snapshot}\nEND"));
    let saved_batches = administrator.work.batches;

    // The second restore finds the files that the first has moved away.
    for _ in 0..2 {
        administrator.hand_over();
        administrator.site.machines[0].wait_until("redis-cli -e -p 16379 flushall");
        administrator.site.run_everywhere("systemctl stop redis-server");
        administrator.site.paste_everywhere(&restore);

        administrator.work.batches = saved_batches;
        administrator.expect_one_copy("the restore");
    }
    administrator.reboot();
}
