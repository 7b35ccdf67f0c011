//! A single run, consisting of a fault phase and a healed phase, and the shrinking of failed runs.

use core::time::Duration;
use std::collections::BTreeSet;

use crate::checkers::Violation;
use crate::checkers::liveness;
use crate::checkers::stability::Stability;
use crate::coverage::{Coverage, CoveragePoint};
use crate::faults;
use crate::inject::is_timely;
use crate::mutator::Mutation;
use crate::options::{MS, Nanos, Options, between};
use crate::world::{Action, World};

/// One in this many seeds runs long enough to check that membership converges.
const CONVERGENCE_CHECK_EVERY: u64 = 8;

/// How close a run came to each bound, in permille of the bound.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BoundUsage {
    /// The longest time without a leader after healing.
    pub(crate) leader: u64,
    /// The time that membership took to converge after healing.
    pub(crate) agreement: u64,
    /// The most datagrams sent by one process in a probe interval.
    pub(crate) sends: u64,
}

/// The result of a run.
pub(crate) struct Report {
    pub(crate) options: Options,
    /// Number of faults in the schedule.
    pub(crate) faults: usize,
    /// The first violation.
    pub(crate) violation: Option<Violation>,
    pub(crate) hits: Coverage,
    /// Empty unless a timeline was requested.
    pub(crate) timeline: Vec<String>,
    /// Elapsed virtual time.
    pub(crate) virtual_time: Nanos,
    /// Number of actions handled.
    pub(crate) steps: u64,
    pub(crate) worst: BoundUsage,
}

pub(crate) fn run_seed(seed: u64, mutation: Mutation, keep_timeline: bool) -> Report {
    run(Options::draw(seed), mutation, keep_timeline)
}

pub(crate) fn run(options: Options, mutation: Mutation, keep_timeline: bool) -> Report {
    run_without(options, mutation, keep_timeline, &BTreeSet::new())
}

/// Time limit for shrinking a failed run.
const SHRINK_TIMEOUT: Duration = Duration::from_secs(60);

/// A minimized failing run.
pub(crate) struct ShrunkRun {
    /// The options after simplification.
    pub(crate) options: Options,
    /// Schedule indices of the removed faults.
    pub(crate) removed_faults: BTreeSet<usize>,
    /// Names of the simplifications that were applied.
    pub(crate) simplifications: Vec<&'static str>,
}

impl ShrunkRun {
    pub(crate) const fn unchanged(options: Options) -> Self {
        Self { options, removed_faults: BTreeSet::new(), simplifications: Vec::new() }
    }
}

/// Removes one source of noise from the options.
type Simplify = fn(&mut Options);

const SIMPLIFICATIONS: [(&str, Simplify); 10] = [
    ("UDP only", |options| options.stream_permille = 0),
    ("no loss", |options| options.quality.loss = 0),
    ("no duplicates", |options| options.quality.duplicate = 0),
    ("no corruption", |options| options.quality.corrupt = 0),
    ("no late datagrams", |options| options.quality.late = 0),
    ("no write coalescing", |options| options.coalesce = false),
    ("fast disks", |options| options.fsync_max = MS),
    ("minimal loop lag", |options| options.loop_lag = MS / 10),
    ("synchronized wall clocks", |options| options.wall_spread_s = 0),
    ("minimal clock drift", |options| options.drift_ppm = 100),
];

