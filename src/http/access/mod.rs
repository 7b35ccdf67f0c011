//! Access control: every route declares an [`Access`] level, and [`Caller::granted`] decides which
//! level a request has.
//!
//! | caller | default | `admin_group: all` | admin token | token and a named group |
//! |---|---|---|---|---|
//! | sends the admin token | | | admin | admin |
//! | root, the node's user or the group, on the Unix socket | admin | admin | read | admin |
//! | any other process on this machine | local | admin | read | read |
//! | a member, `http.readers` (`private` includes this machine's addresses), or sends the read token | read | read | read | read |
//! | anyone else | public | public | public | public |
//!
//! A request with proxy headers is made on behalf of someone else, so its connection grants no
//! access. The same applies to TCP from this machine with `http.trust_localhost: false`, or while
//! Tailscale runs in userspace mode, which makes remote connections appear to be local. Nor does the
//! connection of a request that may come from DNS rebinding grant any access.
//!
//! An admin token that is configured but empty gives the levels of the last column.
//!
//! `peer` identifies the other end of a connection, and `logins` names the user of a job.
//! `guard` rejects requests that a foreign web page has caused.

pub(super) mod guard;
pub(super) mod logins;
pub(super) mod peer;

use core::net::IpAddr;
use core::sync::atomic::Ordering;
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode};
use ringrift_client::api::{AccessInfo, ErrorCode};
use ringrift_proto::node::Status;
use ringrift_proto::node::status::Health;

use super::response::HttpResponse;
use super::server::client::Client;
use super::shared::Shared;
use crate::config::token::{NO_EXPLANATION, READ_VARIABLE, Token, VARIABLE};
use crate::state::NodeInfo;
use guard::{PostPolicy, is_proxied};
use peer::{Peer, Privilege};

/// The level that a route requires or a caller is granted. Each level includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Access {
    /// Anyone. Such a route withholds its details, or authenticates the request's body itself.
    Public,
    /// Reading the state of the cluster.
    Read,
    /// Acquiring locks and triggering an election.
    Local,
    /// Every other command.
    Admin,
}

/// The sender of a request, as far as it has been identified.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller {
    peer: Peer,
    is_proxied: bool,
    /// See [`guard::may_be_rebound`].
    may_be_rebound: bool,
    /// The level granted by the most privileged token that the caller sent.
    token: Access,
    /// Whether TCP from localhost may come from another machine.
    shares_localhost: bool,
    /// See [`NodeInfo::has_empty_token`].
    has_empty_token: bool,
    /// Whether a member gossips from the caller's address, as through a proxy. This is looked up
    /// only for a caller that could not read otherwise.
    relays_member: bool,
    /// Whether the connection comes from this machine, at an address other than loopback. This is
    /// looked up likewise.
    is_own_machine: bool,
    /// The local user's privilege; `None` until it has been looked up.
    privilege: Option<Privilege>,
}

impl Caller {
    /// Creates a caller from the request alone, with the least privilege that it may have.
    pub(super) fn new(peer: Peer, parts: &Parts, info: &NodeInfo) -> Self {
        let headers = &parts.headers;
        let token = if has_token(headers, info.token.as_ref()) {
            Access::Admin
        } else if has_token(headers, info.read_token.as_ref()) {
            Access::Read
        } else {
            Access::Public
        };

        Self {
            peer,
            is_proxied: is_proxied(headers),
            may_be_rebound: guard::may_be_rebound(parts, info),
            token,
            shares_localhost: true,
            has_empty_token: false,
            relays_member: false,
            is_own_machine: false,
            privilege: None,
        }
    }

    /// Identifies a caller as far as is needed to decide whether it has the level `desired_level`.
    pub(super) async fn identify(
        shared: &Shared,
        client: &Client,
        parts: &Parts,
        desired_level: Access,
    ) -> Self {
        let info = &shared.info;
        let mut caller = Self {
            shares_localhost: shared.shares_localhost.load(Ordering::Relaxed),
            has_empty_token: info.has_empty_token,
            ..Self::new(client.peer, parts, info)
        };

        let group = caller.admin_group(info);
        if let Peer::Unix(user) = client.peer
            && (group.is_some() || caller.has_empty_token)
            && !caller.is_proxied
            && caller.granted(info, &shared.status.load()) < desired_level
        {
            caller.privilege = Some(user.privilege(group, &client.socket).await);
        }
        if let Peer::Tcp(address) = client.peer
            && caller.granted(info, &shared.status.load()) < Access::Read
        {
            caller.relays_member = shared.peers.has_keyless_member_behind(address.ip());
            caller.is_own_machine = !caller.shares_localhost && client.addrs.is_from_this_machine();
        }
        caller
    }

