//! The summary: the leader's short account of the work in the whole cluster.
//!
//! Only the leader knows the lock table, and which voters acknowledge it. It condenses that into a
//! [`Summary`] of bounded size, which every other node follows in the background. All nodes thus
//! diagnose the same facts, and no request has to wait for the leader.
//!
//! A summary is sent again only when its *version* changes. The version covers everything but the
//! durations, which each node advances by itself.
//!
//! The types of `GET /summary` are exchanged between releases, so every field has a default.

use arc_swap::{ArcSwap, ArcSwapOption, Guard};
use core::sync::atomic::{AtomicBool, AtomicU64};
use core::time::Duration;
use ringrift_client::api::summary::{LocalFaults, StallReport, Summary, WorkSetup};
use ringrift_proto::node::status::{Status, VoteProblem};
use ringrift_proto::stalls::Stall;
use ringrift_proto::time::{Instant, millis_u32};
use ringrift_wire::{JobKey, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hasher as _};
use std::sync::Arc;
use tokio::sync::watch;

use super::leader_work::{WorkOutage, WorkPlacement};
use super::work_run::WorkRun;

/// The route at which a node serves its [`SummaryResponse`].
pub const PATH: &str = "/summary";

/// The maximum number of locks, and of services, that a summary lists.
pub const MAX_LISTED_LOCKS: usize = 20;

/// How long the first summary of a new leader may take to arrive.
pub const FIRST_SUMMARY_TIMEOUT: Duration = Duration::from_secs(15);

/// The least time that a new holder or leader has to bring the work up.
pub const MIN_START_TIMEOUT: Duration = Duration::from_secs(60);

/// The age at which a summary is discarded, unless its source has confirmed it since.
const MAX_AGE: Duration = Duration::from_secs(20);

/// The part of a [`SummaryResponse`] that a long poll waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    Summary,
    /// The node's own faults, enabled locks and leader work. The response then omits the summary.
    Faults,
}

impl Topic {
    /// The value of the query parameter `only` that selects [`Topic::Faults`].
    pub const FAULTS: &str = "faults";
}

/// The body of a response to a long poll.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum PollResponse {
    /// The client's version was still current this long ago.
    Unchanged {
        age_seconds: f64,
    },
    Changed(Box<SummaryResponse>),
}

/// The body of `GET /summary`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SummaryResponse {
    /// The responding node's own faults, which the leader collects from each voter.
    pub faults: LocalFaults,
    /// The locks of the node's enabled `ringrift-lock@` units. Only for [`Topic::Faults`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub enabled_locks: Vec<String>,
    /// The node's leader work. Only for [`Topic::Faults`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub work: Option<WorkSetup>,
    /// The current leader's summary, if the node has a recent one.
    pub summary: Option<Summary>,
    /// The version of the requested [`Topic`].
    pub version: Option<u64>,
}

impl SummaryResponse {
    /// Returns the version of the part that belongs to `topic`.
    #[must_use]
    pub fn version(&self, topic: Topic) -> u64 {
        match topic {
            Topic::Summary => summary_version(self.summary.as_ref()),
            Topic::Faults => version_of(&(&self.faults, &self.enabled_locks, self.work)),
        }
    }
}

pub(crate) fn stall_report(stall: &Stall) -> StallReport {
    let length_ms = millis_u32(stall.length);
    StallReport { lock: stall.lock.map(|lock| lock.to_string()), length_ms }
}

/// Returns the version of a summary, or of its absence.
#[must_use]
pub fn summary_version(summary: Option<&Summary>) -> u64 {
    let mut timeless = summary.cloned();
    if let Some(summary) = &mut timeless {
        summary.age_seconds = 0.0;
        update_durations(summary, |seconds, _| *seconds = 0.0);
    }
    version_of(&timeless)
}

/// Advances the durations of a summary by `elapsed`, during which nothing else has changed.
pub fn advance(summary: &mut Summary, elapsed: Duration) {
    update_durations(summary, |seconds, trend| {
        let advanced = match trend {
            Trend::Rising => duration(*seconds) + elapsed,
            Trend::Falling => duration(*seconds).saturating_sub(elapsed),
            Trend::Renewed => return,
        };
        *seconds = (advanced.as_secs_f64() * 1e3).round() / 1e3;
    });
}

