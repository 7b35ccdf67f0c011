//! The probe datagrams with which `check --net` tests the path between two machines.
//!
//! They carry a reserved cluster tag, so a running node that receives one counts and drops it
//! without reading further. A reply is as long as its request, which rules out amplification.
//!
//! | offset | length | field |
//! |---|---|---|
//! | 0 | 4 | `52 52 01 00`, the preamble of a node's datagrams |
//! | 4 | 4 | the cluster tag of [`CLUSTER`] |
//! | 8 | 1 | 1 for a request, 2 for a reply |
//! | 9 | 1 | the length of the name |
//! | 10 | 2 | the request ID |
//! | 12 | 8 | the requester's nonce |
//! | 20 | | the sender's name, padded with zeros |

use ringrift_wire::{MAX_DATAGRAM, NodeId, cluster_tag};

/// A cluster name that no node uses.
const CLUSTER: &str = "ringrift-p2p check --net";

const PREAMBLE: [u8; 4] = [0x52, 0x52, 1, 0];

/// The number of bytes before the name.
const HEADER_LEN: usize = 20;

/// The minimum length of a probe: the header and the longest name.
pub(crate) const MIN_LEN: usize = HEADER_LEN + 63;

/// A probe request or reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Datagram {
    pub(crate) is_reply: bool,
    pub(crate) from: NodeId,
    pub(crate) nonce: u64,
    pub(crate) request_id: u16,
}

impl Datagram {
    /// Encodes the probe, padded to `length`, which is clamped between [`MIN_LEN`] and
    /// [`MAX_DATAGRAM`].
    pub(crate) fn encode(&self, length: usize) -> Vec<u8> {
        let name = self.from.as_bytes();
        let mut bytes = Vec::with_capacity(MAX_DATAGRAM);
        bytes.extend(PREAMBLE);
        bytes.extend(cluster_tag(CLUSTER).to_le_bytes());
        bytes.push(if self.is_reply { 2 } else { 1 });
        bytes.push(u8::try_from(name.len()).unwrap_or(0));
        bytes.extend(self.request_id.to_le_bytes());
        bytes.extend(self.nonce.to_le_bytes());
        bytes.extend(name);
        bytes.resize(length.clamp(MIN_LEN, MAX_DATAGRAM), 0);
        bytes
    }

    /// Decodes a probe. Returns `None` for any other datagram.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (head, rest) = bytes.split_first_chunk::<HEADER_LEN>()?;
        let [a, b, c, d, e, f, g, h, kind, length, n0, n1, nonce @ ..] = *head;
        if [a, b, c, d] != PREAMBLE || [e, f, g, h] != cluster_tag(CLUSTER).to_le_bytes() {
            return None;
        }

        let is_reply = match kind {
            1 => false,
            2 => true,
            _ => return None,
        };
        let from = NodeId::from_bytes(rest.get(..usize::from(length))?).ok()?;
        let nonce = u64::from_le_bytes(nonce);
        Some(Self { is_reply, from, nonce, request_id: u16::from_le_bytes([n0, n1]) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn request() -> Datagram {
        let from = "hetzner-cpu1".parse().unwrap();
        Datagram { is_reply: false, from, nonce: u64::MAX - 7, request_id: 300 }
    }

    #[test]
    fn round_trips_at_requested_length() {
        for length in [MIN_LEN, 512, MAX_DATAGRAM] {
            let bytes = request().encode(length);
            assert_eq!((bytes.len(), Datagram::decode(&bytes)), (length, Some(request())));
        }
        assert_eq!(request().encode(0).len(), MIN_LEN);
        assert_eq!(request().encode(9_000).len(), MAX_DATAGRAM);
    }

    #[test]
    fn nodes_reject_probe_as_foreign() {
        let read = ringrift_wire::decode(&request().encode(MIN_LEN), cluster_tag("ringrift"));
        assert_eq!(read, Err(ringrift_wire::DecodeError::Cluster));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>, cut in 0..MIN_LEN) {
            let _ = Datagram::decode(&bytes);
            let _ = Datagram::decode(&request().encode(MIN_LEN)[..cut]);
        }
    }
}
