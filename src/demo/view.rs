//! The output of `cluster`: on a terminal, a table that is redrawn in place; otherwise, one line
//! per change.
//!
//! Both forms are derived from the current [`ClusterTable`] and the previous one.
//!
//! On a terminal, the number of lines is constant and no line exceeds 80 columns. Otherwise a line
//! would wrap and the table would overwrite the prompt.

use std::collections::VecDeque;
use std::io::{self, Write as _};
use std::path::Path;

use super::child::{ProcessState, Voter};
use crate::terminal::text::{COLUMNS, sanitize, seconds, wrap};
use crate::terminal::{Painter, Style, table_lines, with_header};

/// The number of lines reserved for the headline.
const HEADLINE_LINES: usize = 3;
/// The number of lines reserved for the reply to the user's input.
const REPLY_LINES: usize = 2;
/// The number of lines reserved for the command's output, with which five voters fit in 24 rows.
const OUTPUT_LINES: usize = 6;

/// The displayed state of one voter.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Row {
    name: String,
    pid: Option<u32>,
    address: String,
    role: String,
    is_alive: bool,
    state: ProcessState,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Leader {
    name: String,
    term: u64,
    /// The formatted duration of its election.
    election_time: Option<String>,
}

/// A snapshot of everything that is displayed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ClusterTable {
    rows: Vec<Row>,
    /// If several voters claim to lead, the one with the highest term.
    leader: Option<Leader>,
    /// The reason why there is no leader, as reported by any voter.
    reason: Option<String>,
    directory: String,
    /// The reply to the last line of input.
    reply: String,
}

impl ClusterTable {
    pub(super) fn new(voters: &[Voter], directory: &Path, reply: &str) -> Self {
        let leaders = voters.iter().filter_map(|voter| {
            let status = voter.status.as_ref().filter(|status| status.is_leader)?;
            let election_time = status.leader_election_seconds.map(seconds);
            Some(Leader { name: voter.id.to_string(), term: status.term, election_time })
        });
        let reason =
            voters.iter().find_map(|voter| voter.status.as_ref()?.no_leader_reason.clone());

        Self {
            rows: voters.iter().map(Row::new).collect(),
            leader: leaders.max_by_key(|leader| leader.term),
            reason,
            directory: directory.display().to_string(),
            reply: reply.to_owned(),
        }
    }

    /// Returns the number of voters that are running and responding.
    fn alive_count(&self) -> usize {
        self.rows.iter().filter(|row| row.is_alive).count()
    }

    fn is_alive(&self, name: &str) -> bool {
        self.rows.iter().any(|row| row.name == name && row.is_alive)
    }

    fn has_quorum(&self) -> bool {
        2 * self.alive_count() > self.rows.len()
    }

    /// Describes the current leader. `previous` is the name of the leader before it.
    fn headline(&self, previous: Option<&str>) -> String {
        let Some(Leader { name, term, election_time }) = &self.leader else {
            return match (&self.reason, previous) {
                (Some(reason), _) => format!("no leader: {reason}"),
                (None, Some(previous)) if self.is_alive(previous) => {
                    "no leader: waiting for the election".to_owned()
                }
                (None, Some(previous)) => format!("no leader: {previous} has just failed"),
                (None, None) => "no leader: the voters are not responding yet".to_owned(),
            };
        };

        let election_time = match election_time {
            Some(time) => format!(" within {time}"),
            None => String::new(),
        };
        match previous {
            Some(previous) if previous != name => {
                format!("{name} took over from {previous}{election_time}")
            }
            _ => format!("{name} leads in term {term}"),
        }
    }

    fn lines(&self, previous: Option<&str>, painter: Painter) -> Vec<String> {
        let style = if self.leader.is_some() { Style::Good } else { Style::Bad };
        let mut lines = fixed_height_lines(&self.headline(previous), HEADLINE_LINES);
        for line in &mut lines {
            *line = painter.paint(style, line);
        }

        let header = ["VOTER", "PID", "ADDRESS", "STATE"];
        let rows = with_header(header, self.rows.iter().map(Row::cells));
        let leader = self.leader.as_ref().map(|leader| leader.name.as_str());
        lines.extend(table_lines(&rows, painter, |column, row| match column {
            0 | 3 if leader == Some(row[0].as_str()) => Some(Style::Good),
            3 if row[1].is_empty() => Some(Style::Bad),
            _ => None,
        }));
        lines.push(String::new());

        let alive = self.alive_count();
        let total = self.rows.len();
        lines.push(format!(
            "{alive} of {total} voters are alive; data and logs: {}",
            self.directory
        ));
        let leader_row = self.rows.iter().find(|row| Some(row.name.as_str()) == leader);
        lines.push(match leader_row.and_then(|row| row.pid) {
            Some(pid) => format!("To kill the leader, run in another terminal: kill -9 {pid}"),
            None => String::new(),
        });
        lines.push(self.page_link().unwrap_or_default());
        lines.push(String::new());

        lines.extend(fixed_height_lines(&self.reply, REPLY_LINES));
        lines
    }

