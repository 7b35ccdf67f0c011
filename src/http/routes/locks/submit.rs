//! Submits commands to the node's lock service.

use ringrift_proto::locks::{LockCommand, RETRANSMIT_INTERVAL};
use ringrift_proto::node::{Refused, Reply};
use ringrift_wire::LockResult;
use tokio::sync::oneshot;

use crate::http::known_locks::Unavailable;
use crate::http::shared::{LockCall, Shared};

/// The leader's term and its result, which is `None` if the command named another term.
pub(super) type LockReply = Result<(u64, Option<LockResult>), Unavailable>;

/// The leader's answer to an admin command.
pub(super) struct Answer {
    pub(super) term: u64,
    pub(super) result: Option<LockResult>,
    /// Whether the node may have sent the command more than once. The leader may then have carried it
    /// out, and be refusing only its repetition.
    pub(super) may_be_repeated: bool,
}

impl Shared {
    /// Submits a command that changes the lock table on an admin's behalf.
    pub(super) async fn change_command(&self, command: LockCommand) -> Result<Answer, Unavailable> {
        let sent_at = (self.now)();
        let (term, result) = self.lock_command(command).await?;
        let may_be_repeated = (self.now)().since(sent_at) >= RETRANSMIT_INTERVAL;
        Ok(Answer { term, result, may_be_repeated })
    }

    /// Submits a command, waiting for capacity in the queue. The node retransmits it and enforces
    /// its timeout.
    pub(super) async fn lock_command(&self, command: LockCommand) -> LockReply {
        let (reply, reply_receiver) = oneshot::channel();
        // If the node has stopped, the send fails and drops `reply`, which is reported as
        // `Stopping`.
        let _ = self.lock_calls.send(LockCall::Command(Box::new(command), reply)).await;
        lock_reply(reply_receiver.await.ok())
    }
}

pub(super) fn lock_reply(reply: Option<Reply>) -> LockReply {
    match reply {
        Some(Reply::Lock { term, result }) => Ok((term, result)),
        Some(Reply::Refused(refusal)) => Err(refusal.into()),
        _ => Err(Refused::Stopping.into()),
    }
}
