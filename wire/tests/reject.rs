//! Tests that invalid datagrams are rejected with the right error, and that valid ones round-trip.

#![cfg(test)]

mod samples;

use core::net::{Ipv6Addr, SocketAddr, SocketAddrV6};
use proptest::collection::vec;
use proptest::prelude::*;
use ringrift_wire::{
    Ack, Beacon, Boot, Conflict, DecodeError, Eligibility, EncodeError, Envelope, Gossip,
    Heartbeat, MAX_DATAGRAM, MAX_ROW, MAX_UPDATES, MAX_VOTERS, MemberState, Message, NodeId, Ping,
    PingReq, Priority, Reachability, SEAL_LEN, Update, Voter, VoterNotice, VoterSet, VoterSetId,
    VoterSetReply, WorkStop, decode, encode,
};
use samples::{CLUSTER, id, samples};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The length of the datagram header.
const HEADER_LEN: usize = 22;

fn encoded(envelope: &Envelope) -> Vec<u8> {
    let mut buffer = [0; MAX_DATAGRAM];
    let length = encode(envelope, CLUSTER, &mut buffer).unwrap();
    buffer[..length].to_vec()
}

/// A bitwise CRC32 (IEEE), as an independent reference for the codec's checksum.
fn crc32(bytes: &[u8]) -> u32 {
    !bytes.iter().fold(u32::MAX, |crc, &byte| {
        (0..8).fold(crc ^ u32::from(byte), |crc, _| {
            if crc & 1 == 0 { crc >> 1 } else { crc >> 1 ^ 0xedb8_8320 }
        })
    })
}

/// Recomputes the length and the checksum.
fn fix_header(datagram: &mut [u8]) {
    let length = u16::try_from(datagram.len()).unwrap();
    datagram[8..10].copy_from_slice(&length.to_le_bytes());
    datagram[10..14].fill(0);
    let checksum = crc32(datagram);
    datagram[10..14].copy_from_slice(&checksum.to_le_bytes());
}

/// Builds a datagram with a valid header and the given payload.
fn with_payload(payload: &[u8]) -> Vec<u8> {
    let mut datagram = encoded(&samples()[0].1)[..HEADER_LEN].to_vec();
    datagram.extend_from_slice(payload);
    fix_header(&mut datagram);
    datagram
}

/// Builds a datagram with a valid header from node `n`, boot sequence 1, with the given kind and
/// body.
fn with_body(kind: u8, body: &[u8]) -> Vec<u8> {
    with_payload(&[&[1, b'n', 1, kind], body].concat())
}

/// Returns the first sample with `change` applied.
fn modified(change: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut datagram = encoded(&samples()[0].1);
    change(&mut datagram);
    datagram
}

