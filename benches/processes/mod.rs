//! Benchmarks that run real processes. Each has its own Cargo target.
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
mod serf;
mod services;
mod spread;
mod supervisor;
mod takeover;
mod timeline;
mod transfer;
mod usage;
mod wrappers;
mod writer;

/// Runs the named benchmark.
pub fn main(name: &str) {
    support::register_target!();
    support::net::exec_if_requested();
    writer::run_if_requested();
    if !std::env::args().any(|argument| argument == "--bench") {
        println!("run this benchmark with `cargo bench`");
        return;
    }
    let run = match name {
        "coldstart" => coldstart::run,
        "failover" => failover::run,
        "transfer" => transfer::run,
        "idle" => idle::run,
        "interruptions" => interruptions::run,
        "load" => load::run,
        "membership" => membership::run,
        "locks" => locks::run,
        "overlap" => overlap::run,
        "services" => services::run,
        "takeover" => takeover::run,
        _ => unreachable!("unknown benchmark: {name}"),
    };
    if let Err(reason) = support::harness::run_on_thread(name, run) {
        println!("not run: {reason}");
    }
}
