//! The exchange through which a joining machine obtains the cluster's configuration and gossip key.
//!
//! It is one HTTP request and its response, which carry the [`noise`](super::noise) handshake with the
//! [`Secret`] of a join token as its pre-shared key:
//!
//! ```text
//! joiner -> node   first handshake message    name and address
//! joiner <- node   second handshake message
//!                  encrypted records          configuration and gossip key
//! ```
//!
//! The exchange has forward secrecy: a recorded response cannot be decrypted with a token that leaks
//! later, because both ephemeral keys are discarded.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use core::net::{IpAddr, SocketAddr};
use ringrift_wire::{Key, VoterSet};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::SystemTime;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::invitation::{Secret, expand_minute};
use super::noise::{Initiator, Responder};
use super::secure_stream::SecureStream;

/// The route that receives join requests.
pub const PATH: &str = "/join/v2";

/// The Noise prologue, which separates a join from every other handshake.
const PROLOGUE: &[u8] = b"ringrift-join/2";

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
    /// Whether not every user can read the node's configuration file.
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
        let (initiator, message) = Initiator::start(&secret.key(PROLOGUE), PROLOGUE, &payload)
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
        let (responder, payload) =
            Responder::start(&secret.key(PROLOGUE), PROLOGUE, &message).ok()?;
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

#[cfg(test)]
mod tests {
    use super::super::invitation::MAX_TTL;
    use super::super::invitation::tests::end_of_minute;
    use super::*;
    use crate::config::MAX_FILE_BYTES;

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

    #[tokio::test]
    async fn response_carries_the_largest_configuration() {
        let pending = start();
        let response = response("#".repeat(MAX_FILE_BYTES as usize));
        let body = receive(1, &pending.body).unwrap().seal_response(&response).await.unwrap();
        assert!(pending.open_response(body.as_bytes()).await == Some(response));
    }
}
