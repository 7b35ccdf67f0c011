//! Reads another node's HTTP API, over a connection that is kept between requests.

use core::net::SocketAddr;
use hyper::body::Bytes;
use hyper::{Request, StatusCode};
use ringrift_client::http::{HttpConnection, collect};
use ringrift_wire::NodeId;
use std::io;
use std::sync::Arc;

use super::client::handshake;
use super::{Channel, Peers, Protocol, Purpose, Revocation, other_sources};
use crate::config::PlaintextPolicy;

type Response = (StatusCode, Bytes);

/// Sends `GET` requests to one node. It connects on demand.
#[derive(Debug)]
pub struct Reader {
    peers: Arc<Peers>,
    node: NodeId,
    session: Option<Session>,
}

#[derive(Debug)]
struct Session {
    connection: HttpConnection,
    /// The node's gossip address, which serves as the `Host` header.
    host: SocketAddr,
    protocol: Protocol,
    revocation: Revocation,
}

impl Reader {
    #[must_use]
    pub const fn new(peers: Arc<Peers>, node: NodeId) -> Self {
        Self { peers, node, session: None }
    }

    /// Sends `GET path`, and reads a response of at most `max_length` bytes.
    ///
    /// # Errors
    /// Fails if no response arrives.
    ///
    /// # Cancel safety
    /// Cancelling a request closes its connection.
    pub async fn get(&mut self, path: &str, max_length: usize) -> Result<Response, String> {
        let mut kept = self.session.take().filter(|session| self.may_reuse(session));
        if let Some(session) = &mut kept
            && session.connection.wait_until_ready().await.is_ok()
        {
            let response = session.get(path, max_length).await?;
            self.session = kept;
            return Ok(response);
        }

        let (channel, host) = self.connect().await.map_err(|error| error.to_string())?;
        let is_direct =
            channel.protocol() == Protocol::Keyless && self.peers.dialer.proxy.is_none();
        let peer_address = channel.socket().peer_addr();
        let path = path.to_owned();
        let (mut session, mut response) = Session::open(channel, host, &path, max_length).await?;

        // Without encryption, the other node can recognize this one only by its source address.
        if is_direct
            && response.0 == StatusCode::UNAUTHORIZED
            && let Ok(to) = peer_address
        {
            let attempt = move |stream| {
                let path = path.clone();
                async move {
                    let opened =
                        Session::open(Channel::from(stream), host, &path, max_length).await;
                    opened.ok().filter(|(_, (status, _))| *status != StatusCode::UNAUTHORIZED)
                }
            };
            if let Some(accepted) = other_sources::retry(to, attempt).await {
                (session, response) = accepted;
            }
        }

        if response.0.is_success() {
            self.session = Some(session);
        }
        Ok(response)
    }

    /// Returns whether the keys and the policy that allowed a connection still do.
    fn may_reuse(&self, session: &Session) -> bool {
        match session.protocol {
            Protocol::Noise => !session.revocation.is_revoked(),
            Protocol::Keyless => self.peers.secrets.load().plaintext() == PlaintextPolicy::Send,
        }
    }

    async fn connect(&self) -> io::Result<(Channel, SocketAddr)> {
        let target = self.peers.target(self.node)?;
        let channel = match self.peers.connect_secure(target, Purpose::Read).await? {
            Some(channel) => channel,
            None => Arc::clone(&self.peers.dialer).connect_anywhere(target.address).await?.into(),
        };
        Ok((channel, target.address))
    }
}

impl Session {
    /// Sends the first request of a connection.
    async fn open(
        channel: Channel,
        host: SocketAddr,
        path: &str,
        max_length: usize,
    ) -> Result<(Self, Response), String> {
        let protocol = channel.protocol();
        let revocation = channel.revocation();
        let connection = handshake(channel).await.map_err(|error| error.to_string())?;
        let mut session = Self { connection, host, protocol, revocation };
        let response = session.get(path, max_length).await?;
        Ok((session, response))
    }

    async fn get(&mut self, path: &str, max_length: usize) -> Result<Response, String> {
        let request = Request::get(path).header("host", self.host.to_string());
        let exchange = async {
            collect(self.connection.send(request, String::new()).await?, max_length).await
        };
        tokio::select! {
            biased;
            () = self.revocation.revoked() => {
                Err("the gossip key of the connection has been removed".to_owned())
            }
            response = exchange => response.map_err(|error| error.to_string()),
        }
    }
}
