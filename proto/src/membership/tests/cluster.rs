//! Convergence and failure detection on a simulated network.

use core::time::Duration;
use ringrift_wire::{Boot, MemberState, Update};

use super::network::{Network, SECOND, address, gossip, name, params, suspicion_of};
use crate::membership::addresses::Addresses;
use crate::membership::gossip::UPDATES_BUDGET;
use crate::membership::precedence::MAX_INCARNATION;
use crate::membership::{Event, Health, Member, Membership, Params, Refutation};

fn converged_five_node_network(seed: u64) -> Network {
    let mut network = Network::new(5, 5, params(), seed);
    assert!(
        network
            .run_until(SECOND * 5, |network| network.all_alive() && network.same_digests())
            .is_some()
    );
    network
}

#[test]
fn voters_meet_within_one_round_trip() {
    for seed in 0..20 {
        let mut network = Network::new(5, 5, params(), seed);
        let took = network.run_until(SECOND, Network::all_alive).expect("the cluster forms");
        assert!(took <= Duration::from_millis(8), "seed {seed}: {took:?}");
    }
}

#[test]
fn observers_join_within_the_first_intervals() {
    let mut network = Network::new(40, 5, params(), 7);
    assert!(network.run_until(SECOND * 4, Network::all_alive).is_some());
    assert!(network.run_until(SECOND * 10, Network::same_digests).is_some());
}

#[test]
fn crash_is_detected_within_three_seconds() {
    let mut detection_times: Vec<Duration> = (0..40)
        .map(|seed| {
            let mut network = converged_five_node_network(seed);
            network.run(SECOND * 20 + Duration::from_millis(seed * 37));
            network.kill(2);
            let took = network.run_until(SECOND * 10, |network| network.all_see(2, Health::Dead));
            took.unwrap_or_else(|| panic!("seed {seed}: crash not detected"))
        })
        .collect();
    detection_times.sort_unstable();
    assert!(detection_times[20] < Duration::from_millis(2_000), "median {:?}", detection_times[20]);
    assert!(
        detection_times[38] < Duration::from_millis(3_000),
        "95th percentile {:?}",
        detection_times[38]
    );
    assert!(detection_times[39] < Duration::from_millis(5_000), "worst {:?}", detection_times[39]);
}

#[test]
fn crash_is_detected_at_other_sizes() {
    for (count, max_secs) in [(2, 9), (3, 5), (32, 5)] {
        let mut detection_times = Vec::new();
        for seed in 0..5 {
            let mut network = Network::new(count, count.min(5), params(), seed);
            network.run(SECOND * 20);
            network.kill(1);
            let took = network.run_until(SECOND * 30, |network| network.all_see(1, Health::Dead));
            detection_times.push(
                took.unwrap_or_else(|| panic!("{count} members, seed {seed}: crash not detected")),
            );
        }
        detection_times.sort_unstable();
        assert!(detection_times[4] < SECOND * max_secs, "{count} members: {detection_times:?}");
    }
}

/// A node's only round-trip sample for a member may date from startup, when all nodes were slow. It
/// must not wait for an equally slow ack before declaring the member dead.
#[test]
fn slow_initial_acks_do_not_delay_detection() {
    for seed in 0..2 {
        let mut network = Network::new(64, 5, params(), seed);
        network.delay = Duration::from_millis(80);
        network.run(SECOND * 2);
        network.delay = Duration::from_millis(2);
        network.run(SECOND * 20);
        assert_eq!(network.deaths(), 0);
        network.kill(40);
        let others = || (0..64).filter(|&viewer| viewer != 40);
        let any_detects = |network: &Network| {
            others().any(|viewer| network.health(viewer, 40) == Some(Health::Dead))
        };
        assert!(network.run_until(SECOND * 20, any_detects).is_some(), "seed {seed}");
        let took = network.run_until(SECOND * 30, |network| network.all_see(40, Health::Dead));
        assert!(took.is_some_and(|took| took < SECOND * 2), "seed {seed}: {took:?}");
    }
}

