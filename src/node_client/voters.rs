//! Changes the voter set through a node.
//!
//! The leader applies every change, one voter at a time. A node that is not the leader either
//! forwards the request or returns the leader's address, in which case the request is retried there.

use core::time::Duration;
use hyper::{Method, StatusCode};
use ringrift_client::api::{
    ErrorCode, MemberInfo, MemberState, MembersResponse, OperatorResponse, RefusalResponse,
    VoterChangeRequest, VotersResponse,
};
use ringrift_proto::election::MAX_TRANSFER_DURATION;
use serde::de::DeserializeOwned;
use std::time::Instant;

use super::admin::refused;
use super::{HttpError, NodeUrl, failure, parse, raw_json, request};
use crate::config::token;
use crate::exit::Failure;

/// How long a change waits for a leader, and for the previous change to complete.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a leader may take to transfer leadership and be removed by its successor.
const LEADER_REMOVAL_TIMEOUT: Duration = CHANGE_TIMEOUT.saturating_add(MAX_TRANSFER_DURATION);

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Sends a change to `node`, following redirects to the node that can apply it.
///
/// Retries for up to [`CHANGE_TIMEOUT`] while there is no leader, another change is in progress, or a
/// leader that is to be removed has no successor.
///
/// # Errors
/// Exit status 69 if any attempt may have taken effect, and 75 if all were refused.
pub fn post(
    node: &NodeUrl,
    change: &VoterChangeRequest,
) -> Result<(String, OperatorResponse), Failure> {
    let token = token::find_for_client()?;
    let body = serde_json::to_string(change).unwrap_or_default();
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    let mut target = node.clone();
    let mut is_in_doubt = false;

    loop {
        let addr = target.authority();
        let timed_out = Instant::now() >= deadline;
        let (status, response) =
            match request(&target, &Method::POST, "/voters", body.clone(), token.as_ref()) {
                Ok(response) => response,
                // The leader that we were redirected to is unreachable. Ask the original node
                // again, which will know its successor.
                Err(error) if target != *node && !timed_out => {
                    is_in_doubt |= matches!(error, HttpError::Unanswered(_));
                    std::thread::sleep(RETRY_INTERVAL);
                    target = node.clone();
                    continue;
                }
                Err(_) if is_in_doubt => {
                    return Err(unconfirmed(&format!("{addr} did not respond")));
                }
                Err(error) => return Err(failure(&addr, &error)),
            };
        if status == StatusCode::OK {
            return Ok((raw_json(&response), parse_response(&addr, &response)?));
        }

        let mut refusal: RefusalResponse = parse_response(&addr, &response)?;
        if !is_retryable(&refusal) || timed_out {
            if target != *node && status == StatusCode::UNAUTHORIZED {
                let failure = Failure::refused(format!(
                    "only the node at {addr} can do this, and it accepts commands only from its \
                     own machine: repeat the command there, or set {} here",
                    token::VARIABLE
                ));
                return Err(if is_in_doubt { failure.outcome_unknown("voters") } else { failure });
            }

            // The node's message may claim that nothing has changed, so it is left out.
            let advice = quorum_advice(&refusal);
            if is_in_doubt && !refusal.may_have_taken_effect() {
                let code = refusal.error_code;
                return Err(unconfirmed(&format!("{addr} refused a retry with {code}{advice}")));
            }
            refusal.error += advice;
            return Err(refused(&addr, status, &refusal, token.is_some()));
        }
        is_in_doubt |= refusal.may_have_taken_effect();

        let redirect = refusal.address.clone().flatten();
        // Two nodes may briefly redirect to each other, so pause before all but the first redirect.
        if redirect.is_none() || target != *node {
            std::thread::sleep(RETRY_INTERVAL);
        }
        target = match redirect {
            Some(next) => NodeUrl::from_arg(&next)?,
            None => node.clone(),
        };
    }
}

fn unconfirmed(last_attempt: &str) -> Failure {
    let message = format!("the change was not confirmed, and then {last_attempt}");
    Failure::unavailable(message).outcome_unknown("voters")
}

/// Returns the sentences to append to a refusal for lack of a leader.
fn quorum_advice(refusal: &RefusalResponse) -> &'static str {
    let knows_leader = matches!(refusal.leader_id, Some(Some(_)));
    if refusal.error_code() != Some(ErrorCode::NotLeader) || knows_leader {
        return "";
    }
    ". Changing the voters requires a quorum. If it is lost permanently, `ringrift-p2p voters` \
     prints the `voters rescue` command that recovers from that"
}

