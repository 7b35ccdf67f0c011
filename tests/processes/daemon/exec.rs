//! Tests that `exec` runs the command on at most one node at a time.

use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use super::{ALL, ALL_FIVE, three_voters};
use support::cluster::{Cluster, Timing, on_loopback};
use support::documents::{Markdown, all_blocks};
use support::harness::needs_root;
use support::journal::{Journal, TICKER};
use support::node::Node;
use support::process::Process;
use support::{NAMES, WAIT_TIMEOUT, poll_until, wait_for};

/// Creates three voters and their journal, without starting them.
fn journaled_cluster() -> (Cluster, Journal) {
    let cluster = on_loopback(3, Timing::STEADY);
    let journal = Journal::of(&cluster);
    (cluster, journal)
}

/// Returns a command that runs a shell script under `exec` on `node`.
fn exec(
    cluster: &Cluster,
    journal: &Journal,
    node: usize,
    options: &[&str],
    script: &str,
) -> Command {
    let mut command = support::process::program(cluster.net(node));
    command.args(["exec", "--node", NAMES[node]]).args(options);
    command.args(["--", "/bin/sh", "-c", script]).current_dir(cluster.dir.path());
    command.env("JOURNAL", journal.path());
    command
}

fn start_all(cluster: &mut Cluster, journal: &Journal, script: &str) {
    for node in ALL {
        let command = exec(cluster, journal, node, &[], script);
        cluster.start_with(node, command);
    }
}

/// Waits until the command on `node` writes to the journal.
fn wait_ticks(journal: &Journal, node: usize) {
    let ticks = || journal.lines().iter().filter(|line| line.node == NAMES[node]).count();
    let before = ticks();
    wait_for("the command", || (ticks() > before).then_some(()));
}

#[test]
fn commands_never_overlap_across_failovers() {
    let (mut cluster, journal) = journaled_cluster();
    let watch = cluster.watch();
    // The shell ignores SIGTERM, and a child does the work.
    let stubborn_script = format!("trap '' TERM; ({TICKER}) & wait");
    start_all(&mut cluster, &journal, &stubborn_script);
    let mut last_term = 0;
    for round in 0..4 {
        let (leader, term) = cluster.wait_agreed(&ALL);
        assert!(term > last_term);
        last_term = term;
        wait_ticks(&journal, leader);
        if round % 2 == 0 {
            cluster.signal_node(leader, Signal::KILL);
            assert_eq!(cluster.wait_exit(leader), Some(137));
        } else {
            cluster.signal(leader, Signal::TERM);
            assert_eq!(cluster.wait_exit(leader), Some(0));
        }
        cluster.wait_agreed(&cluster.running());
        let restart_command = exec(&cluster, &journal, leader, &[], &stubborn_script);
        cluster.start_with(leader, restart_command);
    }
    journal.check();
    watch.check(/* no_early_release */ false);
    cluster.wait_agreed(&ALL);
    for node in ALL {
        cluster.signal(node, Signal::TERM);
    }
    for node in ALL {
        assert_eq!(cluster.wait_exit(node), Some(0));
    }
    wait_for("all processes to exit", || cluster.net(0).pids().is_empty().then_some(()));
}

/// Stops a sole voter whose command runs `on_sigterm`, and returns what was recorded after the start. The
/// command's child records SIGTERM, but has to be killed.
fn stop_parent_and_child(kill_mode: &str, on_sigterm: &str) -> Vec<String> {
    let mut cluster = on_loopback(1, Timing::LONG);
    cluster.config.append(&format!("hooks: {{kill_mode: {kill_mode}, grace: 2s}}\n"));
    let journal = Journal::of(&cluster);
    let script = format!(
        "record() {{ echo $1 exec 0 - >> $JOURNAL; }}
         trap '{on_sigterm}' TERM
         (trap 'record child' TERM; record begin; while :; do sleep 0.1; done) &
         while :; do wait; done"
    );
    let command = exec(&cluster, &journal, 0, &[], &script);
    cluster.start_with(0, command);
    wait_for("the child", || (journal.count("begin", "exec") > 0).then_some(()));

    cluster.signal(0, Signal::TERM);
    assert_eq!(cluster.wait_exit(0), Some(0));
    wait_for("all processes to exit", || cluster.net(0).pids().is_empty().then_some(()));
    journal.lines().into_iter().skip(1).map(|line| line.phase).collect()
}

#[test]
fn mixed_kill_mode_spares_children_until_the_command_exits() {
    assert_eq!(stop_parent_and_child("control-group", ":"), ["child"]);
    assert_eq!(stop_parent_and_child("mixed", "record parent"), ["parent"]);
    assert_eq!(stop_parent_and_child("mixed", "record parent; exit"), ["parent", "child"]);
}

