mod interleavings;

use super::*;
use ringrift_wire::Ttl;

const LOCK: LockName = LockName::ANY;
const TTL_SECONDS: u64 = 4;

const ACQUIRE: LockOp = LockOp::Acquire {
    ttl: Ttl::Auto { grace_ms: 0 },
    rank: 0,
    waited_ms: 0,
    wait_ms: 0,
    job: None,
};
const RELEASE: LockOp = LockOp::Release { report: None };

fn renew(token: u64) -> LockOp {
    LockOp::Renew { token, ttl: None, worked_ms: 0, yields: false, report: None }
}

fn granted(token: u64) -> LockResult {
    let ttl_ms = TTL_SECONDS as u32 * 1_000;
    LockResult::Granted { token, valid_ms: ttl_ms, ttl_ms, yields: false, reserved: None }
}

fn at(seconds: u64) -> Instant {
    Instant::ZERO + Duration::from_secs(100 + seconds)
}

/// Renews a lock for 4 s from `now`.
fn grant(locks: &KnownLocks, lock: LockName, now: u64, token: u64, attempt: u64) {
    locks.open(lock, attempt, renew(token)).record_result(at(now), at(now), &granted(token));
}

#[test]
fn grant_is_known_until_it_expires_or_ends() {
    let locks = KnownLocks::default();
    let token = |now| locks.local_grant(at(now), LOCK).map(|(token, _)| token);
    grant(&locks, LOCK, 0, 7, 1);
    assert_eq!((token(3), token(4)), (Some(7), None));
    grant(&locks, LOCK, 5, 8, 2);
    grant(&locks, LOCK, 6, 7, 1);
    locks.open(LOCK, 1, RELEASE);
    assert_eq!(token(6), Some(8), "the previous holder's messages are ignored");
    locks.open(LOCK, 2, RELEASE);
    grant(&locks, LOCK, 6, 8, 2);
    assert_eq!(token(7), None, "a late renewal does not revive it");
}

#[test]
fn refused_renewal_ends_the_grant() {
    let locks = KnownLocks::default();
    grant(&locks, LOCK, 0, 7, 1);
    locks.open(LOCK, 1, renew(7)).record_result(at(1), at(1), &LockResult::Free);
    assert_eq!(locks.local_grant(at(1), LOCK), None);
}

#[test]
fn ended_grants_and_requests_are_forgotten() {
    let locks = KnownLocks::default();
    for attempt in 0..3 * MAX_LOCKS as u64 {
        let lock = format!("job-{attempt}").parse().unwrap();
        grant(&locks, lock, 0, 9, attempt);
        locks.open(lock, attempt, RELEASE);
    }
    assert!(locks.clients().grants.len() <= 2 * MAX_LOCKS);
    assert!(locks.clients().requests.is_empty());
}

#[test]
fn retrying_or_holding_attempt_is_not_abandoned() {
    let locks = KnownLocks::default();
    let is_abandoned = || {
        let mut was_called = false;
        locks.if_abandoned(LOCK, 1, Some(7), || was_called = true);
        was_called
    };
    let (first, second) = (locks.open(LOCK, 1, ACQUIRE), locks.open(LOCK, 1, ACQUIRE));
    drop(first);
    assert!(!is_abandoned());
    drop(second);
    assert!(is_abandoned());
    grant(&locks, LOCK, 0, 7, 1);
    assert!(!is_abandoned());
}