fn parse_response<T: DeserializeOwned>(addr: &str, body: &[u8]) -> Result<T, Failure> {
    parse(body).map_err(|error| {
        failure(addr, &HttpError::InvalidResponse(format!("POST /voters: {error}")))
    })
}

fn is_retryable(refusal: &RefusalResponse) -> bool {
    matches!(
        refusal.error_code(),
        Some(
            ErrorCode::NotLeader
                | ErrorCode::NotFounder
                | ErrorCode::ChangeInProgress
                | ErrorCode::Timeout
                // The leader may not know yet that its successor has been started or resumed.
                | ErrorCode::NoTarget
        )
    )
}

/// Waits until `node` no longer lists `name` as a voter.
///
/// A leader responds as soon as it accepts its own removal, which its successor then carries out.
/// Stopping its node before that could cost the cluster its quorum.
///
/// # Errors
/// Exit status 69 unless the removal is known to be complete. That is not a refusal, because the
/// removal may be pending, and leadership may have moved.
pub fn wait_until_removed(node: &NodeUrl, name: &str) -> Result<(), Failure> {
    let deadline = Instant::now() + LEADER_REMOVAL_TIMEOUT;
    let last_read = loop {
        let read = node.read_as_admin::<VotersResponse>("/voters");
        if let Ok((_, current)) = &read
            && current.voters.iter().all(|voter| voter.node_id != name)
        {
            return Ok(());
        }
        // Until the deadline, `node` may not have heard of the removal yet.
        if Instant::now() >= deadline {
            break read;
        }
        std::thread::sleep(RETRY_INTERVAL);
    };

    let (_, current) = last_read.map_err(|failure| failure.outcome_unknown("voters"))?;
    if current.next.is_some_and(|next| next.node_id == name) {
        return Err(Failure::unavailable(format!(
            "{name} is still a voter, so do not stop its node yet. Its removal is pending until \
             another voter has taken over: wait until `ringrift-p2p voters` no longer lists it"
        )));
    }
    Err(Failure::unavailable(format!(
        "{name} is still a voter, so do not stop its node. Its removal was cancelled, or too few \
         of the other voters respond: check `ringrift-p2p voters`"
    )))
}

/// Returns the known hosts that respond neither to gossip nor over HTTP.
///
/// # Errors
/// Exit status 75 if an existing cluster, or one of the `missing` machines, is reachable over TCP.
/// Such a machine can look dead in gossip only because a firewall drops its UDP datagrams.
pub fn silent_hosts(node: &NodeUrl, missing: &[String]) -> Result<Vec<String>, Failure> {
    let (_, members) = node.read_as_admin::<MembersResponse>("/members")?;
    let mut silent = Vec::new();
    let tcp_responders = std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for member in &members.members {
            if !member.is_self && member.state() != Some(MemberState::Alive) {
                silent.push(member.node_id.clone());
                threads.push(scope.spawn(move || query_voters(member)));
            }
        }
        threads.into_iter().filter_map(|thread| thread.join().ok().flatten()).collect::<Vec<_>>()
    });

    for (name, url, voters) in tcp_responders {
        let url = url.authority();
        if voters.version > 0 {
            return Err(Failure::refused(format!(
                "{name} at {url} already belongs to a cluster, but its gossip does not arrive \
                 here. A firewall may be blocking UDP: run `ringrift-p2p check --net`. Nothing \
                 has changed"
            )));
        }
        if missing.contains(&name) {
            return Err(Failure::refused(format!(
                "{name} is not missing: it responds at {url}, but only over TCP. A firewall may \
                 be blocking UDP: run `ringrift-p2p check --net`. Nothing has changed"
            )));
        }
        silent.retain(|other| *other != name);
    }
    Ok(silent)
}

/// Returns a member's name, its address and its view of the voters, if it responds over HTTP.
fn query_voters(member: &MemberInfo) -> Option<(String, NodeUrl, VotersResponse)> {
    let url = NodeUrl::from_arg(member.address.as_ref()?).ok()?;
    let (_, voters) = url.read::<VotersResponse>("/voters").ok()?;
    Some((member.node_id.clone(), url, voters))
}
