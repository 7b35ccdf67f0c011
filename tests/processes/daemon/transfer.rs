//! Leadership transfers by command, on shutdown and by preemption, with stores on a real disk.

use core::time::Duration;
use serde_json::Value;
use std::process::Output;
use std::time::Instant;

use super::ALL;
use support::cluster::{Cluster, Timing, on_disk};
use support::harness::needs;
use support::process::program;
use support::watch::{Watch, tenures};
use support::{NAMES, wait_for};

/// Starts a cluster, and returns it with its watch, leader and term. Unless `settings` is empty, it
/// replaces `preempt_delay` in the `election` section.
fn start(settings: &str) -> (Cluster, Watch, usize, u64) {
    needs(&["curl"]);
    let mut cluster = on_disk(3, Timing::LONG);
    if !settings.is_empty() {
        cluster.config.replace("  preempt_delay: 3600\n", settings);
    }
    let watch = cluster.watch();
    cluster.start_all();
    cluster.wait_agreed(&ALL);
    cluster.wait_settled();
    let (leader, term) = cluster.wait_agreed(&ALL);
    (cluster, watch, leader, term)
}

/// Runs a subcommand against `node`.
fn run(cluster: &Cluster, node: usize, arguments: &[&str]) -> Output {
    cluster.cli(node, arguments).output().expect("run the binary")
}

/// Sends a POST from the host of `node`, and returns the status code and body.
fn post(cluster: &Cluster, node: usize, path: &str, body: &str) -> (String, Value) {
    let url = format!("http://{}{path}", cluster.http(node));
    let mut curl = cluster.net(node).command("curl");
    curl.args(["-s", "-X", "POST", "-d", body, "-w", "\\n%{http_code}", &url]);
    let output = curl.output().expect("run curl");
    let text = String::from_utf8(output.stdout).expect("valid UTF-8");
    let (response, code) =
        text.trim_end().rsplit_once('\n').expect("the output should contain a response");
    (code.to_owned(), serde_json::from_str(response).expect("the value should be a JSON object"))
}

#[track_caller]
fn stdout_of_success(output: &Output) -> String {
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert_eq!(
        output.status.code(),
        Some(0),
        "{printed}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    printed
}

/// Returns the time between the last claim in `term` and the first in a later term, which is an
/// upper bound on the time without a leader.
fn gap_after(watch: &Watch, term: u64) -> Duration {
    wait_for("the watch to see the next leader", || {
        let all_tenures = tenures(&watch.claims());
        let old = all_tenures
            .iter()
            .filter(|tenure| tenure.term == term)
            .map(|tenure| tenure.lasted_to)
            .max();
        let new = all_tenures
            .iter()
            .filter(|tenure| tenure.term > term)
            .map(|tenure| tenure.began_by)
            .min();
        new.zip(old).map(|(new, old)| new.saturating_duration_since(old))
    })
}

#[test]
fn step_down_reports_successor() {
    let (cluster, watch, leader, term) = start("");
    let printed = stdout_of_success(&run(&cluster, leader, &["step-down"]));
    let (next, next_term) = cluster.wait_agreed(&ALL);
    assert_ne!(next, leader);
    assert_eq!(printed, format!("{} leads in term {next_term}\n", NAMES[next]));
    assert!(next_term > term);
    let gap = gap_after(&watch, term);
    assert!(gap < Timing::LONG.lease() / 3, "took {gap:?}, as if waiting for the lease");
    watch.check(/* no_early_release */ false);
}

#[test]
fn transfer_moves_leadership_to_target() {
    let (cluster, watch, leader, _) = start("");
    let to = (leader + 2) % ALL.len();
    let printed = wait_for("a voter that is ready", || {
        let output = run(&cluster, leader, &["transfer", "--to", NAMES[to]]);
        let refused = String::from_utf8_lossy(&output.stderr).contains("NO_TARGET");
        (!refused).then(|| stdout_of_success(&output))
    });
    let (next, term) = cluster.wait_agreed(&ALL);
    assert_eq!((next, printed), (to, format!("{} leads in term {term}\n", NAMES[to])));
    // Transfer back through the HTTP API.
    let body = format!("{{\"to\": \"{}\"}}", NAMES[leader]);
    let (code, reply) = post(&cluster, to, "/election/transfer", &body);
    assert_eq!(code, "200", "{reply}");
    assert_eq!((&reply["accepted"], &reply["leader_id"]), (&true.into(), &NAMES[leader].into()));
    assert_eq!(cluster.wait_agreed(&ALL).0, leader);
    watch.check(/* no_early_release */ false);
}

#[test]
fn dead_or_unknown_target_is_refused() {
    let (mut cluster, watch, leader, term) = start("");
    let dead = (leader + 1) % ALL.len();
    cluster.kill(dead);
    for to in [NAMES[dead], "nobody"] {
        let output = run(&cluster, leader, &["transfer", "--to", to]);
        let printed = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(75), "{printed}");
        assert!(printed.contains("NO_TARGET") && printed.contains(to), "{printed}");
    }
    assert_eq!(cluster.wait_agreed(&cluster.running()), (leader, term));
    watch.check(/* no_early_release */ true);
}