#[test]
fn each_defect_has_its_own_error() {
    let ping = |rest: &[u8]| with_body(1, &[&[7, 0, 0, 0, 0], rest].concat());
    let voter = |name| [1, name, 1, 0, 10, 0, 0, 1, 80];
    let cases = [
        ("empty", vec![], DecodeError::TooShort),
        (
            "a header without its last byte",
            modified(|bytes| bytes.truncate(21)),
            DecodeError::TooShort,
        ),
        ("one byte over the limit", vec![0; MAX_DATAGRAM + 1], DecodeError::TooLong),
        ("another protocol", modified(|bytes| bytes[1] = b'r'), DecodeError::Magic),
        ("a newer version", modified(|bytes| bytes[2] = 2), DecodeError::Version(2)),
        (
            "an unknown flag",
            modified(|bytes| bytes[3] = 0b1000_0000),
            DecodeError::Flags(0b1000_0000),
        ),
        ("sealed and an unknown flag", modified(|bytes| bytes[3] = 3), DecodeError::Flags(3)),
        ("sealed", modified(|bytes| bytes[3] = 1), DecodeError::Sealed),
        ("another cluster", modified(|bytes| bytes[4] ^= 1), DecodeError::Cluster),
        ("truncated", modified(|bytes| bytes.truncate(40)), DecodeError::Length),
        ("extended", modified(|bytes| bytes.push(0)), DecodeError::Length),
        ("a damaged payload", modified(|bytes| bytes[30] ^= 1), DecodeError::Checksum),
        ("a damaged nonce", modified(|bytes| bytes[14] ^= 1), DecodeError::Checksum),
        ("a damaged checksum", modified(|bytes| bytes[10] ^= 1), DecodeError::Checksum),
        ("no payload", with_payload(&[]), DecodeError::Truncated),
        ("an empty name", with_payload(&[0, 1, 1]), DecodeError::Name),
        ("a name too long", with_payload(&[&[64][..], &[b'a'; 64]].concat()), DecodeError::Name),
        ("a space in a name", with_payload(b"\x03a b\x01\x01"), DecodeError::Name),
        ("a truncated name", with_payload(b"\x05ab"), DecodeError::Truncated),
        ("kind 0", with_body(0, &[]), DecodeError::UnknownKind(0)),
        ("kind 32", with_body(32, &[]), DecodeError::UnknownKind(32)),
        ("kind 255", with_body(255, &[0; 40]), DecodeError::UnknownKind(255)),
        ("a truncated ping", with_body(1, &[7, 0, 0, 0, 0]), DecodeError::Truncated),
        ("missing updates", ping(&[1]), DecodeError::Truncated),
        ("a bad target", with_body(4, &[7, 1, b'/']), DecodeError::Name),
        ("an ack without its notice", with_body(2, &[7, 0, 0, 0, 0, 0x80]), DecodeError::Truncated),
        ("gossip that wants a beacon", with_body(6, &[0x80]), DecodeError::Choice),
        ("an option that is 2", with_body(7, &[2]), DecodeError::Choice),
        (
            "a member state that is 4",
            with_body(6, &[1, 1, b'm', 0, 1, 2, 3, 4, 80, 1, 0, 4]),
            DecodeError::Choice,
        ),
        (
            "an address family that is 2",
            with_body(6, &[1, 1, b'm', 2, 1, 2, 3, 4, 80, 1, 0, 0]),
            DecodeError::Choice,
        ),
        ("ten voters", with_body(16, &[1, 1, 1, 1, 1, 1, 3, 0, 10]), DecodeError::Choice),
        (
            "unsorted voters",
            with_body(16, &[&[1, 1, 1, 1, 1, 1, 2, 0, 2][..], &voter(b'b'), &voter(b'a')].concat()),
            DecodeError::Choice,
        ),
        (
            "a duplicate voter",
            with_body(16, &[&[1, 1, 1, 1, 1, 1, 2, 0, 2][..], &voter(b'a'), &voter(b'a')].concat()),
            DecodeError::Choice,
        ),
        ("a bool that is 2", with_body(14, &[1, 1, 1, 1, 2]), DecodeError::Choice),
        (
            "a port of four bytes",
            with_body(6, &[1, 1, b'm', 0, 1, 2, 3, 4, 0xfc, 1, 0, 0, 0, 1, 0, 0]),
            DecodeError::Number,
        ),
        ("an invalid integer prefix", with_body(4, &[255, 1, b'm', 0, 0]), DecodeError::Number),
        ("33 updates", ping(&[33]), DecodeError::TooManyUpdates),
        ("one byte after the message", ping(&[0, 0]), DecodeError::Trailing),
        ("7 in three bytes", with_body(4, &[0xfb, 7, 0, 1, b'm']), DecodeError::NotMinimal),
        (
            "an enum tag in three bytes",
            with_body(6, &[1, 1, b'm', 0xfb, 0, 0, 1, 2, 3, 4, 80, 1, 0, 0]),
            DecodeError::NotMinimal,
        ),
    ];
    for (case, datagram, error) in &cases {
        assert_eq!(decode(datagram, CLUSTER), Err(*error), "{case}");
    }
    let covered: BTreeSet<&str> = cases.iter().map(|(_, _, error)| error.as_str()).collect();
    let all: BTreeSet<&str> = DecodeError::ALL.iter().map(|error| error.as_str()).collect();
    // The first two only arise when decrypting and are covered in `seal.rs`. The caller detects
    // replays.
    let elsewhere = ["plaintext", "seal", "replayed"].into();
    assert_eq!(&covered | &elsewhere, all, "every error is covered");
    assert_eq!(all.len(), DecodeError::ALL.len(), "labels are unique");
    let texts: BTreeSet<String> = DecodeError::ALL.iter().map(ToString::to_string).collect();
    assert_eq!(texts.len(), all.len(), "messages are unique");
}

