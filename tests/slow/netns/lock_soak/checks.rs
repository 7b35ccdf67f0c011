//! Checks the history of a soak.
//!
//! An *occasion* is one scheduled run of a job, for which every machine invokes `once`. The
//! *runner* is the invocation that runs the command.
//!
//! 1. The commands of one lock or job never overlap, and their tokens rise.
//! 2. A holder is not told to stop during a disruption that its TTL covers. With the default TTL,
//!    that includes the loss of any other machine of a settled cluster, however long it lasts.
//! 3. A client that the test has left alone exits with a documented status.
//! 4. A `once` reports a result only after its occasion has finished. The soak also waits for every
//!    `once` to exit, so an occasion with a surviving waiter finishes at least once.
//! 5. A finished occasion starts again only if its runner was lost or partitioned before it could
//!    report.
//! 6. With `--no-retry`, an occasion never starts twice.
//! 7. Without faults, every occasion runs, and no lock or job is left [idle](super::progress).

use core::fmt;
use core::ops::Range;
use std::collections::BTreeMap;

use super::history::{Client, Disruption, Exit, History, Outage, Start, overlap};
use super::progress::Progress;
use super::workload::is_steady;

/// How long a node may take to reach the leader again after an outage, in seconds.
pub const RECOVERY_SECS: f64 = 2.0;

/// How far the recorded time of an event may be off on a busy machine, in seconds.
const SKEW_SECS: f64 = 0.3;

pub fn violations(history: &History) -> Vec<String> {
    let mut violations = Vec::new();
    let mut previous = BTreeMap::<&str, &Client>::new();
    for client in history.starts.iter().map(|&id| &history.clients[id]) {
        let Some(previous_holder) = previous.insert(client.name, client) else { continue };
        let token = |client: &Client| client.start.map(|start| start.token);
        if client.overlapped {
            violations.push(format!("two holders at once:\n  {previous_holder:?}\n  {client:?}"));
        }
        if token(client) <= token(previous_holder) {
            violations
                .push(format!("the token did not rise:\n  {previous_holder:?}\n  {client:?}"));
        }
    }
    for client in history.clients.iter().filter(|client| client.killed.is_none()) {
        if client.was_told_to_stop() && !may_lose_lock(history, client) {
            violations.push(format!("a holder was told to stop within its TTL:\n  {client:?}"));
        }
        if !has_expected_exit(client) {
            violations.push(format!("unexpected exit:\n  {client:?}"));
        }
    }
    for clients in history.occasions().values() {
        check_occasion(history, clients, &mut violations);
    }
    violations.extend(Progress::of(history).violations());
    violations
}

fn may_lose_lock(history: &History, client: &Client) -> bool {
    let lifetime = client.invoked..client.exit.as_ref().map_or(f64::INFINITY, |exit| exit.at);
    // A slow round trip or a busy machine alone can exhaust the shortest TTLs.
    let tolerated_outage = client.max_outage_secs - RECOVERY_SECS;
    let is_fatal = |Disruption { period, sole_failure }: &Disruption| {
        let is_failover = sole_failure.is_some_and(|machine| machine != client.machine);
        period.end - period.start >= tolerated_outage
            && overlap(period, &lifetime)
            && !(is_failover && client.has_default_ttl)
    };
    tolerated_outage <= 1.0 || history.disruptions.iter().any(is_fatal)
}

fn has_expected_exit(client: &Client) -> bool {
    let Some(Exit { code, stderr, .. }) = &client.exit else { return true };
    let mentions = |text| stderr.contains(text);
    match code {
        Some(0 | 3) if client.finished.is_some() => true,
        Some(0 | 3) => client.occasion.is_some() && client.start.is_none(),
        Some(75) if client.no_retry && mentions("--no-retry") => true,
        Some(75) => {
            client.has_lost_lock() || mentions("is moving") || mentions("expired immediately")
        }
        _ => false,
    }
}

fn check_occasion(history: &History, clients: &[&Client], violations: &mut Vec<String>) {
    let mut report = |description: &str| {
        let lines: String = clients.iter().map(|client| format!("\n  {client:?}")).collect();
        violations.push(format!("{description}:{lines}"));
    };
    let has_finished_by =
        |at: f64| clients.iter().any(|client| client.finished.is_some_and(|end| end <= at));
    let skipped = clients.iter().filter(|client| client.start.is_none());
    let mut exits = skipped.filter_map(|client| client.exit.as_ref());
    if exits.any(|exit| matches!(exit.code, Some(0 | 3)) && !has_finished_by(exit.at)) {
        report("a waiter reported a result for an occasion that had not finished");
    }
    if clients[0].no_retry && clients.iter().filter(|client| client.start.is_some()).count() > 1 {
        report("an occasion started twice despite --no-retry");
    }
    if is_undisturbed(history, clients) && clients.iter().all(|client| client.finished.is_none()) {
        report("an occasion did not run although nothing disturbed it");
    }
    if reruns(clients).any(|(finished_run, rerun)| !could_not_report(history, finished_run, rerun))
    {
        report("a finished occasion ran again although its runner could report");
    }
}

