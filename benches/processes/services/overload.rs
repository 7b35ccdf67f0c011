//! Counts how often CPU overload alone interrupts an address.
//!
//! Busy threads compete with an idle pair for `BENCH_SECONDS` (default 300). With `BENCH_BASELINE`,
//! a second pair runs that binary at the same time.

use core::time::Duration;
use serde_json::json;
use std::thread::sleep;
use std::time::Instant;

use super::Tool;
use super::pair::{Pair, SERVERS, address};
use crate::cpu_load::with_cpu_load;
use crate::peers::version_of;
use support::lab::program;
use support::report::{Report, setting};

pub const NAME: &str = "overload";

const THREADS_PER_CORE: usize = 40;

pub fn run(report: &mut Report) {
    let programs = [Some(program()), std::env::var("BENCH_BASELINE").ok()];
    let pairs: Vec<Pair> = programs.into_iter().flatten().map(Pair::start).collect();
    let start = Instant::now();
    with_cpu_load(THREADS_PER_CORE, || {
        sleep(Duration::from_secs(setting("BENCH_SECONDS", 300) as u64));
    });
    let columns = [["binary"].as_slice(), &Tool::ALL.map(Tool::label)].concat();
    report.table("Times that an address was removed under overload", &columns);
    // Each pair returns to the namespace in which it started, so drop them in reverse order.
    for pair in pairs.into_iter().rev() {
        pair.addresses.sync(&pair.lan);
        let removals = Tool::ALL.map(|tool| {
            let changes =
                SERVERS.map(|server| pair.addresses.changes(address(tool, server))).concat();
            changes.iter().filter(|change| !change.is_added && change.at >= start).count()
        });
        let program = &pair.lab.program;
        report.line(json!({ "program": program, "version": version_of(program, "--version"), "removals": removals }));
        report.row([program.clone()].into_iter().chain(removals.map(|count| count.to_string())));
    }
}
