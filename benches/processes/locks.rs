//! `ringrift-p2p lock` alongside `etcdctl lock`.
//!
//! Both clusters run on the same three hosts, with their leaders on the same host and their data on
//! the same disk. Clients run on the other two hosts, talk to their local server, and use the same
//! TTL.
//!
//! Arguments select groups of measurements: `latency`, `failover` and `scale`.

mod failover;
mod latency;
mod scale;
mod testbed;

use super::spread::SUMMARY_COLUMNS;
use crate::peers::ETCDCTL;
use crate::selection::is_selected;
use support::etcd::Etcd;
use support::harness::needs;
use support::lab::Lab;
use support::report::{Report, setting};

/// Runs the benchmark.
pub fn run() {
    needs(&["ip"]);
    if Lab::on_links(None, 1).is_none() {
        println!("not run: locks need root, for network namespaces");
        return;
    }
    if Etcd::is_installed() {
        ETCDCTL.require();
    } else {
        println!("without etcd, which is not installed: apt install etcd-server etcd-client");
    }
    let runs = setting("BENCH_RUNS", 20);
    let mut report = Report::new("locks", &SUMMARY_COLUMNS);
    for (group, measure) in [
        ("latency", latency::measure as fn(&mut Report, usize)),
        ("failover", failover::measure),
        ("scale", scale::measure),
    ] {
        if is_selected(group) {
            println!("measuring {group}");
            measure(&mut report, runs);
        }
    }
    report.finish();
}
