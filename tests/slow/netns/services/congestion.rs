//! Virtual IPs while the round trip between the machines is long.

use core::time::Duration;

use super::{Fixture, IP, Network};
use support::cluster::Timing;

/// A lease that survives a sudden round trip of a second.
const TIMING: Timing = Timing { heartbeat_ms: 200, lease_ms: 5_000 };

impl Fixture {
    /// Returns a cluster whose links can be slowed down, and a follower that holds the address.
    fn with_holder(ttl: &str) -> (Self, usize) {
        let mut fixture = Self::on(Network::slow(3, Duration::ZERO..Duration::ZERO), TIMING, IP);
        fixture.cluster.start_all();
        fixture.cluster.wait_settled();
        let (leader, _) = fixture.cluster.wait_agreed(&[0, 1, 2]);
        let holder = (leader + 1) % 3;
        fixture.start(holder, &[ttl]);
        fixture.wait_for_owner(holder);
        (fixture, holder)
    }

    fn set_round_trip(&self, milliseconds: u64) {
        let one_way = Duration::from_millis(milliseconds / 2);
        self.network.set_delay(one_way..one_way);
    }

    fn reports_lapse(&self, node: usize) -> bool {
        self.cluster.metric(node, "ringrift_p2p_problem{problem=\"service_address_lapsing\"}") > 0.0
    }
}

#[test]
fn lapse_under_a_held_lock_is_logged_and_reported() {
    let (fixture, holder) = Fixture::with_holder("--ttl=3s");
    fixture.set_round_trip(750);
    fixture.wait_for_log(holder, "the virtual IP has lapsed");
    fixture.wait("every node to report it", || (0..3).all(|node| fixture.reports_lapse(node)));
    assert!(fixture.owners(IP).is_empty());
    let check = fixture.cluster.cli(holder, &["status", "--check"]).output().unwrap();
    assert_eq!(check.status.code(), Some(1));

    fixture.set_round_trip(0);
    fixture.wait_for_log(holder, "the virtual IP is back");
    fixture.wait("the problem to clear", || !fixture.reports_lapse(holder));
}
