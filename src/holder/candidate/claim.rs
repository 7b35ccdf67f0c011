//! Decides when `--claim` runs, and when its failures count against this machine.
//!
//! These are the rules of the table under "Claims" in `docs/reference/services.md`.

use core::time::Duration;
use ringrift_proto::time::Instant;

use super::{Action, Notice};
use crate::process::timed_command::RunError;

/// A machine counts as failing after this many failures, or after the timeout without success.
const MAX_FAILURES: u32 = 3;

const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// How long a waiter counts as failing after its claim has failed.
const MIN_PENALTY: Duration = Duration::from_secs(60);
const MAX_PENALTY: Duration = Duration::from_secs(600);

/// The intervals between repeats, which undo a former holder's call that has arrived late.
const FIRST_REPEATS: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(50)];
const REPEAT_INTERVAL: Duration = Duration::from_secs(300);

const TIMEOUT_HINT: &str = "; if the provider needs longer, raise --claim-timeout";

/// How `--claim` has fared on this machine.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum ClaimState {
    /// The claim has succeeded, or none is due.
    #[default]
    Idle,
    Pending,
    /// The machine counts as failing for this reason.
    Failed(String),
    /// The claim has succeeded, but a repeat has failed for this reason. That moves nothing.
    RepeatFailed(String),
}

/// What the claim is waiting for.
#[derive(Debug, Default)]
enum Stage {
    /// For the lock.
    #[default]
    Inactive,
    /// For the end of its penalty, or for the lock if no healthy machine takes it.
    Penalized { until: Instant },
    /// For the lock's addresses.
    Unassigned { token: u64 },
    /// For the check that the lock is still held.
    Assigned { token: u64 },
    /// For its command.
    Preparing,
    /// For the time of its next run.
    Scheduled { at: Instant },
    /// For the result of a run.
    Running { since: Instant },
}

/// The runs of the current tenure.
#[derive(Debug, Default)]
struct Runs {
    successes: usize,
    /// The number of failures since the latest success.
    failures: u32,
    /// The delay after the latest failure, or zero after a success.
    backoff: Duration,
    /// When the machine counts as failing, unless a run succeeds first.
    overdue_at: Option<Instant>,
}

#[derive(Debug, Default)]
pub(super) struct Claim {
    /// Limits each run, and the time until the first success.
    timeout: Duration,
    state: ClaimState,
    /// Whether the claim has failed since it last succeeded. Unlike `state`, this outlasts the tenure
    /// and the penalty, because wrong credentials do too.
    is_failing: bool,
    stage: Stage,
    runs: Runs,
    /// The latest penalty, or zero if a claim has succeeded since.
    penalty: Duration,
}

impl Claim {
    pub(super) fn new(timeout: Duration) -> Self {
        Self { timeout, ..Self::default() }
    }

    pub(super) const fn is_failing(&self) -> bool {
        self.is_failing
    }

    /// Returns whether a run has succeeded in this tenure.
    pub(super) const fn has_succeeded(&self) -> bool {
        self.runs.successes > 0
    }

    pub(super) const fn state(&self) -> &ClaimState {
        &self.state
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let of_stage = match self.stage {
            Stage::Penalized { until: at } | Stage::Scheduled { at } => Some(at),
            _ => None,
        };
        of_stage.into_iter().chain(self.runs.overdue_at).min()
    }

    pub(super) fn on_waiting(&mut self, now: Instant) {
        if self.has_failed() {
            self.penalty = (self.penalty * 2).clamp(MIN_PENALTY, MAX_PENALTY);
            self.stage = Stage::Penalized { until: now + self.penalty };
        }
    }

    pub(super) fn on_acquired(&mut self, token: u64) {
        self.stage = Stage::Unassigned { token };
        // A machine that gets the lock during its penalty is failing until a run succeeds.
        if !self.has_failed() {
            self.state = ClaimState::Pending;
        }
    }

    pub(super) const fn on_assigned(&mut self) {
        if let Stage::Unassigned { token } = self.stage {
            self.stage = Stage::Assigned { token };
        }
    }

    pub(super) fn on_prepared(&mut self, now: Instant) {
        if let Stage::Preparing = self.stage {
            self.runs.overdue_at = Some(now + self.timeout);
            self.stage = Stage::Scheduled { at: now };
        }
    }

    pub(super) fn on_exit(&mut self, now: Instant, result: Result<(), RunError>) -> Option<Action> {
        match (result, &self.stage) {
            (Ok(()), stage) => {
                // A success counts even if the tenure has ended in the meantime.
                self.state = ClaimState::Idle;
                self.penalty = Duration::ZERO;
                self.is_failing = false;
                if let Stage::Running { .. } = stage {
                    self.schedule_repeat(now);
                }
                Some(Action::Log(Notice::ClaimSucceeded))
            }
            (Err(mut error), &Stage::Running { since }) => {
                if now.since(since) >= self.timeout {
                    error.reason += TIMEOUT_HINT;
                }
                self.on_failure(now, &error);
                Some(Action::Log(Notice::ClaimFailed(error)))
            }
            // The run was killed, which says nothing about this machine.
            (Err(_), _) => None,
        }
    }

    pub(super) fn on_tenure_ended(&mut self) -> Option<Action> {
        self.runs = Runs::default();
        if !self.has_failed() {
            self.state = ClaimState::Idle;
        }

        match core::mem::take(&mut self.stage) {
            Stage::Preparing | Stage::Running { .. } => Some(Action::StopClaim),
            _ => None,
        }
    }

    /// Takes the step that is due. The caller must have ended a tenure that has expired.
    pub(super) fn advance(&mut self, now: Instant) -> Option<Action> {
        if self.runs.overdue_at.take_if(|at| now >= *at).is_some() && !self.has_failed() {
            let reason = format!(
                "--claim has not succeeded in {} s{TIMEOUT_HINT}",
                self.timeout.as_secs_f32()
            );
            self.state = ClaimState::Failed(reason);
            self.is_failing = true;
        }

        match self.stage {
            Stage::Penalized { until } if now >= until => {
                self.state = ClaimState::Idle;
                self.stage = Stage::Inactive;
                None
            }
            Stage::Assigned { token } => {
                self.stage = Stage::Preparing;
                Some(Action::PrepareClaim { token, time_limit: self.timeout })
            }
            Stage::Scheduled { at } if now >= at => {
                self.stage = Stage::Running { since: now };
                Some(Action::StartClaim)
            }
            _ => None,
        }
    }

    const fn has_failed(&self) -> bool {
        matches!(self.state, ClaimState::Failed(_))
    }

    fn schedule_repeat(&mut self, now: Instant) {
        let interval = FIRST_REPEATS.get(self.runs.successes).copied().unwrap_or(REPEAT_INTERVAL);
        self.runs = Runs { successes: self.runs.successes + 1, ..Runs::default() };
        self.stage = Stage::Scheduled { at: now + interval };
    }

    fn on_failure(&mut self, now: Instant, error: &RunError) {
        self.runs.failures += 1;
        self.runs.backoff = (self.runs.backoff * 2).clamp(MIN_BACKOFF, MAX_BACKOFF);
        self.stage = Stage::Scheduled { at: now + self.runs.backoff };

        let reason = format!("--claim: {}", error.reason);
        if self.runs.successes > 0 {
            self.state = ClaimState::RepeatFailed(reason);
            self.is_failing = true;
        } else if self.runs.failures >= MAX_FAILURES {
            self.state = ClaimState::Failed(reason);
            self.is_failing = true;
        }
    }
}
