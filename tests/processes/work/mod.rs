//! The runner thread, which executes leader work, with real processes.

use core::time::Duration;
use ringrift_p2p::internals::config::KillMode;
use ringrift_p2p::internals::system::{Clock as _, SystemClock};
use ringrift_p2p::internals::work::{
    Gain, Job, RestartPolicy, RunnerCommand, RunnerHandle, RunnerReport, descendants, reaper,
    runner,
};
use ringrift_proto::time::Instant;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::thread;
use support::harness::{needs_root, tool};
use tokio::sync::{mpsc, watch};

const TIMEOUT: Duration = Duration::from_secs(30);

struct Fixture {
    handle: RunnerHandle,
    reports: mpsc::UnboundedReceiver<RunnerReport>,
    dir: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Self {
        Self::with_planned_stop_time(Duration::from_millis(100))
    }

    fn with_planned_stop_time(time: Duration) -> Self {
        let program = PathBuf::from(env!("CARGO_BIN_EXE_ringrift-p2p"));
        let (_, expiring_lease) = watch::channel(None);
        let (interrupted, _) = mpsc::unbounded_channel();
        let (handle, reports) =
            runner::spawn(program, KillMode::default(), time, expiring_lease, interrupted).unwrap();
        Self { handle, reports, dir: tempfile::tempdir().unwrap() }
    }

    fn journal(&self) -> PathBuf {
        self.dir.path().join("journal")
    }

    fn read_journal(&self) -> String {
        std::fs::read_to_string(self.journal()).unwrap_or_default()
    }

    /// Returns a job that runs a shell script with its standard output appended to the journal.
    fn job(&self, name: &str, script: &str) -> Job {
        let script = format!("exec >> {}\n{script}", self.journal().display());
        let argv = ["/bin/sh", "-c", &script].map(str::to_owned).to_vec();
        let environment = vec![(String::from("RINGRIFT_HOOK"), name.to_owned())];
        Job { command: argv, environment, store: Some(self.dir.path().to_owned()) }
    }

    fn send(&self, request: RunnerCommand) {
        self.handle.requests.send(request).expect("runner thread exited");
    }

    fn start_work(&self, term: u64, hook: Option<&str>, command: Option<(&str, RestartPolicy)>) {
        let hook = hook.map(|script| self.job("on_gain", script));
        let command = command.map(|(script, restart)| (self.job("exec", script), restart));
        let gain = Gain { address: None, term, hook, deadline: TIMEOUT, command };
        self.send(RunnerCommand::Gain(gain));
    }

    fn stop_work(&self, term: u64, lose_hook: Option<&str>, grace_period: Duration) {
        self.handle.stop_deadline.send_replace(Some(SystemClock.now() + grace_period));
        let lose_hook = lose_hook.map(|script| self.job("on_lose", script));
        self.send(RunnerCommand::Stop { term, lose: lose_hook, grace: grace_period });
    }

    fn leader_changed(&self, script: &str, deadline: Duration) {
        let job = self.job("on_leader_change", script);
        self.send(RunnerCommand::LeaderChange { job, deadline, leads: false });
    }

    fn wait_for_journal(&self, expected: &str) {
        let deadline = SystemClock.now() + TIMEOUT;
        while !self.read_journal().contains(expected) {
            assert!(SystemClock.now() < deadline, "no {expected} in {:?}", self.read_journal());
            thread::sleep(Duration::from_millis(2));
        }
    }

    fn next_report(&mut self) -> RunnerReport {
        let deadline = SystemClock.now() + TIMEOUT;
        loop {
            match self.reports.try_recv() {
                // Skip progress reports.
                Ok(
                    RunnerReport::Prepared { .. }
                    | RunnerReport::CommandStarted { .. }
                    | RunnerReport::HookFinished { .. },
                ) => continue,
                Ok(report) => return report,
                Err(_) => {}
            }
            assert!(SystemClock.now() < deadline, "no report");
            thread::sleep(Duration::from_millis(2));
        }
    }
}

fn is_running(pid_file: &Path) -> bool {
    let pid = std::fs::read_to_string(pid_file).expect("missing PID file");
    // A zombie counts as exited.
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.trim()));
    stat.is_ok_and(|stat| !stat.contains(") Z "))
}

