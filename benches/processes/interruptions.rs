//! Measures for how long healthy work is interrupted under a lasting, imperfect condition, with
//! this build and with the previous release.
//!
//! Each [`Condition`] is applied to the leader and to the holder, `BENCH_RUNS` times (default 1), on
//! new hosts, for `BENCH_SECONDS` (default 60). `BENCH_JOBS` trials run at a time (default 10).
//! `BENCH_PROGRAM` and `BENCH_PREVIOUS` select the two binaries. Arguments select cases by the start
//! of their name, such as `round trip of 0.7 s`, and `BENCH_KEEP` preserves the logs.

mod condition;
mod trial;

use core::time::Duration;
use serde_json::json;
use std::env;

use super::concurrent::run_trials;
use super::peers::version_of;
use super::timeline::summarize;
use crate::selection::is_selected;
use condition::Condition;
use support::harness::needs;
use support::lab::program;
use support::releases::previous_binary;
use support::report::{Report, setting};
use trial::Outcome;

const CONDITIONS: [Condition; 10] = [
    Condition::RoundTrip(Duration::from_millis(100)),
    Condition::RoundTrip(Duration::from_millis(300)),
    Condition::RoundTrip(Duration::from_millis(500)),
    Condition::RoundTrip(Duration::from_millis(700)),
    Condition::RoundTrip(Duration::from_millis(1_200)),
    Condition::Loss { percent: 5 },
    Condition::Loss { percent: 20 },
    Condition::SaturatedLink,
    Condition::SlowDisk(Duration::from_millis(100)),
    Condition::SlowDisk(Duration::from_secs(1)),
];

const COLUMNS: [&str; 5] = [
    "condition",
    "virtual IP, this build",
    "virtual IP, previous release",
    "command, this build",
    "command, previous release",
];

/// The server that suffers a condition, by its role when the condition begins.
#[derive(Clone, Copy)]
enum Victim {
    Leader,
    Holder,
}

struct Case {
    name: String,
    condition: Condition,
    victim: Victim,
}

/// Runs the benchmark.
pub fn run() {
    needs(&["ip", "iptables", "nft", "setpriv", "strace", "tc"]);
    let cases = selected_cases();
    let programs = [program(), previous_program()];
    let window = Duration::from_secs(setting("BENCH_SECONDS", 60) as u64);
    let runs = setting("BENCH_RUNS", 1);
    let mut report = Report::without_table("interruptions");
    for (side, program) in ["this build", "previous release"].into_iter().zip(&programs) {
        let version =
            version_of(program, "--version").unwrap_or_else(|| panic!("cannot run {program}"));
        println!("{side}: {version} ({program})");
        report.line(json!({ "side": side, "program": program, "version": version }));
    }

    // The two binaries alternate, so that they run under the same load.
    let mut trials = Vec::new();
    for case in &cases {
        for _ in 0..runs {
            trials.extend(programs.iter().map(|program| (case, program)));
        }
    }
    let results =
        run_trials(&mut report, 10, &trials, |(case, program)| trial::run(case, program, window));

    report.line(json!({ "window_seconds": window.as_secs() }));
    report.table(&format!("Seconds of interrupted work in {} s", window.as_secs()), &COLUMNS);
    for (case, results) in cases.iter().zip(results.chunks(2 * runs)) {
        let current: Vec<Outcome> = results.chunks(2).filter_map(|pair| pair[0]).collect();
        let previous: Vec<Outcome> = results.chunks(2).filter_map(|pair| pair[1]).collect();
        report.line(json!({ "condition": case.name, "current": current, "previous": previous }));
        report.row([
            case.name.clone(),
            summarize(current.iter().map(|run| run.address_gap)),
            summarize(previous.iter().map(|run| run.address_gap)),
            summarize(current.iter().map(|run| run.command_gap)),
            summarize(previous.iter().map(|run| run.command_gap)),
        ]);
    }
    report.finish();
}

fn selected_cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for condition in CONDITIONS {
        for (role, victim) in [("leader", Victim::Leader), ("holder", Victim::Holder)] {
            cases.push(Case { name: format!("{condition}, {role}"), condition, victim });
        }
    }
    let names: Vec<String> = cases.iter().map(|case| case.name.clone()).collect();
    cases.retain(|case| is_selected(&case.name));
    assert!(!cases.is_empty(), "the arguments match none of these cases:\n{}", names.join("\n"));
    cases
}

fn previous_program() -> String {
    match env::var("BENCH_PREVIOUS") {
        Ok(path) if !path.is_empty() => path,
        _ => previous_binary().display().to_string(),
    }
}
