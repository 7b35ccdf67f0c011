//! Elections, false deaths and alerts in Tailscale's routine events, and the time to detect a lost
//! machine, beside Serf.
//!
//! Five voters have the timings of the runbook's file. A Serf agent with default settings runs on
//! each machine, so both programs suffer the same events. Prometheus evaluates the shipped alert
//! rules on the leader's machine, where it sees the lease run down.

use core::time::Duration;
use serde_json::json;
use std::thread;
use std::time::Instant;

use super::{Contender, OBSERVATION_TIME, Trial};
use crate::peers::SERF;
use support::documents;
use support::harness::needs;
use support::process::Process;
use support::prometheus::{Prometheus, Settings};
use support::report::Report;
use support::tailnet::{Machine, Mode, Tailnet};
use support::wait_for;

pub const MACHINES: usize = 5;
/// Any voter may win the first election. A failback would then be blamed on an event.
pub const SETTINGS: &str =
    "election: {heartbeat_interval: 15, peer_timeout: 60, election_timeout: 30, failback: false}";
const RESTART_TIME: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug)]
pub enum Event {
    Restart,
    Relay,
    Remap,
}

/// Each machine suffers each of these.
pub const EVENTS: [Event; 4] = [Event::Restart, Event::Relay, Event::Restart, Event::Remap];

impl Event {
    pub fn inflict(self, machine: &mut Machine) {
        match self {
            Self::Restart => machine.restart_tailscaled(RESTART_TIME),
            Self::Relay => machine.set_direct(false),
            Self::Remap => machine.remap(30_000),
        }
        thread::sleep(OBSERVATION_TIME);
        if matches!(self, Self::Relay) {
            machine.set_direct(true);
        }
    }
}

fn start_serf(machine: &Machine, seed: &Machine) -> Process {
    let (ip, seed) = (machine.ip(), seed.ip());
    machine
        .spawn("serf", &format!("serf agent -bind {ip} -retry-join {seed} -retry-interval 1s >&2"))
}

pub fn start_prometheus(machine: &Machine, machines: &[Machine]) -> Prometheus {
    let targets = machines.iter().map(|machine| format!("{}:8770", machine.ip())).collect();
    let settings = Settings {
        jobs: &[("ringrift", targets)],
        rules: &documents::text("config/prometheus/alerts.yaml"),
        interval: Duration::from_secs(5),
        scrape_timeout: Duration::from_secs(5),
    };
    let prometheus = Prometheus::start(&machine.net, &machine.dir, &settings);
    wait_for("every node to be scraped", || {
        (prometheus.query("ringrift_p2p_build_info")?.len() == MACHINES).then_some(())
    });
    prometheus
}

/// Returns the name of each alert that has fired.
pub fn fired_alerts(prometheus: &Prometheus) -> Option<Vec<String>> {
    let fired = prometheus.query(r#"max_over_time(ALERTS{alertstate="firing"}[1h])"#)?;
    fired.iter().map(|series| series["metric"]["alertname"].as_str().map(str::to_owned)).collect()
}

/// Returns how many deaths each node has declared.
pub fn node_deaths(machines: &[Machine]) -> Vec<usize> {
    let count = |machine: &Machine| {
        machine.run("ringrift-p2p events -n 1000 --json").matches("member_died").count()
    };
    machines.iter().map(count).collect()
}

fn serf_deaths(agents: &[Process]) -> Vec<usize> {
    agents.iter().map(|agent| agent.log().matches("EventMemberFailed").count()).collect()
}

/// Cuts off the first machine. Returns the seconds until every other node has declared it dead, and
/// the same for Serf.
fn detection_times(machines: &[Machine], agents: &[Process]) -> (f64, f64) {
    let (lost, others) = (&machines[0], &machines[1..]);
    for machine in others {
        machine.wait_until(&format!("serf members -status alive | grep -q '^{} '", lost.name));
    }
    let deaths_before = serf_deaths(&agents[1..]);
    lost.set_uplink(false);
    let cut_at = Instant::now();
    let (mut ours, mut serfs) = (None, None);
    wait_for("the machine to be dead everywhere", || {
        if others.iter().all(|other| other.status()["all_peers"][lost.name]["state"] == "dead") {
            ours.get_or_insert(cut_at.elapsed().as_secs_f64());
        }
        if serf_deaths(&agents[1..]).iter().zip(&deaths_before).all(|(now, before)| now > before) {
            serfs.get_or_insert(cut_at.elapsed().as_secs_f64());
        }
        ours.zip(serfs)
    })
}

pub fn run() {
    needs(&["prometheus"]);
    SERF.require();
    let mut report =
        Report::new("tailscale-routine", &["in 20 routine events", "ringrift-p2p", "Serf"]);
    let contender = Contender::Ringrift { settings: SETTINGS, has_exec: false };
    let mut trial =
        Trial { members: Vec::new(), contender, tailnet: Tailnet::new(&[Mode::Kernel; MACHINES]) };
    trial.restart();
    let machines = &trial.tailnet.machines;
    let agents: Vec<_> = machines.iter().map(|machine| start_serf(machine, &machines[0])).collect();
    let (leader, mut term) = trial.settle(0);
    let prometheus = start_prometheus(leader, machines);

    let (mut elections, mut fatal_for_us, mut fatal_for_serf) = (0, 0, 0);
    for event in EVENTS {
        for index in 0..MACHINES {
            let before = (node_deaths(&trial.tailnet.machines), serf_deaths(&agents));
            event.inflict(&mut trial.tailnet.machines[index]);
            let (_, new_term) = trial.settle(index);
            elections += usize::from(new_term != term);
            term = new_term;
            fatal_for_us += usize::from(node_deaths(&trial.tailnet.machines) != before.0);
            fatal_for_serf += usize::from(serf_deaths(&agents) != before.1);
            eprintln!(
                "{event:?} on machine {index}: {elections} elections and {fatal_for_us} deaths so far"
            );
        }
    }
    let machines = &trial.tailnet.machines;
    let alerts = fired_alerts(&prometheus).expect("Prometheus should respond");
    let (our_time, serf_time) = detection_times(machines, &agents);

    for (what, ours, serfs) in [
        ("events with a false death", fatal_for_us.to_string(), fatal_for_serf.to_string()),
        ("events with an election", elections.to_string(), String::new()),
        ("alerts", format!("{} {}", alerts.len(), alerts.join(" ")), String::new()),
        (
            "then a lost machine is dead everywhere, s",
            format!("{our_time:.1}"),
            format!("{serf_time:.1}"),
        ),
    ] {
        report.line(json!({"what": what, "ringrift": ours, "serf": serfs}));
        report.row([what.to_owned(), ours, serfs]);
    }
    report.finish();
}
