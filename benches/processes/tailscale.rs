//! Failover time and needless leader changes over real Tailscale, alongside etcd.
//!
//! Each contender has its own tailnet with three machines behind NATs, and all run at the same
//! time.
//!
//! 1. *Fresh*: the cluster is started, and its leader's uplink is cut until another machine leads.
//!    The cluster is restarted before each run, so that it has learned nothing.
//! 2. *Needless changes*: the leader's uplink is cut for 0.5 to 4 s, or its direct path breaks,
//!    sixteen times in a row. Every new term is counted, since no machine has failed.
//! 3. *Disturbed*: like *Fresh*, but without restarts, on the cluster that has just been through
//!    the short outages.
//!
//! The part [`routine`] covers membership and alerts beside Serf, and [`takeover`] times each kind of
//! work. [`two_paths`] measures voters that also list a public address.
//!
//! Needs root and `tests/tailnet/build`. `BENCH_RUNS` sets the number of failovers, by default 8.

mod routine;
mod takeover;
mod two_paths;

use core::time::Duration;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::time::Instant;
use std::{fs, thread};

use crate::peers::ETCD;
use crate::selection::is_selected;
use support::node::Node;
use support::process::Process;
use support::report::{Report, Spread, setting};
use support::tailnet::{Machine, Mode, Tailnet};
use support::{WAIT_TIMEOUT, wait_for};

const MACHINES: usize = 3;
const OUTAGES: usize = 16;

/// The sequence of short outages: milliseconds without an uplink, or `None` for a fallback to the
/// relay.
const OUTAGE_MS: [Option<u64>; 8] =
    [Some(500), Some(1_000), Some(1_500), None, Some(2_000), Some(3_000), Some(4_000), None];

/// Longer than any lease, so that all effects of a fault are observed.
const OBSERVATION_TIME: Duration = Duration::from_secs(13);

/// How long a cluster is left alone before a fault.
const SETTLE_TIME: Duration = Duration::from_secs(3);

#[derive(Clone, Copy)]
enum Contender {
    Ringrift { settings: &'static str, has_exec: bool },
    Etcd { has_pre_vote: bool },
}

const CONTENDERS: [(&str, Contender); 4] = [
    ("default", Contender::Ringrift { settings: "", has_exec: false }),
    ("default, with exec", Contender::Ringrift { settings: "", has_exec: true }),
    ("lease 700ms", Contender::Ringrift { settings: "election: {lease: 700ms}", has_exec: false }),
    ("etcd", Contender::Etcd { has_pre_vote: false }),
];

impl Contender {
    /// Starts a member with an empty data directory.
    fn start(self, machine: &Machine, machines: &[Machine]) -> Process {
        let list =
            |item: fn(&Machine) -> String| machines.iter().map(item).collect::<Vec<_>>().join(",");
        machine.run("rm -rf data /run/ringrift*");
        match self {
            Self::Ringrift { settings, has_exec } => {
                let voters = list(|machine| machine.name.to_owned());
                let hosts =
                    list(|machine| format!("{}: {{address: {}}}", machine.name, machine.ip()));
                let file = format!("voters: [{voters}]\nhosts: {{{hosts}}}\n{settings}\n");
                fs::write(machine.dir.join("hosts.yaml"), file).expect("write the configuration");

                let mut node = Node::default().config("hosts.yaml").data_dir("data");
                if has_exec {
                    node = node.exec(&["sleep", "infinity"]);
                }
                machine.start_node(node)
            }
            Self::Etcd { has_pre_vote } => {
                let command = format!(
                    "etcd --name {} --data-dir data --listen-peer-urls {peer} \
                     --initial-advertise-peer-urls {peer} --initial-cluster {} \
                     --pre-vote={has_pre_vote}",
                    machine.name,
                    list(|machine| format!("{}=http://{}:2380", machine.name, machine.ip())),
                    peer = format_args!("http://{}:2380", machine.ip()),
                );
                machine.spawn("etcd", &command)
            }
        }
    }

    /// Returns the view of the member on `machine`, or `None` if it knows no leader.
    fn view(self, machine: &Machine) -> Option<View> {
        let (own_id, leader, term) = match self {
            Self::Ringrift { .. } => {
                let mut status = machine.status();
                (status["node_id"].take(), status["leader_id"].take(), status["term"].take())
            }
            Self::Etcd { .. } => {
                let mut status = machine.json("POST", 2379, "/v3/maintenance/status");
                let own_id = status.pointer("/header/member_id")?.clone();
                (own_id, status["leader"].take(), status["raftTerm"].take())
            }
        };
        leader.is_string().then(|| View { is_leader: own_id == leader, leader, term })
    }
}

struct View {
    is_leader: bool,
    leader: Value,
    term: Value,
}

struct Trial {
    members: Vec<Process>,
    contender: Contender,
    tailnet: Tailnet,
}

impl Trial {
    fn restart(&mut self) {
        for mut member in self.members.drain(..) {
            member.signal(Signal::TERM);
            member.wait_timeout(Duration::from_secs(3));
        }
        self.tailnet.wait_direct();
        let machines = &self.tailnet.machines;
        self.members =
            machines.iter().map(|machine| self.contender.start(machine, machines)).collect();
    }

