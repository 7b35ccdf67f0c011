//! Defenses against CSRF, DNS rebinding and local proxies: a web page that an operator happens to
//! visit must not be able to control or read the cluster. Authorization itself is in `access`.
//!
//! # POST
//!
//! A browser on this machine is a loopback peer too, and any page can make it send a POST. Whatever
//! its source, a request therefore gets 403 unless it meets these conditions:
//! - `Host` names this node: `localhost`, a loopback address, the connection's local address, the
//!   node's name, its MagicDNS name, or its configured host name or address. A page whose domain
//!   resolves to this machine (DNS rebinding) still sends that domain. Browsers always send `Host`,
//!   so a request without it is allowed. They also send `Origin` with every POST, so a request that
//!   has the admin token but no `Origin` may use any name.
//! - `Origin`, if present, is `http://` followed by exactly the `Host`. `null` counts as
//!   cross-origin.
//! - `Sec-Fetch-Site`, if present, is `same-origin` or `none`.
//! - A loopback peer sends no `Forwarded`, `X-Forwarded-For` or similar header, which would mark it
//!   as a proxy for other hosts.
//!
//! # GET
//!
//! With DNS rebinding, the browser treats this node as the page's own origin and lets the page read
//! everything. Such a request is recognized by a `Host` that a third party may own, combined with
//! `Accept-Language`, which every desktop browser sends and no page can suppress. Other clients
//! (Prometheus, load balancers, curl) do not send that header and may use any host name.
//!
//! `fetch` in Node.js and Deno does send it, and a page can imitate its value. Such a request is
//! therefore not rejected outright: it loses the access that its connection would grant, and keeps
//! the public status codes and the rights of its token.
//!
//! Only `Sec-Fetch-Mode` without `Sec-Fetch-Site` tells a program from a page: browsers send both or
//! neither with a request whose response the page can read, and no page can set a `Sec-` header.
//! Node.js 20 sends that header by itself, whereas under Node.js 26 the program must add it.

use core::net::{IpAddr, SocketAddr};
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::{HeaderMap, StatusCode};
use ringrift_client::api::ErrorCode;

use super::has_token;
use crate::config::local_addrs::source_address;
use crate::http::response::HttpResponse;
use crate::state::NodeInfo;

/// Headers that a proxy adds.
const PROXY_HEADERS: [&str; 5] =
    ["forwarded", "x-forwarded-for", "x-forwarded-host", "x-real-ip", "via"];

/// The two ends of a connection.
#[derive(Clone, Copy, Debug)]
pub(in crate::http) struct ConnAddrs {
    pub(in crate::http) peer: SocketAddr,
    /// The local address on which the connection was accepted.
    pub(in crate::http) local: SocketAddr,
}

impl ConnAddrs {
    fn is_local(self) -> bool {
        self.peer.ip().to_canonical().is_loopback()
    }

    /// Returns whether the peer has the source address with which this machine connects to itself.
    /// That is the local address, or for a secondary IPv4 address, the primary one.
    pub(super) fn is_from_this_machine(self) -> bool {
        let peer = self.peer.ip().to_canonical();
        let mut local = self.local;
        local.set_ip(local.ip().to_canonical());
        source_address(local).is_ok_and(|source| source == peer)
    }
}

/// Whether the node would accept a command from the web page that it is about to serve, or why not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::http) enum PostPolicy {
    Open,
    WithToken,
    /// The page was opened under a name that is not this node's.
    ForeignName,
    /// The page was opened through a proxy on this machine.
    LocalProxy,
    /// The browser is on this machine, but its user is not known to be an admin.
    Unidentified,
    /// The browser is on another machine, or may be.
    Remote,
    /// The admin token is configured, but empty.
    EmptyToken,
}

impl PostPolicy {
    /// Returns the value of the page's `data-posts` attribute.
    pub(in crate::http) const fn as_str(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::WithToken => "token",
            Self::ForeignName => "foreign_name",
            Self::LocalProxy => "local_proxy",
            Self::Unidentified => "unidentified",
            Self::Remote => "remote",
            Self::EmptyToken => "empty_token",
        }
    }
}

