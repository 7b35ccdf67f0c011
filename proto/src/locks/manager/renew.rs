//! Identifies the holder of a lock, and gives it a deadline that the table covers.

use ringrift_wire::{Health, LockName, LockOp, LockResult, Outcome, Report, Ttl};

use super::responses::Decision;
use super::{LockManager, requesters_grant};
use crate::locks::io::LeaderContext;
use crate::locks::replica::Replica;
use crate::locks::table::Table;
use crate::locks::waiters::Request;
use crate::locks::{DEFAULT_GRACE, MAX_LOCKS, anchor, from_millis, millis};
use crate::time::under_drift;

impl LockManager {
    #[expect(clippy::too_many_arguments, reason = "the arguments mirror `LockOp::Renew`")]
    pub(super) fn renew(
        &mut self,
        cx: LeaderContext,
        replica: &mut Replica,
        request: &Request,
        token: u64,
        ttl: Option<Ttl>,
        worked_ms: u64,
        report: Option<Report>,
    ) -> Decision {
        let lock = request.lock;
        let (recorded_grant, flags) = (replica.table().grant(lock), replica.table().flags());
        let mut is_holder =
            requesters_grant(replica.table(), request).is_some_and(|grant| grant.token == token);

        if let Some(report) = report {
            // This leader records every run that it starts. Anyone else's token is taken on trust
            // only while the table is known to be incomplete.
            let is_credible = is_holder || flags.settling || flags.quarantined;
            let unrecorded = Some(token).filter(|&token| is_credible && self.is_inherited(token));
            self.events.extend(self.jobs.report(cx, replica, request, unrecorded, report));
            debug_assert_eq!(
                replica.table().grant(lock),
                recorded_grant,
                "rule 8: a report never creates a grant"
            );
        } else if !is_holder && self.may_adopt(replica.table(), lock, token) {
            self.revoke(cx, replica, lock, Outcome::Lost);
            self.grant(
                cx,
                replica,
                request,
                token,
                ttl.unwrap_or(Ttl::Auto { grace_ms: millis(DEFAULT_GRACE) }),
            );
            is_holder = true;
        }

        let Some(lease) = self.leases.get_mut(&lock).filter(|_| is_holder) else {
            let state = self.held_or_free(cx, replica.table(), lock);
            return if report.is_some() { Decision::Commit(state) } else { Decision::Reply(state) };
        };

        lease.accepts_retry = false;
        if worked_ms > 0 {
            lease.since = request.sent_at - from_millis(worked_ms);
        }
        if report.is_some() {
            lease.is_done = true;
            lease.index = replica.version().index;
        }

        Decision::Holder(token)
    }

    /// Returns whether the sender of a renewal may be adopted as the holder, although the table
    /// lacks its grant (rule 10: settling period).
    fn may_adopt(&self, table: &Table, lock: LockName, token: u64) -> bool {
        if !table.flags().settling {
            return false;
        }
        // This leader has recorded every token that it issued itself.
        if !self.is_inherited(token) {
            return false;
        }
        match table.grant(lock) {
            Some(recorded) => recorded.token < token,
            None => self.leases.len() < MAX_LOCKS,
        }
    }

    /// Extends the holder's lease. Responds only once the grant is committed, and only with a deadline
    /// that the next leader is sure to wait for (rules 5 and 7: committed grants and bounds).
    pub(super) fn extend(
        &mut self,
        cx: LeaderContext,
        replica: &mut Replica,
        mut request: Request,
        token: u64,
    ) {
        let lock = request.lock;
        let grant =
            requesters_grant(replica.table(), &request).filter(|grant| grant.token == token);
        let Some(grant) = grant else { return self.respond(&request, LockResult::Free) };

        let ttl = match request.op {
            LockOp::Renew { ttl: Some(ttl), .. } => ttl,
            _ => grant.ttl,
        };
        let duration = self.duration(cx, replica.table(), &request, ttl);
        self.adjust_bound(cx, replica, &request, ttl, duration);
        let Some(lease) = self.leases.get_mut(&lock) else {
            return self.respond(&request, LockResult::Free);
        };

        let length = duration.length;
        let granted_length = request.grant_length(length);
        let recorded_ms = replica.table().grant(lock).map_or(0, |grant| grant.bound_ms);
        let bound_ms = lease.safe_bound_ms(cx, recorded_ms);
        let deadline = (cx.now + granted_length).min(anchor::latest_deadline(cx, bound_ms));

        lease.renewed_at = cx.now;
        lease.ttl = Some(length);
        lease.expires = lease.expires.max(deadline);
        if lease.last_request.is_none_or(|id| !request.precedes(id)) {
            lease.last_request = Some(request.id);
            if request.from.candidate.is_some() {
                self.service_holders.insert(lock, (request, duration));
            }
        }
        lease.has_passed |=
            request.from.candidate.is_some_and(|candidate| candidate.health == Health::Passing);

        let index = lease.index;
        if index > cx.commit_index {
            return self.defer(index, request, Decision::Holder(token));
        }
        if deadline < cx.now + granted_length.min(duration.required) / 2 {
            // The quorum is stalled. A client would squeeze its grace period into so short a grant,
            // so leave the request to be retransmitted.
            return;
        }

        debug_assert!(cx.now < cx.lease_end, "rule 5: only a leader with a lease responds");
        debug_assert!(
            recorded_ms >= millis(granted_length),
            "rule 7: the recorded bound covers every deadline"
        );

        if request.from.candidate.is_some() && lease.last_request == Some(request.id) {
            lease.latency.on_response(cx.now, request.id);
        }
        // An explicit TTL states how long an outage the work should sit out.
        if matches!(ttl, Ttl::Fixed { .. }) {
            request.from.stranded_since.take_if(|since| cx.now.since(*since) < length);
        }

        let yields = self.prepare_handover(cx, replica, &request);
        let result = LockResult::Granted {
            token,
            valid_ms: millis(under_drift(request.sent_at.until(deadline), self.drift_ppm)),
            ttl_ms: millis(length),
            yields,
            reserved: None,
        };
        self.respond(&request, result);
    }
}
