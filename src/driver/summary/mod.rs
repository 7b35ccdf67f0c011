//! Keeps the [summary](crate::state::summary) up to date, on a thread of its own.
//!
//! The leader follows each voter's local faults, and compiles the summary. The other voters follow
//! the leader's summary, and observers follow those voters, so the leader's load does not grow with
//! the number of nodes. While nothing changes, each [`Subscription`] costs one short exchange every
//! ten seconds.

mod admin_token;
mod compile;
mod leader_work;
mod outage;
mod overdue;
mod services;
mod stopped;
mod subscription;

use arc_swap::ArcSwap;
use core::cell::RefCell;
use core::time::Duration;
use ringrift_client::api::summary::Summary;
use ringrift_proto::node::Status;
use ringrift_proto::time::{Instant, millis_u64};
use ringrift_wire::NodeId;
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::{io, thread};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio::time::sleep;

pub use self::compile::Compiler;
use self::compile::{LeaderSetup, MAX_LISTED_JOBS};
pub use self::leader_work::WorkTracker;
use self::overdue::OverdueTracker;
use self::subscription::Subscription;
use crate::config::local_addrs::machine_has;
use crate::peer::Peers;
use crate::state::NodeInfo;
use crate::state::summary::{self, LatestSummary, SummaryResponse, Topic};
use crate::system::clock::{Clock as _, SystemClock, Timer};
use crate::telemetry::View;

/// How often the thread looks at the status. The leader compiles its summary this often.
const TICK: Duration = Duration::from_millis(200);

/// The age at which a node has its copy confirmed: half of the age at which it discards a summary.
const CONFIRM_AFTER: Duration = Duration::from_secs(10);

/// The same for a copy from a relay, which by then has had its own copy confirmed.
const CONFIRM_RELAYED_AFTER: Duration = Duration::from_secs(13);

/// The interval between fetches while the content keeps changing, except on the observers of a
/// large cluster.
const MIN_INTERVAL: Duration = Duration::from_secs(2);

/// Short enough that a silent holder, which takes 15 s to detect, is known everywhere within 30 s.
const MAX_INTERVAL: Duration = Duration::from_secs(10);

/// Observers lengthen their interval by this much per member, up to [`MAX_INTERVAL`].
const INTERVAL_PER_MEMBER: Duration = Duration::from_millis(100);

/// After an election, the observers' first fetches are spread over this much time per member.
const SPREAD_PER_MEMBER: Duration = Duration::from_millis(5);

/// How many followers an observer tries before it turns to the leader.
const MAX_RELAYS: usize = 2;

/// A response, or a clause that says why there is none.
type Fetched = Result<SummaryResponse, String>;

/// Starts the thread, which runs until the process exits.
pub(super) fn spawn(
    status: Arc<ArcSwap<Status>>,
    info: Arc<NodeInfo>,
    peers: Arc<Peers>,
) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let timer = {
        let _guard = runtime.enter();
        Timer::new()?
    };

    if info.token.is_some() {
        runtime.spawn(admin_token::watch(
            Arc::clone(&status),
            Arc::clone(&info),
            Arc::clone(&peers),
        ));
    }

    let updater =
        Updater { status, info, peers, timer, ticked: Notify::new(), work: RefCell::default() };
    thread::Builder::new()
        .name("summary".to_owned())
        .spawn(move || runtime.block_on(updater.run()))?;
    Ok(())
}

struct Updater {
    status: Arc<ArcSwap<Status>>,
    info: Arc<NodeInfo>,
    peers: Arc<Peers>,
    /// Tokio's own timer would wake the thread twice per [`TICK`], as it cascades through the wheel.
    timer: Timer,
    /// Lets all periodic work share one wakeup.
    ticked: Notify,
    work: RefCell<WorkTracker>,
}

impl Updater {
    async fn run(self) {
        loop {
            let leader = self.leader();
            let since = SystemClock.now();
            let leader_since = leader.map(|leader| (leader, since));
            let latest = LatestSummary { leader: leader_since, ..LatestSummary::default() };
            self.info.summary.store(latest);
            self.info.summary.overdue_jobs.store(Arc::default());

            tokio::select! {
                () = self.update(leader) => {}
                () = self.tick_until_replaced(leader) => {}
            }
        }
    }

    /// Keeps the summary of `leader` up to date until the future is dropped.
    async fn update(&self, leader: Option<NodeId>) {
        match leader {
            Some(leader) if leader == self.info.node => self.lead().await,
            Some(leader) => self.follow(leader).await,
            None => core::future::pending().await,
        }
    }

