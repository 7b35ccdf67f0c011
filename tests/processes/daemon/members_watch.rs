//! `members --watch`.

use rustix::process::Signal;
use serde_json::Value;

use support::cluster::{Cluster, Timing, on_loopback};
use support::process::Process;
use support::wait_for;

fn start_with_gpu(cluster: &mut Cluster, node: usize, gpu: &str) {
    let mut command = cluster.command(node);
    command.args(["--label", &format!("gpu={gpu}")]);
    cluster.start_with(node, command);
}

/// Returns the `gpu` labels in each list that the command has printed.
fn runs(watcher: &Process) -> Vec<String> {
    let mut runs = Vec::new();
    for list in watcher.out().lines().flat_map(serde_json::from_str::<Value>) {
        let members = list["members"].as_array().unwrap().iter();
        let gpus: Vec<&str> =
            members.map(|member| member["labels"]["gpu"].as_str().unwrap()).collect();
        runs.push(gpus.join(" "));
    }
    runs
}

#[track_caller]
fn wait_for_run(watcher: &Process, gpus: &str) {
    wait_for(gpus, || runs(watcher).pop().filter(|last| last == gpus));
}

#[test]
fn command_follows_the_list_through_a_failure_and_a_restart() {
    let mut cluster = on_loopback(3, Timing::STEADY);
    let mut command = cluster.cli(0, &["members", "--watch", "--label", "gpu", "--state", "alive"]);
    let fails_once = "if [ -e failed ]; then cat; else touch failed; exit 3; fi";
    command.args(["--", "sh", "-c", fails_once]).current_dir(cluster.dir.path());
    let watcher = Process::start(command, cluster.dir.path(), "watcher");
    cluster.start(0);
    start_with_gpu(&mut cluster, 2, "a100");
    start_with_gpu(&mut cluster, 1, "h100");
    wait_for_run(&watcher, "a100 h100");
    assert!(watcher.log().contains("exit status: 3"), "{}", watcher.log());

    cluster.signal(2, Signal::TERM);
    wait_for_run(&watcher, "h100");

    // The restarted node has nobody to learn the remaining worker from.
    cluster.running().into_iter().for_each(|node| cluster.kill(node));
    start_with_gpu(&mut cluster, 0, "b200");
    wait_for_run(&watcher, "b200 h100");
    assert_eq!(runs(&watcher), ["a100 h100", "h100", "b200 h100"]);
}

#[test]
fn missing_command_is_a_usage_error() {
    let cluster = on_loopback(3, Timing::STEADY);
    for options in [&["--watch"][..], &["--watch", "--", "/nonexistent"], &["--", "cat"]] {
        let output = cluster.cli(0, &["members"]).args(options).output().unwrap();
        assert_eq!(output.status.code(), Some(64), "{options:?}");
    }
}

fn start_watcher(cluster: &Cluster, script: &str) -> Process {
    let mut command = cluster.cli(0, &["members", "--watch"]);
    command.args(["--", "sh", "-c", script]).current_dir(cluster.dir.path());
    Process::start(command, cluster.dir.path(), "watcher")
}

#[test]
fn first_run_waits_for_contact_and_finishes_after_sigterm() {
    let mut cluster = on_loopback(3, Timing::LONG);
    let mut watcher = start_watcher(&cluster, "kill $PPID; sleep 1; echo finished");
    cluster.start(0);
    wait_for("the reason", || watcher.log().contains("not reached another member").then_some(()));
    cluster.start(1);
    cluster.start(2);
    assert!(watcher.wait().success(), "{}", watcher.log());
    assert_eq!(watcher.out(), "finished\n");
}
