//! The human-readable transcript of a scenario, with one line per event in virtual time.
//!
//! Pings, heartbeats and their replies are omitted, as are consecutive duplicates from one host.
//! Hosts that report the same event within [`MERGE_WINDOW`] share a line, which carries the
//! earliest time.

use core::time::Duration;
use ringrift_proto::election::{ElectionCause, Event as ElectionEvent, LossCause};
use ringrift_proto::membership;
use ringrift_proto::node::event::Event;
use ringrift_wire::{NodeId, Refusal};
use std::collections::BTreeMap;
use std::fmt::Write as _;

use crate::options::{MS, Nanos, SECOND};

const MERGE_WINDOW: Nanos = 5 * MS;

/// Minimum width of the hosts column.
const WIDTH: usize = 15;

#[derive(Clone, Debug)]
struct Line {
    at: Nanos,
    hosts: Vec<String>,
    text: String,
}

#[derive(Clone, Debug)]
pub(crate) struct Transcript {
    /// Terms are shown relative to this one.
    base_term: u64,
    lines: Vec<Line>,
    /// The latest text from each host.
    last_text: BTreeMap<String, String>,
}

impl Transcript {
    /// Creates an empty transcript in which the term after `base_term` is shown as 1.
    pub(crate) const fn new(base_term: u64) -> Self {
        Self { base_term, lines: Vec::new(), last_text: BTreeMap::new() }
    }

    /// Converts a term for display.
    pub(crate) const fn term(&self, term: u64) -> u64 {
        term.saturating_sub(self.base_term)
    }

    /// Records a command from the script.
    pub(crate) fn record_command(&mut self, at: Nanos, command: &str) {
        self.last_text.clear();
        self.lines.push(Line { at, hosts: Vec::new(), text: command.to_owned() });
    }

    /// Records a line for a host.
    pub(crate) fn record(&mut self, at: Nanos, host: &str, text: String) {
        if self.last_text.get(host) == Some(&text) {
            return;
        }
        self.last_text.insert(host.to_owned(), text.clone());
        let recent = self
            .lines
            .iter_mut()
            .rev()
            .take_while(|line| !line.hosts.is_empty() && at - line.at <= MERGE_WINDOW);
        for line in recent {
            if line.text == text && !line.hosts.iter().any(|other| other == host) {
                line.hosts.push(host.to_owned());
                line.hosts.sort();
                return;
            }
        }
        self.lines.push(Line { at, hosts: vec![host.to_owned()], text });
    }

    /// Records an event emitted by a node.
    pub(crate) fn record_event(&mut self, at: Nanos, id: NodeId, host: &str, event: &Event) {
        let text = match event {
            Event::Election(event) => self.describe_election(id, event),
            Event::Member(event) => describe_member(id, event),
            Event::Lock(event) => Some(format!("lock event: {event:?}")),
            Event::MachineAdmitted { .. } | Event::AdminCommand(_) => None,
            Event::ForeignAddress { voter } => {
                Some(format!("ignores {voter} from a foreign address"))
            }
        };
        if let Some(text) = text {
            self.record(at, host, text);
        }
    }

    fn describe_election(&self, id: NodeId, event: &ElectionEvent) -> Option<String> {
        let term = |term: &u64| self.term(*term);
        Some(match event {
            ElectionEvent::CampaignStarted { cause } => {
                format!("requests pre-votes: {}", describe_cause(*cause))
            }
            ElectionEvent::ElectionStarted { term: t, .. } => {
                format!("campaigns in term {}", term(t))
            }
            ElectionEvent::ElectionLost { term: t, why } => {
                format!("loses the election for term {}: {}", term(t), why.as_str())
            }
            ElectionEvent::LeadershipGained { term: t, .. } => format!("LEADS term {}", term(t)),
            ElectionEvent::TermRaised { term: t } => format!("REMAINS LEADER in term {}", term(t)),
            ElectionEvent::WorkControlled { cause, .. } => {
                format!("applies {}", cause.as_str())
            }
            ElectionEvent::WorkStopped { .. } => "learns that the work is stopped".to_owned(),
            ElectionEvent::WorkStarted { .. } => "learns that the stop has ended".to_owned(),
            ElectionEvent::LeadershipLost { term: t, cause } => {
                format!("stops leading term {}: {}", term(t), describe_loss(*cause))
            }
            ElectionEvent::TransferEnded { to: Some(to), .. } => format!("tells {to} to campaign"),
            ElectionEvent::TransferEnded { to: None, outcome, .. } => {
                format!("ends a transfer: {}", outcome.as_str())
            }
            ElectionEvent::LeaderChanged { leader: Some(leader), .. } if *leader == id => {
                return None;
            }
            ElectionEvent::LeaderChanged { leader: Some(leader), term: t } => {
                format!("follows {leader} in term {}", term(t))
            }
            ElectionEvent::LeaderChanged { leader: None, .. } => "has no leader".to_owned(),
            ElectionEvent::VoteGranted { candidate, term: t } => {
                format!("votes for {candidate} in term {}", term(t))
            }
            ElectionEvent::VoteRefused { candidate, term: t, why } => {
                format!("refuses {candidate} in term {}: {}", term(t), describe_refusal(why))
            }
            ElectionEvent::PromiseReleased { holder, .. } => {
                format!("is released from its promise to {holder}")
            }
            ElectionEvent::ClusterBootstrapped { voters } => {
                format!("bootstraps the cluster with {voters} voters")
            }
            ElectionEvent::VotersChanged { joined: Some(id), .. } => {
                format!("learns that {id} is a voter")
            }
            ElectionEvent::VotersChanged { left: Some(id), .. } => {
                format!("learns that {id} is no longer a voter")
            }
            ElectionEvent::VotersChanged { .. } => "learns the voter set".to_owned(),
            ElectionEvent::LeaseChanged { length, .. } => {
                format!("has a lease of {} ms", length.as_millis())
            }
            ElectionEvent::StoreHealth { works: true } => "can write its votes again".to_owned(),
            ElectionEvent::StoreHealth { works: false } => "cannot write its votes".to_owned(),
        })
    }

