//! Encoding and decoding errors.

use core::net::SocketAddr;

use crate::update::MAX_UPDATES;
use crate::{MAX_DATAGRAM, NodeId};

/// Generates [`DecodeError`] from a table of variants and their labels.
macro_rules! decode_errors {
    ($($(#[$attr:meta])* $variant:ident $(($field:ty))? $label:literal)+) => {
        /// The reason why a datagram is rejected. The variants are in the order of the checks.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
        pub enum DecodeError { $($(#[$attr])* $variant $(($field))?,)+ }

        impl DecodeError {
            /// Every variant, with any field set to 0.
            pub const ALL: [Self; [$($label),+].len()] = [$(Self::$variant $((<$field>::MIN))?),+];

            /// Returns the name used in logs and metric labels.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant { .. } => $label,)+ }
            }
        }
    };
}

decode_errors! {
    #[error("the datagram is shorter than its header")]
    TooShort "too_short"
    #[error("the datagram is longer than {MAX_DATAGRAM} bytes")]
    TooLong "too_long"
    #[error("not a ringrift-p2p datagram")]
    Magic "magic"
    #[error("the peer uses unsupported format version {0}")]
    Version(u8) "version"
    /// Holds the whole flags byte.
    #[error("the peer set unknown flags in {0:#010b}")]
    Flags(u8) "flags"
    #[error("the datagram is encrypted, but no key is configured")]
    Sealed "sealed"
    #[error("the datagram belongs to another cluster")]
    Cluster "cluster"
    #[error("the length field does not match the size of the datagram")]
    Length "length"
    #[error("the checksum does not match")]
    Checksum "checksum"
    /// A node name is empty, too long, or contains an invalid byte.
    #[error("the peer sent an invalid node name")]
    Name "name"
    #[error("the peer sent unknown message kind {0}")]
    UnknownKind(u8) "unknown_kind"
    #[error("the peer's message is truncated")]
    Truncated "truncated"
    #[error("the peer's message contains an unknown flag or enum value")]
    Choice "choice"
    #[error("the peer's message contains an integer that is too large for its field")]
    Number "number"
    #[error("the peer's message carries more than {MAX_UPDATES} updates")]
    TooManyUpdates "too_many_updates"
    #[error("the peer's message has trailing bytes")]
    Trailing "trailing"
    #[error("the peer's message contains an integer that is not minimally encoded")]
    NotMinimal "not_minimal"
    #[error("the datagram is not encrypted, but this node requires encryption")]
    Plaintext "plaintext"
    #[error("none of this node's keys decrypts the datagram")]
    Seal "seal"
    #[error("the encrypted datagram is a replay")]
    Replayed "replayed"
}

/// The reason why a message cannot be encoded. It always indicates a bug in the sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum EncodeError {
    #[error("the message is longer than {MAX_DATAGRAM} bytes")]
    TooLong,
    #[error("the message carries {0} updates; at most {MAX_UPDATES} are allowed")]
    TooManyUpdates(usize),
    /// The node's address has an IPv6 scope or flow label.
    #[error("the address {1} of {0} is only valid on this machine")]
    LocalAddress(NodeId, SocketAddr),
    /// A field exceeds a limit of the format.
    #[error("the message is invalid: {0}")]
    Invalid(&'static str),
}
