//! Members that are reached over Tailscale, where seconds of silence are routine.

use core::net::SocketAddr;
use core::time::Duration;
use ringrift_wire::Boot;

use super::network::{Network, SECOND, name, params};
use crate::membership::{Health, Params};

pub(super) fn tailscale_address(index: usize) -> SocketAddr {
    ([100, 64, 0, index as u8 + 1], 8770).into()
}

fn tailnet(size: usize, params: Params) -> Network {
    let mut network = Network::with_addresses(size, size.min(5), params, 1, tailscale_address);
    network.run(SECOND * 20);
    network
}

/// Kills the first host, and returns how long it takes until every other one regards it as dead.
fn detection_time(mut network: Network) -> Duration {
    network.kill(0);
    network.run_until(SECOND * 60, |network| network.all_see(0, Health::Dead)).unwrap()
}

#[test]
fn path_changes_kill_nobody() {
    for size in [2, 3, 5, 30] {
        let mut network = tailnet(size, params());
        for _ in 0..5 {
            network.split(&[0], &(1..size).collect::<Vec<_>>());
            network.run(SECOND * 9);
            assert_eq!(network.health(1, 0), Some(Health::Suspect));
            network.cut_links.clear();
            network.run(SECOND * 10);
            assert!(network.all_alive());
            assert_eq!(network.node(1).member(name(0)).unwrap().lost_since, None);
        }
        assert_eq!(network.deaths(), 0, "among {size}");
    }
}

#[test]
fn lost_machine_is_dead_everywhere_within_fifteen_seconds() {
    for size in [2, 3, 5, 30] {
        let took = detection_time(tailnet(size, params()));
        assert!((SECOND * 10..SECOND * 15).contains(&took), "{took:?} among {size}");
    }
}

#[test]
fn suspect_counts_as_lost_by_the_time_it_would_be_dead_on_a_lan() {
    for size in [3, 5, 30] {
        let mut lan = Network::new(size, size.min(5), params(), 1);
        lan.run(SECOND * 20);
        let mut network = tailnet(size, params());
        network.kill(0);
        network.run(detection_time(lan));
        for viewer in 1..size {
            let member = network.node(viewer).member(name(0)).unwrap();
            assert_eq!((member.health, member.lost_since.is_some()), (Health::Suspect, true));
        }
    }
}

#[test]
fn shorter_peer_timeout_wins() {
    let took = detection_time(tailnet(5, Params { peer_timeout: SECOND * 4, ..params() }));
    assert!((SECOND * 4..SECOND * 7).contains(&took), "{took:?}");
}

#[test]
fn reported_crash_is_not_taken_for_a_path_change() {
    let mut network = tailnet(5, params());
    for viewer in 1..5 {
        network
            .with(viewer, |node, _| node.record_crash(name(0), Boot { sequence: 1_000, nonce: 0 }));
    }
    assert!(detection_time(network) < SECOND * 4);
}

#[test]
fn only_members_on_a_shared_lan_die_at_lan_speed() {
    for (on_lan, is_quick) in [(0, true), (1, false)] {
        let mut network = tailnet(3, params());
        for viewer in 1..3 {
            let lan = core::iter::once(tailscale_address(on_lan).ip()).collect();
            network.with(viewer, |node, _| node.cx.shared_lan = lan);
        }
        assert_eq!(detection_time(network) < SECOND * 4, is_quick);
    }
}
