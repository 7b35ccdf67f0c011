//! How `lock` and `once` treat `docker`, with a script in its place. The part `docker` has a real engine.

use rustix::process::{Pid, Signal, kill_process_group};
use std::fs;

use support::daemon::lock_command::{Machine, finish, is_running, kill, parent};
use support::process::Process;
use support::wait_for;

/// A client whose container is the file `container`, with the stop signal in `stop-signal`. The container
/// ignores SIGTERM, and dies of SIGINT. Its daemon hangs while the file `hung` exists.
const DOCKER: &str = r#"#!/bin/sh
echo "$*" >>calls
[ "$1" = run ] || while [ -e hung ]; do echo $$ >helper; sleep 0.05; done
case $* in
    *" -d "*) touch container ;;
    run*)
        trap 'echo TERM >>forwarded' TERM
        touch container; echo $$ >pid; mv pid up
        while [ -e container ]; do sleep 0.05; done; echo goodbye; exit 130 ;;
    ps*) [ ! -e container ] || echo running 1234 ;;
    *inspect*) echo 1 $(cat stop-signal); touch inspected ;;
    wait*) while [ -e container ]; do sleep 0.05; done ;;
    "kill 1234" | "kill --signal INT 1234") rm container ;;
esac
"#;

fn machine() -> Machine {
    let machine = Machine::new();
    machine.write("docker", DOCKER);
    machine.run("chmod +x docker");
    machine
}

/// Starts a holder, and waits until it has learned the container's stop signal.
fn start_container(machine: &Machine, holder: &str, options: &str, stop_signal: &str) -> Process {
    machine.remove(&["up", "calls", "forwarded", "inspected"]);
    machine.write("stop-signal", stop_signal);
    let process = machine.start(&format!("exec $P {holder} web -- ./docker run {options} app"));

    machine.wait_for_file("inspected");
    let watchdog = parent(machine.command_pid());
    let children = || fs::read_to_string(format!("/proc/{watchdog}/task/{watchdog}/children"));
    wait_for("the end of the inspection", || {
        (children().ok()?.split_whitespace().count() == 1).then_some(())
    });
    process
}

fn kills(machine: &Machine) -> Vec<String> {
    let calls = machine.read("calls");
    calls.lines().filter(|call| call.starts_with("kill")).map(str::to_owned).collect()
}

#[test]
fn container_gets_its_stop_signal_in_place_of_sigterm() {
    let machine = machine();
    for (holder, options) in [("lock", ""), ("once", ""), ("lock", "--sig-proxy=false")] {
        let process = start_container(&machine, holder, options, "SIGINT");
        process.signal(Signal::TERM);

        let (status, out, _) = finish(process);
        assert_eq!((status, out.as_str()), (143, "goodbye\n"), "{holder} {options}");
        assert_eq!(kills(&machine), ["kill --signal INT 1234"]);
        assert_eq!(machine.run("test -e forwarded").0, 1);
    }
}

#[test]
fn stop_signal_follows_a_sigterm_to_the_whole_group() {
    let machine = machine();
    let process = start_container(&machine, "lock", "", "SIGINT");
    kill_process_group(process.pid(), Signal::TERM).unwrap();

    assert_eq!(finish(process).0, 143);
    assert_eq!(kills(&machine), ["kill --signal INT 1234"]);
}

#[test]
fn container_that_wants_sigterm_gets_it_through_its_client() {
    let machine = machine();
    let process = start_container(&machine, "lock", "", "");
    process.signal(Signal::TERM);
    machine.wait_for_file("forwarded");
    machine.remove(&["container"]);

    assert_eq!(finish(process).0, 130);
    assert_eq!((machine.read("forwarded").as_str(), kills(&machine).len()), ("TERM\n", 0));
}

