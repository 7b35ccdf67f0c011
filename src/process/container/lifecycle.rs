//! Decides how a container is signalled, and when it counts as stopped.
//!
//! This is a pure state machine: [`Event`]s and the time go in, and [`Action`]s come out.
//! [`controller`](super::controller) connects it to the clock and to Docker's client.
//!
//! 1. At most one [`Request`] is in progress. None is between the client's exit and [`Event::Stop`], or
//!    after the last action.
//! 2. While the client runs, a container that stops on SIGTERM gets that signal only through the client,
//!    unless the client does not forward signals.
//! 3. A stop is confirmed only by Docker, or by the kernel if Docker cannot start the container again.

use core::time::Duration;
use nix::sys::signal::Signal;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::WORK_TIMEOUT;
use super::command_line::AttachedRun;
use super::request::{Details, Request, State, StopSignal, parse_listing};
use crate::process::descendants::exit_code;

/// How long to wait before each look for the running container. A short job has ended by the first.
const INSPECT_INTERVAL: Duration = Duration::from_millis(500);

/// How long to retry a daemon that refuses, unless the client has lost it too. Its containers have
/// normally stopped with it.
const RESTART_TIMEOUT: Duration = Duration::from_secs(5);

/// If the daemon refuses so soon after the command's start, it has refused the command too.
const STARTUP_PERIOD: Duration = Duration::from_secs(2);

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A signal that is this recent when the client is killed may not have reached the container.
const DELIVERY_TIME: Duration = Duration::from_millis(100);

/// The status with which the client exits if it loses the daemon, or cannot start the container.
const CLIENT_FAILURE: u8 = 125;

#[derive(Clone, Debug)]
pub(super) enum Event {
    /// The command is told to stop. If [`Lifecycle::needs_sigterm`], the client gets SIGTERM.
    StopRequested,
    /// The next request to stop counts as a new one.
    StopReset,
    /// The client has exited with this status, or has died of a signal.
    ClientExited(Option<u8>),
    /// No process of the command is left. Docker has `timeout` to confirm the stop, but at least
    /// [`WORK_TIMEOUT`] after the grace period.
    Stop {
        timeout: Duration,
    },
    GracePeriodEnded,
    /// The request in progress has succeeded with this output, or has failed.
    Reply(Option<String>),
    /// Starts the request that is due. `is_cgroup_empty` is set if the cgroup of [`Action::FindCgroup`]
    /// was found, and has no process now.
    Tick {
        is_cgroup_empty: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Start(Request),
    /// Abandon the request in progress.
    Cancel,
    /// Look up the cgroup of the container with this first process.
    FindCgroup {
        id: String,
        pid: i32,
    },
    /// Warn that this container has been killed, after this signal if one is known.
    ReportKill {
        id: String,
        after: Option<StopSignal>,
    },
    /// The container has stopped. This is the last action.
    Confirm,
    /// The container may still be running. This is the last action.
    GiveUp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The client runs. Its container is inspected once, and signalled on request.
    Attached,
    /// The client has exited, but other processes of the command may remain.
    ClientGone,
    /// Each container with the label gets its stop signal, and is waited for.
    Stopping {
        deadline: Duration,
    },
    /// Each is killed.
    Killing {
        deadline: Duration,
    },
    Finished,
}

#[derive(Debug)]
pub(super) struct Lifecycle {
    run: AttachedRun,
    started_at: Duration,
    stage: Stage,
    /// The request in progress, and when it began.
    request: Option<(Request, Duration)>,
    /// No request begins before this time.
    resume_at: Duration,
    /// The client's container, once it has been seen running.
    own_id: Option<String>,
    stop_signals: BTreeMap<String, StopSignal>,
    /// The containers that have had their stop signal from [`Request::Signal`]. Many programs abort at
    /// the second.
    signalled: BTreeSet<String>,
    is_stop_requested: bool,
    /// The latest signal that has been sent, whether or not it has arrived yet.
    last_signal: Option<StopSignal>,
    stop_requested_at: Duration,
    /// The client's exit status, unless it has died of a signal.
    client_status: Option<u8>,
    /// Whether a daemon that refuses is waited for beyond [`RESTART_TIMEOUT`].
    awaits_daemon: bool,
    /// When the daemon began to refuse, if it has refused the latest listing.
    refusing_since: Option<Duration>,
    /// The containers of the latest listing that have yet to be dealt with.
    remaining: VecDeque<(String, State)>,
    /// Whether a request about one of the listed containers has failed.
    needs_new_listing: bool,
    actions: Vec<Action>,
}

impl Lifecycle {
    pub(super) const fn new(run: AttachedRun, started_at: Duration) -> Self {
        Self {
            run,
            started_at,
            stage: Stage::Attached,
            request: None,
            resume_at: started_at.saturating_add(INSPECT_INTERVAL),
            own_id: None,
            stop_signals: BTreeMap::new(),
            signalled: BTreeSet::new(),
            is_stop_requested: false,
            last_signal: None,
            stop_requested_at: Duration::ZERO,
            client_status: None,
            awaits_daemon: false,
            refusing_since: None,
            remaining: VecDeque::new(),
            needs_new_listing: false,
            actions: Vec::new(),
        }
    }

