//! The format of `votes`: two slots, written in turn.
//!
//! A write can be torn by a power failure. So it never goes to the slot with the newest record,
//! only to the other one. The slots are 4,096 bytes apart, so that no sector of any disk has bytes
//! of both.
//!
//! | bytes | field |
//! |---|---|
//! | 0..8 | `RRVOTES` and a zero |
//! | 8..12 | format version, 1 |
//! | 12..20 | slot sequence: the higher of two valid slots counts |
//! | 20..36 | sequence and nonce of the last process start |
//! | 36 | flags: 1 there is a record, 2 drained, 4 taken out of the voters by an operator |
//! | 37..101 | voted for: length and name, length 0 for none |
//! | 101..117 | term, nonce |
//! | 117..125 | longest lease, nanoseconds |
//! | 125..137 | the voter set: term and version |
//! | 137, 138 | how many voters there are, and how many there should be |
//! | 139..203 | who joins or leaves next: length and name, length 0 for none |
//! | 203..1013 | room for nine voters: name, number of the vote store, IPv6 address and port |
//! | 1013..1077 | Unix time of the last eight starts after a crash, newest first, 0 for none |
//! | 1077..1085 | FNV-1a hash of the name of the node that owns the store |
//! | 1085..1093 | the number of the store: random; redrawn when the node joins or leaves the voters |
//! | 1093..1101 | the cluster of the voter set |
//! | 1532..1536 | CRC32 of all before it |
//!
//! All numbers are little endian; what is not named is zero and reserved. Magic and version are the
//! same in every version, and are read before anything else, the checksum included: where that is
//! depends on the version. The first release wrote other slots as version 1: see `first_release.rs`.
//!
//! 1. A write never touches the slot that is known to be on stable storage. After a failed write or
//!    fdatasync the page cache may show what the disk does not have, so the same slot is written
//!    again, never the other one.
//! 2. A slot without a valid checksum does not exist.

use core::time::Duration;
use ringrift_wire::{Boot, MAX_VOTERS, Voter, VoterSet, VoterSetId};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use super::fields::{Reader, Writer, has_valid_checksum};
use super::{UncleanStarts, first_release};
use ringrift_proto::election::record::VoteRecord;

/// Length of a slot in bytes.
pub(super) const SLOT: usize = 1_536;
/// Distance of the slots in bytes.
pub(super) const STRIDE: usize = 4_096;
/// Length of the file in bytes.
pub(super) const FILE: usize = 2 * STRIDE;

const MAGIC: &[u8; 8] = b"RRVOTES\0";
/// The version of the first slots.
pub(super) const OLDEST: u32 = 1;
/// The version that this program writes once all voters read it, and the highest that it reads. It is
/// that of the formats ([`ringrift_wire::VERSION`]) in which slots have changed last.
const VERSION: u32 = if cfg!(feature = "next-version") { 2 } else { OLDEST };
/// What a slot of version 2 has behind its last field, until there is something to say there.
const TRIAL: u64 = 0x7269_6e67_7269_6674;

const HAS_RECORD: u8 = 1;
const DRAINED: u8 = 2;
const REMOVED: u8 = 4;

/// The content of a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Slot {
    /// The version that it is written in. It never falls: what only the later one has would be lost.
    pub(super) version: u32,
    /// The higher one of two slots counts.
    pub(super) sequence: u64,
    /// The last process start: datagrams of earlier processes are recognised by it.
    pub(super) boot: Boot,
    /// What the voter must not forget; `None` until there is something.
    pub(super) record: Option<VoteRecord>,
    /// The last starts after a crash: a voter that crashes often ranks lower.
    pub(super) unclean: UncleanStarts,
    /// The hash of the name of the node: another node refuses the file.
    pub(super) owner: u64,
    /// The number of the store: with a new one, a voter that has lost its disk is taken in anew.
    /// 0 in a slot of the first release, which had no such numbers.
    pub(super) store: u64,
}

impl Slot {
    /// Lets it be written in the newest version that belongs to these formats.
    pub(super) fn raise_version(&mut self, formats: u8) {
        if u32::from(formats) >= VERSION {
            self.version = VERSION;
        }
    }

    /// Gives a slot of the first release what it lacks. Returns whether it is one.
    pub(super) const fn complete(&mut self, owner: u64, store: u64) -> bool {
        let is_of_first_release = self.store == 0;
        if is_of_first_release {
            self.store = store;
            self.owner = if self.owner == 0 { owner } else { self.owner };
        }
        is_of_first_release
    }
}

/// Length of a voter in bytes.
const VOTER: usize = 90;
/// Length of a record in bytes, without the flags before it.
const RECORD: usize = 88 + 78 + MAX_VOTERS * VOTER;

