//! This machine as a candidate for a service: runs the address helpers and the health check, and
//! derives from them the condition that the session reports.
//!
//! All of this runs in `lock` rather than in the watchdog, which regards each of its descendants as
//! part of the command.

use core::cell::RefCell;
use core::convert::Infallible;
use core::future::pending;
use core::net::IpAddr;
use core::time::Duration;
use ringrift_client::api::Health;
use ringrift_client::session::{Condition, Config, Session};
use ringrift_p2p_address::{Problem, Refusal};
use ringrift_proto::rng::Rng;
use std::io;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{info, warn};

use super::addresses::{first_of, ips_of};
use super::relay;
use crate::compat::log_targets;
use crate::exit::Failure;
use crate::process::health_check::ServiceCheck;
use crate::process::timed_command::RunError;
use crate::process::virtual_ip::{self, Helper};
use crate::system::entropy::random_u64;
use crate::system::systemd::ServiceManager;
use crate::terminal::text::sanitize;

/// How long a command has to pass its health check for the first time.
pub(super) const START_PERIOD: Duration = Duration::from_secs(60);

/// How long a machine that failed to assign an address stays out of the queue. Without this delay,
/// machines that all fail would pass the lock around as fast as they can.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// A waiter asks for each address at this interval, plus a random part of [`REACH_JITTER`].
const REACH_INTERVAL: Duration = Duration::from_millis(4_500);
const REACH_JITTER: Duration = Duration::from_secs(1);

/// The number of unanswered requests in a row after which an address is unreachable.
const MAX_MISSES: u32 = 4;

/// How `--claim` has fared on this machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum ClaimState {
    /// The claim has succeeded, or none is due.
    #[default]
    Idle,
    Pending,
    /// The machine counts as failing for this reason.
    Failed(String),
    /// The claim has succeeded, but a repeat has failed for this reason. That moves nothing.
    RepeatFailed(String),
}

pub(super) struct Candidate {
    name: String,
    check: Option<ServiceCheck>,
    addresses: Vec<Address>,
    /// The health check's verdict, or `None` before the first one.
    verdict: watch::Sender<Option<Result<(), RunError>>>,
    /// Why the holder's attempt to assign an address has failed.
    assignment_problem: RefCell<Option<String>>,
    claim: RefCell<ClaimState>,
    is_claim_failing: watch::Sender<bool>,
    condition: watch::Sender<Condition>,
    /// The addresses for which this machine gets no reply while it waits.
    unreachable: watch::Sender<Vec<IpAddr>>,
    unit: ServiceManager,
    /// What `lock` is doing, for the unit's status text.
    activity: RefCell<String>,
}

struct Address {
    ip: IpAddr,
    /// Why this machine cannot hold the address.
    problem: watch::Receiver<Option<Problem>>,
    _helper: Helper,
}

impl Address {
    async fn start(ip: IpAddr) -> Result<Self, Failure> {
        let helper = Helper::spawn(ip).map_err(|error| match error.kind() {
            io::ErrorKind::PermissionDenied => Failure::usage(error.to_string()),
            _ => Failure::unavailable(error.to_string()),
        })?;
        let problem = virtual_ip::monitor(ip).await;
        // The helper has already removed what an earlier one may have left behind.
        match problem.borrow().as_ref().map(|problem| &problem.refusal) {
            Some(Refusal::AlreadyAssigned(_)) => {
                return Err(Failure::usage(format!(
                    "{ip} is already assigned to this machine, so it cannot move: choose an unused \
                     address, or stop whatever assigned it, such as keepalived, and remove it with \
                     `ip address del`"
                )));
            }
            Some(refusal @ Refusal::Broadcast(_)) => {
                return Err(Failure::usage(refusal.to_string()));
            }
            _ => {}
        }
        Ok(Self { ip, problem, _helper: helper })
    }
}

impl Candidate {
    /// Starts a helper for each address. A lock that is not a service has nothing to start.
    pub(super) async fn start(
        config: &Config,
        check: Option<ServiceCheck>,
    ) -> Result<Self, Failure> {
        let mut addresses = Vec::new();
        for &ip in ips_of(config) {
            addresses.push(Address::start(ip).await?);
        }
        let candidate = Self {
            name: config.name.clone(),
            check,
            addresses,
            verdict: watch::Sender::new(None),
            assignment_problem: RefCell::default(),
            claim: RefCell::default(),
            is_claim_failing: watch::Sender::new(false),
            condition: watch::Sender::new(Condition::default()),
            unreachable: watch::Sender::default(),
            unit: relay::reports_status().then(ServiceManager::from_env).unwrap_or_default(),
            activity: RefCell::new(format!("waiting for {}", config.name)),
        };
        candidate.update();
        candidate.show_status();
        Ok(candidate)
    }

    pub(super) fn condition(&self) -> watch::Receiver<Condition> {
        self.condition.subscribe()
    }

    /// Makes `session` report this machine's state with each request.
    pub(super) fn report_to(&self, session: &mut Session) {
        session.report(self.condition());
        session.report_unreachable(self.unreachable.subscribe());
        session.report_claim(self.is_claim_failing.subscribe());
    }

    pub(super) fn set_holding(&self, token: u64) {
        self.unreachable.send_if_modified(|ips| !core::mem::take(ips).is_empty());
        self.activity.replace(format!("holding {} with token {token}", self.name));
        self.show_status();
    }