    pub(super) fn handle(&mut self, now: Duration, event: Event) -> Vec<Action> {
        match event {
            Event::StopRequested => self.on_stop_requested(now),
            Event::StopReset if self.stage == Stage::Attached => {
                self.is_stop_requested = false;
                self.signalled.clear();
            }
            Event::ClientExited(status) => self.on_client_exit(now, status),
            Event::Stop { timeout } => {
                // With `live-restore`, a container outlives its daemon. The leader cannot wait for that.
                self.awaits_daemon = self.has_lost_daemon() && timeout > RESTART_TIMEOUT;
                self.enter(Stage::Stopping { deadline: now + timeout }, now);
            }
            Event::GracePeriodEnded => {
                if let Stage::Stopping { deadline } = self.stage {
                    self.enter(Stage::Killing { deadline: deadline.max(now + WORK_TIMEOUT) }, now);
                }
            }
            Event::Reply(reply) => self.on_reply(now, reply),
            Event::Tick { is_cgroup_empty } => self.on_tick(now, is_cgroup_empty),
            Event::StopReset => {}
        }

        core::mem::take(&mut self.actions)
    }

    /// Returns whether the command's processes are to get SIGTERM, as any other command's do.
    pub(super) fn needs_sigterm(&self) -> bool {
        if self.stage != Stage::Attached {
            return true;
        }
        match self.own_id.as_ref().and_then(|id| self.stop_signals.get(id)) {
            Some(signal) => signal.is_sigterm() && self.run.forwards_signals,
            None => true,
        }
    }

    pub(super) const fn last_signal(&self) -> Option<&StopSignal> {
        self.last_signal.as_ref()
    }

    /// Returns the client's exit status, as it would be if SIGTERM had been the stop signal.
    pub(super) fn status_after_sigterm(&self, status: u8) -> u8 {
        match self.last_signal.as_ref().and_then(StopSignal::number) {
            Some(number) if status == exit_code(None, Some(number)) => {
                exit_code(None, Some(Signal::SIGTERM as i32))
            }
            _ => status,
        }
    }

    /// Returns when a tick would start a request, unless an event changes that.
    pub(super) fn next_deadline(&self) -> Option<Duration> {
        if self.request.is_some() {
            return None;
        }
        self.next_request().map(|_| self.resume_at)
    }

    fn has_lost_daemon(&self) -> bool {
        self.client_status == Some(CLIENT_FAILURE)
    }

