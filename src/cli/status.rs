//! `status` and `leader`: show the cluster as one node sees it.
//!
//! `status` prints the leader first, then any problems with their fixes, and finally the details.
//! The web page and the alerts use the same list of problems.

use clap::Args;
use core::fmt;
use core::fmt::Write as _;
use core::time::Duration;
use ringrift_client::api::summary::{ServicesSummary, Summary, VirtualIp, WorkState};
use ringrift_client::api::{
    ElectionStatusResponse, LeaseMode, LocksResponse, Problem, ProblemCode, Severity,
    StatusResponse, VoterInfo, VotersResponse,
};
use std::io::{self, IsTerminal as _};
use std::thread;

use super::target::{NamedArgs, ShowArgs};
use super::{diagnose, leader_work, locks, security, services};
use crate::exit::{Exit, Failure};
use crate::node_client::NodeUrl;
use crate::state::summary::MAX_LISTED_LOCKS;
use crate::state::verdicts::current_vote;
use crate::terminal::text::{INDENT, describe_lease_memory, line, millis, or_dash, seconds, wrap};
use crate::terminal::{self, Cell, Painter, Style};

/// The arguments of `status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// The node and the output format.
    #[command(flatten)]
    pub show: ShowArgs,
    /// Exit with status 1 if there is no leader or there is another critical problem
    ///
    /// That includes critical problems with the work anywhere in the cluster, such as a silent lock
    /// holder or a service with no healthy machine. To wait only for this node, use `leader`.
    ///
    /// Without this option, the exit status is 0 whenever the node responds. In both cases it is 69
    /// if the node does not respond within 5 seconds.
    #[arg(long, conflicts_with = "watch")]
    pub check: bool,
    /// Explain why there is no leader, why this node is not the leader, or why no other voter takes
    /// over
    ///
    /// Also prints for how long the lease remembers stalls, each voter's last response and the last
    /// 10 elections. `history` goes further back.
    #[arg(long, conflicts_with = "json")]
    pub why: bool,
    /// Refresh periodically, every 2 seconds by default
    ///
    /// On a terminal, the output is redrawn in place. Press Ctrl-C to exit.
    #[arg(long, short, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "2",
          require_equals = true, value_parser = interval)]
    pub watch: Option<Duration>,
}

/// Parses the interval of `--watch`.
fn interval(text: &str) -> Result<Duration, String> {
    let seconds: f64 = text.parse().map_err(|_| String::from("expected a number of seconds"))?;
    if !(0.1..=3_600.0).contains(&seconds) {
        return Err(String::from("expected a number from 0.1 to 3600"));
    }
    Ok(Duration::from_secs_f64(seconds))
}

/// Prints the node's status, once or repeatedly.
///
/// # Errors
/// Exit status 64 if the node is unknown, and 69 if it is unreachable or its response is invalid.
/// With `--watch`, the latter errors are printed and the request is retried.
pub fn run(args: &StatusArgs) -> Result<Exit, Failure> {
    let node = args.show.node.target().find()?;
    let Some(interval) = args.watch else {
        let (text, is_healthy) = fetch(args, &node)?;
        terminal::print(&text)?;
        return Ok(if args.check && !is_healthy { Exit::NoLeader } else { Exit::Success });
    };

    let is_terminal = io::stdout().is_terminal();
    let mut is_first_frame = true;
    loop {
        let text = match fetch(args, &node) {
            Ok((text, _)) => text,
            // Replace the previous status with the error, since it may be stale.
            Err(failure) if !args.show.json => {
                let message = wrap(&failure.to_string(), 0);
                format!("{}\n", args.show.color.painter().paint(Style::Bad, &message))
            }
            Err(_) => String::new(),
        };
        let text =
            if args.show.json { text } else { terminal::frame(&text, is_terminal, is_first_frame) };
        if !terminal::print_if_open(&text)? {
            return Ok(Exit::Success);
        }

        is_first_frame = false;
        thread::sleep(interval);
    }
}

