//! Hooks with a long grace period.

use super::ALL;
use support::cluster::{Timing, on_loopback};
use support::journal::Journal;
use support::wait_for;

#[test]
fn step_down_responds_after_long_grace_period() {
    let timing = Timing { heartbeat_ms: 2_000, lease_ms: 60_000 };
    let hooks = [("on_gain", ":"), ("on_lose", "sleep 11")];
    let mut cluster = on_loopback(3, timing);
    let journal = Journal::of(&cluster);
    journal.hook(&cluster, &hooks, "  grace: 15s\n");
    let watch = cluster.watch();
    journal.start_all(&mut cluster);
    cluster.wait_settled();
    let (leader, _) = cluster.wait_agreed(&ALL);
    wait_for("on_gain", || (journal.count("end", "gain") == 1).then_some(()));
    let output = cluster.cli(leader, &["step-down"]).output().expect("run the binary");
    assert!(output.status.success(), "{output:?}");
    assert_eq!(journal.count("end", "lose"), 1, "the step-down must wait for on_lose");
    assert_ne!(cluster.wait_agreed(&ALL).0, leader);
    journal.check();
    watch.check(/* no_early_release */ false);
}
