//! How `lock` and `once` treat `docker`, with a script in its place. The part `docker` has a real engine.

use rustix::process::Signal;

use support::daemon::lock_command::{Machine, finish, kill};

/// A client whose container is the file `container`. It ignores SIGTERM, and its daemon hangs while the
/// file `hung` exists.
const DOCKER: &str = r#"#!/bin/sh
echo "$*" >>calls
[ "$1" = run ] || while [ -e hung ]; do sleep 0.05; done
case $* in
    *" -d "*) touch container ;;
    run*) touch container; echo $$ >pid; mv pid up; while :; do sleep 0.05; done ;;
    ps*) [ ! -e container ] || echo running 1234 ;;
    wait*) while [ -e container ]; do sleep 0.05; done ;;
    "kill 1234") rm container ;;
esac
"#;

fn machine() -> Machine {
    let machine = Machine::new();
    machine.write("docker", DOCKER);
    machine.run("chmod +x docker");
    machine
}

#[test]
fn container_that_outlives_its_client_gets_sigterm_and_then_sigkill() {
    let machine = machine();
    for holder in ["lock", "once"] {
        machine.remove(&["up", "calls"]);
        let process =
            machine.start(&format!("exec $P {holder} --grace 1s web -- ./docker run app"));
        kill(machine.command_pid(), Signal::KILL);

        assert_eq!(finish(process), (137, String::new(), String::new()));
        let calls = machine.read("calls");
        assert!(calls.starts_with("run --label=ringrift.owner="), "{calls}");
        let kills: Vec<&str> = calls.lines().filter(|call| call.starts_with("kill")).collect();
        assert_eq!(kills, ["kill --signal TERM 1234", "kill 1234"]);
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
