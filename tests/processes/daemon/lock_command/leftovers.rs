//! Which of a command's leftover processes are waited for, and what ends that wait.

use rustix::process::{Signal, kill_process_group};

use support::daemon::lock_command::{IDLE, Machine, finish, is_running, kill, parent, pid};
use support::harness::needs;
use support::process::Process;
use support::wait_for;

/// Leaves work behind that outlasts a grace period of 100 ms.
const SLOW_UPLOAD: &str = "(sleep 1; echo uploaded) &";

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
    ] {
        let work = if is_awaited { SLOW_UPLOAD } else { "sleep 600 &" };
        let (actual, out, log) =
            machine.run(&format!("$P {arguments} --grace 100ms -- sh -c '{work} exit {status}'"));
        assert_eq!(actual, status, "{arguments}: {log}");
        if is_awaited {
            assert_eq!((out.as_str(), log.as_str()), ("uploaded\n", ""), "{arguments}");
        } else {
            assert!(log.contains("stopping pid") && log.contains("(sleep)"), "{arguments}: {log}");
        }
    }
}

#[test]
fn daemons_and_a_linger_of_zero_cause_neither_a_wait_nor_an_email() {
    let machine = Machine::new();
    for (options, work) in [("a", "setsid sleep 600"), ("b --linger 0", "sleep 600")] {
        let once = format!("$P once {options} --grace 500ms -- sh -c '{work} & echo $! >up'");
        assert_eq!(machine.run(&once), (0, String::new(), String::new()), "{options}");
        assert!(!is_running(machine.command_pid()));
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
    let once = "$P once --within 1h --linger 300ms x -- sh -c 'echo ran; sleep 600 &'";
    let (status, _, log) = machine.run(once);
    assert!(status == 124 && log.contains("(sleep)") && log.contains("--linger"), "{status} {log}");
    assert_eq!(machine.outcome("x"), ("finished".to_owned(), Some(124)));
    assert_eq!(machine.run(once).1, "");
}

#[test]
fn wait_is_explained_on_a_terminal() {
    needs(&["script"]);
    let machine = Machine::new();
    machine.write("job", "trap '' HUP; sleep 600 &");
    let terminal = machine.start("exec script -qefc \"$P once x -- sh job\" /dev/null");
    wait_for("the explanation", || {
        let text = terminal.out();
        (text.contains("(sleep)") && text.contains("--linger")).then_some(())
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
