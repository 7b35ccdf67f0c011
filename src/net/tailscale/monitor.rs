//! Polls Tailscale, so that a node can report it as the cause of a failure.
//!
//! Each query spawns a process, so queries are rare while nothing changes. A change in the set of
//! reachable voters or named members triggers one immediately.

use arc_swap::ArcSwap;
use core::net::IpAddr;
use core::time::Duration;
use ringrift_proto::node::Status;
use ringrift_wire::NodeId;
use std::sync::{Arc, Weak};
use std::time::Instant;
use std::{io, thread};
use tracing::{info, warn};

use super::names::{NamedMember, named_members};
use super::{QueryError, Tailscale, try_query_blocking};
use crate::config::Config;
use crate::net::resolver::look_up_in_system;
use crate::telemetry::tailscale::{Outage, TailscaleHealth};

/// How often the node's status is checked for changes.
const TICK: Duration = Duration::from_secs(1);

/// The interval between queries doubles from [`TICK`] up to this.
const MAX_INTERVAL: Duration = Duration::from_secs(30);

/// The longest interval during an outage, so that its report does not outlast it by much.
const OUTAGE_INTERVAL: Duration = Duration::from_secs(4);

/// Every connection starts on the relay and takes some seconds to find a direct path.
const RELAY_GRACE: Duration = Duration::from_secs(10);

/// Starts a thread that passes each new observation to `report`, until the node has stopped.
///
/// Unless the node `is_on_tailnet`, queries begin only once a member's host name has led there. A
/// cloud's `/etc/hosts` can give a node a private address although its cluster runs over Tailscale.
///
/// # Errors
/// Fails if the thread cannot be spawned.
pub fn spawn(
    status: &Arc<ArcSwap<Status>>,
    config: Arc<Config>,
    is_on_tailnet: bool,
    report: impl Fn(TailscaleHealth) + Send + 'static,
) -> io::Result<()> {
    if !is_on_tailnet && config.hosts.values().all(|host| host.address.ip().is_some()) {
        return Ok(());
    }

    let status = Arc::downgrade(status);
    thread::Builder::new()
        .name("tailscale".to_owned())
        .spawn(move || run(&status, &config, is_on_tailnet, report))?;
    Ok(())
}

fn run(
    status: &Weak<ArcSwap<Status>>,
    config: &Config,
    mut is_on_tailnet: bool,
    report: impl Fn(TailscaleHealth),
) {
    let mut monitor = Monitor::default();
    let mut last_peers = Peers::default();
    let mut interval = TICK;
    let mut due = Instant::now();

    while let Some(peers) = status.upgrade().map(|status| Peers::new(config, &status.load())) {
        is_on_tailnet |= peers.named.iter().any(|member| member.address.is_some());
        if peers != last_peers {
            interval = TICK;
            due = Instant::now();
        }
        if is_on_tailnet && Instant::now() >= due {
            let health = monitor.observe(Instant::now(), try_query_blocking(true), &peers);
            let max_interval = if health.outage.is_some() { OUTAGE_INTERVAL } else { MAX_INTERVAL };
            interval = (interval * 2).min(max_interval);
            due = Instant::now() + interval;
            report(health);
        }

        last_peers = peers;
        thread::sleep(TICK);
    }
}

/// The node's view of the other members.
#[derive(Debug, Default, PartialEq, Eq)]
struct Peers {
    reachable_voters: Vec<(NodeId, IpAddr)>,
    named: Vec<NamedMember>,
    /// There are other members, and none of them is reachable over Tailscale.
    is_isolated: bool,
}

impl Peers {
    fn new(config: &Config, status: &Status) -> Self {
        let mut has_others = false;
        let mut reaches_any = false;
        let mut reachable_voters = Vec::new();
        for member in status.members.iter().filter(|member| member.id != status.node) {
            has_others = true;
            if !member.is_reachable() {
                continue;
            }
            reaches_any = true;
            if let Some(voter) = status.voter_set.get(member.id) {
                reachable_voters.push((voter.id, voter.address.ip()));
            }
        }

        let is_isolated = status.paths.is_off_tailnet || (has_others && !reaches_any);
        Self { reachable_voters, named: named_members(config, status), is_isolated }
    }
}

