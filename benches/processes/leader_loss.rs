//! Measures how a program that must run on only one machine moves when the leader's machine is lost.
//!
//! Each [`Contender`] runs a [writer](super::writer) on the leader of three hosts, which is then
//! partitioned. If the partition lasts, the results are the time until the successor's first write,
//! and the time with two active writers. If it is repaired after one of the [`OUTAGES`], the result
//! is whether the work has moved.
//!
//! Every trial starts a new cluster, and each figure has `BENCH_RUNS` trials (default 5), of which
//! `BENCH_JOBS` run at a time (default 16). Arguments select contenders by the start of their name,
//! and `BENCH_KEEP` preserves the logs and the writers' files.

mod trial;

use core::time::Duration;
use serde_json::json;

use self::trial::{Effect, History, Outage, Takeover};
use super::concurrent::run_trials;
use super::peers::{self, ETCD, ETCDCTL, PYTHON, Peer};
use super::timeline::summarize;
use crate::selection::is_selected;
use support::harness::needs;
use support::lab::{Lab, program};
use support::report::{Report, setting};

/// Few enough to leave two cores more than half idle.
const DEFAULT_JOBS: usize = 16;

/// The durations of the partitions that are repaired.
const OUTAGES: [Duration; 5] = [
    Duration::from_millis(400),
    Duration::from_secs(1),
    Duration::from_secs(2),
    Duration::from_secs(4),
    Duration::from_secs(8),
];

/// A way to run the writer on one host at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Contender {
    Exec,
    ExecShortLease,
    /// A program on every voter that follows the local node through the Python client.
    LeaderAware,
    Etcd,
    /// With its default election timeout, etcd grants no TTL below 2 s.
    EtcdShortestTtl,
}

const CONTENDERS: [Contender; 5] = [
    Contender::Exec,
    Contender::ExecShortLease,
    Contender::LeaderAware,
    Contender::Etcd,
    Contender::EtcdShortestTtl,
];

impl Contender {
    const fn name(self) -> &'static str {
        match self {
            Self::Exec => "exec, defaults",
            Self::ExecShortLease => "exec, lease of 2 s",
            Self::LeaderAware => "leader-aware program",
            Self::Etcd => "etcdctl lock, default TTL of 10 s",
            Self::EtcdShortestTtl => "etcdctl lock, TTL of 2 s",
        }
    }

    const fn peers(self) -> &'static [Peer] {
        match self {
            Self::Exec | Self::ExecShortLease => &[],
            Self::LeaderAware => &[PYTHON],
            Self::Etcd | Self::EtcdShortestTtl => &[ETCD, ETCDCTL],
        }
    }
}

/// A partition of the leader's host.
#[derive(Clone, Copy)]
enum Fault {
    Permanent(History),
    Temporary(Duration),
}

/// The parameters of one trial.
struct Case {
    contender: Contender,
    fault: Fault,
    run: usize,
}

/// The result of one trial.
enum Sample {
    Takeover(Takeover),
    Outage(Outage),
}

/// The results of all trials of one contender.
struct Series {
    contender: Contender,
    takeovers: Vec<Takeover>,
    outages: Vec<Outage>,
}

/// Runs the benchmark.
pub fn run() {
    needs(&["ip"]);
    if Lab::on_links(None, 1).is_none() {
        println!("not run: needs root, for network namespaces");
        return;
    }
    let mut report = Report::without_table("leader-loss");
    let (contenders, versions) = selected_contenders();
    println!("versions: {}", versions.join("; "));
    report.line(json!({ "versions": versions }));

    let cases = cases(&contenders);
    let samples = run_trials(&mut report, DEFAULT_JOBS, &cases, measure);

    let mut results = Vec::new();
    for contender in contenders {
        let series = Series::collect(contender, &cases, &samples);
        report.line(json!({
            "contender": contender.name(), "takeovers": series.takeovers, "outages": series.outages,
        }));
        results.push(series);
    }
    add_takeover_table(&mut report, "In a fresh cluster", History::Fresh, &results);
    add_takeover_table(&mut report, "After outages", History::Outages, &results);
    add_outage_table(&mut report, &results);
    report.finish();
}

