use ringrift_client::api::summary::Unserved;

use super::*;
use crate::state::succession::electorate;
use crate::telemetry::fixtures::{self, NOW, VOTERS, id};
use ringrift_proto::locks::{CandidateStatus, LockStatus, MAX_LOCKS};
use ringrift_wire::Health::{Failing, Passing, Unable, Unchecked};
use ringrift_wire::{
    Addresses, Candidate, Eligibility, Evidence, Grant, Health, Reason, Stage, Ttl,
};

const SECOND: Duration = Duration::from_secs(1);

fn leader_status() -> Status {
    fixtures::connected(fixtures::leader())
}

/// Returns a service with a candidate on each of the first voters. The leader holds it.
fn service(lock: &str, healths: &[Health]) -> ServiceStatus {
    let candidate = |(index, &health): (usize, &Health)| CandidateStatus {
        node: id(VOTERS[index % VOTERS.len()]),
        is_holder: index == 0,
        is_drained: false,
        is_settled: false,
        rank: 0,
        candidate: Candidate { health, ..Candidate::default() },
    };
    ServiceStatus {
        lock: lock.parse().unwrap(),
        holder: Some(id(VOTERS[0])),
        candidates: healths.iter().enumerate().map(candidate).collect(),
        ttl: None,
        ttl_cause: None,
        completed_at: None,
    }
}

fn with(mut service: ServiceStatus, edit: impl Fn(usize, &mut CandidateStatus)) -> ServiceStatus {
    service.candidates.iter_mut().enumerate().for_each(|(index, entry)| edit(index, entry));
    service
}

fn summarize(tracker: &mut Tracker, records: &[ServiceStatus], at: Duration) -> ServicesSummary {
    let status = leader_status();
    tracker.summarize(
        NOW + at,
        &status,
        &electorate(&status, |_| true),
        records,
        LeaderSetup::default(),
    )
}

/// Returns the summary once `records` have not changed for a while.
fn lasting(status: &Status, records: &[ServiceStatus], leader: LeaderSetup) -> ServicesSummary {
    let mut tracker = Tracker::default();
    let first = tracker.summarize(NOW, status, &electorate(status, |_| true), records, leader);
    let counts = [&first.down, &first.no_failover, &first.addresses_differ].map(|list| list.count);
    assert_eq!((counts, first.shared_addresses.count), ([0; 3], 0), "a new fault is transient");
    tracker.summarize(NOW + DEGRADED_AFTER, status, &electorate(status, |_| true), records, leader)
}

#[test]
fn service_is_down_unless_a_healthy_machine_has_it_or_will_get_it() {
    let web = |healths: &[Health]| service("web", healths);
    let drain =
        |service, drained| with(service, |index, entry| entry.is_drained = index == drained);
    let unheld = |service| ServiceStatus {
        holder: None,
        ..with(service, |_, entry| entry.is_holder = false)
    };
    let retrying = with(web(&[Unchecked; 2]), |_, entry| entry.candidate.failed_recently = true);
    let unreported = with(web(&[Failing]), |_, entry| {
        (entry.is_holder, entry.node) = (false, id(VOTERS[1]));
    });
    // Each case has the expected counts of `down` and `no_failover`.
    for (record, expected) in [
        (web(&[Passing, Unchecked]), (0, 0)),
        (web(&[Failing, Passing]), (0, 0)),
        (web(&[Passing]), (0, 1)),
        (web(&[Passing, Failing, Unable]), (0, 1)),
        (web(&[Failing, Failing]), (1, 0)),
        (unheld(web(&[Unable, Unable])), (1, 0)),
        (drain(web(&[Passing, Passing]), 1), (0, 0)),
        (drain(web(&[Failing, Passing]), 1), (1, 0)),
        (drain(web(&[Passing, Failing, Passing]), 2), (0, 1)),
        (retrying, (1, 0)),
        (unreported, (0, 0)),
    ] {
        let summary =
            lasting(&leader_status(), core::slice::from_ref(&record), LeaderSetup::default());
        assert_eq!((summary.down.count, summary.no_failover.count), expected, "{record:?}");
    }
}

