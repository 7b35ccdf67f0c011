//! Tests that run real processes, and that every `cargo test` waits for. They mostly wait, so they
//! share one binary that runs many of them concurrently.
//!
//! Mark a test that waits for more than ten seconds with `#[test(part = "slow")]`, so that `slow.rs`
//! runs it instead.

#![cfg(test)]

#[macro_use]
extern crate ringrift_test;

mod addressing;
mod compatibility;
mod daemon;
mod netns {
    #[expect(dead_code, reason = "slow.rs uses the rest")]
    pub mod network;
}
mod observers;
#[path = "installed/runbook.rs"]
mod runbook;
#[expect(dead_code, reason = "other tests and the benches use the rest")]
mod support;
mod terminal;
mod work;

fn main() {
    support::harness::run_only(|test| test.part.is_none());
}
