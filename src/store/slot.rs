//! The format of `votes`: two slots, written alternately.
//!
//! A power failure can tear a write, so the slot with the newest record is never overwritten. The
//! slots are 4,096 bytes apart, so that they never share a sector.
//!
//! | bytes | field |
//! |---|---|
//! | 0..8 | `RRVOTES` and a zero |
//! | 8..12 | format version: 2 while the leader's work is stopped, and otherwise 1 |
//! | 12..20 | sequence number; the valid slot with the higher one is current |
//! | 20..36 | sequence and nonce of the last process start |
//! | 36 | flags: 0x1 = record present, 0x2 = drained, 0x4 = removed from the voters by an operator, 0x8 = work stopped |
//! | 37..101 | voted for: length and name, length 0 for none |
//! | 101..117 | term, nonce |
//! | 117..125 | longest lease, nanoseconds |
//! | 125..137 | the voter set: term and version |
//! | 137, 138 | actual and target number of voters |
//! | 139..203 | the next voter to join or leave: length and name, length 0 for none |
//! | 203..1013 | up to nine voters: name, store ID, IPv6 address and port |
//! | 1013..1077 | Unix time of the last eight starts after a crash, newest first, 0 for none |
//! | 1077..1085 | FNV-1a hash of the name of the node that owns the store |
//! | 1085..1093 | store ID: random, and regenerated when the node joins or leaves the voters |
//! | 1093..1101 | cluster ID |
//! | 1101..1117 | if the work is stopped: the Unix times of the stop, and of when it is overdue |
//! | 1532..1536 | CRC-32 of the preceding bytes |
//!
//! Integers are little endian. Unlisted bytes are reserved and zero. The magic and the version have
//! the same position in every version, and are read first, because the position of the checksum
//! depends on the version. Version 0.1.0 was released twice, and the first release used a different
//! layout under version 1; see `short_slot.rs`.
//!
//! # Invariants
//!
//! 1. A write never touches the slot that is known to be on stable storage. After a failed write or
//!    fdatasync, the page cache may differ from the disk, so the same slot is written again.
//! 2. A slot without a valid checksum is ignored.
//! 3. A slot has the version that can hold a stop of the work only while the work is stopped.

use core::time::Duration;
use ringrift_proto::election::record::VoteRecord;
use ringrift_proto::time::nanos_u64;
use ringrift_wire::{Boot, MAX_VOTERS, Voter, VoterSet, VoterSetId, WorkStop};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use super::fields::{Reader, Writer, has_valid_checksum};
use super::short_slot;

/// The Unix times of the most recent starts after a crash, newest first. Unused entries are 0.
pub type UncleanStarts = [u64; 8];

/// Length of a slot in bytes.
pub(super) const SLOT_LEN: usize = 1_536;
/// Distance between the slots in bytes.
pub(super) const STRIDE: usize = 4_096;
/// Length of the file in bytes.
pub(super) const FILE_LEN: usize = 2 * STRIDE;

const MAGIC: &[u8; 8] = b"RRVOTES\0";
/// The oldest slot version.
pub(crate) const OLDEST_VERSION: u32 = 1;
/// The lowest version of a slot that records a stop of the work.
const WORK_STOP_VERSION: u32 = 2;
/// A test-only version, which is written once all voters support [`NEXT_FORMAT_VERSION`].
const NEXT_VERSION: u32 = 3;
/// The format version ([`ringrift_wire::VERSION`]) that introduces [`NEXT_VERSION`].
const NEXT_FORMAT_VERSION: u8 = 2;
/// The placeholder field that [`NEXT_VERSION`] appends.
const NEXT_PLACEHOLDER: u64 = 0x7269_6e67_7269_6674;
/// The newest supported slot version.
const VERSION: u32 = if cfg!(feature = "next-version") { NEXT_VERSION } else { WORK_STOP_VERSION };

const HAS_RECORD: u8 = 1;
const DRAINED: u8 = 2;
const REMOVED: u8 = 4;
const WORK_STOPPED: u8 = 8;

