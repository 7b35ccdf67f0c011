//! The lock requests of this node's clients, which are retransmitted until a leader responds.
//!
//! No lock depends on anything that the node keeps between requests, so it can restart while its
//! clients hold locks.

use core::time::Duration;
use ringrift_wire::{
    Caller, Candidate, JobRequest, LAST_RANK, LockName, LockOp, LockRequest, LockResult, Message,
    NodeId, ServiceRequest,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::interruptions::Interruptions;
use super::placement::RecentFailures;
use super::{MAX_PENDING, MAX_TTL, MAX_WAIT, from_millis, millis};
use crate::time::Instant;

/// The retransmission interval while a client is waiting. It bounds how long a holder needs to
/// recover from an outage.
pub const RETRANSMIT_INTERVAL: Duration = Duration::from_millis(200);

/// The retransmission interval of a request that is queued at the leader. It bounds how long a lock
/// stays unused if its grant was lost on the way.
const QUEUED_RETRANSMIT_INTERVAL: Duration = Duration::from_secs(2);

/// A request that would queue is sent only if the leader has been heard within this time, which
/// spans one retransmission of a queued request. A node that can send but not receive would
/// otherwise be granted locks, and keep them alive with its retransmissions, without ever knowing.
const MAX_SILENCE: Duration = Duration::from_secs(3);

/// The retransmission interval grows by [`RETRANSMIT_INTERVAL`] for each `BACKOFF_STEP`
/// outstanding requests, so that a burst is not retransmitted faster than a busy leader can
/// respond. Renewals are exempt.
const BACKOFF_STEP: usize = 128;

/// The retransmission interval of a release whose client has given up.
const DETACHED_RETRANSMIT_INTERVAL: Duration = Duration::from_secs(1);

/// How long a drained or removed node holds back the request for a job, so that another machine
/// gets it.
const JOB_DELAY: Duration = Duration::from_secs(3);

/// A client's request for the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockCommand {
    pub lock: LockName,
    pub attempt: u64,
    /// For a renewal, the last term that the client saw while it held the lock. If the leader's
    /// term differs, the client is notified and must confirm that it still holds the lock.
    pub term: Option<u64>,
    pub op: LockOp,
    /// The local user, if the command starts a job or reports its outcome.
    pub caller: Option<Caller>,
    /// Set if the lock guards a service.
    pub candidate: Option<Candidate>,
    /// Whether the client's last grant arrived too late to be used. See [`LockOp::Reacquire`].
    pub is_late: bool,
    /// How long to keep trying to reach a leader, in addition to the time that the operation may
    /// wait in the leader's queue.
    pub timeout: Duration,
}

/// The leader that requests are sent to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target {
    pub leader: NodeId,
    pub term: u64,
    /// Whether this node is known to be the leader now. If not, it is the last known leader.
    /// Requests are sent to it anyway, because after a local network outage that is faster than
    /// waiting to rediscover it.
    pub is_current: bool,
    /// When this node last received a datagram from the leader.
    pub heard_at: Option<Instant>,
}

impl Target {
    fn is_heard(&self, now: Instant) -> bool {
        self.heard_at.is_some_and(|heard_at| now < heard_at + MAX_SILENCE)
    }
}

/// Whether this node should be given work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Availability {
    #[default]
    Available,
    /// An operator has removed the node. It gets a lock or a job only if no other node wants it.
    Removed,
    /// Like `Removed`, and its holders also yield to other nodes.
    Drained,
}

/// Why a command failed without a result from the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// Too many commands are outstanding.
    TooBusy,
    /// The command timed out. `leader` is the current leader, if one is known.
    TimedOut { leader: Option<NodeId> },
}

/// The outcome of a command: the leader's term and its result. The result is `None` if that term
/// differs from the command's.
pub type CommandResult = Result<(u64, Option<LockResult>), Failure>;

/// An action that the node must perform for its requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Send a request to the leader.
    Send(Message),
    /// Find out whether the leader can be heard.
    Probe,
    /// Reply to a command.
    Reply { command_id: u64, result: CommandResult },
}

