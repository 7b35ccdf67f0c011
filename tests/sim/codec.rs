//! Passes simulated datagrams through the wire codec, optionally corrupting them.

use ringrift_proto::rng::Rng;
use ringrift_wire::{Envelope, MAX_DATAGRAM, SEAL_LEN, decode, encode};

/// The cluster tag of every simulated host.
pub(crate) const TAG: u32 = 0x51b5_7a6e;

/// Offsets of the length and checksum fields in the header.
const LENGTH: core::ops::Range<usize> = 8..10;
const CHECKSUM: core::ops::Range<usize> = 10..14;

/// Encodes and decodes an envelope.
///
/// # Panics
/// Panics if the envelope does not fit in an encrypted datagram, or does not survive the round trip.
pub(crate) fn round_trip(envelope: &Envelope) -> Envelope {
    let mut buffer = [0; MAX_DATAGRAM];
    let length = encode(envelope, TAG, &mut buffer)
        .unwrap_or_else(|error| panic!("{envelope:?} does not encode: {error}"));
    assert!(length + SEAL_LEN <= MAX_DATAGRAM, "{envelope:?} leaves no room for encryption");
    let decoded = decode(&buffer[..length], TAG)
        .unwrap_or_else(|error| panic!("{envelope:?} does not decode: {error}"));
    assert_eq!(decoded, *envelope, "the codec round trip changed the envelope");
    decoded
}

/// Encodes an envelope and then flips bits, truncates it or appends a byte. With `repaired`, the
/// length and checksum are made valid again, as in a datagram from a faulty implementation.
pub(crate) fn damaged(envelope: &Envelope, rng: &mut Rng, repaired: bool) -> Vec<u8> {
    let mut buffer = [0; MAX_DATAGRAM];
    let Ok(length) = encode(envelope, TAG, &mut buffer) else { return Vec::new() };
    let mut bytes = buffer[..length].to_vec();
    match rng.below(8) {
        0 | 1 => bytes.truncate(rng.below(length as u64) as usize),
        2 => bytes.push(rng.next_u64() as u8),
        _ => {
            for _ in 0..=rng.below(3) {
                let bit = rng.below(8 * length as u64) as usize;
                bytes[bit / 8] ^= 1 << (bit % 8);
            }
        }
    }
    if repaired {
        repair(&mut bytes);
    }
    bytes
}

/// Rewrites the length and checksum to match the contents.
pub(crate) fn repair(bytes: &mut [u8]) {
    if bytes.len() >= CHECKSUM.end {
        let length = (bytes.len() as u16).to_le_bytes();
        bytes[LENGTH].copy_from_slice(&length);
        bytes[CHECKSUM].fill(0);
        let checksum = crc32fast::hash(bytes).to_le_bytes();
        bytes[CHECKSUM].copy_from_slice(&checksum);
    }
}