pub(super) fn encode(slot: &Slot) -> [u8; SLOT] {
    let mut bytes = [0; SLOT];
    let mut to = Writer::new(&mut bytes);
    to.bytes(MAGIC);
    to.u32(slot.version);
    to.u64(slot.sequence);
    to.u64(slot.boot.sequence);
    to.u64(slot.boot.nonce);
    if let Some(record) = &slot.record {
        let flag = |is_set: bool, flag| if is_set { flag } else { 0 };
        to.u8(HAS_RECORD | flag(record.drained, DRAINED) | flag(record.removed, REMOVED));
        to.name(record.voted_for);
        to.u64(record.term);
        to.u64(record.nonce);
        to.u64(u64::try_from(record.longest_lease.as_nanos()).unwrap_or(u64::MAX));
        voters(&mut to, &record.voters);
    } else {
        to.u8(0);
        to.bytes(&[0; RECORD]);
    }
    for start in slot.unclean {
        to.u64(start);
    }
    to.u64(slot.owner);
    to.u64(slot.store);
    to.u64(slot.record.as_ref().map_or(0, |record| record.voters.cluster));
    if slot.version > OLDEST {
        to.u64(TRIAL);
    }
    to.write_checksum();
    bytes
}

fn voters(to: &mut Writer<'_>, set: &VoterSet) {
    to.u64(set.id.term);
    to.u32(set.id.version);
    to.u8(u8::try_from(set.len()).unwrap_or(u8::MAX));
    to.u8(set.wanted);
    to.name(set.next);
    for voter in set.voters() {
        to.name(Some(voter.id));
        to.u64(voter.store);
        to.address(voter.address);
    }
    for _ in set.len()..MAX_VOTERS {
        to.bytes(&[0; VOTER]);
    }
}

/// Decodes a slot, which may be followed by others; `None` if it was never written, or is torn or
/// damaged.
///
/// # Errors
/// The format version of a later program.
pub(super) fn decode(bytes: &[u8]) -> Result<Option<Slot>, u32> {
    let mut from = Reader(bytes);
    if from.bytes() != Some(*MAGIC) {
        return Ok(None);
    }
    let version = match from.u32() {
        Some(version @ OLDEST..=VERSION) => version,
        Some(newer) if newer > VERSION => return Err(newer),
        _ => return Ok(None),
    };
    let slot = bytes.get(..SLOT).filter(|slot| has_valid_checksum(slot));
    let slot = slot.and_then(|_| fields(version, &mut from));
    Ok(slot.or_else(|| first_release::decode(bytes)))
}

fn fields(version: u32, from: &mut Reader<'_>) -> Option<Slot> {
    let sequence = from.u64()?;
    let boot = Boot { sequence: from.u64()?, nonce: from.u64()? };
    let flags = from.u8()?;
    let mut record = if flags & HAS_RECORD == 0 {
        from.bytes::<RECORD>()?;
        None
    } else {
        Some(VoteRecord {
            voted_for: from.name()?,
            term: from.u64()?,
            nonce: from.u64()?,
            longest_lease: Duration::from_nanos(from.u64()?),
            voters: Arc::new(read_voters(from)?),
            drained: flags & DRAINED != 0,
            removed: flags & REMOVED != 0,
        })
    };
    let mut unclean = UncleanStarts::default();
    for start in &mut unclean {
        *start = from.u64()?;
    }
    let owner = from.u64()?;
    let store = from.u64()?;
    let cluster = from.u64()?;
    if let Some(record) = &mut record {
        Arc::make_mut(&mut record.voters).cluster = cluster;
    }
    if version > OLDEST && from.u64()? != TRIAL {
        return None;
    }
    Some(Slot { version, sequence, boot, record, owner, unclean, store })
}

fn read_voters(from: &mut Reader<'_>) -> Option<VoterSet> {
    let id = VoterSetId { term: from.u64()?, version: from.u32()? };
    let (count, wanted, next) = (usize::from(from.u8()?), from.u8()?, from.name()?);
    let mut voters = Vec::new();
    for at in 0..MAX_VOTERS {
        if at < count {
            let (id, store) = (from.name()??, from.u64()?);
            voters.push(Voter { id, store, address: from.address()? });
        } else {
            from.bytes::<VOTER>()?;
        }
    }
    let mut set = VoterSet::new(id, voters);
    (set.wanted, set.next) = (wanted, next);
    (set.len() == count).then_some(set)
}

/// The file of the slots; a trait, so that tests can make it fail.
pub(super) trait Medium: Send {
    /// Writes at this offset, and returns when the bytes are on stable storage.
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
    safe: u64,
    newest: Slot,
}

impl<M: Medium> Slots<M> {
    /// Two slots, of which the one with index `safe` contains `newest`, and is on stable storage.
    pub(super) const fn new(medium: M, safe: u64, newest: Slot) -> Self {
        Self { medium, safe, newest }
    }

    #[cfg(test)]
    pub(super) fn into_medium(self) -> M {
        self.medium
    }

    /// The newest slot on stable storage.
    pub(super) const fn newest(&self) -> &Slot {
        &self.newest
    }

    /// Writes the newest slot again, by the bytes that were read. If the last fdatasync of the process
    /// before has failed, they may be only in the page cache. The same bytes over themselves cannot be
    /// torn.
    pub(super) fn rewrite(&mut self, as_read: &[u8]) -> io::Result<()> {
        self.medium.write(self.safe * STRIDE as u64, as_read)
    }

