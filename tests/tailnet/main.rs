//! Tests on real Tailscale. They need root and Go, so they run only on request:
//!
//! ```sh
//! tests/tailnet/build && cargo test --test tailnet -- --ignored --skip soak --skip fleet --skip wrong_lists
//! ```

#![cfg(test)]

#[macro_use]
extern crate ringrift_test;

mod addresses;
mod diagnosis;
mod fleet;
mod recordings;
mod service;
mod two_paths;
mod userspace;
mod work;
mod workers;
mod wrong_lists;

support::main!();
