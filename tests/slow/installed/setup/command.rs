//! `setup [--user NAME] -- COMMAND`, and hand-written drop-ins for `exec`, under a real systemd.

use super::booted::{SETUP, binaries_with_previous_release};
use super::{CONFIG, printed_join_command};
use support::bridge::bridged_hosts;
use support::systemd::coordinator::{self, SETUP_ARGUMENTS, running_version, save_count};
use support::systemd::machine::Machine;
use support::wait_for;

pub(super) const DROP_INS: &str = "/etc/systemd/system/ringrift-p2p.service.d";

/// Boots machines that have the coordinator, and the previous release as `/tmp/dist/old`.
pub(super) fn on_machines<const N: usize>(test: impl FnOnce([Machine; N])) {
    let binaries = binaries_with_previous_release();
    let (_bridge, nets) = bridged_hosts(2);
    test(core::array::from_fn(|index| {
        let machine = Machine::boot_with_disk(["a", "b"][index], &nets[index], binaries.path());
        coordinator::install(&machine);
        machine
    }));
}

#[track_caller]
fn wait_running(machine: &Machine) -> String {
    wait_for("the coordinator to respond", || running_version(machine))
}

/// Asserts that the node, its key, its data and its recorded UID are those of `user`.
#[track_caller]
pub(super) fn assert_node_belongs_to(machine: &Machine, user: &str) {
    let owners = machine.run(
        "{ find /etc/ringrift/keys /var/lib/ringrift-p2p /run/ringrift-p2p ! -type l -printf '%U\\n'
           ps -o uid= $(systemctl show -p MainPID --value ringrift-p2p) | tr -d ' '
           . /etc/default/ringrift-p2p; echo $RINGRIFT_NODE_USER
         } | sort -u",
    );
    assert_eq!(owners, machine.run(&format!("id -u {user}")));
    machine.run("ringrift-p2p check; ringrift-p2p reload-keys");
}

pub(super) fn write_override(machine: &Machine, settings: &str) {
    machine.run(&format!(
        "mkdir -p {DROP_INS}; echo '[Service]\n{settings}' >{DROP_INS}/override.conf
         systemctl daemon-reload"
    ));
}

#[test(part = "systemd")]
fn coordinator_saves_when_its_node_stops() {
    on_machines(|[mut a, b]| {
        let output = a.run(&format!("{SETUP} --new-cluster {SETUP_ARGUMENTS}"));
        assert_eq!(wait_running(&a), "1");
        b.run(&format!("cd /tmp/dist; {}", printed_join_command(&output)));
        assert_node_belongs_to(&b, "coordinator");
        assert!(!b.run("ringrift-p2p invite --quiet").contains(' '));
        assert!(a.run(SETUP).starts_with("Already up to date."));

        // The next version needs longer than the lease and the unit's own stop timeout.
        coordinator::deploy(&a, "2");
        a.run("echo SAVE_SECONDS=7 >>/home/coordinator/.env; systemctl restart ringrift-p2p");
        assert_eq!(save_count(&a), 1);
        assert_eq!(wait_running(&a), "2");

        a.power_off();
        a.power_on();
        assert_eq!(save_count(&a), 2);
    });
}

#[test(part = "systemd")]
fn command_survives_an_upgrade_and_a_rollback() {
    on_machines(|[a]| {
        a.run(&format!("/tmp/dist/old setup --new-cluster {SETUP_ARGUMENTS}"));
        a.run(&format!("echo 'hooks: {{kill_mode: mixed}}' >>{CONFIG}"));
        for command in [SETUP, "/tmp/dist/old setup", SETUP] {
            let output = a.run(command);
            assert!(
                !output.contains("stop the service") && !output.contains("warning"),
                "{output}"
            );
            wait_running(&a);
            assert_node_belongs_to(&a, "coordinator");
        }

        a.run(&format!("{SETUP} --remove; test ! -e {DROP_INS}"));
        assert_eq!(a.run("stat -c %U /var/lib/ringrift-p2p/a/votes"), "ringrift-p2p");
    });
}

