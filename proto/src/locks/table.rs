//! The replicated state: the holder of each lock and the history of each job.

use ringrift_wire::{Change, Grant, JobKey, LockName, Outcome, Run, TableFlags, UserName};
use std::collections::BTreeMap;
use std::sync::Arc;

use super::{MAX_JOBS, MAX_LOCKS, MAX_RUNS};

/// The history of one job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Job {
    /// The last [`MAX_RUNS`] runs, oldest first.
    pub runs: Vec<Run>,
    /// When the latest run that exited with status 0 ended, in Unix milliseconds.
    pub last_success_ms: Option<u64>,
}

/// The histories of all jobs, by name and user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Jobs {
    by_name: Arc<BTreeMap<LockName, Arc<BTreeMap<UserName, Job>>>>,
    len: usize,
}

impl Jobs {
    pub fn iter(&self) -> impl Iterator<Item = (JobKey, &Job)> {
        self.by_name.keys().flat_map(|&lock| self.named(lock))
    }

    /// Returns each user's history of the job with this name.
    pub fn named(&self, lock: LockName) -> impl Iterator<Item = (JobKey, &Job)> {
        let users = self.by_name.get(&lock).into_iter().flat_map(|users| users.iter());
        users.map(move |(&user, job)| (JobKey { lock, user }, job))
    }

    /// Returns the runs of the job with this name, for all users.
    pub fn runs(&self, lock: LockName) -> impl Iterator<Item = &Run> {
        self.named(lock).flat_map(|(_, job)| &job.runs)
    }

    #[must_use]
    pub fn get(&self, key: JobKey) -> Option<&Job> {
        self.by_name.get(&key.lock)?.get(&key.user)
    }

    /// Returns the number of histories.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the number of histories that belong to `user`.
    #[must_use]
    pub fn count_for(&self, user: UserName) -> usize {
        self.by_name.values().filter(|users| users.contains_key(&user)).count()
    }

    /// Returns the number of histories that do not belong to root.
    #[must_use]
    pub fn count_unprivileged(&self) -> usize {
        self.len - self.count_for(UserName::ROOT)
    }

    #[must_use]
    pub const fn is_full(&self) -> bool {
        self.len >= MAX_JOBS
    }

    fn get_or_insert(&mut self, key: JobKey) -> Option<&mut Job> {
        if self.get(key).is_none() {
            if self.is_full() {
                return None;
            }
            self.len += 1;
        }
        let users = Arc::make_mut(&mut self.by_name).entry(key.lock).or_default();
        Some(Arc::make_mut(users).entry(key.user).or_default())
    }

    fn remove(&mut self, key: JobKey) {
        let by_name = Arc::make_mut(&mut self.by_name);
        let Some(users) = by_name.get_mut(&key.lock) else { return };
        self.len -= usize::from(Arc::make_mut(users).remove(&key.user).is_some());
        if users.is_empty() {
            by_name.remove(&key.lock);
        }
    }
}

/// The lock table. Cloning it is cheap, because clones share their contents until one is changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Table {
    flags: TableFlags,
    grants: Arc<BTreeMap<LockName, Arc<Grant>>>,
    jobs: Jobs,
}

impl Table {
    #[must_use]
    pub const fn flags(&self) -> TableFlags {
        self.flags
    }

    #[must_use]
    pub fn grant(&self, lock: LockName) -> Option<Grant> {
        self.grants.get(&lock).map(|grant| **grant)
    }

    /// Returns the run that the holder of `lock` has started, unless it has ended.
    pub(super) fn run_in_progress(&self, lock: LockName) -> Option<Run> {
        let token = self.grant(lock)?.token;
        self.jobs()
            .runs(lock)
            .find(|run| run.token == token && run.outcome == Outcome::Running)
            .copied()
    }

    /// Returns the grants, sorted by name.
    pub fn grants(&self) -> impl ExactSizeIterator<Item = (LockName, &Grant)> {
        self.grants.iter().map(|(&lock, grant)| (lock, &**grant))
    }

    #[must_use]
    pub const fn jobs(&self) -> &Jobs {
        &self.jobs
    }

    /// Applies a change. One that would exceed a limit is ignored: a leader never makes it, but a
    /// forged datagram might.
    pub fn apply(&mut self, change: &Change) {
        match *change {
            Change::Flags(flags) => self.flags = flags,
            Change::Grant { lock, grant } => {
                if self.grants.len() < MAX_LOCKS || self.grants.contains_key(&lock) {
                    Arc::make_mut(&mut self.grants).insert(lock, Arc::new(grant));
                    self.flags.has_granted = true;
                }
            }
            Change::Release { lock } => {
                Arc::make_mut(&mut self.grants).remove(&lock);
            }
            Change::Run { lock, run } => {
                if let Some(job) = self.jobs.get_or_insert(JobKey::new(lock, &run.invocation)) {
                    job.record(run);
                }
            }
            Change::LastSuccess { job, at_ms } => {
                if let Some(job) = self.jobs.get_or_insert(job) {
                    job.last_success_ms = Some(at_ms);
                }
            }
            Change::ForgetJob { job } => self.jobs.remove(job),
        }
    }

    /// Returns the changes that turn an empty table into this one.
    pub fn snapshot(&self) -> impl Iterator<Item = Change> {
        let grants = self.grants().map(|(lock, &grant)| Change::Grant { lock, grant });
        let jobs = self.jobs.iter().flat_map(|(key, job)| {
            let runs = job.runs.iter().map(move |&run| Change::Run { lock: key.lock, run });
            runs.chain(job.last_success_ms.map(|at_ms| Change::LastSuccess { job: key, at_ms }))
        });
        grants.chain(jobs).chain([Change::Flags(self.flags)])
    }
}

impl Job {
    fn record(&mut self, run: Run) {
        self.runs.retain(|other| other.token != run.token);
        let position = self.runs.partition_point(|other| other.token < run.token);
        self.runs.insert(position, run);
        if self.runs.len() > MAX_RUNS {
            self.runs.remove(0);
        }
        // Find the latest success by token rather than by time, so that one run with a wrong clock
        // does not hide later successes.
        if let Some(run) = self.runs.iter().rfind(|run| run.has_succeeded()) {
            self.last_success_ms =
                Some(run.started_ms.saturating_add(run.duration_ms.unwrap_or(0)));
        }
    }
}
