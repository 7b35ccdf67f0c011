//! Tests of the leadership checker itself: it must report two leaders, and accept any history that
//! a single leader can explain.

use core::time::Duration;
use std::time::Instant;

use support::watch::{Claim, outside_leases, tenures, violations};

/// A claim as (node, term, sent, read, remaining lease), with times in milliseconds.
struct Sample(usize, u64, u64, u64, u64);

fn check(samples: &[Sample], no_early_release: bool) -> Vec<String> {
    let start = Instant::now();
    let at_ms = |ms| start + Duration::from_millis(ms);
    let claim = |&Sample(node, term, sent, read, lease_left): &Sample| Claim {
        node,
        term,
        sent: at_ms(sent),
        read: at_ms(read),
        remaining: Duration::from_millis(lease_left),
        unanswered_request_at: None,
    };
    let claims: Vec<_> = samples.iter().map(claim).collect();
    let violations = violations(&tenures(&claims), no_early_release);
    violations.iter().map(|text| text.lines().next().unwrap_or_default().to_owned()).collect()
}

#[test]
fn accepts_successive_leaders() {
    let samples = [Sample(0, 1, 0, 1, 400), Sample(0, 1, 90, 91, 400), Sample(1, 2, 100, 101, 400)];
    assert_eq!(check(&samples, false), [""; 0]);
}

#[test]
fn accepts_raised_term() {
    let samples = [Sample(0, 1, 0, 1, 400), Sample(0, 2, 10, 11, 400), Sample(0, 3, 20, 21, 400)];
    assert_eq!(check(&samples, true), [""; 0]);
}

#[test]
fn rejects_two_leaders_in_one_term() {
    let samples = [Sample(0, 7, 0, 1, 0), Sample(1, 7, 900, 901, 0)];
    assert_eq!(check(&samples, false), ["two nodes in one term:"]);
}

#[test]
fn rejects_overlapping_tenures() {
    let samples = [Sample(0, 1, 0, 1, 0), Sample(1, 2, 10, 11, 0), Sample(0, 1, 20, 21, 0)];
    assert_eq!(check(&samples, false), ["two nodes at one instant:"]);
}

#[test]
fn accepts_slow_response() {
    // Node 0 may have responded at 5 ms, although the response was read at 50 ms.
    let samples = [Sample(0, 1, 0, 50, 0), Sample(1, 2, 10, 11, 0)];
    assert_eq!(check(&samples, false), [""; 0]);
}

#[test]
fn rejects_decreasing_term() {
    let samples = [Sample(0, 5, 0, 1, 0), Sample(1, 4, 10, 11, 0)];
    assert_eq!(check(&samples, false), ["a later leader with a lower term:"]);
}

#[test]
fn rejects_leader_within_unreleased_lease() {
    let samples = [Sample(0, 1, 0, 1, 400), Sample(1, 2, 380, 390, 400)];
    assert_eq!(check(&samples, true), ["a leader within its predecessor's lease:"]);
    assert_eq!(check(&samples, false), [""; 0]);
    let samples = [Sample(0, 1, 0, 1, 400), Sample(1, 2, 390, 400, 400)];
    assert_eq!(check(&samples, true), [""; 0]);
}

#[test]
fn flags_write_after_latest_possible_lease_expiry() {
    let start = Instant::now();
    let at_ms = |ms| start + Duration::from_millis(ms);
    let lease_left = Duration::from_millis(400);
    let mut claim = Claim {
        node: 0,
        term: 1,
        sent: at_ms(0),
        read: at_ms(1),
        remaining: lease_left,
        unanswered_request_at: None,
    };
    let arrivals = [(at_ms(399), 0), (at_ms(401), 0), (at_ms(411), 0)];
    let late_writes = |claim| outside_leases(&tenures(&[claim]), &arrivals);
    assert_eq!(late_writes(claim), arrivals[1..]);
    // The leader may have renewed its lease until the next request, which got no response.
    claim.unanswered_request_at = Some(at_ms(10));
    assert_eq!(late_writes(claim), arrivals[2..]);
}
