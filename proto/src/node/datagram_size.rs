//! Keeps outgoing messages within one encrypted datagram.
//!
//! Every kind of message fits by construction, except for an ack. Membership fills it with updates
//! before the node adds a beacon and a voter's notice, and with very long node names, all three
//! together can be too large.

use ringrift_wire::{Envelope, MAX_DATAGRAM, Message, SEAL_LEN};

/// Drops the last updates of an ack until it fits. Gossip sends each update several times, whereas
/// a missing ack makes its sender a suspect.
pub(super) fn trim_ack(envelope: &mut Envelope) {
    while !envelope.message.updates().is_empty() && envelope.encoded_len() + SEAL_LEN > MAX_DATAGRAM
    {
        let Message::Ack(ack) = &mut envelope.message else { return };
        ack.updates.pop();
    }
}

#[cfg(test)]
mod tests;
