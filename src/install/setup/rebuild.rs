//! Keeps a reinstalled first machine from founding a rival of the cluster that it belongs to.
//!
//! A voter set's cluster ID is a hash of the bootstrap voters, so the two clusters would have the
//! same ID. If they could exchange gossip, the empty one might prevail.

use core::net::IpAddr;
use core::time::Duration;
use ringrift_wire::{DecodeError, MAX_DATAGRAM, NodeId};
use std::collections::BTreeSet;
use std::io;
use std::net::UdpSocket;
use std::path::Path;
use tokio::time::timeout;

use super::join::fetch_status;
use super::layout::Layout;
use super::options::SetupOptions;
use crate::config::{BOOTSTRAP_MARKER, Config};
use crate::exit::Failure;
use crate::net::check;
use crate::node_client::block_on;
use crate::peer::invitation::Invitation;
use crate::store;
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

/// Returns whether `data_dir` makes the node `name` the only voter of a cluster.
pub(super) fn would_lead_alone(data_dir: &Path, name: NodeId) -> bool {
    data_dir.join(BOOTSTRAP_MARKER).exists()
        || store::stored_voters(data_dir, name).is_ok_and(|voters| voters.ids().eq([name]))
}

/// Checks the data that `setup --remove` has kept, before `name` joins the cluster of `config`.
///
/// # Errors
/// Exit status 75 if the data is that of a single-node cluster with the same ID.
pub(super) fn check_leftover_data(
    name: NodeId,
    config: &Config,
    keys: &str,
    token: &Invitation,
    options: &SetupOptions,
    layout: &Layout,
) -> Result<(), Failure> {
    let directory = layout.data_dir(config.data_dir.as_deref(), name);
    if config.voters != [name] || !would_lead_alone(&directory, name) {
        return Ok(());
    }

    // The only voter of a cluster may rejoin through an observer, and then needs its data.
    let Some(status) = fetch_status(token, keys, options.proxy.as_deref()) else {
        return Err(Failure::refused(format!(
            "cannot tell whether the data in {} belongs to the cluster, because the inviting node \
             did not report its voters. Repeat this command",
            directory.display()
        ))
        .nothing_changed());
    };
    if status.voter_node_ids == [name.as_str()] {
        return Ok(());
    }

    Err(Failure::refused(format!(
        "{} holds the data of a separate cluster, which could take over the one that {name} is \
         joining. Delete that directory, and repeat this command",
        directory.display()
    ))
    .nothing_changed())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringrift_wire::UPGRADE_NOTICE;

    #[test]
    fn noise_and_network_checks_are_not_gossip() {
        let from = "b".parse().unwrap();
        let probe = check::Datagram { is_reply: false, from, nonce: 1, request_id: 1 };
        for datagram in [&b""[..], b"RR", &[1; 100], &probe.encode(check::MIN_LEN)] {
            assert!(!is_gossip(datagram), "{datagram:?}");
        }
        assert!(is_gossip(&UPGRADE_NOTICE));
    }
}
