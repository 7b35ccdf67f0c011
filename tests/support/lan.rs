//! The network on which clients reach virtual IPs, separate from the one that carries gossip.
//!
//! Each server has an interface `lanN` with the address 10.88.0.N+1. The switch and the client have
//! their own namespaces.

use std::net::Ipv4Addr;

use crate::bridge::Bridge;
use crate::net::Net;

/// The client's port. Server N is on port N.
const CLIENT_PORT: usize = 200;

pub struct Lan {
    pub switch: Bridge,
    pub client: Net,
}

impl Lan {
    /// Connects `servers` and a client to a new switch.
    pub fn new<'a>(servers: impl IntoIterator<Item = &'a Net>) -> Self {
        let switch = Bridge::new();
        switch.add_address(address(254));
        for (server, net) in servers.into_iter().enumerate() {
            switch.connect(server, net, &interface(server), server_address(server));
        }
        let client = switch.add_host(CLIENT_PORT, address(200));
        Self { switch, client }
    }
}

/// Returns the address on this network with this last octet.
pub const fn address(last_octet: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 88, 0, last_octet)
}

/// Returns the permanent address of `server`.
pub fn server_address(server: usize) -> Ipv4Addr {
    address(u8::try_from(server + 1).expect("fewer than 100 servers"))
}

/// Returns the name of the interface of `server`.
pub fn interface(server: usize) -> String {
    format!("lan{server}")
}
