//! The envelope, which pairs a message with its sender, and the fixed datagram header.
//!
//! The header is checked before anything else is read, so that noise and other clusters' datagrams
//! are cheap to drop. The payload is handled in `codec`.

use crc32fast::Hasher;

use crate::{Boot, DecodeError, MAX_DATAGRAM, Message, NodeId};

/// The length of the header in bytes.
pub(crate) const HEADER_LEN: usize = 22;

/// The first two bytes of every datagram.
const MAGIC: [u8; 2] = *b"RR";

/// The oldest format version that this build reads and writes.
pub const OLDEST_VERSION: u8 = 1;

/// The newest format version that this build reads and writes. Version 2 exists only in the builds
/// with which `tests/slow/upgrade` exercises a format change.
pub const VERSION: u8 = if cfg!(feature = "next-version") { 2 } else { 1 };

/// The flags byte of an unencrypted datagram.
pub(crate) const PLAIN: u8 = 0;
/// The flags byte of an encrypted datagram. No other flag is defined.
pub(crate) const SEALED: u8 = 0b0000_0001;

/// A message and its sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    pub sender: NodeId,
    pub boot: Boot,
    pub message: Message,
}

/// Returns the tag of a cluster: the CRC32 (IEEE) of its name.
///
/// Datagrams with another tag are dropped unread. This guards against misconfiguration, not against
/// attackers.
#[must_use]
pub fn cluster_tag(name: &str) -> u32 {
    crc32fast::hash(name.as_bytes())
}

/// Writes the header of a datagram whose payload is already in place.
///
/// `datagram` must not be longer than [`MAX_DATAGRAM`].
pub(crate) fn write_header(datagram: &mut [u8], version: u8, cluster_tag: u32, nonce: u64) {
    let Some(header) = datagram.first_chunk_mut::<HEADER_LEN>() else { return };
    header[0..2].copy_from_slice(&MAGIC);
    header[2] = version;
    header[4..8].copy_from_slice(&cluster_tag.to_le_bytes());
    header[14..22].copy_from_slice(&nonce.to_le_bytes());
    header_without_checksum(datagram, PLAIN);
    finish_header(datagram);
}

/// Writes the flags and the length into the header, zeroes the checksum, and returns a copy of the
/// header.
pub(crate) fn header_without_checksum(datagram: &mut [u8], flags: u8) -> [u8; HEADER_LEN] {
    let length = u16::try_from(datagram.len()).unwrap_or(u16::MAX);
    let Some(header) = datagram.first_chunk_mut::<HEADER_LEN>() else { return [0; HEADER_LEN] };
    header[3] = flags;
    header[8..10].copy_from_slice(&length.to_le_bytes());
    header[10..14].fill(0);
    *header
}

/// Writes the checksum of a datagram that is otherwise complete.
pub(crate) fn finish_header(datagram: &mut [u8]) {
    let Some((header, payload)) = datagram.split_first_chunk_mut::<HEADER_LEN>() else { return };
    let checksum = checksum(header, payload);
    header[10..14].copy_from_slice(&checksum.to_le_bytes());
}

/// Validates the header of an unencrypted datagram. Returns the version, the sender's nonce and the
/// payload.
pub(crate) fn read_header(
    datagram: &[u8],
    cluster_tag: u32,
) -> Result<(u8, u64, &[u8]), DecodeError> {
    if datagram.get(3) == Some(&SEALED) {
        check_preamble(datagram)?;
        return Err(DecodeError::Sealed);
    }
    let (_, nonce) = check_header(datagram, cluster_tag)?;
    let version = datagram.get(2).copied().unwrap_or_default();
    Ok((version, nonce, datagram.get(HEADER_LEN..).unwrap_or_default()))
}

/// Validates the header, cheapest checks first. Returns the flags and the sender's nonce.
pub(crate) fn check_header(datagram: &[u8], cluster_tag: u32) -> Result<(u8, u64), DecodeError> {
    let (header, payload) = check_preamble(datagram)?;
    if u32_at(header, 4) != cluster_tag {
        return Err(DecodeError::Cluster);
    }
    if usize::from(u16::from_le_bytes([header[8], header[9]])) != datagram.len() {
        return Err(DecodeError::Length);
    }
    if u32_at(header, 10) != checksum(header, payload) {
        return Err(DecodeError::Checksum);
    }
    let nonce = u64::from(u32_at(header, 14)) | u64::from(u32_at(header, 18)) << 32;
    Ok((header[3], nonce))
}

/// Validates the size, magic, version and flags. Returns the header and the payload.
fn check_preamble(datagram: &[u8]) -> Result<(&[u8; HEADER_LEN], &[u8]), DecodeError> {
    let Some((header, payload)) = datagram.split_first_chunk::<HEADER_LEN>() else {
        return Err(DecodeError::TooShort);
    };
    if datagram.len() > MAX_DATAGRAM {
        return Err(DecodeError::TooLong);
    }

    if header[0..2] != MAGIC {
        return Err(DecodeError::Magic);
    }
    if !(OLDEST_VERSION..=VERSION).contains(&header[2]) {
        return Err(DecodeError::Version(header[2]));
    }
    if header[3] & !SEALED != 0 {
        return Err(DecodeError::Flags(header[3]));
    }

    Ok((header, payload))
}

/// Computes the CRC32 (IEEE) of the whole datagram, with the checksum field set to zero.
fn checksum(header: &[u8; HEADER_LEN], payload: &[u8]) -> u32 {
    let mut header = *header;
    header[10..14].fill(0);
    let mut hasher = Hasher::new();
    hasher.update(&header);
    hasher.update(payload);
    hasher.finalize()
}

/// Reads a little-endian integer from the header.
fn u32_at(header: &[u8; HEADER_LEN], offset: usize) -> u32 {
    u32::from_le_bytes([header[offset], header[offset + 1], header[offset + 2], header[offset + 3]])
}
