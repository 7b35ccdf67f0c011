//! Translates the `service` and `evidence` objects of a lock request.

use ringrift_client::api::{self, LockRequest, ServiceReport};
use ringrift_proto::locks::LockCommand;
use ringrift_proto::time::millis_u32;
use ringrift_wire::{
    Addresses, Candidate, Evidence, Health, MAX_ADDRESSES, Marks, NodeId, Reason, Stage,
};

use super::request::{concerns_job, parse_seconds};
use crate::http::response::HttpResponse;
use crate::state::services::UNLISTED;

/// Adds the request's service, if it has one, to a command of the node `me`.
///
/// # Errors
/// Returns a 400 response that names the invalid field.
pub(super) fn describe(
    command: LockCommand,
    request: &LockRequest,
    me: NodeId,
) -> Result<LockCommand, HttpResponse> {
    let Some(service) = &request.service else { return Ok(command) };
    if concerns_job(request) {
        return Err(HttpResponse::bad_request("`service` cannot be combined with a job"));
    }
    if request.rank != 0 && !service.prefer.is_empty() {
        return Err(HttpResponse::bad_request("`service.prefer` cannot be combined with `rank`"));
    }

    let candidate = candidate(service, request.evidence, me).map_err(HttpResponse::bad_request)?;
    Ok(LockCommand { candidate: Some(candidate), ..command })
}

/// Translates the report of a client on the node `me`.
///
/// # Errors
/// Describes the invalid field.
pub fn candidate(
    service: &ServiceReport,
    evidence: Option<api::Evidence>,
    me: NodeId,
) -> Result<Candidate, String> {
    let addresses = Addresses::new(&service.addresses)
        .ok_or_else(|| format!("`service.addresses` can have at most {MAX_ADDRESSES} entries"))?;
    let healthy_for = parse_seconds("service.healthy_seconds", Some(service.healthy_seconds))?;

    Ok(Candidate {
        health: match service.health {
            api::Health::Unchecked => Health::Unchecked,
            api::Health::Passing => Health::Passing,
            api::Health::Failing => Health::Failing,
            api::Health::Unable => Health::Unable,
        },
        reason: Reason::new(service.reason.as_deref().unwrap_or_default()),
        healthy_ms: healthy_for.map_or(0, millis_u32),
        failed_recently: false,
        preference: preference(&service.prefer, me),
        has_program: service.has_program,
        marks: Marks { short_ttl: service.short_ttl, claim_failing: service.claim_failing },
        addresses: addresses.with_unreachable(&service.unreachable),
        evidence: evidence.map(translate_evidence),
    })
}

/// Returns the position of `me` among the preferred nodes, or `None` if the service has none.
fn preference(preferred: &[String], me: NodeId) -> Option<u8> {
    if preferred.is_empty() {
        return None;
    }
    for (position, name) in (0..UNLISTED).zip(preferred) {
        if name == me.as_str() {
            return Some(position);
        }
    }
    Some(UNLISTED)
}

const fn translate_evidence(evidence: api::Evidence) -> Evidence {
    Evidence {
        stage: match evidence.stage {
            api::Stage::Waiting => Stage::Waiting,
            api::Stage::Assigning => Stage::Assigning,
            api::Stage::Starting => Stage::Starting,
            api::Stage::Claiming => Stage::Claiming,
            api::Stage::Serving => Stage::Serving,
            api::Stage::Stopping => Stage::Stopping,
        },
        has_claim: evidence.has_claim,
        is_penalized: evidence.penalized,
        start_timeout_ms: evidence.start_timeout_ms,
        stop_timeout_ms: evidence.stop_timeout_ms,
    }
}

#[cfg(test)]
mod tests {
    use super::super::request::command;
    use super::*;
    use crate::http::routes::operator;
    use ringrift_wire::LockName;
    use std::time::UNIX_EPOCH;

    fn parse(body: &str) -> Result<LockCommand, HttpResponse> {
        let request: LockRequest = operator::parse(body.as_bytes())?;
        let command = command(LockName::ANY, 1, &request, None, UNIX_EPOCH)?;
        describe(command, &request, "b".parse().unwrap())
    }

    #[test]
    fn preference_is_the_position_of_this_node() {
        let preference = |prefer: &str| {
            let command = parse(&format!(r#"{{"service":{{"prefer":{prefer}}}}}"#)).unwrap();
            command.candidate.unwrap().preference
        };
        assert_eq!(preference("[]"), None);
        assert_eq!(preference(r#"["b","a"]"#), Some(0));
        assert_eq!(preference(r#"["a","b"]"#), Some(1));
        assert_eq!(preference(r#"["a"]"#), Some(UNLISTED));
    }

    #[test]
    fn invalid_field_is_named() {
        for (body, field) in [
            (r#"{"service":{},"once_within_seconds":1}"#, "`service`"),
            (r#"{"service":{"prefer":["a"]},"rank":1}"#, "`rank`"),
            (r#"{"service":{"healthy_seconds":-1}}"#, "`service.healthy_seconds`"),
            (r#"{"service":{"addresses":["::1","::2","::3","::4","::5"]}}"#, "`service.addresses`"),
        ] {
            let response = parse(body).unwrap_err();
            assert!(response.status == 400 && response.body.contains(field), "{response:?}");
        }
    }
}
