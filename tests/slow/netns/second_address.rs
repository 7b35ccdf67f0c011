//! Another tool adds an IPv6 address to a voter.

use core::time::Duration;

use support::cluster::Timing;
use support::network::Network;
use support::poll_until;

const ALL: [usize; 3] = [0, 1, 2];

#[test]
fn peers_do_not_follow_a_second_ipv6_address() {
    let network = Network::new(ALL.len());
    let mut cluster = network.cluster(Timing::AUTO);
    for node in ALL {
        let address = format!("fd00::{}", node + 1);
        cluster.net(node).ip(&format!("address add {address}/64 dev eth0 nodad"));
        let entry = format!("tailscale_ip: {}\n", cluster.address(node));
        cluster.config.replace(&entry, &format!("address: {address}\n"));
    }
    cluster.start_all();
    let (leader, _) = cluster.wait_agreed(&ALL);
    cluster.wait_settled();

    cluster.net(leader).ip("address add fd00::200/64 dev eth0 nodad");

    let follower = poll_until(Duration::from_secs(20), || {
        ALL.into_iter().find(|&node| cluster.process(node).log().contains("member moved"))
    });
    assert_eq!(follower, None, "{}", cluster.views());
}