fn update_durations(summary: &mut Summary, update: impl Fn(&mut f64, Trend)) {
    for voter in summary.voters.values_mut() {
        if let Some(seconds) = &mut voter.unacknowledged_seconds {
            update(seconds, Trend::Rising);
        }
        if let Some(seconds) = &mut voter.lagging_seconds {
            update(seconds, Trend::Rising);
        }
    }
    if let Some(stall) = &mut summary.commit_stall {
        update(&mut stall.seconds, Trend::Rising);
    }

    if let Some(work) = &mut summary.work {
        if let Some(seconds) = &mut work.running_seconds {
            update(seconds, Trend::Rising);
        }
        if let Some(seconds) = &mut work.unserved_seconds {
            update(seconds, Trend::Rising);
        }
        if let Some(streak) = &mut work.failures.streak {
            update(&mut streak.seconds, Trend::Rising);
        }
    }

    let Some(table) = &mut summary.table else { return };
    if let Some(quarantine) = &mut table.quarantine {
        update(&mut quarantine.seconds_left, Trend::Falling);
    }
    for outage in &mut table.services.outages {
        update(&mut outage.seconds, Trend::Rising);
    }
    for held in &mut table.locks {
        update(&mut held.since_seconds, Trend::Rising);
        if let Some(seconds) = &mut held.silent_seconds {
            update(seconds, Trend::Rising);
            update(&mut held.seconds_left, Trend::Falling);
        } else {
            update(&mut held.seconds_left, Trend::Renewed);
        }
    }
}

/// How a duration in a summary develops while nothing else changes.
#[derive(Clone, Copy)]
enum Trend {
    Rising,
    Falling,
    /// The time left of a lock, which its holder keeps restoring.
    Renewed,
}

/// Returns a digest that is small enough for any JSON parser to keep it exact. Only the node that
/// computed a version interprets it, so the algorithm may differ between releases.
fn version_of(content: &impl Serialize) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(&serde_json::to_vec(content).unwrap_or_default());
    hasher.finish() >> (u64::BITS - f64::MANTISSA_DIGITS)
}

/// What this node has learned from one leader. The driver starts afresh when the leader changes.
#[derive(Clone, Debug, Default)]
pub struct LatestSummary {
    /// The leader, and when this node learned of it.
    pub leader: Option<(NodeId, Instant)>,
    /// The latest summary, and when it was last known to be current.
    pub summary: Option<(Summary, Instant)>,
    /// Why the latest fetch from the leader failed, unless a summary has arrived since.
    pub error: Option<String>,
}

impl LatestSummary {
    /// Returns the summary and its age, if it is recent and comes from `leader`.
    #[must_use]
    pub fn get(&self, leader: Option<NodeId>, now: Instant) -> Option<(&Summary, Duration)> {
        let (summary, compiled_at) = self.summary.as_ref()?;
        let age = now.since(*compiled_at);
        (summary.leader_id == leader?.as_str() && age < MAX_AGE).then_some((summary, age))
    }

    /// Adds the stranded hosts that the leader knows of, because this node may not probe them.
    pub fn mark_stranded(&self, status: &mut Status) {
        let now = status.taken_at;
        // The leader compiles the summary from its status, so its entries would never go away.
        let leader = status.leader_at(now).filter(|leader| *leader != status.node);
        let Some((summary, _)) = self.get(leader, now) else { return };
        for id in summary.stranded.iter().filter_map(|name| name.parse().ok()) {
            if id != status.node {
                status.paths.stranded.entry(id).or_insert(now);
            }
        }
    }

    /// Discounts the voters that do not acknowledge the leader, so that every count derived from
    /// `status` leaves them out.
    pub fn mark_unacknowledged(&self, status: &mut Status) {
        let now = status.taken_at;
        let Some((summary, _)) = self.get(status.leader_at(now), now) else { return };
        for index in 0..status.voters.len() {
            let voter = &status.voters[index];
            let seen = summary.voters.get(voter.id.as_str());
            if seen.is_some_and(|seen| seen.unacknowledged_seconds.is_some())
                && status.can_vote(voter)
            {
                status.voters[index].problem = Some(VoteProblem::Unacknowledged);
            }
        }
    }
}

/// What this node publishes at [`PATH`] besides its faults, and the versions that long polls wait on.
#[derive(Debug, Default)]
pub struct SummaryFeed {
    /// See [`SummaryResponse::enabled_locks`].
    pub enabled_locks: ArcSwap<Vec<String>>,
    /// This node's verdict on the leader's work, which outlasts the summaries of any one leader.
    pub work_outage: ArcSwapOption<WorkOutage>,
    pub work_placement: ArcSwap<WorkPlacement>,
    /// See [`LocalFaults::is_last_resort`].
    pub is_last_resort: AtomicBool,
    /// See [`LocalFaults::token_refused_by`].
    pub token_refused_by: ArcSwap<Vec<String>>,
    /// The run that an operator has last asked this node for.
    pub work_run: ArcSwapOption<WorkRun>,
    /// See `WorkSummary::restarted_in_term`; zero means `None`.
    pub restarted_in_term: AtomicU64,
    /// When this node last executed or learned of a `work stop`.
    pub(crate) work_stopped_at: ArcSwapOption<Instant>,
    /// All the jobs that were overdue when this node last compiled a summary, which lists only a few.
    pub overdue_jobs: ArcSwap<BTreeSet<JobKey>>,
    latest: ArcSwap<LatestSummary>,
    summary_version: watch::Sender<u64>,
    faults_version: watch::Sender<u64>,
}

