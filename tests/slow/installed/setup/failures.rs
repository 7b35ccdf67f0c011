//! A `setup` that fails or is interrupted leaves the node running, or reports it as down.

use super::CONFIG;
use super::booted::SETUP;
use super::command::{DROP_INS, assert_node_belongs_to, on_machines, write_override};
use support::harness::needs;
use support::systemd::machine::Machine;

const MAIN_PID: &str = "$(systemctl show -p MainPID --value ringrift-p2p)";

fn is_active(machine: &Machine) -> bool {
    machine.try_run("systemctl is-active ringrift-p2p").0
}

#[track_caller]
fn assert_runs(machine: &Machine, command: &str) {
    let arguments = machine.run(&format!("ps -ww -o args= {MAIN_PID}"));
    assert!(arguments.ends_with(command), "{arguments}");
}

#[test(part = "systemd")]
fn full_disk_changes_nothing() {
    on_machines(|[a]| {
        a.run(&format!("{SETUP} --new-cluster -- sleep 600"));
        let setup = format!("{SETUP} --user coordinator -- sleep 601");
        let state =
            format!("grep -r '' /etc/ringrift /etc/default {DROP_INS} -I | sort; echo {MAIN_PID}");
        // The next record in the environment file needs a new page.
        a.run(
            "file=/etc/default/ringrift-p2p; yes '' | head -c 4096 >>$file; truncate -s 4096 $file",
        );

        for directory in [DROP_INS, "/etc/ringrift", "/etc/default"] {
            a.run(&format!(
                "cd {directory}; mount -t tmpfs -o size=1m,mode=755 tmpfs {directory}; cp -a . {directory}
                 ! cat /dev/zero >{directory}/filler"
            ));
            let before = a.run(&state);
            a.assert_fails(&setup, "No space left on device");
            assert_eq!(a.run(&state), before, "{directory}");
            a.run(&format!("rm {directory}/filler"));
        }

        a.run(&setup);
        assert_node_belongs_to(&a, "coordinator");
    });
}

#[test(part = "systemd")]
fn signals_and_a_broken_output_do_not_abandon_the_node() {
    on_machines(|[a, b]| {
        a.run(&format!("{SETUP} --new-cluster"));
        let join = format!("--join {}", a.run("ringrift-p2p invite --quiet"));
        b.run(&format!("{SETUP} {join}"));

        // Like a terminal, this signals the whole process group of `setup`.
        b.install(
            "systemctl",
            r#"[ "$1" != stop ] || for signal in HUP INT QUIT TERM TSTP; do kill -s $signal -- -$PPID; done
               exec /bin/systemctl "$@""#,
        );
        for arguments in ["-- sleep 600", &format!("{join} --node c")] {
            let status = b.run(&format!("setsid {SETUP} {arguments} &>/dev/full || echo $?"));
            assert!(status.ends_with("129"), "{status}");
            assert_runs(&b, "sleep 600");
        }
        assert_eq!(b.run("curl -s localhost:8770/status | jq -r .node_id"), "c");
        b.run("rm /usr/local/bin/systemctl");

        // The cluster refuses this name, but only after the node has stopped.
        b.assert_fails(&format!("{SETUP} {join} --node a"), "The node is running");
        assert!(is_active(&b));
    });
}

/// Runs `command` while `file` cannot be replaced, and then again as `setup` recommends.
fn fail_and_repeat(machine: &Machine, file: &str, command: &str) {
    machine.run(&format!("mount --bind {file} {file}"));
    machine.assert_fails(command, "run the same command");
    machine.run(&format!("umount {file}; {command}"));
}

#[test(part = "systemd")]
fn repeated_rename_completes_a_failed_one() {
    on_machines(|[a, b]| {
        a.run(&format!("{SETUP} --new-cluster"));
        fail_and_repeat(&a, CONFIG, &format!("{SETUP} --new-cluster --node web1"));
        assert_eq!(a.run("ringrift-p2p leader"), "web1");

        let join = format!("{SETUP} --join {}", a.run("ringrift-p2p invite --quiet"));
        b.run(&format!("{join} --witness"));
        for (file, name) in [("node.json", "w1"), ("made-by-setup", "w2")] {
            fail_and_repeat(&b, &format!("/etc/ringrift/{file}"), &format!("{join} --node {name}"));
            let saved = b.run("jq -j '.name, .witness' /etc/ringrift/node.json");
            assert_eq!(saved, format!("{name}true"));
        }
    });
}

#[test(part = "systemd")]
fn replacement_behind_a_link_works_with_the_recommended_mount() {
    on_machines(|[a, b]| {
        a.run(&format!(
            "{SETUP} --new-cluster; echo 'data_dir: /home/coordinator/data' >>{CONFIG}"
        ));
        let token = a.run("ringrift-p2p invite --quiet");
        let replace = format!("{SETUP} --join {token} --replace a --dry-run");

        b.run("mkdir /srv/data; ln -s /srv/data /home/coordinator/data");
        b.assert_fails(&replace, "Replace that link with a bind mount");
        b.run("cd /home/coordinator; rm data; mkdir data; mount --bind /srv/data data");
        b.run(&replace);
    });
}