/// When one reaper dies, the node kills every child that is not a reaper, while other threads may
/// be starting new ones.
#[test]
fn killing_orphans_spares_a_starting_reaper() {
    let program = Path::new(env!("CARGO_BIN_EXE_ringrift-p2p"));
    let job = Job { command: vec!["true".to_owned()], environment: Vec::new(), store: None };
    let starter = thread::spawn(move || {
        for _ in 0..20 {
            let (mut reaper, mut stream) =
                reaper::start(program, &job, Instant::NEVER).expect("failed to spawn");
            let mut reply = Vec::new();
            stream.read_to_end(&mut reply).expect("failed to read from the reaper");
            assert_eq!(reply, [0]);
            // Ignore errors, because `kill_orphans` may have reaped the process already.
            let _ = reaper.wait();
        }
    });
    while !starter.is_finished() {
        descendants::kill_orphans();
    }
    starter.join().expect("a job failed");
}

/// Checks invariant 1 of the runner: hooks run one at a time, in order.
#[test]
fn hooks_run_sequentially_in_order() {
    let mut fixture = Fixture::new();
    fixture.leader_changed("echo one; sleep 0.05; echo /one", TIMEOUT);
    fixture.wait_for_journal("one");
    fixture.start_work(7, Some("echo two; sleep 0.05; echo /two"), None);
    fixture.leader_changed("echo three; echo /three", TIMEOUT);
    fixture.wait_for_journal("/three");
    fixture.stop_work(7, Some("echo four; echo /four"), TIMEOUT);
    assert_eq!(fixture.next_report(), RunnerReport::Stopped { term: 7 });
    assert_eq!(fixture.read_journal(), "one\n/one\ntwo\n/two\nthree\n/three\nfour\n/four\n");
}

/// The command must start, and restart, without waiting for slow `on_leader_change` hooks.
#[test]
fn slow_change_hook_does_not_delay_command() {
    let fixture = Fixture::new();
    fixture.leader_changed("echo old; exec sleep 1000", TIMEOUT * 100);
    fixture.wait_for_journal("old");
    fixture.leader_changed("echo older news", TIMEOUT);
    fixture.start_work(7, Some("echo gain"), Some(("echo command; exit 1", RestartPolicy::Always)));
    let job = fixture.job("on_leader_change", "echo new; exec sleep 1000");
    fixture.send(RunnerCommand::LeaderChange { job, deadline: TIMEOUT * 100, leads: true });
    fixture.wait_for_journal("command\ncommand\n");
    let journal = fixture.read_journal();
    assert!(journal.starts_with("old\ngain\n") && journal.contains("new"), "{journal}");
}

/// A leader change that was queued before this node became leader is obsolete.
#[test]
fn gain_discards_queued_changes() {
    let mut fixture = Fixture::new();
    fixture.leader_changed("echo old; exec sleep 1000", TIMEOUT);
    fixture.wait_for_journal("old");
    fixture.leader_changed("echo older news", TIMEOUT);
    fixture.start_work(7, None, Some(("echo command; exit 1", RestartPolicy::Always)));
    fixture.wait_for_journal("command\ncommand\n");
    fixture.stop_work(7, None, TIMEOUT);
    while fixture.next_report() != (RunnerReport::Stopped { term: 7 }) {}
    assert!(!fixture.read_journal().contains("older news"), "{}", fixture.read_journal());
}

/// The command receives SIGTERM first, and has time to exit before `on_lose` runs.
#[test]
fn command_gets_half_of_grace_period() {
    let mut fixture = Fixture::new();
    let script =
        "trap 'sleep 0.1; echo ended; exit' TERM; echo began; while :; do sleep 0.01; done";
    fixture.start_work(7, None, Some((script, RestartPolicy::Always)));
    fixture.wait_for_journal("began");
    fixture.stop_work(7, Some("echo lose"), TIMEOUT);
    assert_eq!(fixture.next_report(), RunnerReport::Stopped { term: 7 });
    assert_eq!(fixture.read_journal(), "began\nended\nlose\n");
}

