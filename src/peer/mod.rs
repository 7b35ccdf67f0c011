//! TCP connections between nodes: dialing, authentication, encryption and command forwarding.
//!
//! Each stream has its own connection to the peer's HTTP port, so heartbeats never queue behind
//! forwarded traffic. A connection starts with an HTTP upgrade, which firewalls and proxies already
//! admit on that port. With a gossip key the upgrade carries a Noise handshake, and everything
//! after it is encrypted.
//!
//! | module | purpose |
//! |---|---|
//! | `outbound`, `inbound` | open and accept a connection, and choose its protocol |
//! | `hello` | the payloads of the handshake |
//! | `noise`, `secrets` | the handshake and its keys |
//! | `revocation` | ends a connection when its key is removed |
//! | `secure_stream`, `channel` | the byte stream that follows |
//! | `upgrade` | the HTTP heads around a handshake |
//! | `commands`, `reader` | admin commands and reads that one node sends to another |
//! | `keyless`, `sealed_json` | the unencrypted protocol |
//! | `invitation`, `join` | join tokens, and the exchange through which a joining machine gets the key |
//! | `replay` | replay windows, for handshakes and datagrams |
//! | `dial`, `known_hosts` | TCP connections, directly or through a proxy |
//! | `other_sources` | repeats a refused read from this machine's other addresses |
//! | `stream_sources` | recognizes the reads of a member that gossips through a proxy |
//! | `client`, `endpoint`, `request_first` | the HTTP client |
//!
//! # Invariants
//!
//! 1. With a key and `gossip.plaintext: deny`, commands, reads and forwarded connections never use
//!    the keyless protocol. No reply on a connection can force a downgrade.
//! 2. A process accepts a handshake at most once, and only if it names this node or none. Only a
//!    `forward` handshake also names the process. Any other can be replayed after a restart, and a
//!    gossip handshake to another node, but no data can follow without the ephemeral key.
//! 3. A stream ends cleanly only if its sender closed it.
//! 4. Open connections have their own session keys, so they outlast a change of the first key. They
//!    are closed when the key that authenticated them is removed.

mod channel;
pub mod client;
mod commands;
pub mod dial;
pub mod endpoint;
mod hello;
mod inbound;
pub mod invitation;
pub mod join;
mod keyless;
pub mod known_hosts;
pub mod noise;
pub mod other_sources;
mod outbound;
mod reader;
pub mod replay;
mod request_first;
mod revocation;
mod sealed_json;
mod secrets;
pub mod secure_stream;
mod stream_sources;
pub mod upgrade;

use arc_swap::ArcSwap;
use core::net::{IpAddr, SocketAddr};
use core::sync::atomic::{AtomicU64, Ordering};
use ringrift_proto::node::Status;
use ringrift_wire::{Key, KeyId, NodeId};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::watch;

use crate::config::token::Token;
use crate::config::{Config, PlaintextPolicy};
use dial::Dialer;
use replay::ReplayWindows;
use secrets::Secrets;
use stream_sources::StreamSources;

pub use channel::{Channel, Protocol};
pub(crate) use commands::{ForwardError, ForwardedCommand, USER_HEADER};
pub use hello::{Purpose, Refusal, StreamOrigin};
pub use inbound::{Authenticated, Incoming, is_peer_request};
pub use keyless::{COMMAND_PATH, CommandError};
pub use reader::Reader;
pub use revocation::Revocation;

/// This node's end of its connections with other nodes.
#[derive(Debug)]
pub struct Peers {
    node: NodeId,
    config: Arc<Config>,
    status: Arc<ArcSwap<Status>>,
    dialer: Arc<Dialer>,
    secrets: ArcSwap<Secrets>,
    /// The IDs of the gossip keys, which open connections watch.
    key_ids: watch::Sender<Vec<KeyId>>,
    /// The counter for this process's handshakes and keyless requests.
    counter: AtomicU64,
    /// One set of windows for each [`Sequence`].
    replay_windows: Mutex<[ReplayWindows; 3]>,
    stream_sources: StreamSources,
}

/// A kind of request with its own replay windows.
///
/// With shared windows, a burst of forwarded connections could expire a command that is in flight.
#[derive(Clone, Copy, Debug)]
enum Sequence {
    Handshake,
    KeylessCommand,
    KeylessProof,
}

