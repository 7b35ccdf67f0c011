//! Shares the subscriber slots of `/events` fairly among clients.
//!
//! Subscribers stay indefinitely, so the first clients could starve all others. A client therefore
//! gets another slot only while more are free than it already holds. A single client gets about
//! half of them, and greedy clients always leave some for the next one.
//!
//! Invariants:
//! 1. The number of subscribers never exceeds the limit.
//! 2. An eighth of the slots is reserved for local clients, which may take any free slot.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::http::server::connections::ClientId;

/// One slot in this many is reserved for local clients.
const LOCAL_RESERVE_DIVISOR: usize = 8;

/// The subscriber slots of one server.
#[derive(Debug)]
pub(super) struct ReaderQuota {
    capacity: usize,
    slots_by_client: Mutex<BTreeMap<ClientId, usize>>,
}

impl ReaderQuota {
    /// Creates a quota with `capacity` free slots.
    pub(super) const fn new(capacity: usize) -> Self {
        Self { capacity, slots_by_client: Mutex::new(BTreeMap::new()) }
    }

    /// Takes a slot for `client` and returns the total in use, or `None` if the client is over its
    /// quota.
    pub(super) fn take(&self, client: ClientId) -> Option<usize> {
        let mut slots_by_client = self.slots();
        let total: usize = slots_by_client.values().sum();
        let free = self.capacity.saturating_sub(total);
        let held = slots_by_client.get(&client).copied().unwrap_or(0);

        let is_allowed = if client.is_local() {
            free > 0
        } else {
            free.saturating_sub(self.capacity / LOCAL_RESERVE_DIVISOR) > held
        };
        if !is_allowed {
            return None;
        }

        slots_by_client.insert(client, held + 1);
        Some(total + 1)
    }

    /// Frees one of the client's slots and returns the total still in use.
    pub(super) fn free(&self, client: ClientId) -> usize {
        let mut slots_by_client = self.slots();
        if let Some(held) = slots_by_client.get_mut(&client) {
            *held -= 1;
        }
        slots_by_client.retain(|_, held| *held > 0);
        slots_by_client.values().sum()
    }

    /// Locks the slots. Only the HTTP threads do so, and never across an await.
    fn slots(&self) -> MutexGuard<'_, BTreeMap<ClientId, usize>> {
        self.slots_by_client.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client_at(ip: &str) -> ClientId {
        ClientId::of(ip.parse().unwrap())
    }

    /// Takes as many slots as the client can get, and returns their number.
    fn take_all(quota: &ReaderQuota, ip: &str) -> usize {
        core::iter::from_fn(|| quota.take(client_at(ip))).count()
    }

    #[test]
    fn greedy_clients_cannot_starve_others() {
        let quota = ReaderQuota::new(128);
        assert_eq!(take_all(&quota, "10.0.0.1"), 56);
        assert_eq!(take_all(&quota, "10.0.0.2"), 28);
        assert_eq!(take_all(&quota, "10.0.0.1"), 0);
        // Addresses of one IPv6 network are one client.
        assert_eq!(take_all(&quota, "2001:db8::1"), 14);
        assert_eq!(take_all(&quota, "2001:db8::2"), 0);
        let rest: usize = (3..200).map(|host| take_all(&quota, &format!("10.0.0.{host}"))).sum();
        assert_eq!(rest, 14, "only the local reserve is left");
        assert_eq!(take_all(&quota, "127.0.0.1"), 16);
    }

    #[test]
    fn localhost_may_take_every_slot() {
        let quota = ReaderQuota::new(3);
        assert_eq!((take_all(&quota, "::1"), take_all(&quota, "127.0.0.1")), (3, 0));
        assert_eq!(quota.free(client_at("::1")), 2);
        assert_eq!(quota.take(client_at("127.0.0.9")), Some(3));
    }
}
