//! Detects a failed or hung disk under the vote store.
//!
//! A voter writes only when it votes, so a broken disk could go unnoticed until its vote is needed.
//! The watchdog requests a small write periodically ([`DiskProbe`]), and treats a disk that
//! does not respond within [`STORE_TIMEOUT`] as failed. The node then gives up leadership while
//! others can still take over.
//!
//! # Invariants
//!
//! 1. Only one probe is in flight. A hung disk is not probed again, and its late result still
//!    counts.
//! 2. Only time during which the event loop was running counts towards the timeout, so a suspend
//!    does not look like a hung disk.
//!
//! [`DiskProbe`]: crate::store::disk_probe::DiskProbe

use core::time::Duration;
use ringrift_proto::time::Instant;
use std::sync::mpsc::SyncSender;
use tracing::{info, warn};

use crate::system::clock::MAX_SLEEP;

/// How long a durable write may take before the disk counts as hung. Long enough that a busy disk
/// does not time out.
pub const STORE_TIMEOUT: Duration = Duration::from_secs(5);

/// The interval between probes. It is shorter than [`STORE_TIMEOUT`], so by the time a leader gives
/// up on its own disk, the voters that could succeed it have started a probe of theirs.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// The interval on a witness whose disk works. A witness succeeds no leader, and often runs from an
/// SD card, which frequent writes would wear out.
const WITNESS_PROBE_INTERVAL: Duration = Duration::from_secs(60);

/// How often the elapsed time of a running probe is updated.
const TICK_INTERVAL: Duration = Duration::from_millis(250);

/// Schedules and times the probes of one vote store.
#[derive(Debug)]
pub(super) struct DiskWatchdog {
    probe_requests: SyncSender<()>,
    /// The interval between probes while the disk works.
    healthy_interval: Duration,
    /// When the next probe starts, if none is running.
    next_probe: Instant,
    is_probing: bool,
    /// How long the running probe has taken, excluding suspends.
    waited: Duration,
    last_tick: Instant,
    /// The problem that was last reported to the node.
    problem: Option<String>,
}

impl DiskWatchdog {
    /// Creates a watchdog that starts a probe by sending to `probe_requests`. The first probe is
    /// due immediately.
    pub(super) const fn new(
        probe_requests: SyncSender<()>,
        is_witness: bool,
        now: Instant,
    ) -> Self {
        Self {
            probe_requests,
            healthy_interval: if is_witness { WITNESS_PROBE_INTERVAL } else { PROBE_INTERVAL },
            next_probe: now,
            is_probing: false,
            waited: Duration::ZERO,
            last_tick: now,
            problem: None,
        }
    }

    /// Returns when [`DiskWatchdog::tick`] is next due.
    pub(super) fn next_deadline(&self) -> Instant {
        if self.is_probing { self.last_tick + TICK_INTERVAL } else { self.next_probe }
    }

    /// Starts a probe if one is due. Returns whether the running probe has just timed out.
    pub(super) fn tick(&mut self, now: Instant) -> bool {
        if !self.is_probing {
            if now >= self.next_probe && self.probe_requests.try_send(()).is_ok() {
                self.is_probing = true;
                self.next_probe = Instant::NEVER;
                self.waited = Duration::ZERO;
                self.last_tick = now;
            }
            return false;
        }

        let previously_waited = self.waited;
        self.waited += now.since(self.last_tick).min(MAX_SLEEP);
        self.last_tick = now;
        previously_waited < STORE_TIMEOUT && self.waited >= STORE_TIMEOUT
    }

    /// Schedules the next probe after the running one has finished.
    pub(super) fn on_probe_finished(&mut self, now: Instant, succeeded: bool) {
        self.is_probing = false;
        // A success does not count if it came after the timeout, or is the first after a failure.
        let is_healthy = succeeded && self.problem.is_none();
        let interval = if is_healthy { self.healthy_interval } else { PROBE_INTERVAL };
        // A vote during this probe may have scheduled the next one already.
        self.next_probe = self.next_probe.min(now + interval);
    }

    /// Brings the next probe forward. Only a probe diagnoses a failed or hung disk, so a witness
    /// must not wait for its usual interval once a vote depends on the disk.
    pub(super) fn probe_soon(&mut self, now: Instant) {
        self.next_probe = self.next_probe.min(now + PROBE_INTERVAL);
    }

    /// Records and logs the store's current problem. Returns whether it has changed.
    pub(super) fn set_problem(&mut self, problem: Option<&str>) -> bool {
        if self.problem.as_deref() == problem {
            return false;
        }
        match problem {
            Some(problem) => warn!(problem, "vote store probe failed"),
            None => info!("vote store probe succeeded again"),
        }
        self.problem = problem.map(str::to_owned);
        true
    }
}

#[cfg(test)]
mod tests;
