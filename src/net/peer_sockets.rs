//! A dedicated UDP socket for each voter, so that a flood from elsewhere cannot crowd out its
//! datagrams.
//!
//! The kernel keeps a receive queue per socket, and drops datagrams when it is full. An additional
//! socket on the node's port that is *connected* to a voter's address receives that voter's
//! datagrams instead of the main socket. The main socket gets the rest: unknown senders, observers,
//! and voters that send from another address. A flood with a voter's forged address fills only that
//! voter's queue. These sockets are never used for sending.
//!
//! 1. There are at most [`MAX_SOCKETS`] sockets.
//! 2. No other process can share the port, except briefly while a socket is being opened.
//! 3. If the system does not support this, all datagrams arrive at the main socket.
//! 4. A socket that receives nothing for [`IDLE_TIMEOUT`] is reopened, because the kernel ties it
//!    to the source address of one route, and the route to the voter may have changed.

use core::net::SocketAddr;
use core::task::{Context, Poll};
use core::time::Duration;
use ringrift_proto::time::Instant;
use ringrift_wire::{NodeId, VoterSet, VoterSetId};
use std::collections::BTreeMap;
use std::io;
use tokio::net::UdpSocket;
use tracing::debug;

use super::ports;
use super::udp::{self, Buffer, Socket};

/// The maximum number of voter sockets, each of which uses a file descriptor.
pub const MAX_SOCKETS: usize = 64;

/// How long a socket may be idle before it is reopened.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The socket for one address of a voter.
#[derive(Debug)]
pub(crate) struct PeerSocket {
    socket: UdpSocket,
    /// Whether a datagram has arrived since the last check.
    is_used: bool,
}

/// The sockets of the other voters.
#[derive(Debug)]
pub struct PeerSockets {
    /// The possible addresses of each other voter.
    voters: BTreeMap<NodeId, Vec<SocketAddr>>,
    /// The voter set that `voters` was last updated from.
    voter_set: VoterSetId,
    sockets: BTreeMap<SocketAddr, PeerSocket>,
    next_check: Instant,
}

impl PeerSockets {
    /// Creates an empty set for these voters. The first [`PeerSockets::tick`] opens the sockets.
    #[must_use]
    pub fn new(voters: BTreeMap<NodeId, Vec<SocketAddr>>) -> Self {
        Self {
            voters,
            voter_set: VoterSetId::default(),
            sockets: BTreeMap::new(),
            next_check: Instant::ZERO,
        }
    }

    /// Replaces the bootstrap voters with the current ones, once there are any.
    pub fn set_voters(&mut self, me: NodeId, voters: &VoterSet) {
        if voters.is_empty() || voters.id == self.voter_set {
            return;
        }

        self.voter_set = voters.id;
        self.voters.retain(|id, _| voters.contains(*id));
        for voter in voters.voters().iter().filter(|voter| voter.id != me) {
            let addresses = self.voters.entry(voter.id).or_default();
            if !addresses.contains(&voter.address) {
                *addresses = vec![voter.address];
                self.next_check = Instant::ZERO;
            }
        }
    }

    /// Records the addresses that a peer's name resolved to. Peers that are not voters are ignored.
    pub fn set_addresses(&mut self, peer: NodeId, addresses: &[SocketAddr]) {
        if let Some(known_addresses) = self.voters.get_mut(&peer)
            && known_addresses != addresses
        {
            addresses.clone_into(known_addresses);
            self.next_check = Instant::ZERO;
        }
    }

    /// Opens missing sockets and reopens idle ones, if a check is due.
    pub fn tick(&mut self, now: Instant, main_socket: &Socket) {
        if now < self.next_check {
            return;
        }
        self.next_check = now + IDLE_TIMEOUT;

        let addresses: Vec<_> = self
            .voters
            .values()
            .flatten()
            .copied()
            .filter(|&address| main_socket.can_reach(address))
            .take(MAX_SOCKETS)
            .collect();
        self.sockets.retain(|address, peer| {
            addresses.contains(address) && core::mem::take(&mut peer.is_used)
        });

        self.share_port(main_socket, true);
        for address in addresses {
            if self.sockets.contains_key(&address) {
                continue;
            }
            match connect(main_socket, address) {
                Ok(socket) => {
                    self.sockets.insert(address, PeerSocket { socket, is_used: false });
                }
                Err(error) => {
                    debug!(%address, %error, "cannot open a dedicated socket for a voter");
                }
            }
        }
        self.share_port(main_socket, false);
    }

