//! Network faults, with each voter in its own network namespace.
//!
//! Throughout each test, the watch checks that there is at most one leader and that no node leads
//! within a lease that was not released. In addition, a leader must be elected in time wherever a
//! voter reaches a quorum, a leader that keeps its quorum must not change, and all views must
//! converge after the network heals.
//!
//! Tests refer to nodes by role: [`Scene::leader`] and [`Scene::others`]. `tests/sim/scenarios.rs`
//! covers more partitions.

mod address_holder;
mod admin_commands;
mod check_net;
mod forward;
mod gray;
mod lock_soak;
mod machine_churn;
mod mesh;
mod python_leader;
mod restarts;
mod second_address;
mod service_soak;
mod service_status;
mod services;
mod slow_lock;
mod soak;
mod tcp_fallback;
mod trigger;
mod two_networks;
mod virtual_ip;

use core::time::Duration;
use rustix::process::Signal;
use std::thread;
use std::time::Instant;

use support::cluster::{Cluster, Timing};
use support::network::{Links, Network};
use support::watch::{Tenure, Watch};
use support::{poll_until, wait_for};

/// A lease long enough that a busy machine does not cause a leader change.
const TIMING: Timing = Timing { heartbeat_ms: 100, lease_ms: 1_000 };

/// The allowance for a busy machine that is added to every time bound.
const SLACK: Duration = Duration::from_secs(10);

/// A watched cluster that has elected a leader on a healthy network.
struct Scene {
    // Fields are dropped in this order, so that processes exit before their hosts are removed.
    watch: Watch,
    cluster: Cluster,
    network: Network,
    timing: Timing,
    leader: usize,
    term: u64,
}

impl Scene {
    fn new(voters: usize) -> Self {
        Self::settled(voters, TIMING)
    }

    fn settled(voters: usize, timing: Timing) -> Self {
        let mut scene = Self::on(Network::new(voters), voters, timing);
        scene.cluster.wait_settled();
        (scene.leader, scene.term) = scene.cluster.wait_agreed(&scene.all());
        scene
    }

    fn on(network: Network, voters: usize, timing: Timing) -> Self {
        let mut cluster = network.cluster(timing);
        let watch = cluster.watch();
        cluster.start_all();
        let all: Vec<_> = (0..voters).collect();
        let (leader, term) = cluster.wait_agreed(&all);
        Self { watch, cluster, network, timing, leader, term }
    }

    fn all(&self) -> Vec<usize> {
        (0..self.cluster.len()).collect()
    }

    /// Returns the followers, highest priority first.
    fn others<const N: usize>(&self) -> [usize; N] {
        let others: Vec<_> = self.all().into_iter().filter(|&node| node != self.leader).collect();
        others.try_into().expect("N is the number of followers")
    }

    /// Waits for a new leader after the partition at `partitioned_at`. It must appear within
    /// `leases` leases, plus the campaign stagger and slack.
    #[track_caller]
    fn replaced_within(&self, leases: u32, partitioned_at: Instant) -> usize {
        let bound =
            (self.timing.lease() * leases).mul_f64(1.02) + Duration::from_millis(500) + SLACK;
        let replaced = || self.watch.claims().into_iter().find(|claim| claim.node != self.leader);
        let first_claim = poll_until(bound, replaced);
        let Some(first_claim) = first_claim else {
            panic!(
                "no other leader {:?} after the partition:\n{}",
                partitioned_at.elapsed(),
                self.cluster.views()
            );
        };
        first_claim.node
    }

    /// Asserts that `leader`, and no other node, leads for the next `leases` leases.
    #[track_caller]
    fn assert_steady(&self, leader: usize, leases: u32) {
        let started_at = Instant::now();
        let duration = self.timing.lease() * leases;
        wait_for("several leases", || (started_at.elapsed() > duration).then_some(()));
        let recent_claims: Vec<_> =
            self.watch.claims().into_iter().filter(|claim| claim.sent >= started_at).collect();
        assert!(recent_claims.len() > 10, "{leader} does not lead:\n{}", self.cluster.views());
        let other_claim = recent_claims.iter().find(|claim| claim.node != leader);
        assert!(
            other_claim.is_none(),
            "{other_claim:?} instead of {leader}:\n{}",
            self.cluster.views()
        );
    }

