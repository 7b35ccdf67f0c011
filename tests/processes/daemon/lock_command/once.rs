//! Which runs of `once` count as finished, and what it reports when it skips a job.

use rustix::process::{Signal, kill_process_group};

use support::daemon::lock_command::{IDLE, Machine, finish, is_running, is_stopped, kill, parent};
use support::documents::Markdown;
use support::process::Process;
use support::wait_for;

#[test]
fn finished_job_is_skipped_unless_forced() {
    let machine = Machine::new();
    // With this window, the test would time out if `once` lingered.
    let once = "$P once --within 1h nightly";
    assert_eq!(
        machine.run(&format!("{once} -- sh -c 'exit 3'")),
        (3, String::new(), String::new())
    );
    assert_eq!(machine.outcome("nightly"), ("finished".to_owned(), Some(3)));

    let (status, out, log) = machine.run(&format!("{once} -- echo ran"));
    assert_eq!((status, out.as_str()), (3, ""));
    assert!(log.contains("exit status 3") && log.contains("--within"), "{log}");
    assert!(log.contains("two commands share this name"), "{log}");
    assert_eq!(
        machine.run(&format!("{once} --force -- echo ran")),
        (0, "ran\n".to_owned(), String::new())
    );
}

#[test]
fn advised_rerun_of_a_job_with_a_wide_window_records_no_run() {
    let machine = Machine::new();
    let commands = Markdown::read("docs/runbook.md").section("A job failed").code_lines();
    let rerun = commands.iter().find(|line| line.starts_with("ringrift-p2p lock")).unwrap();
    let script = rerun.replace("ringrift-p2p", "$P").replace("COMMAND", "echo ran");
    assert_eq!(machine.run(&script).1, "ran\n");

    let scheduled = "$P once --within 20h backup -- echo ran";
    assert_eq!(machine.run(scheduled).1, "ran\n");

    let (_, _, log) = machine.run(scheduled);
    assert!(log.contains(rerun), "{log}");
    let (_, _, log) = machine.run("$P once backup -- echo ran");
    assert!(log.contains("skipped") && !log.contains(rerun), "{log}");
}

