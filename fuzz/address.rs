//! `fuzz/run address`: fuzzes the parsers of the address helper.
#![no_main]

#[path = "harnesses/address.rs"]
mod harness;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| drop(harness::parsers_accept_any_input(bytes)));