/// The content of a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Slot {
    /// The slot's format version while the work is not stopped. It never decreases, since newer
    /// fields would be lost.
    pub(crate) version: u32,
    /// The slot with the higher sequence number is current.
    pub(crate) sequence: u64,
    /// The boot ID of the latest process, used to reject datagrams from earlier ones.
    pub(crate) boot: Boot,
    /// The voter's durable state, or `None` if it has none yet.
    pub(crate) record: Option<VoteRecord>,
    /// Recent starts after a crash. A voter that crashes often ranks lower.
    pub(crate) unclean_starts: UncleanStarts,
    /// The hash of the owning node's name. Any other node refuses to open the file.
    pub(crate) owner: u64,
    /// The store ID. A voter that has lost its disk has a new one, and must be readmitted. It is 0
    /// in slots of the first 0.1.0 release, which had no store IDs.
    pub(crate) store_id: u64,
}

impl Slot {
    /// Upgrades the slot to the newest version that `format_version` allows.
    pub(super) fn raise_version(&mut self, format_version: u8) {
        if VERSION == NEXT_VERSION && format_version >= NEXT_FORMAT_VERSION {
            self.version = NEXT_VERSION;
        }
    }

    fn work_stop(&self) -> Option<WorkStop> {
        self.record.as_ref()?.voters.work_stop
    }

    /// Returns the version that is written to the disk (invariant 3).
    fn encoded_version(&self) -> u32 {
        if self.work_stop().is_some() { self.version.max(WORK_STOP_VERSION) } else { self.version }
    }

    /// Returns whether the first 0.1.0 release wrote this slot.
    pub(super) const fn is_from_first_release(&self) -> bool {
        self.store_id == 0
    }

    /// Returns whether the node whose name hashes to `owner` may use this slot.
    pub(super) const fn belongs_to(&self, owner: u64) -> bool {
        let has_no_owner = self.is_from_first_release() && self.owner == 0;
        has_no_owner || self.owner == owner
    }
}

/// Length of a voter in bytes.
const VOTER_LEN: usize = 90;
/// Length of a record in bytes, excluding the flags.
const RECORD_LEN: usize = 88 + 78 + MAX_VOTERS * VOTER_LEN;

pub(super) fn encode(slot: &Slot) -> [u8; SLOT_LEN] {
    let mut bytes = [0; SLOT_LEN];
    let mut writer = Writer::new(&mut bytes);
    writer.bytes(MAGIC);
    writer.u32(slot.encoded_version());
    writer.u64(slot.sequence);
    writer.u64(slot.boot.sequence);
    writer.u64(slot.boot.nonce);

    if let Some(record) = &slot.record {
        writer.u8(record_flags(record));
        writer.name(record.voted_for);
        writer.u64(record.term);
        writer.u64(record.nonce);
        writer.u64(nanos_u64(record.longest_lease));
        write_voters(&mut writer, &record.voters);
    } else {
        writer.u8(0);
        writer.bytes(&[0; RECORD_LEN]);
    }

    for start in slot.unclean_starts {
        writer.u64(start);
    }
    writer.u64(slot.owner);
    writer.u64(slot.store_id);
    writer.u64(slot.record.as_ref().map_or(0, |record| record.voters.cluster));
    if let Some(stop) = slot.work_stop() {
        writer.u64(stop.since_unix);
        writer.u64(stop.overdue_unix);
    }
    if slot.version == NEXT_VERSION {
        writer.u64(NEXT_PLACEHOLDER);
    }

    writer.write_checksum();
    bytes
}

fn record_flags(record: &VoteRecord) -> u8 {
    let mut flags = HAS_RECORD;
    if record.drained {
        flags |= DRAINED;
    }
    if record.removed {
        flags |= REMOVED;
    }
    if record.voters.work_stop.is_some() {
        flags |= WORK_STOPPED;
    }
    flags
}

fn write_voters(writer: &mut Writer<'_>, set: &VoterSet) {
    writer.u64(set.id.term);
    writer.u32(set.id.version);
    writer.u8(u8::try_from(set.len()).unwrap_or(u8::MAX));
    writer.u8(set.target_size);
    writer.name(set.next);

    for voter in set.voters() {
        writer.name(Some(voter.id));
        writer.u64(voter.store);
        writer.address(voter.address);
    }
    for _ in set.len()..MAX_VOTERS {
        writer.bytes(&[0; VOTER_LEN]);
    }
}

/// Decodes the slot at the start of `bytes`. Returns `None` if it is unwritten, torn or damaged.
///
/// # Errors
/// Returns the slot's version if it is newer than this binary supports.
pub(super) fn decode(bytes: &[u8]) -> Result<Option<Slot>, u32> {
    let mut reader = Reader(bytes);
    if reader.bytes() != Some(*MAGIC) {
        return Ok(None);
    }
    let version = match reader.u32() {
        Some(version @ OLDEST_VERSION..=VERSION) => version,
        Some(newer) if newer > VERSION => return Err(newer),
        _ => return Ok(None),
    };

    if bytes.get(..SLOT_LEN).is_some_and(has_valid_checksum)
        && let Some(slot) = read_fields(version, &mut reader)
    {
        return Ok(Some(slot));
    }
    // The first release used another layout under the same version.
    Ok(short_slot::decode(bytes))
}

