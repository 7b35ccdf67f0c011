//! Killing or freezing a node, its supervisor, or both.

use rustix::process::Signal;
use std::time::Instant;

use super::{ALL, ALL_FIVE, three_voters};
use support::cluster::{Cluster, PORT, Timing, on_loopback};
use support::daemon::lock_command::{IDLE, Machine, finish, is_running, kill, parent, pid};
use support::process::Process;
use support::{NAMES, wait_for};

/// Starts supervised voters.
fn start_supervised_cluster(voters: usize, timing: Timing) -> Cluster {
    let mut cluster = on_loopback(voters, timing);
    for node in 0..voters {
        let command = cluster.supervised_command(node);
        cluster.start_with(node, command);
    }
    cluster
}

/// Returns the log of `node` and its supervisor.
fn log_of(cluster: &Cluster, node: usize) -> String {
    std::fs::read_to_string(cluster.dir.path().join(format!("{}.log", NAMES[node])))
        .expect("read the log")
}

/// The lease lasts a minute, but the supervisor's crash release lets another voter lead
/// immediately.
#[test]
fn crash_release_speeds_up_failover() {
    // A leader that has restarted abstains for a lease, so three voters would have no quorum.
    let mut cluster = start_supervised_cluster(5, Timing::LONG);
    let watch = cluster.watch();
    let (mut leader, mut term) = cluster.wait_agreed(&ALL_FIVE);
    for _ in 0..5 {
        cluster.signal_node(leader, Signal::KILL);
        let killed_at = Instant::now();
        assert_eq!(
            cluster.wait_exit(leader),
            Some(137),
            "the supervisor must report the node's status"
        );
        let (next, next_term) = cluster.wait_agreed(&cluster.running());
        assert!(
            killed_at.elapsed() < Timing::LONG.lease() / 2,
            "the failover waited for the lease"
        );
        assert!(next != leader && next_term > term);
        // A voter that has just restarted may not have made a promise yet.
        let is_release = |line: &str| {
            let parts = ["promise released", NAMES[leader], &term.to_string()];
            parts.iter().all(|part| line.contains(part))
        };
        let was_released = |&node: &usize| log_of(&cluster, node).lines().any(is_release);
        assert!(
            cluster.running().iter().any(was_released),
            "no voter was released from its promise"
        );
        let log = wait_for("the supervisor's log entry", || {
            Some(log_of(&cluster, leader)).filter(|log| log.contains("voters released"))
        });
        assert!(log.contains("node killed"), "{log}");
        let command = cluster.supervised_command(leader);
        cluster.start_with(leader, command);
        (leader, term) = cluster.wait_agreed(&ALL_FIVE);
        assert_eq!(leader, next, "a restart must not change the leader");
    }
    watch.check(/* no_early_release */ false);
}

#[test]
fn failover_waits_for_lease_without_supervisor() {
    let mut cluster = start_supervised_cluster(3, Timing::SHORT);
    let watch = cluster.watch();
    let (leader, term) = cluster.wait_agreed(&ALL);
    // Freeze the supervisor first. Killing it would make the node transfer leadership.
    let node_pid = cluster.status(leader).number("pid");
    cluster.process(leader).signal(Signal::STOP);
    let pid = i32::try_from(node_pid)
        .ok()
        .and_then(rustix::process::Pid::from_raw)
        .expect("the PID should be valid");
    rustix::process::kill_process(pid, Signal::KILL).expect("signal the process");
    cluster.kill(leader);
    let (next, next_term) = cluster.wait_agreed(&cluster.running());
    assert!(next != leader && next_term > term);
    watch.check(/* no_early_release */ true);
}

#[test]
fn node_transfers_and_exits_when_supervisor_dies() {
    let mut cluster = start_supervised_cluster(3, Timing::LONG);
    let watch = cluster.watch();
    let (leader, term) = cluster.wait_agreed(&ALL);
    let node_pid = cluster.status(leader).number("pid");
    cluster.kill(leader);
    let (next, next_term) = cluster.wait_agreed(&cluster.running());
    assert!(next != leader && next_term > term);
    wait_for("the node to exit", || {
        let pids = cluster.net(leader).pids();
        (!pids.contains(&i32::try_from(node_pid).expect("the PID should be valid"))).then_some(())
    });
    watch.check(/* no_early_release */ false);
}

#[test]
fn signals_are_relayed_and_may_reach_both() {
    // Enough nodes for each signal to reach only the supervisor, and both processes.
    let mut cluster = start_supervised_cluster(4, Timing::LONG);
    cluster.wait_agreed(&cluster.running());
    for node in cluster.running() {
        if node % 2 == 0 {
            cluster.signal_node(node, Signal::TERM);
        }
        cluster.signal(node, if node < 2 { Signal::TERM } else { Signal::INT });
        assert_eq!(cluster.wait_exit(node), Some(0));
    }
}