#[test]
fn failover_needs_a_leader_without_the_holder() {
    let reason = |status: &Status| {
        let summary = lasting(status, &[service("web", &[Passing; 2])], LeaderSetup::default());
        summary.listed[0].no_failover_reason.clone().unwrap_or_default()
    };
    let mut status = leader_status();
    assert_eq!(reason(&status), "");
    status.reachability.truncate(1);
    assert!(reason(&status).contains("reach a quorum"));
    for voter in status.voters.iter_mut().filter(|voter| !voter.is_self) {
        voter.priority.eligibility = Eligibility::NeverLeads;
    }
    assert!(reason(&status).contains("may lead"));
    status.quorum = status.voters.len();
    assert!(reason(&status).contains("no quorum"));
}

#[test]
fn stranded_waiter_is_a_successor_only_for_a_virtual_ip() {
    let mut status = leader_status();
    status.paths.stranded.insert(id(VOTERS[1]), NOW);
    let plain = service("web", &[Passing; 2]);
    let with_address = with(plain.clone(), |_, entry| {
        entry.candidate.addresses = Addresses::new(&[[10, 0, 0, 100].into()]).unwrap();
    });

    for (record, expected) in [(plain, 1), (with_address, 0)] {
        assert_eq!(lasting(&status, &[record], LeaderSetup::default()).no_failover.count, expected);
    }
}

#[test]
fn gap_between_long_polls_changes_nothing() {
    let records = [service("down", &[Unable]), service("web", &[Passing; 2])];
    let in_gap = [service("web", &[Passing])];
    let mut tracker = Tracker::default();
    summarize(&mut tracker, &records, Duration::ZERO);
    let before = summarize(&mut tracker, &records, DOWN_AFTER);
    assert_eq!(before.down.first, ["down"]);
    assert_eq!(summarize(&mut tracker, &in_gap, DOWN_AFTER + SECOND / 2), before);
    let after = summarize(&mut tracker, &in_gap, DOWN_AFTER + POLL_GAP);
    assert_eq!((after.count, after.down.count, after.listed[0].candidate_count), (1, 0, 1));
}

#[test]
fn leaders_address_conflicts_with_a_service() {
    let address: IpAddr = [10, 0, 0, 100].into();
    let records = [with(service("web", &[Passing; 2]), |_, entry| {
        entry.candidate.addresses = Addresses::new(&[address]).unwrap();
    })];
    let shared = |virtual_ip| {
        let leader = LeaderSetup { virtual_ip, has_work: true };
        lasting(&leader_status(), &records, leader).shared_addresses.first
    };
    assert_eq!(shared(None), []);
    assert!(shared(Some(address))[0].is_leaders);
}

#[test]
fn address_is_unreachable_only_if_a_working_holder_has_it() {
    let address: IpAddr = [10, 0, 0, 100].into();
    let missed = |healths: &[Health]| {
        with(service("web", healths), |index, entry| {
            let missed = if index == 1 { &[address][..] } else { &[] };
            entry.candidate.addresses =
                Addresses::new(&[address]).unwrap().with_unreachable(missed);
        })
    };
    let unreachable =
        |record| lasting(&leader_status(), &[record], LeaderSetup::default()).unreachable.first;
    assert_eq!(unreachable(missed(&[Passing; 3]))[0].waiter, VOTERS[1]);
    assert_eq!(unreachable(missed(&[Unable, Passing])), []);
    assert_eq!(unreachable(missed(&[Passing, Unable])), []);
    assert_eq!(unreachable(with(missed(&[Passing; 2]), |_, entry| entry.is_holder = false)), []);
    let stopping = with(missed(&[Passing; 2]), |_, entry| {
        entry.candidate.addresses = entry.candidate.addresses.with_unreachable(&[address]);
    });
    let summary = lasting(&leader_status(), &[stopping], LeaderSetup::default());
    assert_eq!((summary.unreachable.count, summary.addresses_differ.count), (0, 0));
    let first = summarize(&mut Tracker::default(), &[missed(&[Passing; 2])], Duration::ZERO);
    assert_eq!(first.unreachable.count, 0, "the holder may be new");
}

