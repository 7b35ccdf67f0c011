//! Decides when a running command is signalled, and classifies its exit.
//!
//! This is a pure state machine: [`Event`]s and the time go in, and [`Action`]s come out.
//! [`driver`](super::driver) connects it to the clock and to the processes. [`Stage`] has the states.
//!
//! Provided that a [`Event::Tick`] follows each batch of events, and arrives at each
//! [`Supervision::next_deadline`]:
//!
//! 1. Every process gets SIGKILL before the lock's deadline, and at once if the lock is revoked.
//! 2. The lock may be released only after [`Event::Gone`].
//! 3. Only a job that has finished undisturbed, and still has its lock, [spares](Action::SpareDaemons)
//!    any process.

use core::time::Duration;
use nix::sys::signal::{SigSet, Signal};
use ringrift_client::session::{Config, Grant, Status};

use super::Ending;
use super::signals::TERMINATION;
use crate::process::descendants::exit_code;

/// How long a command may take to stop after `locks move`, a drain or a SIGTERM to `lock`, unless
/// `--grace` is given.
pub const STOP_GRACE: Duration = Duration::from_secs(15);

/// How long a killed process may take to disappear before the watchdog warns of it.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);

/// How long it may take before the cluster reports a problem. Releasing a GPU can take half of this.
const STUCK_AFTER: Duration = Duration::from_secs(60);

/// How often SIGKILL is repeated until [`KILL_TIMEOUT`], to catch processes that were being forked.
const KILL_INTERVAL: Duration = Duration::from_millis(10);

/// How often to look at unfinished work, which may turn into a daemon without any event.
const WORK_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The exit status of a command that has succeeded, but whose leftovers have not finished in time.
/// timeout(1) uses it too.
const TIMED_OUT: u8 = 124;

/// The exit status of a process that has died of SIGKILL, and of a shell whose last command has.
const KILLED: u8 = 137;

/// How to wait for the unfinished work among the [leftovers](super::leftovers) of a command.
#[derive(Clone, Copy, Debug)]
pub(super) struct Linger {
    /// Zero turns the wait off.
    pub(super) limit: Duration,
    /// How long the wait may last before it is reported.
    pub(super) report_after: Duration,
}

#[derive(Clone, Debug)]
pub(super) enum Event {
    Renewal(Status),
    /// Whether `lock` is suspended now.
    Suspended(bool),
    /// `lock` has received a signal.
    Signal {
        signal: Signal,
        /// It was sent to the whole job, not only to `lock`.
        is_broadcast: bool,
        /// The command is still in the job's process group, and so receives broadcasts.
        is_in_group: bool,
    },
    /// The whole unit has received SIGTERM, and every process of the command belongs to it.
    UnitTerminated,
    /// The processes must get SIGKILL at this time, so that their container can be stopped before
    /// systemd kills the watchdog.
    UnitDeadline(Duration),
    /// `lock` is dead. `has_protected` is set if a process cannot be signalled from here.
    Orphaned {
        has_protected: bool,
    },
    /// The command's first process has exited with this status.
    Exited(u8),
    /// That exit coincided with a termination signal, or with the death of `lock`.
    Interrupted,
    /// That exit was a failure, and the machine is shutting down.
    ShuttingDown,
    /// Which kinds of leftovers there are. It precedes each tick, and [`Event::Gone`], while
    /// [`Supervision::watches_leftovers`].
    Leftovers {
        has_work: bool,
        has_sleeps: bool,
    },
    /// Some of the unfinished work has exited with this status, which is not 0.
    WorkFailed {
        status: u8,
        is_shutting_down: bool,
    },
    /// No process of the command is left, other than spared daemons.
    Gone,
    /// Acts on the state of the lock, and on the deadlines that have passed.
    Tick,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Send this signal to the command's first process.
    Forward(Signal),
    /// Send SIGTERM to each process that has not had one. Many programs abort at the second.
    Terminate,
    /// Forget which processes have had SIGTERM.
    ResetTerminated,
    /// Send SIGKILL to every process.
    Kill,
    /// Send SIGKILL to each `sleep` whose shell is gone.
    KillSleeps,
    /// Leave the daemons running. From now on, they do not count as processes of the command.
    SpareDaemons,
    /// Warn that the run has failed, because unfinished work has died of SIGKILL.
    ReportKilledWork,
    /// Say that the lock is kept for unfinished work.
    ReportWait,
    /// Warn that this work is about to be stopped, because the wait has reached its limit.
    ReportTimeout,
    /// Name the leftovers that are about to be stopped, although nobody has asked for a stop.
    ReportLeftovers,
    /// Warn that the command has been killed, this long after it was told to stop.
    ReportKill(Duration),
    /// Warn that processes have survived SIGKILL, and that the lock is kept for them.
    ReportSurvivors,
    /// Tell the leader of them, with every renewal from now on.
    ReportStuck,
    /// Release the lock. This is the last action.
    Release(Ending),
    /// Give up on the survivors, because the lock is lost anyway. This is the last action.
    Abandon(Ending),
}

