//! Gray failures: a node or link partly works, the leader keeps its quorum, and healthy nodes must
//! be unaffected.
//!
//! Unless a test says otherwise, the heartbeat interval is 1 s, the lease 4 s and the probe
//! interval 1 s. Host 0 is the leader and host 4 is faulty. The tests check that leadership is
//! uninterrupted (I7), that no healthy member is declared dead, and that the faulty one does not
//! flap between dead and alive.

use core::ops::RangeInclusive;
use ringrift_proto::membership::Health;

use crate::network::{Flap, Topology};
use crate::options::{LinkQuality, MS, Nanos, Options, SECOND};
use crate::scenarios::Sim;
use crate::world::World;

const FAULTY: usize = 4;

/// Starts a cluster with realistic timings and waits until host 0 leads.
fn stable_cluster(seed: u64, heartbeat: Nanos, lease: Nanos) -> Sim {
    let mut sim = Sim::started(Options {
        seed,
        heartbeat,
        lease,
        election_timeout: lease,
        probe_interval: SECOND,
        peer_timeout: 60 * SECOND,
        ..Options::quiet(5)
    });
    sim.wait_until(2 * lease, "the highest-priority voter leads", |world| {
        world.leader() == Some(0)
    });
    sim.advance(20 * SECOND + seed * 137 * MS);
    sim
}

fn typical_cluster(seed: u64) -> Sim {
    stable_cluster(seed, SECOND, 4 * SECOND)
}

/// Returns the daemon's default timings, with which leaders choose their own lease.
pub(crate) fn default_options(voters: usize) -> Options {
    Options {
        heartbeat: 400 * MS,
        lease: 10 * SECOND,
        shortest_lease: Some(700 * MS),
        election_timeout: 10 * SECOND,
        probe_interval: SECOND,
        peer_timeout: 60 * SECOND,
        ..Options::quiet(voters)
    }
}

/// Returns how often each healthy host has declared the faulty one dead, and the total number of
/// times that hosts other than `except` have declared a healthy one dead.
fn deaths(world: &World, except: Option<usize>) -> (Vec<usize>, usize) {
    let faulty = world.hosts[FAULTY].id;
    let deaths_seen_by = |host| world.deaths.get(&(host, faulty)).copied().unwrap_or(0);
    let others = world
        .deaths
        .iter()
        .filter(|((host, member), _)| Some(*host) != except && *member != faulty);
    ((0..FAULTY).map(deaths_seen_by).collect(), others.map(|(_, count)| count).sum())
}

