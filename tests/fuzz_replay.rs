//! Replays the fuzz corpora without a fuzzer.
//!
//! `UPDATE=1 cargo test --test fuzz_replay` regenerates the seeds of the `decode` corpus from the
//! codec's test samples. Inputs found by a fuzzer are added manually, and one that exposed a bug is
//! named after it.

#![cfg(test)]

#[path = "../fuzz/harnesses/mod.rs"]
mod harnesses;
#[path = "../wire/tests/samples/mod.rs"]
mod samples;

use harnesses::decode as decode_harness;
use ringrift_wire::{DecodeError, Envelope, MAX_DATAGRAM, encode};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

fn corpus(target: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus").join(target)
}

/// Runs every input in a target's corpus, sorted by name.
fn replay(target: &str, mut harness: impl FnMut(&[u8])) {
    let entries = std::fs::read_dir(corpus(target)).unwrap();
    let paths: BTreeSet<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    assert!(!paths.is_empty(), "the corpus of {target} is empty");
    for path in paths {
        println!("{}", path.display());
        harness(&std::fs::read(path).unwrap());
    }
}

/// Generates random inputs in which a third of the bytes select this kind of message.
fn inputs_rich_in(kind: u8) -> impl Iterator<Item = Vec<u8>> {
    let mut rng = ringrift_proto::rng::Rng::new(1);
    let byte = move |word: u64| if word.is_multiple_of(3) { kind } else { word.to_le_bytes()[7] };
    (0..100).map(move |_| (0..2_000).map(|_| byte(rng.next_u64())).collect())
}

#[test]
fn node_corpus() {
    let mut reached = BTreeSet::new();
    replay("node", |bytes| reached.extend(harnesses::node::node_upholds_invariants(bytes)));
    for input in inputs_rich_in(harnesses::messages::LABEL_KIND) {
        reached.extend(harnesses::node::node_upholds_invariants(&input));
    }
    assert!(
        reached.iter().eq(&harnesses::node::COVERAGE_POINTS),
        "the corpus reached only {reached:?}"
    );
}

#[test]
fn cluster_corpus() {
    replay("cluster", harnesses::cluster::cluster_recovers_from_attack);
}

#[test]
fn forged_lock_messages_do_not_block_elections() {
    for input in inputs_rich_in(harnesses::messages::EXTENDED_KINDS + 1) {
        harnesses::cluster::cluster_recovers_from_attack(&input);
    }
}

#[test]
fn forged_label_messages_do_not_block_elections() {
    for input in inputs_rich_in(harnesses::messages::LABEL_KIND) {
        harnesses::cluster::cluster_recovers_from_attack(&input);
    }
}

/// Each seed is named after the parser that accepts it.
#[test]
fn address_corpus() {
    let check = harnesses::address::parsers_accept_any_input;
    replay("address", |bytes| (0..=bytes.len()).for_each(|length| drop(check(&bytes[..length]))));
    let frames = ["arp", "ndp", "hold_query", "hold_reply"];
    let others = ["netlink_address", "netlink_link", "netlink_route", "request", "problem"];
    for name in frames.into_iter().chain(others) {
        let seed = std::fs::read(corpus("address").join(name)).unwrap();
        assert!(check(&seed).contains(&name), "{name}");
    }
}

#[test]
fn config_corpus() {
    replay("config", harnesses::config::config_round_trips);
}

#[test]
fn http_corpus() {
    replay("http", harnesses::http::responses_are_well_formed);
}

#[test]
fn peer_connections_accept_only_authentic_bytes() {
    replay("peer", harnesses::peer::only_authentic_bytes_are_accepted);
    let mut rng = ringrift_proto::rng::Rng::new(1);
    for length in 0..200 {
        let input: Vec<u8> = (0..length % 20).map(|_| rng.next_u64().to_le_bytes()[7]).collect();
        harnesses::peer::only_authentic_bytes_are_accepted(&input);
    }
}

