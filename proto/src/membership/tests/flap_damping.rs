//! A suppressed member is accepted once it is healthy, and not while it keeps dying.

use core::net::SocketAddr;
use core::time::Duration;

use super::network::{Network, SECOND, address, name, params};
use super::tailscale::tailscale_address;
use crate::membership::{Event, Health};

const SIZE: usize = 5;
const OBSERVER: usize = 0;
const FLAPPING: usize = 4;
const LONGEST_WAIT: Duration = Duration::from_secs(128);

fn is_accepted(network: &Network) -> bool {
    network.health(OBSERVER, FLAPPING) == Some(Health::Alive)
}

fn wait_left(network: &Network) -> Duration {
    let until = network.node(OBSERVER).damping.suppressed_until(name(FLAPPING));
    until.map_or(Duration::ZERO, |until| network.now.until(until))
}

fn cut_off(network: &mut Network, duration: Duration) {
    network.split(&[FLAPPING], &[0, 1, 2, 3]);
    network.run(duration);
    network.cut_links.clear();
}

/// Returns a network in which a member has just begun the longest suppression.
fn after_outages(seed: u64, address_of: fn(usize) -> SocketAddr) -> Network {
    let mut network = Network::with_addresses(SIZE, SIZE, params(), seed, address_of);
    network.run(SECOND * 20);
    for _ in 0..10 {
        network.run_until(LONGEST_WAIT, Network::all_alive).expect("the member is accepted");
        cut_off(&mut network, SECOND * 20);
        network.run(SECOND * 3);
        if wait_left(&network) > LONGEST_WAIT / 2 {
            return network;
        }
    }
    panic!("seed {seed}: the member is not suppressed for long");
}

#[test]
fn healthy_member_is_accepted_under_packet_loss() {
    for seed in 0..10 {
        let mut network = after_outages(seed, address);
        network.loss = 50;
        assert!(network.run_until(LONGEST_WAIT, is_accepted).is_some(), "seed {seed}");
    }
}

#[test]
fn own_pauses_do_not_restart_the_wait() {
    for pause in [SECOND * 2, SECOND * 5, SECOND * 20] {
        let mut network = after_outages(0, address);
        let deadline = network.now + LONGEST_WAIT;
        while network.now < deadline {
            network.pause_for(OBSERVER, pause);
            network.run(pause + SECOND * 10);
        }
        assert!(is_accepted(&network), "{pause:?}");
    }
}

#[test]
fn path_changes_on_tailscale_do_not_restart_the_wait() {
    let mut network = after_outages(0, tailscale_address);
    let deadline = network.now + LONGEST_WAIT;
    while network.now < deadline {
        cut_off(&mut network, SECOND * 7);
        network.run(SECOND * 20);
    }
    assert!(is_accepted(&network));
}

#[test]
fn member_that_keeps_dying_stays_suppressed() {
    for (loss, outage) in [(0, SECOND * 4), (50, SECOND * 4), (0, SECOND * 30)] {
        let mut network = after_outages(1, address);
        network.loss = loss;
        for _ in 0..6 {
            cut_off(&mut network, outage);
            let took = network.run_until(SECOND * 40, is_accepted);
            assert_eq!(took, None, "loss {loss}/1000, outages of {outage:?}");
        }
    }
}

/// Such outages can get a member declared dead, but look like packet loss while it is suppressed.
#[test]
fn member_with_brief_outages_dies_at_most_once_per_wait() {
    let mut network = after_outages(0, address);
    let deaths = |network: &Network| {
        let events = network.events(OBSERVER);
        events.filter(|(_, event)| matches!(event, Event::MemberDied { .. })).count()
    };
    let earlier_deaths = deaths(&network);

    let deadline = network.now + LONGEST_WAIT * 4;
    while network.now < deadline {
        cut_off(&mut network, SECOND * 2);
        network.run(SECOND * 7);
    }
    assert!(deaths(&network) - earlier_deaths <= 4);
}

#[test]
fn own_pause_does_not_excuse_the_rest_of_a_silence() {
    let mut network = after_outages(0, address);
    cut_off(&mut network, SECOND * 60);
    network.pause_for(OBSERVER, SECOND * 5);
    cut_off(&mut network, SECOND * 6);
    network.run(SECOND * 3);
    assert!(wait_left(&network) > LONGEST_WAIT - SECOND * 4, "{:?}", wait_left(&network));
}
