//! `jobs`: shows when and where each `once` job ran and its result, and removes retired jobs.

use clap::{Args, Subcommand};
use core::fmt::{self, Write as _};
use ringrift_client::api::{
    ErrorResponse, JobInfo, JobOutcome, JobRun, JobsRequest, JobsResponse, OperatorResponse,
};
use ringrift_wire::LockName;
use std::time::{SystemTime, UNIX_EPOCH};

use super::target::TargetArgs;
use crate::exit::Failure;
use crate::node_client::{locks, parse};
use crate::system::timestamp;
use crate::system::user_name::recorded_user;
use crate::terminal::text::{or_dash, seconds};
use crate::terminal::{Cell, ColorMode, Painter, Style, table_lines, with_header};

/// The arguments of `jobs`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
pub struct JobsArgs {
    /// The action to take. Without one, the history is shown.
    #[command(subcommand)]
    pub action: Option<JobAction>,
    /// Show the last ten runs of this job
    #[arg(value_name = "NAME")]
    pub job: Option<LockName>,
    /// The node to query.
    #[command(flatten)]
    pub target: TargetArgs,
    /// Print the node's response as JSON
    #[arg(long)]
    pub json: bool,
    /// When to use color
    #[arg(long, value_enum, value_name = "WHEN", default_value_t)]
    pub color: ColorMode,
}

/// An administrative action on jobs.
#[derive(Debug, Subcommand)]
pub enum JobAction {
    /// Remove a job's history, along with its metrics and its alert
    ///
    /// Use this for a retired job. The job's next invocation counts as its first, so it runs even
    /// within the window of a forgotten run. A job that is running cannot be forgotten.
    Forget {
        /// Name of the job
        #[arg(value_name = "NAME")]
        job: LockName,
        /// Remove only this user's history (default: every user's)
        #[arg(long, value_name = "USER")]
        user: Option<String>,
        /// The node to send the request to.
        #[command(flatten)]
        node: TargetArgs,
    },
}

/// Fetches the history of one job or of all, as raw JSON and parsed.
fn read(node: &TargetArgs, job: Option<LockName>) -> Result<(String, JobsResponse), Failure> {
    let path = match job {
        Some(job) => format!("/jobs/{job}"),
        None => "/jobs".to_owned(),
    };
    node.find()?.read_or_else(&path, |status, body| {
        let reason = match parse::<ErrorResponse>(body) {
            Ok(response) => response.error,
            Err(_) => status.to_string(),
        };
        Failure::unavailable(format!("the job history is unavailable: {reason}"))
    })
}

fn forget(job: LockName, user: Option<&str>, node: &TargetArgs) -> Result<String, Failure> {
    let (_, history) = node.find()?.read_as_admin::<JobsResponse>(&format!("/jobs/{job}"))?;
    let mut users: Vec<String> = history.jobs.into_iter().map(|job| job.user).collect();
    let user = user.map(|user| recorded_user(user).to_string());

    // The route is idempotent, but here a name that matches nothing is more likely a typo.
    if users.is_empty() {
        return Err(Failure::refused(format!("no run of {job} is recorded; nothing has changed")));
    }
    if let Some(user) = &user {
        if !users.contains(user) {
            return Err(Failure::refused(format!(
                "{job} has no history as {user}, only as {}; nothing has changed",
                users.join(", ")
            )));
        }
        users = vec![user.clone()];
    }

    let request = JobsRequest { forget: Some(job.to_string()), user };
    locks::post::<OperatorResponse>(node.as_target(), "/jobs", &request, "jobs")?;
    Ok(format!("forgot {job}, run as {}\n", users.join(", ")))
}

/// Returns the text to print.
///
/// # Errors
/// Exit status 64 for an invalid URL, 69 if the node or the leader is unavailable, and 75 if an
/// action is refused.
pub fn run(args: &JobsArgs) -> Result<String, Failure> {
    if let Some(JobAction::Forget { job, user, node }) = &args.action {
        return forget(*job, user.as_deref(), node);
    }

    let (json, response) = read(&args.target, args.job)?;
    if args.json {
        return Ok(json);
    }

    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
    let mut out = String::new();
    let painter = args.color.painter();
    match args.job {
        None if response.jobs.is_empty() => writeln!(out, "no job has run yet")?,
        Some(job) if response.jobs.is_empty() => writeln!(out, "no run of {job} is recorded")?,
        None => overview(&mut out, &response.jobs, now, painter)?,
        Some(_) => history(&mut out, &response.jobs, now, painter)?,
    }
    Ok(out)
}

