//! Condenses the leader's status into a summary.

use core::cmp::Reverse;
use core::net::IpAddr;
use core::time::Duration;
use ringrift_client::api::summary::{
    CommitStall, FailedJob, HeldLock, HistoryUsage, Quarantine, ServicesSummary, Summary,
    TableSummary, VirtualIp, VoterSummary,
};
use ringrift_proto::locks::{
    Jobs, MAX_JOBS, MAX_JOBS_PER_USER, MAX_UNPRIVILEGED_JOBS, STALE_AFTER,
};
use ringrift_proto::node::status::{
    Health, LastResponse, LockStatus, LockTableStatus, Status, VoteProblem, VoterStatus,
};
use ringrift_proto::time::Instant;
use ringrift_wire::{NodeId, UserName};
use std::collections::BTreeMap;

use super::Fetched;
use super::services::Tracker;
use super::stopped::StoppedTracker;
use crate::state::services::is_holder_silent;
use crate::state::succession::electorate;
use crate::state::summary::{MAX_LISTED_LOCKS, SummaryResponse};
use crate::telemetry::metrics::jobs::failed_run;

const MAX_LISTED_WAITERS: usize = 5;
pub(super) const MAX_LISTED_JOBS: usize = 5;

/// How long a commit, a voter's catch-up or fetching its faults may take. A slow disk or a restart
/// stays below this.
pub(super) const STALL_AFTER: Duration = Duration::from_secs(10);

/// How long a voter's acknowledgement may be overdue.
const UNACKNOWLEDGED_AFTER: Duration = Duration::from_secs(5);

/// How long a new leader may take to assign its virtual IP.
const UNASSIGNED_AFTER: Duration = Duration::from_secs(10);

/// The share of a limit, in percent, from which the job history counts as nearly full.
const NEARLY_FULL_PERCENT: usize = 90;

/// Compiles the summaries of one leadership.
#[derive(Debug, Default)]
pub struct Compiler {
    leader: LeaderSetup,
    started: Condition,
    voters: BTreeMap<NodeId, Observed>,
    services: Tracker,
    stopped: StoppedTracker,
}

/// The parts of the leader's configuration that the summary depends on.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LeaderSetup {
    pub(super) virtual_ip: Option<IpAddr>,
    pub(super) has_work: bool,
}

/// The leader's observations of a reachable voter.
#[derive(Debug, Default)]
struct Observed {
    /// The voter's latest response.
    report: SummaryResponse,
    fetch_error: Option<String>,
    unfetched: Condition,
    unacknowledged: Condition,
    lagging: Condition,
}

/// Records since when a condition has held without interruption.
#[derive(Debug, Default)]
pub(super) struct Condition(Option<Instant>);

impl Condition {
    /// Updates the condition. Returns for how many seconds it has held, if for `threshold` or more.
    pub(super) fn update(&mut self, now: Instant, holds: bool, threshold: Duration) -> Option<f64> {
        if !holds {
            self.0 = None;
            return None;
        }

        let held_for = now.since(*self.0.get_or_insert(now));
        if held_for >= threshold { Some(seconds(held_for)) } else { None }
    }

    /// Returns `fault` if there has been one for `threshold` or more.
    pub(super) fn filter<T>(
        &mut self,
        now: Instant,
        fault: Option<T>,
        threshold: Duration,
    ) -> Option<T> {
        self.update(now, fault.is_some(), threshold).and(fault)
    }
}

impl Compiler {
    pub(super) fn new(leader: LeaderSetup) -> Self {
        Self { leader, ..Self::default() }
    }

    /// Records the result of fetching a voter's faults.
    pub fn record_fetch(&mut self, voter: NodeId, fetched: Fetched) {
        let Some(observed) = self.voters.get_mut(&voter) else { return };
        observed.fetch_error = None;
        match fetched {
            Ok(report) => observed.report = report,
            Err(error) => observed.fetch_error = Some(error),
        }
    }

