//! Tests of datagram encryption.

#![cfg(test)]

mod samples;

use proptest::prelude::*;
use ringrift_wire::{
    BlobKind, DecodeError, EncodeError, Envelope, Key, MAX_DATAGRAM, SEAL_LEN, decode, encode,
    is_sealed, open, peek_nonce_and_counter, seal,
};
use samples::{CLUSTER, samples};

fn key(byte: u8) -> Key {
    Key::new([byte; Key::LEN])
}

fn encoded(envelope: &Envelope) -> Vec<u8> {
    let mut buffer = [0; MAX_DATAGRAM];
    let length = encode(envelope, CLUSTER, &mut buffer).unwrap();
    buffer[..length].to_vec()
}

/// Encodes one sample. It builds all of them, which is too slow for a loop under Miri.
fn plain(index: usize) -> Vec<u8> {
    encoded(&samples()[index].1)
}

fn sealed(datagram: &[u8], key: &Key, counter: u64) -> Vec<u8> {
    let mut buffer = [0; MAX_DATAGRAM];
    buffer[..datagram.len()].copy_from_slice(datagram);
    let length = seal(key, counter, &mut buffer, datagram.len()).unwrap();
    buffer[..length].to_vec()
}

/// Recomputes the checksum, as a forger would.
fn fix_checksum(datagram: &mut [u8]) {
    datagram[10..14].fill(0);
    let checksum = crc32fast::hash(datagram);
    datagram[10..14].copy_from_slice(&checksum.to_le_bytes());
}

#[test]
fn samples_round_trip() {
    for (name, envelope) in samples() {
        let before = encoded(&envelope);
        let mut datagram = sealed(&before, &key(1), 7);
        assert_eq!(datagram.len(), before.len() + SEAL_LEN, "{name}");
        assert!(is_sealed(&datagram) && !is_sealed(&before));
        assert_eq!(decode(&datagram, CLUSTER), Err(DecodeError::Sealed));
        let opened = open([&key(1)], CLUSTER, &mut datagram).unwrap();
        assert_eq!((opened.counter, opened.key, opened.nonce), (7, 0, envelope.boot.nonce));
        assert_eq!(datagram[..opened.length], before);
        assert_eq!(decode(&datagram[..opened.length], CLUSTER), Ok(envelope), "{name}");
    }
}

#[test]
fn nonce_and_counter_are_readable_without_key() {
    for (name, envelope) in samples() {
        let plaintext = encoded(&envelope);
        let datagram = sealed(&plaintext, &key(1), 7);
        let expected = Some((envelope.boot.nonce, 7));
        let shortest = 22 + SEAL_LEN;
        assert_eq!(
            [peek_nonce_and_counter(&datagram), peek_nonce_and_counter(&datagram[..shortest])],
            [expected; 2],
            "{name}"
        );
        assert_eq!(
            [peek_nonce_and_counter(&plaintext), peek_nonce_and_counter(&datagram[..shortest - 1])],
            [None; 2],
            "{name}"
        );
    }
}

#[test]
fn matches_reference_implementation() {
    // Generated with PyCryptodome: ChaCha20_Poly1305.new(key=bytes([1])*32, nonce=...), header as
    // associated data.
    let golden = include_str!("sealed.txt").trim();
    let hex: String = sealed(&plain(0), &key(1), 7).iter().map(|b| format!("{b:02x}")).collect();
    assert_eq!(hex, golden);
}

#[test]
fn opens_only_with_matching_key() {
    let before = sealed(&plain(0), &key(2), 1);
    let mut datagram = before.clone();
    assert_eq!(open([&key(1)], CLUSTER, &mut datagram), Err(DecodeError::Seal));
    assert_eq!(open([], CLUSTER, &mut datagram), Err(DecodeError::Seal));
    assert_eq!(datagram, before, "a failed open leaves the datagram unchanged");
    assert_eq!(open([&key(1), &key(2)], CLUSTER, &mut datagram).unwrap().key, 1);
}

#[test]
fn rejects_plaintext_and_foreign_datagrams() {
    assert_eq!(open([&key(1)], CLUSTER, &mut plain(0)), Err(DecodeError::Plaintext));
    let mut datagram = sealed(&plain(0), &key(1), 1);
    assert_eq!(open([&key(1)], CLUSTER + 1, &mut datagram), Err(DecodeError::Cluster));
}