impl SummaryFeed {
    #[must_use]
    pub fn load(&self) -> Guard<Arc<LatestSummary>> {
        self.latest.load()
    }

    /// Replaces the summary, and ends the long polls for any other version.
    pub fn store(&self, latest: LatestSummary) {
        let version = summary_version(latest.summary.as_ref().map(|(summary, _)| summary));
        self.latest.store(Arc::new(latest));
        self.set_version(Topic::Summary, version);
    }

    /// Ends the long polls for any version of `topic` but this one.
    pub fn set_version(&self, topic: Topic, version: u64) {
        self.sender(topic).send_if_modified(|old| core::mem::replace(old, version) != version);
    }

    /// Completes once the version of `topic` differs from `known`.
    pub async fn changed(&self, topic: Topic, known: u64) {
        // The sender lives as long as `self`, so this cannot fail.
        let _ = self.sender(topic).subscribe().wait_for(|version| *version != known).await;
    }

    /// Returns the number of long polls that are waiting for `topic`.
    #[must_use]
    pub fn waiters(&self, topic: Topic) -> usize {
        self.sender(topic).receiver_count()
    }

    const fn sender(&self, topic: Topic) -> &watch::Sender<u64> {
        match topic {
            Topic::Summary => &self.summary_version,
            Topic::Faults => &self.faults_version,
        }
    }
}

/// Bounds a text in the summary, since a reason may quote the output of a health check.
pub(crate) fn truncate(text: impl AsRef<str>) -> String {
    const MAX_CHARS: usize = 400;
    text.as_ref().chars().take(MAX_CHARS).collect()
}

/// Converts seconds that came from another node, and so may be out of range.
#[must_use]
pub fn duration(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds.min(f64::from(u32::MAX))).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringrift_client::api::summary::{
        CommitStall, FailureStreak, HeldLock, Outage, Quarantine, RecentFailures, ServicesSummary,
        TableSummary, VoterSummary, WorkSummary,
    };

    /// Returns a summary in which every duration has been running for `elapsed` seconds.
    fn summary_after(elapsed: f64) -> Summary {
        let (rising, falling) = (20.0 + elapsed, 7_200.0 - elapsed);
        let voter = VoterSummary {
            unacknowledged_seconds: Some(rising),
            lagging_seconds: Some(rising),
            ..VoterSummary::default()
        };
        let renewed = HeldLock { since_seconds: rising, seconds_left: 3.0, ..HeldLock::default() };
        let silent =
            HeldLock { silent_seconds: Some(rising), seconds_left: falling, ..renewed.clone() };
        let table = TableSummary {
            quarantine: Some(Quarantine { seconds_left: falling, cause: String::new() }),
            locks: vec![silent, renewed],
            services: ServicesSummary {
                outages: vec![Outage { seconds: rising, ..Outage::default() }],
                ..ServicesSummary::default()
            },
            ..TableSummary::default()
        };
        Summary {
            voters: [("b".to_owned(), voter)].into(),
            commit_stall: Some(CommitStall { seconds: rising, voters: Vec::new() }),
            work: Some(WorkSummary {
                running_seconds: Some(rising),
                unserved_seconds: Some(rising),
                failures: RecentFailures {
                    streak: Some(FailureStreak { seconds: rising, ..FailureStreak::default() }),
                    tried: Vec::new(),
                },
                ..WorkSummary::default()
            }),
            table: Some(table),
            ..Summary::default()
        }
    }

    #[test]
    fn advanced_summary_equals_a_fresh_one() {
        let mut summary = summary_after(0.0);
        advance(&mut summary, Duration::from_secs(3_600));
        assert_eq!(summary, summary_after(3_600.0));
    }

    #[test]
    fn version_ignores_durations_but_not_their_presence() {
        let version = |summary| summary_version(Some(&summary));
        let mut later = Summary { age_seconds: 5.0, ..summary_after(60.0) };
        assert_eq!(version(summary_after(0.0)), version(later.clone()));
        later.table.as_mut().unwrap().locks[0].silent_seconds = None;
        assert_ne!(version(summary_after(0.0)), version(later));
    }
}
