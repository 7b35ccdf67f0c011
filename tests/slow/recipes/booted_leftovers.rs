//! A differential test: programs that leave processes behind must fare under `once` as they do under
//! `flock(1)`, from cron and from a timer.

use support::documents::recipe;
use support::harness::needs;
use support::systemd::machine::{Machine, Pair};

/// Holds up a detached process until the test lets it go on, which is after the job has ended.
const WAIT_FOR_TEST: &str = "until [ -e $HOME/go ]; do sleep 0.1; done";

/// How long `once` may outlast its command, in seconds: two grace periods, and time for a busy machine.
const MAX_DELAY_SECS: u64 = 10;

struct Program {
    /// A shell script, which runs in the home directory of a new user.
    job: &'static str,
    /// Succeeds if the program's files are complete.
    check: &'static str,
    /// Whether the files are completed by a daemon.
    finishes_detached: bool,
    /// A regular expression for the names of the processes that stay under cron.
    survivors: &'static str,
}

#[derive(Clone, Copy, Debug)]
enum Scheduler {
    Cron,
    /// The manual's recipe for `once`, and a plain unit for `flock`.
    Timer,
    /// The same with `KillMode=process`, which the manual advises for a job that sends mail.
    TimerThatSparesDaemons,
}

#[derive(Debug, PartialEq, Eq)]
struct Outcome {
    /// What cron would mail.
    output: String,
    are_files_complete: bool,
    survivors: String,
}

fn schedule(machine: &Machine, scheduler: Scheduler, user: &str, tool: &str) {
    let home = format!("/home/{user}");
    let command = format!("{tool} sh {home}/job");
    let timer = recipe("systemd timer", "sh")
        .replace("ringrift-p2p once nightly -- /usr/local/bin/nightly", &command)
        .replace("OnCalendar=03:00", "OnActiveSec=1s")
        .replace("nightly", user)
        .replace(
            "[Service]",
            &format!(
                "[Service]\nUser={user}\n\
                 ExecStopPost=sh -c 'echo $EXIT_STATUS >{home}/status'"
            ),
        );

    machine.run(&match scheduler {
        Scheduler::Cron => format!(
            "rm -f /etc/cron.d/* /run/crond.reboot
             echo 'PATH=/usr/local/bin:/usr/bin:/bin
             @reboot {user} {command} >{home}/output 2>&1; echo $? >{home}/status' >/etc/cron.d/job
             systemctl restart cron"
        ),
        Scheduler::Timer if tool.starts_with("flock") => timer.replace("KillMode=mixed", ""),
        Scheduler::Timer => timer,
        Scheduler::TimerThatSparesDaemons => timer.replace("KillMode=mixed", "KillMode=process"),
    });
}

fn run(
    machine: &Machine,
    program: &Program,
    scheduler: Scheduler,
    user: &str,
    tool: &str,
) -> Outcome {
    let in_home = |script: &str| format!("cd /home/{user}; {script}");
    machine.run(&format!("useradd -m {user}"));
    let job = format!("set -e; cd\nwait_for_test='{WAIT_FOR_TEST}'\n{}\ntouch ended", program.job);
    machine.run(&in_home(&format!("cat >job <<'END'\n{job}\nEND")));

    schedule(machine, scheduler, user, tool);
    machine.wait_until(&in_home("[ -s status ]"));
    let output = machine.run(&in_home("[ ! -e output ] || cat output"));
    assert_eq!(machine.run(&in_home("cat status")), "0", "{user}: {output}");
    let delay = machine.run(&in_home("echo $(($(stat -c %Y status) - $(stat -c %Y ended)))"));
    assert!(delay.parse::<u64>().unwrap() <= MAX_DELAY_SECS, "{user} took {delay} s more");

    // The files are final once every process that is expected to exit has done so.
    machine.run(&in_home("touch go"));
    let names = format!("ps -o comm= -u {user}");
    let is_settled = format!("! {names} | grep -Evx '{}'", program.survivors);
    machine.wait_until(&format!("! pgrep exim && {is_settled}"));

    Outcome {
        output,
        are_files_complete: machine.try_run(&in_home(program.check)).0,
        survivors: machine.run(&format!("{names} | sort")),
    }
}

