//! Finds the members whose configured MagicDNS name does not lead to them.
//!
//! While the entry of a lost machine `c` exists, Tailscale names its successor `c-1`, and keeps that
//! name after the entry is deleted. Gossip finds the new address, but clients that look up `c` do not.

use core::net::IpAddr;
use ringrift_proto::node::Status;
use ringrift_wire::NodeId;
use std::collections::BTreeMap;

use super::{Machine, Tailscale, normalize};
use crate::config::{Address, Config};
use crate::telemetry::tailscale::Misnamed;

/// A member whose configured address is a host name.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NamedMember {
    id: NodeId,
    host_name: String,
    /// The address at which it responds, or `None` for this node.
    pub(super) address: Option<IpAddr>,
}

/// Lists the named members that respond over Tailscale, and this node if it may do so.
pub(super) fn named_members(config: &Config, status: &Status) -> Vec<NamedMember> {
    let mut candidates = Vec::new();
    let own_entry = status.voter_set.get(status.node);
    if own_entry.is_none_or(|voter| status.shared_lan.is_tailscale(voter.address.ip())) {
        candidates.push((status.node, None));
    }
    for member in &status.members {
        if let Some(address) = member.address
            && member.is_reachable()
            && status.shared_lan.is_tailscale(address.ip())
        {
            candidates.push((member.id, Some(address.ip())));
        }
    }

    let mut members = Vec::new();
    for (id, address) in candidates {
        if let Some(Address::Name(host_name)) = config.address_of(id) {
            members.push(NamedMember { id, host_name: host_name.clone(), address });
        }
    }
    members
}

impl Tailscale {
    /// Returns the members that have lost their names. `resolve` is the system resolver, which may
    /// know better than MagicDNS.
    pub(super) fn misnamed(
        &self,
        members: &[NamedMember],
        resolve: impl Fn(&str) -> Vec<IpAddr>,
    ) -> BTreeMap<NodeId, Misnamed> {
        let mut misnamed = BTreeMap::new();
        for NamedMember { id, host_name, address } in members {
            if let Some(address) = address.or(self.addresses.first().copied())
                && let Some(machine) =
                    self.machines.iter().find(|machine| machine.addresses.contains(&address))
                && self.has_lost_name(machine, host_name)
                && !resolve(host_name).iter().any(|ip| machine.addresses.contains(ip))
            {
                let actual = first_label(&machine.name).to_owned();
                let expected = first_label(host_name).to_owned();
                misnamed.insert(*id, Misnamed { address, actual, expected });
            }
        }
        misnamed
    }

    /// Returns whether another machine has `name`, or `machine` has it only with a numeric suffix.
    fn has_lost_name(&self, machine: &Machine, name: &str) -> bool {
        if self.has_name(machine, name) {
            return false;
        }
        if !self.look_up(name).is_empty() {
            return true;
        }

        let Some((stem, suffix)) = first_label(&machine.name).rsplit_once('-') else {
            return false;
        };
        let name = normalize(name);
        suffix.parse::<u32>().is_ok() && (name == stem || name == format!("{stem}.{}", self.domain))
    }
}

fn first_label(name: &str) -> &str {
    name.split_once('.').map_or(name, |(label, _)| label)
}

#[cfg(test)]
mod tests {
    use super::super::{parse, recorded};
    use super::*;

    #[test]
    fn only_a_magic_dns_name_that_leads_elsewhere_counts() {
        let status = String::from_utf8_lossy(recorded::RUNNING).replace("\"c.test", "\"c-1.test");
        let tailscale = parse(status.as_bytes()).unwrap();
        let ip = IpAddr::from([100, 64, 0, 3]);

        for (host_name, address, resolved, expected) in [
            ("c-1", Some(ip), None, false),
            ("b", Some(ip), None, true),
            ("c", Some(ip), None, true),
            ("C.test.ts.net.", Some(ip), None, true),
            ("c", Some(ip), Some(ip), false),
            ("c.example.com", Some(ip), None, false),
            ("a", None, None, false),
            ("b", None, None, true),
        ] {
            let id = "x".parse().unwrap();
            let members = [NamedMember { id, host_name: host_name.to_owned(), address }];
            let misnamed = tailscale.misnamed(&members, |_| Vec::from_iter(resolved));
            assert_eq!(misnamed.contains_key(&id), expected, "{members:?}, {resolved:?}");
        }
    }
}
