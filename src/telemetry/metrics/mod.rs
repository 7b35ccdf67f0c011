//! Prometheus metrics.
//!
//! Counters are updated as things happen. Most gauges are computed from the node's status at scrape
//! time, so that `ringrift_p2p_is_leader` is accurate at that instant rather than when the status
//! was published.
//!
//! Invariants:
//! 1. Every family appears in [`FAMILIES`] exactly once, and is exported whenever it has a sample.
//! 2. Label values come from closed sets or are configured names, and every series exists from
//!    startup.

pub(crate) mod families;
pub(crate) mod instruments;
pub(crate) mod jobs;
mod process;
mod services;

use core::sync::atomic::AtomicU64;
use core::sync::atomic::Ordering::Relaxed;
use core::time::Duration;
use prometheus::TextEncoder;
pub use prometheus::proto::MetricType;
use prometheus::proto::{LabelPair, Metric, MetricFamily};
use ringrift_client::api::ServiceInfo;
use ringrift_wire::{DecodeError, JobKey, Kind, NodeId};
use std::collections::BTreeSet;
use std::sync::Arc;
use tracing::warn;

use self::families::Scrape;
use self::instruments::{CounterVec, Histogram, Sample};
use super::log_queue::LogQueue;
use super::view::View;
use crate::config::Config;
use ringrift_proto::locks::LockEvent;
use ringrift_proto::time::Instant;
use ringrift_proto::{election, node};

pub use families::{FAMILIES, Family, SHADOW_FIELDS, Totals};

/// The content type of [`Metrics::render`].
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4";

/// The metrics of one node.
#[derive(Debug)]
pub struct Metrics {
    pub totals: Totals,
    pub sent: Traffic,
    pub received: Traffic,
    /// Rejected datagrams, by reason.
    pub rejected: CounterVec<1>,
    /// How late the protocol loop ran, relative to its deadline.
    pub loop_delay: Histogram,
    /// The durations of vote store writes and disk checks.
    pub writes: Histogram,
    node: NodeId,
    hosts: Vec<NodeId>,
    log: Option<Arc<LogQueue>>,
    /// The durations of this node's own campaigns, by outcome.
    elections: [(CampaignOutcome, Histogram); 3],
    /// When the current campaign began, in nanoseconds of the boot clock; 0 if there is none.
    campaigning_since: AtomicU64,
    votes_refused: CounterVec<1>,
    transfers: CounterVec<2>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CampaignOutcome {
    Won,
    Lost,
    /// Another node became leader during the campaign.
    Adopted,
}

impl CampaignOutcome {
    const ALL: [Self; 3] = [Self::Won, Self::Lost, Self::Adopted];

    const fn as_str(self) -> &'static str {
        match self {
            Self::Won => "won",
            Self::Lost => "lost",
            Self::Adopted => "adopted",
        }
    }
}

/// Datagram and byte counts, by kind.
#[derive(Debug)]
pub struct Traffic {
    datagrams: CounterVec<1>,
    bytes: CounterVec<1>,
}

impl Traffic {
    fn new() -> Self {
        let labels = Kind::ALL.map(|kind| [kind.as_str()]);
        Self { datagrams: CounterVec::new(labels), bytes: CounterVec::new(labels) }
    }

    pub fn count(&self, kind: Kind, bytes: usize) {
        self.datagrams.add([kind.as_str()], 1);
        self.bytes.add([kind.as_str()], bytes as u64);
    }
}

/// Buckets for election durations, in seconds.
const ELECTION_BUCKETS: &[f64] =
    &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0];

/// Buckets for the loop delay, in seconds.
const LOOP_DELAY_BUCKETS: &[f64] =
    &[0.0001, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.5, 1.0];

/// Buckets for the duration of a durable write, in seconds.
const WRITE_BUCKETS: &[f64] =
    &[0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0];

/// The label values for the reasons to refuse a vote.
const REFUSALS: [&str; 8] =
    ["voter_set", "term", "voted", "promised", "abstaining", "store", "leader_alive", "lease"];

impl Metrics {
    /// The reason for rejecting a probe of `check --net`, which measures delivery by that counter.
    pub const NETWORK_CHECK: &str = "network_check";

    /// The reason for rejecting plaintext from a public address that the node was not told about.
    pub const STRANGER: &str = "stranger";

