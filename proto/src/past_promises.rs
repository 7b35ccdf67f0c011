//! When a voter last made a promise. The election records it, and the lock service reports it to a
//! new leader; see [`crate::locks::anchor`].

use ringrift_wire::NodeId;

use crate::time::Instant;

/// A promise that this process made or renewed, possibly to itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PastPromise {
    pub to: NodeId,
    pub nonce: u64,
    pub term: u64,
    pub made_at: Instant,
}

/// The latest promises to the last two leaderships or candidacies, newest first. Unlike the promise
/// in effect, they outlast their expiry and their release, but not a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct PastPromises([Option<PastPromise>; 2]);

impl PastPromises {
    pub(crate) fn record(&mut self, promise: PastPromise) {
        let [latest, previous] = &mut self.0;
        let recipient = |promise: PastPromise| (promise.to, promise.nonce, promise.term);
        if latest.map(recipient) != Some(recipient(promise)) {
            *previous = *latest;
        }
        *latest = Some(promise);
    }

    /// Returns the latest promise other than those that the process `nonce` of `leader` has
    /// received since `term`, if it is known.
    ///
    /// The term alone would not do: a leader that seeks re-election promises itself in the next
    /// term, which another voter may win.
    #[must_use]
    pub fn before(&self, leader: NodeId, nonce: u64, term: u64) -> Option<PastPromise> {
        let is_earlier = |promise: &PastPromise| {
            (promise.to, promise.nonce) != (leader, nonce) || promise.term < term
        };
        self.0.into_iter().flatten().find(is_earlier)
    }
}
