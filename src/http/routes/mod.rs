//! The route table, which maps a method and a path to a handler and its access level.
//!
//! Each submodule holds the handlers of one route or a family of routes, and the state that only
//! they need.

pub(super) mod admission;
mod discovery;
mod election;
pub(super) mod events;
pub(super) mod history;
pub(super) mod leader_wait;
pub(super) mod locks;
mod members;
pub(super) mod operator;
mod orchestrator;
mod page;
mod probes;
mod query;
pub(super) mod status;
pub(super) mod summary;
pub(super) mod versions;
mod voters;
pub(super) mod work;

use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::{StatusCode, Uri};
use ringrift_client::api::ErrorCode;
use ringrift_proto::election::WorkOperation;
use ringrift_proto::node::Command;
use ringrift_wire::NodeId;
use serde::Serialize;
use std::time::SystemTime;

use super::access::Access::{self, Admin, Local, Public, Read};
use super::access::Caller;
use super::access::guard::{self, ConnAddrs};
use super::context::RequestContext;
use super::response::HttpResponse;
use crate::diagnosis;
use crate::peer::{COMMAND_PATH, join};
use crate::state::NodeInfo;
use crate::state::member_filter::MemberFilter;
use crate::telemetry::{Metrics, metrics};

/// The handler of a request.
#[derive(Clone, Copy, Debug)]
pub(super) enum Route {
    Get(Page),
    /// The stream of `/events`.
    Events,
    /// The leader's lock table.
    Locks,
    /// The holder of one lock.
    LockHolder,
    /// The history of all jobs, or of one.
    Jobs,
    /// The summary, or a long poll for its next change.
    Summary,
    /// The run that a `work` command has started.
    Work,
    Post(Action),
}

impl Route {
    /// Returns the methods that the route accepts.
    const fn methods(self) -> &'static [&'static str] {
        match self {
            Self::Post(_) => &["POST"],
            // HAProxy's checks use `OPTIONS` by default. The response has no CORS headers, so a
            // browser's preflight request still fails.
            Self::Get(Page { is_expensive: false, .. }) | Self::LockHolder => {
                &["GET", "HEAD", "OPTIONS"]
            }
            Self::Get(_) | Self::Events | Self::Locks | Self::Jobs | Self::Summary | Self::Work => {
                &["GET", "HEAD"]
            }
        }
    }
}

/// A read-only endpoint that is rendered from a status snapshot.
#[derive(Clone, Copy, Debug)]
pub(super) struct Page {
    pub(super) respond: fn(&PageRequest<'_>) -> HttpResponse,
    /// Whether the cost of the response grows with the cluster. The other endpoints are load
    /// balancer probes, which must never queue behind an expensive one.
    pub(super) is_expensive: bool,
}

/// The inputs for rendering a [`Page`].
pub(super) struct PageRequest<'a> {
    pub(super) context: &'a RequestContext<'a>,
    pub(super) metrics: &'a Metrics,
    pub(super) parts: &'a Parts,
    pub(super) addrs: ConnAddrs,
    pub(super) caller: Caller,
}

impl PageRequest<'_> {
    fn member_filter(&self) -> Result<MemberFilter, String> {
        MemberFilter::from_query(self.parts.uri.query().unwrap_or_default())
    }

    fn caller_has(&self, level: Access) -> bool {
        self.caller.granted(self.context.info, self.context.view.status) >= level
    }
}

/// The operation behind a POST route.
#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    /// Moves leadership, or starts an election if there is no leader.
    Trigger,
    /// A command for the node, parsed from the body by this function.
    Command(fn(&[u8]) -> Result<Command, HttpResponse>),
    /// A command for the leader's work, parsed from the body and the current time.
    Work(fn(&[u8], SystemTime) -> Result<WorkOperation, HttpResponse>),
    ReloadKeys,
    /// Acquires, renews, releases or moves the lock named in the path.
    Lock,
    /// Ends a quarantine, or breaks a lock.
    ChangeLocks,
    ForgetJob,
    /// A command forwarded by another node.
    Forwarded,
    /// A request to join the cluster.
    Join,
}

