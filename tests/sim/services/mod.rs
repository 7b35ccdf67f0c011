//! Services, programs and leader work under random faults, judged by whether a simulated user reaches
//! a working server.
//!
//! Each machine runs the production [`Candidate`](ringrift_p2p::internals::holder::Candidate), and
//! each node's problems come from the production summary and diagnosis. Each node runs the production
//! code that starts, stops and judges leader work. Servers, programs, hooks, the checks of services, the watchdog and the provider are models.
//!
//! | file | purpose |
//! |---|---|
//! | `site.rs` | the cluster and its services, and what is really true of them |
//! | `service.rs` | one service: its machines, and where its users arrive |
//! | `unit.rs` | the `lock` process of one machine |
//! | `coordinator.rs` | the leader's work |
//! | `commands.rs` | an operator's `work` commands, and the checks of their outcomes |
//! | `runs.rs` | how the runs of a program have ended |
//! | `provider.rs` | the floating IP that claims move |
//! | `monitor.rs` | what `status` reports on each node |
//! | `faults.rs` | the faults that a seed draws, and their repair |
//! | `outages.rs` | scripted outages of the leader's work, with their time limits |
//! | `checkers/` | the properties |
//!
//! `SIM_RUNS` scales the number of seeds. `SERVICES_SEED=0x2a` runs one seed and prints its timeline.

mod checkers;
mod commands;
mod coordinator;
mod faults;
pub(crate) mod monitor;
mod outages;
mod provider;
mod runs;
mod service;
mod site;
mod unit;

use std::collections::BTreeSet;

use self::checkers::Checkers;
use self::commands::Operator;
use self::coordinator::Coordinator;
use self::faults::Faults;
use self::site::{Site, Workload};
use crate::env_u64;
use crate::options::{Nanos, SECOND};

/// A seed covers about ten minutes, so `SIM_RUNS` is divided by this.
const SWEEP_RUNS_PER_SEED: u64 = 20;

/// A sweep of this many seeds must meet every outcome of the `work` commands.
const FULL_COVERAGE_SEEDS: u64 = 100;

const FAULT_SPAN: Nanos = 420 * SECOND;

/// The longest penalty or memory of a failure, and the time for a handover after it.
const RECOVERY_TIMEOUT: Nanos = 780 * SECOND;

/// How long all must be well before a run ends. Every warning has a shorter delay.
const CALM_PERIOD: Nanos = 20 * SECOND;

/// Runs one seed, and returns the first violation.
fn run(site: &mut Site, mut operator: Option<&mut Operator>) -> Result<(), String> {
    let (mut faults, mut checkers) = (Faults::new(site), Checkers::new(site));
    while site.world.now < FAULT_SPAN {
        if let Some(operator) = &mut operator {
            operator.check(site)?;
            operator.act(site);
        }
        faults.advance(site);
        site.run_for_a_second()?;
        checkers.check(site)?;
    }
    faults.repair_all(site);
    let repaired_at = site.world.now;
    while let Some(operator) = &mut operator {
        site.run_for_a_second()?;
        checkers.check(site)?;
        operator.check(site)?;
        if !operator.clean_up(site) {
            break;
        }
        if site.world.now > repaired_at + RECOVERY_TIMEOUT {
            return Err("live: the work cannot be started after all repairs".to_owned());
        }
    }
    // A call that already hangs still fails at its timeout, so the faults have not ended before then.
    while site.has_call_from(repaired_at) {
        site.run_for_a_second()?;
        checkers.check(site)?;
    }
    // docs/reference/leader-work.md, "Programs that fail their check": a hung run may stay until another
    // voter's failure is forgotten. The memory of its own failure begins only then.
    while site.coordinator.as_ref().is_some_and(Coordinator::has_hung_run) {
        if site.world.now > repaired_at + RECOVERY_TIMEOUT {
            return Err("live: a hung run has not been replaced after all repairs".to_owned());
        }
        site.run_for_a_second()?;
        checkers.check(site)?;
    }
    // docs/runbook.md, "A claim fails": this warning waits for an operator.
    wait_for_calm(site, &mut checkers, &["service_claim_failing"])?;
    site.restart_failed_claims();
    wait_for_calm(site, &mut checkers, &[])
}

/// Runs until all services work, and no node has a warning other than the `allowed` ones.
fn wait_for_calm(site: &mut Site, checkers: &mut Checkers, allowed: &[&str]) -> Result<(), String> {
    let started_at = site.world.now;
    let mut calm_since = started_at;
    while site.world.now < calm_since + CALM_PERIOD {
        site.run_for_a_second()?;
        checkers.check(site)?;
        if let Err(violation) = checkers::quiet::check_calm(site, allowed) {
            calm_since = site.world.now;
            if site.world.now > started_at + RECOVERY_TIMEOUT {
                return Err(violation);
            }
        }
    }
    Ok(())
}

#[test]
fn services_sweep() {
    sweep(Workload::Services);
}

#[test]
fn leader_work_sweep() {
    sweep(Workload::LeaderWork);
}

fn sweep(workload: Workload) {
    let single_seed = env_u64("SERVICES_SEED");
    let runs = env_u64("SIM_RUNS").map_or(1, |runs| runs.div_ceil(SWEEP_RUNS_PER_SEED));
    let first = env_u64("SIM_FIRST").unwrap_or(1);
    let mut failures = 0;
    let mut outcomes = BTreeSet::new();
    for seed in single_seed.map_or(first..first + runs, |seed| seed..seed + 1) {
        let mut site = Site::new(seed, workload, single_seed.is_some());
        // Commands clear failures, so the other seeds show whether the work recovers unattended.
        let has_operator = workload == Workload::LeaderWork && seed % 2 == 1;
        let mut operator = has_operator.then(|| Operator::new(seed));
        let result = run(&mut site, operator.as_mut());
        outcomes.extend(operator.into_iter().flat_map(|operator| operator.outcomes));
        site.timeline.lines().iter().for_each(|line| println!("{line}"));
        if let Err(violation) = result {
            println!("SERVICES_SEED={seed:#x} at {} s: {violation}", site.world.now / SECOND);
            failures += 1;
        }
    }
    assert_eq!(failures, 0, "the output lists the seeds that have failed");
    if workload == Workload::LeaderWork && single_seed.is_none() && runs >= FULL_COVERAGE_SEEDS {
        assert!(outcomes.len() >= Operator::OUTCOME_KINDS, "only {outcomes:?} have occurred");
    }
}
