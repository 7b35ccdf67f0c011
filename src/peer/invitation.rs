//! Join tokens, which authorize the exchange in `join` that admits a machine.
//!
//! A token is `ADDRESS[,ADDRESS]/SECRET`. The secret is derived from the first gossip key and the
//! minute at which it expires, so every node can verify it and none has to store it.
//!
//! Creating a token requires a gossip key, and nodes reject tokens that are valid for longer than
//! [`MAX_TTL`].

use core::fmt;
use core::str::FromStr;
use core::time::Duration;
use ringrift_wire::{BlobKind, Key};
use sha2::{Digest as _, Sha256};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::config::scalar::strip_quotes;

/// The default and longest lifetime of a token.
pub const MAX_TTL: Duration = Duration::from_secs(3_600);

/// Crockford's Base32 alphabet, which has no look-alike characters.
const ALPHABET: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";

/// The length of a secret in five-bit characters. It holds the low bits of the expiry minute,
/// followed by the proof.
const SECRET_LEN: u32 = 20;
/// The number of bits that prove knowledge of the gossip key.
const PROOF_BITS: u32 = 85;
/// The number of minutes after which the expiry bits wrap around.
const EXPIRY_PERIOD: u64 = 1 << (SECRET_LEN * 5 - PROOF_BITS);

/// The part of a token that follows the addresses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Secret(u128);

impl Secret {
    /// Derives the secret that expires at `expiry`, in minutes since the Unix epoch.
    #[must_use]
    pub fn derive(key: &Key, expiry: u64) -> Self {
        // Without the key, the tag of an empty plaintext is indistinguishable from random.
        let sealed = key.seal_blob(BlobKind::Invitation, u128::from(expiry).to_le_bytes(), b"");
        let proof = sealed.last_chunk().map_or(0, |tag| u128::from_le_bytes(*tag));
        Self(u128::from(expiry % EXPIRY_PERIOD) << PROOF_BITS | proof >> (128 - PROOF_BITS))
    }

    /// Creates a secret that is valid for `ttl`, rounded up to the end of the minute.
    #[must_use]
    pub fn new(key: &Key, now: SystemTime, ttl: Duration) -> Self {
        Self::derive(key, unix_minute(now + ttl))
    }

    /// Returns the expiry minute, if the secret was derived from one of `keys`.
    #[must_use]
    pub fn expiry_minute(self, keys: &[Key], now: SystemTime) -> Option<u64> {
        let expiry = expand_minute(self.expiry_bits(), now);
        keys.iter().any(|key| Self::derive(key, expiry) == self).then_some(expiry)
    }

    /// Returns the low bits of the expiry minute.
    pub(super) fn expiry_bits(self) -> u64 {
        u64::try_from(self.0 >> PROOF_BITS).unwrap_or_default()
    }

    /// Returns the key that authenticates the handshake with this prologue.
    pub(super) fn key(self, prologue: &[u8]) -> Key {
        let digest = Sha256::new_with_prefix(prologue).chain_update(self.0.to_le_bytes());
        Key::new(digest.finalize().into())
    }
}

/// Converts a time to minutes since the Unix epoch.
#[must_use]
pub fn unix_minute(now: SystemTime) -> u64 {
    now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() / 60
}

/// Returns the minute closest to `now` that has these low bits.
pub(super) fn expand_minute(expiry_bits: u64, now: SystemTime) -> u64 {
    let earliest = unix_minute(now).saturating_sub(EXPIRY_PERIOD / 2);
    earliest + expiry_bits.wrapping_sub(earliest) % EXPIRY_PERIOD
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

impl fmt::Display for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for index in (0..SECRET_LEN).rev() {
            let letter = usize::try_from(self.0 >> (5 * index) & 31).unwrap_or_default();
            write!(f, "{}", char::from(ALPHABET[letter]))?;
            if index > 0 && index % 4 == 0 {
                f.write_str("-")?;
            }
        }
        Ok(())
    }
}

impl FromStr for Secret {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut bits = 0;
        let mut length = 0;
        for letter in text.bytes().filter(|byte| *byte != b'-') {
            let letter = match letter.to_ascii_lowercase() {
                b'o' => b'0',
                b'i' | b'l' => b'1',
                letter => letter,
            };
            let value = ALPHABET.iter().position(|candidate| *candidate == letter);
            bits = bits << 5 | value.ok_or("the secret contains an invalid character")? as u128;
            length += 1;
            if length > SECRET_LEN {
                break;
            }
        }

