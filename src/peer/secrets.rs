//! The secrets that nodes share, and the handshake parameters derived from them.

use ringrift_wire::Key;
use sha2::{Digest as _, Sha256};

use super::noise;
use crate::config::PlaintextPolicy;
use crate::config::token::Token;

/// The gossip keys and the admin token of a node.
#[derive(Clone)]
pub(super) struct Secrets {
    /// Empty if gossip is not encrypted.
    pub(super) gossip_keys: Vec<Key>,
    plaintext: PlaintextPolicy,
    /// The SHA-256 digest of the admin token.
    token_digest: Option<[u8; Key::LEN]>,
}

/// Whether a handshake also proves knowledge of the admin token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Credential {
    Member,
    Admin,
}

impl Secrets {
    pub(super) fn new(token: Option<&Token>) -> Self {
        Self {
            gossip_keys: Vec::new(),
            plaintext: PlaintextPolicy::Send,
            token_digest: token.map(token_digest),
        }
    }

    pub(super) fn with_keys(&self, keys: &[Key], plaintext: PlaintextPolicy) -> Self {
        Self { gossip_keys: keys.to_vec(), plaintext, ..self.clone() }
    }

    /// Returns the configured policy, or [`PlaintextPolicy::Send`] without a key.
    pub(super) const fn plaintext(&self) -> PlaintextPolicy {
        if self.gossip_keys.is_empty() { PlaintextPolicy::Send } else { self.plaintext }
    }

    /// Returns whether a configured host may connect without a proof, because some nodes may have
    /// no secret to create one with.
    pub(super) fn trusts_addresses(&self) -> bool {
        self.token_digest.is_none() && self.plaintext() == PlaintextPolicy::Send
    }

    /// Returns the credential that commands require: the admin token, if this node has one.
    pub(super) const fn command_credential(&self) -> Credential {
        if self.token_digest.is_some() { Credential::Admin } else { Credential::Member }
    }

    /// Returns the Noise prologue, on which both ends must agree for a handshake to succeed.
    ///
    /// The token only enters the handshake hash. Keys come from the gossip key alone, so an
    /// eavesdropper cannot test guesses of a weak token.
    pub(super) fn prologue(&self, credential: Credential) -> Vec<u8> {
        let mut prologue = noise::UPGRADE.as_bytes().to_vec();
        if credential == Credential::Admin
            && let Some(digest) = self.token_digest
        {
            prologue.extend(digest);
        }
        prologue
    }

    /// Returns the keys that seal keyless requests: the admin token's, or else the gossip keys.
    pub(super) fn sealing_keys(&self) -> Vec<Key> {
        match self.token_digest {
            Some(digest) => vec![Key::new(digest)],
            None => self.gossip_keys.clone(),
        }
    }
}

impl core::fmt::Debug for Secrets {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Secrets").field("gossip_keys", &self.gossip_keys).finish_non_exhaustive()
    }
}

fn token_digest(token: &Token) -> [u8; Key::LEN] {
    let hash = Sha256::new_with_prefix(b"ringrift-p2p command");
    hash.chain_update(token.to_header()).finalize().into()
}