/// How far the command is from running normally.
///
/// ```text
/// Running <-> Expiring ---------------------------------> Killing
/// Running  or Expiring -> GracePeriod ------> Stopping -> Killing
/// Running  or Expiring ---------------------> Stopping
///             GracePeriod <-> AwaitingWork -> Stopping
/// ```
///
/// [`Event::Gone`] ends the supervision in any stage.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Stage {
    /// The watchdog has not asked the command to stop.
    ///
    /// Becomes `Expiring` when only the grace period is left of the lock, `GracePeriod` when the
    /// command exits, and `Stopping` when the lock moves or is lost.
    Running,
    /// The command has had SIGTERM, but a renewal may still save it.
    ///
    /// Returns to `Running` if the lock is renewed and the command outlives the grace period.
    /// Becomes `Killing` just before the lock's deadline, and otherwise changes as `Running` does.
    Expiring { since: Duration, reason: String },
    /// The command has exited, and the processes that it left behind may finish on their own.
    ///
    /// Becomes `Stopping` at `until`, or earlier if the lock moves, is lost or is about to expire.
    /// Becomes `AwaitingWork` if there is a [`Wait`], and some of the processes are unfinished work.
    GracePeriod { until: Duration },
    /// The command has exited, but its work goes on. Whatever stops that work interrupts the run.
    ///
    /// Returns to `GracePeriod` when only daemons are left, or at a termination signal. Becomes
    /// `Stopping` at the limit, or earlier if the lock moves, is lost or is about to expire.
    AwaitingWork,
    /// Every process has had SIGTERM, and no renewal changes that.
    ///
    /// Becomes `Killing` at `kill_at`, or just before the lock's deadline if that is earlier.
    Stopping { cause: Cause, kill_at: Duration },
    /// Every process gets SIGKILL at each tick. The lock is kept for any that survive.
    Killing { cause: Cause, since: Duration, has_reported: bool, is_stuck: bool },
}

/// Why the command stops.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Cause {
    /// It has exited without being asked to by the watchdog.
    Exited,
    Expiring(String),
    Moved,
    Lost(String),
}

impl Cause {
    /// Replaces this cause with a more serious one.
    fn escalate(&mut self, other: Self) {
        if other.severity() > self.severity() {
            *self = other;
        }
    }

    const fn severity(&self) -> u8 {
        match self {
            Self::Exited => 0,
            Self::Expiring(_) => 1,
            Self::Moved => 2,
            Self::Lost(_) => 3,
        }
    }
}

/// The state at the moment when the command's first process exited.
#[derive(Debug)]
struct Exit {
    status: u8,
    cause: Cause,
    was_interrupted: bool,
    is_due_to_shutdown: bool,
}

impl Exit {
    /// Keeps the run from looking like a success, because its work was cut short.
    const fn fail_with(&mut self, status: u8) {
        if self.status == 0 {
            self.status = status;
        }
    }
}

/// The deadlines of the wait for unfinished work.
#[derive(Clone, Copy, Debug)]
struct Wait {
    /// The end of the grace period after the command's exit. Until then, the helpers that the command
    /// has stopped on its way out may still be dying.
    grace_ends_at: Duration,
    ends_at: Duration,
    /// `None` once the wait has been reported.
    report_at: Option<Duration>,
    /// Whether the daemons keep running after the wait.
    spares_daemons: bool,
}

