//! Measures how soon a command starts under a lock on a healthy cluster. Runs alternate between the
//! lock tools being compared, and only one client is active at a time.

use core::time::Duration;
use std::thread::sleep;

use super::testbed::{RECORD_START_TIME, Samples, Testbed, now, start_nodes};
use support::report::Report;

/// Long enough for a waiter to join the queue, and for the previous run's clients to exit.
const SETTLE_TIME: Duration = Duration::from_millis(250);

const HOLD_BRIEFLY: &str = r#"date +%s%N >"$0.start"; sleep 0.4; date +%s%N >"$0.end""#;
const HOLD_UNTIL_KILLED: &str = r#"date +%s%N >"$0.start"; exec sleep 600"#;

pub fn measure(report: &mut Report, runs: usize) {
    let lab = start_nodes();
    let testbed = Testbed::new(&lab);
    let hosts = testbed.hosts();
    let turns = || (0..runs).flat_map(|run| testbed.tools().map(move |tool| (run, tool)));

    // From the start of the tool to the start of its command.
    let mut free_samples = Samples::default();
    for (run, tool) in turns() {
        let invoked_at = now();
        let client = testbed.lock(tool, hosts.holder, &format!("free-{run}"), RECORD_START_TIME);
        sleep(SETTLE_TIME);
        free_samples.push(tool, (client.wait_for_timestamp("start") - invoked_at) * 1e3);
    }
    free_samples.report(report, "acquire a free lock", "ms");

    // From the end of the holder's command to the start of the waiter's.
    let mut handover = Samples::default();
    for (run, tool) in turns() {
        let lock = format!("handover-{run}");
        let holder = testbed.lock(tool, hosts.holder, &lock, HOLD_BRIEFLY);
        holder.wait_for_timestamp("start");
        let waiter = testbed.lock(tool, hosts.waiter, &lock, RECORD_START_TIME);
        sleep(2 * SETTLE_TIME);
        handover.push(
            tool,
            (waiter.wait_for_timestamp("start") - holder.wait_for_timestamp("end")) * 1e3,
        );
    }
    handover.report(report, "hand over", "ms");

    // From killing the tool with SIGKILL, shortly after it acquired the lock, to the start of the
    // waiter's command. etcd's waiters wait for the TTL, so the results are collected at the end.
    let mut waiters = Vec::new();
    for (run, tool) in turns() {
        let lock = format!("killed-{run}");
        let holder = testbed.lock(tool, hosts.holder, &lock, HOLD_UNTIL_KILLED);
        holder.wait_for_timestamp("start");
        let waiter = testbed.lock(tool, hosts.waiter, &lock, RECORD_START_TIME);
        sleep(SETTLE_TIME);
        waiters.push((waiter, now()));
        drop(holder);
        sleep(SETTLE_TIME / 2);
    }
    let mut killed_samples = Samples::default();
    for (waiter, killed_at) in waiters {
        killed_samples.push(waiter.tool, waiter.wait_for_timestamp("start") - killed_at);
    }
    killed_samples.report(report, "take over from a killed client", "s");
}
