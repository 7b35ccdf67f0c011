//! Supervises a running command: forwards signals, stops the command when necessary, and classifies
//! its exit.

use core::time::Duration;
use ringrift_client::session::{Config, Grant, Status};
use rustix::process::{Pid, Signal};
use std::collections::HashSet;
use tokio::sync::mpsc::UnboundedReceiver;

use super::{Ending, Inbox, Warnings, tree};
use crate::system::clock::{Clock as _, MAX_SLEEP, SystemClock, Timer};
use crate::work::addresses::Addresses;
use crate::work::descendants::{self, exit_code};
use ringrift_proto::locks::MAX_TTL;
use ringrift_proto::time::format_duration;

/// How long a command may take to stop for `locks move` or a drain, unless `--grace` is given.
const MOVE_GRACE: Duration = Duration::from_secs(15);

/// How long a killed process may take to disappear before it is reported.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);

/// How often SIGKILL is repeated in that time, to catch processes that were being forked.
const KILL_INTERVAL: Duration = Duration::from_millis(10);

/// How long to wait for a termination signal after a job exits. A shutdown signals the processes of
/// a service one by one, so a job can exit just before the signal reaches `once`.
const SHUTDOWN_SKEW: Duration = Duration::from_millis(20);

pub(super) fn now() -> Duration {
    Duration::from_nanos(SystemClock.now().as_nanos())
}

/// Why the watchdog stopped the command.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Cause {
    /// The lock was about to expire. A renewal may still save it.
    Expiring(String),
    Moved,
    Lost(String),
}

/// The state at the moment when the command itself exited.
struct Exit {
    status: u8,
    cause: Option<Cause>,
    was_signalled: bool,
}

pub(super) struct Supervision {
    config: Config,
    timer: Timer,
    command: Pid,
    /// The process group of `lock`, in which the command started.
    group: nix::unistd::Pid,
    parent: u32,
    grant: Grant,
    is_revoked: bool,
    /// Why the latest renewal failed.
    failure: Option<String>,
    /// The grant at the time when `lock` was suspended, or `None` while it is running. Later
    /// renewals do not extend the command's deadlines.
    grant_at_suspend: Option<Grant>,
    cause: Option<Cause>,
    exit: Option<Exit>,
    /// The processes that have been sent SIGTERM. Many programs abort at the second one.
    terminated: HashSet<Pid>,
    /// When the watchdog asked the command to stop.
    stop_requested_at: Option<Duration>,
    has_forwarded_termination: bool,
    /// `lock` has received SIGTERM. Other signals do not always mean that the command should stop:
    /// many servers reload on SIGHUP.
    is_shutting_down: bool,
    /// When the processes that the command left behind get SIGTERM.
    terminate_at: Option<Duration>,
    /// When everything gets SIGKILL, whatever happens to the lock.
    kill_at: Option<Duration>,
    killing_since: Option<Duration>,
    /// When the deadlines were last checked.
    checked_at: Duration,
    has_reported_limit: bool,
    has_reported_margin: bool,
    has_reported_survivors: bool,
}

impl Supervision {
    pub(super) fn new(
        config: Config,
        grant: Grant,
        timer: Timer,
        command: Pid,
        group: nix::unistd::Pid,
        parent: u32,
    ) -> Self {
        Self {
            config,
            timer,
            command,
            group,
            parent,
            grant,
            is_revoked: false,
            failure: None,
            grant_at_suspend: None,
            cause: None,
            exit: None,
            terminated: HashSet::new(),
            stop_requested_at: None,
            has_forwarded_termination: false,
            is_shutting_down: false,
            terminate_at: None,
            kill_at: None,
            killing_since: None,
            checked_at: Duration::ZERO,
            has_reported_limit: false,
            has_reported_margin: false,
            has_reported_survivors: false,
        }
    }

