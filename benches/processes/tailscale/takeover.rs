//! The time that each kind of work takes to move, among five voters with the timings of the
//! runbook's file. Every run has a fresh tailnet. `BENCH_RUNS` is 3 by default.

use core::time::Duration;
use rustix::process::Signal;
use serde_json::json;
use std::collections::BTreeMap;
use std::thread;
use std::time::Instant;

use super::routine::{MACHINES, SETTINGS};
use super::{Contender, Trial};
use support::process::Process;
use support::report::{Report, Spread, setting};
use support::tailnet::{Machine, Mode, Tailnet};
use support::wait_for;

const TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    LeaderStopped,
    LeaderLost,
    FollowerLost,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    Leadership,
    Exec,
    Service,
    Program,
}

const CASES: [(Fault, &[Work]); 4] = [
    (Fault::LeaderStopped, &[Work::Leadership]),
    (Fault::LeaderLost, &[Work::Exec]),
    (Fault::LeaderLost, &[Work::Leadership, Work::Service, Work::Program]),
    (Fault::FollowerLost, &[Work::Service, Work::Program]),
];

impl Work {
    /// Starts the `lock` command, if this work needs one.
    fn start(self, machine: &Machine) -> Option<Process> {
        let (name, arguments) = match self {
            Self::Leadership | Self::Exec => return None,
            Self::Service => ("service", "--claim 'touch claimed'"),
            Self::Program => ("program", "-- sh -c 'touch started; exec sleep infinity'"),
        };
        Some(machine.spawn(name, &format!("ringrift-p2p lock {name} {arguments}")))
    }

    fn has_started_on(self, machine: &Machine) -> bool {
        match self {
            Self::Leadership => machine.status()["is_leader"] == true,
            Self::Exec => machine.status()["work"]["state"] == "running",
            Self::Service => machine.dir.join("claimed").exists(),
            Self::Program => machine.dir.join("started").exists(),
        }
    }
}

/// Returns the seconds from the fault until each kind of work has started on another machine.
fn measure(fault: Fault, kinds: &[Work], run: usize) -> BTreeMap<Work, f64> {
    let has_exec = kinds.contains(&Work::Exec);
    let contender = Contender::Ringrift { settings: SETTINGS, has_exec };
    let tailnet = Tailnet::new(&[Mode::Kernel; MACHINES]);
    let mut trial = Trial { members: Vec::new(), contender, tailnet };
    trial.restart();
    let leader = trial.settle(run).0.name;
    let mut others: Vec<_> = trial.tailnet.machines.iter().collect();
    let is_target = |machine: &&Machine| (machine.name == leader) != (fault == Fault::FollowerLost);
    let index = others.iter().position(is_target).expect("a leader and a follower");
    let target = others.remove(index);

    let mut locks = Vec::new();
    for work in kinds {
        locks.extend(work.start(target));
        wait_for("the work to start", || work.has_started_on(target).then_some(()));
        locks.extend(others.iter().filter_map(|machine| work.start(machine)));
    }
    assert_eq!(trial.settle(run).0.name, leader, "the leader changed before the fault");

    match fault {
        Fault::LeaderStopped => trial.members[index].signal(Signal::TERM),
        Fault::LeaderLost | Fault::FollowerLost => target.set_uplink(false),
    }
    let failed_at = Instant::now();
    let mut times = BTreeMap::new();
    while times.len() < kinds.len() {
        assert!(failed_at.elapsed() < TIMEOUT, "only {times:?} moved after {fault:?}");
        for work in kinds {
            if !times.contains_key(work) && others.iter().any(|other| work.has_started_on(other)) {
                times.insert(*work, failed_at.elapsed().as_secs_f64());
            }
        }
        thread::sleep(Duration::from_millis(50));
    }
    times
}

pub fn run() {
    let mut samples: BTreeMap<_, Vec<f64>> = BTreeMap::new();
    let mut report = Report::new("tailscale-takeover", &["fault", "work", "takeover, s"]);
    for run in 0..setting("BENCH_RUNS", 3) {
        for (fault, kinds) in CASES {
            for (work, seconds) in measure(fault, kinds, run) {
                eprintln!("{fault:?}: {work:?} moved in {seconds:.2} s");
                samples.entry((fault, work)).or_default().push(seconds);
            }
        }
    }
    for ((fault, work), seconds) in samples {
        let (fault, work) = (format!("{fault:?}"), format!("{work:?}"));
        report.line(json!({"fault": fault, "work": work, "seconds": seconds}));
        let spread = Spread::of(seconds).expect("at least one run");
        let time = format!("{:.2} ({:.2}–{:.2})", spread.median(), spread.min(), spread.max());
        report.row([fault, work, time]);
    }
    report.finish();
}
