//! Opens TCP connections, directly or through a proxy.
//!
//! A host with Tailscale in userspace mode can only connect through a proxy, which also resolves
//! names for it.
//!
//! A proxy from the environment (`ALL_PROXY`) is meant for the internet and may not reach
//! neighboring machines. It is therefore raced against a direct connection.

use core::net::{IpAddr, SocketAddr};
use core::time::Duration;
use hyper::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use ringrift_client::http::error_chain;
use std::io;
use std::sync::Arc;
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tower_service::Service as _;

use super::known_hosts::KnownHosts;
use crate::config::local_addrs::OwnAddress;

/// The timeout for connecting to a host or a proxy.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// This host's proxy, and the destinations that bypass it.
#[derive(Debug)]
pub struct Proxy {
    matcher: Matcher,
    /// Whether the proxy comes from the environment, in which case a direct connection is tried as
    /// well.
    is_inherited: bool,
}

/// How a destination is reached.
#[derive(Clone, Debug)]
pub(super) enum Route {
    Direct,
    Proxied(Intercept),
    /// Both directly and through the proxy. The first success wins.
    Raced(Intercept),
}

impl Proxy {
    /// Parses a proxy URL. `no_proxy` lists the hosts that bypass it, in the format of `NO_PROXY`.
    ///
    /// # Errors
    /// Fails if the URL is invalid, has an unsupported scheme, or has no port.
    pub fn new(proxy: &str, no_proxy: &str) -> Result<Self, String> {
        let matcher = Matcher::builder().all(proxy).build_lossy();
        // Any host will do, because this matcher has no exemptions.
        let example = Uri::from_static("http://a.example/");
        let parsed = matcher.intercept(&example).ok_or_else(|| invalid_proxy("not a valid URL"))?;
        if !matches!(parsed.uri().scheme_str(), Some("http" | "socks5" | "socks5h")) {
            return Err(invalid_proxy("unsupported scheme"));
        }
        if parsed.uri().port().is_none() {
            return Err(invalid_proxy("missing port"));
        }

        Ok(Self {
            matcher: Matcher::builder().all(proxy).no(no_proxy).build_lossy(),
            is_inherited: false,
        })
    }

    /// Marks the proxy as inherited from the environment rather than configured for this program.
    #[must_use]
    pub fn inherited(self) -> Self {
        Self { is_inherited: true, ..self }
    }

    /// Returns the route to a URL, which is direct if its host is exempt.
    pub(super) fn route(&self, to: &Uri) -> Route {
        match self.matcher.intercept(to) {
            None => Route::Direct,
            Some(proxy) if self.is_inherited => Route::Raced(proxy),
            Some(proxy) => Route::Proxied(proxy),
        }
    }

    /// Opens a connection.
    ///
    /// # Errors
    /// Fails if the proxy or the destination cannot be reached.
    pub async fn connect(&self, to: SocketAddr) -> io::Result<TcpStream> {
        let uri: Uri = format!("http://{to}/").parse().map_err(io::Error::other)?;
        match self.route(&uri) {
            Route::Direct => TcpStream::connect(to).await,
            Route::Proxied(proxy) => connect(&uri, Some(&proxy)).await,
            Route::Raced(proxy) => race(TcpStream::connect(to), connect(&uri, Some(&proxy))).await,
        }
    }
}

fn invalid_proxy(reason: &str) -> String {
    format!("invalid proxy: {reason}; expected socks5://HOST:PORT or http://HOST:PORT")
}

/// Wraps an error with the proxy's address, omitting its credentials.
fn proxy_error(proxy: &Intercept, error: &impl core::fmt::Display) -> io::Error {
    let address = proxy.uri().authority().map(|authority| authority.as_str()).unwrap_or_default();
    let address = address.rsplit('@').next().unwrap_or_default();
    io::Error::other(format!("through the proxy {address}: {error}"))
}

/// Races two futures and returns the first success, or both errors.
pub(super) async fn race<T, E: core::fmt::Display>(
    a: impl Future<Output = Result<T, E>>,
    b: impl Future<Output = Result<T, E>>,
) -> io::Result<T> {
    tokio::pin!(a, b);
    let (first, second) = tokio::select! {
        result = &mut a => match result {
            Ok(value) => return Ok(value),
            Err(error) => (error, b.await),
        },
        result = &mut b => match result {
            Ok(value) => return Ok(value),
            Err(error) => (error, a.await),
        },
    };
    second.map_err(|second| io::Error::other(format!("{first}; {second}")))
}