#[test]
fn frozen_leaders_command_is_killed_before_failover() {
    let (mut cluster, journal) = journaled_cluster();
    let watch = cluster.watch();
    start_all(&mut cluster, &journal, TICKER);
    let (leader, term) = cluster.wait_agreed(&ALL);
    wait_ticks(&journal, leader);
    cluster.signal_node(leader, Signal::STOP);
    // The frozen node cannot stop its work, so the supervisor kills it.
    assert_eq!(cluster.wait_exit(leader), Some(137));
    let (next, next_term) = cluster.wait_agreed(&cluster.running());
    assert!(next_term > term);
    wait_ticks(&journal, next);
    journal.check();
    watch.check(/* no_early_release */ false);
}

#[test]
fn command_dies_with_node_and_supervisor() {
    let (mut cluster, journal) = journaled_cluster();
    start_all(&mut cluster, &journal, TICKER);
    let (leader, term) = cluster.wait_agreed(&ALL);
    wait_ticks(&journal, leader);
    let node_pid = cluster.status(leader).number("pid");
    cluster.signal(leader, Signal::STOP);
    let pid =
        i32::try_from(node_pid).ok().and_then(Pid::from_raw).expect("the PID should be valid");
    kill_process(pid, Signal::KILL).expect("signal the process");
    cluster.kill(leader);
    let (next, next_term) = cluster.wait_agreed(&cluster.running());
    assert!(next_term > term);
    wait_ticks(&journal, next);
    journal.check();
}

#[test]
fn exit_status_is_propagated() {
    let mut cluster = on_loopback(5, Timing::STEADY);
    let journal = Journal::of(&cluster);
    let script = "exit 7";
    for node in ALL_FIVE {
        let restart = if node % 2 == 0 { "never" } else { "on-failure" };
        let script = if node % 2 == 0 { script } else { "exit 0" };
        let command = exec(&cluster, &journal, node, &["--restart", restart], script);
        cluster.start_with(node, command);
    }
    // While a quorum remains, each node leads in turn and exits with its command's status.
    for _ in 0..3 {
        let (node, code) = wait_for("a node to exit", || {
            cluster.running().into_iter().find_map(|node| {
                let status = cluster.process(node).wait_timeout(core::time::Duration::ZERO)?;
                Some((node, status.code()))
            })
        });
        assert_eq!(cluster.wait_exit(node), code);
        assert_eq!(code, Some(if node % 2 == 0 { 7 } else { 0 }));
    }
}

/// A client whose container is a file. It ignores SIGTERM, and its daemon is slow to kill it.
const DOCKER: &str = r#"#!/bin/sh
case $1 in
    run) trap '' TERM; echo "${2#--}" >container; echo started >>log; exec sleep 600 ;;
    ps) ! grep -qsF "$4" container || echo running 1234 ;;
    kill) sleep 0.3; rm container; echo stopped >>log ;;
esac
"#;

#[test]
fn handover_waits_for_a_container_after_the_stop_deadline() {
    let mut cluster = three_voters();
    let dir = cluster.dir.path().to_owned();
    // This leaves so little time for the kill that the deadline passes meanwhile.
    cluster.config.append("hooks.grace: 10ms\n");
    fs::write(dir.join("docker"), DOCKER).unwrap();
    fs::set_permissions(dir.join("docker"), Permissions::from_mode(0o755)).unwrap();
    for node in ALL {
        let options = Node::named(NAMES[node]).exec(&["./docker", "run", "app"]);
        cluster.start_with(node, cluster.command_of(node, options));
    }
    let log = || fs::read_to_string(dir.join("log")).unwrap_or_default();

    for starts in 1..=3 {
        let (leader, _) = cluster.wait_agreed(&ALL);
        wait_for("the container", || (log().matches("started").count() == starts).then_some(()));
        assert_eq!(log(), vec!["started\n"; starts].join("stopped\n"));
        cluster.step_down(leader);
    }
}

/// A client whose container is a file, which stops on SIGINT unless the file `stubborn` exists.
const DOCKER_WITH_SIGINT: &str = r#"#!/bin/sh
case $* in
    run*) trap 'echo TERM >>log' TERM; touch container; while [ -e container ]; do sleep 0.05; done ;;
    ps*) [ ! -e container ] || echo running 1234 ;;
    *inspect*) echo 1 SIGINT; echo $$ >inspector ;;
    "kill --signal INT 1234") echo INT >>log; [ -e stubborn ] || rm container ;;
    "kill 1234") echo KILL >>log; rm container ;;
esac
"#;