    /// Returns the caller's level.
    pub(super) fn granted(&self, info: &NodeInfo, status: &Status) -> Access {
        self.connection_level(info, status).max(self.token)
    }

    /// Returns the level that the connection grants, regardless of tokens.
    fn connection_level(&self, info: &NodeInfo, status: &Status) -> Access {
        if self.may_be_rebound {
            return Access::Public;
        }
        if self.is_local_user() && self.privilege == Some(Privilege::Admin) {
            return Access::Admin;
        }
        if self.is_local() && !self.is_proxied {
            return self.local_level(info);
        }

        if self.is_reader(info, status) { Access::Read } else { Access::Public }
    }

    fn admin_group<'a>(&self, info: &'a NodeInfo) -> Option<&'a str> {
        info.config.http.effective_admin_group(info.token.is_some() || self.has_empty_token)
    }

    /// Returns the level of a process on this machine that is not known to be an admin's.
    fn local_level(&self, info: &NodeInfo) -> Access {
        if info.token.is_some() || self.has_empty_token {
            Access::Read
        } else if self.admin_group(info).is_some() {
            Access::Local
        } else {
            Access::Admin
        }
    }

    /// Returns whether a caller that may be on another machine is allowed to read.
    fn is_reader(&self, info: &NodeInfo, status: &Status) -> bool {
        let readers = info.config.http.effective_readers();
        if readers.is_all() {
            return true;
        }

        match self.peer {
            Peer::Unix(_) => false,
            Peer::Tcp(address) if self.is_proxied => readers.lists(address.ip()),
            Peer::Tcp(address) if self.is_loopback() => readers.includes(address.ip()),
            Peer::Tcp(address) => {
                let ip = address.ip().to_canonical();
                // A container's published port can give every client an address of this machine,
                // so `http.readers: []` must not admit those.
                readers.includes(ip)
                    || (self.is_own_machine && readers.has_private())
                    || self.relays_member
                    || is_member(ip, info, status)
            }
        }
    }

    /// Returns whether the caller's browser may send admin commands, or why not.
    pub(super) fn post_policy(&self, info: &NodeInfo, status: &Status) -> PostPolicy {
        if info.token.is_some() {
            PostPolicy::WithToken
        } else if self.granted(info, status) == Access::Admin {
            PostPolicy::Open
        } else if self.has_empty_token {
            PostPolicy::EmptyToken
        } else if self.is_local() {
            PostPolicy::Unidentified
        } else {
            PostPolicy::Remote
        }
    }

    /// Checks that the caller has the level `required`.
    ///
    /// # Errors
    /// Returns a 401 or 403 response that explains how to get access.
    pub(super) fn require(
        &self,
        required: Access,
        info: &NodeInfo,
        status: &Status,
    ) -> Result<(), HttpResponse> {
        if self.granted(info, status) >= required {
            return Ok(());
        }

        Err(self.refusal(required, info))
    }

    fn refusal(&self, required: Access, info: &NodeInfo) -> HttpResponse {
        if self.may_be_rebound {
            return guard::rebinding_refusal();
        }
        if required == Access::Read {
            return self.read_refusal();
        }

        if self.is_local() && self.has_empty_token {
            let error = format!(
                "the node's admin token is empty, so only admins on the Unix socket may send \
                 commands. Set {VARIABLE} or {VARIABLE}_FILE in its environment, or remove the \
                 empty variable"
            );
            return unauthorized(ErrorCode::Unauthorized, error);
        }

        if required == Access::Admin
            && self.is_local()
            && let Some(group) = self.admin_group(info)
        {
            return self.admin_refusal(group);
        }

        if self.is_loopback() && self.shares_localhost && info.token.is_none() {
            let cause = match info.config.http.trust_localhost {
                Some(false) => "`http.trust_localhost` is false",
                _ => "Tailscale has no network interface here, as in userspace mode",
            };
            let error = format!(
                "{cause}, so TCP connections from localhost do not count as local. Use the \
                 `ringrift-p2p` commands, which connect through the node's Unix socket, or start \
                 the node with {VARIABLE} and send that token"
            );
            return unauthorized(ErrorCode::Unauthorized, error);
        }

        unauthorized(ErrorCode::Unauthorized, NO_EXPLANATION)
    }

    /// Returns whether the response is certain to stay on this machine. TCP from localhost may be a
    /// tunnel.
    pub(super) const fn is_local_user(&self) -> bool {
        matches!(self.peer, Peer::Unix(_)) && !self.is_proxied && !self.may_be_rebound
    }

    /// Returns whether the caller is a local user, or connects from a trusted localhost.
    fn is_local(&self) -> bool {
        self.is_local_user() || (self.is_loopback() && !self.shares_localhost)
    }

    fn is_loopback(&self) -> bool {
        matches!(self.peer, Peer::Tcp(address) if address.ip().to_canonical().is_loopback())
    }

    fn read_refusal(&self) -> HttpResponse {
        let address = match self.peer {
            Peer::Tcp(address) => address.ip().to_canonical().to_string(),
            _ => "the proxy's address".to_owned(),
        };
        let subject = if self.is_proxied { "a request through a proxy" } else { &address };
        let error = format!(
            "{subject} is not allowed to read this node's API. Connect to localhost on a machine of the cluster, add {address} to \
             `http.readers` (by default `[private]`) in the node's configuration, or send the node's {READ_VARIABLE} as a bearer token"
        );
        unauthorized(ErrorCode::ReadRestricted, error)
    }

    fn admin_refusal(&self, group: &str) -> HttpResponse {
        let join_command = format!("sudo usermod -aG {group} \"$USER\"");
        let (code, remedy) = match self.privilege {
            Some(Privilege::NoSuchGroup) => (
                ErrorCode::NotAdmin,
                format!(
                    "To create and join it, run `sudo groupadd --system {group} && {join_command}`"
                ),
            ),
            Some(_) => (ErrorCode::NotAdmin, format!("To join it, run `{join_command}`")),
            None => (
                ErrorCode::Unidentified,
                "The node cannot identify users over TCP: use the `ringrift-p2p` command, which \
                 connects through the Unix socket, or send the admin token. `http.admin_group: all` \
                 makes every local process an admin"
                    .to_owned(),
            ),
        };

        let error =
            format!("admin commands need root, the node's own user or the group {group}. {remedy}");
        HttpResponse::error(StatusCode::FORBIDDEN, code, error)
    }
}

