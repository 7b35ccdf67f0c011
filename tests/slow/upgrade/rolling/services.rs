//! Locks and services during a rolling upgrade and a rollback, with the default election settings
//! and the clients of both releases.

use core::time::Duration;
use rustix::process::Signal;
use serde_json::Value;
use std::net::Ipv4Addr;
use std::path::Path;

use super::replace;
use crate::upgrade::get_json;
use support::address_log::AddressLog;
use support::cluster::{Cluster, Timing};
use support::lan::{self, Lan};
use support::network::Network;
use support::process::Process;
use support::releases::{current_binary, previous_binary};
use support::{NAMES, wait_for};

const NODES: [usize; 3] = [0, 1, 2];

/// An address with the default TTL. A restart that is slow, as on a busy machine, may move it.
const DEFAULT_TTL_ADDRESS: Ipv4Addr = lan::address(99);

/// A lock that must stay with its holder. Its waiter is a client of the other release.
struct KeptLock {
    name: &'static str,
    address: Option<Ipv4Addr>,
    holder_node: usize,
    token: Value,
    holder: Process,
    waiter: Process,
}

struct Fixture {
    locks: Vec<KeptLock>,
    default_ttl_clients: Vec<Process>,
    addresses: AddressLog,
    cluster: Cluster,
    lan: Lan,
    _network: Network,
}

impl Fixture {
    fn start(binary: &Path) -> Self {
        let network = Network::new(NODES.len());
        let lan = Lan::new(network.hosts().iter().map(|host| &**host));
        let mut cluster = network.cluster(Timing::AUTO);
        for key in ["heartbeat_interval", "lease", "peer_timeout", "election_timeout"] {
            cluster.config.remove_key(key);
        }
        cluster.encrypt();
        NODES.into_iter().for_each(|node| cluster.start_binary(node, binary));
        cluster.wait_agreed(&NODES);
        let addresses = AddressLog::start(&lan);
        let (locks, default_ttl_clients) = (Vec::new(), Vec::new());
        Self { locks, default_ttl_clients, addresses, cluster, lan, _network: network }
    }

    fn client(&self, binary: &Path, node: usize, name: &str, options: &str) -> Process {
        let mut command = self.cluster.net(node).command(binary);
        command.args(["lock", name]).args(options.split(' '));
        Process::start(command, self.cluster.dir.path(), &format!("{name}-{node}"))
    }

    /// Returns the entry of a held lock in `/locks`.
    fn held(&self, name: &str) -> Option<Value> {
        let table = get_json(&self.cluster, 0, "/locks");
        table["locks"].as_array()?.iter().find(|held| held["lock"] == name).cloned()
    }

    fn add_lock(
        &mut self,
        name: &'static str,
        address: Option<Ipv4Addr>,
        node: usize,
        clients: [&Path; 2],
    ) {
        let options = match address {
            Some(address) => format!("--ttl 20s --address {address} --health true"),
            None => "--ttl 20s -- sleep 600".to_owned(),
        };
        let holder = self.client(clients[0], node, name, &options);
        let token = wait_for(name, || self.held(name))["token"].clone();
        let waiter = self.client(clients[1], successor(node), name, &options);
        self.locks.push(KeptLock { name, address, holder_node: node, token, holder, waiter });
    }

    /// Waits until every node shows every lock with its waiter, and checks that none has moved.
    #[track_caller]
    fn check(&mut self, step: &str) {
        for node in NODES {
            wait_for(&format!("the locks in the summary of node {node} after {step}"), || {
                let status = self.cluster.status(node).0;
                let listed = status["summary"]["table"]["locks"].as_array()?;
                let has_waiter = |lock: &KeptLock| {
                    listed.iter().any(|held| held["lock"] == lock.name && held["waiter_count"] == 1)
                };
                self.locks.iter().all(has_waiter).then_some(())
            });
        }
        self.addresses.sync(&self.lan);
        for lock in &self.locks {
            let held = wait_for(lock.name, || self.held(lock.name));
            assert_eq!(held["token"], lock.token, "{} has moved at {step}", lock.name);
            let Some(address) = lock.address else { continue };
            wait_for("the address", || {
                (self.addresses.holders(address) == [lock.holder_node]).then_some(())
            });
            let changes = self.addresses.changes(address);
            assert_eq!(changes.len(), 1, "{address} was interrupted at {step}: {changes:?}");
        }
        wait_for("the address with the default TTL", || {
            self.addresses.holders(DEFAULT_TTL_ADDRESS).pop()
        });
        assert_eq!(self.addresses.overlaps(DEFAULT_TTL_ADDRESS), [], "{step}");
        let kept = self.locks.iter_mut().flat_map(|lock| [&mut lock.holder, &mut lock.waiter]);
        for client in kept.chain(&mut self.default_ttl_clients) {
            assert_eq!(client.wait_timeout(Duration::ZERO), None, "{step}: {}", client.log());
        }
    }

    /// Replaces every node's binary in the documented order.
    fn replace_nodes(&mut self, binary: &Path) {
        let (leader, _) = self.cluster.wait_agreed(&NODES);
        for node in [successor(leader), successor(successor(leader)), leader] {
            if self.cluster.wait_agreed(&NODES).0 == node {
                self.cluster.step_down(node);
                self.check("the transfer");
            }
            replace(&mut self.cluster, node, binary);
            self.check(&format!("replacing node {node} with {}", binary.display()));
        }
    }
}

const fn successor(node: usize) -> usize {
    (node + 1) % NODES.len()
}

#[test]
fn upgrade_from_the_previous_release_and_rollback_keep_every_lock_and_service() {
    let (old, new) = (previous_binary(), current_binary());
    let mut fixture = Fixture::start(&old);
    fixture.add_lock("old-service", Some(lan::address(100)), 0, [&old, &new]);
    fixture.add_lock("new-service", Some(lan::address(101)), 1, [&new, &old]);
    fixture.add_lock("old-command", None, 2, [&old, &new]);
    fixture.add_lock("new-command", None, 0, [&new, &old]);
    let options = format!("--address {DEFAULT_TTL_ADDRESS}");
    fixture.default_ttl_clients = vec![
        fixture.client(&old, 1, "default", &options),
        fixture.client(&new, 2, "default", &options),
    ];
    fixture.check("the start");
    fixture.replace_nodes(&new);
    fixture.replace_nodes(&old);

    fixture.locks.iter().for_each(|lock| lock.holder.signal(Signal::TERM));
    for KeptLock { name, address, holder_node, token, .. } in &fixture.locks {
        let waiter = successor(*holder_node);
        let held =
            wait_for(name, || fixture.held(name).filter(|held| held["holder"] == NAMES[waiter]));
        assert!(held["token"].as_u64() > token.as_u64(), "{held}");
        let Some(address) = *address else { continue };
        wait_for("the address to move", || {
            (fixture.addresses.holders(address) == [waiter]).then_some(())
        });
        assert_eq!(fixture.addresses.overlaps(address), []);
    }
}
