//! Tests on real processes that take long, or that drive other programs: network and disk faults,
//! upgrades, installation, recipes, clients and the web page.
//!
//! A plain `cargo test` leaves them out. `.ci/run slow` builds what they need, and runs them.

#![cfg(test)]

#[macro_use]
extern crate ringrift_test;

mod addressing;
mod arm64;
mod clients;
mod daemon;
mod disk;
mod installed;
mod misbehaving;
mod netns;
mod observers;
mod page;
mod recipes;
mod upgrade;

support::main!();