#[test]
fn short_intervals_work() {
    let probe_interval = Duration::from_millis(100);
    let peer_timeout = Duration::from_millis(400);
    let params = Params { probe_interval, peer_timeout, ..params() };
    for seed in 0..5 {
        let mut network = Network::new(5, 5, params, seed);
        network.run(SECOND * 20);
        assert_eq!(network.deaths(), 0);
        network.kill(0);
        assert!(network.run_until(SECOND, |network| network.all_see(0, Health::Dead)).is_some());
    }
}

#[test]
fn paused_member_dies_and_returns() {
    let mut network = converged_five_node_network(3);
    network.pause_for(4, SECOND * 20);
    assert!(
        network
            .run_until(SECOND * 10, |network| (0..4)
                .all(|viewer| network.health(viewer, 4) == Some(Health::Dead)))
            .is_some()
    );
    network.run(SECOND * 10);
    assert!(network.run_until(SECOND * 10, Network::all_alive).is_some());
    network.run(SECOND * 10);
    // The paused node did not declare the others dead.
    assert!(network.events(4).all(|(_, event)| !matches!(event, Event::MemberDied { .. })));
    assert!(network.node(4).counters().late_loops == 1);
    assert_eq!(network.node(4).counters().suspicions_raised, 0);
}

/// A node that resumes after a pause must not blame the others for the silence (invariant 4 of
/// `membership`).
#[test]
fn paused_node_accuses_no_member() {
    let mut network = converged_five_node_network(4);
    network.run(SECOND * 10);
    // Pause all nodes together, so that each of them resumes to a long silence.
    for index in 0..5 {
        network.pause_for(index, SECOND * 30);
    }
    network.run(SECOND * 60);
    assert_eq!(network.deaths(), 0);
    for index in 0..5 {
        assert_eq!(network.node(index).counters().suspicions_raised, 0, "node {index}");
        assert!(network.node(index).counters().late_loops > 0);
    }
}

#[test]
fn false_accusation_is_refuted_quickly() {
    let mut network = converged_five_node_network(5);
    network.run(SECOND * 5);
    let boot = Boot { sequence: 1_000, nonce: 1 };
    network.with(0, |node, now| {
        node.handle_message(now, address(1), name(1), boot, &gossip(suspicion_of(2, 0, 1)));
    });
    assert_eq!(network.health(0, 2), Some(Health::Suspect));
    let refuted = |network: &Network| {
        network.node(2).cx.me.incarnation == 1 && network.all_alive() && network.same_digests()
    };
    assert!(network.run_until(Duration::from_millis(50), refuted).is_some());
    assert_eq!(network.node(2).cx.me.incarnation, 1);
    assert_eq!(network.deaths(), 0);
}

#[test]
fn irrefutable_update_is_ignored() {
    let mut network = converged_five_node_network(6);
    let boot = Boot { sequence: 1_000, nonce: 1 };
    for incarnation in [u32::MAX, MAX_INCARNATION] {
        for viewer in [0, 2] {
            network.with(viewer, |node, now| {
                let accusation = suspicion_of(2, incarnation, 1);
                node.handle_message(now, address(1), name(1), boot, &gossip(accusation));
            });
        }
        assert_eq!(network.node(2).cx.me.incarnation, 0);
        assert_eq!(network.health(0, 2), Some(Health::Alive));
    }
}

/// The last refutable accusation drives the member to the highest incarnation. From then on, each
/// node relies only on its own pings.
#[test]
fn highest_incarnation_falls_back_to_pings() {
    let mut network = converged_five_node_network(6);
    let boot = Boot { sequence: 1_000, nonce: 1 };
    network.with(0, |node, now| {
        let accusation = suspicion_of(2, MAX_INCARNATION - 1, 1);
        node.handle_message(now, address(1), name(1), boot, &gossip(accusation));
    });
    network.run(SECOND * 30);
    assert_eq!(network.node(2).cx.me.incarnation, MAX_INCARNATION);
    assert!(network.all_alive() && network.same_digests());
    network.run(SECOND * 300);
    assert_eq!(network.deaths(), 0);
    network.pause_for(2, SECOND * 60);
    network.run(SECOND * 59);
    assert!([0, 1, 3, 4].iter().all(|&viewer| network.health(viewer, 2) == Some(Health::Dead)));
    network.run(SECOND);
    assert!(network.run_until(SECOND * 10, Network::all_alive).is_some());
}

