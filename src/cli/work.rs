//! `work`: restarts, stops and starts the leader's work.

use clap::{Args, Subcommand};
use core::time::Duration;
use ringrift_client::api::{ErrorCode, OperatorResponse, RefusalResponse};
use ringrift_proto::time::format_duration;
use serde::Serialize;
use std::time::Instant;

use super::duration::parse_duration;
use crate::exit::{Exit, Failure};
use crate::node_client::admin;
use crate::node_client::target::Target;
use crate::node_client::work::{Progress, wait_for_run, wait_for_summary};
use crate::state::summary::duration;
use crate::state::work_run::{RunRequest, StopRequest};

/// How long a command waits for an election, beyond the time that a refusal names.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(20);

/// The wait if the refusal names a leader, but no time. Unless leadership has just moved, the command
/// cannot be forwarded at all.
const REDIRECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The arguments of `work`.
#[derive(Debug, Args)]
pub struct WorkArgs {
    /// The action to take.
    #[command(subcommand)]
    pub command: WorkCommand,
    /// Address of the node to contact, such as 10.0.0.2 (default: the node on this machine)
    ///
    /// The node forwards the command to the leader, which requires a gossip key or an admin token.
    #[arg(long, value_name = "URL", global = true)]
    pub url: Option<String>,
    /// Print the leader's final response as JSON
    #[arg(long, global = true)]
    pub json: bool,
}

/// An action on the leader's work.
#[derive(Debug, Subcommand)]
pub enum WorkCommand {
    /// Restart the work on the current leader, and wait until it serves
    ///
    /// The leader takes a new term, stops the work with the planned grace period, and starts it
    /// again. Every voter forgets its earlier failures as leader.
    ///
    /// The command exits with status 0 once the new run has passed its health check. A program that no
    /// check tests must have run for 10 seconds. The status is 1 if the program exits, a hook fails, the
    /// check's start period ends, the virtual IP is not assigned, leadership moves, or `work stop`
    /// ends the run. It is 75 if the stop comes before the leader has accepted the command. Several hosts
    /// may run the command at once.
    Restart(WaitArgs),
    /// Stop the work on every present and future leader, until `work start`
    ///
    /// The command exits with status 0 once a majority of the voters has stored the stop and the work has
    /// ended. The stop outlasts failovers, reboots and voter changes. Failed health checks do not count
    /// meanwhile.
    ///
    /// The status is 1 if the stop is stored, but `on_lose` has failed on a reachable voter.
    Stop {
        /// Report the stop as critical after this long; it does not end by itself
        #[arg(long = "for", value_name = "DURATION", value_parser = parse_duration, default_value = "1h")]
        length: Duration,
    },
    /// End a stop, and wait until the work serves
    ///
    /// The exit status is the same as for `work restart`. If the work is not stopped, the command only
    /// waits for its current run.
    Start(WaitArgs),
}

/// The arguments of the commands that wait for a run.
#[derive(Debug, Args)]
pub struct WaitArgs {
    /// Stop waiting after this long, with status 69, or 75 if nothing has changed (default: the time that a failover may take)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub timeout: Option<Duration>,
}

/// Runs a `work` command, and returns the text to print. Progress goes to standard error.
///
/// # Errors
/// Exit status 1 if the new run fails, 69 if the outcome is not known, and 75 if the command is refused.
pub fn run(args: &WorkArgs) -> Result<String, Failure> {
    let target = Target { url: args.url.as_deref(), ..Target::default() };
    match &args.command {
        WorkCommand::Restart(wait) => start_run(target, "/work/restart", wait, args.json),
        WorkCommand::Start(wait) => start_run(target, "/work/start", wait, args.json),
        WorkCommand::Stop { length } => stop(target, *length, args.json),
    }
}

fn stop(target: Target<'_>, length: Duration, is_json: bool) -> Result<String, Failure> {
    let request = StopRequest { for_seconds: Some(length.as_secs_f64()) };
    let (json, response) = post(target, "/work/stop", None, |_| request)?;
    let OperatorResponse { node_id: leader, term, note, .. } = response;
    wait_for_summary(&target.find()?, term);

    if is_json {
        return Ok(json);
    }
    let note = note.unwrap_or_default();
    let length = format_duration(length);
    Ok(format!(
        "the work is stopped, and {leader} leads in term {term}\nnote: {note}\n\
         note: the stop is reported as critical after {length}\n"
    ))
}