#[test]
fn leaders_container_gets_its_stop_signal_and_a_kill_is_logged() {
    // With a fixed lease, a planned stop has only `hooks.grace`.
    let mut cluster = on_loopback(1, Timing::LONG);
    let dir = cluster.dir.path().to_owned();
    cluster.config.append("hooks.grace: 2s\n");
    fs::write(dir.join("docker"), DOCKER_WITH_SIGINT).unwrap();
    fs::set_permissions(dir.join("docker"), Permissions::from_mode(0o755)).unwrap();
    let options = Node::named(NAMES[0]).exec(&["./docker", "run", "app"]);
    cluster.start_with(0, cluster.command_of(0, options));

    for signals in ["INT\n", "INT\nINT\nKILL\n"] {
        wait_for("the end of the inspection", || {
            let pid: u32 = fs::read_to_string(dir.join("inspector")).ok()?.trim().parse().ok()?;
            (!Path::new(&format!("/proc/{pid}")).exists()).then_some(())
        });
        assert!(cluster.cli(0, &["work", "stop"]).output().unwrap().status.success());
        assert_eq!(fs::read_to_string(dir.join("log")).unwrap(), signals);

        fs::remove_file(dir.join("inspector")).unwrap();
        fs::write(dir.join("stubborn"), "").unwrap();
        cluster.cli(0, &["work", "start", "--timeout", "1s"]).output().unwrap();
    }

    let log = cluster.process(0).log();
    assert!(log.contains("after SIGINT") && log.contains("--stop-signal TERM"), "{log}");
}

/// With an automatic lease, the grace period is 1 s when leadership is lost and 15 s when it is
/// transferred.
#[test]
fn step_down_waits_for_slow_shutdown() {
    let mut cluster = on_loopback(3, Timing::AUTO);
    assert!(cluster.config.read().contains("lease: auto"));
    let journal = Journal::of(&cluster);
    let watch = cluster.watch();
    let log_shutdown = r#"echo "end exec $RINGRIFT_TERM $RINGRIFT_NODE_ID" >> "$JOURNAL""#;
    start_all(
        &mut cluster,
        &journal,
        &format!("trap 'sleep 3; {log_shutdown}; exit' TERM; {TICKER}"),
    );
    let (leader, _) = cluster.wait_agreed(&ALL);
    wait_ticks(&journal, leader);
    cluster.step_down(leader);
    let (next, _) = cluster.wait_agreed(&ALL);
    assert_ne!(next, leader);
    wait_ticks(&journal, next);
    assert_eq!(journal.count("end", "exec"), 1, "the command must have saved its work");
    // The old term writes nothing after the new term's first line.
    journal.check();
    watch.check(/* no_early_release */ false);
}

#[test]
fn sigterm_leaves_time_to_save_and_the_next_process_waits_for_it() {
    let mut cluster = on_loopback(1, Timing::AUTO);
    let journal = Journal::of(&cluster);
    let log_shutdown = r#"echo "end exec $RINGRIFT_TERM $RINGRIFT_NODE_ID" >> "$JOURNAL""#;
    let script = format!("trap 'sleep 3; {log_shutdown}; exit' TERM; {TICKER}");
    let first = exec(&cluster, &journal, 0, &[], &script);
    let mut first = Process::start(first, cluster.dir.path(), "first");
    wait_ticks(&journal, 0);

    first.signal(Signal::TERM);
    let second = exec(&cluster, &journal, 0, &[], TICKER);
    cluster.start_with(0, second);
    assert!(first.wait().success());
    assert_eq!(journal.count("end", "exec"), 1, "the command must have saved its work");
    wait_ticks(&journal, 0);
    journal.check();
}

#[test]
fn failed_command_restarts_in_same_term() {
    let (mut cluster, journal) = journaled_cluster();
    let script = r#"echo "tick exec $RINGRIFT_TERM $RINGRIFT_NODE_ID" >> "$JOURNAL"; exit 1"#;
    start_all(&mut cluster, &journal, script);
    wait_for("two starts in one term", || {
        journal.lines().windows(2).any(|pair| pair[0].term == pair[1].term).then_some(())
    });
    journal.check();
}

