//! Authenticates the connections that other nodes open.
//!
//! The HTTP server hands over each connection for which [`is_peer_request`] is true. Authentication
//! uses only symmetric operations. The key exchange happens in [`Incoming::accept`], on the thread
//! that serves the connection.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use core::net::SocketAddr;
use ringrift_wire::{KeyId, NodeId};
use std::io;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::hello::{Hello, Reply};
use super::keyless::{self, CONNECT_PATH, GOSSIP_PATH};
use super::noise::{self, HANDSHAKE_HEADER, Responder};
use super::secrets::{Credential, Secrets};
use super::secure_stream::SecureStream;
use super::upgrade::{self, Head};
use super::{Channel, Peers, Protocol, Purpose, Refusal, Revocation, Sequence};

/// Returns whether a connection that starts with these bytes is for [`Peers::accept`] instead of
/// the HTTP API.
#[must_use]
pub fn is_peer_request(first_bytes: &[u8]) -> bool {
    first_bytes.strip_prefix(b"GET ").is_some_and(|path| {
        path.strip_prefix(noise::PATH.as_bytes()).is_some_and(|rest| rest.starts_with(b" "))
            || path.starts_with(GOSSIP_PATH.as_bytes())
            || path.starts_with(CONNECT_PATH.as_bytes())
    })
}

/// A request that has passed authentication, or needs none: a keyless gossip stream is
/// judged by its address, like a datagram.
#[derive(Debug)]
pub struct Authenticated {
    pub purpose: Purpose,
    /// The sending node, which is unknown for keyless gossip streams.
    pub node: Option<NodeId>,
    pub revocation: Revocation,
    /// `None` in the keyless protocol.
    pub(super) responder: Option<Responder>,
}

/// A connection whose initiator awaits [`Incoming::accept`] or [`Incoming::refuse`]. It can move
/// between runtimes.
#[derive(Debug)]
pub struct Incoming {
    pub request: Authenticated,
    /// The remote address of the connection.
    pub source: SocketAddr,
    /// The local address of the connection.
    pub local_address: SocketAddr,
    stream: std::net::TcpStream,
    received: Vec<u8>,
}

impl Peers {
    /// Reads and authenticates the request that opens a connection.
    ///
    /// # Errors
    /// Fails if the connection breaks or the request is refused. A refusal is also sent to the
    /// initiator.
    pub async fn accept(&self, mut stream: TcpStream) -> io::Result<Incoming> {
        let source = stream.peer_addr()?;
        let local_address = stream.local_addr()?;
        let (head, received) = upgrade::read(&mut stream, upgrade::parse_request).await?;

        match self.authenticate(&head, source) {
            Ok(request) => Ok(Incoming {
                request,
                source,
                local_address,
                stream: stream.into_std()?,
                received,
            }),
            Err(refusal) => {
                let protocol = keyless::protocol_at(&head.line).unwrap_or(noise::UPGRADE);
                stream.write_all(upgrade::declining(protocol, &refusal).as_bytes()).await?;
                Err(io::Error::other(refusal))
            }
        }
    }

    /// Authenticates a request head that arrived from `source`.
    ///
    /// # Errors
    /// Fails if the request is malformed, forged, replayed, or meant for another node.
    pub fn authenticate(
        &self,
        head: &Head<String>,
        source: SocketAddr,
    ) -> Result<Authenticated, Refusal> {
        if head.line != noise::PATH {
            return self.authenticate_keyless(head, source);
        }
        if head.header("upgrade") != Some(noise::UPGRADE) {
            return Err(Refusal::UPGRADE_REQUIRED);
        }

        let message = head.header(HANDSHAKE_HEADER).and_then(|text| STANDARD.decode(text).ok());
        let message = message.ok_or(Refusal::UNAUTHORIZED)?;
        let secrets = self.secrets.load();
        let FirstMessage { credential, key, responder, payload } =
            FirstMessage::open(&secrets, &message).ok_or(Refusal::UNAUTHORIZED)?;
        let hello: Hello = serde_json::from_slice(&payload)
            .map_err(|_| Refusal::new(426, "it runs an earlier release: upgrade that node"))?;

        if hello.purpose == Purpose::Command && credential != secrets.command_credential() {
            return Err(Refusal::UNAUTHORIZED);
        }
        if hello.cluster.is_some_and(|cluster| cluster != self.config.cluster) {
            return Err(Refusal::new(421, "it belongs to another cluster"));
        }
        if hello.to.is_some_and(|to| to != self.node.as_str()) {
            return Err(Refusal::new(421, "another node responds at its address"));
        }
        if hello.to_process.is_some_and(|process| process != self.status.load().boot.nonce) {
            return Err(Refusal::new(421, "it has just restarted"));
        }
        if !self.is_fresh(Sequence::Handshake, hello.process, hello.counter) {
            return Err(Refusal::new(409, "the handshake was replayed"));
        }

        let node = hello.from.parse().ok();
        let revocation = self.revocation(key);
        Ok(Authenticated { purpose: hello.purpose, node, revocation, responder: Some(responder) })
    }
}

impl Incoming {
    #[must_use]
    pub const fn protocol(&self) -> Protocol {
        if self.request.responder.is_some() { Protocol::Noise } else { Protocol::Keyless }
    }

    /// Completes the handshake.
    ///
    /// # Errors
    /// Fails if the connection breaks.
    pub async fn accept(self) -> io::Result<Channel> {
        self.respond(None).await
    }

    /// Sends the refusal to the initiator, and closes the connection.
    pub async fn refuse(self, refusal: Refusal) {
        // Errors are ignored: the initiator may already have disconnected.
        let _ = self.respond(Some(refusal)).await;
    }

    async fn respond(self, refusal: Option<Refusal>) -> io::Result<Channel> {
        let Self { request, stream, received, .. } = self;
        let mut stream = TcpStream::from_std(stream)?;
        stream.set_nodelay(true)?;

        let Some(responder) = request.responder else {
            let response = keyless::response(&request.purpose, refusal.as_ref());
            stream.write_all(response.as_bytes()).await?;
            return Ok(Channel::plain(stream, received).with_revocation(request.revocation));
        };

        let (session, message) = responder
            .finish(&serde_json::to_vec(&Reply { refusal })?)
            .map_err(|error| io::Error::other(error.to_string()))?;
        let header = format!("{HANDSHAKE_HEADER}: {}\r\n", STANDARD.encode(message));
        stream.write_all(upgrade::switching(noise::UPGRADE, &header).as_bytes()).await?;
        let stream = SecureStream::new(stream, session, received);
        Ok(Channel::secure(stream).with_revocation(request.revocation))
    }
}

/// The authenticated first message of a handshake.
struct FirstMessage {
    credential: Credential,
    key: KeyId,
    responder: Responder,
    payload: Vec<u8>,
}

impl FirstMessage {
    /// Tries each credential with each gossip key, because the message names neither.
    fn open(secrets: &Secrets, message: &[u8]) -> Option<Self> {
        for credential in [Credential::Member, secrets.command_credential()] {
            let prologue = secrets.prologue(credential);
            for key in &secrets.gossip_keys {
                if let Ok((responder, payload)) = Responder::start(key, &prologue, message) {
                    return Some(Self { credential, key: key.id(), responder, payload });
                }
            }
        }
        None
    }
}