/// `leader`: prints the name of the leader and nothing else.
///
/// # Errors
/// Exit status 1 if there is no leader. Otherwise see [`run`].
pub fn leader(args: &NamedArgs) -> Result<String, Failure> {
    let (_, status) = args.target().find()?.read::<StatusResponse>("/status")?;
    let Some(leader) = status.leader_id else {
        let reason = status.no_leader_reason.unwrap_or_default();
        return Err(Failure::new(Exit::NoLeader, format!("there is no leader: {reason}")));
    };
    Ok(leader + "\n")
}

/// Returns the text to print, and whether the cluster has a leader and no critical problem.
fn fetch(args: &StatusArgs, node: &NodeUrl) -> Result<(String, bool), Failure> {
    let (json, status) = node.read::<StatusResponse>("/status")?;
    let is_critical =
        status.problems.iter().any(|problem| problem.severity() == Some(Severity::Critical));
    let is_healthy = status.leader_id.is_some() && !is_critical;
    if args.show.json {
        return Ok((json, is_healthy));
    }

    let mut text = String::new();
    let painter = args.show.color.painter();
    render(&mut text, &status, args.why, wanted_voters(node), painter)?;
    if status.summary.is_none() {
        render_lock_table(&mut text, node, &status, painter)?;
    }
    if args.why {
        let (_, election) = node.read::<ElectionStatusResponse>("/election/status")?;
        diagnose::render(&mut text, &election, &status.timestamp, painter)?;
    }
    Ok((text, is_healthy))
}

/// Returns the target number of voters. It only adds a note, so a failure is ignored.
fn wanted_voters(node: &NodeUrl) -> usize {
    node.read::<VotersResponse>("/voters").map_or(0, |(_, voters)| voters.wanted)
}

/// Writes the held locks if the node has no recent summary from the leader.
fn render_lock_table(
    out: &mut String,
    node: &NodeUrl,
    status: &StatusResponse,
    painter: Painter,
) -> fmt::Result {
    let table = lock_table(node, status);
    let listed = &table.locks[..table.locks.len().min(MAX_LISTED_LOCKS)];
    if !listed.is_empty() {
        out.push('\n');
        locks::render(out, listed, painter)?;
    }
    if listed.len() < table.locks.len() {
        writeln!(out, "{}", more_locks(table.locks.len() - listed.len()))?;
    }

    if let Some(note) = locks::quarantine_note(&table)
        && !has_problem(status, ProblemCode::LocksQuarantined)
    {
        writeln!(out, "\n{}", wrap(&note, 0))?;
    }
    Ok(())
}

fn has_problem(status: &StatusResponse, code: ProblemCode) -> bool {
    status.problems.iter().any(|problem| problem.code() == Some(code))
}

fn more_locks(count: usize) -> String {
    format!("and {count} more; see `ringrift-p2p locks`")
}

/// Writes the virtual IP and the held locks, each with its machine.
fn render_work(out: &mut String, summary: &Summary) {
    if let Some(VirtualIp { address, holder, is_pending }) = &summary.virtual_ip {
        let place = match holder {
            Some(holder) => format!("on {holder}"),
            None if *is_pending => format!("is moving to {}", summary.leader_id),
            None => "is not assigned".to_owned(),
        };
        out.push_str(&line("address", &format!("{address} {place}")));
    }

    let Some(table) = summary.table.as_ref().filter(|table| table.lock_count > 0) else { return };
    let mut parts = Vec::new();
    for held in &table.locks {
        let note = if held.silent_seconds.is_some() { " (not renewed)" } else { "" };
        parts.push(format!("{} on {}{note}", held.lock, held.holder));
    }
    if table.lock_count > parts.len() {
        parts.push(more_locks(table.lock_count - parts.len()));
    }
    out.push_str(&line("locks", &parts.join(", ")));
}