/// Opens this node's connections to other nodes.
#[derive(Debug)]
pub struct Dialer {
    /// This node's gossip address.
    pub address: OwnAddress,
    pub hosts: Arc<KnownHosts>,
    /// The proxy for outgoing connections.
    pub proxy: Option<Proxy>,
}

impl Dialer {
    /// Connects to the HTTP server of the node with this gossip address, at exactly this IP
    /// address.
    ///
    /// # Errors
    /// Fails if the connection cannot be established.
    pub async fn connect(&self, to: SocketAddr) -> io::Result<TcpStream> {
        let to = self.hosts.http_address(to);
        let own_ip = self.address.ip();
        match &self.proxy {
            Some(proxy) => proxy.connect(to).await,
            // Nodes that share a machine have one loopback address each, which firewall rules may
            // match on.
            None if own_ip.is_loopback() && to.is_ipv4() == own_ip.is_ipv4() => {
                let socket = socket_for(to.ip())?;
                socket.bind(SocketAddr::new(own_ip, 0))?;
                socket.connect(to).await
            }
            None => TcpStream::connect(to).await,
        }
    }

    /// Connects to whichever address of the node responds first.
    ///
    /// # Errors
    /// Fails if none of them accepts the connection.
    pub async fn connect_anywhere(self: Arc<Self>, to: SocketAddr) -> io::Result<TcpStream> {
        at_any_address(self.hosts.addresses_of(to), |address| {
            let dialer = Arc::clone(&self);
            async move { dialer.connect(address).await }
        })
        .await
    }
}

/// Creates a socket of the same address family as `ip`.
pub(crate) fn socket_for(ip: IpAddr) -> io::Result<TcpSocket> {
    match ip {
        IpAddr::V4(_) => TcpSocket::new_v4(),
        IpAddr::V6(_) => TcpSocket::new_v6(),
    }
}

/// Runs `attempt` concurrently for every address, and returns the first success.
///
/// # Errors
/// Returns the last error if every attempt fails.
pub async fn at_any_address<T: Send + 'static, F>(
    addresses: Vec<SocketAddr>,
    attempt: impl Fn(SocketAddr) -> F,
) -> io::Result<T>
where
    F: Future<Output = io::Result<T>> + Send + 'static,
{
    let mut attempts = JoinSet::new();
    for address in addresses {
        attempts.spawn(attempt(address));
    }

    let mut last_error = io::Error::other("the host has no address");
    while let Some(result) = attempts.join_next().await {
        match result {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) => last_error = error,
            Err(error) => last_error = error.into(),
        }
    }
    Err(last_error)
}

/// Opens a connection to the host of a URL.
///
/// The caller must write first, because a proxy handshake discards whatever arrives together with
/// the proxy's reply.
pub(super) async fn connect(to: &Uri, proxy: Option<&Intercept>) -> io::Result<TcpStream> {
    let to = to.clone();
    let Some(proxy) = proxy else {
        let stream = connector().call(to).await;
        return Ok(stream.map_err(|error| io::Error::other(error_chain(&error)))?.into_inner());
    };

    let stream = if proxy.uri().scheme_str() == Some("http") {
        tunnel(proxy).call(to).await.map_err(|error| proxy_error(proxy, &error))?
    } else {
        socks(proxy).call(to).await.map_err(|error| proxy_error(proxy, &error))?
    };
    Ok(stream.into_inner())
}

fn connector() -> HttpConnector {
    let mut connector = HttpConnector::new();
    connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
    connector.set_nodelay(true);
    connector.enforce_http(false);
    connector
}

fn socks(proxy: &Intercept) -> SocksV5<HttpConnector> {
    let socks = SocksV5::new(proxy.uri().clone(), connector());
    match proxy.raw_auth() {
        Some((user, password)) => socks.with_auth(user.to_owned(), password.to_owned()),
        None => socks,
    }
}

