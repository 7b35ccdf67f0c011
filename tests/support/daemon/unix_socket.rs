//! Connects to the Unix socket of a node on a loopback address.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixStream};

use super::lock_api::Connection;
use crate::WAIT_TIMEOUT;
use crate::cluster::{Cluster, PORT};

pub fn address(cluster: &Cluster, node: usize) -> SocketAddr {
    let name = match cluster.address(node).octets() {
        [127, 0, 0, 1] => format!("ringrift-p2p/{PORT}"),
        _ => format!("ringrift-p2p/{}", cluster.http(node)),
    };
    SocketAddr::from_abstract_name(name).expect("the socket name should fit")
}

/// Connects from within the node's network namespace.
pub fn connect(address: &SocketAddr) -> Connection<UnixStream> {
    let stream = UnixStream::connect_addr(address).expect("connect to the Unix socket");
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("set the timeout");
    Connection::new(stream)
}

pub fn unix_client(cluster: &Cluster, node: usize) -> Connection<UnixStream> {
    let address = address(cluster, node);
    cluster.net(node).within(|| connect(&address))
}
