//! The metrics for Prometheus.
//!
//! Some numbers are counted as things happen. The others are computed from the node's status when Prometheus asks, so that
//! `ringrift_p2p_is_leader` is true at that moment and not when the status was taken.
//!
//! | file | what it has |
//! |---|---|
//! | `families` | [`FAMILIES`]: all that there is to say of each metric |
//! | `numbers` | counts and histograms |
//! | `old_names` | the names of an older version, beside those of today |
//! | `process` | the numbers that the kernel has of this process |
//!
//! Invariants:
//! 1. Every family is in [`FAMILIES`] once, and none of them is ever missing from the text.
//! 2. Labels are words of closed sets or configured names, and every child exists from the start.

mod families;
mod jobs;
mod numbers;
mod old_names;
mod process;

use core::sync::atomic::AtomicU64;
use core::sync::atomic::Ordering::Relaxed;
use core::time::Duration;
use prometheus::TextEncoder;
pub use prometheus::proto::MetricType;
use prometheus::proto::{LabelPair, MetricFamily};
use ringrift_wire::{DecodeError, Kind, NodeId};
use std::sync::Arc;
use tracing::warn;

use self::families::Scrape;
use self::numbers::{Counts, Histogram, Sample};
use super::View;
use super::log_queue::LogQueue;
use crate::config::Config;
use ringrift_proto::locks::LockEvent;
use ringrift_proto::time::Instant;
use ringrift_proto::{election, node};

pub use families::{COMPARED, FAMILIES, Family, Totals};

/// The content type of [`Metrics::render`].
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4";

#[derive(Debug)]
pub struct Metrics {
    pub totals: Totals,
    pub sent: Traffic,
    pub received: Traffic,
    pub rejected: Counts<1>,
    /// How late the loop ran, against its own deadline.
    pub loop_delay: Histogram,
    /// Durable writes of the vote store, and of the checks of its disk.
    pub writes: Histogram,
    node: NodeId,
    hosts: Vec<NodeId>,
    log: Option<Arc<LogQueue>>,
    /// How elections ended in which this node was a candidate.
    elections: [(&'static str, Histogram); 3],
    /// When the pre-vote in progress began, in nanoseconds of the boot clock; 0 without one.
    campaigning_since: AtomicU64,
    votes_refused: Counts<1>,
    transfers: Counts<2>,
}

/// Datagrams by kind.
#[derive(Debug)]
pub struct Traffic {
    datagrams: Counts<1>,
    bytes: Counts<1>,
}

impl Traffic {
    fn new() -> Self {
        let none = || Counts::of(Kind::ALL.map(|kind| [kind.as_str()]));
        Self { datagrams: none(), bytes: none() }
    }

    pub fn count(&self, kind: Kind, bytes: usize) {
        self.datagrams.add([kind.as_str()], 1);
        self.bytes.add([kind.as_str()], bytes as u64);
    }
}

/// Buckets for the time of an election, in seconds.
const ELECTIONS: &[f64] =
    &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0];

/// Buckets for the delay of the loop, in seconds.
const LATENESS: &[f64] = &[0.0001, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.5, 1.0];

/// Buckets for the time of a durable write, in seconds.
const WRITES: &[f64] = &[0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0];

/// Every reason to refuse a vote, as a label.
const REFUSALS: [&str; 8] =
    ["voter_set", "term", "voted", "promised", "abstaining", "store", "leader_alive", "lease"];

impl Metrics {
    /// The metrics of `node` in the cluster of `config`; `log` counts dropped log lines.
    #[must_use]
    pub fn new(node: NodeId, config: &Config, log: Option<Arc<LogQueue>>) -> Self {
        let outcomes = election::TransferOutcome::ALL.map(election::TransferOutcome::as_str);
        let transfers = election::LossCause::ALL
            .into_iter()
            .flat_map(|cause| outcomes.map(|outcome| [cause.as_str(), outcome]));
        Self {
            totals: Totals::default(),
            sent: Traffic::new(),
            received: Traffic::new(),
            rejected: Counts::of(DecodeError::ALL.map(|reason| [reason.as_str()])),
            loop_delay: Histogram::new(LATENESS),
            writes: Histogram::new(WRITES),
            node,
            hosts: config.hosts.keys().copied().collect(),
            log,
            elections: ["won", "lost", "adopted"].map(|it| (it, Histogram::new(ELECTIONS))),
            campaigning_since: AtomicU64::new(0),
            votes_refused: Counts::of(REFUSALS.map(|reason| [reason])),
            transfers: Counts::of(transfers),
        }
    }

