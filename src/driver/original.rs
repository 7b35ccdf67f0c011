//! Keeps a clone of a machine from starting beside the original.
//!
//! The voters reject a second process with a member's name, but a clone of the only voter needs
//! nobody's vote. What gives it away is that the original still responds at the saved address.

use core::net::{IpAddr, SocketAddr};
use core::time::Duration;
use ringrift_client::api::StatusResponse;
use ringrift_wire::NodeId;
use tokio::time::timeout;

use super::key_reload::read_keyring;
use crate::config::local_addrs::machine_has;
use crate::config::{Config, DEFAULT_PORT};
use crate::node_client::block_on;
use crate::peer::endpoint::Endpoint;

/// Short, because a machine that has merely moved waits this long at every start.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The node that this machine was cloned from is running.
#[derive(Debug, thiserror::Error)]
#[error(
    "this machine is a clone of {name}, which is running at {address}. To add the clone to the \
     cluster, run `ringrift-p2p invite` there, and `sudo ringrift-p2p setup --join TOKEN --node \
     NEW-NAME` here. To replace the original, turn it off for good, and start this node again"
)]
pub struct OriginalIsRunning {
    name: NodeId,
    address: SocketAddr,
}

/// Checks whether this machine's node runs at `saved_ip`, the address in `node.json`, if the machine
/// has lost it. No node may be serving here, because a router could send the request back to it.
///
/// # Errors
/// A node of this cluster responds there, with the same name.
pub fn check(config: &Config, saved_ip: IpAddr) -> Result<(), OriginalIsRunning> {
    let Some(local) = &config.local else { return Ok(()) };
    if local.nat || machine_has(saved_ip) {
        return Ok(());
    }

    let name = local.name;
    let port = config.hosts.get(&name).map(|host| host.http_port).or(config.http.port);
    let address = SocketAddr::new(saved_ip, port.unwrap_or(DEFAULT_PORT));
    match fetch_status(config, address) {
        Some(status) if status.node_id == name.as_str() && status.cluster == config.cluster => {
            Err(OriginalIsRunning { name, address })
        }
        _ => Ok(()),
    }
}

/// Returns the status of the node at `address`, which must have this node's gossip key, if any.
fn fetch_status(config: &Config, address: SocketAddr) -> Option<StatusResponse> {
    let key = read_keyring(&config.gossip).ok()?.map(|(keyring, _)| keyring.first().clone());
    let endpoint = Endpoint::parse_all(&[address.to_string()], None).ok()?.pop()?.with_key(key);

    let request = async { timeout(TIMEOUT, endpoint.status()).await.ok()?.ok() };
    let body = block_on(request).ok()??;
    serde_json::from_slice(&body).ok()
}
