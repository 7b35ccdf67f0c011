//! Measures simultaneous losses in virtual time: the time until every survivor lists all lost members
//! as dead. The voters, which probe each other more often, are among the lost.
//!
//! `BENCH_LEAST` and `BENCH_MEMBERS` set the smallest and largest size, and `BENCH_RUNS` the number
//! of seeds.

use core::ops::Range;
use ringrift_proto::membership::Health;
use serde_json::json;

use super::{Cluster, Network, SECOND, name};
use support::report::{Report, setting};

/// Each cluster's size, network, the name of that network, and default number of seeds.
const CLUSTERS: [(usize, Network, &str, usize); 4] = [
    (200, Network::Lan, "LAN", 5),
    (200, Network::Wan, "20 to 150 ms", 5),
    (200, Network::Tailscale, "Tailscale", 5),
    (1_000, Network::Lan, "LAN", 1),
];

#[derive(Clone, Copy)]
enum Fault {
    Kill(usize),
    /// Partitions this many members from the others.
    Split(usize),
}

struct Outcome {
    /// Infinite if the detection has not finished within five minutes.
    seconds: f64,
    /// The most that one member has sent in one second.
    peak_bytes: usize,
    false_deaths: usize,
}

pub fn run() {
    let columns =
        ["members", "network", "lost", "mean, s", "worst, s", "peak KB/s", "false deaths"];
    let mut report = Report::new("membership-mass-loss", &columns);
    let sizes = setting("BENCH_LEAST", 0)..=setting("BENCH_MEMBERS", usize::MAX);
    for (size, network, network_name, runs) in CLUSTERS {
        if !sizes.contains(&size) {
            continue;
        }
        let seeds = 0..setting("BENCH_RUNS", runs) as u64;
        let clusters: Vec<_> = seeds.map(|seed| settled(size, network, seed)).collect();
        for (lost, fault) in [
            ("a third", Fault::Kill(size / 3)),
            ("two thirds", Fault::Kill(size * 2 / 3)),
            ("nine tenths", Fault::Kill(size * 9 / 10)),
            ("all but three", Fault::Kill(size - 3)),
            ("split in halves", Fault::Split(size / 2)),
        ] {
            let outcomes: Vec<_> =
                clusters.iter().map(|cluster| measure(cluster.clone(), fault)).collect();
            let seconds: Vec<_> = outcomes.iter().map(|outcome| outcome.seconds).collect();
            let peak_bytes = outcomes.iter().map(|outcome| outcome.peak_bytes).max().unwrap_or(0);
            let false_deaths: usize = outcomes.iter().map(|outcome| outcome.false_deaths).sum();
            report.line(json!({
                "members": size, "network": network_name, "lost": lost, "seconds": seconds,
                "peak_bytes_per_second": peak_bytes, "false_deaths": false_deaths,
            }));
            let row = [
                size.to_string(),
                network_name.to_owned(),
                lost.to_owned(),
                format!("{:.1}", seconds.iter().sum::<f64>() / seconds.len() as f64),
                format!("{:.1}", seconds.iter().copied().fold(0.0, f64::max)),
                (peak_bytes / 1_000).to_string(),
                false_deaths.to_string(),
            ];
            println!("{}", row.join(" | "));
            report.row(row);
        }
    }
    report.finish();
}

fn settled(size: usize, network: Network, seed: u64) -> Cluster {
    let mut cluster = Cluster::new(size, network, seed);
    cluster.run_until_converged(cluster.now).expect("the cluster converges");
    cluster.run(SECOND * 60);
    cluster
}

fn measure(mut cluster: Cluster, fault: Fault) -> Outcome {
    let (Fault::Kill(lost) | Fault::Split(lost)) = fault;
    match fault {
        Fault::Kill(_) => (0..lost).for_each(|member| cluster.kill(member)),
        Fault::Split(_) => cluster.split_at = lost,
    }
    let size = cluster.count;
    let mut seconds = f64::INFINITY;
    let mut peak_bytes = 0;
    for tenths in 0..3_000 {
        if see_dead(&cluster, lost..size, 0..lost) && see_dead(&cluster, 0..lost, lost..size) {
            seconds = f64::from(tenths) / 10.0;
            break;
        }
        if tenths % 10 == 0 {
            cluster.sent.fill(0);
        }
        cluster.run(SECOND / 10);
        peak_bytes = cluster.sent.iter().copied().fold(peak_bytes, usize::max);
    }
    let deaths = cluster.deaths.iter();
    let false_deaths =
        deaths.filter(|(viewer, subject, _)| (*viewer < lost) == (*subject < lost)).count();
    Outcome { seconds, peak_bytes, false_deaths }
}

/// Returns whether the running `viewers` list all `subjects` as dead.
fn see_dead(cluster: &Cluster, viewers: Range<usize>, subjects: Range<usize>) -> bool {
    let subjects: Vec<_> = subjects.map(name).collect();
    cluster.members[viewers].iter().flatten().all(|viewer| {
        subjects
            .iter()
            .all(|&id| viewer.member(id).is_some_and(|member| member.health == Health::Dead))
    })
}
