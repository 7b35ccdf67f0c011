//! `setup --join`: requests the configuration and the gossip key from a node of the cluster.

use core::net::{IpAddr, SocketAddr};
use core::time::Duration;
use hyper::{Method, StatusCode};
use ringrift_client::api::{ErrorResponse, StatusResponse};
use ringrift_wire::NodeId;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::RecvTimeoutError;
use std::thread::sleep;
use std::time::Instant;

use super::layout::{Layout, StartMethod};
use super::options::SetupOptions;
use super::{machine, proxy};
use crate::config::DEFAULT_PORT;
use crate::config::local::LocalNode;
use crate::config::local_addrs::machine_has;
use crate::exit::{Exit, Failure};
use crate::node_client::{HttpError, NodeUrl, block_on, failure, parse, request};
use crate::peer::dial::Proxy;
use crate::peer::endpoint::Endpoint;
use crate::peer::invitation::{self, Invitation};
use crate::peer::join::{self, JoinRequest, JoinResponse, PendingJoin};
use crate::system::entropy;
use crate::terminal::ScopedThread;

const ACCEPT_INTERVAL: Duration = Duration::from_millis(20);

/// How long to wait for an inviting node, which may be booting at the same time.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

const ADDRESS_HINT: &str = "If the inviting machine has another address that this one can reach, \
    run `setup --address IP` there for a new token";

/// The identity under which this machine wants to join.
pub(super) struct Request {
    pub(super) name: NodeId,
    /// The address to advertise, or `None` to detect it.
    pub(super) address: Option<IpAddr>,
    pub(super) proxy: Option<String>,
    pub(super) replaces: Option<NodeId>,
}

/// The result of an accepted [`Request`].
pub(super) struct Admission {
    /// This machine's settings as a member.
    pub(super) local: LocalNode,
    pub(super) response: JoinResponse,
}

/// Requests admission from the nodes in the token.
///
/// # Errors
/// Exit status 69 if no node responds or this machine's port is in use, and 75 if a node refuses.
pub(super) fn request_admission(
    token: &Invitation,
    request: &Request,
    options: &SetupOptions,
    layout: &Layout,
) -> Result<Admission, Failure> {
    let first_url = token.nodes.first().map(|node| NodeUrl::from_arg(node)).transpose()?;
    let inviter = first_url.as_ref().map(NodeUrl::host);
    let tailscale_address =
        proxy::joiner_address(inviter.unwrap_or_default(), request.proxy.is_some())?;
    let explicit_address = request.address.or(tailscale_address);
    let address = machine::address(explicit_address, inviter)?;

    let join_request = JoinRequest {
        name: request.name.to_string(),
        address: SocketAddr::new(address, DEFAULT_PORT),
        key_file: layout.key_file.clone(),
        greeting: format!("{:016x}", entropy::random_u64()?),
        // An unprivileged node has no `node-id` file, so its configuration lists it under `hosts`.
        wants_same_file: layout.start_method != StartMethod::User,
        is_name_explicit: options.node.is_some() || request.replaces == Some(request.name),
        is_address_explicit: explicit_address.is_some(),
        replaces: request.replaces.map(|old| old.to_string()),
        is_dry_run: options.dry_run,
    };

    let timeout = if options.dry_run { Duration::ZERO } else { JOIN_TIMEOUT };
    let response = send(token, &join_request, request.proxy.as_deref(), timeout)?;
    let local = LocalNode {
        seeds: response.seeds.clone(),
        proxy: request.proxy.clone(),
        ..LocalNode::new(request.name, response.address)
    };
    Ok(Admission { local, response })
}

/// Returns the status of the first node in the token that responds. `keys` is the text of a key file.
pub(super) fn fetch_status(
    token: &Invitation,
    keys: &str,
    proxy: Option<&str>,
) -> Option<StatusResponse> {
    let key = invitation::parse_keys(keys).into_iter().next();
    let proxy = proxy.map(proxy::parse).transpose().ok()?;
    let endpoints = Endpoint::parse_all(&token.nodes, proxy.as_ref()).ok()?;
    endpoints.into_iter().find_map(|endpoint| {
        let body = block_on(endpoint.with_key(key.clone()).status()).ok()?.ok()?;
        serde_json::from_slice(&body).ok()
    })
}