#[derive(Debug)]
pub(super) struct Supervision {
    stage: Stage,
    exit: Option<Exit>,
    linger: Linger,
    /// Set from the command's exit, for as long as its unfinished work is to be waited for.
    wait: Option<Wait>,
    /// The grace period of a planned stop. That of an expiring lock is in the grant.
    stop_grace: Duration,
    is_job: bool,
    grant: Grant,
    is_revoked: bool,
    /// Why the latest renewal failed.
    failure: Option<String>,
    /// The grant at the time when `lock` was suspended, or `None` while it is running. Later
    /// renewals do not extend the command's deadlines.
    grant_at_suspend: Option<Grant>,
    /// The termination signals that the command has had from the watchdog.
    forwarded: SigSet,
    /// When `lock` received SIGTERM. Other signals do not always mean that the command should stop:
    /// many servers reload on SIGHUP.
    sigterm_received_at: Option<Duration>,
    is_unit_terminated: bool,
    /// See [`Event::UnitDeadline`].
    unit_deadline: Duration,
    /// When the command first got SIGTERM, unless a renewal has saved it since.
    stop_requested_at: Option<Duration>,
    actions: Vec<Action>,
}

impl Supervision {
    pub(super) fn new(config: &Config, grant: Grant, linger: Linger) -> Self {
        Self {
            stage: Stage::Running,
            exit: None,
            linger,
            wait: None,
            stop_grace: config.grace.unwrap_or(STOP_GRACE),
            is_job: config.job.is_some(),
            grant,
            is_revoked: false,
            failure: None,
            grant_at_suspend: None,
            forwarded: SigSet::empty(),
            sigterm_received_at: None,
            is_unit_terminated: false,
            unit_deadline: Duration::MAX,
            stop_requested_at: None,
            actions: Vec::new(),
        }
    }

    pub(super) fn handle(&mut self, now: Duration, event: Event) -> Vec<Action> {
        match event {
            Event::Renewal(Status::Renewed(grant)) => {
                self.grant = grant;
                self.failure = None;
            }
            Event::Renewal(Status::Failed(reason)) => self.failure = Some(reason),
            Event::Renewal(Status::Revoked(reason)) => {
                self.is_revoked = true;
                self.failure = Some(reason);
            }
            Event::Suspended(true) => {
                self.grant_at_suspend.get_or_insert_with(|| self.grant.clone());
            }
            Event::Suspended(false) => self.grant_at_suspend = None,
            Event::Signal { signal, is_broadcast, is_in_group } => {
                self.on_signal(now, signal, is_broadcast, is_in_group);
            }
            Event::UnitTerminated => self.is_unit_terminated = true,
            Event::UnitDeadline(at) => self.unit_deadline = self.unit_deadline.min(at),
            Event::Orphaned { has_protected } => self.on_orphaned(now, has_protected),
            Event::Exited(status) => self.on_exit(now, status),
            Event::Interrupted => {
                self.end_wait(now);
                if let Some(exit) = &mut self.exit {
                    exit.was_interrupted = true;
                }
            }
            Event::ShuttingDown => self.on_shutdown(now),
            Event::Leftovers { has_work, has_sleeps } => {
                self.on_leftovers(now, has_work, has_sleeps);
            }
            Event::WorkFailed { status, is_shutting_down } => {
                self.on_work_failed(now, status, is_shutting_down);
            }
            Event::Gone => self.actions.push(Action::Release(self.ending(now))),
            Event::Tick => {
                self.resume_if_renewed(now);
                self.stop_if_due(now);
                self.report_wait_if_due(now);
                self.kill_if_due(now);
            }
        }

        core::mem::take(&mut self.actions)
    }

    /// Returns the latest grant.
    pub(super) const fn grant(&self) -> &Grant {
        &self.grant
    }

    /// Returns whether the command is running and has not been told to stop.
    pub(super) fn is_serving(&self) -> bool {
        self.stage == Stage::Running && self.sigterm_received_at.is_none()
    }

