//! Encodes envelopes as datagrams and decodes them.
//!
//! All input is untrusted: a datagram is accepted only if it is exactly what this codec would have
//! written. The header is handled in `envelope`.
//!
//! # Invariants
//!
//! 1. Any input decodes either to an error or to an envelope that encodes to the same bytes.
//!    Comparing lengths is enough to check this: only bincode's integers have several encodings,
//!    these all differ in length, and the encoder writes the shortest.
//! 2. An encoded envelope decodes to the same envelope under the same cluster tag.
//! 3. A message that does not fit in a datagram is an error. It is never truncated.
//! 4. Decoding allocates at most [`MAX_UPDATES`] updates, one batch of table changes or one node's
//!    labels, and only after the checksum has been verified.

use bincode::de::read::{Reader, SliceReader};
use bincode::de::{Decoder, DecoderImpl};
use bincode::enc::write::SliceWriter;
use bincode::enc::{Encoder, EncoderImpl};
use bincode::{Decode, Encode, error};
use core::net::SocketAddr;

use crate::encoding::{
    BAD_BULLETIN, BAD_FLAG, BAD_LABELS, BAD_NAME, BAD_VOTERS, CONFIG, TOO_MANY_UPDATES, measure,
};
use crate::envelope::{HEADER_LEN, read_header, write_header};
use crate::kind::Kind;
use crate::update::MAX_UPDATES;
use crate::{
    Boot, DecodeError, EncodeError, Envelope, MAX_DATAGRAM, Message, NodeId, OLDEST_VERSION,
    Update, VERSION, VoterSet,
};

/// The placeholder field that follows the message in the trial format version 2.
const TRIAL_FIELD: u64 = 0x7269_6e67_7269_6674;

/// Encodes `envelope` into the front of `buffer` and returns the length of the datagram.
///
/// Uses the oldest format version, which every node can read.
///
/// # Errors
/// Fails if the message is too long, has a list that is, or contains an address that is only
/// valid on this machine. The contents of `buffer` are then unspecified.
pub fn encode(
    envelope: &Envelope,
    cluster_tag: u32,
    buffer: &mut [u8; MAX_DATAGRAM],
) -> Result<usize, EncodeError> {
    encode_as(OLDEST_VERSION, envelope, cluster_tag, buffer)
}

/// Like [`encode`], but in the given format version, from [`OLDEST_VERSION`] to [`VERSION`].
///
/// # Errors
/// See [`encode`].
pub fn encode_as(
    version: u8,
    envelope: &Envelope,
    cluster_tag: u32,
    buffer: &mut [u8; MAX_DATAGRAM],
) -> Result<usize, EncodeError> {
    validate(envelope)?;

    let writer = SliceWriter::new(&mut buffer[HEADER_LEN..]);
    let mut encoder = EncoderImpl::new(writer, CONFIG);
    let Envelope { sender, boot, message } = envelope;
    match write_payload(&mut encoder, version, *sender, *boot, message) {
        Ok(()) => {}
        Err(error::EncodeError::Other(reason)) => return Err(EncodeError::Invalid(reason)),
        // The buffer is full. bincode's other errors concern types that no message uses.
        Err(_) => return Err(EncodeError::TooLong),
    }

    let length = HEADER_LEN + encoder.into_writer().bytes_written();
    write_header(&mut buffer[..length], version, cluster_tag, boot.nonce);
    Ok(length)
}

/// Decodes a datagram of the cluster with the given tag.
///
/// # Errors
/// Returns the first error found. The header is checked in the order of [`DecodeError`]'s variants,
/// and the payload from front to back.
pub fn decode(datagram: &[u8], cluster_tag: u32) -> Result<Envelope, DecodeError> {
    let (version, nonce, payload) = read_header(datagram, cluster_tag)?;

    let mut decoder = DecoderImpl::new(SliceReader::new(payload), CONFIG, ());
    let sender = NodeId::decode(&mut decoder).map_err(classify)?;
    let sequence = u64::decode(&mut decoder).map_err(classify)?;
    let code = u8::decode(&mut decoder).map_err(classify)?;
    let kind = Kind::from_code(code).ok_or(DecodeError::UnknownKind(code))?;
    let message = Message::decode_body(kind, &mut decoder).map_err(classify)?;

    if version > 1 && u64::decode(&mut decoder).map_err(classify)? != TRIAL_FIELD {
        return Err(DecodeError::Choice);
    }
    if decoder.reader().peek_read(1).is_some() {
        return Err(DecodeError::Trailing);
    }

    let boot = Boot { sequence, nonce };
    if datagram_len(version, sender, boot, &message) != datagram.len() {
        return Err(DecodeError::NotMinimal);
    }
    Ok(Envelope { sender, boot, message })
}