#[test]
fn startup_failure_is_propagated() {
    let mut cluster = three_voters();
    let net = std::sync::Arc::clone(cluster.net(0));
    let _conflicting_listener =
        net.within(|| std::net::TcpListener::bind(("127.0.0.1", PORT)).expect("bind the address"));
    let command = cluster.supervised_command(0);
    cluster.start_with(0, command);
    assert_eq!(cluster.wait_exit(0), Some(69), "{}", log_of(&cluster, 0));
    assert!(log_of(&cluster, 0).contains("is in use by process"));
}

/// Runs `ringrift-p2p ARGUMENTS` at the end of a start script that has left a job in the background.
fn start_script(machine: &Machine, arguments: &str) -> Process {
    machine.remove(&["up"]);
    machine.write("job", IDLE);
    let background = "sh job & until [ -e up ]; do sleep 0.05; done";
    machine.start(&format!("{background}; exec $P {arguments}"))
}

#[test]
fn node_without_work_spares_the_jobs_of_its_start_script() {
    let machine = Machine::without_node();
    for (options, status) in [("", 0), ("--key-file missing", 64)] {
        let node = start_script(&machine, &format!("run --node {} {options}", NAMES[0]));
        if status == 0 {
            machine.cluster.wait_until_up(0);
            node.signal(Signal::TERM);
        }

        assert_eq!(finish(node).0, status, "{options}");
        assert!(is_running(machine.command_pid()), "{options}");
        kill(machine.command_pid(), Signal::KILL);
    }
}

#[test]
fn leader_work_is_killed_although_a_start_script_has_left_jobs() {
    let machine = Machine::without_node();
    let work = "sh -c 'echo $$ $PPID >pids; mv pids work; exec sleep 600'";
    let node = start_script(&machine, &format!("exec --node {} -- {work}", NAMES[0]));
    let pids = machine.wait_for_file("work");
    let (program, reaper) = pids.split_once(' ').expect("two PIDs");

    // Only the supervisor is left to kill the program.
    let node_pid = pid(&machine.cluster.status(0).number("pid").to_string());
    kill(node_pid, Signal::STOP);
    kill(pid(reaper), Signal::KILL);
    kill(node_pid, Signal::KILL);
    assert_eq!(finish(node).0, 137);
    assert!(!is_running(pid(program)));
}

/// `systemctl kill` signals every process of the unit, as when the program's log is rotated.
#[test]
fn user_signals_affect_only_the_program() {
    let machine = Machine::without_node();
    let traps = "for s in USR1 USR2; do trap \"echo $s >>got; touch $s\" $s; done
                 trap 'echo TERM >>got; exit' TERM";
    machine.write("job", &format!("{traps}; {IDLE}"));
    let supervisor = machine.start(&format!("exec $P exec --node {} -- sh job", NAMES[0]));
    machine.wait_for_file("up");
    let program = machine.command_pid();
    let reaper = parent(program);
    let node = parent(reaper);

    for (signal, name) in [(Signal::USR1, "USR1"), (Signal::USR2, "USR2")] {
        kill(program, signal);
        // A forwarded signal could merge with one that is still pending.
        machine.wait_for_file(name);
        for process in [reaper, node, supervisor.pid()] {
            kill(process, signal);
        }
    }

    // SIGTERM reaches the program only if all three have survived.
    supervisor.signal(Signal::TERM);
    assert_eq!(finish(supervisor).0, 0);
    assert_eq!(machine.read("got"), "USR1\nUSR2\nTERM\n");
}

#[test]
fn program_inherits_ignored_user_signals_but_no_mask() {
    let user_signals = |status: &str, field: &str| {
        let hex = status.lines().find_map(|line| line.strip_prefix(field)).expect(field);
        let bits = u64::from_str_radix(hex.trim(), 16).expect("a signal set");
        [Signal::USR1, Signal::USR2].map(|signal| bits & (1 << (signal.as_raw() - 1)) != 0)
    };

    for (options, ignored) in [
        ("", [false, false]),
        ("--ignore-signal=USR1 --block-signal=USR2", [true, false]),
        ("--ignore-signal=USR2 --block-signal=USR2", [false, true]),
    ] {
        let machine = Machine::without_node();
        let (_, status, _) = machine.run(&format!(
            "env {options} $P exec --node {} --restart never -- cat /proc/self/status",
            NAMES[0]
        ));
        assert_eq!(user_signals(&status, "SigIgn:"), ignored, "{options}");
        assert_eq!(user_signals(&status, "SigBlk:"), [false, false], "{options}");
    }
}
