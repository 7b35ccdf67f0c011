//! `members`: shows a node's membership table.

use clap::Args;
use core::fmt::{self, Write as _};
use ringrift_client::api::{ElectionStatusResponse, MemberInfo, MembersResponse};
use std::collections::BTreeMap;

use super::target::{ShowArgs, TargetArgs};
use crate::exit::Failure;
use crate::node_client::NodeUrl;
use crate::node_client::members::list::MemberList;
use crate::node_client::members::watch;
use crate::state::member_filter::{LabelSelector, MemberFilter, StateSelector};
use crate::terminal::text::{millis, or_dash, seconds, wrap};
use crate::terminal::{Painter, Style, table, table_lines, with_header};
use ringrift_proto::node::status::NORMAL_LOSS;

/// The arguments of `members`.
#[derive(Debug, Args)]
pub struct MembersArgs {
    /// The node and the output format.
    #[command(flatten)]
    pub show: ShowArgs,
    /// Also show which voters can reach each other, as reported by each voter
    #[arg(long, conflicts_with = "json")]
    pub reachability: bool,
    /// Show which release each member runs
    ///
    /// The node asks every live member over TCP. The version of a member that it cannot reach is
    /// unknown.
    #[arg(long, conflicts_with_all = ["reachability", "watch"])]
    pub versions: bool,
    /// List only members with this label; a key alone matches any value (repeatable)
    ///
    /// If several labels are given, or listed as in a=1,b=2, all of them must match.
    #[arg(long, value_name = "KEY[=VALUE]")]
    pub label: Vec<LabelSelector>,
    /// List only members in this state: alive, suspect, dead, left or unknown (repeatable)
    ///
    /// `alive` includes suspects. If several states are given, any of them may match.
    #[arg(long, value_name = "STATE")]
    pub state: Vec<StateSelector>,
    /// Run COMMAND now and whenever the list changes, with the list as JSON on its standard input
    ///
    /// A change is a difference in the members' names, addresses, labels or liveness; suspicion is
    /// not one. Runs never overlap, and a failed run is retried after 1s, doubling up to 30s. After
    /// the node restarts, members and labels are kept for at least 15s, and until it has reached
    /// another member or leads. On SIGTERM, the current run gets 10s to finish.
    #[arg(long, requires = "command", conflicts_with = "reachability")]
    pub watch: bool,
    /// With --watch, the command and its arguments, after `--`
    #[arg(last = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

impl MembersArgs {
    /// Returns the node to query. Without `--watch`, `members -- NODE` names it, as it does in the
    /// other commands.
    fn target(&self) -> Result<TargetArgs, Failure> {
        let target = self.show.node.target();
        if self.watch || self.command.is_empty() {
            return Ok(target);
        }
        match self.command.as_slice() {
            [name] if target.node.is_none() && target.url.is_none() => {
                Ok(TargetArgs { node: Some(name.clone()), ..target })
            }
            _ => Err(Failure::usage("a command after `--` needs --watch")),
        }
    }
}

/// Fetches the membership table and returns the text to print. With `--watch`, it returns only on
/// an error or after SIGTERM.
///
/// # Errors
/// Exit status 64 for an invalid URL, and 69 if the node is unreachable or its response is invalid.
pub fn run(args: &MembersArgs) -> Result<String, Failure> {
    let node = args.target()?.find()?;
    let filter = MemberFilter { labels: args.label.clone(), states: args.state.clone() };
    if args.watch
        && let [program, arguments @ ..] = args.command.as_slice()
    {
        watch::run(&node, &filter, program, arguments)?;
        return Ok(String::new());
    }

    if args.versions {
        return versions(&node, &filter, &args.show);
    }
    if args.show.json && filter != MemberFilter::default() {
        let list = MemberList::fetch(&node)?;
        print_warnings(&list.warnings(&filter));
        return Ok(list.filtered(&filter).into_json());
    }
    let (json, mut members) = node.read::<MembersResponse>("/members")?;
    if args.show.json {
        return Ok(json);
    }

    print_warnings(&filter.warnings(members.members.iter()));
    members.members.retain(|member| filter.matches(&member.state, &member.labels));
    let election = election_status(&node);

    let mut out = String::new();
    let painter = args.show.color.painter();
    render(&mut out, &members, election.as_ref(), painter)?;
    label_table(&mut out, &members, painter)?;
    if args.reachability {
        reachability(&mut out, &members, painter)?;
    }
    Ok(out)
}

/// Fetches the election status. It only supplies the roles, so a table is still printed without it.
fn election_status(node: &NodeUrl) -> Option<ElectionStatusResponse> {
    node.read("/election/status").ok().map(|(_, election)| election)
}

/// Returns the output of `--versions`.
fn versions(node: &NodeUrl, filter: &MemberFilter, show: &ShowArgs) -> Result<String, Failure> {
    let list = MemberList::fetch_with_versions(node)?;
    print_warnings(&list.warnings(filter));
    let list = list.filtered(filter);
    if show.json {
        return Ok(list.into_json());
    }

    let election = election_status(node);
    let mut rows = Vec::new();
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for member in list.members() {
        let version = member.version.clone().flatten().unwrap_or_else(|| "unknown".to_owned());
        *counts.entry(version.clone()).or_default() += 1;
        rows.push([
            member.node_id.clone(),
            role(member, election.as_ref()).to_owned(),
            member.state.clone(),
            version,
            member.version_error.clone().unwrap_or_default(),
        ]);
    }

    let mut out = String::new();
    let header = ["NODE", "ROLE", "STATE", "VERSION", "NOTE"];
    member_table(&mut out, header, rows, show.color.painter())?;
    if !counts.is_empty() {
        let totals: Vec<String> =
            counts.iter().map(|(version, count)| format!("{version} on {count}")).collect();
        writeln!(out, "\nVersions: {}", totals.join(", "))?;
    }
    Ok(out)
}

fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        eprintln!("warning: {warning}");
    }
}