    /// Returns whether [`Event::Leftovers`] matters.
    pub(super) const fn watches_leftovers(&self) -> bool {
        self.wait.is_some()
    }

    /// Returns whether the lock is kept for the unfinished work of a command that has exited.
    pub(super) fn is_awaiting_work(&self) -> bool {
        self.stage == Stage::AwaitingWork
    }

    /// Returns when the processes get SIGKILL, unless an event changes that.
    pub(super) fn kill_at(&self) -> Duration {
        let latest = self.grant.kill_at().min(self.unit_deadline);
        match self.stage {
            Stage::Stopping { kill_at, .. } => kill_at.min(latest),
            Stage::Killing { since, .. } => since,
            _ => latest,
        }
    }

    /// Returns when a container gets SIGKILL that has outlived its client since `since`.
    pub(super) fn container_kill_at(&self, since: Duration) -> Duration {
        if self.is_revoked { since } else { self.kill_at().min(since + self.stop_grace) }
    }

    /// Returns when the tick after the one at `now` is due.
    pub(super) fn next_deadline(&self, now: Duration) -> Option<Duration> {
        let of_stage = match self.stage {
            Stage::GracePeriod { until } => Some(until),
            Stage::AwaitingWork => Some(now + WORK_POLL_INTERVAL),
            Stage::Killing { since, .. } if now < since + KILL_TIMEOUT => Some(now + KILL_INTERVAL),
            Stage::Killing { since, .. } => Some(since + STUCK_AFTER),
            _ => None,
        };
        let optional = [of_stage, self.grant_at_suspend.as_ref().map(Grant::stop_at)];
        let due = [self.grant.stop_at(), self.kill_at(), self.grant.deadline];
        due.into_iter().chain(optional.into_iter().flatten()).filter(|&at| at > now).min()
    }

    fn has_expired(&self, now: Duration) -> bool {
        self.is_revoked || now >= self.grant.deadline
    }

    fn failure(&self, now: Duration) -> String {
        let reason = match &self.failure {
            Some(reason) => reason,
            None if self.has_expired(now) => "this machine or process was suspended",
            None => "the renewal got no reply",
        };
        reason.to_owned()
    }

    /// Returns why the watchdog has asked the command to stop, if it has.
    fn cause(&self) -> Option<Cause> {
        match &self.stage {
            Stage::Running | Stage::GracePeriod { .. } | Stage::AwaitingWork => None,
            Stage::Expiring { reason, .. } => Some(Cause::Expiring(reason.clone())),
            Stage::Stopping { cause, .. } | Stage::Killing { cause, .. } => Some(cause.clone()),
        }
    }

    /// Forwards a signal, unless the command has received it too.
    fn on_signal(&mut self, now: Duration, signal: Signal, is_broadcast: bool, is_in_group: bool) {
        let is_termination = TERMINATION.contains(&signal);
        if is_termination {
            self.interrupt_wait(now, signal);
        }
        if signal == Signal::SIGTERM {
            self.on_sigterm(now, is_broadcast);
        }

        if self.exit.is_some() {
            if is_termination && !is_broadcast && matches!(self.stage, Stage::GracePeriod { .. }) {
                self.stage = Stage::GracePeriod { until: now };
            }
            return;
        }

        if is_broadcast && is_in_group {
            return;
        }

        if is_termination {
            self.forwarded.add(signal);
        }
        if signal == Signal::SIGTERM {
            // A shell script does not forward SIGTERM, and runs its trap only when its current
            // command has exited.
            self.actions.extend([Action::ResetTerminated, Action::Terminate]);
        } else {
            self.actions.push(Action::Forward(signal));
        }
    }

    /// Starts the period in which the other processes may stop, even if the first one exits.
    ///
    /// A wrapper such as `sh -c` dies of SIGTERM at once, while the program behind it saves its state.
    /// If the signal was broadcast, that exit is usually seen before the signal.
    fn on_sigterm(&mut self, now: Duration, is_broadcast: bool) {
        // A script that repeats the signal until `lock` exits must not postpone the kill indefinitely.
        if self.exit.is_some() && self.sigterm_received_at.is_some() {
            return;
        }
        self.sigterm_received_at = Some(now);
        self.stop_requested_at.get_or_insert(now);

        match self.stage {
            Stage::GracePeriod { until } if is_broadcast => self.begin_grace_period(until),
            Stage::Stopping { cause: Cause::Exited, ref mut kill_at } => {
                *kill_at = (now + self.stop_grace).max(*kill_at);
            }
            _ => {}
        }
    }

