//! Carries out the decision on a request: responds now, after a commit or after a wait.

use ringrift_wire::{Limit, LockResult};

use super::LockManager;
use crate::locks::MAX_PENDING;
use crate::locks::io::{LeaderContext, Response};
use crate::locks::replica::Replica;
use crate::locks::waiters::Request;

/// The result of evaluating a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Decision {
    /// Queue the request if it may wait, and otherwise respond immediately.
    Wait(LockResult),
    /// Respond immediately.
    Reply(LockResult),
    /// Respond once everything written so far is committed.
    Commit(LockResult),
    /// The requester holds the lock with this token.
    Holder(u64),
}

impl LockManager {
    /// Applies a decision: responds to the request, queues it, or defers it until its changes are
    /// committed.
    pub(super) fn apply_decision(
        &mut self,
        cx: LeaderContext,
        replica: &mut Replica,
        request: Request,
        decision: Decision,
    ) {
        match decision {
            Decision::Wait(_) if cx.now < request.deadline() => self.enqueue(request),
            Decision::Wait(result) | Decision::Reply(result) => self.respond(&request, result),
            Decision::Commit(result) => {
                self.after_commit(cx, replica.version().index, request, result);
            }
            Decision::Holder(token) => self.extend(cx, replica, request, token),
        }
    }

    fn enqueue(&mut self, request: Request) {
        let result = match self.waiters.push(request) {
            true => LockResult::Queued,
            false => LockResult::TooMany(Limit::Waiters),
        };
        self.respond(&request, result);
    }

    /// Responds with `result` once `index` is committed.
    fn after_commit(
        &mut self,
        cx: LeaderContext,
        index: u64,
        request: Request,
        result: LockResult,
    ) {
        if index <= cx.commit_index {
            self.respond(&request, result);
        } else {
            self.defer(index, request, Decision::Reply(result));
        }
    }

    /// Postpones a decision until `index` is committed, unless the request is already waiting for a
    /// commit.
    pub(super) fn defer(&mut self, index: u64, request: Request, decision: Decision) {
        if !self.deferred.insert(request.key()) {
            return;
        }
        // If the queue is full, commits have stalled and the oldest request has timed out, so drop
        // it.
        if self.uncommitted.len() >= MAX_PENDING
            && let Some(((_, oldest), _)) = self.uncommitted.pop_first()
        {
            self.deferred.remove(&oldest);
        }
        self.uncommitted.insert((index, request.key()), (request, decision));
    }

    pub(super) fn respond(&mut self, request: &Request, result: LockResult) {
        self.responses.push_back(Response {
            to: request.from,
            id: request.id,
            result,
            was_queued: request.was_queued,
        });
    }
}
