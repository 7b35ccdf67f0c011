//! `lock --notify`: runs a command whenever this machine gains or loses the service.
//!
//! Notifications are queued, so the holder never waits for one.

use core::cell::{Cell, OnceCell};
use core::future::pending;
use core::pin::pin;
use core::time::Duration;
use ringrift_client::api::ReadyResponse;
use ringrift_client::session::Config;
use std::collections::VecDeque;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use crate::node_client::{NodeUrl, get_with_timeout, parse};
use crate::process::timed_command::TimedCommand;
use crate::telemetry::log_targets;

const TIME_LIMIT: Duration = Duration::from_secs(30);

/// When `lock` exits, the time for the last notification, and before that for all earlier ones.
const LAST_TIME_LIMIT: Duration = Duration::from_secs(5);
const BACKLOG_TIME_LIMIT: Duration = Duration::from_secs(2);

/// Beyond this many notifications, the oldest pair that is waiting is skipped.
const MAX_QUEUED: usize = 8;

/// How long the first notification waits for a node that is starting, to learn its name.
const NODE_START_TIMEOUT: Duration = Duration::from_secs(3);
const NODE_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const NODE_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Why the state has changed. Only [`Cause::Assigned`] leads to `holding`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Started,
    Assigned,
    Unhealthy,
    Moved,
    AddressLost,
    LockLost,
    Stopped,
}

impl Cause {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Started => "started",
            Self::Assigned => "assigned",
            Self::Unhealthy => "unhealthy",
            Self::Moved => "moved",
            Self::AddressLost => "address_lost",
            Self::LockLost => "lock_lost",
            Self::Stopped => "stopped",
        }
    }

    const fn state(self) -> &'static str {
        if matches!(self, Self::Assigned) { "holding" } else { "standby" }
    }
}

pub(super) struct Notifier<'a> {
    config: &'a Config,
    /// The shell code. Without any, nothing is queued.
    code: Option<&'a str>,
    node_id: OnceCell<String>,
    is_holding: Cell<bool>,
    /// The running notification, followed by those that wait.
    queue: watch::Sender<VecDeque<Cause>>,
}

impl<'a> Notifier<'a> {
    pub(super) fn new(config: &'a Config, code: Option<&'a str>) -> Self {
        let mut queue = VecDeque::new();
        if code.is_some() {
            queue.push_back(Cause::Started);
        }
        let queue = watch::Sender::new(queue);
        Self { config, code, node_id: OnceCell::new(), is_holding: Cell::new(false), queue }
    }

    /// Queues a notification, if `cause` changes the state.
    pub(super) fn notify(&self, cause: Cause) {
        let is_holding = cause == Cause::Assigned;
        if self.code.is_none() || self.is_holding.replace(is_holding) == is_holding {
            return;
        }

        self.queue.send_modify(|queue| {
            queue.push_back(cause);
            if queue.len() > MAX_QUEUED {
                warn!(
                    target: log_targets::NOTIFY, lock = %self.config.name,
                    "skipping two notifications, because they lag"
                );
                queue.drain(1..3);
            }
        });
    }

    /// Delivers notifications while `work` runs, and for a few seconds afterwards.
    pub(super) async fn deliver_during<T>(&self, work: impl Future<Output = T>) -> T {
        let mut deliveries = pin!(self.deliver());
        let result = tokio::select! {
            biased;
            result = work => result,
            never = &mut deliveries => never,
        };

        for (remaining, time_limit) in [(1, BACKLOG_TIME_LIMIT), (0, LAST_TIME_LIMIT)] {
            let mut queue = self.queue.subscribe();
            let is_done = tokio::select! {
                biased;
                done = timeout(time_limit, queue.wait_for(|queue| queue.len() <= remaining)) => done.is_ok(),
                never = &mut deliveries => never,
            };
            if !is_done {
                warn!(target: log_targets::NOTIFY, lock = %self.config.name, "killing a notification in order to exit");
                deliveries.set(self.deliver());
                self.queue.send_modify(|queue| {
                    queue.drain(..queue.len().saturating_sub(remaining));
                });
            }
        }

        result
    }

    /// Runs the queued notifications in order. Dropping the future kills the running one.
    async fn deliver(&self) -> ! {
        let Some(code) = self.code else { pending().await };
        let lock = self.config.name.as_str();
        let mut queue = self.queue.subscribe();

        loop {
            let Some(cause) = queue.borrow_and_update().front().copied() else {
                let _ = queue.changed().await;
                continue;
            };

            let retry_period =
                if cause == Cause::Started { NODE_START_TIMEOUT } else { Duration::ZERO };
            let variables = [
                ("RINGRIFT_STATE", cause.state()),
                ("RINGRIFT_CAUSE", cause.as_str()),
                ("RINGRIFT_LOCK", lock),
                ("RINGRIFT_NODE_ID", self.node_id(retry_period).await),
            ];
            if let Err(error) = TimedCommand::shell(code, &variables, TIME_LIMIT, true).run().await
            {
                warn!(target: log_targets::NOTIFY, %lock, state = cause.state(), reason = error.to_string(), "notification failed");
            }

            self.queue.send_modify(|queue| _ = queue.pop_front());
        }
    }

    /// Returns the node's name, which is empty if the node has never responded.
    async fn node_id(&self, retry_period: Duration) -> &str {
        let deadline = Instant::now() + retry_period;
        while self.node_id.get().is_none() {
            match fetch_node_id(&self.config.node).await {
                Some(id) => _ = self.node_id.set(id),
                None if Instant::now() >= deadline => break,
                None => sleep(NODE_RETRY_DELAY).await,
            }
        }
        self.node_id.get().map_or("", String::as_str)
    }
}

pub(super) async fn fetch_node_id(node: &str) -> Option<String> {
    let node = NodeUrl::parse(node).ok()?;
    let (_, body) = get_with_timeout(NODE_REQUEST_TIMEOUT, &node, "/ready").await.ok()?;
    parse::<ReadyResponse>(&body).ok().map(|response| response.node_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backlog_keeps_the_first_and_the_latest_state_and_alternates() {
        let config = serde_json::json!({"node": "", "name": "web", "rank": 0});
        let config = serde_json::from_value(config).unwrap();
        let notifier = Notifier::new(&config, Some("true"));
        for _ in 0..20 {
            for cause in [Cause::Moved, Cause::Assigned, Cause::Assigned] {
                notifier.notify(cause);
            }
        }
        notifier.notify(Cause::Stopped);
        let queue = Vec::from(notifier.queue.borrow().clone());
        assert!(matches!(queue[..], [Cause::Started, .., Cause::Stopped]), "{queue:?}");
        assert!(queue.len() <= MAX_QUEUED);
        assert!(queue.windows(2).all(|pair| pair[0].state() != pair[1].state()), "{queue:?}");
    }
}
