//! What an operator may ask of a voter: force an election, step down, transfer, drain, resume.
//!
//! While there is a leader, a forced election is a transfer to the best other voter that is ready:
//! no cluster loses its leader by it. The leader looks for one itself; a voter that follows asks it
//! to. Without a leader this voter campaigns, or says when the next election can be won.
//!
//! 1. Nothing is said to be done before it is: a drain is answered once it is on stable storage, a
//!    transfer once another voter leads.
//! 2. A yes is never followed by nothing.

use ::core::time::Duration;
use ringrift_wire::{LockResult, Message, NodeId, StepDown, TransferRejection, TransferReply};

use super::ranking::Ineligible;
use super::record::Promise;
use super::refused::Seconds;
use super::role::Role;
use super::{Election, ElectionCause, ElectionLoss, LossCause, Refused};
use crate::time::Instant;

/// Between two forced elections that are carried out.
const COOLDOWN: Duration = Duration::from_secs(10);
/// How long the leader is given: its search may take four seconds, and an HTTP client waits for
/// ten.
const PATIENCE: Duration = Duration::from_secs(9);
/// Between two requests to the leader.
const ASK_AGAIN: Duration = Duration::from_millis(250);
/// For how long a leader that has found no voter ready says so without another search: such a
/// request was under way.
const STILL_NO_TARGET: Duration = Duration::from_secs(1);

/// A drain or its end, on its way to the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PendingDrain {
    number: u64,
    drained: bool,
}

/// A forced election that the leader was asked to carry out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ForwardedElection {
    number: u64,
    leader: NodeId,
    next_at: Instant,
    until: Instant,
}

/// The answer to a command of an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// An election has started.
    Started {
        /// The term that it will be held above.
        term: u64,
    },
    /// One is already under way.
    AlreadyInProgress,
    /// What was asked is done.
    Done {
        /// Who leads now, where that is known.
        leader: Option<NodeId>,
        /// In which term; without a leader the one that ended.
        term: u64,
        /// What else there is to say, in words.
        note: Option<String>,
    },
    /// Only the leader can do that.
    NotLeader {
        /// Who that is, where it is known.
        leader: Option<NodeId>,
    },
    /// Only the voter that starts a new cluster can do that.
    NotFounder {
        /// Who that is, where it is known.
        founder: Option<NodeId>,
    },
    Refused(Refused),
    /// Refused for a known time.
    TryLater {
        why: Refused,
        after: Duration,
    },
    /// The response to a lock request.
    Lock {
        /// The leader's term.
        term: u64,
        /// `None` if the request named another term, and was therefore not sent.
        result: Option<LockResult>,
    },
}

impl Election {
    // ---- Forced elections -------------------------------------------------------------------

    /// Has another voter lead, or one elected where none leads.
    pub(super) fn force_election(&mut self, now: Instant, number: u64) {
        let leader = self.cx.leader_and_term(now).map(|(leader, _)| leader);
        let reply = match leader.filter(|_| !self.cx.leader_suspected(now)) {
            _ if !self.cx.is_voter() => Reply::Refused(Refused::Observer),
            _ if self.forwarded.is_some() || self.is_transferring() => Reply::AlreadyInProgress,
            None => self.campaign_now(now),
            Some(leader) => match self.cooldown(now) {
                Some(reply) => reply,
                None if leader == self.cx.setup.id => {
                    self.start_transfer(now, LossCause::Triggered, None, Some(number));
                    return;
                }
                None => {
                    let (next_at, until) = (now, now + PATIENCE);
                    self.forwarded = Some(ForwardedElection { number, leader, next_at, until });
                    return;
                }
            },
        };
        self.cx.out.reply(number, reply);
    }

    /// Until when an election cannot be forced again.
    pub(super) fn forced_election_blocked_until(&self) -> Option<Instant> {
        self.cx.gate.last_forced_at.map(|at| at + COOLDOWN)
    }

    fn cooldown(&self, now: Instant) -> Option<Reply> {
        let after = now.until(self.forced_election_blocked_until().filter(|until| now < *until)?);
        Some(Reply::TryLater { why: Refused::JustForced { left: Seconds(after) }, after })
    }

