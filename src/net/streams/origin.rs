//! Opens and accepts gossip streams, and establishes which address each comes from.
//!
//! A vote counts only if it comes from the voter's address. The source address of a stream proves
//! nothing: it may belong to a NAT router, a proxy or another user of this machine. The initiator
//! therefore sends its gossip address and a nonce, and the responder calls that address back to
//! confirm the nonce. A node that has moved may claim its old address for a while, so the stream's
//! source address is tried as well.
//!
//! 1. An outbound stream belongs to the address that was dialled.
//! 2. An inbound stream belongs to its claimed address only if the node there confirms having
//!    opened that stream *to this node*. Otherwise the responder of a stream could impersonate its
//!    initiator elsewhere.
//! 3. Only members' addresses, and a stream's source at the gossip port, are dialled, so
//!    unauthenticated peers cannot direct connections at third parties. Tailscale in userspace mode
//!    hides the source, so the claimed address replaces it there, provided that it is on the
//!    tailnet. With a key, only members can name an address, so one that is being challenged is
//!    dialled too. A worker without UDP could not otherwise be admitted by the other workers.
//! 4. A nonce is confirmed only once, so an eavesdropper gains nothing by replaying it.
//! 5. A host with several addresses is dialled at all that may carry a stream, since any can fail.

use core::net::{IpAddr, SocketAddr};
use core::time::Duration;
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::config::in_tailscale_range;
use crate::peer::dial::at_any_address;
use crate::peer::{Channel, Incoming, Peers, Protocol, Purpose, Refusal, StreamOrigin};
use crate::system::entropy;

/// The head start of the claimed address over the stream's source address.
const CLAIMED_HEAD_START: Duration = Duration::from_millis(200);

/// The maximum number of outbound streams that await confirmation.
const MAX_UNCONFIRMED: usize = 256;

/// Tracks outbound streams until they are confirmed, and verifies inbound ones.
pub(super) struct Origins {
    peers: Arc<Peers>,
    /// The nonce and destination of each stream that awaits confirmation.
    opened: Mutex<VecDeque<(u64, SocketAddr)>>,
    /// Tells the event loop about the strangers that have been refused.
    strangers: mpsc::Sender<IpAddr>,
}

impl Origins {
    pub(super) const fn new(peers: Arc<Peers>, strangers: mpsc::Sender<IpAddr>) -> Self {
        Self { peers, opened: Mutex::new(VecDeque::new()), strangers }
    }

    /// Opens a stream to the host that has this address.
    pub(super) async fn dial(self: &Arc<Self>, to: SocketAddr) -> io::Result<Channel> {
        if !self.peers.requires_key() && !self.peers.is_known_address(to) {
            return Err(io::Error::other("not a member's address"));
        }

        at_any_address(self.peers.stream_addresses(to), |address| {
            let this = Arc::clone(self);
            async move { this.dial_at(address).await }
        })
        .await
    }

    async fn dial_at(&self, to: SocketAddr) -> io::Result<Channel> {
        let nonce = entropy::random_u64()?;
        {
            let mut opened = self.opened.lock().unwrap_or_else(PoisonError::into_inner);
            if opened.len() == MAX_UNCONFIRMED {
                opened.pop_front();
            }
            opened.push_back((nonce, to));
        }

        let origin = StreamOrigin { address: self.peers.dialer().address.get(), nonce };
        self.peers.connect_gossip(to, origin).await
    }