    /// Allows or forbids further sockets to bind the port.
    fn share_port(&self, main_socket: &Socket, is_shared: bool) {
        ports::share_port(main_socket.outgoing(), is_shared);
        for peer in self.sockets.values() {
            ports::share_port(&peer.socket, is_shared);
        }
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut PeerSocket> {
        self.sockets.values_mut()
    }

    /// Polls whether any of the sockets may have a datagram.
    pub(crate) fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        for peer in self.sockets.values() {
            if let Poll::Ready(ready) = peer.socket.poll_recv_ready(context) {
                return Poll::Ready(ready);
            }
        }
        Poll::Pending
    }
}

impl PeerSocket {
    /// Receives the next datagram, like [`Socket::receive`].
    pub(crate) fn receive(&mut self, buffer: &mut Buffer) -> io::Result<(usize, SocketAddr)> {
        let received = udp::receive(&self.socket, buffer);
        self.is_used |= received.is_ok();
        received
    }
}

/// Opens a socket on the port of `main_socket` that is connected to this address.
fn connect(main_socket: &Socket, address: SocketAddr) -> io::Result<UdpSocket> {
    UdpSocket::from_std(ports::connect_on_same_port(
        main_socket.outgoing(),
        main_socket.map_destination(address),
    )?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::ports::Transport;
    use crate::net::ports::{bind_udp, holder};
    use core::future::poll_fn;
    use core::net::IpAddr;
    use ringrift_wire::MAX_DATAGRAM;
    use std::net;
    use std::os::fd::AsRawFd as _;

    fn id(name: &str) -> NodeId {
        name.parse().unwrap()
    }

    fn address(socket: &net::UdpSocket) -> SocketAddr {
        socket.local_addr().unwrap()
    }

    /// Returns the IPv4 loopback address with the socket's port.
    fn loopback_addr(socket: &net::UdpSocket) -> SocketAddr {
        SocketAddr::new(IpAddr::from([127, 0, 0, 1]), address(socket).port())
    }

    async fn next(peer: &mut PeerSocket) -> Vec<u8> {
        let mut buffer = [0; MAX_DATAGRAM + 1];
        loop {
            peer.socket.readable().await.unwrap();
            if let Ok((length, _)) = peer.receive(&mut buffer) {
                return buffer[..length].to_vec();
            }
        }
    }

    #[tokio::test]
    async fn flood_does_not_crowd_out_voter() {
        for own_ip in ["127.0.0.1".parse().ok(), None] {
            let main_socket = bind_udp(own_ip, 0).unwrap();
            let to = loopback_addr(&main_socket);
            let voter = net::UdpSocket::bind("127.0.0.1:0").unwrap();
            let flooder = net::UdpSocket::bind("127.0.0.1:0").unwrap();
            let socket = Socket::new(main_socket).unwrap();
            let voters = BTreeMap::from([(id("b"), vec![address(&voter)])]);
            let mut sockets = PeerSockets::new(voters);
            sockets.tick(Instant::ZERO, &socket);
            assert_eq!(sockets.sockets.len(), 1);
            // Enough to overflow any receive buffer.
            for _ in 0..20_000 {
                flooder.send_to(&[0; 1_000], to).unwrap();
            }
            voter.send_to(b"heartbeat", to).unwrap();
            poll_fn(|context| sockets.poll_readable(context)).await.unwrap();
            assert_eq!(next(sockets.iter_mut().next().unwrap()).await, b"heartbeat");
            // Outgoing datagrams still use the advertised port.
            socket.send(b"ack", address(&voter)).unwrap();
            assert_eq!(voter.recv_from(&mut [0; 9]).unwrap(), (3, to));
        }
    }

    #[tokio::test]
    async fn no_other_process_can_bind_the_port() {
        let main_socket = bind_udp("127.0.0.1".parse().ok(), 0).unwrap();
        let to = address(&main_socket);
        let socket = Socket::new(main_socket).unwrap();
        let peers = [7, 9].map(|port| SocketAddr::new(to.ip(), port)).to_vec();
        let mut sockets = PeerSockets::new(BTreeMap::from([(id("b"), peers)]));
        sockets.tick(Instant::ZERO, &socket);
        assert_eq!(sockets.sockets.len(), 2);
        assert!(bind_udp(Some(to.ip()), to.port()).is_err());
        let intruder = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::DGRAM, None);
        let intruder = intruder.unwrap();
        intruder.set_reuse_port(true).unwrap();
        assert!(intruder.bind(&to.into()).is_err());
        assert_eq!(holder(Transport::Udp, to).map(|holder| holder.pid), Some(std::process::id()));
    }

    #[tokio::test]
    async fn follows_the_voter_set() {
        let socket = Socket::new(bind_udp("127.0.0.1".parse().ok(), 0).unwrap()).unwrap();
        let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let mut sockets = PeerSockets::new(BTreeMap::from([(id("a"), vec![at(7)])]));
        sockets.tick(Instant::ZERO, &socket);
        let voter =
            |(name, port)| ringrift_wire::Voter { id: id(name), store: 1, address: at(port) };
        let voters =
            VoterSet::new(VoterSetId { term: 1, version: 2 }, [("b", 8), ("c", 9)].map(voter));
        sockets.set_voters(id("b"), &voters);
        sockets.tick(Instant::ZERO, &socket);
        assert_eq!(sockets.sockets.keys().collect::<Vec<_>>(), [&at(9)]);
    }

    #[tokio::test]
    async fn follows_address_changes_and_reopens_idle_socket() {
        let socket = Socket::new(bind_udp("127.0.0.1".parse().ok(), 0).unwrap()).unwrap();
        let [first, second]: [SocketAddr; 2] =
            ["127.0.0.1:7", "127.0.0.1:9"].map(|text| text.parse().unwrap());
        let mut sockets = PeerSockets::new(BTreeMap::from([(id("b"), Vec::new())]));
        let at = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        sockets.tick(at(0), &socket);
        assert_eq!(sockets.sockets.len(), 0);
        sockets.set_addresses(id("unknown"), &[first]);
        sockets.tick(at(1), &socket);
        assert_eq!(sockets.sockets.len(), 0);
        for voter_address in [first, second] {
            sockets.set_addresses(id("b"), &[voter_address]);
            sockets.tick(at(1), &socket);
            assert_eq!(sockets.sockets.keys().collect::<Vec<_>>(), [&voter_address]);
        }
        // The socket is kept while datagrams arrive, and replaced after an idle minute.
        sockets.iter_mut().for_each(|peer| peer.is_used = true);
        sockets.tick(at(61), &socket);
        let file = |sockets: &PeerSockets| {
            let link = format!("/proc/self/fd/{}", sockets.sockets[&second].socket.as_raw_fd());
            std::fs::read_link(link).unwrap()
        };
        let kept = file(&sockets);
        sockets.tick(at(120), &socket);
        assert_eq!(file(&sockets), kept);
        sockets.tick(at(121), &socket);
        assert_ne!(file(&sockets), kept);
    }

    #[tokio::test]
    async fn socket_count_is_limited() {
        let socket = Socket::new(bind_udp("127.0.0.1".parse().ok(), 0).unwrap()).unwrap();
        let many = (1..=200).map(|port| SocketAddr::from(([127, 0, 0, 1], port))).collect();
        let mut sockets = PeerSockets::new(BTreeMap::from([(id("b"), many)]));
        sockets.tick(Instant::ZERO, &socket);
        assert_eq!(sockets.sockets.len(), MAX_SOCKETS);
    }
}
