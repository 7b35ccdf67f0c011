//! Runs a health check periodically, for the node or for `lock --health`.
//!
//! This module only reports results. The caller interprets them, since a check of a service that
//! only the leader or the lock's holder runs is expected to fail elsewhere.

use arc_swap::{ArcSwap, ArcSwapOption};
use core::net::IpAddr;
use core::time::Duration;
use ringrift_proto::time::Instant;
use ringrift_wire::NodeId;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::thread;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::config::{HealthCheck, HealthUrl, Probe};
use crate::peer::endpoint;
use crate::process::timed_command::{RunError, TimedCommand};
use crate::process::{descendants, virtual_ip};
use crate::system::clock::{Clock as _, SystemClock};

/// The thresholds of `lock --health`, which are also the defaults of the node's check.
const SERVICE_RISE: u32 = 2;
const SERVICE_FALL: u32 = 3;

/// The results of a check so far.
#[derive(Debug, Default)]
pub struct CheckResults {
    pub status: ArcSwap<CheckStatus>,
    /// When the last successful run started.
    pub passed_at: ArcSwapOption<Instant>,
}

impl CheckResults {
    /// Publishes the result of the run that began at `started`.
    pub fn record(
        &self,
        streak: &mut Streak,
        schedule: Schedule,
        started: Instant,
        result: Result<(), String>,
    ) {
        if result.is_ok() {
            self.passed_at.store(Some(Arc::new(started)));
        }
        if let Some(status) = streak.record(schedule, &self.status.load(), started, result) {
            self.status.store(Arc::new(status));
        }
    }
}

/// The status of a check, after `rise` and `fall` are applied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum CheckStatus {
    /// Since the node started, the check has neither passed once nor failed `fall` times in a row.
    #[default]
    Pending,
    Passing,
    Failing {
        why: String,
        /// When the first of the latest `fall` consecutive failures started.
        since: Instant,
    },
}

/// The check of `lock --health`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceCheck {
    pub probe: ServiceProbe,
    /// The interval between runs, and the timeout of each.
    pub interval: Duration,
    /// Whether processes that a shell check leaves behind keep running.
    pub keeps_descendants: bool,
}

/// The test that a [`ServiceCheck`] performs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServiceProbe {
    /// Shell code, which must exit with status 0.
    Shell(String),
    /// A URL, which must respond with a status below 400.
    Http(HealthUrl),
}

impl ServiceCheck {
    /// Returns when the first run starts that is not within `start_period`. With a long interval, a
    /// service that has come up in time may not be seen to work before then.
    #[must_use]
    pub fn first_run_after(&self, start_period: Duration) -> Duration {
        self.interval.mul_f64(start_period.div_duration_f64(self.interval).ceil())
    }

    /// Runs the check until this future is dropped, and publishes each result that determines the
    /// service's health.
    ///
    /// Until the first success, failures are ignored during `start_period`, and a single one is
    /// enough afterwards, because the service has never been seen to work.
    pub async fn watch(
        &self,
        lock: &str,
        start_period: Duration,
        mut publish: impl FnMut(Result<(), RunError>),
    ) -> ! {
        let Self { probe, interval, keeps_descendants } = self;
        let schedule = Schedule { interval: *interval, rise: SERVICE_RISE, fall: SERVICE_FALL };
        let start_period_end = SystemClock.now() + start_period;

        let mut streak = Streak::default();
        let mut status = CheckStatus::Pending;
        let on_result = |started: Instant, result: Result<(), RunError>| {
            let summary = result.clone().map_err(|error| error.reason);
            let next = match (&status, summary) {
                (CheckStatus::Pending, Err(_)) if started < start_period_end => None,
                (CheckStatus::Pending, Err(why)) => {
                    Some(CheckStatus::Failing { why, since: started })
                }
                (_, summary) => streak.record(schedule, &status, started, summary),
            };
            if let Some(next) = next {
                status = next;
                publish(result);
            }
        };

        match probe {
            ServiceProbe::Shell(code) => {
                let variables = [("RINGRIFT_LOCK", lock)];
                let command = TimedCommand::shell(code, &variables, *interval, *keeps_descendants);
                repeat(*interval, async || command.run().await, on_result).await
            }
            ServiceProbe::Http(url) => {
                let check = async || Ok(check_http(url, *interval).await?);
                repeat(*interval, check, on_result).await
            }
        }
    }
}