#[derive(Clone, Debug)]
struct PendingRequest {
    command: LockCommand,
    received_at: Instant,
    /// When the client's request times out; `None` once it has. Only a release is retransmitted
    /// after that.
    reply_deadline: Option<Instant>,
    /// When to send the request next.
    send_at: Instant,
    /// Whether the current leader has queued the request.
    is_queued: bool,
    /// Whether a later acquire of the same attempt has taken this one's place in the queue.
    is_replaced: bool,
}

/// The outstanding lock requests of one node. They are indexed so that handling one does not visit
/// the others.
#[derive(Clone, Debug)]
pub(super) struct Requests {
    /// Added to a command's ID to form the ID of its request, so that a response to an earlier
    /// process of this node does not match.
    first_id: u64,
    pending: BTreeMap<u64, PendingRequest>,
    /// The lock, attempt ID and command ID of each request.
    attempts: BTreeSet<(LockName, u64, u64)>,
    /// When each request is next retransmitted or times out.
    schedule: BTreeSet<(Instant, u64)>,
    /// The number of requests that are queued at the leader.
    queued_count: usize,
    /// The requests that are held back until the leader is heard.
    held_back: BTreeSet<u64>,
    target: Option<Target>,
    availability: Availability,
    failures: RecentFailures,
    pub(super) interruptions: Interruptions,
    actions: VecDeque<Action>,
}

impl Requests {
    /// Creates an empty request table for the process `nonce`.
    pub(super) fn new(nonce: u64) -> Self {
        Self {
            first_id: nonce,
            pending: BTreeMap::new(),
            attempts: BTreeSet::new(),
            schedule: BTreeSet::new(),
            queued_count: 0,
            held_back: BTreeSet::new(),
            target: None,
            availability: Availability::Available,
            failures: RecentFailures::new(),
            interruptions: Interruptions::default(),
            actions: VecDeque::new(),
        }
    }

