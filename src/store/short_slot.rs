//! Decodes the 512-byte slots of the first 0.1.0 release, which have the same magic and version as
//! current ones, but a different layout.
//!
//! This layout is never written. The first start writes the other slot in the current layout, and
//! later starts use that one.
//!
//! | bytes | field |
//! |---|---|
//! | 0..36 | as in `slot.rs`: magic, version, slot sequence, last process start |
//! | 36..84 | the machine, kernel boot and file where it was written |
//! | 84 | flags: 1 has a record, 2 drained |
//! | 85..149 | voted for: length and name |
//! | 149..173 | term, nonce, longest lease |
//! | 173..181 | versions of the configured voter list |
//! | 181..245 | the last eight starts after a crash |
//! | 245..253 | hash of the owning node's name; 0 in early stores |
//! | 508..512 | CRC-32 of the preceding bytes |
//!
//! Three rules make the upgrade safe:
//!
//! 1. The slot has no voter set, because the first 0.1.0 release kept that in its configuration.
//!    The configured voters therefore bootstrap the cluster again once all of them have responded.
//! 2. By then every process of that release has exited, since a store is used by one process at a
//!    time. The promises made to those processes are therefore void, and neither they nor their
//!    durations are read.
//! 3. The stored term is kept, so the next leader's term is higher than all earlier ones.

use core::time::Duration;
use ringrift_proto::election::record::VoteRecord;
use ringrift_wire::Boot;

use super::fields::{Reader, has_valid_checksum};
use super::slot::{OLDEST_VERSION, Slot, UncleanStarts};

/// Length of a slot in bytes.
const SLOT_LEN: usize = 512;

/// Decodes the slot at the start of `bytes`. The caller has checked the magic and the version.
pub(super) fn decode(bytes: &[u8]) -> Option<Slot> {
    let bytes = bytes.get(..SLOT_LEN)?;
    if !has_valid_checksum(bytes) {
        return None;
    }

    let mut reader = Reader(bytes);
    reader.bytes::<12>()?;
    let sequence = reader.u64()?;
    let boot = Boot { sequence: reader.u64()?, nonce: reader.u64()? };
    reader.bytes::<48>()?;

    let flags = reader.u8()?;
    let voted_for = reader.name()?;
    let term = reader.u64()?;
    let nonce = reader.u64()?;
    reader.bytes::<16>()?;
    let record = VoteRecord {
        term,
        voted_for,
        nonce,
        drained: flags & 2 != 0,
        ..VoteRecord::new(Duration::ZERO)
    };
    let record = (flags & 1 != 0).then_some(record);

    let mut unclean = UncleanStarts::default();
    for start in &mut unclean {
        *start = reader.u64()?;
    }
    let owner = reader.u64()?;

    Some(Slot {
        version: OLDEST_VERSION,
        sequence,
        boot,
        record,
        owner,
        unclean_starts: unclean,
        store_id: 0,
    })
}