/// Returns why [`admit_post`] would reject the commands of the web page, from any caller. `Origin`
/// and `Sec-Fetch-Site` do not count, because on this request they describe only where the user
/// navigated from.
pub(in crate::http) fn post_obstacle(
    parts: &Parts,
    addrs: ConnAddrs,
    info: &NodeInfo,
) -> Option<PostPolicy> {
    if addrs.is_local() && is_proxied(&parts.headers) {
        Some(PostPolicy::LocalProxy)
    } else if names_this_node(parts, addrs, info) {
        None
    } else {
        Some(PostPolicy::ForeignName)
    }
}

/// Checks a POST request.
///
/// # Errors
/// Returns a 403 response with the reason.
pub(in crate::http) fn admit_post(
    parts: &Parts,
    addrs: ConnAddrs,
    info: &NodeInfo,
) -> Result<(), HttpResponse> {
    let headers = &parts.headers;
    let is_program_with_token =
        !headers.contains_key(header::ORIGIN) && has_token(headers, info.token.as_ref());
    if !is_program_with_token && !names_this_node(parts, addrs, info) {
        return Err(forbidden(
            "the Host header does not name this node; use its address or configured name, or send \
             its admin token from a client other than a browser",
        ));
    }

    let hosts = hosts(parts);
    let host = hosts.first().and_then(Option::as_ref);
    if !headers.get_all(header::ORIGIN).iter().all(|origin| is_same_origin(origin, host))
        || !headers.get_all("sec-fetch-site").iter().all(is_allowed_site)
    {
        return Err(forbidden("cross-origin requests are not allowed"));
    }

    if addrs.is_local() && is_proxied(headers) {
        return Err(forbidden("commands are not accepted through a local proxy"));
    }
    Ok(())
}

/// Returns whether the request may come from a web page whose domain resolves to this node.
pub(super) fn may_be_rebound(parts: &Parts, info: &NodeInfo) -> bool {
    is_browser(&parts.headers)
        && !hosts(parts).iter().all(|host| is_trusted_host(host.as_ref(), info))
}

/// Returns the response to a request that [`may_be_rebound`], and lacks the token that it needs.
pub(super) fn rebinding_refusal() -> HttpResponse {
    forbidden(
        "browsers must address this node by IP address or by a configured host name, and a proxy \
         must set the Host header accordingly. fetch in Node.js or Deno can send a valid token, or \
         `Sec-Fetch-Mode: cors`, instead",
    )
}

/// Returns whether no third party can own `host`, which is `None` if it is malformed.
fn is_trusted_host(host: Option<&Authority>, info: &NodeInfo) -> bool {
    let Some(host) = host else { return false };
    match parse_ip_literal(host) {
        Ok(_) => true,
        Err(name) => is_private_name(name) || info.is_configured_name(name),
    }
}

/// Returns whether no Internet site can have `name`, because it has no dot, or is in the top-level
/// domain that is reserved for private networks.
fn is_private_name(name: &str) -> bool {
    name.rsplit_once('.').is_none_or(|(_, top_level)| top_level.eq_ignore_ascii_case("internal"))
}

fn is_allowed_site(site: &HeaderValue) -> bool {
    matches!(site.as_bytes(), b"same-origin" | b"none")
}

fn is_browser(headers: &HeaderMap) -> bool {
    let is_node_js = headers.contains_key("sec-fetch-mode")
        && !headers.contains_key("sec-fetch-site")
        && headers.get(header::ACCEPT_LANGUAGE).is_some_and(|language| language == "*");
    headers.contains_key(header::ACCEPT_LANGUAGE) && !is_node_js
}