/// The interval and thresholds of a check.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    interval: Duration,
    rise: u32,
    fall: u32,
}

impl From<&HealthCheck> for Schedule {
    fn from(check: &HealthCheck) -> Self {
        Self { interval: check.interval, rise: check.rise, fall: check.fall }
    }
}

/// Starts the configured health check on a thread that runs until the process exits. The check
/// pauses while `is_needed` is false.
///
/// # Errors
/// The thread cannot be created.
pub fn spawn(
    me: NodeId,
    check: HealthCheck,
    is_needed: watch::Receiver<bool>,
) -> io::Result<Arc<CheckResults>> {
    let schedule = Schedule::from(&check);
    let interval = check.interval;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    match check.probe {
        Probe::Command(argv) => {
            // A node with leader work is a subreaper, and so adopts whatever outlives a check.
            runtime.spawn(descendants::reap_leftovers());
            let command = TimedCommand::for_node(me, argv, interval);
            let check = async move || command.run().await.map_err(|error| error.to_string());
            spawn_periodic(runtime, schedule, is_needed, check)
        }
        Probe::Http(url) => {
            let check = async move || check_http(&url, interval).await;
            spawn_periodic(runtime, schedule, is_needed, check)
        }
    }
}

/// Starts checking that this machine is able to hold the virtual IP. Clients reach the leader at
/// that address.
///
/// # Errors
/// The thread cannot be created.
pub fn spawn_for_address(ip: IpAddr) -> io::Result<Arc<CheckResults>> {
    let state = Arc::<CheckResults>::default();
    let shared = Arc::clone(&state);
    let follow = async move {
        let mut problem = virtual_ip::monitor(ip).await;
        problem.mark_changed();
        while problem.changed().await.is_ok() {
            let why = problem.borrow_and_update().as_ref().map(ToString::to_string);
            let status = match why {
                Some(why) => CheckStatus::Failing { why, since: SystemClock.now() },
                None => CheckStatus::Passing,
            };
            shared.status.store(Arc::new(status));
        }
    };

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    thread::Builder::new().name("address".into()).spawn(move || runtime.block_on(follow))?;
    Ok(state)
}

/// Returns why this machine cannot currently hold the virtual IP, or `None` if it can.
#[must_use]
pub fn address_problem(ip: IpAddr) -> Option<String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    runtime.block_on(virtual_ip::check(ip)).err()
}

fn spawn_periodic(
    runtime: Runtime,
    schedule: Schedule,
    is_needed: watch::Receiver<bool>,
    check: impl AsyncFn() -> Result<(), String> + Send + 'static,
) -> io::Result<Arc<CheckResults>> {
    let state = Arc::<CheckResults>::default();
    let shared = Arc::clone(&state);
    thread::Builder::new()
        .name("health".into())
        .spawn(move || runtime.block_on(run(schedule, is_needed, check, &shared)))?;
    Ok(state)
}

async fn run(
    schedule: Schedule,
    mut is_needed: watch::Receiver<bool>,
    check: impl AsyncFn() -> Result<(), String>,
    state: &CheckResults,
) {
    while is_needed.wait_for(|&is_needed| is_needed).await.is_ok() {
        let mut streak = Streak::default();
        let on_result = |started, result| state.record(&mut streak, schedule, started, result);
        tokio::select! {
            _ = repeat(schedule.interval, &check, on_result) => {}
            _ = is_needed.wait_for(|&is_needed| !is_needed) => {}
        }

        // The last result would be stale by the time that the check is needed again.
        state.status.store(Arc::new(CheckStatus::Pending));
    }
}

/// Runs `check` once per `period`, and passes its start time and result to `on_result`.
async fn repeat<T>(
    period: Duration,
    check: impl AsyncFn() -> T,
    mut on_result: impl FnMut(Instant, T),
) -> ! {
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let started = SystemClock.now();
        on_result(started, check().await);
    }
}

/// The latest consecutive results of one kind.
#[derive(Debug, Default)]
pub struct Streak {
    successes: u32,
    /// Start times of at most `fall` failures.
    failures: VecDeque<Instant>,
}

