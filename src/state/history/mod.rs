//! Who has led when: this node's own record, which outlasts its process, and the merged timeline.
//!
//! Nothing decides anything by this history.

mod merge;

use ringrift_client::api::timeline::{Election, Ending, Period, PeriodState, Timeline};
use ringrift_proto::node::Status;
use ringrift_proto::node::status::{PastElection, VoteOutcome};
use ringrift_proto::time::Instant;
use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

pub(crate) use self::merge::{align, merge};

/// The number of periods in a node's record, and in a timeline.
const MAX_PERIODS: usize = 100;

/// The size above which a record is not read, from the disk or from a peer.
pub(crate) const MAX_BYTES: usize = 256 << 10;

/// A shorter time between two leaders is a handover, or a difference between the nodes' views.
const MIN_GAP_MS: u64 = 1_000;

/// The cause of an election or of its end, if the node has only learned of the result.
pub(crate) const OBSERVED: &str = "observed";

/// Returns a period without a known leader.
fn gap(state: PeriodState, since_unix_ms: u64, until_unix_ms: u64) -> Period {
    Period { state, since_unix_ms, until_unix_ms, ..Period::default() }
}

/// What this node has observed.
#[derive(Clone, Debug, Default)]
pub struct LocalHistory {
    /// The periods of earlier processes, newest first.
    earlier: Vec<Period>,
    /// The elections that were won during this process, by term. The protocol's own list also has failed
    /// elections, which may crowd these out.
    won: BTreeMap<u64, PastElection>,
}

impl LocalHistory {
    /// Continues the record that an earlier process has stored.
    pub(crate) fn restore(stored: Timeline) -> Self {
        let mut earlier = stored.periods;
        earlier.truncate(MAX_PERIODS);
        for period in &mut earlier {
            period.is_current = false;
        }
        Self { earlier, won: BTreeMap::new() }
    }

    /// Adds the elections in `status`, and returns whether anything has changed.
    pub(crate) fn update(&mut self, status: &Status) -> bool {
        let mut has_changed = false;
        for election in &status.election.history {
            if election.winner.is_some() && self.won.get(&election.term) != Some(election) {
                self.won.insert(election.term, election.clone());
                has_changed = true;
            }
        }

        while self.won.len() > MAX_PERIODS {
            self.won.pop_first();
        }
        has_changed
    }

    /// Returns the record of a process that has run from `started_at` until `now`, which is `wall`.
    pub(crate) fn timeline(&self, started_at: Instant, now: Instant, wall: SystemTime) -> Timeline {
        let now_unix_ms = unix_ms(wall);
        let clock = WallClock { now, now_unix_ms };

        let mut periods = Vec::new();
        let mut vacant_since = clock.unix_ms(started_at);
        for election in self.won.values() {
            let leadership = leadership(election, clock);
            let vacancy = gap(PeriodState::Leaderless, vacant_since, leadership.since_unix_ms);
            if vacancy.length_ms() >= MIN_GAP_MS {
                periods.push(vacancy);
            }
            vacant_since = leadership.until_unix_ms;
            periods.push(leadership);
        }
        if !periods.last().is_some_and(|last| last.is_current) {
            let vacancy = gap(PeriodState::Leaderless, vacant_since, now_unix_ms);
            periods.push(Period { is_current: true, ..vacancy });
        }

        periods.reverse();
        periods.extend_from_slice(&self.earlier);
        periods.truncate(MAX_PERIODS);
        Timeline { now_unix_ms, periods, ..Timeline::default() }
    }
}

/// Converts past instants to wall-clock times.
#[derive(Clone, Copy)]
struct WallClock {
    now: Instant,
    now_unix_ms: u64,
}

impl WallClock {
    fn unix_ms(self, at: Instant) -> u64 {
        self.now_unix_ms.saturating_sub(self.now.since(at).as_millis() as u64)
    }
}

pub(crate) fn unix_ms(wall: SystemTime) -> u64 {
    wall.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

fn leadership(won: &PastElection, clock: WallClock) -> Period {
    let election = Election {
        cause: won.cause.code.to_owned(),
        why: won.cause.text.to_owned(),
        votes: won.votes.values().filter(|vote| **vote == VoteOutcome::Granted).count(),
        voters: won.votes.len(),
        duration_seconds: won.took.as_secs_f64(),
    };
    let until = match won.ended {
        Some((at, _)) => won.lapsed_at.unwrap_or(at),
        None => clock.now,
    };

    Period {
        state: PeriodState::Led,
        leader_id: won.winner.map(|winner| winner.to_string()),
        term: Some(won.term),
        since_unix_ms: clock.unix_ms(won.started_at + won.took),
        until_unix_ms: clock.unix_ms(until),
        is_current: won.ended.is_none(),
        election: (won.cause.code != OBSERVED).then_some(election),
        ended: won.ended.map(|(_, reason)| Ending {
            cause: reason.code.to_owned(),
            why: reason.text.to_owned(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::fixtures::{self, NOW};
    use core::time::Duration;

    #[test]
    fn full_record_drops_its_oldest_periods_and_can_be_read() {
        let mut status = fixtures::leader();
        let mut election = status.election.history[0].clone();
        election.winner = Some("n".repeat(63).parse().unwrap());
        let mut history = LocalHistory::default();
        let mut now = NOW;
        for term in 1..=500 {
            election.term = term;
            election.started_at = now;
            election.ended = Some((now + Duration::from_secs(30), election.cause));
            status.election.history = vec![election.clone()];
            assert!(history.update(&status) && !history.update(&status));
            now = now + Duration::from_secs(60);
        }

        let timeline = history.timeline(NOW, now, SystemTime::now());
        assert_eq!(timeline.periods.len(), MAX_PERIODS);
        assert_eq!(timeline.periods[1].term, Some(500));
        assert!(timeline.periods.iter().all(|period| period.length_ms() < 60_000));
        assert!(serde_json::to_vec(&timeline).unwrap().len() < MAX_BYTES / 4);
    }
}
