//! An operator who restarts, stops and starts the leader's work, and resumes voters, at random.
//!
//! Each outcome that a client would report is compared with the [`Record`] of what the work really did.

use ringrift_p2p::internals::http::NodeInfo;
use ringrift_p2p::internals::work::{RunState, WorkPolicy, WorkRun};
use ringrift_proto::election::WorkOperation;
use ringrift_proto::node::{Command, Refused, Reply};
use ringrift_proto::rng::Rng;
use ringrift_wire::WorkStop;
use std::collections::BTreeSet;

use super::coordinator::{CHECK_INTERVAL, Coordinator, HOOK_DEADLINE, Record};
use super::monitor::FETCH_INTERVAL;
use super::site::Site;
use crate::operator::Operation;
use crate::options::{Nanos, between, chance};

/// How often the operator acts, in permille per second: ordinarily, and during another command or a stop.
const RATE: u64 = 30;
const BUSY_RATE: u64 = 80;

const STOP: WorkOperation = WorkOperation::Stop(WorkStop { since_unix: 0, overdue_unix: 3_600 });

/// A command whose client has not finished.
#[derive(Clone, Copy, Debug)]
struct Request {
    operation: WorkOperation,
    command_id: u64,
    sent_at: Nanos,
    /// The leader, and the number of leaderships that it had lost before.
    host: usize,
    losses: u64,
}

pub(super) struct Operator {
    rng: Rng,
    requests: Vec<Request>,
    /// The restarts that have succeeded, and by when the other voters must have heard of each.
    restarts: Vec<(Request, Nanos)>,
    /// The terms of the stops that have succeeded.
    stops: BTreeSet<u64>,
    stop_sent_at: Option<Nanos>,
    /// The kinds of outcome that have been checked.
    pub(super) outcomes: BTreeSet<String>,
}

impl Operator {
    /// Three outcomes each of `restart` and `start`, and two of `stop`.
    pub(super) const OUTCOME_KINDS: usize = 8;

    pub(super) fn new(seed: u64) -> Self {
        Self {
            rng: Rng::new(seed ^ 0x09e4_a704),
            requests: Vec::new(),
            restarts: Vec::new(),
            stops: BTreeSet::new(),
            stop_sent_at: None,
            outcomes: BTreeSet::new(),
        }
    }

    /// Draws the commands of one second.
    pub(super) fn act(&mut self, site: &mut Site) {
        let is_stopped = site.is_work_stopped();
        let rate = if is_stopped || !self.requests.is_empty() { BUSY_RATE } else { RATE };
        if !chance(&mut self.rng, rate) {
            return;
        }

        let host = self.rng.below(site.world.hosts.len() as u64) as usize;
        let operation = match self.rng.below(10) {
            0..4 if is_stopped => WorkOperation::Start,
            0..5 => WorkOperation::Restart,
            5 => WorkOperation::Start,
            6 | 7 => STOP,
            8 => return resume(site, host, Operation::Resume),
            _ => return resume(site, host, Operation::ClearFailures),
        };

        // A deployment may break `on_lose`, or repair it, and may run the command on several hosts.
        for machine in &mut work_mut(site).machines {
            machine.lose_hook_fails = chance(&mut self.rng, 200);
        }
        for _ in 0..between(&mut self.rng, 1, 3) {
            self.send(site, operation);
        }
    }

    /// Follows the advice of `status` about a stop and about failed hooks. Returns whether to try again.
    pub(super) fn clean_up(&mut self, site: &mut Site) -> bool {
        for host in 0..site.world.hosts.len() {
            work_mut(site).machines[host].lose_hook_fails = false;
            if site.monitor.infos[host].work.load().lose_hook_failure.is_some() {
                resume(site, host, Operation::ClearFailures);
            }
        }

        if site.is_work_stopped() && self.requests.is_empty() {
            self.send(site, WorkOperation::Start);
        }
        site.is_work_stopped() || !self.requests.is_empty()
    }

    fn send(&mut self, site: &mut Site, operation: WorkOperation) {
        let Some(host) = site.world.leader() else { return };
        let command = Command::Work(operation);
        let placement = site.monitor.infos[host].summary.work_placement.load_full();
        if WorkPolicy::reason_to_refuse(&command, &placement).is_some() {
            return;
        }

        let sent_at = site.world.now;
        site.timeline.note(sent_at, "operator", || format!("{operation:?} on host {host}"));
        work_mut(site).changed_at = Some(sent_at);
        if operation == STOP {
            self.stop_sent_at = Some(sent_at);
        }

        let losses = site.world.losses[host];
        let command_id = site.world.command(host, command);
        self.requests.push(Request { operation, command_id, sent_at, host, losses });
    }

    /// Polls for each outcome as a client does, and checks it.
    pub(super) fn check(&mut self, site: &mut Site) -> Result<(), String> {
        for request in core::mem::take(&mut self.requests) {
            // The client of a process that has ended gets no outcome from it.
            if site.monitor.restarted_at[request.host] > request.sent_at {
                continue;
            }
            let Some(record) = work(site).machines[request.host].record() else { continue };

            match record.replies.get(&request.command_id) {
                None => self.requests.push(request),
                Some(Reply::Refused(Refused::WorkCommandInProgress)) => {
                    self.send(site, request.operation);
                }
                Some(&Reply::Done { term, .. }) => self.check_run(site, record, request, term)?,
                Some(_) => {}
            }
        }

        for (request, _) in self.restarts.extract_if(.., |(_, due_at)| *due_at <= site.world.now) {
            check_failures_are_forgotten(site, request)?;
        }
        check_lose_hooks(work(site), &site.monitor.infos)
    }

