//! Runs a random test with many seeds.

use ringrift_proto::rng::Rng;
use std::panic::catch_unwind;

use crate::env_u64;

/// The number of seeds in `cargo test`.
const DEFAULT_RUNS: u64 = 6;

/// A seed takes about as long as this many of the election's sweep.
const SWEEP_RUNS_PER_SEED: u64 = 5;

pub(super) fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

pub(super) fn flip(rng: &mut Rng) -> bool {
    rng.below(2) == 0
}

/// Runs `check` with each seed of the sweep, or with the one in the environment variable `variable`.
pub(super) fn sweep(variable: &str, check: fn(u64)) {
    if let Some(seed) = env_u64(variable) {
        return check(seed);
    }

    let first = env_u64("SIM_FIRST").unwrap_or(1);
    let runs = env_u64("SIM_RUNS").map_or(DEFAULT_RUNS, |runs| runs.div_ceil(SWEEP_RUNS_PER_SEED));
    let mut failed = Vec::new();
    for seed in first..first + runs {
        if catch_unwind(|| check(seed)).is_err() {
            failed.push(seed);
        }
    }
    assert!(
        failed.is_empty(),
        "{} of {runs} seeds fail; replay with {variable}: {failed:?}",
        failed.len()
    );
}
