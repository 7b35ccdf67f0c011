use core::net::Ipv4Addr;

use super::*;
use crate::config::local::LocalNode;

const LAN: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 168, 0, 3));
const NEW_LAN: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 168, 0, 33));
const TUNNEL: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 8, 0, 3));
const PUBLIC: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 3));
const TAILNET: IpAddr = IpAddr::V4(Ipv4Addr::new(100, 64, 0, 3));
const NEW_TAILNET: IpAddr = IpAddr::V4(Ipv4Addr::new(100, 99, 0, 3));

struct FakeMachine {
    /// The first address is the source of the default route.
    addresses: Vec<IpAddr>,
    routes: Vec<Route>,
    tailscale_ip: Option<IpAddr>,
    has_peers: bool,
}

impl Machine for FakeMachine {
    fn has(&self, ip: IpAddr) -> bool {
        self.addresses.contains(&ip)
    }

    fn may_be_tailscale(&self, own_ip: IpAddr) -> bool {
        in_tailscale_range(own_ip)
    }

    fn tailscale_ip(&mut self, _like: IpAddr) -> Option<IpAddr> {
        self.tailscale_ip
    }

    fn routes(&mut self) -> Vec<Route> {
        self.routes.clone()
    }

    fn likely_successor(&self, _old: IpAddr) -> Option<IpAddr> {
        self.addresses.first().copied()
    }

    fn has_peers(&self) -> bool {
        self.has_peers
    }
}

/// Returns a machine with `addresses`, whose peers respond to those in `used`.
fn machine(addresses: &[IpAddr], used: &[IpAddr]) -> FakeMachine {
    let routes =
        used.iter().map(|&source| Route { source, is_voter: true, is_confirmed: true }).collect();
    FakeMachine { addresses: addresses.to_vec(), routes, tailscale_ip: None, has_peers: true }
}

fn start(origin: Origin, ip: IpAddr) -> AddressTracker {
    AddressTracker::new(origin, (ip, 8770).into(), None)
}

/// Returns the address that is announced, if the voter set has `listed`.
fn update(
    tracker: &mut AddressTracker,
    mut machine: FakeMachine,
    listed: IpAddr,
) -> Option<IpAddr> {
    tracker.update(&mut machine, Some((listed, 8770).into())).map(|new| new.address.ip())
}

#[test]
fn saved_address_applies_whenever_the_machine_has_it() {
    let tracker = &mut start(Origin::Saved(TUNNEL), LAN);
    assert_eq!(update(tracker, machine(&[LAN], &[]), TUNNEL), None);
    assert_eq!(update(tracker, machine(&[LAN, TUNNEL], &[]), TUNNEL), Some(TUNNEL));
    assert_eq!(update(tracker, machine(&[LAN, TUNNEL], &[LAN]), TUNNEL), None);
    assert_eq!(tracker.advertised_ip(), TUNNEL);
}

#[test]
fn move_is_planned_while_a_voter_is_reached_from_the_old_address() {
    let mut tracker = AddressTracker::new(Origin::Saved(TUNNEL), (TUNNEL, 8770).into(), Some(LAN));
    for (used, is_planned) in [([LAN, TUNNEL], true), ([TUNNEL, TUNNEL], false)] {
        let announcement =
            tracker.update(&mut machine(&[LAN, TUNNEL], &used), Some((LAN, 8770).into()));
        assert_eq!(announcement, Some(Announcement { address: (TUNNEL, 8770).into(), is_planned }));
    }
}

#[test]
fn guess_is_kept_while_any_peer_uses_it() {
    let tracker = &mut start(Origin::Guessed, LAN);
    assert_eq!(update(tracker, machine(&[NEW_LAN, LAN], &[]), LAN), None);
    assert_eq!(update(tracker, machine(&[LAN, TUNNEL], &[TUNNEL, LAN]), LAN), None);
    assert_eq!(update(tracker, machine(&[LAN, TUNNEL], &[TUNNEL]), LAN), Some(TUNNEL));
}

#[test]
fn second_ipv6_address_does_not_replace_the_first() {
    let [own, service] = ["fd00::1", "fd00::200"].map(|ip| ip.parse().unwrap());
    let tracker = &mut start(Origin::Guessed, own);
    assert_eq!(update(tracker, machine(&[service, own], &[service]), own), None);
    assert_eq!(update(tracker, machine(&[service], &[service]), own), Some(service));
}

