//! Join tokens, and the exchange through which a joining machine obtains the cluster's
//! configuration and gossip key.
//!
//! A token is `ADDRESS[,ADDRESS]/SECRET`. The secret is derived from the first gossip key and the
//! minute at which it expires, so every node can verify it and none has to store it.
//!
//! The exchange is one HTTP request and its response, which carry the [`noise`](super::noise)
//! handshake with the secret as its pre-shared key:
//!
//! ```text
//! joiner -> node   first handshake message    name and address
//! joiner <- node   second handshake message
//!                  encrypted records          configuration and gossip key
//! ```
//!
//! Invariants:
//! 1. Creating a token requires a gossip key, and nodes reject tokens that are valid for longer
//!    than [`MAX_TTL`].
//! 2. The exchange has forward secrecy: a recorded response cannot be decrypted with a token that
//!    leaks later, because both ephemeral keys are discarded.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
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
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::noise::{Initiator, Responder};
use super::secure_stream::SecureStream;
use crate::config::scalar::strip_quotes;

/// The route that receives join requests.
pub const PATH: &str = "/join/v2";

/// The Noise prologue, which separates a join from every other handshake.
const PROLOGUE: &[u8] = b"ringrift-join/2";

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

    /// Returns the key that authenticates the handshake.
    fn key(self) -> Key {
        let digest = Sha256::new_with_prefix(PROLOGUE).chain_update(self.0.to_le_bytes());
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
    /// The string that the machine currently sends in reply to the first byte of a connection to
    /// `address`, so that the node can verify the address.
    pub greeting: String,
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinResponse {
    /// The responding node.
    pub from: String,
    /// The contents of the configuration file.
    pub config: String,
    /// Whether not every user can read the node's configuration file. 2.0.0 does not send this.
    #[serde(default)]
    pub is_config_private: bool,
    /// The contents of the machine's key file.
    pub keys: String,
    /// Some members and their addresses.
    pub seeds: BTreeMap<String, SocketAddr>,
    /// The address at which the node reached the machine.
    pub address: IpAddr,
    /// Whether the node has further keys, as it does during a rotation. They are not sent.
    pub has_other_keys: bool,
    pub voters: CurrentVoters,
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
    expiry_bits: u64,
    /// The first handshake message in Base64. Its payload is the [`JoinRequest`].
    handshake: String,
}

/// The body of a join response.
#[derive(Serialize, Deserialize)]
struct ResponseBody {
    /// The second handshake message in Base64.
    handshake: String,
    /// A [`SecureStream`] in Base64. It carries the [`JoinResponse`], which may be too large for a
    /// handshake message.
    records: String,
}

/// The joining machine's side of an exchange that awaits its response.
pub struct PendingJoin {
    initiator: Initiator,
    /// The request body to send.
    pub body: String,
}

impl PendingJoin {
    /// Starts an exchange and encrypts the request.
    ///
    /// # Errors
    /// Fails if the system provides no randomness.
    pub fn new(secret: Secret, request: &JoinRequest) -> io::Result<Self> {
        let payload = serde_json::to_vec(request)?;
        let (initiator, message) = Initiator::start(&secret.key(), PROLOGUE, &payload)
            .map_err(|error| io::Error::other(error.to_string()))?;
        let body =
            RequestBody { expiry_bits: secret.expiry_bits(), handshake: STANDARD.encode(message) };
        Ok(Self { initiator, body: serde_json::to_string(&body)? })
    }

    /// Decrypts the response. Returns `None` if the responder does not know the secret.
    pub async fn open_response(self, body: &[u8]) -> Option<JoinResponse> {
        let ResponseBody { handshake, records } = serde_json::from_slice(body).ok()?;
        let (session, _) = self.initiator.finish(&STANDARD.decode(handshake).ok()?).ok()?;

        let records = STANDARD.decode(records).ok()?;
        let mut stream = SecureStream::new(records.as_slice(), session, Vec::new());
        let mut response = Vec::new();
        stream.read_to_end(&mut response).await.ok()?;
        serde_json::from_slice(&response).ok()
    }
}

/// The node's side of an exchange: an authenticated join request.
pub(crate) struct IncomingJoin {
    responder: Responder,
    pub(crate) request: JoinRequest,
    /// The minute at which the request's secret expires.
    pub(crate) expiry_minute: u64,
}

impl IncomingJoin {
    /// Decrypts a request. Returns `None` if its secret was not derived from `key`.
    pub(crate) fn open(key: &Key, now: SystemTime, body: &[u8]) -> Option<Self> {
        let RequestBody { expiry_bits, handshake } = serde_json::from_slice(body).ok()?;
        let expiry_minute = expand_minute(expiry_bits, now);
        let secret = Secret::derive(key, expiry_minute);

        let message = STANDARD.decode(handshake).ok()?;
        let (responder, payload) = Responder::start(&secret.key(), PROLOGUE, &message).ok()?;
        let request = serde_json::from_slice(&payload).ok()?;
        Some(Self { responder, request, expiry_minute })
    }

    /// Encrypts the response, and returns the body to send.
    pub(crate) async fn seal_response(self, response: &JoinResponse) -> io::Result<String> {
        let (session, message) =
            self.responder.finish(b"").map_err(|error| io::Error::other(error.to_string()))?;

        let mut stream = SecureStream::new(Vec::new(), session, Vec::new());
        stream.write_all(&serde_json::to_vec(response)?).await?;
        stream.shutdown().await?;

        let body = ResponseBody {
            handshake: STANDARD.encode(message),
            records: STANDARD.encode(stream.get_ref()),
        };
        Ok(serde_json::to_string(&body)?)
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
    use crate::config::MAX_FILE_BYTES;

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

    fn request() -> JoinRequest {
        JoinRequest {
            name: "b".to_owned(),
            address: "10.0.0.2:8770".parse().unwrap(),
            key_file: "/etc/ringrift/keys".into(),
            greeting: "x".to_owned(),
            wants_same_file: true,
            is_name_explicit: false,
            is_address_explicit: false,
            replaces: None,
            is_dry_run: false,
        }
    }

    fn response(config: String) -> JoinResponse {
        JoinResponse {
            from: "a".to_owned(),
            config,
            is_config_private: false,
            keys: "k".to_owned(),
            seeds: BTreeMap::new(),
            address: request().address.ip(),
            has_other_keys: false,
            voters: CurrentVoters::from(&VoterSet::default()),
        }
    }

    /// Starts an exchange with a token of the cluster whose key consists of ones.
    fn start() -> PendingJoin {
        let secret = Secret::new(&Key::new([1; 32]), end_of_minute(29_000_000), MAX_TTL);
        PendingJoin::new(secret, &request()).unwrap()
    }

    fn receive(key_byte: u8, body: &str) -> Option<IncomingJoin> {
        IncomingJoin::open(&Key::new([key_byte; 32]), end_of_minute(29_000_001), body.as_bytes())
    }

    #[test]
    fn request_opens_only_with_the_key_of_its_token() {
        let body = start().body;
        let received = receive(1, &body).unwrap();
        assert_eq!((received.request, received.expiry_minute), (request(), 29_000_060));
        assert!(receive(2, &body).is_none());
        assert!(receive(1, "{}").is_none());
    }

    #[tokio::test]
    async fn only_the_requester_can_decrypt_the_response() {
        let pending = start();
        let response = response("voters: [a]".to_owned());
        let body = receive(1, &pending.body).unwrap().seal_response(&response).await.unwrap();

        let eavesdropped = start().open_response(body.as_bytes()).await;
        assert_eq!(eavesdropped, None, "the token alone is not enough");
        assert_eq!(pending.open_response(body.as_bytes()).await, Some(response));
    }

    #[test]
    fn response_of_2_0_0_is_understood() {
        let mut fields = serde_json::to_value(response(String::new())).unwrap();
        fields.as_object_mut().unwrap().remove("is_config_private").unwrap();
        assert_eq!(serde_json::from_value(fields).ok(), Some(response(String::new())));
    }

    #[tokio::test]
    async fn response_carries_the_largest_configuration() {
        let pending = start();
        let response = response("#".repeat(MAX_FILE_BYTES as usize));
        let body = receive(1, &pending.body).unwrap().seal_response(&response).await.unwrap();
        assert!(pending.open_response(body.as_bytes()).await == Some(response));
    }
}
