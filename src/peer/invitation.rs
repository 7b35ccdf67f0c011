//! Join tokens, and the exchange through which a joining machine obtains the cluster's
//! configuration and gossip key.
//!
//! A token is `ADDRESS[,ADDRESS]/SECRET`. The secret is derived from the first gossip key and the
//! minute at which it expires, so every node can verify it and none has to store it.
//!
//! ```text
//! joiner -> node   ephemeral X25519 public key, name, address   encrypted with the secret
//! joiner <- node   ephemeral X25519 public key                  encrypted with the secret
//!                  configuration and gossip key                 encrypted with the secret and the shared key
//! ```
//!
//! Invariants:
//! 1. Creating a token requires a gossip key, and nodes reject tokens that are valid for longer
//!    than [`MAX_TTL`].
//! 2. The exchange has forward secrecy: a recording cannot be decrypted with a token that leaks
//!    later, because both ephemeral keys are discarded.

use core::fmt;
use core::net::{IpAddr, SocketAddr};
use core::str::FromStr;
use core::time::Duration;
use ringrift_wire::{BlobKind, Key, VoterSet};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};
use x25519_dalek::{X25519_BASEPOINT_BYTES, x25519};

use super::sealed_json::{Random, open, seal};
use crate::config::scalar::strip_quotes;

/// The route that receives join requests.
pub const PATH: &str = "/join";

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
    fn expiry_bits(self) -> u64 {
        u64::try_from(self.0 >> PROOF_BITS).unwrap_or_default()
    }

    /// Returns the key that protects the request and the key shares.
    fn handshake_key(self) -> Key {
        self.derive_key("question", [[0; 32]; 2])
    }

    /// Returns the key that protects the response, given the X25519 shared secret and the node's
    /// public key.
    fn response_key(self, shared: [u8; 32], node_public_key: [u8; 32]) -> Key {
        self.derive_key("welcome", [shared, node_public_key])
    }

    fn derive_key(self, label: &str, context: [[u8; 32]; 2]) -> Key {
        let digest = Sha256::new()
            .chain_update(b"ringrift-p2p ")
            .chain_update(label)
            .chain_update(self.0.to_le_bytes())
            .chain_update(context.concat());
        Key::new(digest.finalize().into())
    }
}

/// Converts a time to minutes since the Unix epoch.
#[must_use]
pub fn unix_minute(now: SystemTime) -> u64 {
    now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() / 60
}

/// Returns the minute closest to `now` that has these low bits.
fn expand_minute(expiry_bits: u64, now: SystemTime) -> u64 {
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

/// A machine's request to join the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    pub name: String,
    /// The address on which the machine will serve gossip and HTTP.
    pub address: SocketAddr,
    /// The path at which the machine will store the keys.
    pub key_file: PathBuf,
    /// The string that the machine currently sends on every connection to `address`, so that the
    /// node can verify the address.
    pub greeting: String,
    /// `None` in a request from 0.2.0.
    #[serde(default)]
    pub options: Option<JoinOptions>,
}

/// The part of a [`JoinRequest`] that 0.2.0 neither sends nor reads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JoinOptions {
    /// Whether the machine can use the node's configuration file verbatim, because it stores its
    /// own name and address elsewhere.
    pub wants_same_file: bool,
    /// Whether the name was chosen explicitly, rather than taken from the host name.
    pub is_name_explicit: bool,
    /// Whether the address was chosen explicitly. If not, the node may replace it with the
    /// request's source address.
    pub is_address_explicit: bool,
    /// The member that the machine replaces.
    pub replaces: Option<String>,
    pub is_dry_run: bool,
}

/// The response to an accepted [`JoinRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinResponse {
    /// The responding node.
    pub from: String,
    /// The contents of the configuration file.
    pub config: String,
    /// The contents of the machine's key file.
    pub keys: String,
    /// Some members and their addresses. Empty in a response from 0.2.0, which lists them in
    /// `config`.
    #[serde(default)]
    pub seeds: BTreeMap<String, SocketAddr>,
    /// The address at which the node reached the machine.
    #[serde(default)]
    pub address: Option<IpAddr>,
    /// Whether the node has further keys, as it does during a rotation. They are not sent.
    #[serde(default)]
    pub has_other_keys: bool,
    /// `None` in a response from a release before 1.2.0.
    #[serde(default)]
    pub voters: Option<CurrentVoters>,
}

/// The responding node's voter set, by which a machine recognizes the data of another cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CurrentVoters {
    pub(crate) cluster: u64,
    pub(crate) term: u64,
    pub(crate) version: u32,
    /// The store ID of each voter. Empty until the cluster has bootstrapped.
    pub(crate) stores: BTreeMap<String, u64>,
}

impl From<&VoterSet> for CurrentVoters {
    fn from(set: &VoterSet) -> Self {
        Self {
            cluster: set.cluster,
            term: set.id.term,
            version: set.id.version,
            stores: set.voters().iter().map(|voter| (voter.id.to_string(), voter.store)).collect(),
        }
    }
}

/// The body of a join request.
#[derive(Serialize, Deserialize)]
struct RequestBody {
    /// The low bits of the secret's expiry minute.
    #[serde(rename = "secret_of")]
    expiry_bits: u64,
    /// A sealed [`KeyShare`] that carries the [`JoinRequest`].
    #[serde(rename = "question")]
    sealed: String,
}

/// One side's ephemeral public key, with a payload.
#[derive(Serialize, Deserialize)]
struct KeyShare<T> {
    #[serde(rename = "half")]
    public_key: [u8; 32],
    #[serde(rename = "more")]
    payload: T,
}

