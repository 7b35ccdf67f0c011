//! `node.json`: the per-machine settings that `setup` writes.
//!
//! It is stored next to the configuration, so that the configuration itself can be identical on
//! every machine.

use core::net::{IpAddr, SocketAddr};
use ringrift_proto::node;
use ringrift_wire::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::error::ConfigErrors;
use super::local_addrs::machine_has;
use super::shared_range::{may_be_own_tailscale_address, tun_addresses};
use super::{Address, Bind, Config, Host, HostPriority, in_tailscale_range, local_addrs, text};

const FILE_NAME: &str = "node.json";
const MAX_BYTES: u64 = 64 << 10;

/// The contents of `node.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalNode {
    #[serde(with = "node_id")]
    pub name: NodeId,
    /// The address at which the other machines reach this one.
    pub address: IpAddr,
    /// `address` is translated by a router, so no local interface has it.
    #[serde(default)]
    pub nat: bool,
    /// Previous addresses of this node. `address` overrides them wherever the configuration still
    /// lists one.
    #[serde(default)]
    pub former_addresses: Vec<IpAddr>,
    /// The node votes, but never leads and runs neither hooks nor a health check.
    #[serde(default)]
    pub witness: bool,
    /// The proxy for connections to other nodes, unless `--proxy` names another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy: Option<String>,
    /// The nodes to contact until this one has stored a voter set. After that, only those that a
    /// rescue has declared lost are contacted.
    #[serde(default)]
    pub seeds: BTreeMap<String, SocketAddr>,
    /// `/etc/machine-id` at the time of `setup`, used to detect a cloned disk.
    #[serde(default)]
    pub machine_id: Option<String>,
    /// The host name at the time of `setup`.
    #[serde(default)]
    pub hostname: String,
}

mod node_id {
    use ringrift_wire::NodeId;
    use serde::{Deserialize as _, Deserializer, Serializer, de};