#[test]
fn second_command_under_one_name_fails_and_is_reported() {
    let mut machine = Machine::new();
    let run_loop = |options: &str, name: &str| {
        let call = format!("$P once {options} {name} -- echo $db; echo $?");
        machine.run(&format!("for db in a b a; do {call}; done | xargs"))
    };
    assert_eq!(run_loop("--within 30s", "within").1, "a 0 0 0\n");
    assert_eq!(run_loop("--no-retry", "no-retry").1, "a 0 0 0\n");
    assert_eq!(run_loop("--force", "forced").1, "a 0 b 0 a 0\n");
    machine.wait_for_problem("job_name_shared", false);

    let (_, out, log) = run_loop("", "backup");
    assert_eq!(out, "a 0 64 0\n");
    assert!(log.contains("has not run here") && log.contains("its own job name"), "{log}");
    machine.wait_for_problem("job_name_shared", true);
    let metrics = machine.run("curl -s localhost:8770/metrics").1;
    assert!(metrics.contains(r#"ringrift_p2p_problem{problem="job_name_shared"} 1"#), "{metrics}");
    let node = machine.cluster.process(0);
    wait_for("the node's log", || node.log().contains("same job name").then_some(()));
}

#[test]
fn run_without_a_status_is_a_success() {
    let machine = Machine::new();
    for fields in [r#""once_within_seconds": 30"#, r#""ended": true, "done": true"#] {
        let post = format!("curl -fs localhost:8770/locks/bare -d '{{\"attempt\": 1, {fields}}}'");
        assert_eq!(machine.run(&post).0, 0, "{post}");
    }

    let jobs = machine.run("$P jobs").1;
    assert!(jobs.contains("success") && !jobs.contains("never"), "{jobs}");
}

#[test]
fn daily_job_is_overdue_after_three_days_until_it_is_forgotten() {
    const DAY: u64 = 86_400;
    let machine = Machine::new();
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    for day in (3..13).rev() {
        // The leader also compares the time since the invocations.
        let due = format!("\"due_unix\": {}, \"waited_seconds\": {day}", now - day * DAY);
        for fields in
            [&format!("\"once_within_seconds\": 0, {due}"), "\"ended\": true, \"done\": true"]
        {
            let post = format!(
                "curl -fs localhost:8770/locks/backup -d '{{\"attempt\": {day}, {fields}}}'"
            );
            assert_eq!(machine.run(&post).0, 0, "{post}");
        }
    }

    // The summary may still show one of those runs in progress, which looks like a hung one.
    let status = wait_for("the warning about the stopped job", || {
        let status = machine.run("$P status").1.split_whitespace().collect::<Vec<_>>().join(" ");
        status.contains("at least every 1 d").then_some(status)
    });
    assert!(status.contains("jobs forget backup"), "{status}");
    assert!(machine.run("$P jobs").1.contains(", overdue"));
    let metrics = machine.run("curl -s localhost:8770/metrics").1;
    assert!(
        metrics.contains(r#"ringrift_p2p_job_overdue{name="backup",user="root"} 1"#),
        "{metrics}"
    );

    assert_eq!(machine.run("$P jobs forget backup").0, 0);
    machine.wait_for_problem("job_overdue", false);
}

#[test]
fn killing_the_command_cancels_the_run() {
    let machine = Machine::new();
    let once = machine.hold("once nightly", IDLE);
    let waiter = machine.start("$P once --within 30s nightly -- echo took over");
    machine.wait_for_waiter();

    kill(machine.command_pid(), Signal::TERM);
    assert_eq!(finish(once).0, 143);
    assert_eq!(finish(waiter).1, "");
    assert_eq!(machine.outcome("nightly"), ("finished".to_owned(), Some(143)));
}

#[test]
fn signal_from_the_job_itself_does_not_interrupt_it() {
    let machine = Machine::new();
    for (name, script, command, status) in [
        ("dies", "trap 'kill 0' EXIT", "bash job", 143_u8),
        ("survives", "trap 'trap \"\" TERM; kill 0' EXIT", "bash job", 0),
        ("goes-on", "trap '' TERM; kill 0; sleep 0.2", "bash job", 0),
        ("parent", "kill $PPID; sleep 0.2", "bash job", 0),
        ("wrapped", "trap 'kill 0' EXIT; sleep 1", "sh -c 'bash job; exit $?'", 143),
    ] {
        machine.write("job", script);
        let (actual, _, log) = machine.run(&format!("exec $P once {name} -- {command}"));
        assert_eq!(actual, i32::from(status), "{name}: {log}");
        assert_eq!(machine.outcome(name), ("finished".to_owned(), Some(status.into())), "{name}");
    }
}

#[test]
fn outside_signal_interrupts_a_job_that_also_signals_its_group() {
    let machine = Machine::new();
    let respond = "trap \"\" TERM; kill 0; exit 0";
    machine
        .write("job", &format!("trap '' TERM; kill 0; sleep 0.2; trap '{respond}' TERM; {IDLE}"));
    // The external `kill` may be gone before `once` can look at it.
    for (name, kill) in [("direct", "kill "), ("group", "kill -- -"), ("brief", "env kill -- -")] {
        machine.remove(&["up"]);
        let once = machine.hold(&format!("once {name}"), "exec bash job");
        machine.wait_for_detached_watchdog();
        assert_eq!(machine.run(&format!("{kill}{}", once.pid())).0, 0);
        finish(once);
        assert_eq!(machine.outcome(name), ("interrupted".to_owned(), Some(0)), "{name}");
    }
}

/// With `once` suspended, the sender is certainly gone by the time that its signal is read.
#[test]
fn sender_that_has_exited_counts_as_the_job_only_if_it_was_part_of_it() {
    let machine = Machine::new();
    let sender = "until [ -s target ]; do sleep 0.05; done; kill $(cat target)";
    machine.write("sender", &format!("sleep 1; touch up; {sender}"));
    for (name, is_own, outcome) in [("own", true, "finished"), ("other", false, "interrupted")] {
        machine.remove(&["up", "target", "sent", "go"]);
        let first_step = if is_own { "sh sender; touch sent" } else { "touch up" };
        let job = format!("{first_step}; until [ -e go ]; do sleep 0.05; done; exit 3");
        let once = machine.hold(&format!("once {name}"), &job);

        once.signal(Signal::STOP);
        wait_for("`once` to stop", || is_stopped(once.pid()).then_some(()));
        machine.write("target", &once.pid().to_string());
        if is_own {
            machine.wait_for_file("sent");
        } else {
            machine.run(sender);
        }
        once.signal(Signal::CONT);

        machine.write("go", "");
        finish(once);
        assert_eq!(machine.outcome(name).0, outcome, "{name}");
    }
}

#[test]
fn capped_window_is_reported() {
    let machine = Machine::new();
    assert_eq!(machine.run("$P once --within 49d a -- true"), (0, String::new(), String::new()));
    let (status, out, log) = machine.run("$P once --within 50d b -- echo ran");
    assert!(status == 0 && out == "ran\n" && log.contains("capped at 49 d"), "{status} {log}");
}

#[test]
fn interrupted_job_goes_to_a_waiter_whatever_its_status() {
    let machine = Machine::new();
    let shutdown_in_reverse = |once: &Process| {
        let command = machine.command_pid();
        let watchdog = parent(command);
        // Only the first signal must be delivered: the watchdog and `once` may have exited by the
        // time theirs is sent.
        [command, watchdog, once.pid()].map(|pid| rustix::process::kill_process(pid, Signal::TERM))
            [0]
        .expect("signal the process");
    };
    type Fault<'a> = &'a dyn Fn(&Process);
    let faults: [(&str, Fault<'_>); 5] = [
        ("term", &|once| once.signal(Signal::TERM)),
        ("group-term", &|once| {
            kill_process_group(once.pid(), Signal::TERM).expect("signal the process");
        }),
        ("shutdown", &shutdown_in_reverse),
        ("group-kill", &|once| {
            kill_process_group(once.pid(), Signal::KILL).expect("signal the process");
        }),
        ("watchdog-kill", &|_| kill(parent(machine.command_pid()), Signal::KILL)),
    ];
    for (name, fault) in faults {
        machine.remove(&["up"]);
        let once = machine
            .hold(&format!("once --ttl 1h {name}"), &format!("trap \"exit 0\" TERM; {IDLE}"));
        let waiter = machine.start(&format!("$P once {name} -- echo took over"));
        machine.wait_for_waiter();
        machine.wait_for_detached_watchdog();
        fault(&once);
        assert_eq!(finish(waiter).1, "took over\n", "{name}");
        finish(once);
    }
}

#[test]
fn no_retry_leaves_an_interrupted_job_alone() {
    let machine = Machine::new();
    let once = machine.hold("once --no-retry --within 1h payout", IDLE);
    assert_eq!(machine.run("$P once --no-retry --wait 200ms payout -- true").0, 75);
    once.signal(Signal::TERM);
    assert_eq!(finish(once).0, 143);
    assert_eq!(machine.outcome("payout"), ("interrupted".to_owned(), Some(143)));
    let (status, out, log) = machine.run("$P once --no-retry --within 1h payout -- echo ran");
    assert!(status == 75 && out.is_empty() && log.contains("interrupted"), "{status} {log}");
}

#[test]
fn job_that_cannot_start_is_left_to_another_machine() {
    let machine = Machine::new();
    let (status, _, log) = machine.run("$P once nightly -- ./missing");
    assert!(status == 64 && log.contains("./missing"), "{status} {log}");
    machine.write("broken", "#!/no/such/interpreter\n");
    let (status, _, log) = machine.run("chmod +x broken; $P once nightly -- ./broken");
    assert!(status == 127 && log.contains("interpreter is missing"), "{status} {log}");
    assert_eq!(machine.outcome("nightly"), ("not_started".to_owned(), Some(127)));
    assert_eq!(machine.run("$P once nightly -- echo ran").1, "ran\n");
}

#[test]
fn empty_file_or_foreign_binary_fails_to_start() {
    let machine = Machine::new();
    // Machine type 0 imitates another processor, and never has a registered emulator.
    let foreign_binary = format!("\x7fELF\x02\x01\x01{}\x02{}", "\0".repeat(9), "\0".repeat(47));
    for (contents, cause) in [("", "is empty"), (foreign_binary.as_str(), "another processor")] {
        machine.write("job", contents);
        for command in ["lock x -- ./job", "once nightly -- ./job", "once nightly -- job"] {
            let (status, _, log) = machine.run(&format!("chmod +x job; PATH=$PATH:. $P {command}"));
            assert!(status == 126 && log.contains(cause), "{command}: {status} {log}");
        }
        assert_eq!(machine.outcome("nightly"), ("not_started".to_owned(), Some(126)));
    }

    machine.write("job", "echo ran; exit\n\0\0");
    assert_eq!(machine.run("$P once nightly -- ./job").1, "ran\n");
}

/// Simulates a suspended machine, where the job can exit before the watchdog reacts. Its lock has
/// expired by then, so the run must not count as finished.
#[test]
fn success_after_a_freeze_is_not_finished() {
    let machine = Machine::new();
    let once = machine.hold("once --ttl 2 frozen", &format!("trap \"exit 0\" USR1; {IDLE}"));
    let (command, watchdog) = (machine.command_pid(), parent(machine.command_pid()));
    once.signal(Signal::STOP);
    wait_for("`once` to stop", || is_stopped(once.pid()).then_some(()));
    kill(watchdog, Signal::STOP);
    assert_eq!(machine.outcome("frozen").0, "lost");
    kill(command, Signal::USR1);
    wait_for("the job to exit", || (!is_running(command)).then_some(()));
    once.signal(Signal::CONT);
    assert_eq!(finish(once).0, 75);
    assert_ne!(machine.outcome("frozen").0, "finished");
}

#[test]
fn report_outlasts_a_restart_of_the_node() {
    let mut machine = Machine::new();
    let mut once = machine.hold("once --ttl 1m nightly", &format!("trap \"exit 0\" USR1; {IDLE}"));
    machine.cluster.kill(0);
    kill(machine.command_pid(), Signal::USR1);
    assert!(
        once.wait_timeout(core::time::Duration::from_secs(3)).is_none(),
        "`once` stopped retrying as early as a plain release does"
    );
    machine.cluster.start(0);
    assert_eq!(finish(once), (0, String::new(), String::new()));
    assert_eq!(machine.outcome("nightly"), ("finished".to_owned(), Some(0)));
}

#[test]
fn only_a_job_that_ignores_a_hangup_is_finished() {
    let machine = Machine::new();
    for (name, trap, outcome) in [
        ("ignores", r#""""#, "finished"),
        ("saves-slowly", r#""sleep 1; exit 0""#, "interrupted"),
        ("saves", r#""exit 0""#, "interrupted"),
    ] {
        machine.remove(&["up"]);
        let job = format!("trap {trap} HUP; trap \"sleep 1; exit 0\" USR1; {IDLE}");
        let once = machine.hold(&format!("once --grace 500ms {name}"), &job);
        // `once` forwards these in order.
        once.signal(Signal::HUP);
        once.signal(Signal::USR1);
        assert_eq!(finish(once).0, 0, "{name}");
        assert_eq!(machine.outcome(name), (outcome.to_owned(), Some(0)), "{name}");
    }
}

#[test]
fn shutdown_is_recognized_if_systemd_does_not_answer() {
    let machine = Machine::new();
    machine.write("systemctl", "#!/bin/sh\nexit 1\n");
    for (name, nologin, outcome) in [
        ("boot", "System is booting up.", "finished"),
        ("shutdown", "System is going down.", "interrupted"),
    ] {
        let prepare = format!(
            "chmod +x systemctl; PATH=$PWD:$PATH; mount -t tmpfs none /run && echo '{nologin}' >/run/nologin"
        );
        assert_eq!(machine.run(&format!("{prepare}; $P once {name} -- false")).0, 1);
        assert_eq!(machine.outcome(name), (outcome.to_owned(), Some(1)));
    }
}