    pub(super) fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Returns when [`Requests::tick`] is due.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.schedule.first().map(|&(due_at, _)| due_at)
    }

    fn insert(&mut self, command_id: u64, pending: PendingRequest) {
        self.attempts.insert((pending.command.lock, pending.command.attempt, command_id));
        self.schedule.insert((pending.due_at(), command_id));
        self.queued_count += usize::from(pending.is_queued);
        self.pending.insert(command_id, pending);
    }

    fn remove(&mut self, command_id: u64) -> Option<PendingRequest> {
        let pending = self.pending.remove(&command_id)?;
        self.attempts.remove(&(pending.command.lock, pending.command.attempt, command_id));
        self.schedule.remove(&(pending.due_at(), command_id));
        self.queued_count -= usize::from(pending.is_queued);
        self.held_back.remove(&command_id);
        Some(pending)
    }

    /// Replies to a command, unless its client has given up.
    fn reply(&mut self, command_id: u64, pending: &PendingRequest, result: CommandResult) {
        if pending.reply_deadline.is_some() {
            self.actions.push_back(Action::Reply { command_id, result });
        }
    }

    /// Accepts a command, or fails it if too many are outstanding.
    pub(super) fn submit(&mut self, now: Instant, command_id: u64, mut command: LockCommand) {
        if let Some(candidate) = &mut command.candidate {
            self.failures.apply(now, command.lock, command.op, candidate);
            if self.interruptions.is_lapsing(now, command.lock, command.attempt) {
                candidate.addresses = candidate.addresses.marked_lapsing();
            }
        }

        self.supersede(&command);
        if self.pending.len() >= MAX_PENDING {
            return self
                .actions
                .push_back(Action::Reply { command_id, result: Err(Failure::TooBusy) });
        }

        let pending = PendingRequest {
            command,
            received_at: now,
            reply_deadline: Some(now + command.time_limit()),
            send_at: now,
            is_queued: false,
            is_replaced: false,
        };
        self.insert(command_id, pending);
    }

    /// Drops the requests of the same attempt that `command` makes obsolete.
    fn supersede(&mut self, command: &LockCommand) {
        let LockCommand { lock, attempt, op, .. } = *command;
        if !matches!(op, LockOp::Acquire { .. } | LockOp::Release { .. } | LockOp::Withdraw) {
            return;
        }

        let term = self.target.map_or(0, |target| target.term);
        let same_attempt = self.attempts.range((lock, attempt, 0)..=(lock, attempt, u64::MAX));
        for command_id in same_attempt.map(|&(.., command_id)| command_id).collect::<Vec<_>>() {
            let Some(mut earlier) = self.remove(command_id) else { continue };
            let is_obsolete = match (earlier.command.op, op) {
                // A candidate's earlier request has outdated health, so it must not be resent.
                (LockOp::Acquire { .. }, LockOp::Acquire { .. }) if command.candidate.is_none() => {
                    earlier.is_replaced = true;
                    false
                }
                (LockOp::Acquire { .. }, _) => true,
                (LockOp::Renew { report: None, .. }, LockOp::Release { .. }) => true,
                (LockOp::Release { report }, LockOp::Release { report: later_report }) => {
                    earlier.reply_deadline.is_none() && (report.is_none() || later_report.is_some())
                }
                // A client may reuse an attempt ID. A retransmission of its earlier release must
                // not free the lock that it acquires next.
                (LockOp::Release { .. }, LockOp::Acquire { .. }) => true,
                _ => false,
            };

            if is_obsolete {
                self.reply(command_id, &earlier, Ok((term, Some(LockResult::Free))));
            } else {
                self.insert(command_id, earlier);
            }
        }
    }

    /// Handles the response to the request `id`.
    pub(super) fn on_response(&mut self, now: Instant, term: u64, id: u64, result: LockResult) {
        let command_id = id.wrapping_sub(self.first_id);
        let Some(mut pending) = self.remove(command_id) else { return };
        if result != LockResult::Queued {
            self.interruptions.on_response(now, pending.received_at, &pending.command, &result);
            return self.reply(command_id, &pending, Ok((term, Some(result))));
        }
        // Ignore an earlier leader, whose queue no longer exists.
        if self.target.is_some_and(|target| target.term <= term) {
            pending.is_queued = true;
            pending.send_at = now + self.retransmit_interval(&pending);
        }
        self.insert(command_id, pending);
    }

    /// Sends the requests that are due to `target`, and fails the commands that have timed out.
    pub(super) fn tick(
        &mut self,
        now: Instant,
        target: Option<Target>,
        availability: Availability,
    ) {
        // Resend everything when the leader changes or becomes reachable again, because a new
        // leader has an empty queue. Do the same when the rank of this node's waiters changes.
        let identity =
            |target: Option<Target>| target.map(|target| Target { heard_at: None, ..target });
        let should_resend = (identity(target), availability)
            != (identity(self.target), self.availability)
            && target.is_some_and(|target| target.is_current);
        (self.target, self.availability) = (target, availability);

        let resumed = match target.is_some_and(|target| target.is_heard(now)) {
            true => core::mem::take(&mut self.held_back),
            false => BTreeSet::new(),
        };
        let mut due: Vec<u64> = match should_resend {
            true => self.pending.keys().copied().collect(),
            false => {
                self.schedule.range(..=(now, u64::MAX)).map(|&(_, command_id)| command_id).collect()
            }
        };
        due.extend(&resumed);
        due.sort_unstable();
        due.dedup();

        for command_id in due {
            let Some(mut pending) = self.remove(command_id) else { continue };
            if should_resend || resumed.contains(&command_id) {
                (pending.send_at, pending.is_queued) = (now, false);
            }
            if self.advance(now, command_id, &mut pending) {
                self.insert(command_id, pending);
            }
        }
    }

    /// Times out or sends a request. Returns whether it is still outstanding.
    fn advance(&mut self, now: Instant, command_id: u64, pending: &mut PendingRequest) -> bool {
        if pending.reply_deadline.is_some_and(|reply_deadline| reply_deadline <= now) {
            let leader = self.target.filter(|target| target.is_current).map(|target| target.leader);
            self.reply(command_id, pending, Err(Failure::TimedOut { leader }));
            pending.reply_deadline = None;
        }

        // Keep retransmitting a release after its client has given up. Without it the run would be
        // repeated, and the lock would stay blocked for its TTL.
        let is_release = matches!(pending.command.op, LockOp::Release { .. });
        if pending.reply_deadline.is_none() && !(is_release && now < pending.received_at + MAX_TTL)
        {
            return false;
        }

        if self.availability != Availability::Available {
            pending.send_at =
                pending.send_at.max(pending.received_at + pending.command.job_delay());
        }
        if now < pending.send_at {
            return true;
        }

        pending.send_at = now + self.retransmit_interval(pending);
        let Some(target) = self.target.filter(|_| !(pending.is_queued && pending.is_replaced))
        else {
            return true;
        };

        if pending.command.term.is_some_and(|client_term| client_term != target.term) {
            // Only the current leader's term is a reason to end the command.
            if target.is_current {
                self.reply(command_id, pending, Ok((target.term, None)));
            }
            return !target.is_current;
        }

        if pending.command.may_queue() && !target.is_heard(now) {
            self.held_back.insert(command_id);
            pending.send_at = now + RETRANSMIT_INTERVAL;
            if self.actions.back() != Some(&Action::Probe) {
                self.actions.push_back(Action::Probe);
            }
            return true;
        }

        let id = self.first_id.wrapping_add(command_id);
        let message = pending.message(now, id, target.term, self.availability);
        self.actions.push_back(Action::Send(message));
        true
    }

    fn retransmit_interval(&self, pending: &PendingRequest) -> Duration {
        let in_flight = self.pending.len() - self.queued_count;
        match (pending.command.op, pending.reply_deadline) {
            (LockOp::Renew { .. }, _) => RETRANSMIT_INTERVAL,
            _ if pending.is_queued => queued_retransmit_interval(self.queued_count),
            (_, Some(_)) => RETRANSMIT_INTERVAL + backoff(in_flight),
            (_, None) => DETACHED_RETRANSMIT_INTERVAL + backoff(in_flight),
        }
    }
}

