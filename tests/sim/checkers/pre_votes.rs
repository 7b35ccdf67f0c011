//! Invariant I6 of `docs/design/proof.md`: a minority cannot raise the term.
//!
//! 1. A voter campaigns only while it leads, or after a quorum including itself has recently
//!    granted its pre-vote.
//! 2. A successor that receives `TimeoutNow` may campaign immediately if a quorum, including the
//!    leader, would have granted its pre-vote but for the current leader.

use super::Violation;
use crate::options::{MS, Nanos, Options, SECOND};

/// Returns how long a leadership transfer may take. Stopping leader work can take a whole lease.
fn transfer_time(options: &Options) -> Nanos {
    SECOND.max(options.lease_range().1)
}

/// Returns how long a granted pre-vote remains valid: four times the largest of the RTT budget,
/// half a heartbeat and 5 ms, plus clock drift.
pub(crate) fn pre_vote_max_age(options: &Options) -> Nanos {
    // The longest allowed round trip (`Params::max_rtt_budget`).
    let (_, longest_lease) = options.lease_range();
    let is_fixed = options.shortest_lease.is_none_or(|shortest| shortest >= longest_lease);
    let auto_budget = (7 * options.heartbeat).min(longest_lease);
    let rtt_budget = if is_fixed { options.heartbeat / 2 } else { auto_budget / 4 };
    let max_age = 4 * rtt_budget.max(options.heartbeat / 2).max(5 * MS);
    max_age + max_age * 2 * u64::from(options.drift_ppm) / 1_000_000 + MS
}

#[derive(Clone, Debug)]
pub(crate) struct PreVotes {
    max_age: Nanos,
    transfer_time: Nanos,
    /// When each host last received a granted pre-vote from each voter.
    granted: Vec<Vec<Option<Nanos>>>,
    /// When each host last learned that each voter would vote for it if the leader were gone.
    would_grant_at: Vec<Vec<Option<Nanos>>>,
    /// The time and sender of each host's latest `TimeoutNow`.
    timeout_now: Vec<Option<(Nanos, usize)>>,
}

impl PreVotes {
    /// Creates a checker for `hosts` hosts, of which the first `voters` may be voters.
    pub(crate) fn new(hosts: usize, voters: usize, options: &Options) -> Self {
        let granted = vec![vec![None; voters]; hosts];
        let (max_age, transfer_time) = (pre_vote_max_age(options), transfer_time(options));
        Self {
            max_age,
            transfer_time,
            would_grant_at: granted.clone(),
            granted,
            timeout_now: vec![None; hosts],
        }
    }

    /// Resets a host's state when its process starts.
    pub(crate) fn on_start(&mut self, host: usize) {
        self.granted[host].fill(None);
        self.would_grant_at[host].fill(None);
        self.timeout_now[host] = None;
    }

    /// Records a pre-vote reply. The reply is either a grant, or a rejection because the voter has
    /// a leader or prefers a higher-priority candidate.
    pub(crate) fn on_pre_vote_reply(
        &mut self,
        now: Nanos,
        host: usize,
        from: usize,
        granted: bool,
    ) {
        if let Some(at) = self.granted[host].get_mut(from).filter(|_| granted) {
            *at = Some(now);
        }
        if let Some(would_grant_at) = self.would_grant_at[host].get_mut(from) {
            *would_grant_at = Some(now);
        }
    }

    pub(crate) fn on_timeout_now(&mut self, now: Nanos, host: usize, from: usize) {
        self.timeout_now[host] = Some((now, from));
    }

    /// Checks a host that is about to persist its candidacy. `voters` are the other voters.
    pub(crate) fn on_campaign(
        &self,
        now: Nanos,
        host: usize,
        term: u64,
        quorum: usize,
        voters: &[usize],
    ) -> Result<(), Violation> {
        let count_recent = |replies: &[Option<Nanos>], window: Nanos| {
            let replied_at = |voter: &&usize| replies.get(**voter).copied().flatten();
            1 + voters
                .iter()
                .filter(|voter| replied_at(voter).is_some_and(|at| now - at <= window))
                .count()
        };
        let mut support = count_recent(&self.granted[host], self.max_age);
        if let Some((_, leader)) = self.timeout_now[host].filter(|(at, _)| *at == now) {
            let mut would_grant_at = self.would_grant_at[host].clone();
            if let Some(leader) = would_grant_at.get_mut(leader) {
                *leader = Some(now);
            }
            support = support.max(count_recent(&would_grant_at, self.max_age + self.transfer_time));
        }
        if support >= quorum {
            return Ok(());
        }
        let detail = format!(
            "host {host} campaigns in term {term} with {support} of {quorum} required pre-votes"
        );
        Err(Violation { at: now, rule: "I6", detail })
    }
}
