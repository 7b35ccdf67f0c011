//! Labels: the key-value pairs with which a node describes itself, and the messages that carry them.

use bincode::de::Decoder;
use bincode::de::read::Reader as _;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::encoding::BAD_LABELS;
use crate::{Boot, Message, NodeId, RelayedAck};

/// The maximum number of labels of one node.
pub const MAX_LABELS: usize = 16;

/// The maximum total length of one node's keys and values, in bytes.
pub const MAX_LABEL_BYTES: usize = 512;

/// Marks a [`RelayedAck`] as a request for labels. No process has the boot sequence 0.
const REQUEST_MARKER: Boot = Boot { sequence: 0, nonce: 1 };

/// The reason why labels are invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LabelError {
    #[error(
        "invalid label key {0:?}: a key consists of ASCII letters, digits and '_', and does not \
         start with a digit"
    )]
    BadKey(String),
    #[error("the value of the label {0} contains a control character")]
    BadValue(String),
    #[error("the label {0} is given more than once")]
    Duplicate(String),
    #[error("there are {0} labels; at most {MAX_LABELS} are allowed")]
    TooMany(usize),
    #[error("the labels' keys and values total {0} bytes; at most {MAX_LABEL_BYTES} are allowed")]
    TooLong(usize),
}

/// The validated labels of one node. Cloning them is cheap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Labels(Arc<BTreeMap<String, String>>);

impl Labels {
    /// Validates pairs of keys and values.
    ///
    /// # Errors
    /// See [`LabelError`].
    pub fn new(
        pairs: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
    ) -> Result<Self, LabelError> {
        let mut labels = BTreeMap::new();
        let mut length = 0;
        for (key, value) in pairs {
            let key: String = key.into();
            let value: String = value.into();
            Self::check_key(&key)?;
            if value.contains(char::is_control) {
                return Err(LabelError::BadValue(key));
            }
            if labels.contains_key(&key) {
                return Err(LabelError::Duplicate(key));
            }

            length += key.len() + value.len();
            labels.insert(key, value);
        }

        if labels.len() > MAX_LABELS {
            return Err(LabelError::TooMany(labels.len()));
        }
        if length > MAX_LABEL_BYTES {
            return Err(LabelError::TooLong(length));
        }

        Ok(Self(Arc::new(labels)))
    }

    /// Checks that `key` is a valid Prometheus label name.
    ///
    /// # Errors
    /// Returns [`LabelError::BadKey`] if it is not.
    pub fn check_key(key: &str) -> Result<(), LabelError> {
        let is_valid = key.starts_with(|first: char| !first.is_ascii_digit())
            && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        if is_valid { Ok(()) } else { Err(LabelError::BadKey(key.to_owned())) }
    }

    #[must_use]
    pub fn as_map(&self) -> &BTreeMap<String, String> {
        &self.0
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Encode for Labels {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (self.0.len() as u8).encode(encoder)?;
        for (key, value) in self.as_map() {
            key.as_str().encode(encoder)?;
            value.as_str().encode(encoder)?;
        }
        Ok(())
    }
}

impl<Context> Decode<Context> for Labels {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let count = usize::from(u8::decode(decoder)?);
        if count > MAX_LABELS {
            return Err(DecodeError::Other(BAD_LABELS));
        }
        let mut pairs = Vec::with_capacity(count);
        for _ in 0..count {
            pairs.push((decode_text(decoder)?, decode_text(decoder)?));
        }
        // Any other order would not encode to the same bytes.
        if !pairs.is_sorted() {
            return Err(DecodeError::Other(BAD_LABELS));
        }
        Self::new(pairs).map_err(|_| DecodeError::Other(BAD_LABELS))
    }
}

bincode::impl_borrow_decode!(Labels);

fn decode_text<D: Decoder>(decoder: &mut D) -> Result<String, DecodeError> {
    let length = usize::from(u16::decode(decoder)?);
    if length > MAX_LABEL_BYTES {
        return Err(DecodeError::Other(BAD_LABELS));
    }
    decoder.claim_bytes_read(length)?;
    let mut bytes = vec![0; length];
    decoder.reader().read(&mut bytes)?;
    String::from_utf8(bytes).map_err(|_| DecodeError::Other(BAD_LABELS))
}

/// The labels of one process, which never change.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct MemberLabels {
    pub member: NodeId,
    pub boot: Boot,
    pub labels: Labels,
}

impl Message {
    /// Returns a request for the [`MemberLabels`] of `member`.
    ///
    /// It is encoded as a [`RelayedAck`] for a process that cannot exist.
    #[must_use]
    pub const fn label_request(member: NodeId) -> Self {
        Self::RelayedAck(RelayedAck { request_id: 0, target: member, boot: REQUEST_MARKER })
    }

    /// Returns the member whose labels are requested, if this is a [`Message::label_request`].
    #[must_use]
    pub fn as_label_request(&self) -> Option<NodeId> {
        match self {
            Self::RelayedAck(ack) if ack.boot == REQUEST_MARKER => Some(ack.target),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encoding::CONFIG;

    #[test]
    fn validates_keys_and_values() {
        assert!(Labels::new([("_Gpu0", "RTX 4090, <b>=é"), ("spot", "")]).is_ok());
        for key in ["", "0a", "a-b", "a.b", "é", "a b"] {
            assert_eq!(Labels::new([(key, "x")]), Err(LabelError::BadKey(key.into())));
        }
        for value in ["a\n", "\u{1b}[2J", "\u{9b}"] {
            assert_eq!(Labels::new([("a", value)]), Err(LabelError::BadValue("a".into())));
        }
        assert_eq!(Labels::new([("a", "1"), ("a", "2")]), Err(LabelError::Duplicate("a".into())));
    }

    #[test]
    fn enforces_limits() {
        let numbered = |count| Labels::new((0..count).map(|index| (format!("k{index}"), "")));
        assert!(numbered(16).is_ok());
        assert_eq!(numbered(17), Err(LabelError::TooMany(17)));
        assert!(Labels::new([("ab", "é".repeat(255))]).is_ok());
        assert_eq!(Labels::new([("abc", "é".repeat(255))]), Err(LabelError::TooLong(513)));
    }

    #[test]
    fn decodes_only_valid_sorted_labels() {
        let decode = |bytes: &[u8]| bincode::decode_from_slice::<Labels, _>(bytes, CONFIG);
        assert!(decode(b"\x02\x01a\x00\x01b\x00").is_ok());
        for (fault, bytes) in [
            ("unsorted", &b"\x02\x01b\x00\x01a\x00"[..]),
            ("duplicate", b"\x02\x01a\x00\x01a\x01x"),
            ("bad key", b"\x01\x01-\x00"),
            ("control character", b"\x01\x01a\x01\x1b"),
            ("not UTF-8", b"\x01\x01a\x01\xff"),
            ("too long", b"\x01\xfb\xff\xff"),
            ("too many", b"\x11"),
        ] {
            assert!(matches!(decode(bytes), Err(DecodeError::Other(BAD_LABELS))), "{fault}");
        }
    }
}