#[test(part = "systemd")]
fn files_follow_the_user_but_links_do_not() {
    on_machines(|[a]| {
        a.run(&format!("{SETUP} --new-cluster"));
        a.run(&format!(
            "systemctl stop ringrift-p2p
             cp -a /var/lib/ringrift-p2p /srv/data; echo 'data_dir: /srv/data' >>{CONFIG}
             install -o ringrift-p2p /dev/null /srv/other
             runuser -u ringrift-p2p -- ln -s /srv/other /srv/data/a/link"
        ));

        for (arguments, user) in [
            (SETUP_ARGUMENTS, "coordinator"),
            ("--user root", "root"),
            ("--no-command", "ringrift-p2p"),
        ] {
            let setup = format!("{SETUP} {arguments}");
            if user == "ringrift-p2p" {
                a.assert_fails(&setup, "ReadWritePaths=/srv/data");
                write_override(&a, "ReadWritePaths=/srv/data");
            }
            a.run(&setup);
            assert_node_belongs_to(&a, user);
            let owners = a.run("stat -c %U /srv/data/a/votes /srv/other");
            assert_eq!(owners, format!("{user}\nringrift-p2p"));
            if user == "ringrift-p2p" {
                assert_eq!(running_version(&a), None);
            } else {
                wait_running(&a);
            }
        }
    });
}

#[test(part = "systemd")]
fn program_gets_its_arguments_and_its_users_access() {
    const ARGUMENTS: &str = r#"'a b' '' '$HOME' '%h' ';' "it's" '\' $'x\ny' --node z --follow"#;

    on_machines(|[a]| {
        a.install(
            "probe",
            r#"set -e; cat /dev/gpu; touch file; chgrp video file
               { printf '[%s]' "$PWD" "$XDG_STATE_HOME" "$@"; } >/tmp/new; mv /tmp/new /tmp/seen
               exec sleep 600"#,
        );
        a.run("mknod -m 660 /dev/gpu c 1 3; chgrp video /dev/gpu; usermod -aG video coordinator");

        // The home directory appears only after the node has started.
        a.run("mv /home/coordinator /home/late");
        let output =
            a.run(&format!("{SETUP} --new-cluster --user coordinator -- probe {ARGUMENTS}"));
        assert!(output.contains("a is the leader"), "{output}");
        a.run("mkdir -m 700 /home/coordinator; systemctl restart ringrift-p2p");
        a.run("mv -T /home/late /home/coordinator");

        a.wait_until(&format!("printf '[%s]' /home/coordinator '' {ARGUMENTS} | cmp /tmp/seen"));
        assert!(a.run(SETUP).starts_with("Already up to date."));
        assert!(a.run("ringrift-p2p check").contains("a (voter)"));

        a.run(&format!("echo 'address: 10.77.0.100' >>{CONFIG}"));
        a.assert_fails("ringrift-p2p check", "cannot use the helper of the virtual IP");
    });
}

#[test(part = "systemd")]
fn refusals_change_nothing() {
    const STATE: &str = "ls -lR --full-time /etc/ringrift /etc/systemd/system /etc/default
                         systemctl show -p MainPID ringrift-p2p";

    on_machines(|[a]| {
        let assert_refused = |arguments: &str, expected: &str| {
            let before = a.run(STATE);
            a.assert_fails(&format!("{SETUP} {arguments}"), expected);
            assert_eq!(a.run(STATE), before, "{arguments}");
        };

        a.run("mkdir /etc/ringrift");
        write_override(&a, "ExecStart=\nExecStart=/usr/local/bin/ringrift-p2p run");
        assert_refused(SETUP_ARGUMENTS, "`ExecStart=` in /etc/systemd");
        a.run(&format!("rm -r {DROP_INS}; {SETUP} --new-cluster"));

        assert_refused("--user nosuch -- true", "user nosuch does not exist");
        a.run("useradd --badname 'odd%n'");
        assert_refused("--user 'odd%n' -- true", "would expand the `%`");
        assert_refused("--user coordinator", "needs a command");
        assert_refused("--user nobody -- /home/coordinator/start", "Permission denied");
        assert_refused("-- /home/coordinator/start", "add `--user NAME`");
        assert_refused("-- nosuch", "not found");
        assert_refused("--witness -- true", "never leads");

        a.run("chown root /etc/ringrift/keys");
        assert_refused("--label a=b", "would not start again");
        a.run("chown ringrift-p2p /etc/ringrift/keys");

        a.run(&format!("echo 'data_dir: /home/coordinator' >>{CONFIG}"));
        assert_refused("--user root -- true", "another account could replace");
        a.run(&format!("sed -i /^data_dir/d {CONFIG}"));

        a.run("cd /etc/ringrift; mv keys real; ln -s real keys");
        assert_refused(SETUP_ARGUMENTS, "symbolic link");
        a.run(&format!("echo 'address: 10.77.0.100' >>{CONFIG}"));
        assert_refused(SETUP_ARGUMENTS, "virtual IP");
        a.run("echo RINGRIFT_OPTIONS=--data-dir /srv/a >>/etc/default/ringrift-p2p");
        assert_refused(SETUP_ARGUMENTS, "--data-dir");

        a.run("cd /home/coordinator; mkdir .ringrift; echo secret >.ringrift/cluster_auth_token");
        assert_refused(SETUP_ARGUMENTS, "admin token would change");
        a.run(
            "install -o ringrift-p2p -m 600 /etc/hostname /etc/token
             echo RINGRIFT_CLUSTER_AUTH_TOKEN_FILE=/etc/token >>/etc/default/ringrift-p2p",
        );
        assert_refused(SETUP_ARGUMENTS, "/etc/token");
    });
}

