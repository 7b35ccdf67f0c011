//! `GET /voters` and `POST /voters`: lists and changes the voter set.

use core::net::SocketAddr;
use ringrift_client::api::{
    NextVoter, StandbyEntry, VoterChangeRequest, VoterEntry, VotersResponse,
};
use ringrift_proto::election::VoterChange;
use ringrift_proto::node::status::Health;
use ringrift_proto::node::{Command, Replacement};
use ringrift_wire::{Eligibility, NodeId, Voter};

use super::operator;
use crate::config::Host;
use crate::diagnosis::advice;
use crate::http::context::{RequestContext, name, names};
use crate::http::response::HttpResponse;
use crate::state::succession::is_standby;

/// Returns the value of `survives`. A cluster with one intended leader has no failover by design, so
/// only its quorum counts: scripts that wait for a spare voter would otherwise never proceed.
fn survives(context: &RequestContext<'_>) -> usize {
    let status = context.view.status;
    let mut intended_leaders = 0;
    for voter in &status.voters {
        if voter.priority.eligibility != Eligibility::NeverLeads && !context.never_leads(voter.id) {
            intended_leaders += 1;
        }
    }

    if intended_leaders == 1 { status.failure_tolerance() } else { context.electorate().survives() }
}

/// Lists the voter set as this node knows it.
pub(super) fn response(context: &RequestContext<'_>) -> VotersResponse {
    let view = &context.view;
    let config = &context.info.config;
    let status = view.status;
    let voter_set = &status.voter_set;

    let mut not_in_file = Vec::new();
    let mut only_in_file = Vec::new();
    // If only the number of voters is configured, the file is not expected to list them all.
    if config.election.voter_count == 0 && !voter_set.is_empty() {
        not_in_file = names(voter_set.ids().filter(|id| !config.voters.contains(id)));
        only_in_file = names(config.voters.iter().copied().filter(|&id| !voter_set.contains(id)));
    }

    let pending_moves = status.pending_moves.iter();
    VotersResponse {
        node_id: context.node_id(),
        version: voter_set.id.version,
        term: voter_set.id.term,
        confirmed: status.voters_confirmed,
        wanted: usize::from(voter_set.target_size),
        quorum_size: status.quorum,
        survives: survives(context),
        next: voter_set
            .next
            .map(|id| NextVoter { node_id: id.to_string(), joins: !voter_set.contains(id) }),
        leader_id: name(view.leader),
        voters: voter_entries(context),
        standbys: standby_entries(context),
        lost: names(view.rescue().map(|(_, lost)| lost).unwrap_or_default()),
        rescue: advice::rescue(context),
        replacement: status.replacement.as_ref().map(|pending| replacement(context, pending)),
        not_in_file,
        only_in_file,
        file: config.path.as_ref().map(|path| path.display().to_string()),
        waiting: status.bootstrap.as_ref().map(|_| status.no_leader_reason.clone()),
        pending_moves: pending_moves.map(|(id, to)| (id.to_string(), to.to_string())).collect(),
        quorum_tolerance: status.failure_tolerance(),
        indispensable: names(context.electorate().indispensable()),
        lost_workers: names(view.lost_workers()),
        awaited_reports: names(context.electorate().awaited_reports()),
    }
}

fn voter_entries(context: &RequestContext<'_>) -> Vec<VoterEntry> {
    let voter_set = &context.view.status.voter_set;
    if !voter_set.is_empty() {
        return voter_set.voters().iter().map(|voter| voter_entry(context, voter)).collect();
    }

    // Without a voter set, show the configured voters: they are bootstrapping the cluster, or their
    // vote store has only short slots, which do not record voters.
    let mut entries = Vec::new();
    for &id in &context.info.config.voters {
        if let Some(address) = context.gossip_address(id) {
            entries.push(voter_entry(context, &Voter { id, store: 0, address }));
        }
    }
    entries
}

