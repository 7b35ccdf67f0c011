//! Runs the holder, and acquires the lock for a command.

use core::time::Duration;
use nix::sys::signal::Signal;
use ringrift_client::api::ErrorCode;
use ringrift_client::session::{AcquireError, Acquired, Config, Grant, Limits, Session, Waiting};
use std::ffi::OsString;

use super::candidate::Candidate;
use super::claim::Claimer;
use super::notify::Notifier;
use super::outcome::{
    exit_for_ending, exit_for_signal, not_acquired, note, request_failure, skipped,
};
use super::relay::{self, Launch, RELAYED, SpareWatchdog};
use super::wait_display::WaitDisplay;
use super::watchdog::signals::SignalQueue;
use super::watchdog::{Ending, KillMode};
use super::{history, hold, short_ttl};
use crate::exit::{Exit, Failure};
use crate::node_client::block_on;
use crate::process::health_check::ServiceCheck;
use crate::telemetry::logs::{self, Format};

/// How long to wait for a node that may be starting.
const NODE_TIMEOUT: Duration = Duration::from_secs(60);

/// What to do with a lock, beyond what its session needs to know.
#[derive(Debug, Default)]
pub struct Options {
    /// How long to wait for the lock. `None` waits indefinitely.
    pub wait: Option<Duration>,
    /// The program and its arguments. If it is empty, this process holds the lock itself.
    pub command: Vec<OsString>,
    pub kill_mode: KillMode,
    pub check: Option<ServiceCheck>,
    /// The shell code of `--claim`.
    pub claim: Option<String>,
    /// The shell code of `--notify`.
    pub notify: Option<String>,
}

/// Acquires the lock, and holds it until the command has exited or, without a command, until a
/// termination signal arrives.
///
/// # Errors
/// See the exit statuses in the help of `lock` and `once`.
pub fn run(config: &Config, options: &Options) -> Result<Exit, Failure> {
    block_on(async {
        let signals = SignalQueue::new(&RELAYED)?;
        let logs = config.service.as_ref().map(|_| logs::init(Format::Text)).transpose();
        let _logs = logs.map_err(|error| Failure::usage(error.to_string()))?;
        let candidate = Candidate::start(config, options.check.clone()).await?;
        let work = async {
            if !options.command.is_empty() {
                loop {
                    if let Some(exit) = run_command(config, options, &candidate, &signals).await? {
                        return Ok(exit);
                    }
                    candidate.set_waiting();
                }
            }
            let notifier = Notifier::new(config, options.notify.as_deref());
            let claimer = Claimer::new(config, options.claim.as_deref(), &candidate);
            let hold = async {
                tokio::select! {
                    result = hold::run(config, options.wait, &candidate, &notifier, &claimer, &signals) => result,
                    never = candidate.watch_health(Duration::ZERO) => match never {},
                }
            };
            notifier.deliver_during(hold).await.map(exit_for_signal)
        };
        tokio::select! {
            result = work => result,
            never = candidate.watch_addresses() => match never {},
            never = short_ttl::warn(config) => match never {},
        }
    })?
}

pub(super) fn limits(wait: Option<Duration>) -> Limits {
    Limits { wait, connect: wait.map_or(NODE_TIMEOUT, |wait| wait.min(NODE_TIMEOUT)) }
}

/// Acquires the lock and runs the command.
///
/// Returns `None` if the caller should wait again, because the lock was handed over for want of an
/// address. A restarted `lock` would have a new helper, which knows nothing of a duplicate address,
/// so the lock would circle among the machines.
async fn run_command(
    config: &Config,
    options: &Options,
    candidate: &Candidate,
    signals: &SignalQueue,
) -> Result<Option<Exit>, Failure> {
    let wait = options.wait;
    let mut session = Session::new(config.clone())?;
    if config.service.is_some() {
        candidate.report_to(&mut session);
    }
    let mut display = WaitDisplay::new(config);
    let mut spare = None;
    let on_wait = |waiting: &Waiting| {
        display.update(waiting);
        // This shortens the handover. Most waiters for a job never run it.
        if spare.is_none() && config.job.is_none() {
            spare = SpareWatchdog::spawn().ok();
        }
    };
    let acquired = tokio::select! {
        biased;
        signal = termination(signals) => Err(signal),
        acquired = session.acquire(limits(wait), on_wait) => Ok(acquired),
        never = candidate.stand_by() => match never {},
    };
    drop(display);
    match acquired {
        Ok(Ok(Acquired::Held(Grant { token, .. }))) => {
            candidate.set_holding(token);
            let launch = Launch {
                command: options.command.clone(),
                kill_mode: options.kill_mode,
                spare,
                fails_fast: wait.is_some(),
            };
            let warn = async {
                history::warnings(config, token).await.iter().for_each(|text| note(text));
            };
            let (ended, ()) = tokio::join!(relay::run(session, launch, candidate, signals), warn);
            let (ending, received) = ended?;
            if matches!(ending, Ending::Unassigned(_)) && wait.is_none() {
                return Ok(received.iter().next().map(exit_for_signal));
            }
            exit_for_ending(config, ending, received.contains(Signal::SIGINT)).map(Some)
        }
        Ok(Ok(Acquired::Skipped(response)))
            if response.base.error_code() == Some(ErrorCode::Superseded) =>
        {
            session.cancel().await;
            Err(Failure::refused(format!(
                "skipped job {}: a later invocation of the same command superseded this one while \
                 it was waiting",
                config.name
            )))
        }
        Ok(Ok(Acquired::Skipped(response))) => skipped(config, &response).map(Some),
        Ok(Err(AcquireError::Request(error))) => Err(request_failure(config, error)),
        Ok(Err(AcquireError::Limit(reason))) => Err(not_acquired(config, &reason)),
        Ok(Err(AcquireError::Timeout(reason))) => {
            session.cancel().await;
            Err(not_acquired(config, &reason))
        }
        Err(signal) => {
            session.cancel().await;
            Ok(Some(exit_for_signal(signal)))
        }
    }
}

/// Waits for a termination signal. Others are dropped, because there is no command to pass them to
/// yet.
pub(super) async fn termination(signals: &SignalQueue) -> Signal {
    loop {
        if let Some(received) = signals.drain().iter().find(|received| received.is_termination()) {
            return received.signal;
        }
        signals.wait().await;
    }
}