/// Summarizes who has which level on this node, for `/status`.
pub(super) fn describe(info: &NodeInfo) -> AccessInfo {
    let http = &info.config.http;
    let is_restricted = info.token.is_some() || info.has_empty_token;
    let group = http.effective_admin_group(is_restricted);

    let mut admins = Vec::new();
    if group.is_some() || info.has_empty_token {
        admins.extend(["root".to_owned(), "node_user".to_owned()]);
        admins.extend(group.map(|group| format!("group:{group}")));
    } else if !is_restricted {
        admins.push("all".to_owned());
    }

    AccessInfo {
        readers: http.effective_readers().entries(),
        read_token: info.read_token.is_some(),
        admins,
        admin_token: info.token.is_some(),
    }
}

/// Returns whether `ip` belongs to this node, a configured host, a voter, or a member that has not
/// left.
fn is_member(ip: IpAddr, info: &NodeInfo, status: &Status) -> bool {
    let matches = |known_ip: IpAddr| known_ip.to_canonical() == ip;

    for member in &status.members {
        if member.health != Health::Left
            && let Some(address) = member.address
            && matches(address.ip())
        {
            return true;
        }
    }
    if status.voter_set.voters().iter().any(|voter| matches(voter.address.ip())) {
        return true;
    }
    if matches(info.address.get().ip()) {
        return true;
    }

    info.config.hosts.values().any(|host| {
        host.address.ip().is_some_and(matches) || host.more_addresses.iter().copied().any(matches)
    })
}

/// Returns whether the request carries `token`, as `Authorization: Bearer T` or
/// `X-RingRift-Auth: T`.
fn has_token(headers: &HeaderMap, token: Option<&Token>) -> bool {
    let Some(token) = token else { return false };
    headers.get_all("x-ringrift-auth").iter().any(|value| token.matches(value.as_bytes()))
        || headers.get_all(header::AUTHORIZATION).iter().any(|value| is_bearer(value, token))
}