    /// Asserts that `nodes` report having no leader, and have not raised their term.
    #[track_caller]
    fn assert_leaderless(&self, nodes: &[usize]) {
        self.cluster.wait_leaderless(nodes);
        for &node in nodes {
            let term = self.cluster.status(node).number("term");
            assert_eq!(term, self.term, "{node} raised its term in a minority");
        }
    }

    /// Heals the network, asserts that all nodes converge on `leader`, and checks the watch.
    #[track_caller]
    fn ends_with(self, leader: usize) -> Vec<Tenure> {
        self.network.heal();
        self.cluster.wait_settled();
        let (final_leader, _) = self.cluster.wait_agreed(&self.all());
        assert_eq!(final_leader, leader, "healing changed the leader:\n{}", self.cluster.views());
        self.watch.check(/* no_early_release */ true)
    }

    /// Like [`Scene::ends_with`], but also asserts that the initial leader was the only one.
    #[track_caller]
    fn ends_unchanged(self) {
        let leader = self.leader;
        let tenures = self.ends_with(leader);
        assert!(tenures.iter().all(|tenure| tenure.node == leader), "{tenures:?}");
    }
}

#[test]
fn partition_with_leader_in_minority() {
    let scene = Scene::new(5);
    let [b, c, d, e] = scene.others();
    scene.network.set(&Links::groups(&[&[scene.leader, b], &[c, d, e]]));
    let next = scene.replaced_within(1, Instant::now());
    assert_eq!(scene.cluster.wait_agreed(&[c, d, e]).0, next);
    scene.assert_leaderless(&[scene.leader, b]);
    scene.ends_with(next);
}

#[test(part = "real-time")]
fn partition_with_leader_in_majority() {
    let scene = Scene::new(5);
    let [b, c, d, e] = scene.others();
    scene.network.set(&Links::groups(&[&[scene.leader, b, c], &[d, e]]));
    scene.assert_leaderless(&[d, e]);
    scene.assert_steady(scene.leader, 4);
    scene.assert_leaderless(&[d, e]);
    scene.ends_unchanged();
}

#[test(part = "real-time")]
fn leader_that_cannot_receive_is_replaced() {
    let scene = Scene::new(5);
    scene.network.set(&Links::full_mesh(5).except(|receiver, _| receiver == scene.leader));
    let next = scene.replaced_within(2, Instant::now());
    scene.assert_leaderless(&[scene.leader]);
    scene.assert_steady(next, 4);
    scene.ends_with(next);
}

#[test(part = "real-time")]
fn leader_that_cannot_send_is_replaced() {
    let scene = Scene::new(5);
    scene.network.set(&Links::full_mesh(5).except(|_, sender| sender == scene.leader));
    let next = scene.replaced_within(1, Instant::now());
    // The old leader still receives, so it learns of its successor.
    assert_eq!(scene.cluster.wait_agreed(&scene.all()).0, next);
    scene.assert_steady(next, 4);
    scene.ends_with(next);
}

#[test]
fn leader_with_one_link_is_replaced() {
    let scene = Scene::new(5);
    let (d, [a, b, c, e]) = (scene.leader, scene.others());
    scene.network.set(&Links::only(5, &[(a, b), (a, c), (b, c), (b, d), (c, e)]));
    let next = scene.replaced_within(2, Instant::now());
    assert!([a, b, c].contains(&next), "{next} reaches no quorum");
    scene.assert_steady(next, 4);
    scene.ends_with(next);
}

