//! The leader's work: a program under `exec`, perhaps with an `on_gain` hook and a health check.
//!
//! The production [`Work`](crate::work) starts and stops the work of each term. This module models what
//! the work does in between, and reports that to `Work` and to the production [`WorkPolicy`].

use ringrift_p2p::internals::health::{CheckResults, HealthTracker, Streak, WorkStatus};
use ringrift_p2p::internals::http::NodeInfo;
use ringrift_p2p::internals::work::{Action, Hook, Observation, RunnerReport, WorkPolicy};
use ringrift_proto::node::{Command, Input, Output, Reply};
use ringrift_proto::rng::Rng;
use ringrift_proto::time::Instant;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::runs::{Run, Runs};
use super::service::{START_PERIOD, Server};
use crate::host::{CrashKind, Exchange, duration};
use crate::options::{MS, Nanos, SECOND, between, chance};
use crate::world::World;

/// The defaults of `hooks.deadline` and `health.interval`.
pub(super) const HOOK_DEADLINE: Nanos = 30 * SECOND;
pub(super) const CHECK_INTERVAL: Nanos = 5 * SECOND;

/// docs/reference/leader-work.md: the restart delays, the shortest run that is a recovery, the first hold-down after a
/// crash loop, and how long a failure as leader counts.
const MIN_RESTART_DELAY: Nanos = 250 * MS;
const MAX_RESTART_DELAY: Nanos = 30 * SECOND;
const MIN_RECOVERY_TIME: Nanos = 30 * SECOND;
const MIN_HOLD_DOWN: Nanos = 30 * SECOND;
const PENALTY: Nanos = 600 * SECOND;

/// docs/reference/leader-work.md: a program without a check must run for 10 s, by a clock that may be fast.
const SETTLING_TIME: Nanos = 9_900 * MS;

#[derive(Clone, Copy, Debug)]
pub(super) struct Spec {
    /// How long a healthy `on_gain` takes, if there is one.
    pub(super) hook_time: Option<Nanos>,
    pub(super) has_check: bool,
    /// How long a healthy program takes to come up.
    pub(super) start_time: Nanos,
    pub(super) start_period: Nanos,
    /// Whether a run that has hung stays so after the repair, until it is restarted.
    pub(super) stays_hung: bool,
    pub(super) restart_after: Option<Nanos>,
}

/// The circumstances in which a machine's work runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Environment {
    pub(super) server: Server,
    pub(super) hook_hangs: bool,
    /// The node was started with `run`, and has neither the hook nor the check.
    pub(super) lacks_work: bool,
}

#[derive(Default)]
pub(super) struct Machine {
    pub(super) environment: Environment,
    pub(super) lose_hook_fails: bool,
    runs: Runs,
    node: Option<Node>,
}

