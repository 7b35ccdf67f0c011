//! The service options, as far as they need neither an address nor a second machine.

use rustix::process::Signal;

use support::daemon::lock_command::{IDLE, Machine, finish, is_running, kill, pid};
use support::wait_for;

#[test]
fn invalid_service_options_are_rejected_before_waiting() {
    let machine = Machine::without_node();
    for (arguments, expected) in [
        ("", "<COMMAND>"),
        ("--claim true -- true", "cannot be combined"),
        ("--claim ''", "is empty"),
        ("--health true --kill-mode mixed", "without a command"),
        ("--address '10.0.0.100/24 dev eth0'", "interface"),
        ("--address 127.0.0.9", "cannot move"),
        ("--address 10.0.0.100 --address 10.0.0.100/24", "given twice"),
        ("$(printf -- '--address 10.0.0.%s ' 1 2 3 4 5)", "at most 4"),
        ("--address 10.0.0.100 --ttl 2s", "too short for --address"),
        ("--address 10.0.0.100 --grace 1s", "without a command"),
        ("--address 10.0.0.100 --health http://10.0.0.100/", "use localhost"),
        ("--health https://localhost/ -- true", "curl"),
        ("--health localhost:8080/ready -- true", "http://localhost:8080/ready"),
        ("--health true --health-interval 0 -- true", "between 100ms and 1h"),
        ("--health-interval 1s -- true", "--health <CHECK>"),
        ("--prefer 'a, b, a' -- true", "lists a twice"),
        ("--notify true", "requires --address"),
        ("--address 10.0.0.100 --notify true -- true", "its own notification"),
        ("--address 10.0.0.100 --notify ''", "is empty"),
        ("--prefer a --rank 1 -- true", "cannot be used with"),
    ] {
        let (status, _, log) = machine.run(&format!("$P lock web {arguments}"));
        assert!(status == 64 && log.contains(expected), "{arguments}: {status}: {log}");
    }
}

#[test]
fn health_checks_leave_no_processes_and_publish_no_output() {
    let machine = Machine::new();
    // The first run passes and leaves a process behind, and the second hangs.
    machine.write(
        "check",
        r#"[ -e left ] || { sleep 600 & echo $! >pid1; mv pid1 left; exit; }
           [ -e hung ] || { echo $$ >pid2; mv pid2 hung; exec sleep 600; }
           echo "output of $RINGRIFT_LOCK" >&2; exit 3"#,
    );
    let lock = machine.hold("lock web --health 'PASSWORD=secret sh check'", IDLE);
    for file in ["left", "hung"] {
        let process = pid(&machine.wait_for_file(file));
        wait_for("the check to be killed", || (!is_running(process)).then_some(()));
    }
    wait_for("the log", || lock.log().contains("exit status 3: output of web").then_some(()));
    let table = wait_for("the reason", || {
        let body = machine.cluster.request(0, "GET", "/locks")?.body;
        body.contains("exit status 3").then_some(body)
    });
    assert!(!table.contains("secret") && !table.contains("output of"), "{table}");

    // No other machine is waiting, so the command keeps running.
    assert!(is_running(machine.command_pid()));
    lock.signal(Signal::TERM);
    assert_eq!(finish(lock).0, 143);
}

#[test]
fn signals_are_relayed_after_a_warning() {
    let machine = Machine::new();
    let job = format!("trap \"exit 9\" TERM; {IDLE}");
    let lock = machine.hold("lock web --prefer nowhere", &job);
    lock.signal(Signal::TERM);
    let (status, _, log) = finish(lock);
    assert!(status == 9 && log.contains("not a member"), "{status}: {log}");
}

#[test]
fn waiter_replaces_a_watchdog_that_was_killed() {
    let machine = Machine::new();
    let holder = machine.hold("lock web", IDLE);
    let waiter = machine.start("exec $P lock web -- echo ran");
    let children = format!("/proc/{0}/task/{0}/children", waiter.pid());
    let watchdog = wait_for("the watchdog", || {
        std::fs::read_to_string(&children).ok()?.split_whitespace().next().map(pid)
    });
    kill(watchdog, Signal::KILL);
    wait_for("the watchdog to die", || (!is_running(watchdog)).then_some(()));
    holder.signal(Signal::TERM);
    assert_eq!(finish(waiter), (0, "ran\n".to_owned(), String::new()));
}

#[test]
fn machine_whose_command_failed_is_not_preferred() {
    let machine = Machine::new();
    for (name, status) in [("clean", 0), ("crashed", 3)] {
        assert_eq!(
            machine.run(&format!("$P lock {name} --health true -- sh -c 'exit {status}'")).0,
            status
        );
        machine.remove(&["up"]);
        let holder = machine.hold(&format!("lock {name}"), IDLE);
        let waiter = machine.start(&format!("exec $P lock {name} --health true -- true"));
        let table = wait_for("the waiter", || {
            let body = machine.cluster.request(0, "GET", "/locks")?.body;
            body.contains("failed_recently").then(|| body.replace(' ', ""))
        });
        assert_eq!(table.contains(r#""failed_recently":true"#), status != 0, "{table}");
        holder.signal(Signal::TERM);
        assert_eq!(finish(waiter).0, 0);
    }
}

#[test]
fn ambiguous_health_url_is_accepted_with_a_warning() {
    let machine = Machine::new();
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://me:secret@{}/users/@me", server.local_addr().unwrap());
    let (status, _, log) = machine.run(&format!("$P lock web --health {url} -- true"));
    assert!(status == 0 && log.contains("%40") && !log.contains("secret"), "{status}: {log}");
}

#[test]
fn installed_program_that_keeps_failing_is_a_problem() {
    let machine = Machine::new();
    for _ in 0..3 {
        assert_eq!(machine.run("RINGRIFT_LOCK_STATUS=1 $P lock train -- false").0, 1);
    }
    machine.wait_for_problem("program_failing", true);
}

#[test]
fn installed_program_has_a_home() {
    let script = "env -u HOME RINGRIFT_LOCK_STATUS=1 $P lock tool -- printenv HOME";
    assert!(Machine::new().run(script).1.starts_with('/'));
}
