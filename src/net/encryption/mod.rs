//! Encrypts outgoing gossip, decrypts incoming gossip, and drops replays.
//!
//! The wire crate defines the encrypted format, and [`keyring`] reads the key file. This module
//! holds the policy: which key is used, whether plaintext is also accepted ([`PlaintextPolicy`]),
//! and whether a datagram is a replay.
//!
//! # Invariants
//!
//! 1. With keys and [`PlaintextPolicy::Deny`], no plaintext is sent or accepted.
//! 2. A process never reuses a counter, even across key changes.
//! 3. Without keys, no encrypted datagram is accepted.
//! 4. A crash release (the datagram that gives up a dead node's lease) is encrypted in advance and
//!    sent by the supervisor after the node has died, when much newer datagrams have already
//!    arrived. Its counter is above all others, so it is not mistaken for a replay.
//! 5. New keys apply from the next datagram. The replay windows are kept.

pub mod keyring;

use ringrift_wire::{
    DecodeError, EncodeError, Envelope, MAX_DATAGRAM, decode, open, peek_nonce_and_counter, seal,
};
use std::sync::Arc;

pub use crate::config::PlaintextPolicy;
use crate::peer::replay::ReplayWindows;
use keyring::Keyring;

/// The encryption state of one process.
#[derive(Clone, Debug, Default)]
pub struct Encryption {
    /// `None` without encryption.
    keys: Option<(Arc<Keyring>, PlaintextPolicy)>,
    /// The counter of the last datagram.
    counter: u64,
    /// The number of crash releases encrypted so far.
    crash_releases: u64,
    replay: ReplayWindows,
}

/// The first counter reserved for crash releases. At a million datagrams per second, ordinary
/// counters take 292,000 years to overflow into the reserved range.
const CRASH_RELEASE_BASE: u64 = 1 << 63;

impl Encryption {
    /// Creates the state for these keys. `None` disables encryption.
    #[must_use]
    pub fn new(keys: Option<(Arc<Keyring>, PlaintextPolicy)>) -> Self {
        Self { keys, ..Self::default() }
    }

    /// Switches to new keys.
    pub fn replace_keys(&mut self, keyring: Arc<Keyring>, plaintext: PlaintextPolicy) {
        self.keys = Some((keyring, plaintext));
    }

    /// Encrypts the datagram in the first `length` bytes of `buffer`, if this node encrypts.
    /// Returns its new length.
    ///
    /// # Errors
    /// Fails if the buffer has no space for the counter and the tag.
    pub fn encrypt(
        &mut self,
        buffer: &mut [u8; MAX_DATAGRAM],
        length: usize,
    ) -> Result<usize, EncodeError> {
        self.counter += 1;
        self.encrypt_with_counter(self.counter, buffer, length)
    }

    /// Like [`Encryption::encrypt`], for a datagram that is sent only if this process dies.
    ///
    /// # Errors
    /// Fails if the buffer has no space for the counter and the tag.
    pub fn encrypt_crash_release(
        &mut self,
        buffer: &mut [u8; MAX_DATAGRAM],
        length: usize,
    ) -> Result<usize, EncodeError> {
        self.crash_releases += 1;
        self.encrypt_with_counter(CRASH_RELEASE_BASE | self.crash_releases, buffer, length)
    }

    fn encrypt_with_counter(
        &self,
        counter: u64,
        buffer: &mut [u8; MAX_DATAGRAM],
        length: usize,
    ) -> Result<usize, EncodeError> {
        match &self.keys {
            Some((keyring, PlaintextPolicy::Deny | PlaintextPolicy::Accept)) => {
                seal(keyring.first(), counter, buffer, length)
            }
            Some((_, PlaintextPolicy::Send)) | None => Ok(length),
        }
    }

