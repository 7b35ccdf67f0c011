//! Observes a service's addresses: whether this machine could hold them, and whether it reaches
//! them on the holder.

use core::convert::Infallible;
use core::future::pending;
use core::net::IpAddr;
use core::time::Duration;
use ringrift_p2p_address::{Problem, Refusal};
use ringrift_proto::rng::Rng;
use std::io;
use tokio::sync::watch;
use tokio::time::sleep;

use super::addresses::first_of;
use crate::exit::Failure;
use crate::process::virtual_ip::{self, Helper};
use crate::system::entropy::random_u64;

/// A waiter asks for each address at this interval, plus a random part of [`REACH_JITTER`].
const REACH_INTERVAL: Duration = Duration::from_millis(4_500);
const REACH_JITTER: Duration = Duration::from_secs(1);

/// Runs a helper for each address, and tracks whether the address could be held.
pub(super) struct AddressMonitor(Vec<Address>);

impl AddressMonitor {
    pub(super) async fn start(ips: &[IpAddr]) -> Result<Self, Failure> {
        let mut addresses = Vec::new();
        for &ip in ips {
            addresses.push(Address::start(ip).await?);
        }
        Ok(Self(addresses))
    }

    /// Returns why this machine cannot hold one of the addresses.
    pub(super) fn problem(&self) -> Option<String> {
        self.0.iter().find_map(|address| address.problem.borrow().as_ref().map(Problem::to_string))
    }

    /// Waits until the problem of an address changes. This is cancel safe.
    pub(super) async fn changed(&mut self) {
        let changes = self.0.iter_mut().map(|address| async {
            if address.problem.changed().await.is_err() {
                pending::<()>().await;
            }
        });
        first_of(changes).await;
    }
}

struct Address {
    /// Why this machine cannot hold the address.
    problem: watch::Receiver<Option<Problem>>,
    _helper: Helper,
}

impl Address {
    async fn start(ip: IpAddr) -> Result<Self, Failure> {
        let helper = Helper::spawn(ip).map_err(|error| match error.kind() {
            io::ErrorKind::PermissionDenied => Failure::usage(error.to_string()),
            _ => Failure::unavailable(error.to_string()),
        })?;

        let problem = virtual_ip::monitor(ip).await;
        // The helper has already removed what an earlier one may have left behind.
        match problem.borrow().as_ref().map(|problem| &problem.refusal) {
            Some(Refusal::AlreadyAssigned(_)) => {
                return Err(Failure::usage(format!(
                    "{ip} is already assigned to this machine, so it cannot move: choose an unused \
                     address, or stop whatever assigned it, such as keepalived, and remove it with \
                     `ip address del`"
                )));
            }
            Some(refusal @ Refusal::Broadcast(_)) => {
                return Err(Failure::usage(refusal.to_string()));
            }
            _ => {}
        }

        Ok(Self { problem, _helper: helper })
    }
}

/// Probes an address until this future is dropped, and passes on whether each probe was missed.
pub(super) async fn probe(ip: IpAddr, mut publish: impl FnMut(bool)) -> Infallible {
    let mut rng = Rng::new(random_u64().unwrap_or_default());
    loop {
        let interval = sleep(REACH_INTERVAL + rng.duration_below(REACH_JITTER));
        publish(virtual_ip::gets_reply(ip).await == Some(false));
        interval.await;
    }
}
