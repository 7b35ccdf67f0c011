//! The network on which clients reach virtual IPs, separate from the one that carries gossip.
//!
//! Each server has an interface `lanN` with the address 10.88.0.N+1. The switch and the client have
//! their own namespaces.

use std::net::Ipv4Addr;

use crate::net::Net;

pub struct Lan {
    pub switch: Net,
    pub client: Net,
}

impl Lan {
    /// Connects `servers` and a client to a new switch.
    pub fn new<'a>(servers: impl IntoIterator<Item = &'a Net>) -> Self {
        let lan = Self { switch: Net::new(&[]), client: Net::new(&[]) };
        lan.switch.ip("link add switch up type bridge");
        lan.switch.ip(&format!("address add {}/24 dev switch", address(254)));
        for (server, net) in servers.into_iter().enumerate() {
            lan.connect(net, &port(server), &interface(server), server_address(server));
        }
        lan.connect(&lan.client, "client", "eth0", address(200));
        lan
    }

    fn connect(&self, net: &Net, port: &str, interface: &str, address: Ipv4Addr) {
        let peer = format!("peer name {interface} netns {}", net.path());
        self.switch.ip(&format!("link add {port} master switch up type veth {peer}"));
        net.ip(&format!("address add {address}/24 dev {interface}"));
        net.ip(&format!("link set {interface} up"));
    }

    /// Plugs in or pulls the cable of `server`. Its interface stays up, but loses its carrier.
    pub fn set_cable(&self, server: usize, is_plugged: bool) {
        let state = if is_plugged { "up" } else { "down" };
        self.switch.ip(&format!("link set {} {state}", port(server)));
    }

    /// Makes the switch answer ARP requests for the addresses that it has seen on `server`, as an
    /// EVPN fabric does.
    pub fn suppress_arp(&self, server: usize) {
        self.switch.ip(&format!("link set {} type bridge_slave neigh_suppress on", port(server)));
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

fn port(server: usize) -> String {
    format!("port{server}")
}