/// Writes the latest run of each job.
fn overview(out: &mut String, jobs: &[JobInfo], now: f64, painter: Painter) -> fmt::Result {
    let mut rows = Vec::new();
    for job in jobs {
        let Some(run) = job.runs.first() else { continue };
        let [started, node, user, duration, mut result] = cells(run);
        if job.overdue {
            result = Cell::styled(Style::Bad, format!("{}, overdue", result.text));
        }
        let succeeded = Cell::plain(last_success(job, now));
        rows.push([Cell::plain(&job.job), started, node, user, duration, result, succeeded]);
    }

    let header = ["JOB", "STARTED (UTC)", "NODE", "USER", "DURATION", "RESULT", "LAST SUCCESS"];
    write_table(out, &with_header(header, rows), painter)
}

/// Writes the runs of one job by all users, newest first.
fn history(out: &mut String, jobs: &[JobInfo], now: f64, painter: Painter) -> fmt::Result {
    let mut runs: Vec<&JobRun> = jobs.iter().flat_map(|job| &job.runs).collect();
    runs.sort_by_key(|run| core::cmp::Reverse(run.token));

    let header = ["STARTED (UTC)", "NODE", "USER", "DURATION", "RESULT"];
    let rows = with_header(header, runs.into_iter().map(cells));
    write_table(out, &rows, painter)?;

    writeln!(out)?;
    for job in jobs {
        writeln!(out, "Last success as {}: {}", job.user, last_success(job, now))?;
        if job.overdue {
            writeln!(out, "Overdue as {}: see `ringrift-p2p status`", job.user)?;
        }
    }
    Ok(())
}

fn write_table<const N: usize>(
    out: &mut String,
    rows: &[[Cell; N]],
    painter: Painter,
) -> fmt::Result {
    for line in table_lines(rows, painter, Cell::own_style) {
        writeln!(out, "{line}")?;
    }
    Ok(())
}

fn cells(run: &JobRun) -> [Cell; 5] {
    [
        Cell::plain(timestamp(run.started_unix)),
        Cell::plain(&run.node),
        Cell::plain(&run.user),
        Cell::plain(or_dash(run.duration_seconds.map(seconds))),
        result_cell(run),
    ]
}

fn result_cell(run: &JobRun) -> Cell {
    match (run.outcome(), run.exit_status) {
        (Some(JobOutcome::Finished), None | Some(0)) => Cell::styled(Style::Good, "success"),
        (Some(JobOutcome::Finished), Some(status)) => {
            Cell::styled(Style::Bad, format!("failed (exit {status})"))
        }
        (Some(JobOutcome::Running), _) => Cell::plain(&run.outcome),
        _ => Cell::styled(Style::Bad, run.outcome.replace('_', " ")),
    }
}

fn last_success(job: &JobInfo, now: f64) -> String {
    match job.last_success_unix {
        Some(at) => format!("{} ago", seconds(now - at)),
        None => "never".to_owned(),
    }
}

/// Formats Unix seconds as `2026-01-02 03:04:05`.
fn timestamp(unix: f64) -> String {
    format!("{:.0}", timestamp::from_unix_seconds(unix)).replace('T', " ").replace('Z', "")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const NOW: f64 = 1_767_330_000.0;

    fn jobs() -> Vec<JobInfo> {
        let run =
            |token: u64, user, ago: f64, duration: Option<f64>, outcome, status: Option<u8>| {
                json!({ "node": "b", "user": user, "token": token, "started_unix": NOW - ago,
                    "duration_seconds": duration, "outcome": outcome, "exit_status": status })
            };
        let jobs = json!([
            { "job": "backup", "user": "ann", "overdue": true, "runs": [run(2, "ann", 7_300.0, None, "lost", None)] },
            { "job": "backup", "user": "root", "last_success_unix": NOW - 93_000.0, "runs": [
                run(3, "root", 7_200.0, Some(4.0), "finished", Some(2)),
                run(1, "root", 93_600.0, Some(600.0), "finished", Some(0)),
            ] },
        ]);
        serde_json::from_value(jobs).unwrap()
    }

    #[test]
    fn overview_shows_the_latest_run() {
        let mut out = String::new();
        overview(&mut out, &jobs(), NOW, Painter::default()).unwrap();
        let expected = "\
JOB     STARTED (UTC)        NODE  USER  DURATION  RESULT           LAST SUCCESS
backup  2026-01-02 02:58:20  b     ann   -         lost, overdue    never
backup  2026-01-02 03:00:00  b     root  4.0 s     failed (exit 2)  1 d 1 h ago
";
        assert_eq!(out, expected);
    }

    #[test]
    fn history_merges_users_in_order() {
        let mut out = String::new();
        history(&mut out, &jobs(), NOW, Painter::default()).unwrap();
        let users: Vec<_> =
            out.lines().skip(1).take(3).filter_map(|line| line.split_whitespace().nth(3)).collect();
        assert_eq!(users, ["root", "ann", "root"]);
    }

    #[test]
    fn absurd_time_is_clamped() {
        assert_eq!(timestamp(1e19), "9999-12-30 22:00:00");
    }
}
