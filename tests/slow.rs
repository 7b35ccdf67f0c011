//! Tests on real processes that take long, or that drive other programs: network and disk faults,
//! upgrades, installation, recipes, clients and the web page.
//!
//! A plain `cargo test` leaves them out. `cargo test --test slow` runs them, and so does `.ci/run`.

#![cfg(test)]

#[macro_use]
extern crate ringrift_test;

mod addressing;
mod clients;
mod daemon;
mod disk;
mod installed;
mod netns;
mod page;
mod recipes;
#[expect(dead_code, reason = "other tests and the benches use the rest")]
mod support;
mod upgrade;

/// The modules that `processes.rs` has too. It runs their tests, except those that name a part.
const SHARED_MODULES: [&str; 2] = ["slow::addressing::", "slow::daemon::"];

fn main() {
    support::harness::run_only(|test| {
        test.part.is_some() || !SHARED_MODULES.iter().any(|module| test.name.starts_with(module))
    });
}
