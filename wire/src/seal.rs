//! Authenticated encryption of datagrams with a key that all nodes share.
//!
//! [`seal`] encrypts and [`open`] decrypts, using XChaCha20-Poly1305 (`draft-irtf-cfrg-xchacha-03`,
//! based on RFC 8439). This module is stateless: the caller must never reuse a counter, and must
//! reject replayed datagrams.
//!
//! # Invariants
//!
//! 1. A sealed datagram opens to the original bytes with the same key, and does not open with any
//!    other.
//! 2. A datagram with any modified bit is rejected. Its payload is not read until the tag has been
//!    verified.
//! 3. A key never appears in `Debug` output or in an error.

use chacha20poly1305::{AeadInOut, KeyInit, XChaCha20Poly1305, XNonce};
use core::fmt;
use core::ops::Range;
use core::str::FromStr;

use crate::envelope::{
    HEADER_LEN, PLAIN, SEALED, check_header, finish_header, header_without_checksum,
};
use crate::{DecodeError, EncodeError, MAX_DATAGRAM};

/// The number of bytes that sealing adds to a datagram: an 8-byte counter and a 16-byte tag.
pub const SEAL_LEN: usize = COUNTER_LEN + TAG_LEN;

const COUNTER_LEN: usize = 8;
const TAG_LEN: usize = 16;
/// The offset of the ciphertext.
const BODY_OFFSET: usize = HEADER_LEN + COUNTER_LEN;
/// The header's checksum. It covers the tag, so the tag is computed with this field set to zero.
const CHECKSUM: Range<usize> = 10..14;

/// A 256-bit secret that all nodes of a cluster share.
#[derive(Clone)]
pub struct Key(XChaCha20Poly1305);

impl Key {
    /// The length of a key in bytes.
    pub const LEN: usize = 32;

    /// Creates a key. The bytes should come from the operating system's random number generator.
    #[must_use]
    pub fn new(bytes: [u8; Self::LEN]) -> Self {
        Self(XChaCha20Poly1305::new(&bytes.into()))
    }

    /// Returns a public ID that reveals nothing about the key: the first four bytes of the tag of
    /// an empty plaintext, under a nonce that no datagram uses.
    #[must_use]
    pub fn id(&self) -> KeyId {
        let nonce = XNonce::from([0xff; 24]);
        let [a, b, c, d, ..] = self.encrypt(&nonce, b"id", &mut []);
        KeyId(u32::from_be_bytes([a, b, c, d]))
    }

    /// Derives the pre-shared key of Noise handshakes: the key stream under a nonce that nothing
    /// else uses. The cluster key itself is thus used by only one algorithm.
    #[must_use]
    pub fn handshake_key(&self) -> [u8; Self::LEN] {
        let mut derived = [0; Self::LEN];
        let nonce = XNonce::from(*b"ringrift noise handshake");
        self.encrypt(&nonce, b"", &mut derived);
        derived
    }

    /// Encrypts `body` in place, and returns the tag.
    fn encrypt(&self, nonce: &XNonce, associated: &[u8], body: &mut [u8]) -> [u8; TAG_LEN] {
        let tag = self.0.encrypt_inout_detached(nonce, associated, body.into());
        tag.expect("the cipher fails only on a plaintext of 256 GiB").into()
    }

    /// Decrypts `body` in place if the tag is valid, and returns whether it is.
    #[must_use]
    fn decrypt(
        &self,
        nonce: &XNonce,
        associated: &[u8],
        body: &mut [u8],
        tag: &[u8; TAG_LEN],
    ) -> bool {
        self.0.decrypt_inout_detached(nonce, associated, body.into(), tag.into()).is_ok()
    }
}

/// The domain separator for an encrypted blob that is not a datagram.
///
/// It forms the end of the nonce, so a blob of one kind cannot pass for another kind, or for a
/// datagram, whose nonces end in zeros.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlobKind {
    /// A command that one node forwards to another.
    Command,
    /// The reply to a forwarded command.
    Reply,
    /// An empty blob whose tag proves possession of an invitation.
    Invitation,
    /// An empty blob whose tag authenticates the answer to a path probe.
    PathAnswer,
}

impl BlobKind {
    const fn as_bytes(self) -> &'static [u8; 8] {
        match self {
            Self::Command => b"command ",
            Self::Reply => b"answer  ",
            Self::Invitation => b"invite  ",
            Self::PathAnswer => b"path    ",
        }
    }
}

impl Key {
    /// Encrypts a blob. `random` must be freshly generated for each call, unless the
    /// plaintext of this kind is always empty.
    #[must_use]
    pub fn seal_blob(&self, kind: BlobKind, random: [u8; 16], plaintext: &[u8]) -> Vec<u8> {
        let mut body = plaintext.to_vec();
        let tag = self.encrypt(&blob_nonce(kind, random), b"", &mut body);
        [&random[..], &body, &tag].concat()
    }

    /// Decrypts the output of [`Key::seal_blob`]. Returns `None` if it was modified, or was sealed
    /// with another key or kind.
    #[must_use]
    pub fn open_blob(&self, kind: BlobKind, sealed: &[u8]) -> Option<Vec<u8>> {
        let (random, rest) = sealed.split_first_chunk::<16>()?;
        let (body, tag) = rest.split_last_chunk()?;
        let mut body = body.to_vec();
        self.decrypt(&blob_nonce(kind, *random), b"", &mut body, tag).then_some(body)
    }
}

fn blob_nonce(kind: BlobKind, random: [u8; 16]) -> XNonce {
    let mut nonce = XNonce::default();
    nonce[..16].copy_from_slice(&random);
    nonce[16..].copy_from_slice(kind.as_bytes());
    nonce
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.id())
    }
}

