//! Refuses a new cluster whose voters would gossip on public addresses without a key.
//!
//! `setup` and `check` apply this rule. It must never stand in the way of a cluster that exists,
//! which cannot get a key without running. A node that starts regardless does not bootstrap.

use core::net::IpAddr;
use ringrift_client::api::StatusResponse;
use ringrift_wire::NodeId;
use std::path::Path;
use std::thread;

use crate::config::{self, Address, Config, Env};
use crate::exit::Failure;
use crate::net::resolver::BlockingResolver;
use crate::node_client::NodeUrl;
use crate::store;

/// The maximum number of hosts that are asked whether the cluster exists.
const MAX_ASKED: usize = 16;

/// Checks the file with which the node `me` is about to be installed. The caller must skip this if
/// the node is running, or if `setup` has run on this machine before.
///
/// # Errors
/// Exit status 64 if the file would found a cluster that is open to the internet.
pub fn check_new_node(config: &Config, me: NodeId, env: &Env) -> Result<(), Failure> {
    let data_dir = config::data_dir(None, config.data_dir.as_deref(), me, env);
    if data_dir.is_some_and(|data_dir| may_have_voter_set(&data_dir, me)) {
        return Ok(());
    }

    let resolver = BlockingResolver::default();
    let exposed = exposed_voters(config, me, |name, port| resolver.look_up(name, port));
    if exposed.is_empty() || cluster_exists(config, me) {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "{}.\n  \
         To encrypt it, copy one key from `ringrift-p2p keygen` to /etc/ringrift/keys on every \
         machine, with mode 600, and add this line to the file:\n    \
         gossip.key_file: /etc/ringrift/keys\n  \
         If a firewall admits only your own machines to the port, add this line instead:\n    \
         allow_public_plaintext: true\n  \
         If the machines share a private network, list their addresses on it under `hosts`. On a \
         tailnet, you can turn on MagicDNS instead.\n  \
         If the cluster already exists, this machine cannot reach it",
        describe(&exposed)
    )))
}

/// Says what is wrong with a new cluster that has these `exposed` voters.
pub fn describe(exposed: &[(NodeId, IpAddr)]) -> String {
    let voters: Vec<String> = exposed.iter().map(|(id, ip)| format!("{id} at {ip}")).collect();
    format!(
        "a new cluster on public addresses needs a gossip key, or anyone who has or forges a \
         voter's address can vote and take locks ({})",
        voters.join(", ")
    )
}

/// Returns whether the node has been part of a cluster, or this user cannot tell.
fn may_have_voter_set(data_dir: &Path, me: NodeId) -> bool {
    !store::stored_voters(data_dir, me).is_ok_and(|voters| voters.is_empty())
}

/// Returns the voters with a public IP address, or else those that `look_up` finds only at public
/// addresses.
///
/// A machine's own name often resolves differently on it, so that is not looked up. A name that does
/// not resolve may be a MagicDNS name on a machine whose Tailscale has yet to start.
fn exposed_voters(
    config: &Config,
    me: NodeId,
    look_up: impl Fn(&str, u16) -> Vec<IpAddr>,
) -> Vec<(NodeId, IpAddr)> {
    let listed = config.exposed_listed_voters();
    if !listed.is_empty() || !config.forbids_public_voters() {
        return listed;
    }

    let mut exposed = Vec::new();
    for (&id, host) in &config.hosts {
        let Address::Name(name) = &host.address else { continue };
        if id == me || !config.voters.contains(&id) {
            continue;
        }
        let ips = look_up(name, host.port);
        match ips.first() {
            Some(&ip) if !ips.iter().copied().any(config::is_private) => exposed.push((id, ip)),
            _ => return Vec::new(),
        }
    }
    exposed
}

/// Returns whether another host belongs to a cluster that has bootstrapped, as when this machine is
/// being rebuilt or added.
fn cluster_exists(config: &Config, me: NodeId) -> bool {
    let mut others: Vec<_> = config.hosts.iter().filter(|(id, _)| **id != me).collect();
    others.sort_by_key(|(id, _)| !config.voters.contains(id));

    thread::scope(|scope| {
        let mut queries = Vec::new();
        for (_, host) in others.into_iter().take(MAX_ASKED) {
            let address = host.address.with_port(host.http_port);
            queries.push(scope.spawn(move || has_bootstrapped(&address, &config.cluster)));
        }
        queries.into_iter().any(|query| query.join().unwrap_or(false))
    })
}

fn has_bootstrapped(address: &str, cluster: &str) -> bool {
    let Ok(node) = NodeUrl::parse(address) else { return false };
    if let Ok((_, status)) = node.read::<StatusResponse>("/status") {
        return status.cluster == cluster && status.voter_config_version > 0;
    }

    // A machine at a new address may not read the API, but anyone can recognize the leader.
    node.read::<serde_json::Value>("/leader").is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_count_only_if_all_of_them_are_public() {
        const PUBLIC: &str = "203.0.113.2";
        for (b, c, settings, expected) in [
            (&[PUBLIC][..], &["2001:db8::3"][..], "", 2),
            (&[PUBLIC], &["2001:db8::3"], "allow_public_plaintext: true", 0),
            (&[PUBLIC], &["2001:db8::3"], "gossip.key_file: /k", 0),
            (&[PUBLIC], &["203.0.113.3", "100.64.0.3"], "", 0),
            (&[PUBLIC], &[], "", 0),
            (&[], &[], "hosts.a.address: 203.0.113.1", 1),
        ] {
            let config = config::parse(&format!("voters: [a, b, c]\n{settings}")).unwrap().config;
            let look_up = |name: &str, _| {
                assert_ne!(name, "a", "the machine's own name says nothing");
                let ips = if name == "b" { b } else { c };
                ips.iter().map(|ip| ip.parse().unwrap()).collect()
            };
            let exposed = exposed_voters(&config, "a".parse().unwrap(), look_up);
            assert_eq!(exposed.len(), expected, "{b:?} {c:?} {settings}");
        }
    }
}