#[test]
fn rejects_every_bit_flip() {
    for (name, envelope) in samples() {
        let datagram = encoded(&envelope);
        for bit in 0..datagram.len() * 8 {
            let mut flipped = datagram.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&flipped, CLUSTER).is_err(), "{name}, bit {bit}");
        }
    }
}

#[test]
fn rejects_every_truncation() {
    for (name, envelope) in samples() {
        let datagram = encoded(&envelope);
        for length in 0..datagram.len() {
            let mut prefix = datagram[..length].to_vec();
            assert!(decode(&prefix, CLUSTER).is_err(), "{name}, {length} bytes");
            if length >= HEADER_LEN {
                fix_header(&mut prefix);
                assert_eq!(
                    decode(&prefix, CLUSTER),
                    Err(DecodeError::Truncated),
                    "{name}, {length} bytes"
                );
            }
        }
    }
}

#[test]
fn rejects_non_minimal_integers() {
    // Widening an integer below 251 must never yield a second encoding of the same envelope.
    for (name, envelope) in samples() {
        let datagram = encoded(&envelope);
        for offset in HEADER_LEN..datagram.len() {
            for prefix in [&[0xfb][..], &[0xfc], &[0xfd]] {
                let width = [2, 4, 8][usize::from(prefix[0] - 0xfb)];
                let mut wider = datagram[..offset].to_vec();
                wider.extend_from_slice(prefix);
                wider.push(datagram[offset]);
                wider.extend(core::iter::repeat_n(0, width - 1));
                wider.extend_from_slice(&datagram[offset + 1..]);
                fix_header(&mut wider);
                if let Ok(envelope) = decode(&wider, CLUSTER) {
                    assert_eq!(encoded(&envelope), wider, "{name}, byte {offset}");
                }
            }
        }
    }
}

#[test]
fn idle_ping_is_small() {
    let (name, envelope) = &samples()[0];
    assert_eq!((*name, envelope.sender.as_str().len()), ("ping_idle", 7));
    assert_eq!(encoded(envelope).len(), 42);
}

fn gossip(updates: Vec<Update>) -> Envelope {
    let boot = Boot { sequence: 1, nonce: 2 };
    Envelope { sender: id("n"), boot, message: Message::Gossip(Gossip { beacon: None, updates }) }
}

fn update(name: &str, address: &str) -> Update {
    Update {
        member: id(name),
        address: address.parse().unwrap(),
        sequence: 1,
        incarnation: 0,
        state: MemberState::Alive,
    }
}

#[test]
fn oversized_message_is_not_truncated() {
    let mut buffer = [0; MAX_DATAGRAM];
    let short = gossip(vec![update("m", "127.0.0.1:80"); MAX_UPDATES]);
    assert_eq!(encode(&short, CLUSTER, &mut buffer), Ok(short.encoded_len()));
    assert_eq!(decode(&buffer[..short.encoded_len()], CLUSTER).as_ref(), Ok(&short));

    let many = gossip(vec![update("m", "127.0.0.1:80"); MAX_UPDATES + 1]);
    let error = EncodeError::TooManyUpdates(MAX_UPDATES + 1);
    assert_eq!(encode(&many, CLUSTER, &mut buffer), Err(error));
    assert!(error.to_string().contains("33 updates"), "{error}");
    assert!(many.encoded_len() > MAX_DATAGRAM);

    let long = gossip(vec![update(&"m".repeat(63), "[::1]:8770"); MAX_UPDATES]);
    assert_eq!(encode(&long, CLUSTER, &mut buffer), Err(EncodeError::TooLong));
    assert!(long.encoded_len() > MAX_DATAGRAM);
}