    /// There is no leader: this voter campaigns at once, or says why it cannot.
    fn campaign_now(&mut self, now: Instant) -> Reply {
        let lasting = match self.cx.ineligible(now) {
            Some(Ineligible::Drained) => Some(Refused::Drained),
            Some(Ineligible::NeverLeads) => Some(Refused::NeverLeads),
            Some(Ineligible::WorkFailed { .. }) => Some(Refused::WorkFailed),
            Some(Ineligible::StoreFailed) => Some(Refused::StoreFailed),
            Some(Ineligible::Observer) => Some(Refused::Removed),
            Some(Ineligible::Stopping) => Some(Refused::Stopping),
            // These pass by themselves: the promises say when.
            Some(Ineligible::Abstaining { .. } | Ineligible::NoQuorum) | None => None,
        };
        if let Some(why) = lasting {
            return Reply::Refused(why);
        }
        let cx = &mut self.cx;
        let free_at = cx.safety.free_at(now, cx.setup.id, cx.setup.boot.nonce);
        if now < free_at {
            let after = now.until(free_at);
            let left = Seconds(after);
            let why = match cx.safety.promise(now) {
                Some(Promise { to, .. }) => Refused::Promised { to, left },
                None => Refused::Abstaining { left },
            };
            return Reply::TryLater { why, after };
        }
        if matches!(&self.role, Role::Candidate(campaign) if campaign.is_announced()) {
            return Reply::AlreadyInProgress;
        }
        if let Some(reply) = self.cooldown(now) {
            return reply;
        }
        let cx = &mut self.cx;
        cx.gate.open(now, ElectionCause::Triggered);
        cx.gate.end_isolation();
        cx.gate.forced(now);
        Reply::Started { term: cx.term() }
    }

    /// Asks the leader again. Answers the operator once another voter leads, or the leader cannot
    /// be asked any more; returns whether it did.
    pub(super) fn tick_forwarded(&mut self, now: Instant) -> bool {
        let Some(mut asked) = self.forwarded else { return false };
        let is_over = now >= asked.until;
        let reply = match self.cx.leader_and_term(now) {
            Some((leader, term)) if leader != asked.leader => {
                self.cx.gate.forced(now);
                Reply::Done { leader: Some(leader), term, note: None }
            }
            Some(_) if self.cx.leader_suspected(now) => self.campaign_now(now),
            None if is_over => self.campaign_now(now),
            Some((leader, _)) if is_over => Reply::Refused(Refused::NotHandedOver { leader }),
            known => {
                if now >= asked.next_at {
                    asked.next_at = now + ASK_AGAIN;
                    self.forwarded = Some(asked);
                    if let Some((leader, term)) = known {
                        let set = self.cx.voters().id;
                        self.cx.out.send(leader, Message::StepDown(StepDown { set, term }));
                    }
                }
                self.cx.out.wake_at(asked.next_at.min(asked.until), "forced election");
                return false;
            }
        };
        self.forwarded = None;
        self.cx.out.reply(asked.number, reply);
        true
    }

    /// A voter asks this leader to hand over. It asks until another leads, or until it is told that
    /// no voter was ready.
    pub(super) fn on_forwarded_trigger(&mut self, now: Instant, from: NodeId, asked: &StepDown) {
        let Role::Leader(leader) = &self.role else { return };
        if leader.term != asked.term || leader.transfer.is_some() {
            return;
        }
        if leader.no_target_at.is_some_and(|at| now.since(at) < STILL_NO_TARGET) {
            let (set, term) = (self.cx.voters().id, asked.term);
            let unready = Some(TransferRejection::NoQuorum);
            let reply = TransferReply { set, number: 0, term, unready };
            self.cx.out.send(from, Message::TransferReply(reply));
        } else {
            self.start_transfer(now, LossCause::Triggered, None, None);
        }
    }