/// Sends the request, and retries for up to `timeout` while no node is available.
fn send(
    token: &Invitation,
    join_request: &JoinRequest,
    proxy: Option<&str>,
    timeout: Duration,
) -> Result<JoinResponse, Failure> {
    let proxy = proxy.map(proxy::parse).transpose()?.map(Arc::new);
    let (_udp, listener) = machine::reserve_ports(join_request.address.ip())?;
    let _greeter = greet(listener, join_request.greeting.clone())?;

    let deadline = Instant::now() + timeout;
    let mut has_warned = false;
    loop {
        match send_once(token, join_request, proxy.as_ref()) {
            Err(error) if error.exit == Exit::Unavailable && Instant::now() < deadline => {
                if !has_warned {
                    // A rejoin has stopped the node, so a closed terminal must not cause a panic.
                    let seconds = timeout.as_secs();
                    let _ =
                        writeln!(io::stderr(), "warning: {error}. Retrying for up to {seconds} s.");
                    has_warned = true;
                }
                sleep(RETRY_INTERVAL);
            }
            result => return result,
        }
    }
}

/// Tries each node in the token until one responds.
fn send_once(
    token: &Invitation,
    join_request: &JoinRequest,
    proxy: Option<&Arc<Proxy>>,
) -> Result<JoinResponse, Failure> {
    let handshake = PendingJoin::new(token.secret, join_request)?;
    let mut last_error = None;
    for node in &token.nodes {
        let url = NodeUrl::from_arg(node)?.through(proxy.cloned());
        let addr = url.authority();
        let ip = url.host().trim_matches(['[', ']']).parse::<IpAddr>().ok();
        if ip.is_some_and(machine_has) && addr.ends_with(&format!(":{DEFAULT_PORT}")) {
            last_error = Some(
                Failure::refused(format!(
                    "the token points to {}, which is this machine's own address. {ADDRESS_HINT}",
                    url.host()
                ))
                .nothing_changed(),
            );
            continue;
        }

        match request(&url, &Method::POST, join::PATH, handshake.body.clone(), None) {
            Ok((StatusCode::OK, body)) => {
                return block_on(handshake.open_response(&body))?.ok_or_else(|| {
                    Failure::refused(format!("the server at {addr} does not recognize this token"))
                        .nothing_changed()
                });
            }
            Ok((_, body)) => {
                let refusal = parse::<ErrorResponse>(&body).map_err(|error| {
                    failure(&addr, &HttpError::InvalidResponse(error.to_string()))
                })?;
                return Err(Failure::refused(refusal.error).nothing_changed());
            }
            Err(error) => last_error = Some(unreachable_failure(&addr, &error)),
        }
    }
    Err(last_error.unwrap_or_else(|| Failure::usage("the token contains no address")))
}

fn unreachable_failure(addr: &str, error: &HttpError) -> Failure {
    let reason = match error {
        HttpError::Timeout(_) => "timed out".to_owned(),
        HttpError::Connect(error) => error.to_string(),
        HttpError::Unanswered(cause) => cause.clone(),
        other => return failure(addr, other),
    };

    Failure::unavailable(format!(
        "cannot reach {addr}: {reason}. Check that the node is running there and that its port is \
         open for TCP and UDP. {ADDRESS_HINT}"
    ))
    .nothing_changed()
}

/// Replies with `greeting` on every incoming connection until the returned thread is dropped. The
/// inviting node uses this to verify that it can reach this machine.
fn greet(listener: TcpListener, greeting: String) -> io::Result<ScopedThread> {
    listener.set_nonblocking(true)?;
    ScopedThread::spawn(move |stopped| {
        let mut waiting = Vec::new();
        while stopped.recv_timeout(ACCEPT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            while let Ok((stream, _)) = listener.accept() {
                if stream.set_nonblocking(true).is_ok() {
                    waiting.push(stream);
                }
            }
            waiting.retain_mut(|stream| {
                reply(stream, &greeting).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
            });
        }
    })
}

/// Sends `greeting` once the node has sent a byte. An earlier greeting could be lost in the
/// handshake of the node's proxy.
fn reply(stream: &mut TcpStream, greeting: &str) -> io::Result<()> {
    stream.read_exact(&mut [0])?;
    stream.write_all(greeting.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn greeting_waits_for_the_node_and_not_for_other_connections() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let greeter = greet(listener, "hello".to_owned()).unwrap();
        let mut silent = TcpStream::connect(address).unwrap();

        let mut node = TcpStream::connect(address).unwrap();
        node.write_all(b"\n").unwrap();
        assert_eq!(io::read_to_string(node).unwrap(), "hello");

        drop(greeter);
        assert_eq!(silent.read(&mut [0]).unwrap(), 0);
    }
}