/// Returns the selected contenders that can run on this machine, and the versions of their programs.
fn selected_contenders() -> (Vec<Contender>, Vec<String>) {
    let mut contenders = Vec::new();
    let mut versions = Vec::from_iter(peers::version_of(&program(), "--version"));
    for contender in CONTENDERS {
        if !is_selected(contender.name()) {
            continue;
        }
        let found: Option<Vec<String>> = contender.peers().iter().map(Peer::find).collect();
        let Some(mut found) = found else { continue };
        found.retain(|version| !versions.contains(version));
        versions.extend(found);
        contenders.push(contender);
    }
    (contenders, versions)
}

/// Lists the trials, the longest first. The contenders alternate, so that all see the same load.
fn cases(contenders: &[Contender]) -> Vec<Case> {
    let mut faults = vec![Fault::Permanent(History::Outages), Fault::Permanent(History::Fresh)];
    faults.extend(OUTAGES.map(Fault::Temporary));

    let mut cases = Vec::new();
    for fault in faults {
        for run in 0..setting("BENCH_RUNS", 5) {
            for &contender in contenders {
                cases.push(Case { contender, fault, run });
            }
        }
    }
    cases
}

fn measure(&Case { contender, fault, run }: &Case) -> Sample {
    let name = contender.name();
    match fault {
        Fault::Permanent(history) => {
            let takeover = trial::take_over(contender, history, run);
            let seconds = takeover.outcome.takeover.seconds;
            println!("{name}: takeover in {seconds:.2} s ({history:?})");
            Sample::Takeover(takeover)
        }
        Fault::Temporary(duration) => {
            let outage = trial::interrupt(contender, duration, run);
            println!("{name}: outage of {duration:?}: {:?}", outage.effect);
            Sample::Outage(outage)
        }
    }
}

impl Series {
    fn collect(contender: Contender, cases: &[Case], samples: &[Option<Sample>]) -> Self {
        let mut series = Self { contender, takeovers: Vec::new(), outages: Vec::new() };
        for (case, sample) in cases.iter().zip(samples) {
            if case.contender != contender {
                continue;
            }
            match *sample {
                Some(Sample::Takeover(takeover)) => series.takeovers.push(takeover),
                Some(Sample::Outage(outage)) => series.outages.push(outage),
                None => {}
            }
        }
        series
    }

    /// Formats how many outages of this duration moved the work, and how many only interrupted it.
    fn summarize_outages(&self, duration: Duration) -> String {
        let mut effects = Vec::new();
        for outage in &self.outages {
            if outage.seconds == duration.as_secs_f64() {
                effects.push(outage.effect);
            }
        }
        let moved = effects.iter().filter(|&&effect| effect == Effect::Moved).count();
        let interrupted = effects.iter().filter(|&&effect| effect == Effect::Interrupted).count();

        let mut cell = format!("{moved} of {}", effects.len());
        if interrupted > 0 {
            cell += &format!(", {interrupted} interrupted");
        }
        cell
    }
}

fn add_takeover_table(report: &mut Report, title: &str, history: History, results: &[Series]) {
    let columns = [
        "contender",
        "takeover, s",
        "two writers, s",
        "no writer, s",
        "trials that restarted `etcdctl`",
    ];
    report.table(title, &columns);
    for series in results {
        let mut trials = series.takeovers.clone();
        trials.retain(|trial| trial.history == history);
        let with_restarts = trials.iter().filter(|trial| trial.restarts > 0).count();
        report.row([
            series.contender.name().to_owned(),
            summarize(trials.iter().map(|trial| trial.outcome.takeover)),
            summarize(trials.iter().map(|trial| trial.outcome.overlap)),
            summarize(trials.iter().map(|trial| trial.outcome.gap)),
            format!("{with_restarts} of {}", trials.len()),
        ]);
    }
}

fn add_outage_table(report: &mut Report, results: &[Series]) {
    let durations = OUTAGES.map(|duration| format!("{} s", duration.as_secs_f64()));
    let mut columns = vec!["contender"];
    columns.extend(durations.iter().map(String::as_str));
    report.table("Outages of the leader's link that moved the work", &columns);
    for series in results {
        let mut row = vec![series.contender.name().to_owned()];
        for duration in OUTAGES {
            row.push(series.summarize_outages(duration));
        }
        report.row(row);
    }
}