impl Streak {
    /// Records a result, and returns the new status if there is one.
    fn record(
        &mut self,
        schedule: Schedule,
        status: &CheckStatus,
        started: Instant,
        result: Result<(), String>,
    ) -> Option<CheckStatus> {
        let Err(why) = result else {
            self.failures.clear();
            self.successes = self.successes.saturating_add(1);
            if matches!(status, CheckStatus::Failing { .. }) && self.successes < schedule.rise {
                return None;
            }
            return Some(CheckStatus::Passing);
        };

        self.successes = 0;
        self.failures.push_back(started);
        let since = if self.failures.len() >= schedule.fall as usize {
            self.failures.pop_front()?
        } else if let CheckStatus::Failing { since, .. } = status {
            *since
        } else {
            return None;
        };
        Some(CheckStatus::Failing { why, since })
    }
}

async fn check_http(url: &HealthUrl, time_limit: Duration) -> Result<(), String> {
    let display_url = url.redacted();
    match timeout(time_limit, endpoint::status_of(&url.uri)).await {
        Ok(Ok(status)) if status.as_u16() < 400 => Ok(()),
        Ok(Ok(status)) => Err(format!("{display_url} responded with {status}")),
        Ok(Err(error)) => Err(format!("{display_url}: {error}")),
        Err(_) => {
            Err(format!("{display_url} did not respond within {} s", time_limit.as_secs_f32()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: usize) -> Instant {
        Instant::ZERO + Duration::from_secs(second as u64)
    }

    /// The status after one result per second: `+` passes and `-` fails.
    fn verdict_after(results: &str) -> CheckStatus {
        let schedule = Schedule { interval: Duration::from_secs(1), rise: 2, fall: 3 };
        let (mut streak, mut status) = (Streak::default(), CheckStatus::default());
        for (second, result) in results.chars().enumerate() {
            let result = if result == '+' { Ok(()) } else { Err("down".to_owned()) };
            status = streak.record(schedule, &status, at(second), result).unwrap_or(status);
        }
        status
    }

    #[test]
    fn pending_until_the_first_success_or_fall_failures() {
        assert_eq!(verdict_after("--"), CheckStatus::Pending);
        assert_eq!(verdict_after("--+"), CheckStatus::Passing);
        assert_eq!(
            verdict_after("---"),
            CheckStatus::Failing { why: "down".to_owned(), since: at(0) }
        );
    }

    /// Checks a server that never responds, and returns the failure that the first run publishes.
    async fn first_failure(start_period: Duration) -> Option<RunError> {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://user:secret@{}/?secret", listener.local_addr().unwrap());
        let probe = ServiceProbe::Http(url.parse().unwrap());
        let check =
            ServiceCheck { probe, interval: Duration::from_secs(1), keeps_descendants: true };
        let mut failure = None;
        let watch = check.watch("web", start_period, |result| failure = result.err());
        let _ = timeout(Duration::from_millis(1_500), watch).await;
        failure
    }

    #[tokio::test(start_paused = true)]
    async fn first_failure_counts_only_after_the_start_period() {
        assert_eq!(first_failure(Duration::from_secs(60)).await, None);
        let error = first_failure(Duration::ZERO).await.unwrap().to_string();
        assert!(error.contains("127.0.0.1") && !error.contains("secret"), "{error}");
    }

    #[tokio::test]
    async fn failure_of_an_ambiguous_url_names_neither_host_nor_port() {
        // The port is reserved, but refuses connections.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let port = socket.local_addr().unwrap().port().to_string();
        let url = format!("http://admin:P@127.0.0.1:{port}#1@localhost/").parse().unwrap();
        let error = check_http(&url, Duration::from_secs(5)).await.unwrap_err();
        assert!(!error.contains("127.0.0.1") && !error.contains(&port), "{error}");
    }

    #[test]
    fn rise_and_fall_count_consecutive_results() {
        let failing = |second| CheckStatus::Failing { why: "down".to_owned(), since: at(second) };
        assert_eq!(verdict_after("+--+--"), CheckStatus::Passing);
        assert_eq!(verdict_after("+-----"), failing(3));
        assert_eq!(verdict_after("---+-+"), failing(0));
        assert_eq!(verdict_after("---++"), CheckStatus::Passing);
    }
}