#[derive(Debug, Default)]
struct Monitor {
    health: TailscaleHealth,
    /// When each relayed voter was first seen on the relay.
    relayed_since: Vec<(NodeId, Instant)>,
}

impl Monitor {
    fn observe(
        &mut self,
        now: Instant,
        tailscale: Result<Tailscale, QueryError>,
        peers: &Peers,
    ) -> TailscaleHealth {
        let outage = match &tailscale {
            Ok(tailscale) => tailscale.outage(),
            // A daemon with a non-default socket path does not respond either, but still carries
            // traffic.
            Err(QueryError::NoResponse) => peers.is_isolated.then_some(Outage::NotResponding),
            Err(QueryError::NotInstalled) => None,
        };
        match outage {
            _ if outage == self.health.outage => {}
            Some(outage) => warn!(reason = outage.explain().0, "Tailscale is down"),
            None => info!("Tailscale is up again"),
        }

        self.health.outage = outage;
        if let Ok(tailscale) = &tailscale {
            self.health.dns_name = tailscale.dns_name();
            self.health.key_expires = tailscale.key_expires;
            self.health.misnamed =
                tailscale.misnamed(&peers.named, |name| look_up_in_system(name, 0));
            self.track_relayed(now, tailscale, peers);
        } else {
            self.relayed_since.clear();
        }

        let long_relayed =
            self.relayed_since.iter().filter(|(_, since)| now - *since >= RELAY_GRACE);
        self.health.relayed = long_relayed.map(|(id, _)| *id).collect();
        self.health.clone()
    }

    fn track_relayed(&mut self, now: Instant, tailscale: &Tailscale, peers: &Peers) {
        let previous = core::mem::take(&mut self.relayed_since);
        for &(id, ip) in &peers.reachable_voters {
            if tailscale.is_relayed(ip) {
                let known = previous.iter().find(|(voter, _)| *voter == id);
                self.relayed_since.push(known.copied().unwrap_or((id, now)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{parse, recorded};
    use super::*;

    #[test]
    fn reports_only_lasting_relays_of_reachable_voters() {
        let voter = |name: &str, last| (name.parse().unwrap(), IpAddr::from([100, 64, 0, last]));
        let (b, c) = (voter("b", 2), voter("c", 3));
        let (mut monitor, start) = (Monitor::default(), Instant::now());
        let mut relayed = |seconds, reachable_voters| {
            let peers = Peers { reachable_voters, ..Peers::default() };
            let now = start + Duration::from_secs(seconds);
            monitor.observe(now, Ok(parse(recorded::RUNNING).unwrap()), &peers).relayed
        };
        assert_eq!(relayed(0, vec![b, c]), []);
        assert_eq!(relayed(10, vec![b, c]), [c.0]);
        assert_eq!(relayed(20, vec![b]), []);
        assert_eq!(relayed(30, vec![b, c]), []);
    }

    #[test]
    fn own_name_outlasts_a_failed_query() {
        let mut monitor = Monitor::default();
        let tailscale = parse(recorded::RUNNING).unwrap();
        for result in [Ok(tailscale.clone()), Err(QueryError::NoResponse)] {
            let name = monitor.observe(Instant::now(), result, &Peers::default()).dns_name.unwrap();
            assert_eq!(tailscale.look_up(&name), tailscale.addresses);
        }
    }

    #[test]
    fn unresponsive_daemon_is_an_outage_only_if_isolated() {
        let outage = |error, is_isolated| {
            let peers = Peers { is_isolated, ..Peers::default() };
            Monitor::default().observe(Instant::now(), Err(error), &peers).outage
        };
        assert_eq!(outage(QueryError::NoResponse, true), Some(Outage::NotResponding));
        assert_eq!(outage(QueryError::NoResponse, false), None);
        assert_eq!(outage(QueryError::NotInstalled, true), None);
    }
}
