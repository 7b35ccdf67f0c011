//! One fault on a new pair of servers.

use core::ops::Range;
use core::time::Duration;
use ringrift_client::api::LocksResponse;
use ringrift_proto::rng::Rng;
use std::fs;
use std::hash::{BuildHasher as _, RandomState};
use std::thread::sleep;
use std::time::Instant;

use super::pair::{Pair, SERVERS, address};
use super::{Fault, History, Outcome, Tool, history};
use crate::timeline::Measurement;
use support::lab::program;
use support::lan::server_address;
use support::probe::{self, Probe};
use support::wait_for;

/// Long enough for the waiters to pass their checks and join the queue.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// The interval of the health checks and of VRRP's advertisements.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The time from the recovery of one server to the failure of the other. It is long enough for
/// keepalived to move an address back, and too short for `lock`.
const RECOVERY_TIME: Duration = Duration::from_secs(10);

/// Injects `fault` after `history`, and returns the outcome for each of [`Tool::ALL`].
pub fn run(fault: Fault, history: History, window: Duration) -> [Outcome; 3] {
    let (mut pair, mut rng) = (Pair::start(program()), Rng::new(RandomState::new().hash_one(())));
    if history == History::Outages {
        history::suffer_outages(&mut pair, &mut rng);
    }
    sleep(SETTLE_TIME);
    // Flap damping may still suppress a member that has had outages, although it votes.
    let leader = pair.lab.wait_followed(|_| true);
    let victim = if fault == Fault::LoseLeader { leader } else { 1 - leader };
    prepare(&mut pair, fault, victim);

    let start_probe = |tool, service| Probe::start(&pair.lan.client, address(tool, service));
    let probes = Tool::ALL.map(|tool| SERVERS.map(|service| start_probe(tool, service)));
    wait_for("every address to respond", || {
        probes.iter().flatten().all(Probe::is_served).then_some(())
    });
    let ttl = longest_ttl(&pair, leader);
    let lease = pair.lab.status(leader).unwrap_or_default()["lease_length"].take();
    let processes = pair.processes(victim);
    sleep(rng.duration_below(CHECK_INTERVAL));
    for tool in Tool::ALL {
        assert_eq!(pair.addresses.holders(address(tool, victim)), [victim], "{tool:?}, {fault:?}");
    }

    let start = Instant::now();
    match fault {
        Fault::StopService => pair.stop_nginx(victim),
        Fault::PullCable => pair.lan.switch.set_cable(victim, false),
        Fault::Partition => pair.lab.bridge().set_forwarding(victim, false),
        Fault::LoseMachine | Fault::LoseLeader | Fault::LoseMachineWithArpSuppression => {
            pair.lose(victim, &processes);
        }
    }
    sleep(window.saturating_sub(start.elapsed()));
    let window = start..start + window;
    pair.addresses.sync(&pair.lan);

    let outcomes = Tool::ALL.map(|tool| {
        let outages = probes[tool as usize].each_ref().map(Probe::outages);
        let overlaps = SERVERS.map(|service| pair.addresses.overlaps(address(tool, service)));
        let ([other_outage, outage], [_, overlap]) =
            (totals(outages, &window), totals(overlaps, &window));
        Outcome { outage, overlap, other_outage_seconds: other_outage.seconds }
    });
    if fault == Fault::LoseMachineWithArpSuppression {
        assert!(is_resolved(&pair, victim), "the switch did not answer for the lost server");
    }
    let seconds = outcomes.map(|outcome| outcome.outage.seconds);
    println!(
        "{history:?}, {fault:?}: {seconds:.2?} s without a response, TTL {ttl} s, lease {lease} s"
    );
    outcomes
}

/// Returns the longer TTL of the two locks in seconds.
fn longest_ttl(pair: &Pair, leader: usize) -> f64 {
    let table: LocksResponse = wait_for("the list of locks", || {
        serde_json::from_str(&pair.lab.get(leader, "/locks")?.body).ok()
    });
    table.locks.iter().filter_map(|lock| lock.ttl_seconds).fold(0.0, f64::max)
}

/// Brings about the conditions that `fault` presupposes.
fn prepare(pair: &mut Pair, fault: Fault, victim: usize) {
    match fault {
        Fault::StopService => {
            let other = 1 - victim;
            pair.stop_nginx(other);
            for tool in Tool::ALL {
                pair.wait_for_holder(address(tool, other), victim);
            }
            pair.start_nginx(other);
            sleep(RECOVERY_TIME);
        }
        Fault::LoseMachineWithArpSuppression => {
            // The switch learns the addresses by using them, as a gateway would.
            let virtual_ips = Tool::ALL.map(|tool| address(tool, victim));
            pair.lan.switch.net().enter();
            for address in virtual_ips.into_iter().chain([server_address(victim)]) {
                wait_for("a response to the switch", || probe::request(address).ok());
            }
            pair.lan.switch.suppress_arp(victim);
        }
        _ => {}
    }
}

/// Returns whether the client's ARP request for the permanent address of `server` is answered.
fn is_resolved(pair: &Pair, server: usize) -> bool {
    const COMPLETE: &str = "0x2";
    let address = server_address(server);
    pair.lan.client.ip(&format!("neighbor flush to {address}"));
    pair.lan.client.enter();
    let _times_out = probe::request(address);
    let table = fs::read_to_string("/proc/thread-self/net/arp").expect("read the ARP table");
    let entry = table.lines().find(|line| line.starts_with(&format!("{address} ")));
    entry.is_some_and(|entry| entry.split_whitespace().nth(2) == Some(COMPLETE))
}

/// Sums each address's periods within `window`, and returns the smaller total first.
fn totals(periods: [Vec<Range<Instant>>; 2], window: &Range<Instant>) -> [Measurement; 2] {
    let mut totals = periods.map(|periods| Measurement::total(&periods, window));
    totals.sort_by(|a, b| a.seconds.total_cmp(&b.seconds));
    totals
}
