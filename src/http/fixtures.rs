//! Test fixtures: requests and their contexts.

use core::net::SocketAddr;
use hyper::http::request::Parts;
use hyper::{Method, Request};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::context::RequestContext;
use crate::state::{HostUsage, NodeInfo};
use crate::telemetry::View;
use crate::telemetry::fixtures::{NOW, config};
use ringrift_proto::node::Status;
use ringrift_proto::time::Instant;

/// Returns the wall-clock time of every fixture: 2025-12-06T05:50:00.250Z.
pub(crate) fn wall() -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(1_765_000_200_250)
}

/// Returns the `NodeInfo` of the node that `status` describes.
pub(crate) fn info_of(status: &Status) -> NodeInfo {
    let config = config();
    let host = config.hosts.get(&status.node).expect("the fixture's node is configured");
    let crate::config::Address::Ip(address) = host.address else {
        panic!("the fixture's host should have an IP address")
    };
    NodeInfo {
        node: status.node,
        address: SocketAddr::new(address, host.port).into(),
        file_config: None,
        initial_ip: address,
        initial_ip_warning: None,
        http_port: host.http_port,
        config: Arc::new(config),
        data_dir: PathBuf::from("/"),
        installation: Default::default(),
        work: Default::default(),
        supervisor_pid: Some(41),
        warnings: vec!["gossip is not sealed".to_owned()],
        keys: Default::default(),
        unhealthy: Default::default(),
        lock_table_error: Default::default(),
        broken_programs: Default::default(),
        summary: Default::default(),
        history: Default::default(),
        tailscale: Default::default(),
        unreadable: Default::default(),
        strangers: Default::default(),
        forward_limit: Default::default(),
        shared_names: Default::default(),
        token: None,
        has_empty_token: false,
        read_token: None,
        tcp_peers: Default::default(),
        shadow: None,
    }
}

/// Returns the `NodeInfo` of the first voter.
pub(crate) fn info() -> NodeInfo {
    info_of(&crate::telemetry::fixtures::leader())
}

/// Returns the context of a request at `now`.
pub(crate) fn context_at<'a>(
    status: &'a Status,
    info: &'a NodeInfo,
    now: Instant,
) -> RequestContext<'a> {
    let usage = HostUsage { disk: Some(12.5), memory: Some(50.0), ..HostUsage::default() };
    RequestContext { view: View::new(status, now), wall: wall(), info, usage }
}

/// Returns the context of a request at [`NOW`].
pub(crate) fn context<'a>(status: &'a Status, info: &'a NodeInfo) -> RequestContext<'a> {
    context_at(status, info, NOW)
}

/// Builds a request head.
pub(crate) fn head(method: Method, uri: &str, headers: &[(&str, &str)]) -> Parts {
    let mut request = Request::builder().method(method).uri(uri);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    request.body(()).expect("the fixture's request is valid").into_parts().0
}

/// Builds the head of a POST request.
pub(crate) fn post(uri: &str, headers: &[(&str, &str)]) -> Parts {
    head(Method::POST, uri, headers)
}
