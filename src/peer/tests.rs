//! Tests of request authentication and protocol selection.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::known_hosts::KnownHosts;
use super::upgrade::parse_request;
use super::*;
use crate::config::Service;
use crate::telemetry::fixtures::{self, VOTERS, id};

fn keys(bytes: &[u8]) -> Vec<Key> {
    bytes.iter().map(|&byte| Key::new([byte; Key::LEN])).collect()
}

fn node(status: Status, key_bytes: &[u8], token: Option<&str>) -> Peers {
    let address = SocketAddr::from(([127, 0, 0, 1], 1));
    let dialer =
        Dialer { address: address.into(), hosts: Arc::new(KnownHosts::default()), proxy: None };
    let (config, status) = (fixtures::config(), ArcSwap::from_pointee(status));
    let token = token.and_then(Token::new);
    let peers = Peers::new(config.into(), status.into(), dialer.into(), token.as_ref());
    peers.set_keys(&keys(key_bytes), PlaintextPolicy::Deny);
    peers
}

fn leader(key_bytes: &[u8], token: Option<&str>) -> Peers {
    node(fixtures::leader(), key_bytes, token)
}

fn follower(key_bytes: &[u8], token: Option<&str>) -> Peers {
    node(fixtures::follower(), key_bytes, token)
}

fn forward_purpose() -> Purpose {
    Purpose::Forward { service: "6379".to_owned() }
}

/// Returns the request with which `sender` opens an encrypted connection to the leader.
fn request(sender: &Peers, purpose: Purpose) -> String {
    let hello = sender.hello(sender.target(id(VOTERS[0])).ok(), purpose);
    format!("GET /peer HTTP/1.1\r\n{}\r\n", sender.start_handshake(&hello).unwrap().1)
}

/// Returns the status with which a node responds to a request.
fn status_of(receiver: &Peers, request: &str) -> u16 {
    let (head, _) = parse_request(request.as_bytes()).unwrap().unwrap();
    let source = SocketAddr::from(([192, 0, 2, 1], 1));
    receiver.authenticate(&head, source).map_or_else(|refusal| refusal.status, |_| 101)
}

fn sealed(sender: &Peers, path: &str) -> String {
    let (key, target) = (&sender.secrets.load().sealing_keys()[0], sender.target(id(VOTERS[0])));
    let command = ForwardedCommand { path, body: String::new(), user: None };
    sender.seal_request(key, target.unwrap(), command).unwrap().0
}

#[test]
fn handshake_is_accepted_once_and_in_any_order() {
    let (sender, receiver) = (follower(&[1], None), leader(&[1], None));
    let [first, second] = [(); 2].map(|()| request(&sender, forward_purpose()));
    let statuses = [&second, &first, &first, &second].map(|request| status_of(&receiver, request));
    assert_eq!(statuses, [101, 101, 409, 409]);
}

#[test]
fn handshake_is_bound_to_its_node_process_and_cluster() {
    let request = request(&follower(&[1], None), forward_purpose());
    assert_eq!(status_of(&follower(&[1], None), &request), 421, "another node");
    let mut restarted = fixtures::leader();
    restarted.boot.nonce += 1;
    assert_eq!(status_of(&node(restarted, &[1], None), &request), 421);
    let mut foreign = leader(&[1], None);
    foreign.config = Config { cluster: "other".to_owned(), ..fixtures::config() }.into();
    assert_eq!(status_of(&foreign, &request), 421);
}

#[test]
fn handshake_needs_a_key_in_the_keyring() {
    for (keyring, status) in [(&[1][..], 101), (&[2, 1], 101), (&[2], 401), (&[], 401)] {
        let request = request(&follower(&[1, 2], None), forward_purpose());
        assert_eq!(status_of(&leader(keyring, None), &request), status, "{keyring:?}");
    }
}