    /// Leaves the remaining processes alone, at least until `until`.
    fn begin_grace_period(&mut self, mut until: Duration) {
        // If all have had SIGTERM, they are saving their state already. A second one would abort many
        // programs, and the commands in a script's trap, so it comes only one grace period before the
        // kill. A signal to a process group proves less: it misses whatever runs under `timeout`.
        if self.is_unit_terminated {
            until = until.max(self.earliest_kill().saturating_sub(self.grant.grace));
        }
        self.stage = Stage::GracePeriod { until };
    }

    /// Returns the time before which the exit of the first process must not lead to SIGKILL.
    fn earliest_kill(&self) -> Duration {
        self.sigterm_received_at.map_or(Duration::ZERO, |received_at| received_at + self.stop_grace)
    }

    fn on_orphaned(&mut self, now: Duration, has_protected: bool) {
        if matches!(self.cause(), Some(Cause::Lost(_))) {
            return;
        }
        // A command that runs under sudo cannot be killed from here. sudo relays SIGTERM to it, so
        // allow time for that before killing sudo.
        let kill_at = if has_protected { now + self.grant.grace } else { now };
        self.stop(now, Cause::Lost("`lock` was killed".to_owned()), kill_at);
    }

    fn on_exit(&mut self, now: Duration, status: u8) {
        self.resume_if_renewed(now);
        let cause = match self.cause() {
            Some(cause) => cause,
            None if self.has_expired(now) => Cause::Lost(self.failure(now)),
            None => Cause::Exited,
        };

        match self.stage {
            // Leftover processes, such as a log compressor, get at least the grace period to finish.
            Stage::Running if cause == Cause::Exited && self.forwarded == SigSet::empty() => {
                self.begin_grace_period(now + self.grant.grace);
                self.wait = self.wait_after(now, status);
            }
            Stage::Running | Stage::Expiring { .. } => {
                self.stage = Stage::GracePeriod { until: now }
            }
            // The command may have started processes since its SIGTERM.
            _ => self.actions.push(Action::Terminate),
        }
        self.exit = Some(Exit { status, cause, was_interrupted: false, is_due_to_shutdown: false });
    }

    /// Returns the wait that follows the command's own exit with `status`, if any.
    fn wait_after(&self, now: Duration, status: u8) -> Option<Wait> {
        // Killing a job's own process is the way to cancel its run. A plain lock whose command has
        // failed may be running a service, which another machine should take over.
        let is_wanted = if self.is_job { !is_killed_on_request(status) } else { status == 0 };
        if !is_wanted || self.linger.limit.is_zero() {
            return None;
        }

        let Linger { limit, report_after } = self.linger;
        Some(Wait {
            grace_ends_at: now + self.grant.grace,
            ends_at: now.saturating_add(limit),
            report_at: Some(now + report_after),
            spares_daemons: self.is_job,
        })
    }

    fn on_shutdown(&mut self, now: Duration) {
        self.end_wait(now);
        if let Some(exit) = &mut self.exit {
            exit.is_due_to_shutdown = true;
        }
    }

    /// As under flock(1), the status of background work is normally ignored: scripts stop their own
    /// helpers with SIGTERM, and those may take long to exit.
    fn on_work_failed(&mut self, now: Duration, status: u8, is_shutting_down: bool) {
        let (Some(exit), Some(wait)) = (&mut self.exit, &mut self.wait) else { return };
        if is_shutting_down {
            exit.fail_with(status);
            self.on_shutdown(now);
        } else if status == KILLED && now >= wait.grace_ends_at {
            // This is how a run is cancelled once its command has exited.
            exit.fail_with(status);
            wait.spares_daemons = false;
            self.actions.push(Action::ReportKilledWork);
        }
    }