fn bytes_of(envelope: &Envelope) -> Vec<u8> {
    let mut buffer = [0; MAX_DATAGRAM];
    let length = encode(envelope, decode_harness::CLUSTER, &mut buffer).unwrap();
    buffer[..length].to_vec()
}

/// Returns the seed datagrams by file name: one of every message kind, and one corruption of an
/// idle ping for each decode error.
fn seeds() -> BTreeMap<String, Vec<u8>> {
    let mut seeds: BTreeMap<String, Vec<u8>> = samples::samples()
        .iter()
        .map(|(name, sample)| ((*name).to_owned(), bytes_of(sample)))
        .collect();
    let ping = seeds["ping_idle"].clone();
    // Field offsets: a 22-byte header, "hetzner" with its length, a five-byte sequence, then the
    // kind, request ID, digest and piggyback descriptor.
    let (name, sequence, kind, descriptor) = (22, 30, 35, 41);
    let mut add = |class: &str, repairs_header: bool, change: &dyn Fn(&mut Vec<u8>)| {
        let mut bytes = ping.clone();
        change(&mut bytes);
        let bytes =
            if repairs_header { decode_harness::repair_header(&bytes).unwrap() } else { bytes };
        seeds.insert(format!("bad_{class}"), bytes);
    };
    add("too_short", false, &|bytes| bytes.truncate(21));
    add("too_long", false, &|bytes| bytes.resize(MAX_DATAGRAM + 1, 0));
    add("magic", false, &|bytes| bytes[0] = 0);
    add("version", false, &|bytes| bytes[2] = 2);
    add("flags", false, &|bytes| bytes[3] = 2);
    add("sealed", false, &|bytes| bytes[3] = 1);
    add("cluster", false, &|bytes| bytes[7] = 0);
    add("length", false, &|bytes| bytes.push(0));
    add("checksum", false, &|bytes| bytes[descriptor] = 1);
    add("name", true, &|bytes| bytes[name + 1] = b' ');
    add("unknown_kind", true, &|bytes| bytes[kind] = 200);
    add("truncated", true, &|bytes| bytes.truncate(descriptor));
    // `choice` is the error class of an invalid enum discriminant.
    add("choice", true, &|bytes| bytes.splice(kind.., [7, 2]).for_each(drop));
    add("number", true, &|bytes| bytes[sequence] = 0xff);
    add("too_many_updates", true, &|bytes| bytes[descriptor] = 33);
    add("trailing", true, &|bytes| bytes.push(0));
    add("not_minimal", true, &|bytes| {
        bytes.splice(kind + 1..=kind + 1, [0xfb, 200, 0]).for_each(drop);
    });
    seeds
}

#[test]
fn decode_corpus() {
    assert_eq!(decode_harness::CLUSTER, samples::CLUSTER);
    for (name, seed) in seeds() {
        let path = corpus("decode").join(&name);
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(&path, &seed).unwrap();
        }
        assert!(
            std::fs::read(&path).ok() == Some(seed),
            "{name} is out of date; run with UPDATE=1"
        );
    }
    replay("decode", decode_harness::decode_is_canonical);
}

#[test]
fn decode_seeds_cover_every_error() {
    let mut seen_errors = BTreeSet::new();
    for (name, seed) in seeds() {
        match (name.strip_prefix("bad_"), decode_harness::assert_round_trip(&seed)) {
            (None, Ok(_)) => {}
            (Some(class), Err(error)) => {
                assert_eq!(error.as_str(), class);
                seen_errors.insert(error.as_str());
            }
            (_, outcome) => panic!("{name}: {outcome:?}"),
        }
    }
    // These errors come from decryption, which `decode` does not perform.
    seen_errors.extend(["plaintext", "seal", "replayed"]);
    assert_eq!(seen_errors, DecodeError::ALL.iter().map(|error| error.as_str()).collect());
}
