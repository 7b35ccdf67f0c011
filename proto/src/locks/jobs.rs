//! Records the runs of jobs, and decides which invocations count as the same run.
//!
//! Cron starts a job at 03:00 by each machine's own clock, so two invocations count as the same run
//! if their callers' wall-clock times are within the job's deduplication window. Clock skew, a late
//! leader and a waiter that returns after hours then make no difference. For jobs that something
//! other than a clock starts, invocations also match if they happened within the window by the
//! leader's clock. Both windows are symmetric, so that a machine whose clock is a year ahead cannot
//! suppress later runs.
//!
//! Each user has a separate history. A node that cannot look up a login calls the user `uid-N`, and
//! the leader treats that as the login that other nodes have reported for the same job and UID.

use ringrift_wire::{
    Caller, Change, Invocation, JobKey, LockName, LockResult, NodeId, Outcome, Report, Run,
    UserName,
};
use std::collections::BTreeMap;

use super::io::{LeaderContext, LockEvent};
use super::replica::Replica;
use super::table::{Job, Jobs, Table};
use super::waiters::Request;
use super::{MAX_JOBS, MAX_JOBS_PER_USER, MAX_RUNS, MAX_UNPRIVILEGED_JOBS, clock_ms, millis_u64};

/// An invocation as the leader sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingInvocation {
    pub(super) lock: LockName,
    pub(super) node: NodeId,
    pub(super) attempt: u64,
    pub(super) invocation: Invocation,
    /// The caller's user ID, if known.
    pub(super) uid: Option<u32>,
    /// When the job was invoked, in milliseconds on the leader's clock.
    pub(super) invoked_ms: i64,
    /// The time since the job was invoked.
    pub(super) waited_ms: u64,
}

/// The details of a run that this leader keeps only in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct RunDetails {
    /// When the job was invoked, on the leader's clock. `None` if an earlier leader started the
    /// run.
    invoked_ms: Option<i64>,
    /// For each node, the first attempt that was skipped because of this run.
    skipped: BTreeMap<NodeId, u64>,
}

/// Records runs, and matches invocations against them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct JobTracker {
    /// The most recent runs, by token.
    run_details: BTreeMap<u64, RunDetails>,
    /// The login that last invoked each job under each user ID.
    logins: BTreeMap<(LockName, u32), UserName>,
}

impl JobTracker {
    /// Remembers the login of a caller, and moves the history of its `uid-N` to that login.
    pub(super) fn learn_login(
        &mut self,
        cx: LeaderContext,
        replica: &mut Replica,
        lock: LockName,
        caller: Caller,
    ) {
        let Caller { user, uid: Some(uid) } = caller else { return };
        let unnamed = JobKey { lock, user: UserName::from_uid(uid) };
        if [unnamed.user, UserName::ROOT, UserName::ANONYMOUS].contains(&user) {
            return;
        }

        if self.logins.len() >= MAX_JOBS && !self.logins.contains_key(&(lock, uid)) {
            self.logins.pop_first();
        }
        self.logins.insert((lock, uid), user);
        move_history(cx, replica, unnamed, user);
    }

    /// Returns the user whose history an invocation by `user` belongs to.
    pub(super) fn resolve_user(
        &self,
        lock: LockName,
        user: UserName,
        uid: Option<u32>,
    ) -> UserName {
        let login = uid.and_then(|uid| Some((uid, *self.logins.get(&(lock, uid))?)));
        login.filter(|&(uid, _)| user == UserName::from_uid(uid)).map_or(user, |(_, login)| login)
    }