/// The path, required access level and handler of every route.
const ROUTES: [(&str, Access, Route); 36] = [
    ("/", Read, expensive(web_page)),
    ("/health", Public, probe(health)),
    ("/ready", Public, probe(ready)),
    ("/leader", Public, probe(leader)),
    ("/status", Read, expensive(status_page)),
    (
        "/election/status",
        Read,
        expensive(|request| {
            let body = election::response(request.context);
            HttpResponse::json(StatusCode::OK, &body)
        }),
    ),
    ("/members", Read, expensive(members_page)),
    ("/voters", Read, expensive(|request| json(&voters::response(request.context)))),
    ("/summary", Read, Route::Summary),
    ("/sd", Read, expensive(discovery_page)),
    ("/metrics", Read, expensive(render_metrics)),
    ("/metrics/prometheus", Read, expensive(render_metrics)),
    (
        "/api/cluster/status",
        Read,
        expensive(|request| {
            json(&orchestrator::cluster_status(status::response(request.context, false)))
        }),
    ),
    ("/events", Read, Route::Events),
    ("/election/trigger", Local, Route::Post(Action::Trigger)),
    ("/election/start", Local, Route::Post(Action::Trigger)),
    ("/election/step_down", Admin, Route::Post(Action::Command(operator::step_down))),
    ("/election/transfer", Admin, Route::Post(Action::Command(operator::transfer))),
    ("/election/drain", Admin, Route::Post(Action::Command(operator::drain))),
    ("/election/resume", Admin, Route::Post(Action::Command(operator::resume))),
    ("/election/clear_failures", Admin, Route::Post(Action::Command(operator::clear_failures))),
    ("/work", Read, Route::Work),
    ("/work/restart", Admin, Route::Post(Action::Work(work::restart))),
    ("/work/stop", Admin, Route::Post(Action::Work(work::stop))),
    ("/work/start", Admin, Route::Post(Action::Work(work::start))),
    ("/keys/reload", Admin, Route::Post(Action::ReloadKeys)),
    ("/voters", Admin, Route::Post(Action::Command(voters::command))),
    ("/locks", Read, Route::Locks),
    ("/locks", Admin, Route::Post(Action::ChangeLocks)),
    // Moving a lock needs `Admin`. Only the body shows that a request is a move, so the handler
    // checks that level.
    ("/locks/NAME", Local, Route::Post(Action::Lock)),
    ("/locks/NAME/leader", Public, Route::LockHolder),
    ("/jobs", Read, Route::Jobs),
    ("/jobs", Admin, Route::Post(Action::ForgetJob)),
    ("/jobs/NAME", Read, Route::Jobs),
    (COMMAND_PATH, Public, Route::Post(Action::Forwarded)),
    (join::PATH, Public, Route::Post(Action::Join)),
];

