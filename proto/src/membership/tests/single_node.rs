//! How a single node handles forged, delayed and contradictory datagrams.

use core::net::SocketAddr;
use core::time::Duration;
use ringrift_wire::{
    Ack, Boot, Gossip, MemberState, Message, Nack, NodeId, Ping, PingReq, Pull, RelayedAck, Update,
};

use super::network::{SECOND, address, at_ms, gossip, name, params, suspicion_of};
use crate::membership::{Health, LocalNode, Member, Membership, Output, Params, Seed};
use crate::rng::Rng;
use crate::time::Instant;

impl Membership {
    /// Delivers a datagram whose only effect is to show that its sender is alive.
    fn note_contact(&mut self, now: Instant, from: SocketAddr, id: NodeId, boot: Boot) {
        let nack = Message::Nack(Nack { request_id: 0, target: self.cx.me.id });
        self.handle_message(now, from, id, boot, &nack);
    }
}

/// A single datagram from a new address must not move a member (invariant 5 of `membership`).
#[test]
fn move_requires_challenge_and_silent_previous_address() {
    let mut node = lone_node();
    let boot = Boot { sequence: 1_000, nonce: 1 };
    let elsewhere = address(77);
    let start = at_ms(1_000_000);
    node.note_contact(start, address(1), name(1), boot);
    node.note_contact(start + SECOND, elsewhere, name(1), boot);
    assert_eq!(node.member(name(1)).and_then(|member| member.address()), Some(address(1)));
    let request_ids = pings_to(&mut node, elsewhere);
    assert_eq!(request_ids.len(), 1);
    // A wrong request ID proves nothing, and the right one is not enough while the previous
    // address is active.
    let soon = start + Duration::from_millis(1_010);
    node.handle_message(soon, elsewhere, name(1), boot, &ack(request_ids[0].wrapping_add(1)));
    node.handle_message(soon, elsewhere, name(1), boot, &ack(request_ids[0]));
    assert_eq!(node.member(name(1)).and_then(|member| member.address()), Some(address(1)));
    let mut now = soon;
    // Move away and then back. The configured address keeps being checked while the member is away.
    for (addr, is_relocated) in [(elsewhere, true), (address(1), false)] {
        for _ in 0..80 {
            now = now + Duration::from_millis(200);
            node.handle_timeout(now);
            node.note_contact(now, addr, name(1), boot);
            for request_id in pings_to(&mut node, addr) {
                node.handle_message(now, addr, name(1), boot, &ack(request_id));
            }
        }
        let member = node.member(name(1)).expect("the member exists");
        assert_eq!((member.address(), member.addrs.is_relocated()), (Some(addr), is_relocated));
    }
}

/// A machine that is being renumbered has both addresses for a while.
#[test]
fn member_moves_to_validated_address_once_the_previous_is_silent() {
    let mut node = lone_node();
    let boot = Boot { sequence: 1_000, nonce: 1 };
    let old = address(1);
    let new = address(77);
    let mut now = at_ms(1_000_000);
    node.note_contact(now, old, name(1), boot);
    node.cx.table.edit(name(1), |member| member.addrs.add_validated(new));

    for (working, expected) in [(&[old, new][..], old), (&[new][..], new)] {
        for _ in 0..20 {
            now = now + Duration::from_millis(200);
            node.handle_timeout(now);
            for &from in working {
                node.note_contact(now, from, name(1), boot);
            }
            for request_id in pings_to(&mut node, expected) {
                node.handle_message(now, expected, name(1), boot, &ack(request_id));
            }
        }
        assert_eq!(node.member(name(1)).unwrap().address(), Some(expected));
    }
}

pub(crate) fn lone_node() -> Membership {
    lone_node_with(params())
}

fn lone_node_with(params: Params) -> Membership {
    let me = LocalNode {
        id: name(0),
        boot: Boot { sequence: 1_000, nonce: 0 },
        address: address(0),
        incarnation: 0,
        voter: true,
    };
    let seeds =
        (1..5).map(|index| Seed { id: name(index), address: Some(address(index)), voter: true });
    Membership::new(params, me, seeds.collect(), 1, at_ms(1_000_000))
}