fn read_fields(version: u32, reader: &mut Reader<'_>) -> Option<Slot> {
    let sequence = reader.u64()?;
    let boot = Boot { sequence: reader.u64()?, nonce: reader.u64()? };

    let flags = reader.u8()?;
    let mut record = if flags & HAS_RECORD == 0 {
        reader.bytes::<RECORD_LEN>()?;
        None
    } else {
        Some(VoteRecord {
            voted_for: reader.name()?,
            term: reader.u64()?,
            nonce: reader.u64()?,
            longest_lease: Duration::from_nanos(reader.u64()?),
            voters: Arc::new(read_voters(reader)?),
            drained: flags & DRAINED != 0,
            removed: flags & REMOVED != 0,
        })
    };

    let mut unclean = UncleanStarts::default();
    for start in &mut unclean {
        *start = reader.u64()?;
    }
    let owner = reader.u64()?;
    let store = reader.u64()?;
    let cluster = reader.u64()?;
    let mut work_stop = None;
    if flags & WORK_STOPPED != 0 {
        work_stop = Some(WorkStop { since_unix: reader.u64()?, overdue_unix: reader.u64()? });
    }
    if let Some(record) = &mut record {
        let voters = Arc::make_mut(&mut record.voters);
        voters.cluster = cluster;
        voters.work_stop = work_stop;
    }
    if version == NEXT_VERSION && reader.u64()? != NEXT_PLACEHOLDER {
        return None;
    }

    let version = if version == WORK_STOP_VERSION { OLDEST_VERSION } else { version };
    Some(Slot { version, sequence, boot, record, owner, unclean_starts: unclean, store_id: store })
}

fn read_voters(reader: &mut Reader<'_>) -> Option<VoterSet> {
    let id = VoterSetId { term: reader.u64()?, version: reader.u32()? };
    let count = usize::from(reader.u8()?);
    let target_size = reader.u8()?;
    let next = reader.name()?;

    let mut voters = Vec::new();
    for index in 0..MAX_VOTERS {
        if index < count {
            let id = reader.name()??;
            let store = reader.u64()?;
            voters.push(Voter { id, store, address: reader.address()? });
        } else {
            reader.bytes::<VOTER_LEN>()?;
        }
    }

    let mut set = VoterSet::new(id, voters);
    set.target_size = target_size;
    set.next = next;
    (set.len() == count).then_some(set)
}

/// The storage that holds the slots. It is a trait so that tests can inject failures.
pub(super) trait Medium: Send {
    /// Writes at `offset`, and returns once the bytes are on stable storage.
    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()>;
}

impl Medium for File {
    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, offset)?;
        self.sync_data()
    }
}

/// The slots of an open store.
pub(super) struct Slots<M> {
    medium: M,
    /// Index of the slot that is on stable storage.
    durable_index: u64,
    newest: Slot,
}

impl<M: Medium> Slots<M> {
    /// Wraps a medium whose slot at index `durable_index` contains `newest` and is on stable
    /// storage.
    pub(super) const fn new(medium: M, durable_index: u64, newest: Slot) -> Self {
        Self { medium, durable_index, newest }
    }

    #[cfg(test)]
    pub(super) fn into_medium(self) -> M {
        self.medium
    }

    /// Returns the newest slot on stable storage.
    pub(super) const fn newest(&self) -> &Slot {
        &self.newest
    }

    /// Rewrites the newest slot with the bytes that were read from it. If the previous process's
    /// last fdatasync failed, they may exist only in the page cache. Writing identical bytes cannot
    /// tear the slot.
    pub(super) fn rewrite(&mut self, raw_slot: &[u8]) -> io::Result<()> {
        self.medium.write(self.durable_index * STRIDE as u64, raw_slot)
    }

    /// Applies `change` to a copy of the newest slot, and writes it over the older slot.
    ///
    /// # Errors
    /// The write may not be durable. The newest slot is still valid.
    pub(super) fn write(&mut self, change: impl FnOnce(&mut Slot)) -> io::Result<()> {
        let previous_version = self.newest.encoded_version();
        let mut next = self.newest.clone();
        change(&mut next);
        self.replace_older(next)?;

        // An earlier release refuses the file if either slot has a version that it does not know.
        if self.newest.encoded_version() < previous_version {
            self.replace_older(self.newest.clone())?;
        }
        Ok(())
    }