/// Writes the table of services and the note on their TTL, followed by a blank line.
fn render_services(out: &mut String, summary: &ServicesSummary, painter: Painter) -> fmt::Result {
    if summary.listed.is_empty() {
        return Ok(());
    }

    services::render(out, &summary.listed, summary, painter)?;
    if summary.count > summary.listed.len() {
        writeln!(out, "{}", more_locks(summary.count - summary.listed.len()))?;
    }
    if let Some(note) = &summary.ttl_note {
        write!(out, "\n{}", line("note", note))?;
    }
    writeln!(out)
}

/// Returns the lock table, which only the leader has. Falls back to the locks in `status` if the
/// table cannot be fetched.
fn lock_table(node: &NodeUrl, status: &StatusResponse) -> LocksResponse {
    let has_leader = status.leader_id.is_some() && status.leader_lost.is_none();
    let is_unreachable = has_problem(status, ProblemCode::SummaryMissing);
    let is_needed = has_leader && !is_unreachable && !(status.is_leader && status.locks.is_empty());
    if is_needed && let Ok((_, table)) = node.read("/locks") {
        return table;
    }

    LocksResponse { locks: status.locks.clone(), ..LocksResponse::default() }
}

fn render(
    out: &mut String,
    status: &StatusResponse,
    explains: bool,
    wanted_voters: usize,
    painter: Painter,
) -> fmt::Result {
    let summary = status.summary.as_ref();
    render_leader(out, status, painter)?;

    if !status.problems.is_empty() {
        out.push('\n');
        for problem in &status.problems {
            render_problem(out, problem, painter)?;
        }
    }

    out.push('\n');
    render_reachability(out, status, wanted_voters, painter)?;
    render_lease(out, status, explains);
    let stop = status.verdicts.work_stop;
    if let Some(work) = leader_work::describe(status.work.as_ref(), summary, stop) {
        out.push_str(&line("work", &work));
    }
    if let Some(summary) = summary {
        render_work(out, summary);
    }
    if let Some(access) = &status.access {
        out.push_str(&line("security", &security::describe(&status.gossip, access)));
    }
    render_this_node(out, status);

    out.push('\n');
    if let Some(table) = summary.and_then(|summary| summary.table.as_ref()) {
        render_services(out, &table.services, painter)?;
    }
    terminal::table(out, &voter_rows(status, summary, painter), painter, Cell::own_style)
}

/// Returns whether the cluster has yet to bootstrap. Until it has, nobody votes.
fn is_bootstrapping(status: &StatusResponse) -> bool {
    status.voter_config_version == 0 && status.leader_id.is_none()
}

/// Writes how many voters and how many nodes are reachable.
fn render_reachability(
    out: &mut String,
    status: &StatusResponse,
    wanted_voters: usize,
    painter: Painter,
) -> fmt::Result {
    let style = if status.voter_quorum_ok { Style::Good } else { Style::Bad };
    let reachable =
        painter.paint(style, &format!("{} of {}", status.voters_alive, status.voters.len()));
    let needed = if is_bootstrapping(status) {
        "all are needed to bootstrap".to_owned()
    } else {
        format!("quorum {}", status.voter_quorum_size)
    };
    write!(out, "{:INDENT$}{reachable} reachable ({needed})", "voters")?;
    if status.voters.len() < wanted_voters {
        let shortage = format!("the cluster wants {wanted_voters} voters");
        write!(out, "; {}", painter.paint(Style::Warn, &shortage))?;
    }
    writeln!(out)?;

    let alive_nodes = status.alive_peers + 1;
    let known_nodes = status.all_peers.len() + 1;
    out.push_str(&line("nodes", &format!("{alive_nodes} of {known_nodes} reachable")));
    Ok(())
}

