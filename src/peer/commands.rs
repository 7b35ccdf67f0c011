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

/// Why a forwarded command has no response. The text is a clause in which "it" is the other node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ForwardError {
    /// The node has not executed the command.
    NotExecuted(String),
    /// The command was sent, and may have taken effect.
    NoResponse(String),
}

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
        match self.send_command(node, path, body, execution_timeout).await {
            Ok(response) => Ok(response),
            Err(ForwardError::NotExecuted(why) | ForwardError::NoResponse(why)) => Err(why),
        }
    }

    /// Like [`Self::forward_command`], but the error says whether the command may have taken effect.
    pub(crate) async fn send_command(
        &self,
        node: NodeId,
        path: &str,
        body: String,
        execution_timeout: Duration,
    ) -> Result<(StatusCode, Bytes), ForwardError> {
        let not_executed = |why: &str| ForwardError::NotExecuted(why.to_owned());
        if self.secrets.load().legacy_keys().is_empty() {
            return Err(not_executed("the nodes have neither a gossip key nor an admin token"));
        }
        let target =
            self.target(node).map_err(|_| not_executed("this node has not heard from it"))?;
        let channel = timeout(CONNECT_TIMEOUT, self.connect_secure(target, Purpose::Command))
            .await
            .map_err(|_| not_executed("it is unreachable"))?
            .map_err(|error| not_executed(&error.to_string()))?;

        let send = async {
            let Some(channel) = channel else {
                return self.forward_command_legacy(target, path, body).await;
            };
            let request = Request::post(path).header("host", node.as_str());
            let response = exchange(channel, request, body, MAX_RESPONSE).await;
            response.map_err(|error| ForwardError::NoResponse(error.to_string()))
        };
        timeout(CONNECT_TIMEOUT + execution_timeout, send)
            .await
            .map_err(|_| ForwardError::NoResponse("it did not respond in time".to_owned()))?
    }
}
