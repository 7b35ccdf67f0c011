//! The transport cipher of encrypted connections: `AESGCM` from revision 34 of the Noise
//! specification (section 12.4).
//!
//! The handshake library has the same cipher, but expands the key and copies the payload for every
//! message. The daemon tests that the two produce the same bytes.

use aes_gcm::aead::consts::U12;
use aes_gcm::aead::inout::InOutBuf;
use aes_gcm::{AeadInOut, Aes256Gcm, KeyInit, Nonce};
use core::fmt;

/// The key of one direction of a connection. The caller must never reuse a counter, nor use
/// `u64::MAX`, which Noise reserves for rekeying.
pub struct SessionKey(Aes256Gcm);

impl SessionKey {
    /// The length of a key in bytes.
    pub const LEN: usize = 32;

    /// The length of an authentication tag in bytes.
    pub const TAG_LEN: usize = 16;

    /// Creates a key from one of the two outputs of a handshake.
    #[must_use]
    pub fn new(bytes: [u8; Self::LEN]) -> Self {
        Self(Aes256Gcm::new(&bytes.into()))
    }

    /// Encrypts `plaintext` into `ciphertext`, and returns the tag.
    ///
    /// # Panics
    /// Panics if the two differ in length.
    pub fn encrypt(
        &self,
        counter: u64,
        plaintext: &[u8],
        ciphertext: &mut [u8],
    ) -> [u8; Self::TAG_LEN] {
        let buffer = InOutBuf::new(plaintext, ciphertext).expect("the lengths are equal");
        let tag = self.0.encrypt_inout_detached(&nonce(counter), b"", buffer);
        tag.expect("the cipher fails only on a plaintext of 64 GiB").into()
    }

    /// Decrypts `ciphertext` into `plaintext`, which must have the same length. Returns `false`,
    /// and writes nothing, unless the tag is valid.
    #[must_use]
    pub fn decrypt(
        &self,
        counter: u64,
        ciphertext: &[u8],
        tag: &[u8; Self::TAG_LEN],
        plaintext: &mut [u8],
    ) -> bool {
        InOutBuf::new(ciphertext, plaintext).is_ok_and(|buffer| {
            self.0.decrypt_inout_detached(&nonce(counter), b"", buffer, tag.into()).is_ok()
        })
    }

    /// Replaces the key with its successor, as `REKEY` does in section 4.2.
    pub fn rekey(&mut self) {
        let mut next = [0; Self::LEN];
        self.encrypt(u64::MAX, &[0; Self::LEN], &mut next);
        *self = Self::new(next);
    }
}

/// Builds a nonce from four zero bytes and the big-endian counter.
fn nonce(counter: u64) -> Nonce<U12> {
    let mut nonce = [0; 12];
    nonce[4..].copy_from_slice(&counter.to_be_bytes());
    nonce.into()
}

impl fmt::Debug for SessionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SessionKey(..)")
    }
}