    /// Records that a run has started under the grant `token`, unless that is recorded already.
    pub(super) fn start(
        &mut self,
        cx: LeaderContext,
        replica: &mut Replica,
        job: &PendingInvocation,
        token: u64,
    ) -> Option<LockEvent> {
        let PendingInvocation { lock, node, attempt, invocation, invoked_ms, waited_ms, .. } = *job;
        if replica
            .table()
            .jobs()
            .runs(lock)
            .any(|run| run.token == token && run.outcome != Outcome::Lost)
        {
            return None;
        }

        let started_ms = invocation.due_ms.saturating_add(waited_ms);
        let run = Run {
            token,
            node,
            attempt,
            invocation,
            started_ms,
            outcome: Outcome::Running,
            exit_status: None,
            duration_ms: None,
        };

        replica.append(cx.term, Change::Run { lock, run });
        self.details_mut(token).invoked_ms = Some(invoked_ms);
        Some(LockEvent::JobStarted { job: JobKey::new(lock, &invocation), node, token })
    }

    /// Records how the requester's run ended, unless that is recorded already. `unrecorded_token`
    /// is the token of the requester's grant, if its run may be missing from the table.
    pub(super) fn report(
        &mut self,
        cx: LeaderContext,
        replica: &mut Replica,
        request: &Request,
        unrecorded_token: Option<u64>,
        report: Report,
    ) -> Option<LockEvent> {
        let lock = request.lock;
        let node = request.from.node;
        let attempt = request.attempt;
        let Report { outcome, exit_status, duration_ms } = report;

        let own_runs =
            replica.table().jobs().runs(lock).filter(|run| request.is_from(run.node, run.attempt));
        let recorded_run = own_runs.max_by_key(|run| run.token).copied();

        let caller = request.from.caller;
        let run = match (recorded_run, unrecorded_token) {
            _ if matches!(outcome, Outcome::Running | Outcome::Lost) => return None,
            (Some(run), _) if caller.is_some_and(|caller| !may_report(caller, &run)) => {
                return None;
            }
            (Some(run), _) if matches!(run.outcome, Outcome::Running | Outcome::Lost) => run,
            // A client may report the outcome in a final renewal. Its release can overtake that
            // renewal, in which case the run was wrongly recorded as interrupted.
            (Some(run), _)
                if (run.outcome, outcome) == (Outcome::Interrupted, Outcome::Finished) =>
            {
                run
            }
            // The record of the run was lost. Record it now, so that the waiters learn that it has
            // finished.
            (None, Some(token)) if outcome == Outcome::Finished => {
                let ago_ms = duration_ms.saturating_add(millis_u64(cx.now.since(request.sent_at)));
                let due_ms = cx.unix_ms.saturating_sub(ago_ms);
                let invocation = Invocation {
                    user: caller.map_or(UserName::ROOT, |caller| {
                        self.resolve_user(lock, caller.user, caller.uid)
                    }),
                    due_ms,
                    within_ms: 0,
                    force: false,
                    retry: true,
                };
                if !make_room(cx, replica, lock, &invocation) {
                    return None;
                }

                self.details_mut(token).invoked_ms =
                    Some(clock_ms(cx.now).saturating_sub_unsigned(ago_ms));
                Run {
                    token,
                    node,
                    attempt,
                    invocation,
                    started_ms: due_ms,
                    outcome,
                    exit_status,
                    duration_ms: None,
                }
            }
            _ => return None,
        };

        Some(end_run(
            cx,
            replica,
            lock,
            Run { outcome, exit_status, duration_ms: Some(duration_ms), ..run },
        ))
    }

    fn details_mut(&mut self, token: u64) -> &mut RunDetails {
        if self.run_details.len() >= MAX_JOBS && !self.run_details.contains_key(&token) {
            self.run_details.pop_first();
        }
        self.run_details.entry(token).or_default()
    }