/// Returns whether all clients of an occasion have exited, and no fault or expiry has affected them.
fn is_undisturbed(history: &History, clients: &[&Client]) -> bool {
    clients.iter().all(|client| {
        let Some(exit) = &client.exit else { return false };
        let lifetime = client.invoked - RECOVERY_SECS..exit.at;
        client.killed.is_none()
            && !client.has_lost_lock()
            && !exit.stderr.contains("expired immediately")
            && !history.disruptions.iter().any(|disruption| overlap(&disruption.period, &lifetime))
    })
}

/// Returns each run that finished, paired with each later run.
fn reruns<'a>(clients: &'a [&'a Client]) -> impl Iterator<Item = (&'a Client, &'a Client)> {
    clients.iter().filter(|client| client.finished.is_some()).flat_map(move |&finished_run| {
        let is_later = move |start: Start| {
            finished_run.start.is_some_and(|own_start| own_start.token < start.token)
        };
        let later = clients.iter().filter(move |client| client.start.is_some_and(is_later));
        later.map(move |&rerun| (finished_run, rerun))
    })
}

/// Returns whether something happened to `runner`, or cut its machine off from the leader, between
/// the end of its command and its report.
fn could_not_report(history: &History, runner: &Client, rerun: &Client) -> bool {
    let (Some(finished), Some(restart)) = (runner.finished, rerun.start) else { return false };
    // `once` exits as soon as its report is committed.
    let exited = runner.exit.as_ref().map_or(f64::INFINITY, |exit| exit.at);
    let reporting = finished..exited.min(restart.at).max(finished + SKEW_SECS);
    let is_cut_off = |Outage { machine, period, .. }: &Outage| {
        *machine == runner.machine
            && overlap(&(period.start..period.end + RECOVERY_SECS), &reporting)
    };
    // An isolated leader leads until its lease ends. An explicit TTL can expire before that, and the
    // lock then goes to a waiter on the leader's own machine.
    let expired_at_leader = |Outage { machine, period, leader_lease_secs }: &Outage| {
        leader_lease_secs.is_some_and(|lease_secs| runner.ttl_secs < lease_secs)
            && *machine == rerun.machine
            && !runner.has_default_ttl
            && period.end - period.start >= runner.max_outage_secs
            && overlap(period, &reporting)
    };
    // The watchdog reports for a suspended `once`, unless it had already begun to stop the command.
    let was_stopped = runner.has_lost_lock()
        && runner.frozen.as_ref().is_some_and(|period| overlap(period, &reporting));
    history.outages.iter().any(is_cut_off)
        || history.outages.iter().any(expired_at_leader)
        || runner.killed.is_some_and(|at| at <= reporting.end)
        || was_stopped
}

/// Counts of what a soak has exercised.
pub struct Coverage {
    faults: BTreeMap<String, usize>,
    /// Each entry is a label, a count, and whether the count must be nonzero.
    counts: Vec<(&'static str, usize, bool)>,
}

impl Coverage {
    pub fn of(history: &History) -> Self {
        let started = || history.starts.iter().map(|&id| &history.clients[id]);
        let holders = || started().filter(|client| client.occasion.is_none());
        let mut previous = BTreeMap::new();
        let handovers: Vec<&Client> = holders()
            .filter_map(|next| {
                previous.insert(next.name, next).filter(|client| client.machine != next.machine)
            })
            .collect();
        let takeovers = handovers.iter().filter(|client| client.finished.is_none());
        let survivors = holders().filter(|client| {
            let held = client.start.zip(client.finished).map(|(start, end)| start.at..end);
            held.is_some_and(|held| {
                let is_own = |outage: &&Outage| outage.machine == client.machine;
                let mut outages = history.outages.iter().filter(is_own);
                outages.any(|outage| overlap(&outage.period, &held))
            })
        });

        let occasions = history.occasions();
        let count = |predicate: fn(&[&Client]) -> bool| {
            occasions.values().filter(|clients| predicate(clients)).count()
        };
        let finished = count(|clients| clients.iter().any(|client| client.finished.is_some()));
        let retried = count(|clients| {
            let runs = || clients.iter().filter(|client| client.start.is_some());
            runs().any(|run| run.finished.is_none()) && runs().any(|run| run.finished.is_some())
        });
        let repeated =
            count(|clients| clients.iter().filter(|client| client.finished.is_some()).count() > 1);
        let abandoned = count(|clients| {
            let has_failed = |client: &&Client| client.finished.is_none() && client.exit.is_some();
            clients[0].no_retry && clients.iter().all(has_failed)
        });
        let undisturbed = occasions.values().filter(|clients| is_undisturbed(history, clients));
        let steady = holders().filter(|client| is_steady(client) && client.finished.is_some());
        let progress = Progress::of(history);
        let counts = vec![
            ("acquisitions", holders().count(), true),
            ("handovers between machines", handovers.len(), true),
            ("takeovers from a holder that was stopped", takeovers.count(), true),
            ("locks lost", holders().filter(|client| client.has_lost_lock()).count(), true),
            ("holders that finished despite an outage of their node", survivors.count(), true),
            (
                "holders with the default TTL that outlasted the leader's machine",
                steady.count(),
                true,
            ),
            ("occasions", occasions.len(), true),
            ("occasions finished", finished, true),
            ("occasions without faults, all of which ran", undisturbed.count(), true),
            ("occasions finished by a retry", retried, true),
            ("occasions finished twice after their runner was lost or cut off", repeated, false),
            ("occasions abandoned under --no-retry", abandoned, false),
            ("timed handovers", progress.handover_secs(/* of_jobs */ false).len(), true),
        ];
        Self { faults: history.faults.clone(), counts }
    }