/// The reaper may receive the job and the stop request in a single read.
#[test]
fn just_started_command_gets_sigterm() {
    let mut fixture = Fixture::new();
    for pause in 0..20 {
        fixture.start_work(7, None, Some(("exec sleep 1000", RestartPolicy::Always)));
        assert_eq!(fixture.reports.blocking_recv(), Some(RunnerReport::Prepared { term: 7 }));
        thread::sleep(Duration::from_micros(200 * pause));
        fixture.stop_work(7, None, TIMEOUT * 100);
        assert_eq!(fixture.next_report(), RunnerReport::Stopped { term: 7 });
        fixture.handle.stop_deadline.send_replace(None);
    }
}

/// Checks invariant 1 of the runner: stopping interrupts the running hook and precedes queued ones.
#[test]
fn stop_interrupts_gain_and_precedes_queued_changes() {
    let mut fixture = Fixture::new();
    let gain_hook =
        "trap 'sleep 0.1; echo tidied; exit' TERM; echo gain; while :; do sleep 0.01; done";
    fixture.start_work(7, Some(gain_hook), None);
    fixture.wait_for_journal("gain");
    fixture.leader_changed("echo change", TIMEOUT);
    fixture.stop_work(7, Some("echo lose"), TIMEOUT);
    assert_eq!(fixture.next_report(), RunnerReport::Stopped { term: 7 });
    assert_eq!(fixture.read_journal(), "gain\ntidied\nlose\n");
    fixture.handle.stop_deadline.send_replace(None);
    fixture.wait_for_journal("change");
}

#[test]
fn gain_hook_ignoring_sigterm_leaves_time_for_lose_hook() {
    let mut fixture = Fixture::new();
    fixture.start_work(7, Some("trap '' TERM; echo gain; while :; do sleep 0.01; done"), None);
    fixture.wait_for_journal("gain");
    fixture.stop_work(7, Some("echo lose"), Duration::from_secs(4));
    assert_eq!(fixture.next_report(), RunnerReport::Stopped { term: 7 });
    assert_eq!(fixture.read_journal(), "gain\nlose\n");
}

#[test]
fn restart_backoff_doubles() {
    let mut fixture = Fixture::new();
    fixture.start_work(7, None, Some(("exit 1", RestartPolicy::Always)));
    let [first, second] = [(); 2].map(|()| match fixture.next_report() {
        RunnerReport::CommandRestarts { pause, .. } => pause,
        other => panic!("{other:?}"),
    });
    assert_eq!(second, first * 2);
}

/// Checks invariant 2 of the runner: the command starts after `on_gain` and is gone before
/// `on_lose`.
#[test]
fn command_runs_between_gain_and_lose_hooks() {
    let mut fixture = Fixture::new();
    let pid_file = fixture.dir.path().join("pid");
    // The command and its child both ignore SIGTERM.
    let command = format!(
        "trap '' TERM; sleep 1000 & echo $! > {0}.new; mv {0}.new {0}; echo command; wait",
        pid_file.display()
    );
    fixture.start_work(7, Some("echo gain"), Some((&command, RestartPolicy::Always)));
    fixture.wait_for_journal("command");
    assert!(is_running(&pid_file));
    let lose_hook = format!(
        "grep -q ') Z' /proc/$(cat {0})/stat || test ! -e /proc/$(cat {0}) && echo lose",
        pid_file.display()
    );
    fixture.stop_work(7, Some(&lose_hook), Duration::from_secs(2));
    assert_eq!(fixture.next_report(), RunnerReport::Stopped { term: 7 });
    assert!(!is_running(&pid_file));
    assert_eq!(fixture.read_journal(), "gain\ncommand\nlose\n");
}

/// Checks invariant 4 of the runner: anything that is still running at the deadline is killed.
#[test]
fn hung_lose_hook_is_killed_by_deadline() {
    let mut fixture = Fixture::new();
    fixture.start_work(7, Some("echo gain"), None);
    fixture.wait_for_journal("gain");
    let pid_file = fixture.dir.path().join("pid");
    let hanging_hook =
        format!("trap '' TERM; echo $$ > {}; while :; do sleep 0.01; done", pid_file.display());
    fixture.stop_work(7, Some(&hanging_hook), Duration::from_secs(2));
    assert_eq!(fixture.next_report(), RunnerReport::Stopped { term: 7 });
    assert!(!is_running(&pid_file));
}