    /// Runs the periodic work until the leader changes.
    async fn tick_until_replaced(&self, leader: Option<NodeId>) {
        while self.leader() == leader {
            let faults = self.info.local_report(&self.status.load()).version(Topic::Faults);
            self.info.summary.set_version(Topic::Faults, faults);
            if leader != Some(self.info.node) {
                let status = self.status.load();
                self.work.borrow_mut().follow(View::new(&status, SystemClock.now()), &self.info);
            }
            self.tick().await;
        }
    }

    /// Waits for one [`TICK`], and then wakes the other periodic work.
    async fn tick(&self) {
        if self.timer.sleep(TICK).await.is_err() {
            sleep(TICK).await;
        }
        self.ticked.notify_waiters();
    }

    fn leader(&self) -> Option<NodeId> {
        self.status.load().leader_at(SystemClock.now())
    }

    /// Compiles the summary until the future is dropped.
    async fn lead(&self) {
        let virtual_ip = self.info.config.virtual_ip;
        let has_work = self.info.work.load().configured;
        let mut compiler = Compiler::new(LeaderSetup { virtual_ip, has_work });
        let (sender, mut fetches) = mpsc::unbounded_channel::<(NodeId, Fetched)>();
        let mut subscriptions = BTreeMap::new();
        let mut overdue = OverdueTracker::default();

        loop {
            let status = self.status.load_full();
            let now = SystemClock.now();
            while let Ok((voter, fetched)) = fetches.try_recv() {
                if let Ok(report) = &fetched {
                    self.work.borrow_mut().record_report(voter, report.work);
                }
                compiler.record_fetch(voter, fetched);
            }

            let voters = followers(&status, status.node);
            subscriptions.retain(|voter, _| voters.contains(voter));
            for voter in voters {
                subscriptions
                    .entry(voter)
                    .or_insert_with(|| self.follow_faults(voter, sender.clone()));
            }

            let is_assigned = virtual_ip.is_some_and(machine_has);
            let mut summary =
                compiler.compile(now, &status, self.info.local_report(&status), is_assigned);
            summary.work = Some(self.work.borrow_mut().lead(View::new(&status, now), &self.info));
            self.add_overdue_jobs(&mut overdue, &status, &mut summary);
            self.publish(Ok((summary, now)));
            self.ticked.notified().await;
        }
    }

    fn add_overdue_jobs(
        &self,
        tracker: &mut OverdueTracker,
        status: &Status,
        summary: &mut Summary,
    ) {
        let (Some(table), Some(listed)) = (&status.lock_table, &mut summary.table) else { return };
        let overdue = tracker.update(&table.jobs, millis_u64(SystemClock.unix()));

        let first_jobs = overdue.iter().take(MAX_LISTED_JOBS);
        listed.overdue_jobs = first_jobs.filter_map(|&key| tracker.describe(key)).collect();
        listed.overdue_job_count = overdue.len();
        self.info.summary.overdue_jobs.store(Arc::new(overdue));
    }

    /// Sends every update of a voter's faults to `updates`, until the returned task is dropped.
    fn follow_faults(
        &self,
        voter: NodeId,
        updates: mpsc::UnboundedSender<(NodeId, Fetched)>,
    ) -> JoinSet<()> {
        let mut faults =
            Subscription::new(Arc::clone(&self.peers), voter, Topic::Faults, CONFIRM_AFTER);
        let mut task = JoinSet::new();
        task.spawn(async move {
            while updates.send((voter, faults.next(MIN_INTERVAL).await)).is_ok() {}
        });
        task
    }

    /// Follows the summary of `leader` until the future is dropped.
    async fn follow(&self, leader: NodeId) {
        let seed = RandomState::new().hash_one(self.info.node) as u16;
        let spread = per_member(&self.status.load(), SPREAD_PER_MEMBER);
        sleep(spread.mul_f64(f64::from(seed) / f64::from(u16::MAX))).await;

        let mut first_relay = usize::from(seed);
        let mut failures = 0;
        let mut kept: Option<Subscription> = None;
        let mut interval = Duration::ZERO;
        loop {
            let choose_source = || source(&self.status.load(), leader, first_relay, failures);
            let source = choose_source();
            if kept.take_if(|subscription| subscription.node != source).is_some() {
                sleep(interval).await;
            }
            let subscription = kept.get_or_insert_with(|| {
                let confirm_after =
                    if source == leader { CONFIRM_AFTER } else { CONFIRM_RELAYED_AFTER };
                Subscription::new(Arc::clone(&self.peers), source, Topic::Summary, confirm_after)
            });

            // A relay that has lost power does not end the long poll.
            let source_change = async {
                while choose_source() == source {
                    self.ticked.notified().await;
                }
            };
            let fetched = tokio::select! {
                fetched = subscription.next(interval) => fetched,
                () = source_change => {
                    interval = Duration::ZERO;
                    continue;
                }
            };

            let status = self.status.load();
            let now = SystemClock.now();
            let result = match fetched.map(|response| response.summary) {
                Ok(Some(summary)) if is_current(&summary, source, &status, now) => Ok(summary),
                Ok(_) => Err("it has no summary".to_owned()),
                Err(error) => Err(error),
            };

            let is_complete = result.as_ref().is_ok_and(|summary| {
                summary.table.is_some()
                    && summary.virtual_ip.as_ref().is_none_or(|ip| !ip.is_pending)
            });
            let regular = per_member(&status, INTERVAL_PER_MEMBER).max(MIN_INTERVAL);
            interval = if is_complete { regular } else { backoff(regular, failures) };
            if is_complete {
                // Keep a relay that works.
                first_relay += failures;
                failures = 0;
            } else {
                failures += 1;
            }

            match result {
                Ok(summary) => {
                    let confirmed_at = now - summary::duration(summary.age_seconds);
                    self.publish(Ok((summary, confirmed_at)));
                }
                Err(error) if source == leader => self.publish(Err(error)),
                Err(_) => {}
            }
        }
    }