    /// Runs until every process has exited, or the lock is lost and some cannot be killed. Returns
    /// how the command ended, and whether processes survive.
    pub(super) async fn run(
        &mut self,
        addresses: &mut Addresses,
        inbox: &mut Inbox,
        statuses: &mut UnboundedReceiver<Status>,
        warnings: &Warnings,
    ) -> (Ending, bool) {
        let mut status = None;
        loop {
            self.checked_at = now();
            inbox.receive();
            self.grant_at_suspend = tree::is_stopped(self.parent)
                .then(|| self.grant_at_suspend.take().unwrap_or_else(|| self.grant.clone()));
            while let Some(status) = status.take().or_else(|| statuses.try_recv().ok()) {
                self.apply(status);
            }
            self.report_limit(warnings);
            self.report_margin(warnings);
            self.withdraw_stop_request();

            let mut exit_status = None;
            let has_children = descendants::reap(|pid, wait| {
                if pid == self.command && self.exit.is_none() {
                    exit_status = Some(exit_code(wait.exit_status(), wait.terminating_signal()));
                }
            });
            if let Some(exit_status) = exit_status {
                self.record_exit(exit_status, inbox).await;
                continue;
            }
            if has_children {
                for (number, broadcast) in core::mem::take(&mut inbox.relayed) {
                    self.forward(number, broadcast);
                }
                self.enforce(inbox.is_open);
                if self.kill_if_due(warnings) {
                    return (self.ending(), true);
                }
            } else {
                return (self.ending(), false);
            }
            // A command that is stopping fails its health check, which must not count against this
            // machine.
            if self.is_serving() {
                addresses.hold(&self.grant);
                inbox.exchange_condition(addresses);
            } else {
                addresses.remove();
            }
            tokio::select! {
                () = inbox.wait() => {}
                () = addresses.changed() => {}
                Some(next) = statuses.recv() => status = Some(next),
                _ = self.timer.sleep(self.next_check()) => {}
            }
        }
    }

    /// Returns whether the command is running and has not been told to stop.
    const fn is_serving(&self) -> bool {
        self.exit.is_none() && self.stop_requested_at.is_none() && !self.is_shutting_down
    }

    fn apply(&mut self, status: Status) {
        match status {
            Status::Renewed(grant) => (self.grant, self.failure) = (grant, None),
            Status::Failed(reason) => self.failure = Some(reason),
            Status::Revoked(reason) => (self.is_revoked, self.failure) = (true, Some(reason)),
        }
    }

    fn has_expired(&self) -> bool {
        self.is_revoked || now() >= self.grant.deadline
    }

    fn failure(&self) -> String {
        self.failure.clone().unwrap_or_else(|| {
            let reason = if self.has_expired() {
                "this machine or process was suspended"
            } else {
                "the renewal got no reply"
            };
            reason.to_owned()
        })
    }

    async fn record_exit(&mut self, status: u8, inbox: &mut Inbox) {
        let cause = match self.cause.clone() {
            None if self.has_expired() => Some(Cause::Lost(self.failure())),
            cause => cause,
        };
        if self.config.job.is_some() && !inbox.is_terminating() {
            tokio::time::sleep(SHUTDOWN_SKEW).await;
            if self.grant_at_suspend.is_none() {
                inbox.flush().await;
            }
            inbox.receive();
        }
        let is_stopping = cause.is_some() || self.has_forwarded_termination;
        // Processes that the command leaves behind, such as a log compressor, get the grace period
        // to finish on their own.
        self.terminate_at = Some(if is_stopping { now() } else { now() + self.grant.grace });
        // SIGKILL to the process group kills the command and `lock` together.
        let was_signalled = inbox.is_terminating() || !inbox.is_open;
        self.exit = Some(Exit { status, cause, was_signalled });
    }

