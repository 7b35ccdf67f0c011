//! Measures how long two writers are active at the same time after a fault, and how long none is.
//!
//! The same [writer](super::writer) runs under `ringrift-p2p lock`, `etcdctl lock`, `consul lock` and
//! keepalived, all with default settings and without a service manager. Each [`Fault`] has its own
//! three hosts, on which the tools run side by side, and is watched for `BENCH_SECONDS` (default 60)
//! without being repaired. Each of the `BENCH_RUNS` repetitions (default 3) starts new clusters.
//! `BENCH_JOBS` faults are measured at a time (default 7).
//!
//! Arguments select faults by the start of their name. `BENCH_KEEP` preserves the logs and the
//! writers' files.

mod trial;

use core::time::Duration;
use serde_json::json;

use super::concurrent::run_trials;
use super::peers::{self, CONSUL, ETCD, ETCDCTL, KEEPALIVED};
use super::timeline::{Measurement, Outcome, summarize};
use crate::selection::is_selected;
use support::harness::needs;
use support::lab::{Lab, program};
use support::report::{Report, setting};

/// A tool that should keep its writer, or its address, on one host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tool {
    Ringrift,
    /// `etcdctl lock` with the local member as its only endpoint, as by default.
    EtcdLocal,
    /// `etcdctl lock` with all members as endpoints, which lets it outlive the local one.
    EtcdAll,
    Consul,
    Keepalived,
    /// The virtual IP of [`Tool::Keepalived`]. A host that has the address counts as an active
    /// writer.
    VirtualIp,
}

impl Tool {
    const fn label(self) -> &'static str {
        match self {
            Self::Ringrift => "`ringrift-p2p lock`",
            Self::EtcdLocal => "`etcdctl lock`",
            Self::EtcdAll => "`etcdctl lock`, all endpoints",
            Self::Consul => "`consul lock`",
            Self::Keepalived => "keepalived",
            Self::VirtualIp => "keepalived, virtual IP",
        }
    }
}

/// A fault on the holder's host. The wrapper is the `lock` command, and the agent is the daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// No packets pass, but the host's interface keeps its carrier.
    Partition,
    /// The host's interface loses its carrier.
    LinkDown,
    KillWrapper,
    StopWrapper,
    /// The wrapper is killed together with its watchdog, which only `ringrift-p2p lock` has.
    KillWatchdog,
    KillAgent,
    StopAgent,
}

const FAULTS: [(&str, Fault); 7] = [
    ("partition", Fault::Partition),
    ("link down", Fault::LinkDown),
    ("SIGKILL to the wrapper", Fault::KillWrapper),
    ("SIGSTOP to the wrapper", Fault::StopWrapper),
    ("SIGKILL to the watchdog and the wrapper", Fault::KillWatchdog),
    ("SIGKILL to the agent", Fault::KillAgent),
    ("SIGSTOP to the agent", Fault::StopAgent),
];

impl Fault {
    fn applies_to(self, tool: Tool) -> bool {
        match self {
            Self::Partition | Self::LinkDown | Self::KillAgent | Self::StopAgent => true,
            Self::KillWrapper | Self::StopWrapper => {
                !matches!(tool, Tool::Keepalived | Tool::VirtualIp)
            }
            Self::KillWatchdog => tool == Tool::Ringrift,
        }
    }
}

/// A table's title, and the measurement that it shows.
type Table = (&'static str, fn(&Outcome) -> Measurement);

const TABLES: [Table; 3] = [
    ("Seconds with two active writers", |outcome| outcome.overlap),
    ("Seconds without a writer", |outcome| outcome.gap),
    ("Seconds from the fault until the waiter's writer starts", |outcome| outcome.takeover),
];

/// Runs the benchmark.
pub fn run() {
    needs(&["ip"]);
    if Lab::on_links(None, 1).is_none() {
        println!("not run: needs root, for network namespaces");
        return;
    }
    let window = Duration::from_secs(setting("BENCH_SECONDS", 60) as u64);
    let mut report = Report::without_table("overlap");
    let (tools, versions) = installed_tools();
    println!("versions: {}", versions.join("; "));
    report.line(json!({ "versions": versions, "window_seconds": window.as_secs() }));

    let faults: Vec<_> = FAULTS.into_iter().filter(|(name, _)| is_selected(name)).collect();
    let runs = 0..setting("BENCH_RUNS", 3);
    let cases: Vec<(Fault, usize)> =
        runs.flat_map(|run| faults.iter().map(move |&(_, fault)| (fault, run))).collect();
    let results = run_trials(&mut report, FAULTS.len(), &cases, |&(fault, run)| {
        trial::run(fault, &tools, run, window)
    });
    let outcomes = |fault: Fault, tool: Tool| -> Vec<Outcome> {
        let trials = cases.iter().zip(&results).filter(|(case, _)| case.0 == fault);
        let outcomes = trials.flat_map(|(_, outcomes)| outcomes.iter().flatten());
        outcomes.filter(|outcome| outcome.0 == tool).map(|outcome| outcome.1).collect()
    };

    for &(name, fault) in &faults {
        for &tool in &tools {
            let runs = outcomes(fault, tool);
            report.line(json!({ "fault": name, "tool": tool.label(), "runs": runs }));
        }
    }
    let columns =
        Vec::from_iter(["fault"].into_iter().chain(tools.iter().map(|tool| tool.label())));
    for (title, measurement) in TABLES {
        report.table(title, &columns);
        for &(name, fault) in &faults {
            let cell = |&tool: &Tool| summarize(outcomes(fault, tool).iter().map(measurement));
            report.row([name.to_owned()].into_iter().chain(tools.iter().map(cell)));
        }
    }
    report.finish();
}

/// Returns the tools that can run on this machine, and the versions of their programs.
fn installed_tools() -> (Vec<Tool>, Vec<String>) {
    let mut tools = vec![Tool::Ringrift];
    let mut versions = Vec::from_iter(peers::version_of(&program(), "--version"));
    for (programs, provided) in [
        (&[ETCD, ETCDCTL][..], &[Tool::EtcdLocal, Tool::EtcdAll][..]),
        (&[CONSUL], &[Tool::Consul]),
        (&[KEEPALIVED], &[Tool::Keepalived, Tool::VirtualIp]),
    ] {
        let found: Vec<String> = programs.iter().filter_map(peers::Peer::find).collect();
        if found.len() == programs.len() {
            tools.extend(provided);
            versions.extend(found);
        }
    }
    (tools, versions)
}
