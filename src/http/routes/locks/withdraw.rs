//! Withdraws a waiting request that is superseded, or whose client has closed its connection.
//!
//! The leader may have granted the lock in the meantime, which would block it for a whole TTL. Such
//! a grant is released, but only if no client can be relying on it.

use core::time::Duration;
use ringrift_proto::locks::LockCommand;
use ringrift_proto::time::Instant;
use ringrift_wire::{LockOp, LockResult};
use tokio::sync::oneshot;

use super::submit::lock_reply;
use crate::http::shared::{LockCall, Shared};

/// The timeout for a withdrawal, which is long enough to reach the next leader after a failover.
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(15);

/// The time and term at which a request arrived.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    pub(super) at: Instant,
    /// The term of the leader at that time.
    pub(super) term: Option<u64>,
}

impl Shared {
    /// Withdraws an abandoned `acquire`, and releases the lock if it was granted in the meantime.
    pub(super) async fn withdraw(self, acquire: LockCommand, arrival: Arrival) {
        let withdraw = LockCommand {
            op: LockOp::Withdraw,
            timeout: WITHDRAW_TIMEOUT,
            caller: None,
            candidate: None,
            ..acquire
        };
        if !self.submit_if_abandoned(withdraw, None).await {
            return;
        }

        let watch = LockCommand { op: LockOp::Watch { token: 0, wait_ms: 0 }, ..withdraw };
        let holder = self.lock_command(watch).await;

        // Release only a grant made after this request arrived, because an older one may have
        // reached the client before this node restarted. The term must be unchanged too, because
        // only the leader that made a grant knows its age.
        if let Ok((term, Some(LockResult::Held { by, token, since_ms, .. }))) = holder
            && by == self.info.node
            && Some(term) == arrival.term
            && Duration::from_millis(since_ms) <= (self.now)().since(arrival.at)
        {
            // This has no effect if another attempt on this node is the holder.
            let release = LockCommand { op: LockOp::Release { report: None }, ..withdraw };
            self.submit_if_abandoned(release, Some(token)).await;
        }
    }

    /// Submits a command unless its attempt has sent another request, or the grant with
    /// `grant_token` has reached a client. Returns whether a leader responded.
    async fn submit_if_abandoned(&self, command: LockCommand, grant_token: Option<u64>) -> bool {
        let Ok(permit) = self.lock_calls.reserve().await else { return false };
        let (reply, reply_receiver) = oneshot::channel();
        self.locks.if_abandoned(command.lock, command.attempt, grant_token, || {
            permit.send(LockCall::Command(Box::new(command), reply));
        });
        lock_reply(reply_receiver.await.ok()).is_ok()
    }
}
