//! The watchdog: the parent process of a command that runs under `lock` or `once`.
//!
//! `lock` acquires the lock and hands it to the watchdog, which starts the command, renews the
//! lock, and releases it when no process of the command is left. Its standard input is a socket to
//! `lock`.
//!
//! # Invariants
//!
//! 1. The command stays in the session and process group of `lock`, so the terminal and job control
//!    treat it as they would under `flock(1)`. The watchdog leaves both, so it keeps running when
//!    the job is suspended or killed.
//! 2. The command is killed before the lock's deadline unless the lock is renewed.
//! 3. The lock is not released while a process of the command exists, even one that cannot be
//!    killed. After a minute, the renewals [report](crate::state::stuck_holder) such a process. The
//!    only exception is the daemons of a job that has finished, which keep running as under cron.
//! 4. Like a [reaper](crate::process::reaper), the watchdog has a name and arguments that
//!    `pkill ringrift` does not match.
//! 5. The lock's [addresses](super::addresses) are assigned before the command starts, and removed
//!    when it is told to stop. The lock is not released until they are gone.
//! 6. Waiting for the command's [`leftovers`] postpones no deadline of the lock.
//! 7. The lock is not released until the command's [`Container`] has stopped, or Docker has failed to
//!    confirm that in time.

mod driver;
mod inbox;
mod launch;
mod leftovers;
pub mod signals;
mod supervision;
mod terminations;
pub mod tree;
mod warnings;

use core::time::Duration;
use nix::sys::signal::{SigSet, SigmaskHow, Signal};
use ringrift_client::api::Stage;
use ringrift_client::session::{
    CandidateReport, Grant, Handover, Outcome, RELEASE_TIMEOUT, Report, Session, Status,
};
use serde::{Deserialize, Serialize};
use std::ffi::{CString, OsString};
use std::io;
use std::os::fd::RawFd;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use self::driver::{Driver, now};
use self::inbox::Inbox;
pub(super) use self::supervision::STOP_GRACE;
pub(super) use self::terminations::Sender;
use self::warnings::Warnings;
use super::addresses::Addresses;
use crate::config::KillMode;
use crate::process::container::Container;
use crate::process::descendants::{self, REAPER};
use crate::process::virtual_ip::AddressState;
use crate::system::clock::{MAX_SLEEP, Timer};
use crate::telemetry::work::describe_exit;
use ringrift_proto::time::format_duration;

/// The argument that makes a process named [`REAPER`] a watchdog.
pub const ARGUMENT: &str = "--watchdog";

/// How long to retry a release whose loss would rerun a finished job or block the lock for a long
/// time.
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);

/// If the lock expires within this time anyway, its release is retried only briefly.
const EXPIRES_SOON: Duration = Duration::from_secs(20);

/// The command that the watchdog runs, and the lock session that protects it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Assignment {
    /// The session that holds the lock.
    pub session: Handover,
    /// The program and its arguments.
    pub command: Vec<OsString>,
    /// The container that the command starts, if it is an attached `docker run`.
    pub container: Option<Container>,
    /// An inherited duplicate of the standard input of `lock`.
    pub stdin: RawFd,
    /// The signals that `lock` has blocked for its own use. The command gets the mask without them.
    pub blocked: Vec<i32>,
    /// The process ID of `lock`.
    pub parent: u32,
    /// The candidate's report, if the lock is a service.
    pub report: Option<CandidateReport>,
    /// Whether the service has a health check.
    pub has_check: bool,
    /// Whether to give up if an address cannot be assigned, rather than keep trying.
    pub fails_fast: bool,
    pub kill_mode: KillMode,
    /// See [`Options::linger`](super::Options::linger).
    pub linger: Option<Duration>,
    /// Whether the leader is told if the command fails.
    pub reports_failure: bool,
}

/// A message from `lock` to the watchdog.
#[derive(Debug, Serialize, Deserialize)]
pub enum ToWatchdog {
    /// The first message.
    Start(Box<Assignment>),
    /// The candidate's report has changed.
    Report(CandidateReport),
    /// `lock` has received a signal that asks it to terminate. [`ToWatchdog::Signal`] follows.
    Terminating { number: i32, sender: Sender },
    /// `lock` has received a signal.
    Signal {
        /// The signal's number.
        number: i32,
        /// Whether the signal was sent to the whole process group or service, not only to `lock`.
        broadcast: bool,
        sender: Sender,
    },
    /// The reply to [`FromWatchdog::Flush`].
    Flushed,
}

