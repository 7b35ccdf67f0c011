//! Tests that run real processes, and that every `cargo test` waits for. They mostly wait, so they
//! share one binary that runs many of them concurrently.
//!
//! A test that waits for more than ten seconds belongs to `slow.rs`. In a module that both files
//! have, mark it `#[test(part = "slow")]`.

#![cfg(test)]

#[macro_use]
extern crate ringrift_test;

mod addressing;
mod compatibility;
mod daemon;
mod observers;
mod runbook;
mod terminal;
mod test_beds;
mod work;

fn main() {
    support::register_target!();
    support::harness::run_only(|test| {
        assert!(test.part.is_none() || test.is_shared(), "slow.rs does not have {}", test.name);
        test.part.is_none()
    });
}