        if length == SECRET_LEN {
            Ok(Self(bits))
        } else {
            Err("expected 20 characters after `/`, not counting dashes")
        }
    }
}

/// A join token, as passed to `setup --join`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invitation {
    /// The nodes to contact, as `host` or `host:port`.
    pub nodes: Vec<String>,
    pub secret: Secret,
}

impl fmt::Display for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.nodes.join(","), self.secret)
    }
}

impl FromStr for Invitation {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Some((nodes, secret)) = strip_quotes(text).rsplit_once('/') else {
            return Err(invalid_token("expected ADDRESS/SECRET"));
        };
        let nodes: Vec<String> =
            nodes.split(',').filter(|node| !node.is_empty()).map(str::to_owned).collect();
        if nodes.is_empty() {
            return Err(invalid_token("expected an address before `/`"));
        }
        Ok(Self { nodes, secret: secret.parse().map_err(invalid_token)? })
    }
}

fn invalid_token(reason: &str) -> String {
    format!(
        "invalid join token: {reason}; run `sudo ringrift-p2p invite` on a cluster member to create one"
    )
}

/// Parses the contents of a key file, skipping invalid lines.
#[must_use]
pub fn parse_keys(text: &str) -> Vec<Key> {
    let mut keys = Vec::new();
    for (_, line) in crate::config::text::lines(text) {
        let digits = strip_quotes(line.split('#').next().unwrap_or_default());
        if let Ok(key) = digits.parse() {
            keys.push(key);
        }
    }
    keys
}

/// Returns the contents of a key file with one key, whose hexadecimal form is `digits`.
pub(crate) fn format_key_file(key: &Key, digits: &str) -> String {
    format!("# key {} of ringrift-p2p; keep it secret, mode 0600\n{digits}\n", key.id())
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub fn end_of_minute(minute: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(minute * 60 + 59)
    }

    #[test]
    fn token_round_trips_and_tolerates_retyping() {
        let key = Key::new([1; 32]);
        let secret = Secret::new(&key, end_of_minute(29_000_000), MAX_TTL);
        let token = Invitation { nodes: vec!["10.0.0.1".to_owned(), "b:99".to_owned()], secret };
        let text = token.to_string();
        for pasted in [text.clone(), format!("\"{text}\"\r\n"), format!("\u{feff}‘{text}’")] {
            assert_eq!(pasted.parse(), Ok(token.clone()), "{pasted}");
        }
        let retyped =
            text.to_uppercase().replace('-', "").replace('0', "O").replace("1O.O.O.1", "10.0.0.1");
        let retyped = retyped.replace("B:99", "b:99");
        assert_eq!(retyped.parse(), Ok(token), "{retyped}");
        for invalid in
            ["", "10.0.0.1", "/k7q2", "10.0.0.1/k7q2-m4xw-9tpd-c3vn", &format!("{text}0")]
        {
            assert!(invalid.parse::<Invitation>().unwrap_err().contains("invite"), "{invalid}");
        }
    }

    #[test]
    fn secret_is_bound_to_key_and_expiry() {
        let [key, other] = [1, 2].map(|byte| Key::new([byte; 32]));
        let now = 29_000_000;
        let secret = Secret::new(&key, end_of_minute(now), MAX_TTL);
        for elapsed_minutes in [0, 59, 61, 10_000] {
            let keys = [other.clone(), key.clone()];
            assert_eq!(
                secret.expiry_minute(&keys, end_of_minute(now + elapsed_minutes)),
                Some(now + 60),
                "{elapsed_minutes}"
            );
        }
        let short_lived = Secret::new(&key, end_of_minute(now), Duration::from_secs(300));
        assert_eq!(
            short_lived.expiry_minute(core::slice::from_ref(&key), end_of_minute(now)),
            Some(now + 5)
        );
        assert_eq!(secret.expiry_minute(&[other], end_of_minute(now)), None);
        assert_eq!(
            secret.expiry_minute(&[key], end_of_minute(now + EXPIRY_PERIOD)),
            None,
            "the expiry bits have wrapped around"
        );
    }
}
