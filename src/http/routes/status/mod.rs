//! `GET /status`: the node's full status.

mod nodes;
mod work;

use hyper::StatusCode;
use ringrift_client::api::{
    AdvertisedAddress, ConfigVersion, GossipKeys, LeaderConsensus, LeadershipConsistency,
    LeaseMode, LostLeader, NextLeader, OldStatusFields, PartitionInfo, StatusResponse, Verdicts,
    VoteStoreInfo,
};
use ringrift_proto::election::auto_lease::LeaseCause;
use ringrift_proto::election::names_hash;
use ringrift_proto::node::status::Health;

use super::{locks, summary};
use crate::diagnosis;
use crate::http::access;
use crate::http::context::{RequestContext, name, names, seconds};
use crate::http::response::HttpResponse;
use crate::state::verdicts::verdicts;

/// Serves `GET /status`. Only a local user is shown the arguments of the leader's command.
pub(crate) fn page(
    context: &RequestContext<'_>,
    alive_only: bool,
    is_local_user: bool,
) -> HttpResponse {
    let mut status = response(context, alive_only);
    if is_local_user && let Some(work) = &mut status.work {
        work.command.clone_from(&context.info.work.load().command_line);
    }
    HttpResponse::json(StatusCode::OK, &status)
}

/// Builds the response. `alive_only` omits unreachable nodes from `peers`.
pub(super) fn response(context: &RequestContext<'_>, alive_only: bool) -> StatusResponse {
    let view = &context.view;
    let info = context.info;
    let status = view.status;
    let reported_leaders = view.leaders_reported();
    let mismatches = context.voters().filter(|voter| voter.set_mismatch);
    let uptime = context.seconds_since(status.started_at);
    let (lease_memory, lease_memory_reason) = info.config.lease_memory(info.work.load().configured);

    let mut response = StatusResponse {
        node_id: context.node_id(),
        role: view.role.into_str().to_owned(),
        is_leader: view.is_leader,
        leader_id: name(view.leader),
        effective_leader_id: name(view.effective_leader),
        term: view.term(),
        lease_ttl: seconds(view.lease_left),
        no_leader_reason: context.no_leader_reason(),
        leader_for_seconds: leader_for_seconds(context),
        leader_election_seconds: leader_election_seconds(context),
        no_leader_seconds: no_leader_seconds(context),
        next_leader: next_leader(context),
        leader_last_seen_seconds: view.leader_silence().map(seconds),
        alive_peers: view.peers.reachable(),
        total_peers: view.peers.total(),
        suspect_peers: view.peers.in_state(Health::Suspect),
        dead_peers: view.peers.in_state(Health::Dead),
        voters: nodes::voters(context),
        voter_node_ids: names(context.voters().map(|voter| voter.id)),
        voter_quorum_size: status.quorum,
        voters_alive: view.voters_alive,
        voter_quorum_ok: view.quorum_ok,
        voter_config_version: status.voter_set.id.version,
        voter_config_hash: voter_config_hash(context),
        voter_config_mismatch: names(mismatches.map(|voter| voter.id)),
        voter_health: nodes::voter_health(context),
        leaders_reported: names(reported_leaders.iter().copied()),
        leaders_eligible: names(reported_leaders.iter().copied().filter(|&id| view.may_lead(id))),
        leader_consensus: leader_consensus(context),
        leadership_consistency: leadership_consistency(context),
        this: nodes::self_summary(context),
        peers: nodes::peers(context, alive_only),
        all_peers: nodes::all_peers(context),
        election_state: election_state(context).to_owned(),
        election_count: status.election.counters.elections,
        leader_changes: status.election.counters.leader_changes,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        pid: std::process::id(),
        supervisor_pid: info.supervisor_pid,
        work: work::info(&info.work.load(), context),
        uptime_seconds: uptime,
        uptime,
        timestamp: context.timestamp(),
        work_queue_size: 0,
        active_jobs: 0,
        selfplay_jobs: 0,
        training_jobs: 0,
        cluster: info.config.cluster.clone(),
        lease_length: seconds(status.election.lease_length),
        lease_mode: lease_mode(context).as_str().to_owned(),
        lease_reason: lease_reason(context),
        leader_lost: leader_lost(context),
        drained: Some(status.drained),
        config_version: config_version(context),
        network: advertised_address(context),
        partition: partition(context),
        vote_store: vote_store(context),
        gossip: GossipKeys {
            keys_in_file: context.keys_in_file(),
            ..info.keys.load().public.clone()
        },
        admits_others: info.config.membership.open || info.config.gossip.key_file.is_some(),
        allow_public_plaintext: Some(info.config.allow_public_plaintext),
        shadow: info
            .shadow
            .as_ref()
            .map(|shadow| shadow.load().to_api(|at| context.seconds_since(at))),
        problems: diagnosis::problems(context),
        locks: locks::held_locks(context),
        summary: summary::current(context),
        verdicts: Verdicts::default(),
        lease_memory: lease_memory.as_str().to_owned(),
        lease_memory_reason: lease_memory_reason.to_owned(),
        http: info.config.http.access_keys(),
        access: Some(access::describe(info)),
        old: OldStatusFields::default(),
    };
    response.verdicts = verdicts(context, &response);
    response
}

