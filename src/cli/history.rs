//! `history`: lists the elections that a node has seen, newest first.

use core::fmt::{self, Write as _};
use core::time::Duration;
use ringrift_client::api::{ElectionRecord, ElectionStatusResponse, StatusResponse};
use serde_json::json;

use super::target::ShowArgs;
use crate::exit::Failure;
use crate::terminal::text::{millis, or_dash, seconds, short_time, wrap};
use crate::terminal::{Painter, Style, table_lines, with_header};

// The cells that have a colour.
const NO_WINNER: &str = "none";
const CURRENT: &str = "current";

/// Fetches the election history and returns the text to print.
///
/// # Errors
/// Exit status 64 if the node is unknown, and 69 if it is unreachable or its response is invalid.
pub fn run(args: &ShowArgs) -> Result<String, Failure> {
    let node = args.node.target().find()?;
    let (_, election) = node.read::<ElectionStatusResponse>("/election/status")?;
    if args.json {
        return Ok(format!("{:#}\n", json!(election.last_elections)));
    }
    if election.last_elections.is_empty() {
        return Ok(String::from("no elections since this node started\n"));
    }
    let now = node.read::<StatusResponse>("/status").map(|(_, status)| status.timestamp);
    let mut out = String::new();
    render(&mut out, &election, &now.unwrap_or_default(), usize::MAX, args.color.painter())?;
    Ok(out)
}

/// Returns the time at which the winner became leader, or the start of the election if nobody won.
fn elected_at(record: &ElectionRecord) -> String {
    let duration = if record.winner.is_some() { record.duration_seconds } else { 0.0 };
    let duration = Duration::try_from_secs_f64(duration).unwrap_or_default();
    let won_at =
        humantime::parse_rfc3339(&record.started_at).ok().and_then(|at| at.checked_add(duration));
    won_at.map_or_else(
        || record.started_at.clone(),
        |at| humantime::format_rfc3339_millis(at).to_string(),
    )
}

/// Writes a table of up to `limit` elections. Below each row, a line explains why that leadership
/// began and ended.
///
/// Times are in UTC, and omit the date if it is the same as in `now`.
pub(super) fn render(
    out: &mut String,
    election: &ElectionStatusResponse,
    now: &str,
    limit: usize,
    painter: Painter,
) -> fmt::Result {
    let row = |record: &ElectionRecord| {
        let tenure = match &record.ended {
            _ if election.current() == Some(record) => String::from(CURRENT),
            ended => or_dash(ended.as_ref().map(|end| seconds(end.lasted_seconds))),
        };
        let granted = record.votes.values().filter(|vote| *vote == "granted").count();
        let voters = record.votes.len();
        let duration = record.duration_seconds;
        let duration = if duration < 1.0 { millis(duration * 1e3) } else { seconds(duration) };
        [
            record.winner.clone().unwrap_or_else(|| String::from(NO_WINNER)),
            short_time(&elected_at(record), now),
            tenure,
            record.term.to_string(),
            or_dash(
                (granted > 0 || (voters > 0 && record.winner.is_none()))
                    .then(|| format!("{granted} of {voters}")),
            ),
            or_dash((voters > 0 || record.duration_seconds > 0.0).then_some(duration)),
        ]
    };
    let past: Vec<&ElectionRecord> = election.last_elections.iter().take(limit).collect();
    let header = ["LEADER", "SINCE (UTC)", "TENURE", "TERM", "VOTES", "ELECTION"];
    let rows = with_header(header, past.iter().map(|record| row(record)));
    let lines = table_lines(&rows, painter, |column, row| match column {
        0 if row[0] == NO_WINNER => Some(Style::Bad),
        0 if row[2] == CURRENT => Some(Style::Bold),
        _ => None,
    });
    for (index, line) in lines.iter().enumerate() {
        writeln!(out, "{line}")?;
        let Some(past) = index.checked_sub(1).and_then(|index| past.get(index)) else { continue };
        let mut reasons = Vec::new();
        if past.cause != "observed" {
            let outcome = if past.winner.is_some() { "elected" } else { "election held" };
            reasons.push(format!("{outcome} because {}", past.why));
        }
        if let Some(end) = past.ended.as_ref().filter(|_| election.current() != Some(*past)) {
            reasons.push(format!("ended: {}", end.why));
        }
        if !reasons.is_empty() {
            writeln!(out, "    {}", painter.paint(Style::Dim, &wrap(&reasons.join("; "), 4)))?;
        }
    }
    Ok(())
}