/// A message from the watchdog to `lock`.
#[derive(Debug, Serialize, Deserialize)]
pub enum FromWatchdog {
    /// The state of a service's addresses has changed.
    Addresses(AddressState),
    /// The command of a service has started.
    Started,
    /// Asks for [`ToWatchdog::Terminating`] now, if such a signal is pending.
    Flush,
    /// The command has exited. The watchdog exits once it has released the lock.
    Ended(Ending),
}

/// How a command ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ending {
    /// It exited on its own with this status while the lock was held.
    Exited(u8),
    /// It exited with this status after `lock` had received a termination signal.
    Signalled(u8),
    /// It is a job, and failed with this status while the machine was shutting down.
    FailedAtShutdown(u8),
    /// It was stopped, and exited with this status, because the lock is moving to another machine.
    Moved(u8),
    /// It exited on the SIGTERM that warns of an expiring lock, and the lock was still held then.
    Stopped {
        status: u8,
        /// Why the lock had not been renewed.
        reason: String,
    },
    /// It was stopped because the lock could not be kept.
    Lost {
        /// Its exit status, unless it is still running.
        status: Option<u8>,
        reason: String,
    },
    /// It was never executed, because an address could not be assigned for this reason.
    Unassigned(String),
    /// It was never executed for another reason.
    NotStarted {
        /// The status to exit with.
        status: u8,
        reason: String,
    },
}

impl Ending {
    /// Returns the outcome to record if the command is a job.
    #[must_use]
    pub const fn report(&self) -> Report {
        let (outcome, exit_status) = match *self {
            Self::Exited(status) => (Outcome::Finished, Some(status)),
            Self::Signalled(status)
            | Self::FailedAtShutdown(status)
            | Self::Moved(status)
            | Self::Stopped { status, .. } => (Outcome::Interrupted, Some(status)),
            Self::Lost { status, .. } => (Outcome::Interrupted, status),
            Self::NotStarted { status, .. } => (Outcome::NotStarted, Some(status)),
            Self::Unassigned(_) => (Outcome::NotStarted, None),
        };
        Report { outcome, exit_status }
    }

    /// Returns the exit status if the command failed on its own, or could not be executed.
    const fn failure_status(&self) -> Option<u8> {
        match *self {
            Self::Exited(status @ 1..) | Self::NotStarted { status: status @ (126 | 127), .. } => {
                Some(status)
            }
            _ => None,
        }
    }
}

/// Runs the watchdog process.
///
/// # Errors
/// The kernel lacks a required feature or resource. No command has been started in that case.
pub fn run() -> io::Result<()> {
    let inherited_mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_SETMASK)?;
    descendants::become_subreaper()?;
    rustix::thread::set_name(&CString::new(REAPER)?)?;
    // Without this file, descendants cannot be found.
    std::fs::read("/proc/thread-self/children")?;

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(watch(inherited_mask));
    runtime.shutdown_background();
    result
}

async fn watch(inherited_mask: SigSet) -> io::Result<()> {
    let mut inbox = Inbox::open()?;
    let Some(assignment) = inbox.assignment().await else { return Ok(()) };

    let mut session = Session::resume(assignment.session.clone());
    let config = session.config().clone();
    inbox.is_job = config.job.is_some();
    let mut warnings = Warnings::default();
    if let Some(report) = assignment.report.clone() {
        session.report_candidate(inbox.published.insert(watch::Sender::new(report)).subscribe());
    }
    let mut addresses = Addresses::of(&config);
    // While the command stops, the leader must not blame the network for the missing addresses.
    session.report_unreachable(addresses.removed());
    let stuck = watch::Sender::new(None);
    session.report_stuck(stuck.subscribe());

    let grant = session.held().cloned();
    let (publish, mut statuses) = mpsc::unbounded_channel();
    let renewals = async {
        session.keep_alive(|status| drop(publish.send(status))).await;
        core::future::pending().await
    };
    let work = async {
        let timer = Timer::new().map_err(|error| not_started(69, &error.to_string()))?;
        let grant = grant.ok_or_else(|| not_started(75, "the lock expired immediately"))?;
        let grant =
            prepare(&assignment, grant, &timer, &mut addresses, &mut inbox, &mut statuses).await?;
        let driver =
            Driver::launch(&config, grant, &assignment, inherited_mask, &mut warnings, stuck)?;
        if config.service.is_some() {
            inbox.send(&FromWatchdog::Started);
        }
        Ok(driver.run(&timer, &mut addresses, &mut inbox, &mut statuses).await)
    };
    let (ending, has_survivors) = tokio::select! {
        biased;
        result = work => result.unwrap_or_else(|ending| (ending, false)),
        never = renewals => never,
    };

    if assignment.reports_failure
        && let Some(status) = ending.failure_status()
    {
        // The release carries this, so that the leader notices a command that keeps crashing, and
        // `--prefer` does not keep returning to it.
        session.report_failure(format!("the command failed with {}", describe_exit(status)));
    }
    if ending == Ending::Exited(0) && !assignment.has_check {
        // A short command ends before its first renewal, so only the release can show that it ran.
        inbox.report_stage(Stage::Serving);
    }
    let report = ending.report();
    inbox.send(&FromWatchdog::Ended(ending));

    addresses.wait_removed().await;
    if !has_survivors {
        release(&mut session, report, &mut inbox, &mut warnings).await;
    }
    Ok(())
}