#[test]
fn flapping_follower_keeps_leader() {
    let scene = Scene::new(5);
    let [.., e] = scene.others::<4>();
    for _ in 0..5 {
        scene
            .network
            .set(&Links::full_mesh(5).except(|receiver, sender| receiver == e || sender == e));
        scene.assert_leaderless(&[e]);
        scene.network.heal();
        let healed = scene.cluster.wait_agreed(&scene.all());
        assert_eq!(healed, (scene.leader, scene.term));
    }
    scene.ends_unchanged();
}

#[test]
fn leader_link_down_causes_failover() {
    let scene = Scene::new(5);
    scene.network.link(scene.leader, "down");
    let next = scene.replaced_within(1, Instant::now());
    scene.assert_leaderless(&[scene.leader]);
    scene.network.link(scene.leader, "up");
    scene.ends_with(next);
}

#[test(part = "real-time")]
fn leader_survives_20_percent_loss() {
    let scene = Scene::new(5);
    scene.network.set(&Links::full_mesh(5).lossy(20));
    scene.assert_steady(scene.leader, 4);
    scene.ends_unchanged();
}

#[test]
fn failover_under_40_percent_loss() {
    let mut scene = Scene::new(5);
    scene.network.set(&Links::full_mesh(5).lossy(40));
    let (leader, term) = (scene.leader, scene.term);
    scene.cluster.signal(leader, Signal::STOP);
    wait_for("another leader", || {
        let claims = scene.watch.claims();
        claims.iter().any(|claim| claim.node != leader && claim.term > term).then_some(())
    });
    scene.cluster.signal(leader, Signal::CONT);
    scene.network.heal();
    let (final_leader, _) = scene.cluster.wait_agreed(&scene.all());
    scene.ends_with(final_leader);
}

#[test]
fn failover_under_delay_and_reordering() {
    let ms = Duration::from_millis;
    let network = Network::slow(5, ms(100)..ms(500));
    let mut scene = Scene::on(network, 5, Timing { heartbeat_ms: 500, lease_ms: 4_000 });
    scene.assert_steady(scene.leader, 1);
    scene.cluster.signal(scene.leader, Signal::STOP);
    let next = scene.replaced_within(2, Instant::now());
    scene.cluster.signal(scene.leader, Signal::CONT);
    scene.network.set_delay(ms(0)..ms(1));
    assert_eq!(scene.cluster.wait_agreed(&scene.all()).0, next);
    scene.ends_with(next);
}

#[test]
fn failover_over_slow_relay_with_defaults() {
    let ms = Duration::from_millis;
    let scene = Scene::on(Network::slow(3, ms(64)..ms(86)), 3, Timing::AUTO);
    scene.network.set(&Links::full_mesh(3).lossy(2));
    scene.cluster.wait_settled();
    scene.network.link(scene.leader, "down");
    let next = scene.replaced_within(1, Instant::now());
    scene.network.link(scene.leader, "up");
    scene.ends_with(next);
}

/// The pauses model live migration or a snapshot of a virtual machine.
#[test]
fn auto_lease_adapts_to_growing_pauses() {
    let ms = Duration::from_millis;
    let mut scene = Scene::on(Network::slow(3, ms(0)..ms(1)), 3, Timing::AUTO);
    scene.cluster.wait_settled();
    for pause_ms in [300, 500, 900, 900, 900] {
        scene.cluster.signal(scene.leader, Signal::STOP);
        thread::sleep(ms(pause_ms));
        scene.cluster.signal(scene.leader, Signal::CONT);
        thread::sleep(ms(300));
    }
    scene.ends_unchanged();
}

#[test]
fn leader_survives_sudden_latency() {
    let ms = Duration::from_millis;
    let scene = Scene::on(Network::slow(5, ms(0)..ms(1)), 5, Timing::AUTO);
    scene.cluster.wait_settled();
    scene.network.set_delay(ms(150)..ms(151));
    scene.assert_steady(scene.leader, 1);
    scene.network.set_delay(ms(0)..ms(1));
    scene.ends_unchanged();
}