fn compare(program: &Program) {
    needs(&["cron", "dbus-daemon", "flock"]);
    let pair = Pair::boot();
    let [machine, _] = &pair.machines;
    // The jobs' users need the admin token, and reach systemd only through D-Bus.
    machine.run("chmod o+r /etc/default/ringrift-p2p; systemctl start dbus.socket dbus.service");

    let schedulers = [Scheduler::Cron, Scheduler::Timer, Scheduler::TimerThatSparesDaemons];
    for (index, scheduler) in schedulers.into_iter().enumerate() {
        let tool = format!("flock /tmp/lock{index}");
        let flock = run(machine, program, scheduler, &format!("flock{index}"), &tool);
        let tool = format!("ringrift-p2p once job{index} --");
        let once = run(machine, program, scheduler, &format!("once{index}"), &tool);
        assert_eq!(once, flock, "{scheduler:?}");

        let spares_daemons = !matches!(scheduler, Scheduler::Timer);
        assert_eq!(once.output, "", "{scheduler:?}");
        assert_eq!(once.are_files_complete, spares_daemons || !program.finishes_detached);
        assert_eq!(once.survivors.is_empty(), !spares_daemons || program.finishes_detached);
    }
}

#[test(part = "recipes")]
fn exim_delivers_a_mail() {
    needs(&["exim4"]);
    compare(&Program {
        job: r#"printf '#!/bin/sh\n%s\ncat >$HOME/mail\n' "$wait_for_test" >deliver; chmod +x deliver
                echo "|$HOME/deliver" >.forward
                echo report | /usr/sbin/exim4 $(id -un)"#,
        check: "grep -x report mail",
        finishes_detached: true,
        survivors: "",
    });
}

#[test(part = "recipes")]
fn git_finishes_a_repack() {
    needs(&["git"]);
    compare(&Program {
        job: r#"git init -q -b main repository; cd repository
                git config user.name test; git config user.email test@example.org
                for _ in 1 2; do git commit -q --allow-empty -m change; git repack -q; done
                printf '#!/bin/sh\n[ $1 != repack ] || %s\nexec /usr/bin/git "$@"\n' "$wait_for_test" >../git
                chmod +x ../git
                GIT_EXEC_PATH=$HOME git -c gc.autoPackLimit=1 gc --auto --quiet; cd"#,
        check: "[ $(ls repository/.git/objects/pack | grep -c 'pack$') = 1 ]",
        finishes_detached: true,
        survivors: "",
    });
}

#[test(part = "recipes")]
fn rootless_podman_keeps_its_pause_process() {
    needs(&["newuidmap", "podman"]);
    compare(&Program {
        job: "mkdir -m 700 runtime
              XDG_RUNTIME_DIR=$HOME/runtime STORAGE_DRIVER=vfs podman --log-level error unshare id -u >user",
        check: "grep -x 0 user",
        finishes_detached: false,
        survivors: "catatonit|podman pause",
    });
}

#[test(part = "recipes")]
fn gpg_keeps_its_agent() {
    needs(&["gpg", "gpg-agent"]);
    compare(&Program {
        job: "mkdir -m 700 .gnupg; echo data | gpg -q --batch --passphrase x --symmetric >secret",
        check: "[ -s secret ]",
        finishes_detached: false,
        survivors: "gpg-agent",
    });
}

#[test(part = "recipes")]
fn ssh_agent_keeps_running() {
    needs(&["ssh-agent"]);
    compare(&Program {
        job:
            "eval $(ssh-agent -s) >/dev/null; ssh-keygen -q -t ed25519 -N '' -f key; ssh-add -q key
              ssh-add -L >keys",
        check: "grep ssh-ed25519 keys",
        finishes_detached: false,
        survivors: "ssh-agent",
    });
}
