//! The Noise handshake, without I/O.
//!
//! The pattern is `NNpsk0` from revision 34 of the Noise specification. Both ends prove knowledge
//! of a pre-shared key derived from the gossip key, and ephemeral keys give the session forward
//! secrecy:
//!
//! ```text
//! -> psk, e    with the initiator's payload
//! <- e, ee     with the responder's payload
//! ```
//!
//! A responder rejects an unauthenticated peer before any Diffie-Hellman operation. The first
//! message can be replayed and lacks forward secrecy, so its payload holds no secret: only routing
//! information and a counter, or a machine's request to join.

use ringrift_wire::Key;
use snow::{Builder, Error, HandshakeState, TransportState};

/// The value of the `Upgrade` header, which names the version of this protocol.
pub const UPGRADE: &str = "ringrift-noise/1";

/// The path of the upgrade request.
pub(super) const PATH: &str = "/peer";

/// The header that carries a handshake message, in Base64.
pub(super) const HANDSHAKE_HEADER: &str = "Ringrift-Handshake";

const PROTOCOL: &str = "Noise_NNpsk0_25519_AESGCM_SHA256";

/// The length of an authentication tag, in bytes.
pub(super) const TAG_LEN: usize = 16;

/// The bytes that a handshake message adds to its payload: an ephemeral public key and a tag.
const OVERHEAD: usize = 32 + TAG_LEN;

/// A handshake that awaits the responder's message.
#[derive(Debug)]
pub struct Initiator(Box<HandshakeState>);

/// A handshake whose first message is authentic.
#[derive(Debug)]
pub struct Responder(Box<HandshakeState>);

impl Initiator {
    /// Starts a handshake and returns its first message.
    ///
    /// # Errors
    /// Fails if the system provides no randomness or the payload exceeds 64 KiB.
    pub fn start(key: &Key, prologue: &[u8], payload: &[u8]) -> Result<(Self, Vec<u8>), Error> {
        let psk = key.handshake_key();
        let mut state = Box::new(builder(&psk, prologue)?.build_initiator()?);
        let message = write(&mut state, payload)?;
        Ok((Self(state), message))
    }

    /// Completes the handshake and returns the session with the responder's payload.
    ///
    /// # Errors
    /// Fails if the message is not an authentic response to this handshake.
    pub fn finish(mut self, message: &[u8]) -> Result<(TransportState, Vec<u8>), Error> {
        let payload = read(&mut self.0, message)?;
        Ok((self.0.into_transport_mode()?, payload))
    }
}

impl Responder {
    /// Authenticates the first message of a handshake and returns its payload.
    ///
    /// # Errors
    /// Fails if the message was modified, or was created with another key or prologue.
    pub fn start(key: &Key, prologue: &[u8], message: &[u8]) -> Result<(Self, Vec<u8>), Error> {
        let psk = key.handshake_key();
        let mut state = Box::new(builder(&psk, prologue)?.build_responder()?);
        let payload = read(&mut state, message)?;
        Ok((Self(state), payload))
    }

    /// Completes the handshake and returns the session with the message for the initiator.
    ///
    /// # Errors
    /// Fails if the system provides no randomness or the payload exceeds 64 KiB.
    pub fn finish(mut self, payload: &[u8]) -> Result<(TransportState, Vec<u8>), Error> {
        let message = write(&mut self.0, payload)?;
        Ok((self.0.into_transport_mode()?, message))
    }
}

pub(super) fn builder<'a>(
    psk: &'a [u8; Key::LEN],
    prologue: &'a [u8],
) -> Result<Builder<'a>, Error> {
    Builder::new(PROTOCOL.parse()?).psk(0, psk)?.prologue(prologue)
}

fn write(state: &mut HandshakeState, payload: &[u8]) -> Result<Vec<u8>, Error> {
    let mut message = vec![0; payload.len() + OVERHEAD];
    let length = state.write_message(payload, &mut message)?;
    message.truncate(length);
    Ok(message)
}

fn read(state: &mut HandshakeState, message: &[u8]) -> Result<Vec<u8>, Error> {
    let mut payload = vec![0; message.len()];
    let length = state.read_message(message, &mut payload)?;
    payload.truncate(length);
    Ok(payload)
}