#[test]
fn follower_refers_to_leader() {
    let (cluster, watch, leader, term) = start("");
    let follower = (leader + 1) % ALL.len();
    for (path, body) in
        [("/election/step_down", ""), ("/election/transfer", "{\"to\":\"nebius-h100-3\"}")]
    {
        let (code, reply) = post(&cluster, follower, path, body);
        assert_eq!(code, "409", "{reply}");
        assert_eq!(reply["error_code"], "NOT_LEADER", "{reply}");
        assert_eq!(reply["leader_id"], NAMES[leader], "{reply}");
        assert_eq!(reply["address"], cluster.http(leader).to_string(), "{reply}");
    }
    let output = run(&cluster, follower, &["step-down"]);
    assert_eq!(output.status.code(), Some(75));
    let printed = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        printed.contains(&format!(
            "Run this on {} ({}): `ringrift-p2p step-down`",
            NAMES[leader],
            cluster.http(leader)
        )),
        "{printed}"
    );
    assert_eq!(cluster.wait_agreed(&ALL), (leader, term));
    watch.check(/* no_early_release */ true);
}

#[test]
fn drain_survives_sigkill_until_resume() {
    let (mut cluster, watch, leader, _) = start("  preempt_delay: 500ms\n");
    stdout_of_success(&run(&cluster, leader, &["drain"]));
    let (next, _) = cluster.wait_agreed(&ALL);
    assert_ne!(next, leader);
    cluster.kill(leader);
    cluster.start(leader);
    cluster.wait_agreed(&ALL);
    let drained = |cluster: &Cluster| {
        let response =
            cluster.request(leader, "GET", "/election/status").expect("the node should respond");
        serde_json::from_str::<Value>(&response.body).expect("the value should be a JSON object")["drained"].clone()
    };
    assert_eq!(drained(&cluster), true);
    stdout_of_success(&run(&cluster, leader, &["resume"]));
    assert_eq!(drained(&cluster), false);
    watch.check(/* no_early_release */ false);
}

#[test]
fn preemption_is_delayed_and_rate_limited() {
    let settings = "  preempt_delay: 3s\n  preempt_min_interval: 1h\n";
    let (mut cluster, watch, ..) = start(settings);
    // The highest-priority voter must be the leader that restarts, and on a busy machine another
    // may have been elected.
    cluster.transfer_to(0);
    let stopped_at = Instant::now();
    cluster.signal(0, rustix::process::Signal::TERM);
    assert_eq!(cluster.wait_exit(0), Some(0));
    cluster.wait_agreed(&cluster.running());
    cluster.start(0);
    let preemption_term = wait_for("the preemption", || {
        cluster.agreed(&ALL).filter(|&(leader, _)| leader == 0).map(|(_, term)| term)
    });
    assert!(stopped_at.elapsed() >= Duration::from_secs(3), "the preemption was not delayed");
    // After the voter restarts again, the rate limit blocks a second preemption, and the leader
    // reports why.
    cluster.signal(0, rustix::process::Signal::TERM);
    cluster.wait_exit(0);
    cluster.start(0);
    let (next_leader, _) = cluster.wait_agreed(&ALL);
    assert_ne!(next_leader, 0);
    let preemption = wait_for("the rate limit to block the preemption", || {
        let response = cluster.request(next_leader, "GET", "/election/status")?;
        let body: Value = serde_json::from_str(&response.body).ok()?;
        (body["preemption"]["blocked_by"] == "rate").then(|| body["preemption"].clone())
    });
    assert_eq!(preemption["candidate"], NAMES[0], "{preemption}");
    assert!(preemption["in_seconds"].as_f64() > Some(60.0), "{preemption}");
    assert!(cluster.wait_agreed(&ALL).1 > preemption_term);
    watch.check(/* no_early_release */ false);
}

#[test]
fn step_down_deposes_only_the_named_node() {
    let mut cluster = on_disk(3, Timing::LONG);
    cluster.encrypt();
    cluster.start_all();
    cluster.wait_agreed(&ALL);
    cluster.wait_settled();
    let (leader, term) = cluster.wait_agreed(&ALL);
    let follower = (leader + 1) % ALL.len();
    let step_down = |typed_on: usize, named: usize| {
        let mut command = program(cluster.net(typed_on));
        command.args(["step-down", NAMES[named]]).current_dir(cluster.dir.path());
        command.output().expect("run the binary")
    };

    for typed_on in ALL {
        let output = step_down(typed_on, follower);
        let printed = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(75), "{output:?}");
        assert!(printed.contains("NOT_LEADER") && !printed.contains("step-down"), "{printed}");
    }
    assert_eq!(cluster.wait_agreed(&ALL), (leader, term));

    stdout_of_success(&step_down(follower, leader));
    assert_ne!(cluster.wait_agreed(&ALL).0, leader);
}
