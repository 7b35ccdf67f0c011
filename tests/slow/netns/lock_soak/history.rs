//! The history of a soak: its clients, outages and disruptions.
//!
//! The commands and the test append to one journal, so its order is the real order of events. Times
//! are seconds since boot, which a shell can read without starting a process.

use core::fmt;
use core::ops::Range;
use rustix::time::{ClockId, clock_gettime};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;

pub fn now() -> f64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

pub fn overlap(a: &Range<f64>, b: &Range<f64>) -> bool {
    a.start <= b.end && b.start <= a.end
}

/// One invocation of `lock` or `once`.
#[derive(Clone, Debug, Default)]
pub struct Client {
    pub name: &'static str,
    pub machine: usize,
    /// For `once`: the index of the scheduled run (an "occasion"), which all machines' invocations
    /// share.
    pub occasion: Option<usize>,
    pub no_retry: bool,
    pub has_default_ttl: bool,
    /// An upper bound on the TTL that the client is granted, in seconds.
    pub ttl_secs: f64,
    /// The longest outage that the client must survive, in seconds.
    pub max_outage_secs: f64,
    /// When the test started the client.
    pub invoked: f64,
    pub start: Option<Start>,
    /// When the client's command reached its last line.
    pub finished: Option<f64>,
    /// Whether the command received a SIGTERM that it ignored.
    pub ignored_sigterm: bool,
    /// Whether the command found the previous holder's command still running.
    pub overlapped: bool,
    /// When the test first killed or terminated the client or its watchdog.
    pub killed: Option<f64>,
    /// The last period in which the test suspended the client.
    pub frozen: Option<Range<f64>>,
    pub exit: Option<Exit>,
}

/// The start of a client's command.
#[derive(Clone, Copy, Debug)]
pub struct Start {
    pub at: f64,
    pub token: u64,
}

#[derive(Clone, Debug)]
pub struct Exit {
    pub at: f64,
    /// The exit status, or `None` if a signal killed the client.
    pub code: Option<i32>,
    pub stderr: String,
}

impl Client {
    pub fn is_running_command(&self) -> bool {
        self.start.is_some() && self.finished.is_none() && self.exit.is_none()
    }

    /// Returns the period in which the client waited for its lock.
    pub fn wait(&self) -> Range<f64> {
        let exit = self.exit.as_ref().map(|exit| exit.at);
        let ends = [self.start.map(|start| start.at), self.killed, exit];
        self.invoked..ends.into_iter().flatten().fold(f64::INFINITY, f64::min)
    }

    /// Returns the period in which the client's command ran.
    pub fn run(&self) -> Option<Range<f64>> {
        let exit = self.exit.as_ref().map(|exit| exit.at);
        Some(self.start?.at..self.finished.or(exit).unwrap_or(f64::INFINITY))
    }

    /// Returns whether the command was sent SIGTERM because its lock was not renewed in time, even
    /// if it then finished.
    pub fn was_told_to_stop(&self) -> bool {
        let was_not_moved = |exit: &Exit| !exit.stderr.contains("is moving");
        self.has_lost_lock() || (self.ignored_sigterm && self.exit.iter().any(was_not_moved))
    }

    /// Returns whether the command was stopped because its lock was not renewed in time.
    pub fn has_lost_lock(&self) -> bool {
        let mentions = |text| self.exit.as_ref().is_some_and(|exit| exit.stderr.contains(text));
        mentions("was lost") || mentions("was about to expire")
    }
}

/// A period in which a machine was down, or its node could not reach a quorum.
#[derive(Clone, Debug)]
pub struct Outage {
    pub machine: usize,
    pub period: Range<f64>,
    /// The length of the leader's lease in seconds, if the fault hit the leader and gave it no chance to
    /// hand over.
    pub leader_lease_secs: Option<f64>,
}

/// The time from a fault until all machines agreed on a leader again.
#[derive(Clone, Debug)]
pub struct Disruption {
    pub period: Range<f64>,
    /// The machine that failed, if that was the only fault in a settled cluster.
    pub sole_failure: Option<usize>,
}

