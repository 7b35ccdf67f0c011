//! Finds the lasting faults of services, and condenses the services for the summary.

use core::cmp::Reverse;
use core::net::IpAddr;
use core::time::Duration;
use ringrift_client::api::ServiceInfo;
use ringrift_client::api::summary::{Affected, ServicesSummary, SharedAddress};
use ringrift_proto::locks::{ServiceStatus, TtlCause};
use ringrift_proto::node::{Electorate, Status};
use ringrift_proto::time::{Instant, format_duration};
use ringrift_wire::{LockName, NodeId};
use std::collections::BTreeMap;

use super::compile::{Condition, LeaderSetup};
use super::outage::OutageClock;
use super::stopped::STOPPED_AFTER;
use crate::state::services::{Service, Verdict, is_service};
use crate::state::summary::MAX_LISTED_LOCKS;

/// How long a service may be without a healthy machine, as while its first checks run.
const DOWN_AFTER: Duration = Duration::from_secs(10);

/// A holder that serves after this long has disproved its machine's recent failure. Every node then
/// knows that within a minute.
const PROVEN_AFTER: Duration = Duration::from_secs(45);

/// How long the other faults may last, as while a former holder restarts and queues again.
const DEGRADED_AFTER: Duration = Duration::from_secs(15);

/// A waiter also gets no reply while nobody has the address, so its report counts only once it has
/// had time for another request.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(7);

/// How long a missing candidate is remembered. The leader has no record of a waiter between two of
/// its long polls.
const POLL_GAP: Duration = Duration::from_secs(1);

/// The number of services that are named for each kind of fault.
const MAX_NAMED: usize = 3;

/// The number of candidates that are listed from the head of each queue.
const MAX_LISTED_CANDIDATES: usize = 3;

/// The shortest lease worth suggesting, and the same for a leader that holds a virtual IP.
const SHORT_LEASE: Duration = Duration::from_millis(700);
const SHORT_LEASE_WITH_ADDRESS: Duration = Duration::from_secs(4);

/// The number of round trips between voters that a fixed lease should cover.
const LEASE_ROUND_TRIPS: u32 = 8;

/// Tracks the services of one leadership.
#[derive(Debug, Default)]
pub(super) struct Tracker {
    services: BTreeMap<LockName, Tracked>,
    /// The addresses that have several claimants.
    shared: BTreeMap<IpAddr, Condition>,
}

#[derive(Debug)]
struct Tracked {
    record: ServiceStatus,
    recorded_at: Instant,
    outage: OutageClock,
    faults: Faults,
}

#[derive(Debug, Default)]
struct Faults {
    down: Condition,
    no_failover: Condition,
    addresses_differ: Condition,
    missing_claim: Condition,
    unreachable: Condition,
    tied_preference: Condition,
}

impl Faults {
    /// Adds the faults that the summary describes in full, so that their service need not be listed.
    fn report_details(
        &mut self,
        now: Instant,
        service: Service<'_>,
        summary: &mut ServicesSummary,
    ) {
        if let Some(claim) = self.missing_claim.filter(now, service.missing_claim(), DEGRADED_AFTER)
        {
            add(&mut summary.missing_claims, || claim);
        }
        if let Some(claim) = service.failing_claim() {
            add(&mut summary.failing_claims, || claim);
        }

        if let Some(lapsing) = service.lapsing() {
            add(&mut summary.lapsing, || lapsing);
        }
        if let Some(address) =
            self.unreachable.filter(now, service.unreachable_address(), UNREACHABLE_AFTER)
        {
            add(&mut summary.unreachable, || address);
        }

        if let Some(tie) =
            self.tied_preference.filter(now, service.tied_preference(), DEGRADED_AFTER)
        {
            add(&mut summary.tied_preferences, || tie);
        }
    }
}

