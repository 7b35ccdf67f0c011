//! JSON values encrypted with a shared key, as Base64 text, for the keyless protocol.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringrift_wire::{BlobKind, Key};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io;

use crate::system::entropy::random_u64;

/// Encrypts a value under a random nonce.
///
/// # Errors
/// Fails if the system provides no randomness or the value cannot be represented as JSON.
pub fn seal(key: &Key, kind: BlobKind, value: &impl Serialize) -> io::Result<String> {
    let mut nonce = [0; 16];
    nonce[..8].copy_from_slice(&random_u64()?.to_le_bytes());
    nonce[8..].copy_from_slice(&random_u64()?.to_le_bytes());
    Ok(STANDARD.encode(key.seal_blob(kind, nonce, &serde_json::to_vec(value)?)))
}

/// Decrypts a value. Returns `None` if it was modified, or was sealed with another key or kind.
#[must_use]
pub fn open<T: DeserializeOwned>(key: &Key, kind: BlobKind, sealed: &[u8]) -> Option<T> {
    let sealed = STANDARD.decode(sealed).ok()?;
    serde_json::from_slice(&key.open_blob(kind, &sealed)?).ok()
}