#[test]
fn largest_voter_set_fits_sealed_datagram() {
    let long_name = |n: usize| id(&format!("{n}{}", "v".repeat(62)));
    let address = "[fd7a::3]:8770".parse().unwrap();
    let set_id = VoterSetId { term: u64::MAX, version: u32::MAX };
    let heartbeat = |count| {
        let voters = (0..count).map(|n| Voter { id: long_name(n), store: u64::MAX, address });
        let mut voters = VoterSet::new(set_id, voters);
        voters.next = Some(long_name(0));
        voters.work_stop = Some(WorkStop { since_unix: u64::MAX, overdue_unix: u64::MAX });
        let (set, voters) = (set_id, Some(Arc::new(voters)));
        let (term, request_id, lease_ms) = (u64::MAX, u64::MAX, u32::MAX);
        let message = Message::Heartbeat(Heartbeat { set, term, request_id, lease_ms, voters });
        Envelope { sender: long_name(0), boot: Boot { sequence: u64::MAX, nonce: 1 }, message }
    };
    let largest = heartbeat(MAX_VOTERS);
    assert!(largest.encoded_len() + SEAL_LEN <= MAX_DATAGRAM, "{}", largest.encoded_len());
    assert_eq!(decode(&encoded(&largest), CLUSTER), Ok(largest));
    let result = encode(&heartbeat(MAX_VOTERS + 1), CLUSTER, &mut [0; MAX_DATAGRAM]);
    assert!(
        matches!(result, Err(EncodeError::Invalid(why)) if why.contains("voters")),
        "{result:?}"
    );
}

#[test]
fn reachability_row_is_limited_to_64_voters() {
    let row = |length| {
        let message = Message::Reachability(Reachability { version: 1, row: vec![7; length] });
        Envelope { sender: id("n"), boot: Boot { sequence: 1, nonce: 2 }, message }
    };
    let longest = row(MAX_ROW);
    assert_eq!(decode(&encoded(&longest), CLUSTER), Ok(longest));
    let result = encode(&row(MAX_ROW + 1), CLUSTER, &mut [0; MAX_DATAGRAM]);
    assert!(matches!(result, Err(EncodeError::Invalid(why)) if why.contains("row")), "{result:?}");
    let too_long = with_body(19, &[&[1, 65][..], &[7; 65]].concat());
    assert_eq!(decode(&too_long, CLUSTER), Err(DecodeError::TooManyUpdates));
}

#[test]
fn decodes_largest_datagram() {
    let mut updates = vec![update(&"m".repeat(40), "10.0.0.1:8770"); 22];
    updates.push(update(&"m".repeat(17), "10.0.0.1:8770"));
    let longest = encoded(&gossip(updates.clone()));
    assert_eq!(longest.len(), MAX_DATAGRAM);
    assert_eq!(decode(&longest, CLUSTER).unwrap().message.updates(), updates);
}

#[test]
fn rejects_updates_that_do_not_fit() {
    let long_name = "m".repeat(40);
    for (name, limit, error) in [
        (long_name.as_str(), 22, EncodeError::TooLong),
        ("m", MAX_UPDATES, EncodeError::TooManyUpdates(MAX_UPDATES + 1)),
    ] {
        let update = update(name, "10.0.0.1:8770");
        let full = gossip(vec![update; limit]);
        assert_eq!(decode(&encoded(&full), CLUSTER), Ok(full));
        let overfull = gossip(vec![update; limit + 1]);
        assert_eq!(encode(&overfull, CLUSTER, &mut [0; MAX_DATAGRAM]), Err(error));
    }
}