/// Asserts that host 0 keeps leading in the same term, that no healthy member is declared dead, and
/// that each healthy host's count of deaths of the faulty one is within `expected_deaths`.
fn assert_stable(
    sim: &mut Sim,
    duration: Nanos,
    expected_deaths: RangeInclusive<usize>,
    except: Option<usize>,
) {
    let term = sim.term();
    sim.assert_holds(duration, "host 0 leads", |world| world.leader() == Some(0));
    assert_eq!(sim.term(), term);
    let (faulty_deaths, healthy_deaths) = deaths(sim, except);
    assert_eq!(healthy_deaths, 0, "a healthy member was declared dead");
    assert!(
        faulty_deaths.iter().all(|deaths| expected_deaths.contains(deaths)),
        "{faulty_deaths:?} is not in {expected_deaths:?}"
    );
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn deaf_follower_is_detected_without_disruption() {
    for seed in 0..3 {
        let mut sim = typical_cluster(seed);
        sim.set_topology(&Topology::Deaf(FAULTY));
        assert_stable(&mut sim, 60 * SECOND, 1..=1, Some(FAULTY));
    }
}

#[test]
fn mute_follower_is_detected_without_disruption() {
    for seed in 0..3 {
        let mut sim = typical_cluster(seed);
        sim.set_topology(&Topology::Mute(FAULTY));
        assert_stable(&mut sim, 60 * SECOND, 1..=1, Some(FAULTY));
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn lossy_follower_does_not_flap() {
    for seed in 0..3 {
        let mut sim = typical_cluster(seed);
        sim.network.set_egress_loss(FAULTY, 800);
        assert_stable(&mut sim, 120 * SECOND, 0..=1, None);
    }
}

#[test]
fn single_broken_link_is_tolerated() {
    for other in [0, 1] {
        let mut sim = typical_cluster(1);
        sim.set_topology(&Topology::Links(vec![(other, FAULTY), (FAULTY, other)]));
        assert_stable(&mut sim, 120 * SECOND, 0..=0, None);
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn uniform_loss_causes_no_deaths_or_failover() {
    for loss in [200, 400] {
        for seed in 0..3 {
            let mut sim = typical_cluster(seed);
            sim.network.set_quality(LinkQuality { loss, ..LinkQuality::reliable(MS) });
            assert_stable(&mut sim, 120 * SECOND, 0..=0, None);
        }
    }
}

/// The default lease is 0.7 s, and observers learn of the leader only through gossip.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn observers_track_leader_under_20_percent_loss() {
    let mut sim = Sim::started(Options { observers: 45, ..default_options(5) });
    sim.advance(20 * SECOND);
    sim.network.set_quality(LinkQuality { loss: 200, ..LinkQuality::reliable(MS) });
    for _ in 0..480 {
        sim.advance(250 * MS);
        for host in &sim.hosts[5..] {
            let now = host.clock.local(sim.now);
            let process = host.process.as_ref().expect("the observer should be running");
            let leader = process.node.status(now).leader_at(now);
            assert_eq!(leader, Some(sim.hosts[0].id), "{} at {} ms", host.name, sim.now / MS);
        }
    }
}

/// A voter that cannot reach the leader learns of lease renewals from other nodes, quickly enough
/// for a 0.7 s lease.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn voter_partitioned_from_leader_never_campaigns() {
    for seed in 0..3 {
        let mut sim = Sim::started(Options { seed, ..default_options(5) });
        sim.advance(20 * SECOND);
        let before = sim.campaigns[FAULTY];
        sim.set_topology(&Topology::Links(vec![(0, FAULTY), (FAULTY, 0)]));
        let leader = sim.hosts[0].id;
        sim.assert_holds(60 * SECOND, "the voter knows the leader", |world| {
            let host = &world.hosts[FAULTY];
            let now = host.clock.local(world.now);
            let process = host.process.as_ref().expect("the voter should be running");
            process.node.status(now).leader_at(now) == Some(leader)
        });
        assert_eq!(sim.campaigns[FAULTY], before, "seed {seed}");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn multi_second_delays_cause_no_deaths_or_failover() {
    for seed in 0..3 {
        let mut sim = stable_cluster(seed, 15 * SECOND, 60 * SECOND);
        let (delay_min, delay_max) = (2 * SECOND, 5 * SECOND);
        sim.network.set_quality(LinkQuality { delay_min, delay_max, ..LinkQuality::reliable(MS) });
        assert_stable(&mut sim, 300 * SECOND, 0..=0, None);
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn flapping_link_causes_no_disruption() {
    for seed in 0..3 {
        let mut sim = typical_cluster(seed);
        for other in 0..FAULTY {
            for (from, to) in [(other, FAULTY), (FAULTY, other)] {
                sim.network.flap(Flap { from, to, period: SECOND });
            }
        }
        assert_stable(&mut sim, 120 * SECOND, 0..=5, Some(FAULTY));
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn mostly_paused_follower_dies_at_most_twice() {
    for seed in 0..3 {
        let mut sim = typical_cluster(seed);
        for _ in 0..12 {
            sim.pause(FAULTY, 8 * SECOND);
            assert_stable(&mut sim, 10 * SECOND, 0..=2, None);
        }
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn damped_follower_is_accepted_despite_loss_and_stalls_once_it_stops_dying() {
    const OBSERVER: usize = 1;
    let is_accepted = |sim: &Sim| {
        let status = crate::locks::cluster::status(sim, OBSERVER);
        status.member(sim.hosts[FAULTY].id).is_some_and(|member| member.health == Health::Alive)
    };

    for seed in 0..5 {
        let mut sim = typical_cluster(seed);
        // Outages that begin only after an acceptance lengthen the suppression.
        for _ in 0..5 {
            sim.pause(FAULTY, 8 * SECOND);
            sim.advance(80 * SECOND);
        }

        sim.network.set_quality(LinkQuality { loss: 50, ..LinkQuality::reliable(MS) });
        let stall_and_run = |sim: &mut Sim| {
            sim.pause(OBSERVER, 5 * SECOND);
            sim.advance(30 * SECOND);
        };
        for _ in 0..6 {
            sim.pause(FAULTY, 8 * SECOND);
            sim.advance(10 * SECOND);
            stall_and_run(&mut sim);
            assert!(!is_accepted(&sim), "seed {seed}");
        }

        // The longest suppression is 128 s.
        for _ in 0..4 {
            stall_and_run(&mut sim);
        }
        assert!(is_accepted(&sim), "seed {seed}");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn resumed_node_listens_before_campaigning() {
    for seed in 0..8 {
        let mut sim = typical_cluster(seed);
        let before = sim.campaigns[1];
        // When host 1 resumes, its socket is empty and the last lease that it knew of has expired.
        sim.set_topology(&Topology::Deaf(1));
        sim.pause(1, 20 * SECOND);
        sim.advance(20 * SECOND - MS);
        sim.set_topology(&Topology::Connected);
        sim.assert_holds(30 * SECOND, "host 0 leads", |world| world.leader() == Some(0));
        assert_eq!(sim.campaigns[1], before, "seed {seed}");
    }
}

/// Followers suffer scheduling delays of up to a second, as on an overloaded machine.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn scheduling_delays_under_loss_cause_no_deaths() {
    for seed in 0..6 {
        let mut sim = typical_cluster(seed);
        sim.network.set_quality(LinkQuality { loss: 200, ..LinkQuality::reliable(MS) });
        for round in 0..60 {
            let delayed_host = usize::try_from(round % 4 + 1).unwrap();
            sim.pause(delayed_host, (round * 7 % 10 + 1) * 100 * MS);
            assert_stable(&mut sim, 1_500 * MS, 0..=0, None);
        }
    }
}

/// A restored link works briefly, then drops everything until the two hosts rediscover each other.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn earlier_partitions_do_not_slow_failover() {
    for seed in 0..4 {
        let mut sim = Sim::started(Options { seed, ..default_options(3) });
        let wan_quality = LinkQuality {
            delay_min: 64 * MS,
            delay_max: 86 * MS,
            loss: 20,
            ..LinkQuality::reliable(MS)
        };
        sim.network.set_quality(wan_quality);
        for round in 0..6 {
            sim.advance(3 * SECOND + round * 100 * MS);
            sim.wait_until(20 * SECOND, "a leader is elected", |world| world.leader().is_some());
            let old_leader = sim.leader().expect("there should be a leader");
            let leader_isolated =
                Topology::Split((0..3).map(|host| usize::from(host == old_leader)).collect());
            sim.set_topology(&leader_isolated);
            let has_new_leader =
                |world: &World| world.leader().is_some_and(|leader| leader != old_leader);
            let took = sim.wait_until(20 * SECOND, "a successor is elected", has_new_leader);
            assert!(took < 2 * SECOND, "seed {seed}, round {round}: {} ms", took / MS);
            sim.advance(15 * SECOND - took);
            sim.set_topology(&Topology::Connected);
            sim.advance(SECOND);
            sim.set_topology(&leader_isolated);
            sim.advance(2 * SECOND);
            sim.set_topology(&Topology::Connected);
        }
    }
}

#[test]
fn reported_loss_and_round_trips_match_the_network() {
    // The loss in each direction, and the range for a ping and its ack together, in permille.
    for (round_trip, loss, expected) in
        [(20 * MS, 0, 0..=0), (150 * MS, 0, 0..=0), (150 * MS, 100, 130..=250)]
    {
        let delay = round_trip / 2;
        let quality = LinkQuality { delay_min: delay, ..LinkQuality::reliable(delay) };
        let mut sim = Sim::started(Options { quality, ..default_options(3) });
        sim.advance(120 * SECOND);
        assert!(sim.leader().is_some());
        sim.network.set_quality(LinkQuality { loss, ..quality });

        let mut losses = [const { Vec::new() }; 3];
        for _ in 0..60 {
            sim.advance(10 * SECOND);
            for (host, losses) in losses.iter_mut().enumerate() {
                for member in &crate::locks::cluster::status(&sim, host).members {
                    let measured =
                        member.round_trip.expect("it has been probed").as_nanos() as Nanos;
                    assert!(measured.abs_diff(round_trip) <= round_trip / 5, "{host}: {member:?}");
                    losses.push(usize::from(member.loss_permille));
                }
            }
        }

        let means = losses.map(|losses| losses.iter().sum::<usize>() / losses.len());
        assert!(means.iter().all(|mean| expected.contains(mean)), "{quality:?}: {means:?}");
    }
}
