//! Tests that run real processes, and that every `cargo test` waits for. They mostly wait, so they
//! share one binary that runs many of them concurrently.
//!
//! A test that waits for more than ten seconds belongs in `tests/slow`.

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

support::main!();
