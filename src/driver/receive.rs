//! Reads incoming datagrams, with priority for voters.
//!
//! An unauthenticated peer can send datagrams as fast as a core can generate them. Leases depend on
//! the voters, so each voter has a dedicated socket ([`PeerSockets`]) that is read first, and the
//! main socket receives everything else. A flood therefore fills only one socket's queue, and takes
//! a bounded share of each turn of the event loop: at most [`MAX_PER_PEER_SOCKET`] datagrams per
//! voter and per stream, and [`MAX_PER_TURN`] from the main socket.

use core::future::poll_fn;
use core::net::{IpAddr, SocketAddr};
use ringrift_proto::node::Status;
use ringrift_proto::time::Instant;
use ringrift_proto::transport_choice::{StreamId, Transport};
use ringrift_wire::{Envelope, MAX_DATAGRAM, NodeId};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{Notify, mpsc};

use super::engine::{Engine, Protocol};
use crate::net::peer_sockets::PeerSockets;
use crate::net::probe::Probe;
use crate::net::streams::{OpenedStream, Streams};
use crate::net::transport::PeerTransport;
use crate::net::udp::{Buffer, ErrorClass, Socket, classify};
use crate::system::clock::Clock;

/// Maximum number of datagrams read from the main socket per turn.
pub const MAX_PER_TURN: usize = 64;

/// Maximum number of datagrams read from each voter's socket and each stream per turn.
pub const MAX_PER_PEER_SOCKET: usize = 16;

/// All sockets that datagrams are read from.
#[derive(Debug)]
pub struct Receiver {
    socket: Arc<Socket>,
    peer_sockets: PeerSockets,
    opened: mpsc::Receiver<OpenedStream>,
    strangers: mpsc::Receiver<IpAddr>,
    /// Signalled when a stream has opened or has data.
    activity: Arc<Notify>,
    streams: BTreeMap<StreamId, (SocketAddr, mpsc::Receiver<Vec<u8>>)>,
    drops_loopback: bool,
}

impl Receiver {
    /// Creates a receiver for the main socket, a dedicated socket per voter, and TCP streams.
    #[must_use]
    pub fn new(
        socket: Arc<Socket>,
        voters: BTreeMap<NodeId, Vec<SocketAddr>>,
        streams: Streams,
    ) -> Self {
        let Streams { opened, strangers, activity, .. } = streams;
        let peer_sockets = PeerSockets::new(voters);
        Self {
            socket,
            peer_sockets,
            opened,
            strangers,
            activity,
            streams: BTreeMap::new(),
            drops_loopback: false,
        }
    }

    /// Drops datagrams from loopback addresses; see [`crate::net::tailscale::userspace`].
    #[must_use]
    pub const fn dropping_loopback(mut self, drops: bool) -> Self {
        self.drops_loopback = drops;
        self
    }

    /// Updates the addresses of a peer that is configured by host name.
    pub fn on_resolved(&mut self, peer: NodeId, addresses: &[SocketAddr]) {
        self.peer_sockets.set_addresses(peer, addresses);
    }

    /// Opens the voters' sockets that are due to be opened.
    pub fn tick(&mut self, now: Instant, status: &Status) {
        self.peer_sockets.set_voters(status.node, &status.voter_set);
        self.peer_sockets.tick(now, &self.socket);
    }

    /// Waits until there may be a datagram.
    ///
    /// # Errors
    /// The runtime is shutting down.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn readable(&self) -> io::Result<()> {
        let datagram = poll_fn(|context| {
            let peers = self.peer_sockets.poll_readable(context);
            if peers.is_ready() { peers } else { self.socket.poll_readable(context) }
        });
        tokio::select! {
            ready = datagram => ready,
            () = self.activity.notified() => Ok(()),
        }
    }

    /// Reads and decodes pending datagrams into `batch`, up to the limits of a turn. Returns
    /// whether more may be pending.
    pub fn receive<M: Protocol, C: Clock>(
        &mut self,
        engine: &mut Engine<M, PeerTransport, C>,
        now: Instant,
        batch: &mut Vec<(SocketAddr, Envelope)>,
    ) -> bool {
        let mut has_more = self.receive_streams(engine, now, batch);
        for peer in self.peer_sockets.iter_mut() {
            has_more |=
                read(engine, now, MAX_PER_PEER_SOCKET, false, batch, |buffer| peer.receive(buffer));
        }
        has_more |= read(engine, now, MAX_PER_TURN, self.drops_loopback, batch, |buffer| {
            self.socket.receive(buffer)
        });
        has_more
    }

    fn receive_streams<M: Protocol, C: Clock>(
        &mut self,
        engine: &mut Engine<M, PeerTransport, C>,
        now: Instant,
        batch: &mut Vec<(SocketAddr, Envelope)>,
    ) -> bool {
        for _ in 0..MAX_PER_PEER_SOCKET {
            let Ok(OpenedStream { id, from, needs_proof, inbox, outbox }) = self.opened.try_recv()
            else {
                break;
            };
            engine.socket().on_stream_opened(now, from, id, needs_proof, outbox);
            self.streams.insert(id, (from, inbox));
        }

        if let Ok(source) = self.strangers.try_recv() {
            engine.on_stranger(source, None);
        }

        let mut has_more = false;
        self.streams.retain(|&id, (from, inbox)| {
            for _ in 0..MAX_PER_PEER_SOCKET {
                match inbox.try_recv() {
                    Ok(mut datagram) => {
                        let decoded = engine.decode(&mut datagram, *from, Transport::Stream(id));
                        if let Some(envelope) = decoded {
                            batch.push((*from, envelope));
                        }
                    }
                    Err(TryRecvError::Empty) => return true,
                    Err(TryRecvError::Disconnected) => {
                        engine.socket().on_stream_closed(now, *from, id);
                        return false;
                    }
                }
            }
            has_more = true;
            true
        });
        has_more
    }
}

/// Reads up to `limit` datagrams from one socket. Returns whether more may be pending.
fn read<M: Protocol, C: Clock>(
    engine: &mut Engine<M, PeerTransport, C>,
    now: Instant,
    limit: usize,
    drops_loopback: bool,
    batch: &mut Vec<(SocketAddr, Envelope)>,
    mut receive: impl FnMut(&mut Buffer) -> io::Result<(usize, SocketAddr)>,
) -> bool {
    let mut buffer = [0; MAX_DATAGRAM + 1];
    for _ in 0..limit {
        match receive(&mut buffer) {
            Ok((_, from)) if drops_loopback && from.ip().is_loopback() => {}
            Ok((length, from)) => {
                let datagram = buffer.get_mut(..length).unwrap_or_default();
                if let Some((probe, nonce)) = Probe::decode(datagram) {
                    // An echo would make a member prefer this path to one on which it is heard.
                    if !engine.ignores(from.ip()) {
                        engine.socket().handle_probe(now, probe, nonce, from);
                    }
                    continue;
                }

                // The engine counts rejected datagrams.
                let decoded = engine.decode(datagram, from, Transport::Udp);
                let from = engine.socket().canonical_address(from);
                if let Some(envelope) = decoded {
                    batch.push((from, envelope));
                }
            }
            Err(error) if classify(&error) == ErrorClass::WouldBlock => return false,
            Err(error) => engine.on_socket_error(error, None),
        }
    }
    true
}