impl Tracker {
    pub(super) fn summarize(
        &mut self,
        now: Instant,
        status: &Status,
        electorate: &Electorate<'_>,
        records: &[ServiceStatus],
        leader: LeaderSetup,
    ) -> ServicesSummary {
        self.record(now, records);

        let mut summary = ServicesSummary::default();
        for record in records {
            if let Some(holder) = Service::new(now, status, record).stuck_holder() {
                add(&mut summary.stuck, || holder);
            }
        }

        let mut services = Vec::with_capacity(self.services.len());
        for Tracked { record, outage, faults, .. } in self.services.values_mut() {
            let service = Service::new(now, status, record);
            let outage = outage.update(now, status.election.lease_length, service);
            // Without a healthy machine, there is no reason to wait for the whole allowance.
            let is_unhealthy = service.has_no_healthy_machine() && !is_proven(now, service);
            let is_down = is_unhealthy || outage.is_some();
            let has_lasted =
                faults.down.update(now, is_unhealthy, DOWN_AFTER).is_some() || outage.is_some();

            let mut is_named = false;
            if has_lasted {
                is_named = add(&mut summary.down, || record.lock.to_string());
            }
            if is_named && let Some(outage) = outage {
                summary.outages.push(outage);
            }
            if record.candidates.is_empty() {
                continue;
            }
            if has_lasted && !is_named {
                summary.also_down.push(record.lock.to_string());
            }

            let is_alone =
                !is_down && service.has_live_holder() && service.successor(electorate).is_err();
            let differs = service.first_disagreement().is_some();
            if faults.no_failover.update(now, is_alone, DEGRADED_AFTER).is_some() {
                is_named |= add(&mut summary.no_failover, || record.lock.to_string());
            }
            if faults.addresses_differ.update(now, differs, DEGRADED_AFTER).is_some() {
                is_named |= add(&mut summary.addresses_differ, || record.lock.to_string());
            }
            faults.report_details(now, service, &mut summary);

            let rank = (!is_named, !is_down, !is_alone && !differs);
            services.push((rank, service));
        }

        summary.count = services.len();
        services.sort_by_key(|(rank, _)| *rank);
        let services = services.iter().map(|(_, service)| *service);
        summary.listed = services
            .clone()
            .take(MAX_LISTED_LOCKS)
            .map(|service| describe_briefly(service, electorate))
            .collect();
        summary.also_down.retain(|lock| summary.listed.iter().any(|listed| listed.lock == *lock));
        summary.shared_addresses = find_shared(&mut self.shared, now, services.clone(), leader);
        summary.ttl_note = explain_ttl(status, services.map(|service| service.record), leader);
        summary
    }

    fn record(&mut self, now: Instant, records: &[ServiceStatus]) {
        for record in records.iter().filter(|record| is_service(record)) {
            let tracked = self.services.entry(record.lock).or_insert_with(|| Tracked {
                record: record.clone(),
                recorded_at: now,
                outage: OutageClock::new(now),
                faults: Faults::default(),
            });
            let has_lost_waiter = record.holder == tracked.record.holder
                && record.candidates.len() < tracked.record.candidates.len();
            if !has_lost_waiter || now.since(tracked.recorded_at) >= POLL_GAP {
                tracked.record = record.clone();
                tracked.recorded_at = now;
            }
        }

        self.services.retain(|_, tracked| now.since(tracked.recorded_at) < STOPPED_AFTER);
        // Only the clock outlives the candidates, so that a restart of the unit does not reset it.
        for tracked in self.services.values_mut() {
            if now.since(tracked.recorded_at) >= POLL_GAP {
                tracked.record.holder = None;
                tracked.record.candidates.clear();
                tracked.faults = Faults::default();
            }
        }
    }
}

/// Returns whether the service is served by a holder that has kept it for a while.
fn is_proven(now: Instant, service: Service<'_>) -> bool {
    service.verdict() == Verdict::Served
        && service.held.is_some_and(|held| now.since(held.since) >= PROVEN_AFTER)
}

/// Counts one more item, and returns whether there was room to name it.
pub(super) fn add<T>(affected: &mut Affected<T>, item: impl FnOnce() -> T) -> bool {
    affected.count += 1;
    let has_room = affected.first.len() < MAX_NAMED;
    if has_room {
        affected.first.push(item());
    }
    has_room
}

/// Describes a service with only the candidates that its problems may have to name.
fn describe_briefly(service: Service<'_>, electorate: &Electorate<'_>) -> ServiceInfo {
    let mut info = service.describe(electorate);
    let named = [service.first_disagreement(), service.next_in_queue()];
    for (index, candidate) in core::mem::take(&mut info.candidates).into_iter().enumerate() {
        if index < MAX_LISTED_CANDIDATES || named.contains(&Some(index)) {
            info.candidates.push(candidate);
        }
    }
    info
}

