//! Fuzzes the parsers of the address helper, which reads frames from the network as root.

use core::net::IpAddr;
use ringrift_p2p_address::frame::{Codec, Mac};
use ringrift_p2p_address::rtnetlink::{Assigned, DirectRoute, Link, Response};
use ringrift_p2p_address::{Problem, Refusal, Request};

/// The longest frame that the helper sends in reply to another.
const MAX_REPLY: usize = 60;

/// Passes `bytes` to every parser, and returns the names of those that accept it. None may panic,
/// the helper must not take itself for a duplicate, and its replies must not cause further replies.
pub(crate) fn parsers_accept_any_input(bytes: &[u8]) -> Vec<&'static str> {
    let mut accepted = Vec::new();
    for (ip, source, name) in [("10.0.0.100", "10.0.0.1", "arp"), ("fd00::100", "fd00::1", "ndp")] {
        let ip: IpAddr = ip.parse().expect("a valid address");
        let codec = Codec { ip, mac: Mac([2, 0, 0, 0, 0, 1]), source: source.parse().ok() };
        if let Some(claim) = codec.claim(bytes) {
            assert_ne!(claim.mac, codec.mac);
            accepted.push(name);
        }
        if let Some(reply) = codec.hold_reply(bytes, 7) {
            assert!(reply.len() <= MAX_REPLY);
            assert_eq!(codec.hold_id(&reply), Some(7));
            assert_eq!(codec.hold_reply(&reply, 8), None);
            accepted.push("hold_query");
        }
        accepted.extend(codec.hold_id(bytes).map(|_| "hold_reply"));
    }

    let mut response = Response::default();
    let _ = response.push(bytes);
    for payload in &response.payloads {
        accepted.extend(Assigned::decode(payload).map(|_| "netlink_address"));
        accepted.extend(Link::decode(payload).map(|_| "netlink_link"));
        accepted.extend(DirectRoute::decode(payload).map(|_| "netlink_route"));
    }

    let text = String::from_utf8_lossy(bytes);
    if let Some(request) = Request::parse(&text) {
        assert_eq!(Request::parse(&request.to_string()), Some(request));
        accepted.push("request");
    }
    if let Some(Problem { refusal, .. }) = Problem::parse(&text) {
        assert_eq!(Refusal::parse(&refusal.to_string()), refusal);
        accepted.push("problem");
    }
    accepted
}