fn tunnel(proxy: &Intercept) -> Tunnel<HttpConnector> {
    let tunnel = Tunnel::new(proxy.uri().clone(), connector());
    match proxy.basic_auth() {
        Some(auth) => tunnel.with_auth(auth.clone()),
        None => tunnel,
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[test]
    fn proxy_requires_supported_scheme_and_port() {
        for proxy in ["socks5://u:secret@p:1055", "socks5h://p:1055", "http://u:secret@p:1055"] {
            assert!(Proxy::new(proxy, "").is_ok(), "{proxy}");
        }
        for invalid in ["", "socks4://p:1", "https://p:1", "http://p", "socks5://p", "x y"] {
            let error = Proxy::new(invalid, "").unwrap_err();
            assert!(error.contains("socks5://HOST:PORT"), "{invalid}: {error}");
        }
    }

    #[test]
    fn exempt_host_bypasses_the_proxy() {
        let scheme = |proxy, exempt, host| {
            let route =
                Proxy::new(proxy, exempt).unwrap().matcher.intercept(&Uri::from_static(host));
            route.and_then(|proxy| proxy.uri().scheme_str().map(ToOwned::to_owned))
        };
        assert_eq!(scheme("socks5://p:1", "", "http://10.0.0.1").as_deref(), Some("socks5"));
        assert_eq!(scheme("http://p:1", "10.0.0.2", "http://10.0.0.1").as_deref(), Some("http"));
        assert_eq!(scheme("http://p:1", "10.0.0.1,b", "http://10.0.0.1"), None);
    }

    #[tokio::test]
    async fn inherited_proxy_falls_back_to_direct() {
        let host = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = host.local_addr().unwrap();
        let proxy = || Proxy::new("http://user:secret@127.0.0.1:1", "").unwrap();
        assert!(proxy().inherited().connect(address).await.is_ok());
        // An explicitly configured proxy has no fallback.
        let message = proxy().connect(address).await.unwrap_err().to_string();
        assert!(message.starts_with("through the proxy 127.0.0.1:1: "), "{message}");
    }

    #[tokio::test]
    async fn socks_proxy_receives_ipv6_address() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = format!("socks5://{}", listener.local_addr().unwrap());
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let (mut hello, mut request) = ([0; 3], [0; 22]);
            stream.read_exact(&mut hello).await.unwrap();
            stream.write_all(&[5, 0]).await.unwrap();
            stream.read_exact(&mut request).await.unwrap();
            stream.write_all(&[5, 0, 0, 1, 0, 0, 0, 0, 0, 0]).await.unwrap();
            request
        };
        let to = "[fd00::7]:8770".parse().unwrap();
        let proxy = Proxy::new(&proxy, "").unwrap();
        let (request, connected) = tokio::join!(serve, proxy.connect(to));
        assert!(connected.is_ok(), "{connected:?}");
        // RFC 1928: version 5, CONNECT, reserved, an IPv6 address.
        assert_eq!((&request[..5], request[19]), (&[5, 1, 0, 4, 0xfd][..], 7));
    }

    /// Connects through a proxy that responds to each request with the next of `replies`, and
    /// returns the destination's response to a first message.
    async fn read_through_proxy(url_prefix: &str, replies: &[&[u8]]) -> String {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            for reply in replies {
                assert_ne!(stream.read(&mut [0; 256]).await.unwrap(), 0);
                stream.write_all(reply).await.unwrap();
            }
            assert_eq!(stream.read_u8().await.unwrap(), b'?');
            stream.write_all(b"hello").await.unwrap();
        };
        let proxy = Proxy::new(&format!("{url_prefix}{address}"), "").unwrap();
        let exchange = async {
            let mut stream = proxy.connect(address).await.unwrap();
            stream.write_u8(b'?').await.unwrap();
            let mut text = String::new();
            stream.read_to_string(&mut text).await.unwrap();
            text
        };
        tokio::join!(serve, exchange).1
    }

    #[tokio::test]
    async fn connects_through_a_socks_proxy() {
        let (ipv4, ipv6) = ([1, 0, 0, 0, 0], [4; 17]);
        for bound_address in [&ipv4[..], &ipv6, b"\x03\x05proxy"] {
            let reply = [&[5, 0, 0], bound_address, &[0, 0]].concat();
            assert_eq!(read_through_proxy("socks5://", &[&[5, 0], &reply]).await, "hello");
            let with_password: [&[u8]; 3] = [&[5, 2], &[1, 0], &reply];
            assert_eq!(read_through_proxy("socks5://user:secret@", &with_password).await, "hello");
        }
    }

    #[tokio::test]
    async fn connects_through_an_http_proxy() {
        let reply = b"HTTP/1.1 200 OK\r\nVia: 1.1 proxy\r\n\r\n";
        assert_eq!(read_through_proxy("http://", &[reply]).await, "hello");
    }
}
