//! A program that uses a lock through its node, as `lock` and `once` do.

use core::time::Duration;
use ringrift_client::attempt::Attempt;
use ringrift_proto::election::Reply;
use ringrift_proto::locks::LockCommand;
use ringrift_proto::locks::UNCONFIRMED_TTL;
use ringrift_proto::node::Command;
use ringrift_proto::time::Instant;
use ringrift_wire::{Candidate, Invocation, LockName, LockOp, LockResult, Outcome, Report, Ttl};

use crate::host::duration;
use crate::options::{MS, Nanos};
use crate::world::World;

const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Nanos = 100 * MS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Waiting,
    Working {
        token: u64,
        until: Nanos,
    },
    Releasing(Outcome),
    /// The leader has confirmed the release.
    Released(Outcome),
    /// Another machine has run the job.
    Skipped,
    /// The client died with its machine.
    Dead,
}

/// A request that has not been answered yet.
#[derive(Clone, Copy, Debug)]
struct PendingRequest {
    command_id: u64,
    /// The epoch of the node process that received the request.
    epoch: u64,
    /// When the request was sent, on the host's clock.
    local_sent_at: Duration,
}

#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) host: usize,
    pub(crate) lock: LockName,
    pub(crate) ttl: Ttl,
    pub(crate) rank: u8,
    pub(crate) job: Option<Invocation>,
    pub(crate) candidate: Option<Candidate>,
    /// How long the client's work takes.
    pub(crate) work_duration: Nanos,
    pub(crate) phase: Phase,
    /// How the client's work ended, once it has.
    pub(crate) outcome: Option<Outcome>,
    /// The shortest time that was ever left until the client's deadline. A real client terminates
    /// its command when this falls below the grace period.
    pub(crate) min_time_left: Duration,
    /// When the client sent its last successful renewal, and when the grant arrived.
    pub(crate) last_renewal: (Nanos, Nanos),
    /// Whether the leader has asked the client to hand its lock to a waiter.
    pub(crate) was_asked_to_yield: bool,
    /// Whether the leader has refused a renewal.
    pub(crate) was_revoked: bool,
    attempt: Attempt,
    boot_id: u128,
    invoked_at: Duration,
    acquired_at: Duration,
    term: u64,
    outstanding: Option<PendingRequest>,
    last_sent_at: Nanos,
    next_send_at: Nanos,
}

fn local_time(world: &World, host: usize) -> Duration {
    Duration::from_nanos(world.hosts[host].clock.local(world.now).as_nanos())
}

pub(crate) fn renewal_interval(ttl: Nanos) -> Nanos {
    ringrift_client::session::renewal_interval(Duration::from_nanos(ttl)).as_nanos() as Nanos
}

impl Client {
    pub(crate) fn new(
        world: &mut World,
        host: usize,
        lock: &str,
        ttl: Ttl,
        work_duration: Nanos,
    ) -> Self {
        Self {
            host,
            lock: lock.parse().expect("invalid lock name"),
            ttl,
            rank: 0,
            job: None,
            candidate: None,
            work_duration,
            phase: Phase::Waiting,
            outcome: None,
            min_time_left: Duration::MAX,
            last_renewal: (0, 0),
            was_asked_to_yield: false,
            was_revoked: false,
            attempt: Attempt::new(world.rng.next_u64() >> 11),
            boot_id: world.hosts[host].boot_id,
            invoked_at: local_time(world, host),
            acquired_at: Duration::ZERO,
            term: 0,
            outstanding: None,
            last_sent_at: 0,
            next_send_at: 0,
        }
    }

    pub(crate) const fn is_active(&self) -> bool {
        matches!(self.phase, Phase::Waiting | Phase::Working { .. } | Phase::Releasing(_))
    }

    pub(crate) const fn token(&self) -> Option<u64> {
        if let Phase::Working { token, .. } = self.phase { Some(token) } else { None }
    }

    /// Returns the true time until which the client may work.
    pub(crate) fn deadline(&self, world: &World) -> Option<Nanos> {
        let mut attempt = self.attempt;
        let (_, deadline) = attempt.held(local_time(world, self.host))?;
        Some(world.hosts[self.host].clock.real(Instant::ZERO + deadline))
    }

    /// Ends the work if it is complete, if its lock has lapsed, or if its machine has rebooted.
    pub(crate) fn advance(&mut self, world: &World) {
        if self.is_active() && world.hosts[self.host].boot_id != self.boot_id {
            self.phase = Phase::Dead;
        }
        let Phase::Working { until, .. } = self.phase else { return };
        let now = local_time(world, self.host);
        let deadline = self.attempt.held(now).map_or(now, |(_, deadline)| deadline);
        self.min_time_left = self.min_time_left.min(deadline - now);
        if deadline == now {
            self.stop(Outcome::Interrupted);
        } else if world.now >= until {
            self.stop(Outcome::Finished);
        }
    }

