//! Tests on real processes that take long, or that drive other programs: network and disk faults,
//! upgrades, installation, recipes, clients and the web page.
//!
//! A plain `cargo test` leaves them out. `cargo test --test slow` runs them, and so does `.ci/run`.

#![cfg(test)]

#[macro_use]
extern crate ringrift_test;

mod clients;
mod disk;
mod installed;
mod netns;
mod page;
mod recipes;
#[expect(dead_code, reason = "other tests and the benches use the rest")]
mod support;
mod upgrade;

fn main() {
    support::harness::run();
}