    fn replace_older(&mut self, mut next: Slot) -> io::Result<()> {
        next.sequence = self.newest.sequence.saturating_add(1);

        let older_index = 1 - self.durable_index;
        self.medium.write(older_index * STRIDE as u64, &encode(&next))?;
        self.durable_index = older_index;
        self.newest = next;
        Ok(())
    }
}

/// Returns the index and contents of the newest valid slot in a file.
///
/// # Errors
/// Returns a slot's version if it is newer than this binary supports.
pub(super) fn newest(content: &[u8]) -> Result<Option<(u64, Slot)>, u32> {
    let mut newest: Option<(u64, Slot)> = None;
    for index in 0..2_u8 {
        let offset = usize::from(index) * STRIDE;
        if let Some(slot) = decode(content.get(offset..).unwrap_or_default())?
            && newest.as_ref().is_none_or(|(_, best)| best.sequence < slot.sequence)
        {
            newest = Some((u64::from(index), slot));
        }
    }
    Ok(newest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn some_voters() -> VoterSet {
        let voter = |name: &str, store, address: &str| Voter {
            id: name.parse().unwrap(),
            store,
            address: address.parse().unwrap(),
        };
        let (a, b) = (voter("a", 3, "10.0.0.1:8770"), voter("b", 4, "[fd7a::2]:8770"));
        let mut set = VoterSet::new(VoterSetId { term: 9, version: 3 }, [a, b]);
        (set.target_size, set.next) = (3, Some("c".parse().unwrap()));
        set
    }

    fn slot(sequence: u64) -> Slot {
        Slot {
            version: OLDEST_VERSION,
            sequence,
            boot: Boot { sequence: 1_790_000_000, nonce: 0x0102_0304_0506_0708 },
            record: Some(VoteRecord {
                term: 1_790_000_000 + sequence,
                voted_for: Some("hetzner-cpu1".parse().unwrap()),
                nonce: 5,
                longest_lease: Duration::from_millis(400),
                voters: Arc::new(some_voters()),
                drained: true,
                removed: true,
            }),
            owner: 0x1122_3344_5566_7788,
            unclean_starts: [9, 8, 7, 6, 5, 4, 3, 2],
            store_id: 0x99aa_bbcc_ddee_ff00,
        }
    }

    /// An in-memory file.
    struct MemoryMedium(Vec<u8>);

    impl Medium for MemoryMedium {
        fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
            let offset = usize::try_from(offset).unwrap();
            self.0[offset..offset + bytes.len()].copy_from_slice(bytes);
            Ok(())
        }
    }

    /// Records each write's offset, and fails the first `failures` writes.
    struct FailingMedium {
        offsets: Vec<u64>,
        failures: u32,
    }

    impl Medium for FailingMedium {
        fn write(&mut self, offset: u64, _: &[u8]) -> io::Result<()> {
            self.offsets.push(offset);
            if self.failures == 0 {
                return Ok(());
            }
            self.failures -= 1;
            Err(io::Error::other("injected"))
        }
    }

    #[test]
    fn round_trip() {
        let without_vote = Slot {
            record: slot(1).record.map(|record| VoteRecord { voted_for: None, ..record }),
            ..slot(1)
        };
        for slot in [slot(1), without_vote, Slot { record: None, ..slot(2) }] {
            assert_eq!(decode(&encode(&slot)), Ok(Some(slot)));
        }
    }

    #[test]
    fn layout_matches_documentation() {
        let bytes = encode(&slot(6));
        assert_eq!(bytes[..20], *b"RRVOTES\0\x01\0\0\0\x06\0\0\0\0\0\0\0");
        assert_eq!((bytes[36], bytes[37], &bytes[38..50]), (7, 12, b"hetzner-cpu1".as_slice()));
        assert_eq!(bytes[101..109], 1_790_000_006_u64.to_le_bytes());
        assert_eq!(bytes[125..139], [9, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 2, 3]);
        assert_eq!(bytes[139..141], [1, b'c']);
        assert_eq!(bytes[203..205], [1, b'a']);
        assert_eq!(bytes[267..275], 3_u64.to_le_bytes());
        assert_eq!(bytes[285..293], [0xff, 0xff, 10, 0, 0, 1, 0x42, 0x22]);
        assert_eq!(bytes[1013..1021], 9_u64.to_le_bytes());
        assert_eq!(bytes[1077..1085], 0x1122_3344_5566_7788_u64.to_le_bytes());
        assert_eq!(bytes[1085..1093], 0x99aa_bbcc_ddee_ff00_u64.to_le_bytes());
        assert!(bytes[1093..1532].iter().all(|&byte| byte == 0));
        let without_record = encode(&Slot { record: None, ..slot(6) });
        assert_eq!(without_record[1013..1532], bytes[1013..1532]);
    }

    #[test]
    fn corrupt_slot_is_ignored_unless_version_is_newer() {
        for offset in 0..SLOT_LEN {
            let mut bytes = encode(&slot(1));
            bytes[offset] ^= 0x10;
            let is_version = (8..12).contains(&offset);
            assert_eq!(decode(&bytes).is_err(), is_version, "byte {offset}");
            assert!(is_version || decode(&bytes) == Ok(None), "byte {offset}");
        }
    }

    #[test]
    fn torn_write_leaves_previous_slot() {
        let mut slots = Slots::new(MemoryMedium(vec![0; FILE_LEN]), 1, slot(0));
        slots.write(|next| *next = slot(1)).unwrap();
        slots.write(|next| *next = slot(2)).unwrap();
        let before = slots.medium.0.clone();
        slots.write(|next| *next = slot(3)).unwrap();
        let after = slots.medium.0;
        assert_eq!(newest(&before), Ok(Some((1, slot(2)))));
        assert_eq!(newest(&after), Ok(Some((0, slot(3)))));
        for cut in 0..SLOT_LEN {
            // Tear from both ends, since sectors can reach the disk in any order.
            for torn in [
                [&after[..cut], &before[cut..]].concat(),
                [&before[..SLOT_LEN - cut], &after[SLOT_LEN - cut..]].concat(),
            ] {
                let expected = if torn == after { (0, slot(3)) } else { (1, slot(2)) };
                assert_eq!(newest(&torn), Ok(Some(expected)), "torn at byte {cut}");
            }
        }
    }

    /// The version is recognized even if the length and the position of the checksum have changed.
    #[test]
    fn newer_version_is_reported() {
        let mut newer_slot = vec![0x5a; STRIDE];
        newer_slot[..12].copy_from_slice(b"RRVOTES\0\x04\0\0\0");
        assert_eq!(decode(&newer_slot), Err(4));
        let mut file = vec![0; FILE_LEN];
        file[..SLOT_LEN].copy_from_slice(&encode(&slot(9)));
        file[STRIDE..].copy_from_slice(&newer_slot);
        assert_eq!(newest(&file), Err(4));
    }

    #[test]
    fn version_is_raised_only_while_the_work_is_stopped() {
        let versions = |file: &[u8]| [file[8], file[STRIDE + 8]];
        let mut stopped = slot(1);
        let voters = Arc::make_mut(&mut stopped.record.as_mut().unwrap().voters);
        voters.work_stop = Some(WorkStop { since_unix: 5, overdue_unix: 6 });
        assert_eq!(decode(&encode(&stopped)), Ok(Some(stopped.clone())));

        let mut slots = Slots::new(MemoryMedium(vec![0; FILE_LEN]), 1, slot(0));
        slots.write(|next| *next = stopped).unwrap();
        slots.write(|next| next.boot.sequence += 1).unwrap();
        assert_eq!(versions(&slots.medium.0), [2, 2]);

        slots.write(|next| next.record = slot(2).record).unwrap();
        assert_eq!(versions(&slots.medium.0), [1, 1]);
        assert_eq!(newest(&slots.medium.0).unwrap().unwrap().1.record, slot(2).record);
    }

    #[test]
    fn failed_write_retries_the_same_slot() {
        let mut slots = Slots::new(FailingMedium { offsets: Vec::new(), failures: 2 }, 0, slot(1));
        assert!(slots.write(|next| *next = slot(2)).is_err());
        assert!(slots.write(|next| *next = slot(3)).is_err());
        assert_eq!(slots.newest(), &slot(1));
        slots.write(|next| *next = slot(3)).unwrap();
        assert_eq!(slots.newest().record, slot(3).record);
        slots.write(|next| *next = slot(4)).unwrap();
        assert_eq!(slots.medium.offsets, [STRIDE as u64, STRIDE as u64, STRIDE as u64, 0]);
    }
}