#[test(part = "systemd")]
fn node_keeps_running_if_its_user_cannot_be_found() {
    const MAIN_PID: &str = "systemctl show -p MainPID ringrift-p2p";

    on_machines(|[a]| {
        a.run(&format!("{SETUP} --new-cluster {SETUP_ARGUMENTS}"));
        let pid = a.run(MAIN_PID);
        a.run("sed -i /^coordinator:/d /etc/passwd");
        a.assert_fails(SETUP, "cannot find the service's user");
        a.assert_fails("ringrift-p2p check", "coordinator, does not exist");

        // A directory service may know the account, or systemd may create it.
        a.install("getent", "exit 0");
        a.run("ringrift-p2p check; rm /usr/local/bin/getent");
        write_override(&a, "DynamicUser=yes");
        assert!(!a.try_run("ringrift-p2p check").1.contains("does not exist"));

        write_override(&a, "User=deleted");
        a.assert_fails(&format!("{SETUP} --label a=b"), "deleted, does not exist");
        write_override(&a, "");
        assert_eq!(a.run(MAIN_PID), pid);

        a.run(&format!("{SETUP} --no-command"));
        assert_node_belongs_to(&a, "ringrift-p2p");
    });
}

#[test(part = "systemd")]
fn new_files_belong_to_the_user_of_a_hand_written_drop_in() {
    on_machines(|[a]| {
        a.run(&format!("{SETUP} --new-cluster"));
        a.run("systemctl stop ringrift-p2p; rm -r /var/lib/ringrift-p2p/a");
        a.run("chown coordinator: /etc/ringrift/keys /var/lib/ringrift-p2p");
        write_override(&a, "User=coordinator");

        a.run(&format!("cd /etc/ringrift; rm {CONFIG} keys node.json; {SETUP} --new-cluster"));
        assert_node_belongs_to(&a, "coordinator");

        // The service still has the unit's group.
        a.run("chgrp ringrift-p2p /etc/ringrift; chmod 750 /etc/ringrift");
        assert!(a.run(SETUP).starts_with("Already up to date."));
    });
}

#[test(part = "systemd")]
fn check_judges_a_hand_written_drop_in_as_systemd_does() {
    const EXEC: &str = "ExecStart=\nExecStart=@ringrift-p2p p2p_orchestrator exec -- ./start
WorkingDirectory=/home/coordinator\nProtectHome=no";

    on_machines(|[a]| {
        a.run(&format!("{SETUP} --new-cluster"));
        write_override(&a, EXEC);
        a.assert_fails("ringrift-p2p check", "WorkingDirectory=");
        write_override(&a, &format!("{EXEC}\nSupplementaryGroups=coordinator"));
        a.run("ringrift-p2p check");
        write_override(&a, &format!("{EXEC}\nUser=coordinator\nMemoryDenyWriteExecute=no"));
        a.run("chown coordinator /etc/ringrift/keys; ringrift-p2p check");

        a.run("cd /home/coordinator; mv start away");
        a.assert_fails("ringrift-p2p check", "could not take over");
        a.run("systemctl restart ringrift-p2p");
        a.wait_until("ringrift-p2p leader");
        a.wait_until("curl -s localhost:8770/status | grep 'cannot run the command of'");
        a.run("cd /home/coordinator; mv away start");
        wait_running(&a);
    });
}