    /// Waits until all members follow one leader, and returns its machine and term.
    fn leader(&self) -> (&Machine, Value) {
        let machines = &self.tailnet.machines;
        wait_for("a common leader", || {
            let views = machines.iter().map(|machine| self.contender.view(machine));
            let views: Vec<View> = views.collect::<Option<_>>()?;
            let leader_index = views.iter().position(|view| view.is_leader)?;
            let agree = views.iter().all(|view| view.leader == views[leader_index].leader);
            agree.then(|| (&machines[leader_index], views[leader_index].term.clone()))
        })
    }

    /// Waits for direct paths and a stable leader, plus an offset that differs from run to run.
    fn settle(&self, run: usize) -> (&Machine, Value) {
        self.tailnet.wait_direct();
        self.leader();
        thread::sleep(SETTLE_TIME + Duration::from_millis(run as u64 * 618 % 1_000));
        self.leader()
    }

    /// Cuts off the leader's machine, and returns the seconds until another one leads.
    fn failover(&self, run: usize) -> f64 {
        let (old_leader, _) = self.settle(run);
        old_leader.set_uplink(false);
        let cut_at = Instant::now();
        let others =
            || self.tailnet.machines.iter().filter(|machine| machine.name != old_leader.name);
        while !others()
            .any(|machine| self.contender.view(machine).is_some_and(|view| view.is_leader))
        {
            assert!(cut_at.elapsed() < WAIT_TIMEOUT, "no failover");
            thread::sleep(Duration::from_millis(10));
        }
        let took = cut_at.elapsed();
        thread::sleep(OBSERVATION_TIME.saturating_sub(took));
        old_leader.set_uplink(true);
        took.as_secs_f64()
    }

    /// Gives the leader's machine a short outage, and returns whether that has ended its term.
    fn is_disrupted(&self, run: usize) -> bool {
        let (leader, term) = self.settle(run);
        match OUTAGE_MS[run % OUTAGE_MS.len()] {
            Some(ms) => {
                leader.set_uplink(false);
                thread::sleep(Duration::from_millis(ms));
                leader.set_uplink(true);
                thread::sleep(OBSERVATION_TIME - Duration::from_millis(ms));
            }
            None => {
                leader.set_direct(false);
                thread::sleep(OBSERVATION_TIME);
                leader.set_direct(true);
            }
        }
        self.leader().1 != term
    }
}

struct Results {
    fresh: Vec<f64>,
    needless: usize,
    disturbed: Vec<f64>,
}

fn measure(contender: Contender, runs: usize) -> Results {
    let tailnet = Tailnet::new(&[Mode::Kernel; MACHINES]);
    let mut trial = Trial { members: Vec::new(), contender, tailnet };
    let mut fresh = Vec::new();
    for run in 0..runs {
        trial.restart();
        fresh.push(trial.failover(run));
    }
    trial.restart();
    let needless = (0..OUTAGES).filter(|&run| trial.is_disrupted(run)).count();
    Results { fresh, needless, disturbed: (0..runs).map(|run| trial.failover(run)).collect() }
}

pub fn run() {
    if CONTENDERS.iter().any(|(name, _)| is_selected(name)) {
        run_failover();
    }
    if is_selected("routine") {
        routine::run();
    }
    if is_selected("takeover") {
        takeover::run();
    }
    two_paths::run();
}

fn run_failover() {
    ETCD.require();
    let runs = setting("BENCH_RUNS", 8);
    let changes = format!("leader changes in {OUTAGES} short outages");
    let mut report = Report::new("tailscale", &["cluster", "fresh, s", "disturbed, s", &changes]);
    thread::scope(|scope| {
        let selected = CONTENDERS.into_iter().filter(|(name, _)| is_selected(name));
        let start = |(name, contender)| (name, scope.spawn(move || measure(contender, runs)));
        for (name, thread) in selected.map(start).collect::<Vec<(&str, _)>>() {
            let Results { fresh, needless, disturbed } =
                thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            report.line(
                json!({"what": name, "fresh": fresh, "disturbed": disturbed, "needless": needless}),
            );
            let [fresh, disturbed] = [fresh, disturbed].map(|values| {
                let spread = Spread::of(values).expect("at least one run");
                format!("{:.2} ({:.2}–{:.2})", spread.median(), spread.min(), spread.max())
            });
            report.row([name.to_owned(), fresh, disturbed, needless.to_string()]);
        }
    });
    report.finish();
}