    /// Compiles a summary. `is_assigned` is whether this machine has the leader's virtual IP. The
    /// caller fills in `work`, which spans leaderships.
    pub fn compile(
        &mut self,
        now: Instant,
        status: &Status,
        own: SummaryResponse,
        is_assigned: bool,
    ) -> Summary {
        let followers =
            status.voters.iter().filter(|voter| !voter.is_self && is_present(status, voter));
        self.voters.retain(|id, _| followers.clone().any(|voter| voter.id == *id));
        let mut voters: BTreeMap<String, VoterSummary> = followers
            .map(|voter| (voter.id.to_string(), self.summarize_voter(now, status, voter)))
            .collect();

        let leader_id = status.node.to_string();
        let is_new = self.started.update(now, true, UNASSIGNED_AFTER).is_none();
        let is_expected = own.faults.unhealthy.is_none() && status.voter_set.work_stop.is_none();
        let is_pending = !is_assigned && is_new && is_expected;
        let leader = VoterSummary { faults: own.faults, ..VoterSummary::default() };
        voters.insert(leader_id.clone(), leader);

        Summary {
            term: status.leader_term_at(now).unwrap_or(status.term),
            age_seconds: 0.0,
            virtual_ip: self.leader.virtual_ip.map(|address| VirtualIp {
                address: address.to_string(),
                holder: is_assigned.then(|| leader_id.clone()),
                is_pending,
            }),
            work: None,
            voters,
            stranded: status.paths.stranded.keys().map(ToString::to_string).collect(),
            commit_stall: commit_stall(now, status),
            table: status.lock_table.as_ref().map(|table| TableSummary {
                services: self.summarize_services(now, status, table, &own.enabled_locks),
                ..summarize_table(now, status, table)
            }),
            leader_id,
        }
    }

    fn summarize_services(
        &mut self,
        now: Instant,
        status: &Status,
        table: &LockTableStatus,
        own_locks: &[String],
    ) -> ServicesSummary {
        let others = self.voters.iter().map(|(id, voter)| (*id, &voter.report.enabled_locks[..]));
        let enabled = others.chain([(status.node, own_locks)]);
        let electorate = electorate(status, |id| {
            self.voters.get(&id).is_none_or(|voter| voter.report.faults.broken_programs.is_empty())
        });
        let mut summary = ServicesSummary {
            stopped: self.stopped.summarize(now, status, table, enabled),
            ..self.services.summarize(now, status, &electorate, &table.services, self.leader)
        };

        for lock in table.crash_loops.iter().map(ToString::to_string) {
            if !summary.down.first.contains(&lock) {
                super::services::add(&mut summary.crash_loops, || lock);
            }
        }
        summary
    }

    fn summarize_voter(
        &mut self,
        now: Instant,
        status: &Status,
        voter: &VoterStatus,
    ) -> VoterSummary {
        let observed = self.voters.entry(voter.id).or_default();
        let is_overdue = !has_acknowledged(now, status, voter);
        let unacknowledged_seconds =
            observed.unacknowledged.update(now, is_overdue, UNACKNOWLEDGED_AFTER);
        let has_failed_store =
            voter.last_response.is_some_and(|(_, response)| response.is_store_failure());
        if unacknowledged_seconds.is_some() && !has_failed_store {
            // Whatever responds at its address may not be this voter.
            return VoterSummary { unacknowledged_seconds, ..VoterSummary::default() };
        }

        let is_lagging = status.lagging_voters.contains(&voter.id);
        let is_unfetched =
            observed.unfetched.update(now, observed.fetch_error.is_some(), STALL_AFTER).is_some();
        if is_unfetched {
            observed.report = SummaryResponse::default();
        }
        VoterSummary {
            faults: observed.report.faults.clone(),
            fetch_error: if is_unfetched { observed.fetch_error.clone() } else { None },
            unacknowledged_seconds,
            lagging_seconds: observed.lagging.update(now, is_lagging, STALL_AFTER),
        }
    }
}

/// Returns whether a voter belongs in the summary. Other problems cover a voter that is unreachable
/// or cannot vote.
fn is_present(status: &Status, voter: &VoterStatus) -> bool {
    status.can_vote(voter) || voter.problem == Some(VoteProblem::Unacknowledged)
}