impl Envelope {
    /// Returns the length of this envelope's datagram in the newest format version. The result
    /// exceeds [`MAX_DATAGRAM`] if the envelope cannot be encoded.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        datagram_len(VERSION, self.sender, self.boot, &self.message)
    }
}

impl Message {
    /// Returns the updates that this message carries.
    #[must_use]
    pub fn updates(&self) -> &[Update] {
        match self {
            Self::Ping(ping) => &ping.updates,
            Self::Ack(ack) => &ack.updates,
            Self::PingReq(request) => &request.updates,
            Self::Gossip(gossip) => &gossip.updates,
            Self::Nack(_)
            | Self::RelayedAck(_)
            | Self::Pull(_)
            | Self::PreVote(_)
            | Self::PreVoteReply(_)
            | Self::VoteRequest(_)
            | Self::VoteReply(_)
            | Self::Heartbeat(_)
            | Self::HeartbeatReply(_)
            | Self::Release(_)
            | Self::VoterSetRequest(_)
            | Self::VoterSetReply(_)
            | Self::ForwardedTrigger(_)
            | Self::TransferRequest(_)
            | Self::TransferReply(_)
            | Self::TimeoutNow(_)
            | Self::Conflict(_)
            | Self::Reachability(_)
            | Self::LockProbe(_)
            | Self::LockRequest(_)
            | Self::JobRequest(_)
            | Self::ServiceRequest(_)
            | Self::LockResponse(_)
            | Self::TableSync(_)
            | Self::MemberLabels(_)
            | Self::Bulletin(_) => &[],
        }
    }
}

fn datagram_len(version: u8, sender: NodeId, boot: Boot, message: &Message) -> usize {
    let payload = measure(|encoder| write_payload(encoder, version, sender, boot, message));
    payload.saturating_add(HEADER_LEN)
}

fn write_payload(
    encoder: &mut impl Encoder,
    version: u8,
    sender: NodeId,
    boot: Boot,
    message: &Message,
) -> Result<(), error::EncodeError> {
    sender.encode(encoder)?;
    boot.sequence.encode(encoder)?;
    (message.kind() as u8).encode(encoder)?;
    message.encode_body(encoder)?;
    if version > 1 { TRIAL_FIELD.encode(encoder) } else { Ok(()) }
}

/// Rejects an envelope that the format cannot represent.
fn validate(envelope: &Envelope) -> Result<(), EncodeError> {
    let message = &envelope.message;
    match message {
        Message::PingReq(request) => check_address(request.target, request.address)?,
        Message::Conflict(conflict) => check_address(envelope.sender, conflict.address)?,
        Message::Heartbeat(heartbeat) => check_voters(heartbeat.voters.as_deref())?,
        Message::VoterSetReply(reply) => check_voters(reply.voters.as_deref())?,
        _ => {}
    }
    let updates = message.updates();
    if updates.len() > MAX_UPDATES {
        return Err(EncodeError::TooManyUpdates(updates.len()));
    }
    updates.iter().try_for_each(|update| check_address(update.member, update.address))
}

fn check_voters(set: Option<&VoterSet>) -> Result<(), EncodeError> {
    let voters = set.map(VoterSet::voters).unwrap_or_default();
    voters.iter().try_for_each(|voter| check_address(voter.id, voter.address))
}

fn check_address(node: NodeId, address: SocketAddr) -> Result<(), EncodeError> {
    match address {
        SocketAddr::V6(v6) if v6.scope_id() != 0 || v6.flowinfo() != 0 => {
            Err(EncodeError::LocalAddress(node, address))
        }
        SocketAddr::V4(_) | SocketAddr::V6(_) => Ok(()),
    }
}

/// Maps a bincode error to a [`DecodeError`].
fn classify(error: error::DecodeError) -> DecodeError {
    match error {
        error::DecodeError::Other(BAD_NAME) => DecodeError::Name,
        error::DecodeError::Other(TOO_MANY_UPDATES) => DecodeError::TooManyUpdates,
        error::DecodeError::InvalidIntegerType { .. } => DecodeError::Number,
        error::DecodeError::Other(BAD_FLAG | BAD_VOTERS | BAD_BULLETIN | BAD_LABELS)
        | error::DecodeError::UnexpectedVariant { .. }
        | error::DecodeError::InvalidBooleanValue(_) => DecodeError::Choice,
        // The payload ended early. bincode's other errors concern types that no message uses.
        _ => DecodeError::Truncated,
    }
}
