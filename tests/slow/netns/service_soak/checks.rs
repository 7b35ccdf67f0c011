//! The guarantees of docs/services.md, checked against what the kernel and the client have seen.

use core::ops::Range;
use core::time::Duration;
use std::time::Instant;

use super::machines::{Machines, SERVICES, WITH_COMMAND, virtual_ip};

/// A check that fails for less than this cannot fail three times in a row.
const MIN_FAILURE: Duration = Duration::from_secs(2);

/// The TTL of every service, whatever has happened.
pub const TTL: Duration = Duration::from_millis(3_400);

/// The longest outage after one machine is lost: the manual's 3.7 s, and the client's retry.
pub const LOST_MACHINE_BOUND: Duration = Duration::from_millis(4_000);

/// The longest outage while a healthy server has a quorum. In the manual's slow cases, the TTL
/// starts again after a lease of up to 2.8 s.
pub const OUTAGE_BOUND: Duration = LOST_MACHINE_BOUND.saturating_add(Duration::from_millis(2_800));

/// The time from a fault or a repair to the next.
struct Phase {
    description: String,
    start: Instant,
    /// `None` unless a healthy server has a quorum.
    bound: Option<Duration>,
}

/// A time in which one server's check flapped, while the other server was healthy.
pub struct Flap {
    pub server: usize,
    /// The length of each failure.
    pub down: Duration,
    pub period: Range<Instant>,
}

#[derive(Default)]
pub struct History {
    phases: Vec<Phase>,
    /// The number of phases before the cluster last settled.
    settled_count: usize,
    pub flaps: Vec<Flap>,
}

impl History {
    pub fn begin_phase(&mut self, description: String, bound: Option<Duration>) {
        self.phases.push(Phase { description, start: Instant::now(), bound });
    }

    pub fn phases_since_settled(&self) -> usize {
        self.phases.len() - self.settled_count
    }

    pub fn record_settled(&mut self) {
        self.settled_count = self.phases.len();
    }

    pub fn violations(&self, machines: &Machines) -> Vec<String> {
        let mut violations = Vec::new();
        for service in SERVICES {
            let address = virtual_ip(service);
            let mut report = |at: Instant, text: String| {
                let phase = self.phases.iter().rfind(|phase| phase.start <= at);
                let context = phase.map_or("the start", |phase| &phase.description);
                let delay = phase.map(|phase| at - phase.start).unwrap_or_default();
                violations.push(format!("{address} {text}, {delay:.2?} after {context}"));
            };
            for Range { start, end } in machines.addresses.overlaps(address) {
                report(start, format!("was on both servers for {:.2?}", end - start));
            }
            for (Range { start, end }, bound) in self.avoidable_outages(machines, service) {
                let length = end - start;
                if length > bound {
                    report(start, format!("was down for {length:.2?} (bound {bound:.2?})"));
                }
            }
            if service == WITH_COMMAND {
                continue;
            }
            for change in machines.addresses.changes(address) {
                let mut flaps = self.flaps.iter().filter(|flap| flap.server == change.server);
                let Some(flap) = flaps.find(|flap| flap.period.contains(&change.at)) else {
                    continue;
                };
                // Until its first failure counts, a server may still get back a preferred address.
                let has_failed =
                    flap.down >= MIN_FAILURE && change.at > flap.period.start + flap.down;
                if change.is_added && has_failed {
                    report(change.at, "returned to a flapping server".to_owned());
                } else if !change.is_added && flap.down < MIN_FAILURE && flap.server == service {
                    report(change.at, "left its server after fewer than three failures".to_owned());
                }
            }
        }
        violations
    }

    /// Returns the parts of the client's outages in which a healthy server had a quorum, each with
    /// its bound. Every fault or repair starts a new part.
    fn avoidable_outages(
        &self,
        machines: &Machines,
        service: usize,
    ) -> Vec<(Range<Instant>, Duration)> {
        let outages = machines.probes[service].outages();
        let ends = self.phases.iter().skip(1).map(|phase| phase.start).chain([Instant::now()]);
        let mut parts = Vec::new();
        for (phase, end) in self.phases.iter().zip(ends) {
            let Some(bound) = phase.bound else { continue };
            let clipped = outages.iter().map(|each| each.start.max(phase.start)..each.end.min(end));
            parts.extend(clipped.filter(|part| !part.is_empty()).map(|part| (part, bound)));
        }
        parts
    }

    pub fn summary(&self, machines: &Machines) -> String {
        let changes =
            SERVICES.map(|service| machines.addresses.changes(virtual_ip(service))).concat();
        let assignments = changes.iter().filter(|change| change.is_added).count();
        let outages = SERVICES.map(|service| self.avoidable_outages(machines, service)).concat();
        let lengths = outages.into_iter().map(|(outage, bound)| (outage.end - outage.start, bound));
        let (longest, bound) = lengths.max().unwrap_or_default();
        format!(
            "{} faults and repairs, {assignments} assignments of an address, \
             longest outage {longest:.2?} (bound {bound:.2?})",
            self.phases.len()
        )
    }
}