#[test]
fn container_that_outlives_its_client_gets_its_stop_signal_and_then_sigkill() {
    let machine = machine();
    for (holder, signal) in [("lock --grace 1s", "TERM"), ("once --grace 1s", "QUIT")] {
        let process = start_container(&machine, holder, "", signal);
        kill(machine.command_pid(), Signal::KILL);

        let (status, _, log) = finish(process);
        assert_eq!(status, 137);
        assert!(log.contains("killed the container 1234") && log.contains(signal), "{log}");
        assert_eq!(log.contains("--stop-signal TERM"), signal != "TERM", "{log}");
        assert!(machine.read("calls").starts_with("run --label=ringrift.owner="));
        assert_eq!(kills(&machine), [&format!("kill --signal {signal} 1234"), "kill 1234"]);
    }
}

#[test]
fn inspection_that_hangs_ends_with_the_client() {
    let machine = machine();
    machine.write("hung", "");
    let process = machine.start("exec $P once web -- ./docker run app");
    machine.wait_for_file("helper");
    let helper =
        wait_for("the helper", || Pid::from_raw(machine.read("helper").trim().parse().ok()?));

    machine.remove(&["container"]);
    wait_for("the helper to end", || (!is_running(helper)).then_some(()));
    machine.remove(&["hung"]);
    assert_eq!(finish(process), (130, "goodbye\n".to_owned(), String::new()));
}

/// The command's process group has no ID there.
#[test]
fn inspection_works_in_a_pid_namespace() {
    let machine = machine();
    let client = "case $1 in run) sleep 1.5 ;; ps) mkdir asked && sleep 600 ;; esac";
    machine.write("docker", &format!("#!/bin/sh\n{client}; exit 0\n"));

    let once = "unshare --pid --fork --mount-proc $P once web -- ./docker run app";
    assert_eq!(machine.run(once), (0, String::new(), String::new()));
}

#[test]
fn stop_timeout_that_would_be_cut_short_is_named_without_mail() {
    let machine = machine();
    machine.write("docker", "#!/bin/sh\n");
    for (holder, is_named) in [("lock", true), ("once --force", true), ("lock --grace 60s", false)]
    {
        let command = format!("$P {holder} web -- ./docker run --stop-timeout 60 app");
        let (_, _, log) = machine.run(&command);
        assert_eq!(log.contains("`--grace 60s`"), is_named, "{holder}: {log}");

        machine.write("cron", &format!("#!/bin/sh\n{command}\nexit\n"));
        assert_eq!(machine.run("chmod +x cron; ./cron"), (0, String::new(), String::new()));
    }
}

#[test]
fn lock_is_kept_until_a_hung_daemon_has_stopped_the_container() {
    let machine = machine();
    let holder = machine.start("exec $P lock web -- ./docker run app");
    machine.wait_for_file("up");
    machine.write("hung", "");
    holder.signal(Signal::KILL);

    let waiter = machine.start("$P lock web -- test ! -e container");
    machine.wait_for_waiter();
    machine.remove(&["hung"]);
    assert_eq!(finish(waiter).0, 0);
}

#[test]
fn detached_container_is_left_alone() {
    let machine = machine();
    assert_eq!(machine.run("$P once web -- ./docker run -d --restart always app").0, 0);
    assert_eq!(machine.read("calls"), "run -d --restart always app\n");

    assert_eq!(machine.run("$P once podman -- ./docker run --replace -d app").0, 0);
    assert_eq!(machine.read("calls").lines().last(), Some("run --replace -d app"));
}

#[test]
fn restart_policy_is_refused_or_named() {
    let machine = machine();
    machine.write("docker", "#!/bin/sh\n");
    for holder in ["lock", "once --force"] {
        for (policy, expected, is_named) in
            [("always", 64, true), ("on-failure", 0, true), ("no", 0, false)]
        {
            let (status, _, log) =
                machine.run(&format!("$P {holder} web -- ./docker run --restart {policy} app"));
            assert_eq!(
                (status, log.contains("--restart")),
                (expected, is_named),
                "{policy}: {log}"
            );
        }
    }
}

#[test]
fn killed_client_in_a_script_is_named() {
    let machine = machine();
    let script = "trap '' TERM; ./docker run app & until [ -e up ]; do sleep 0.05; done";
    machine.write("script", script);
    let (_, _, log) = machine.run("$P lock --grace 100ms web -- sh script");
    assert!(log.contains("(docker), but its container may still be running"), "{log}");
}
