//! `lock --claim`: runs a command that points an outside resource at the holder.

use core::cell::Cell;
use core::convert::Infallible;
use core::future::pending;
use core::time::Duration;
use ringrift_client::session::Config;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::candidate::{Candidate, ClaimState};
use super::notify::fetch_node_id;
use crate::compat::log_targets;
use crate::process::timed_command::TimedCommand;

/// A machine counts as failing after this many failures, or after [`TIME_LIMIT`] without success.
const MAX_FAILURES: u32 = 3;

/// This also limits each run.
const TIME_LIMIT: Duration = Duration::from_secs(60);

const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// How long a waiter counts as failing after its claim has failed.
const MIN_PENALTY: Duration = Duration::from_secs(60);
const MAX_PENALTY: Duration = Duration::from_secs(600);

/// The intervals between repeats, which undo a former holder's call that has arrived late.
const FIRST_REPEATS: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(50)];
const REPEAT_INTERVAL: Duration = Duration::from_secs(300);

/// How far this machine's tenure of the lock has progressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Acquired,
    Assigned,
    Ended,
}

pub(super) struct Claimer<'a> {
    config: &'a Config,
    /// The shell code. Without any, nothing is claimed.
    code: Option<&'a str>,
    candidate: &'a Candidate,
    stage: watch::Sender<Stage>,
    /// The latest penalty, or zero if a claim has succeeded since.
    penalty: Cell<Duration>,
}

impl<'a> Claimer<'a> {
    pub(super) fn new(config: &'a Config, code: Option<&'a str>, candidate: &'a Candidate) -> Self {
        Self {
            config,
            code,
            candidate,
            stage: watch::Sender::new(Stage::Ended),
            penalty: Cell::default(),
        }
    }

    /// Maintains the claim while `tenure` runs. Then kills any run, and waits for it to exit.
    pub(super) async fn claim_during<T>(&self, token: u64, tenure: impl Future<Output = T>) -> T {
        let Some(code) = self.code else { return tenure.await };
        self.stage.send_replace(Stage::Acquired);
        if !self.candidate.has_failed_claim() {
            self.candidate.set_claim(ClaimState::Pending);
        }
        let tenure = async {
            let result = tenure.await;
            self.stage.send_replace(Stage::Ended);
            result
        };
        // The tenure is polled first, so that no run starts once the lock has expired.
        let (result, ()) = tokio::join!(biased; tenure, self.maintain(code, token));
        if !self.candidate.has_failed_claim() {
            self.candidate.set_claim(ClaimState::Idle);
        }
        result
    }

    /// Lets the claim start, because the lock's addresses, if any, are assigned.
    pub(super) fn set_assigned(&self) {
        self.stage.send_replace(Stage::Assigned);
    }

    /// Forgets a failed claim after its penalty. Poll this while waiting for the lock.
    pub(super) async fn stand_by(&self) -> Infallible {
        if self.candidate.has_failed_claim() {
            self.penalty.set((self.penalty.get() * 2).clamp(MIN_PENALTY, MAX_PENALTY));
            sleep(self.penalty.get()).await;
            self.candidate.set_claim(ClaimState::Idle);
        }
        pending().await
    }

    async fn maintain(&self, code: &str, token: u64) {
        self.wait_for(Stage::Assigned).await;
        let command = tokio::select! {
            command = self.command(code, token) => command,
            () = self.wait_for(Stage::Ended) => return,
        };
        tokio::select! {
            () = self.retry(&command, MAX_FAILURES, ClaimState::Failed) => {}
            never = self.fail_when_overdue() => match never {},
        }
        let mut intervals = FIRST_REPEATS.into_iter();
        while !self.has_ended() {
            self.pause(intervals.next().unwrap_or(REPEAT_INTERVAL)).await;
            self.retry(&command, 1, ClaimState::RepeatFailed).await;
        }
    }

    /// Builds the command once the node has told its name. A node that stays down ends the tenure.
    async fn command(&self, code: &str, token: u64) -> TimedCommand {
        let node_id = loop {
            match fetch_node_id(&self.config.node).await {
                Some(node_id) => break node_id,
                None => sleep(MIN_BACKOFF).await,
            }
        };
        let token = token.to_string();
        let variables = [
            ("RINGRIFT_LOCK", self.config.name.as_str()),
            ("RINGRIFT_NODE_ID", node_id.as_str()),
            ("RINGRIFT_TOKEN", token.as_str()),
        ];
        TimedCommand::shell(code, &variables, TIME_LIMIT, false)
    }

    /// Runs the command until it succeeds or the tenure ends. Enters the state `failed` after
    /// `max_failures`.
    async fn retry(
        &self,
        command: &TimedCommand,
        max_failures: u32,
        failed: fn(String) -> ClaimState,
    ) {
        let lock = &self.config.name;
        let (mut failures, mut backoff) = (0, MIN_BACKOFF);
        while !self.has_ended() {
            let Err(error) = command.run_until(self.wait_for(Stage::Ended)).await else {
                info!(target: log_targets::CLAIM, %lock, "claim succeeded");
                self.penalty.set(Duration::ZERO);
                self.candidate.set_claim(ClaimState::Idle);
                return;
            };
            if self.has_ended() {
                return;
            }
            warn!(target: log_targets::CLAIM, %lock, reason = error.to_string(), "claim failed");
            failures += 1;
            if failures >= max_failures {
                self.candidate.set_claim(failed(format!("--claim: {}", error.reason)));
            }
            self.pause(backoff).await;
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
    }

    async fn fail_when_overdue(&self) -> Infallible {
        sleep(TIME_LIMIT).await;
        if !self.candidate.has_failed_claim() {
            let reason = format!("--claim has not succeeded in {} s", TIME_LIMIT.as_secs());
            self.candidate.set_claim(ClaimState::Failed(reason));
        }
        pending().await
    }

    fn has_ended(&self) -> bool {
        *self.stage.borrow() == Stage::Ended
    }

    async fn wait_for(&self, stage: Stage) {
        let _ = self.stage.subscribe().wait_for(|current| *current >= stage).await;
    }

    /// Sleeps for `duration`, or until the tenure ends.
    async fn pause(&self, duration: Duration) {
        let _ = timeout(duration, self.wait_for(Stage::Ended)).await;
    }
}

#[cfg(test)]
mod tests {
    use ringrift_client::api::Health;
    use tokio::time::Instant;

    use super::*;

    fn config() -> Config {
        Config {
            node: String::new(),
            admin_token: None,
            name: "web".to_owned(),
            ttl: None,
            grace: None,
            rank: 0,
            job: None,
            service: None,
        }
    }

    /// Returns how many seconds `activity` takes to give the candidate this health.
    async fn seconds_until(
        candidate: &Candidate,
        health: Health,
        activity: impl Future<Output = Infallible>,
    ) -> u64 {
        let (start, mut condition) = (Instant::now(), candidate.condition());
        tokio::select! {
            _ = condition.wait_for(|condition| condition.health == health) => start.elapsed().as_secs(),
            never = activity => match never {},
        }
    }

    #[tokio::test(start_paused = true)]
    async fn overdue_claim_fails_with_a_penalty_that_doubles() {
        let config = config();
        let candidate = Candidate::start(&config, None).await.unwrap();
        let claimer = Claimer::new(&config, Some("true"), &candidate);
        for penalty in [60, 120, 240, 480, 600, 600] {
            assert_eq!(
                seconds_until(&candidate, Health::Failing, claimer.fail_when_overdue()).await,
                60
            );
            assert_eq!(
                seconds_until(&candidate, Health::Unchecked, claimer.stand_by()).await,
                penalty
            );
        }
    }
}