    /// Counts an event of the node that happened at `now`.
    pub fn record(&self, event: &node::Event, now: Instant) {
        use election::Event;
        let event = match event {
            node::Event::Election(event) => event,
            node::Event::Lock(LockEvent::Acquired { .. }) => return self.totals.locks_lent.add(1),
            _ => return,
        };
        match event {
            Event::CampaignStarted { .. } => {
                // A pre-vote that follows a lost one continues the same search for a leader.
                let now = now.as_nanos();
                let _ = self.campaigning_since.compare_exchange(0, now, Relaxed, Relaxed);
            }
            Event::LeadershipGained { took, .. } => {
                self.campaigning_since.store(0, Relaxed);
                self.election_ended("won", *took);
            }
            Event::ElectionLost { .. } => self.campaign_ended(now, "lost"),
            Event::LeaderChanged { leader: Some(leader), .. } if *leader != self.node => {
                self.campaign_ended(now, "adopted");
            }
            Event::VoteGranted { .. } => self.totals.votes_granted.add(1),
            Event::VoteRefused { why, .. } => {
                self.votes_refused.add([election::refusal_reason(*why).word], 1);
            }
            Event::TransferEnded { cause, outcome, .. } => {
                self.transfers.add([cause.as_str(), outcome.as_str()], 1);
            }
            _ => {}
        }
    }

    fn campaign_ended(&self, now: Instant, outcome: &str) {
        let since = self.campaigning_since.swap(0, Relaxed);
        if since > 0 {
            self.election_ended(outcome, now.since(Instant::from_nanos(since)));
        }
    }

    fn election_ended(&self, outcome: &str, took: Duration) {
        let of_outcome = self.elections.iter().find(|(known, _)| *known == outcome);
        of_outcome.into_iter().for_each(|(_, times)| times.observe(took));
    }

    /// The text for Prometheus at the moment of the view; `problems` are all codes, and which of them there are.
    #[must_use]
    pub fn render(&self, view: &View<'_>, problems: &[(&'static str, bool)]) -> String {
        let (status, totals, process) = (view.status, &self.totals, process::Memory::now());
        let scrape = Scrape { view, status, metrics: self, totals, problems, process };
        let today = FAMILIES
            .iter()
            .map(|it| gathered(it.name, it.kind, it.help, it.labels, (it.samples)(&scrape)));
        let mut families: Vec<MetricFamily> = today.chain(old_names::families(&scrape)).collect();
        // Where the kernel does not say a number.
        families.retain(|family| !family.get_metric().is_empty());
        TextEncoder::new().encode_to_string(&families).unwrap_or_else(|error| {
            warn!(%error, "the metrics cannot be written");
            String::new()
        })
    }
}

fn gathered(
    name: &str,
    kind: MetricType,
    help: &str,
    labels: &[&str],
    samples: Vec<Sample>,
) -> MetricFamily {
    let metric = |sample: Sample| {
        let values = sample.labels.iter().map(String::as_str);
        let mut pairs: Vec<(&str, &str)> = labels.iter().copied().zip(values).collect();
        old_names::add_labels(name, &mut pairs);
        let pairs = pairs.into_iter().map(|(label, value)| {
            let mut pair = LabelPair::default();
            pair.set_name(label.to_owned());
            pair.set_value(value.to_owned());
            pair
        });
        let pairs = pairs.collect();
        sample.metric(kind, pairs)
    };
    let mut family = MetricFamily::default();
    family.set_name(name.to_owned());
    family.set_help(help.to_owned());
    family.set_field_type(kind);
    family.set_metric(samples.into_iter().map(metric).collect());
    family
}

#[cfg(test)]
mod tests;
