//! Checks that locks and jobs make progress while no fault is in effect.
//!
//! An *idle period* is one in which a client waits for a lock or job whose command is running
//! nowhere. It may last [`HANDOVER_SECS`], plus the documented takeover time of each client that may
//! have left a grant behind. A job's waiter ends its idle period by running the job, or by learning
//! that it has finished.

use core::fmt;
use core::ops::Range;
use std::collections::BTreeMap;

use super::checks::RECOVERY_SECS;
use super::history::{Client, History, overlap};

/// A free lock is granted immediately, and a node whose grant was lost asks again after this time.
const RETRANSMISSION_SECS: f64 = 2.0;

/// The time that a busy machine may add: for one process to exit, for two disk writes, and for a
/// client, its watchdog and its command to start.
const SCHEDULING_SECS: f64 = 3.0;

const HANDOVER_SECS: f64 = RETRANSMISSION_SECS + SCHEDULING_SECS;

/// Another machine takes over within the TTL plus this time.
const TAKEOVER_SECS: f64 = 1.0;

#[derive(Debug)]
struct IdlePeriod<'a> {
    period: Range<f64>,
    /// The client that waited for the whole period.
    waiter: &'a Client,
    /// The time that abandoned grants may take to expire, in seconds.
    expiry_secs: f64,
}

impl IdlePeriod<'_> {
    fn secs(&self) -> f64 {
        self.period.end - self.period.start
    }
}

/// A client that may hold a grant, or a place in the queue, after it has gone.
struct Abandoned {
    /// From the client's end until the grant is known to be gone.
    period: Range<f64>,
    ttl_secs: f64,
}

pub struct Progress<'a> {
    idle_periods: Vec<IdlePeriod<'a>>,
}

impl<'a> Progress<'a> {
    pub fn of(history: &'a History) -> Self {
        let mut by_name = BTreeMap::<_, Vec<_>>::new();
        for client in &history.clients {
            by_name.entry(client.name).or_default().push(client);
        }
        let idle_periods = by_name.values().flat_map(|clients| idle_periods(history, clients));
        Self { idle_periods: idle_periods.collect() }
    }

    pub fn violations(&self) -> impl Iterator<Item = String> {
        self.idle_periods.iter().filter_map(|idle| {
            let IdlePeriod { period, waiter, expiry_secs } = idle;
            let (secs, bound) = (idle.secs(), HANDOVER_SECS + expiry_secs);
            (secs > bound).then(|| {
                format!(
                    "{} was idle for {secs:.1} s despite a waiter, during {period:.2?}; the bound \
                     is {bound:.1} s:\n  {waiter:?}",
                    waiter.name
                )
            })
        })
    }

    /// Returns the lengths of the idle periods that no abandoned grant can explain, in ascending
    /// order.
    pub fn handover_secs(&self, of_jobs: bool) -> Vec<f64> {
        let handovers = self.idle_periods.iter().filter(|idle| idle.expiry_secs == 0.0);
        let handovers = handovers.filter(|idle| idle.waiter.occasion.is_some() == of_jobs);
        let mut secs: Vec<f64> = handovers.map(IdlePeriod::secs).collect();
        secs.sort_by(f64::total_cmp);
        secs
    }
}

impl fmt::Display for Progress<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (label, of_jobs) in [("a free lock", false), ("a due job", true)] {
            let secs = self.handover_secs(of_jobs);
            let Some((median, longest)) = secs.get(secs.len() / 2).zip(secs.last()) else {
                continue;
            };
            writeln!(
                f,
                "{:>6} waits for {label} without faults: median {median:.2} s, longest \
                 {longest:.2} s, bound {HANDOVER_SECS} s",
                secs.len()
            )?;
        }
        let takeovers = || self.idle_periods.iter().filter(|idle| idle.expiry_secs > 0.0);
        let Some(longest) = takeovers().max_by(|a, b| a.secs().total_cmp(&b.secs())) else {
            return Ok(());
        };
        writeln!(
            f,
            "{:>6} waits that an abandoned grant could prolong: longest {:.2} s, its bound {} s",
            takeovers().count(),
            longest.secs(),
            HANDOVER_SECS + longest.expiry_secs
        )
    }
}

/// Returns the idle periods of the clients of one lock or job.
fn idle_periods<'a>(history: &History, clients: &[&'a Client]) -> Vec<IdlePeriod<'a>> {
    let abandoned: Vec<Abandoned> =
        clients.iter().filter_map(|client| abandoned(history, clients, client)).collect();
    let mut idle_periods = Vec::new();
    for calm in &history.calm_periods {
        let calm = calm.start + RECOVERY_SECS..calm.end;
        for gap in gaps(clients, &calm) {
            let waits = clients.iter().map(|&client| {
                let wait = client.wait();
                (client, wait.start.max(gap.start)..wait.end.min(gap.end))
            });
            let longest = waits
                .filter(|(_, wait)| !wait.is_empty())
                .max_by(|(_, a), (_, b)| (a.end - a.start).total_cmp(&(b.end - b.start)));
            let Some((waiter, period)) = longest else { continue };
            let pending = abandoned.iter().filter(|grant| {
                grant.period.start <= period.end && period.start < grant.period.end
            });
            let expiry_secs = pending.map(|grant| grant.ttl_secs + TAKEOVER_SECS).sum();
            idle_periods.push(IdlePeriod { period, waiter, expiry_secs });
        }
    }
    idle_periods
}

