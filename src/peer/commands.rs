//! Admin commands that one node sends to another, so that an operator can use any node.
//!
//! A follower forwards a command that needs the leader, and any node forwards one with
//! `?node=NAME`. The receiver never forwards it again. A node with an admin token accepts commands
//! only from nodes that have the same token.

use core::time::Duration;
use hyper::body::Bytes;
use hyper::{Request, StatusCode};
use ringrift_wire::{NodeId, UserName};
use std::io;
use tokio::time::timeout;

use super::client::exchange;
use super::hello::Refusal;
use super::{Peers, Purpose};

/// The timeout for connecting and for the handshake.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum size of the response to a command, in bytes.
pub(super) const MAX_RESPONSE: usize = 128 << 10;

/// Names the user on whose behalf a command is sent, by another node or by root under `sudo`.
pub(crate) const USER_HEADER: &str = "ringrift-user";

/// A `POST` request for another node.
pub(crate) struct ForwardedCommand<'a> {
    pub(crate) path: &'a str,
    pub(crate) body: String,
    /// The user who has given the command, if this node knows.
    pub(crate) user: Option<UserName>,
}

/// Why a forwarded command has no response. The text is a clause in which "it" is the other node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ForwardError {
    /// The command was not sent, and the node may be down.
    Unreachable(String),
    /// The node has not executed the command, and another attempt would fare no better.
    NotExecuted(String),
    /// The node has another admin token or gossip key, and has not executed the command.
    Unauthorized(String),
    /// The command was sent, and may have taken effect.
    NoResponse(String),
}

impl ForwardError {
    fn from_connect_error(error: io::Error) -> Self {
        match error.downcast::<Refusal>() {
            Ok(refusal) if refusal.status == Refusal::UNAUTHORIZED.status => {
                Self::Unauthorized(refusal.to_string())
            }
            Ok(refusal) => Self::NotExecuted(refusal.to_string()),
            Err(error) => Self::Unreachable(format!("it is unreachable: {error}")),
        }
    }
}

impl Peers {
    /// Returns whether a node accepts this one's commands, or `None` if it does not respond.
    pub(crate) async fn accepts_commands(&self, node: NodeId) -> Option<bool> {
        // No command has this path, so a node that accepts the request responds with 404.
        let command = ForwardedCommand { path: "/", body: String::new(), user: None };
        match self.send_command(node, command, Duration::ZERO).await {
            Ok(_) => Some(true),
            Err(ForwardError::Unauthorized(_)) => Some(false),
            Err(_) => None,
        }
    }

    /// Sends a command to another node and returns its response. `execution_timeout` is the time
    /// allowed for executing the command.
    ///
    /// # Errors
    /// Fails if no authenticated response arrives.
    pub(crate) async fn send_command(
        &self,
        node: NodeId,
        command: ForwardedCommand<'_>,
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
                return self.forward_command_keyless(target, command).await;
            };
            let mut request = Request::post(command.path).header("host", node.as_str());
            if let Some(user) = command.user {
                request = request.header(USER_HEADER, user.as_str());
            }
            let response = exchange(channel, request, command.body, MAX_RESPONSE).await;
            response.map_err(|error| ForwardError::NoResponse(error.to_string()))
        };
        timeout(CONNECT_TIMEOUT + execution_timeout, send)
            .await
            .map_err(|_| ForwardError::NoResponse("it did not respond in time".to_owned()))?
    }
}