#[test]
fn rejects_bit_flips_with_valid_checksum() {
    let datagram = sealed(&plain(0), &key(1), 9);
    for bit in 0..datagram.len() * 8 {
        let mut changed = datagram.clone();
        changed[bit / 8] ^= 1 << (bit % 8);
        assert!(open([&key(1)], CLUSTER, &mut changed.clone()).is_err(), "bit {bit}");
        // Recomputing the checksum would undo a flip in the checksum itself.
        if !(10..14).contains(&(bit / 8)) {
            fix_checksum(&mut changed);
            assert!(open([&key(1)], CLUSTER, &mut changed).is_err(), "bit {bit}, checksum fixed");
        }
    }
}

#[test]
fn rejects_every_truncation() {
    let datagram = sealed(&plain(0), &key(1), 9);
    for length in 0..datagram.len() {
        let mut truncated = datagram[..length].to_vec();
        if length >= 22 {
            let length_field = u16::try_from(length).unwrap();
            truncated[8..10].copy_from_slice(&length_field.to_le_bytes());
            fix_checksum(&mut truncated);
        }
        assert!(open([&key(1)], CLUSTER, &mut truncated).is_err(), "{length} bytes");
    }
}

#[test]
fn seal_enforces_length_limits() {
    let mut buffer = [0; MAX_DATAGRAM];
    let max_len = MAX_DATAGRAM - SEAL_LEN;
    assert_eq!(seal(&key(1), 1, &mut buffer, max_len), Ok(MAX_DATAGRAM));
    assert_eq!(seal(&key(1), 1, &mut buffer, max_len + 1), Err(EncodeError::TooLong));
    assert_eq!(seal(&key(1), 1, &mut buffer, usize::MAX), Err(EncodeError::TooLong));
    assert_eq!(seal(&key(1), 1, &mut buffer, 22), Ok(22 + SEAL_LEN), "header only");
    assert_eq!(
        seal(&key(1), 1, &mut buffer, 21),
        Err(EncodeError::TooLong),
        "shorter than a header"
    );
}

#[test]
fn key_parses_from_hex_and_is_redacted() {
    let text = "00ff".repeat(16);
    let parsed: Key = text.parse().unwrap();
    let mut bytes = [0; Key::LEN];
    bytes.chunks_mut(2).for_each(|pair| pair[1] = 0xff);
    assert_eq!(parsed.id(), Key::new(bytes).id());
    assert_ne!(parsed.id(), key(1).id());
    assert_eq!(parsed.id().to_string().len(), 8);
    assert_eq!(format!("{parsed:?}"), format!("Key({})", parsed.id()));
    for bad in ["", "00", &text[1..], &format!("{text}0"), &text.replace("ff", "fg")] {
        let error = bad.parse::<Key>().unwrap_err();
        assert_eq!(error.to_string(), "a key is 64 hexadecimal digits");
    }
    assert!("é".repeat(32).parse::<Key>().is_err());
}

proptest! {
    #[test]
    fn resealing_is_deterministic(counter: u64, index in 0..samples().len(), secret: [u8; 32]) {
        let secret = Key::new(secret);
        let before = sealed(&plain(index), &secret, counter);
        let mut datagram = before.clone();
        let opened = open([&secret], CLUSTER, &mut datagram).unwrap();
        prop_assert_eq!(sealed(&datagram[..opened.length], &secret, opened.counter), before);
    }

    #[test]
    fn rejects_arbitrary_bytes(mut bytes in prop::collection::vec(any::<u8>(), 0..1_300)) {
        prop_assert!(open([&key(1)], CLUSTER, &mut bytes).is_err());
    }
}

#[test]
fn blob_opens_only_with_its_key_and_kind() {
    let [right_key, wrong_key] = [1, 2].map(|byte| Key::new([byte; Key::LEN]));
    let sealed = right_key.seal_blob(BlobKind::Command, [7; 16], b"step down");
    assert_eq!(right_key.open_blob(BlobKind::Command, &sealed).as_deref(), Some(&b"step down"[..]));
    assert_eq!(right_key.open_blob(BlobKind::Reply, &sealed), None);
    assert_eq!(wrong_key.open_blob(BlobKind::Command, &sealed), None);
    for index in 0..sealed.len() {
        let mut changed = sealed.clone();
        changed[index] ^= 1;
        assert_eq!(right_key.open_blob(BlobKind::Command, &changed), None, "byte {index}");
        assert_eq!(right_key.open_blob(BlobKind::Command, &sealed[..index]), None, "{index} bytes");
    }
}