#[test]
fn hooks_guide_examples_work() {
    let (mut cluster, journal) = journaled_cluster();
    let dir = cluster.dir.path().to_owned();
    let worker = format!("#!/bin/sh\ntest \"$1\" = --all-queues || exit 1\n{TICKER}\n");
    let worker_path = dir.join("myapp");
    fs::write(&worker_path, worker).expect("write the worker script");
    let mode = Permissions::from_mode(0o755);
    fs::set_permissions(&worker_path, mode).expect("set permissions");
    fs::copy(cluster.config.path(), dir.join("distributed_hosts.yaml"))
        .expect("copy the configuration");
    let [example] = all_blocks("docs/hooks.md", "sh");
    for node in ALL {
        let mut args = example.split_whitespace();
        assert_eq!(args.next(), Some("ringrift-p2p"));
        let mut command = support::process::program(cluster.net(node));
        command.args(args).current_dir(&dir).env("JOURNAL", journal.path());
        command.env("RINGRIFT_NODE_ID", NAMES[node]);
        cluster.start_with(node, command);
    }
    let (leader, _) = cluster.wait_agreed(&ALL);
    wait_ticks(&journal, leader);
    assert_eq!(cluster.status(leader).0["work"]["state"], "running");
    journal.check();
    // The hook and health check examples form a valid configuration.
    let examples = Markdown::read("docs/hooks.md").blocks("yaml").concat();
    let file = cluster.config.read();
    let loaded = ringrift_p2p::internals::config::parse(&format!("{file}{examples}"))
        .expect("expected a valid configuration");
    assert!(loaded.config.hooks.has_work() && loaded.config.health.is_some());
}

/// A worker that prompted on the terminal would be stopped indefinitely. If the node outlived the
/// terminal, it would remain leader with a worker that cannot print.
#[test]
fn worker_has_no_terminal_and_node_exits_on_hangup() {
    let mut cluster = three_voters();
    let worker_script = "read x < /dev/tty || echo none > tty; exec sleep 1000";
    let program = env!("CARGO_BIN_EXE_ringrift-p2p");
    let line = format!("{program} exec --node {} -- /bin/sh -c '{worker_script}'", NAMES[0]);
    let mut script = cluster.net(0).command("script");
    script.args(["-qefc", &line, "/dev/null"]).current_dir(cluster.dir.path());
    cluster.start_with(0, script);
    ALL[1..].iter().for_each(|&node| cluster.start(node));
    cluster.wait_agreed(&ALL);
    cluster.transfer_to(0);
    wait_for("the worker", || cluster.dir.path().join("tty").exists().then_some(()));
    let status = cluster.status(0);
    let pids = ["pid", "supervisor_pid"].map(|key| status.number(key));
    cluster.kill(0);
    let is_running = |pid: u64| Path::new(&format!("/proc/{pid}")).exists();
    let exited = poll_until(WAIT_TIMEOUT, || (!pids.into_iter().any(is_running)).then_some(()));
    for pid in pids.into_iter().filter(|&pid| is_running(pid)) {
        let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).expect("the PID should be valid");
        kill_process(pid, Signal::KILL).expect("kill the process");
    }
    assert!(exited.is_some(), "the node outlived its terminal");
    cluster.wait_agreed(&cluster.running());
}

/// The systemd unit raises the node's priority and lowers its OOM score. The worker must inherit
/// neither, or the OOM killer would choose other processes before it.
#[test]
fn command_inherits_neither_priority_nor_oom_score() {
    needs_root();
    let mut cluster = three_voters();
    let script = "nice >limits.new; cat /proc/self/oom_score_adj >>limits.new; mv limits.new limits; exec sleep 1000";
    for node in ALL {
        let mut command = cluster.net(node).command("sh");
        // Some sandboxes do not let even root lower the score.
        let lower_oom_score = "{ echo -500 >/proc/self/oom_score_adj; } 2>/dev/null";
        let line = format!("{lower_oom_score}; exec nice -n -5 \"$0\" \"$@\"");
        command.args(["-c", &line, env!("CARGO_BIN_EXE_ringrift-p2p")]);
        command.args(["exec", "--node", NAMES[node], "--", "sh", "-c", script]);
        command.current_dir(cluster.dir.path());
        cluster.start_with(node, command);
    }
    let read = || fs::read_to_string(cluster.dir.path().join("limits")).ok();
    assert_eq!(wait_for("the command's output", read), "0\n0\n");
}

#[test]
fn metrics_show_where_the_command_runs_and_count_only_its_crashes() {
    let (mut cluster, journal) = journaled_cluster();
    let script =
        "echo >>runs; case $(wc -l <runs) in 1) exit 0 ;; 2) exit 3 ;; *) exec sleep 600 ;; esac";
    start_all(&mut cluster, &journal, script);
    let (leader, _) = cluster.wait_agreed(&ALL);
    let metric = |node, name| cluster.metric(node, &format!("ringrift_p2p_work_{name}")) as u64;
    let wait_for_work_on = |expected: Option<usize>| {
        let is_right = |node| (metric(node, "running") == 1) == (Some(node) == expected);
        wait_for("the gauge", || ALL.into_iter().all(is_right).then_some(()));
    };
    let work = |verb| {
        let output = cluster.cli(leader, &["work", verb]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };

    wait_for("two restarts", || (metric(leader, "restarts_total") == 2).then_some(()));
    wait_for_work_on(Some(leader));
    work("restart");
    work("stop");
    wait_for_work_on(None);
    assert_eq!(metric(leader, "crashes_total"), 1);
}