/// The public ID of a key, displayed as eight hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId(pub u32);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

/// The error returned when parsing an invalid key. It does not contain the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a key is {} hexadecimal digits", Key::LEN * 2)]
pub struct BadKey;

impl FromStr for Key {
    type Err = BadKey;

    /// Parses 64 hexadecimal digits, as printed by `keygen`.
    fn from_str(text: &str) -> Result<Self, BadKey> {
        let mut bytes = [0; Self::LEN];
        hex::decode_to_slice(text, &mut bytes).map_err(|_| BadKey)?;
        Ok(Self::new(bytes))
    }
}

/// The result of opening a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decrypted {
    /// The length of the plaintext datagram, which has replaced the sealed one in the buffer.
    pub length: usize,
    pub counter: u64,
    /// The sender's boot nonce.
    pub nonce: u64,
    /// The index of the key that opened the datagram.
    pub key: usize,
}

/// Returns whether a datagram is flagged as encrypted.
#[must_use]
pub fn is_sealed(datagram: &[u8]) -> bool {
    datagram.get(3) == Some(&SEALED)
}

/// Returns the boot nonce and the counter of a sealed datagram, or `None` if it is not sealed or is
/// too short.
///
/// The values are not authenticated until the datagram is opened, but they allow a cheap check for
/// replays.
#[must_use]
pub fn peek_nonce_and_counter(datagram: &[u8]) -> Option<(u64, u64)> {
    let (header, rest) = datagram.split_first_chunk()?;
    let (counter, rest) = rest.split_first_chunk::<COUNTER_LEN>()?;
    let is_complete = is_sealed(datagram) && rest.len() >= TAG_LEN;
    is_complete.then(|| (boot_nonce(header), u64::from_le_bytes(*counter)))
}

/// Encrypts in place the `length`-byte datagram that [`crate::encode`] wrote to `buffer`. Returns
/// its new length.
///
/// `counter` must never be used twice with the same key and boot nonce.
///
/// # Errors
/// Returns [`EncodeError::TooLong`], leaving `buffer` unchanged, if there is no space for
/// [`SEAL_LEN`] more bytes.
pub fn seal(
    key: &Key,
    counter: u64,
    buffer: &mut [u8; MAX_DATAGRAM],
    length: usize,
) -> Result<usize, EncodeError> {
    let sealed = length.saturating_add(SEAL_LEN);
    if sealed > MAX_DATAGRAM || length < HEADER_LEN {
        return Err(EncodeError::TooLong);
    }

    buffer.copy_within(HEADER_LEN..length, BODY_OFFSET);
    buffer[HEADER_LEN..BODY_OFFSET].copy_from_slice(&counter.to_le_bytes());

    let datagram = &mut buffer[..sealed];
    let header = header_without_checksum(datagram, SEALED);
    let nonce = datagram_nonce(boot_nonce(&header), counter);
    let (body, tag) = datagram[BODY_OFFSET..].split_at_mut(length - HEADER_LEN);
    tag.copy_from_slice(&key.encrypt(&nonce, &header, body));

    finish_header(datagram);
    Ok(sealed)
}

/// Decrypts a sealed datagram in place with the first matching key, so that it can be passed to
/// [`crate::decode`].
///
/// # Errors
/// Returns a header error, [`DecodeError::Plaintext`] if the datagram is not encrypted, or
/// [`DecodeError::Seal`] if no key matches. `datagram` is then unchanged.
pub fn open<'a>(
    keys: impl IntoIterator<Item = &'a Key>,
    cluster_tag: u32,
    datagram: &mut [u8],
) -> Result<Decrypted, DecodeError> {
    let (flags, nonce) = check_header(datagram, cluster_tag)?;
    if flags == PLAIN {
        return Err(DecodeError::Plaintext);
    }

    let (header, rest) = datagram.split_first_chunk_mut().ok_or(DecodeError::Truncated)?;
    let (counter, rest) = rest.split_first_chunk_mut().ok_or(DecodeError::Truncated)?;
    let (body, tag) = rest.split_last_chunk_mut().ok_or(DecodeError::Truncated)?;
    let counter = u64::from_le_bytes(*counter);

    let mut header: [u8; HEADER_LEN] = *header;
    header[CHECKSUM].fill(0);
    let cipher_nonce = datagram_nonce(nonce, counter);
    let key = keys.into_iter().position(|key| key.decrypt(&cipher_nonce, &header, body, tag));
    let key = key.ok_or(DecodeError::Seal)?;

    let body_len = body.len();
    datagram.copy_within(BODY_OFFSET..BODY_OFFSET + body_len, HEADER_LEN);
    let length = HEADER_LEN + body_len;
    let plain = &mut datagram[..length];
    header_without_checksum(plain, PLAIN);
    finish_header(plain);
    Ok(Decrypted { length, counter, nonce, key })
}

/// Returns the sender's boot nonce, which is the last field of the header.
const fn boot_nonce(header: &[u8; HEADER_LEN]) -> u64 {
    let [.., a, b, c, d, e, f, g, h] = *header;
    u64::from_le_bytes([a, b, c, d, e, f, g, h])
}

/// Builds the cipher's nonce from the boot nonce, the counter and zero padding.
fn datagram_nonce(boot_nonce: u64, counter: u64) -> XNonce {
    let mut nonce = XNonce::default();
    nonce[..8].copy_from_slice(&boot_nonce.to_le_bytes());
    nonce[8..16].copy_from_slice(&counter.to_le_bytes());
    nonce
}