fn backoff(outstanding: usize) -> Duration {
    RETRANSMIT_INTERVAL * (outstanding / BACKOFF_STEP) as u32
}

/// Returns how often a node with `queued` waiting requests retransmits each of them.
pub(super) fn queued_retransmit_interval(queued: usize) -> Duration {
    QUEUED_RETRANSMIT_INTERVAL + backoff(queued)
}

impl LockCommand {
    const fn may_queue(&self) -> bool {
        matches!(self.op, LockOp::Acquire { .. } | LockOp::Watch { .. })
    }

    /// Returns how long the client waits for the reply.
    fn time_limit(&self) -> Duration {
        match self.op {
            LockOp::Acquire { wait_ms, .. } | LockOp::Watch { wait_ms, .. } => {
                from_millis(wait_ms).min(MAX_WAIT) + self.timeout
            }
            _ => self.timeout,
        }
    }

    /// Returns how long an unavailable node holds this command back. That leaves an impatient
    /// client enough time to get the job if no other machine wants it.
    fn job_delay(&self) -> Duration {
        let LockOp::Acquire { waited_ms, job: Some(_), .. } = self.op else {
            return Duration::ZERO;
        };
        JOB_DELAY.saturating_sub(from_millis(waited_ms)).min(self.time_limit() / 2)
    }
}

impl PendingRequest {
    fn due_at(&self) -> Instant {
        self.reply_deadline.map_or(self.send_at, |reply_deadline| reply_deadline.min(self.send_at))
    }

    /// Returns the message that carries this request to the leader of `term`.
    fn message(&self, now: Instant, id: u64, term: u64, availability: Availability) -> Message {
        let LockCommand { lock, attempt, mut op, caller, candidate, is_late, .. } = self.command;
        match &mut op {
            LockOp::Acquire { rank, .. } if availability != Availability::Available => {
                *rank = LAST_RANK;
            }
            LockOp::Renew { yields, .. } => *yields |= availability == Availability::Drained,
            _ => {}
        }

        if is_late && let LockOp::Acquire { ttl, rank, waited_ms, wait_ms, job: None } = op {
            op = LockOp::Reacquire { ttl, rank, waited_ms, wait_ms };
        }

        let age_ms = millis(now.since(self.received_at));
        let request = LockRequest { term, id, age_ms, lock, attempt, op };
        match (caller, candidate) {
            (Some(caller), _) => Message::JobRequest(Box::new(JobRequest { caller, request })),
            (None, Some(candidate)) => {
                Message::ServiceRequest(Box::new(ServiceRequest { candidate, request }))
            }
            (None, None) => Message::LockRequest(Box::new(request)),
        }
    }
}

#[cfg(test)]
mod tests;