fn is_bearer(value: &HeaderValue, token: &Token) -> bool {
    const BEARER: &[u8] = b"Bearer ";
    let Some((scheme, sent_token)) = value.as_bytes().split_at_checked(BEARER.len()) else {
        return false;
    };
    scheme.eq_ignore_ascii_case(BEARER) && token.matches(sent_token)
}

fn unauthorized(code: ErrorCode, error: impl Into<String>) -> HttpResponse {
    HttpResponse::error(StatusCode::UNAUTHORIZED, code, error)
        .with_header(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"))
}

#[cfg(test)]
mod tests {
    use super::Access::{Admin, Local, Public, Read};
    use super::*;
    use crate::config;
    use crate::http::access::peer::LocalUser;
    use crate::http::fixtures::{info, post};
    use crate::telemetry::fixtures::leader;
    use std::sync::Arc;

    const OUTSIDER: &str = "203.0.113.9:1";
    const PROXIED: (&str, &str) = ("x-forwarded-for", "10.0.0.1");

    fn node_info(http: &str, token: Option<&str>) -> NodeInfo {
        let text = format!("voters: [a]\nhosts: {{a: 198.51.100.1}}\nhttp: {{{http}}}\n");
        let config = Arc::new(config::parse(&text).unwrap().config);
        NodeInfo {
            config,
            token: token.and_then(Token::new),
            read_token: Token::new("read"),
            ..info()
        }
    }

    fn tcp_caller(address: &str, headers: &[(&str, &str)], info: &NodeInfo) -> Caller {
        let peer = Peer::Tcp(address.parse().unwrap());
        Caller { shares_localhost: false, ..Caller::new(peer, &post("/", headers), info) }
    }

    fn unix_caller(privilege: Privilege, headers: &[(&str, &str)], info: &NodeInfo) -> Caller {
        let peer = Peer::Unix(LocalUser { uid: 7, gid: 7 });
        let group = info.config.http.effective_admin_group(info.token.is_some());
        let privilege = group.map(|_| privilege);
        Caller { privilege, ..Caller::new(peer, &post("/", headers), info) }
    }

    #[test]
    fn local_levels_follow_the_group_and_the_token() {
        for (http, token, expected) in [
            ("", None, [Admin, Local, Local, Read]),
            ("admin_group: all", None, [Admin, Admin, Admin, Read]),
            ("admin_group: g", None, [Admin, Local, Local, Read]),
            ("", Some("t"), [Read; 4]),
            ("admin_group: All", Some("t"), [Read; 4]),
            ("admin_group: g", Some("t"), [Admin, Read, Read, Read]),
        ] {
            let info = &node_info(http, token);
            let callers = [
                unix_caller(Privilege::Admin, &[], info),
                unix_caller(Privilege::Ordinary, &[], info),
                tcp_caller("127.0.0.1:1", &[], info),
                Caller { shares_localhost: true, ..tcp_caller("127.0.0.1:1", &[], info) },
            ];
            assert_eq!(
                callers.map(|caller| caller.granted(info, &leader())),
                expected,
                "{http} {token:?}"
            );
        }
    }

    #[test]
    fn only_loopback_is_local() {
        let info = &node_info("admin_group: all, readers: all", None);
        for peer in ["127.9.9.9:1", "[::1]:1", "[::ffff:127.0.0.1]:1"] {
            assert_eq!(tcp_caller(peer, &[], info).granted(info, &leader()), Admin, "{peer}");
        }
        for peer in ["100.64.0.2:1", "[fd00::1]:1", "[::ffff:100.64.0.2]:1", "[::127.0.0.1]:1"] {
            assert_eq!(tcp_caller(peer, &[], info).granted(info, &leader()), Read, "{peer}");
        }
    }

    #[test]
    fn only_private_addresses_and_members_read_by_default() {
        let peers = ["10.9.9.9:1", "[fd00::1]:1", "198.51.100.1:1", OUTSIDER, "[2001:db8::9]:1"];
        for (http, expected) in
            [("", [Read, Read, Read, Public, Public]), ("readers: all", [Read; 5])]
        {
            let info = &node_info(http, None);
            let levels = peers.map(|peer| tcp_caller(peer, &[], info).granted(info, &leader()));
            assert_eq!(levels, expected, "{http}");
        }
    }

    #[test]
    fn members_read_even_if_no_network_is_listed() {
        let (info, mut status) = (&node_info("readers: []", None), leader());
        let level = |peer, status: &Status| tcp_caller(peer, &[], info).granted(info, status);
        assert_eq!(level("[::ffff:198.51.100.1]:1", &status), Read);
        assert_eq!([level(OUTSIDER, &status), level("10.9.9.9:1", &status)], [Public; 2]);
        status.members[0].address = OUTSIDER.parse().ok();
        assert_eq!(level(OUTSIDER, &status), Read);
        status.members[0].health = Health::Left;
        assert_eq!(level(OUTSIDER, &status), Public);

        let relayed = Caller { shares_localhost: true, ..tcp_caller("127.0.0.1:1", &[], info) };
        assert_eq!(relayed.granted(info, &status), Public);
    }

    #[test]
    fn machine_reads_at_its_other_addresses_only_with_private() {
        for (http, expected) in [
            ("", Read),
            ("readers: [private, 10.0.0.7]", Read),
            ("readers: [10.0.0.7]", Public),
            ("readers: []", Public),
        ] {
            let info = &node_info(http, None);
            let caller = Caller { is_own_machine: true, ..tcp_caller(OUTSIDER, &[], info) };
            assert_eq!(caller.granted(info, &leader()), expected, "{http}");
        }
    }

    #[test]
    fn proxy_reads_only_if_it_is_listed() {
        let info = &node_info("readers: [private, 10.0.0.7], admin_group: g", None);
        let level = |peer| tcp_caller(peer, &[PROXIED], info).granted(info, &leader());
        assert_eq!(["127.0.0.1:1", "10.0.0.8:1", "198.51.100.1:1"].map(level), [Public; 3]);
        assert_eq!(level("10.0.0.7:1"), Read);
        let root = unix_caller(Privilege::Admin, &[PROXIED], info);
        assert_eq!((root.granted(info, &leader()), root.is_local_user()), (Public, false));
    }

    #[test]
    fn tokens_work_from_anywhere() {
        let info = &node_info("readers: private", Some("t0ken"));
        for (header, expected) in [
            (("authorization", "Bearer t0ken"), Admin),
            (("authorization", "bearer t0ken"), Admin),
            (("x-ringrift-auth", "t0ken"), Admin),
            (("authorization", "Bearer read"), Read),
            (("authorization", "Bearer t0ke"), Public),
            (("authorization", "Bearer t0ken2"), Public),
            (("authorization", "Basic t0ken"), Public),
            (("authorization", "t0ken"), Public),
            (("authorization", ""), Public),
            (("x-ringrift-auth", "Bearer t0ken"), Public),
            (("x-ringrift-auth", ""), Public),
        ] {
            assert_eq!(
                tcp_caller(OUTSIDER, &[header], info).granted(info, &leader()),
                expected,
                "{header:?}"
            );
        }
    }

    #[test]
    fn browser_under_a_foreign_name_has_only_the_rights_of_its_token() {
        let info = &node_info("readers: all, admin_group: g", Some("t0ken"));
        for (token, expected) in [("wrong", Public), ("read", Read), ("t0ken", Admin)] {
            let headers =
                [("host", "a.example"), ("accept-language", "*"), ("x-ringrift-auth", token)];
            for caller in [
                tcp_caller("127.0.0.1:1", &headers, info),
                tcp_caller("10.9.9.9:1", &headers, info),
                unix_caller(Privilege::Admin, &headers, info),
            ] {
                assert_eq!(caller.granted(info, &leader()), expected, "{caller:?}");
                assert!(!caller.is_local_user());
            }
        }
    }

    #[test]
    fn refusal_includes_remedy() {
        let info = &node_info("admin_group: ops", None);
        let refusal = |caller: Caller| caller.require(Admin, info, &leader()).unwrap_err().body;
        let ordinary = refusal(unix_caller(Privilege::Ordinary, &[], info));
        assert!(ordinary.contains("`sudo usermod -aG ops"), "{ordinary}");
        assert!(
            refusal(unix_caller(Privilege::NoSuchGroup, &[], info))
                .contains("groupadd --system ops")
        );
        assert!(refusal(tcp_caller("127.0.0.1:1", &[], info)).contains("UNIDENTIFIED"));
        assert!(!refusal(tcp_caller(OUTSIDER, &[], info)).contains("ops"));
    }
}