    /// Returns something that should have happened but has not.
    pub fn missing(&self) -> Option<&'static str> {
        let missing =
            self.counts.iter().find(|&&(_, count, is_required)| is_required && count == 0);
        missing.map(|&(label, ..)| label)
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:>6} faults: {:?}", self.faults.values().sum::<usize>(), self.faults)?;
        self.counts.iter().try_for_each(|(label, count, _)| writeln!(f, "{count:>6} {label}"))
    }
}

#[test]
fn default_ttl_must_outlast_another_machine() {
    let is_excused = |sole_failure, has_default_ttl, stderr: &str| {
        let code = Some(if stderr.is_empty() { 0 } else { 75 });
        let mut history = History::default();
        history.clients.push(Client {
            has_default_ttl,
            max_outage_secs: 12.0,
            start: Some(Start { at: 1.0, token: 1 }),
            finished: stderr.is_empty().then_some(30.0),
            ignored_sigterm: true,
            exit: Some(Exit { at: 30.0, code, stderr: stderr.to_owned() }),
            ..Client::default()
        });
        history.disruptions.push(Disruption { period: 5.0..25.0, sole_failure });
        violations(&history).is_empty()
    };
    assert!(!is_excused(Some(1), true, "the lock x was lost"));
    assert!(!is_excused(Some(1), true, ""), "a SIGTERM that the command ignored");
    assert!(is_excused(Some(1), true, "the lock x is moving"));
    assert!(is_excused(Some(0), true, "the lock x was lost"), "its own machine");
    assert!(is_excused(Some(1), false, "the lock x was lost"), "an explicit TTL");
    assert!(is_excused(None, true, "the lock x was lost"), "several faults");
}

#[test]
fn only_a_disruption_excuses_an_occasion_that_never_ran() {
    let mut history = History::default();
    let exit = Some(Exit { at: 11.0, code: Some(75), stderr: "--no-retry".to_owned() });
    let client = Client { occasion: Some(1), no_retry: true, invoked: 10.0, ..Client::default() };
    history.clients.push(Client { exit, ..client });
    assert_eq!(violations(&history).len(), 1);
    history.disruptions.push(Disruption { period: 5.0..10.5, sole_failure: None });
    assert!(violations(&history).is_empty());
}

#[test]
fn only_runner_outage_excuses_rerun() {
    let is_excused = |machine: usize, period: Range<f64>| {
        let run = |machine: usize, at: f64| Client {
            machine,
            occasion: Some(1),
            start: Some(Start { at, token: machine as u64 }),
            finished: Some(at + 1.0),
            exit: Some(Exit { at: at + 2.0, code: Some(0), stderr: String::new() }),
            ..Client::default()
        };
        let mut history = History::default();
        history.clients = vec![run(0, 10.0), run(1, 20.0)];
        history.outages = vec![Outage { machine, period, leader_lease_secs: None }];
        violations(&history).is_empty()
    };
    assert!(is_excused(0, 10.5..19.0));
    assert!(!is_excused(1, 10.5..19.0), "another machine's outage");
    assert!(!is_excused(0, 13.0..19.0), "an outage after the report");
    assert!(!is_excused(0, 1.0..5.0), "an outage before the run");
}

#[test]
fn leader_outage_excuses_rerun_only_beyond_an_explicit_ttl_below_the_lease() {
    let is_excused = |leader: usize, period: Range<f64>, has_default_ttl: bool, lease_secs: f64| {
        let run = |machine: usize, at: f64| Client {
            machine,
            has_default_ttl,
            ttl_secs: 4.0,
            max_outage_secs: 2.8,
            start: Some(Start { at, token: machine as u64 }),
            finished: Some(at + 1.0),
            ..Client::default()
        };
        let mut history = History::default();
        history.outages =
            vec![Outage { machine: leader, period, leader_lease_secs: Some(lease_secs) }];
        could_not_report(&history, &run(0, 10.0), &run(1, 20.0))
    };
    assert!(is_excused(1, 10.5..19.0, false, 6.0));
    assert!(!is_excused(1, 10.5..19.0, true, 6.0), "the default TTL");
    assert!(!is_excused(1, 10.5..19.0, false, 2.0), "a TTL that outlasts the lease");
    assert!(!is_excused(1, 10.5..12.0, false, 6.0), "an outage within the TTL");
    assert!(!is_excused(2, 10.5..19.0, false, 6.0), "a rerun that the leader could not hear");
}
