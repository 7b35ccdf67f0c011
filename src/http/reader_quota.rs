//! How many readers `/events` has, and how many of them one client may be.
//!
//! A reader stays as long as it likes, so the first clients could keep all others out. Therefore a client gets another place
//! only while more are free than it has already: alone it gets about half of them, and however many some take, the next one
//! finds a place.
//!
//! 1. There are never more readers than the limit.
//! 2. An eighth of the places is for localhost alone, which may take any that is free.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use super::connections::ClientId;

/// One place in so many is for localhost.
const LOCAL_SHARE: usize = 8;

/// The readers of one server.
#[derive(Debug)]
pub(super) struct ReaderQuota {
    most: usize,
    taken: Mutex<BTreeMap<ClientId, usize>>,
}

impl ReaderQuota {
    /// None yet, and at most so many.
    pub(super) const fn new(most: usize) -> Self {
        Self { most, taken: Mutex::new(BTreeMap::new()) }
    }

    /// Takes a place for a reader from there; returns how many are taken then, `None` if there is none for it.
    pub(super) fn take(&self, client: ClientId) -> Option<usize> {
        self.change(|taken| {
            let all: usize = taken.values().sum();
            let free = self.most.saturating_sub(all);
            let own = taken.get(&client).copied().unwrap_or(0);
            let may = if client.is_local() {
                free > 0
            } else {
                free.saturating_sub(self.most / LOCAL_SHARE) > own
            };
            may.then(|| {
                taken.insert(client, own + 1);
                all + 1
            })
        })
    }

    /// A reader from there is gone; returns how many are left.
    pub(super) fn free(&self, client: ClientId) -> usize {
        self.change(|taken| {
            if let Some(own) = taken.get_mut(&client) {
                *own -= 1;
            }
            taken.retain(|_, own| *own > 0);
            taken.values().sum()
        })
    }

    /// Only tasks of the HTTP threads lock it, and none across a wait.
    fn change<T>(&self, change: impl FnOnce(&mut BTreeMap<ClientId, usize>) -> T) -> T {
        change(&mut self.taken.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(ip: &str) -> ClientId {
        ClientId::of(ip.parse().unwrap())
    }

    /// How many places a client gets that asks for all.
    fn greedy(places: &ReaderQuota, ip: &str) -> usize {
        core::iter::from_fn(|| places.take(from(ip))).count()
    }

    #[test]
    fn greedy_clients_leave_places_to_the_next_one_and_to_localhost() {
        let places = ReaderQuota::new(128);
        assert_eq!(greedy(&places, "10.0.0.1"), 56);
        assert_eq!(greedy(&places, "10.0.0.2"), 28);
        assert_eq!(greedy(&places, "10.0.0.1"), 0);
        // Addresses of one IPv6 network are one client.
        assert_eq!(greedy(&places, "2001:db8::1"), 14);
        assert_eq!(greedy(&places, "2001:db8::2"), 0);
        let rest: usize = (3..200).map(|last| greedy(&places, &format!("10.0.0.{last}"))).sum();
        assert_eq!(rest, 14, "all but those for localhost");
        assert_eq!(greedy(&places, "127.0.0.1"), 16);
    }

    #[test]
    fn localhost_may_take_all_places_and_gives_them_back() {
        let places = ReaderQuota::new(3);
        assert_eq!((greedy(&places, "::1"), greedy(&places, "127.0.0.1")), (3, 0));
        assert_eq!(places.free(from("::1")), 2);
        assert_eq!(places.take(from("127.0.0.9")), Some(3));
    }
}
