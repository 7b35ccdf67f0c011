//! The IP addresses from which the open gossip streams come.
//!
//! Without a key, a node reads from the others over plain HTTP, and `http.readers` recognizes it by
//! its address. If it connects through a proxy or from behind NAT, only its stream shows which
//! address that is.

use core::net::{IpAddr, SocketAddr};
use ringrift_proto::transport_choice::StreamId;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The gossip address of each open stream, and the other end of its connection.
#[derive(Debug, Default)]
pub struct StreamSources(Mutex<BTreeMap<StreamId, (SocketAddr, IpAddr)>>);

/// Keeps a stream listed until it is dropped.
#[derive(Debug)]
pub struct Registration<'a> {
    sources: &'a StreamSources,
    id: StreamId,
}

impl StreamSources {
    /// Lists a stream that carries the gossip of `from` over a connection with `remote_ip`.
    pub fn register(&self, id: StreamId, from: SocketAddr, remote_ip: IpAddr) -> Registration<'_> {
        self.lock().insert(id, (from, remote_ip.to_canonical()));
        Registration { sources: self, id }
    }

    /// Returns the gossip addresses of the streams that come from `ip`.
    pub(super) fn carried_from(&self, ip: IpAddr) -> Vec<SocketAddr> {
        let streams = self.lock();
        let from_ip = streams.values().filter(|(_, remote_ip)| *remote_ip == ip.to_canonical());
        from_ip.map(|(from, _)| *from).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<StreamId, (SocketAddr, IpAddr)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.sources.lock().remove(&self.id);
    }
}
