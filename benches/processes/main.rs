//! Benchmarks that run real processes.
//!
//! `cargo bench --bench processes` lists the parts, and `-- PART [FILTER...]` runs one.
//!
//! They measure the release build, or the binary that `BENCH_PROGRAM` names, such as the static one
//! from the package. As root, the nodes run in network namespaces so that port 8770 never collides.
//! Otherwise they use this machine's loopback addresses.

mod coldstart;
mod concurrent;
mod consul;
mod cpu_load;
mod failover;
mod forward;
mod gossip;
mod history;
mod http_load;
mod idle;
mod interruptions;
mod keepalived;
mod leader_loss;
mod load;
mod locks;
mod lost_host;
mod members;
mod membership;
mod metrics;
mod overlap;
mod peers;
mod replace;
mod sampler;
mod selection;
mod serf;
mod services;
mod spread;
mod supervisor;
mod tailscale;
mod takeover;
mod timeline;
mod transfer;
mod usage;
mod wrappers;
mod writer;

use std::process::ExitCode;

/// The name, entry point and description of each part.
const PARTS: &[(&str, fn(), &str)] = &[
    ("coldstart", coldstart::run, "time to the first leader after a start"),
    ("failover", failover::run, "failover time after a fault"),
    ("idle", idle::run, "resource usage of an idle cluster"),
    ("interruptions", interruptions::run, "interrupted work under lasting faults, by release"),
    ("leader-loss", leader_loss::run, "takeover of a program when the leader's machine is lost"),
    ("load", load::run, "behaviour under network and CPU load"),
    ("locks", locks::run, "lock latency and fault tolerance"),
    ("membership", membership::run, "failure detection"),
    ("overlap", overlap::run, "time with two active writers under each lock tool"),
    ("services", services::run, "what clients see when a service fails over"),
    ("tailscale", tailscale::run, "failover and routine events on real Tailscale"),
    ("takeover", takeover::run, "takeover time against the tolerance of outages"),
    ("transfer", transfer::run, "downtime during a leadership transfer"),
];

fn usage() -> String {
    let mut text =
        String::from("Usage: cargo bench --bench processes -- PART [FILTER...]\n\nParts:\n");
    for (name, _, description) in PARTS {
        text += &format!("  {name:<15}{description}\n");
    }
    text
}

fn main() -> ExitCode {
    support::register_target!();
    support::net::exec_if_requested();
    writer::run_if_requested();
    if !std::env::args().any(|argument| argument == "--bench") {
        println!("run this benchmark with `cargo bench`");
        return ExitCode::SUCCESS;
    }

    let Some(part) = selection::part() else {
        print!("{}", usage());
        return ExitCode::SUCCESS;
    };
    let Some(&(name, run, _)) = PARTS.iter().find(|(name, ..)| *name == part) else {
        eprint!("unknown part `{part}`\n\n{}", usage());
        return ExitCode::FAILURE;
    };

    if let Err(reason) = support::harness::run_on_thread(name, run) {
        println!("not run: {reason}");
    }
    ExitCode::SUCCESS
}