/// Generates a random message, biased towards existing names and extreme numbers.
fn any_message(rng: &mut Rng) -> Message {
    let any_u32 = |rng: &mut Rng| match rng.below(4) {
        0 => u32::MAX,
        1 => rng.below(3) as u32,
        _ => rng.next_u64() as u32,
    };
    let any_update = |rng: &mut Rng| {
        let by = name(rng.below(12) as usize);
        let state = match rng.below(4) {
            0 => MemberState::Alive,
            1 => MemberState::Suspect { by },
            2 => MemberState::Dead { by },
            _ => MemberState::Left,
        };
        Update {
            member: name(rng.below(12) as usize),
            address: address(rng.below(12) as usize),
            sequence: [0, 999, 1_000, 1_001, u64::MAX][rng.below(5) as usize],
            incarnation: any_u32(rng),
            state,
        }
    };
    let updates: Vec<Update> = (0..rng.below(40)).map(|_| any_update(rng)).collect();
    let target = name(rng.below(12) as usize);
    let boot = Boot { sequence: 1_000, nonce: rng.below(5) };
    let request_id = any_u32(rng);
    let digest = any_u32(rng);
    let beacon = None;
    match rng.below(7) {
        0 => Message::Ping(Ping { request_id, digest, wants_beacon: false, beacon, updates }),
        1 => Message::Ack(Ack { request_id, digest, beacon, updates, notice: None }),
        2 => {
            let address = address(3);
            let nack_after_ms = any_u32(rng);
            Message::PingReq(PingReq { request_id, target, address, nack_after_ms, updates })
        }
        3 => Message::Nack(Nack { request_id, target }),
        4 => Message::RelayedAck(RelayedAck { request_id, target, boot }),
        5 => Message::Gossip(Gossip { beacon, updates }),
        _ => Message::Pull(Pull { after: Some(target) }),
    }
}

/// No input from a peer may crash the node or keep its timer due (invariant 2 of `membership`).
#[test]
fn random_input_causes_no_panic_or_busy_loop() {
    for seed in 0..4 {
        let mut rng = Rng::new(seed);
        let mut node = lone_node();
        let mut now = at_ms(1_000_000);
        for _ in 0..2_000 {
            let max_step = Duration::from_millis(50 << rng.below(8));
            now = now + rng.duration_below(max_step);
            let sender = rng.below(12) as usize;
            let from = address(if rng.below(8) == 0 { 11 } else { sender });
            let sequence = [1_000, 1_000, 1_001, 7, u64::MAX][rng.below(5) as usize];
            let boot = Boot { sequence, nonce: rng.below(2) };
            node.handle_message(now, from, name(sender), boot, &any_message(&mut rng));
            let next_deadline = |node: &Membership| node.poll_timeout().map(|deadline| deadline.at);
            for _ in 0..8 {
                if next_deadline(&node).is_some_and(|at| at <= now) {
                    node.handle_timeout(now);
                }
            }
            assert!(
                next_deadline(&node).is_some_and(|at| at > now),
                "seed {seed}: {:?}",
                node.poll_timeout()
            );
            while node.poll_output().is_some() {}
        }
        assert!(node.members().count() <= 11);
    }
}

#[test]
fn peer_timeout_caps_suspicion() {
    let peer_timeout = Duration::from_millis(400);
    let mut node = lone_node_with(Params { peer_timeout, ..params() });
    let start = at_ms(1_000_000);
    let [accuser_boot, suspect_boot] = [1, 2].map(|nonce| Boot { sequence: 1_000, nonce });
    node.note_contact(start, address(1), name(1), accuser_boot);
    node.note_contact(start, address(2), name(2), suspect_boot);
    let accusation = gossip(suspicion_of(2, 0, 1));
    node.handle_message(start, address(1), name(1), accuser_boot, &accusation);
    let health = |node: &Membership| node.member(name(2)).map(|member| member.health);
    let mut now = start;
    while health(&node) == Some(Health::Suspect) {
        now = node.poll_timeout().expect("the node should have a deadline").at;
        node.handle_timeout(now);
    }
    assert_eq!((health(&node), now.since(start)), (Some(Health::Dead), Duration::from_millis(400)));
}

/// A paused node cannot receive acks, so the pause does not count as the suspect's silence.
#[test]
fn local_pause_extends_suspicion() {
    let mut node = lone_node_with(Params { peer_timeout: SECOND * 6, ..params() });
    let start = at_ms(1_000_000);
    let [accuser_boot, suspect_boot] = [1, 2].map(|nonce| Boot { sequence: 1_000, nonce });
    node.note_contact(start, address(1), name(1), accuser_boot);
    node.note_contact(start, address(2), name(2), suspect_boot);
    let accusation = gossip(suspicion_of(2, 0, 1));
    node.handle_message(start, address(1), name(1), accuser_boot, &accusation);
    let mut now = start + SECOND * 10;
    node.handle_timeout(now);
    while node.member(name(2)).map(|member| member.health) == Some(Health::Suspect) {
        now = node.poll_timeout().expect("the node should have a deadline").at;
        node.handle_timeout(now);
    }
    assert!(now.since(start) >= SECOND * 15, "{:?}", now.since(start));
}