#[test]
fn rejects_scoped_ipv6_addresses() {
    let (m, boot) = (id("m"), Boot { sequence: 1, nonce: 2 });
    let link_local: Ipv6Addr = "fe80::1".parse().unwrap();
    for (flow, scope) in [(0, 3), (1, 0)] {
        let address = SocketAddr::V6(SocketAddrV6::new(link_local, 8770, flow, scope));
        let updates = vec![Update { address, ..update("m", "[::1]:1") }];
        let (set, voter) = (VoterSetId::default(), Voter { id: m, store: 1, address });
        let voters = Some(Arc::new(VoterSet::new(set, [voter])));
        for message in [
            Message::Gossip(Gossip { beacon: None, updates }),
            Message::PingReq(PingReq {
                request_id: 1,
                target: m,
                address,
                nack_after_ms: 1,
                updates: vec![],
            }),
            Message::Conflict(Conflict { duplicate_nonce: 3, holder: boot, address }),
            Message::Heartbeat(Heartbeat {
                set,
                term: 1,
                request_id: 1,
                lease_ms: 1,
                voters: voters.clone(),
            }),
            Message::VoterSetReply(VoterSetReply {
                request_id: 1,
                store: 1,
                configured_voters_hash: 1,
                voters,
            }),
        ] {
            let envelope = Envelope { sender: m, boot, message };
            let error = Err(EncodeError::LocalAddress(m, address));
            assert_eq!(encode(&envelope, CLUSTER, &mut [0; MAX_DATAGRAM]), error);
        }
    }
}

fn any_id() -> impl Strategy<Value = NodeId> {
    "[A-Za-z0-9._-]{1,63}".prop_map(|name| id(&name))
}

/// Generates integers of every encoded width.
fn any_number() -> impl Strategy<Value = u64> {
    (any::<u64>(), 0_u32..64).prop_map(|(number, shift)| number >> shift)
}

fn any_address() -> impl Strategy<Value = SocketAddr> {
    any::<(std::net::IpAddr, u16)>().prop_map(|(ip, port)| SocketAddr::new(ip, port))
}

fn any_set_id() -> impl Strategy<Value = VoterSetId> {
    (any_number(), any_number())
        .prop_map(|(term, version)| VoterSetId { term, version: version as u32 })
}

fn any_beacon() -> impl Strategy<Value = Beacon> {
    let numbers = (any_number(), any_number(), any_number(), any::<u32>(), any::<u32>());
    (any_id(), numbers, any_set_id()).prop_map(
        |(leader, (nonce, term, heartbeat_id, age_ms, lease_ms), set)| Beacon {
            leader,
            nonce,
            term,
            heartbeat_id,
            age_ms,
            lease_ms,
            set,
        },
    )
}

fn any_voters() -> impl Strategy<Value = Arc<VoterSet>> {
    let voter = (any_id(), any_number(), any_address());
    let voters = vec(voter.prop_map(|(id, store, address)| Voter { id, store, address }), 0..=5);
    let next = proptest::option::of(any_id());
    let stop = (any_number(), any_number())
        .prop_map(|(since_unix, overdue_unix)| WorkStop { since_unix, overdue_unix });
    let fields = (any_set_id(), voters, any::<u8>(), next, proptest::option::of(stop));
    fields.prop_map(|(id, voters, target_size, next, work_stop)| {
        let mut set = VoterSet::new(id, voters);
        (set.target_size, set.next) = (target_size, next);
        set.work_stop = work_stop;
        Arc::new(set)
    })
}

fn any_update() -> impl Strategy<Value = Update> {
    let state = prop_oneof![
        Just(MemberState::Alive),
        any_id().prop_map(|by| MemberState::Suspect { by }),
        any_id().prop_map(|by| MemberState::Dead { by }),
        Just(MemberState::Left),
    ];
    (any_id(), any_address(), any_number(), any_number(), state).prop_map(
        |(member, address, sequence, incarnation, state)| {
            let incarnation = incarnation as u32;
            Update { member, address, sequence, incarnation, state }
        },
    )
}