/// What has really happened under one process of a node.
#[derive(Debug, Default)]
pub(super) struct Record {
    pub(super) terms: BTreeMap<u64, TermRecord>,
    pub(super) replies: BTreeMap<u64, Reply>,
    pub(super) lose_hook_failed_at: Option<Nanos>,
    /// Whether the latest `on_lose` has failed, and no operator has attended to that.
    pub(super) has_stray_run: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TermRecord {
    pub(super) started_at: Nanos,
    /// When the program last passed its check or, without one, had been running for long enough.
    pub(super) proven_at: Option<Nanos>,
    /// Whether the hook or the program has hung, or the program has exited.
    pub(super) has_failed: bool,
}

/// The state that lasts as long as a node's process.
struct Node {
    epoch: u64,
    has_work: bool,
    /// The term whose work was running or stopping at the last step.
    work_term: Option<u64>,
    policy: WorkPolicy,
    record: Record,
    results: Arc<CheckResults>,
    streak: Streak,
    next_check_at: Nanos,
    term: Option<Term>,
    /// The longest hold-down that the terms which have failed so far can have earned.
    hold_down: Nanos,
    barred_until: Nanos,
    /// Whether only the health check failed when this node last led.
    is_barred_by_check: bool,
}

/// The work of one term.
#[derive(Clone, Copy)]
struct Term {
    started_at: Nanos,
    hook_hangs: bool,
    /// When the current run began, or the next one will.
    run_starts_at: Option<Nanos>,
    restart_delay: Nanos,
    /// The consecutive failures since the program last recovered.
    failures: usize,
    /// When the check last passed.
    passed_at: Option<Nanos>,
    /// Whether the check may have failed for long enough to count.
    has_failed_check: bool,
    /// Whether the current run will never respond again.
    is_stuck: bool,
}

pub(super) struct Coordinator {
    pub(super) spec: Spec,
    pub(super) machines: Vec<Machine>,
    /// When a user last got a response, and when one last got none.
    pub(super) worked_at: Nanos,
    pub(super) failed_at: Nanos,
    /// When a fault of the work last began or ended.
    pub(super) changed_at: Option<Nanos>,
}

impl Coordinator {
    pub(super) fn draw(world: &World, rng: &mut Rng) -> Self {
        let has_check = chance(rng, 600);
        let start_period =
            if has_check && chance(rng, 200) { 3 * START_PERIOD } else { START_PERIOD };
        let hook_time = chance(rng, 500).then(|| between(rng, 0, 10 * SECOND));
        let slowest_start = start_period - hook_time.unwrap_or(0) - 2 * CHECK_INTERVAL;
        let start_time = match rng.below(3) {
            _ if !has_check => 0,
            0 => slowest_start,
            _ => between(rng, 0, slowest_start),
        };
        let stays_hung = has_check && chance(rng, 300);
        let spec = Spec {
            hook_time,
            has_check,
            start_time,
            start_period,
            stays_hung,
            restart_after: None,
        };

        let lacking_rate = [0, 0, 250, 400][rng.below(4) as usize];
        let mut machines = Vec::new();
        for _ in &world.hosts {
            let mut machine = Machine::default();
            machine.environment.lacks_work = chance(rng, lacking_rate);
            machines.push(machine);
        }
        Self { spec, machines, worked_at: 0, failed_at: 0, changed_at: None }
    }

    /// Returns the settings that describe the work of `host`.
    pub(super) fn settings(&self, host: usize) -> String {
        let mut settings = String::new();
        if self.lacks_work(host) {
            return settings;
        }
        if self.spec.hook_time.is_some() {
            settings += "hooks: {on_gain: [prepare]}\n";
        }
        if self.spec.has_check {
            let seconds = self.spec.start_period / SECOND;
            settings += &format!("health: {{command: [check], start_period: {seconds}s}}\n");
        }
        if let Some(delay) = self.spec.restart_after {
            settings += &format!("health.restart_after: {}s\n", delay / SECOND);
        }
        settings
    }

    pub(super) fn lacks_work(&self, host: usize) -> bool {
        self.machines[host].environment.lacks_work
    }

    pub(super) fn has_hung_run(&self) -> bool {
        self.machines.iter().any(Machine::hangs)
    }

    /// Returns the failed runs on all machines that began after `since`, oldest first.
    pub(super) fn failed_runs(&self, since: Nanos) -> Vec<Run> {
        let mut runs = Vec::new();
        for machine in &self.machines {
            runs.extend(machine.runs.streak(since));
        }
        runs.sort_by_key(|run: &Run| run.ended_at);
        runs
    }

    /// Returns how long a run on `leader` must last to end any report of earlier failures.
    pub(super) fn recovery_time(&self, leader: usize) -> Nanos {
        let mut time = self.machines[leader].recovery_time();
        // A handover can overtake the summary that describes the last run.
        for run in self.failed_runs(0).iter().rev().take(2) {
            time = time.max(run.recovery_time(MIN_RECOVERY_TIME));
        }
        time
    }

