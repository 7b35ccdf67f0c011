//! A history of short outages of the leader, which lengthen its lease.
//!
//! With `BENCH_HISTORY=outages`, the `failover`, `transfer`, `locks` and `overlap` benchmarks measure
//! their failovers after such a history instead of in a calm cluster. That requires root.

use core::time::Duration;
use std::env;
use std::thread::sleep;

use support::lab::Lab;

const OUTAGE_SECONDS: [u64; 3] = [2, 4, 7];

/// How long each leader is left undisturbed before its outage.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// Few enough that the last of these runs begins before a short lease memory has faded.
const RUNS_PER_HISTORY: usize = 4;

/// Cuts the link of three successive leaders.
pub fn suffer_outages(lab: &Lab) {
    suffer_outages_of(lab, || lab.wait_followed(|_| true));
}

/// Like [`suffer_outages`], for any cluster on the hosts of `lab`. `wait_for_leader` returns the
/// host of its current leader.
pub fn suffer_outages_of(lab: &Lab, wait_for_leader: impl Fn() -> usize) {
    for outage in OUTAGE_SECONDS.map(Duration::from_secs) {
        let leader = wait_for_leader();
        sleep(SETTLE_TIME);
        lab.bridge().set_cable(leader, false);
        sleep(outage);
        lab.bridge().set_cable(leader, true);
    }
}

/// Calls [`suffer_outages`] if `BENCH_HISTORY` asks for it, and prints the resulting lease.
pub fn prepare(lab: &Lab) {
    match env::var("BENCH_HISTORY").unwrap_or_default().as_str() {
        "" | "calm" => return,
        "outages" => suffer_outages(lab),
        other => panic!("BENCH_HISTORY must be `calm` or `outages`, not `{other}`"),
    }
    sleep(SETTLE_TIME);
    let status = lab.status(lab.wait_followed(|_| true)).unwrap_or_default();
    println!("after outages: lease {} s", status["lease_length"]);
}

/// Calls [`prepare`] before every few runs of a series whose runs take a few seconds at most.
pub fn refresh(lab: &Lab, run: usize) {
    if run.is_multiple_of(RUNS_PER_HISTORY) {
        prepare(lab);
    }
}
