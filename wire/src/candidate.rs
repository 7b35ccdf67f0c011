//! What a client of a service reports about itself with each lock request.
//!
//! A *service* is a lock with virtual IPs, a health check, a claim or preferred machines. Its
//! clients are *candidates*.

use bincode::de::Decoder;
use bincode::de::read::Reader as _;
use bincode::enc::Encoder;
use bincode::enc::write::Writer as _;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use core::fmt;
use core::net::IpAddr;

use crate::LockRequest;
use crate::encoding::BAD_FLAG;

/// The maximum number of virtual IPs of one service.
pub const MAX_ADDRESSES: usize = 4;

/// The maximum length of a [`Reason`], in bytes.
const MAX_REASON: usize = 160;

/// A request to acquire, renew or release the lock of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct ServiceRequest {
    pub candidate: Candidate,
    pub request: LockRequest,
}

/// The options and the condition of a candidate when it sent a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Candidate {
    pub health: Health,
    /// Why the candidate is not healthy.
    pub reason: Reason,
    /// How long it has been healthy during this attempt.
    pub healthy_ms: u32,
    /// Its machine failed as the holder a short while ago, and no check can show that it has
    /// recovered.
    pub failed_recently: bool,
    /// The position of its machine among the preferred ones, if the service has a preference.
    pub preference: Option<u8>,
    pub has_program: bool,
    pub marks: Marks,
    pub addresses: Addresses,
    /// `None` if the client reports none.
    pub evidence: Option<Evidence>,
}

/// What the leader needs to tell whether a service is up, and how long it may take to come up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Evidence {
    pub stage: Stage,
    pub has_claim: bool,
    /// The candidate is [`Health::Failing`] only because its claim has failed.
    pub is_penalized: bool,
    /// How long its claim, or the first check of its program, may take.
    pub start_timeout_ms: u32,
    /// How long its program may take to stop in a handover.
    pub stop_timeout_ms: u32,
}

/// How far a candidate has come in providing the service. Its health is reported separately.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Stage {
    /// It has no grant that it could use.
    #[default]
    Waiting,
    /// Its addresses are not assigned.
    Assigning,
    /// Its program has not started, or has no verdict from its check yet.
    Starting,
    /// Its claim has not succeeded in this tenure.
    Claiming,
    Serving,
    /// Its program has been told to stop.
    Stopping,
}

/// The flags of a [`Candidate`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Marks {
    /// The candidate asks for the default TTL of a virtual IP, although it may have none.
    pub short_ttl: bool,
    /// The command that points an outside resource at the holder fails on this machine.
    pub claim_failing: bool,
}

// The marks share one byte with `has_program`.
const HAS_PROGRAM: u8 = 1;
const SHORT_TTL: u8 = 1 << 1;
const CLAIM_FAILING: u8 = 1 << 2;
const HAS_EVIDENCE: u8 = 1 << 3;

impl Encode for Candidate {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let flags = (u8::from(self.has_program) * HAS_PROGRAM)
            | (u8::from(self.marks.short_ttl) * SHORT_TTL)
            | (u8::from(self.marks.claim_failing) * CLAIM_FAILING)
            | (u8::from(self.evidence.is_some()) * HAS_EVIDENCE);
        let Self { health, reason, healthy_ms, failed_recently, preference, addresses, .. } = *self;
        (health, reason, healthy_ms, failed_recently, preference, flags, addresses)
            .encode(encoder)?;
        self.evidence.map_or(Ok(()), |evidence| evidence.encode(encoder))
    }
}

impl<Context> Decode<Context> for Candidate {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (health, reason, healthy_ms, failed_recently, preference) = Decode::decode(decoder)?;
        let flags = u8::decode(decoder)?;
        if flags & !(HAS_PROGRAM | SHORT_TTL | CLAIM_FAILING | HAS_EVIDENCE) != 0 {
            return Err(DecodeError::Other(BAD_FLAG));
        }

        Ok(Self {
            health,
            reason,
            healthy_ms,
            failed_recently,
            preference,
            has_program: flags & HAS_PROGRAM != 0,
            marks: Marks {
                short_ttl: flags & SHORT_TTL != 0,
                claim_failing: flags & CLAIM_FAILING != 0,
            },
            addresses: Addresses::decode(decoder)?,
            evidence: (flags & HAS_EVIDENCE != 0).then(|| Evidence::decode(decoder)).transpose()?,
        })
    }
}

bincode::impl_borrow_decode!(Candidate);

/// Whether a candidate can provide the service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Health {
    /// There is no health check, or it applies only to the holder.
    #[default]
    Unchecked,
    Passing,
    Failing,
    /// The machine cannot hold an address, for example because its link has no carrier.
    Unable,
}

impl Health {
    /// Returns whether the candidate counts as healthy.
    #[must_use]
    pub const fn is_healthy(self) -> bool {
        matches!(self, Self::Unchecked | Self::Passing)
    }

    /// Returns the name used in the HTTP API and metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Unchecked => "unchecked",
            Self::Passing => "passing",
            Self::Failing => "failing",
            Self::Unable => "unable",
        }
    }
}

