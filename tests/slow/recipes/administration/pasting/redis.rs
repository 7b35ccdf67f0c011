//! "Set up Redis" and "Back up and restore Redis", on a server that has data.

use super::super::redis::{COMMAND, PUT_BACK, backup_commands, set_up_blocks, start_redis};
use super::super::routine::add_override;
use super::{
    Recipe, assert_refused, boot_with_mount, fail_each_command, reboot_with_mount, single_node,
    wait_until,
};
use crate::recipes::site::{CONFIG, SETUP, Site};
use support::systemd::machine::Machine;

fn set_up() -> Recipe {
    Recipe { blocks: set_up_blocks(), assert_complete: assert_durable_primary }
}

fn start_redis_with_data(site: &Site) {
    start_redis(site);
    site.run_everywhere("redis-cli -e sadd existing $(seq 1000); redis-cli -e save");
}

/// Restarts Redis and the node, as the next reboot will.
fn assert_data_survives_restart(machine: &Machine) {
    machine.run("systemctl reset-failed; systemctl restart redis-server ringrift-p2p");
    wait_until(machine, "[ $(redis-cli scard existing) = 1000 ]; ringrift-p2p check");
}

/// The command line must have the settings, because `redis.conf` can be replaced.
fn assert_durable_primary(machine: &Machine) {
    wait_until(machine, "redis-cli -e -p 16379 set new 1");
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
fn set_up_survives_failed_commands_when_repeated() {
    let site = single_node();
    start_redis_with_data(&site);
    set_up().apply(&site.machines[0]);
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
    reboot_with_mount(site, &set_up());
}

/// Until the restore has completed, Redis must have either the snapshot or all of its newer data.
#[test(part = "recipes")]
fn restore_survives_failed_commands() {
    let site = single_node();
    let machine = &site.machines[0];
    start_redis_with_data(&site);
    set_up().apply(machine);

    let (back_up, restore) = backup_commands();
    machine.paste(&back_up);
    machine.run("redis-cli -e set mistake 1");
    assert_refused(machine, &restore, "Stop Redis first");
    assert_refused(machine, &restore.replace("redis-server", "other-unit"), "Stop Redis first");
    let empty_snapshot =
        "mkdir empty; cd empty; touch backup.rdb; sudo systemctl stop redis-server";
    assert_refused(machine, &format!("{empty_snapshot}\n{restore}"), "RDB");

    let recipe = Recipe {
        blocks: vec!["sudo systemctl stop redis-server\n".to_owned(), restore],
        assert_complete: |machine| {
            assert_durable_primary(machine);
            assert_eq!(machine.run("redis-cli exists mistake"), "0");
        },
    };
    fail_each_command(site, &recipe, assert_data_survives_restart);
}

/// Restarts Redis with these lines added to the package's `redis.conf`.
fn restart_with(machine: &Machine, lines: &str) {
    machine.run(&format!(
        "{PUT_BACK}
         cat >>/etc/redis/redis.conf <<'END'\n{lines}\nEND
         systemctl reset-failed; systemctl restart redis-server
         until ss -Hltp | grep redis-server; do sleep 0.1; done"
    ));
}

#[test(part = "recipes")]
fn install_refuses_a_server_that_it_cannot_manage() {
    let site = single_node();
    let machine = &site.machines[0];
    start_redis_with_data(&site);
    let install = set_up().blocks.remove(0);

    for (lines, remedy) in [
        ("port 6380", "must be running on 127.0.0.1:6379"),
        ("rename-command CONFIG \"\"", "must allow the command CONFIG"),
        ("requirepass secret", "REDISCLI_AUTH='PASSWORD'"),
        ("cluster-enabled yes\ndbfilename cluster.rdb", "Redis Cluster"),
    ] {
        restart_with(machine, lines);
        assert_refused(machine, &install, remedy);
    }

    restart_with(machine, "");
    machine.run(
        "echo sentinel monitor main 127.0.0.1 6379 1 >/tmp/sentinel.conf
         systemd-run --unit sentinel redis-server /tmp/sentinel.conf --sentinel",
    );
    wait_until(machine, "redis-cli client list | grep sentinel");
    assert_refused(machine, &install, "Sentinel");

    machine.run("systemctl stop sentinel redis-server");
    assert_refused(machine, &install, "must be running");

    machine.run("systemd-run --unit wrapped sh -c 'redis-server --save \"\" & wait'");
    wait_until(machine, "redis-cli -e ping");
    assert_refused(machine, &install, "main process of a systemd service");
    machine.run("systemctl stop wrapped");

    // The client of Redis 6.0 lacks the option -e.
    machine.install("redis-cli", "[ $1 != -e ] && printf 'redis_version:6.0.16\\r\\n'");
    assert_refused(machine, &install, "needs Redis 7 or later");
    machine.run("rm /usr/local/bin/redis-cli; test ! -e /var/lib/redis/appendonlydir");

    // The second block must not give the node hooks that it cannot run.
    assert!(!machine.try_paste(&set_up().blocks[1]).0);
    assert_data_survives_restart(machine);
}

#[test(part = "recipes")]
fn script_needs_masterauth_and_reads_the_password_as_systemd_does() {
    let site = single_node();
    let machine = &site.machines[0];
    start_redis(&site);
    let install = set_up().blocks.remove(0);
    let save_password = |line: &str| {
        machine.run(&format!(
            "cat >/etc/default/ringrift-p2p <<'END'\nREDISCLI_AUTH=old\n{line}\nEND"
        ));
    };

    restart_with(machine, r"requirepass 'a$b c\d'");
    save_password(r"REDISCLI_AUTH='a$b c\d'");
    assert_refused(machine, &install, "masterauth");

    restart_with(machine, "requirepass 'a$b c\\d'\nmasterauth 'a$b c\\d'");
    for line in
        [r"REDISCLI_AUTH='a$b c\d'", r#"REDISCLI_AUTH="a\$b c\d""#, r" REDISCLI_AUTH = a$b\ c\\d "]
    {
        save_password(line);
        machine.paste(&set_up().blocks.concat());
        wait_until(machine, r"REDISCLI_AUTH='a$b c\d' redis-cli -e -p 16379 set new 1");
    }

    // Without the password, `force` would never see the primary. Only root can read the file.
    machine.run("chmod 600 /etc/default/ringrift-p2p");
    assert_refused(machine, "timeout 20 redis.sh force", "Run this with sudo");
    machine.paste("sudo timeout 20 redis.sh force");
    save_password("REDISCLI_AUTH=outdated");
    assert_refused(machine, "sudo timeout 20 redis.sh force", "set REDISCLI_AUTH");
    machine.paste(r"sudo env REDISCLI_AUTH='a$b c\d' timeout 20 redis.sh force");
}

#[test(part = "recipes")]
fn install_waits_for_the_append_only_file_and_keeps_the_options() {
    let site = single_node();
    let machine = &site.machines[0];
    start_redis_with_data(&site);
    let command = format!("ExecStart=\nExecStart={COMMAND} \\\n  --maxclients 77");
    machine.run(&add_override("redis-server", &command));
    assert_data_survives_restart(machine);

    // Writing the one key takes three seconds.
    machine.run("redis-cli -e config set rdb-key-save-delay 3000000");
    machine.paste(&set_up().blocks[0]);
    machine.run("systemctl kill -s KILL redis-server");
    assert_data_survives_restart(machine);

    machine.run("systemctl revert redis-server");
    set_up().apply(machine);
    assert_data_survives_restart(machine);
    assert_eq!(machine.run("redis-cli config get maxclients"), "maxclients\n77");
}

#[test(part = "recipes")]
fn configuration_with_other_hooks_stays_valid() {
    let site = single_node();
    let machine = &site.machines[0];
    start_redis_with_data(&site);
    machine.run(&format!("echo 'hooks: {{on_gain: [/bin/true]}}' >>{CONFIG}"));

    let [install, configure] = set_up().blocks.try_into().unwrap();
    machine.paste(&install);
    assert_refused(machine, &configure, "duplicate");
    assert_data_survives_restart(machine);
}

#[test(part = "recipes")]
fn install_does_not_reset_an_edited_port() {
    const EDIT: &str = "sed -i s/^FORWARDED_PORT=.*/FORWARDED_PORT=16380/";
    let site = single_node();
    let machine = &site.machines[0];
    start_redis(&site);
    let install = set_up().blocks.remove(0);
    machine.paste(&install);

    machine.run(&format!("{EDIT} /usr/local/bin/redis.sh"));
    assert_refused(machine, &install, "FORWARDED_PORT=16380");
    machine.paste(&format!("{EDIT} redis.sh; sudo sh redis.sh install"));
}