    /// Skips an invocation that a recorded run covers, and returns the response to it. Returns
    /// `None` if it should run.
    ///
    /// Root's runs count for every user, and any other user's runs only for that user.
    pub(super) fn skip_if_done(
        &mut self,
        table: &Table,
        candidate: &PendingInvocation,
    ) -> Option<LockResult> {
        let PendingInvocation { lock, node, attempt, invocation, uid, .. } = *candidate;
        if invocation.force {
            return None;
        }

        // The history of `uid-N` remains separate if the table had no room to move it.
        let unnamed = uid.map_or(invocation.user, UserName::from_uid);
        let users = [UserName::ROOT, invocation.user, unnamed];
        let matching = table
            .jobs()
            .runs(lock)
            .filter(|run| users.contains(&run.invocation.user))
            .filter(|run| is_final(run, candidate))
            .filter(|run| self.matches(run, candidate));

        let Some(run) = matching.max_by_key(|run| (run.outcome == Outcome::Finished, run.token))
        else {
            let job = table.jobs().get(JobKey::new(lock, &invocation))?;
            return predates_history(job, candidate).then_some(LockResult::TooOld);
        };

        if run.invocation.user != invocation.user {
            return Some(LockResult::Done { run: Some(Box::new(*run)), repeated: false });
        }
        let first_attempt = match run.node == node {
            true => run.attempt,
            false => *self.details_mut(run.token).skipped.entry(node).or_insert(attempt),
        };
        Some(LockResult::Done { run: Some(Box::new(*run)), repeated: first_attempt != attempt })
    }

    /// Returns whether an invocation is within the deduplication window of `run`, by the callers'
    /// clocks or by the leader's.
    ///
    /// Windows that start at the same time belong to one slot. Such a run can be later than the window
    /// of an invocation that has waited.
    fn matches(&self, run: &Run, candidate: &PendingInvocation) -> bool {
        let window_ms = u64::from(candidate.invocation.within_ms);
        let invoked =
            self.run_details.get(&run.token).and_then(|run_details| run_details.invoked_ms);
        run.invocation.due_ms.abs_diff(candidate.invocation.due_ms) <= window_ms
            || window_start(&run.invocation) == window_start(&candidate.invocation)
            || invoked.is_some_and(|invoked| invoked.abs_diff(candidate.invoked_ms) <= window_ms)
    }
}

fn window_start(invocation: &Invocation) -> u64 {
    invocation.due_ms.wrapping_sub(invocation.within_ms.into())
}

/// Records the outcome of a run.
pub(super) fn end_run(
    cx: LeaderContext,
    replica: &mut Replica,
    lock: LockName,
    run: Run,
) -> LockEvent {
    replica.append(cx.term, Change::Run { lock, run });
    let Run { token, node, outcome, exit_status, duration_ms, .. } = run;
    LockEvent::JobEnded {
        job: JobKey::new(lock, &run.invocation),
        node,
        token,
        outcome,
        exit_status,
        duration_ms,
    }
}

/// Returns whether `run` has ended in a way that `candidate` must not repeat.
fn is_final(run: &Run, candidate: &PendingInvocation) -> bool {
    match run.outcome {
        Outcome::Running => false,
        Outcome::Finished => true,
        // An attempt that is still acquiring has not started its command, even if it was granted
        // the lock before.
        Outcome::Lost if (run.node, run.attempt) == (candidate.node, candidate.attempt) => false,
        Outcome::Interrupted | Outcome::NotStarted | Outcome::Lost => {
            !(run.invocation.retry && candidate.invocation.retry)
        }
    }
}

/// Returns whether the run that covered this invocation may have dropped out of the history.
fn predates_history(job: &Job, candidate: &PendingInvocation) -> bool {
    if job.runs.len() < MAX_RUNS {
        return false;
    }
    // An invocation that has not waited cannot predate the history. If it appears to, the recorded
    // runs came from a clock that was ahead.
    if candidate.waited_ms <= u64::from(candidate.invocation.within_ms) {
        return false;
    }
    job.runs.iter().all(|run| run.invocation.due_ms > candidate.invocation.due_ms)
}

/// Returns whether `caller` may report the outcome of `run`, whose attempt ID it knows.
fn may_report(caller: Caller, run: &Run) -> bool {
    let owner = run.invocation.user;
    let unnamed = caller.uid.map(UserName::from_uid);
    if caller.user == UserName::ROOT || caller.user == owner {
        return true;
    }
    // The owner's login was unknown when the job started.
    if owner == UserName::ANONYMOUS || Some(owner) == unnamed {
        return true;
    }
    // A login lookup can fail while the job runs, and then only root can be ruled out.
    unnamed == Some(caller.user) && owner != UserName::ROOT
}

