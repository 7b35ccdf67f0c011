//! `GET /locks/NAME/leader`: like `GET /leader`, with the lock's holder as the leader and its token
//! as the term.

use core::time::Duration;
use hyper::{StatusCode, Uri};
use ringrift_client::api::{ErrorCode, LeaderResponse};
use ringrift_wire::LockName;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use super::request::{PATH_PREFIX, parse_name};
use super::watch::token;
use crate::http::access::{Access, Caller};
use crate::http::context::{RequestContext, seconds};
use crate::http::known_locks::{Holder, HolderResult, LatestHolder};
use crate::http::response::HttpResponse;
use crate::http::routes::leader_wait::LongPoll;
use crate::http::routes::probes;
use crate::http::server::client::Client;
use crate::http::server::state::Server;

/// The interval between polls if this node already watches too many locks.
const OVERFLOW_POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Server {
    /// Serves `GET /locks/NAME/leader`, optionally as a long poll.
    pub(in crate::http) async fn holder(
        &self,
        uri: &Uri,
        client: &Client,
        caller: Caller,
    ) -> Result<HttpResponse, HttpResponse> {
        let name =
            uri.path().strip_prefix(PATH_PREFIX).and_then(|rest| rest.strip_suffix("/leader"));
        let lock = parse_name(name)?;
        if self.require(caller, Access::Read).is_err() {
            // Answered from local state, so that unauthenticated clients cannot put load on the
            // leader.
            let is_held = self.shared.locks.local_grant((self.shared.now)(), lock).is_some();
            return Ok(probes::public_leader(is_held));
        }

        let wait = LongPoll::read(uri)?;
        let mut holder = self.current_holder(lock).await;
        if let Some(wait) = wait {
            client.extend_timeout(wait.duration);
            // Any reader can start a long poll, so let these connections be evicted when slots run
            // out.
            client.set_idle();
            holder = self.wait_for_holder(lock, holder, wait).await;
        }
        Ok(self.with_context(|context| response(context, lock, holder)))
    }

    /// Waits until the lock's token changes or the wait times out, and returns the latest holder.
    async fn wait_for_holder(
        &self,
        lock: LockName,
        mut holder: HolderResult,
        wait: LongPoll,
    ) -> HolderResult {
        let known_token = wait.after.unwrap_or(token(&holder));
        let deadline = Instant::now() + wait.duration;
        let mut changes = None;

        while token(&holder) == known_token && Instant::now() < deadline {
            if changes.is_none()
                && let Some(mut receiver) = self.shared.watch_holder(lock)
            {
                // The holder may have changed since this request last checked.
                receiver.mark_changed();
                changes = Some(receiver);
            }

            // A local grant can expire without notice from the leader.
            let until = match self.shared.locks.local_grant((self.shared.now)(), lock) {
                Some((_, left)) => deadline.min(Instant::now() + left),
                None => deadline,
            };
            let _ = timeout_at(until, wait_for_change(changes.as_mut(), known_token)).await;

            // The shared watch may lag behind what this request has seen.
            holder = self.current_holder(lock).await;
        }
        holder
    }

    /// Returns the lock's holder. The holder's own node answers from local state, without the
    /// leader, so a load balancer keeps routing to it during an election.
    async fn current_holder(&self, lock: LockName) -> HolderResult {
        match self.shared.locks.local_grant((self.shared.now)(), lock) {
            Some((token, left)) => {
                Ok(Holder { node: self.shared.info.node, token, remaining: left })
            }
            None => self.shared.poll_holder(lock).await,
        }
    }
}

/// Waits until the watch reports another token or, without a watch, until the next poll is due.
async fn wait_for_change(changes: Option<&mut watch::Receiver<LatestHolder>>, known_token: u64) {
    let Some(changes) = changes else {
        return sleep(OVERFLOW_POLL_INTERVAL).await;
    };
    while changes.changed().await.is_ok() {
        if let Some(latest) = &*changes.borrow()
            && token(latest) != known_token
        {
            return;
        }
    }
}

fn response(context: &RequestContext<'_>, lock: LockName, holder: HolderResult) -> HttpResponse {
    let mut body = LeaderResponse::default();
    let (code, message) = match holder {
        Ok(Holder { node, token, remaining: left }) => {
            body.leader_id = Some(node.to_string());
            body.address = Some(context.http_address(node));
            body.term = token;
            if node == context.info.node {
                body.lease_ttl = seconds(left);
                return probes::with_headers(StatusCode::OK, &body);
            }
            (ErrorCode::NotHolder, format!("{node} holds {lock}"))
        }
        Err(unavailable) => (unavailable.code(), unavailable.to_string()),
    };

    body.error_code = Some(code.as_str().to_owned());
    body.error = Some(message);
    probes::with_headers(StatusCode::SERVICE_UNAVAILABLE, &body)
}
