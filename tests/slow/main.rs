//! Tests on real processes that take long, or that drive other programs: network and disk faults,
//! upgrades, installation, recipes, clients and the web page.
//!
//! A plain `cargo test` leaves them out. `.ci/run slow` builds what they need, and runs them.

#![cfg(test)]

#[macro_use]
extern crate ringrift_test;

#[path = "../processes/addressing/mod.rs"]
mod addressing;
mod clients;
#[path = "../processes/daemon/mod.rs"]
mod daemon;
mod disk;
mod installed;
mod netns;
#[path = "../processes/observers/mod.rs"]
mod observers;
mod page;
mod recipes;
mod upgrade;

fn main() {
    support::register_target!();
    support::harness::run_only(|test| test.part.is_some() || !test.is_shared());
}