#[test]
fn commands_need_both_key_and_admin_token() {
    let status =
        |sender: Peers, purpose| status_of(&leader(&[1], Some("x")), &request(&sender, purpose));
    assert_eq!(status(follower(&[1], Some("x")), Purpose::Command), 101);
    assert_eq!(status(follower(&[1], Some("y")), Purpose::Command), 401);
    assert_eq!(status(follower(&[1], None), Purpose::Command), 401);
    assert_eq!(status(follower(&[2], Some("x")), Purpose::Command), 401);
    assert_eq!(status(follower(&[1], None), forward_purpose()), 101);
}

#[test]
fn keyless_request_is_refused_under_deny_and_is_single_use() {
    let (sender, receiver) = (follower(&[1], None), leader(&[1], None));
    let is_accepted = |sealed: &str| receiver.open_keyless_command(sealed.as_bytes()).is_ok();
    let connect = |path: &str| {
        let headers =
            format!("Upgrade: ringrift-connect/1\r\nRingrift-Proof: {}", sealed(&sender, path));
        status_of(&receiver, &format!("GET /connect/6379 HTTP/1.1\r\n{headers}\r\n\r\n"))
    };
    let command = sealed(&sender, "/x");
    assert!(!is_accepted(&command));
    assert_eq!(connect("/connect/6379"), 401);
    receiver.set_keys(&keys(&[1]), PlaintextPolicy::Accept);
    assert!(is_accepted(&command) && !is_accepted(&command));
    assert!(!is_accepted(&sealed(&follower(&[2], None), "/x")) && !is_accepted("step down"));
    assert_eq!((connect("/connect/6379"), connect("/connect/22")), (101, 401));
    let unproven = "GET /connect/6379 HTTP/1.1\r\nUpgrade: ringrift-connect/1\r\n\r\n";
    assert_eq!(status_of(&receiver, unproven), 401);

    let mut restarted = fixtures::leader();
    restarted.boot.nonce += 1;
    let restarted = node(restarted, &[1], None);
    restarted.set_keys(&keys(&[1]), PlaintextPolicy::Accept);
    assert!(restarted.open_keyless_command(sealed(&sender, "/x").as_bytes()).is_err());
}

#[test]
fn detects_newer_keyless_request_version() {
    let newer_request = serde_json::json!({ "version": 2, "orders": [1, 2] });
    let kind = ringrift_wire::BlobKind::Command;
    let sealed = sealed_json::seal(&keys(&[1])[0], kind, &newer_request).unwrap();
    let opened = leader(&[1], None).open_keyless_command(sealed.as_bytes());
    assert_eq!(opened.err(), Some(CommandError::Unsupported));
}

/// Returns the paths that a node with this policy requests from a server that responds with 404.
async fn requested_paths(plaintext: PlaintextPolicy) -> Vec<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut status = fixtures::follower();
    status.members.iter_mut().for_each(|member| member.address = listener.local_addr().ok());
    let peers = node(status, &[1], None);
    peers.set_keys(&keys(&[1]), plaintext);
    let mut paths = Vec::new();
    let serve = async {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap());
            }
            paths.push(String::from_utf8_lossy(&head).split(' ').nth(1).unwrap().to_owned());
            stream.write_all(b"HTTP/1.1 404 Not Found\r\n\r\n").await.unwrap();
        }
    };
    tokio::select! {
        connected = peers.connect_service(id(VOTERS[0]), Service { port: 1, lock: None }) => {
            assert!(connected.is_err());
        }
        () = serve => {}
    }
    paths
}

#[tokio::test]
async fn protocol_follows_plaintext_policy_and_is_never_downgraded() {
    assert_eq!(requested_paths(PlaintextPolicy::Send).await, ["/connect/1"]);
    assert_eq!(requested_paths(PlaintextPolicy::Accept).await, ["/peer"]);
    assert_eq!(requested_paths(PlaintextPolicy::Deny).await, ["/peer"]);
}