    /// Creates the metrics of `node`. `log` supplies the count of dropped log lines.
    #[must_use]
    pub fn new(node: NodeId, config: &Config, log: Option<Arc<LogQueue>>) -> Self {
        let outcomes = election::TransferOutcome::ALL.map(election::TransferOutcome::as_str);
        let transfers = election::LossCause::ALL
            .into_iter()
            .flat_map(|cause| outcomes.map(|outcome| [cause.as_str(), outcome]));
        let errors = DecodeError::ALL.map(|error| error.as_str());
        let rejections = errors.into_iter().chain([Self::NETWORK_CHECK, Self::STRANGER]);

        Self {
            totals: Totals::default(),
            sent: Traffic::new(),
            received: Traffic::new(),
            rejected: CounterVec::new(rejections.map(|reason| [reason])),
            loop_delay: Histogram::new(LOOP_DELAY_BUCKETS),
            writes: Histogram::new(WRITE_BUCKETS),
            node,
            hosts: config.hosts.keys().copied().collect(),
            log,
            elections: CampaignOutcome::ALL
                .map(|outcome| (outcome, Histogram::new(ELECTION_BUCKETS))),
            campaigning_since: AtomicU64::new(0),
            votes_refused: CounterVec::new(REFUSALS.map(|reason| [reason])),
            transfers: CounterVec::new(transfers),
        }
    }

    /// Records an event that occurred at `now`.
    pub fn record(&self, event: &node::Event, now: Instant) {
        use election::Event;
        let event = match event {
            node::Event::Election(event) => event,
            node::Event::Lock(LockEvent::Acquired { .. }) => {
                return self.totals.locks_granted.add(1);
            }
            _ => return,
        };

        match event {
            Event::CampaignStarted { .. } => {
                // A pre-vote that follows a failed one continues the same campaign.
                let now = now.as_nanos();
                let _ = self.campaigning_since.compare_exchange(0, now, Relaxed, Relaxed);
            }
            Event::LeadershipGained { took, .. } => {
                self.campaigning_since.store(0, Relaxed);
                self.election_ended(CampaignOutcome::Won, *took);
            }
            Event::ElectionLost { .. } => self.campaign_ended(now, CampaignOutcome::Lost),
            Event::LeaderChanged { leader: Some(leader), .. } if *leader != self.node => {
                self.campaign_ended(now, CampaignOutcome::Adopted);
            }
            Event::VoteGranted { .. } => self.totals.votes_granted.add(1),
            Event::VoteRefused { why, .. } => {
                self.votes_refused.add([election::refusal_reason(*why).code], 1);
            }
            Event::TransferEnded { cause, outcome, .. } => {
                self.transfers.add([cause.as_str(), outcome.as_str()], 1);
            }
            _ => {}
        }
    }

    fn campaign_ended(&self, now: Instant, outcome: CampaignOutcome) {
        let since = self.campaigning_since.swap(0, Relaxed);
        if since > 0 {
            self.election_ended(outcome, now.since(Instant::from_nanos(since)));
        }
    }

    fn election_ended(&self, outcome: CampaignOutcome, took: Duration) {
        if let Some((_, histogram)) = self.elections.iter().find(|(label, _)| *label == outcome) {
            histogram.observe(took);
        }
    }

    /// Renders the Prometheus text format. `problems` lists every problem code and whether it is
    /// active.
    #[must_use]
    pub fn render(
        &self,
        view: &View<'_>,
        problems: &[(&'static str, bool)],
        services: &[ServiceInfo],
        overdue_jobs: &BTreeSet<JobKey>,
        is_takeover_pending: bool,
    ) -> String {
        let scrape = Scrape {
            view,
            status: view.status,
            metrics: self,
            totals: &self.totals,
            problems,
            services,
            overdue_jobs,
            is_takeover_pending,
            process: process::ProcStatus::now(),
        };

        let mut families: Vec<MetricFamily> =
            FAMILIES.iter().map(|family| build_family(family, &scrape)).collect();

        // The encoder rejects empty families, which occur when the kernel does not provide a value.
        families.retain(|family| !family.get_metric().is_empty());
        TextEncoder::new().encode_to_string(&families).unwrap_or_else(|error| {
            warn!(%error, "cannot encode the metrics");
            String::new()
        })
    }
}

fn build_family(declared: &Family, scrape: &Scrape<'_>) -> MetricFamily {
    let samples = (declared.samples)(scrape);
    let metrics = samples.into_iter().map(|sample| build_metric(declared, sample));

    let mut family = MetricFamily::default();
    family.set_name(declared.name.to_owned());
    family.set_help(declared.help.to_owned());
    family.set_field_type(declared.kind);
    family.set_metric(metrics.collect());
    family
}

fn build_metric(family: &Family, sample: Sample) -> Metric {
    let mut pairs = Vec::with_capacity(family.labels.len());
    for (&label, value) in family.labels.iter().zip(&sample.labels) {
        let mut pair = LabelPair::default();
        pair.set_name(label.to_owned());
        pair.set_value(value.clone());
        pairs.push(pair);
    }
    sample.metric(family.kind, pairs)
}

#[cfg(test)]
mod tests;
