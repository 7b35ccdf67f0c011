//! Turns the outcome of a wait or of a command into a message and an exit status.

use core::time::Duration;
use hyper::StatusCode;
use nix::sys::signal::{SigSet, Signal, raise};
use ringrift_client::api::{ErrorCode, JobOutcome, LockResponse};
use ringrift_client::session::{Config, RequestError};
use ringrift_proto::time::format_duration;
use ringrift_wire::UserName;
use std::io::{self, IsTerminal as _};

use super::history::{self, format_node_and_time};
use super::watchdog::Ending;
use crate::config::token;
use crate::exit::{Exit, Failure};
use crate::node_client::admin::refused;
use crate::node_client::{HttpError, failure};
use crate::process::descendants::exit_code;
use crate::system::syslog;
use crate::telemetry::log_queue::write_with_timeout;
use crate::terminal::text::sanitize;

/// With a longer deduplication window, a manual run may well cover the next scheduled one.
const WIDE_WINDOW: Duration = Duration::from_secs(60);

pub(super) fn exit_for_signal(signal: Signal) -> Exit {
    propagate(exit_code(None, Some(signal as i32)), signal == Signal::SIGINT)
}

/// Exits with the command's status.
///
/// After Ctrl-C, a shell abandons its script or loop only if the foreground process died of SIGINT,
/// so in that case this re-raises the signal.
fn propagate(status: u8, was_interrupted: bool) -> Exit {
    if was_interrupted && status == exit_code(None, Some(Signal::SIGINT as i32)) {
        let _ = SigSet::from(Signal::SIGINT).thread_unblock().and_then(|()| raise(Signal::SIGINT));
    }
    Exit::Propagated(status)
}

pub(super) fn exit_for_ending(
    config: &Config,
    ending: Ending,
    was_interrupted: bool,
) -> Result<Exit, Failure> {
    let name = &config.name;
    match ending {
        Ending::Signalled(status) if config.job.is_some() => {
            note(&format!(
                "warning: job {name} was interrupted by a signal and does not count as finished"
            ));
            Ok(propagate(status, was_interrupted))
        }
        Ending::FailedAtShutdown(status) => {
            note(&format!(
                "warning: job {name} failed while this machine was shutting down, and does not \
                 count as finished"
            ));
            Ok(Exit::Propagated(status))
        }
        Ending::Exited(status) | Ending::Signalled(status) => {
            Ok(propagate(status, was_interrupted))
        }
        Ending::Moved(_) => Err(Failure::refused(format!(
            "the lock {name} is moving to another machine, so the command was stopped"
        ))),
        Ending::Stopped { reason, .. } => Err(Failure::refused(format!(
            "the lock {name} was about to expire, so the command was stopped: {}",
            sanitize(&reason)
        ))),
        Ending::Lost { reason, .. } => {
            Err(Failure::refused(format!("the lock {name} was lost: {}", sanitize(&reason))))
        }
        Ending::Unassigned(reason) => {
            Err(Failure::refused(format!("{reason}; the command was not run")))
        }
        Ending::NotStarted { status, reason } => {
            Err(Failure::new(Exit::Propagated(status), reason))
        }
    }
}

pub(super) fn not_acquired(config: &Config, reason: &str, has_command: bool) -> Failure {
    let consequence = if has_command { "; the command was not run" } else { "" };
    Failure::refused(format!("cannot acquire {}: {}{consequence}", config.name, sanitize(reason)))
}

pub(super) fn held_by_caller(name: &str) -> Failure {
    Failure::usage(format!(
        "cannot acquire {name}: this is part of the command that holds it, so it would wait for \
         itself. Remove the inner `lock` or `once`, or give it another name. If the command does not \
         wait for this process, unset RINGRIFT_TOKEN"
    ))
}