    fn publish(&self, result: Result<(Summary, Instant), String>) {
        let previous = self.info.summary.load();
        let (summary, error) = match result {
            Ok(summary) => (Some(summary), None),
            Err(error) => (previous.summary.clone(), Some(error)),
        };
        let latest = LatestSummary { leader: previous.leader, summary, error };
        self.info.summary.store(latest);
    }
}

/// Returns whether a summary from `source` is that of this node's leader. A relay may be out of touch
/// with the leader, or even belong to another cluster.
fn is_current(summary: &Summary, source: NodeId, status: &Status, now: Instant) -> bool {
    let Some(leader) = status.leader_at(now) else { return false };
    let is_fresh = summary::duration(summary.age_seconds) < CONFIRM_RELAYED_AFTER;
    summary.leader_id == leader.as_str()
        && (source == leader || (is_fresh && Some(summary.term) == status.leader_term_at(now)))
}

/// Returns the delay before a retry, which doubles with each earlier failure until it reaches the
/// `regular` interval.
fn backoff(regular: Duration, failures: usize) -> Duration {
    let divisor = match failures {
        0 => 8,
        1 => 4,
        2 => 2,
        _ => 1,
    };
    regular / divisor
}

/// Returns the working voters other than `leader`.
fn followers(status: &Status, leader: NodeId) -> Vec<NodeId> {
    status
        .voters
        .iter()
        .filter(|voter| voter.id != leader && status.can_vote(voter))
        .map(|voter| voter.id)
        .collect()
}

/// Chooses the node to fetch the summary from after `failures` consecutive failures.
fn source(status: &Status, leader: NodeId, first_relay: usize, failures: usize) -> NodeId {
    let relays = followers(status, leader);
    // The attempts cycle, because an observer may be able to reach only some of the voters.
    let attempt = failures % (MAX_RELAYS + 1);
    if is_voter(status) || attempt >= relays.len().min(MAX_RELAYS) {
        return leader;
    }
    relays[(first_relay + failures) % relays.len()]
}

fn is_voter(status: &Status) -> bool {
    status.voters.iter().any(|voter| voter.is_self)
}

/// Scales a delay with the size of the cluster on an observer. On a voter it is zero.
fn per_member(status: &Status, delay: Duration) -> Duration {
    let members = if is_voter(status) { 0 } else { status.members.len() };
    delay.saturating_mul(u32::try_from(members).unwrap_or(u32::MAX)).min(MAX_INTERVAL)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::fixtures;
    use std::collections::BTreeSet;

    #[test]
    fn observers_spare_the_leader() {
        let mut status = fixtures::follower();
        let leader = status.leader_at(fixtures::NOW).unwrap();
        assert_eq!(source(&status, leader, 0, 0), leader);
        assert_eq!(per_member(&status, INTERVAL_PER_MEMBER), Duration::ZERO);

        status.voters.retain(|voter| !voter.is_self);
        let sources: BTreeSet<_> = (0..9).map(|seed| source(&status, leader, seed, 0)).collect();
        assert_eq!(sources.len(), status.voters.len() - 1);
        assert!(!sources.contains(&leader));
        assert_ne!(source(&status, leader, 0, 1), source(&status, leader, 0, 0));
        assert_eq!(source(&status, leader, 0, MAX_RELAYS), leader);

        status.voters.retain(|voter| voter.id == leader);
        assert_eq!(source(&status, leader, 0, 0), leader);
        status.members = vec![status.members[0].clone(); 2_000];
        assert_eq!(per_member(&status, INTERVAL_PER_MEMBER), MAX_INTERVAL);
    }
}
