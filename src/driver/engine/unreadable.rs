//! Tracks peers whose datagrams cannot be decoded, because of a different or missing key, another
//! cluster or an incompatible release.
//!
//! Without this list, a misconfigured peer would just look dead. Anyone can send undecodable
//! datagrams, so the list is only a diagnostic, and is bounded and rate-limited.

use core::net::SocketAddr;
use core::time::Duration;
use ringrift_proto::time::Instant;
use ringrift_wire::{DecodeError, Kind};
use std::sync::Arc;

use crate::state::{NodeInfo, UnreadablePeer, UnreadablePeers};

/// The minimum interval between updates.
const MIN_INTERVAL: Duration = Duration::from_millis(50);

const MAX_PEERS: usize = 64;

/// Maintains [`NodeInfo::unreadable`].
#[derive(Debug, Default)]
pub(super) struct UnreadableTracker {
    next_update: Instant,
}

impl UnreadableTracker {
    /// Records the sender of a rejected datagram if the error suggests a misconfigured peer.
    pub(super) fn on_rejected(
        &mut self,
        info: &NodeInfo,
        now: Instant,
        error: DecodeError,
        from: SocketAddr,
    ) {
        let is_mismatch = matches!(
            error,
            DecodeError::Seal
                | DecodeError::Sealed
                | DecodeError::Plaintext
                | DecodeError::Cluster
                | DecodeError::Version(_)
        );
        if !is_mismatch || now < self.next_update {
            return;
        }
        self.next_update = now + MIN_INTERVAL;

        let mut peers = UnreadablePeers::clone(&info.unreadable.load());
        let ip = from.ip().to_canonical();
        let first_at = match peers.get(&ip) {
            Some(peer) if peer.is_recent(now) => peer.first_at,
            _ => now,
        };
        peers.insert(ip, UnreadablePeer { error, first_at, last_at: now });

        if peers.len() > MAX_PEERS
            && let Some((&oldest, _)) = peers.iter().min_by_key(|(_, peer)| peer.last_at)
        {
            peers.remove(&oldest);
        }
        info.unreadable.store(Arc::new(peers));
    }

    /// Forgets a version mismatch once the peer has been upgraded. Gossip is decodable across
    /// releases, so only a datagram of another kind proves the upgrade.
    pub(super) fn on_decoded(&self, info: &NodeInfo, kind: Kind, from: SocketAddr) {
        let ip = from.ip().to_canonical();
        let peers = info.unreadable.load();
        let error = peers.get(&ip).map(|peer| peer.error);
        if !kind.is_gossip() && matches!(error, Some(DecodeError::Version(_))) {
            let mut peers = UnreadablePeers::clone(&peers);
            peers.remove(&ip);
            info.unreadable.store(Arc::new(peers));
        }
    }
}
