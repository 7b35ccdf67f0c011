//! Measures the time without a leader after the leader's host is lost, on a LAN and over a slow
//! WAN, with the default timing and with the orchestrator's. etcd runs on the same hosts with its
//! defaults.
//!
//! The leader's only link is cut for 15 s at a varying moment. etcd's leader is first moved to the
//! same host, so that one outage affects both. The cases run concurrently, since each mostly waits.

use core::ops::Range;
use core::time::Duration;
use std::thread;
use std::time::Instant;

use super::history::suffer_outages;
use super::sampler::Sampler;
use super::spread::add_summary_row;
use crate::selection::is_selected;
use support::WAIT_TIMEOUT;
use support::etcd::Etcd;
use support::harness::needs;
use support::lab::{Lab, VOTERS, sleep_phase_offset};
use support::report::Report;

const NAME: &str = "lost host";
/// The duration of an outage.
const OUTAGE: Duration = Duration::from_secs(15);
/// A run with a history takes so much longer that there are this many times fewer.
const RUNS_PER_HISTORY: usize = 4;
/// How long the cluster is left undisturbed before an outage.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// The interval between two polls of a node.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The one-way delay through a relay, for a round trip of 150 ms ± 15%.
const WAN_DELAY: Range<Duration> = Duration::from_millis(64)..Duration::from_millis(86);
const LOST_PERCENT: u8 = 2;

/// The timing of `config/distributed_hosts.yaml`, which allows a lease of up to 60 s.
const ORCHESTRATOR_TIMING: &str =
    "election:\n  heartbeat_interval: 15\n  peer_timeout: 60\n  election_timeout: 30\n";

#[derive(Clone, Copy)]
struct Case {
    name: &'static str,
    voters: usize,
    is_wan: bool,
    has_orchestrator_timing: bool,
    /// The number of voters without UDP, counted from the last.
    without_udp: usize,
    /// If set, each run begins with [`suffer_outages`] and then this calm period.
    after_outages: Option<Duration>,
}

const LAN: Case = Case {
    name: "LAN, three voters",
    voters: 3,
    is_wan: false,
    has_orchestrator_timing: false,
    without_udp: 0,
    after_outages: None,
};
const WAN: Case = Case { name: "150 ms, three voters", is_wan: true, ..LAN };

const JUST_AFTER: Option<Duration> = Some(Duration::ZERO);

const CASES: [Case; 13] = [
    LAN,
    Case { name: "LAN, five voters", voters: VOTERS, ..LAN },
    Case { name: "LAN, five voters, three without UDP", voters: VOTERS, without_udp: 3, ..LAN },
    Case {
        name: "LAN, orchestrator's timing",
        voters: VOTERS,
        has_orchestrator_timing: true,
        ..LAN
    },
    Case { name: "LAN, just after outages", after_outages: JUST_AFTER, ..LAN },
    Case {
        name: "LAN, five voters, after outages",
        voters: VOTERS,
        after_outages: JUST_AFTER,
        ..LAN
    },
    Case {
        name: "LAN, five voters, three without UDP, after outages",
        voters: VOTERS,
        without_udp: 3,
        after_outages: JUST_AFTER,
        ..LAN
    },
    Case {
        name: "LAN, a minute after outages",
        after_outages: Some(Duration::from_secs(60)),
        ..LAN
    },
    WAN,
    Case { name: "150 ms, five voters", voters: VOTERS, ..WAN },
    Case {
        name: "150 ms, orchestrator's timing",
        voters: VOTERS,
        has_orchestrator_timing: true,
        ..WAN
    },
    Case { name: "150 ms, just after outages", after_outages: JUST_AFTER, ..WAN },
    Case {
        name: "150 ms, five voters, after outages",
        voters: VOTERS,
        after_outages: JUST_AFTER,
        ..WAN
    },
];

/// The seconds without a leader in each run.
#[derive(Default)]
struct Outages {
    ringrift: Vec<f64>,
    etcd: Vec<f64>,
}

/// Cuts off the leader's host `runs` times in every case.
pub fn series(report: &mut Report, runs: usize) {
    if !is_selected(NAME) {
        return;
    }
    if Lab::on_links(None, 1).is_none() {
        println!("not run: {NAME} needs root, for network namespaces");
        return;
    }
    if !Etcd::is_installed() {
        println!("without etcd, which is not installed: apt install etcd-server");
    }
    thread::scope(|scope| {
        let selected =
            CASES.into_iter().filter(|case| is_selected(&format!("{NAME}, {}", case.name)));
        let cases: Vec<_> =
            selected.map(|case| (case, scope.spawn(move || case.run(runs)))).collect();
        for (case, outages) in cases {
            let Outages { ringrift, etcd } = outages.join().expect("the case finishes");
            add_summary_row(report, &format!("{NAME}, {}", case.name), "s", ringrift);
            add_summary_row(report, &format!("{NAME}, {}: etcd", case.name), "s", etcd);
        }
    });
}

