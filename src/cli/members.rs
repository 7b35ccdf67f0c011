//! `members`: the membership table of one node, for a person.

use clap::Args;
use core::fmt::{self, Write as _};
use ringrift_client::api::{ElectionStatusResponse, MemberInfo, MembersResponse};

use super::exit::Failure;
use super::target::ShowArgs;
use super::terminal::{Hue, Paint, table, with_headings};
use super::text::{millis, or_dash, seconds, wrapped};
use ringrift_proto::node::status::USUAL_LOSS;

/// The arguments of `members`.
#[derive(Debug, Args)]
pub struct MembersArgs {
    /// What to show, and how.
    #[command(flatten)]
    pub show: ShowArgs,
    /// Also print which voters hear each other, as each of them reports it
    #[arg(long, conflicts_with = "json")]
    pub reachability: bool,
}

/// The text to print.
///
/// # Errors
/// 64: the URL cannot be used. 69: the node cannot be reached, or what answers is no node.
pub fn run(args: &MembersArgs) -> Result<String, Failure> {
    let node = args.show.node.target().find()?;
    let (answer, members) = node.read::<MembersResponse>("/members")?;
    if args.show.json {
        return Ok(answer);
    }
    // It has the roles only: without it the rest is still worth printing.
    let election = node.read::<ElectionStatusResponse>("/election/status").ok();
    let election = election.map(|(_, election)| election);
    let mut out = String::new();
    let paint = args.show.color.paint();
    render(&mut out, &members, election.as_ref(), paint)?;
    if args.reachability {
        reachability(&mut out, &members, paint)?;
    }
    Ok(out)
}

fn render(
    out: &mut String,
    members: &MembersResponse,
    election: Option<&ElectionStatusResponse>,
    paint: Paint,
) -> fmt::Result {
    let headings = ["NODE", "ROLE", "STATE", "ROUND TRIP", "LOSS", "HEARD", "ADDRESS", "NOTE"];
    let rows = members.members.iter().map(|member| {
        let rank =
            election.and_then(|it| it.priority.iter().find(|it| it.node_id == member.node_id));
        let ineligible =
            rank.and_then(|it| it.ineligible.as_ref()).map(|why| why.replace('_', " "));
        let role = election.map(|it| match it.voters.contains(&member.node_id) {
            true => "voter",
            false => "observer",
        });
        let loss = format!("{:.0} %", member.packet_loss_rate * 100.0);
        let seen = member.last_seen_seconds.map(seconds);
        [
            member.node_id.clone(),
            or_dash(role),
            member.state.clone(),
            or_dash(member.rtt_ms.map(millis)),
            or_dash((!member.is_self).then_some(loss)),
            if member.is_self { String::from("itself") } else { or_dash(seen) },
            or_dash(member.address.as_ref()),
            note(member, ineligible),
        ]
    });
    table(out, &with_headings(headings, rows), paint, |at, row| match headings[at] {
        "STATE" => paint.state(&row[at]),
        "NOTE" => Some(Hue::Warn),
        _ => None,
    })
}

/// What is unusual about a member.
fn note(member: &MemberInfo, ineligible: Option<String>) -> String {
    let suspicion = member.suspicion.as_ref().map(|suspicion| {
        format!("suspected by {} for {}", suspicion.by, seconds(suspicion.since_seconds))
    });
    let dead = member.declared_dead_by.as_ref().map(|by| format!("declared dead by {by}"));
    let held_off = member
        .held_off_seconds_left
        .map(|left| format!("comes and goes; counts as dead for {} more", seconds(left)));
    let by_tcp = (member.via.as_deref() == Some("tcp")).then(|| "over TCP".to_owned());
    let notes = [
        ineligible,
        suspicion,
        dead,
        held_off,
        by_tcp,
        member.conflict.clone(),
        member.address_refused.clone(),
    ];
    notes.into_iter().flatten().collect::<Vec<_>>().join("; ")
}

/// Which voter hears which: a row for each that reports, a column for each that is heard.
fn reachability(out: &mut String, members: &MembersResponse, paint: Paint) -> fmt::Result {
    let rows = &members.voter_reachability;
    // Also those that have reported nothing.
    let mut names: Vec<&String> =
        rows.values().flat_map(|row| row.hears.keys()).chain(rows.keys()).collect();
    names.sort_unstable();
    names.dedup();
    let width = names.iter().map(|name| name.chars().count()).max().unwrap_or_default();
    write!(out, "\n{:width$}   ", "HEARS")?;
    (1..=names.len()).try_for_each(|number| write!(out, "{number:>6}"))?;
    out.push('\n');
    let usual = f64::from(USUAL_LOSS) / 1e3;
    for (number, by) in (1..).zip(&names) {
        write!(out, "{number} {by:width$} ")?;
        for of in &names {
            let (text, hue) = match rows.get(*by).map(|row| row.hears.get(*of)) {
                _ if by == of => ("·".to_owned(), Hue::Soft),
                None | Some(None) => ("?".to_owned(), Hue::Soft),
                Some(Some(None)) => ("no".to_owned(), Hue::Bad),
                Some(Some(Some(link))) if link.packet_loss_rate_up_to > usual => {
                    (format!("{:.0} %", link.packet_loss_rate_up_to * 100.0), Hue::Warn)
                }
                Some(Some(Some(link))) => (format!("{:.0}", link.rtt_ms_below), Hue::Good),
            };
            write!(out, "{}", paint.on(hue, &format!("{text:>6}")))?;
        }
        out.push('\n');
    }
    let key = format!(
        "Each voter reports a row. 16: the round trip is below 16 ms. 30 %: up to so many datagrams are lost, \
         where that is above {:.0} %. no: it does not hear that voter. ?: not reported.",
        usual * 100.0
    );
    writeln!(out, "{}", paint.on(Hue::Soft, &wrapped(&key, 0)))
}
