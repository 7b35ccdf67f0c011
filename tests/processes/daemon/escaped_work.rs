//! Leader work that escapes its process group, session or environment must still end with the
//! leadership.

use core::time::Duration;
use ringrift_p2p::internals::work::descendants;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::path::Path;

use super::ALL;
use support::cluster::{Cluster, Timing, on_loopback};
use support::harness::needs;
use support::journal::Journal;
use support::process::program;
use support::{NAMES, wait_for};

/// The escape methods, as the journal names them.
const ESCAPE_METHODS: [&str; 5] = ["timeout", "setsid", "python", "daemon", "itself"];

/// Starts one process per escape method. For the last method, the shell replaces itself with
/// `exec`. Each process writes 20 lines per second to the journal.
const ESCAPE_SCRIPT: &str = r#"
tick() { echo "while :; do echo 'tick exec $RINGRIFT_TERM $RINGRIFT_NODE_ID $1' >> '$JOURNAL'; sleep 0.05; done"; }
timeout 1000 /bin/sh -c "$(tick timeout)" &
setsid /bin/sh -c "trap '' TERM; $(tick setsid)" &
python3 -c 'import subprocess, sys
subprocess.Popen(["/bin/sh", "-c", sys.argv[1]], start_new_session=True)' "$(tick python)"
(env -i PATH="$PATH" setsid -f /bin/sh -c "$(tick daemon)" < /dev/null > /dev/null 2>&1)
exec /bin/sh -c "$(tick itself)"
"#;

/// Starts three voters that run [`ESCAPE_SCRIPT`] as leader work.
fn start_escaping_cluster(timing: Timing) -> (Cluster, Journal) {
    needs(&["python3"]);
    let mut cluster = on_loopback(3, timing);
    let journal = Journal::of(&cluster);
    journal.hook(&cluster, &[], "  grace: 300ms\n");
    ALL.into_iter().for_each(|node| start(&mut cluster, &journal, node));
    (cluster, journal)
}

fn start(cluster: &mut Cluster, journal: &Journal, node: usize) {
    start_in(cluster, journal, node, &cluster.store(node));
}

/// Starts a node with `store` as its data directory.
fn start_in(cluster: &mut Cluster, journal: &Journal, node: usize, store: &Path) {
    let mut command = program(cluster.net(node));
    command.args(["exec", "--promise-in-data-dir", "--node", NAMES[node], "--data-dir"]).arg(store);
    command.args(["--", "/bin/sh", "-c", ESCAPE_SCRIPT]);
    command.current_dir(cluster.dir.path()).env("JOURNAL", journal.path());
    cluster.start_with(node, command);
}

/// Waits until a leader in a term above `term` has run every escape method. Returns the leader and
/// its term.
fn wait_escaped(cluster: &Cluster, journal: &Journal, term: u64) -> (usize, u64) {
    wait_for("the work to escape", || {
        let (leader, _) = cluster.agreed(&cluster.running())?;
        let lines = journal.lines();
        let last = lines.last().filter(|line| line.node == NAMES[leader] && line.term > term)?;
        let has_run =
            |method: &&str| lines.iter().any(|line| line.term == last.term && line.rest == *method);
        ESCAPE_METHODS.iter().all(has_run).then_some((leader, last.term))
    })
}

/// Waits for escaped work in a term above `term`, makes that leader step down, and returns its
/// term.
fn step_down(cluster: &Cluster, journal: &Journal, term: u64) -> u64 {
    let (leader, term) = wait_escaped(cluster, journal, term);
    cluster.wait_settled();
    wait_for("a step down", || {
        let response = cluster.request(leader, "POST", "/election/step_down")?;
        (response.status == 200).then_some(())
    });
    term
}

/// Returns `pid` and all its descendants.
fn process_tree(pid: Pid) -> Vec<Pid> {
    let tasks = fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero()));
    let tasks = tasks.into_iter().flatten().flatten();
    let lists = tasks.filter_map(|task| fs::read_to_string(task.path().join("children")).ok());
    let text = lists.collect::<Vec<_>>().join(" ");
    let children = text.split_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().ok()?));
    core::iter::once(pid).chain(children.flat_map(process_tree)).collect()
}

/// Returns the processes of a node that `pkill -f name` would match.
fn processes_matching(cluster: &mut Cluster, node: usize, name: &str) -> Vec<Pid> {
    let is_named = |pid: &Pid| {
        let read = |file: &str| fs::read(format!("/proc/{}/{file}", pid.as_raw_nonzero()));
        let args = [read("comm"), read("cmdline")].map(Result::unwrap_or_default).concat();
        String::from_utf8_lossy(&args).contains(name)
    };
    process_tree(cluster.process(node).pid()).into_iter().filter(is_named).collect()
}

/// Signals the processes of a node that `pkill ringrift-p2p` would match, and returns them.
fn signal_by_name(cluster: &mut Cluster, node: usize, signal: Signal) -> Vec<Pid> {
    let pids = processes_matching(cluster, node, "ringrift-p2p");
    assert_eq!(pids.len(), 2, "the node and its supervisor");
    pids.iter().for_each(|pid| kill_process(*pid, signal).expect("signal the process"));
    pids
}