fn voter_entry(context: &RequestContext<'_>, voter: &Voter) -> VoterEntry {
    let view = &context.view;
    let member = view.status.member(voter.id);
    let is_self = voter.id == view.status.node;
    let state = if is_self {
        Health::Alive
    } else {
        member.map_or(Health::Unknown, |member| member.health)
    };
    // This node's configuration may still have its previous address.
    let observed = if is_self { None } else { context.gossip_address(voter.id) };
    let host = context.info.config.hosts.get(&voter.id);
    let address_list = host.into_iter().flat_map(Host::address_list);

    VoterEntry {
        node_id: voter.id.to_string(),
        address: observed.unwrap_or(voter.address).to_string(),
        state: state.into_str().to_owned(),
        last_seen_seconds: member
            .and_then(|member| member.last_heard)
            .map(|heard_at| context.seconds_since(heard_at)),
        problem: view
            .voter(voter.id)
            .and_then(|status| status.problem)
            .map(|problem| problem.into_str().to_owned()),
        address_list: address_list.map(|ip| ip.to_string()).collect(),
    }
}

fn standby_entries(context: &RequestContext<'_>) -> Vec<StandbyEntry> {
    let status = context.view.status;
    let mut standbys = Vec::new();
    for &id in &status.standbys {
        let Some(standby) = status.member(id) else { continue };
        standbys.push(StandbyEntry {
            node_id: standby.id.to_string(),
            state: standby.health.into_str().to_owned(),
            since_seconds: context.seconds_since(standby.since),
        });
    }

    if !status.voter_set.is_empty() && is_standby(status, &context.info.config) {
        standbys.push(StandbyEntry {
            node_id: context.node_id(),
            state: Health::Alive.into_str().to_owned(),
            since_seconds: context.seconds_since(status.started_at),
        });
        standbys.sort_by(|a, b| a.node_id.cmp(&b.node_id));
    }
    standbys
}

/// Describes the pending automatic replacement of a dead voter.
fn replacement(context: &RequestContext<'_>, replacement: &Replacement) -> String {
    let old = replacement.old;
    match replacement.plan {
        Ok((new, replace_at)) => {
            let seconds_left = context.view.now.until(replace_at).as_secs();
            format!("{new} will replace {old} in {seconds_left} s unless {old} comes back")
        }
        Err(why) => format!(
            "{old} will not be replaced automatically: {why}. To replace it: `ringrift-p2p voters replace {old} NAME`"
        ),
    }
}

/// Parses the body of `POST /voters`.
///
/// # Errors
/// Returns a 400 response unless the body is a JSON object with exactly one change and valid names.
pub(super) fn command(body: &[u8]) -> Result<Command, HttpResponse> {
    let request: VoterChangeRequest = operator::parse(body)?;
    let address = request.address.as_deref().map(parse_address).transpose()?;

    let VoterChangeRequest { add, remove, replace, start_without, rescue_without, .. } = &request;
    let change = match (add, remove, replace, start_without, rescue_without) {
        (Some(new), None, None, None, None) => VoterChange::Add(parse_id(new)?),
        (None, Some(old), None, None, None) => VoterChange::Remove(parse_id(old)?),
        (None, None, Some([old, new]), None, None) => {
            VoterChange::Replace { old: parse_id(old)?, new: parse_id(new)? }
        }
        (None, None, None, Some(names), None) => {
            return Ok(Command::StartWithout { missing: parse_ids(names)? });
        }
        (None, None, None, None, Some(names)) => {
            return Ok(Command::Rescue { lost: parse_ids(names)? });
        }
        _ => {
            return Err(HttpResponse::bad_request(
                "expected exactly one of `add`, `remove`, `replace`, `start_without` or \
                 `rescue_without`",
            ));
        }
    };
    Ok(Command::ChangeVoters { change, address, if_version: request.if_version })
}

fn parse_id(name: &str) -> Result<NodeId, HttpResponse> {
    name.parse()
        .map_err(|error| HttpResponse::bad_request(format!("invalid node name `{name}`: {error}")))
}

fn parse_ids(names: &[String]) -> Result<Vec<NodeId>, HttpResponse> {
    names.iter().map(|name| parse_id(name)).collect()
}

