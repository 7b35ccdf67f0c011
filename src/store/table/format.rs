//! The format of the `locks` file: a header, a log of records, and zeros for the records to come.
//!
//! All numbers are little endian.
//!
//! | offset | header |
//! |---|---|
//! | 0 | magic, format version (u32) and a CRC-32 of both; every later format keeps these 16 bytes |
//! | 16 | a hash of the owner's name (u64) |
//! | 24 | the offset of the last record (u64), and of its end (u64) |
//! | 40 | a CRC-32 of everything before it |
//!
//! | offset | record |
//! |---|---|
//! | 0 | a CRC-32 of the rest of the record, and the length of its body (u32) |
//! | 8 | the writer's boot nonce, the cluster ID, the table version's term and index (u64 each) |
//! | 40 | the health (u8), and whether the changes apply to an empty table (u8) |
//! | 42 | the changes |
//!
//! An append writes the record and the header, and syncs once. After a crash the header may
//! therefore point to a record that is incomplete, but everything before that record was synced
//! earlier and has to be valid. An incomplete record has a sector that is still zero, which
//! distinguishes it from a damaged one, as in etcd's write-ahead log.

use ringrift_proto::locks::{StoredTable, Table};
use ringrift_wire::{Change, ReplicaHealth, TableVersion};

const MAGIC: [u8; 8] = *b"RRLOCKS\0";

const VERSION: u32 = 1;

/// The offset of the first record. The header has a page to itself, so that rewriting it cannot
/// damage a record.
pub(super) const LOG_START: usize = 4_096;

/// The unit that a disk writes atomically.
const SECTOR: usize = 512;

/// The health states, indexed by their code.
const HEALTHS: [ReplicaHealth; 4] =
    [ReplicaHealth::Intact, ReplicaHealth::Stale, ReplicaHealth::Lost, ReplicaHealth::Rescued];

/// Why a file cannot be loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LoadError {
    Damaged,
    /// It belongs to another node.
    Foreign,
    Newer {
        version: u32,
    },
}

/// The contents of a valid file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Log {
    pub(super) state: StoredTable,
    /// The boot nonce of the process that wrote the last record.
    pub(super) nonce: u64,
    /// The end of the last complete record.
    pub(super) end: usize,
}

/// Encodes a header for a log whose last record, which may not be synced yet, occupies
/// `last_record_start..end`.
pub(super) fn header(owner: u64, last_record_start: usize, end: usize) -> Vec<u8> {
    let mut bytes = preamble(VERSION);
    for number in [owner, last_record_start as u64, end as u64] {
        bytes.extend(number.to_le_bytes());
    }
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

pub(super) fn preamble(version: u32) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.extend(version.to_le_bytes());
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

/// Encodes the record that produces `state`: either `changes` to the previous record's table, or a
/// snapshot.
pub(super) fn record(nonce: u64, state: &StoredTable, changes: Option<&[Change]>) -> Vec<u8> {
    let mut body = Vec::new();
    for number in [nonce, state.cluster, state.version.term, state.version.index] {
        body.extend(number.to_le_bytes());
    }
    let health = match state.health {
        ReplicaHealth::Intact => 0,
        ReplicaHealth::Stale => 1,
        ReplicaHealth::Lost => 2,
        ReplicaHealth::Rescued => 3,
    };
    body.extend([health, u8::from(changes.is_none())]);

    match changes {
        Some(changes) => {
            for change in changes {
                change.encode_to(&mut body);
            }
        }
        None => {
            for change in state.table.snapshot() {
                change.encode_to(&mut body);
            }
        }
    }

    let length = body.len() as u32;
    [&checksum(length, &body).to_le_bytes()[..], &length.to_le_bytes(), &body].concat()
}

fn checksum(length: u32, body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&length.to_le_bytes());
    hasher.update(body);
    hasher.finalize()
}

/// Decodes a whole file.
pub(super) fn decode(file: &[u8], owner: u64) -> Result<Log, LoadError> {
    if let Some(version) = decode_version(file)
        && version > VERSION
    {
        return Err(LoadError::Newer { version });
    }
    let (written_by, last_record_start, end) = decode_header(file).ok_or(LoadError::Damaged)?;
    if written_by != owner {
        return Err(LoadError::Foreign);
    }

    let mut log = Log { end: LOG_START, ..Log::default() };
    while log.end < end {
        let mut rest = file.get(log.end..end.min(file.len())).unwrap_or_default();
        let Some(body) = take_record(&mut rest) else {
            let is_torn =
                log.end == last_record_start && has_unwritten_sector(file, last_record_start, end);
            return if is_torn { Ok(log) } else { Err(LoadError::Damaged) };
        };
        log.apply(body).ok_or(LoadError::Damaged)?;
        log.end = end.min(file.len()) - rest.len();
    }
    Ok(log)
}

/// Returns the format version, if the magic and the checksum around it are valid.
fn decode_version(file: &[u8]) -> Option<u32> {
    let mut rest = file.get(MAGIC.len()..)?;
    let version = u32::from_le_bytes(take(&mut rest)?);
    file.starts_with(&preamble(version)).then_some(version)
}

fn decode_header(file: &[u8]) -> Option<(u64, usize, usize)> {
    let mut rest = file.strip_prefix(&preamble(VERSION)[..])?;
    let owner = take_u64(&mut rest)?;
    let last_record_start = usize::try_from(take_u64(&mut rest)?).ok()?;
    let end = usize::try_from(take_u64(&mut rest)?).ok()?;

    // A file is renamed into place only after its first record is synced, so `last_record_start` is
    // always past the start of the log.
    if last_record_start <= LOG_START || last_record_start > end {
        return None;
    }
    // Encoding the header again verifies its checksum.
    if !file.starts_with(&header(owner, last_record_start, end)) {
        return None;
    }
    Some((owner, last_record_start, end))
}

/// Returns whether any sector, clipped to `start..end`, is all zeros or past the end of the file.
fn has_unwritten_sector(file: &[u8], start: usize, end: usize) -> bool {
    let Some(bytes) = file.get(start..end) else { return true };
    let (first, rest) = bytes.split_at((SECTOR - start % SECTOR).min(bytes.len()));
    core::iter::once(first).chain(rest.chunks(SECTOR)).any(is_zero)
}

pub(super) fn is_zero(bytes: &[u8]) -> bool {
    // Without an early exit this compiles to vector instructions.
    bytes.iter().fold(0, |all, byte| all | byte) == 0
}

/// Returns the body of the record at the front of `bytes` if its checksum is right, and advances
/// past it.
fn take_record<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let expected = u32::from_le_bytes(take(bytes)?);
    let length = u32::from_le_bytes(take(bytes)?);
    let body = bytes.split_off(..length as usize)?;
    (checksum(length, body) == expected).then_some(body)
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

fn take_u64(bytes: &mut &[u8]) -> Option<u64> {
    take(bytes).map(u64::from_le_bytes)
}

impl Log {
    fn apply(&mut self, mut body: &[u8]) -> Option<()> {
        let body = &mut body;
        self.nonce = take_u64(body)?;
        self.state.cluster = take_u64(body)?;
        self.state.version = TableVersion { term: take_u64(body)?, index: take_u64(body)? };
        let [health, is_snapshot] = take(body)?;
        self.state.health = *HEALTHS.get(usize::from(health))?;

        if is_snapshot != 0 {
            self.state.table = Table::default();
        }
        while !body.is_empty() {
            self.state.table.apply(&Change::decode_from(body)?);
        }
        Some(())
    }
}