    /// Decrypts a datagram if it is encrypted, and decodes it. This overwrites `datagram`.
    ///
    /// # Errors
    /// Fails if the datagram belongs to another cluster, uses an unknown key, is damaged, or is a
    /// replay.
    pub fn decode(
        &mut self,
        datagram: &mut [u8],
        cluster_tag: u32,
    ) -> Result<Envelope, DecodeError> {
        let Some((keyring, plaintext)) = &self.keys else { return decode(datagram, cluster_tag) };

        // Check for a replay before decrypting, to save the work. The header is not authenticated
        // yet, but a forged one would be dropped anyway.
        if let Some((nonce, counter)) = peek_nonce_and_counter(datagram)
            && self.replay.is_replay(nonce, counter)
        {
            return Err(DecodeError::Replayed);
        }

        match open(keyring.keys(), cluster_tag, datagram) {
            Ok(opened) => {
                if !self.replay.accept(opened.nonce, opened.counter) {
                    return Err(DecodeError::Replayed);
                }
                decode(datagram.get(..opened.length).unwrap_or_default(), cluster_tag)
            }
            Err(DecodeError::Plaintext) if *plaintext != PlaintextPolicy::Deny => {
                decode(datagram, cluster_tag)
            }
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringrift_wire::{Boot, Key, Message, Nack, encode};

    const TAG: u32 = 9;

    fn ring(keys: &[u8]) -> Arc<Keyring> {
        Arc::new(
            Keyring::new(keys.iter().map(|&byte| Key::new([byte; Key::LEN])).collect()).unwrap(),
        )
    }

    fn node(keys: &[u8], plaintext: PlaintextPolicy) -> Encryption {
        Encryption::new(Some((ring(keys), plaintext)))
    }

    /// Returns a message from the process with this nonce.
    fn envelope_of(nonce: u64) -> Envelope {
        let boot = Boot { sequence: 1, nonce };
        let message = Message::Nack(Nack { request_id: 3, target: "b".parse().unwrap() });
        Envelope { sender: "a".parse().unwrap(), boot, message }
    }

    fn envelope() -> Envelope {
        envelope_of(5)
    }

    fn send_from(encryption: &mut Encryption) -> Vec<u8> {
        send_with_nonce(5, encryption)
    }

    fn send_with_nonce(nonce: u64, encryption: &mut Encryption) -> Vec<u8> {
        let mut buffer = [0; MAX_DATAGRAM];
        let length = encode(&envelope_of(nonce), TAG, &mut buffer).unwrap();
        let length = encryption.encrypt(&mut buffer, length).unwrap();
        buffer[..length].to_vec()
    }

    fn receive_at(encryption: &mut Encryption, datagram: &[u8]) -> Result<Envelope, DecodeError> {
        encryption.decode(&mut datagram.to_vec(), TAG)
    }

    #[test]
    fn peers_need_the_same_key() {
        let [mut a, mut b] = [node(&[1], PlaintextPolicy::Deny), node(&[1], PlaintextPolicy::Deny)];
        let datagram = send_from(&mut a);
        assert_eq!(receive_at(&mut b, &datagram), Ok(envelope()));
        let mut other = node(&[2], PlaintextPolicy::Deny);
        assert_eq!(receive_at(&mut other, &datagram), Err(DecodeError::Seal));
        let mut plain = Encryption::default();
        assert_eq!(receive_at(&mut plain, &datagram), Err(DecodeError::Sealed));
        let plaintext = send_from(&mut plain);
        assert_eq!(receive_at(&mut b, &plaintext), Err(DecodeError::Plaintext));
        assert_eq!(receive_at(&mut plain, &plaintext), Ok(envelope()));
    }

    #[test]
    fn replay_protection_covers_only_encrypted_datagrams() {
        let [mut a, mut b] =
            [node(&[1], PlaintextPolicy::Deny), node(&[1], PlaintextPolicy::Accept)];
        let datagram = send_from(&mut a);
        assert!(receive_at(&mut b, &datagram).is_ok());
        assert_eq!(receive_at(&mut b, &datagram), Err(DecodeError::Replayed));
        b.replace_keys(ring(&[1, 2]), PlaintextPolicy::Accept);
        assert_eq!(
            receive_at(&mut b, &datagram),
            Err(DecodeError::Replayed),
            "windows outlast keys"
        );
        assert!(receive_at(&mut b, &send_from(&mut a)).is_ok());
        let plaintext = send_from(&mut Encryption::default());
        assert!((0..2).all(|_| receive_at(&mut b, &plaintext).is_ok()));
    }

    #[test]
    fn delayed_crash_release_is_not_a_replay() {
        let [mut a, mut b] = [node(&[1], PlaintextPolicy::Deny), node(&[1], PlaintextPolicy::Deny)];
        let mut buffer = [0; MAX_DATAGRAM];
        let length = encode(&envelope(), TAG, &mut buffer).unwrap();
        let length = a.encrypt_crash_release(&mut buffer, length).unwrap();
        for _ in 0..2 * crate::peer::replay::WINDOW {
            assert!(receive_at(&mut b, &send_from(&mut a)).is_ok());
        }
        assert_eq!(receive_at(&mut b, &buffer[..length]), Ok(envelope()));
    }

    /// Applies each step to one node at a time, and asserts throughout that every node can read
    /// every other.
    fn assert_always_readable(steps: &[(&[u8], PlaintextPolicy)], mut nodes: Vec<Encryption>) {
        for &(keys, plaintext) in steps {
            for index in 0..nodes.len() {
                nodes[index].replace_keys(ring(keys), plaintext);
                let named = (0..).zip(nodes.iter_mut());
                let sent: Vec<_> =
                    named.map(|(from, node)| (from, send_with_nonce(from, node))).collect();
                for (from, datagram) in sent {
                    let others = (0..).zip(nodes.iter_mut()).filter(|(to, _)| *to != from);
                    for (to, node) in others {
                        let received = receive_at(node, &datagram);
                        let expected = Ok(envelope_of(from));
                        assert_eq!(received, expected, "{from} to {to} at {keys:?} {plaintext:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn replay_is_rejected_before_decryption() {
        let (mut a, mut b) = (node(&[1], PlaintextPolicy::Deny), node(&[1], PlaintextPolicy::Deny));
        let mut datagram = send_from(&mut a);
        assert!(receive_at(&mut b, &datagram).is_ok());
        // The corrupted tag is never checked.
        *datagram.last_mut().unwrap() ^= 1;
        assert_eq!(receive_at(&mut b, &datagram), Err(DecodeError::Replayed));
        let mut fresh = send_from(&mut a);
        *fresh.last_mut().unwrap() ^= 1;
        assert_eq!(receive_at(&mut b, &fresh), Err(DecodeError::Checksum));
    }

    #[test]
    fn key_rotation_loses_no_datagrams() {
        let deny = PlaintextPolicy::Deny;
        let nodes = (0..3).map(|_| node(&[1], deny)).collect();
        assert_always_readable(&[(&[1, 2], deny), (&[2, 1], deny), (&[2], deny)], nodes);
    }

    #[test]
    fn enabling_encryption_loses_no_datagrams() {
        let steps = [PlaintextPolicy::Send, PlaintextPolicy::Accept, PlaintextPolicy::Deny];
        let nodes = (0..3).map(|_| node(&[1], PlaintextPolicy::Send)).collect();
        assert_always_readable(&steps.map(|step| (&[1][..], step)), nodes);
        // During the first step, some nodes have no key yet.
        let (mut old, mut new) = (Encryption::default(), node(&[1], PlaintextPolicy::Send));
        assert!(receive_at(&mut old, &send_from(&mut new)).is_ok());
        assert!(receive_at(&mut new, &send_from(&mut old)).is_ok());
    }
}