    /// Writes a changed copy of the newest slot in place of the older one.
    ///
    /// # Errors
    /// It is not known to be on stable storage; the newest slot is what it was.
    pub(super) fn write(&mut self, change: impl FnOnce(&mut Slot)) -> io::Result<()> {
        let mut next = self.newest.clone();
        change(&mut next);
        next.sequence = self.newest.sequence.saturating_add(1);
        let other = 1 - self.safe;
        self.medium.write(other * STRIDE as u64, &encode(&next))?;
        self.safe = other;
        self.newest = next;
        Ok(())
    }
}

/// Finds the newest valid slot in the content of a file, and its index.
///
/// # Errors
/// The version of a slot that is newer than this program.
pub(super) fn newest(content: &[u8]) -> Result<Option<(u64, Slot)>, u32> {
    let mut newest: Option<(u64, Slot)> = None;
    for index in 0..2_u8 {
        let at = usize::from(index) * STRIDE;
        if let Some(slot) = decode(content.get(at..).unwrap_or_default())?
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
        (set.wanted, set.next) = (3, Some("c".parse().unwrap()));
        set
    }

    fn slot(sequence: u64) -> Slot {
        Slot {
            version: OLDEST,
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
            unclean: [9, 8, 7, 6, 5, 4, 3, 2],
            store: 0x99aa_bbcc_ddee_ff00,
        }
    }

    /// The content of a file, in memory.
    struct Memory(Vec<u8>);

    impl Medium for Memory {
        fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
            let at = usize::try_from(offset).unwrap();
            self.0[at..at + bytes.len()].copy_from_slice(bytes);
            Ok(())
        }
    }

    /// Takes the bytes, then says that they are not stable.
    struct Failing {
        offsets: Vec<u64>,
        failures: u32,
    }

    impl Medium for Failing {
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
    fn every_field_comes_back() {
        let bare = Slot {
            record: slot(1).record.map(|record| VoteRecord { voted_for: None, ..record }),
            ..slot(1)
        };
        for slot in [slot(1), bare, Slot { record: None, ..slot(2) }] {
            assert_eq!(decode(&encode(&slot)), Ok(Some(slot)));
        }
    }

    #[test]
    fn the_layout_is_the_documented_one() {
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
    fn a_slot_with_any_byte_changed_is_nothing_but_for_its_version() {
        for at in 0..SLOT {
            let mut bytes = encode(&slot(1));
            bytes[at] ^= 0x10;
            let is_version = (8..12).contains(&at);
            assert_eq!(decode(&bytes).is_err(), is_version, "byte {at}");
            assert!(is_version || decode(&bytes) == Ok(None), "byte {at}");
        }
    }

    #[test]
    fn a_write_torn_at_any_byte_leaves_the_older_slot() {
        let mut slots = Slots::new(Memory(vec![0; FILE]), 1, slot(0));
        slots.write(|next| *next = slot(1)).unwrap();
        slots.write(|next| *next = slot(2)).unwrap();
        let before = slots.medium.0.clone();
        slots.write(|next| *next = slot(3)).unwrap();
        let after = slots.medium.0;
        assert_eq!(newest(&before), Ok(Some((1, slot(2)))));
        assert_eq!(newest(&after), Ok(Some((0, slot(3)))));
        for cut in 0..SLOT {
            // From the front and from the back: sectors arrive in any order.
            for torn in [
                [&after[..cut], &before[cut..]].concat(),
                [&before[..SLOT - cut], &after[SLOT - cut..]].concat(),
            ] {
                let left = if torn == after { (0, slot(3)) } else { (1, slot(2)) };
                assert_eq!(newest(&torn), Ok(Some(left)), "torn at byte {cut}");
            }
        }
    }

    /// Whatever else a later version changes, such as the length and the place of the checksum.
    #[test]
    fn a_later_version_is_named_and_not_read() {
        let mut later = vec![0x5a; STRIDE];
        later[..12].copy_from_slice(b"RRVOTES\0\x02\0\0\0");
        assert_eq!(decode(&later), Err(2));
        let mut file = vec![0; FILE];
        file[..SLOT].copy_from_slice(&encode(&slot(9)));
        file[STRIDE..].copy_from_slice(&later);
        assert_eq!(newest(&file), Err(2));
    }

    #[test]
    fn a_failed_write_is_repeated_in_its_own_slot_and_never_over_the_safe_one() {
        let mut slots = Slots::new(Failing { offsets: Vec::new(), failures: 2 }, 0, slot(1));
        assert!(slots.write(|next| *next = slot(2)).is_err());
        assert!(slots.write(|next| *next = slot(3)).is_err());
        assert_eq!(slots.newest(), &slot(1));
        slots.write(|next| *next = slot(3)).unwrap();
        assert_eq!(slots.newest().record, slot(3).record);
        slots.write(|next| *next = slot(4)).unwrap();
        assert_eq!(slots.medium.offsets, [STRIDE as u64, STRIDE as u64, STRIDE as u64, 0]);
    }
}
