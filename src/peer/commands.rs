//! Admin commands that one node sends to another, so that an operator can use any node.
//!
//! A follower forwards a command that needs the leader, and any node forwards one with
//! `?node=NAME`. The receiver never forwards it again. A node with an admin token accepts commands
//! only from nodes that have the same token.

use core::time::Duration;
use hyper::body::Bytes;
use hyper::{Request, StatusCode};
use ringrift_wire::NodeId;
use tokio::time::timeout;

use super::client::exchange;
use super::{Peers, Purpose};

/// The timeout for connecting and for the handshake.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum size of the response to a command, in bytes.
pub(super) const MAX_RESPONSE: usize = 128 << 10;

impl Peers {
    /// Sends `POST path` to another node and returns its response. `execution_timeout` is the time
    /// allowed for executing the command.
    ///
    /// # Errors
    /// Fails if no authenticated response arrives. The message is a clause in which "it" refers to
    /// that node.
    pub async fn forward_command(
        &self,
        node: NodeId,
        path: &str,
        body: String,
        execution_timeout: Duration,
    ) -> Result<(StatusCode, Bytes), String> {
        if self.secrets.load().legacy_keys().is_empty() {
            return Err("the nodes have neither a gossip key nor an admin token".to_owned());
        }
        let target = self.target(node).map_err(|_| "this node has not heard from it")?;

        let forward = async {
            let channel = timeout(CONNECT_TIMEOUT, self.connect_secure(target, Purpose::Command))
                .await
                .map_err(|_| "it is unreachable")?
                .map_err(|error| error.to_string())?;
            let Some(channel) = channel else {
                return self.forward_command_legacy(target, path, body).await;
            };
            let request = Request::post(path).header("host", node.as_str());
            exchange(channel, request, body, MAX_RESPONSE).await.map_err(|error| error.to_string())
        };

        timeout(CONNECT_TIMEOUT + execution_timeout, forward)
            .await
            .map_err(|_| "it did not respond in time")?
    }
}
