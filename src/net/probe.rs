//! The format of UDP probes, which test a path without involving the protocol.
//!
//! | datagram | bytes |
//! |---|---|
//! | request | 0, 1, nonce (8) |
//! | echo | 0, 2, nonce (8) |
//! | answer | 0, 3, nonce (8), flags, and with a gossip key a tag (16) |
//!
//! No protocol datagram starts with a zero byte. Only a request with a marked nonce gets an answer.
//! That is less than three times as long as the request, which is the limit on amplification.

use ringrift_proto::hash::fnv1a;
use ringrift_proto::path_monitor::{Answer, Reply};
use ringrift_wire::{BlobKind, Key, NodeId};

const REQUEST: u8 = 1;
const ECHO: u8 = 2;
const ANSWER: u8 = 3;
const TAG_LEN: usize = 16;

/// The top bits of a nonce that asks for an answer.
const MARK: u64 = 0x70_61_74;
const RANDOM_BITS: u32 = 40;

const CAME_OVER_TAILSCALE: u8 = 1;
const IS_ON_TAILNET: u8 = 1 << 1;
const REACHES_YOU_OVER_TCP: u8 = 1 << 2;
const IS_STRANDED: u8 = 1 << 3;

/// A probe datagram, apart from its nonce.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probe {
    Request,
    Echo,
    Answer { flags: u8, tag: Option<[u8; TAG_LEN]> },
}

impl Probe {
    /// Returns the probe and its nonce, or `None` for any other datagram.
    pub fn decode(datagram: &[u8]) -> Option<(Self, u64)> {
        let [0, kind, rest @ ..] = datagram else { return None };
        let (nonce, rest) = rest.split_first_chunk()?;
        let probe = match (*kind, rest) {
            (REQUEST, []) => Self::Request,
            (ECHO, []) => Self::Echo,
            (ANSWER, [flags]) => Self::Answer { flags: *flags, tag: None },
            (ANSWER, [flags, tag @ ..]) => {
                Self::Answer { flags: *flags, tag: Some(tag.try_into().ok()?) }
            }
            _ => return None,
        };
        Some((probe, u64::from_be_bytes(*nonce)))
    }

    pub fn encode(self, nonce: u64) -> Vec<u8> {
        let kind = match self {
            Self::Request => REQUEST,
            Self::Echo => ECHO,
            Self::Answer { .. } => ANSWER,
        };

        let mut datagram = vec![0, kind];
        datagram.extend(nonce.to_be_bytes());
        if let Self::Answer { flags, tag } = self {
            datagram.push(flags);
            if let Some(tag) = tag {
                datagram.extend(tag);
            }
        }
        datagram
    }
}

/// Turns a random number into a nonce that asks for an answer.
pub(super) const fn marked_nonce(random: u64) -> u64 {
    (MARK << RANDOM_BITS) | (random >> (u64::BITS - RANDOM_BITS))
}

pub(super) const fn is_marked(nonce: u64) -> bool {
    nonce >> RANDOM_BITS == MARK
}

/// One request and its answer. A tag is valid for no other exchange.
#[derive(Clone, Copy, Debug)]
pub(super) struct Exchange {
    pub(super) prober: NodeId,
    pub(super) responder: NodeId,
    pub(super) nonce: u64,
}

impl Exchange {
    /// Encodes an answer, and authenticates it with the first of `keys`, if there are any.
    pub(super) fn seal(self, answer: Answer, keys: &[Key]) -> Probe {
        let flags = (u8::from(answer.came_over_tailscale) * CAME_OVER_TAILSCALE)
            | (u8::from(answer.is_on_tailnet) * IS_ON_TAILNET)
            | (u8::from(answer.reaches_you_over_tcp) * REACHES_YOU_OVER_TCP)
            | (u8::from(answer.is_stranded) * IS_STRANDED);

        let Some(key) = keys.first() else { return Probe::Answer { flags, tag: None } };
        let blob = key.seal_blob(BlobKind::PathAnswer, self.cipher_nonce(flags), &[]);
        Probe::Answer { flags, tag: blob.last_chunk().copied() }
    }

