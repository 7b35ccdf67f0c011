//! Renews a lock, one request at a time, until it is lost.

use tokio::time::timeout;

use super::timing::renewal_interval;
use super::{Grant, LEADER_TIMEOUT, RETRY_INTERVAL, Session, elapsed, pace};
use crate::api::LockState;
use crate::connection::Connection;
use crate::leadership::boot_clock;

/// The result of a renewal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Status {
    /// The lock was renewed with this grant.
    Renewed(Grant),
    /// The renewal failed for this reason. The previous grant remains valid.
    Failed(String),
    /// The leader no longer regards this attempt as the holder. The work must stop immediately.
    Revoked(String),
}

impl Session {
    /// Renews the lock and passes each result to `publish`. Returns once the lock has been revoked
    /// or has lapsed.
    ///
    /// It may notice a lapse late, so the caller must watch the deadline itself.
    pub async fn keep_alive(&mut self, mut publish: impl FnMut(Status)) {
        let Some(grant) = self.held() else { return };
        let mut delay = renewal_interval(grant.ttl);
        let mut sent_at = self.acquired_at;

        // A resumed session has no connection yet, and the release should not have to wait for one.
        if self.connection.is_none() {
            let open =
                Connection::open_identified(&self.config.node, self.config.admin_token.as_ref());
            self.connection = timeout(delay, open).await.ok().and_then(Result::ok);
        }

        loop {
            tokio::select! {
                () = pace(sent_at, delay) => {}
                () = self.reporter.changed() => {}
            }

            sent_at = boot_clock();
            let Some(status) = self.renew().await else { return };
            delay = match &status {
                Status::Renewed(grant) => renewal_interval(grant.ttl),
                Status::Failed(_) => RETRY_INTERVAL,
                Status::Revoked(_) => return publish(status),
            };
            publish(status);
        }
    }

    /// Renews the lock once, following a change of leader. Returns `None`, and sends nothing, if it
    /// has lapsed.
    async fn renew(&mut self) -> Option<Status> {
        loop {
            let sent_at = boot_clock();
            let &Grant { token, term, .. } = self.held()?;
            let mut request = self.request(LEADER_TIMEOUT);
            request.token = Some(token);
            request.term = Some(term);
            request.worked_seconds = Some(elapsed(self.acquired_at).as_secs_f64());
            self.reporter.add_stuck(&mut request.service);

            let response = match self.send(&request).await {
                Ok(response) => response,
                Err(error) => return Some(Status::Failed(error.to_string())),
            };
            if let Some(offer) = Grant::from_response(&self.config, sent_at, &response)
                && offer.token == token
            {
                self.accept(sent_at, offer);
                return self.held().cloned().map(Status::Renewed);
            }

            match response.state() {
                Some(LockState::NewLeader) if response.term != term => {
                    // Repeat the renewal in the new leader's term.
                    self.grant.as_mut()?.term = response.term;
                }
                // At this point, `Yours` does not refer to the token that the work is using.
                Some(LockState::Free | LockState::Held | LockState::Yours) => {
                    self.attempt.end();
                    let reason =
                        response.error.as_deref().unwrap_or("the leader no longer has this grant");
                    return Some(Status::Revoked(reason.to_owned()));
                }
                _ => {
                    let reason = response.error.as_deref().unwrap_or("the leader did not renew it");
                    return Some(Status::Failed(reason.to_owned()));
                }
            }
        }
    }
}