/// Kills a node and its supervisor so that neither can react to the other's death.
fn kill_by_name(cluster: &mut Cluster, node: usize) {
    signal_by_name(cluster, node, Signal::STOP);
    let killed = signal_by_name(cluster, node, Signal::KILL);
    cluster.kill(node);
    // A process holds its vote store and port until its last thread has exited.
    let is_dead = |pid: &Pid| {
        let dir = format!("/proc/{}", pid.as_raw_nonzero());
        let stat = fs::read_to_string(format!("{dir}/stat"));
        let threads = fs::read_dir(format!("{dir}/task")).map_or(0, Iterator::count);
        threads <= 1 && stat.map_or(true, |stat| stat.contains(") Z "))
    };
    wait_for("the node to exit", || killed.iter().all(is_dead).then_some(()));
}

#[test]
fn killed_on_step_down() {
    let (cluster, journal) = start_escaping_cluster(Timing::LONG);
    let mut term = 0;
    for _ in 0..3 {
        term = step_down(&cluster, &journal, term);
    }
    wait_escaped(&cluster, &journal, term);
    journal.check();
}

#[test]
fn killed_when_node_and_supervisor_die() {
    let (mut cluster, journal) = start_escaping_cluster(Timing::STEADY);
    let mut term = 0;
    for _ in 0..3 {
        let leader;
        (leader, term) = wait_escaped(&cluster, &journal, term);
        kill_by_name(&mut cluster, leader);
        start(&mut cluster, &journal, leader);
    }
    wait_escaped(&cluster, &journal, term);
    journal.check();
}

#[test]
fn killed_when_node_and_supervisor_freeze() {
    let (mut cluster, journal) = start_escaping_cluster(Timing::STEADY);
    let (leader, term) = wait_escaped(&cluster, &journal, 0);
    signal_by_name(&mut cluster, leader, Signal::STOP);
    wait_for("the next leader's work", || {
        let new_term_lines = journal.lines().iter().filter(|line| line.term > term).count();
        (new_term_lines > 20).then_some(())
    });
    journal.check();

    // On a busy machine, the node may be so slow to wake up that its supervisor kills it. A service
    // manager would then restart it.
    signal_by_name(&mut cluster, leader, Signal::CONT);
    wait_for("the frozen node to rejoin", || {
        if let Some(status) = cluster.process(leader).wait_timeout(Duration::ZERO) {
            let log = cluster.process(leader).log();
            assert!(log.contains("did not stop its leader work in time"), "{status}: {log}");
            cluster.wait_exit(leader);
            start(&mut cluster, &journal, leader);
        }
        cluster.agreed(&ALL)
    });
    journal.check();
}

/// The supervisor releases the voters as soon as all work is dead, and no earlier.
#[test]
fn killed_after_crash_despite_frozen_reaper() {
    let (mut cluster, journal) = start_escaping_cluster(Timing::LONG);
    let (leader, term) = wait_escaped(&cluster, &journal, 0);
    cluster.wait_settled();
    let reapers = processes_matching(&mut cluster, leader, descendants::REAPER);
    assert!(!reapers.is_empty());
    reapers.iter().for_each(|pid| kill_process(*pid, Signal::STOP).expect("signal the process"));
    cluster.signal_node(leader, Signal::KILL);
    wait_for("the next leader's work, well before the lease expires", || {
        let new_term_lines = journal.lines().iter().filter(|line| line.term > term).count();
        (new_term_lines > 20).then_some(())
    });
    journal.check();
}

/// Counts the released promises in the logs.
fn count_releases(cluster: &Cluster) -> usize {
    let log = |name| fs::read_to_string(cluster.dir.path().join(format!("{name}.log")));
    let in_log = |name| log(name).expect("read the log").matches("promise released").count();
    ALL.into_iter().map(|node| in_log(NAMES[node])).sum()
}

/// A node that restarts while its previous process's work is still running must not release the
/// voters' promises to that process, even if it reaches its data directory by another path.
#[test]
fn restart_releases_no_voter_while_work_survives() {
    let (mut cluster, journal) = start_escaping_cluster(Timing::LONG);
    // Test the second leader, because it has a record of being released from its promise to the
    // first.
    let term = step_down(&cluster, &journal, 0);
    let (leader, term) = wait_escaped(&cluster, &journal, term);
    let releases = count_releases(&cluster);
    // Hold the lock as the reaper of an unkillable process would.
    let work_lock =
        descendants::lock_store(&cluster.store(leader)).expect("lock the data directory");
    kill_by_name(&mut cluster, leader);
    let link = cluster.dir.path().join("link");
    std::os::unix::fs::symlink(cluster.store(leader), &link).expect("create the symlink");
    start_in(&mut cluster, &journal, leader, &link);
    cluster.wait_settled();
    assert_eq!(count_releases(&cluster), releases, "the work of term {term} is still running");
    // The node also honors the previous process's promise to itself.
    let reasons = cluster.wait_leaderless(&[leader]);
    assert!(reasons[0].contains("without a record of its last promise"), "{reasons:?}");
    // Once the work has exited, the next start finds the lock free.
    drop(work_lock);
    kill_by_name(&mut cluster, leader);
    start(&mut cluster, &journal, leader);
    wait_escaped(&cluster, &journal, term);
    assert!(count_releases(&cluster) > releases);
    journal.check();
}
