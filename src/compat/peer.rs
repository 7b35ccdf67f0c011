//! Tracks which processes run a release without encrypted connections.
//!
//! The counter of an encrypted datagram shows whether its sender supports encrypted connections,
//! and cannot be forged. The datagram can be replayed, though: an attacker could record one from a
//! node before its upgrade and replay it to a peer that has just started. A process is therefore
//! *confirmed* only once it has passed a nonce challenge by acknowledging a ping with a random ID,
//! and only a confirmed process is sent plaintext.

use arc_swap::ArcSwap;
use core::time::Duration;
use ringrift_proto::time::Instant;
use ringrift_wire::{Envelope, Message, Ping};
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::peer::replay::MAX_WINDOWS;
use crate::system::entropy;

/// The shortest interval between two challenges of one process.
const CHALLENGE_INTERVAL: Duration = Duration::from_millis(250);

/// The legacy processes by boot nonce, and whether each is confirmed. Clones share the record.
#[derive(Clone, Debug, Default)]
pub struct LegacyProcesses(Arc<ArcSwap<BTreeMap<u64, bool>>>);

impl LegacyProcesses {
    pub(crate) fn contains(&self, boot_nonce: u64) -> bool {
        self.0.load().contains_key(&boot_nonce)
    }

    pub(crate) fn is_confirmed(&self, boot_nonce: u64) -> bool {
        self.0.load().get(&boot_nonce) == Some(&true)
    }
}

/// Maintains [`LegacyProcesses`] on the thread that receives datagrams.
#[derive(Clone, Debug, Default)]
pub struct Tracker {
    processes: BTreeMap<u64, Process>,
    published: LegacyProcesses,
}

#[derive(Clone, Copy, Debug)]
struct Process {
    last_heard: Instant,
    /// The ID of the ping to acknowledge, and when it was last sent. `None` once confirmed.
    challenge: Option<(u32, Instant)>,
}

impl Tracker {
    #[must_use]
    pub const fn new(published: LegacyProcesses) -> Self {
        Self { processes: BTreeMap::new(), published }
    }

    /// Records an authenticated datagram from a legacy process. Returns the challenge to send it,
    /// if one is due.
    pub fn observe(&mut self, now: Instant, envelope: &Envelope) -> Option<Message> {
        let Some(process) = self.processes.get_mut(&envelope.boot.nonce) else {
            return self.add(now, envelope.boot.nonce).map(ping);
        };
        process.last_heard = now;

        let (id, sent_at) = process.challenge.as_mut()?;
        if matches!(&envelope.message, Message::Ack(ack) if ack.request_id == *id) {
            process.challenge = None;
            self.publish();
            return None;
        }

        if now.since(*sent_at) < CHALLENGE_INTERVAL {
            return None;
        }
        *sent_at = now;
        Some(ping(*id))
    }

    /// Adds a process, evicting the least recently heard one if necessary, and returns the ID of
    /// its challenge.
    fn add(&mut self, now: Instant, nonce: u64) -> Option<u32> {
        let id = entropy::random_u64().ok()? as u32;
        if self.processes.len() >= MAX_WINDOWS {
            let (&oldest, _) =
                self.processes.iter().min_by_key(|(_, process)| process.last_heard)?;
            self.processes.remove(&oldest);
        }

        self.processes.insert(nonce, Process { last_heard: now, challenge: Some((id, now)) });
        self.publish();
        Some(id)
    }

    fn publish(&self) {
        let mut states = BTreeMap::new();
        for (&nonce, process) in &self.processes {
            states.insert(nonce, process.challenge.is_none());
        }
        self.published.0.store(Arc::new(states));
    }
}

fn ping(id: u32) -> Message {
    Message::Ping(Ping {
        request_id: id,
        digest: 0,
        wants_beacon: false,
        beacon: None,
        updates: Vec::new(),
    })
}