#[test]
fn accusation_by_dead_member_is_ignored() {
    let mut network = converged_five_node_network(9);
    network.kill(1);
    network.run(SECOND * 20);
    let boot = Boot { sequence: 1_000, nonce: 1 };
    let deliver = |network: &mut Network, state| {
        network.with(0, |node, now| {
            let update = Update { state, ..suspicion_of(2, 0, 1) };
            node.handle_message(now, address(1), name(1), boot, &gossip(update));
        });
        network.health(0, 2)
    };
    for state in [MemberState::Dead { by: name(1) }, MemberState::Suspect { by: name(1) }] {
        assert_eq!(deliver(&mut network, state), Some(Health::Alive));
    }
    network.restart(1, Boot { sequence: 1_001, nonce: 77 });
    network.run(SECOND * 5);
    let boot = Boot { sequence: 1_001, nonce: 77 };
    let by = name(1);
    network.with(0, |node, now| {
        let update = Update { state: MemberState::Dead { by }, ..suspicion_of(2, 0, 1) };
        node.handle_message(now, address(1), name(1), boot, &gossip(update));
    });
    assert_eq!(network.health(0, 2), Some(Health::Suspect));
}

#[test]
fn last_refutation_is_recorded() {
    let mut network = converged_five_node_network(5);
    network.run(SECOND * 5);
    let boot = Boot { sequence: 1_000, nonce: 1 };
    network.with(0, |node, now| {
        for by in [1, 3] {
            let accusation = gossip(suspicion_of(2, 0, by));
            node.handle_message(now, address(1), name(1), boot, &accusation);
        }
    });
    let confirmed = Event::SuspicionConfirmed { member: name(2), by: name(3) };
    assert!(network.events(0).any(|(_, event)| event == confirmed));
    network.run(SECOND);
    let refuted =
        network.node(0).suspicions.last_refuted(name(2)).expect("the accusation was refuted");
    assert_eq!(refuted.how, Refutation::Incarnation);
    assert_eq!(refuted.accusers, [name(1), name(3)]);
}

#[test]
fn single_broken_link_causes_no_false_positive() {
    for seed in 0..5 {
        let mut network = converged_five_node_network(seed);
        network.split(&[1], &[2]);
        network.run(SECOND * 120);
        assert_eq!(network.deaths(), 0, "seed {seed}");
    }
}

#[test]
fn partition_heals_without_further_deaths() {
    for seed in 0..5 {
        let mut network = converged_five_node_network(seed);
        network.split(&[0, 1], &[2, 3, 4]);
        let is_split = |network: &Network| {
            network.health(0, 2) == Some(Health::Dead) && network.health(4, 1) == Some(Health::Dead)
        };
        assert!(network.run_until(SECOND * 40, is_split).is_some());
        network.run(SECOND * 120);
        let deaths = network.deaths();
        assert_eq!(deaths, 12, "each node should declare each node on the other side dead once");
        network.cut_links.clear();
        let is_healed = |network: &Network| network.all_alive() && network.same_digests();
        assert!(network.run_until(SECOND, is_healed).is_some(), "seed {seed}");
        network.run(SECOND * 30);
        assert_eq!(network.deaths(), deaths);
    }
}

#[test]
fn restart_supersedes_stale_updates() {
    let mut network = converged_five_node_network(11);
    network.restart(3, Boot { sequence: 1_001, nonce: 77 });
    let all_know_new_process = |network: &Network| {
        let knows_new_process = |viewer: usize| {
            network.node(viewer).member(name(3)).is_some_and(|member| member.nonce == Some(77))
        };
        [0, 1, 2, 4].into_iter().all(knows_new_process) && network.all_alive()
    };
    assert!(network.run_until(Duration::from_millis(20), all_know_new_process).is_some());
    let boot = Boot { sequence: 1_000, nonce: 1 };
    let state = MemberState::Dead { by: name(1) };
    let stale_update = Update { state, ..suspicion_of(3, 9, 1) };
    network.with(0, |node, now| {
        node.handle_message(now, address(1), name(1), boot, &gossip(stale_update));
    });
    assert_eq!(network.health(0, 3), Some(Health::Alive));
    assert!(
        network.events(0).any(|(_, event)| event == Event::MemberRestarted { member: name(3) })
    );
}

