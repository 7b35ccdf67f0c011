//! Starts the holder, and runs a command under the lock.

use core::time::Duration;
use nix::sys::signal::Signal;
use ringrift_client::api::ErrorCode;
use ringrift_client::session::{Acquired, Config, Grant, Waiting};
use std::ffi::OsString;

use super::acquire::{Aborted, acquire, limits};
use super::driver::Driver;
use super::node::{FindNode, NodeTracker};
use super::notify::Notifier;
use super::outcome::{exit_for_ending, exit_for_signal, note, note_repeated_slot, skipped};
use super::relay::{self, Launch, RELAYED, SpareWatchdog};
use super::wait_display::WaitDisplay;
use super::watchdog::Ending;
use super::watchdog::signals::SignalQueue;
use super::{history, hold, short_ttl, stop_timeout};
use crate::config::KillMode;
use crate::exit::{Exit, Failure};
use crate::node_client::block_on;
use crate::process::health_check::ServiceCheck;
use crate::telemetry::logs::{self, Format};

/// What to do with a lock, beyond what its session needs to know.
#[derive(Debug, Default)]
pub struct Options {
    /// How long to wait for the lock. `None` waits indefinitely.
    pub wait: Option<Duration>,
    /// The program and its arguments. If it is empty, this process holds the lock itself.
    pub command: Vec<OsString>,
    pub kill_mode: KillMode,
    /// How long to wait for the work that the command leaves behind. `None` if the command may be a
    /// service, whose exit must lead to a prompt handover.
    pub linger: Option<Duration>,
    pub check: Option<ServiceCheck>,
    /// The shell code of `--claim`.
    pub claim: Option<String>,
    pub claim_timeout: Duration,
    /// The shell code of `--notify`.
    pub notify: Option<String>,
    pub find_node: FindNode,
}

/// Acquires the lock, and holds it until the command has exited or, without a command, until a
/// termination signal arrives.
///
/// # Errors
/// See the exit statuses in the help of `lock` and `once`.
pub fn run(config: &Config, options: &Options) -> Result<Exit, Failure> {
    stop_timeout::warn(config, &options.command);

    block_on(async {
        let signals = SignalQueue::new(&RELAYED)?;
        let _logs = if config.service.is_some() {
            Some(logs::init(Format::Text).map_err(|error| Failure::usage(error.to_string()))?)
        } else {
            None
        };
        let node = NodeTracker::new(config, options.find_node.clone());
        let mut driver = Driver::start(config, options, &node).await?;

        let work = async {
            if options.command.is_empty() {
                return hold_without_command(config, options, &mut driver, &signals).await;
            }
            loop {
                if let Some(exit) = run_command(config, options, &mut driver, &signals).await? {
                    return Ok(exit);
                }
                driver.show_waiting();
            }
        };
        tokio::select! {
            result = work => result,
            never = node.track() => never,
            never = short_ttl::warn(config) => never,
        }
    })?
}

/// Holds the lock in this process, while it runs the health check and the notifications.
async fn hold_without_command(
    config: &Config,
    options: &Options,
    driver: &mut Driver<'_>,
    signals: &SignalQueue,
) -> Result<Exit, Failure> {
    let notifier = Notifier::new(config, options.notify.as_deref());
    let hold = async {
        driver.start_checks(Duration::ZERO);
        let result = hold::run(config, options.wait, driver, &notifier, signals).await;
        driver.stop_checks();
        result
    };
    notifier.deliver_during(hold).await.map(exit_for_signal)
}

/// Acquires the lock and runs the command.
///
/// Returns `None` if the caller should wait again, because the lock was handed over for want of an
/// address. A restarted `lock` would have a new helper, which knows nothing of a duplicate address,
/// so the lock would circle among the machines.
async fn run_command(
    config: &Config,
    options: &Options,
    driver: &mut Driver<'_>,
    signals: &SignalQueue,
) -> Result<Option<Exit>, Failure> {
    let wait = options.wait;
    let mut session = driver.node().new_session(config)?;
    let mut spare = None;
    let on_wait = {
        // The closure owns the display, so that its line is erased as soon as the wait ends.
        let mut display = WaitDisplay::new(config);
        let spare = &mut spare;
        move |waiting: &Waiting| {
            display.update(waiting);
            // This shortens the handover. Most waiters for a job never run it.
            if spare.is_none() && config.job.is_none() {
                *spare = SpareWatchdog::spawn().ok();
            }
        }
    };

    let result = acquire(&mut session, limits(wait), driver, signals, on_wait).await;
    // The node may have moved during the wait.
    let config = &session.config().clone();

    match result {
        Ok(Acquired::Held(Grant { token, .. })) => {
            if session.repeats_slot() {
                note_repeated_slot(&config.name);
            }

            let launch = Launch {
                command: options.command.clone(),
                kill_mode: options.kill_mode,
                linger: options.linger,
                has_check: options.check.is_some(),
                spare,
                fails_fast: wait.is_some(),
            };
            let warn = async {
                for text in history::warnings(config, token).await {
                    note(&text);
                }
            };
            let (ended, ()) = tokio::join!(relay::run(session, launch, driver, signals), warn);

            let (ending, received) = ended?;
            if matches!(ending, Ending::Unassigned(_)) && wait.is_none() {
                return Ok(received.iter().next().map(exit_for_signal));
            }
            exit_for_ending(config, ending, received.contains(Signal::SIGINT)).map(Some)
        }
        Ok(Acquired::Skipped(response)) if response.error_code() == Some(ErrorCode::Superseded) => {
            session.cancel().await;
            Err(Failure::refused(format!(
                "skipped job {}: a later invocation of the same command superseded this one while \
                 it was waiting",
                config.name
            )))
        }
        Ok(Acquired::Skipped(response)) => skipped(config, &response).map(Some),
        Err(Aborted::Signalled(signal)) => Ok(Some(exit_for_signal(signal))),
        Err(Aborted::Failed(failure)) => Err(failure),
    }
}