fn lease_mode(context: &RequestContext<'_>) -> LeaseMode {
    match context.view.status.election.worst_gap {
        Some(_) => LeaseMode::Auto,
        None => LeaseMode::Fixed,
    }
}

fn leader_for_seconds(context: &RequestContext<'_>) -> Option<f64> {
    match context.view.status.election.leader_since {
        Some(since) if context.view.leader.is_some() => Some(context.seconds_since(since)),
        _ => None,
    }
}

fn no_leader_seconds(context: &RequestContext<'_>) -> Option<f64> {
    match context.view.status.election.leaderless_since {
        Some(since) if context.view.leader.is_none() => Some(context.seconds_since(since)),
        _ => None,
    }
}

/// Returns how long the current leader's election took, if this node knows.
fn leader_election_seconds(context: &RequestContext<'_>) -> Option<f64> {
    let leader = context.view.leader?;
    let term = context.view.leader_term?;
    let history = &context.view.status.election.history;
    let election = history.iter().find(|past| past.winner == Some(leader) && past.term == term)?;
    if election.took.is_zero() {
        return None;
    }
    Some(seconds(election.took))
}

fn next_leader(context: &RequestContext<'_>) -> Option<NextLeader> {
    let view = &context.view;
    let next = view.status.election.next_leader?;
    if view.leader.is_none() || !view.is_reachable(next.id) {
        return None;
    }
    Some(NextLeader {
        node_id: next.id.to_string(),
        in_seconds: next.at.map(|at| context.seconds_until(at)),
    })
}

fn voter_config_hash(context: &RequestContext<'_>) -> String {
    let voter_set = &context.view.status.voter_set;
    if voter_set.is_empty() {
        return context.info.config.voters_hash();
    }
    format!("{:016x}", names_hash(voter_set.ids()))
}

fn leader_consensus(context: &RequestContext<'_>) -> LeaderConsensus {
    let agreement = context.view.agreement();
    LeaderConsensus {
        consensus_leader: name(agreement.leader),
        leader_agreement: agreement.voters,
        total_voters: context.view.status.voters.len(),
    }
}

fn leadership_consistency(context: &RequestContext<'_>) -> LeadershipConsistency {
    let view = &context.view;
    LeadershipConsistency {
        role: view.role.into_str().to_owned(),
        leader_id: name(view.leader),
        node_id: context.node_id(),
        is_consistent: (view.leader == Some(view.status.node)) == view.is_leader,
    }
}

fn config_version(context: &RequestContext<'_>) -> ConfigVersion {
    let config = &context.info.config;
    ConfigVersion {
        hash: config.hash.clone(),
        path: config.path.as_ref().map(|path| path.display().to_string()),
    }
}

fn advertised_address(context: &RequestContext<'_>) -> AdvertisedAddress {
    AdvertisedAddress {
        advertise_host: context.host_of(context.view.status.node),
        advertise_port: context.info.address.port(),
    }
}

fn partition(context: &RequestContext<'_>) -> PartitionInfo {
    PartitionInfo {
        partition_status: context.view.partition().as_str().to_owned(),
        health_ratio: context.view.health_ratio(),
    }
}

fn vote_store(context: &RequestContext<'_>) -> VoteStoreInfo {
    let election = &context.view.status.election;
    VoteStoreInfo { works: election.store_works, problem: election.store_problem.clone() }
}

/// Returns why an automatic lease is longer than the minimum.
fn lease_reason(context: &RequestContext<'_>) -> Option<String> {
    Some(match context.view.status.election.lease_cause? {
        LeaseCause::Gap(gap) => {
            let length = gap.length.as_secs_f64();
            let at = context.timestamp_of(gap.at);
            format!("a pause of {length:.1} s at {at}")
        }
        LeaseCause::RoundTrips => "the round-trip times to the other voters".to_owned(),
        LeaseCause::Tailscale => tailscale_lease_reason(context),
    })
}

/// Explains Tailscale's long lease, and names the voters whose address lists would shorten it.
fn tailscale_lease_reason(context: &RequestContext<'_>) -> String {
    let reason = "Tailscale, whose path changes and restarts would otherwise depose the leader";
    let config = &context.info.config;
    let voters: Vec<_> = context.voters().map(|voter| voter.id).collect();
    match config.describe_missing_lists(&voters) {
        Some(missing) if !config.keeps_long_lease() => format!("{reason} ({missing})"),
        _ => reason.to_owned(),
    }
}

fn leader_lost(context: &RequestContext<'_>) -> Option<LostLeader> {
    let lost = context.view.lost_leader()?;
    Some(LostLeader {
        node_id: lost.id.to_string(),
        seconds_ago: context.seconds_since(lost.heard_at),
        successor_within_seconds: context.seconds_until(lost.valid_until()),
        next: name(context.view.top_voter_except(lost.id)),
    })
}

fn election_state(context: &RequestContext<'_>) -> &'static str {
    let view = &context.view;
    if view.is_leader {
        "leading"
    } else if view.status.election.in_progress {
        "electing"
    } else if view.leader.is_some() {
        "following"
    } else {
        "waiting"
    }
}
