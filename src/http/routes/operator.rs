//! `POST /election/...`: parses admin commands and translates the node's replies into responses.
//!
//! The body is optional except for a transfer. Unknown fields are ignored.

use hyper::StatusCode;
use ringrift_client::api::{
    ErrorCode, OperatorResponse, RefusalResponse, TransferTarget, TriggerRequest, TriggerResponse,
};
use ringrift_proto::node::{Command, Refused, Reply};
use ringrift_wire::NodeId;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::config::text::decode_strict;
use crate::http::context::{RequestContext, name, seconds};
use crate::http::response::{HttpResponse, code_of};

/// The maximum length of a trigger's reason, in characters.
const MAX_REASON_CHARS: usize = 200;

const DEFAULT_REASON: &str = "triggered";

pub(super) fn step_down(body: &[u8]) -> Result<Command, HttpResponse> {
    parse::<Map<String, Value>>(body).map(|_| Command::StepDown)
}

pub(super) fn drain(body: &[u8]) -> Result<Command, HttpResponse> {
    parse::<Map<String, Value>>(body).map(|_| Command::Drain)
}

pub(super) fn resume(body: &[u8]) -> Result<Command, HttpResponse> {
    parse::<Map<String, Value>>(body).map(|_| Command::Resume)
}

pub(super) fn clear_failures(body: &[u8]) -> Result<Command, HttpResponse> {
    parse::<Map<String, Value>>(body).map(|_| Command::ClearFailures)
}

pub(super) fn transfer(body: &[u8]) -> Result<Command, HttpResponse> {
    let TransferTarget { to } = parse(body)?;
    match to.parse() {
        Ok(to) => Ok(Command::Transfer { to }),
        Err(error) => Err(HttpResponse::bad_request(format!("`to` must name a voter: {error}"))),
    }
}

/// Parses the reason of a trigger, which the response echoes.
///
/// # Errors
/// Returns a 400 response if the body is not a JSON object, or if the reason is not a string, is
/// too long or contains control characters.
pub(in crate::http) fn reason(body: &[u8]) -> Result<String, HttpResponse> {
    let TriggerRequest { reason } = parse(body)?;
    let reason = reason.unwrap_or_else(|| DEFAULT_REASON.to_owned());
    if reason.chars().count() > MAX_REASON_CHARS {
        return Err(HttpResponse::bad_request(format!(
            "the reason is longer than {MAX_REASON_CHARS} characters"
        )));
    }
    if reason.chars().any(char::is_control) {
        return Err(HttpResponse::bad_request("the reason contains control characters"));
    }
    Ok(reason)
}

/// Parses a JSON request body. An empty body yields the default.
pub(in crate::http) fn parse<T: DeserializeOwned + Default>(
    body: &[u8],
) -> Result<T, HttpResponse> {
    let body = decode_strict(body).map_err(HttpResponse::bad_request)?;
    if body.trim().is_empty() {
        return Ok(T::default());
    }

    // Accept only an object or `null`. Serde would also accept an array, as the field values in
    // order.
    if !body.trim_start().starts_with(['{', 'n']) {
        return Err(HttpResponse::bad_request("the request body must be a JSON object"));
    }
    serde_json::from_str(&body)
        .map_err(|error| HttpResponse::bad_request(format!("invalid request body: {error}")))
}