#[test]
fn only_listed_machines_can_tie_in_preference() {
    let ties = |positions: [Option<u8>; 3]| {
        let record = with(service("web", &[Passing; 3]), |index, entry| {
            entry.candidate.preference = positions[index];
        });
        lasting(&leader_status(), &[record], LeaderSetup::default()).tied_preferences.count
    };
    let unlisted = Some(crate::state::services::UNLISTED);
    assert_eq!(ties([Some(0), Some(1), Some(0)]), 1);
    assert_eq!(ties([Some(0), unlisted, unlisted]), 0);
    assert_eq!(ties([Some(0), None, None]), 0);
}

#[test]
fn summary_of_thousands_is_small_and_lists_what_it_names() {
    let record = |index: usize| {
        let health = if index >= 4_000 { Failing } else { Passing };
        with(service(&format!("{index:063}"), &[health; 8]), |position, entry| {
            let differs = position == 7 && index >= 3_000;
            let address = |last: u16| {
                IpAddr::from([0xfd00, 0xffff, 0xffff, 0xffff, 1, 1, u16::from(differs), last])
            };
            entry.candidate.addresses = Addresses::new(&[1, 2, 3, 4].map(address)).unwrap();
            entry.candidate.reason = Reason::new(&"x".repeat(1_000));
        })
    };
    let records: Vec<_> = (0..MAX_LOCKS).map(record).collect();
    let summary = lasting(&leader_status(), &records, LeaderSetup::default());
    assert_eq!((summary.count, summary.listed.len()), (MAX_LOCKS, MAX_LISTED_LOCKS));
    assert_eq!((summary.down.count, summary.addresses_differ.count), (96, 1_096));
    assert_eq!(summary.shared_addresses.count, 8);
    for name in summary.down.first.iter().chain(&summary.addresses_differ.first) {
        let listed = summary.listed.iter().find(|listed| listed.lock == *name).unwrap();
        assert_ne!(listed.candidates.last().unwrap().addresses, listed.addresses);
    }
    assert!(serde_json::to_vec(&summary).unwrap().len() < 48 << 10);
}

#[test]
fn suggested_lease_respects_its_floors() {
    let advice = |lease_ms, round_trip_ms, has_address: bool| {
        let virtual_ip = has_address.then_some([10, 0, 0, 100].into());
        let [lease, round_trip] = [lease_ms, round_trip_ms].map(Duration::from_millis);
        lease_advice(lease, round_trip, LeaderSetup { virtual_ip, has_work: has_address })
    };
    assert!(advice(3_800, 1, false).contains("`election.lease: 700ms`"));
    assert!(advice(3_800, 130, false).contains("`election.lease: 1100ms`"));
    assert!(advice(11_000, 1, true).contains("`election.lease: 4s`"));
    assert!(advice(3_800, 1, true).contains("`lock --address`"));
    assert!(!advice(2_000, 300, false).contains("election.lease"));
}

/// A leader with a lease of 1 s, whose holder has a TTL of 4 s and renews every second.
#[derive(Default)]
struct Timeline {
    tracker: Tracker,
    elapsed: Duration,
}

impl Timeline {
    /// Lets `seconds` pass with these records, and returns the last summary.
    fn run(&mut self, seconds: u32, records: &[ServiceStatus]) -> ServicesSummary {
        let mut status = leader_status();
        status.election.lease_length = SECOND;
        let mut summary = ServicesSummary::default();
        for _ in 0..seconds {
            self.elapsed += SECOND;
            let now = NOW + self.elapsed;
            status.locks = records.iter().map(|record| held(record, now)).collect();
            summary = self.tracker.summarize(
                now,
                &status,
                &electorate(&status, |_| true),
                records,
                LeaderSetup::default(),
            );
        }
        summary
    }

