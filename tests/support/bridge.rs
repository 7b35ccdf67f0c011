//! The Ethernet segment from which every test bed builds its network.

use std::io;
use std::net::Ipv4Addr;

use crate::net::Net;

/// The prefix of the addresses that [`bridged_hosts`] assigns.
pub const SUBNET_PREFIX: &str = "10.99.0.";

/// A bridge in its own namespace, which must live as long as its hosts. The device is called
/// `bridge`, and its ports `port0`, `port1` and so on. All addresses have a prefix length of 24.
pub struct Bridge {
    net: Net,
}

impl Bridge {
    /// Creates a bridge, or skips the test if namespaces are not permitted.
    #[expect(clippy::new_without_default, reason = "it creates a namespace, and may skip the test")]
    pub fn new() -> Self {
        Self::in_namespace(Net::new(&[]))
    }

    /// Like [`Self::new`], but returns an error instead of skipping the test.
    pub(crate) fn try_new() -> io::Result<Self> {
        Net::try_new(&[]).map(Self::in_namespace)
    }

    fn in_namespace(net: Net) -> Self {
        net.ip("link add bridge up type bridge");
        Self { net }
    }

    pub const fn net(&self) -> &Net {
        &self.net
    }

    /// Gives the bridge itself an address, so that its namespace can run a client or a server.
    pub fn add_address(&self, address: Ipv4Addr) {
        self.net.ip(&format!("address add {address}/24 dev bridge"));
    }

    /// Creates a host whose `eth0` is connected to `port`.
    pub fn add_host(&self, port: usize, address: Ipv4Addr) -> Net {
        let host = Net::new(&[]);
        self.connect(port, &host, "eth0", address);
        host
    }

    /// Connects a new interface of an existing host to `port`.
    pub fn connect(&self, port: usize, host: &Net, interface: &str, address: Ipv4Addr) {
        let peer = format!("peer name {interface} netns {}", host.path());
        self.net.ip(&format!("link add port{port} master bridge up type veth {peer}"));
        host.ip(&format!("address add {address}/24 dev {interface}"));
        host.ip(&format!("link set {interface} up"));
    }

    /// Plugs in or pulls the cable of `port`. The host's interface stays up, but loses its carrier.
    pub fn set_cable(&self, port: usize, is_plugged: bool) {
        let state = if is_plugged { "up" } else { "down" };
        self.net.ip(&format!("link set port{port} {state}"));
    }

    /// Forwards or drops the packets of `port`. The host keeps its carrier.
    pub fn set_forwarding(&self, port: usize, is_forwarding: bool) {
        let master = if is_forwarding { "master bridge" } else { "nomaster" };
        self.net.ip(&format!("link set port{port} {master}"));
    }

    /// Passes the packets for the host on `port` through a queueing discipline.
    pub fn shape(&self, port: usize, qdisc: &str) {
        self.net.tc(&format!("qdisc add dev port{port} root {qdisc}"));
    }

    /// Makes the bridge answer ARP requests for the addresses that it has seen on `port`, as an EVPN
    /// fabric does.
    pub fn suppress_arp(&self, port: usize) {
        self.net.ip(&format!("link set port{port} type bridge_slave neigh_suppress on"));
    }
}

/// Creates `count` hosts on one bridge, with addresses from 10.99.0.1 upwards.
pub fn bridged_hosts(count: u8) -> (Bridge, Vec<Net>) {
    let bridge = Bridge::new();
    let mut hosts = Vec::new();
    for port in 0..count {
        hosts.push(bridge.add_host(port.into(), Ipv4Addr::new(10, 99, 0, port + 1)));
    }
    (bridge, hosts)
}
