//! `history`: lists the past leaders, newest first.

use clap::Args;
use core::fmt::{self, Write as _};
use core::time::Duration;
use jiff::Timestamp;
use ringrift_client::api::timeline::{Period, PeriodState, Timeline};
use ringrift_client::api::{ElectionRecord, ElectionStatusResponse};
use serde_json::json;

use super::target::ShowArgs;
use crate::exit::Failure;
use crate::state::history::OBSERVED;
use crate::system::timestamp;
use crate::terminal::text::{millis, or_dash, seconds, short_time, wrap};
use crate::terminal::{Painter, Style, table_lines, with_header};

// The cells that have a colour.
const NO_WINNER: &str = "none";
const CURRENT: &str = "current";

/// The arguments of `history`.
#[derive(Debug, Args)]
pub struct HistoryArgs {
    /// The node and the output format.
    #[command(flatten)]
    pub show: ShowArgs,
    /// Print the merged records of the voters as JSON
    #[arg(long, conflicts_with = "json")]
    pub timeline_json: bool,
}

/// One row of the table, and the reasons that are printed below it.
struct Entry {
    cells: [String; 6],
    reasons: Vec<String>,
}

/// Fetches the history and returns the text to print.
///
/// # Errors
/// Exit status 64 if the node is unknown, and 69 if it is unreachable or its response is invalid.
pub fn run(args: &HistoryArgs) -> Result<String, Failure> {
    let node = args.show.node.target().find()?;
    if args.show.json {
        let (_, election) = node.read::<ElectionStatusResponse>("/election/status")?;
        return Ok(format!("{:#}\n", json!(election.last_elections)));
    }

    let painter = args.show.color.painter();
    let (_, election) = node.read::<ElectionStatusResponse>("/election/status?timeline=cluster")?;
    let Some(timeline) = election.timeline else {
        return Err(Failure::unavailable("the node has sent no timeline"));
    };
    if args.timeline_json {
        return Ok(format!("{:#}\n", json!(timeline)));
    }
    Ok(describe_timeline(&timeline, painter)?)
}

fn describe_timeline(timeline: &Timeline, painter: Painter) -> Result<String, fmt::Error> {
    let mut out = String::new();
    let now = timestamp(timeline.now_unix_ms);
    let entries: Vec<Entry> =
        timeline.periods.iter().map(|period| period_entry(period, &now)).collect();
    if entries.is_empty() {
        writeln!(out, "no elections since this node started")?;
    } else {
        write_table(&mut out, &entries, painter)?;
    }

    if !timeline.missing_voters.is_empty() {
        writeln!(out, "\nThe history may be incomplete, because these voters could not be asked:")?;
    }
    for (voter, reason) in &timeline.missing_voters {
        writeln!(out, "    {}", wrap(&format!("{voter}: {reason}"), 4))?;
    }
    Ok(out)
}

fn period_entry(period: &Period, now: &str) -> Entry {
    let election = period.election.as_ref();
    let mut reasons = Vec::new();
    if let Some(election) = election {
        reasons.push(format!("elected because {}", election.why));
    }

    let mut tenure = seconds(period.length_ms() as f64 / 1e3);
    match (period.state, &period.ended) {
        (PeriodState::Led, Some(ending)) => reasons.push(format!("ended: {}", ending.why)),
        (PeriodState::Led, None) if period.is_current => tenure = CURRENT.to_owned(),
        (PeriodState::Led, None) => reasons.push("no responding node saw it end".to_owned()),
        (PeriodState::Leaderless, _) if period.is_current => tenure += " so far",
        (PeriodState::Leaderless, _) => {}
        (PeriodState::Unknown, _) => {
            reasons.push("no responding node has a record of this time".to_owned());
        }
    }

    let leader = match period.state {
        PeriodState::Led => or_dash(period.leader_id.as_ref()),
        PeriodState::Leaderless => NO_WINNER.to_owned(),
        PeriodState::Unknown => "unknown".to_owned(),
    };
    // The votes of a re-election are not kept.
    let counted = election.filter(|election| election.voters > 0);
    let cells = [
        leader,
        short_time(&timestamp(period.since_unix_ms), now),
        tenure,
        or_dash(period.term),
        or_dash(counted.map(|election| format!("{} of {}", election.votes, election.voters))),
        or_dash(counted.map(|election| election_time(election.duration_seconds))),
    ];
    Entry { cells, reasons }
}

fn timestamp(unix_ms: u64) -> String {
    format!("{:.3}", timestamp::from_unix(Duration::from_millis(unix_ms)))
}

fn election_time(duration: f64) -> String {
    if duration < 1.0 { millis(duration * 1e3) } else { seconds(duration) }
}

/// Returns the time at which the winner became leader, or the start of the election if nobody won.
fn elected_at(record: &ElectionRecord) -> String {
    let duration = if record.winner.is_some() { record.duration_seconds } else { 0.0 };
    let duration = Duration::try_from_secs_f64(duration).unwrap_or_default();
    if let Ok(started_at) = record.started_at.parse::<Timestamp>()
        && let Ok(won_at) = started_at.checked_add(duration)
    {
        return format!("{won_at:.3}");
    }
    record.started_at.clone()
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
    let mut entries = Vec::new();
    for record in election.last_elections.iter().take(limit) {
        entries.push(election_entry(record, election.current() == Some(record), now));
    }
    write_table(out, &entries, painter)
}

fn election_entry(record: &ElectionRecord, is_current: bool, now: &str) -> Entry {
    let mut reasons = Vec::new();
    if record.cause != OBSERVED {
        let outcome = if record.winner.is_some() { "elected" } else { "election held" };
        reasons.push(format!("{outcome} because {}", record.why));
    }
    if let Some(end) = &record.ended {
        reasons.push(format!("ended: {}", end.why));
    }

    let tenure = if is_current {
        String::from(CURRENT)
    } else {
        or_dash(record.ended.as_ref().map(|end| seconds(end.lasted_seconds)))
    };
    let granted = record.votes_granted();
    let voters = record.votes.len();
    let has_votes = granted > 0 || (voters > 0 && record.winner.is_none());
    let was_timed = voters > 0 || record.duration_seconds > 0.0;
    let cells = [
        record.winner.clone().unwrap_or_else(|| String::from(NO_WINNER)),
        short_time(&elected_at(record), now),
        tenure,
        record.term.to_string(),
        or_dash(has_votes.then(|| format!("{granted} of {voters}"))),
        or_dash(was_timed.then(|| election_time(record.duration_seconds))),
    ];
    Entry { cells, reasons }
}

fn write_table(out: &mut String, entries: &[Entry], painter: Painter) -> fmt::Result {
    let header = ["LEADER", "SINCE (UTC)", "TENURE", "TERM", "VOTES", "ELECTION"];
    let rows = with_header(header, entries.iter().map(|entry| entry.cells.clone()));
    let lines = table_lines(&rows, painter, |column, row| match column {
        0 if row[0] == NO_WINNER => Some(Style::Bad),
        0 if row[2] == CURRENT => Some(Style::Bold),
        _ => None,
    });
    let Some((header, lines)) = lines.split_first() else { return Ok(()) };

    writeln!(out, "{header}")?;
    for (line, Entry { reasons, .. }) in lines.iter().zip(entries) {
        writeln!(out, "{line}")?;
        if !reasons.is_empty() {
            writeln!(out, "    {}", painter.paint(Style::Dim, &wrap(&reasons.join("; "), 4)))?;
        }
    }
    Ok(())
}