/// Translates the node's reply to any command other than a trigger.
pub(in crate::http) fn response(reply: &Reply, context: &RequestContext<'_>) -> HttpResponse {
    let node_id = context.node_id();
    match reply {
        Reply::Done { leader, term, note } => HttpResponse::json(
            StatusCode::OK,
            &OperatorResponse {
                accepted: true,
                node_id,
                leader_id: name(*leader),
                address: leader.map(|leader| context.http_address(leader)),
                term: *term,
                note: note.clone(),
            },
        ),
        Reply::NotLeader { leader } => {
            let address = leader.map(|leader| context.http_address(leader));
            let error = match (leader, &address) {
                (Some(leader), Some(address)) => {
                    format!("{node_id} is not the leader; the leader is {leader} at {address}")
                }
                _ => format!("{node_id} is not the leader, and no leader is known"),
            };
            let body = RefusalResponse {
                started: None,
                leader_id: Some(name(*leader)),
                address: Some(address),
                ..refusal(ErrorCode::NotLeader, error)
            };
            refused_until_handover(body, context)
        }
        Reply::NotBootstrapNode { bootstrap_node } => {
            let address = bootstrap_node.map(|bootstrap_node| context.http_address(bootstrap_node));
            let bootstrap_node = match bootstrap_node {
                Some(id) => id.to_string(),
                None => "another voter".to_owned(),
            };
            let error = format!("{bootstrap_node} bootstraps the cluster; send the command there");
            let body =
                RefusalResponse { address: Some(address), ..refusal(ErrorCode::NotFounder, error) };
            HttpResponse::json(StatusCode::CONFLICT, &body)
        }
        Reply::Refused(why @ (Refused::Resigning | Refused::WorkCommandInProgress)) => {
            refused_until_handover(refusal(code_of(why), why.to_string()), context)
        }
        Reply::Refused(why) if why.has_partial_effect() => {
            let body =
                RefusalResponse { started: Some(true), ..refusal(code_of(why), why.to_string()) };
            HttpResponse::json(StatusCode::CONFLICT, &body)
        }
        Reply::Refused(why) | Reply::TryLater { why, .. } => {
            refused(StatusCode::CONFLICT, code_of(why), why.to_string())
        }
        // Only triggers and lock commands get these replies.
        Reply::Lock { .. } | Reply::Started { .. } | Reply::AlreadyInProgress => {
            let message = "an election is in progress; see /election/status";
            refused(StatusCode::CONFLICT, ErrorCode::InProgress, message)
        }
    }
}

fn refused_until_handover(refusal: RefusalResponse, context: &RequestContext<'_>) -> HttpResponse {
    let body = RefusalResponse { retry_for_seconds: Some(handover_seconds(context)), ..refusal };
    HttpResponse::json(StatusCode::CONFLICT, &body)
}

/// Returns how long a leader may take to stop its work, or its lease to expire.
fn handover_seconds(context: &RequestContext<'_>) -> f64 {
    let grace = context.info.config.planned_stop_time();
    seconds(grace.max(context.view.status.election.lease_length))
}

/// Translates the node's reply to a trigger.
pub(in crate::http) fn trigger_response(reply: &Reply, reason: &str, node: NodeId) -> HttpResponse {
    let accepted = TriggerResponse {
        accepted: true,
        started: true,
        reason: reason.to_owned(),
        node_id: node.to_string(),
        ..TriggerResponse::default()
    };

    let accepted = match reply {
        Reply::Started { term } => TriggerResponse { term: Some(*term), ..accepted },
        Reply::AlreadyInProgress => {
            let reason = "election_already_in_progress".to_owned();
            TriggerResponse { started: false, reason, ..accepted }
        }
        Reply::Done { leader, term, note } => TriggerResponse {
            term: Some(*term),
            leader_id: Some(name(*leader)),
            note: Some(note.clone()),
            ..accepted
        },
        Reply::Refused(why) => {
            return refused(StatusCode::CONFLICT, code_of(why), why.to_string());
        }
        Reply::TryLater { why, after } => {
            let retry_after_seconds = Some(seconds(*after));
            let body =
                RefusalResponse { retry_after_seconds, ..refusal(code_of(why), why.to_string()) };
            return HttpResponse::json(StatusCode::CONFLICT, &body);
        }
        Reply::NotLeader { .. } | Reply::NotBootstrapNode { .. } | Reply::Lock { .. } => {
            let message = "this node is no longer the leader; see /election/status";
            return refused(StatusCode::CONFLICT, ErrorCode::NotLeader, message);
        }
    };
    HttpResponse::json(StatusCode::OK, &accepted)
}

/// Returns the response for a command that had no effect, or with `TIMEOUT`, whose outcome is not known.
pub(in crate::http) fn refused(
    status: StatusCode,
    code: ErrorCode,
    message: impl Into<String>,
) -> HttpResponse {
    HttpResponse::json(status, &refusal(code, message))
}

