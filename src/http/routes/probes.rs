//! `GET /health`, `/ready` and `/leader`: the probes that load balancers and supervisors poll.

use core::time::Duration;
use hyper::StatusCode;
use hyper::header::{HeaderName, HeaderValue};
use ringrift_client::api::{
    ErrorCode, HealthResponse, LeaderResponse, OldHealthFields, ReadyResponse,
};
use ringrift_proto::time::millis_u64;
use serde_json::json;

use crate::http::context::{RequestContext, name, seconds};
use crate::http::response::HttpResponse;

/// The field `withheld`, which tells a caller without read access why a probe has no details.
const WITHHELD: &str = "only readers get the details, such as the leader's name and address. Add \
    your address, or that of your proxy, to `http.readers` in the node's configuration, or send the \
    node's RINGRIFT_READ_TOKEN as a bearer token. Without a token, a browser or `fetch` must also \
    address the node by IP address or by a configured name";

/// Serves `GET /health`, which succeeds whenever the process is responsive.
pub(super) fn health(context: &RequestContext<'_>) -> HealthResponse {
    let view = &context.view;
    let usage = context.usage;
    HealthResponse {
        status: "healthy".to_owned(),
        healthy: true,
        node_id: context.node_id(),
        role: view.role.into_str().to_owned(),
        leader_id: name(view.leader),
        leader_last_seen_seconds: view.leader_silence().map(seconds),
        active_peers: view.peers.reachable(),
        total_peers: view.peers.total(),
        uptime_seconds: context.seconds_since(view.status.started_at),
        timestamp: context.timestamp(),
        disk_percent: usage.disk,
        memory_percent: usage.memory,
        cpu_percent: usage.cpu,
        old: OldHealthFields::default(),
    }
}

/// Serves `GET /health` to a caller without read access.
pub(super) fn public_health() -> HttpResponse {
    let body = json!({ "status": "healthy", "healthy": true, "withheld": WITHHELD });
    HttpResponse::json(StatusCode::OK, &body)
}

/// Serves `GET /ready` to a caller without read access, revealing only the status code.
pub(super) fn public_ready(is_ready: bool) -> HttpResponse {
    if is_ready {
        return HttpResponse::json(StatusCode::OK, &json!({ "ready": true, "withheld": WITHHELD }));
    }
    let body = json!({
        "ready": false,
        "error": "no leader is known",
        "error_code": ErrorCode::NoLeader.as_str(),
        "withheld": WITHHELD,
    });
    HttpResponse::json(StatusCode::SERVICE_UNAVAILABLE, &body)
}

/// Serves `GET /leader` or `GET /locks/NAME/leader` to a caller without read access, revealing only
/// the status code.
pub(super) fn public_leader(is_leader: bool) -> HttpResponse {
    if is_leader {
        return HttpResponse::json(StatusCode::OK, &json!({ "withheld": WITHHELD }));
    }
    let body = json!({
        "error": "this node is not the leader",
        "error_code": ErrorCode::NotLeader.as_str(),
        "withheld": WITHHELD,
    });
    HttpResponse::json(StatusCode::SERVICE_UNAVAILABLE, &body)
}

/// Serves `GET /ready`, which succeeds while a leader is known.
pub(super) fn ready(context: &RequestContext<'_>) -> HttpResponse {
    let error = context.no_leader_reason();
    let status = if error.is_none() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let body = ReadyResponse {
        ready: error.is_none(),
        node_id: context.node_id(),
        leader_id: name(context.view.leader),
        error_code: error.as_ref().map(|_| ErrorCode::NoLeader.as_str().to_owned()),
        error,
    };
    HttpResponse::json(status, &body)
}

/// Serves `GET /leader`, which succeeds only on the current leader.
///
/// `X-Leader-Term` and `X-Lease-Remaining-Ms` are sent only with a 200. `X-Leader-Id` and
/// `X-Leader-Address` are sent whenever a leader is known.
pub(super) fn leader(context: &RequestContext<'_>) -> HttpResponse {
    let view = &context.view;
    let mut body = LeaderResponse {
        leader_id: name(view.leader),
        address: context.leader_address(),
        term: view.leader_term.unwrap_or(view.status.term),
        lease_ttl: seconds(view.lease_left),
        error: None,
        error_code: None,
    };
    if view.is_leader && view.status.lease.is_some() {
        return with_headers(StatusCode::OK, &body);
    }

    let (code, message) = match context.no_leader_reason() {
        Some(reason) => (ErrorCode::NoLeader, reason),
        None => (ErrorCode::NotLeader, "this node is not the leader".to_owned()),
    };
    body.error_code = Some(code.as_str().to_owned());
    body.error = Some(message);
    with_headers(StatusCode::SERVICE_UNAVAILABLE, &body)
}

/// Builds a response that repeats the body's fields as headers, for clients that do not parse JSON.
pub(super) fn with_headers(status: StatusCode, body: &LeaderResponse) -> HttpResponse {
    let mut response = HttpResponse::json(status, body);
    for (name, value) in [("x-leader-id", &body.leader_id), ("x-leader-address", &body.address)] {
        if let Some(value) = value
            && let Ok(value) = HeaderValue::try_from(value)
        {
            response = response.with_header(HeaderName::from_static(name), value);
        }
    }
    if status != StatusCode::OK {
        return response;
    }

    let remaining = millis_u64(Duration::try_from_secs_f64(body.lease_ttl).unwrap_or_default());
    response
        .with_header(HeaderName::from_static("x-leader-term"), HeaderValue::from(body.term))
        .with_header(HeaderName::from_static("x-lease-remaining-ms"), HeaderValue::from(remaining))
}