    /// A voter answers a transfer request, or the leader that was asked to hand over has found no
    /// voter ready.
    pub(super) fn on_transfer_reply(&mut self, now: Instant, from: NodeId, reply: &TransferReply) {
        if let Some(asked) = self.forwarded.filter(|it| it.leader == from)
            && reply.unready.is_some()
        {
            self.forwarded = None;
            self.cx.out.reply(asked.number, Reply::Refused(Refused::LeadsOn { leader: from }));
        }
        if let Role::Leader(leader) = &mut self.role {
            let next = leader.on_transfer_reply(now, &mut self.cx, from, reply);
            self.apply_step(now, next);
        }
    }

    // ---- Step down, transfer ----------------------------------------------------------------

    /// Moves leadership to `to`, or to the best voter that is ready.
    pub(super) fn transfer_to(&mut self, now: Instant, number: u64, to: Option<NodeId>) {
        let cx = &mut self.cx;
        let reply = match (&self.role, to) {
            _ if !cx.is_voter() => Reply::Refused(Refused::Observer),
            (_, Some(to)) if !cx.voters().contains(to) => {
                let voters: Vec<String> = cx.voters().ids().map(|id| id.to_string()).collect();
                Reply::Refused(Refused::NoSuchVoter { id: to, voters: voters.join(", ") })
            }
            (Role::Follower | Role::Candidate(_), _) => {
                Reply::NotLeader { leader: cx.leader.leader(now).map(|known| known.id) }
            }
            (Role::Leader(leader), _) if leader.transfer.is_some() => {
                Reply::Refused(Refused::HandingOver)
            }
            (Role::Leader(leader), Some(to)) if to == cx.setup.id => {
                let note = Some("this node leads already".to_owned());
                Reply::Done { leader: Some(to), term: leader.term, note }
            }
            (Role::Leader(_), to) => {
                let cause =
                    if to.is_some() { LossCause::Transferred } else { LossCause::SteppedDown };
                self.start_transfer(now, cause, to, Some(number));
                return;
            }
        };
        cx.out.reply(number, reply);
    }

    fn is_transferring(&self) -> bool {
        self.leader_state().is_some_and(|leader| leader.transfer.is_some())
    }

    // ---- Drain, resume ----------------------------------------------------------------------

    /// Refuses to lead until resumed, and moves leadership where it is here; or may lead again, and
    /// at once.
    pub(super) fn set_drained(&mut self, now: Instant, number: u64, drained: bool) {
        let cx = &mut self.cx;
        let reply = if !cx.is_voter() {
            Reply::Refused(Refused::Observer)
        } else if self.drain.is_some() {
            Reply::Refused(Refused::DrainUnderWay)
        } else {
            cx.safety.set_drained(drained);
            self.drain = Some(PendingDrain { number, drained });
            if drained {
                self.end_campaign(now, ElectionLoss::Yielded);
                return;
            }
            cx.rank.forgive(&cx.params);
            if let Role::Leader(leader) = &mut self.role {
                leader.cancel_drain(cx);
            } else if let Some(successor) = &mut self.successor {
                successor.cancel_drain(cx);
            }
            return;
        };
        cx.out.reply(number, reply);
    }

    /// Answers a drain or a resume that is on the disk; a drained leader looks for a successor.
    /// Returns whether one is settled.
    pub(super) fn tick_drain(&mut self, now: Instant) -> bool {
        let Some(PendingDrain { number, drained }) = self.drain else { return false };
        let safety = &self.cx.safety;
        if safety.store_works() {
            // It waits for the end of a transfer that is under way: leadership may move by itself.
            let moves = self.is_transferring() || self.successor.is_some();
            if !safety.is_durable() || (drained && moves) {
                return false;
            }
        }
        self.drain = None;
        let reply = if !self.cx.safety.store_works() {
            Reply::Refused(Refused::DrainNotWritten)
        } else if drained && matches!(self.role, Role::Leader(_)) {
            self.start_transfer(now, LossCause::Drained, None, Some(number));
            return true;
        } else {
            let leader = self.cx.leader_and_term(now);
            let term = leader.map_or(self.cx.term(), |(_, term)| term);
            Reply::Done { leader: leader.map(|(id, _)| id), term, note: None }
        };
        self.cx.out.reply(number, reply);
        true
    }
}

#[cfg(test)]
mod tests;
