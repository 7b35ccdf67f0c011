//! Repeats a refused read from this machine's other addresses.
//!
//! `http.readers` recognizes a member by its advertised address, but the kernel may choose another
//! source: a temporary IPv6 address, or the first of an interface's IPv4 addresses. Always binding
//! the advertised address would break connections to networks that have no route back to it, and a
//! command does not always know that address. The others are therefore tried only after a refusal.

use core::net::{IpAddr, SocketAddr};
use core::time::Duration;
use hyper::StatusCode;
use hyper::body::Bytes;
use hyper::http::request::Builder;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::client::exchange;
use super::dial::{at_any_address, socket_for};
use crate::config::local_addrs::{self, LocalAddr, is_short_lived, source_address};

/// The node has just responded, so a longer wait means that it cannot reach this source.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Bounds the connections that one refusal causes.
const MAX_SOURCES: usize = 16;

/// Connects to `to` from each alternative address, and returns the first success of `attempt`.
pub async fn retry<T: Send + 'static, F>(
    to: SocketAddr,
    attempt: impl Fn(TcpStream) -> F + Send + Sync + 'static,
) -> Option<T>
where
    F: Future<Output = Option<T>> + Send,
{
    let sources = alternatives(&local_addrs::all(), source_address(to).ok()?, to.ip())
        .into_iter()
        .filter(|&ip| !is_short_lived(ip))
        .take(MAX_SOURCES)
        .map(|ip| SocketAddr::new(ip, 0))
        .collect();

    let attempt = Arc::new(attempt);
    let attempt_from = |source| {
        let attempt = Arc::clone(&attempt);
        async move {
            let socket = socket_for(to.ip())?;
            socket.bind(source)?;
            let stream = timeout(CONNECT_TIMEOUT, socket.connect(to)).await??;
            attempt(stream).await.ok_or_else(|| io::Error::from(ErrorKind::PermissionDenied))
        }
    };
    at_any_address(sources, attempt_from).await.ok()
}

/// Repeats a GET request that got 401, and returns the first response with another status.
pub async fn retry_read(
    to: SocketAddr,
    request: impl Fn() -> Builder + Send + Sync + 'static,
    max_length: usize,
) -> Option<(StatusCode, Bytes)> {
    retry(to, move |stream| {
        let response = exchange(stream, request(), String::new(), max_length);
        async { response.await.ok().filter(|(status, _)| *status != StatusCode::UNAUTHORIZED) }
    })
    .await
}

/// Returns the addresses from which to connect to `to` instead of `refused`: those of the same
/// interface, and routed addresses on the loopback interface.
fn alternatives(addresses: &[LocalAddr], refused: IpAddr, to: IpAddr) -> Vec<IpAddr> {
    // A node on this machine knows itself by the address at which it was contacted.
    if addresses.iter().any(|local| local.ip == to) {
        return if to == refused { Vec::new() } else { vec![to] };
    }

    let interface = addresses.iter().find(|local| local.ip == refused).map(device);
    let mut sources = Vec::new();
    for local in addresses {
        let is_candidate = Some(device(local)) == interface || device(local) == "lo";
        if is_candidate && local.ip != refused && is_routable(local.ip, to) {
            sources.push(local.ip);
        }
    }
    sources
}

fn is_routable(source: IpAddr, to: IpAddr) -> bool {
    match source {
        IpAddr::V4(ip) => to.is_ipv4() && !ip.is_loopback() && !ip.is_link_local(),
        IpAddr::V6(ip) => to.is_ipv6() && !ip.is_loopback() && !ip.is_unicast_link_local(),
    }
}

/// Returns an address's interface without a label such as the one in `eth0:1`.
fn device(local: &LocalAddr) -> &str {
    local.interface.split_once(':').map_or(&local.interface, |(device, _)| device)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tries_only_addresses_that_share_the_route() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let addresses = [
            ("lo", "127.0.0.1"),
            ("lo", "198.51.100.7"),
            ("eth0", "203.0.113.1"),
            ("eth0:1", "203.0.113.2"),
            ("eth0", "2001:db8::1"),
            ("eth0", "2001:db8::abcd"),
            ("eth0", "fe80::1"),
            ("docker0", "172.17.0.1"),
        ]
        .map(|(interface, text)| LocalAddr { interface: interface.to_owned(), ip: ip(text) });
        let tried = |refused, to| alternatives(&addresses, ip(refused), ip(to));
        assert_eq!(tried("203.0.113.1", "203.0.113.9"), ["198.51.100.7", "203.0.113.2"].map(ip));
        assert_eq!(tried("2001:db8::abcd", "2001:db8::9"), [ip("2001:db8::1")]);
        assert_eq!(tried("203.0.113.1", "203.0.113.2"), [ip("203.0.113.2")]);
        assert!(tried("203.0.113.1", "203.0.113.1").is_empty());
    }
}
