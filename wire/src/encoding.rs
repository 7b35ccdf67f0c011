//! The bincode configuration and helpers that all field encodings share.

use bincode::config::{Configuration, LittleEndian, Varint};
use bincode::enc::EncoderImpl;
use bincode::enc::write::SizeWriter;
use bincode::{Encode, config, error};

use crate::MAX_DATAGRAM;

/// The decoding limit passed to bincode, in bytes.
///
/// bincode counts each integer at its full width, up to eight times its encoded size, so no valid
/// datagram reaches this limit.
const LIMIT: usize = 8 * MAX_DATAGRAM;

type Config = Configuration<LittleEndian, Varint, config::Limit<LIMIT>>;

pub(crate) const CONFIG: Config = config::standard().with_limit::<LIMIT>();

// Custom bincode errors can only carry a string. The codec maps these back to its own errors.
pub(crate) const BAD_BULLETIN: &str = "bad bulletin";
pub(crate) const BAD_LABELS: &str = "bad labels";
pub(crate) const BAD_NAME: &str = "bad node name";
pub(crate) const TOO_MANY_UPDATES: &str = "too many updates";
pub(crate) const BAD_FLAG: &str = "bad piggyback flag";
pub(crate) const BAD_VOTERS: &str = "bad voter set";

/// Returns the encoded length of `value` in bytes, or `usize::MAX` if it cannot be encoded.
pub(crate) fn encoded_len(value: &impl Encode) -> usize {
    measure(|encoder| value.encode(encoder))
}

/// Returns the number of bytes that `write` produces, or `usize::MAX` if it fails.
pub(crate) fn measure(
    write: impl FnOnce(&mut EncoderImpl<SizeWriter, Config>) -> Result<(), error::EncodeError>,
) -> usize {
    let mut encoder = EncoderImpl::new(SizeWriter::default(), CONFIG);
    write(&mut encoder).map_or(usize::MAX, |()| encoder.into_writer().bytes_written)
}