    /// Restarts each node that lacks the work with it, as the warning advises.
    pub(super) fn install_everywhere(&mut self, world: &mut World) {
        for (host, machine) in self.machines.iter_mut().enumerate() {
            if core::mem::take(&mut machine.environment.lacks_work) {
                world.crash(host, CrashKind::Killed);
                world.start(host);
                self.changed_at = Some(world.now);
            }
        }
    }

    /// Runs the work on every machine, and then sends a user's request.
    pub(super) fn step(&mut self, world: &mut World, infos: &[NodeInfo]) {
        for (host, machine) in self.machines.iter_mut().enumerate() {
            machine.step(world, host, self.spec, &infos[host]);
        }
        if self.machines.iter().any(|machine| machine.responds(world.now, self.spec)) {
            self.worked_at = world.now;
        } else {
            self.failed_at = world.now;
        }
    }
}

impl Machine {
    fn term(&self) -> Option<Term> {
        self.node.as_ref()?.term
    }

    fn responds(&self, now: Nanos, spec: Spec) -> bool {
        let Some(started_at) = self.term().and_then(|term| term.run_starts_at) else {
            return false;
        };
        now >= started_at + spec.start_time && !self.hangs()
    }

    pub(super) fn record(&self) -> Option<&Record> {
        Some(&self.node.as_ref()?.record)
    }

    pub(super) fn hangs(&self) -> bool {
        self.environment.server == Server::Hangs || self.term().is_some_and(|term| term.is_stuck)
    }

    /// Returns whether three consecutive runs have failed in this term, without a recovery since.
    pub(super) fn keeps_failing(&self) -> bool {
        self.term().is_some_and(|term| term.failures >= 3)
    }

    /// Returns until when a failure as leader may keep this machine from relieving another one.
    pub(super) fn barred_until(&self) -> Nanos {
        self.node.as_ref().map_or(0, |node| node.barred_until)
    }

    pub(super) fn is_barred_by_check(&self) -> bool {
        self.node.as_ref().is_some_and(|node| node.is_barred_by_check)
    }

    fn recovery_time(&self) -> Nanos {
        self.runs.recovery_time(MIN_RECOVERY_TIME)
    }

    fn step(&mut self, world: &mut World, host: usize, spec: Spec, info: &NodeInfo) {
        let Some(process) = &world.hosts[host].process else {
            self.node = None;
            return;
        };
        self.node.take_if(|node| node.epoch != process.epoch);
        let has_work = !self.environment.lacks_work;
        let node = self.node.get_or_insert_with(|| Node::new(process.epoch, has_work, info));
        node.pass_exchanges(world, host);
        if !has_work {
            return node.report(world, host, info);
        }

        node.run_lose_hook(world, host, self.lose_hook_fails);
        node.follow_leadership(world, host, self.environment);
        node.run_hook(world, host, spec);
        self.run_program(world, host, spec);

        let responds = self.responds(world.now, spec);
        let hangs = self.hangs();
        if let Some(node) = &mut self.node {
            node.run_check(world, host, responds, info);
            if spec.has_check
                && let Some(term) = &mut node.term
            {
                term.has_failed_check |= self.environment.server == Server::Hangs
                    || world.now >= term.passed_at.unwrap_or(term.started_at) + spec.start_period;
            }
            node.record_term(world, host, spec, hangs);
            node.report(world, host, info);
        }
    }

