//! Cluster metadata that nodes exchange in a [`Bulletin`]: digests of a node's settings, and the
//! nodes that operators have removed from the cluster.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use crate::encoding::BAD_BULLETIN;

/// The maximum number of configuration sections in a bulletin.
pub const MAX_SECTIONS: usize = 24;

/// The maximum number of removals that a cluster remembers, chosen so that they fit in one
/// datagram.
pub const MAX_REMOVALS: usize = 48;

/// An operator's latest decision about a node. At equal revisions the later variant wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum RemovalState {
    /// An earlier removal has been undone.
    Readmitted,
    /// Removed from the voters while it was running. It stays a member, but is not a standby.
    Demoted,
    /// Replaced, or removed while it was down. It is not a standby, and is not listed while it is
    /// unreachable.
    Decommissioned,
}

/// A last-writer-wins register for one node name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Removal {
    /// A Lamport clock shared by all removals.
    pub revision: u32,
    pub state: RemovalState,
    /// A hash of the name, since names can be too long for all of them to fit.
    pub name_hash: u64,
}

/// The state that two nodes exchange when their announced digests differ.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Bulletin {
    /// Asks the receiver for its own bulletin.
    pub wants_reply: bool,
    /// One digest per section of the sender's configuration; empty if it has no file.
    pub settings: Vec<u32>,
    pub removals: Vec<Removal>,
}

impl Encode for Bulletin {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.wants_reply.encode(encoder)?;
        encode_list(&self.settings, MAX_SECTIONS, encoder)?;
        encode_list(&self.removals, MAX_REMOVALS, encoder)
    }
}

impl<Context> Decode<Context> for Bulletin {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Ok(Self {
            wants_reply: Decode::decode(decoder)?,
            settings: decode_list(MAX_SECTIONS, decoder)?,
            removals: decode_list(MAX_REMOVALS, decoder)?,
        })
    }
}

fn encode_list<T: Encode, E: Encoder>(
    list: &[T],
    max: usize,
    encoder: &mut E,
) -> Result<(), EncodeError> {
    if list.len() > max {
        return Err(EncodeError::Other("a list in the bulletin is too long"));
    }
    (list.len() as u8).encode(encoder)?;
    list.iter().try_for_each(|item| item.encode(encoder))
}

fn decode_list<T: Decode<D::Context>, D: Decoder>(
    max: usize,
    decoder: &mut D,
) -> Result<Vec<T>, DecodeError> {
    let count = usize::from(u8::decode(decoder)?);
    if count > max {
        return Err(DecodeError::Other(BAD_BULLETIN));
    }
    (0..count).map(|_| T::decode(decoder)).collect()
}