#[derive(Default)]
pub struct History {
    /// A client's index is its ID in the journal.
    pub clients: Vec<Client>,
    /// Client IDs, in the order in which their commands started.
    pub starts: Vec<usize>,
    pub outages: Vec<Outage>,
    pub disruptions: Vec<Disruption>,
    /// The periods without faults in which progress is checked.
    pub calm_periods: Vec<Range<f64>>,
    /// The number of injected faults of each kind.
    pub faults: BTreeMap<String, usize>,
    journal: Option<Journal>,
}

struct Journal {
    writer: File,
    reader: BufReader<File>,
    /// The part of the next line that has been read.
    line: String,
}

impl History {
    pub fn new(dir: &Path) -> Self {
        let path = dir.join("journal");
        let writer = File::options().append(true).create(true).open(&path).expect("create journal");
        let reader = BufReader::new(File::open(&path).expect("open journal"));
        let journal = Some(Journal { writer, reader, line: String::new() });
        let history = Self { journal, ..Self::default() };
        // Record the wall-clock time, so that the journal can be correlated with the nodes' logs.
        history.note(format!("{:.3}", jiff::Timestamp::now()));
        history
    }

    /// Appends a line to the journal, to help investigate a failure.
    pub fn note(&self, text: impl fmt::Display) {
        let mut writer = &self.journal.as_ref().expect("the history should have a journal").writer;
        writer.write_all(format!("{:.2} {text}\n", now()).as_bytes()).expect("write journal");
    }

    /// Reads what the commands have recorded since the last call.
    pub fn read_journal(&mut self) {
        let Journal { reader, line, .. } =
            self.journal.as_mut().expect("the history should have a journal");
        while reader.read_line(line).expect("read journal") > 0 && line.ends_with('\n') {
            let fields: Vec<&str> = line.split_whitespace().collect();
            if let [at, "command", id, event @ ..] = fields.as_slice() {
                let (at, id) = (
                    at.parse().expect("parse the timestamp"),
                    id.parse::<usize>().expect("parse the client ID"),
                );
                let client = &mut self.clients[id];
                match event {
                    ["overlap"] => client.overlapped = true,
                    ["start", token] => {
                        client.start =
                            Some(Start { at, token: token.parse().expect("parse the token") });
                        self.starts.push(id);
                    }
                    ["term"] => client.ignored_sigterm = true,
                    ["finish"] => client.finished = Some(at),
                    _ => panic!("malformed journal line: {line}"),
                }
            }
            line.clear();
        }
    }

    /// Returns the invocations of each scheduled run.
    pub fn occasions(&self) -> BTreeMap<usize, Vec<&Client>> {
        let mut occasions = BTreeMap::<_, Vec<_>>::new();
        for client in &self.clients {
            if let Some(occasion) = client.occasion {
                occasions.entry(occasion).or_default().push(client);
            }
        }
        occasions
    }

    /// Returns whether each of `locks` has been acquired after `since`, and every earlier `once`
    /// has exited.
    pub fn has_progressed(
        &self,
        since: f64,
        mut locks: impl Iterator<Item = &'static str>,
    ) -> bool {
        let was_acquired = |client: &Client| client.start.is_some_and(|start| start.at > since);
        let is_pending = |client: &Client| client.occasion.is_some() && client.exit.is_none();
        let clients = || self.clients.iter();
        locks.all(|name| clients().any(|client| client.name == name && was_acquired(client)))
            && !clients().any(|client| client.invoked < since && is_pending(client))
    }

    /// Lists the holders and the invocations of `once` that have not exited.
    pub fn unfinished(&self) -> String {
        let clients = self.clients.iter().enumerate().filter(|(_, client)| client.exit.is_none());
        let clients =
            clients.filter(|(_, client)| client.start.is_some() || client.occasion.is_some());
        clients.map(|(id, client)| format!("{id}: {client:?}\n")).collect()
    }
}
