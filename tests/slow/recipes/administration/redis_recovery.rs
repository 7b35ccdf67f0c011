//! The backup and the restore in `docs/recovery.md`, on a voter and a standby whose Redis has a password.

use super::redis::{backup_commands, set_up_blocks, start_redis};
use crate::recipes::site::{SETUP, Site};
use support::documents::Markdown;
use support::systemd::machine::Machine;

const RECOVERY: &str = "docs/recovery.md";
const SET_UP_LINK: &str = "redis.md#set-up-redis";
const SNAPSHOT_LINK: &str = "redis.md#back-up-and-restore-redis";

const AUTHENTICATE: &str = "export REDISCLI_AUTH=sesame";

const SET_PASSWORD: &str = "
printf 'requirepass sesame\nmasterauth sesame\n' >>/etc/redis/redis.conf
echo REDISCLI_AUTH=sesame >>/etc/default/ringrift-p2p
systemctl restart redis-server
";

fn mentions_redis_conf(section: &Markdown) -> bool {
    section.code_lines().iter().any(|span| span == "redis.conf")
}

fn links_to(section: &Markdown, target: &str) -> bool {
    section.links().iter().any(|link| link == target)
}

/// Saves what the page names, and returns those files as an encoded archive.
fn back_up(machine: &Machine) -> String {
    let section = Markdown::read(RECOVERY).section("Back up a machine");
    machine.paste(&format!("mkdir saved; cd saved\n{}", section.block("sh")));
    if mentions_redis_conf(&section) {
        machine.paste("sudo cp /etc/redis/redis.conf saved");
    }
    if links_to(&section, SNAPSHOT_LINK) {
        let (save_snapshot, _) = backup_commands();
        machine.paste(&format!("cd saved; {AUTHENTICATE}; {save_snapshot}"));
    }
    machine.run("tar -cz -C ~admin/saved . | base64")
}

/// Takes the steps that the page names, up to the start of the node.
fn restore(machine: &Machine, saved_files: &str, is_voter: bool) {
    let section = Markdown::read(RECOVERY).section("Restore from a backup");
    machine.run(&format!(
        "cd ~admin; cp /tmp/dist/ringrift-p2p .
         base64 -d <<END | tar -xz\n{saved_files}\nEND"
    ));
    machine.paste(&section.block_with("sh", "tar -x"));

    if mentions_redis_conf(&section) {
        machine.paste("sudo cp redis.conf /etc/redis && sudo systemctl restart redis-server");
        machine.wait_until(&format!("{AUTHENTICATE}; redis-cli -e ping"));
    }
    if links_to(&section, SET_UP_LINK) {
        let install = set_up_blocks().remove(0);
        machine.paste(&install.replace("ringrift-p2p", "./ringrift-p2p"));
    }
    if is_voter && links_to(&section, SNAPSHOT_LINK) {
        let (_, restore_snapshot) = backup_commands();
        machine.paste(&format!("sudo systemctl stop redis-server\n{restore_snapshot}"));
    }

    // `setup` exits with status 69 until the cluster has been started.
    let setup = section.block_with("sh", "setup --node").replace("NAME", machine.name);
    machine.paste(&format!("{} || [ $? = 69 ]", setup.trim_end()));
}

#[test(part = "recipes")]
fn restored_cluster_has_its_data_and_a_usable_standby() {
    let mut site = Site::boot(2);
    start_redis(&site);
    for machine in &mut site.machines {
        machine.save_snapshot();
        machine.boot_snapshot();
    }

    let [voter, standby] = [0, 1].map(|index| &site.machines[index]);
    voter.run(&format!("{SETUP} --new-cluster"));
    standby.run(&format!("{SETUP} --join {}", voter.run("ringrift-p2p invite --quiet")));
    site.run_everywhere(SET_PASSWORD);
    site.paste_everywhere(&set_up_blocks().concat());
    voter.wait_until(&format!("{AUTHENTICATE}; redis-cli -e -p 16379 sadd existing $(seq 1000)"));
    standby.wait_until(&format!("{AUTHENTICATE}; redis-cli -e -p 16379 ping"));
    let saved_files = [back_up(voter), back_up(standby)];

    // The snapshots of the disks serve as new machines that have only Redis.
    for machine in &mut site.machines {
        machine.power_off();
    }
    for (index, machine) in site.machines.iter_mut().enumerate() {
        machine.boot_snapshot();
        restore(machine, &saved_files[index], index == 0);
    }

    let [voter, standby] = [0, 1].map(|index| &site.machines[index]);
    voter.paste(&Markdown::read(RECOVERY).block_with("sh", "voters init"));
    voter.wait_until(&format!("{AUTHENTICATE}; redis-cli -e -p 16379 set new 1"));
    assert_eq!(voter.run(&format!("{AUTHENTICATE}; redis-cli scard existing")), "1000");

    voter.wait_until("ringrift-p2p voters add b");
    standby.wait_until(&format!("{AUTHENTICATE}; [ $(redis-cli scard existing) = 1000 ]"));
}

/// Without bracketed paste, a password prompt consumes whatever the shell has not read yet.
#[test(part = "recipes")]
fn password_prompt_does_not_swallow_a_command_of_the_backup() {
    let site = Site::boot(1);
    let commands = Markdown::read(RECOVERY).section("Back up a machine").block("sh");
    let archived = site.machines[0].run(&format!(
        r#"cd /root; touch /etc/default/ringrift-p2p
           sudo() {{ cat >/dev/null; "$@"; }}
           bash 2>/dev/null <<'END'
{commands}END
           tar -tf backup.tar"#
    ));
    assert!(archived.contains("etc/default/ringrift-p2p"), "{archived}");
}