/// Skips the benchmark before it starts if a program needed for these cases is missing.
pub fn check_programs() {
    if is_selected(NAME) {
        needs(&["ip", "nft", "iptables"]);
    }
}

impl Case {
    fn run(self, runs: usize) -> Outages {
        let mut lab =
            Lab::on_links(None, self.voters).expect("the lab should have network namespaces");
        if self.is_wan {
            lab.degrade(WAN_DELAY, LOST_PERCENT);
        }
        lab.block_udp(self.voters - self.without_udp..self.voters);
        if self.has_orchestrator_timing {
            lab.config.replace("hosts:\n", &format!("{ORCHESTRATOR_TIMING}hosts:\n"));
        }
        (0..lab.len()).for_each(|node| lab.start(node));
        // The orchestrator's timing has no equivalent in etcd.
        let etcd =
            (!self.has_orchestrator_timing && Etcd::is_installed()).then(|| Etcd::start(&lab));
        let mut outages = Outages::default();
        let runs =
            if self.after_outages.is_some() { runs.div_ceil(RUNS_PER_HISTORY) } else { runs };
        for run in 0..runs {
            if let Some(calm) = self.after_outages {
                suffer_outages(&lab);
                thread::sleep(calm);
            }
            self.cut(&lab, etcd.as_ref(), run, &mut outages);
        }
        outages
    }

    /// Cuts and restores the leader's link once.
    fn cut(self, lab: &Lab, etcd: Option<&Etcd>, run: usize, outages: &mut Outages) {
        // Otherwise the cut could cost etcd its quorum, and not only its leader.
        if let Some(etcd) = etcd {
            etcd.wait_connected();
        }

        let old_leader = loop {
            // Do not wait for all members to be alive: flap damping suppresses a repeatedly lost
            // member for minutes, although it votes.
            let old_leader = lab.wait_followed(|_| true);
            etcd.inspect(|etcd| etcd.make_lead(old_leader));
            thread::sleep(SETTLE_TIME);
            sleep_phase_offset(run, Duration::from_secs(1));
            let is_leader = Sampler::new(lab, vec![old_leader]).poll(old_leader).is_some();
            if is_leader && etcd.is_none_or(|etcd| etcd.leads(old_leader)) {
                break old_leader;
            }
        };
        let status = lab.status(old_leader).unwrap_or_default();
        let others: Vec<usize> = (0..lab.len()).filter(|&node| node != old_leader).collect();
        let mut sampler = Sampler::new(lab, others.clone());
        let mut etcd = etcd.map(|etcd| etcd.sampler(&others));
        let cut_at = Instant::now();
        lab.bridge().set_cable(old_leader, false);
        let (mut ringrift, mut etcd_outage) = (None, None);
        while ringrift.is_none() || (etcd.is_some() && etcd_outage.is_none()) {
            assert!(
                cut_at.elapsed() < WAIT_TIMEOUT,
                "{}: no leader after {WAIT_TIMEOUT:?}",
                self.name
            );
            thread::sleep(POLL_INTERVAL);
            ringrift = ringrift.or_else(|| sampler.round().map(|claim| claim.at - cut_at));
            if let Some(etcd) = etcd.as_mut().filter(|_| etcd_outage.is_none()) {
                etcd_outage = etcd.any_leads().then(|| cut_at.elapsed());
            }
        }
        let [ringrift, etcd_outage] =
            [ringrift, etcd_outage].map(|took| took.map(|took| took.as_secs_f64()));
        let etcd_text =
            etcd_outage.map(|etcd_outage| format!(", etcd {etcd_outage:.2} s")).unwrap_or_default();
        let lease = format!("lease {} s: {}", status["lease_length"], status["lease_reason"]);
        let ringrift_secs = ringrift.unwrap_or_default();
        println!("{NAME}, {} {}: {ringrift_secs:.2} s{etcd_text}; {lease}", self.name, run + 1);
        outages.ringrift.extend(ringrift);
        outages.etcd.extend(etcd_outage);
        thread::sleep(OUTAGE.saturating_sub(cut_at.elapsed()));
        lab.bridge().set_cable(old_leader, true);
    }
}
