//! The anti-amplification limit, which keeps this node from being used to flood others.
//!
//! Source addresses are easily forged. If responses were larger than requests, an attacker could
//! amplify its traffic towards a victim. As in QUIC [RFC 9000 §8.1], an address is therefore sent
//! at most [`MAX_RATIO`] times the bytes received from it, until a member is known to be there.
//!
//! Datagrams sent long after the last one was received are not responses, and are not limited. Only
//! the latest [`MAX_ADDRS`] addresses are tracked.

use core::net::SocketAddr;
use ringrift_wire::NodeId;
use std::collections::VecDeque;

use crate::latest::push_bounded;
use crate::time::Instant;

/// Maximum ratio of bytes sent to bytes received.
const MAX_RATIO: usize = 3;
/// Maximum number of tracked addresses.
const MAX_ADDRS: usize = 128;

#[derive(Clone, Copy, Debug)]
struct UnvalidatedAddr {
    address: SocketAddr,
    name: NodeId,
    /// Number of bytes that may still be sent.
    budget: usize,
    /// When the limit expires.
    until: Instant,
}

/// The send budgets of unvalidated addresses.
#[derive(Clone, Debug, Default)]
pub(super) struct UnvalidatedAddrs(VecDeque<UnvalidatedAddr>);

impl UnvalidatedAddrs {
    /// Records `length` bytes from an address that is not known to belong to the member `name`. The
    /// limit applies until `until`.
    pub(super) fn on_received(
        &mut self,
        address: SocketAddr,
        name: NodeId,
        length: usize,
        until: Instant,
    ) {
        let budget = length.saturating_mul(MAX_RATIO);
        if let Some(entry) = self.0.iter_mut().find(|entry| entry.address == address) {
            let budget = entry.budget.saturating_add(budget);
            *entry = UnvalidatedAddr { name, budget, until, ..*entry };
            return;
        }
        push_bounded(&mut self.0, MAX_ADDRS, UnvalidatedAddr { address, name, budget, until });
    }

    /// Charges `length` bytes to the budget of `address`, and returns whether they may be sent.
    /// `is_validated` reports whether the member is now known to be at that address, which lifts
    /// the limit.
    pub(super) fn try_charge(
        &mut self,
        now: Instant,
        address: SocketAddr,
        length: impl FnOnce() -> usize,
        is_validated: impl FnOnce(NodeId) -> bool,
    ) -> bool {
        let Some(index) = self.0.iter().position(|entry| entry.address == address) else {
            return true;
        };
        let Some(entry) = self.0.get_mut(index) else { return true };

        if now >= entry.until || is_validated(entry.name) {
            self.0.remove(index);
            return true;
        }

        let remaining = entry.budget.checked_sub(length());
        entry.budget = remaining.unwrap_or(entry.budget);
        remaining.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unvalidated_address_is_limited_to_3x() {
        let mut addrs = UnvalidatedAddrs::default();
        let [limited, untracked] = [1, 2].map(|port| SocketAddr::from(([10, 0, 0, 1], port)));
        let name: NodeId = "a".parse().unwrap();
        let [now, later] = [1, 2].map(Instant::from_nanos);
        addrs.on_received(limited, name, 50, later);
        let mut may_send = |address, length, is_validated| {
            addrs.try_charge(now, address, || length, |_| is_validated)
        };
        assert!(
            may_send(limited, 100, false)
                && !may_send(limited, 51, false)
                && may_send(limited, 50, false)
        );
        assert!(!may_send(limited, 1, false) && may_send(untracked, 1_200, false));
        assert!(
            may_send(limited, 1_200, true) && may_send(limited, 1_200, false),
            "the address is validated"
        );
        addrs.on_received(limited, name, 50, later);
        assert!(addrs.try_charge(later, limited, || 1_200, |_| false), "the limit has expired");
    }

    #[test]
    fn remembered_addresses_are_bounded() {
        let mut addrs = UnvalidatedAddrs::default();
        for port in 1..=1_000 {
            addrs.on_received(
                ([10, 0, 0, 1], port).into(),
                "a".parse().unwrap(),
                50,
                Instant::ZERO,
            );
        }
        assert_eq!(addrs.0.len(), MAX_ADDRS);
    }
}
