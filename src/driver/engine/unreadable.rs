//! Tracks peers whose datagrams are rejected: those that cannot be decoded, because of a different
//! or missing key, another cluster or an incompatible release, and those of strangers.
//!
//! Without these lists, a misconfigured peer would just look dead. Anyone can send such datagrams,
//! so the lists are only a diagnostic, and are bounded and rate-limited.

use arc_swap::ArcSwap;
use core::net::{IpAddr, SocketAddr};
use core::time::Duration;
use ringrift_proto::time::Instant;
use ringrift_wire::{DecodeError, Kind, NodeId};
use std::collections::BTreeMap;
use std::sync::Arc;
use tracing::warn;

use crate::state::{NodeInfo, Series, UnreadablePeers};

/// The minimum interval between updates of a list.
const MIN_INTERVAL: Duration = Duration::from_millis(50);

/// The minimum interval between log lines about strangers.
const LOG_INTERVAL: Duration = Duration::from_secs(600);

const MAX_PEERS: usize = 64;

/// Maintains [`NodeInfo::unreadable`] and [`NodeInfo::strangers`].
#[derive(Debug, Default)]
pub(super) struct UnreadableTracker {
    next_update: Instant,
    next_stranger_update: Instant,
    next_stranger_log: Instant,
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
        if is_mismatch && now >= self.next_update {
            self.next_update = now + MIN_INTERVAL;
            record(&info.unreadable, now, from.ip(), error);
        }
    }

    /// Records a stranger. Only a datagram tells its `name`.
    pub(super) fn on_ignored(
        &mut self,
        info: &NodeInfo,
        now: Instant,
        ip: IpAddr,
        name: Option<NodeId>,
    ) {
        let ip = ip.to_canonical();
        if now >= self.next_stranger_update {
            self.next_stranger_update = now + MIN_INTERVAL;
            let name = name.or_else(|| info.strangers.load().get(&ip)?.latest);
            record(&info.strangers, now, ip, name);
        }
        if now >= self.next_stranger_log {
            self.next_stranger_log = now + LOG_INTERVAL;
            warn!(
                source = %ip, name = name.as_ref().map(NodeId::as_str),
                "ignoring a sender at an unlisted public address, because there is no gossip key"
            );
        }
    }

    /// Forgets a version mismatch once the peer has been upgraded. Gossip is decodable across
    /// releases, so only a datagram of another kind proves the upgrade.
    pub(super) fn on_decoded(&self, info: &NodeInfo, kind: Kind, from: SocketAddr) {
        let ip = from.ip().to_canonical();
        let peers = info.unreadable.load();
        let error = peers.get(&ip).map(|peer| peer.latest);
        if !kind.is_gossip() && matches!(error, Some(DecodeError::Version(_))) {
            let mut peers = UnreadablePeers::clone(&peers);
            peers.remove(&ip);
            info.unreadable.store(Arc::new(peers));
        }
    }
}

/// Extends or starts the series of the host at `ip`.
fn record<T: Copy>(
    list: &ArcSwap<BTreeMap<IpAddr, Series<T>>>,
    now: Instant,
    ip: IpAddr,
    latest: T,
) {
    let mut peers = BTreeMap::clone(&list.load());
    let ip = ip.to_canonical();
    let first_at = match peers.get(&ip) {
        Some(peer) if peer.is_recent(now) => peer.first_at,
        _ => now,
    };
    peers.insert(ip, Series { latest, first_at, last_at: now });

    if peers.len() > MAX_PEERS
        && let Some((&oldest, _)) = peers.iter().min_by_key(|(_, peer)| peer.last_at)
    {
        peers.remove(&oldest);
    }
    list.store(Arc::new(peers));
}
