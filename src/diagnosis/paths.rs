//! Reports the listed addresses at which a live host cannot be reached.

use core::net::IpAddr;
use ringrift_proto::node::format_list;
use ringrift_proto::path_monitor::DownPath;
use ringrift_wire::NodeId;

use super::{Kind, Problems};

impl Problems<'_> {
    pub(super) fn check_paths(&mut self) {
        let status = self.context.view.status;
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
            let fix = "Give every machine the same `hosts`. Behind NAT, list the translated address, and keep the port unchanged";
            self.add(Kind::PathDown, text, fix.to_owned());
        }
    }

    fn check_outdated_list(&mut self, id: NodeId, actual: IpAddr) {
        let view = self.context.view;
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