    /// Forwards a signal that `lock` has received, unless the command has received it too.
    fn forward(&mut self, number: i32, broadcast: bool) {
        let Some(signal) = Signal::from_named_raw(number) else { return };
        let is_termination =
            super::signals::TERMINATION.iter().any(|&other| other as i32 == number);
        if self.exit.is_some() {
            if is_termination && !broadcast {
                self.terminate_at = self.terminate_at.map(|_| now());
            }
            return;
        }
        self.is_shutting_down |= signal == Signal::TERM;
        // Some programs, such as timeout(1), move to a process group of their own.
        let command = nix::unistd::Pid::from_raw(self.command.as_raw_pid());
        if broadcast && nix::unistd::getpgid(Some(command)) == Ok(self.group) {
            return;
        }
        self.has_forwarded_termination |= is_termination;
        if signal == Signal::TERM {
            // A shell script does not forward SIGTERM, and runs its trap only when its current
            // command has exited.
            self.terminated.clear();
            self.terminate();
        } else {
            tree::signal(&[self.command], signal);
        }
    }

    /// Forgets that the lock was about to expire, once it has been renewed and the command has
    /// outlived the grace period. A later exit is then the command's own, and it gets another
    /// SIGTERM before any SIGKILL.
    ///
    /// An exit within the grace period counts as a response to the SIGTERM, even with status 0: a
    /// job may only have saved its state.
    fn withdraw_stop_request(&mut self) {
        let now = now();
        let is_safe = now < self.grant.stop_at()
            && !self.is_revoked
            && self.kill_at.is_none()
            && self.killing_since.is_none();
        let grace = self.grant.grace;
        if self.stop_requested_at.take_if(|at| is_safe && now >= *at + grace).is_some() {
            self.terminated.clear();
            self.cause.take_if(|cause| matches!(cause, Cause::Expiring(_)));
        }
    }

    /// Starts stopping the command if the lock's state or a deadline requires it.
    fn enforce(&mut self, is_parent_alive: bool) {
        let now = now();
        let grace = self.grant.grace;
        if self.is_revoked {
            self.stop(Cause::Lost(self.failure()), now);
        }
        if !is_parent_alive && !matches!(self.cause, Some(Cause::Lost(_))) {
            // A command that runs under sudo cannot be killed from here. sudo relays SIGTERM to it,
            // so allow time for that before killing sudo.
            let has_protected = processes().into_iter().any(tree::is_protected);
            let kill_at = if has_protected { now + grace } else { now };
            self.stop(Cause::Lost("`lock` was killed".to_owned()), kill_at);
        }
        if let Some(grant) = self.grant_at_suspend.as_ref().filter(|grant| now >= grant.stop_at()) {
            let reason = "this process was suspended for too long".to_owned();
            self.stop(Cause::Lost(reason), grant.kill_at());
        }
        // A job is not moved, because it would have to start over.
        if self.grant.yields && self.config.job.is_none() {
            self.stop(Cause::Moved, now + self.config.grace.unwrap_or(MOVE_GRACE));
        }
        if now >= self.grant.stop_at() {
            let expiring = Cause::Expiring(self.failure());
            self.cause.get_or_insert(expiring);
            self.request_stop();
        }
        if self.terminate_at.take_if(|at| now >= *at).is_some() {
            self.terminate();
            // A command that is being moved already has its own deadline.
            self.kill_at.get_or_insert(now + grace);
        }
    }

    /// Sends SIGTERM now and schedules SIGKILL.
    fn stop(&mut self, cause: Cause, kill_at: Duration) {
        self.kill_at = Some(self.kill_at.map_or(kill_at, |earlier| earlier.min(kill_at)));
        self.request_stop();
        if matches!(
            (&self.cause, &cause),
            (None | Some(Cause::Expiring(_)), _) | (Some(Cause::Moved), Cause::Lost(_))
        ) {
            self.cause = Some(cause);
        }
    }

    fn request_stop(&mut self) {
        if self.stop_requested_at.is_none() {
            self.stop_requested_at = Some(now());
            self.terminate();
        }
    }

    fn terminate(&mut self) {
        let mut targets = processes();
        targets.retain(|&pid| self.terminated.insert(pid));
        tree::signal(&targets, Signal::TERM);
        // Resume any suspended process, so that it can act on the SIGTERM.
        targets.retain(|pid| tree::is_stopped(pid.as_raw_pid().cast_unsigned()));
        tree::signal(&targets, Signal::CONT);
    }