    /// Returns the line that links to a status page, unless no voter is alive.
    fn page_link(&self) -> Option<String> {
        // The page must survive a kill of the leader. The last voter is the least likely to lead later.
        let leader = self.leader.as_ref().map(|leader| &leader.name);
        let alive = self.rows.iter().filter(|row| row.is_alive);
        let row = alive.max_by_key(|row| Some(&row.name) != leader)?;
        Some(format!("Status page: http://{}", row.address))
    }
}

/// Wraps `text` into exactly `count` lines, padding or truncating as needed.
fn fixed_height_lines(text: &str, count: usize) -> Vec<String> {
    let text = wrap(&sanitize(text), 0);
    let mut lines: Vec<String> = text.lines().map(ToOwned::to_owned).collect();
    lines.resize(count, String::new());
    lines
}

impl Row {
    fn new(voter: &Voter) -> Self {
        Self {
            name: voter.id.to_string(),
            pid: voter.node_pid(),
            address: voter.address.to_string(),
            role: voter.status.as_ref().map(|status| status.role.clone()).unwrap_or_default(),
            is_alive: voter.status.is_some(),
            state: voter.state.clone(),
        }
    }

    fn cells(&self) -> [String; 4] {
        let state = match &self.state {
            ProcessState::New => "not started".to_owned(),
            ProcessState::Running if self.role.is_empty() => "starting".to_owned(),
            ProcessState::Running => self.role.clone(),
            ProcessState::Exited(description) => format!("dead: {description}"),
        };
        let pid = self.pid.map(|pid| pid.to_string()).unwrap_or_default();
        [self.name.clone(), pid, self.address.clone(), sanitize(&state)]
    }
}

/// The output device. On a terminal, the table is redrawn in place above the prompt.
pub(super) struct Screen {
    is_terminal: bool,
    painter: Painter,
    last: Option<ClusterTable>,
    /// The leader before `leader`.
    previous: Option<String>,
    /// The most recent leader.
    leader: Option<String>,
    /// The command's latest lines. Empty if there is no command.
    output: VecDeque<String>,
    has_new_output: bool,
}

impl Screen {
    pub(super) fn new(is_terminal: bool, painter: Painter, has_command: bool) -> Self {
        let output = vec![String::new(); if has_command { OUTPUT_LINES } else { 0 }].into();
        Self {
            is_terminal,
            painter,
            last: None,
            previous: None,
            leader: None,
            output,
            has_new_output: false,
        }
    }

    /// Prints a line of the command's output. On a terminal, it appears with the next table.
    pub(super) fn add_output(&mut self, line: String) -> io::Result<()> {
        if !self.is_terminal {
            return write_out(&format!("{line}\n"));
        }

        self.output.push_back(line);
        self.output.pop_front();
        self.has_new_output = true;
        Ok(())
    }

    /// Displays whatever has changed since the last call.
    pub(super) fn show(&mut self, table: &ClusterTable) -> io::Result<()> {
        let last = self.last.replace(table.clone());
        if !self.is_terminal {
            for line in changes(last.as_ref(), table) {
                write_out(&format!("{line}\n"))?;
            }
            return Ok(());
        }
        let has_new_output = core::mem::take(&mut self.has_new_output);
        if last.as_ref() == Some(table) && !has_new_output {
            return Ok(());
        }

        self.follow_leader(table);
        let mut lines = table.lines(self.previous.as_deref(), self.painter);
        if !self.output.is_empty() {
            let reply = lines.split_off(lines.len() - REPLY_LINES);
            lines.extend(self.output.iter().cloned());
            lines.push(String::new());
            lines.extend(reply);
        }
        write_out(&frame(&lines, last.is_none()))
    }

    /// Records which leader has taken over from which.
    fn follow_leader(&mut self, table: &ClusterTable) {
        if let Some(Leader { name, .. }) = &table.leader {
            if self.leader.as_ref() != Some(name) {
                self.previous = self.leader.replace(name.clone());
            }
        } else if !table.has_quorum() {
            // The next election is no takeover, because its duration omits the wait for a quorum.
            self.previous = None;
            self.leader = None;
        }
    }

