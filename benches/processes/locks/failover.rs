//! Measures how soon a lock can be acquired after the leader's machine is lost.

use core::time::Duration;
use std::thread::sleep;

use super::testbed::{RECORD_START_TIME, Samples, Testbed, now, start_nodes};
use crate::history;
use support::report::Report;

/// How long a lost host stays down. A shorter outage counts as a pause, which would lengthen the
/// leader's lease.
const HOST_DOWNTIME: Duration = Duration::from_secs(15);

/// Each failover needs its own outage.
const MAX_FAILOVERS: usize = 3;

/// Measures the time from the loss of the leader's machine until a command starts under a free
/// lock.
pub fn measure(report: &mut Report, runs: usize) {
    let lab = start_nodes();
    let testbed = Testbed::new(&lab);
    let mut samples = Samples::default();
    for run in 0..runs.min(MAX_FAILOVERS) {
        history::prepare(&lab);
        // The lease settles after a start, and a returning etcd member forces an election.
        sleep(Duration::from_secs(3));
        let hosts = testbed.hosts();
        lab.bridge().set_cable(hosts.leader, false);
        let cut_at = now();
        let lock = format!("failover-{run}");
        let start = |tool| testbed.lock(tool, hosts.holder, &lock, RECORD_START_TIME);
        for client in testbed.tools().map(start).collect::<Vec<_>>() {
            samples.push(client.tool, client.wait_for_timestamp("start") - cut_at);
        }
        sleep(HOST_DOWNTIME.saturating_sub(Duration::from_secs_f64(now() - cut_at)));
        lab.bridge().set_cable(hosts.leader, true);
    }
    samples.report(report, "acquire a free lock as the leader's machine is lost", "s");
}