fn parse_address(text: &str) -> Result<SocketAddr, HttpResponse> {
    text.parse().map_err(|_| {
        let message = format!("invalid address `{text}`: expected IP:PORT, such as 10.0.0.4:8770");
        HttpResponse::bad_request(message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::fixtures::{context, info};
    use crate::state::summary::LatestSummary;
    use crate::telemetry::fixtures::{self, NOW};
    use hyper::StatusCode;
    use ringrift_client::api::summary::{Summary, VoterSummary};
    use ringrift_proto::node::Status;
    use ringrift_proto::node::status::ReachabilityRow;

    fn fully_connected_leader() -> Status {
        let mut status = fixtures::leader();
        status.reachability.clear();
        for voter in &status.voters {
            status.reachability.push(ReachabilityRow {
                reporter: voter.id,
                stable_since: NOW,
                received_at: NOW,
                links: Vec::new(),
            });
        }
        status
    }

    #[test]
    fn cluster_with_one_intended_leader_reports_the_tolerance_of_its_quorum() {
        for (followers, survives) in [(Eligibility::NeverLeads, 2), (Eligibility::Drained, 0)] {
            let mut status = fully_connected_leader();
            for voter in status.voters.iter_mut().filter(|voter| !voter.is_self) {
                voter.priority.eligibility = followers;
            }

            let response = response(&context(&status, &info()));
            assert_eq!(response.survives, survives);
            assert_eq!(response.indispensable, [status.node.as_str()]);
        }
    }

    #[test]
    fn voter_names_the_reports_that_it_lacks() {
        let mut status = fully_connected_leader();
        assert_eq!(response(&context(&status, &info())).awaited_reports, [""; 0]);

        let silent = status.reachability.pop().unwrap().reporter;
        assert_eq!(response(&context(&status, &info())).awaited_reports, [silent.as_str()]);
    }

    #[test]
    fn voter_that_cannot_run_the_work_is_no_spare() {
        let (status, info) = (fully_connected_leader(), info());
        assert_eq!(response(&context(&status, &info)).survives, 2);

        let mut broken = VoterSummary::default();
        broken.faults.broken_programs.push("cannot run hooks.on_gain".to_owned());
        let voters = status.voters.iter().map(|voter| (voter.id.to_string(), broken.clone()));
        let leader_id = status.node.to_string();
        let summary = Summary { leader_id, voters: voters.collect(), ..Summary::default() };
        info.summary.store(LatestSummary { summary: Some((summary, NOW)), ..Default::default() });

        let response = response(&context(&status, &info));
        assert_eq!((response.survives, response.quorum_tolerance), (0, 2));
        assert_eq!(response.indispensable, [status.node.as_str()]);
    }

    #[test]
    fn body_requires_exactly_one_change() {
        let [a, b] = ["a", "b"].map(|name| name.parse().unwrap());
        let change =
            |change, if_version| Ok(Command::ChangeVoters { change, address: None, if_version });
        assert_eq!(command(br#"{"add":"a"}"#), change(VoterChange::Add(a), None));
        assert_eq!(command(b"\xef\xbb\xbf{\"add\":\"a\"}"), change(VoterChange::Add(a), None));
        assert_eq!(command(br#"{"remove":"a"}"#), change(VoterChange::Remove(a), None));
        assert_eq!(
            command(br#"{"replace":["a","b"],"if_version":7}"#),
            change(VoterChange::Replace { old: a, new: b }, Some(7))
        );
        assert_eq!(
            command(br#"{"start_without":["b"]}"#),
            Ok(Command::StartWithout { missing: vec![b] })
        );
        for invalid_body in [
            "",
            "{}",
            r#"{"add":"a","remove":"b"}"#,
            r#"{"replace":["a"]}"#,
            r#"{"add":"a b"}"#,
            r#"{"ad":"a"}"#,
            r#"{"add":"a","address":"x"}"#,
        ] {
            let response = command(invalid_body.as_bytes()).expect_err(invalid_body);
            assert_eq!(response.status, StatusCode::BAD_REQUEST, "{invalid_body}");
        }
    }
}