#[test]
fn cancelled_gain_runs_no_hooks() {
    let mut fixture = Fixture::new();
    fixture.handle.stop_deadline.send_replace(Some(SystemClock.now() + TIMEOUT));
    fixture.start_work(7, Some("echo gain"), None);
    fixture.stop_work(7, Some("echo lose"), TIMEOUT);
    assert_eq!(fixture.next_report(), RunnerReport::Stopped { term: 7 });
    assert_eq!(fixture.read_journal(), "");
}

#[test]
fn gain_hook_failures_are_reported() {
    let mut fixture = Fixture::new();
    let mut failure_reason = |program: &str, script: &str, deadline| {
        let mut job = fixture.job("on_gain", script);
        program.clone_into(&mut job.command[0]);
        let hook = Some(job);
        let gain = Gain { address: None, term: 7, hook, deadline, command: None };
        fixture.send(RunnerCommand::Gain(gain));
        let RunnerReport::Failed { term: 7, why } = fixture.next_report() else {
            panic!("no failure")
        };
        why
    };
    assert!(failure_reason("/bin/sh", "exit 3", TIMEOUT).contains("exited with status 3"));
    assert!(failure_reason("/bin/sh", "kill -9 $$", TIMEOUT).contains("exited with status 137"));
    assert!(
        failure_reason("/bin/sh", "sleep 1000", Duration::from_millis(20)).contains("deadline")
    );
    assert!(failure_reason("/nowhere/at/all", "", TIMEOUT).contains("exited with status 127"));
    assert!(failure_reason("/etc/passwd", "", TIMEOUT).contains("exited with status 126"));
}

#[test]
fn command_follows_restart_policy() {
    for (restart, script, code) in [
        (RestartPolicy::Never, "exit 7", 7),
        (RestartPolicy::OnFailure, "exit 0", 0),
        (RestartPolicy::Never, "kill -9 $$", 137),
    ] {
        let mut fixture = Fixture::new();
        fixture.start_work(7, None, Some((script, restart)));
        assert_eq!(fixture.next_report(), RunnerReport::CommandExited { term: 7, code });
    }
    for restart in [RestartPolicy::Always, RestartPolicy::OnFailure] {
        let fixture = Fixture::new();
        fixture.start_work(7, None, Some(("echo again; exit 1", restart)));
        fixture.wait_for_journal("again\nagain\n");
    }
}

/// A shutdown during a step-down releases the term sooner, and the work must have exited by then.
#[test]
fn shortened_deadline_kills_work_in_time() {
    let hour = Duration::from_secs(3_600);
    let ignores_sigterm = "trap 'echo asked' TERM; echo began; while :; do sleep 0.01; done";
    for (hook, command) in
        [(None, Some((ignores_sigterm, RestartPolicy::Always))), (Some(ignores_sigterm), None)]
    {
        let mut fixture = Fixture::new();
        fixture.start_work(1, hook, command);
        fixture.wait_for_journal("began");
        fixture.stop_work(1, Some("echo lost"), hour);
        fixture.wait_for_journal("asked");
        fixture
            .handle
            .stop_deadline
            .send_replace(Some(SystemClock.now() + Duration::from_millis(500)));
        assert_eq!(fixture.next_report(), RunnerReport::Stopped { term: 1 });
        fixture.handle.stop_deadline.send_replace(None);
    }
}

/// A shutdown allows less time than the grace period of a long lease.
#[test]
fn lose_hook_runs_when_deadline_is_shorter_than_grace() {
    let mut fixture = Fixture::new();
    fixture.start_work(1, None, Some(("echo began; exec sleep 1000", RestartPolicy::Always)));
    fixture.wait_for_journal("began");
    let deadline = SystemClock.now() + TIMEOUT;
    fixture.handle.stop_deadline.send_replace(Some(deadline));
    let lose = Some(fixture.job("on_lose", "echo lost"));
    fixture.send(RunnerCommand::Stop { term: 1, lose, grace: TIMEOUT * 100 });
    assert_eq!(fixture.next_report(), RunnerReport::Stopped { term: 1 });
    assert!(fixture.read_journal().contains("lost"), "{}", fixture.read_journal());
}

