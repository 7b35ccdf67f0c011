//! One condition on a new cluster of two servers and a witness.
//!
//! One server leads. The other holds a virtual IP and runs a command, each under its own lock with
//! default settings, and the leader's server waits for both.

use core::time::Duration;
use serde::Serialize;
use std::net::{Ipv4Addr, TcpStream};
use std::sync::Arc;
use std::thread::sleep;
use std::time::Instant;

use super::{Case, Victim};
use crate::timeline::{Measurement, Timeline};
use crate::writer;
use support::address_log::AddressLog;
use support::lab::Lab;
use support::lan::{self, Lan};
use support::net::Net;
use support::process::Process;
use support::report::Spread;
use support::wait_for;

const SERVERS: [usize; 2] = [0, 1];
pub const WITNESS: usize = 2;

const ADDRESS: Ipv4Addr = lan::address(100);

const WRITES_FILE: &str = "writes";
const WRITE_INTERVAL: Duration = Duration::from_millis(50);

/// Restarts its arguments whenever they exit, as a service manager would.
const RESTART_LOOP: &str = r#"while true; do "$@"; sleep 1; done"#;

/// Long enough for the lease and the TTLs to reach their values for a calm network.
const SETTLE_TIME: Duration = Duration::from_secs(12);

/// How long the condition outlasts the window, so that a running writer writes after its end.
const OVERRUN: Duration = Duration::from_secs(2);

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Serialize)]
pub struct Outcome {
    /// The time in which no server had the virtual IP.
    pub address_gap: Measurement,
    /// The time in which no server ran the command.
    pub command_gap: Measurement,
    /// The median time to connect to the victim, which shows the effect of the condition.
    handshake_seconds: f64,
    /// Whether there was an election, after which the victim may have had another role.
    term_changed: bool,
}

/// Runs `case` with the binary `program`. Panics if both servers ever work at once.
pub fn run(case: &Case, program: &str, length: Duration) -> Outcome {
    let label = format!("{} ({program})", case.name);
    let lab = Lab::start_with_witness(program.to_owned());
    let lan = Lan::new(SERVERS.map(|server| net(&lab, server)).iter().map(AsRef::as_ref));
    let addresses = AddressLog::start(&lan);
    let writes = lab.path(WRITES_FILE);
    let leader = lab.wait_settled();
    let holder = 1 - leader;

    let _holders = start_work(&lab, holder);
    wait_for("the address", || (addresses.holders(ADDRESS) == [holder]).then_some(()));
    wait_for("the command", || (!Timeline::read(&writes).is_empty()).then_some(()));
    let _waiters = start_work(&lab, leader);
    sleep(SETTLE_TIME);
    assert_eq!(lab.wait_settled(), leader, "{label}: the leader changed too early");
    assert_eq!(addresses.holders(ADDRESS), [holder], "{label}: the address moved too early");
    assert_eq!(Timeline::read(&writes).hosts(), [holder], "{label}: the command moved too early");
    let first_term = term(&lab);

    let victim = match case.victim {
        Victim::Leader => leader,
        Victim::Holder => holder,
    };
    let (start, writer_start) = (Instant::now(), writer::now());
    let window = start..start + length;
    let _condition = case.condition.apply(&lab, victim);
    let handshake_seconds = time_handshakes(&lab, victim, window.end + OVERRUN);

    addresses.sync(&lan);
    let writer_window = writer_start..writer_start + length.as_secs_f64();
    let command = Timeline::read(&writes).outcome(&writer_window, leader);
    assert_eq!(addresses.overlaps(ADDRESS), [], "{label}: both servers had the address");
    assert_eq!(command.overlap.seconds, 0.0, "{label}: both servers ran the command");
    let address_gap = Measurement::total(&addresses.gaps(ADDRESS), &window);
    let term_changed = term(&lab) != first_term;
    println!(
        "{label}: {:.1} s without the address, {:.1} s without the command, TCP handshake \
         {handshake_seconds:.2} s, {}",
        address_gap.seconds,
        command.gap.seconds,
        if term_changed { "new term" } else { "same term" },
    );
    Outcome { address_gap, command_gap: command.gap, handshake_seconds, term_changed }
}

pub fn net(lab: &Lab, host: usize) -> Arc<Net> {
    lab.net(host).expect("the lab should have network namespaces")
}

fn start_work(lab: &Lab, server: usize) -> [Process; 2] {
    let mut address = lab.command(server, &lab.program);
    address.args(["lock", "address", "--address", &ADDRESS.to_string()]);
    let mut command = lab.command(server, "sh");
    command.args(["-c", RESTART_LOOP, "sh", &lab.program, "lock", "command", "--"]);
    command.args(writer::command_line(&lab.path(WRITES_FILE), server, WRITE_INTERVAL));
    [
        Process::start(address, &lab.path(""), &format!("address-{server}")),
        Process::start(command, &lab.path(""), &format!("command-{server}")),
    ]
}

fn term(lab: &Lab) -> u64 {
    wait_for("the witness's term", || lab.status(WITNESS)?["term"].as_u64())
}

/// Times TCP handshakes between the witness and `victim` until `end`, and returns their median in
/// seconds.
fn time_handshakes(lab: &Lab, victim: usize, end: Instant) -> f64 {
    lab.enter(WITNESS);
    let mut samples = Vec::new();
    while samples.is_empty() || Instant::now() < end {
        let start = Instant::now();
        let _may_time_out = TcpStream::connect_timeout(&lab.http(victim), PROBE_TIMEOUT);
        samples.push(start.elapsed().as_secs_f64());
        sleep(PROBE_INTERVAL.saturating_sub(start.elapsed()));
    }
    Spread::of(samples).expect("there is at least one sample").median()
}