/// Moves the history `from` to the user `to`, if the table has room for both meanwhile.
fn move_history(cx: LeaderContext, replica: &mut Replica, from: JobKey, to: UserName) {
    let jobs = replica.table().jobs();
    let Some(job) = jobs.get(from).cloned() else { return };
    let key = JobKey { user: to, ..from };
    let known = jobs.get(key).cloned();
    if known.is_none() && jobs.is_full() {
        return;
    }

    let known = known.unwrap_or_default();
    // Copy before forgetting, because a new leader may recover only some of these changes.
    if let Some(at_ms) = job.last_success_ms.filter(|&at_ms| Some(at_ms) > known.last_success_ms) {
        replica.append(cx.term, Change::LastSuccess { job: key, at_ms });
    }
    for run in job.runs {
        if known.runs.iter().all(|other| other.token != run.token) {
            let run = Run { invocation: Invocation { user: to, ..run.invocation }, ..run };
            replica.append(cx.term, Change::Run { lock: from.lock, run });
        }
    }

    replica.append(cx.term, Change::ForgetJob { job: from });
}

/// Adds a run from the table of a late voter, unless more is already known about how it ended.
/// Returns `false` if there is no room for its job.
pub(super) fn merge_run(
    cx: LeaderContext,
    replica: &mut Replica,
    lock: LockName,
    run: Run,
) -> bool {
    let table = replica.table();
    let is_granted = table.grant(lock).is_some_and(|grant| grant.token == run.token);
    let run = match run.outcome {
        Outcome::Running if !is_granted => Run { outcome: Outcome::Lost, ..run },
        _ => run,
    };

    let known = table.jobs().runs(lock).find(|known| known.token == run.token);
    if known.is_none_or(|known| certainty(known) < certainty(&run)) {
        replica.append(cx.term, Change::Run { lock, run });
    }

    replica.table().jobs().get(JobKey::new(lock, &run.invocation)).is_some()
}

/// Ranks the records of one run by how much they say about its end.
const fn certainty(run: &Run) -> u8 {
    match run.outcome {
        Outcome::Running => 0,
        Outcome::Lost => 1,
        Outcome::Interrupted | Outcome::NotStarted => 2,
        Outcome::Finished => 3,
    }
}

/// Removes the history of a job, for one user or for all. Returns `false`, and changes nothing, if
/// one of those runs is in progress.
pub(super) fn forget(
    cx: LeaderContext,
    replica: &mut Replica,
    lock: LockName,
    user: Option<UserName>,
) -> bool {
    let table = replica.table();
    let token = table.grant(lock).map(|grant| grant.token);

    let mut keys = Vec::new();
    for (key, job) in table.jobs().named(lock) {
        if user.is_some_and(|user| user != key.user) {
            continue;
        }
        if job.runs.iter().any(|run| run.outcome == Outcome::Running && Some(run.token) == token) {
            return false;
        }
        keys.push(key);
    }

    for job in keys {
        replica.append(cx.term, Change::ForgetJob { job });
    }
    true
}

/// Ensures that the table can hold the history of this job, evicting a one-off job if necessary.
/// Returns `false` if there is no room.
pub(super) fn make_room(
    cx: LeaderContext,
    replica: &mut Replica,
    lock: LockName,
    invocation: &Invocation,
) -> bool {
    let jobs = replica.table().jobs();
    if jobs.get(JobKey::new(lock, invocation)).is_some() {
        return true;
    }

    if !jobs.is_full()
        && jobs.count_for(invocation.user) < MAX_JOBS_PER_USER
        && (invocation.user == UserName::ROOT || jobs.count_unprivileged() < MAX_UNPRIVILEGED_JOBS)
    {
        return true;
    }

    let Some(job) = evictable(jobs, invocation, cx.unix_ms) else { return false };
    replica.append(cx.term, Change::ForgetJob { job });
    true
}

