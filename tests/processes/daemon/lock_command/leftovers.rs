//! Which of a command's leftover processes are waited for, and what ends that wait.

use rustix::process::{Signal, kill_process_group};

use support::daemon::lock_command::{IDLE, Machine, finish, is_running, kill, parent, pid};
use support::harness::needs;
use support::process::Process;
use support::wait_for;

/// Leaves work behind that outlasts a grace period of 100 ms.
const SLOW_UPLOAD: &str = "(sleep 1; echo uploaded) &";

/// Leaves work behind that never ends.
const ENDLESS_WORK: &str = "tail -f /dev/null &";

/// Starts a daemon as `daemon(7)` prescribes, and writes its PID to `daemon`.
const DAEMON: &str = "setsid -w sh -c 'tail -f /dev/null >/dev/null 2>&1 & echo $! >daemon'";

/// Starts a command that leaves the shell code `work` running, and waits until it has exited.
fn leave_behind(machine: &Machine, arguments: &str, work: &str) -> Process {
    machine.remove(&["up"]);
    machine.write("work", work);
    let process = machine.hold(arguments, "echo $$ >first; sh work &");
    wait_for("the command to exit", || (!is_running(pid(&machine.read("first")))).then_some(()));
    let watchdog = parent(machine.command_pid());
    wait_for("the watchdog to notice", || {
        let children =
            std::fs::read_to_string(format!("/proc/{watchdog}/task/{watchdog}/children"));
        (children.ok()?.split_whitespace().count() == 1).then_some(())
    });
    process
}

#[test]
fn tasks_wait_for_their_leftovers_and_services_do_not() {
    let machine = Machine::new();
    for (arguments, status, is_awaited) in [
        ("once a", 0, true),
        ("once b", 3, true),
        ("lock -n x", 0, true),
        ("lock -w 1m x", 0, true),
        ("lock --linger 1m x", 0, true),
        ("lock -n x", 3, false),
        ("lock x", 0, false),
        ("lock -w 1m --prefer a x", 0, false),
        ("lock -w 1m --prefer a --linger 1m x", 0, true),
    ] {
        let work = if is_awaited { SLOW_UPLOAD } else { ENDLESS_WORK };
        let (actual, out, log) =
            machine.run(&format!("$P {arguments} --grace 100ms -- sh -c '{work} exit {status}'"));
        assert_eq!(actual, status, "{arguments}: {log}");
        if is_awaited {
            assert_eq!(out, "uploaded\n", "{arguments}");
            assert!(log.is_empty() || arguments.contains("--prefer"), "{arguments}: {log}");
        } else {
            assert!(log.contains("stopping pid") && log.contains("(tail)"), "{arguments}: {log}");
        }
    }
}

/// Returns whether the process of [`DAEMON`] was still running, and kills it.
fn daemon_has_survived(machine: &Machine) -> bool {
    let daemon = pid(&machine.read("daemon"));
    let has_survived = is_running(daemon);
    if has_survived {
        kill(daemon, Signal::KILL);
    }
    has_survived
}

#[test]
fn only_a_finished_job_leaves_its_daemons_running() {
    let machine = Machine::new();
    for (arguments, last_line, status, survives, is_named) in [
        ("once a", "", 0, true, false),
        ("once b", "exit 3", 3, true, false),
        ("once c --linger 0", "", 0, false, false),
        ("once d", "kill $$", 143, false, true),
        ("lock x", "", 0, false, true),
        ("lock -n x", "", 0, false, true),
        ("lock -n --linger 0 x", "", 0, false, false),
    ] {
        machine.write("job", &format!("{DAEMON}\n{last_line}"));
        let (actual, _, log) = machine.run(&format!("$P {arguments} --grace 300ms -- sh job"));
        assert_eq!(actual, status, "{arguments}: {log}");
        assert_eq!(daemon_has_survived(&machine), survives, "{arguments}: {log}");
        assert_eq!(log.contains("(tail)"), is_named, "{arguments}: {log}");
        assert_eq!(log.is_empty(), !is_named, "{arguments}: {log}");
    }
}

#[test]
fn stop_of_an_agent_causes_no_email() {
    needs(&["ssh-agent"]);
    let machine = Machine::new();
    let job = "eval $(ssh-agent -s) >/dev/null; echo $SSH_AGENT_PID >daemon";
    let lock = format!("$P lock -n --grace 300ms x -- sh -c '{job}'");
    assert_eq!(machine.run(&lock), (0, String::new(), String::new()));
    assert!(!daemon_has_survived(&machine));
}

#[test]
fn cancelled_timer_neither_delays_nor_fails_a_run() {
    let machine = Machine::new();
    let timer = "(sleep 600 & echo $! >daemon; wait; kill $$) & trap \"kill $!\" EXIT
                 until [ -s daemon ]; do sleep 0.05; done";
    for (arguments, prelude, expected) in [
        ("once a", "", ""),
        ("once b", "exec > >(cat; echo closed) 2>&1", "closed\n"),
        ("lock -n x", "", ""),
        ("lock x", "", ""),
    ] {
        machine.remove(&["daemon"]);
        machine.write("job", &format!("{prelude}\n{timer}"));
        let result = machine.run(&format!("$P {arguments} --grace 300ms -- bash job"));
        assert_eq!(result, (0, expected.to_owned(), String::new()), "{arguments}");
        assert!(!daemon_has_survived(&machine), "{arguments}");
    }
}