    /// Returns the length and the cause of the outage when it is first reported, within five minutes.
    fn first_outage(&mut self, record: ServiceStatus) -> Option<(f64, Unserved)> {
        let records = [record];
        let outage = (0..300).find_map(|_| self.run(1, &records).outages.pop())?;
        Some((outage.seconds, outage.cause))
    }
}

fn held(record: &ServiceStatus, now: Instant) -> LockStatus {
    let (node, ttl) = (record.holder.unwrap(), Ttl::Fixed { ms: 4_000 });
    LockStatus {
        lock: record.lock,
        grant: Grant { node, attempt: 1, token: 1, ttl, bound_ms: 4_000, is_unanchored: true },
        ttl: SECOND * 4,
        since: NOW,
        renewed_at: now,
        expires: now + SECOND * 4,
        job_finished: false,
        holder_removed: false,
        waiting: Vec::new(),
    }
}

fn with_evidence(holder: Option<Evidence>, waiter: Option<Evidence>) -> ServiceStatus {
    with(service("web", &[Unchecked; 2]), |index, entry| {
        entry.candidate.evidence = [holder, waiter][index];
    })
}

fn in_stage(stage: Stage) -> ServiceStatus {
    with_evidence(Some(Evidence { stage, stop_timeout_ms: 100_000, ..Evidence::default() }), None)
}

#[test]
fn unserved_service_is_down_after_its_allowance() {
    let serving = Evidence { stage: Stage::Serving, ..Evidence::default() };
    let claimant = Evidence { has_claim: true, start_timeout_ms: 120_000, ..Evidence::default() };
    let claiming = Evidence { stage: Stage::Claiming, ..claimant };
    let lacks_address =
        with(with_evidence(Some(serving), Some(Evidence::default())), |index, entry| {
            entry.candidate.addresses = Addresses::new(&[[10, 0, 0, 100].into()][..index]).unwrap();
        });
    let mut plain_lock = lacks_address.clone();
    // A plain lock sends no report as the holder, and has the default one as a waiter.
    plain_lock.candidates[0].is_holder = false;
    plain_lock.candidates[0].candidate = Candidate::default();
    for (record, expected) in [
        (in_stage(Stage::Serving), None),
        (in_stage(Stage::Waiting), Some((65.0, Unserved::Unused))),
        (in_stage(Stage::Assigning), Some((65.0, Unserved::Assigning))),
        (in_stage(Stage::Stopping), Some((165.0, Unserved::Stopping))),
        (with_evidence(Some(claiming), None), Some((125.0, Unserved::Claiming))),
        (with_evidence(Some(serving), Some(claimant)), Some((65.0, Unserved::NoClaim))),
        (lacks_address, Some((65.0, Unserved::NoAddress))),
        (plain_lock, Some((65.0, Unserved::NoAddress))),
        (with_evidence(None, Some(claimant)), None),
    ] {
        assert_eq!(Timeline::default().first_outage(record.clone()), expected, "{record:?}");
    }
}

#[test]
fn finished_handover_extends_the_allowance_by_the_time_it_took() {
    let mut timeline = Timeline::default();
    timeline.run(1, &[in_stage(Stage::Serving)]);
    timeline.run(80, &[in_stage(Stage::Stopping)]);
    assert_eq!(timeline.first_outage(in_stage(Stage::Starting)), Some((145.0, Unserved::Starting)));
    assert_eq!(timeline.run(1, &[in_stage(Stage::Stopping)]).down.first, ["web"]);
    assert_eq!(timeline.run(1, &[in_stage(Stage::Serving)]).down.count, 0);
}

