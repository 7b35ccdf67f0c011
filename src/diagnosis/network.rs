//! Reports faults of the network: Tailscale, the paths of address lists, and links between voters.

use core::net::IpAddr;
use ringrift_proto::node::format_list;
use ringrift_proto::path_monitor::DownPath;
use ringrift_wire::NodeId;
use std::collections::BTreeSet;

use super::{Kind, PERSISTENCE_THRESHOLD, Problems};
use crate::system::timestamp;
use crate::telemetry::tailscale::Misnamed;

impl Problems<'_> {
    pub(super) fn check_tailscale(&mut self) {
        let health = self.context.info.tailscale.load();
        if let Some(outage) = health.outage {
            let (text, fix) = outage.explain();
            self.add(Kind::TailscaleDown, text.to_owned(), fix.to_owned());
        }

        if let Some(expiry) = health.expires_soon(self.context.wall) {
            let text = format!(
                "This machine's Tailscale key expires at {:.0}, which will disconnect it",
                timestamp::from_system(expiry)
            );
            let fix =
                "Disable key expiry in Tailscale's admin console, for every machine of the cluster";
            self.add(Kind::TailscaleKeyExpiring, text, fix.to_owned());
        }

        for (id, Misnamed { address, actual, expected }) in &health.misnamed {
            let text = format!(
                "The host name of {id} does not lead to its address, {address}, because Tailscale \
                 names that machine {actual}"
            );
            let fix = format!(
                "If {id} was rebuilt, remove the old machine {expected} in Tailscale's admin \
                 console, and rename {actual} to {expected}. Otherwise correct \
                 `hosts.{id}.address`"
            );
            self.add(Kind::TailscaleMisnamed, text, fix);
        }

        if !health.relayed.is_empty() {
            let text = format!(
                "Tailscale reaches {} only through a relay, which works but adds latency",
                format_list(&health.relayed)
            );
            self.add(Kind::TailscaleRelayed, text, "For details: `tailscale netcheck`".to_owned());
        }
    }

    pub(super) fn check_paths(&mut self) {
        let status = self.view.status;
        for (&id, &actual) in &status.paths.outdated {
            self.check_outdated_list(id, actual);
        }

        let stranded: Vec<NodeId> = status.paths.stranded.keys().copied().collect();
        if !stranded.is_empty() {
            let verb = if stranded.len() == 1 { "is" } else { "are" };
            let text = format!(
                "{} {verb} cut off from the tailnet, so work moves to other machines where possible",
                format_list(&stranded)
            );
            self.add(Kind::PathDown, text, stranded_remedy(&stranded));
        }

        let mut silent = Vec::new();
        let mut unrecognized = Vec::new();
        for path in &status.paths.down {
            let is_explained = status.shared_lan.is_tailscale(path.address.ip())
                && (stranded.contains(&path.host) || stranded.contains(&status.node));
            if is_explained {
                continue;
            }
            if path.is_source_unknown {
                unrecognized.push(path);
            } else {
                silent.push(path);
            }
        }

        if !silent.is_empty() {
            let text = format!(
                "There is no steady response from {}, although another address works",
                describe(&silent)
            );
            let fix = "On both machines, check that network, its firewall for UDP, and that `bind` is not set";
            self.add(Kind::PathDown, text, fix.to_owned());
        }

        if !unrecognized.is_empty() {
            let text = format!(
                "This node reaches {} from an address or port that is not listed there",
                describe(&unrecognized)
            );
            let fix = "Give every machine the same `hosts`. Behind NAT, list the translated \
                address, and keep the port unchanged";
            self.add(Kind::PathDown, text, fix.to_owned());
        }
    }

    fn check_outdated_list(&mut self, id: NodeId, actual: IpAddr) {
        let view = self.view;
        // Until the host responds there, it may be the voter set that is outdated.
        let responds = view.is_reachable(id)
            && view.status.listed_address(id).is_some_and(|address| address.ip() == actual);
        if id != view.status.node && !responds {
            return;
        }
        let Some(host) = self.context.info.config.hosts.get(&id) else { return };

        let text = format!(
            "The address list of {id} starts with {}, but its Tailscale address is {actual}",
            host.address
        );
        let mut corrected = vec![actual.to_string()];
        corrected.extend(host.address_list().iter().skip(1).map(ToString::to_string));
        let fix = format!(
            "On every machine, set `address: [{}]` for {id} under `hosts`, and restart the nodes one at a time",
            corrected.join(", ")
        );
        self.add(Kind::PathDown, text, fix);
    }

    pub(super) fn check_voter_connectivity(&mut self) {
        for [first, second] in self.unconnected_voters() {
            let text = format!(
                "{first} and {second} cannot reach each other, although other voters reach both"
            );
            let fix = format!(
                "If one of them has just recovered from repeated outages, this clears within about two minutes. \
                 Otherwise allow UDP and TCP port {} between them in both directions. On {first}: \
                 `ringrift-p2p check --net`",
                self.context.info.address.port()
            );
            self.add(Kind::VotersUnconnected, text, fix);
        }
    }

    /// Returns the pairs of voters that cannot reach each other although other voters reach both.
    pub(super) fn unconnected_voters(&self) -> BTreeSet<[NodeId; 2]> {
        let view = self.view;
        let mut pairs: BTreeSet<[NodeId; 2]> = BTreeSet::new();
        for row in &view.status.reachability {
            // Just after startup, this node has not heard from the others yet.
            let stable_since = row.stable_since.max(view.status.started_at);
            let is_fresh = view.now.since(stable_since) < PERSISTENCE_THRESHOLD;
            if is_fresh || !self.is_steadily_alive(row.reporter) {
                continue;
            }

            // A voter's first row reaches nobody. Tailscale can hold it back until a handshake has
            // completed, so that it replaces the later rows, which took the second path.
            let reaches_nobody = row.links.iter().all(|(_, link)| link.is_none());
            if reaches_nobody && row.reporter != view.status.node {
                continue;
            }

            for &(peer, link) in &row.links {
                if link.is_none() && self.is_steadily_alive(peer) {
                    pairs.insert([row.reporter.min(peer), row.reporter.max(peer)]);
                }
            }
        }
        pairs
    }

    /// Returns whether a node has been listed as alive for long enough that the reachability rows,
    /// both its own and those of the others, should have caught up.
    fn is_steadily_alive(&self, id: NodeId) -> bool {
        let view = self.view;
        if let Some(member) = view.status.member(id)
            && view.now.since(member.since) < PERSISTENCE_THRESHOLD
        {
            return false;
        }
        view.is_reachable(id) && view.status.suppressed_until(id).is_none()
    }
}