#[test]
fn work_that_is_killed_fails_the_run() {
    let machine = Machine::new();
    for (name, signal, status) in [("term", Signal::TERM, 0_u8), ("kill", Signal::KILL, 137)] {
        // The orphaned `sleep` is killed when the grace period has ended.
        machine.remove(&["up"]);
        machine.write("job", &format!("sleep 600 & echo $! >timer; sh -c '{IDLE}' &"));
        let once = machine.start(&format!("exec $P once --grace 100ms {name} -- sh job"));
        let work = machine.command_pid();
        let timer = pid(&machine.read("timer"));
        wait_for("the end of the grace period", || (!is_running(timer)).then_some(()));

        kill(work, signal);
        let (actual, _, log) = finish(once);
        assert_eq!((actual, log.contains("SIGKILL")), (status.into(), status != 0), "{log}");
        assert_eq!(machine.outcome(name), ("finished".to_owned(), Some(status.into())));
    }
}

#[test]
fn work_that_fails_during_a_shutdown_is_retried() {
    let machine = Machine::new();
    machine.write("systemctl", "#!/bin/sh\ncat state\n");
    for (state, status, outcome) in [("running", 0_u8, "finished"), ("stopping", 3, "interrupted")]
    {
        machine.write("state", state);
        machine.write("job", "(sleep 1; exit 3) &");
        let once = format!("chmod +x systemctl; PATH=$PWD:$PATH $P once {state} -- sh job");
        assert_eq!(machine.run(&once).0, i32::from(status), "{state}");
        assert_eq!(machine.outcome(state), (outcome.to_owned(), Some(status.into())));
    }
}

#[test]
fn lock_is_renewed_during_the_wait() {
    let machine = Machine::new();
    let once = leave_behind(&machine, "once --ttl 3 x", &format!("trap exit USR1; {IDLE}"));
    assert_eq!(machine.run("$P lock -w 4 x -- true").0, 75);

    kill(machine.command_pid(), Signal::USR1);
    assert_eq!(finish(once).0, 0);
    assert_eq!(machine.outcome("x"), ("finished".to_owned(), Some(0)));
}

#[test]
fn run_fails_at_the_limit_and_is_not_retried() {
    let machine = Machine::new();
    machine.write("job", &format!("echo ran; {DAEMON}; (while :; do sleep 1; done) &"));
    let once = "$P once --within 1h --linger 300ms x -- sh job";
    let (status, _, log) = machine.run(once);
    assert!(status == 124 && log.contains("(sh)") && log.contains("--linger 0"), "{status} {log}");
    assert!(log.contains("(tail)") && !daemon_has_survived(&machine), "{log}");
    assert_eq!(machine.outcome("x"), ("finished".to_owned(), Some(124)));
    assert_eq!(machine.run(once).1, "");
}

#[test]
fn wait_is_explained_on_a_terminal() {
    needs(&["script"]);
    let machine = Machine::new();
    machine.write("job", &format!("trap '' HUP; {ENDLESS_WORK}"));
    let terminal = machine.start("exec script -qefc \"$P once x -- sh job\" /dev/null");
    wait_for("the explanation", || {
        let text = terminal.out();
        (text.contains("(tail)") && text.contains("--linger")).then_some(())
    });
}

#[test]
fn signal_during_the_wait_interrupts_the_run() {
    let machine = Machine::new();
    for (name, signal, is_broadcast) in [
        ("term", Signal::TERM, false),
        ("group-term", Signal::TERM, true),
        ("group-hup", Signal::HUP, true),
    ] {
        let once = leave_behind(&machine, &format!("once {name}"), IDLE);
        let waiter = machine.start(&format!("$P once {name} -- echo took over"));
        machine.wait_for_waiter();
        // A signal within 20 ms of the command's exit interrupts the run too, but leaves it the
        // command's status. Nothing shows when that period ends.
        std::thread::sleep(core::time::Duration::from_millis(300));
        if is_broadcast {
            kill_process_group(once.pid(), signal).expect("signal the process");
        } else {
            once.signal(signal);
        }
        assert_eq!(finish(once).0, 128 + signal.as_raw(), "{name}");
        assert_eq!(finish(waiter).1, "took over\n", "{name}");
    }
}

#[test]
fn leftovers_are_killed_before_the_lock_expires() {
    let mut machine = Machine::new();
    let once = leave_behind(&machine, "once --ttl 3 x", &format!("trap '' TERM; {IDLE}"));
    machine.cluster.kill(0);
    let (status, _, log) = finish(once);
    assert!(status == 75 && log.contains("was lost"), "{status} {log}");
    assert!(!is_running(machine.command_pid()));
}