/// Returns a script that starts a daemon, and the daemon's PID file. The daemon and its waiting
/// parent both leave the process group, the session and the environment.
fn daemon_script(fixture: &Fixture) -> (String, PathBuf) {
    let [script, pid_file] = ["escaped.sh", "escaped"].map(|name| fixture.dir.path().join(name));
    let text = format!(
        "echo $$ > {0}.new\nmv {0}.new {0}\nwhile :; do sleep 0.01; done\n",
        pid_file.display()
    );
    std::fs::write(&script, text).unwrap();
    let start = format!(
        "env -i setsid -f /bin/sh -c 'setsid /bin/sh {}; :' > /dev/null 2>&1\nwhile ! test -e {}; do sleep 0.01; done\n",
        script.display(),
        pid_file.display()
    );
    (start, pid_file)
}

/// Checks invariant 3 of the runner for daemons: `on_lose` can still stop one, and it is killed
/// afterwards.
#[test]
fn gain_hook_daemon_lives_until_lose_hook_exits() {
    let mut fixture = Fixture::new();
    let (start_daemon, pid_file) = daemon_script(&fixture);
    // The command starts after the hook has exited.
    let command = ("echo command; exec sleep 1000", RestartPolicy::Always);
    fixture.start_work(7, Some(&start_daemon), Some(command));
    fixture.wait_for_journal("command");
    let lose_hook = format!("kill -0 $(cat {}) && echo lose", pid_file.display());
    fixture.stop_work(7, Some(&lose_hook), TIMEOUT);
    assert_eq!(fixture.next_report(), RunnerReport::Stopped { term: 7 });
    assert_eq!(fixture.read_journal(), "command\nlose\n");
    assert!(!is_running(&pid_file));
}

/// Starts a command whose first run exits with status 1, and leaves a server with this SIGTERM trap.
fn crash_and_leave_a_server(fixture: &mut Fixture, trap: &str) {
    let script = format!(
        "cd {}; test -e server && {{ echo again; exec sleep 1000; }}
         sh -c \"trap '{trap}' TERM; echo \\$\\$ > server; while :; do sleep 0.02; done\" &
         until test -s server; do sleep 0.01; done; exit 1",
        fixture.dir.path().display()
    );
    fixture.start_work(7, None, Some((&script, RestartPolicy::Always)));
    let report = fixture.next_report();
    assert!(matches!(report, RunnerReport::CommandRestarts { code: 1, .. }), "{report:?}");
}

#[test]
fn restart_waits_only_until_leftover_processes_have_saved() {
    let mut fixture = Fixture::with_planned_stop_time(TIMEOUT * 2);
    crash_and_leave_a_server(&mut fixture, "sleep 1; echo saved; exit");
    fixture.wait_for_journal("again");
    assert_eq!(fixture.read_journal(), "saved\nagain\n");
}

#[test]
fn lost_lease_cuts_the_time_of_leftover_processes_short() {
    let mut fixture = Fixture::with_planned_stop_time(TIMEOUT * 2);
    crash_and_leave_a_server(&mut fixture, "echo warned");
    fixture.wait_for_journal("warned");
    fixture.stop_work(7, None, Duration::ZERO);
    assert_eq!(fixture.next_report(), RunnerReport::Stopped { term: 7 });
    assert!(!is_running(&fixture.dir.path().join("server")));
}

#[test]
fn leftover_processes_are_killed_before_restart() {
    let fixture = Fixture::new();
    let (start_daemon, pid_file) = daemon_script(&fixture);
    let script = format!(
        "trap '' TERM; test -e {0} && {{ kill -0 $(cat {0}) && echo both; echo again; exec sleep 1000; }}\n{start_daemon}",
        pid_file.display()
    );
    fixture.start_work(7, None, Some((&script, RestartPolicy::Always)));
    fixture.wait_for_journal("again");
    assert_eq!(fixture.read_journal(), "again\n");
}

#[test]
fn work_is_killed_at_lease_expiry() {
    let mut fixture = Fixture::new();
    let (start_daemon, pid_file) = daemon_script(&fixture);
    fixture.handle.kill_at.send_replace(SystemClock.now() + TIMEOUT);
    fixture.start_work(
        7,
        None,
        Some((&format!("{start_daemon}echo began; exec sleep 1000"), RestartPolicy::Never)),
    );
    fixture.wait_for_journal("began");
    let lease_expiry = SystemClock.now() + Duration::from_millis(100);
    fixture.handle.kill_at.send_replace(lease_expiry);
    assert_eq!(fixture.next_report(), RunnerReport::CommandExited { term: 7, code: 137 });
    assert!(SystemClock.now() >= lease_expiry);
    assert!(!is_running(&pid_file));
}

