//! The unencrypted protocol, for nodes that have no gossip key or set `gossip.plaintext: send`.
//!
//! | request | purpose | protection |
//! |---|---|---|
//! | `POST /command` | an admin command | request and response are sealed |
//! | `GET /connect/SERVICE` | a forwarded connection | a sealed proof in a header; the stream is plaintext |
//! | `GET /gossip` | a gossip stream | none beyond the encryption of its datagrams |
//! | `GET /gossip?NONCE-ADDRESS` | confirms a gossip stream | none |
//!
//! Sealing uses the admin token if there is one, and otherwise the gossip key. A sealed request
//! names the receiving process and has a counter, so it is accepted only once.

use core::net::SocketAddr;
use hyper::body::Bytes;
use hyper::{Request, StatusCode};
use ringrift_wire::{BlobKind, Key, NodeId, UserName};
use serde::{Deserialize, Serialize};
use std::io;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::client::exchange;
use super::commands::{CONNECT_TIMEOUT, ForwardError, ForwardedCommand, MAX_RESPONSE};
use super::outbound::Target;
use super::sealed_json::{open, seal};
use super::upgrade::{self, Head};
use super::{Authenticated, Channel, Peers, Purpose, Refusal, Sequence, StreamOrigin};
use crate::config::PlaintextPolicy;

/// The route that receives sealed commands.
pub const COMMAND_PATH: &str = "/command";
pub(super) const CONNECT_PATH: &str = "/connect/";
pub(super) const GOSSIP_PATH: &str = "/gossip";

const CONNECT_PROTOCOL: &str = "ringrift-connect/1";
const GOSSIP_PROTOCOL: &str = "ringrift-gossip/1";

const PROOF_HEADER: &str = "Ringrift-Proof";
const ORIGIN_HEADER: &str = "Gossip-From";

/// The version of sealed requests that this release writes, and the latest that it reads.
const VERSION: u32 = 1;

/// The only field common to all versions of a sealed request.
#[derive(Deserialize)]
struct Versioned {
    version: u32,
}

#[derive(Debug, Serialize, Deserialize)]
struct SealedRequest {
    version: u32,
    /// The receiver's boot nonce.
    to: u64,
    from: String,
    /// The sender's boot nonce.
    process: u64,
    #[serde(rename = "number")]
    counter: u64,
    path: String,
    body: String,
    /// See [`ForwardedCommand::user`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    user: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
struct SealedResponse {
    /// The counter of the request.
    #[serde(rename = "number")]
    counter: u64,
    status: u16,
    body: String,
}

/// An authenticated request of the keyless protocol.
#[derive(Debug)]
pub struct KeylessCommand {
    pub path: String,
    pub body: String,
    pub user: Option<UserName>,
    pub sender: NodeId,
    counter: u64,
    key: Key,
}

/// The reason why a sealed request is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandError {
    /// The request is forged or replayed, or its sender must use an encrypted connection.
    Unauthorized,
    /// The request has a newer version than this release supports.
    Unsupported,
}

impl KeylessCommand {
    /// Seals the response to this command.
    ///
    /// # Errors
    /// Fails if the system provides no randomness.
    pub fn seal_response(&self, status: StatusCode, body: String) -> io::Result<String> {
        let response = SealedResponse { counter: self.counter, status: status.as_u16(), body };
        seal(&self.key, BlobKind::Reply, &response)
    }
}

impl Peers {
    /// Authenticates the body of `POST /command`.
    ///
    /// # Errors
    /// See [`CommandError`].
    pub fn open_keyless_command(&self, sealed: &[u8]) -> Result<KeylessCommand, CommandError> {
        self.open_sealed(Sequence::KeylessCommand, sealed)
    }

    fn open_sealed(
        &self,
        sequence: Sequence,
        sealed: &[u8],
    ) -> Result<KeylessCommand, CommandError> {
        let secrets = self.secrets.load();
        let opened = secrets.sealing_keys().into_iter().find_map(|key| {
            let versioned = open::<Versioned>(&key, BlobKind::Command, sealed)?;
            Some((versioned, key))
        });
        let (Versioned { version }, key) = opened.ok_or(CommandError::Unauthorized)?;
        if version > VERSION {
            return Err(CommandError::Unsupported);
        }

        let SealedRequest { to, from, process, counter, path, body, user, .. } =
            open(&key, BlobKind::Command, sealed).ok_or(CommandError::Unauthorized)?;
        let sender: NodeId = from.parse().map_err(|_| CommandError::Unauthorized)?;

        let status = self.status.load();
        let is_accepted = to == status.boot.nonce
            && status.member(sender).is_some_and(|member| member.nonce == Some(process))
            && secrets.plaintext() != PlaintextPolicy::Deny
            && self.is_fresh(sequence, process, counter);
        if !is_accepted {
            return Err(CommandError::Unauthorized);
        }
        let user = user.and_then(|user| user.parse().ok());
        Ok(KeylessCommand { path, body, user, sender, counter, key })
    }