    pub(super) fn set_waiting(&self) {
        self.activity.replace(format!("waiting for {}", self.name));
        self.show_status();
    }

    pub(super) fn set_assignment_problem(&self, problem: Option<String>) {
        self.assignment_problem.replace(problem);
        self.update();
    }

    pub(super) fn set_claim(&self, state: ClaimState) {
        let is_failing = matches!(state, ClaimState::Failed(_) | ClaimState::RepeatFailed(_));
        self.is_claim_failing.send_replace(is_failing);
        self.claim.replace(state);
        self.update();
    }

    pub(super) fn has_failed_claim(&self) -> bool {
        matches!(*self.claim.borrow(), ClaimState::Failed(_))
    }

    /// Forgets a failed assignment after [`RETRY_DELAY`], and then tracks whether the addresses are
    /// reachable. Poll this while waiting for the lock.
    pub(super) async fn stand_by(&self) -> Infallible {
        sleep(RETRY_DELAY).await;
        self.set_assignment_problem(None);
        first_of(self.addresses.iter().map(|address| self.watch_reachability(address.ip))).await
    }

    /// This does not affect the condition, because either machine may be at fault. It also runs
    /// while no machine holds the lock, which only the leader can tell at every moment.
    async fn watch_reachability(&self, ip: IpAddr) -> Infallible {
        let mut rng = Rng::new(random_u64().unwrap_or_default());
        let mut misses: u32 = 0;
        loop {
            let interval = sleep(REACH_INTERVAL + rng.duration_below(REACH_JITTER));
            let is_missed = virtual_ip::gets_reply(ip).await == Some(false);
            misses = if is_missed { misses.saturating_add(1) } else { 0 };
            let was_unreachable = self.unreachable.borrow().contains(&ip);
            if misses >= MAX_MISSES && !was_unreachable {
                warn!(target: log_targets::CANDIDATE, lock = %self.name, %ip, "the address is unreachable from this machine");
                self.unreachable.send_modify(|ips| ips.push(ip));
            } else if misses == 0 && was_unreachable {
                info!(target: log_targets::CANDIDATE, lock = %self.name, %ip, "the address is no longer unreachable");
                self.unreachable.send_modify(|ips| ips.retain(|other| *other != ip));
            }
            interval.await;
        }
    }

    /// Runs the health check, if there is one, until this future is dropped.
    pub(super) async fn watch_health(&self, start_period: Duration) -> Infallible {
        let Some(check) = &self.check else { return pending().await };
        let publish = |verdict: Result<(), RunError>| {
            let passed = self.verdict.borrow().as_ref().map(Result::is_ok);
            match &verdict {
                _ if passed == Some(verdict.is_ok()) => {}
                Ok(()) => {
                    info!(target: log_targets::CANDIDATE, lock = %self.name, "health check is passing")
                }
                Err(error) => {
                    warn!(target: log_targets::CANDIDATE, lock = %self.name, reason = error.to_string(), "health check is failing");
                }
            }
            self.verdict.send_replace(Some(verdict));
            self.update();
        };
        check.watch(&self.name, start_period, publish).await
    }

    /// Waits for the first verdict of the health check, if there is one.
    pub(super) async fn wait_until_checked(&self) {
        if self.check.is_some() {
            let _ = self.verdict.subscribe().wait_for(Option::is_some).await;
        }
    }

    /// Tracks whether each address could be held, until this future is dropped.
    pub(super) async fn watch_addresses(&self) -> Infallible {
        let monitors = self.addresses.iter().map(|address| async {
            let mut problem = address.problem.clone();
            while problem.changed().await.is_ok() {
                self.update();
            }
            pending().await
        });
        first_of(monitors).await
    }

    /// Derives the condition, and publishes it if it has changed.
    fn update(&self) {
        let problem = self.addresses.iter().find_map(|address| address.problem.borrow().clone());
        let problem = problem.map(|problem| problem.to_string());
        let problem = problem.or_else(|| self.assignment_problem.borrow().clone());
        let (health, reason) = match (problem, &*self.verdict.borrow()) {
            (Some(problem), _) => (Health::Unable, Some(problem)),
            (None, Some(Err(error))) => (Health::Failing, Some(error.reason.clone())),
            (None, Some(Ok(()))) => (Health::Passing, None),
            (None, None) => (Health::Unchecked, None),
        };
        let (health, reason) = match self.claim.borrow().clone() {
            ClaimState::Pending if health.is_healthy() => (Health::Unchecked, None),
            ClaimState::Failed(reason) if health.is_healthy() => (Health::Failing, Some(reason)),
            ClaimState::RepeatFailed(reason) if health.is_healthy() => (health, Some(reason)),
            _ => (health, reason),
        };
        let condition = Condition { health, reason };
        if *self.condition.borrow() == condition {
            return;
        }
        if health == Health::Unable {
            warn!(target: log_targets::CANDIDATE, lock = %self.name, reason = condition.reason, "unable to hold the address");
        } else if self.condition.borrow().health == Health::Unable {
            info!(target: log_targets::CANDIDATE, lock = %self.name, "able to hold the address again");
        }
        self.condition.send_replace(condition);
        self.show_status();
    }

    fn show_status(&self) {
        let activity = self.activity.borrow();
        match &self.condition.borrow().reason {
            Some(reason) => {
                self.unit.set_status(&format!("{activity}; unhealthy: {}", sanitize(reason)));
            }
            None => self.unit.set_status(&activity),
        }
    }
}
