//! Five voters that list a Tailscale and a public address, and a worker behind NAT, beside etcd with
//! pre-vote over Tailscale.
//!
//! Each contender suffers the routine events, and then loses its leader `BENCH_RUNS` times (5 by
//! default). Fresh clusters measure the same loss, and lasting outages of Tailscale. `BENCH_EVENTS`
//! reduces the number of events.

use core::time::Duration;
use serde_json::json;
use std::thread;
use std::time::Instant;

use super::routine::{EVENTS, Event, MACHINES, fired_alerts, node_deaths, start_prometheus};
use super::{Contender, OBSERVATION_TIME, SETTLE_TIME, Trial};
use crate::peers::ETCD;
use crate::selection::is_selected;
use support::delay::PacketDelay;
use support::harness::needs;
use support::report::{Report, Spread, setting};
use support::tailnet::two_paths::{Site, path_problem};
use support::tailnet::{Machine, Mode, Tailnet};

/// The delay of the packets for each voter, which gives round trips of 20 to 150 ms.
const DELAYS_MS: [u64; MACHINES] = [10, 10, 40, 75, 75];

/// What was measured, and the result.
type Rows = Vec<(&'static str, String)>;

fn tailnet(machines: usize, is_far: bool) -> (Tailnet, Vec<PacketDelay>) {
    let tailnet = Tailnet::new(&vec![Mode::Kernel; machines]);
    let mut delays = Vec::new();
    if is_far {
        for (machine, delay) in tailnet.machines.iter().zip(DELAYS_MS.map(Duration::from_millis)) {
            // The tunnel's packets have already been delayed on the uplink.
            machine.net.iptables("-A INPUT -i tailscale0 -j ACCEPT");
            delays.push(PacketDelay::start([&*machine.net], delay..delay));
        }
    }
    (tailnet, delays)
}

/// Returns each routine event, with the machine that suffers it.
fn events() -> impl Iterator<Item = (Event, usize)> {
    let all = EVENTS.into_iter().flat_map(|event| (0..MACHINES).map(move |index| (event, index)));
    all.take(setting("BENCH_EVENTS", usize::MAX))
}

fn repeat(measure: impl FnMut(usize) -> f64) -> String {
    let seconds = (0..setting("BENCH_RUNS", 5)).map(measure).collect();
    let spread = Spread::of(seconds).expect("at least one run");
    format!("{:.2} ({:.2}–{:.2})", spread.median(), spread.min(), spread.max())
}

/// Waits for working paths, plus an offset that differs from run to run. Returns the leader.
fn settle(site: &Site, run: usize) -> usize {
    site.voters.tailnet.wait_direct();
    site.voters.wait("all paths", || {
        site.machines().all(|machine| path_problem(machine).is_none()).then_some(())
    });
    thread::sleep(SETTLE_TIME + Duration::from_millis(run as u64 * 618 % 1_000));
    site.voters.wait_followed(false)
}

/// Loses the leader's machine repeatedly. Returns the seconds until another one leads or, with
/// `exec`, runs the program. The leases are included, because a stall may have raised them.
fn failovers(site: &Site, has_exec: bool) -> String {
    let voters = &site.voters;
    let mut leases = Vec::new();
    let times = repeat(|run| {
        let leader = settle(site, run);
        let starts = voters.starts().len();
        leases.push(voters[leader].status()["lease_length"].to_string());
        voters[leader].set_uplink(false);
        let cut_at = Instant::now();
        let took = voters.wait("a successor", || {
            let has_moved = if has_exec {
                voters.starts().len() > starts
            } else {
                (0..MACHINES)
                    .any(|other| other != leader && voters[other].status()["is_leader"] == true)
            };
            has_moved.then(|| cut_at.elapsed())
        });
        thread::sleep(OBSERVATION_TIME.saturating_sub(took));
        voters[leader].set_uplink(true);
        took.as_secs_f64()
    });
    format!("{times}; leases {}", leases.join(", "))
}

fn routine_events(site: &mut Site) -> Rows {
    site.add_waiter_for_worker(0);
    let leader = settle(site, 0);
    let prometheus = start_prometheus(&site.voters[leader], &site.voters.tailnet.machines);
    let starts = site.start_count();
    let mut term = site.voters[leader].status()["term"].take();
    let mut elections = 0;
    for (event, index) in events() {
        event.inflict(&mut site.voters[index]);
        let new_term = site.voters[settle(site, index)].status()["term"].take();
        elections += usize::from(new_term != term);
        term = new_term;
    }

    let deaths = [node_deaths(&site.voters.tailnet.machines), node_deaths(&site.workers)].concat();
    let alerts = fired_alerts(&prometheus).expect("Prometheus should respond");
    vec![
        ("routine events with an election", format!("{elections} of {}", events().count())),
        ("deaths", deaths.iter().sum::<usize>().to_string()),
        ("restarts of work", (site.start_count() - starts).to_string()),
        ("alerts", format!("{} {}", alerts.len(), alerts.join(" "))),
    ]
}

/// Stops Tailscale on the leader, which must have all the voters' work.
fn strand_leader(site: &mut Site, has_exec: bool) -> Rows {
    let leader = settle(site, 0);
    let name = site.voters[leader].name;
    let stopped_at = Instant::now();
    site.voters[leader].stop_tailscaled();
    let took = site.voters.wait("the work to move", || {
        let has_moved = site.starts("voter").iter().filter(|holder| *holder != name).count() >= 2
            && site.voters.wait_followed(false) != leader
            && (!has_exec || site.voters.starts().last()? != name);
        has_moved.then(|| stopped_at.elapsed())
    });
    thread::sleep(OBSERVATION_TIME);
    let rows = vec![
        ("no Tailscale on the leader: work moves, s", format!("{:.1}", took.as_secs_f64())),
        ("nodes that report it", site.machines().filter_map(path_problem).count().to_string()),
        ("restarts on the worker", (site.starts("worker").len() - 2).to_string()),
    ];
    site.voters[leader].start_tailscaled();
    rows
}

fn stop_tailscale_on_all_voters(site: &mut Site) -> Rows {
    settle(site, 0);
    let count_starts = |site: &Site| site.voters.starts().len() + site.starts("voter").len();
    let starts = count_starts(site);
    site.voters.tailnet.machines.iter_mut().for_each(Machine::stop_tailscaled);
    thread::sleep(OBSERVATION_TIME * 3);
    let reports = site.voters.tailnet.machines.iter().filter_map(path_problem).count();

    // Work that has stopped is counted when it starts again.
    site.voters.tailnet.machines.iter_mut().for_each(Machine::start_tailscaled);
    settle(site, 0);
    vec![
        (
            "no Tailscale on any voter: restarts of their work",
            (count_starts(site) - starts).to_string(),
        ),
        ("voters that report it", reports.to_string()),
    ]
}

fn measure_ringrift(is_far: bool, has_exec: bool) -> Rows {
    let on_fresh_site = |measure: &dyn Fn(&mut Site) -> Rows| {
        let (tailnet, _delays) = tailnet(MACHINES + 1, is_far);
        let mut site = Site::start(tailnet, MACHINES, has_exec);
        site.start_work(settle(&site, 0));
        measure(&mut site)
    };
    let mut rows = on_fresh_site(&|site| vec![("leader lost, s", failovers(site, has_exec))]);
    rows.extend(on_fresh_site(&|site| {
        let mut rows = routine_events(site);
        rows.push(("leader lost after the events, s", failovers(site, has_exec)));
        rows
    }));
    rows.extend(on_fresh_site(&|site| {
        [strand_leader(site, has_exec), stop_tailscale_on_all_voters(site)].concat()
    }));
    rows
}

fn measure_etcd(is_far: bool) -> Rows {
    let (tailnet, _delays) = tailnet(MACHINES, is_far);
    let mut trial =
        Trial { members: Vec::new(), contender: Contender::Etcd { has_pre_vote: true }, tailnet };
    trial.restart();
    let fresh = repeat(|run| trial.failover(run));

    let (_, mut term) = trial.settle(0);
    let mut elections = 0;
    for (event, index) in events() {
        event.inflict(&mut trial.tailnet.machines[index]);
        let (_, new_term) = trial.settle(index);
        elections += usize::from(new_term != term);
        term = new_term;
    }
    vec![
        ("leader lost, s", fresh),
        ("routine events with an election", format!("{elections} of {}", events().count())),
        ("leader lost after the events, s", repeat(|run| trial.failover(run))),
    ]
}

pub fn run() {
    for (name, is_far) in [("two-paths-near", false), ("two-paths-far", true)] {
        if is_selected(name) {
            compare(name, is_far);
        }
    }
}

/// Runs the three contenders at the same time.
fn compare(name: &'static str, is_far: bool) {
    needs(&["iptables", "prometheus"]);
    ETCD.require();
    let mut report = Report::new(name, &["cluster", "what", "result"]);
    thread::scope(|scope| {
        for (cluster, thread) in [
            ("lists", scope.spawn(|| measure_ringrift(is_far, false))),
            ("lists, with exec", scope.spawn(|| measure_ringrift(is_far, true))),
            ("etcd", scope.spawn(|| measure_etcd(is_far))),
        ] {
            let rows = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            for (what, result) in rows {
                report.line(json!({"cluster": cluster, "what": what, "result": result}));
                report.row([cluster.to_owned(), what.to_owned(), result]);
            }
        }
    });
    report.finish();
}
