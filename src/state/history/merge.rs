//! Merges the records of several nodes into one timeline.
//!
//! Terms order the leaderships. The former leader knows best when and why its own ended. Otherwise the
//! node that followed it longest does, because one that was cut off has recorded an end too early.

use ringrift_client::api::timeline::{Period, PeriodState, Timeline};
use std::collections::BTreeMap;

use super::{MAX_PERIODS, MIN_GAP_MS, OBSERVED, gap};

/// How long after the voters an observer may learn of the end of a leadership.
const MAX_LAG_MS: u64 = 15_000;

/// One node's record of a leadership.
#[derive(Clone, Copy)]
struct Account<'a> {
    period: &'a Period,
    is_leaders_own: bool,
}

/// Converts a record that arrived at `now_unix_ms` to this node's clock. A small difference is the
/// time in transit, and correcting it would make the times change with each request.
pub(crate) fn align(timeline: &mut Timeline, now_unix_ms: u64) {
    if timeline.now_unix_ms.abs_diff(now_unix_ms) < MIN_GAP_MS {
        return;
    }
    for period in &mut timeline.periods {
        for time in [&mut period.since_unix_ms, &mut period.until_unix_ms] {
            *time = time.saturating_add(now_unix_ms).saturating_sub(timeline.now_unix_ms);
        }
    }
    timeline.now_unix_ms = now_unix_ms;
}

/// Merges the periods that each named node has recorded. The result has the newest first.
pub(crate) fn merge(records: &BTreeMap<String, Vec<Period>>, now_unix_ms: u64) -> Vec<Period> {
    let mut observed: Vec<&Period> = records.values().flatten().collect();
    observed.sort_by_key(|period| period.since_unix_ms);

    let mut periods = Vec::new();
    let mut vacant_since = observed.first().map_or(now_unix_ms, |first| first.since_unix_ms);
    for leadership in merge_leaderships(records) {
        periods.extend(describe_gap(&observed, vacant_since, leadership.since_unix_ms));
        vacant_since = leadership.until_unix_ms;
        periods.push(leadership);
    }

    if !periods.last().is_some_and(|last| last.is_current) {
        periods.extend(describe_gap(&observed, vacant_since, now_unix_ms));
        if let Some(last) = periods.last_mut() {
            last.is_current = last.state == PeriodState::Leaderless;
        }
    }

    periods.reverse();
    periods.truncate(MAX_PERIODS);
    periods
}

/// Returns one period for each term, oldest first.
fn merge_leaderships(records: &BTreeMap<String, Vec<Period>>) -> Vec<Period> {
    let mut terms: BTreeMap<(u64, &str), Vec<Account<'_>>> = BTreeMap::new();
    for (node, periods) in records {
        for period in periods {
            if let (Some(term), Some(leader)) = (period.term, &period.leader_id) {
                let account = Account { period, is_leaders_own: leader == node };
                terms.entry((term, leader)).or_default().push(account);
            }
        }
    }

    let mut leaderships = Vec::new();
    let mut continued = Vec::new();
    while let Some(((_, leader), mut accounts)) = terms.pop_first() {
        let Some(mut leadership) = beginning(&accounts) else { continue };
        accounts.append(&mut continued);
        let next = terms.values().next().and_then(|accounts| beginning(accounts));

        // A leader can raise its term without its followers seeing an election. Their accounts of the
        // earlier term then describe the end of the later one.
        if let Some(next) = &next
            && next.leader_id.as_deref() == Some(leader)
        {
            let raised_at = next.since_unix_ms.saturating_add(MIN_GAP_MS);
            continued.extend(accounts.extract_if(.., |account| {
                !account.is_leaders_own && account.period.until_unix_ms > raised_at
            }));
        }

        let next_since = next.map(|next| next.since_unix_ms);
        find_end(&mut leadership, &accounts, next_since);
        // Without the leader's own account, the later term is dated from the same election.
        let is_subsumed = accounts.is_empty() && leadership.length_ms() < MIN_GAP_MS;
        if !is_subsumed {
            leaderships.push(leadership);
        }
    }
    leaderships
}

/// Returns the best account of how a leadership began.
fn beginning(accounts: &[Account<'_>]) -> Option<Period> {
    if let Some(own) = accounts.iter().find(|account| account.is_leaders_own) {
        return Some(own.period.clone());
    }
    // Any details of the election are those of a candidate that lost it.
    let earliest = accounts.iter().min_by_key(|account| account.period.since_unix_ms)?;
    Some(Period { election: None, ..earliest.period.clone() })
}

/// Fills in when and why a leadership ended. `next_since` is when the next one began.
fn find_end(leadership: &mut Period, accounts: &[Account<'_>], next_since: Option<u64>) {
    let limit = next_since.unwrap_or(u64::MAX);
    let last_seen = accounts
        .iter()
        .map(|account| account.period.until_unix_ms)
        .max()
        .unwrap_or(limit)
        .min(limit);
    let is_followed =
        next_since.is_none() && accounts.iter().any(|account| account.period.is_current);

    let mut endings = Vec::new();
    for &Account { period, is_leaders_own } in accounts {
        let Some(ending) = &period.ended else { continue };
        let is_premature =
            is_followed || period.until_unix_ms.saturating_add(MAX_LAG_MS) < last_seen;
        if is_leaders_own || !is_premature {
            let rank = (is_leaders_own, ending.cause != OBSERVED, period.until_unix_ms);
            endings.push((rank, period));
        }
    }

    let best = endings.into_iter().max_by_key(|(rank, _)| *rank).map(|(_, period)| period);
    leadership.until_unix_ms = best.map_or(last_seen, |period| period.until_unix_ms.min(limit));
    leadership.ended = best.and_then(|period| period.ended.clone());
    leadership.is_current = is_followed && best.is_none();
}

/// Divides the time between two leaders by whether any node was running. `observed` is sorted by start.
fn describe_gap(observed: &[&Period], since: u64, until: u64) -> Vec<Period> {
    let mut parts = Vec::new();
    let mut covered_since = since;
    let mut covered_until = since;
    for period in observed.iter().take_while(|period| period.since_unix_ms < until) {
        if period.since_unix_ms.saturating_sub(covered_until) >= MIN_GAP_MS {
            parts.push(gap(PeriodState::Leaderless, covered_since, covered_until));
            parts.push(gap(PeriodState::Unknown, covered_until, period.since_unix_ms));
            covered_since = period.since_unix_ms;
        }
        covered_until = covered_until.max(period.until_unix_ms.min(until));
    }

    parts.push(gap(PeriodState::Leaderless, covered_since, covered_until));
    parts.push(gap(PeriodState::Unknown, covered_until, until));
    parts.retain(|part| part.length_ms() >= MIN_GAP_MS);
    parts
}

#[cfg(test)]
mod tests;
