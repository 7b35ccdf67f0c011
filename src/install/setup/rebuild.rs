//! Keeps a reinstalled first machine from founding a rival of the cluster that it belongs to.
//!
//! A voter set's cluster ID is a hash of the bootstrap voters, so the two clusters would have the
//! same ID. If they could exchange gossip, the empty one might prevail.

use core::net::IpAddr;
use core::time::Duration;
use ringrift_wire::{DecodeError, MAX_DATAGRAM};
use std::collections::BTreeSet;
use std::io;
use std::net::UdpSocket;
use tokio::time::timeout;

use super::layout::Layout;
use super::options::SetupOptions;
use crate::exit::Failure;
use crate::net::check;
use crate::node_client::block_on;
use crate::system::entropy;
use crate::terminal::print;

/// A cluster contacts a missing voter several times within this period.
const LISTEN_TIME: Duration = Duration::from_secs(5);

/// The maximum number of senders that are named.
const MAX_SENDERS: usize = 5;

/// Returns a name that separates a new cluster from any other with the same gossip key.
pub(super) fn unique_cluster_name() -> io::Result<String> {
    Ok(format!("ringrift-{:016x}", entropy::random_u64()?))
}

/// Listens on the node's gossip socket, unless `--new-cluster` is given.
///
/// # Errors
/// Exit status 75 if a cluster is contacting this machine.
pub(super) fn check_for_gossip(
    socket: UdpSocket,
    options: &SetupOptions,
    layout: &Layout,
) -> Result<(), Failure> {
    if options.new_cluster {
        return Ok(());
    }

    print(&format!("listen for an existing cluster for {} s\n", LISTEN_TIME.as_secs()))?;
    let mut senders = BTreeSet::new();
    let listen = async { timeout(LISTEN_TIME, collect_senders(socket, &mut senders)).await };
    if let Ok(Err(error)) = block_on(listen)? {
        return Err(error.into());
    }
    if senders.is_empty() {
        return Ok(());
    }

    let senders: Vec<String> = senders.iter().map(ToString::to_string).collect();
    let sudo = layout.sudo_prefix();
    Err(Failure::refused(format!(
        "an existing cluster is contacting this machine from {}, and a second one would grant the \
         same locks again. If this machine was rebuilt, rejoin its cluster: run \
         `{sudo}ringrift-p2p invite` on a member, and repeat this command with `--join TOKEN`. To \
         found a separate cluster anyway, add `--new-cluster`",
        senders.join(", ")
    ))
    .nothing_changed())
}

async fn collect_senders(socket: UdpSocket, senders: &mut BTreeSet<IpAddr>) -> io::Result<()> {
    socket.set_nonblocking(true)?;
    let socket = tokio::net::UdpSocket::from_std(socket)?;
    let mut buffer = [0; MAX_DATAGRAM];
    while senders.len() < MAX_SENDERS {
        let (length, from) = socket.recv_from(&mut buffer).await?;
        if is_gossip(&buffer[..length]) {
            senders.insert(from.ip().to_canonical());
        }
    }
    Ok(())
}

/// Returns whether a node has sent `datagram`, whatever its cluster, key and release.
fn is_gossip(datagram: &[u8]) -> bool {
    let decoded = ringrift_wire::decode(datagram, 0);
    let has_header = !matches!(decoded, Err(DecodeError::TooShort | DecodeError::Magic));
    has_header && check::Datagram::decode(datagram).is_none()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringrift_wire::{Boot, Envelope, Message, Ping, encode};

    #[test]
    fn noise_and_network_checks_are_not_gossip() {
        let from = "b".parse().unwrap();
        let probe = check::Datagram { is_reply: false, from, nonce: 1, request_id: 1 };
        for datagram in [&b""[..], b"RR", &[1; 100], &probe.encode(check::MIN_LEN)] {
            assert!(!is_gossip(datagram), "{datagram:?}");
        }

        let ping = Ping {
            request_id: 1,
            digest: 0,
            wants_beacon: false,
            beacon: None,
            updates: Vec::new(),
        };
        let boot = Boot { sequence: 1, nonce: 1 };
        let envelope = Envelope { sender: from, boot, message: Message::Ping(ping) };
        let mut buffer = [0; MAX_DATAGRAM];
        let length = encode(&envelope, 7, &mut buffer).unwrap();
        assert!(is_gossip(&buffer[..length]));
    }
}