/// Returns the parts of `period` in which none of the clients runs its command.
fn gaps(clients: &[&Client], period: &Range<f64>) -> Vec<Range<f64>> {
    let runs = clients.iter().filter_map(|client| client.run());
    let mut runs: Vec<Range<f64>> = runs.filter(|run| overlap(run, period)).collect();
    runs.sort_by(|a, b| a.start.total_cmp(&b.start));
    let mut gaps = Vec::new();
    let mut free_since = period.start;
    for run in runs {
        gaps.push(free_since..run.start);
        free_since = free_since.max(run.end);
    }
    gaps.push(free_since..period.end);
    gaps.retain(|gap| !gap.is_empty());
    gaps
}

/// Returns what `client` may have left behind, unless it certainly released its lock.
fn abandoned(history: &History, clients: &[&Client], client: &Client) -> Option<Abandoned> {
    let exit = client.exit.as_ref()?;
    let release = client.finished.map(|finished| finished..exit.at);
    let may_be_unreleased = release.is_some_and(|release| {
        history.disruptions.iter().any(|disruption| overlap(&disruption.period, &release))
    });
    if client.killed.is_none() && matches!(exit.code, Some(0 | 3)) && !may_be_unreleased {
        return None;
    }
    // The next holder proves that a grant is gone. Waiters are served in order, so only one that
    // came later proves that of a waiter.
    let gone_at = clients.iter().filter_map(|next| {
        let start = next.start?;
        let is_later = match client.start {
            Some(own) => start.token > own.token,
            None => next.invoked > exit.at,
        };
        is_later.then_some(start.at)
    });
    let ended_at = client.killed.or(client.finished).unwrap_or(exit.at);
    let period = ended_at..gone_at.fold(f64::INFINITY, f64::min);
    Some(Abandoned { period, ttl_secs: client.ttl_secs })
}

#[cfg(test)]
mod tests {
    use super::super::history::{Exit, Start};
    use super::*;

    /// Returns a client with a TTL of 15 s that is invoked at 0 and runs its command during `run`.
    fn holder(run: Range<f64>) -> Client {
        Client {
            ttl_secs: 15.0,
            start: Some(Start { at: run.start, token: run.start as u64 }),
            finished: Some(run.end),
            exit: Some(Exit { at: run.end, code: Some(0), stderr: String::new() }),
            ..Client::default()
        }
    }

    fn killed(client: Client, at: f64) -> Client {
        let exit = Some(Exit { at, code: None, stderr: String::new() });
        Client { killed: Some(at), finished: None, exit, ..client }
    }

    fn is_timely(clients: &[Client]) -> bool {
        let mut history = History::default();
        history.clients = clients.to_vec();
        history.calm_periods.push(0.0..100.0);
        Progress::of(&history).violations().count() == 0
    }

    #[test]
    fn released_lock_must_reach_its_waiter() {
        assert!(is_timely(&[holder(1.0..10.0), holder(14.0..20.0)]));
        assert!(!is_timely(&[holder(1.0..10.0), holder(16.0..20.0)]));
        assert!(!is_timely(&[holder(1.0..10.0), Client::default()]), "never granted");
        let latecomer = Client { invoked: 50.0, ..holder(51.0..60.0) };
        assert!(is_timely(&[holder(1.0..10.0), latecomer]), "nobody was waiting");
    }

    #[test]
    fn lost_holder_excuses_one_ttl_once() {
        let lost = || killed(holder(1.0..10.0), 10.0);
        assert!(is_timely(&[lost(), holder(30.0..40.0)]));
        assert!(!is_timely(&[lost(), holder(32.0..40.0)]));
        assert!(!is_timely(&[lost(), holder(26.0..40.0), holder(50.0..60.0)]));
    }

    #[test]
    fn dead_waiter_excuses_one_ttl_until_it_is_overtaken() {
        let dead = || killed(Client { ttl_secs: 15.0, ..Client::default() }, 5.0);
        assert!(is_timely(&[holder(1.0..10.0), dead(), holder(25.0..30.0)]));
        let later = Client { invoked: 6.0, ..holder(11.0..20.0) };
        assert!(!is_timely(&[holder(1.0..10.0), dead(), later, holder(35.0..40.0)]));
    }

    #[test]
    fn due_job_must_start() {
        let job = |client| Client { occasion: Some(1), invoked: 20.0, ..client };
        assert!(is_timely(&[job(holder(21.0..25.0))]));
        assert!(!is_timely(&[job(Client::default())]));
    }
}