fn commit_stall(now: Instant, status: &Status) -> Option<CommitStall> {
    let stall = status.commit_stall.as_ref()?;
    let length = now.since(stall.since);
    if length < STALL_AFTER {
        return None;
    }
    Some(CommitStall { seconds: seconds(length), voters: names(&stall.voters) })
}

/// Returns whether a voter has accepted this leader within half a lease, which is at least two
/// heartbeat intervals.
fn has_acknowledged(now: Instant, status: &Status, voter: &VoterStatus) -> bool {
    use LastResponse::{Acknowledged, PreVoteGranted, Ready, Unready, Voted};
    voter.last_response.is_some_and(|(at, response)| {
        matches!(response, Acknowledged | PreVoteGranted | Voted | Ready | Unready(_))
            && now.since(at) <= status.election.lease_length / 2
    })
}

fn summarize_table(now: Instant, status: &Status, table: &LockTableStatus) -> TableSummary {
    let (silent, renewed): (Vec<&LockStatus>, Vec<&LockStatus>) = status
        .locks
        .iter()
        .filter(|held| now < held.expires)
        .partition(|held| is_silent(now, status, held));
    let listed = silent.iter().chain(&renewed).take(MAX_LISTED_LOCKS);

    let mut failed: Vec<_> =
        table.jobs.iter().filter_map(|(key, job)| Some((key, failed_run(job)?))).collect();
    failed.sort_by_key(|(_, run)| Reverse(run.token));
    let failed_jobs = failed.iter().take(MAX_LISTED_JOBS).map(|(key, run)| FailedJob {
        job: key.lock.to_string(),
        user: key.user.to_string(),
        node: run.node.to_string(),
        outcome: run.outcome.as_str().to_owned(),
        exit_status: run.exit_status,
    });

    let mut stale = silent.iter().filter(|held| now.since(held.renewed_at) >= STALE_AFTER);
    let silent_lock_count = stale.clone().count();
    TableSummary {
        quarantine: table.quarantined_until.filter(|until| now < *until).map(|until| Quarantine {
            seconds_left: seconds(now.until(until)),
            cause: table.quarantine_cause.as_ref().map(ToString::to_string).unwrap_or_default(),
        }),
        lock_count: silent.len() + renewed.len(),
        silent_lock_count,
        takeover_pending: silent_lock_count > 0
            && stale.all(|held| is_takeover_pending(status, table, held)),
        locks: listed.map(|held| describe_lock(now, status, held)).collect(),
        failed_job_count: failed.len(),
        failed_jobs: failed_jobs.collect(),
        full_history: full_history(&table.jobs),
        ..TableSummary::default()
    }
}

fn is_silent(now: Instant, status: &Status, held: &LockStatus) -> bool {
    // A job whose result was reported in a renewal keeps its lock without needing it.
    is_holder_silent(now, status, held) && !held.job_finished
}

fn describe_lock(now: Instant, status: &Status, held: &LockStatus) -> HeldLock {
    HeldLock {
        lock: held.lock.to_string(),
        holder: held.grant.node.to_string(),
        token: held.grant.token,
        since_seconds: seconds(now.since(held.since)),
        seconds_left: seconds(now.until(held.expires)),
        silent_seconds: is_silent(now, status, held).then(|| seconds(now.since(held.renewed_at))),
        waiter_count: held.waiting.len(),
        waiting: names(held.waiting.iter().take(MAX_LISTED_WAITERS)),
    }
}

/// Returns whether a lock was lost with a worker, as when a spot machine is reclaimed, and will pass
/// to a waiter when it expires.
fn is_takeover_pending(status: &Status, table: &LockTableStatus, held: &LockStatus) -> bool {
    let holder = held.grant.node;
    // At shutdown, a node may leave before its client has released the lock.
    let is_gone = status
        .member(holder)
        .is_some_and(|member| matches!(member.health, Health::Dead | Health::Left));
    let has_waiter = match table.services.iter().find(|service| service.lock == held.lock) {
        Some(service) => service
            .candidates
            .iter()
            .any(|entry| entry.node != holder && entry.candidate.health.is_healthy()),
        None => held.waiting.iter().any(|&waiter| waiter != holder),
    };
    is_gone && has_waiter && status.non_voting_members.contains(&holder)
}