#[test]
fn clock_outlives_the_candidates_for_30_seconds() {
    for (gap, expected) in [(29, 1), (30, 0)] {
        let mut timeline = Timeline::default();
        timeline.run(60, &[in_stage(Stage::Starting)]);
        assert_eq!(timeline.run(gap, &[]).down.count, expected);
        assert_eq!(timeline.run(1, &[in_stage(Stage::Starting)]).down.count, expected);
    }
}

#[test]
fn program_that_keeps_running_is_up_despite_recent_failures() {
    let records =
        [with(in_stage(Stage::Serving), |_, entry| entry.candidate.failed_recently = true)];
    let mut timeline = Timeline::default();
    assert_eq!(timeline.run(44, &records).down.count, 1);
    assert_eq!(timeline.run(1, &records).down.count, 0);
}

#[test]
fn run_that_is_too_short_to_be_seen_resets_the_clock() {
    let mut timeline = Timeline::default();
    assert_eq!(timeline.run(70, &[in_stage(Stage::Waiting)]).down.count, 1);
    let completed_at = Some(NOW + timeline.elapsed);
    let records = [ServiceStatus { completed_at, ..in_stage(Stage::Waiting) }];
    assert_eq!(timeline.run(64, &records).down.count, 0);
    assert_eq!(timeline.run(1, &records).down.count, 1);
}

#[test]
fn every_listed_service_that_is_down_is_known_to_be() {
    let records: Vec<_> =
        (0..30).map(|index| service(&format!("web{index}"), &[Failing])).collect();
    let summary = lasting(&leader_status(), &records, LeaderSetup::default());
    assert_eq!(summary.listed.len(), MAX_LISTED_LOCKS);
    assert!(summary.down_locks().eq(summary.listed.iter().map(|service| &service.lock)));
}

#[test]
fn waiter_without_a_claim_is_reported_unless_its_release_cannot_tell() {
    let claimant = Evidence { has_claim: true, ..Evidence::default() };
    let passing = |evidence| Candidate { health: Passing, evidence, ..Candidate::default() };
    for (waiter, expected) in [
        (passing(Some(claimant)), 0),
        (passing(None), 0),
        (passing(Some(Evidence::default())), 1),
        (Candidate::default(), 1),
    ] {
        let mut record = with_evidence(Some(claimant), None);
        record.candidates[1].candidate = waiter;
        let summary = lasting(&leader_status(), &[record], LeaderSetup::default());
        assert_eq!(summary.missing_claims.count, expected, "{waiter:?}");
    }
}

#[test]
fn no_shorter_lease_is_suggested_over_tailscale_alone() {
    let mut status = leader_status();
    status.election.lease_length = SECOND * 11;
    let mut record = service("web", &[Passing]);
    record.ttl = Some(SECOND * 14);
    record.ttl_cause = Some(TtlCause::Lease(SECOND * 11));

    for is_over_tailscale in [false, true] {
        status.election.is_over_tailscale = is_over_tailscale;
        let note = explain_ttl(&status, [&record].into_iter(), LeaderSetup::default()).unwrap();
        assert_eq!(note.contains("election.lease"), !is_over_tailscale, "{note}");
    }
}

#[test]
fn holder_without_a_second_path_gets_no_lease_advice() {
    let holder = id(VOTERS[1]);
    let mut record = service("web", &[Passing]);
    record.holder = Some(holder);
    record.ttl = Some(SECOND * 14);
    record.ttl_cause = Some(TtlCause::Lease(SECOND * 11));

    for (has_second_path, lease, blames_tailscale) in
        [(false, 4, true), (false, 11, false), (true, 11, false)]
    {
        let mut status = leader_status();
        status.election.is_over_tailscale = false;
        status.election.lease_length = SECOND * lease;
        status.paths.second_paths.extend(has_second_path.then_some(holder));

        let note = explain_ttl(&status, [&record].into_iter(), LeaderSetup::default()).unwrap();
        assert_eq!(note.contains("election.lease"), has_second_path, "{note}");
        assert_eq!(note.contains("Tailscale alone"), blames_tailscale, "{note}");
    }
}
