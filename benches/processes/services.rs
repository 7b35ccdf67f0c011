//! Measures what clients see when a server of an active/active pair fails, under
//! `ringrift-p2p lock --address` and under keepalived.
//!
//! Two servers run nginx, and each is preferred for one of two addresses. A witness is the third
//! voter. Gossip and the clients use separate networks. Every [`Tool`] has its own pair of
//! addresses on the same servers, so all see the same fault. All check nginx once per second, and
//! change their verdict after three failures or two successes.
//!
//! Each fault is injected `BENCH_RUNS` times (default 10) after each [`History`], on new hosts and at
//! a random moment, and watched for `BENCH_SECONDS` (default 8). `BENCH_JOBS` trials run at a time
//! (default 8). Arguments select cases by the start of their name, such as `after outages: a server`,
//! and `BENCH_KEEP` preserves the logs. The argument `overload` selects [`overload`] instead,
//! and `cloud` selects [`cloud`].

mod cloud;
mod history;
mod overload;
mod pair;
mod trial;

use core::time::Duration;
use serde::Serialize;
use serde_json::json;

use super::concurrent::run_trials;
use super::peers::{self, KEEPALIVED};
use super::timeline::{Measurement, summarize};
use crate::selection::is_selected;
use support::harness::needs;
use support::lab::{Lab, program};
use support::report::{Report, setting};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tool {
    Ringrift,
    /// keepalived in its usual configuration, with VRRP on the interface that has the addresses.
    VrrpOnLan,
    /// keepalived with VRRP on the cluster's network, tracking the clients' interface.
    VrrpOnCluster,
}

impl Tool {
    const ALL: [Self; 3] = [Self::Ringrift, Self::VrrpOnLan, Self::VrrpOnCluster];

    const fn label(self) -> &'static str {
        match self {
            Self::Ringrift => "`ringrift-p2p lock`",
            Self::VrrpOnLan => "keepalived, VRRP on the clients' network",
            Self::VrrpOnCluster => "keepalived, VRRP on the cluster's network",
        }
    }
}

/// A fault on one server, which is not the leader unless noted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// nginx stops, shortly after it has failed and recovered on the other server.
    StopService,
    PullCable,
    LoseMachineWithArpSuppression,
    LoseMachine,
    LoseLeader,
    /// The server is cut off from the cluster's network, but still reaches the clients.
    Partition,
}

/// What has happened to the pair before the fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum History {
    Calm,
    Outages,
}

const HISTORIES: [(&str, History); 2] =
    [("after outages", History::Outages), ("calm", History::Calm)];

/// The slowest fault comes first, so that the last trials are short.
const FAULTS: [(&str, Fault); 6] = [
    ("nginx stops after the other server has recovered", Fault::StopService),
    ("the clients' cable is pulled", Fault::PullCable),
    ("a server is lost, and the switch answers ARP for it", Fault::LoseMachineWithArpSuppression),
    ("a server is lost", Fault::LoseMachine),
    ("the leader's server is lost", Fault::LoseLeader),
    ("the cluster's network is partitioned", Fault::Partition),
];

/// The result of one fault for one tool. Each figure is the maximum over both addresses.
#[derive(Clone, Copy, Serialize)]
struct Outcome {
    /// The time in which the client got no response.
    outage: Measurement,
    /// The time in which both servers had the address.
    overlap: Measurement,
    /// The outage of the less affected address, which should not move.
    other_outage_seconds: f64,
}

/// Runs the benchmark.
pub fn run() {
    needs(&["ip", "nginx", "curl"]);
    if Lab::on_links(None, 1).is_none() {
        println!("not run: needs root, for network namespaces");
        return;
    }
    let Some(keepalived) = KEEPALIVED.find() else { return };
    let window = Duration::from_secs(setting("BENCH_SECONDS", 8) as u64);
    let columns = [["fault"].as_slice(), &Tool::ALL.map(Tool::label)].concat();
    let mut report = Report::without_table("services");
    let versions = [peers::version_of(&program(), "--version").unwrap_or_default(), keepalived];
    println!("versions: {}", versions.join("; "));
    report.line(json!({ "versions": versions, "window_seconds": window.as_secs() }));

    if std::env::args().any(|argument| argument == overload::NAME) {
        overload::run(&mut report);
        return report.finish();
    }
    if std::env::args().any(|argument| argument.starts_with(cloud::NAME)) {
        cloud::run(&mut report);
        return report.finish();
    }
    let faults = HISTORIES.into_iter().flat_map(|(prefix, history)| {
        FAULTS.map(|(name, fault)| (format!("{prefix}: {name}"), (fault, history)))
    });
    let faults: Vec<_> = faults.filter(|(name, _)| is_selected(name)).collect();
    let runs = setting("BENCH_RUNS", 10);
    let cases: Vec<_> = faults.iter().flat_map(|&(_, case)| vec![case; runs]).collect();
    let results =
        run_trials(&mut report, 8, &cases, |&(fault, history)| trial::run(fault, history, window));

    report.table("Seconds without a response", &columns);
    let mut overlap_rows = Vec::new();
    for ((name, _), trials) in faults.into_iter().zip(results.chunks(runs)) {
        let (mut outages, mut overlaps) = (vec![name.clone()], vec![name.clone()]);
        for tool in Tool::ALL {
            let runs: Vec<_> = trials.iter().flatten().map(|trial| trial[tool as usize]).collect();
            report.line(json!({ "fault": name, "tool": tool.label(), "runs": runs }));
            outages.push(summarize(runs.iter().map(|run| run.outage)));
            overlaps.push(summarize(runs.iter().map(|run| run.overlap)));
        }
        report.row(outages);
        overlap_rows.push(overlaps);
    }
    report.table("Seconds with an address on both servers", &columns);
    overlap_rows.into_iter().for_each(|row| report.row(row));
    report.finish();
}