#[test(part = "systemd")]
fn changed_or_lost_command_is_reported() {
    const REMEDY: &str = "setup --user NAME -- COMMAND";

    on_machines(|[a]| {
        a.install("docker", "exec sleep 600");
        let output = a.run(&format!("{SETUP} --new-cluster --user coordinator -- docker start"));
        assert!(
            output.contains("Command: /usr/local/bin/docker start\nAccount: coordinator\n"),
            "{output}"
        );
        assert!(output.contains("hooks.on_lose"), "{output}");
        assert!(a.run("ringrift-p2p check").contains("hooks.on_lose"));
        a.assert_fails(
            &format!("{SETUP} -- docker run --restart always app"),
            "remove that option",
        );

        a.run("systemctl revert ringrift-p2p; ! systemctl restart ringrift-p2p");
        a.assert_fails("ringrift-p2p check", REMEDY);
        a.wait_until(&format!("journalctl -u ringrift-p2p | grep '{REMEDY}'"));
        assert!(a.run(SETUP).contains(REMEDY));
        assert!(a.run(SETUP).starts_with("Already up to date."));

        a.run(&format!("{SETUP} {SETUP_ARGUMENTS}"));
        let output = a.run(&format!("{SETUP} -- sleep 600"));
        assert!(output.contains("Account: ringrift-p2p, instead of coordinator"), "{output}");

        a.run("echo RINGRIFT_OPTIONS=--restart=on-failure >>/etc/default/ringrift-p2p");
        a.assert_fails(&format!("{SETUP} --no-command"), "remove `--restart`");
    });
}

#[test(part = "systemd")]
fn check_finds_programs_in_the_path_of_the_service() {
    const CHECK: &str = "/usr/local/bin/ringrift-p2p check";

    on_machines(|[a]| {
        a.run(&format!("{SETUP} --new-cluster; echo 'health.command: [probe]' >>{CONFIG}"));
        a.run(
            "echo '#!/bin/sh' >no-op; install -D no-op /opt/own/probe; install no-op /home/probe",
        );
        a.assert_fails(&format!("PATH=/opt/own:$PATH {CHECK}"), "not found in PATH");

        write_override(&a, "Environment=PATH=/opt/own");
        a.run(CHECK);
        a.run("echo 'PATH=/home:$PATH' >>/etc/default/ringrift-p2p");
        a.assert_fails(CHECK, "not found in PATH");

        a.run("echo PATH=/opt/own >/etc/more");
        write_override(&a, "EnvironmentFile=/etc/more");
        a.run(CHECK);
    });
}

#[test(part = "systemd")]
fn check_rejects_a_fifo() {
    on_machines(|[a]| {
        a.run(&format!("{SETUP} --new-cluster {SETUP_ARGUMENTS}; systemctl stop ringrift-p2p"));
        a.run("install -D -o coordinator /etc/hostname /home/coordinator/.ringrift/cluster_auth_token");

        for file in [
            "/home/coordinator/start",
            "/home/coordinator/.ringrift/cluster_auth_token",
            "/var/lib/ringrift-p2p/a/votes",
            "/etc/ringrift/keys",
        ] {
            a.run(&format!(
                "mv {file} {file}.saved; mkfifo -m 700 {file}; chown coordinator {file}"
            ));
            a.assert_fails("ringrift-p2p check", file);
            a.run(&format!("mv {file}.saved {file}"));
        }
    });
}

#[test(part = "systemd")]
fn restart_applies_a_drop_in_that_systemd_has_not_loaded() {
    on_machines(|[a]| {
        a.run(&format!("{SETUP} --new-cluster; mkdir -p {DROP_INS}"));
        a.run(&format!("echo '[Service]\nUser=coordinator' >{DROP_INS}/override.conf"));
        a.run(&format!("chown coordinator /etc/ringrift/keys; {SETUP} --label a=b"));
        assert_eq!(a.run("stat -c %U /var/lib/ringrift-p2p"), "coordinator");
    });
}