#[test]
fn another_network_needs_a_response_unless_the_node_is_alone() {
    let routes = vec![Route { source: LAN, is_voter: true, is_confirmed: false }];
    for (machine, expected) in [
        (FakeMachine { routes, ..machine(&[LAN], &[]) }, None),
        (machine(&[LAN], &[LAN]), Some(LAN)),
        (FakeMachine { has_peers: false, ..machine(&[LAN], &[]) }, Some(LAN)),
    ] {
        assert_eq!(update(&mut start(Origin::Saved(TUNNEL), TUNNEL), machine, TUNNEL), expected);
    }
}

#[test]
fn worker_does_not_decide_the_address_while_the_voters_are_cut_off() {
    let routes = vec![
        Route { source: PUBLIC, is_voter: true, is_confirmed: false },
        Route { source: LAN, is_voter: false, is_confirmed: true },
    ];
    let machine = FakeMachine { routes, ..machine(&[PUBLIC, LAN], &[]) };
    assert_eq!(update(&mut start(Origin::Guessed, TUNNEL), machine, TUNNEL), None);
}

#[test]
fn only_tailscale_replaces_its_address() {
    let tracker = &mut start(Origin::Saved(TAILNET), TAILNET);
    for other in [LAN, NEW_TAILNET] {
        assert_eq!(update(tracker, machine(&[other], &[other]), TAILNET), None);
    }
    let confirmed = FakeMachine { tailscale_ip: Some(NEW_TAILNET), ..machine(&[LAN], &[]) };
    assert_eq!(update(tracker, confirmed, TAILNET), Some(NEW_TAILNET));
}

#[test]
fn explicit_address_is_still_advertised_after_a_move() {
    for (origin, announced, advertised) in [
        (Origin::Fixed, None, LAN),
        (Origin::Configured(LAN), Some(NEW_LAN), LAN),
        (Origin::Resolved(LAN), Some(NEW_LAN), NEW_LAN),
    ] {
        let tracker = &mut start(origin, LAN);
        assert_eq!(update(tracker, machine(&[LAN], &[LAN]), LAN), None);
        assert_eq!(update(tracker, machine(&[NEW_LAN], &[]), LAN), announced);
        assert_eq!(tracker.advertised_ip(), advertised);
    }
}

#[test]
fn translated_address_is_kept() {
    for origin in [Origin::Configured(PUBLIC), Origin::Resolved(PUBLIC)] {
        assert_eq!(update(&mut start(origin, PUBLIC), machine(&[LAN], &[LAN]), PUBLIC), None);
    }
    // An observer behind NAT moves, and then becomes a voter at its router's address.
    let tracker = &mut start(Origin::Guessed, LAN);
    assert!(tracker.update(&mut machine(&[NEW_LAN], &[]), None).is_some());
    assert_eq!(update(tracker, machine(&[NEW_LAN], &[NEW_LAN]), PUBLIC), Some(PUBLIC));
}

#[test]
fn move_before_startup_is_announced_once() {
    let tracker = &mut start(Origin::Fixed, NEW_LAN);
    assert_eq!(update(tracker, machine(&[NEW_LAN], &[]), LAN), Some(NEW_LAN));
    assert_eq!(update(tracker, machine(&[NEW_LAN], &[]), LAN), None);
}

#[test]
fn only_an_untranslated_address_from_setup_counts_as_saved() {
    let file = crate::config::parse("voters: [a]\nhosts: {a: 192.168.0.3}\n").unwrap().config;
    let me = file.voters[0];
    let origin = |local| Origin::of(&Config { local, ..file.clone() }, me, LAN, None);
    assert_eq!(origin(None), Origin::Configured(LAN));
    assert_eq!(origin(Some(LocalNode::new(me, TUNNEL))), Origin::Configured(LAN));
    assert_eq!(origin(Some(LocalNode::new(me, LAN))), Origin::Saved(LAN));
    assert_eq!(origin(Some(LocalNode { nat: true, ..LocalNode::new(me, LAN) })), Origin::Fixed);
}

#[test]
fn host_with_a_list_announces_its_real_tailscale_address() {
    // The voter set is outdated, and in the first case the list is too.
    for first in [TAILNET, NEW_TAILNET] {
        let tracker = &mut start(Origin::TailscaleList(first), first);
        assert_eq!(update(tracker, machine(&[PUBLIC], &[PUBLIC]), TAILNET), None);

        let machine =
            FakeMachine { tailscale_ip: Some(NEW_TAILNET), ..machine(&[PUBLIC, NEW_TAILNET], &[]) };
        assert_eq!(update(tracker, machine, TAILNET), Some(NEW_TAILNET));
        assert_eq!(tracker.advertised_ip(), NEW_TAILNET);
    }
}