/// Returns the limit of the job history that is nearly reached, if any.
fn full_history(jobs: &Jobs) -> Option<HistoryUsage> {
    let mut counts: BTreeMap<UserName, usize> = BTreeMap::new();
    for (key, _) in jobs.iter() {
        *counts.entry(key.user).or_default() += 1;
    }

    let total = counts.values().sum();
    if is_nearly_full(total, MAX_JOBS) {
        return Some(HistoryUsage { user: None, jobs: total, limit: MAX_JOBS });
    }

    for (user, count) in counts {
        if is_nearly_full(count, MAX_JOBS_PER_USER) {
            let user = Some(user.to_string());
            return Some(HistoryUsage { user, jobs: count, limit: MAX_JOBS_PER_USER });
        }
    }

    let unprivileged = jobs.count_unprivileged();
    if is_nearly_full(unprivileged, MAX_UNPRIVILEGED_JOBS) {
        return Some(HistoryUsage { user: None, jobs: unprivileged, limit: MAX_UNPRIVILEGED_JOBS });
    }
    None
}

const fn is_nearly_full(jobs: usize, limit: usize) -> bool {
    jobs * 100 >= limit * NEARLY_FULL_PERCENT
}

fn names<'a>(ids: impl IntoIterator<Item = &'a NodeId>) -> Vec<String> {
    ids.into_iter().map(ToString::to_string).collect()
}

