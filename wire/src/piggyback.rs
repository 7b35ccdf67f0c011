//! Encodes the data that is piggybacked on membership messages: the leader's beacon and member
//! updates.
//!
//! Pings are frequent and usually carry nothing, so a single descriptor byte says what follows:
//!
//! - Bit 7: in a ping, the sender wants a beacon; in an ack, the voter's status ([`VoterNotice`])
//!   comes last.
//! - Bit 6: a beacon follows.
//! - Bits 0 to 5: the number of updates, at most [`MAX_UPDATES`].
//!
//! # Invariants
//!
//! 1. Flags that do not apply to the message kind are rejected, because re-encoding would lose
//!    them.
//! 2. At most [`MAX_UPDATES`] updates are allocated, whatever the descriptor claims.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use crate::encoding::{BAD_FLAG, TOO_MANY_UPDATES};
use crate::message::MAX_ROW;
use crate::update::MAX_UPDATES;
use crate::{Ack, Beacon, Gossip, Ping, PingReq, Reachability, Update, Updates, VoterNotice};

/// Means "wants a beacon" in a ping and "a [`VoterNotice`] follows" in an ack.
const KIND_FLAG: u8 = 0b1000_0000;
const BEACON_FLAG: u8 = 0b0100_0000;
/// The mask for the number of updates.
const COUNT_MASK: u8 = 0b0011_1111;

struct Piggyback {
    kind_flag: bool,
    beacon: Option<Beacon>,
    updates: Updates,
}

fn encode<E: Encoder>(
    encoder: &mut E,
    kind_flag: bool,
    beacon: Option<&Beacon>,
    updates: &[Update],
) -> Result<(), EncodeError> {
    if updates.len() > MAX_UPDATES {
        return Err(EncodeError::Other(TOO_MANY_UPDATES));
    }

    let mut descriptor = updates.len() as u8;
    if kind_flag {
        descriptor |= KIND_FLAG;
    }
    if beacon.is_some() {
        descriptor |= BEACON_FLAG;
    }

    descriptor.encode(encoder)?;
    if let Some(beacon) = beacon {
        beacon.encode(encoder)?;
    }
    updates.iter().try_for_each(|update| update.encode(encoder))
}

/// Decodes the piggybacked data. `flags` are the descriptor bits that the message kind allows.
fn decode<D: Decoder>(decoder: &mut D, flags: u8) -> Result<Piggyback, DecodeError> {
    let descriptor = u8::decode(decoder)?;
    if descriptor & !COUNT_MASK & !flags != 0 {
        return Err(DecodeError::Other(BAD_FLAG));
    }

    let count = usize::from(descriptor & COUNT_MASK);
    if count > MAX_UPDATES {
        return Err(DecodeError::Other(TOO_MANY_UPDATES));
    }

    let beacon = if descriptor & BEACON_FLAG == 0 { None } else { Some(Beacon::decode(decoder)?) };
    let mut updates = Updates::with_capacity(count);
    for _ in 0..count {
        updates.push(Update::decode(decoder)?);
    }
    Ok(Piggyback { kind_flag: descriptor & KIND_FLAG != 0, beacon, updates })
}

impl Encode for Ping {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.request_id.encode(encoder)?;
        self.digest.to_le_bytes().encode(encoder)?;
        encode(encoder, self.wants_beacon, self.beacon.as_ref(), &self.updates)
    }
}

impl<Context> Decode<Context> for Ping {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let request_id = u32::decode(decoder)?;
        let digest = u32::from_le_bytes(Decode::decode(decoder)?);
        let Piggyback { kind_flag: wants_beacon, beacon, updates } =
            decode(decoder, KIND_FLAG | BEACON_FLAG)?;
        Ok(Self { request_id, digest, wants_beacon, beacon, updates })
    }
}

impl Encode for Ack {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.request_id.encode(encoder)?;
        self.digest.to_le_bytes().encode(encoder)?;
        encode(encoder, self.notice.is_some(), self.beacon.as_ref(), &self.updates)?;
        self.notice.iter().try_for_each(|notice| notice.encode(encoder))
    }
}

impl<Context> Decode<Context> for Ack {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let request_id = u32::decode(decoder)?;
        let digest = u32::from_le_bytes(Decode::decode(decoder)?);
        let Piggyback { kind_flag, beacon, updates } = decode(decoder, KIND_FLAG | BEACON_FLAG)?;
        let notice = if kind_flag { Some(Box::new(VoterNotice::decode(decoder)?)) } else { None };
        Ok(Self { request_id, digest, beacon, updates, notice })
    }
}

impl Encode for PingReq {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.request_id.encode(encoder)?;
        self.target.encode(encoder)?;
        self.address.encode(encoder)?;
        self.nack_after_ms.encode(encoder)?;
        encode(encoder, false, None, &self.updates)
    }
}

impl<Context> Decode<Context> for PingReq {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Ok(Self {
            request_id: Decode::decode(decoder)?,
            target: Decode::decode(decoder)?,
            address: Decode::decode(decoder)?,
            nack_after_ms: Decode::decode(decoder)?,
            updates: decode(decoder, 0)?.updates,
        })
    }
}

impl Encode for Gossip {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        encode(encoder, false, self.beacon.as_ref(), &self.updates)
    }
}

impl<Context> Decode<Context> for Gossip {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let Piggyback { beacon, updates, .. } = decode(decoder, BEACON_FLAG)?;
        Ok(Self { beacon, updates })
    }
}

impl Encode for Reachability {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        if self.row.len() > MAX_ROW {
            return Err(EncodeError::Other("the reachability row has too many voters"));
        }
        self.version.encode(encoder)?;
        (self.row.len() as u8).encode(encoder)?;
        self.row.iter().try_for_each(|link| link.encode(encoder))
    }
}

impl<Context> Decode<Context> for Reachability {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let version = Decode::decode(decoder)?;
        let count = usize::from(u8::decode(decoder)?);
        if count > MAX_ROW {
            return Err(DecodeError::Other(TOO_MANY_UPDATES));
        }
        let row = (0..count).map(|_| u8::decode(decoder)).collect::<Result<_, _>>()?;
        Ok(Self { version, row })
    }
}