    /// Decodes a reply. If there are `keys`, an answer that none of them authenticates is worth no
    /// more than an echo.
    pub(super) fn open(self, reply: Probe, keys: &[Key]) -> Reply {
        let Probe::Answer { flags, tag } = reply else { return Reply::Echo };
        let is_authentic = tag.is_some_and(|tag| {
            let blob = [self.cipher_nonce(flags), tag].concat();
            keys.iter().any(|key| key.open_blob(BlobKind::PathAnswer, &blob).is_some())
        });
        if !is_authentic && !keys.is_empty() {
            return Reply::Echo;
        }

        Reply::Answer(Answer {
            is_authentic,
            came_over_tailscale: flags & CAME_OVER_TAILSCALE != 0,
            is_on_tailnet: flags & IS_ON_TAILNET != 0,
            reaches_you_over_tcp: flags & REACHES_YOU_OVER_TCP != 0,
            is_stranded: flags & IS_STRANDED != 0,
        })
    }

    /// Anybody can repeat a request, and Poly1305 must never authenticate two messages under one
    /// nonce. The message is therefore empty, and all the content is in the cipher's nonce.
    fn cipher_nonce(self, flags: u8) -> [u8; 16] {
        let names = fnv1a(format!("{} {}", self.prober, self.responder).bytes());
        let content = (names << u8::BITS) | u64::from(flags);
        ((u128::from(self.nonce) << u64::BITS) | u128::from(content)).to_be_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANSWERED: Answer = Answer {
        is_authentic: true,
        came_over_tailscale: false,
        is_on_tailnet: true,
        reaches_you_over_tcp: false,
        is_stranded: true,
    };

    fn keys(bytes: &[u8]) -> Vec<Key> {
        bytes.iter().map(|&byte| Key::new([byte; Key::LEN])).collect()
    }

    fn exchange() -> Exchange {
        let [prober, responder] = ["a", "b"].map(|name| name.parse().unwrap());
        Exchange { prober, responder, nonce: marked_nonce(u64::MAX) }
    }

    #[test]
    fn request_format_is_frozen() {
        assert_eq!(Probe::Request.encode(exchange().nonce), b"\0\x01pat\xff\xff\xff\xff\xff");
    }

    #[test]
    fn answer_is_valid_throughout_a_key_rotation() {
        for step in [keys(&[1]), keys(&[1, 2]), keys(&[2, 1]), keys(&[2])].windows(2) {
            for (sender, receiver) in [(&step[0], &step[1]), (&step[1], &step[0])] {
                let datagram = exchange().seal(ANSWERED, sender).encode(exchange().nonce);
                assert!(datagram.len() <= 3 * Probe::Request.encode(0).len());
                let (probe, _) = Probe::decode(&datagram).unwrap();
                assert_eq!(exchange().open(probe, receiver), Reply::Answer(ANSWERED));
            }
        }
    }

    #[test]
    fn forged_answer_counts_as_an_echo() {
        let (exchange, key) = (exchange(), keys(&[1]));
        let genuine = exchange.seal(ANSWERED, &key).encode(exchange.nonce);
        for bit in 0..genuine.len() * 8 {
            let mut modified = genuine.clone();
            modified[bit / 8] ^= 1 << (bit % 8);
            if let Some((probe, nonce)) = Probe::decode(&modified) {
                assert_eq!(Exchange { nonce, ..exchange }.open(probe, &key), Reply::Echo);
            }
        }
        let reflected =
            Exchange { prober: exchange.responder, responder: exchange.prober, ..exchange };
        for probe in [
            exchange.seal(ANSWERED, &[]),
            exchange.seal(ANSWERED, &keys(&[2])),
            reflected.seal(ANSWERED, &key),
        ] {
            assert_eq!(exchange.open(probe, &key), Reply::Echo);
        }
    }
}