    /// Checks the progress of a command that the leader has accepted in `term`.
    fn check_run(
        &mut self,
        site: &Site,
        record: &Record,
        request: Request,
        term: u64,
    ) -> Result<(), String> {
        let latest = site.monitor.infos[request.host].summary.work_run.load();
        let run = WorkRun::outcome_of(term, latest.as_deref().cloned());
        let is_true = if request.operation == STOP {
            self.stops.insert(term);
            is_true_of_stop(site, record, request, &run) || run.term > term
        } else {
            self.is_true_of_run(site, record, request, term, &run)
        };
        if !is_true {
            let terms = Vec::from_iter(record.terms.range(term..));
            return Err(format!("commands: {request:?} reports {run:?}, after {terms:?}"));
        }

        if run.state == RunState::Pending {
            if request.operation != STOP {
                self.requests.push(request);
            }
            return Ok(());
        }
        if run.state == RunState::Serving && request.operation == WorkOperation::Restart {
            self.restarts.push((request, site.world.now + 2 * FETCH_INTERVAL));
        }
        self.outcomes.insert(format!("{:?}: {:?}", request.operation, run.state));
        Ok(())
    }

    /// docs/reference/leader-work.md, "The `work` commands": the exit statuses of `restart` and `start`.
    fn is_true_of_run(
        &self,
        site: &Site,
        record: &Record,
        request: Request,
        term: u64,
        run: &WorkRun,
    ) -> bool {
        let work = work(site);
        let actual = record.terms.get(&run.term).copied().unwrap_or_default();
        match run.state {
            RunState::Serving => {
                let is_fresh = request.operation == WorkOperation::Start
                    || actual.started_at > request.sent_at;
                // `start` leaves a run alone, whose check counts as failing only after three attempts.
                let is_proven =
                    actual.proven_at.is_some_and(|at| at + 3 * CHECK_INTERVAL >= request.sent_at);
                is_fresh && is_proven && self.stops.range(term..=run.term).next().is_none()
            }
            RunState::Failed => {
                actual.has_failed
                    || work.lacks_work(request.host)
                    || has_lost_leadership(site, request)
                    || record.lose_hook_failed_at > Some(request.sent_at)
            }
            RunState::Stopped => self.stop_sent_at >= Some(request.sent_at),
            RunState::Pending => {
                let allowance =
                    HOOK_DEADLINE + work.spec.start_period + work.recovery_time(request.host);
                site.world.now < actual.started_at.max(request.sent_at) + allowance
                    || work.changed_at.is_some_and(|at| site.world.now < at + HOOK_DEADLINE)
            }
        }
    }
}

fn is_true_of_stop(site: &Site, record: &Record, request: Request, run: &WorkRun) -> bool {
    let has_failed = record.lose_hook_failed_at > Some(request.sent_at);
    let is_gone = site.world.programs.iter().all(Option::is_none);
    match run.state {
        RunState::Stopped => is_gone && !record.has_stray_run,
        RunState::Failed => {
            record.has_stray_run || has_failed || has_lost_leadership(site, request)
        }
        // A new leadership has no run to wait for, even if the runner has yet to report the previous one's end.
        RunState::Pending => is_gone && site.world.is_runner_stalled(request.host),
        RunState::Serving => false,
    }
}

/// Checks that no follower is still unhealthy after a restart, unless the cluster has changed since.
fn check_failures_are_forgotten(site: &Site, restart: Request) -> Result<(), String> {
    if site.changed_at >= restart.sent_at || has_lost_leadership(site, restart) {
        return Ok(());
    }

    for diagnosis in &site.monitor.diagnoses {
        if diagnosis.is_current
            && diagnosis.host != restart.host
            && let Some(why) = site.monitor.infos[diagnosis.host].unhealthy.load_full()
        {
            return Err(format!("commands: after {restart:?}, on {}, {why}", diagnosis.node));
        }
    }
    Ok(())
}

/// Checks that each node reports a failed `on_lose`, which `work stop` asks it for, exactly while it counts.
fn check_lose_hooks(work: &Coordinator, infos: &[NodeInfo]) -> Result<(), String> {
    for (machine, info) in work.machines.iter().zip(infos) {
        let Some(record) = machine.record() else { continue };
        let reported = &info.work.load().lose_hook_failure;
        if reported.is_some() != record.has_stray_run {
            return Err(format!(
                "commands: {} wrongly reports {reported:?} for on_lose",
                info.node
            ));
        }
    }
    Ok(())
}

fn has_lost_leadership(site: &Site, request: Request) -> bool {
    site.world.losses[request.host] != request.losses
}

fn resume(site: &mut Site, host: usize, operation: Operation) {
    let now = site.world.now;
    site.timeline.note(now, "operator", || format!("{operation:?} on host {host}"));
    // A voter that is no longer drained changes what the cluster owes its users.
    site.changed_at = now;
    site.world.operate(host, operation);
}

fn work(site: &Site) -> &Coordinator {
    site.coordinator.as_ref().expect("the site should have leader work")
}

fn work_mut(site: &mut Site) -> &mut Coordinator {
    site.coordinator.as_mut().expect("the site should have leader work")
}