/// Sends a command that results in a run, and waits until that run serves.
fn start_run(
    target: Target<'_>,
    path: &str,
    wait: &WaitArgs,
    is_json: bool,
) -> Result<String, Failure> {
    let started_at = Instant::now();
    let request = |waited: Duration| RunRequest { waited_seconds: waited.as_secs_f64() };
    let (_, response) = post(target, path, wait.timeout, request)?;
    let node = target.find()?;
    let OperatorResponse { node_id: leader, term, note, .. } = response;
    if let Some(note) = note {
        eprintln!("note: {note}");
    }
    let show_progress = |progress: Progress<'_>| match progress {
        Progress::Step { term, step } => eprintln!("{leader}, term {term}: {step}"),
        Progress::Replaced { term, later_term } => eprintln!(
            "note: a later `work restart` has replaced the run of term {term}, so the outcome is \
             that of term {later_term}"
        ),
    };
    let (json, run) = wait_for_run(&node, &leader, term, started_at, wait.timeout, show_progress)?;
    wait_for_summary(&node, run.term);

    if is_json {
        return Ok(json);
    }
    Ok(format!("the work serves on {leader} in term {}: {}\n", run.term, run.detail))
}

/// Returns for how long a command is repeated after this refusal.
fn retry_timeout(refusal: &RefusalResponse) -> Duration {
    let names_leader = matches!(refusal.address, Some(Some(_)));
    match (refusal.error_code(), refusal.retry_for_seconds) {
        // The command may have been executed.
        (Some(ErrorCode::Timeout), _) => Duration::ZERO,
        (_, Some(seconds)) => duration(seconds) + ELECTION_TIMEOUT,
        (Some(ErrorCode::NotLeader), None) if names_leader => REDIRECT_TIMEOUT,
        (Some(ErrorCode::NotLeader), None) => ELECTION_TIMEOUT,
        (_, None) => Duration::ZERO,
    }
}

/// Sends a command, and waits out a change of leader or another command. Failing work causes both, and is
/// just when the commands are needed. `body` receives the time since the first attempt.
fn post<B: Serialize>(
    target: Target<'_>,
    path: &str,
    timeout: Option<Duration>,
    body: impl Fn(Duration) -> B,
) -> Result<(String, OperatorResponse), Failure> {
    let started_at = Instant::now();
    let mut has_explained = false;
    let should_retry = |refusal: &RefusalResponse| {
        let waited = started_at.elapsed();
        if waited >= retry_timeout(refusal).min(timeout.unwrap_or(Duration::MAX)) {
            return false;
        }
        if waited >= REDIRECT_TIMEOUT && !has_explained {
            has_explained = true;
            eprintln!("waiting: {}", refusal.error);
        }
        true
    };

    match admin::post_with_retries(target, path, || body(started_at.elapsed()), should_retry) {
        Err(failure) if failure.has_code(ErrorCode::HookFailed) => {
            Err(Failure::new(Exit::NoLeader, failure.message))
        }
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_command_that_was_not_executed_is_repeated() {
        for (fields, seconds) in [
            (r#""NOT_LEADER","address":"a:1","retry_for_seconds":60"#, 80),
            (r#""NOT_LEADER","address":"a:1""#, 1),
            (r#""NOT_LEADER","address":null"#, 20),
            (r#""IN_PROGRESS","retry_for_seconds":15"#, 35),
            (r#""IN_PROGRESS""#, 0),
            (r#""TIMEOUT","retry_for_seconds":1"#, 0),
            (r#""WORK_STOPPED""#, 0),
        ] {
            let body = format!(r#"{{"error":"","error_code":{fields}}}"#);
            let refusal = serde_json::from_str(&body).unwrap();
            assert_eq!(retry_timeout(&refusal).as_secs(), seconds, "{body}");
        }
    }
}
