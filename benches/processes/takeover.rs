//! Measures the takeover time against the longest outage that a holder survives, for each lock tool
//! at several settings. `docs/takeover.py` draws the results.
//!
//! The holder's host is partitioned. For the takeover time, it stays so. The longest outage is then
//! found by `BENCH_STEPS` steps of bisection (default 5), each on a new cluster. `BENCH_RUNS`
//! holders of independent locks (default 5) go through each outage together, with their renewals
//! spread evenly over the renewal interval. An outage counts as survived only if all of them do.
//!
//! `BENCH_JOBS` settings are measured at a time (default: all). Arguments select tools by the start
//! of their name, and `BENCH_KEEP` preserves the logs.

mod trial;

use core::time::Duration;
use serde_json::json;

use super::concurrent::run_trials;
use super::peers::{self, CONSUL, ETCD, ETCDCTL, KEEPALIVED, Peer};
use super::timeline::{Outcome, summarize};
use crate::selection::is_selected;
use support::harness::needs;
use support::lab::{Lab, program};
use support::report::{Report, Spread, setting};

/// A tool, and the setting that trades its takeover time for tolerance.
#[derive(Clone, Copy, Debug)]
enum Contender {
    Ringrift {
        ttl: u32,
    },
    /// Like the other tools, this gives the writer no time to stop before the lock expires.
    RingriftWithoutGrace {
        ttl: u32,
    },
    Etcd {
        ttl: u32,
    },
    /// `consul lock` has a fixed TTL and lock-delay, and failure detection ends its session first.
    Consul {
        suspicion_mult: u32,
    },
    Keepalived {
        advert_seconds: u32,
    },
}

/// The slowest come first.
const CONTENDERS: [Contender; 17] = [
    Contender::Consul { suspicion_mult: 8 },
    Contender::Consul { suspicion_mult: 4 },
    Contender::Consul { suspicion_mult: 2 },
    Contender::Etcd { ttl: 20 },
    Contender::Etcd { ttl: 15 },
    Contender::Etcd { ttl: 10 },
    Contender::Etcd { ttl: 5 },
    Contender::Keepalived { advert_seconds: 3 },
    Contender::Keepalived { advert_seconds: 2 },
    Contender::Keepalived { advert_seconds: 1 },
    Contender::Ringrift { ttl: 15 },
    Contender::Ringrift { ttl: 10 },
    Contender::Ringrift { ttl: 5 },
    Contender::Ringrift { ttl: 3 },
    Contender::RingriftWithoutGrace { ttl: 15 },
    Contender::RingriftWithoutGrace { ttl: 10 },
    Contender::RingriftWithoutGrace { ttl: 3 },
];

impl Contender {
    const fn tool(self) -> &'static str {
        match self {
            Self::Ringrift { .. } => "ringrift-p2p lock",
            Self::RingriftWithoutGrace { .. } => "ringrift-p2p lock --grace 0",
            Self::Etcd { .. } => "etcdctl lock",
            Self::Consul { .. } => "consul lock",
            Self::Keepalived { .. } => "keepalived",
        }
    }

    fn setting(self) -> String {
        match self {
            Self::Ringrift { ttl } | Self::RingriftWithoutGrace { ttl } | Self::Etcd { ttl } => {
                format!("--ttl {ttl}")
            }
            Self::Consul { suspicion_mult } => format!("suspicion_mult {suspicion_mult}"),
            Self::Keepalived { advert_seconds } => format!("advert_int {advert_seconds}"),
        }
    }

    fn renewal_interval(self) -> Duration {
        let seconds = |seconds| Duration::from_secs(u64::from(seconds));
        match self {
            Self::Ringrift { ttl } | Self::RingriftWithoutGrace { ttl } => seconds(ttl) / 20,
            Self::Etcd { ttl } => seconds(ttl) / 3,
            // The probe interval.
            Self::Consul { .. } => seconds(1),
            Self::Keepalived { advert_seconds } => seconds(advert_seconds),
        }
    }

    const fn peers(self) -> &'static [Peer] {
        match self {
            Self::Ringrift { .. } | Self::RingriftWithoutGrace { .. } => &[],
            Self::Etcd { .. } => &[ETCD, ETCDCTL],
            Self::Consul { .. } => &[CONSUL],
            Self::Keepalived { .. } => &[KEEPALIVED],
        }
    }
}

/// The results of one contender.
struct Point {
    /// What happened to each holder when the partition was not repaired.
    outcomes: Vec<Outcome>,
    /// The longest outage that every holder survived, in seconds.
    survived: f64,
    /// The shortest outage that some holder did not survive, in seconds.
    lost: f64,
}

/// Runs the benchmark.
pub fn run() {
    needs(&["ip"]);
    if Lab::on_links(None, 1).is_none() {
        println!("not run: needs root, for network namespaces");
        return;
    }
    let columns = ["tool", "setting", "survives, s", "takeover, s", "two active holders"];
    let mut report = Report::new("takeover", &columns);
    let mut versions = Vec::from_iter(peers::version_of(&program(), "--version"));
    let mut contenders = Vec::new();
    for contender in CONTENDERS.into_iter().filter(|contender| is_selected(contender.tool())) {
        let found: Option<Vec<String>> = contender.peers().iter().map(Peer::find).collect();
        let Some(mut found) = found else { continue };
        found.retain(|version| !versions.contains(version));
        versions.extend(found);
        contenders.push(contender);
    }
    println!("versions: {}", versions.join("; "));
    report.line(json!({ "versions": versions }));

    let points = run_trials(&mut report, contenders.len(), &contenders, |&each| measure(each));
    for (contender, point) in contenders.into_iter().zip(points).rev() {
        let Some(Point { outcomes, survived, lost }) = point else { continue };
        let (tool, setting, takeover) = (contender.tool(), contender.setting(), spread(&outcomes));
        let has_overlap = outcomes.iter().any(|outcome| outcome.overlap.seconds > 0.0);
        report.line(json!({
            "tool": tool, "setting": setting, "survived": survived, "lost": lost,
            "takeover": { "min": takeover.min(), "median": takeover.median(), "max": takeover.max() },
            "two_holders": has_overlap,
        }));
        report.row([
            format!("`{tool}`"),
            format!("`{setting}`"),
            format!("{survived:.1}–{lost:.1}"),
            summarize(outcomes.iter().map(|outcome| outcome.takeover)),
            if has_overlap { "yes" } else { "no" }.to_owned(),
        ]);
    }
    report.finish();
}

fn measure(contender: Contender) -> Point {
    let holders = setting("BENCH_RUNS", 5);
    let outcomes = trial::take_over(contender, holders);
    let takeover = spread(&outcomes);
    println!("{contender:?}: takes over after {:.2?} s", takeover.values());
    // No holder survives an outage that lasts until its waiter has started.
    let (mut survived, mut lost) = (0.0, takeover.min());
    for _ in 0..setting("BENCH_STEPS", 5) {
        let outage = f64::midpoint(survived, lost);
        let is_survived = trial::survive(contender, holders, outage, takeover.max());
        println!("{contender:?}: survives {outage:.2} s: {is_survived}");
        *(if is_survived { &mut survived } else { &mut lost }) = outage;
    }
    Point { outcomes, survived, lost }
}

fn spread(outcomes: &[Outcome]) -> Spread {
    let seconds = outcomes.iter().map(|outcome| outcome.takeover.seconds);
    Spread::of(seconds.collect()).expect("there are holders")
}
