//! Planned stops that are cut short while the command is still exiting. `on_lose` must run in each,
//! and the kill must be logged.

use rustix::process::{Pid, Signal, kill_process};
use std::fs;

use super::ALL;
use support::cluster::{Cluster, Timing, on_loopback};
use support::journal::Journal;
use support::node::Node;
use support::process::Process;
use support::{NAMES, wait_for};

/// Survives SIGTERM, and records it.
const COMMAND: &str = r#"
record() { echo "$1 exec $RINGRIFT_TERM $RINGRIFT_NODE_ID" >> "$JOURNAL"; }
trap 'record end' TERM
record begin
while :; do sleep 1; done
"#;

struct Fixture {
    cluster: Cluster,
    journal: Journal,
    leader: usize,
    /// The other nodes, which cannot report their PIDs while they are stopped.
    followers: Vec<Pid>,
}

impl Fixture {
    /// Starts three voters whose lease of 4.8 s ends before the command's half of a planned stop does.
    fn start(is_shutdown_planned: bool) -> Self {
        Self::with_lose_hook(is_shutdown_planned, "sleep 0.1")
    }

    fn with_lose_hook(is_shutdown_planned: bool, script: &str) -> Self {
        Self::with_hooks(is_shutdown_planned, &[("on_lose", script)], Node::named)
    }

    fn with_hooks(
        is_shutdown_planned: bool,
        hooks: &[(&str, &str)],
        new_node: fn(&str) -> Node,
    ) -> Self {
        let mut cluster = on_loopback(3, Timing::AUTO);
        let journal = Journal::of(&cluster);
        journal.hook(&cluster, hooks, "  grace: 2s\n");
        let marker = cluster.dir.path().join("sick");
        cluster.config.append(&format!(
            "election.lease_memory: short\nhealth: {{command: [test, '!', -e, {}], interval: 1s}}\n",
            marker.display()
        ));

        for node in ALL {
            let options = new_node(NAMES[node]).exec(&["sh", "-c", COMMAND]);
            let mut command = cluster.command_of(node, options);
            command.env("JOURNAL", journal.path());
            if !is_shutdown_planned {
                command.env("RINGRIFT_PLANNED_SHUTDOWN", "0");
            }
            cluster.start_with(node, command);
        }

        let (leader, _) = cluster.wait_agreed(&ALL);
        wait_for("the command", || (journal.count("begin", "exec") > 0).then_some(()));
        cluster.wait_settled();

        let mut followers = Vec::new();
        for node in ALL.into_iter().filter(|&node| node != leader) {
            let pid = i32::try_from(cluster.status(node).number("pid")).unwrap();
            followers.push(Pid::from_raw(pid).unwrap());
        }
        Self { cluster, journal, leader, followers }
    }

    /// Starts a command that responds only once the stop has ended.
    fn request(&self, arguments: &[&str]) -> Process {
        Process::start(self.cluster.cli(self.leader, arguments), self.cluster.dir.path(), "client")
    }

    fn wait_for_sigterm(&self) {
        wait_for("SIGTERM", || (self.journal.count("end", "exec") > 0).then_some(()));
    }

    fn lose_quorum_during_stop(&self) {
        self.wait_for_sigterm();
        self.signal_followers(Signal::STOP);
    }

    fn wait_for_lose_hook_to_start(&self) {
        wait_for("on_lose", || (self.journal.count("begin", "lose") > 0).then_some(()));
    }

    fn signal_followers(&self, signal: Signal) {
        for &pid in &self.followers {
            kill_process(pid, signal).unwrap();
        }
    }

    #[track_caller]
    fn expect_lose_hook(&self, cause: &str) {
        let line = wait_for("on_lose to finish", || {
            self.journal.lines().into_iter().find(|line| line.phase == "end" && line.kind == "lose")
        });
        assert!(line.rest.ends_with(&format!("cause={cause}")), "{line:?}");
        self.journal.check();
    }
}

#[test]
fn lose_hook_runs_if_the_lease_ends_during_a_step_down() {
    let fixture = Fixture::start(false);
    let _client = fixture.request(&["step-down"]);
    fixture.lose_quorum_during_stop();
    fixture.expect_lose_hook("step_down");
}

#[test]
fn lose_hook_runs_if_the_lease_ends_during_a_planned_shutdown() {
    let mut fixture = Fixture::start(true);
    fixture.cluster.signal(fixture.leader, Signal::TERM);
    fixture.lose_quorum_during_stop();
    fixture.expect_lose_hook("stopped");
}

#[test]
fn lose_hook_runs_if_the_lease_ends_after_a_failed_check() {
    let fixture = Fixture::start(false);
    wait_for("the check to pass", || {
        let summary = fixture.cluster.request(fixture.leader, "GET", "/summary")?;
        summary.body.contains("serving").then_some(())
    });
    fs::write(fixture.cluster.dir.path().join("sick"), "").expect("create the file");
    fixture.lose_quorum_during_stop();
    fixture.expect_lose_hook("unhealthy");
}

#[test]
fn lose_hook_runs_if_the_node_is_stopped_during_a_drain() {
    let mut fixture = Fixture::start(false);
    let _client = fixture.request(&["drain"]);
    fixture.wait_for_sigterm();
    fixture.cluster.signal(fixture.leader, Signal::TERM);

    // Such a shutdown leaves the hook a third of a second, which a busy machine may need to start it.
    fixture.wait_for_lose_hook_to_start();
    fixture.journal.check();
}

#[test]
fn lose_hook_runs_if_the_node_hangs_during_a_transfer() {
    let fixture = Fixture::start(false);
    let _client = fixture.request(&["transfer", "--to", NAMES[(fixture.leader + 1) % 3]]);
    fixture.wait_for_sigterm();
    fixture.cluster.signal_node(fixture.leader, Signal::STOP);
    fixture.expect_lose_hook("node_died");
}

#[test]
fn lose_hook_finishes_if_renewals_end_after_it_has_started() {
    let fixture = Fixture::with_lose_hook(false, "sleep 2");
    let _client = fixture.request(&["step-down"]);
    fixture.wait_for_lose_hook_to_start();
    fixture.signal_followers(Signal::STOP);
    fixture.expect_lose_hook("step_down");
}

#[test]
fn late_renewal_gives_the_lose_hook_its_planned_time_back() {
    // An urgent stop leaves the hook a second.
    let fixture = Fixture::with_lose_hook(false, "sleep 3");
    let _client = fixture.request(&["step-down"]);
    fixture.lose_quorum_during_stop();
    fixture.wait_for_lose_hook_to_start();
    fixture.signal_followers(Signal::CONT);
    fixture.expect_lose_hook("step_down");
}

#[test]
fn kill_at_the_end_of_the_lease_is_logged_once() {
    // Without `on_lose`, the node leaves this kill to the command's reaper. A supervisor would kill
    // the node a tenth of a second later, which a busy machine may need to write the log.
    let new_node = |name: &str| Node::named(name).without_supervisor();
    let mut fixture = Fixture::with_hooks(true, &[("on_gain", "true")], new_node);
    fixture.cluster.signal(fixture.leader, Signal::TERM);
    fixture.lose_quorum_during_stop();

    let node = fixture.cluster.process(fixture.leader);
    node.wait();
    let log = node.log();
    let kills: Vec<_> = log.lines().filter(|line| line.contains("did not stop in time")).collect();
    let [kill] = kills[..] else { panic!("{log}") };
    let (_, allowed_ms) = kill.split_once(r#"program="exec" allowed_ms="#).expect(kill);
    assert!((1..4_800).contains(&allowed_ms.parse::<u64>().unwrap()), "{kill}");
}