/// Returns every host in the request's headers and URI, with `None` for a malformed one.
fn hosts(parts: &Parts) -> Vec<Option<Authority>> {
    let mut hosts: Vec<_> =
        parts.headers.get_all(header::HOST).iter().map(parse_authority).collect();
    if let Some(authority) = parts.uri.authority() {
        hosts.push(Some(authority.clone()));
    }
    hosts
}

/// Returns whether every host in the request refers to this node.
fn names_this_node(parts: &Parts, addrs: ConnAddrs, info: &NodeInfo) -> bool {
    hosts(parts)
        .iter()
        .all(|host| matches!(host, Some(host) if is_own_host(host, addrs.local, info)))
}

pub(super) fn is_proxied(headers: &HeaderMap) -> bool {
    PROXY_HEADERS.iter().any(|name| headers.contains_key(HeaderName::from_static(name)))
}

fn forbidden(message: &str) -> HttpResponse {
    HttpResponse::error(StatusCode::FORBIDDEN, ErrorCode::Forbidden, message)
}

fn parse_authority(value: &HeaderValue) -> Option<Authority> {
    value.to_str().ok()?.parse().ok()
}

fn is_own_host(host: &Authority, local: SocketAddr, info: &NodeInfo) -> bool {
    if host.as_str().contains('@') {
        return false;
    }
    match parse_ip_literal(host) {
        Ok(address) => {
            let address = address.to_canonical();
            address.is_loopback()
                || address == local.ip().to_canonical()
                || info.is_own_address(address)
        }
        Err(name) => name.eq_ignore_ascii_case("localhost") || info.is_own_name(name),
    }
}

/// Parses a host as an IP literal, or returns its name as the error.
fn parse_ip_literal(host: &Authority) -> Result<IpAddr, &str> {
    let name = host.host();
    let literal = name.strip_prefix('[').and_then(|name| name.strip_suffix(']')).unwrap_or(name);
    literal.parse().map_err(|_| name)
}