    /// Forces a full redraw, after user input has moved the cursor.
    pub(super) fn invalidate(&mut self) {
        if self.is_terminal {
            self.last = None;
        }
    }

    /// Moves the cursor below the table.
    pub(super) fn leave(&self) {
        if self.is_terminal {
            let _ = write_out("\n");
        }
    }
}

/// Returns the escape sequences and text that draw `lines`.
///
/// If `clear` is set, clears the screen and prints a prompt. Otherwise, restores the cursor to
/// where the user is typing.
fn frame(lines: &[String], clear: bool) -> String {
    let mut text = String::from(if clear { "\x1b[2J\x1b[H" } else { "\x1b7\x1b[H" });
    for line in lines {
        text.push_str(&truncate(line));
        text.push_str("\x1b[K\r\n");
    }
    text.push_str(if clear { "> " } else { "\x1b8" });
    text
}

/// Truncates a line to [`COLUMNS`], not counting color escape sequences.
fn truncate(line: &str) -> String {
    let mut out = String::new();
    let mut column = 0;
    let mut in_escape = false;
    for char in line.chars() {
        if in_escape || char == '\x1b' {
            out.push(char);
            in_escape = char != 'm';
        } else if column < COLUMNS {
            out.push(char);
            column += 1;
        }
    }
    out
}

fn write_out(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush()
}