#[test(part = "systemd")]
fn unusable_key_is_noticed_with_systemd_239() {
    on_machines(|[a]| {
        a.run(&format!("{SETUP} --new-cluster -- sleep 600"));
        a.install(
            "systemctl",
            r#"case "$1 $3" in "show Bind"*) echo "$3=[unprintable]"; exit; esac
               exec /bin/systemctl "$@""#,
        );
        write_override(&a, "BindReadOnlyPaths=/srv");
        assert!(a.run("ringrift-p2p check | tr -s ' \\n' ' '").contains("mounts of its own"));

        write_override(&a, "BindReadOnlyPaths=/srv\nBindReadOnlyPaths=");
        a.run("chmod 640 /etc/ringrift/keys");
        a.assert_fails(&format!("{SETUP} --label a=b"), "would not start again");
        assert!(is_active(&a));
    });
}

/// Makes each system call with which `setup` changes a file fail in turn, and each such command of
/// `systemctl`. `command` returns a `setup` that has something to change in the given round, and
/// `verify` asserts that the change is complete.
fn fail_each_step(command: impl Fn(&Machine, u32) -> String, verify: impl Fn(&Machine, u32)) {
    const FAILING_SYSTEMCTL: &str = r#"
        case $1 in
            stop | daemon-reload | enable | start | restart)
                echo "$1" >>/tmp/trace
                [ "$(wc -l </tmp/trace)" != "$FAIL_AT" ] || { echo INJECTED >>/tmp/trace; exit 1; }
        esac
        exec /bin/systemctl "$@""#;

    needs(&["strace"]);
    on_machines(|[a]| {
        a.run(&format!("{SETUP} --new-cluster -- sleep 600; mkdir /tmp/bin"));
        a.install("systemctl", FAILING_SYSTEMCTL);
        a.run("mv /usr/local/bin/systemctl /tmp/bin");

        let mut round = 0;
        let mut failures = 0;
        for call in ["systemctl", "fsync", "/^rename", "fchownat"] {
            for index in 1.. {
                round += 1;
                let setup = command(&a, round);
                let injector = match call {
                    "systemctl" => format!("PATH=/tmp/bin:$PATH FAIL_AT={index}"),
                    _ => format!(
                        "strace -o /tmp/trace -e {call} -e inject={call}:error=EIO:when={index}"
                    ),
                };
                let (succeeded, output) = a.try_run(&format!(": >/tmp/trace; {injector} {setup}"));
                assert_ne!(succeeded, a.try_run("grep INJECTED /tmp/trace").0, "{output}");
                if succeeded {
                    verify(&a, round);
                    break;
                }

                failures += 1;
                assert_ne!(is_active(&a), output.contains("The node is DOWN"), "{output}");
                // Only a partial change of user may keep the node down.
                let may_be_down =
                    setup.contains("--user") && ["/^rename", "fchownat"].contains(&call);
                assert!(may_be_down || is_active(&a), "{output}");

                a.run(&setup);
                verify(&a, round);
                // All later calls belong to the same loop.
                if output.contains("cannot sync") {
                    break;
                }
            }
        }
        assert!(failures >= 7, "only {failures} failures were injected");
    });
}

#[test]
#[ignore = "takes minutes; part of `.ci/run package`"]
fn upgrade_survives_a_failure_at_each_step() {
    fail_each_step(
        |machine, _| {
            machine.run("echo >>/tmp/dist/ringrift-p2p");
            SETUP.to_owned()
        },
        |machine, _| {
            machine.run(&format!("cmp /tmp/dist/ringrift-p2p /proc/{MAIN_PID}/exe"));
            machine.run("sha256sum -c /etc/ringrift/made-by-setup");
        },
    );
}

#[test]
#[ignore = "takes minutes; part of `.ci/run package`"]
fn new_command_survives_a_failure_at_each_step() {
    fail_each_step(
        |_, round| format!("{SETUP} -- sleep {round}h"),
        |machine, round| assert_runs(machine, &format!("sleep {round}h")),
    );
}

#[test]
#[ignore = "takes minutes; part of `.ci/run package`"]
fn new_user_survives_a_failure_at_each_step() {
    let user = |round: u32| ["ringrift-p2p", "coordinator", "root"][round as usize % 3];
    fail_each_step(
        |_, round| format!("{SETUP} --user {}", user(round)),
        |machine, round| assert_node_belongs_to(machine, user(round)),
    );
}

#[test(part = "systemd")]
fn every_changed_directory_is_synced() {
    needs(&["strace"]);
    on_machines(|[a]| {
        for command in [
            "setup --new-cluster -- sleep 600",
            "lock idle --install -- sleep 600",
            "setup --user coordinator -- sleep 601",
            "setup --remove --purge",
        ] {
            a.run(&format!(
                "touch /run/start
                 strace -y -ttt -e trace=fsync -o /run/trace /tmp/dist/ringrift-p2p {command}"
            ));
            let trace = a.run("cat /run/trace");
            let changed = a.run(
                "find /etc /usr/bin /usr/local/bin -type d -newer /run/start -printf '%T@ %p\\n'",
            );
            assert_ne!(changed, "", "{command}");

            // Both kinds of line begin with a Unix time of the same width.
            for line in changed.lines() {
                let (changed_at, directory) = line.split_once(' ').unwrap();
                let sync = trace.lines().rfind(|call| call.contains(&format!("<{directory}>")));
                assert!(sync.is_some_and(|call| call > changed_at), "{command}: {line}\n{trace}");
            }
        }
    });
}