fn is_same_origin(origin: &HeaderValue, host: Option<&Authority>) -> bool {
    let Some(host) = host else { return false };
    let Ok(origin) = origin.to_str() else { return false };
    origin.strip_prefix("http://").is_some_and(|origin| origin.eq_ignore_ascii_case(host.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::token::Token;
    use crate::http::fixtures::{head, info, post};
    use crate::telemetry::tailscale::TailscaleHealth;
    use hyper::Method;

    const LOOPBACK: &str = "127.0.0.1:4000";

    fn addrs(peer: &str, local: &str) -> ConnAddrs {
        let (peer, local) = (peer.parse().unwrap(), local.parse().unwrap());
        ConnAddrs { peer, local }
    }

    /// Returns the status code for a POST from `peer` with these headers, or 200 if it is allowed.
    fn post_status(peer: &str, headers: &[(&str, &str)]) -> u16 {
        post_status_at(peer, "/election/trigger", headers)
    }

    fn post_status_at(peer: &str, uri: &str, headers: &[(&str, &str)]) -> u16 {
        let result = admit_post(&post(uri, headers), addrs(peer, "100.64.0.7:8770"), &info());
        result.map_or_else(|response| response.status.as_u16(), |()| 200)
    }

    #[test]
    fn own_hosts_are_admitted() {
        for host in [
            "localhost",
            "LOCALHOST:8770",
            "127.0.0.3:8770",
            "[::1]:8770",
            "100.64.0.1:8770",
            "100.64.0.7:8770",
            "nebius-backbone-1:8770",
        ] {
            assert_eq!(post_status(LOOPBACK, &[("host", host)]), 200, "{host}");
        }
        assert_eq!(post_status(LOOPBACK, &[]), 200);
    }

    #[test]
    fn browser_may_use_only_this_nodes_magic_dns_name() {
        let info = info();
        let dns_name = Some("a.tail1234.ts.net".to_owned());
        info.tailscale.store(TailscaleHealth { dns_name, ..Default::default() }.into());
        for (host, is_admitted) in [("a.tail1234.ts.net:8770", true), ("a.tail9999.ts.net", false)]
        {
            let request = head(Method::GET, "/", &[("host", host), ("accept-language", "en")]);
            assert_eq!(!may_be_rebound(&request, &info), is_admitted, "{host}");
        }
    }

    #[test]
    fn foreign_hosts_are_refused() {
        for host in [
            "evil.example",
            "evil.example:8770",
            "localhost.evil.example",
            "100.64.0.2:8770",
            "127.0.0.1@evil.example",
            "hetzner-cpu1:8770",
            "",
            "a b",
        ] {
            assert_eq!(post_status(LOOPBACK, &[("host", host)]), 403, "{host}");
            assert_eq!(post_status("100.64.0.2:1", &[("host", host)]), 403, "{host}");
        }
        let duplicate_host = [("host", "localhost"), ("host", "evil.example")];
        assert_eq!(post_status(LOOPBACK, &duplicate_host), 403);
        assert_eq!(post_status_at(LOOPBACK, "http://evil.example/", &[("host", "localhost")]), 403);
    }

    #[test]
    fn admin_token_admits_any_host_except_from_a_browser() {
        let info =
            NodeInfo { token: Token::new("admin"), read_token: Token::new("read"), ..info() };
        let is_admitted = |headers: &[(&str, &str)]| {
            let headers = [&[("host", "a.example")], headers].concat();
            admit_post(&post("/locks/x", &headers), addrs(LOOPBACK, LOOPBACK), &info).is_ok()
        };

        let admin_token = ("authorization", "Bearer admin");
        assert!(is_admitted(&[admin_token]));
        assert!(!is_admitted(&[admin_token, ("origin", "http://a.example")]));
        assert!(!is_admitted(&[admin_token, ("sec-fetch-site", "cross-site")]));
        assert!(!is_admitted(&[admin_token, ("x-forwarded-for", "10.0.0.1")]));
        assert!(!is_admitted(&[("authorization", "Bearer read")]));
        assert!(!is_admitted(&[("authorization", "Bearer wrong")]));
    }

    #[test]
    fn foreign_origins_are_refused() {
        let host = ("host", "localhost:8770");
        assert_eq!(post_status(LOOPBACK, &[host, ("origin", "http://localhost:8770")]), 200);
        for origin in
            ["http://evil.example", "http://localhost:3000", "https://localhost:8770", "null"]
        {
            assert_eq!(post_status(LOOPBACK, &[host, ("origin", origin)]), 403, "{origin}");
        }
        assert_eq!(post_status(LOOPBACK, &[("origin", "http://localhost:8770")]), 403);
    }

    #[test]
    fn cross_site_requests_are_refused() {
        let host = ("host", "localhost:8770");
        for (site, expected) in
            [("same-origin", 200), ("none", 200), ("same-site", 403), ("cross-site", 403)]
        {
            assert_eq!(
                post_status(LOOPBACK, &[host, ("sec-fetch-site", site)]),
                expected,
                "{site}"
            );
        }
    }

    #[test]
    fn post_obstacle_matches_guard() {
        let obstacle = |headers: &[(&str, &str)]| {
            post_obstacle(&head(Method::GET, "/", headers), addrs(LOOPBACK, LOOPBACK), &info())
        };
        // Following a link from another site opens the same page.
        assert_eq!(obstacle(&[("host", "localhost"), ("sec-fetch-site", "cross-site")]), None);
        assert_eq!(obstacle(&[("host", "evil.example")]), Some(PostPolicy::ForeignName));
        assert_eq!(obstacle(&[("x-forwarded-for", "10.0.0.1")]), Some(PostPolicy::LocalProxy));
    }

    #[test]
    fn loopback_proxy_is_refused() {
        for name in PROXY_HEADERS {
            let headers = [("host", "localhost:8770"), (name, "10.0.0.1")];
            assert_eq!(post_status(LOOPBACK, &headers), 403, "{name}");
        }
    }
}