pub(super) fn stranded_remedy(hosts: &[NodeId]) -> String {
    format!(
        "Check `tailscale status` on {}. A node recovers 10 s after Tailscale does",
        format_list(hosts)
    )
}

fn describe(paths: &[&DownPath]) -> String {
    paths
        .iter()
        .map(|path| format!("{} at {}", path.host, path.address.ip()))
        .collect::<Vec<_>>()
        .join(", ")
}

#[cfg(test)]
mod tests {
    use core::time::Duration;
    use ringrift_proto::node::status::{LinkQuality, ReachabilityRow, Status};

    use super::*;
    use crate::diagnosis::tests::{other_live_voter, texts};
    use crate::telemetry::fixtures::{self, NOW};

    #[test]
    fn own_link_must_stay_down_as_long_as_that_of_another_voter() {
        let mut status = fixtures::leader();
        let id = other_live_voter(&status);
        for (seconds, expected) in [(9, 0), (10, 1)] {
            let stable_since = NOW - Duration::from_secs(seconds);
            let links = vec![(id, None)];
            status.reachability = vec![ReachabilityRow {
                reporter: status.node,
                received_at: NOW,
                stable_since,
                links,
            }];
            assert_eq!(texts(&status, "voters_unconnected", id).len(), expected);
        }
    }

    /// Returns a link from `reporter` that works, to a voter other than this node.
    fn working_link(status: &Status, reporter: NodeId) -> (NodeId, Option<LinkQuality>) {
        let peer = status.voters.iter().find(|voter| !voter.is_self && voter.id != reporter);
        (peer.unwrap().id, Some(LinkQuality { round_trip: Duration::ZERO, loss: 0 }))
    }

    #[test]
    fn delayed_first_row_is_not_reported_as_unconnected() {
        let mut status = fixtures::leader();
        let id = other_live_voter(&status);
        let (peer, link) = working_link(&status, id);
        let received_at = NOW - Duration::from_secs(30);
        for (link, expected) in [(None, 0), (link, 1)] {
            status.reachability = vec![ReachabilityRow {
                reporter: id,
                received_at,
                stable_since: received_at,
                links: vec![(status.node, None), (peer, link)],
            }];
            assert_eq!(texts(&status, "voters_unconnected", id).len(), expected);
        }
    }

    #[test]
    fn voter_that_has_just_returned_is_not_reported_as_unconnected() {
        let mut status = fixtures::leader();
        let id = other_live_voter(&status);
        let received_at = NOW - Duration::from_secs(30);
        status.reachability = vec![
            ReachabilityRow {
                reporter: status.node,
                received_at: NOW,
                stable_since: received_at,
                links: vec![(id, None)],
            },
            ReachabilityRow {
                reporter: id,
                received_at,
                stable_since: received_at,
                links: vec![(status.node, None), working_link(&status, id)],
            },
        ];
        assert_eq!(texts(&status, "voters_unconnected", id).len(), 1);

        let member = status.members.iter_mut().find(|member| member.id == id).unwrap();
        member.since = NOW - Duration::from_secs(1);
        assert!(texts(&status, "voters_unconnected", id).is_empty());
    }
}
