//! The virtual IPs of a held lock, which are assigned and removed together.

use core::future::poll_fn;
use core::net::IpAddr;
use core::task::Poll;
use ringrift_client::session::{Config, Grant};
use ringrift_proto::time::Instant;
use tokio::sync::watch;

use crate::process::virtual_ip::{self, AddressState, HeldAddress};

/// The addresses of one grant. Call [`Addresses::wait_removed`] before releasing the lock.
#[derive(Debug)]
pub struct Addresses {
    ips: Vec<IpAddr>,
    until: watch::Sender<Instant>,
    /// The latest deadline that a helper has been given.
    latest: Option<Instant>,
    /// Empty unless the addresses are wanted.
    held: Vec<Entry>,
    removed: watch::Sender<Vec<IpAddr>>,
}

#[derive(Debug)]
struct Entry {
    address: HeldAddress,
    state: watch::Receiver<AddressState>,
}

impl Addresses {
    /// Returns the addresses of a lock, which may have none. They are not assigned yet.
    #[must_use]
    pub fn of(config: &Config) -> Self {
        Self {
            ips: ips_of(config).to_vec(),
            until: watch::Sender::new(Instant::ZERO),
            latest: None,
            held: Vec::new(),
            removed: watch::Sender::default(),
        }
    }

    /// Starts assigning the addresses, or keeps them assigned, until the deadline of `grant`.
    pub fn hold(&mut self, grant: &Grant) {
        let deadline = Instant::ZERO + grant.deadline;
        self.latest = self.latest.max(Some(deadline));
        self.until.send_if_modified(|until| core::mem::replace(until, deadline) != deadline);

        if self.held.is_empty() {
            self.set_removed(&[]);
            for &ip in &self.ips {
                let address = HeldAddress::hold(ip, self.until.subscribe());
                self.held.push(Entry { state: address.state(), address });
            }
        }
    }

    /// Returns whether [`Addresses::hold`] has taken effect for every address.
    #[must_use]
    pub fn are_assigned(&self) -> bool {
        self.held.iter().all(|entry| *entry.state.borrow() == AddressState::Assigned)
    }

    /// Returns why an address cannot be assigned.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        self.held.iter().find_map(|entry| match &*entry.state.borrow() {
            AddressState::Failed(problem) => Some(problem.clone()),
            AddressState::Pending | AddressState::Assigned => None,
        })
    }

    /// Returns the state of the addresses taken together.
    #[must_use]
    pub fn state(&self) -> AddressState {
        match self.problem() {
            Some(problem) => AddressState::Failed(problem),
            None if self.are_assigned() => AddressState::Assigned,
            None => AddressState::Pending,
        }
    }

    /// Waits until the state of an address changes. This is cancel safe.
    pub async fn changed(&mut self) {
        if first_of(self.held.iter_mut().map(|entry| entry.state.changed())).await.is_err() {
            core::future::pending::<()>().await;
        }
    }

    /// Starts removing the addresses.
    pub fn remove(&mut self) {
        for entry in self.held.drain(..) {
            drop(entry.address.release());
        }
        self.set_removed(&self.ips);
    }

    /// Tracks the addresses that have been removed on purpose. The receiver is never notified.
    #[must_use]
    pub fn removed(&self) -> watch::Receiver<Vec<IpAddr>> {
        self.removed.subscribe()
    }

    fn set_removed(&self, ips: &[IpAddr]) {
        // A notification would start a renewal, which could delay the release.
        self.removed.send_if_modified(|removed| {
            ips.clone_into(removed);
            false
        });
    }

    /// Removes the addresses, and waits until they are gone or their deadline has passed.
    pub async fn wait_removed(mut self) {
        self.remove();
        if let Some(expiry) = self.latest {
            wait_removed(&self.ips, expiry).await;
        }
    }
}

/// Returns the addresses that move with a lock.
#[must_use]
pub fn ips_of(config: &Config) -> &[IpAddr] {
    config.service.as_ref().map_or(&[], |service| &service.addresses)
}

/// Waits until this machine has none of `ips`, or until `expiry`.
pub async fn wait_removed(ips: &[IpAddr], expiry: Instant) {
    for &ip in ips {
        virtual_ip::wait_removed(Some(ip), expiry).await;
    }
}

/// Runs `futures` concurrently, and returns the first result. Without any, it never completes.
pub async fn first_of<F: Future>(futures: impl Iterator<Item = F>) -> F::Output {
    let mut futures: Vec<_> = futures.map(Box::pin).collect();
    poll_fn(|context| {
        let mut polls = futures.iter_mut().map(|future| future.as_mut().poll(context));
        polls.find(Poll::is_ready).unwrap_or(Poll::Pending)
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removal_is_published_without_a_notification() {
        let ips = vec![IpAddr::from([192, 0, 2, 1])];
        let mut addresses = Addresses {
            ips: ips.clone(),
            until: watch::Sender::new(Instant::ZERO),
            latest: None,
            held: Vec::new(),
            removed: watch::Sender::default(),
        };
        let removed = addresses.removed();
        assert!(removed.borrow().is_empty());
        addresses.remove();
        assert_eq!(*removed.borrow(), ips);
        assert!(!removed.has_changed().unwrap());
    }
}
