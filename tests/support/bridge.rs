//! Ethernet segments.

use crate::net::Net;

/// The prefix of the hosts' addresses.
pub const SUBNET_PREFIX: &str = "10.99.0.";

/// Creates `hosts` namespaces on one bridge. Returns the bridge's namespace and the hosts.
pub fn bridged_hosts(hosts: u8) -> (Net, Vec<Net>) {
    let hub = Net::new(&[]);
    hub.ip("link add br0 type bridge");
    hub.ip("link set br0 up");
    let add_host = |number| {
        let host = Net::new(&[]);
        hub.ip(&format!("link add h{number} type veth peer name eth0 netns {}", host.path()));
        hub.ip(&format!("link set h{number} master br0 up"));
        host.ip(&format!("addr add {SUBNET_PREFIX}{}/24 dev eth0", number + 1));
        host.ip("link set eth0 up");
        host
    };
    let hosts = (0..hosts).map(add_host).collect();
    (hub, hosts)
}