    /// Seals a request for `target`, and returns it with its counter.
    pub(super) fn seal_request(
        &self,
        key: &Key,
        target: Target,
        command: ForwardedCommand<'_>,
    ) -> io::Result<(String, u64)> {
        let request = SealedRequest {
            version: VERSION,
            to: target
                .process
                .ok_or_else(|| io::Error::other("this node has not heard from it"))?,
            from: self.node.to_string(),
            process: self.status.load().boot.nonce,
            counter: self.next_counter(),
            path: command.path.to_owned(),
            body: command.body,
            user: command.user.map(|user| user.as_str().to_owned()),
        };
        Ok((seal(key, BlobKind::Command, &request)?, request.counter))
    }

    pub(super) async fn forward_command_keyless(
        &self,
        target: Target,
        command: ForwardedCommand<'_>,
    ) -> Result<(StatusCode, Bytes), ForwardError> {
        use ForwardError::{NoResponse, NotExecuted, Unreachable};

        let keys = self.secrets.load().sealing_keys();
        let Some(key) = keys.first() else {
            return Err(NotExecuted("the nodes have no secret in common".to_owned()));
        };
        let connect = Arc::clone(&self.dialer).connect_anywhere(target.address);
        let stream = timeout(CONNECT_TIMEOUT, connect)
            .await
            .map_err(|_| Unreachable("it is unreachable".to_owned()))?
            .map_err(|error| Unreachable(format!("it is unreachable: {error}")))?;

        let (sealed, counter) = self
            .seal_request(key, target, command)
            .map_err(|error| NotExecuted(error.to_string()))?;
        let request = Request::post(COMMAND_PATH).header("host", target.address.to_string());
        let response = exchange(stream, request, sealed, MAX_RESPONSE).await;
        let (status, body) = response.map_err(|error| NoResponse(error.to_string()))?;

        match open::<SealedResponse>(key, BlobKind::Reply, &body) {
            Some(response) if response.counter == counter => {
                let status = StatusCode::from_u16(response.status);
                Ok((status.unwrap_or(StatusCode::BAD_GATEWAY), response.body.into()))
            }
            _ if matches!(status, StatusCode::OK | StatusCode::INTERNAL_SERVER_ERROR) => {
                Err(NoResponse("its response cannot be authenticated".to_owned()))
            }
            _ if status == StatusCode::UNAUTHORIZED => {
                Err(ForwardError::Unauthorized(Refusal::UNAUTHORIZED.to_string()))
            }
            _ => Err(NotExecuted(match status {
                StatusCode::UPGRADE_REQUIRED => {
                    "it runs an earlier release: upgrade that node".to_owned()
                }
                _ => format!("it responded with {status}"),
            })),
        }
    }

    pub(super) async fn connect_service_keyless(
        &self,
        target: Target,
        service: &str,
    ) -> io::Result<Channel> {
        let stream = Arc::clone(&self.dialer).connect_anywhere(target.address).await?;
        let path = format!("{CONNECT_PATH}{service}");
        let mut headers = upgrade::headers(CONNECT_PROTOCOL);
        if let Some(key) = self.secrets.load().sealing_keys().first() {
            let command = ForwardedCommand { path: &path, body: String::new(), user: None };
            let (proof, _) = self.seal_request(key, target, command)?;
            headers += &format!("{PROOF_HEADER}: {proof}\r\n");
        }

        let channel = switch_protocols(stream, target.address, &path, &headers).await?;
        Ok(channel.with_revocation(self.keyless_revocation()))
    }

    pub(super) async fn connect_gossip_keyless(
        &self,
        to: SocketAddr,
        StreamOrigin { address, nonce }: StreamOrigin,
    ) -> io::Result<Channel> {
        let upgrade = upgrade::headers(GOSSIP_PROTOCOL);
        let headers = format!("{upgrade}{ORIGIN_HEADER}: {address} {nonce:016x}\r\n");
        let stream = self.dialer.connect(to).await?;
        let channel = switch_protocols(stream, to, GOSSIP_PATH, &headers).await?;
        Ok(channel.with_revocation(self.keyless_revocation()))
    }

