//! Reports problems with the locks and jobs of the whole cluster, from the leader's summary.

use core::time::Duration;
use ringrift_client::api::JobOutcome;
use ringrift_client::api::summary::{
    CommitStall, FailedJob, HeldLock, HistoryUsage, OverdueJob, Quarantine, TableSummary,
};
use ringrift_proto::locks::STALE_AFTER;
use ringrift_proto::node::status::VoterStatus;
use ringrift_proto::time::format_duration;
use ringrift_wire::{LockName, NodeId, UserName};

use super::advice::{admin_command, join, on};
use super::{Kind, Problems};
use crate::state::summary::{FIRST_SUMMARY_TIMEOUT, duration};
use crate::system::timestamp;

/// The maximum number of locks that one problem names.
const MAX_NAMED_LOCKS: usize = 5;

impl Problems<'_> {
    pub(super) fn check_work(&mut self) {
        self.check_summary();
        self.check_work_stop();
        self.check_work_outage();
        self.check_successors();

        let Some((summary, age)) = self.summary else { return };
        if let Some(stall) = &summary.commit_stall {
            self.report_stall(stall, age);
        }

        let Some(table) = &summary.table else { return };
        if let Some(quarantine) = &table.quarantine {
            self.report_quarantine(quarantine, age);
        }
        self.check_holders(table, age);
        self.check_services(&table.services, age);
        self.check_jobs(table);
        self.check_overdue_jobs(table);
        if let Some(usage) = &table.full_history {
            self.report_full_history(usage);
        }
    }

    /// Reports what this node cannot see, so that ignorance is not mistaken for health.
    fn check_summary(&mut self) {
        let view = self.view;
        // Other problems cover a missing or unresponsive leader.
        let Some(leader) = view.leader else { return };
        if view.lost_leader().is_some() {
            return;
        }

        let Some((summary, _)) = self.summary else { return self.report_missing_summary(leader) };
        if summary.table.is_none() && summary.commit_stall.is_none() {
            let text = format!(
                "The leader, {leader}, is recovering the lock table, so the state of locks and jobs is not known yet"
            );
            self.add(Kind::SummaryIncomplete, text, None);
        }

        for (id, voter) in &summary.voters {
            let Some(error) = &voter.fetch_error else { continue };
            let text = format!(
                "The leader, {leader}, cannot fetch the faults of {id}, so whether {id} could \
                 take over is not known: {error}"
            );
            let check = on(self.context, leader) + "`ringrift-p2p check --net`";
            self.add(
                Kind::SummaryIncomplete,
                text,
                format!("Allow TCP from {leader} to {id}. {check}"),
            );
        }
    }

    fn report_missing_summary(&mut self, leader: NodeId) {
        let mut error = None;
        let mut is_overdue = false;
        if let Some((id, since)) = self.latest.leader
            && id == leader
        {
            error = self.latest.error.as_ref();
            is_overdue = self.view.now.since(since) >= FIRST_SUMMARY_TIMEOUT;
        }

        if is_overdue {
            let cause = error.map(|cause| format!(": {cause}")).unwrap_or_default();
            let text = format!(
                "The state of locks and jobs is not known, because this node cannot fetch it \
                     from the leader, {leader}{cause}"
            );
            let fix = format!(
                "Allow TCP from this machine to {leader}. To test it: `ringrift-p2p check --net`"
            );
            self.add(Kind::SummaryMissing, text, fix);
        } else {
            let text = format!(
                "The state of locks and jobs has not arrived from the leader, {leader}, yet"
            );
            self.add(Kind::SummaryIncomplete, text, None);
        }
    }

    /// Reports a voter whose copy of the lock table is unwritable or behind.
    pub(super) fn check_table_replica(&mut self, voter: &VoterStatus) {
        let id = voter.id;
        let Some(seen) = self.voter_summary(id) else { return };
        let stalled = self.summary.and_then(|(summary, _)| summary.commit_stall.as_ref());
        let is_reported = (voter.is_self && self.context.info.lock_table_error.load().is_some())
            || stalled.is_some_and(|stall| stall.voters.iter().any(|name| name == id.as_str()));
        if is_reported {
            return;
        }

        let (cause, fix) = match (&seen.faults.lock_table_error, seen.lagging_seconds) {
            (Some(error), _) => (
                format!("it cannot write the lock table: {error}"),
                format!("Repair the disk that holds the data directory of {id}"),
            ),
            (None, Some(lag)) => (
                format!("its lock table has been behind for {}", format_duration(duration(lag))),
                format!(
                    "Check the disk of {id}, and its link to the leader: `ringrift-p2p members --reachability`"
                ),
            ),
            (None, None) => return,
        };

        if self.view.leader == Some(id) {
            let text =
                format!("The leader, {id}, depends on the other voters' disks, because {cause}");
            self.add(Kind::LockTableFailed, text, fix);
        } else {
            let text = format!("{id} could not take over the locks, because {cause}");
            self.add(Kind::CannotTakeOver, text, fix);
        }
    }

    fn report_stall(&mut self, stall: &CommitStall, age: Duration) {
        if let Some((summary, _)) = self.summary
            && summary.table.is_none()
        {
            let text = format!(
                "No lock can be granted or renewed, and no job can start: the leader, {}, has \
                 been recovering the lock table for {}",
                summary.leader_id,
                format_duration(duration(stall.seconds) + age)
            );
            let fix = "A large table takes a while to fetch over slow links. To check them: \
                `ringrift-p2p members --reachability`";
            return self.add(Kind::CommitsStalled, text, fix.to_owned());
        }

        let have = if stall.voters.len() == 1 { "has" } else { "have" };
        let voters = join(&stall.voters, stall.voters.len());
        let mut text = format!(
            "No lock can be granted or released, and no job can start: {voters} {have} not stored \
             a change to the lock table for {}",
            format_duration(duration(stall.seconds) + age)
        );
        if let Some((summary, _)) = self.summary {
            for (id, voter) in &summary.voters {
                if stall.voters.contains(id)
                    && let Some(error) = &voter.faults.lock_table_error
                {
                    text += &format!(". On {id}: {error}");
                }
            }
        }

        let fix = format!(
            "Check that the data directory is writable and has free space on {voters}: `df -h`. \
             Avoid a change of leader until then, because it would stop the holders"
        );
        self.add(Kind::CommitsStalled, text, fix);
    }

    fn report_quarantine(&mut self, quarantine: &Quarantine, age: Duration) {
        let cause = match quarantine.cause.as_str() {
            "" => "the record of earlier grants may be incomplete",
            cause => cause,
        };
        let text = format!(
            "Locks are quarantined for another {}, so no lock is granted and no job starts: {cause}",
            remaining(quarantine.seconds_left, age)
        );
        let end = admin_command(self.context, "locks end-quarantine");
        let fix = format!("If all earlier lock holders have stopped: {end}");
        self.add(Kind::LocksQuarantined, text, fix);
    }

    /// Reports the holders that have stopped renewing, with one entry for each machine.
    fn check_holders(&mut self, table: &TableSummary, age: Duration) {
        // An unreachable holder is listed as silent sooner, but an ordinary failover is no problem.
        let limit = Some(STALE_AFTER.as_secs_f64());
        let mut silent: Vec<&HeldLock> =
            table.locks.iter().filter(|held| held.silent_seconds >= limit).collect();
        let unlisted = table.silent_lock_count.saturating_sub(silent.len());

        silent.sort_by(|a, b| a.holder.cmp(&b.holder));
        for locks in silent.chunk_by(|a, b| a.holder == b.holder) {
            self.report_silent_holder(locks, age);
        }

        if unlisted > 0 {
            let holders = if unlisted == 1 { "lock has" } else { "locks have" };
            let text = format!("{unlisted} more {holders} a silent holder");
            self.add(Kind::HolderSilent, text, "To list them: `ringrift-p2p locks`".to_owned());
        }
    }

    fn report_silent_holder(&mut self, locks: &[&HeldLock], age: Duration) {
        let Some(last) = locks.iter().max_by(|a, b| a.seconds_left.total_cmp(&b.seconds_left))
        else {
            return;
        };
        let HeldLock { lock, holder, .. } = last;
        let is_reachable = holder.parse().is_ok_and(|id| self.view.is_reachable(id));

        let names: Vec<&str> = locks.iter().take(MAX_NAMED_LOCKS).map(|held| &*held.lock).collect();
        let (are, them, they_expire) = match locks.len() {
            1 => ("is", "it", "The lock expires in"),
            _ => ("are", "them", "The locks expire within"),
        };
        let state = if is_reachable { "" } else { "is unreachable and " };
        let text = format!(
            "{} {are} held by {holder}, which {state}has not renewed {them} for {}. {they_expire} {}",
            join(&names, locks.len()),
            format_duration(duration(last.silent_seconds.unwrap_or_default()) + age),
            remaining(last.seconds_left, age)
        );

        let break_lock = admin_command(self.context, &format!("locks break {lock}"));
        // The leader refuses to break the lock of a machine that responds.
        let fix = if is_reachable {
            format!(
                "The node on {holder} responds, so the program that holds {lock} there is frozen, \
                 or was lost to a kill or a reboot. Resume it, or wait for the lock to expire. If \
                 it is certainly gone, stop the node on {holder}, run {break_lock} on another \
                 machine, and start the node again"
            )
        } else {
            let others = if locks.len() > 1 { ", and likewise for the others" } else { "" };
            format!("Wait for that, or if {holder} is switched off for good: {break_lock}{others}")
        };
        self.add(Kind::HolderSilent, text, fix);
    }

    fn check_jobs(&mut self, table: &TableSummary) {
        let Some((latest, others)) = table.failed_jobs.split_first() else { return };
        let FailedJob { job, user, node, outcome, exit_status } = latest;
        let owner = owner_clause(user);

        let result = match (JobOutcome::from_name(outcome), exit_status) {
            (Some(JobOutcome::Finished), Some(status)) => {
                format!("failed on {node} with exit status {status}")
            }
            (Some(JobOutcome::NotStarted), _) => format!("could not be started on {node}"),
            _ => format!("was {outcome} on {node}"),
        };
        let mut text = format!("The job {job}{owner} {result}");
        if !others.is_empty() {
            let names: Vec<&str> = others.iter().map(|failed| failed.job.as_str()).collect();
            let count = table.failed_job_count.saturating_sub(1);
            text += &format!(". Also failing: {}", join(&names, count));
        }

        let forget = admin_command(self.context, &format!("jobs forget {job} --user {user}"));
        // The summary does not include the job's window, so the fix covers both cases.
        let forced = self.command_as(user, &format!("once --force {job} -- COMMAND"));
        let unrecorded = self.command_as(user, &format!("lock {job} -- COMMAND"));
        let fix = format!(
            "For its runs: `ringrift-p2p jobs {job}`. To run it again, as {user}: {forced}. \
             That skips any run that is due inside its --within window. To avoid that, use \
             {unrecorded}, which leaves this warning until the next success. If the job is retired: {forget}"
        );
        self.add(Kind::JobFailed, text, fix);
    }

    pub(super) fn check_shared_job_names(&mut self) {
        let jobs = self.context.info.shared_names.recent(self.view.now);
        if jobs.is_empty() {
            return;
        }

        let names: Vec<&str> = jobs.iter().take(MAX_NAMED_LOCKS).map(LockName::as_str).collect();
        let text = format!(
            "In the last day, `once` has refused a command on this machine, because another command has the \
             same job name: {}. The refused command may have run nowhere",
            join(&names, jobs.len())
        );
        let fix = "Give each command its own job name, or put all of them in one script, on every machine. This \
                   warning ends a day after the last refusal, or when the node restarts";
        self.add(Kind::JobNameShared, text, fix.to_owned());
    }

    fn check_overdue_jobs(&mut self, table: &TableSummary) {
        let Some((first, others)) = table.overdue_jobs.split_first() else { return };
        let OverdueJob { job, user, running_on, .. } = first;

        let mut text = describe_overdue(first);
        if !others.is_empty() {
            let names: Vec<&str> = others.iter().map(|overdue| overdue.job.as_str()).collect();
            let count = table.overdue_job_count.saturating_sub(1);
            text += &format!(". Also overdue: {}", join(&names, count));
        }

        let remedy = match running_on {
            Some(node) => {
                format!("Later runs wait for it. If it hangs, kill its command on {node}")
            }
            None => "Check its scheduler on each machine, and that no lock of this name is held"
                .to_owned(),
        };
        let forget = admin_command(self.context, &format!("jobs forget {job} --user {user}"));
        let fix = format!(
            "{remedy}. For its runs: `ringrift-p2p jobs {job}`. If the job is retired, or its \
             schedule has changed: {forget}"
        );
        self.add(Kind::JobOverdue, text, fix);
    }

    /// Formats a command that `user` is to run.
    fn command_as(&self, user: &str, command: &str) -> String {
        if user == UserName::ROOT.as_str() {
            admin_command(self.context, command)
        } else {
            format!("`ringrift-p2p {command}`")
        }
    }

    fn report_full_history(&mut self, usage: &HistoryUsage) {
        let HistoryUsage { user, jobs, limit } = usage;
        let owner = user.as_ref().map(|user| format!(" of user {user}")).unwrap_or_default();
        let text = format!(
            "The job history{owner} holds {jobs} of at most {limit} names. Once it is full, a job \
             with a new name may be refused"
        );
        let forget = admin_command(self.context, "jobs forget NAME");
        let fix = format!(
            "Keep dates and IDs out of job names. List the jobs with `ringrift-p2p jobs`, and \
             remove the retired ones: {forget}"
        );
        self.add(Kind::JobHistoryFull, text, fix);
    }
}