fn render(
    out: &mut String,
    members: &MembersResponse,
    election: Option<&ElectionStatusResponse>,
    painter: Painter,
) -> fmt::Result {
    let header = ["NODE", "ROLE", "STATE", "RTT", "LOSS", "LAST SEEN", "ADDRESS", "NOTE"];
    let rows = members.members.iter().map(|member| member_row(member, election));
    member_table(out, header, rows, painter)
}

fn member_table<const N: usize>(
    out: &mut String,
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
    painter: Painter,
) -> fmt::Result {
    table(out, &with_header(header, rows), painter, |column, row| match header[column] {
        "STATE" => painter.state_style(&row[column]),
        "NOTE" => Some(Style::Warn),
        _ => None,
    })
}

fn role(member: &MemberInfo, election: Option<&ElectionStatusResponse>) -> &'static str {
    match election {
        Some(election) if election.voters.contains(&member.node_id) => "voter",
        Some(_) => "observer",
        None => "-",
    }
}

fn member_row(member: &MemberInfo, election: Option<&ElectionStatusResponse>) -> [String; 8] {
    let loss = if member.is_self {
        String::from("-")
    } else {
        format!("{:.0} %", member.packet_loss_rate * 100.0)
    };
    let last_seen = if member.is_self {
        String::from("self")
    } else {
        or_dash(member.last_seen_seconds.map(seconds))
    };

    [
        member.node_id.clone(),
        role(member, election).to_owned(),
        member.state.clone(),
        or_dash(member.rtt_ms.map(millis)),
        loss,
        last_seen,
        or_dash(member.address.as_ref()),
        note(member, election),
    ]
}