/// Returns the body of a [`refused`] response.
pub(in crate::http) fn refusal(code: ErrorCode, message: impl Into<String>) -> RefusalResponse {
    let is_certain = code != ErrorCode::Timeout;
    RefusalResponse {
        started: is_certain.then_some(false),
        error_code: code.as_str().to_owned(),
        error: message.into(),
        ..RefusalResponse::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::time::Duration;
    use ringrift_proto::election::Seconds;

    #[test]
    fn transfer_requires_voter() {
        let to = "b".parse().unwrap();
        assert_eq!(transfer(br#"{"to":"b"}"#), Ok(Command::Transfer { to }));
        for invalid_body in ["", "{}", r#"{"to":1}"#, r#"{"to":"a b"}"#, "[]", "{"] {
            let response = transfer(invalid_body.as_bytes()).expect_err(invalid_body);
            assert_eq!(response.status, StatusCode::BAD_REQUEST, "{invalid_body}");
        }
    }

    #[test]
    fn body_is_optional() {
        type Parser = fn(&[u8]) -> Result<Command, HttpResponse>;
        let commands: [(Parser, Command); 3] =
            [(step_down, Command::StepDown), (drain, Command::Drain), (resume, Command::Resume)];
        for (parser, expected) in commands {
            assert_eq!(parser(b""), Ok(expected.clone()));
            assert_eq!(parser(br#"{"reason":"kernel update"}"#), Ok(expected));
            assert!(parser(b"yes").is_err());
        }
    }

    #[test]
    fn trigger_replies_map_to_responses() {
        let refused = Reply::Refused(Refused::NoQuorum { why: "2 of 5 voters".to_owned() });
        for (reply, status, body) in [
            (
                Reply::Started { term: 7 },
                200,
                r#"{"accepted":true,"started":true,"reason":"drill","node_id":"a","term":7}"#,
            ),
            (
                Reply::Done { leader: Some("b".parse().unwrap()), term: 8, note: None },
                200,
                r#"{"accepted":true,"started":true,"reason":"drill","node_id":"a","term":8,"leader_id":"b","note":null}"#,
            ),
            (
                Reply::TryLater {
                    why: Refused::JustForced { left: Seconds(Duration::from_millis(8_500)) },
                    after: Duration::from_millis(8_500),
                },
                409,
                r#"{"accepted":false,"started":false,"error_code":"COOLDOWN","retry_after_seconds":8.5}"#,
            ),
            (
                Reply::AlreadyInProgress,
                200,
                r#"{"accepted":true,"started":false,"reason":"election_already_in_progress","node_id":"a"}"#,
            ),
            (
                Reply::Refused(Refused::TransferUnconfirmed),
                409,
                r#"{"accepted":false,"error_code":"TIMEOUT"}"#,
            ),
            (refused, 409, r#"{"accepted":false,"started":false,"error_code":"NO_QUORUM"}"#),
        ] {
            let response = trigger_response(&reply, "drill", "a".parse().unwrap());
            let mut fields: Map<String, Value> = serde_json::from_str(&response.body).unwrap();
            assert_eq!(fields.shift_remove("error").is_some(), status != 200);
            assert_eq!(response.status, status);
            assert_eq!(Value::Object(fields).to_string(), body);
        }
    }

    #[test]
    fn reason_is_optional() {
        for body in ["", " \r\n", "{}", r#"{"reason":null}"#, r#"{"other":[1]}"#] {
            assert_eq!(reason(body.as_bytes()), Ok(DEFAULT_REASON.to_owned()), "{body}");
        }
        assert_eq!(reason(br#"{"reason":"drill"}"#), Ok("drill".to_owned()));
        let longest = "é".repeat(MAX_REASON_CHARS);
        assert_eq!(reason(format!(r#"{{"reason":"{longest}"}}"#).as_bytes()), Ok(longest));
    }

    #[test]
    fn malformed_body_is_400() {
        let too_long = format!(r#"{{"reason":"{}"}}"#, "x".repeat(MAX_REASON_CHARS + 1));
        let too_deep = "[".repeat(10_000);
        let bodies = [
            "{",
            "[]",
            "\"x\"",
            r#"{"reason":1}"#,
            r#"{"reason":"a\nb"}"#,
            "reason=x",
            &too_long,
            &too_deep,
        ];
        for body in bodies {
            let response = reason(body.as_bytes()).expect_err(body);
            assert_eq!(response.status, StatusCode::BAD_REQUEST);
            assert!(response.body.contains("BAD_REQUEST"), "{}", response.body);
        }
        assert!(reason(b"{\"reason\":\"\xff\"}").is_err());
    }
}