    fn on_leftovers(&mut self, now: Duration, has_work: bool, has_sleeps: bool) {
        // This cannot wait for the work to end, because that may be a logger whose pipe a `sleep` holds.
        if has_sleeps && self.wait.is_some_and(|wait| now >= wait.grace_ends_at) {
            self.actions.push(Action::KillSleeps);
        }

        match self.stage {
            Stage::GracePeriod { .. } if has_work && self.wait.is_some() => {
                self.stage = Stage::AwaitingWork;
            }
            // Nothing shows that the work has ended while the lock was held.
            Stage::AwaitingWork if !has_work && self.has_expired(now) => {
                self.stop(now, Cause::Lost(self.failure(now)), now);
            }
            // The daemons get the grace period too, because a tunnel may still be sending.
            Stage::AwaitingWork if !has_work => self.begin_grace_period(now + self.grant.grace),
            _ => {}
        }
    }

    /// Ends the wait because of a termination signal. If work is unfinished, so is the run.
    fn interrupt_wait(&mut self, now: Duration, signal: Signal) {
        if self.stage == Stage::AwaitingWork
            && let Some(exit) = &mut self.exit
        {
            exit.was_interrupted = true;
            exit.fail_with(exit_code(None, Some(signal as i32)));
        }
        self.end_wait(now);
    }

    /// Leaves unfinished work no more time than any other leftover.
    fn end_wait(&mut self, now: Duration) {
        self.wait = None;
        if self.stage == Stage::AwaitingWork {
            self.begin_grace_period(now + self.grant.grace);
        }
    }

    fn report_wait_if_due(&mut self, now: Duration) {
        if self.stage == Stage::AwaitingWork
            && let Some(wait) = &mut self.wait
            && wait.report_at.is_some_and(|at| now >= at)
        {
            wait.report_at = None;
            self.actions.push(Action::ReportWait);
        }
    }

    /// Forgets that the lock was about to expire, once it has been renewed and the command has
    /// outlived the grace period. A later exit is then the command's own, and it gets another
    /// SIGTERM before any SIGKILL.
    ///
    /// An exit within the grace period counts as a response to the SIGTERM, even with status 0: a
    /// job may only have saved its state.
    fn resume_if_renewed(&mut self, now: Duration) {
        if let Stage::Expiring { since, .. } = self.stage
            && now >= since + self.grant.grace
            && now < self.grant.stop_at()
            && !self.is_revoked
        {
            self.stage = Stage::Running;
            self.stop_requested_at = None;
            self.actions.push(Action::ResetTerminated);
        }
    }

    fn stop_if_due(&mut self, now: Duration) {
        if self.is_revoked {
            self.stop(now, Cause::Lost(self.failure(now)), now);
        }
        if let Some(grant) = &self.grant_at_suspend
            && now >= grant.stop_at()
        {
            let reason = "this process was suspended for too long".to_owned();
            self.stop(now, Cause::Lost(reason), grant.kill_at());
        }
        // A job is not moved, as it would have to start over.
        if self.grant.yields && !self.is_job {
            self.stop(now, Cause::Moved, now + self.stop_grace);
        }

        let is_expiring = now >= self.grant.stop_at();
        match self.stage {
            Stage::Running if is_expiring => {
                self.stage = Stage::Expiring { since: now, reason: self.failure(now) };
                self.request_stop(now);
            }
            Stage::GracePeriod { until } if is_expiring || now >= until => {
                if self.has_exited_unasked() {
                    if !is_expiring && self.wait.is_some_and(|wait| wait.spares_daemons) {
                        self.actions.extend([Action::KillSleeps, Action::SpareDaemons]);
                    }
                    self.actions.push(Action::ReportLeftovers);
                }
                let kill_at = until.max(now) + self.grant.grace;
                self.stop(now, Cause::Exited, kill_at.max(self.earliest_kill()));
            }
            Stage::AwaitingWork if self.wait.is_some_and(|wait| now >= wait.ends_at) => {
                if let Some(exit) = &mut self.exit {
                    exit.fail_with(TIMED_OUT);
                }
                self.actions.push(Action::ReportTimeout);
                self.stop(now, Cause::Exited, now + self.stop_grace);
            }
            Stage::AwaitingWork if is_expiring => {
                self.stop(now, Cause::Expiring(self.failure(now)), now + self.stop_grace);
            }
            _ => {}
        }
    }

