//! The node's last will: the datagram that its supervisor sends if the node dies.
//!
//! A dead leader cannot release the voters that have promised it their votes, so it writes that
//! message in advance, encoded and encrypted, and its supervisor keeps the latest one.
//!
//! 1. The supervisor has the new last will before any message leaves that makes it necessary.

use ringrift_wire::{Envelope, encode};
use std::sync::Arc;
use tracing::warn;

use super::{DatagramSink, Engine, Protocol};
use crate::net::encryption::Plaintext;
use crate::net::encryption::keyring::Keyring;
use crate::system::clock::Clock;
use crate::work::supervisor::SupervisorMessage;
use ringrift_proto::node::{Event, LastWill, Output, Write};

/// Whether the last will may be another after this output: the node campaigns in a new term, or a
/// voter has a new address.
pub(super) const fn may_change_last_will(output: &Output) -> bool {
    matches!(
        output,
        Output::Persist { write: Write::Record { .. }, .. } | Output::Notify(Event::Member(_))
    )
}

impl<M: Protocol, S: DatagramSink, C: Clock> Engine<M, S, C> {
    /// Withdraws the last will: this node stops in good order, and has released the voters itself.
    pub fn withdraw_last_will(&mut self) {
        self.supervisor.send(&SupervisorMessage::NO_WILL);
        self.supervisor.send(&SupervisorMessage::Idle);
    }

    /// Encrypts with another key ring from now on, the last will included.
    pub fn replace_keys(&mut self, keyring: Arc<Keyring>, plaintext: Plaintext) {
        self.encryption.replace_keys(keyring, plaintext);
        self.last_will = None;
        self.update_last_will();
    }

    /// Sends the last will to the supervisor, if it has changed.
    pub(super) fn update_last_will(&mut self) {
        let last_will = self.node.last_will();
        if last_will == self.last_will {
            return;
        }
        let message = match &last_will {
            None => SupervisorMessage::NO_WILL,
            Some(LastWill { boot, message, to }) => {
                let message = message.clone();
                let envelope = Envelope { sender: self.sender.id, boot: *boot, message };
                let buffer = &mut self.buffer;
                let encoded = encode(&envelope, self.sender.cluster_tag, buffer);
                match encoded.and_then(|length| self.encryption.encrypt_last_will(buffer, length)) {
                    Ok(length) => {
                        let datagram = self.buffer.get(..length).unwrap_or_default().to_vec();
                        SupervisorMessage::LastWill { datagram, to: to.clone() }
                    }
                    Err(error) => {
                        warn!(%error, "cannot encode the last will");
                        return;
                    }
                }
            }
        };
        self.supervisor.send(&message);
        self.last_will = last_will;
    }
}
