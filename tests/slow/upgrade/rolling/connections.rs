//! Forwarded connections and commands in an encrypted cluster of two releases, in both directions.

use core::time::Duration;
use std::net::SocketAddr;
use std::sync::Arc;

use super::replace;
use crate::upgrade::{ALL, LONG_LEASE};
use support::clients::{self, write};
use support::cluster::{Cluster, on_loopback};
use support::daemon::unix_socket::unix_client;
use support::releases::{current_binary, previous_binary};
use support::{NAMES, wait_for};

/// Makes `leader` the leader. Checks that every node can reach the service on its host, and can
/// forward a command to it.
#[track_caller]
fn assert_all_reach(cluster: &Cluster, leader: usize) {
    cluster.transfer_to(leader);
    for node in ALL {
        let forwarded_address = SocketAddr::new(cluster.address(node).into(), 16_379);
        wait_for(&format!("a connection from {} to {}", NAMES[node], NAMES[leader]), || {
            let open = || clients::open(forwarded_address, Duration::from_secs(20));
            (write(&mut cluster.net(node).within(open).ok()?).ok()? == leader).then_some(())
        });
        wait_for(&format!("a command from {} to {}", NAMES[node], NAMES[leader]), || {
            let path = format!("/election/resume?node={}", NAMES[leader]);
            let mut client = unix_client(cluster, node);
            client.send("POST", &path, "", "");
            (client.receive().0 == 200).then_some(())
        });
    }
}

#[test]
fn forward_and_commands_work_beside_the_previous_release() {
    let (old_binary, new_binary) = (previous_binary(), current_binary());
    let mut cluster = on_loopback(5, LONG_LEASE);
    cluster.encrypt();
    cluster.restrict_admins();
    cluster.config.append("forward: {16379: 6379}\n");
    let store = Arc::default();
    for node in ALL {
        let service = SocketAddr::new(cluster.address(node).into(), 6_379);
        clients::serve(cluster.net(node), service, node, cluster.http(node), &store);
        cluster.start_binary(node, if node < 2 { &old_binary } else { &new_binary });
    }
    assert_all_reach(&cluster, 0);
    assert_all_reach(&cluster, 2);
    replace(&mut cluster, 0, &new_binary);
    assert_all_reach(&cluster, 0);
    replace(&mut cluster, 2, &old_binary);
    assert_all_reach(&cluster, 2);
}
