//! Deterministic simulation of production nodes in virtual time.
//!
//! A single seed determines the whole run: the number of voters, their clock rates, and every
//! network and disk fault. During the fault phase anything may break, and only safety is checked.
//! Then one quorum is healed and must elect a leader within a computed bound. Every message passes
//! through the wire codec.
//!
//! A "sweep" runs many seeds. "True time" is the simulation's global time, as opposed to a host's
//! drifting clock. A "twin" is a second process that uses a voter's node ID at another address.
//!
//! `cargo test` runs the scenarios and a few seeds. `--profile sweep` adds the tests that are slow
//! without optimisation. `SIM_RUNS=10000 cargo test --profile sweep --test sim sweep -- --nocapture`
//! runs 10,000 seeds, starting at `SIM_FIRST`. `SIM_SEED=0x2a` runs a single seed and prints its
//! timeline.

#![cfg(test)]

mod checkers;
mod codec;
mod configured;
mod coverage;
mod faults;
mod gray;
mod host;
mod inject;
mod locks;
mod mass_loss;
mod mutations;
mod mutator;
mod network;
mod observe;
mod operator;
mod options;
mod process;
mod ranking;
mod run;
mod runner;
mod scenarios;
mod script;
mod services;
mod supervisor;
mod survival;
mod table_disk;
mod timeline;
mod transcript;
mod voter_limits;
mod voters;
mod work;
mod world;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use coverage::{COVERAGE_POINTS, Coverage};
use mutator::Mutation;
use run::{BoundUsage, Report, ShrunkRun, run_seed, run_without, shrink};

/// Number of seeds in a sweep unless `SIM_RUNS` is set.
const DEFAULT_RUNS: u64 = 20;

/// A sweep of at least this many seeds must hit every coverage point.
const FULL_COVERAGE_RUNS: u64 = 1_000;

/// Maximum number of failed seeds to list.
const MAX_LISTED_FAILURES: usize = 40;

/// Reads a decimal or `0x`-prefixed hexadecimal integer from the environment.
fn env_u64(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    let parsed = match text.strip_prefix("0x") {
        Some(hex) => u64::from_str_radix(hex, 16),
        None => text.parse(),
    };
    Some(parsed.unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

/// Runs one seed and prints its timeline. A failing run is shrunk first.
fn print_run(seed: u64) -> Report {
    let original = run_seed(seed, Mutation::None, false);
    println!("{:#?}", original.options);
    let shrunk = match &original.violation {
        Some(violation) => shrink(seed, violation.rule),
        None => ShrunkRun::unchanged(original.options),
    };
    println!("{} of {} faults removed", shrunk.removed_faults.len(), original.faults);
    println!("simplifications: {:?}", shrunk.simplifications);
    let report = run_without(shrunk.options, Mutation::None, true, &shrunk.removed_faults);
    for line in &report.timeline {
        println!("{line}");
    }
    report
}

/// The combined results of a sweep.
#[derive(Default)]
struct SweepResult {
    hits: Coverage,
    failed: BTreeMap<u64, String>,
    virtual_time: u64,
    steps: u64,
    /// The closest approach to each bound in permille, with the seed that produced it.
    worst: [(u64, u64); 3],
}

/// Runs the seeds in parallel on all cores.
fn sweep_seeds(first: u64, runs: u64) -> SweepResult {
    let next = AtomicU64::new(0);
    let result = Mutex::new(SweepResult::default());
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..cores {
            scope.spawn(|| {
                loop {
                    let index = next.fetch_add(1, Ordering::Relaxed);
                    if index >= runs {
                        return;
                    }
                    let seed = first + index;
                    // A panic counts as a failed run, and its seed must be reported too.
                    let run = std::panic::catch_unwind(|| run_seed(seed, Mutation::None, false));
                    let mut result = result.lock().expect("no run panics while holding the lock");
                    match run {
                        Ok(report) => {
                            result.hits.add(&report.hits);
                            result.virtual_time += report.virtual_time;
                            result.steps += report.steps;
                            let BoundUsage { leader, agreement, sends } = report.worst;
                            for (worst, permille) in
                                result.worst.iter_mut().zip([leader, agreement, sends])
                            {
                                *worst = (*worst).max((permille, seed));
                            }
                            if let Some(violation) = report.violation {
                                let text = format!("{}: {}", violation.rule, violation.detail);
                                result.failed.insert(seed, text);
                            }
                        }
                        Err(_) => {
                            result.failed.insert(seed, "a node panicked".to_owned());
                        }
                    }
                }
            });
        }
    });
    result.into_inner().expect("no run panics while holding the lock")
}

/// Checks I1 to I6, I10 and I11 under arbitrary faults, and I7 to I9 once a quorum is healed.
#[test]
fn sweep() {
    match env_u64("SIM_SEED") {
        Some(seed) => run_one(seed),
        None => run_many(),
    }
}

fn run_one(seed: u64) {
    let report = print_run(seed);
    println!("runs=1 violations={}", usize::from(report.violation.is_some()));
    assert_eq!(report.violation, None, "seed {seed:#x}");
}

fn run_many() {
    let runs = env_u64("SIM_RUNS").unwrap_or(DEFAULT_RUNS);
    let first = env_u64("SIM_FIRST").unwrap_or(1);
    let started_at = Instant::now();
    let result = sweep_seeds(first, runs);
    for (point, name) in COVERAGE_POINTS {
        println!("{:>12}  {name}", result.hits.count(point));
    }
    println!(
        "{} virtual seconds, {} events, {:.1} seconds",
        result.virtual_time / options::SECOND,
        result.steps,
        started_at.elapsed().as_secs_f64(),
    );
    let bounds = ["time without a leader", "membership convergence", "datagrams per process"];
    for ((permille, seed), bound) in result.worst.iter().zip(bounds) {
        println!("{bound}: at most {permille} permille of the bound, in seed {seed:#x}");
    }
    println!("runs={runs} violations={}", result.failed.len());
    for (seed, text) in result.failed.iter().take(MAX_LISTED_FAILURES) {
        println!("seed {seed:#x} violates {text}");
    }
    if let Some((&seed, _)) = result.failed.first_key_value() {
        println!("reproduce: SIM_SEED={seed:#x} cargo test --test sim sweep -- --nocapture");
        let report = print_run(seed);
        panic!("seed {seed:#x}: {:?}", report.violation);
    }
    let missing = result.hits.missing();
    assert!(
        runs < FULL_COVERAGE_RUNS || missing.is_empty(),
        "coverage points never hit: {missing:?}"
    );
}
