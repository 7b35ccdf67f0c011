//! Reports what would fail a security review: gossip that others could forge, and voters with different
//! admin tokens.

use ringrift_proto::node::format_list;
use ringrift_proto::transport_choice::is_stream_address;
use ringrift_wire::NodeId;

use super::advice::{join, list_nodes};
use super::{Kind, Problems};

const ENCRYPTION_GUIDE: &str = "\"Turn on encryption\" in docs/changes.md";

impl Problems<'_> {
    pub(super) fn check_security(&mut self) {
        self.check_public_voters();
        self.check_public_observers();
        self.check_plaintext();
        self.check_admin_tokens();
    }

    fn check_public_voters(&mut self) {
        let voters = self.view.status.voter_set.voters().iter();
        let addresses = voters.map(|voter| (voter.id, voter.address.ip()));
        let exposed = self.context.info.config.exposed_nodes(addresses);
        if exposed.is_empty() {
            return;
        }

        let names: Vec<NodeId> = exposed.into_iter().map(|(id, _)| id).collect();
        let text = format!(
            "Gossip is not encrypted, and anyone who takes over or forges the public address of {} can \
             act as a voter",
            format_list(&names)
        );
        self.add(Kind::Insecure, text, public_address_remedy());
    }

    /// Reports the running non-voters at public addresses. They accept gossip from anywhere and pass
    /// it on, so the voters' own filter does not keep an outsider out.
    fn check_public_observers(&mut self) {
        let status = self.view.status;
        // Until the cluster has bootstrapped, a node may yet turn out to be a voter.
        let config = &self.context.info.config;
        let is_voter = |id| {
            status.voter_set.contains(id)
                || (status.voter_set.is_empty() && config.voters.contains(&id))
        };

        let running = status.members.iter().filter(|member| member.is_reachable());
        let mut addresses = Vec::new();
        for id in running.map(|member| member.id).chain([status.node]) {
            if !is_voter(id)
                && let Some(address) = self.context.gossip_address(id)
                && !is_stream_address(address)
            {
                addresses.push((id, address.ip()));
            }
        }
        let exposed = config.exposed_nodes(addresses);
        if exposed.is_empty() {
            return;
        }

        let names: Vec<String> = exposed.iter().map(|(id, _)| id.to_string()).collect();
        let text = format!(
            "Gossip is not encrypted, and anyone who reaches the public address of {} can join the \
             cluster under a member's name",
            list_nodes(&names)
        );
        self.add(Kind::Insecure, text, public_address_remedy());
    }

    /// Reports this node, and any voter, if it has a key but does not insist on it.
    fn check_plaintext(&mut self) {
        let me = self.view.status.node;
        let mut accepting = self.voters_where(|voter| {
            !voter.is_self
                && self.voter_summary(voter.id).is_some_and(|it| it.faults.accepts_plaintext)
        });
        if self.context.info.accepts_plaintext() {
            accepting.push(me);
            accepting.sort_unstable();
        }
        if accepting.is_empty() {
            return;
        }

        let text = format!(
            "Plaintext gossip is still accepted by {}, so anyone who can reach the port can forge messages",
            format_list(&accepting)
        );
        let fix =
            format!("Finish the steps of {ENCRYPTION_GUIDE}, which remove `gossip.plaintext`");
        self.add(Kind::Insecure, text, fix);
    }

    fn check_admin_tokens(&mut self) {
        let Some((summary, _)) = self.summary else { return };
        let mut reports =
            summary.voters.iter().map(|(name, voter)| (name, &voter.faults.token_refused_by));
        let Some((sender, refusing)) = reports.find(|(_, refusing)| !refusing.is_empty()) else {
            return;
        };

        let text = format!(
            "The voters do not all have the same admin token: commands from {sender} are refused by {}",
            join(refusing, refusing.len())
        );
        let fix =
            "Give every voter the same token, as in \"Change the admin token\" in docs/changes.md";
        self.add(Kind::Insecure, text, fix.to_owned());
    }
}

fn public_address_remedy() -> String {
    format!(
        "Follow {ENCRYPTION_GUIDE}. If a firewall protects the port, set \
         `allow_public_plaintext: true` instead, and then restart any node that runs with --join"
    )
}

#[cfg(test)]
mod tests {
    use core::net::SocketAddr;
    use ringrift_proto::membership::Health;
    use ringrift_proto::node::Status;
    use ringrift_proto::transport_choice::stream_address;
    use ringrift_wire::NodeId;
    use std::sync::Arc;

    use crate::config::Config;
    use crate::diagnosis::problems;
    use crate::http::fixtures::{context_at, info, info_of};
    use crate::state::NodeInfo;
    use crate::telemetry::fixtures::{self, NOW};

    #[test]
    fn public_voters_without_a_key_are_insecure_unless_that_is_allowed() {
        let is_insecure = |address: &str, allow_public_plaintext| {
            let mut status = fixtures::connected(fixtures::follower());
            let voter = status.voter_set.voters()[0].id;
            Arc::make_mut(&mut status.voter_set).set_address(voter, address.parse().unwrap());
            let config = Config { allow_public_plaintext, ..Config::clone(&info().config) };
            let info = NodeInfo { config: Arc::new(config), ..info() };
            problems(&context_at(&status, &info, NOW))
                .iter()
                .any(|problem| problem.code == "insecure")
        };

        assert!(is_insecure("203.0.113.1:8770", false));
        assert!(!is_insecure("203.0.113.1:8770", true));
        assert!(!is_insecure("100.64.0.1:8770", false));
    }

    /// Returns whether `insecure` names `id`.
    fn is_reported(status: &Status, info: &NodeInfo, id: NodeId) -> bool {
        let problems = problems(&context_at(status, info, NOW));
        problems
            .iter()
            .any(|problem| problem.code == "insecure" && problem.text.contains(id.as_str()))
    }

    #[test]
    fn running_worker_at_a_public_address_is_insecure() {
        let public = "203.0.113.4:8770".parse().unwrap();
        for (address, health, expected) in [
            (public, Health::Alive, true),
            (public, Health::Dead, false),
            ("10.0.0.4:8770".parse().unwrap(), Health::Alive, false),
            (stream_address(1), Health::Alive, false),
        ] {
            let mut status = fixtures::leader();
            let voters = Arc::clone(&status.voter_set);
            let worker =
                status.members.iter_mut().find(|member| !voters.contains(member.id)).unwrap();
            worker.address = Some(address);
            worker.health = health;
            let id = worker.id;
            assert_eq!(is_reported(&status, &info(), id), expected, "{address} {health:?}");
        }
    }

    #[test]
    fn worker_reports_its_own_public_address() {
        let status = fixtures::observer();
        for (address, expected) in [("203.0.113.4:8770", true), ("10.0.0.4:8770", false)] {
            let address: SocketAddr = address.parse().unwrap();
            let info = NodeInfo { address: address.into(), ..info_of(&status) };
            assert_eq!(is_reported(&status, &info, status.node), expected, "{address}");
        }
    }
}
