//! Observes a service's addresses: whether this machine could hold them, and whether it reaches
//! them on the holder.

use core::future::pending;
use core::net::IpAddr;
use core::time::Duration;
use ringrift_client::api::StatusResponse;
use ringrift_p2p_address::{Problem, Refusal};
use ringrift_proto::rng::Rng;
use serde::Deserialize as _;
use std::io;
use tokio::sync::watch;
use tokio::time::sleep;

use super::addresses::first_of;
use super::node::fetch_status;
use crate::exit::Failure;
use crate::process::virtual_ip::{self, Helper};
use crate::system::entropy::random_u64;
use crate::terminal::text::sanitize;

/// A waiter asks for each address at this interval, plus a random part of [`REACH_JITTER`].
const REACH_INTERVAL: Duration = Duration::from_millis(4_500);
const REACH_JITTER: Duration = Duration::from_secs(1);

/// Runs a helper for each address, and tracks whether the address could be held.
pub(super) struct AddressMonitor(Vec<Address>);

impl AddressMonitor {
    pub(super) async fn start(ips: &[IpAddr], node: &str) -> Result<Self, Failure> {
        let mut addresses = Vec::new();
        for &ip in ips {
            addresses.push(Address::start(ip, node).await?);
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
    async fn start(ip: IpAddr, node: &str) -> Result<Self, Failure> {
        let helper = Helper::spawn(ip).map_err(|error| match error.kind() {
            io::ErrorKind::PermissionDenied => Failure::usage(error.to_string()),
            _ => Failure::unavailable(error.to_string()),
        })?;

        let problem = virtual_ip::monitor(ip).await;
        // The helper has already removed what an earlier one may have left behind.
        let refusal = problem.borrow().as_ref().map(|problem| problem.refusal.clone());
        match refusal {
            Some(Refusal::AlreadyAssigned(_)) => return Err(already_assigned(ip, node).await),
            Some(refusal @ Refusal::Broadcast(_)) => {
                return Err(Failure::usage(refusal.to_string()));
            }
            _ => {}
        }

        Ok(Self { problem, _helper: helper })
    }
}

/// Explains the refusal of an address that the machine has. Removing the node's own would cut it off.
async fn already_assigned(ip: IpAddr, node: &str) -> Failure {
    let status =
        fetch_status(node).await.and_then(|status| StatusResponse::deserialize(status).ok());
    if let Some(status) = status
        && status.network.advertise_host.parse() == Ok(ip)
    {
        return Failure::usage(format!(
            "{ip} is the address of this machine's node, {}, so it cannot move: choose an unused \
             address in the same subnet",
            sanitize(&status.node_id)
        ));
    }

    Failure::usage(format!(
        "{ip} is already assigned to this machine, so it cannot move: choose an unused address. Only \
         if it is a virtual IP already, stop whatever assigned it, such as keepalived, and remove it \
         with `ip address del`"
    ))
}

/// Probes an address until this future is dropped, and passes on whether each probe was missed.
pub(super) async fn probe(ip: IpAddr, mut publish: impl FnMut(bool)) -> ! {
    let mut rng = Rng::new(random_u64().unwrap_or_default());
    loop {
        let interval = sleep(REACH_INTERVAL + rng.duration_below(REACH_JITTER));
        publish(virtual_ip::gets_reply(ip).await == Some(false));
        interval.await;
    }
}