/// The virtual IPs of a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Addresses([Slot; MAX_ADDRESSES]);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
enum Slot {
    #[default]
    Empty,
    Address(IpAddr),
    /// An address for which a waiter gets no reply on its link, or which the holder has removed.
    Unreachable(IpAddr),
    /// An address that the holder cannot keep assigned, because its renewals arrive too late.
    Lapsing(IpAddr),
}

impl Slot {
    const fn ip(self) -> Option<IpAddr> {
        match self {
            Self::Empty => None,
            Self::Address(ip) | Self::Unreachable(ip) | Self::Lapsing(ip) => Some(ip),
        }
    }
}

impl Addresses {
    /// Returns `None` if there are more than [`MAX_ADDRESSES`].
    #[must_use]
    pub fn new(addresses: &[IpAddr]) -> Option<Self> {
        let slot = |index| addresses.get(index).copied().map_or(Slot::Empty, Slot::Address);
        let slots = core::array::from_fn(slot);
        (addresses.len() <= MAX_ADDRESSES).then_some(Self(slots))
    }

    pub fn iter(&self) -> impl Iterator<Item = IpAddr> + use<> {
        self.0.into_iter().filter_map(Slot::ip)
    }

    /// Marks the addresses in `unreachable`, and clears the mark of the others.
    #[must_use]
    pub fn with_unreachable(self, unreachable: &[IpAddr]) -> Self {
        Self(self.0.map(|slot| match slot.ip() {
            Some(ip) if unreachable.contains(&ip) => Slot::Unreachable(ip),
            Some(ip) => Slot::Address(ip),
            None => Slot::Empty,
        }))
    }

    /// Returns the addresses for which the candidate gets no reply on its link.
    pub fn unreachable(&self) -> impl Iterator<Item = IpAddr> + use<> {
        self.0.into_iter().filter(|slot| matches!(slot, Slot::Unreachable(_))).filter_map(Slot::ip)
    }

    /// Marks the addresses as lapsing, except those that the holder has removed on purpose.
    #[must_use]
    pub fn marked_lapsing(self) -> Self {
        Self(self.0.map(|slot| match slot {
            Slot::Address(ip) => Slot::Lapsing(ip),
            other => other,
        }))
    }

    /// Returns whether the holder's renewals arrive too late to keep the addresses assigned.
    #[must_use]
    pub fn are_lapsing(&self) -> bool {
        self.0.iter().any(|slot| matches!(slot, Slot::Lapsing(_)))
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }
}

/// A short text from another machine, stored inline. It may contain control characters.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Reason {
    /// Zero-padded.
    bytes: [u8; MAX_REASON],
    len: u8,
}

impl Reason {
    /// Copies `text`, ending it with an ellipsis if it is too long.
    #[must_use]
    pub fn new(text: &str) -> Self {
        let (text, ellipsis) = match text.len() <= MAX_REASON {
            true => (text, ""),
            false => (&text[..text.floor_char_boundary(MAX_REASON - 3)], "..."),
        };
        let mut bytes = [0; MAX_REASON];
        for (slot, byte) in bytes.iter_mut().zip(text.bytes().chain(ellipsis.bytes())) {
            *slot = byte;
        }
        Self { bytes, len: (text.len() + ellipsis.len()) as u8 }
    }

    /// Returns the text, which is empty if a peer has sent invalid UTF-8.
    #[must_use]
    pub fn as_str(&self) -> &str {
        core::str::from_utf8(self.as_bytes()).unwrap_or_default()
    }

    fn as_bytes(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }
}

impl Default for Reason {
    fn default() -> Self {
        Self { bytes: [0; MAX_REASON], len: 0 }
    }
}

impl fmt::Debug for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

impl Encode for Reason {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.len.encode(encoder)?;
        encoder.writer().write(self.as_bytes())
    }
}

impl<Context> Decode<Context> for Reason {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let mut reason = Self { len: u8::decode(decoder)?, ..Self::default() };
        let text = reason.bytes.get_mut(..usize::from(reason.len));
        let text = text.ok_or(DecodeError::LimitExceeded)?;
        decoder.claim_bytes_read(text.len())?;
        decoder.reader().read(text)?;
        Ok(reason)
    }
}

bincode::impl_borrow_decode!(Reason);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encoding::CONFIG;

    #[test]
    fn long_reason_is_cut_between_characters() {
        assert_eq!(Reason::new(&"x".repeat(MAX_REASON)).as_str().len(), MAX_REASON);
        assert_eq!(Reason::new(&"é".repeat(100)).as_str(), format!("{}...", "é".repeat(78)));
    }

    #[test]
    fn overlong_reason_is_rejected() {
        let decode = |len: usize| {
            let bytes = [len as u8; 256];
            bincode::decode_from_slice::<Reason, _>(&bytes, CONFIG).is_ok()
        };
        assert!(decode(MAX_REASON) && !decode(MAX_REASON + 1));
    }
}