pub(super) fn skipped(config: &Config, response: &LockResponse) -> Result<Exit, Failure> {
    let name = &config.name;
    let within = config.job.map_or(Duration::ZERO, |job| job.within);
    let caveat = if within > WIDE_WINDOW {
        format!(
            ". Any run that is due within {} of a forced one is skipped; to avoid that, use \
             `ringrift-p2p lock -n {name} -- COMMAND`",
            format_duration(within)
        )
    } else {
        String::new()
    };

    if response.error_code() == Some(ErrorCode::TooOld) {
        return Err(Failure::refused(format!(
            "skipped job {name}: this invocation is older than its recorded history, so it may or \
             may not have run; check this machine's clock, or use --force to run it now{caveat}"
        )));
    }

    let run = response.run.as_ref();
    // Root's runs count for every user, so they do not show who the node takes this caller for.
    if let Some(run) = run
        && run.user != UserName::ROOT.as_str()
        && let Some(warning) = history::unidentified_warning(config, run)
    {
        note(&warning);
    }

    if let Some(run) = run
        && run.outcome() != Some(JobOutcome::Finished)
    {
        return Err(Failure::refused(format!(
            "skipped job {name}: its run {} did not finish ({}), and --no-retry forbids another; \
             use --force to run it{caveat}",
            format_node_and_time(run),
            sanitize(&run.outcome).replace('_', " "),
        )));
    }

    let mut message = format!("skipped job {name}: it has already run");
    if let Some(run) = run {
        message += &format!(" {}", format_node_and_time(run));
        if let Some(status) = run.exit_status {
            message += &format!(" (exit status {status})");
        }
    }

    let status = run.and_then(|run| run.exit_status).unwrap_or(0);
    // A unit that fails for another machine's run must say why, but cron should send only one mail.
    let explains_failure = status != 0 && !is_stderr_mailed();
    if response.same_slot {
        // The slot is inferred, so this skip leaves a trace even under cron.
        note_without_mail(&format!(
            "{message}, for the same slot of its schedule; use --force to run it again"
        ));
    } else if response.repeated {
        let within = format_duration(within);
        note(&format!(
            "warning: {message}. This machine requested the same run twice. If two commands share \
             this name, give each its own. If the job is due more often than every {within}, lower \
             --within. To run it again now, use --force{caveat}"
        ));
    } else if io::stderr().is_terminal() || explains_failure {
        note(&format!("{message}; use --force to run it again{caveat}"));
    }

    // Whatever follows `once` must be able to tell whether the job has succeeded.
    Ok(Exit::Propagated(status))
}

pub(super) fn note_repeated_slot(name: &str) {
    note_without_mail(&format!(
        "running job {name} again: it has already run in this slot of its schedule, but with another \
         command line. If only arguments such as $(hostname) differ, expand them inside the job, \
         with `sh -c`"
    ));
}

pub(super) fn request_failure(config: &Config, error: RequestError) -> Failure {
    let node = &config.node;
    let has_token = config.admin_token.is_some();
    match error {
        RequestError::Connection(error) => failure(node, &error.into()),
        RequestError::Timeout(limit) => failure(node, &HttpError::Timeout(limit)),
        RequestError::Malformed(error) => failure(node, &HttpError::InvalidResponse(error)),
        RequestError::Rejected(401, _) if !has_token => {
            let variable = token::VARIABLE;
            Failure::refused(if std::env::var_os("RINGRIFT_LOCK").is_some() {
                format!(
                    "{node} requires the admin token, and the enclosing `lock` or `once` \
                     withholds {variable} from its command: put the token in a file and set \
                     {variable}_FILE instead"
                )
            } else {
                format!(
                    "{node} requires the admin token: set {variable} or {variable}_FILE, or run \
                     this as a user who can read /etc/default/ringrift-p2p. A node without a \
                     token accepts only its own machine"
                )
            })
        }
        RequestError::Rejected(_, refusal)
            if refusal.error_code() == Some(ErrorCode::SharedName) =>
        {
            Failure::usage(sanitize(&refusal.error))
        }
        RequestError::Rejected(status, refusal) => {
            let status = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY);
            let failure = refused(node, status, &refusal, has_token);
            Failure { message: sanitize(&failure.message), ..failure }
        }
    }
}

pub(super) fn note(text: &str) {
    write_with_timeout(&format!("{text}\n"));
}

/// Like [`note`], but writes to the system log where cron would mail the text.
pub(super) fn note_without_mail(text: &str) {
    if is_stderr_mailed() {
        let _no_logger = syslog::info(text);
    } else {
        note(text);
    }
}

/// Returns whether cron may mail standard error, which is neither a terminal nor the journal.
pub(super) fn is_stderr_mailed() -> bool {
    !io::stderr().is_terminal() && !is_stderr_the_journal()
}

/// A cron job can inherit `JOURNAL_STREAM` from cron's own unit, so the variable counts only if it
/// has the device and inode of the stream, as `systemd.exec(5)` recommends.
fn is_stderr_the_journal() -> bool {
    let Ok(stream) = std::env::var("JOURNAL_STREAM") else { return false };
    let Ok(stat) = rustix::fs::fstat(io::stderr()) else { return false };
    stream == format!("{}:{}", stat.st_dev, stat.st_ino)
}