/// Finds the addresses that several services, or a service and the leader, have claimed for a while.
fn find_shared<'a>(
    conditions: &mut BTreeMap<IpAddr, Condition>,
    now: Instant,
    services: impl Iterator<Item = Service<'a>>,
    leader: LeaderSetup,
) -> Affected<SharedAddress> {
    let mut claims: BTreeMap<IpAddr, Vec<LockName>> = BTreeMap::new();
    for service in services {
        for address in service.claimed_addresses() {
            claims.entry(address).or_default().push(service.record.lock);
        }
    }
    claims.retain(|&address, locks| locks.len() > 1 || leader.virtual_ip == Some(address));
    conditions.retain(|address, _| claims.contains_key(address));

    let mut shared = Affected::default();
    for (address, mut locks) in claims {
        if conditions.entry(address).or_default().update(now, true, DEGRADED_AFTER).is_none() {
            continue;
        }
        add(&mut shared, || {
            locks.sort_unstable();
            let first = locks.iter().take(MAX_NAMED).map(ToString::to_string).collect();
            SharedAddress {
                address: address.to_string(),
                services: Affected { count: locks.len(), first },
                is_leaders: leader.virtual_ip == Some(address),
            }
        });
    }
    shared
}

/// Explains the longest automatic TTL, if it exceeds the minimum.
fn explain_ttl<'a>(
    status: &Status,
    records: impl Iterator<Item = &'a ServiceStatus>,
    leader: LeaderSetup,
) -> Option<String> {
    let extended = records.filter_map(|record| Some((record, record.ttl?, record.ttl_cause?)));
    let (record, ttl, cause) = extended.min_by_key(|(_, ttl, _)| Reverse(*ttl))?;
    let lock = record.lock;
    let needs_tailscale = record.holder.is_some_and(|holder| depends_on_tailscale(status, holder));

    let cause = match cause {
        // This lease is only assumed for the holder. The leader's own is shorter.
        TtlCause::Lease(lease) if needs_tailscale && lease > status.election.lease_length => {
            "its holder depends on Tailscale alone, and must ride out its path changes and restarts"
                .to_owned()
        }
        // Any shorter lease would expire during Tailscale's routine outages.
        TtlCause::Lease(lease) if needs_tailscale || status.election.is_over_tailscale => {
            format!("it must outlast the leader's lease of {}", format_duration(lease))
        }
        TtlCause::Lease(lease) => format!(
            "it must outlast the leader's lease of {}. {}",
            format_duration(lease),
            lease_advice(lease, voter_round_trip(status), leader)
        ),
        TtlCause::RoundTrip(round_trip) => {
            format!("a round trip between the nodes takes {}", format_duration(round_trip))
        }
        TtlCause::Congestion(round_trip) => format!(
            "the network is congested, and renewals take up to {}",
            format_duration(round_trip)
        ),
        TtlCause::ClockDrift => "it must allow for `election.clock_drift`".to_owned(),
    };

    let ttl = format_duration(ttl);
    Some(format!("The TTL of {lock} is {ttl}, which is above the minimum because {cause}."))
}

/// Returns whether `holder` has no second path to the leader of a cluster on Tailscale.
fn depends_on_tailscale(status: &Status, holder: NodeId) -> bool {
    let mut voters = status.voter_set.voters().iter();
    holder != status.node
        && !status.paths.second_paths.contains(&holder)
        && voters.any(|voter| status.shared_lan.is_tailscale(voter.address.ip()))
}

fn voter_round_trip(status: &Status) -> Duration {
    let round_trips = status.voters.iter().filter_map(|voter| status.member(voter.id)?.round_trip);
    round_trips.max().unwrap_or_default()
}

/// Suggests the shortest fixed lease that suits the cluster, or says why there is no shorter one.
fn lease_advice(lease: Duration, round_trip: Duration, leader: LeaderSetup) -> String {
    let has_address = leader.virtual_ip.is_some();
    let floor = if has_address { SHORT_LEASE_WITH_ADDRESS } else { SHORT_LEASE };
    let suggested_ms =
        floor.max(round_trip.saturating_mul(LEASE_ROUND_TRIPS)).as_millis().next_multiple_of(100);

    if suggested_ms < lease.as_millis() {
        let caveat = if leader.has_work {
            ". Any outage that outlasts that lease then restarts the leader's work, and a step-down gives it only `hooks.grace` to stop, by default a quarter of the lease"
        } else {
            ""
        };
        let suggested = match suggested_ms % 1_000 {
            0 => format!("{}s", suggested_ms / 1_000),
            _ => format!("{suggested_ms}ms"),
        };
        format!(
            "For faster failover, set `election.lease: {suggested}` on every voter, without a `heartbeat_interval`, and restart the voters one at a time{caveat}"
        )
    } else if has_address && floor >= lease {
        "The leader's own `address` needs a lease that long, so hold that address with `lock --address` instead".to_owned()
    } else {
        "The round trips between the voters need a lease that long".to_owned()
    }
}

#[cfg(test)]
mod tests;