    fn run_program(&mut self, world: &mut World, host: usize, spec: Spec) {
        let now = world.now;
        let recovery_time = self.recovery_time();
        let Some(Node { term: Some(term), work_term: Some(number), .. }) = &mut self.node else {
            return;
        };
        let Some(started_at) = term.run_starts_at else { return };
        let Some(run_time) = now.checked_sub(started_at) else { return };
        if work_status(world, host).exits.run_started_at.is_none() {
            world.report_to_work(host, RunnerReport::CommandStarted { term: *number });
        }
        term.is_stuck |= spec.stays_hung && self.environment.server == Server::Hangs;
        if term.failures >= 3 && run_time >= recovery_time {
            term.failures = 0;
        }
        if !matches!(self.environment.server, Server::CrashesAfter(time) if run_time >= time) {
            return;
        }

        self.runs.record(Run { host, started_at, ended_at: now, has_failed: true });
        term.failures = self.runs.streak(term.started_at).count().min(term.failures + 1);
        term.is_stuck = false;
        if run_time >= MAX_RESTART_DELAY {
            term.restart_delay = 0;
        }
        term.restart_delay = (2 * term.restart_delay).clamp(MIN_RESTART_DELAY, MAX_RESTART_DELAY);
        term.run_starts_at = Some(now + term.restart_delay);
        let (ran, pause) = (duration(run_time), duration(term.restart_delay));
        let report = RunnerReport::CommandRestarts { term: *number, code: 1, ran, pause };
        world.report_to_work(host, report);
    }
}

impl Node {
    fn new(epoch: u64, has_work: bool, info: &NodeInfo) -> Self {
        let results = Arc::<CheckResults>::default();
        let check = info.config.health.as_ref().map(|check| (check, Arc::clone(&results)));
        Self {
            epoch,
            has_work,
            work_term: None,
            policy: WorkPolicy::new(HealthTracker::new(check, has_work, None)),
            record: Record::default(),
            results,
            streak: Streak::default(),
            next_check_at: 0,
            term: None,
            hold_down: 0,
            barred_until: 0,
            is_barred_by_check: false,
        }
    }

    /// Shows the policy what the node has received and emitted since the last step.
    fn pass_exchanges(&mut self, world: &mut World, host: usize) {
        let Some(process) = &mut world.hosts[host].process else { return };
        for exchange in process.exchanges.replace(Vec::new()).unwrap_or_default() {
            match exchange {
                Exchange::Command { command_id, command } => {
                    self.policy.on_command(command_id, &command);
                    if matches!(command, Command::Resume | Command::ClearFailures) {
                        self.record.has_stray_run = false;
                        if let Some(term) = &mut self.term {
                            term.failures = 0;
                        }
                    }
                }
                Exchange::Output { at, output } => {
                    self.policy.on_output(at, &output);
                    if let Output::Reply { command_id, reply } = output {
                        self.record.replies.insert(command_id, reply);
                    }
                }
            }
        }
        self.run_actions(world, host);
    }

    /// Finishes `on_lose` if the world has ended the work of a term.
    fn run_lose_hook(&mut self, world: &World, host: usize, fails: bool) {
        if self.work_term.is_none() || self.work_term == work_status(world, host).term {
            return;
        }

        self.record.has_stray_run = fails;
        if fails {
            self.record.lose_hook_failed_at = Some(world.now);
        }
        let failure = fails.then(|| "the on_lose hook exited with status 1".to_owned());
        self.policy.on_report(&RunnerReport::HookFinished { hook: Hook::Lose, failure }, None);
    }

    fn record_term(&mut self, world: &World, host: usize, spec: Spec, hangs: bool) {
        let (Some(number), Some(term)) = (self.work_term, self.term) else { return };
        let now = world.now;
        let has_exited = work_status(world, host).exits.last.is_some();
        let record = self.record.terms.entry(number).or_default();
        record.started_at = term.started_at;
        record.has_failed |= hangs || term.hook_hangs || has_exited;

        let is_proven = if spec.has_check {
            term.passed_at == Some(now)
        } else {
            term.run_starts_at.is_some_and(|at| now >= at + SETTLING_TIME)
        };
        if is_proven {
            record.proven_at = Some(now);
        }
    }