    /// Kills all processes once the kill time has passed. Returns whether to give up on those that
    /// survive.
    fn kill_if_due(&mut self, warnings: &Warnings) -> bool {
        let now = now();
        if now >= self.grant.kill_at() || self.kill_at.is_some_and(|at| now >= at) {
            self.killing_since.get_or_insert(now);
        }
        let Some(since) = self.killing_since else { return false };
        let survivors = processes();
        tree::signal(&survivors, Signal::KILL);
        if now < since + KILL_TIMEOUT || survivors.is_empty() {
            return false;
        }
        let (name, has_expired) = (&self.config.name, self.has_expired());
        if has_expired {
            warnings.print(format!(
                "cannot kill {}, which is still running although the lock {name} has been lost",
                tree::describe(&survivors)
            ));
        } else if !core::mem::replace(&mut self.has_reported_survivors, true) {
            warnings.print(format!(
                "cannot kill {}; keeping the lock {name} for as long as it runs",
                tree::describe(&survivors)
            ));
        }
        has_expired
    }

    fn ending(&self) -> Ending {
        let Some(Exit { status, cause, was_signalled }) = &self.exit else {
            return Ending::Lost { status: None, reason: self.failure() };
        };
        match cause {
            Some(Cause::Expiring(reason))
                if !self.has_expired() && self.killing_since.is_none() =>
            {
                Ending::Stopped { status: *status, reason: reason.clone() }
            }
            Some(Cause::Expiring(reason) | Cause::Lost(reason)) => {
                Ending::Lost { status: Some(*status), reason: reason.clone() }
            }
            Some(Cause::Moved) => Ending::Moved(*status),
            None if *was_signalled => Ending::Signalled(*status),
            None => Ending::Exited(*status),
        }
    }

    /// Returns the time until the next deadline.
    fn next_check(&self) -> Duration {
        let now = now();
        if self.killing_since.is_some_and(|since| now < since + KILL_TIMEOUT) {
            return KILL_INTERVAL;
        }
        let Self { grant, grant_at_suspend, terminate_at, kill_at, .. } = self;
        let optional = [grant_at_suspend.as_ref().map(Grant::stop_at), *terminate_at, *kill_at];
        let due = [grant.stop_at(), grant.kill_at(), grant.deadline];
        let due = due.into_iter().chain(optional.into_iter().flatten());
        due.filter(|&at| at > self.checked_at)
            .map(|at| at.saturating_sub(now))
            .fold(MAX_SLEEP, Duration::min)
    }

    /// Warns once if the cluster cannot provide the TTL or the grace period that the user asked
    /// for.
    fn report_limit(&mut self, warnings: &Warnings) {
        let Grant { ttl, grace, limited_by: Some(node), .. } = &self.grant else { return };
        let is_short = self.config.ttl.is_some_and(|requested| *ttl < requested)
            || self.config.grace.is_some_and(|requested| *grace < requested);
        if is_short && !core::mem::replace(&mut self.has_reported_limit, true) {
            warnings.print(format!(
                "the TTL of {} is limited to {} and its grace period to {}, because {node} runs ringrift-p2p 0.2.0",
                self.config.name,
                format_duration(*ttl),
                format_duration(*grace),
            ));
        }
    }

    /// Warns once if the grace period leaves too little of the TTL for a failover.
    fn report_margin(&mut self, warnings: &Warnings) {
        if !self.grant.grace_leaves_no_margin(&self.config)
            || core::mem::replace(&mut self.has_reported_margin, true)
        {
            return;
        }
        let Grant { ttl, grace, max_outage, .. } = self.grant;
        let remedy = if ttl >= MAX_TTL { "shorten --grace" } else { "raise or omit --ttl" };
        warnings.print(format!(
            "with a TTL of {} and a grace period of {}, {} tolerates an outage of only {}, so a leader failure may stop the command; {remedy}",
            format_duration(ttl),
            format_duration(grace),
            self.config.name,
            format_duration(max_outage),
        ));
    }
}

fn processes() -> Vec<Pid> {
    tree::with_descendants(descendants::children())
}
