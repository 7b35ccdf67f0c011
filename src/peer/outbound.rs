//! Opens connections to other nodes, and decides whether they are encrypted.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use core::fmt::Display;
use core::net::SocketAddr;
use core::time::Duration;
use ringrift_wire::{Key, KeyId, NodeId};
use snow::TransportState;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::hello::{Hello, Reply};
use super::noise::{self, HANDSHAKE_HEADER, Initiator};
use super::secrets::Credential;
use super::secure_stream::SecureStream;
use super::upgrade::{self, Head, invalid};
use super::{Channel, Peers, Protocol, Purpose, Refusal, StreamOrigin};
use crate::config::{PlaintextPolicy, Service};
use crate::system::entropy;

/// The timeout for each round trip of a stream's confirmation. A host behind NAT waits it out once.
/// A limit on the total would mistake a distant voter for such a host, and reject its votes.
const CONFIRM_STEP_TIMEOUT: Duration = Duration::from_secs(2);

/// A member that is about to be dialled.
#[derive(Clone, Copy, Debug)]
pub(super) struct Target {
    node: NodeId,
    pub(super) address: SocketAddr,
    /// The member's boot nonce, once this node has heard from it directly.
    pub(super) process: Option<u64>,
}

/// The outcome of a handshake that was not refused by an authenticated peer.
enum Handshake {
    Complete(Channel),
    /// An HTTP response without a handshake, which anybody on the path could have sent.
    Declined(Refusal),
}

impl Peers {
    /// Connects to a service that `forward` exposes on another node.
    ///
    /// # Errors
    /// Fails if the node is unreachable, cannot be authenticated, or refuses the connection.
    pub async fn connect_service(&self, node: NodeId, service: Service) -> io::Result<Channel> {
        let target = self.target(node)?;
        let service = service.to_string();
        match self.connect_secure(target, Purpose::Forward { service: service.clone() }).await? {
            Some(channel) => Ok(channel),
            None => self.connect_service_keyless(target, &service).await,
        }
    }

    /// Opens a gossip stream to exactly this address.
    ///
    /// Unlike other connections this one falls back to the keyless protocol whenever the handshake
    /// is declined, so that a peer with another key or none receives datagrams even without UDP, and
    /// can report the mismatch. That exposes nothing, because the datagrams in the stream are
    /// encrypted as they are over UDP.
    ///
    /// # Errors
    /// Fails if the node is unreachable or refuses the connection.
    pub async fn connect_gossip(
        &self,
        to: SocketAddr,
        origin: StreamOrigin,
    ) -> io::Result<Channel> {
        if self.secrets.load().plaintext() != PlaintextPolicy::Send {
            let hello = self.hello(None, Purpose::Gossip { origin: Some(origin) });
            let stream = self.dialer.connect(to).await?;
            if let Handshake::Complete(channel) = self.handshake(stream, to, &hello).await? {
                return Ok(channel);
            }
        }
        self.connect_gossip_keyless(to, origin).await
    }

    /// Asks the node at `address` whether it opened the gossip stream with this `nonce` to the
    /// address `to`. `protocol` is the stream's protocol.
    ///
    /// # Errors
    /// Fails if the node is unreachable.
    pub async fn confirm_stream(
        &self,
        protocol: Protocol,
        address: SocketAddr,
        nonce: u64,
        to: SocketAddr,
    ) -> io::Result<bool> {
        let stream = timeout(CONFIRM_STEP_TIMEOUT, self.dialer.connect(address)).await??;
        if protocol == Protocol::Keyless {
            let confirmation = super::keyless::confirm_stream(stream, address, nonce, to);
            return timeout(CONFIRM_STEP_TIMEOUT, confirmation).await?;
        }

        let hello = self.hello(None, Purpose::ConfirmStream { nonce, to });
        let handshake =
            timeout(CONFIRM_STEP_TIMEOUT, self.handshake(stream, address, &hello)).await?;
        Ok(matches!(handshake, Ok(Handshake::Complete(_))))
    }

    /// Tests whether `node` accepts connections at exactly this address.
    ///
    /// # Errors
    /// Fails if the address is unreachable or, with a key, if the node cannot be authenticated.
    pub async fn test_address(&self, node: NodeId, address: SocketAddr) -> io::Result<()> {
        let stream = self.dialer.connect(address).await?;
        if !self.requires_key() {
            return Ok(());
        }

        let hello = self.hello(Some(self.target(node)?), Purpose::Read);
        match self.handshake(stream, address, &hello).await? {
            Handshake::Complete(_) => Ok(()),
            Handshake::Declined(refusal) => Err(io::Error::other(refusal)),
        }
    }

    pub(super) fn target(&self, node: NodeId) -> io::Result<Target> {
        let status = self.status.load();
        let (Some(member), Some(address)) = (status.member(node), status.listed_address(node))
        else {
            return Err(io::Error::other("its address is not known yet"));
        };
        Ok(Target { node, address, process: member.nonce })
    }

