//! Legacy JSON field names, which are sent alongside the current ones for clients of the first
//! 0.1.0 release.
//!
//! Each struct here flattens a released API type, or is flattened next to one, and adds the legacy
//! fields at the end of the object. To extend a nested object, it redeclares the field that holds
//! the object; see [`merge`].

use hyper::StatusCode;
use ringrift_client::api::{
    ByName, ElectionStatusResponse, ExtendedMembersResponse, GossipKeys, PreemptionInfo,
    RankedVoter, Reasons, StatusResponse, VoterReachability,
};
use serde::Serialize;
use serde_json::{Map, Value};

use super::orchestrator;
use crate::config::PlaintextPolicy;
use crate::http::response::HttpResponse;

/// Serializes a body that redeclares fields of a struct that it flattens. The later value replaces
/// the earlier one and keeps its position, whereas serializing straight to text would repeat the
/// key.
pub(crate) fn merge(body: &impl Serialize) -> Value {
    // Serialization fails only for maps with non-string keys, and `api` has none.
    serde_json::to_value(body).unwrap_or_default()
}

/// The legacy fields of `GET /status`.
#[derive(Serialize)]
pub(crate) struct LegacyStatusFields<'a> {
    peers: ByName<Map<String, Value>>,
    gossip: LegacyGossipKeys<'a>,
    warnings: Vec<&'a str>,
    guardian_pid: Option<u32>,
    voter_config_led: u32,
    follows_over: &'static str,
    /// Always null.
    source: (),
}

impl<'a> LegacyStatusFields<'a> {
    pub(crate) fn new(status: &'a StatusResponse) -> Self {
        let mut peers = ByName::new();
        for (id, peer) in &status.peers {
            peers.insert(id.clone(), orchestrator::peer_fields(peer));
        }

        Self {
            peers,
            gossip: LegacyGossipKeys::new(&status.gossip),
            warnings: status.problems.iter().map(|problem| problem.text.as_str()).collect(),
            guardian_pid: status.supervisor_pid,
            voter_config_led: status.voter_config_version,
            follows_over: "gossip",
            source: (),
        }
    }
}

#[derive(Serialize)]
struct LegacyGossipKeys<'a> {
    #[serde(flatten)]
    current: &'a GossipKeys,
    unsealed: Option<&'a str>,
}

impl<'a> LegacyGossipKeys<'a> {
    fn new(current: &'a GossipKeys) -> Self {
        let unsealed = match current.plaintext.as_deref() {
            Some(policy) if policy == PlaintextPolicy::Deny.as_str() => Some("refuse"),
            other => other,
        };
        Self { current, unsealed }
    }
}

#[derive(Serialize)]
struct LegacyMembers<'a> {
    #[serde(flatten)]
    current: &'a ExtendedMembersResponse,
    voters_hear: &'a ByName<VoterReachability>,
}

#[derive(Serialize)]
struct LegacyElectionStatus<'a> {
    #[serde(flatten)]
    current: &'a ElectionStatusResponse,
    priority: Vec<LegacyRankedVoter<'a>>,
    why: LegacyReasons<'a>,
    takeover: Option<&'a PreemptionInfo>,
}

#[derive(Serialize)]
struct LegacyRankedVoter<'a> {
    #[serde(flatten)]
    current: &'a RankedVoter,
    drained: bool,
}

#[derive(Serialize)]
struct LegacyReasons<'a> {
    #[serde(flatten)]
    current: &'a Reasons,
    no_takeover: Option<&'a str>,
}

/// Returns the response to `POST /keys/reload`.
pub(crate) fn gossip_keys(current: &GossipKeys) -> HttpResponse {
    HttpResponse::json(StatusCode::OK, &LegacyGossipKeys::new(current))
}

/// Returns the body of `GET /members`.
pub(crate) fn members(current: &ExtendedMembersResponse) -> impl Serialize {
    LegacyMembers { current, voters_hear: &current.voter_reachability }
}

/// Returns the body of `GET /election/status`.
pub(crate) fn election_status(current: &ElectionStatusResponse) -> Value {
    let priority = current
        .priority
        .iter()
        .map(|voter| LegacyRankedVoter { current: voter, drained: voter.ineligible.is_some() });
    let no_takeover = current.why.no_preemption.as_deref();

    let body = LegacyElectionStatus {
        current,
        priority: priority.collect(),
        why: LegacyReasons { current: &current.why, no_takeover },
        takeover: current.preemption.as_ref(),
    };
    merge(&body)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::fixtures::{context, info};
    use crate::http::{election, status};
    use crate::telemetry::fixtures;
    use std::sync::Arc;

    /// Parses a body, and checks that it has no duplicate keys, which parsing would drop.
    fn parse(response: &HttpResponse) -> Value {
        let body: Value = serde_json::from_str(&response.body).unwrap();
        assert_eq!(body.to_string().matches("\":").count(), response.body.matches("\":").count());
        body
    }

    #[test]
    fn status_has_legacy_aliases() {
        let (leader, info) = (fixtures::leader(), info());
        let plaintext = Some("deny".to_owned());
        let public = GossipKeys { sealed: true, plaintext, keys: Vec::new() };
        info.keys.store(Arc::new(crate::state::ActiveKeys { public, ..Default::default() }));
        let body = parse(&status::page(&context(&leader, &info), true, false));
        let gossip =
            r#"{"sealed":true,"plaintext":"deny","keys":[],"unsealed":"refuse","keys_in_file":[]}"#;
        assert_eq!(body["gossip"].to_string(), gossip);
        assert_eq!(body["warnings"][0].as_str().unwrap(), body["problems"][0]["text"]);
        assert_eq!(body["guardian_pid"], 41);
        assert_eq!(body["voter_config_led"], 1);
    }

    #[test]
    fn election_status_has_legacy_aliases() {
        let (leader, info) = (fixtures::leader(), info());
        let mut current = election::response(&context(&leader, &info));
        current.priority[0].ineligible = Some("drained".to_owned());
        let body = election_status(&current);
        assert_eq!(body["priority"][0]["drained"], true);
        assert_eq!(body["priority"][1]["drained"], false);
        assert_eq!(body["why"]["no_takeover"], current.why.no_preemption.unwrap());
    }
}