#[test]
fn restart_without_higher_sequence_converges() {
    for sequence in [1_000, 7] {
        let mut network = converged_five_node_network(12);
        network.kill(3);
        network.run(SECOND * 20);
        network.restart(3, Boot { sequence, nonce: 77 });
        let all_know_new_process = |network: &Network| {
            let knows_new_process = |viewer: usize| {
                network.node(viewer).member(name(3)).is_some_and(|member| member.nonce == Some(77))
            };
            [0, 1, 2, 4].into_iter().all(knows_new_process)
                && network.all_alive()
                && network.same_digests()
        };
        let took = network.run_until(SECOND * 5, all_know_new_process);
        assert!(took.is_some(), "sequence {sequence}");
        network.run(SECOND * 60);
        assert!(all_know_new_process(&network), "sequence {sequence}");
    }
}

#[test]
fn left_stays_left() {
    let mut network = converged_five_node_network(13);
    network.with(2, Membership::leave);
    let all_see_left = |network: &Network| {
        [0, 1, 3, 4].iter().all(|&viewer| network.health(viewer, 2) == Some(Health::Left))
    };
    assert!(network.run_until(Duration::from_millis(10), all_see_left).is_some());
    network.kill(2);
    network.run(SECOND * 300);
    assert!(all_see_left(&network));
    assert_eq!(network.deaths(), 0);
    network.restart(2, Boot { sequence: 1_001, nonce: 5 });
    assert!(network.run_until(SECOND, Network::all_alive).is_some());
}

/// The restarted voters do not know the observer, and no other node can introduce them.
#[test]
fn observer_rediscovers_restarted_voters() {
    let mut network = Network::new(5, 5, Params { open: true, ..params() }, 14);
    let unconfigured = network.add_unconfigured(&[0, 1, 2, 3, 4]);
    assert!(network.run_until(SECOND * 30, Network::all_alive).is_some());
    for voter in 0..5 {
        network.with(voter, Membership::leave);
    }
    network.run(SECOND);
    assert!((0..5).all(|voter| network.health(unconfigured, voter) == Some(Health::Left)));
    for voter in 0..5 {
        network.restart_with_seeds(voter, Boot { sequence: 1_001, nonce: 5 }, &[0, 1, 2, 3, 4]);
    }
    assert!(network.run_until(SECOND * 30, Network::all_alive).is_some());
}

#[test]
fn heavy_loss_causes_no_false_positive() {
    for loss in [200, 400] {
        for seed in 0..3 {
            let mut network = converged_five_node_network(seed);
            network.loss = loss;
            network.run(SECOND * 120);
            assert_eq!(network.deaths(), 0, "loss {loss}, seed {seed}");
        }
    }
}

#[test]
fn crash_is_detected_under_loss() {
    for seed in 0..5 {
        let mut network = converged_five_node_network(seed);
        network.loss = 300;
        network.run(SECOND * 60);
        network.kill(1);
        assert!(
            network.run_until(SECOND * 60, |network| network.all_see(1, Health::Dead)).is_some()
        );
    }
}

#[test]
fn idle_traffic_is_independent_of_size() {
    let rate = |count: usize| {
        let mut network = Network::new(count, 5, params(), 3);
        network.run(SECOND * 20);
        let before = network.datagrams_sent;
        network.run(SECOND * 20);
        (network.datagrams_sent - before) as f64 / 20.0 / count as f64
    };
    for count in [5, 30, 100] {
        let rate = rate(count);
        assert!(rate < 2.1, "{count} members: {rate}");
    }
}

#[test]
fn datagrams_respect_update_budget() {
    let mut network = Network::new(40, 5, params(), 9);
    network.run(SECOND * 5);
    for index in 20..40 {
        network.kill(index);
    }
    network.run(SECOND * 20);
    assert!(
        network.max_updates_bytes > UPDATES_BUDGET / 2
            && network.max_updates_bytes <= UPDATES_BUDGET
    );
    assert!((20..40).all(|dead| network.all_see(dead, Health::Dead)));
    assert!(network.running_hosts().all(|viewer| {
        (0..20)
            .filter(|&subject| subject != viewer)
            .all(|subject| network.health(viewer, subject) == Some(Health::Alive))
    }));
}