/// The body of a join response.
#[derive(Serialize, Deserialize)]
struct ResponseBody {
    /// A sealed [`KeyShare`] without a payload.
    #[serde(rename = "half")]
    key_share: String,
    /// The sealed [`JoinResponse`].
    #[serde(rename = "welcome")]
    sealed: String,
}

/// Generates an ephemeral X25519 key pair, and returns the private and the public key.
fn generate_key_pair(random: Random) -> io::Result<([u8; 32], [u8; 32])> {
    let mut private_key = [0; 32];
    for chunk in private_key.chunks_mut(8) {
        chunk.copy_from_slice(&random()?.to_le_bytes());
    }
    Ok((private_key, x25519(private_key, X25519_BASEPOINT_BYTES)))
}

/// The joining machine's side of an exchange that awaits its response.
pub struct PendingJoin {
    secret: Secret,
    private_key: [u8; 32],
    /// The request body to send.
    pub body: String,
}

impl PendingJoin {
    /// Starts an exchange and encrypts the request.
    ///
    /// # Errors
    /// Fails if the system provides no randomness.
    pub fn new(secret: Secret, request: &JoinRequest, random: Random) -> io::Result<Self> {
        let (private_key, public_key) = generate_key_pair(random)?;
        let share = KeyShare { public_key, payload: request };
        let sealed = seal(&secret.handshake_key(), BlobKind::Command, &share, random)?;
        let body =
            serde_json::to_string(&RequestBody { expiry_bits: secret.expiry_bits(), sealed })?;
        Ok(Self { secret, private_key, body })
    }

    /// Decrypts the response. Returns `None` if the responder does not know the secret.
    #[must_use]
    pub fn open_response(&self, response: &[u8]) -> Option<JoinResponse> {
        let ResponseBody { key_share, sealed } = serde_json::from_slice(response).ok()?;
        let KeyShare { public_key, payload: () } =
            open(&self.secret.handshake_key(), BlobKind::Reply, key_share.as_bytes())?;
        let key = self.secret.response_key(x25519(self.private_key, public_key), public_key);
        open(&key, BlobKind::Reply, sealed.as_bytes())
    }
}

/// The node's side of an exchange: an authenticated join request.
pub(crate) struct IncomingJoin {
    secret: Secret,
    joiner_key: [u8; 32],
    pub(crate) request: JoinRequest,
    /// The minute at which the request's secret expires.
    pub(crate) expiry_minute: u64,
}

impl IncomingJoin {
    /// Decrypts a request. Returns `None` if its secret was not derived from `key`.
    pub(crate) fn open(key: &Key, now: SystemTime, body: &[u8]) -> Option<Self> {
        let RequestBody { expiry_bits, sealed } = serde_json::from_slice(body).ok()?;
        let expiry = expand_minute(expiry_bits, now);
        let secret = Secret::derive(key, expiry);
        let KeyShare { public_key, payload } =
            open(&secret.handshake_key(), BlobKind::Command, sealed.as_bytes())?;
        Some(Self { secret, joiner_key: public_key, request: payload, expiry_minute: expiry })
    }

    /// Encrypts the response, and returns the body to send.
    pub(crate) fn seal_response(
        &self,
        response: &JoinResponse,
        random: Random,
    ) -> io::Result<String> {
        let (private_key, public_key) = generate_key_pair(random)?;
        let key = self.secret.response_key(x25519(private_key, self.joiner_key), public_key);
        let sealed = seal(&key, BlobKind::Reply, response, random)?;
        let share = KeyShare { public_key, payload: () };
        let key_share = seal(&self.secret.handshake_key(), BlobKind::Reply, &share, random)?;
        Ok(serde_json::to_string(&ResponseBody { key_share, sealed })?)
    }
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
mod tests {
    use super::*;
    use core::sync::atomic::{AtomicU64, Ordering};

    fn random() -> io::Result<u64> {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        Ok(NEXT.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed))
    }

    fn end_of_minute(minute: u64) -> SystemTime {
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

    #[test]
    fn only_the_requester_can_decrypt_the_response() {
        let key = Key::new([1; 32]);
        let secret = Secret::new(&key, end_of_minute(29_000_000), MAX_TTL);
        let request = JoinRequest {
            options: None,
            name: "b".to_owned(),
            address: "10.0.0.2:8770".parse().unwrap(),
            key_file: "/etc/ringrift/keys".into(),
            greeting: "x".to_owned(),
        };
        let response = JoinResponse {
            from: "a".into(),
            config: "voters: [a]".into(),
            keys: "k".into(),
            ..JoinResponse::default()
        };
        let pending = PendingJoin::new(secret, &request, random).unwrap();
        let received = IncomingJoin::open(&key, end_of_minute(29_000_001), pending.body.as_bytes());
        let received = received.unwrap();
        assert_eq!((&received.request, received.expiry_minute), (&request, 29_000_060));
        let body = received.seal_response(&response, random).unwrap();
        assert_eq!(pending.open_response(body.as_bytes()), Some(response));
        let eavesdropper = PendingJoin::new(secret, &request, random).unwrap();
        assert_eq!(
            eavesdropper.open_response(body.as_bytes()),
            None,
            "the token alone is not enough"
        );
        assert!(
            IncomingJoin::open(
                &Key::new([2; 32]),
                end_of_minute(29_000_001),
                pending.body.as_bytes()
            )
            .is_none()
        );
        assert!(IncomingJoin::open(&key, end_of_minute(29_000_001), b"{}").is_none());
    }
}
