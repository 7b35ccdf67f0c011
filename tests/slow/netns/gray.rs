//! Gray failures, in which the network or a node is degraded but the leader keeps its quorum.
//!
//! The lowest-priority follower is the faulty node. In every test the leader must keep its term
//! without a gap, no healthy node may declare another healthy node dead, and the faulty node must
//! not flap. A node whose event loop was more than 100 ms late is exempt, since on such a busy
//! machine it really was unresponsive.
//!
//! The heartbeat and probe intervals are 1 s. `GRAY_SECONDS` (default 10) sets the duration of each
//! fault; the backoff of flap damping shows only in runs of a minute or more.
//!
//! These tests need a real network and real processes. `tests/sim/gray.rs` runs the same faults and
//! others, for longer and with many seeds.

use core::time::Duration;
use rustix::process::Signal;
use std::fs;
use std::thread;
use std::time::Instant;

use super::Scene;
use support::NAMES;
use support::cluster::Timing;
use support::network::Links;

const VOTERS: usize = 5;
/// With 40% loss in each direction, a third of the round trips succeed. Eight attempts fit in the
/// lease.
const TIMING: Timing = Timing { heartbeat_ms: 1_000, lease_ms: 8_000 };
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the duration of a fault.
fn fault_duration() -> Duration {
    let seconds = std::env::var("GRAY_SECONDS").ok().and_then(|text| text.parse().ok());
    Duration::from_secs(seconds.unwrap_or(10))
}

/// A cluster with one faulty follower.
struct GrayCluster {
    scene: Scene,
    faulty: usize,
}

impl GrayCluster {
    fn start() -> Self {
        let scene = Scene::settled(VOTERS, TIMING);
        let [.., faulty] = scene.others::<4>();
        Self { scene, faulty }
    }

    /// Repeats `step` for the duration of a fault, and asserts that the leader is undisturbed.
    fn run(&mut self, mut step: impl FnMut(&mut Self)) {
        let started_at = Instant::now();
        while started_at.elapsed() < fault_duration() {
            step(self);
        }
        let recent_claims =
            self.scene.watch.claims().into_iter().filter(|claim| claim.sent >= started_at);
        let (mut count, mut unexpected_claims) = (0, Vec::new());
        for claim in recent_claims {
            count += 1;
            if (claim.node, claim.term) != (self.scene.leader, self.scene.term) {
                unexpected_claims.push(claim);
            }
        }
        let views = || self.scene.cluster.views();
        assert!(count > 10, "the leader stopped leading:\n{}", views());
        assert!(
            unexpected_claims.is_empty(),
            "unexpected claims {unexpected_claims:?}:\n{}",
            views()
        );
    }

    /// Returns how often each healthy node has declared `subject` dead.
    fn deaths_of(&self, subject: usize) -> Vec<usize> {
        let member_field = format!("member=\"{}\"", NAMES[subject]);
        let count = |observer: &str| {
            let log =
                fs::read_to_string(self.scene.cluster.dir.path().join(format!("{observer}.log")));
            let log = log.unwrap_or_default();
            log.lines()
                .filter(|line| line.contains("member died") && line.contains(&member_field))
                .count()
        };
        let healthy =
            (0..VOTERS).filter(|&observer| observer != self.faulty && observer != subject);
        healthy.map(|observer| count(NAMES[observer])).collect()
    }

    /// Heals the network. Asserts that the leader and term are unchanged, that no healthy node was
    /// declared dead, and that each node declared the faulty one dead at most `max_deaths` times.
    fn finish(mut self, max_deaths: usize) {
        let faulty_deaths = self.deaths_of(self.faulty);
        assert!(
            faulty_deaths.iter().all(|&deaths| deaths <= max_deaths),
            "the faulty node was declared dead {faulty_deaths:?} times; the limit is {max_deaths}"
        );
        for subject in (0..VOTERS).filter(|&subject| subject != self.faulty) {
            let was_stalled = self.scene.cluster.late_loops(subject) > 0;
            assert!(
                was_stalled || self.deaths_of(subject) == [0; 3],
                "the healthy node {} was declared dead",
                NAMES[subject]
            );
        }
        self.scene.cluster.signal(self.faulty, Signal::CONT);
        let initial_leadership = (self.scene.leader, self.scene.term);
        let tenures = self.scene.ends_with(initial_leadership.0);
        // When all nodes start together, the first term may end within milliseconds.
        let mut later_tenures =
            tenures.iter().skip_while(|tenure| (tenure.node, tenure.term) != initial_leadership);
        assert!(
            later_tenures.all(|tenure| (tenure.node, tenure.term) == initial_leadership),
            "{tenures:?}"
        );
    }
}

fn sleep_one_interval() {
    thread::sleep(PROBE_INTERVAL);
}

#[test(part = "real-time")]
fn lossy_follower_does_not_flap() {
    let mut gray = GrayCluster::start();
    gray.scene.network.set(&Links::full_mesh(VOTERS).lossy_from(gray.faulty, 80));
    gray.run(|_| sleep_one_interval());
    gray.finish(1);
}

#[test(part = "real-time")]
fn uniform_loss_causes_no_deaths() {
    let mut gray = GrayCluster::start();
    for percent in [20, 40] {
        gray.scene.network.set(&Links::full_mesh(VOTERS).lossy(percent));
        gray.run(|_| sleep_one_interval());
    }
    gray.finish(0);
}

#[test(part = "real-time")]
fn flapping_link_is_damped() {
    let mut gray = GrayCluster::start();
    gray.run(|gray| {
        for state in ["down", "up"] {
            gray.scene.network.link(gray.faulty, state);
            thread::sleep(PROBE_INTERVAL);
        }
    });
    // Flap damping suppresses the node for 8, 16 and 32 intervals, which leaves no time for more
    // deaths.
    gray.finish(
        2 + usize::try_from(fault_duration().as_secs() / 8)
            .expect("the duration should fit in usize"),
    );
}

#[test(part = "real-time")]
fn mostly_paused_follower_is_damped() {
    let mut gray = GrayCluster::start();
    gray.run(|gray| {
        gray.scene.cluster.signal(gray.faulty, Signal::STOP);
        thread::sleep(PROBE_INTERVAL * 8);
        gray.scene.cluster.signal(gray.faulty, Signal::CONT);
        thread::sleep(PROBE_INTERVAL * 2);
    });
    gray.finish(2);
}