    /// Accepts a stream, and returns it with its confirmed address, if any. Returns `None` after
    /// refusing it, or responding to a request for confirmation.
    pub(super) async fn accept(
        &self,
        incoming: Incoming,
    ) -> io::Result<Option<(Channel, Option<SocketAddr>)>> {
        match incoming.request.purpose {
            Purpose::Gossip { origin } => {
                let from = match origin {
                    Some(origin) => self.confirm(origin, &incoming).await,
                    None => None,
                };
                if self.is_from_stranger(&incoming, from) {
                    let _busy = self.strangers.try_send(incoming.source.ip());
                    incoming.refuse(Refusal::STRANGER).await;
                    return Ok(None);
                }
                Ok(Some((incoming.accept().await?, from)))
            }
            Purpose::ConfirmStream { nonce, to } if self.take_opened(nonce, to) => {
                incoming.accept().await.map(|_| None)
            }
            _ => {
                incoming.refuse(Refusal::new(404, "Not Found")).await;
                Ok(None)
            }
        }
    }

    /// Returns whether no key vouches for a stream, nor its source, nor the address at which it has
    /// been `confirmed`.
    fn is_from_stranger(&self, incoming: &Incoming, confirmed: Option<SocketAddr>) -> bool {
        incoming.protocol() == Protocol::Keyless
            && self.peers.ignores(incoming.source.ip())
            && confirmed.is_none_or(|address| self.peers.ignores(address.ip()))
    }

    /// Returns the canonical address of the host that has `address`.
    pub(super) fn canonical_address(&self, address: SocketAddr) -> SocketAddr {
        self.peers.dialer().hosts.canonical(address)
    }

    /// Returns whether this node opened a stream with `nonce` to the host at `to`, and removes the
    /// record so that it is confirmed only once.
    fn take_opened(&self, nonce: u64, to: SocketAddr) -> bool {
        let same_host = self.peers.dialer().hosts.addresses_of(to);
        let mut opened = self.opened.lock().unwrap_or_else(PoisonError::into_inner);
        let index = opened.iter().position(|(opened_nonce, destination)| {
            *opened_nonce == nonce && same_host.contains(destination)
        });
        let Some(index) = index else { return false };
        opened.remove(index);
        true
    }

    /// Returns the address at which the initiator confirms its stream: the claimed one, or the
    /// stream's source.
    async fn confirm(&self, origin: StreamOrigin, incoming: &Incoming) -> Option<SocketAddr> {
        let StreamOrigin { address: claimed, nonce } = origin;
        let dialer = self.peers.dialer();
        let is_known = self.peers.is_known_address(claimed);
        let mut addresses = if is_known { dialer.hosts.addresses_of(claimed) } else { Vec::new() };

        let source = incoming.source.ip().to_canonical();
        let is_from_tailnet = source.is_loopback()
            && in_tailscale_range(dialer.address.ip())
            && in_tailscale_range(claimed.ip());
        let source =
            if is_from_tailnet { claimed } else { SocketAddr::new(source, claimed.port()) };
        let tries_source =
            !addresses.contains(&source) && (is_known || source.port() == dialer.address.port());
        if tries_source {
            addresses.push(source);
        }

        let protocol = incoming.protocol();
        let reached = incoming.local_address.ip().to_canonical();
        let call_back = |address| {
            let peers = Arc::clone(&self.peers);
            async move {
                // A nonce is confirmed only once, so the known address goes first.
                if tries_source && address == source && is_known {
                    sleep(CLAIMED_HEAD_START).await;
                }
                confirm_at(&peers, protocol, address, nonce, reached).await.map(|()| address)
            }
        };
        let confirmed = at_any_address(addresses, call_back).await.ok()?;
        Some(self.canonical_address(confirmed))
    }
}

/// Asks the node at `address` to confirm a stream. That node dialled either the address that the
/// stream `reached` or, through NAT, the one that this node advertises.
async fn confirm_at(
    peers: &Peers,
    protocol: Protocol,
    address: SocketAddr,
    nonce: u64,
    reached: IpAddr,
) -> io::Result<()> {
    let advertised = peers.dialer().address.get();
    for dialed in [SocketAddr::new(reached, advertised.port()), advertised] {
        if peers.confirm_stream(protocol, address, nonce, dialed).await? {
            return Ok(());
        }
    }
    Err(io::Error::other("the peer did not confirm the stream"))
}
