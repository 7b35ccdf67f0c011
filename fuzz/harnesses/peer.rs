//! Fuzzes connections between nodes: request heads, handshakes and encrypted records, both
//! arbitrary and derived from authentic ones.

use arc_swap::ArcSwap;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use core::net::SocketAddr;
use core::pin::pin;
use core::task::{Context, Poll, Waker};
use ringrift_p2p::internals::config::{self, PlaintextPolicy, node_params};
use ringrift_p2p::internals::peer::Dialer;
use ringrift_p2p::internals::peer::SecureStream;
use ringrift_p2p::internals::peer::noise::{Initiator, Responder, UPGRADE};
use ringrift_p2p::internals::peer::upgrade::{parse_request, parse_response};
use ringrift_p2p::internals::peer::{Peers, Purpose};
use ringrift_proto::election::record::{Restored, RestoredPromise};
use ringrift_proto::node::Node;
use ringrift_proto::time::Instant;
use ringrift_wire::{Boot, Key};
use std::sync::Arc;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const MAX_INPUT: usize = 8_192;

const PAYLOADS: [&[u8]; 3] = [b"first", &[7; 300], b"last"];

fn key() -> Key {
    Key::new([1; Key::LEN])
}

/// Checks that nothing panics, that a request without the key gets at most a gossip stream, and
/// that every modification is detected.
pub(crate) fn only_authentic_bytes_are_accepted(bytes: &[u8]) {
    let bytes = bytes.get(..MAX_INPUT).unwrap_or(bytes);
    let node = node();
    let _ = parse_response(bytes);
    assert!(node.open_keyless_command(bytes).is_err());
    let purpose = authenticate(&node, bytes);
    assert!(matches!(purpose, None | Some(Purpose::Gossip { .. } | Purpose::ConfirmStream { .. })));

    // With the key, the input reaches the parser of the payload.
    let (_, message) =
        Initiator::start(&key(), UPGRADE.as_bytes(), bytes).expect("the handshake failed");
    let message = STANDARD.encode(message);
    let request = format!(
        "GET /peer HTTP/1.1\r\nUpgrade: {UPGRADE}\r\nRingrift-Handshake: {message}\r\n\r\n"
    );
    authenticate(&node, request.as_bytes());
    assert_eq!(authenticate(&node, request.as_bytes()), None, "a replayed handshake was accepted");

    modify_session(bytes);
}

fn node() -> Peers {
    let text = "voters: [a]\nhosts: {a: {address: 127.0.0.1}}";
    let config = config::parse(text).unwrap().config;
    let (me, address) = ("a".parse().unwrap(), SocketAddr::from(([127, 0, 0, 1], 8_770)));
    let params = node_params(&config, me, Boot { sequence: 1, nonce: 2 }, 1, address, 3, false);
    let promise = RestoredPromise::Exact(None);
    let restored = Restored { store: 1, record: None, promise, may_release: false };
    let status = Node::new(params, restored, Instant::ZERO).status(Instant::ZERO);
    let dialer = Dialer { address: address.into(), hosts: Arc::default(), proxy: None };
    let peers =
        Peers::new(config.into(), ArcSwap::from_pointee(status).into(), dialer.into(), None);
    peers.set_keys(&[key()], PlaintextPolicy::Deny);
    peers
}

fn authenticate(node: &Peers, request: &[u8]) -> Option<Purpose> {
    let (head, _) = parse_request(request).ok()??;
    let source = SocketAddr::from(([127, 0, 0, 1], 1));
    node.authenticate(&head, source).ok().map(|request| request.purpose)
}

/// Applies the edits in the input to the first message, the second message or the records of a
/// session.
fn modify_session(input: &[u8]) {
    let (stage, edits) = input.split_first().map_or((0, input), |(first, rest)| (first % 4, rest));
    let (initiator, first) = Initiator::start(&key(), b"", b"hello").expect("the handshake failed");
    let arrived = if stage == 0 { edit(&first, edits) } else { first.clone() };
    let Ok((responder, _)) = Responder::start(&key(), b"", &arrived) else {
        return assert_ne!(arrived, first);
    };
    assert_eq!(arrived, first);
    let (receiving, second) = responder.finish(b"reply").expect("the handshake failed");
    let arrived = if stage == 1 { edit(&second, edits) } else { second.clone() };
    let Ok((sending, _)) = initiator.finish(&arrived) else { return assert_ne!(arrived, second) };
    assert_eq!(arrived, second);

    let mut writer = SecureStream::new(Vec::new(), sending, Vec::new());
    for payload in PAYLOADS {
        poll_once(writer.write_all(payload)).unwrap();
    }
    poll_once(writer.shutdown()).unwrap();
    let arrived = if stage > 1 { edit(writer.get_ref(), edits) } else { writer.get_ref().clone() };
    let (early, late) = arrived.split_at(edits.len().min(arrived.len()));
    let mut read = Vec::new();
    let read_result =
        poll_once(SecureStream::new(late, receiving, early.to_vec()).read_to_end(&mut read));
    assert!(PAYLOADS.concat().starts_with(&read));
    assert_eq!(read_result.is_ok(), arrived.starts_with(writer.get_ref()));
    assert!(read_result.is_err() || read == PAYLOADS.concat());
}

/// Flips, truncates, removes or repeats bytes. Each edit is described by three bytes of `edits`.
fn edit(original: &[u8], edits: &[u8]) -> Vec<u8> {
    let mut bytes = original.to_vec();
    for &[operation, position, value] in edits.as_chunks().0.iter().take(8) {
        let start = (usize::from(operation >> 2) << 8 | usize::from(position)) % (bytes.len() + 1);
        let range = start..bytes.len().min(start + usize::from(value));
        match operation % 4 {
            0 => bytes.iter_mut().skip(start).take(1).for_each(|byte| *byte ^= value),
            1 => bytes.truncate(start),
            2 => drop(bytes.drain(range)),
            _ => bytes = [&bytes[..range.end], &bytes[start..]].concat(),
        }
    }
    bytes
}

/// Runs a future that only touches memory.
fn poll_once<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => panic!("a stream in memory blocked"),
    }
}
