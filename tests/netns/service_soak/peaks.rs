//! Watches the lease and the services' TTLs, which change with the conditions and determine the
//! bound on an outage.

use core::time::Duration;
use serde_json::Value;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Instant;

use super::machines::SERVERS;
use crate::support::cluster::Cluster;
use crate::support::http::Client;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A lease, and the longest TTL of the services.
#[derive(Clone, Copy, Debug, Default)]
pub struct Timeouts {
    pub lease: Duration,
    pub ttl: Duration,
}

impl Timeouts {
    /// Reads the bodies of `/status` and `/locks`. Missing values count as zero.
    pub fn parse(status: &Value, table: &Value) -> Self {
        let seconds = |value: &Value| Duration::from_secs_f64(value.as_f64().unwrap_or(0.0));
        let locks = table["locks"].as_array().into_iter().flatten();
        let ttl = locks.map(|lock| seconds(&lock["ttl_seconds"])).max().unwrap_or_default();
        Self { lease: seconds(&status["lease_length"]), ttl }
    }

    pub fn max(self, other: Self) -> Self {
        Self { lease: self.lease.max(other.lease), ttl: self.ttl.max(other.ttl) }
    }
}

/// The longest timeouts that any server has reported. Polling stops on drop.
pub struct Peaks(Arc<Mutex<Timeouts>>);

impl Peaks {
    /// Polls each server on its own thread, because a frozen node does not respond.
    pub fn watch(cluster: &Cluster) -> Self {
        let peaks = Self(Arc::default());
        for server in SERVERS {
            let (shared, node) = (Arc::downgrade(&peaks.0), cluster.http(server));
            let get = move |path| -> Option<Value> {
                let deadline = Instant::now() + POLL_INTERVAL;
                let mut client = Client::connect(node).ok()?;
                let response = client.request("GET", path, || Instant::now() > deadline).ok()?;
                serde_json::from_str(&response.body).ok()
            };
            let poll = move || {
                while let Some(peaks) = shared.upgrade().map(Self) {
                    let [status, table] =
                        ["/status", "/locks"].map(get).map(Option::unwrap_or_default);
                    peaks.record(Timeouts::parse(&status, &table));
                    thread::sleep(POLL_INTERVAL);
                }
            };
            cluster.net(server).within(|| thread::spawn(poll));
        }
        peaks
    }

    /// Returns the peaks since the previous call, and starts again from `current`.
    pub fn take(&self, current: Timeouts) -> Timeouts {
        core::mem::replace(&mut *self.lock(), current).max(current)
    }

    fn record(&self, current: Timeouts) {
        let mut peaks = self.lock();
        *peaks = peaks.max(current);
    }

    fn lock(&self) -> MutexGuard<'_, Timeouts> {
        self.0.lock().expect("no poller has panicked")
    }
}