    pub(crate) fn text(&self) -> String {
        let mut text = String::new();
        for line in &self.lines {
            let (seconds, ms) = (line.at / SECOND, line.at % SECOND / MS);
            let prompt = if line.hosts.is_empty() { "> " } else { "" };
            let hosts = line.hosts.join(" ");
            let width = if hosts.is_empty() { 0 } else { WIDTH };
            let gap = if hosts.is_empty() { "" } else { " " };
            let detail = &line.text;
            let written =
                writeln!(text, "{seconds:4}.{ms:03}  {prompt}{hosts:width$}{gap}{detail}");
            written.expect("writing to a String cannot fail");
        }
        text
    }
}

fn describe_cause(cause: ElectionCause) -> &'static str {
    match cause {
        ElectionCause::NoLeader => "no leader is known",
        ElectionCause::LeaderSuspected => "the leader is suspected",
        ElectionCause::LeaderReleased => "the leader has released its lease",
        ElectionCause::LeaderSilent => "the leader was unresponsive for a whole lease",
        ElectionCause::LeaseExpired => "its own lease has expired",
        ElectionCause::Prompted => "a lower-ranked voter requests pre-votes",
        ElectionCause::Triggered => "an operator asked, or it stepped down itself",
        ElectionCause::HigherTerm => "a voter's term is higher",
        ElectionCause::HandedOver => "the leader hands over to it",
    }
}

const fn describe_loss(cause: LossCause) -> &'static str {
    match cause {
        LossCause::LeaseExpired => "its lease has expired",
        LossCause::Stopped => "it was asked to stop",
        LossCause::Triggered => "an operator asked for an election",
        LossCause::SteppedDown => "an operator asked it to step down",
        LossCause::Transferred => "an operator named another leader",
        LossCause::Drained => "an operator drained it",
        LossCause::Preempted => "a better voter takes over",
        LossCause::WorkFailed => "its leader work failed",
        LossCause::Unhealthy => "it is unhealthy and another voter is healthy",
        LossCause::LeaseExpiring => "its lease was about to expire",
        LossCause::StoreFailed => "its disk is failing",
        LossCause::CommitsStalled => "it cannot commit",
        LossCause::Superseded => "another leader has changed the voters",
    }
}

fn describe_refusal(why: &Refusal) -> String {
    let to_millis = |micros: &u64| Duration::from_micros(*micros).as_millis();
    match why {
        Refusal::VoterSet => "it has a newer voter set".to_owned(),
        Refusal::Term => "the term is lower than its own".to_owned(),
        Refusal::Voted => "it has voted for another candidate in this term".to_owned(),
        Refusal::Promised { remaining_micros } => {
            format!("its promise to another node lasts {} ms more", to_millis(remaining_micros))
        }
        Refusal::Abstaining { remaining_micros } => {
            format!("it abstains for another {} ms", to_millis(remaining_micros))
        }
        Refusal::Store => "its store is failing".to_owned(),
        Refusal::LeaderAlive { .. } => "it has a live leader".to_owned(),
        Refusal::Lease => "the lease is too long".to_owned(),
    }
}

/// Describes only what a node detects itself, since gossip repeats it on every other node.
fn describe_member(id: NodeId, event: &membership::Event) -> Option<String> {
    use membership::Event;
    match event {
        Event::MemberSuspected { member, by } if *by == id => Some(format!("suspects {member}")),
        Event::MemberDied { member, by } if *by == id => Some(format!("declares {member} dead")),
        Event::NameInConflict { member, .. } => Some(format!("sees two processes named {member}")),
        Event::NameTaken { .. } => Some("learns that its name is taken, and exits".to_owned()),
        Event::MemberSuspected { .. }
        | Event::SuspicionConfirmed { .. }
        | Event::MemberSuppressed { .. }
        | Event::MemberDied { .. }
        | Event::MemberJoined { .. }
        | Event::MemberRefuted { .. }
        | Event::MemberLeft { .. }
        | Event::MemberRestarted { .. }
        | Event::MemberMoved { .. }
        | Event::AddressRefused { .. } => None,
    }
}