/// Minimizes a failing seed while it still violates `rule`. Removes faults one at a time, starting
/// with the last, and then tries each simplification.
pub(crate) fn shrink(seed: u64, rule: &str) -> ShrunkRun {
    let started_at = std::time::Instant::now();
    let mut shrunk = ShrunkRun::unchanged(Options::draw(seed));
    let fails = |options: &Options, without: &BTreeSet<usize>| {
        let report = run_without(options.clone(), Mutation::None, false, without);
        report.violation.is_some_and(|violation| violation.rule == rule)
    };
    let faults = run_seed(seed, Mutation::None, false).faults;
    for fault in (0..faults).rev().take_while(|_| started_at.elapsed() < SHRINK_TIMEOUT) {
        shrunk.removed_faults.insert(fault);
        if !fails(&shrunk.options, &shrunk.removed_faults) {
            shrunk.removed_faults.remove(&fault);
        }
    }
    for (name, simplify) in
        SIMPLIFICATIONS.iter().take_while(|_| started_at.elapsed() < SHRINK_TIMEOUT)
    {
        let mut options = shrunk.options.clone();
        simplify(&mut options);
        if fails(&options, &shrunk.removed_faults) {
            shrunk.options = options;
            shrunk.simplifications.push(name);
        }
    }
    shrunk
}

/// Runs the simulation, skipping the faults whose schedule indices are in `without`.
pub(crate) fn run_without(
    options: Options,
    mutation: Mutation,
    keep_timeline: bool,
    without: &BTreeSet<usize>,
) -> Report {
    let mut world = World::new(options.clone(), mutation, keep_timeline);
    for host in 0..world.hosts.len() {
        let at = between(&mut world.rng, 0, options.start_spread);
        world.schedule_at(at, Action::Start { host });
    }
    let mut schedule = faults::schedule(&options, &mut world.rng);
    schedule.extend(faults::mass_loss(&options));
    let faults = schedule.len();
    for (index, (at, fault)) in schedule.into_iter().enumerate() {
        if !without.contains(&index) {
            world.schedule_at(at, Action::Fault(fault));
        }
    }
    world.run_until(options.fault_span);
    if world.violation.is_none() {
        let one_way = between(&mut world.rng, MS / 10, (options.heartbeat / 8).max(MS / 5));
        // Liveness assumes working disks: a round with the slowest writes must fit in its timeout.
        world.options.fsync_max = options.fsync_max.min(options.election_timeout / 8);
        let healed = world.heal(one_way);
        let deadline =
            world.checkers.liveness.map_or(world.now, |liveness| liveness.deadline()) + MS;
        let has_leader =
            |world: &World| world.leader().is_some_and(|leader| healed.contains(&leader));
        while world.violation.is_none() && world.now < deadline && !has_leader(&world) {
            world.run_for(options.lease / 4);
        }
        let stable_from = world.now + 2 * options.lease_range().1 + liveness::store_retry(&options);
        if options.operates_after_healing {
            world.schedule_operations(stable_from, stable_from + 6 * options.lease, &healed);
        }
        if is_timely(&options, one_way) {
            world.checkers.stability = Some(Stability::new(stable_from, healed.clone()));
        }
        world.run_until(stable_from + 6 * options.lease);
        if let Some(leader) = world.leader() {
            let is_healed = healed.contains(&leader);
            world.coverage.hit(if is_healed {
                CoveragePoint::HealedAndLed
            } else {
                CoveragePoint::LedByOutsiderAfterHeal
            });
        }
        // Occasionally run long enough for membership to converge.
        let due = world.checkers.agreement.as_ref().map_or(0, |agreement| agreement.deadline());
        if options.seed.is_multiple_of(CONVERGENCE_CHECK_EVERY) && options.observers <= 8 {
            world.run_until(due + 16 * options.probe_interval);
        }
        world.watch_preemption(&healed, one_way);
        world.wait_for_replies();
        world.wait_for_work();
        if world.now > due {
            world.coverage.hit(CoveragePoint::ConvergenceChecked);
        }
    }
    let checkers = &world.checkers;
    let worst = BoundUsage {
        leader: checkers.liveness.map_or(0, |liveness| liveness.worst_permille()),
        agreement: checkers.agreement.as_ref().map_or(0, |agreement| agreement.worst_permille()),
        sends: checkers.bounds.worst_permille(),
    };
    Report {
        options,
        faults,
        violation: world.violation,
        hits: world.coverage,
        timeline: world.timeline.lines().to_vec(),
        virtual_time: world.now,
        steps: world.steps,
        worst,
    }
}