#[test]
fn unconfigured_node_joins_only_open_cluster() {
    let open = Params { open: true, ..params() };
    for (params, joins) in [(open, true), (params(), false)] {
        let mut network = Network::new(5, 5, params, 2);
        network.run(SECOND * 3);
        let unconfigured = network.add_unconfigured(&[0]);
        let is_known_everywhere = |network: &Network| {
            network.all_see(unconfigured, Health::Alive)
                && network.all_alive()
                && network.same_digests()
        };
        assert_eq!(network.run_until(SECOND * 20, is_known_everywhere).is_some(), joins);
        assert_eq!(network.node(0).member(name(unconfigured)).is_some(), joins);
    }
}

#[test]
fn max_members_is_enforced() {
    let mut network = Network::new(3, 3, Params { open: true, max_members: 4, ..params() }, 2);
    network.run(SECOND);
    for _ in 0..6 {
        network.add_unconfigured(&[0, 1, 2]);
    }
    network.run(SECOND * 10);
    assert!((0..3).all(|viewer| network.node(viewer).members().count() == 4));
    assert_eq!(network.node(0).exceeded_limit(), Some(4));
    (3..9).for_each(|host| network.kill(host));
    network.run(SECOND * 90);
    assert_eq!(network.node(0).exceeded_limit(), None);
}

#[test]
fn newcomer_displaces_the_unconfigured_member_that_is_gone_longest() {
    let mut network = Network::new(3, 2, Params { open: true, max_members: 4, ..params() }, 2);
    let [departed, dead] = [(); 2].map(|()| network.add_unconfigured(&[0, 1]));
    network.run(SECOND * 10);
    for host in [2, dead] {
        network.kill(host);
        network.run(SECOND * 10);
    }
    network.with(departed, |node, now| node.leave(now));

    // This node never receives its challenge.
    let newcomer = network.add_unconfigured(&[0, 1]);
    network.cut_links.extend([(0, newcomer), (1, newcomer)]);
    network.run(SECOND * 5);
    assert_eq!(network.health(0, dead), Some(Health::Dead));

    network.cut_links.clear();
    network.run(SECOND * 10);
    let states = [2, dead, departed, newcomer].map(|host| network.health(0, host));
    assert_eq!(states, [Some(Health::Dead), None, Some(Health::Left), Some(Health::Alive)]);
    assert_eq!(network.node(0).exceeded_limit(), None);
}

#[test]
fn unseen_member_stays_unknown() {
    let mut network = Network::new(5, 5, params(), 1);
    network.kill(4);
    network.run(SECOND * 600);
    assert!(network.all_see(4, Health::Unknown));
    assert_eq!(network.deaths(), 0);
}

#[test]
fn diverged_tables_back_off() {
    let mut network = Network::new(5, 5, params(), 2);
    network.run(SECOND * 5);
    // Only node 0 has this host configured. The others reject it, so the digests never match.
    let unconfigured = network.add_unconfigured(&[0, 1, 2, 3, 4]);
    network.with(0, |node, now| {
        let addrs = Addresses::configured(Some(address(unconfigured)));
        node.cx.table.insert(Member::new(name(unconfigured), addrs, now));
    });
    network.run(SECOND * 600);
    assert_eq!(network.health(0, unconfigured), Some(Health::Alive));
    let before = network.pulls;
    network.run(SECOND * 600);
    let pulls = network.pulls - before;
    assert!(pulls > 0 && pulls < 200, "{pulls} pulls in 600 s");
}

/// The state machine is deterministic (invariant 1 of `membership`).
#[test]
fn same_seed_gives_same_run() {
    let trace = |seed| {
        let mut network = converged_five_node_network(seed);
        network.loss = 300;
        network.run(SECOND * 30);
        let events: Vec<_> =
            (0..5).flat_map(|viewer| network.events(viewer).collect::<Vec<_>>()).collect();
        (network.datagrams_sent, events)
    };
    assert_eq!(trace(5), trace(5));
    assert_ne!(trace(5), trace(6));
}