#[test]
fn reaper_ignores_sigterm_and_its_orphans_are_killed() {
    let mut fixture = Fixture::new();
    descendants::become_subreaper().expect("failed to become a subreaper");
    let (start_daemon, pid_file) = daemon_script(&fixture);
    let script =
        format!("{start_daemon}kill -TERM $PPID; echo lives; kill -KILL $PPID; exec sleep 1000");
    fixture.start_work(7, None, Some((&script, RestartPolicy::Never)));
    assert_eq!(fixture.next_report(), RunnerReport::CommandExited { term: 7, code: 137 });
    assert_eq!(fixture.read_journal(), "lives\n");
    assert!(!is_running(&pid_file));
}

#[test]
fn work_of_stopped_reaper_is_killed() {
    let mut fixture = Fixture::new();
    let pid_file = fixture.dir.path().join("pid");
    let script = format!(
        "echo $$ > {}; kill -STOP $PPID; echo stopped; exec sleep 1000",
        pid_file.display()
    );
    fixture.start_work(7, None, Some((&script, RestartPolicy::Never)));
    fixture.wait_for_journal("stopped");
    fixture.stop_work(7, None, TIMEOUT);
    assert_eq!(fixture.next_report(), RunnerReport::Stopped { term: 7 });
    assert!(!is_running(&pid_file));
}

#[test]
fn job_is_named_after_hook() {
    let fixture = Fixture::new();
    assert_eq!(fixture.job("on_gain", "").name(), "on_gain");
    assert_eq!(Job { environment: Vec::new(), ..fixture.job("on_gain", "") }.name(), "hook");
}

#[test]
fn store_directory_reveals_running_work() {
    let mut fixture = Fixture::new();
    assert!(!descendants::is_work_running(fixture.dir.path()));
    fixture.start_work(7, Some("echo began; exec sleep 1000"), None);
    fixture.wait_for_journal("began");
    assert!(descendants::is_work_running(fixture.dir.path()));
    fixture.stop_work(7, None, TIMEOUT);
    assert_eq!(fixture.next_report(), RunnerReport::Stopped { term: 7 });
    assert!(!descendants::is_work_running(fixture.dir.path()));
}

/// Traces a process until standard input ends. Its parent cannot reap it meanwhile, just as if it were
/// stuck in the kernel.
const TRACER: &str = "
import ctypes, sys
PTRACE_SEIZE = 0x4206
assert ctypes.CDLL(None).ptrace(PTRACE_SEIZE, int(open('child').read()), None, None) == 0
open('traced', 'w')
sys.stdin.read()
";

#[test]
fn stuck_child_delays_the_restart_and_the_stop_but_not_the_report() {
    needs_root();
    for (restart, is_stopped) in [
        (RestartPolicy::Always, false),
        (RestartPolicy::Always, true),
        (RestartPolicy::Never, true),
    ] {
        let mut fixture = Fixture::new();
        fixture.handle.kill_at.send_replace(SystemClock.now() + TIMEOUT * 4);
        let command = format!(
            "cd {}; sleep 1000 & echo $! > child; echo run; until rm traced 2>&-; do sleep 0.02; done; exit 3",
            fixture.dir.path().display()
        );
        fixture.start_work(7, None, Some((&command, restart)));
        fixture.wait_for_journal("run");
        let mut python = tool("python3");
        python.args(["-c", TRACER]).current_dir(fixture.dir.path()).stdin(Stdio::piped());
        let mut tracer = python.spawn().unwrap();

        match fixture.next_report() {
            RunnerReport::CommandRestarts { code: 3, .. }
            | RunnerReport::CommandExited { code: 3, .. } => {}
            other => panic!("{other:?}"),
        }
        if is_stopped {
            fixture.stop_work(7, None, Duration::from_millis(100));
        }
        thread::sleep(Duration::from_millis(600));
        assert_eq!(fixture.reports.try_recv().ok(), None);

        // This closes its standard input.
        assert!(tracer.wait().unwrap().success());
        if is_stopped {
            assert_eq!(fixture.next_report(), RunnerReport::Stopped { term: 7 });
        } else {
            fixture.wait_for_journal("run\nrun");
        }
    }
}