    pub(super) fn authenticate_keyless(
        &self,
        head: &Head<String>,
        source: SocketAddr,
    ) -> Result<Authenticated, Refusal> {
        let path = head.line.as_str();
        let revocation = self.keyless_revocation();
        if let Some(query) = path.strip_prefix(GOSSIP_PATH).and_then(|rest| rest.strip_prefix('?'))
        {
            let purpose = parse_confirmation(query).ok_or(Refusal::new(404, "Not Found"))?;
            return Ok(Authenticated { purpose, node: None, revocation, responder: None });
        }

        // Requiring the protocol name also keeps browsers out, because they cannot choose the
        // protocol of an upgrade.
        if protocol_at(path).is_none_or(|protocol| head.header("upgrade") != Some(protocol)) {
            return Err(Refusal::UPGRADE_REQUIRED);
        }
        let Some(service) = path.strip_prefix(CONNECT_PATH) else {
            let origin = head.header(ORIGIN_HEADER).and_then(parse_origin);
            let purpose = Purpose::Gossip { origin };
            return Ok(Authenticated { purpose, node: None, revocation, responder: None });
        };

        let node = self.authenticate_sender(head, source).ok_or(Refusal::UNAUTHORIZED)?;
        let purpose = Purpose::Forward { service: service.to_owned() };
        Ok(Authenticated { purpose, node: Some(node), revocation, responder: None })
    }

    /// Identifies the node that forwards a connection: by its proof, or else by its address if
    /// addresses are trusted.
    fn authenticate_sender(&self, head: &Head<String>, source: SocketAddr) -> Option<NodeId> {
        if let Some(sealed) = head.header(PROOF_HEADER)
            && let Ok(proof) = self.open_sealed(Sequence::KeylessProof, sealed.as_bytes())
            && proof.path == head.line
        {
            return Some(proof.sender);
        }

        if !self.secrets.load().trusts_addresses() {
            return None;
        }
        self.configured_host_at(source)
    }

    /// Returns the configured host that has this IP address. Other members do not count, because
    /// without a key anybody who answers a ping can become one.
    fn configured_host_at(&self, source: SocketAddr) -> Option<NodeId> {
        let status = self.status.load();
        let source = source.ip().to_canonical();
        for member in &status.members {
            if !self.config.hosts.contains_key(&member.id) {
                continue;
            }
            let Some(address) = member.address else { continue };
            let addresses = self.dialer.hosts.addresses_of(address);
            if addresses.iter().any(|address| address.ip().to_canonical() == source) {
                return Some(member.id);
            }
        }
        None
    }
}

/// Returns the protocol that a path upgrades to.
pub(super) fn protocol_at(path: &str) -> Option<&'static str> {
    if path.starts_with(CONNECT_PATH) {
        Some(CONNECT_PROTOCOL)
    } else if path.starts_with(GOSSIP_PATH) {
        Some(GOSSIP_PROTOCOL)
    } else {
        None
    }
}

/// Returns the response head that accepts or refuses a request.
pub(super) fn response(purpose: &Purpose, refusal: Option<&Refusal>) -> String {
    let is_forward = matches!(purpose, Purpose::Forward { .. });
    let protocol = if is_forward { CONNECT_PROTOCOL } else { GOSSIP_PROTOCOL };
    match (purpose, refusal) {
        (_, Some(refusal)) => upgrade::declining(protocol, refusal),
        (Purpose::ConfirmStream { .. }, None) => {
            "HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n".to_owned()
        }
        (_, None) => upgrade::switching(protocol, ""),
    }
}

pub(super) async fn confirm_stream(
    mut stream: TcpStream,
    host: SocketAddr,
    nonce: u64,
    to: SocketAddr,
) -> io::Result<bool> {
    let path = format!("{GOSSIP_PATH}?{nonce:016x}-{to}");
    let (head, _) = upgrade::request(&mut stream, host, &path, "").await?;
    Ok(head.line.status == 204)
}

async fn switch_protocols(
    mut stream: TcpStream,
    host: SocketAddr,
    path: &str,
    headers: &str,
) -> io::Result<Channel> {
    let (head, received) = upgrade::request(&mut stream, host, path, headers).await?;
    if head.line.status != 101 {
        return Err(io::Error::other(head.line.into_refusal()));
    }
    Ok(Channel::plain(stream, received))
}

fn parse_confirmation(query: &str) -> Option<Purpose> {
    let (nonce, to) = query.split_once('-')?;
    let nonce = u64::from_str_radix(nonce, 16).ok()?;
    Some(Purpose::ConfirmStream { nonce, to: to.parse().ok()? })
}

fn parse_origin(header: &str) -> Option<StreamOrigin> {
    let (address, nonce) = header.split_once(' ')?;
    let nonce = u64::from_str_radix(nonce, 16).ok()?;
    Some(StreamOrigin { address: address.parse().ok()?, nonce })
}