    /// Returns whether a container without processes stays that way. It is also without them for a moment
    /// of `docker restart`, at which a client without `--rm` exits.
    fn cannot_start_again(&self) -> bool {
        let is_daemon_down = self.has_lost_daemon() || self.refusing_since.is_some();
        let is_removed = self.run.removes_container && self.client_status.is_some();
        self.run.restart_conflict().is_none() && (is_daemon_down || is_removed)
    }

    fn enter(&mut self, stage: Stage, now: Duration) {
        if self.request.take().is_some() {
            self.actions.push(Action::Cancel);
        }
        self.stage = stage;
        self.resume_at = now;
        self.refusing_since = None;
        self.remaining.clear();
    }

    fn finish(&mut self, now: Duration, action: Action) {
        self.enter(Stage::Finished, now);
        self.actions.push(action);
    }

    fn report_kill(&mut self, id: String) {
        self.actions.push(Action::ReportKill { id, after: self.last_signal.clone() });
    }

    fn on_stop_requested(&mut self, now: Duration) {
        if self.stage != Stage::Attached || self.is_stop_requested {
            return;
        }
        self.is_stop_requested = true;
        self.stop_requested_at = now;
        self.resume_at = now;
        if self.needs_sigterm() && self.run.forwards_signals {
            self.last_signal = Some(StopSignal::default());
        }
    }

    fn on_client_exit(&mut self, now: Duration, status: Option<u8>) {
        let was_killed_at_once = status.is_none() && now < self.stop_requested_at + DELIVERY_TIME;
        if was_killed_at_once && self.signalled.is_empty() {
            self.last_signal = None;
        }

        self.client_status = status;
        self.enter(Stage::ClientGone, now);
    }

    fn on_tick(&mut self, now: Duration, is_cgroup_empty: bool) {
        match self.stage {
            // Asking Docker would start a stopped daemon again, through its socket.
            Stage::Stopping { .. } | Stage::Killing { .. }
                if is_cgroup_empty && self.cannot_start_again() =>
            {
                // The processes die before Docker replies.
                if let Some((Request::Kill(id) | Request::ForceStop(id), _)) = self.request.clone()
                {
                    self.report_kill(id);
                }
                return self.finish(now, Action::Confirm);
            }
            Stage::Killing { deadline } if now >= deadline => {
                return self.finish(now, Action::GiveUp);
            }
            _ => {}
        }

        if self.request.is_none()
            && now >= self.resume_at
            && let Some(request) = self.next_request()
        {
            self.start(now, request);
        }
    }

    fn start(&mut self, now: Duration, request: Request) {
        match &request {
            Request::Signal(_, signal) => self.last_signal = Some(signal.clone()),
            Request::Stop(id) => self.last_signal = self.stop_signals.get(id).cloned(),
            _ => {}
        }
        self.request = Some((request.clone(), now));
        self.actions.push(Action::Start(request));
    }

    fn next_request(&self) -> Option<Request> {
        match self.stage {
            Stage::Attached => self.next_attached_request(),
            Stage::Stopping { .. } | Stage::Killing { .. } => Some(self.next_stop_request()),
            Stage::ClientGone | Stage::Finished => None,
        }
    }

    /// The image cannot tell the stop signal in advance, because `docker run` may have to pull it.
    fn next_attached_request(&self) -> Option<Request> {
        let Some(id) = self.own_id.clone() else { return Some(Request::Find) };
        let Some(signal) = self.stop_signals.get(&id) else { return Some(Request::Inspect(id)) };

        // Clients differ in which signals they forward. Left alone, each passes on the container's last
        // output and its exit status.
        if self.is_stop_requested && !self.needs_sigterm() && !self.signalled.contains(&id) {
            return Some(Request::Signal(id, signal.clone()));
        }
        None
    }

    fn next_stop_request(&self) -> Request {
        let Some((id, state)) = self.remaining.front().cloned() else { return Request::List };
        match state {
            // The client's request to start it may still be on its way.
            State::Created => Request::Remove(id),
            State::Exited | State::Removed => Request::Stop(id),
            State::Running if matches!(self.stage, Stage::Killing { .. }) => Request::Kill(id),
            State::Running if self.signalled.contains(&id) => Request::Wait(id),
            State::Running => match self.stop_signals.get(&id) {
                Some(signal) => Request::Signal(id, signal.clone()),
                None => Request::Inspect(id),
            },
        }
    }

