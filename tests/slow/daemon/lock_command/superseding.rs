//! Invocations of `once` that accumulate while there is no quorum.

use core::time::Duration;
use std::fs;
use std::thread::sleep;

use support::cluster::{Timing, on_loopback};
use support::daemon::lock_command::{assert_superseded, finish};
use support::process::{Process, program};
use support::wait_for;

/// The window of the invocations.
const WINDOW: &str = "100ms";

#[test]
fn only_the_latest_invocation_runs_after_a_quorum_outage() {
    let mut cluster = on_loopback(3, Timing::STEADY);
    cluster.start(0);
    cluster.wait_until_up(0);
    let dir = cluster.dir.path().to_owned();
    let invoke = |index: usize| {
        let mut command = program(cluster.net(0));
        command.args(["once", "--within", WINDOW, "--url", &cluster.http(0).to_string(), "sync"]);
        command.args(["--", "sh", "-c", "echo $INDEX >>ran"]);
        command.env("INDEX", index.to_string()).current_dir(&dir);
        Process::start(command, &dir, &format!("once-{index}"))
    };
    // The pauses cover both the first request, which times out after 5 s, and the long poll after it.
    let mut latest = invoke(0);
    for (index, pause) in [(1, Duration::from_secs(2)), (2, Duration::from_secs(6))] {
        sleep(pause);
        assert_superseded(core::mem::replace(&mut latest, invoke(index)));
    }
    (1..3).for_each(|node| cluster.start(node));
    assert_eq!(finish(latest).0, 0);
    assert_eq!(fs::read_to_string(dir.join("ran")).expect("the job has run"), "2\n");
    wait_for("the lock to be free", || {
        cluster.request(0, "GET", "/locks")?.body.contains(r#""locks":[]"#).then_some(())
    });
}