/// Drains the outputs and returns the request IDs of the pings sent to `addr`.
fn pings_to(node: &mut Membership, addr: SocketAddr) -> Vec<u32> {
    let outputs = core::iter::from_fn(|| node.poll_output());
    let ping_id = |output| match output {
        Output::Send { to, message: Message::Ping(ping), .. } if to == addr => {
            Some(ping.request_id)
        }
        _ => None,
    };
    outputs.filter_map(ping_id).collect()
}

fn ack(request_id: u32) -> Message {
    Message::Ack(Ack { request_id, digest: 0, beacon: None, updates: Vec::new(), notice: None })
}

/// Returns an update about a second process with the name of member 1.
fn duplicate_update() -> Update {
    Update {
        member: name(1),
        address: address(77),
        sequence: 2_000,
        incarnation: 0,
        state: MemberState::Alive,
    }
}

#[test]
fn gossiped_duplicate_does_not_displace_active_process() {
    let mut node = lone_node();
    let [boot, gossiper_boot] = [1, 2].map(|nonce| Boot { sequence: 1_000, nonce });
    let start = at_ms(1_000_000);
    node.note_contact(start, address(1), name(1), boot);
    node.note_contact(start, address(2), name(2), gossiper_boot);
    pings_to(&mut node, address(77));
    let update = gossip(duplicate_update());
    node.handle_message(start + SECOND, address(2), name(2), gossiper_boot, &update);
    assert_eq!(node.member(name(1)).and_then(|member| member.nonce), Some(1));
    assert_eq!(pings_to(&mut node, address(77)).len(), 1, "the second process is challenged");
    // Once the first process is silent, the update is applied.
    let later = start + SECOND * 4;
    node.handle_message(later, address(2), name(2), gossiper_boot, &update);
    assert_eq!(node.member(name(1)).and_then(|member| member.sequence), Some(2_000));
}

#[test]
fn configured_address_preempts_other_challenge() {
    let mut node = lone_node();
    let [boot, gossiper_boot] = [1, 2].map(|nonce| Boot { sequence: 1_000, nonce });
    let start = at_ms(1_000_000);
    node.note_contact(start, address(1), name(1), boot);
    node.note_contact(start, address(2), name(2), gossiper_boot);
    let later = start + SECOND * 4;
    let update = gossip(duplicate_update());
    node.handle_message(later, address(2), name(2), gossiper_boot, &update);
    assert_eq!(pings_to(&mut node, address(77)).len(), 1, "the second process is challenged");
    node.note_contact(later, address(1), name(1), boot);
    let request_ids = pings_to(&mut node, address(1));
    assert_eq!(request_ids.len(), 1, "the first process is challenged immediately");
    node.handle_message(later, address(1), name(1), boot, &ack(request_ids[0]));
    assert_eq!(node.member(name(1)).and_then(|member| member.nonce), Some(1));
}

#[test]
fn late_ack_from_replaced_process_is_ignored() {
    let mut node = lone_node();
    let [first, older, newer] =
        [(1_000, 1), (900, 9), (2_000, 2)].map(|(sequence, nonce)| Boot { sequence, nonce });
    let start = at_ms(1_000_000);
    node.note_contact(start, address(1), name(1), first);
    pings_to(&mut node, address(1));
    node.note_contact(start, address(1), name(1), older);
    let request_ids = pings_to(&mut node, address(1));
    assert_eq!(request_ids.len(), 1, "a lower boot sequence is challenged");
    node.note_contact(start + Duration::from_millis(1), address(1), name(1), newer);
    let late = start + Duration::from_millis(20);
    node.handle_message(late, address(1), name(1), older, &ack(request_ids[0]));
    assert_eq!(node.member(name(1)).and_then(|member| member.nonce), Some(2));
}

/// The failing challenges at the configured address must not block the challenge at the newest one.
#[test]
fn member_can_move_twice() {
    let mut node = lone_node();
    let boot = Boot { sequence: 1_000, nonce: 1 };
    let [first_move, second_move] = [77, 78].map(address);
    let mut now = at_ms(1_000_000);
    node.note_contact(now, address(1), name(1), boot);
    for (addr, seconds) in [(first_move, 16), (second_move, 30)] {
        for step in 0..seconds * 10 {
            now = now + Duration::from_millis(100);
            node.handle_timeout(now);
            if step % 10 == 0 {
                node.note_contact(now, addr, name(1), boot);
            }
            for request_id in pings_to(&mut node, addr) {
                node.handle_message(now, addr, name(1), boot, &ack(request_id));
            }
        }
        assert_eq!(node.member(name(1)).and_then(Member::address), Some(addr));
    }
}

