//! Runs a [`Candidate`]: observes the events, and carries out the actions.
//!
//! All of this runs in `lock` rather than in the watchdog, which regards each of its descendants as
//! part of the command.

use core::pin::pin;
use core::time::Duration;
use ringrift_client::session::{CandidateReport, Condition, Config, Grant, Session};
use ringrift_proto::time::Instant;
use tokio::sync::{mpsc, watch};
use tracing::{info, warn};

use super::Options;
use super::addresses::{first_of, ips_of};
use super::candidate::{Action, Candidate, End, Event, Notice, Parts};
use super::claim::ClaimRunner;
use super::monitor::{AddressMonitor, probe};
use super::node::NodeTracker;
use super::relay;
use super::task::Task;
use super::watchdog::STOP_GRACE;
use crate::exit::Failure;
use crate::process::health_check::ServiceCheck;
use crate::system::clock::{Clock as _, SystemClock, Timer, sleep_duration};
use crate::system::systemd::ServiceManager;
use crate::telemetry::log_targets::{CANDIDATE, CLAIM};
use crate::terminal::text::sanitize;

/// A candidate and its inputs, which make progress only while [`Driver::step`] is polled.
pub(super) struct Driver<'a> {
    config: &'a Config,
    node: &'a NodeTracker,
    candidate: Candidate,
    timer: Timer,
    check: Option<&'a ServiceCheck>,
    checks: Task<'a, !>,
    probes: Task<'a, !>,
    /// Carries the results of `checks` and `probes` to `results`.
    publisher: mpsc::UnboundedSender<Event>,
    results: mpsc::UnboundedReceiver<Event>,
    claim: ClaimRunner<'a>,
    addresses: AddressMonitor,
    report: watch::Sender<CandidateReport>,
    /// Why the candidate has given up the lock, until the caller takes it.
    end: Option<End>,
    unit: ServiceManager,
    /// What `lock` is doing, for the unit's status text.
    activity: String,
}

impl<'a> Driver<'a> {
    /// Starts a helper for each address. A lock that is not a service has nothing to start.
    pub(super) async fn start(
        config: &'a Config,
        options: &'a Options,
        node: &'a NodeTracker,
    ) -> Result<Self, Failure> {
        let addresses = AddressMonitor::start(ips_of(config), &config.node).await?;
        let (publisher, results) = mpsc::unbounded_channel();
        let mut driver = Self {
            config,
            node,
            candidate: Candidate::new(parts(config, options)),
            timer: Timer::new()?,
            check: options.check.as_ref(),
            checks: Task::default(),
            probes: Task::default(),
            publisher,
            results,
            claim: ClaimRunner::new(config, node, options.claim.as_deref().unwrap_or_default()),
            addresses,
            report: watch::Sender::default(),
            end: None,
            unit: if relay::reports_status() {
                ServiceManager::from_env()
            } else {
                ServiceManager::default()
            },
            activity: format!("waiting for {}", config.name),
        };

        driver.handle(Event::AddressProblem(driver.addresses.problem()));
        driver.show_status();
        Ok(driver)
    }