    fn on_reply(&mut self, now: Duration, reply: Option<String>) {
        let Some((request, began_at)) = self.request.take() else { return };
        if self.stage == Stage::Attached {
            return self.on_attached_reply(now, request, reply);
        }

        match (request, reply) {
            (Request::List, Some(listing)) => self.on_listing(now, &listing),
            (Request::List, None) => self.on_refusal(now, began_at),
            (Request::Inspect(id), reply) => {
                let details = reply.as_deref().and_then(Details::parse);
                let signal = details.map(|details| details.stop_signal).unwrap_or_default();
                self.stop_signals.insert(id, signal);
            }
            (Request::Signal(id, _), Some(_)) => {
                self.signalled.insert(id);
            }
            // Only this makes Podman notice that the container's processes have been killed already.
            (Request::Kill(id), None) => self.start(now, Request::ForceStop(id)),
            (Request::Kill(id) | Request::ForceStop(id), Some(_)) => {
                self.report_kill(id);
                self.finish_container(now);
            }
            (_, reply) => {
                self.needs_new_listing |= reply.is_none();
                self.finish_container(now);
            }
        }
    }

    fn on_attached_reply(&mut self, now: Duration, request: Request, reply: Option<String>) {
        let has_progressed = match (request, reply) {
            (Request::Find, Some(listing)) => {
                let mut containers = parse_listing(&listing).into_iter();
                let running = containers.find(|(_, state)| *state == State::Running);
                self.own_id = running.map(|(id, _)| id);
                self.own_id.is_some()
            }
            (Request::Inspect(id), Some(reply))
                if let Some(Details { pid, stop_signal }) = Details::parse(&reply) =>
            {
                self.stop_signals.insert(id.clone(), stop_signal);
                self.actions.push(Action::FindCgroup { id, pid });
                true
            }
            (Request::Signal(id, _), Some(_)) => self.signalled.insert(id),
            _ => false,
        };

        if !has_progressed {
            self.resume_at = now + INSPECT_INTERVAL;
        }
    }

    fn on_listing(&mut self, now: Duration, listing: &str) {
        self.refusing_since = None;
        self.needs_new_listing = false;

        let is_killing = matches!(self.stage, Stage::Killing { .. });
        for (age, (id, state)) in parse_listing(listing).into_iter().enumerate() {
            let needs_request = match state {
                State::Created | State::Running => true,
                // The newest may be in the middle of `docker restart`, for which `docker stop` waits.
                State::Exited => age == 0 && !is_killing,
                State::Removed => false,
            };
            if needs_request {
                self.remaining.push_back((id, state));
            }
        }

        if self.remaining.is_empty() {
            self.finish(now, Action::Confirm);
        }
    }

    /// Handles the failure of a listing that began at `began_at`.
    fn on_refusal(&mut self, now: Duration, began_at: Duration) {
        if self.own_id.is_none() && began_at < self.started_at + STARTUP_PERIOD {
            return self.finish(now, Action::Confirm);
        }

        let since = *self.refusing_since.get_or_insert(began_at);
        if !self.awaits_daemon && now >= since + RESTART_TIMEOUT {
            return self.finish(now, Action::GiveUp);
        }
        self.resume_at = now + RETRY_INTERVAL;
    }

    /// Moves on from the first of the remaining containers.
    fn finish_container(&mut self, now: Duration) {
        self.remaining.pop_front();
        if !self.remaining.is_empty() {
            return;
        }

        if self.needs_new_listing {
            self.resume_at = now + RETRY_INTERVAL;
        } else {
            self.finish(now, Action::Confirm);
        }
    }
}

#[cfg(test)]
mod tests;