    /// Begins and ends the work of a term when `Work` does.
    fn follow_leadership(&mut self, world: &World, host: usize, environment: Environment) {
        let status = work_status(world, host);
        let previous = core::mem::replace(&mut self.work_term, status.term);
        if previous != status.term || status.is_stopping {
            self.end_term(world.now);
        }
        if previous == status.term {
            return;
        }

        if status.term.is_some() && !status.is_stopping {
            self.term = Some(Term {
                started_at: world.now,
                hook_hangs: environment.hook_hangs,
                run_starts_at: None,
                restart_delay: 0,
                failures: 0,
                passed_at: None,
                has_failed_check: false,
                is_stuck: false,
            });
        }
    }

    /// Ends the work, and computes the bar that the manual allows for the way in which it has ended.
    fn end_term(&mut self, now: Nanos) {
        let Some(term) = self.term.take() else { return };
        if term.failures >= 3 || term.has_failed_check {
            self.hold_down = (2 * self.hold_down).clamp(MIN_HOLD_DOWN, PENALTY);
        }
        if term.failures >= 3 {
            self.barred_until = now + self.hold_down;
            self.is_barred_by_check = false;
        } else if term.has_failed_check || term.hook_hangs {
            self.barred_until = now + PENALTY;
            self.is_barred_by_check = !term.hook_hangs;
        }
    }

    fn run_hook(&mut self, world: &mut World, host: usize, spec: Spec) {
        let Some(term) = &mut self.term else { return };
        let length = if term.hook_hangs { HOOK_DEADLINE } else { spec.hook_time.unwrap_or(0) };
        if term.run_starts_at.is_some() || world.now < term.started_at + length {
            return;
        }

        let number = self.work_term.expect("the hook should belong to a term");
        let report = if term.hook_hangs {
            self.end_term(world.now);
            let why = "the on_gain hook was killed at its deadline".to_owned();
            RunnerReport::Failed { term: number, why }
        } else {
            term.run_starts_at = Some(world.now);
            RunnerReport::Prepared { term: number }
        };
        self.policy.on_report(&report, Some(number));
        world.report_to_work(host, report);
    }

    fn run_check(&mut self, world: &World, host: usize, passes: bool, info: &NodeInfo) {
        let Some(check) = &info.config.health else { return };
        if world.now >= self.next_check_at {
            self.next_check_at = world.now + CHECK_INTERVAL;
            if passes && let Some(term) = &mut self.term {
                term.passed_at = Some(world.now);
            }
            let result = if passes { Ok(()) } else { Err("timed out".to_owned()) };
            self.results.record(&mut self.streak, check.into(), local_time(world, host), result);
        }
    }

    /// Lets the policy judge the work.
    fn report(&mut self, world: &mut World, host: usize, info: &NodeInfo) {
        let observation = Observation {
            is_leader: world.leader() == Some(host),
            is_worker: false,
            is_work_stopped: knows_of_stop(world, host),
            work: if self.has_work { work_status(world, host) } else { WorkStatus::default() },
            placement: &info.summary.work_placement.load(),
            lacks_address: false,
        };
        self.policy.update(local_time(world, host), observation);
        self.policy.publish(info);
        self.run_actions(world, host);
    }

    fn run_actions(&mut self, world: &mut World, host: usize) {
        while let Some(action) = self.policy.poll_action() {
            match action {
                Action::Report(fact) => world.feed(host, Input::Fact(fact)),
                Action::ForgetExits => {
                    if let Some(driver) = world.work_driver(host) {
                        driver.work.forget_exits();
                    }
                }
                // These only feed counters and messages.
                Action::RecordFailure { .. } | Action::CountRestart => {}
            }
        }
    }
}

pub(super) fn knows_of_stop(world: &World, host: usize) -> bool {
    let process = world.hosts[host].process.as_ref();
    process.is_some_and(|process| process.node.core().voters().work_stop.is_some())
}

fn work_status(world: &World, host: usize) -> WorkStatus {
    let driver = world.hosts[host].process.as_ref().and_then(|process| process.work.as_ref());
    driver.map(|driver| driver.work.status()).unwrap_or_default()
}

fn local_time(world: &World, host: usize) -> Instant {
    world.hosts[host].clock.local(world.now)
}