    /// Returns whether the next poll may send a request.
    pub(crate) fn may_send(&self, world: &World) -> bool {
        match self.outstanding {
            Some(request) => world.lock_replies.contains_key(&request.command_id),
            None => world.now >= self.next_send_at,
        }
    }

    /// Abandons any outstanding request, so that the next poll sends the current candidate.
    pub(crate) const fn resend(&mut self) {
        (self.outstanding, self.next_send_at) = (None, 0);
    }

    /// Completes the work now, and releases the lock.
    pub(crate) const fn finish(&mut self) {
        self.stop(Outcome::Finished);
    }

    const fn stop(&mut self, outcome: Outcome) {
        self.attempt.end();
        self.outcome = Some(outcome);
        (self.phase, self.outstanding, self.next_send_at) = (Phase::Releasing(outcome), None, 0);
    }

    /// Handles the node's reply, and sends the next request when it is due.
    pub(crate) fn poll(&mut self, world: &mut World) {
        let epoch = world.hosts[self.host].process.as_ref().map(|process| process.epoch);
        if let Some(request) = self.outstanding.filter(|_| self.is_active()) {
            let reply = world.lock_replies.remove(&request.command_id);
            if reply.is_none() && epoch == Some(request.epoch) {
                return;
            }
            (self.outstanding, self.next_send_at) = (None, world.now + RETRY_DELAY);
            if let Some(Reply::Lock { term, result }) = reply {
                self.term = term;
                self.on_result(world, request, result);
            }
        }
        if let Some(epoch) = epoch.filter(|_| world.now >= self.next_send_at) {
            self.send(world, epoch);
        }
    }

    fn on_result(&mut self, world: &World, request: PendingRequest, result: Option<LockResult>) {
        match (self.phase, result) {
            (_, None) => self.next_send_at = world.now,
            (Phase::Releasing(outcome), Some(_)) => self.phase = Phase::Released(outcome),
            (_, Some(LockResult::Granted { token, valid_ms, ttl_ms, yields, .. })) => {
                self.was_asked_to_yield |= yields;
                let (now, length) =
                    (local_time(world, self.host), Duration::from_millis(valid_ms.into()));
                // A request that was queued gets a provisional grant of at most `UNCONFIRMED_TTL`.
                // Like the real clients, ask again for the full TTL before starting the work.
                let is_provisional = Duration::from_millis(ttl_ms.into())
                    > UNCONFIRMED_TTL + Duration::from_secs(2)
                    && request.local_sent_at + length <= now + UNCONFIRMED_TTL;
                if is_provisional && self.phase == Phase::Waiting {
                    self.next_send_at = world.now;
                    return;
                }
                let holds = self.attempt.grant(now, request.local_sent_at, token, length);
                if holds && self.phase == Phase::Waiting {
                    self.acquired_at = now;
                    self.phase = Phase::Working {
                        token,
                        until: world.now.saturating_add(self.work_duration),
                    };
                }
                let interval = renewal_interval(u64::from(ttl_ms) * MS);
                (self.last_renewal, self.next_send_at) =
                    ((self.last_sent_at, world.now), self.last_sent_at + interval);
            }
            (Phase::Waiting, Some(LockResult::Done { .. } | LockResult::TooOld)) => {
                self.phase = Phase::Skipped;
            }
            (Phase::Working { .. }, Some(_)) => {
                self.min_time_left = Duration::ZERO;
                self.was_revoked = true;
                self.stop(Outcome::Interrupted);
            }
            _ => {}
        }
    }

    fn send(&mut self, world: &mut World, epoch: u64) {
        let local_sent_at = local_time(world, self.host);
        let (op, term) = match self.phase {
            Phase::Waiting => {
                let waited_ms = (local_sent_at - self.invoked_at).as_millis() as u64;
                let Self { ttl, rank, job, .. } = *self;
                (LockOp::Acquire { ttl, rank, waited_ms, wait_ms: 60_000, job }, None)
            }
            Phase::Working { token, .. } => {
                let (ttl, report) = (Some(self.ttl), None);
                let worked_ms = (local_sent_at - self.acquired_at).as_millis() as u64;
                (LockOp::Renew { token, ttl, worked_ms, yields: false, report }, Some(self.term))
            }
            Phase::Releasing(outcome) => {
                let duration_ms = duration(self.work_duration).as_millis() as u64;
                let report =
                    self.job.map(|_| Report { outcome, exit_status: Some(0), duration_ms });
                (LockOp::Release { report }, None)
            }
            Phase::Released(_) | Phase::Skipped | Phase::Dead => return,
        };
        let (lock, attempt) = (self.lock, self.attempt.id());
        let command = LockCommand {
            lock,
            attempt,
            term,
            op,
            caller: None,
            candidate: self.candidate,
            is_late: false,
            timeout: TIMEOUT,
        };
        let command_id = world.command(self.host, Command::Lock(Box::new(command)));
        (self.outstanding, self.last_sent_at) =
            (Some(PendingRequest { command_id, epoch, local_sent_at }), world.now);
    }
}
