//! Reports stalls that keep deposing leaders or interrupting addresses, and the setting that would
//! ride them out.

use core::time::Duration;
use ringrift_proto::election::auto_lease::LeaseMemory;
use ringrift_proto::locks::ADDRESS_MARGIN;
use ringrift_proto::time::format_duration;
use ringrift_wire::LockName;
use std::collections::BTreeMap;

use super::{Kind, Problems};
use crate::state::summary::StallReport;

/// Fewer stalls than this may well have been one-off events.
const MIN_STALLS: usize = 3;

/// The number of services that are named.
const MAX_SERVICES: usize = 3;

impl Problems<'_> {
    pub(super) fn check_stalls(&mut self) {
        let lengths = self.stall_lengths();
        let info = self.context.info;
        let has_work = info.work.load().configured;
        let (memory, _) = info.config.lease_memory(has_work);
        let can_remember = memory == LeaseMemory::Short && !info.config.election.lease.is_fixed();

        let frequent = lengths.into_iter().filter(|(_, lengths)| lengths.len() >= MIN_STALLS);
        for (lock, lengths) in frequent.take(1 + MAX_SERVICES) {
            let longest = lengths.iter().copied().max().unwrap_or_default();
            let (effect, fix) = match lock {
                Some(lock) => {
                    (format!("interrupted the address of {lock}"), ttl_advice(lock, longest))
                }
                None => {
                    ("deposed the leader".to_owned(), lease_advice(longest, can_remember, has_work))
                }
            };

            let count = lengths.len();
            let longest = format_duration(longest);
            let text = format!(
                "Stalls or outages of up to {longest} have {effect} {count} times in the last three days"
            );
            self.add(Kind::Stalls, text, fix);
        }
    }

    /// Groups the stalls of this node and the other voters by the service that they interrupted.
    /// Those that deposed the leader are under `None`.
    fn stall_lengths(&self) -> BTreeMap<Option<LockName>, Vec<Duration>> {
        let status = self.context.view.status;
        let own: Vec<StallReport> = status.stalls.iter().map(Into::into).collect();
        let mut stalls: Vec<&StallReport> = own.iter().collect();
        if let Some((summary, _)) = self.summary {
            for (id, voter) in &summary.voters {
                if id != status.node.as_str() {
                    stalls.extend(&voter.faults.stalls);
                }
            }
        }

        let mut lengths: BTreeMap<Option<LockName>, Vec<Duration>> = BTreeMap::new();
        for stall in stalls {
            if let Ok(lock) = stall.lock.as_deref().map(str::parse).transpose() {
                lengths
                    .entry(lock)
                    .or_default()
                    .push(Duration::from_millis(stall.length_ms.into()));
            }
        }
        lengths
    }
}

fn ttl_advice(lock: LockName, longest: Duration) -> String {
    let ttl = (longest * 5 / 4 + ADDRESS_MARGIN).as_secs() + 1;
    format!(
        "To ride them out, add `--ttl {ttl}s` to the lock command of {lock} on every machine. A lost machine \
         then keeps the address for {ttl} s, and longer if it was the leader"
    )
}

/// `can_remember` is whether a long memory would lengthen the lease.
fn lease_advice(longest: Duration, can_remember: bool, has_work: bool) -> String {
    let (setting, cost) = if can_remember && longest <= Duration::from_secs(9) {
        let cost = "After a stall, replacing a lost leader then takes up to 10 s, and a virtual IP up to 24 s, for 10 to 20 days";
        ("`election.lease_memory: long` on every voter".to_owned(), cost.to_owned())
    } else {
        // A fixed lease spans five heartbeats, of which one may just have been due.
        let lease = (longest * 3 / 2).as_secs() + 1;
        let mut cost = format!(
            "Replacing a lost leader then takes {lease} s, and default TTLs grow to outlast that"
        );
        if has_work {
            cost += ". With a fixed lease, a step-down gives the leader's work only `hooks.grace` to stop, by default a quarter of the lease";
        }
        (format!("`election.lease: {lease}s` on every voter, without a `heartbeat_interval`"), cost)
    };
    format!("To ride them out, set {setting}, and restart the voters one at a time. {cost}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_outlasts_the_longest_stall() {
        let seconds = Duration::from_secs;
        assert!(ttl_advice(LockName::ANY, seconds(6)).contains("`--ttl 9s`"));
        assert!(lease_advice(seconds(6), true, false).contains("`election.lease_memory: long`"));
        assert!(lease_advice(seconds(6), false, false).contains("`election.lease: 10s`"));
        assert!(lease_advice(seconds(10), true, false).contains("`election.lease: 16s`"));
    }

    #[test]
    fn fixed_lease_has_another_cost_for_leader_work() {
        for has_work in [false, true] {
            let advice = lease_advice(Duration::from_secs(10), false, has_work);
            assert_eq!(advice.contains("`hooks.grace`"), has_work);
        }
    }
}
