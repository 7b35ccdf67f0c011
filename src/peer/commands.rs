//! Admin commands that one node sends to another, so that an operator can use any node.
//!
//! A follower forwards a command that needs the leader, and any node forwards one with
//! `?node=NAME`. The receiver never forwards it again. A node with an admin token accepts commands
//! only from nodes that have the same token.

use core::time::Duration;
use hyper::body::Bytes;
use hyper::{Request, StatusCode};
use ringrift_wire::NodeId;
use std::io;
use tokio::time::timeout;

use super::client::exchange;
use super::hello::Refusal;
use super::{Peers, Purpose};

/// The timeout for connecting and for the handshake.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum size of the response to a command, in bytes.
pub(super) const MAX_RESPONSE: usize = 128 << 10;

/// Why a forwarded command has no response. The text is a clause in which "it" is the other node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ForwardError {
    /// The command was not sent, and the node may be down.
    Unreachable(String),
    /// The node has not executed the command, and another attempt would fare no better.
    NotExecuted(String),
    /// The command was sent, and may have taken effect.
    NoResponse(String),
}

impl ForwardError {
    fn from_connect_error(error: io::Error) -> Self {
        match error.downcast::<Refusal>() {
            Ok(refusal) => Self::NotExecuted(refusal.to_string()),
            Err(error) => Self::Unreachable(format!("it is unreachable: {error}")),
        }
    }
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
            Err(
                ForwardError::Unreachable(why)
                | ForwardError::NotExecuted(why)
                | ForwardError::NoResponse(why),
            ) => Err(why),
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
        if self.secrets.load().sealing_keys().is_empty() {
            let why = "the nodes have neither a gossip key nor an admin token";
            return Err(ForwardError::NotExecuted(why.to_owned()));
        }
        let Ok(target) = self.target(node) else {
            return Err(ForwardError::Unreachable("this node has not heard from it".to_owned()));
        };
        let channel = timeout(CONNECT_TIMEOUT, self.connect_secure(target, Purpose::Command))
            .await
            .map_err(|_| ForwardError::Unreachable("it is unreachable".to_owned()))?
            .map_err(ForwardError::from_connect_error)?;

        let send = async {
            let Some(channel) = channel else {
                return self.forward_command_keyless(target, path, body).await;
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