/// Writes the leader's lease, if there is one, and what it means for a failover.
fn render_lease(out: &mut String, status: &StatusResponse, explains: bool) {
    if status.lease_length <= 0.0 || status.leader_id.is_none() {
        return;
    }

    let reason_suffix = match &status.lease_reason {
        Some(reason) => format!(", because of {reason}"),
        None => String::new(),
    };
    let length = seconds(status.lease_length);
    let lease = match &status.verdicts.no_failover {
        None => format!("a failed leader is replaced within {length}{reason_suffix}"),
        Some(reason) => format!("{length}{reason_suffix}; no failover: {reason}"),
    };
    out.push_str(&line("lease", &lease));

    // In a healthy cluster, this setting reads like a fault.
    if !explains {
        return;
    }

    // The setting is this node's own, and its default depends on this node's work.
    let work = status.summary.as_ref().and_then(|summary| summary.work.as_ref());
    let lacks_work =
        status.work.is_none() && work.is_some_and(|work| work.state != WorkState::Idle);
    if status.lease_mode() == Some(LeaseMode::Auto)
        && status.voters.contains_key(&status.node_id)
        && !lacks_work
    {
        let memory = describe_lease_memory(&status.lease_memory, &status.lease_memory_reason);
        out.push_str(&line("stalls", &memory));
    }
}

fn render_this_node(out: &mut String, status: &StatusResponse) {
    let StatusResponse { node_id: node, version, .. } = status;
    let role = if is_bootstrapping(status) && status.voters.contains_key(node) {
        "voter"
    } else {
        &status.role
    };
    let up = match status.uptime_seconds {
        ..1.0 => "less than 1 s".to_owned(),
        uptime => seconds(uptime.floor()),
    };
    out.push_str(&line("this node", &format!("{node} ({role}), up {up}, version {version}")));
}

fn acknowledges(summary: Option<&Summary>, voter: &str) -> bool {
    let seen = summary.and_then(|summary| summary.voters.get(voter));
    seen.is_none_or(|seen| seen.unacknowledged_seconds.is_none())
}

/// Writes the current leader, and its successor if a preemption is pending.
fn render_leader(out: &mut String, status: &StatusResponse, painter: Painter) -> fmt::Result {
    let Some(leader) = &status.leader_id else {
        let none = match status.no_leader_seconds {
            Some(elapsed) => format!("none for {}", seconds(elapsed)),
            None => "none".to_owned(),
        };
        return writeln!(out, "{:INDENT$}{}", "leader", painter.paint(Style::Bad, &none));
    };

    let lost = match &status.leader_lost {
        Some(_) => format!(", {}", painter.paint(Style::Warn, "unresponsive")),
        None => String::new(),
    };
    let elected = match status.leader_for_seconds {
        Some(ago) => format!(", elected {} ago", seconds(ago)),
        None => String::new(),
    };
    let name = painter.paint(Style::Bold, leader);
    writeln!(out, "{:INDENT$}{name}{lost}, term {}{elected}", "leader", status.term)?;

    let Some(next) = &status.next_leader else { return Ok(()) };
    let when = match next.in_seconds {
        Some(remaining) if remaining > 0.0 => format!("in {}", seconds(remaining.ceil())),
        _ => "soon".to_owned(),
    };
    out.write_str(&line(
        "next",
        &format!("{} takes over {when}, because it will then rank higher", next.node_id),
    ))
}

fn render_problem(out: &mut String, problem: &Problem, painter: Painter) -> fmt::Result {
    let Problem { severity, text, fix, .. } = problem;
    let style = match problem.severity() {
        Some(Severity::Critical) => Style::Bad,
        Some(Severity::Warning) => Style::Warn,
        _ => Style::Bold,
    };
    let label = painter.paint(style, &format!("{severity:INDENT$}"));

    writeln!(out, "{label}{}", wrap(text, INDENT))?;
    if let Some(fix) = fix {
        out.push_str(&line("  fix", fix));
    }
    Ok(())
}