    /// Opens an encrypted connection, or returns `None` if this node sends plaintext.
    pub(super) async fn connect_secure(
        &self,
        target: Target,
        purpose: Purpose,
    ) -> io::Result<Option<Channel>> {
        if self.secrets.load().plaintext() == PlaintextPolicy::Send {
            return Ok(None);
        }

        let stream = Arc::clone(&self.dialer).connect_anywhere(target.address).await?;
        // The counter is assigned after connecting, so that a slow connection does not fall out of
        // the replay window.
        let hello = self.hello(Some(target), purpose);
        match self.handshake(stream, target.address, &hello).await? {
            Handshake::Complete(channel) => Ok(Some(channel)),
            Handshake::Declined(refusal) => Err(io::Error::other(refusal)),
        }
    }

    pub(super) fn hello(&self, target: Option<Target>, purpose: Purpose) -> Hello {
        // Only `Forward` acts on the handshake alone, so only it is bound to the responder's boot
        // nonce. Other purposes send a request after the handshake, which a replay cannot
        // reproduce, so a stale nonce would only cause failures.
        let to_process = match purpose {
            Purpose::Forward { .. } => target.and_then(|target| target.process),
            _ => None,
        };

        Hello {
            from: self.node.to_string(),
            process: self.status.load().boot.nonce,
            counter: self.next_counter(),
            cluster: Some(self.config.cluster.clone()),
            to: target.map(|target| target.node.to_string()),
            to_process,
            purpose,
        }
    }

    /// Starts a handshake, and returns the headers of the request that carries it and the ID of
    /// its key.
    pub(super) fn start_handshake(&self, hello: &Hello) -> io::Result<(Initiator, String, KeyId)> {
        let secrets = self.secrets.load();
        let key = secrets.gossip_keys.first().ok_or_else(|| invalid("there is no gossip key"))?;
        let credential = match hello.purpose {
            Purpose::Command => secrets.command_credential(),
            _ => Credential::Member,
        };
        let (initiator, headers) = start(key, &secrets.prologue(credential), hello)?;
        Ok((initiator, headers, key.id()))
    }

    async fn handshake(
        &self,
        stream: TcpStream,
        host: SocketAddr,
        hello: &Hello,
    ) -> io::Result<Handshake> {
        let (initiator, headers, key) = self.start_handshake(hello)?;
        Ok(match complete_handshake(stream, host, (initiator, headers)).await? {
            Handshake::Complete(channel) => {
                Handshake::Complete(channel.with_revocation(self.revocation(key)))
            }
            declined @ Handshake::Declined(_) => declined,
        })
    }
}

/// Opens an encrypted connection for reading, on behalf of a process that has the key but is not a
/// member yet.
pub(super) async fn connect_as_guest(
    stream: TcpStream,
    host: &str,
    key: &Key,
) -> io::Result<Channel> {
    let hello = Hello {
        from: String::new(),
        process: entropy::random_u64()?,
        counter: 0,
        cluster: None,
        to: None,
        to_process: None,
        purpose: Purpose::Read,
    };

    match complete_handshake(stream, host, start(key, noise::UPGRADE.as_bytes(), &hello)?).await? {
        Handshake::Complete(channel) => Ok(channel),
        Handshake::Declined(refusal) => Err(io::Error::other(refusal)),
    }
}

fn start(key: &Key, prologue: &[u8], hello: &Hello) -> io::Result<(Initiator, String)> {
    let (initiator, message) = Initiator::start(key, prologue, &serde_json::to_vec(hello)?)
        .map_err(|error| io::Error::other(error.to_string()))?;
    let upgrade = upgrade::headers(noise::UPGRADE);
    let message = STANDARD.encode(message);
    Ok((initiator, format!("{upgrade}{HANDSHAKE_HEADER}: {message}\r\n")))
}

/// Sends the request of a handshake, and authenticates the response.
async fn complete_handshake(
    mut stream: TcpStream,
    host: impl Display,
    (initiator, headers): (Initiator, String),
) -> io::Result<Handshake> {
    stream.set_nodelay(true)?;
    let (head, received) = upgrade::request(&mut stream, host, noise::PATH, &headers).await?;
    if head.line.status != 101 {
        return Ok(Handshake::Declined(head.line.into_refusal()));
    }

    let Some((session, reply)) = finish(initiator, &head) else {
        let message = "its handshake failed authentication";
        return Err(io::Error::new(ErrorKind::PermissionDenied, message));
    };
    if let Reply { refusal: Some(refusal) } = serde_json::from_slice(&reply)? {
        return Err(io::Error::other(refusal));
    }

    let stream = SecureStream::new(stream, session, received);
    Ok(Handshake::Complete(Channel::secure(stream)))
}

/// Returns the session and the responder's payload, if `head` has an authentic handshake message.
fn finish(
    initiator: Initiator,
    head: &Head<upgrade::StatusLine>,
) -> Option<(TransportState, Vec<u8>)> {
    let message = STANDARD.decode(head.header(HANDSHAKE_HEADER)?).ok()?;
    initiator.finish(&message).ok()
}
