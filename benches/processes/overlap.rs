//! Measures how long two writers are active at the same time after a fault, and how long none is.
//!
//! The same [writer](super::writer) runs under `ringrift-p2p lock`, `etcdctl lock`, `consul lock` and
//! keepalived, all with default settings and without a service manager. Each [`Fault`] has its own
//! three hosts, on which the tools run side by side, so one window of `BENCH_SECONDS` (default 90)
//! covers every tool and fault. Faults are not repaired. Each of the `BENCH_RUNS` repetitions
//! (default 3) starts new clusters.
//!
//! Arguments select faults by the start of their name. `BENCH_KEEP` preserves the logs and the
//! writers' files.

mod trial;

use core::time::Duration;
use serde_json::json;
use std::thread;

use super::lab::{Lab, program};
use super::peers::{self, CONSUL, ETCD, ETCDCTL, KEEPALIVED};
use super::support::harness::needs;
use super::timeline::{Measurement, Outcome};
use crate::report::{Report, Spread, is_selected, setting};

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
            Self::Ringrift => "ringrift-p2p lock",
            Self::EtcdLocal => "etcdctl lock, local endpoint",
            Self::EtcdAll => "etcdctl lock, all endpoints",
            Self::Consul => "consul lock",
            Self::Keepalived => "keepalived, writer",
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
    ("SIGKILL wrapper", Fault::KillWrapper),
    ("SIGSTOP wrapper", Fault::StopWrapper),
    ("SIGKILL watchdog and wrapper", Fault::KillWatchdog),
    ("SIGKILL agent", Fault::KillAgent),
    ("SIGSTOP agent", Fault::StopAgent),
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

/// Runs the benchmark.
pub fn run() {
    needs(&["ip"]);
    if Lab::on_links(None, 1).is_none() {
        println!("not run: needs root, for network namespaces");
        return;
    }
    let window = Duration::from_secs(setting("BENCH_SECONDS", 90) as u64);
    let columns = ["fault", "tool", "two writers, s", "no writer, s", "standby starts after, s"];
    let mut report = Report::new("overlap", &columns);
    let (tools, versions) = installed_tools();
    println!("versions: {}", versions.join("; "));
    report.line(json!({ "versions": versions, "window_seconds": window.as_secs() }));

    let faults: Vec<_> = FAULTS.into_iter().filter(|(name, _)| is_selected(name)).collect();
    let mut results = Vec::new();
    let runs = setting("BENCH_RUNS", 3);
    for run in 0..runs {
        println!("run {} of {runs}, with a window of {} s", run + 1, window.as_secs());
        thread::scope(|scope| {
            let tools = &tools;
            let start = |&(_, fault): &(&str, Fault)| {
                (fault, scope.spawn(move || trial::run(fault, tools, run, window)))
            };
            for (fault, trial) in faults.iter().map(start).collect::<Vec<_>>() {
                let outcomes = trial.join().expect("the trial finishes");
                results.extend(outcomes.into_iter().map(|(tool, outcome)| (fault, tool, outcome)));
            }
        });
    }

    for (name, fault) in faults {
        for &tool in &tools {
            let matching = results.iter().filter(|result| (result.0, result.1) == (fault, tool));
            let outcomes: Vec<Outcome> = matching.map(|result| result.2).collect();
            report.line(json!({ "fault": name, "tool": tool.label(), "runs": outcomes }));
            let cells = [
                summarize(outcomes.iter().map(|outcome| outcome.overlap), "still", window),
                summarize(outcomes.iter().map(|outcome| outcome.gap), "still", window),
                summarize(outcomes.iter().map(|outcome| outcome.takeover), "not started", window),
            ];
            report.row([name.to_owned(), tool.label().to_owned()].into_iter().chain(cells));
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

/// Formats the median and range of all runs, and the number of runs that the window cut short.
fn summarize(runs: impl Iterator<Item = Measurement>, state: &str, window: Duration) -> String {
    let runs: Vec<Measurement> = runs.collect();
    let Some(spread) = Spread::of(runs.iter().map(|run| run.seconds).collect()) else {
        return "n/a".to_owned();
    };
    let text = format!("{:.2} ({:.2}–{:.2})", spread.median(), spread.min(), spread.max());
    match runs.iter().filter(|run| run.is_truncated).count() {
        0 => text,
        truncated => format!(
            "{text}, {state} at the end of the {} s window in {truncated} of {} runs",
            window.as_secs(),
            runs.len()
        ),
    }
}