fn owner_clause(user: &str) -> String {
    if user == UserName::ROOT.as_str() { String::new() } else { format!(" of user {user}") }
}

fn describe_overdue(overdue: &OverdueJob) -> String {
    let OverdueJob { job, user, running_on, started_unix, usual_seconds } = overdue;
    let subject = format!("The job {job}{}", owner_clause(user));
    let started = timestamp::from_unix(Duration::from_secs(*started_unix));
    let usual = usual_seconds.map(|seconds| format_duration(Duration::from_secs(seconds)));

    match (running_on, usual) {
        (Some(node), Some(usual)) => format!(
            "{subject} has been running on {node} since {started}, but usually takes at most {usual}"
        ),
        (Some(node), None) => format!("{subject} has been running on {node} since {started}"),
        (None, Some(usual)) => {
            format!("{subject} last ran at {started}, but usually runs at least every {usual}")
        }
        (None, None) => format!("{subject} last ran at {started}"),
    }
}

/// Formats the time that is left of `seconds_left` after `age`, in whole seconds.
fn remaining(seconds_left: f64, age: Duration) -> String {
    let left = duration(seconds_left).saturating_sub(age);
    format_duration(Duration::from_secs(left.as_secs().max(1)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnosis::problems;
    use crate::http::fixtures::{context_at, info_of};
    use crate::state::summary::LatestSummary;
    use crate::telemetry::fixtures::{self, NOW};
    use ringrift_client::api::Problem;
    use ringrift_client::api::summary::{LocalFaults, Summary, VoterSummary};
    use ringrift_proto::node::Status;
    use ringrift_wire::Eligibility;

    const SECOND: Duration = Duration::from_secs(1);

    /// Diagnoses a node that has known its leader for `known` seconds, and whose summary has the
    /// given age in seconds.
    fn diagnose(
        status: &Status,
        known: u32,
        summary: Option<(Summary, u32)>,
        error: Option<String>,
    ) -> Vec<Problem> {
        let (info, leader) = (info_of(status), status.leader_at(NOW).unwrap());
        let summary = summary.map(|(summary, age)| (summary, NOW - SECOND * age));
        let latest = LatestSummary { leader: Some((leader, NOW - SECOND * known)), summary, error };
        info.summary.store(latest);
        let mut problems = problems(&context_at(status, &info, NOW));
        // The fixture has these two regardless of the summary.
        problems
            .retain(|problem| !matches!(&*problem.code, "configuration" | "voters_unconnected"));
        problems
    }

    fn codes(problems: &[Problem]) -> Vec<&str> {
        problems.iter().map(|problem| problem.code.as_str()).collect()
    }

    fn healthy(status: &Status) -> Summary {
        let leader_id = status.leader_at(NOW).unwrap().to_string();
        Summary { leader_id, table: Some(TableSummary::default()), ..Summary::default() }
    }

    #[test]
    fn missing_or_outdated_summary_is_reported() {
        let status = fixtures::follower();
        let failed = || Some("refused".to_owned());
        let foreign = Summary { leader_id: "other".to_owned(), ..healthy(&status) };
        let recovering = Summary { table: None, ..healthy(&status) };
        for (known, summary, error, expected) in [
            (30, Some((healthy(&status), 19)), failed(), &[][..]),
            (30, Some((healthy(&status), 20)), failed(), &["summary_missing"]),
            (30, Some((foreign, 0)), None, &["summary_missing"]),
            (30, Some((recovering, 0)), None, &["summary_incomplete"]),
            (1, None, failed(), &["summary_incomplete"]),
        ] {
            assert_eq!(codes(&diagnose(&status, known, summary, error)), expected);
        }
    }

    #[test]
    fn witness_and_drained_voter_need_not_take_over() {
        let mut status = fixtures::follower();
        let leader = status.leader_at(NOW);
        let index = status
            .voters
            .iter()
            .position(|voter| !voter.is_self && Some(voter.id) != leader)
            .unwrap();
        let faults = LocalFaults { broken_programs: vec!["gone".to_owned()], ..Default::default() };
        let voter = VoterSummary { faults, lagging_seconds: Some(12.0), ..Default::default() };
        let mut summary = healthy(&status);
        summary.voters.insert(status.voters[index].id.to_string(), voter);
        let count = |status: &Status| {
            let problems = diagnose(status, 30, Some((summary.clone(), 0)), None);
            codes(&problems).iter().filter(|code| **code == "cannot_take_over").count()
        };
        assert_eq!(count(&status), 2);
        for eligibility in [Eligibility::NeverLeads, Eligibility::Drained] {
            status.voters[index].priority.eligibility = eligibility;
            assert_eq!(count(&status), 0, "{eligibility:?}");
        }
    }

    #[test]
    fn reachable_holder_must_be_stopped_before_a_break() {
        let status = fixtures::follower();
        let silent = |holder: &str| HeldLock {
            lock: format!("on-{holder}"),
            holder: holder.to_owned(),
            silent_seconds: Some(20.0),
            seconds_left: 45.0,
            ..HeldLock::default()
        };
        let locks = vec![silent("gone"), silent(status.node.as_str())];
        let table = TableSummary { silent_lock_count: 9, locks, ..TableSummary::default() };
        let summary = Summary { table: Some(table), ..healthy(&status) };
        let problems = diagnose(&status, 30, Some((summary, 5)), None);
        assert_eq!(codes(&problems), ["holder_silent"; 3]);
        assert!(problems[0].text.contains("25 s") && problems[0].text.contains("40 s"));
        let fixes = problems.iter().filter_map(|problem| problem.fix.as_ref());
        for fix in fixes.take(2) {
            assert!(fix.contains("locks break"), "{fix}");
            assert_ne!(
                fix.contains("locks break on-gone`"),
                fix.contains("stop the node"),
                "{fix}"
            );
        }
        assert!(problems[2].text.starts_with("7 more"));
    }
}