/// Releases the lock. If a lost release would matter, retries for longer and warns on failure.
async fn release(
    session: &mut Session,
    report: Report,
    inbox: &mut Inbox,
    warnings: &mut Warnings,
) {
    let has_finished = session.config().job.is_some() && report.outcome == Outcome::Finished;
    let deadline = session.held().map_or(Duration::ZERO, |grant| grant.deadline);
    let remaining = || deadline.saturating_sub(now());
    if !has_finished && remaining() <= EXPIRES_SOON {
        let _ = timeout(RELEASE_TIMEOUT, session.release(Some(report))).await;
        return;
    }

    let shutdown = async {
        while !inbox.is_terminating() {
            inbox.wait().await;
            inbox.receive();
        }
        sleep(RELEASE_TIMEOUT).await;
    };
    let is_recorded = tokio::select! {
        result = timeout(REPORT_TIMEOUT, session.release(Some(report))) => result.is_ok(),
        () = shutdown => false,
    };

    let name = &session.config().name;
    if !is_recorded && has_finished {
        warnings.print(format!(
            "job {name} finished, but the leader has not confirmed the report; another machine \
             may run it again"
        ));
    } else if !is_recorded && !remaining().is_zero() {
        warnings.print(format!(
            "the leader has not confirmed the release of {name}; the lock may remain held for another {}",
            format_duration(remaining())
        ));
    }
}

fn not_started(status: u8, reason: &str) -> Ending {
    Ending::NotStarted { status, reason: format!("{reason}; the command was not run") }
}

/// Waits until the lock's addresses, if any, are assigned, and returns the latest grant. Fails if
/// the command must not start.
async fn prepare(
    assignment: &Assignment,
    mut grant: Grant,
    timer: &Timer,
    addresses: &mut Addresses,
    inbox: &mut Inbox,
    statuses: &mut mpsc::UnboundedReceiver<Status>,
) -> Result<Grant, Ending> {
    loop {
        // A signal that was sent to the process group before the command joined it would otherwise
        // be lost.
        inbox.receive();
        if let Some(number) = inbox.terminations.first() {
            let name = Signal::try_from(number).map_or("a signal", Signal::as_str);
            let status = descendants::exit_code(None, Some(number));
            return Err(not_started(status, &format!("received {name}")));
        }
        // As while `lock` was waiting, there is no command to pass other signals to.
        inbox.relayed.clear();
        if !inbox.is_open {
            return Err(not_started(75, "`lock` was killed"));
        }

        let remaining = grant.stop_at().saturating_sub(now());
        if remaining.is_zero() {
            return Err(not_started(75, "the lock expired immediately"));
        }

        addresses.hold(&grant);
        inbox.exchange_report(addresses);
        if addresses.are_assigned() {
            return Ok(grant);
        }
        if let Some(problem) = addresses.problem()
            && (grant.yields || assignment.fails_fast)
        {
            return Err(Ending::Unassigned(problem));
        }

        tokio::select! {
            () = inbox.wait() => {}
            () = addresses.changed() => {}
            _ = timer.sleep(remaining.min(MAX_SLEEP)) => {}
            Some(status) = statuses.recv() => match status {
                Status::Renewed(renewed) => grant = renewed,
                Status::Failed(_) => {}
                Status::Revoked(_) => return Err(not_started(75, "the lock was lost")),
            },
        }
    }
}
