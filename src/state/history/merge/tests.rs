use ringrift_client::api::timeline::Ending;

use super::*;

const NOW_MS: u64 = 1_000_000;

/// Returns a leadership with these times in seconds. Without a cause, the node has not seen it end.
fn led(leader: &str, term: u64, since: u64, until: u64, cause: Option<&str>) -> Period {
    Period {
        leader_id: Some(leader.to_owned()),
        term: Some(term),
        is_current: until * 1_000 == NOW_MS,
        ended: cause.map(|cause| Ending { cause: cause.to_owned(), ..Ending::default() }),
        ..gap(PeriodState::Led, since * 1_000, until * 1_000)
    }
}

fn leaderless(since: u64, until: u64) -> Period {
    let period = gap(PeriodState::Leaderless, since * 1_000, until * 1_000);
    Period { is_current: until * 1_000 == NOW_MS, ..period }
}

fn unknown(since: u64, until: u64) -> Period {
    gap(PeriodState::Unknown, since * 1_000, until * 1_000)
}

/// Merges the records, and returns the oldest period first.
fn merged(records: &[(&str, &[Period])]) -> Vec<Period> {
    let records = records.iter().map(|(node, periods)| ((*node).to_owned(), periods.to_vec()));
    merge(&records.collect(), NOW_MS).into_iter().rev().collect()
}

#[test]
fn former_leader_knows_best() {
    let own = led("a", 1, 0, 100, Some("lease_thin"));
    let current = led("b", 2, 110, 1_000, None);
    let a = [own.clone(), leaderless(100, 1_000)];
    let b = [led("a", 1, 0, 109, Some("leader_silent")), current.clone()];
    assert_eq!(merged(&[("a", &a), ("b", &b)]), [own, leaderless(100, 110), current]);
}

#[test]
fn voters_explain_a_leader_that_lost_power() {
    let a = [led("a", 1, 0, 5, None)];
    let b = [led("a", 1, 0, 100, Some("leader_silent")), led("b", 2, 100, 1_000, None)];
    let observer = [led("a", 1, 0, 103, Some(OBSERVED))];
    assert_eq!(merged(&[("a", &a), ("b", &b), ("o", &observer)]), b);
}

#[test]
fn isolated_node_does_not_end_a_leadership() {
    for cut_off_at in [100, 995] {
        let b = [led("a", 1, 0, 1_000, None)];
        let c = [led("a", 1, 0, cut_off_at, Some("leader_silent")), leaderless(cut_off_at, 1_000)];
        assert_eq!(merged(&[("b", &b), ("c", &c)]), b);
    }
}

#[test]
fn unobserved_time_is_unknown() {
    let first = led("a", 1, 0, 100, Some("leader_silent"));
    let b = [first.clone(), leaderless(100, 150), leaderless(900, 1_000)];
    let c = [leaderless(140, 200)];
    assert_eq!(
        merged(&[("b", &b), ("c", &c)]),
        [first, leaderless(100, 200), unknown(200, 900), leaderless(900, 1_000)]
    );

    let [before, after] = [led("a", 1, 0, 100, None), led("c", 5, 700, 1_000, None)];
    assert_eq!(
        merged(&[("b", &[before.clone(), after.clone()])]),
        [before, unknown(100, 700), after]
    );
}

#[test]
fn raised_term_ends_when_its_followers_say() {
    let first = led("a", 1, 0, 50, Some("higher_term"));
    let a = [first.clone(), led("a", 2, 50, 55, None)];
    let b = [led("a", 1, 0, 300, Some("leader_silent")), leaderless(300, 1_000)];
    assert_eq!(
        merged(&[("a", &a), ("b", &b)]),
        [first, led("a", 2, 50, 300, Some("leader_silent")), leaderless(300, 1_000)]
    );

    let restarted = [led("a", 2, 0, 300, Some("leader_silent")), leaderless(300, 1_000)];
    assert_eq!(merged(&[("b", &b), ("c", &restarted)]), restarted);
}

#[test]
fn skewed_clock_is_corrected() {
    let periods = vec![leaderless(160, 260)];
    let mut ahead = Timeline { now_unix_ms: NOW_MS + 60_000, periods, ..Timeline::default() };
    align(&mut ahead, NOW_MS);
    assert_eq!(ahead.periods, [leaderless(100, 200)]);
}