impl Peers {
    /// Creates the endpoint for the node that publishes `status`. It has no gossip key until
    /// [`Peers::set_keys`] is called.
    #[must_use]
    pub fn new(
        config: Arc<Config>,
        status: Arc<ArcSwap<Status>>,
        dialer: Arc<Dialer>,
        token: Option<&Token>,
    ) -> Self {
        let node = status.load().node;
        Self {
            node,
            secrets: ArcSwap::from_pointee(Secrets::new(token)),
            key_ids: watch::Sender::default(),
            config,
            status,
            dialer,
            counter: AtomicU64::default(),
            replay_windows: Mutex::default(),
            stream_sources: StreamSources::default(),
        }
    }

    /// Replaces the gossip keys. New connections are opened with the first and accepted with any of
    /// them. Connections that depend on a removed key are revoked.
    pub fn set_keys(&self, keys: &[Key], plaintext: PlaintextPolicy) {
        // The IDs go first, or a connection with a new key could count as revoked.
        self.key_ids.send_replace(keys.iter().map(Key::id).collect());
        self.secrets.store(Arc::new(self.secrets.load().with_keys(keys, plaintext)));
    }

    #[must_use]
    pub const fn dialer(&self) -> &Arc<Dialer> {
        &self.dialer
    }

    /// Returns whether all gossip must be authenticated with a key.
    #[must_use]
    pub fn requires_key(&self) -> bool {
        self.secrets.load().plaintext() == PlaintextPolicy::Deny
    }

    /// Returns the gossip keys if they are [required](Peers::requires_key), and otherwise none.
    #[must_use]
    pub fn required_keys(&self) -> Vec<Key> {
        if self.requires_key() { self.secrets.load().gossip_keys.clone() } else { Vec::new() }
    }

    /// Returns whether this is the gossip address of a member, a voter or a configured host.
    #[must_use]
    pub fn is_known_address(&self, address: SocketAddr) -> bool {
        let status = self.status.load();
        self.dialer.hosts.contains(address)
            || status.voter_set.voters().iter().any(|voter| voter.address == address)
            || status.members.iter().any(|member| member.address == Some(address))
    }

    /// Returns whether `source` is a stranger's address, from which only a key gives access.
    #[must_use]
    pub fn ignores(&self, source: IpAddr) -> bool {
        self.status.load().source_filter.ignores(source)
    }

    pub(crate) const fn stream_sources(&self) -> &StreamSources {
        &self.stream_sources
    }

    /// Returns whether a member that has no key to identify itself with gossips over a stream from
    /// `ip`.
    #[must_use]
    pub fn has_keyless_member_behind(&self, ip: IpAddr) -> bool {
        if self.requires_key() {
            return false;
        }
        let carried = self.stream_sources.carried_from(ip);
        let status = self.status.load();
        let mut reachable = status.members.iter().filter(|member| member.is_reachable());
        reachable.any(|member| member.address.is_some_and(|address| carried.contains(&address)))
    }

    /// Returns the addresses at which a gossip stream to the host at `address` may be opened.
    ///
    /// That excludes the [restricted](ringrift_proto::path_monitor::PathReport::restricted) ones. A
    /// stream could outlast their confirmation, and until then they get every datagram over UDP.
    #[must_use]
    pub fn stream_addresses(&self, address: SocketAddr) -> Vec<SocketAddr> {
        let status = self.status.load();
        let mut addresses = self.dialer.hosts.addresses_of(address);
        addresses.retain(|address| !status.paths.restricted.contains(address));
        addresses
    }

    /// Returns the revocation of a connection that was authenticated with this key.
    fn revocation(&self, key: KeyId) -> Revocation {
        Revocation::new(vec![key], self.key_ids.subscribe())
    }

    /// Returns the revocation of a keyless connection. Any of the current keys may have admitted its
    /// peer, so it depends on them all.
    fn keyless_revocation(&self) -> Revocation {
        let keyring = self.key_ids.subscribe();
        let keys = keyring.borrow().clone();
        Revocation::new(keys, keyring)
    }

    fn next_counter(&self) -> u64 {
        self.counter.fetch_add(1, Ordering::Relaxed)
    }

    /// Records the counter of an authenticated request. Returns `false` for a replay.
    fn is_fresh(&self, sequence: Sequence, process: u64, counter: u64) -> bool {
        let mut windows = self.replay_windows.lock().unwrap_or_else(PoisonError::into_inner);
        windows[sequence as usize].accept(process, counter)
    }
}

#[cfg(test)]
mod tests;