/// Writes the labels of the members that have any. They would not fit in the main table.
fn label_table(out: &mut String, members: &MembersResponse, painter: Painter) -> fmt::Result {
    let rows: Vec<[String; 2]> = members
        .members
        .iter()
        .filter(|member| !member.labels.is_empty())
        .map(|member| [member.node_id.clone(), format_labels(&member.labels)])
        .collect();

    if rows.is_empty() {
        return Ok(());
    }
    let lines = table_lines(&with_header(["NODE", "LABELS"], rows), painter, |_, _| None);
    writeln!(out, "\n{}", lines.join("\n"))
}

/// Formats labels as `KEY=VALUE` words. A value is quoted and escaped if it could pass for several
/// labels, or has invisible characters.
fn format_labels(labels: &BTreeMap<String, String>) -> String {
    let mut words = Vec::new();
    for (key, value) in labels {
        let is_plain = !value.contains(' ') && value.escape_debug().eq(value.chars());
        words.push(if is_plain { format!("{key}={value}") } else { format!("{key}={value:?}") });
    }
    words.join(" ")
}

/// Describes anything unusual about a member.
fn note(member: &MemberInfo, election: Option<&ElectionStatusResponse>) -> String {
    let mut notes = Vec::new();
    if let Some(election) = election
        && let Some(voter) = election.priority.iter().find(|voter| voter.node_id == member.node_id)
        && let Some(reason) = &voter.ineligible
    {
        notes.push(reason.replace('_', " "));
    }

    if let Some(suspicion) = &member.suspicion {
        notes.push(format!(
            "suspected by {} for {}",
            suspicion.by,
            seconds(suspicion.since_seconds)
        ));
    }
    if let Some(accuser) = &member.declared_dead_by {
        notes.push(format!("declared dead by {accuser}"));
    }
    if let Some(remaining) = member.held_off_seconds_left {
        notes.push(format!("flapping; treated as dead for another {}", seconds(remaining)));
    }

    if member.via.as_deref() == Some("tcp") {
        notes.push("over TCP".to_owned());
    }
    notes.extend(member.conflict.clone());
    notes.extend(member.address_refused.clone());
    notes.join("; ")
}

/// Writes the reachability matrix, with a row for each reporting voter and a column for each peer.
fn reachability(out: &mut String, members: &MembersResponse, painter: Painter) -> fmt::Result {
    let rows = &members.voter_reachability;
    // Include voters that have not reported.
    let mut names: Vec<&String> =
        rows.values().flat_map(|row| row.hears.keys()).chain(rows.keys()).collect();
    names.sort_unstable();
    names.dedup();

    let width = names.iter().map(|name| name.chars().count()).max().unwrap_or_default();
    write!(out, "\n{:width$}   ", "FROM")?;
    for number in 1..=names.len() {
        write!(out, "{number:>6}")?;
    }
    out.push('\n');

    let loss_threshold = f64::from(NORMAL_LOSS) / 1e3;
    for (number, from) in (1..).zip(&names) {
        write!(out, "{number} {from:width$} ")?;
        for to in &names {
            let (text, style) = match rows.get(*from).and_then(|row| row.hears.get(*to)) {
                _ if from == to => ("·".to_owned(), Style::Dim),
                None => ("?".to_owned(), Style::Dim),
                Some(None) => ("no".to_owned(), Style::Bad),
                Some(Some(link)) if link.packet_loss_rate_up_to > loss_threshold => {
                    (format!("{:.0} %", link.packet_loss_rate_up_to * 100.0), Style::Warn)
                }
                Some(Some(link)) => (format!("{:.0}", link.rtt_ms_below), Style::Good),
            };
            write!(out, "{}", painter.paint(style, &format!("{text:>6}")))?;
        }
        out.push('\n');
    }

    let legend = format!(
        "Each row is one voter's report. 16: the round-trip time is below 16 ms. 30 %: packet \
         loss is up to 30 % (shown above {:.0} %). no: unreachable. ?: not reported.",
        loss_threshold * 100.0
    );
    writeln!(out, "{}", painter.paint(Style::Dim, &wrap(&legend, 0)))
}