#[test]
fn contact_retries_failed_challenge() {
    let mut node = lone_node();
    let [boot, gossiper_boot] = [1, 2].map(|nonce| Boot { sequence: 1_000, nonce });
    let start = at_ms(1_000_000);
    node.note_contact(start, address(1), name(1), boot);
    node.note_contact(start, address(2), name(2), gossiper_boot);
    let later = start + SECOND * 4;
    let update = gossip(duplicate_update());
    node.handle_message(later, address(2), name(2), gossiper_boot, &update);
    node.note_contact(later, address(1), name(1), boot);
    let mut now = later;
    for _ in 0..12 {
        now = now + Duration::from_millis(100);
        node.handle_timeout(now);
    }
    pings_to(&mut node, address(1));
    node.note_contact(now, address(1), name(1), boot);
    let request_ids = pings_to(&mut node, address(1));
    assert!(!request_ids.is_empty(), "the challenge should be retried without a backoff");
    node.handle_message(now, address(1), name(1), boot, &ack(request_ids[0]));
    assert_eq!(node.member(name(1)).and_then(|member| member.nonce), Some(1));
}

/// A host that has lost its disk restarts with a lower boot sequence, so delayed updates about its
/// previous process look newer.
#[test]
fn updates_about_replaced_process_are_ignored() {
    let mut node = lone_node();
    let [first, second] = [(2_000, 1), (900, 9)].map(|(sequence, nonce)| Boot { sequence, nonce });
    let gossiper_boot = Boot { sequence: 1_000, nonce: 2 };
    let start = at_ms(1_000_000);
    node.note_contact(start, address(1), name(1), first);
    node.note_contact(start, address(2), name(2), gossiper_boot);
    pings_to(&mut node, address(1));
    node.note_contact(start, address(1), name(1), second);
    let request_ids = pings_to(&mut node, address(1));
    node.handle_message(start, address(1), name(1), second, &ack(request_ids[0]));
    // Wait until recent contact no longer protects the member.
    let later = start + SECOND * 4;
    for state in [MemberState::Alive, MemberState::Dead { by: name(2) }] {
        let stale_update = gossip(Update { address: address(1), state, ..duplicate_update() });
        node.handle_message(later, address(2), name(2), gossiper_boot, &stale_update);
        let member = node.member(name(1)).expect("the member exists");
        assert_eq!((member.nonce, member.health), (Some(9), Health::Alive));
    }
}

#[test]
fn updates_in_joining_ack_are_applied() {
    let mut node = lone_node_with(Params { open: true, ..params() });
    let [boot, joiner] = [2, 9].map(|nonce| Boot { sequence: 1_000, nonce });
    let start = at_ms(1_000_000);
    node.note_contact(start, address(2), name(2), boot);
    node.note_contact(start, address(9), name(9), joiner);
    let request_id = pings_to(&mut node, address(9))[0];
    let updates = vec![suspicion_of(2, 0, 9)];
    let ack = Message::Ack(Ack { request_id, digest: 0, beacon: None, updates, notice: None });
    node.handle_message(start, address(9), name(9), joiner, &ack);
    assert_eq!(node.member(name(2)).map(|member| member.health), Some(Health::Suspect));
}

#[test]
fn moved_member_is_pinged_at_configured_address() {
    let mut node = lone_node();
    let boot = Boot { sequence: 1_000, nonce: 1 };
    let mut now = at_ms(1_000_000);
    node.note_contact(now, address(1), name(1), boot);
    let mut run_for = |seconds: u32| {
        let mut pings_to_configured = 0;
        for _ in 0..seconds * 5 {
            now = now + Duration::from_millis(200);
            node.handle_timeout(now);
            node.note_contact(now, address(77), name(1), boot);
            let mut request_ids = Vec::new();
            let mut outputs = Vec::new();
            outputs.extend(core::iter::from_fn(|| node.poll_output()));
            for output in outputs {
                if let Output::Send { to, message: Message::Ping(ping), .. } = output {
                    pings_to_configured += usize::from(to == address(1));
                    request_ids.extend((to == address(77)).then_some(ping.request_id));
                }
            }
            for request_id in request_ids {
                node.handle_message(now, address(77), name(1), boot, &ack(request_id));
            }
        }
        (pings_to_configured, node.member(name(1)).and_then(|member| member.address()))
    };
    assert_eq!(run_for(16).1, Some(address(77)));
    assert!(run_for(16).0 > 0);
}