/// Returns the voter table, in priority order.
fn voter_rows(
    status: &StatusResponse,
    summary: Option<&Summary>,
    painter: Painter,
) -> Vec<[Cell; 5]> {
    let header = ["VOTER", "STATE", "RTT", "LAST SEEN", "VOTED FOR"];
    let mut voters: Vec<(&String, &VoterInfo)> = status.voters.iter().collect();
    voters.sort_by_key(|(id, voter)| (voter.priority, *id));

    let mut rows = Vec::new();
    for (id, voter) in voters {
        let name = if status.leader_id.as_ref() == Some(id) {
            Cell::styled(Style::Bold, format!("{id} *"))
        } else {
            Cell::plain(id)
        };
        let state = if !acknowledges(summary, id) {
            Cell::styled(Style::Warn, format!("{}, not counted", voter.state))
        } else if let Some(reason) = &voter.ineligible {
            Cell::styled(Style::Warn, format!("{}, {}", voter.state, reason.replace('_', " ")))
        } else {
            Cell { text: voter.state.clone(), style: painter.state_style(&voter.state) }
        };
        let last_seen = voter.last_seen_seconds.map(|ago| format!("{} ago", seconds(ago)));

        rows.push([
            name,
            state,
            Cell::plain(or_dash(voter.rtt_ms.map(millis))),
            Cell::plain(if voter.is_self { String::from("self") } else { or_dash(last_seen) }),
            Cell::plain(or_dash(current_vote(status, voter))),
        ]);
    }
    terminal::with_header(header, rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringrift_client::api::KnownPeer;
    use ringrift_client::api::Verdicts;

    fn status() -> StatusResponse {
        let voter = |priority, state: &str, last_seen_seconds| VoterInfo {
            alive: state == "alive",
            state: state.to_owned(),
            priority,
            last_seen_seconds,
            ..VoterInfo::default()
        };
        let a = VoterInfo { is_self: true, ..voter(1, "alive", Some(0.0)) };
        let b = VoterInfo {
            rtt_ms: Some(1.26),
            voted_for: Some("a".to_owned()),
            term: Some(7),
            ineligible: Some("drained".to_owned()),
            ..voter(2, "alive", Some(0.2))
        };
        let c = VoterInfo {
            voted_for: Some("c".to_owned()),
            term: Some(6),
            ..voter(3, "dead", Some(75.0))
        };
        let voters = [("c", c), ("a", a), ("b", b)];
        StatusResponse {
            node_id: "a".to_owned(),
            role: "leader".to_owned(),
            leader_id: Some("a".to_owned()),
            leader_for_seconds: Some(75.3),
            term: 7,
            lease_length: 3.5,
            lease_reason: Some("a pause of 2.1 s at 2025-12-16T14:03:00Z".to_owned()),
            alive_peers: 1,
            all_peers: ["b", "c"].map(|id| (id.to_owned(), KnownPeer::default())).into(),
            voters: voters.into_iter().map(|(id, voter)| (id.to_owned(), voter)).collect(),
            voter_quorum_size: 2,
            voters_alive: 2,
            voter_quorum_ok: true,
            voter_config_version: 1,
            version: "0.1.0".to_owned(),
            uptime_seconds: 192.4,
            ..StatusResponse::default()
        }
    }

    fn rendered(status: &StatusResponse) -> String {
        let mut text = String::new();
        let no_failover = Some("there is no quorum without the leader".to_owned());
        let verdicts = Verdicts { no_failover, ..Verdicts::default() };
        let status = StatusResponse { verdicts, ..status.clone() };
        render(&mut text, &status, false, 3, Painter::default()).unwrap();
        assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
        text
    }

    #[test]
    fn lease_memory_is_shown_only_on_voters() {
        for (node, is_shown) in [("a", true), ("worker", false)] {
            let status = StatusResponse {
                node_id: node.to_owned(),
                lease_mode: "auto".to_owned(),
                lease_memory: "short".to_owned(),
                lease_memory_reason: "the leader has no work".to_owned(),
                ..status()
            };
            let mut text = String::new();
            render_lease(&mut text, &status, true);
            assert_eq!(text.contains("lease_memory"), is_shown, "{text}");
        }
    }

    #[test]
    fn prints_leader_then_problems_then_details() {
        let problem = Problem {
            code: "voters_missing".to_owned(),
            severity: "warning".to_owned(),
            text: "c has been offline for 1 min 15 s. If one more voter fails, no leader can be \
                   elected."
                .to_owned(),
            fix: Some("Start ringrift-p2p on c: `sudo systemctl start ringrift-p2p`".to_owned()),
        };
        assert_eq!(
            rendered(&StatusResponse { problems: vec![problem], ..status() }),
            "leader    a, term 7, elected 1 min 15 s ago\n\
             \n\
             warning   c has been offline for 1 min 15 s. If one more voter fails, no leader\n\
             \x20         can be elected.\n\
             \x20 fix     Start ringrift-p2p on c: `sudo systemctl start ringrift-p2p`\n\
             \n\
             voters    2 of 3 reachable (quorum 2)\n\
             nodes     2 of 3 reachable\n\
             lease     3.5 s, because of a pause of 2.1 s at 2025-12-16T14:03:00Z; no\n\
             \x20         failover: there is no quorum without the leader\n\
             this node a (leader), up 3 min 12 s, version 0.1.0\n\
             \n\
             VOTER  STATE           RTT     LAST SEEN       VOTED FOR\n\
             a *    alive           -       self            -\n\
             b      alive, drained  1.3 ms  0.20 s ago      a\n\
             c      dead            -       1 min 15 s ago  -\n"
        );
    }

    #[test]
    fn failover_is_promised_only_if_the_node_does() {
        for (no_failover, is_promised) in [(None, true), (Some("no quorum".to_owned()), false)] {
            let verdicts = Verdicts { no_failover, ..Verdicts::default() };
            let mut text = String::new();
            render_lease(&mut text, &StatusResponse { verdicts, ..status() }, false);
            assert_eq!(text.contains("a failed leader is replaced within 3.5 s"), is_promised);
            assert_eq!(text.contains("failover: no quorum"), !is_promised, "{text}");
        }
    }

    #[test]
    fn too_few_voters_are_noted() {
        for (wanted, is_noted) in [(0, false), (3, false), (5, true)] {
            let mut text = String::new();
            render_reachability(&mut text, &status(), wanted, Painter::default()).unwrap();
            assert_eq!(text.contains(&format!("wants {wanted} voters")), is_noted, "{text}");
        }
    }

    #[test]
    fn uptime_below_a_second_is_not_zero() {
        let text = rendered(&StatusResponse { uptime_seconds: 0.4, ..status() });
        assert!(text.contains("up less than 1 s,"), "{text}");
    }

    #[test]
    fn shows_time_without_leader() {
        let text = rendered(&StatusResponse {
            leader_id: None,
            no_leader_seconds: Some(12.0),
            ..status()
        });
        assert!(text.starts_with("leader    none for 12 s\n"), "{text}");
    }

    #[test]
    fn bootstrap_needs_all_voters() {
        let waiting = StatusResponse {
            leader_id: None,
            role: "observer".to_owned(),
            voter_config_version: 0,
            ..status()
        };
        let text = rendered(&waiting);
        assert!(text.contains("2 of 3 reachable (all are needed to bootstrap)"), "{text}");
        assert!(text.contains("this node a (voter)"), "{text}");
    }

    #[test]
    fn shows_pending_preemption() {
        use ringrift_client::api::NextLeader;
        let next = NextLeader { node_id: "b".to_owned(), in_seconds: Some(540.0) };
        let text = rendered(&StatusResponse { next_leader: Some(next), ..status() });
        assert!(text.contains("next      b takes over in 9 min,"), "{text}");
    }
}