    pub(super) const fn node(&self) -> &'a NodeTracker {
        self.node
    }

    pub(super) const fn report(&self) -> &CandidateReport {
        self.candidate.report()
    }

    pub(super) const fn condition(&self) -> &Condition {
        &self.candidate.report().condition
    }

    /// Makes `session` send the candidate's report with each request.
    pub(super) fn report_to(&self, session: &mut Session) {
        session.report_candidate(self.report.subscribe());
    }

    /// Starts the health check, if there is one. See [`ServiceCheck::watch`] for `start_period`.
    pub(super) fn start_checks(&mut self, start_period: Duration) {
        let Some(check) = self.check else { return };
        let publisher = self.publisher.clone();
        let publish = move |verdict| _ = publisher.send(Event::Checked(verdict));
        self.checks.start(check.watch(&self.config.name, start_period, publish));
    }

    pub(super) fn stop_checks(&mut self) {
        self.checks.stop();
    }

    /// Passes an event to the candidate, and carries out its actions.
    pub(super) fn handle(&mut self, event: Event) {
        for action in self.candidate.handle(SystemClock.now(), event) {
            match action {
                Action::Report(report) => {
                    if self.report.send_replace(report).condition != *self.condition() {
                        self.show_status();
                    }
                }
                Action::StartProbes => self.start_probes(),
                Action::StopProbes => self.probes.stop(),
                Action::PrepareClaim { token, time_limit } => self.claim.prepare(token, time_limit),
                Action::StartClaim => self.claim.start(),
                Action::StopClaim => self.claim.stop(),
                Action::GiveUp(end) => self.end = Some(end),
                Action::Log(notice) => log(&self.config.name, notice),
            }
        }
    }

    pub(super) fn handle_grant(&mut self, &Grant { token, deadline, yields, .. }: &Grant) {
        self.handle(Event::Granted { token, deadline: Instant::ZERO + deadline, yields });
    }

    /// Returns why the lock must be given up, once the candidate has decided so.
    pub(super) const fn take_end(&mut self) -> Option<End> {
        self.end.take()
    }

    /// Waits for one event, and handles it. This is cancel safe.
    pub(super) async fn step(&mut self) {
        let deadline = self.candidate.next_deadline();
        let delay = sleep_duration(SystemClock.now(), deadline);
        let event = tokio::select! {
            biased;
            _ = self.timer.sleep(delay), if deadline.is_some() => Event::Tick,
            Some(event) = self.results.recv() => event,
            () = self.addresses.changed() => Event::AddressProblem(self.addresses.problem()),
            event = self.claim.finished() => event.unwrap_or(Event::Tick),
            never = self.checks.finished() => never,
            never = self.probes.finished() => never,
        };
        self.handle(event);
    }

    /// Handles events while `work` runs.
    pub(super) async fn run_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                output = &mut work => return output,
                () = self.step() => {}
            }
        }
    }

    /// Handles events until this machine [may wait](Candidate::may_wait) for the lock.
    pub(super) async fn run_until_ready(&mut self) {
        while !self.candidate.may_wait() {
            self.step().await;
        }
    }

    /// Handles events until [`Self::take_end`] has a result. This is cancel safe.
    pub(super) async fn run_until_given_up(&mut self) {
        while self.end.is_none() {
            self.step().await;
        }
    }

    /// Handles events until a claim that was stopped has exited.
    pub(super) async fn run_until_claim_exits(&mut self) {
        while self.claim.is_busy() {
            self.step().await;
        }
    }

    pub(super) fn show_holding(&mut self, token: u64) {
        self.activity = format!("holding {} with token {token}", self.config.name);
        self.show_status();
    }

    pub(super) fn show_waiting(&mut self) {
        self.activity = format!("waiting for {}", self.config.name);
        if self.node.is_unreachable() {
            self.activity += &format!("; the node at {} is unreachable", self.node.address());
        }
        self.show_status();
    }

    fn show_status(&self) {
        let activity = &self.activity;
        match &self.condition().reason {
            Some(reason) => {
                self.unit.set_status(&format!("{activity}; unhealthy: {}", sanitize(reason)));
            }
            None => self.unit.set_status(activity),
        }
    }

    fn start_probes(&mut self) {
        let publisher = self.publisher.clone();
        let probes = ips_of(self.config).iter().map(move |&ip| {
            let publisher = publisher.clone();
            probe(ip, move |is_missed| _ = publisher.send(Event::Probed { ip, is_missed }))
        });
        self.probes.start(first_of(probes));
    }
}

fn parts(config: &Config, options: &Options) -> Parts {
    let mut parts = Parts {
        has_command: !options.command.is_empty(),
        has_check: options.check.is_some(),
        has_claim: options.claim.is_some(),
        ..Parts::default()
    };

    if parts.has_claim {
        parts.start_timeout = options.claim_timeout;
    }
    if parts.has_command {
        parts.stop_timeout = config.grace.unwrap_or(STOP_GRACE);
        if let Some(check) = &options.check {
            parts.start_timeout = check.first_run_after(relay::START_PERIOD);
        }
    }
    parts
}

fn log(lock: &str, notice: Notice) {
    match notice {
        Notice::CheckPassing => info!(target: CANDIDATE, %lock, "health check is passing"),
        Notice::CheckFailing(error) => {
            warn!(target: CANDIDATE, %lock, reason = error.to_string(), "health check is failing");
        }
        Notice::Unable(reason) => {
            warn!(target: CANDIDATE, %lock, reason, "unable to hold the address");
        }
        Notice::Able => info!(target: CANDIDATE, %lock, "able to hold the address again"),
        Notice::Unreachable(ip) => {
            warn!(target: CANDIDATE, %lock, %ip, "the address is unreachable from this machine");
        }
        Notice::Reachable(ip) => {
            info!(target: CANDIDATE, %lock, %ip, "the address is no longer unreachable");
        }
        Notice::ClaimSucceeded => info!(target: CLAIM, %lock, "claim succeeded"),
        Notice::ClaimFailed(error) => {
            warn!(target: CLAIM, %lock, reason = error.to_string(), "claim failed");
        }
    }
}