const fn probe(respond: fn(&PageRequest<'_>) -> HttpResponse) -> Route {
    Route::Get(Page { respond, is_expensive: false })
}

const fn expensive(respond: fn(&PageRequest<'_>) -> HttpResponse) -> Route {
    Route::Get(Page { respond, is_expensive: true })
}

fn json(body: &impl Serialize) -> HttpResponse {
    HttpResponse::json(StatusCode::OK, body)
}

/// Returns the method and path of every route.
pub fn routes() -> impl Iterator<Item = (&'static str, &'static str)> {
    ROUTES.iter().map(|(path, _, route)| match route {
        Route::Get(_)
        | Route::Events
        | Route::Locks
        | Route::LockHolder
        | Route::Jobs
        | Route::Summary
        | Route::Work => ("GET", *path),
        Route::Post(_) => ("POST", *path),
    })
}

/// Returns whether the first bytes of a connection are a request for a probe.
pub(super) fn starts_with_probe(first_bytes: &[u8]) -> bool {
    let Some(path) = probe_path(first_bytes) else { return false };
    let entry = ROUTES.iter().find(|(route_path, ..)| route_path.as_bytes() == path);
    matches!(entry, Some((_, _, Route::Get(page))) if !page.is_expensive)
}

/// Returns the path in the start of a request, if it is complete and probes accept the method.
fn probe_path(first_bytes: &[u8]) -> Option<&[u8]> {
    let methods = [&b"GET "[..], b"HEAD ", b"OPTIONS "];
    let target = methods.iter().find_map(|method| first_bytes.strip_prefix(*method))?;
    let end = target.iter().position(|byte| matches!(byte, b' ' | b'?'))?;
    target.get(..end)
}

/// Returns the route of a request and the access level that it requires, based on its head alone.
///
/// # Errors
/// Returns a 404, 405 or 410 response, or a rejection from [`guard`].
pub(super) fn resolve(
    parts: &Parts,
    addrs: ConnAddrs,
    info: &NodeInfo,
) -> Result<(Access, Route), HttpResponse> {
    let (access, route) = find_route(parts.method.as_str(), parts.uri.path())?;

    // Forwarded commands and joins carry their credentials in the body.
    if let Route::Post(action) = route
        && !matches!(action, Action::Forwarded | Action::Join)
    {
        guard::admit_post(parts, addrs, info)?;
    }
    Ok((access, route))
}

fn find_route(method: &str, path: &str) -> Result<(Access, Route), HttpResponse> {
    let mut allowed = Vec::new();
    for &(route_path, access, route) in &ROUTES {
        if !matches_path(route_path, path) {
            continue;
        }
        if route.methods().contains(&method) {
            return Ok((access, route));
        }
        allowed.extend_from_slice(route.methods());
    }

    if let Some(response) = orchestrator::gone(path) {
        return Err(response);
    }
    Err(if allowed.is_empty() { not_found() } else { method_not_allowed(&allowed) })
}

pub(super) fn not_found() -> HttpResponse {
    HttpResponse::error(StatusCode::NOT_FOUND, ErrorCode::NotFound, "no such endpoint")
}

/// Returns the POST action at `path`.
pub(super) fn action_at(path: &str) -> Option<Action> {
    ROUTES.iter().find_map(|(route_path, _, route)| match route {
        Route::Post(action) if *route_path == path => Some(*action),
        _ => None,
    })
}

/// Returns the target node of a command, if the query names one: `?node=b`.
///
/// # Errors
/// Returns a 400 response if the name is invalid, so that the command is not run on this node by
/// mistake.
pub(super) fn target_node(uri: &Uri) -> Result<Option<NodeId>, HttpResponse> {
    let Some(name) = query::first(uri.query(), "node") else {
        return Ok(None);
    };
    match name.parse() {
        Ok(node) => Ok(Some(node)),
        Err(error) => {
            Err(HttpResponse::bad_request(format!("`node` must be a node name: {error}")))
        }
    }
}

/// Returns whether a command that needs the leader may be passed on to it. The page and
/// `step-down NAME` forbid that with `?forward=false`, because their user means one node.
pub(super) fn may_forward(uri: &Uri) -> bool {
    query::first(uri.query(), "forward").is_none_or(|value| value != "false")
}

/// Returns whether `path` matches `route`, in which `NAME` stands for one path segment.
fn matches_path(route: &str, path: &str) -> bool {
    match route.split_once("NAME") {
        Some((prefix, suffix)) => path
            .strip_prefix(prefix)
            .and_then(|rest| rest.strip_suffix(suffix))
            .is_some_and(|name| !name.is_empty() && !name.contains('/')),
        None => route == path,
    }
}

fn method_not_allowed(allowed: &[&str]) -> HttpResponse {
    let allowed = HeaderValue::try_from(allowed.join(", ")).expect("method names are ASCII");
    let text = "method not allowed for this endpoint";
    HttpResponse::error(StatusCode::METHOD_NOT_ALLOWED, ErrorCode::MethodNotAllowed, text)
        .with_header(header::ALLOW, allowed)
}

fn web_page(request: &PageRequest<'_>) -> HttpResponse {
    let PageRequest { context, parts, addrs, .. } = *request;
    let access = request.caller.post_policy(context.info, context.view.status);
    page::response(context, guard::post_obstacle(parts, addrs, context.info).unwrap_or(access))
}

fn health(request: &PageRequest<'_>) -> HttpResponse {
    if request.caller_has(Read) {
        json(&probes::health(request.context))
    } else {
        probes::public_health()
    }
}

fn ready(request: &PageRequest<'_>) -> HttpResponse {
    let response = probes::ready(request.context);
    if request.caller_has(Read) {
        response
    } else {
        probes::public_ready(response.status.is_success())
    }
}

fn leader(request: &PageRequest<'_>) -> HttpResponse {
    let response = probes::leader(request.context);
    if request.caller_has(Read) {
        response
    } else {
        probes::public_leader(response.status.is_success())
    }
}

/// Serves `GET /status`. Unknown query parameters are ignored.
fn status_page(request: &PageRequest<'_>) -> HttpResponse {
    let value = query::values(request.parts.uri.query(), "alive_only").last();
    let alive_only = match value.map(|value| value.to_ascii_lowercase()).as_deref() {
        None | Some("true" | "1") => true,
        Some("false" | "0") => false,
        Some(_) => return HttpResponse::bad_request("`alive_only` must be true or false"),
    };
    status::page(request.context, alive_only, request.caller.is_local_user())
}

fn members_page(request: &PageRequest<'_>) -> HttpResponse {
    match request.member_filter() {
        Ok(filter) => {
            let list = members::response(request.context, &filter);
            HttpResponse::json(StatusCode::OK, &list)
        }
        Err(error) => HttpResponse::bad_request(error),
    }
}

fn discovery_page(request: &PageRequest<'_>) -> HttpResponse {
    match request.member_filter() {
        Ok(filter) => json(&discovery::response(request.context, &filter)),
        Err(error) => HttpResponse::bad_request(error),
    }
}

fn render_metrics(request: &PageRequest<'_>) -> HttpResponse {
    let context = request.context;
    let services = summary::services(context);
    let table = summary::current(context).and_then(|summary| summary.table);
    let is_takeover_pending = table.is_some_and(|table| table.takeover_pending);
    let problems = diagnosis::codes(context);
    let overdue_jobs = context.info.summary.overdue_jobs.load();
    let text = request.metrics.render(
        &context.view,
        &problems,
        &services,
        &overdue_jobs,
        is_takeover_pending,
    );
    HttpResponse::text(StatusCode::OK, metrics::CONTENT_TYPE, text)
}

#[cfg(test)]
mod tests;
