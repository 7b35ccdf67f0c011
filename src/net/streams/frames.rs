//! Framing and flow control for datagrams in a byte stream.
//!
//! TCP never drops data, so everything queues up behind a slow link, and no lease survives
//! heartbeats that arrive fifteen seconds late. At most [`WINDOW`] frames may therefore be
//! unacknowledged. Further datagrams are dropped, as by a full UDP socket, except that the newest
//! of each urgent kind is held back until the window opens.
//!
//! ```text
//! frame: length u16 | frames received u16 | datagram
//! ```
//!
//! A frame without a datagram is a pure acknowledgement.
//!
//! 1. Gossip may use only half of the window, which leaves space for heartbeats, votes and pings.
//! 2. An oversized frame closes the stream, because the frame boundaries are then lost.

use ringrift_wire::{Kind, MAX_DATAGRAM};
use std::collections::BTreeMap;

/// The maximum number of unacknowledged frames.
const WINDOW: u16 = 16;

/// An empty acknowledgement is sent once this many received frames are unacknowledged.
const ACK_THRESHOLD: u16 = 4;

const HEADER_LEN: usize = 4;

/// The flow control state of one end of a stream. All counters wrap around.
#[derive(Debug, Default)]
pub struct Window {
    sent: u16,
    /// The number of sent frames that the peer has acknowledged.
    acked: u16,
    received: u16,
    /// The number of received frames that this end has acknowledged.
    ack_sent: u16,
    /// The newest urgent datagram of each kind that did not fit in the window.
    held_back: BTreeMap<Kind, Vec<u8>>,
}

impl Window {
    /// Appends a frame with `datagram` to `out`, if the window allows it.
    pub fn send(&mut self, kind: Kind, datagram: &[u8], out: &mut Vec<u8>) {
        let is_urgent = kind.is_request() || kind.is_reply() || !kind.is_gossip();
        let limit = if is_urgent { WINDOW } else { WINDOW / 2 };
        if self.sent.wrapping_sub(self.acked) < limit {
            self.write(datagram, out);
        } else if is_urgent {
            self.held_back.insert(kind, datagram.to_vec());
        }
    }

    /// Removes the first frame from `input` and returns its datagram, which is empty for a pure
    /// acknowledgement. Returns `None` if the frame is incomplete.
    ///
    /// Any frames that can now be sent are appended to `out`.
    ///
    /// # Errors
    /// Fails if the frame is longer than a datagram can be.
    pub fn receive(
        &mut self,
        input: &mut Vec<u8>,
        out: &mut Vec<u8>,
    ) -> Result<Option<Vec<u8>>, FrameTooLong> {
        let Some(&[a, b, c, d]) = input.first_chunk::<HEADER_LEN>() else { return Ok(None) };
        let length = usize::from(u16::from_be_bytes([a, b]));
        if length > MAX_DATAGRAM {
            return Err(FrameTooLong);
        }
        if input.len() < HEADER_LEN + length {
            return Ok(None);
        }
        let datagram = input[HEADER_LEN..HEADER_LEN + length].to_vec();
        input.drain(..HEADER_LEN + length);

        let acked = u16::from_be_bytes([c, d]);
        // Ignore an acknowledgement of frames that were never sent.
        if acked.wrapping_sub(self.acked) <= self.sent.wrapping_sub(self.acked) {
            self.acked = acked;
        }
        while self.sent.wrapping_sub(self.acked) < WINDOW
            && let Some((_, datagram)) = self.held_back.pop_first()
        {
            self.write(&datagram, out);
        }

        if !datagram.is_empty() {
            self.received = self.received.wrapping_add(1);
            if self.received.wrapping_sub(self.ack_sent) >= ACK_THRESHOLD {
                self.write_header(0, out);
            }
        }
        Ok(Some(datagram))
    }

    /// Writes an empty frame.
    pub fn keep_alive(&mut self, out: &mut Vec<u8>) {
        self.write_header(0, out);
    }

    fn write(&mut self, datagram: &[u8], out: &mut Vec<u8>) {
        self.sent = self.sent.wrapping_add(1);
        self.write_header(u16::try_from(datagram.len()).unwrap_or(u16::MAX), out);
        out.extend_from_slice(datagram);
    }

    fn write_header(&mut self, length: u16, out: &mut Vec<u8>) {
        self.ack_sent = self.received;
        out.extend_from_slice(&length.to_be_bytes());
        out.extend_from_slice(&self.received.to_be_bytes());
    }
}

/// A frame exceeds the maximum datagram size, so the stream is corrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameTooLong;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn drain(window: &mut Window, bytes: &mut Vec<u8>, out: &mut Vec<u8>) -> Vec<Vec<u8>> {
        let next = || window.receive(bytes, out).unwrap();
        core::iter::from_fn(next).filter(|datagram| !datagram.is_empty()).collect()
    }

    #[test]
    fn stalled_stream_keeps_newest_heartbeat() {
        let (mut a, mut b) = (Window::default(), Window::default());
        let (mut forward, mut reverse) = (Vec::new(), Vec::new());
        for index in 0..100 {
            a.send(Kind::Gossip, &[1, index], &mut forward);
            a.send(Kind::Heartbeat, &[2, index], &mut forward);
        }
        let first = drain(&mut b, &mut forward, &mut reverse);
        assert_eq!(first.len(), usize::from(WINDOW));
        assert!(
            first.iter().filter(|datagram| datagram[0] == 1).count() <= usize::from(WINDOW / 2)
        );
        assert_eq!(drain(&mut a, &mut reverse, &mut forward), Vec::<Vec<u8>>::new());
        assert_eq!(
            drain(&mut b, &mut forward, &mut reverse),
            [vec![2, 99]],
            "the newest was held back"
        );
    }

    #[test]
    fn rejects_oversized_frame() {
        let mut bytes = vec![0xff; 8];
        assert_eq!(Window::default().receive(&mut bytes, &mut Vec::new()), Err(FrameTooLong));
    }

    proptest! {
        /// Holds wherever the stream is split or truncated.
        #[test]
        fn delivers_prefix_of_sent_datagrams(
            sent in prop::collection::vec(prop::collection::vec(any::<u8>(), 1..MAX_DATAGRAM), 0..9),
            parts in prop::collection::vec(1..2_000_usize, 0..40),
        ) {
            let (mut a, mut b) = (Window::default(), Window::default());
            let mut forward = Vec::new();
            sent.iter().for_each(|datagram| a.send(Kind::Heartbeat, datagram, &mut forward));
            let (mut input, mut reverse, mut delivered) = (Vec::new(), Vec::new(), Vec::new());
            for part in parts {
                input.extend(forward.drain(..part.min(forward.len())));
                delivered.extend(drain(&mut b, &mut input, &mut reverse));
            }
            prop_assert!(sent.starts_with(&delivered));
            prop_assert!(!forward.is_empty() || delivered.len() == sent.len());
        }

        #[test]
        fn garbage_never_yields_oversized_datagram(mut bytes in prop::collection::vec(any::<u8>(), 0..4_000)) {
            let mut window = Window::default();
            while let Ok(Some(datagram)) = window.receive(&mut bytes, &mut Vec::new()) {
                prop_assert!(datagram.len() <= MAX_DATAGRAM);
            }
        }
    }
}