    fn has_exited_unasked(&self) -> bool {
        let is_signalled = self.sigterm_received_at.is_some() || self.forwarded != SigSet::empty();
        let Some(exit) = &self.exit else { return false };
        exit.cause == Cause::Exited && !exit.was_interrupted && !is_signalled
    }

    /// Sends SIGTERM unless that has been done, and schedules SIGKILL for `at` at the latest.
    fn stop(&mut self, now: Duration, reason: Cause, at: Duration) {
        self.wait = None;
        // The command has exited, but it is this stop that ends its work.
        if self.stage == Stage::AwaitingWork
            && let Some(exit) = &mut self.exit
        {
            exit.cause = reason.clone();
        }

        match &mut self.stage {
            Stage::Running | Stage::GracePeriod { .. } | Stage::AwaitingWork => {
                self.stage = Stage::Stopping { cause: reason, kill_at: at };
                self.request_stop(now);
            }
            Stage::Expiring { .. } => self.stage = Stage::Stopping { cause: reason, kill_at: at },
            Stage::Stopping { cause, kill_at } => {
                cause.escalate(reason);
                *kill_at = at.min(*kill_at);
            }
            Stage::Killing { cause, .. } => cause.escalate(reason),
        }
    }

    fn request_stop(&mut self, now: Duration) {
        self.stop_requested_at.get_or_insert(now);
        self.actions.push(Action::Terminate);
    }

    fn begin_killing(&mut self, now: Duration) {
        // A command that gets no time at all has lost its lock, which `lock` reports as an error.
        if let Some(requested_at) = self.stop_requested_at
            && requested_at < self.kill_at()
        {
            self.actions.push(Action::ReportKill(self.kill_at() - requested_at));
        }

        let cause = self.cause().unwrap_or(Cause::Exited);
        self.stage = Stage::Killing { cause, since: now, has_reported: false, is_stuck: false };
    }

    fn kill_if_due(&mut self, now: Duration) {
        if now < self.kill_at() {
            return;
        }

        // This precedes every report, so that none can delay it.
        self.actions.push(Action::Kill);
        if !matches!(self.stage, Stage::Killing { .. }) {
            self.begin_killing(now);
        }

        let has_expired = self.has_expired(now);
        let Stage::Killing { since, has_reported, is_stuck, .. } = &mut self.stage else { return };
        if now < *since + KILL_TIMEOUT {
            return;
        }

        if has_expired {
            self.actions.push(Action::Abandon(self.ending(now)));
        } else if !*has_reported {
            *has_reported = true;
            self.actions.push(Action::ReportSurvivors);
        } else if !*is_stuck && now >= *since + STUCK_AFTER {
            *is_stuck = true;
            self.actions.push(Action::ReportStuck);
        }
    }

    fn ending(&self, now: Duration) -> Ending {
        let Some(Exit { status, cause, was_interrupted, is_due_to_shutdown }) = &self.exit else {
            return Ending::Lost { status: None, reason: self.failure(now) };
        };

        let was_killed = matches!(self.stage, Stage::Killing { .. });
        match cause {
            Cause::Expiring(reason) if !self.has_expired(now) && !was_killed => {
                Ending::Stopped { status: *status, reason: reason.clone() }
            }
            Cause::Expiring(reason) | Cause::Lost(reason) => {
                Ending::Lost { status: Some(*status), reason: reason.clone() }
            }
            Cause::Moved => Ending::Moved(*status),
            Cause::Exited if *was_interrupted => Ending::Signalled(*status),
            Cause::Exited if *is_due_to_shutdown => Ending::FailedAtShutdown(*status),
            Cause::Exited => Ending::Exited(*status),
        }
    }
}

/// Returns whether an exit status stands for a signal with which people end a process.
fn is_killed_on_request(status: u8) -> bool {
    let mut signals = TERMINATION.into_iter().chain([Signal::SIGKILL]);
    signals.any(|signal| status == exit_code(None, Some(signal as i32)))
}

#[cfg(test)]
mod tests;