/// Returns one line for each difference between two snapshots.
fn changes(previous: Option<&ClusterTable>, now: &ClusterTable) -> Vec<String> {
    let mut lines = Vec::new();
    if previous.is_none() {
        lines.push(format!("data and logs: {}", now.directory));
    }

    for (index, row) in now.rows.iter().enumerate() {
        let Row { name, address, .. } = row;
        // The set of voters never changes, so rows correspond by index.
        let old = previous.and_then(|previous| previous.rows.get(index));
        match (&row.state, row.pid) {
            (ProcessState::Running, Some(pid)) if old.and_then(|old| old.pid) != Some(pid) => {
                lines.push(format!("{name} started as process {pid} at {address}"));
            }
            (ProcessState::Exited(description), _)
                if old.is_none_or(|old| old.state != row.state) =>
            {
                lines.push(format!("{name} is dead: {description}"));
            }
            _ => {}
        }
    }

    let alive = previous.map_or(0, ClusterTable::alive_count);
    if alive != now.alive_count() {
        lines.push(format!("{} of {} voters alive", now.alive_count(), now.rows.len()));
    }

    let old_leader = previous
        .and_then(|previous| previous.leader.as_ref())
        .map(|leader| (&leader.name, leader.term));
    let new_leader = now.leader.as_ref().map(|leader| (&leader.name, leader.term));
    if new_leader != old_leader && (new_leader.is_some() || previous.is_some()) {
        lines.push(now.headline(old_leader.map(|(name, _)| name.as_str())));
    }

    // Without a leader, voters come and go, and the link would change with each.
    let link_of = |table: &ClusterTable| table.leader.as_ref().and(table.page_link());
    if let Some(link) = link_of(now)
        && previous.and_then(link_of).as_ref() != Some(&link)
    {
        lines.push(link);
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(name: &str, pid: Option<u32>, state: ProcessState) -> Row {
        let is_alive = pid.is_some();
        Row {
            name: name.to_owned(),
            pid,
            address: "127.0.0.1:8770".to_owned(),
            role: if is_alive { "follower".to_owned() } else { String::new() },
            is_alive,
            state,
        }
    }

    fn table(leader: Option<&str>) -> ClusterTable {
        let leads = |name: &str| Leader {
            name: name.to_owned(),
            term: 7,
            election_time: Some("0.02 s".to_owned()),
        };
        ClusterTable {
            rows: vec![
                row("a", Some(1), ProcessState::Running),
                row("b", Some(2), ProcessState::Running),
            ],
            leader: leader.map(leads),
            reason: leader.is_none().then(|| "1 of 2 voters reachable".to_owned()),
            directory: "/tmp/x".to_owned(),
            reply: String::new(),
        }
    }

    #[test]
    fn only_changes_are_printed() {
        assert_eq!(
            changes(None, &table(Some("a"))),
            [
                "data and logs: /tmp/x",
                "a started as process 1 at 127.0.0.1:8770",
                "b started as process 2 at 127.0.0.1:8770",
                "2 of 2 voters alive",
                "a leads in term 7",
                "Status page: http://127.0.0.1:8770",
            ]
        );
        assert_eq!(changes(Some(&table(Some("a"))), &table(Some("a"))), [""; 0]);
    }

    #[test]
    fn failover_and_restart_are_reported() {
        let mut killed = table(None);
        killed.rows[0] = row("a", None, ProcessState::Exited("killed by signal 9".to_owned()));
        assert_eq!(
            changes(Some(&table(Some("a"))), &killed),
            [
                "a is dead: killed by signal 9",
                "1 of 2 voters alive",
                "no leader: 1 of 2 voters reachable"
            ]
        );
        let mut restarted = table(None);
        restarted.rows[0] = row("a", Some(3), ProcessState::Running);
        assert_eq!(
            changes(Some(&killed), &restarted),
            ["a started as process 3 at 127.0.0.1:8770", "2 of 2 voters alive"]
        );
        assert_eq!(
            changes(Some(&table(Some("a"))), &table(Some("b"))),
            ["b took over from a within 0.02 s"]
        );
    }

    #[test]
    fn election_after_a_lost_quorum_is_no_takeover() {
        let mut without_quorum = table(None);
        without_quorum.rows[0] = row("a", None, ProcessState::Exited("killed".to_owned()));

        for (gap, next, expected) in [
            (table(None), "c", "c took over from b within 0.02 s"),
            (without_quorum.clone(), "c", "c leads in term 7"),
            (without_quorum, "b", "b leads in term 7"),
        ] {
            let mut screen = Screen::new(true, Painter::default(), false);
            let last = table(Some(next));
            for table in [&table(Some("a")), &table(Some("b")), &gap, &last] {
                screen.follow_leader(table);
            }
            assert_eq!(last.headline(screen.previous.as_deref()), expected);
        }
    }

    #[test]
    fn frame_has_constant_size() {
        let mut tables = [table(Some("a")), table(None), table(None), table(None)];
        tables[2].reason = Some("a very long reason ".repeat(40));
        tables[3].rows.iter_mut().for_each(|slot| {
            *slot = row(&"x".repeat(63), None, ProcessState::Exited("y ".repeat(90)));
        });
        let drawn = tables.map(|table| frame(&table.lines(None, Painter::default()), true));
        for text in &drawn {
            assert_eq!(text.lines().count(), drawn[0].lines().count(), "{text}");
            let width = |line: &str| {
                line.replace("\x1b[2J\x1b[H", "").replace("\x1b[K", "").chars().count()
            };
            assert!(text.lines().all(|line| width(line) <= COLUMNS), "{text}");
            assert!(text.ends_with("> "));
        }
        assert!(
            drawn[0].contains("kill -9 1\x1b") && !drawn[1].contains("kill -9"),
            "{}",
            drawn[0]
        );
    }

    #[test]
    fn links_to_a_live_voter() {
        let mut table = table(Some("b"));
        table.rows[0] = row("a", None, ProcessState::Exited("killed".to_owned()));
        table.rows[1].address = "127.0.0.2:8770".to_owned();
        let lines = table.lines(Some("a"), Painter::default());
        assert_eq!(lines[0], "b took over from a within 0.02 s");
        assert!(lines.iter().any(|line| line.ends_with("http://127.0.0.2:8770")), "{lines:?}");
    }

    #[test]
    fn linked_page_survives_the_suggested_kill() {
        for (leader, expected) in [("a", "127.0.0.2:8770"), ("b", "127.0.0.1:8770")] {
            let mut table = table(Some(leader));
            table.rows[1].address = "127.0.0.2:8770".to_owned();
            let lines = table.lines(None, Painter::default());
            assert!(lines.contains(&format!("Status page: http://{expected}")), "{lines:?}");
        }
    }

    #[test]
    fn leader_that_hands_over_has_not_failed() {
        let mut gap = ClusterTable { reason: None, ..table(None) };
        assert!(!gap.headline(Some("a")).contains("failed"));
        gap.rows[0].is_alive = false;
        assert!(gap.headline(Some("a")).contains("a has just failed"));
    }

    #[test]
    fn redraw_restores_cursor_and_sanitizes_input() {
        let mut table = table(Some("a"));
        table.reply = "\x1b[2Jevil\n".to_owned();
        let text = frame(&table.lines(None, Painter::default()), false);
        assert!(text.starts_with("\x1b7") && text.ends_with("\x1b8"));
        assert!(!text.contains("\x1b[2J"));
        assert_eq!(truncate(&format!("\x1b[1m{}\x1b[0m", "x".repeat(90))).len(), 80 + 8);
    }
}