    pub(super) fn serialize<S: Serializer>(id: &NodeId, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(id.as_str())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<NodeId, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

/// Reads `/etc/machine-id`, if the machine has a valid one.
#[must_use]
pub fn machine_id() -> Option<String> {
    let text = fs::read_to_string("/etc/machine-id").ok()?;
    let id = text.trim();
    if id.len() == 32 { Some(id.to_owned()) } else { None }
}

/// Reads a per-machine JSON file next to `config`. A configuration with a non-default file name has
/// none, since it may describe a second cluster.
pub(super) fn load_beside<T: DeserializeOwned>(
    config: &Path,
    name: &str,
) -> Result<Option<T>, ConfigErrors> {
    if !config.ends_with("distributed_hosts.yaml") {
        return Ok(None);
    }

    let path = config.with_file_name(name);
    let error = match text::read(&path, MAX_BYTES) {
        Ok(text) => match serde_json::from_str(&text) {
            Ok(parsed) => return Ok(Some(parsed)),
            Err(error) => error.to_string(),
        },
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => error.to_string(),
    };

    let remedy = "delete it, and run `setup` again with this machine's options";
    Err(ConfigErrors::single(Some(path), format!("cannot be read: {error}"), remedy))
}

impl LocalNode {
    /// Creates the settings of a node at `address`, with defaults for the rest.
    #[must_use]
    pub fn new(name: NodeId, address: IpAddr) -> Self {
        Self {
            name,
            address,
            nat: false,
            former_addresses: Vec::new(),
            witness: false,
            proxy: None,
            seeds: BTreeMap::new(),
            machine_id: None,
            hostname: String::new(),
        }
    }

    /// Returns the path of the `node.json` next to the file `config`.
    #[must_use]
    pub fn path(config: &Path) -> PathBuf {
        config.with_file_name(FILE_NAME)
    }

    /// Reads the `node.json` that belongs to `config`.
    ///
    /// # Errors
    /// The file exists and cannot be read or parsed.
    pub fn load(config: &Path) -> Result<Option<Self>, ConfigErrors> {
        load_beside(config, FILE_NAME)
    }

    #[must_use]
    pub fn to_json(&self) -> String {
        serde_json::to_string_pretty(self).unwrap_or_default() + "\n"
    }

    /// Returns whether this file was written on a machine with another `/etc/machine-id`.
    #[must_use]
    pub fn is_clone(&self) -> bool {
        let Some(saved) = &self.machine_id else { return false };
        machine_id().is_some_and(|id| id != *saved)
    }

    /// Returns whether `ip`, at which the node was once known, is no longer its address.
    #[must_use]
    pub fn is_former_address(&self, ip: IpAddr) -> bool {
        let is_gone = !self.nat && !in_tailscale_range(ip) && !machine_has(ip);
        ip != self.address && (is_gone || self.former_addresses.contains(&ip))
    }

    /// Sets a new address, and records the current one as a former address.
    pub fn move_to(&mut self, address: IpAddr) {
        self.former_addresses.push(self.address);
        self.former_addresses.retain(|former| *former != address);
        self.address = address;
    }

    /// Adopts the address that has replaced the saved one, for example after a new DHCP lease.
    pub fn follow_address_change(&mut self) {
        let old = self.address;
        if self.nat || machine_has(old) {
            return;
        }

        let new_address = if may_be_own_tailscale_address(old) {
            // Until tailscaled has assigned an address, the saved one may merely be late.
            tun_addresses().into_iter().find(|ip| ip.is_ipv4() == old.is_ipv4())
        } else {
            local_addrs::likely_successor(old)
        };
        if let Some(new_address) = new_address {
            self.move_to(new_address);
        }
    }
}

impl Config {
    /// Returns the address that the shared file gives to a host, or `None` if the host is reached
    /// at the address that it advertises.
    ///
    /// Machines that join with `setup` need no DNS names. In such a cluster, an entry that only
    /// holds settings, such as `hosts.b.priority: 1`, must not replace the address with the name.
    #[must_use]
    pub fn address_of(&self, id: NodeId) -> Option<&Address> {
        let host = self.hosts.get(&id)?;
        if host.omits_address && self.local.is_some() {
            return None;
        }
        Some(&host.address)
    }

    /// Returns the seeds in `node.json`, except the node `me`.
    #[must_use]
    pub fn seeds(&self, me: NodeId) -> BTreeMap<NodeId, SocketAddr> {
        let mut seeds = BTreeMap::new();
        for (name, &address) in self.local.iter().flat_map(|local| &local.seeds) {
            if let Ok(id) = name.parse::<NodeId>()
                && id != me
            {
                seeds.insert(id, address);
            }
        }
        seeds
    }

    /// Merges `node.json` into the configuration of the node `me`, or drops it if it describes
    /// another node.
    pub fn merge_local_node(&mut self, me: NodeId) {
        self.local.take_if(|local| local.name != me);
        let Some(local) = &self.local else { return };

        let address = Address::Ip(local.address);
        self.is_unlisted |= !self.hosts.contains_key(&me);
        let host = self.hosts.entry(me).or_insert_with(|| Host::with_address(address, &self.http));
        if host.omits_address
            || host.address.ip().is_some_and(|ip| local.former_addresses.contains(&ip))
        {
            host.set_primary(local.address);
        }

        // Bind to the permanent IPv6 address. Peers record the source address of datagrams, and a
        // temporary address would be gone after a reboot.
        if let Some(ip) = host.address.ip()
            && !local.nat
            && local_addrs::has_temporary_in_prefix(ip)
            && host.more_addresses.is_empty()
            && host.bind.is_none()
        {
            host.bind = Some(Bind::Ip(ip));
        }

        if local.witness {
            host.priority = HostPriority::Never;
            self.health = None;
            self.hooks.on_gain = None;
            self.hooks.on_lose = None;
            self.hooks.on_leader_change = None;
        }
    }
}

/// Adds the seeds of `node.json` as peers. The configuration may name only the bootstrap node,
/// which can be gone by now.
pub fn add_seeds(config: &Config, params: &mut node::Params) {
    for (id, address) in config.seeds(params.setup.id) {
        match params.setup.peers.iter_mut().find(|peer| peer.id == id) {
            // A host name overrides this once it resolves, which it may never do on this machine.
            Some(peer) => peer.address = Some(address),
            None => {
                params.setup.peers.push(node::Peer { id, address: Some(address) });
                // `standbys: all` applies only to nodes that are not configured peers, so a seed
                // that becomes a peer must be listed as a standby explicitly.
                if config.standbys.allow_unlisted {
                    params.standbys.hosts.insert(id);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{load, parse};
    use super::*;

    const FILE: &str = "voters: [a]\nhosts: {a: 10.0.0.1}\nhooks: {on_gain: [/bin/true]}\n";

    fn merged_config(local: &LocalNode, me: &str) -> Config {
        let mut config = Config { local: Some(local.clone()), ..parse(FILE).unwrap().config };
        config.merge_local_node(me.parse().unwrap());
        config
    }

    #[test]
    fn witness_never_leads_and_runs_no_hooks() {
        let name = "w".parse().unwrap();
        let local = LocalNode { witness: true, ..LocalNode::new(name, [10, 0, 0, 3].into()) };
        let config = merged_config(&local, "w");
        assert_eq!(config.hosts[&name].priority, HostPriority::Never);
        assert!(config.hooks.is_empty());
        assert_eq!(merged_config(&local, "a"), parse(FILE).unwrap().config);
    }

    #[test]
    fn only_former_address_is_overridden() {
        let address = |local: &LocalNode| merged_config(local, "a").hosts[&local.name].address.ip();
        let mut local = LocalNode::new("a".parse().unwrap(), [10, 0, 0, 9].into());
        assert_eq!(address(&local), Some([10, 0, 0, 1].into()));
        local.move_to([10, 0, 0, 1].into());
        local.move_to([10, 0, 0, 2].into());
        assert_eq!(address(&local), Some([10, 0, 0, 2].into()));
    }

    #[test]
    fn host_settings_keep_the_advertised_address() {
        let file = parse(&format!("{FILE}hosts.b.priority: 1\nhosts.c.zone: x\n")).unwrap().config;
        let [a, b, c] = ["a", "b", "c"].map(|name| name.parse().unwrap());
        assert_eq!(file.address_of(c), Some(&Address::Name("c".to_owned())), "without `setup`");
        let mut config = Config { local: Some(LocalNode::new(b, [10, 0, 0, 2].into())), ..file };
        config.merge_local_node(b);
        assert_eq!(config.hosts[&b].address.ip(), Some([10, 0, 0, 2].into()));
        assert_eq!(config.hosts[&b].priority, HostPriority::Order(1));
        assert_eq!(config.address_of(a).and_then(Address::ip), Some([10, 0, 0, 1].into()));
        assert_eq!(config.address_of(c), None);
    }

    #[test]
    fn node_json_belongs_to_default_file_only() {
        let dir = tempfile::tempdir().unwrap();
        let [default, other] = ["distributed_hosts.yaml", "other.yaml"].map(|name| {
            fs::write(dir.path().join(name), FILE).unwrap();
            dir.path().join(name)
        });
        let local = LocalNode::new("b".parse().unwrap(), [10, 0, 0, 2].into());
        fs::write(LocalNode::path(&default), local.to_json()).unwrap();
        assert_eq!(load(&default).unwrap().config.local, Some(local));
        assert_eq!(load(&other).unwrap().config.local, None);
        fs::write(LocalNode::path(&default), "{").unwrap();
        assert!(load(&default).unwrap_err().to_string().contains("node.json"));
    }
}