/// Generates the variable-length messages, and draws the other kinds from the samples.
fn any_message() -> impl Strategy<Value = Message> {
    let piggyback = || (proptest::option::of(any_beacon()), vec(any_update(), 0..=4));
    let fixed: Vec<Message> = samples().into_iter().map(|(_, envelope)| envelope.message).collect();
    prop_oneof![
        (any::<u32>(), any::<u32>(), any::<bool>(), piggyback()).prop_map(
            |(request_id, digest, wants_beacon, (beacon, updates))| Message::Ping(Ping {
                request_id,
                digest,
                wants_beacon,
                beacon,
                updates
            })
        ),
        (any::<u32>(), any::<u32>(), piggyback()).prop_map(
            |(request_id, digest, (beacon, updates))| {
                let notice = (request_id & 1 == 1).then_some(VoterNotice {
                    priority: Priority {
                        eligibility: Eligibility::Drained,
                        ranks_last: request_id & 2 == 2,
                        instability: 1,
                        centrality: 0,
                        lacks_gpu: 0,
                        order: request_id as u16,
                    },
                    stable_in_s: digest as u16,
                    leadership: None,
                });
                let notice = notice.map(Box::new);
                Message::Ack(Ack { request_id, digest, beacon, updates, notice })
            }
        ),
        piggyback().prop_map(|(beacon, updates)| Message::Gossip(Gossip { beacon, updates })),
        (any_id(), any_address(), vec(any_update(), 0..=4)).prop_map(
            |(target, address, updates)| Message::PingReq(PingReq {
                request_id: 1,
                target,
                address,
                nack_after_ms: 500,
                updates
            })
        ),
        (any_number(), any_number(), any_number(), proptest::option::of(any_voters())).prop_map(
            |(request_id, store, seed, voters)| {
                Message::VoterSetReply(VoterSetReply {
                    request_id,
                    store,
                    configured_voters_hash: seed,
                    voters,
                })
            }
        ),
        (any_set_id(), any_number(), any_number(), proptest::option::of(any_voters())).prop_map(
            |(set, term, request_id, voters)| {
                Message::Heartbeat(Heartbeat { set, term, request_id, lease_ms: 500, voters })
            }
        ),
        proptest::sample::select(fixed),
    ]
}

fn any_envelope() -> impl Strategy<Value = Envelope> {
    (any_id(), any_number(), any::<u64>(), any_message()).prop_map(
        |(sender, sequence, nonce, message)| Envelope {
            sender,
            boot: Boot { sequence, nonce },
            message,
        },
    )
}

/// Asserts that `datagram` is either rejected or re-encodes to the same bytes. Returns whether it
/// was decoded.
fn check_canonical(datagram: &[u8]) -> Result<bool, TestCaseError> {
    let Ok(envelope) = decode(datagram, CLUSTER) else { return Ok(false) };
    prop_assert_eq!(encoded(&envelope), datagram);
    Ok(true)
}

proptest! {
    #[test]
    fn envelopes_round_trip(envelope in any_envelope()) {
        let datagram = encoded(&envelope);
        prop_assert_eq!(datagram.len(), envelope.encoded_len());
        prop_assert_eq!(decode(&datagram, CLUSTER), Ok(envelope));
    }

    #[test]
    fn arbitrary_bytes_are_rejected_or_canonical(bytes in vec(any::<u8>(), 0..1_300)) {
        check_canonical(&bytes)?;
    }

    #[test]
    fn arbitrary_body_is_rejected_or_canonical(
        kind in 1_u8..=22,
        // Favor small integers and the varint prefixes.
        body in vec(prop_oneof![0_u8..=4, 0xfb_u8..=0xfd, any::<u8>()], 0..60),
    ) {
        check_canonical(&with_body(kind, &body))?;
    }

    #[test]
    fn damaged_payload_is_rejected_or_canonical(
        envelope in any_envelope(),
        edits in vec((any::<prop::sample::Index>(), 0_u8..3, any::<u8>()), 1..4),
    ) {
        let mut datagram = encoded(&envelope);
        for (place, edit, byte) in edits {
            if datagram.len() > HEADER_LEN {
                let offset = HEADER_LEN + place.index(datagram.len() - HEADER_LEN);
                match edit {
                    0 => datagram[offset] = byte,
                    1 => datagram.insert(offset, byte),
                    _ => { datagram.remove(offset); }
                }
            }
        }
        datagram.truncate(MAX_DATAGRAM);
        fix_header(&mut datagram);
        check_canonical(&datagram)?;
    }
}
