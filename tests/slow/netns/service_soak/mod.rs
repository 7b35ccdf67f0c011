//! A soak test of `lock`: four services on two servers and a witness, under random faults.
//!
//! ```sh
//! SOAK_SECONDS=3600 SOAK_SEED=7 cargo test --test slow service_soak -- --ignored --nocapture
//! ```
//!
//! The run consists of cycles, each on a new cluster with the default timing. A cycle injects every
//! [fault](faults) once, in random order and often two at a time, and [checks] what the kernel and a
//! client have seen. It takes about nine minutes, and new ones start until `SOAK_SECONDS` have
//! passed. The seed fixes the random choices, but not the timing of the processes.
//!
//! `SOAK_PROGRAM` names another binary to test. A failed run leaves the logs in `target/tmp`.

mod checks;
mod faults;
mod machines;

use core::time::Duration;
use ringrift_proto::rng::Rng;
use std::time::Instant;

use self::checks::History;
use self::machines::{Machines, SERVERS, SERVICES, virtual_ip};
use super::soak::{seconds, seed};
use support::address_log::AddressLog;
use support::lan::{self, Lan};
use support::network::Network;
use support::poll_until;
use support::usage::Usage;

/// Long enough for every warning about a service to be raised.
const CALM_PERIOD: Duration = Duration::from_secs(35);

/// The limit for anything that must happen on a healthy cluster.
const TIMEOUT: Duration = Duration::from_secs(90);

struct Soak {
    rng: Rng,
    history: History,
    machines: Machines,
}

impl Soak {
    /// Keeps the machines running until `poll` returns a value or `timeout` has passed.
    fn run_within<T>(
        &mut self,
        timeout: Duration,
        mut poll: impl FnMut(&mut Self) -> Option<T>,
    ) -> Option<T> {
        poll_until(timeout, || {
            self.machines.tick();
            poll(self)
        })
    }

    fn run_for(&mut self, duration: Duration) {
        self.run_within(duration, |_| None::<()>);
    }

    #[track_caller]
    fn run_until<T>(&mut self, what: &str, poll: impl FnMut(&mut Self) -> Option<T>) -> T {
        let Some(value) = self.run_within(TIMEOUT, poll) else {
            self.check();
            panic!("timed out waiting for {what}\n{}", self.machines.cluster.views());
        };
        value
    }

    /// Asserts that no node warns about a service while nothing is wrong.
    fn stay_calm(&mut self) {
        let warning = self.run_within(CALM_PERIOD, |soak| soak.machines.service_warning());
        assert_eq!(warning, None, "a false warning");
    }

    #[track_caller]
    fn check(&self) {
        self.machines.addresses.sync(&self.machines.lan);
        let violations = self.history.violations(&self.machines);
        assert!(violations.is_empty(), "{}", violations.join("\n"));
    }
}

#[test]
#[ignore = "takes minutes"]
fn services_survive_random_faults() {
    let (duration, seed) = (seconds().unwrap_or_default(), seed());
    println!("soak of services for at least {duration:?}, seed {seed}");
    let (started_at, mut rng) = (Instant::now(), Rng::new(seed));
    loop {
        let (machines, history) = (Machines::boot(), History::default());
        let mut soak = Soak { rng: Rng::new(rng.next_u64()), history, machines };
        soak.settle();
        soak.stay_calm();
        let usage = Usage::largest(soak.machines.network.hosts());
        soak.inject_every_fault();
        usage.check_after_soak(soak.machines.network.hosts());
        let summary = soak.history.summary(&soak.machines);
        println!("{:.0?}: {summary}", started_at.elapsed());
        soak.check();
        for address in SERVICES.map(virtual_ip) {
            let changes = soak.machines.addresses.changes(address);
            let has_had = |server| changes.iter().any(|change| change.server == server);
            assert!(SERVERS.into_iter().all(has_had), "{address} never moved");
        }
        if started_at.elapsed() >= duration {
            break;
        }
    }
}

#[test]
fn address_log_tells_an_overlap_from_a_handover() {
    let network = Network::new(SERVERS.len());
    let lan = Lan::new(network.hosts().iter().map(AsRef::as_ref));
    let (log, address) = (AddressLog::start(&lan), virtual_ip(0));
    let overlaps_after = |steps: &[(usize, &str)]| {
        for &(server, action) in steps {
            let interface = lan::interface(server);
            network.hosts()[server].ip(&format!("address {action} {address}/32 dev {interface}"));
        }
        log.sync(&lan);
        log.overlaps(address).len()
    };
    assert_eq!(overlaps_after(&[(0, "add"), (0, "replace"), (0, "delete"), (1, "add")]), 0);
    assert_eq!(log.holders(address), [1]);
    assert_eq!(overlaps_after(&[(0, "add"), (1, "delete")]), 1);
    assert_eq!(overlaps_after(&[(1, "add")]), 2);
}
