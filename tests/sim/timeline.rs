//! A detailed log of one run, for debugging. It is disabled during sweeps.

use ringrift_wire::{Message, PreVoteResult, Verdict};

use crate::options::{Nanos, SECOND};

#[derive(Clone, Debug, Default)]
pub(crate) struct Timeline {
    enabled: bool,
    lines: Vec<String>,
}

impl Timeline {
    pub(crate) const fn new(enabled: bool) -> Self {
        Self { enabled, lines: Vec::new() }
    }

    /// Appends a line. `text` is evaluated only if the timeline is enabled.
    pub(crate) fn note(&mut self, now: Nanos, source: &str, text: impl FnOnce() -> String) {
        if self.enabled {
            let line = format!("{:4}.{:09} {source:>3} {}", now / SECOND, now % SECOND, text());
            self.lines.push(line);
        }
    }

    pub(crate) const fn is_enabled(&self) -> bool {
        self.enabled
    }

    pub(crate) fn lines(&self) -> &[String] {
        &self.lines
    }
}

/// Summarizes a message, or returns `None` for routine traffic such as membership probes.
pub(crate) fn describe(message: &Message) -> Option<String> {
    let verdict = |verdict: &Verdict| match verdict {
        Verdict::Granted => "granted".to_owned(),
        Verdict::Refused(reason) => format!("refused {reason:?}"),
    };
    match message {
        Message::PreVote(m) => Some(format!("PreVote #{} term {}", m.request_id, m.term)),
        Message::PreVoteReply(m) => {
            let result = match m.result {
                PreVoteResult::WouldGrant { remaining_micros } => {
                    format!("yes, free in {remaining_micros} us")
                }
                PreVoteResult::Rejected(reason) => format!("no {reason:?}"),
                PreVoteResult::Outranked(priority) => format!("better, order {}", priority.order),
            };
            Some(format!("PreVoteReply #{} term {} {result}", m.request_id, m.term))
        }
        Message::VoteRequest(m) => Some(format!(
            "VoteRequest #{} term {} order {}",
            m.request_id, m.term, m.priority.order
        )),
        Message::VoteReply(m) => {
            Some(format!("VoteReply #{} term {} {}", m.request_id, m.term, verdict(&m.verdict)))
        }
        Message::Heartbeat(m) => Some(format!("HEARTBEAT #{} term {}", m.request_id, m.term)),
        Message::HeartbeatReply(m) => Some(format!(
            "HeartbeatReply #{} term {} {}",
            m.request_id,
            m.term,
            verdict(&m.verdict)
        )),
        Message::Release(m) => {
            let dead = if m.dead { " (crash)" } else { "" };
            Some(format!("RELEASE{dead} term {} nonce {:x}", m.term, m.nonce))
        }
        Message::VoterSetRequest(m) => {
            Some(format!("VoterSetRequest #{} has {:?}", m.request_id, m.set))
        }
        Message::VoterSetReply(m) => {
            Some(format!("VoterSetReply #{} store {} {:?}", m.request_id, m.store, m.voters))
        }
        Message::Conflict(m) => Some(format!("CONFLICT the first is at {}", m.address)),
        Message::ForwardedTrigger(m) => Some(format!("ForwardedTrigger term {}", m.term)),
        Message::TransferRequest(m) => {
            Some(format!("TransferRequest #{} term {}", m.request_id, m.term))
        }
        Message::TransferReply(m) => {
            let reason = m.rejection.map_or("yes", |reason| reason.as_str());
            Some(format!("TransferReply #{} term {} {reason}", m.request_id, m.term))
        }
        Message::TimeoutNow(m) => Some(format!("TimeoutNow term {} to {}", m.term, m.successor)),
        Message::Ping(_)
        | Message::Ack(_)
        | Message::PingReq(_)
        | Message::Nack(_)
        | Message::RelayedAck(_)
        | Message::Gossip(_)
        | Message::Pull(_)
        | Message::Reachability(_)
        | Message::LockProbe(_) => None,
        Message::LockRequest(_)
        | Message::JobRequest(_)
        | Message::ServiceRequest(_)
        | Message::LockResponse(_)
        | Message::TableSync(_)
        | Message::MemberLabels(_)
        | Message::Bulletin(_) => Some(format!("{message:?}")),
    }
}