/// Chooses the job that gives way to a new name.
///
/// That is normally one of the same user's. But a table that 0.3.0 stored may have a user above the
/// limit, who gives way first. The caller must not decide that another user's window has ended, so
/// the leader's clock, `unix_ms`, does.
fn evictable(jobs: &Jobs, invocation: &Invocation, unix_ms: u64) -> Option<JobKey> {
    let mut counts: BTreeMap<UserName, usize> = BTreeMap::new();
    for (key, _) in jobs.iter() {
        *counts.entry(key.user).or_default() += 1;
    }
    // Such a user has most of the history, so the caller is far below every limit of its own.
    let above_limit = counts
        .into_iter()
        .find(|&(user, count)| user != invocation.user && count > MAX_JOBS_PER_USER);
    above_limit
        .and_then(|(user, _)| oldest_one_off(jobs, user, unix_ms))
        .or_else(|| oldest_one_off(jobs, invocation.user, invocation.due_ms))
}

/// Returns the oldest job of `user` that has run only once, has succeeded, and is outside its window
/// at `now_ms`. Forgetting any other would stop a recurring job, hide a failure, or repeat a run.
fn oldest_one_off(jobs: &Jobs, user: UserName, now_ms: u64) -> Option<JobKey> {
    let own_jobs = jobs.iter().filter(|(key, _)| key.user == user);
    let one_off_jobs = own_jobs.filter_map(|(key, job)| match job.runs[..] {
        [run] if is_disposable(&run, now_ms) => Some((run.token, key)),
        _ => None,
    });
    one_off_jobs.min().map(|(_, key)| key)
}

fn is_disposable(run: &Run, now_ms: u64) -> bool {
    let window_end = run.invocation.due_ms.saturating_add(run.invocation.within_ms.into());
    run.has_succeeded() && window_end < now_ms
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::locks::StoredTable;

    /// The end of the window of every recorded run.
    const WINDOW_END_MS: u64 = 31_000;

    fn invocation(user: &str, due_ms: u64) -> Invocation {
        let user = user.parse().unwrap();
        Invocation { user, due_ms, within_ms: 30_000, force: false, retry: true }
    }

    /// Returns the user whose job gives way to `caller`, in a history with this many one-off jobs
    /// for each user. The caller's clock is far ahead.
    fn victim(
        history: &[(&str, usize)],
        exit_status: u8,
        caller: &str,
        unix_ms: u64,
    ) -> Option<String> {
        let mut replica = Replica::new(StoredTable::default());
        let users = history.iter().flat_map(|&(user, count)| core::iter::repeat_n(user, count));
        for (token, user) in (1..).zip(users) {
            let run = Run {
                token,
                node: "a".parse().unwrap(),
                attempt: token,
                invocation: invocation(user, 1_000),
                started_ms: 1_000,
                outcome: Outcome::Finished,
                exit_status: Some(exit_status),
                duration_ms: Some(0),
            };
            replica.append(1, Change::Run { lock: format!("job{token}").parse().unwrap(), run });
        }
        let job = evictable(replica.table().jobs(), &invocation(caller, u64::MAX), unix_ms);
        job.map(|job| job.user.to_string())
    }

    #[test]
    fn another_users_job_is_evicted_only_above_the_limit() {
        let victim = |history, caller| victim(history, 0, caller, WINDOW_END_MS + 1);
        assert_eq!(victim(&[("root", 1_024)], "ann").unwrap(), "root");
        assert_eq!(victim(&[("ann", 255), ("root", 769)], "ann").unwrap(), "root");
        assert_eq!(victim(&[("bob", 900)], "ann").unwrap(), "bob");
        assert_eq!(victim(&[("bob", 1_024)], "root").unwrap(), "bob");
        assert_eq!(victim(&[("root", 768), ("ann", 256)], "ann").unwrap(), "ann");
        assert_eq!(victim(&[("root", 768), ("bob", 256)], "ann"), None);
    }

    #[test]
    fn another_users_failure_or_open_window_is_kept() {
        let history = [("root", MAX_JOBS)];
        assert_eq!(victim(&history, 1, "ann", WINDOW_END_MS + 1), None);
        assert_eq!(victim(&history, 0, "ann", WINDOW_END_MS), None);
    }
}