/// Converts to seconds, truncated to milliseconds.
pub(super) fn seconds(duration: Duration) -> f64 {
    duration.as_millis() as f64 / 1e3
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::fixtures::{self, NOW};
    use ringrift_proto::locks::MAX_LOCKS;
    use ringrift_wire::{Grant, Ttl};

    const SECOND: Duration = Duration::from_secs(1);

    fn compile(compiler: &mut Compiler, status: &Status, seconds: u32) -> Summary {
        compiler.compile(NOW + SECOND * seconds, status, SummaryResponse::default(), false)
    }

    /// Returns the index of a working follower.
    fn follower(status: &Status) -> usize {
        status.voters.iter().position(|voter| !voter.is_self && status.can_vote(voter)).unwrap()
    }

    /// Returns a lock that `node` has just renewed for a minute.
    fn held_by(node: NodeId) -> LockStatus {
        let ttl = Ttl::Fixed { ms: 60_000 };
        LockStatus {
            lock: "web".parse().unwrap(),
            grant: Grant {
                node,
                attempt: 1,
                token: 1,
                ttl,
                bound_ms: 60_000,
                is_unanchored: false,
            },
            ttl: SECOND * 60,
            since: NOW,
            renewed_at: NOW,
            expires: NOW + SECOND * 60,
            job_finished: false,
            holder_removed: false,
            waiting: Vec::new(),
        }
    }

    #[test]
    fn takeover_is_pending_only_if_every_silent_lock_has_a_dead_worker_and_a_waiter() {
        let is_pending = |edit: fn(&mut Status)| {
            let mut status = fixtures::leader();
            let worker = status.members[0].id;
            status.members[0].health = Health::Dead;
            status.non_voting_members = vec![worker];
            status.locks = vec![LockStatus { waiting: vec![status.node], ..held_by(worker) }];
            edit(&mut status);
            summarize_table(NOW + STALE_AFTER, &status, &LockTableStatus::default())
                .takeover_pending
        };
        assert!(is_pending(|_| {}));
        assert!(!is_pending(|status| status.members[0].health = Health::Alive));
        assert!(!is_pending(|status| status.non_voting_members.clear()));
        assert!(!is_pending(|status| status.locks[0].waiting.clear()));
        assert!(!is_pending(|status| status.locks.push(held_by(status.node))));
        assert!(!is_pending(|status| status.locks.clear()));
    }

    #[test]
    fn suspected_holder_is_silent_once_it_has_missed_renewals() {
        use Health::{Alive, Suspect};
        let mut status = fixtures::leader();
        let held = held_by(status.voters[follower(&status)].id);
        for (health, seconds, expected) in
            [(Alive, 14, false), (Suspect, 1, false), (Suspect, 2, true)]
        {
            status.members.iter_mut().for_each(|member| member.health = health);
            assert_eq!(is_holder_silent(NOW + SECOND * seconds, &status, &held), expected);
        }
    }

    #[test]
    fn summary_of_a_full_table_is_small_and_lists_silent_holders_first() {
        let mut status = fixtures::leader();
        let node = status.node;
        let lock = |index: usize| LockStatus {
            lock: format!("lock-{index:04}").parse().unwrap(),
            grant: Grant {
                node,
                attempt: 1,
                token: 1,
                ttl: Ttl::Fixed { ms: 60_000 },
                bound_ms: 60_000,
                is_unanchored: false,
            },
            ttl: Duration::from_secs(60),
            since: NOW,
            renewed_at: if index == 4_000 { NOW } else { NOW + SECOND },
            expires: NOW + SECOND * 60,
            job_finished: false,
            holder_removed: false,
            waiting: vec![node; 100],
        };
        status.locks = (0..MAX_LOCKS).map(lock).collect();
        status.lock_table = Some(LockTableStatus::default());
        let table = |seconds| compile(&mut Compiler::default(), &status, seconds).table.unwrap();
        assert_eq!(table(14).silent_lock_count, 0);
        let silent = table(15);
        assert_eq!((silent.lock_count, silent.silent_lock_count), (MAX_LOCKS, 1));
        assert_eq!((&*silent.locks[0].lock, silent.locks[0].seconds_left), ("lock-4000", 45.0));
        assert!(serde_json::to_vec(&silent).unwrap().len() < 8 << 10);
        assert_eq!(table(60).lock_count, 0);
    }

    #[test]
    fn virtual_ip_is_pending_only_under_a_new_leader() {
        let status = fixtures::leader();
        let virtual_ip = Some([10, 0, 0, 100].into());
        let mut compiler = Compiler::new(LeaderSetup { virtual_ip, has_work: true });
        let mut is_pending =
            |seconds| compile(&mut compiler, &status, seconds).virtual_ip.unwrap().is_pending;
        assert_eq!([is_pending(0), is_pending(9), is_pending(10)], [true, true, false]);
    }

    #[test]
    fn only_persistent_lag_is_reported() {
        let (mut status, mut compiler) = (fixtures::leader(), Compiler::default());
        let index = follower(&status);
        let id = status.voters[index].id;
        let mut lag = |is_lagging: bool, seconds: u32| {
            let now = NOW + SECOND * seconds;
            status.voters[index].last_response = Some((now, LastResponse::Acknowledged));
            status.lagging_voters = is_lagging.then_some(id).into_iter().collect();
            compile(&mut compiler, &status, seconds).voters[id.as_str()].lagging_seconds
        };
        assert_eq!([lag(true, 0), lag(true, 9), lag(false, 10), lag(true, 11)], [None; 4]);
        assert_eq!(lag(true, 21), Some(10.0));
    }

    #[test]
    fn other_messages_are_not_acknowledgements() {
        let (mut status, mut compiler) = (fixtures::leader(), Compiler::default());
        let index = follower(&status);
        let id = status.voters[index].id;
        let mut respond = |response, seconds: u32| {
            status.voters[index].last_response = Some((NOW + SECOND * seconds, response));
            compile(&mut compiler, &status, seconds).voters[id.as_str()].unacknowledged_seconds
        };
        assert_eq!(respond(LastResponse::Leads, 0), None);
        assert_eq!(respond(LastResponse::Campaigning, 5), Some(5.0));
        assert_eq!(respond(LastResponse::Acknowledged, 6), None);
    }
}
