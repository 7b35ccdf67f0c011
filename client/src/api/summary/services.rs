//! The services in the summary, and their faults.

use serde::{Deserialize, Serialize};

use crate::api::ServiceInfo;

/// The services, and their faults. Transient faults are left out.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ServicesSummary {
    /// The number of services.
    pub count: usize,
    /// The first services, those with a fault first. They include all that `down`, `no_failover`
    /// and `addresses_differ` name, except one that has just lost its last candidate.
    pub listed: Vec<ServiceInfo>,
    /// The services that have no healthy machine, or have not been served for their allowance.
    pub down: Affected<String>,
    /// The details of the latter, as far as `down` names them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub outages: Vec<Outage>,
    /// The `listed` services that `down` counts, but has no room to name.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub also_down: Vec<String>,
    /// The services that work, but that no other machine could take over.
    pub no_failover: Affected<String>,
    /// The services whose candidates disagree about the addresses.
    pub addresses_differ: Affected<String>,
    /// The services with a machine that lacks the `--claim` that another one has.
    pub missing_claims: Affected<MissingClaim>,
    /// The addresses that have more than one claimant.
    pub shared_addresses: Affected<SharedAddress>,
    /// The services with an address that a waiter cannot reach.
    pub unreachable: Affected<UnreachableAddress>,
    /// The services whose holder cannot keep the addresses assigned.
    pub lapsing: Affected<LapsingService>,
    /// The services in which two machines have the same position in `--prefer`.
    pub tied_preferences: Affected<TiedPreference>,
    /// The installed services that have neither a holder nor a waiter. They are not `listed`.
    pub stopped: Affected<StoppedService>,
    /// The services with a machine on which `--claim` fails.
    pub failing_claims: Affected<FailingClaim>,
    /// The locks whose program keeps failing on every machine. They need not be `listed`.
    pub crash_loops: Affected<String>,
    /// The locks that are kept for a process that cannot be killed, including plain locks and jobs.
    pub stuck: Affected<StuckHolder>,
    /// Why an automatic TTL exceeds the minimum and how to shorten it, in full sentences.
    pub ttl_note: Option<String>,
}

impl ServicesSummary {
    /// Returns the names of the services that are reported as down, as far as the summary has them.
    pub fn down_locks(&self) -> impl Iterator<Item = &String> {
        let stopped = self.stopped.first.iter().map(|stopped| &stopped.lock);
        self.down.first.iter().chain(&self.also_down).chain(stopped)
    }
}

/// The items that have some fault.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Affected<T> {
    /// The number of items.
    pub count: usize,
    /// The first few of them.
    pub first: Vec<T>,
}

/// A service that has not been served for its allowance.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Outage {
    /// The name of the service.
    pub lock: String,
    /// Counted from the election at the earliest.
    pub seconds: f64,
    /// The current obstacle.
    pub cause: Unserved,
}

/// Why a service is not served at the moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub enum Unserved {
    /// No client holds its lock.
    NoHolder,
    /// The holder has stopped renewing.
    Silent,
    /// The holder has no address, although another candidate has one.
    NoAddress,
    /// The holder has no claim, although another candidate has one.
    NoClaim,
    /// The holder is not healthy.
    Unhealthy,
    /// The holder has not received a grant in time to use it.
    Unused,
    /// The holder has not assigned its addresses.
    Assigning,
    /// The holder's program has not started, or has no verdict from its check yet.
    Starting,
    /// The holder's claim has not succeeded.
    Claiming,
    /// The holder's program has been told to stop.
    Stopping,
    /// A cause that only a later release knows.
    #[default]
    #[serde(other)]
    Other,
}

/// A machine on which the claim of a service fails.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct FailingClaim {
    /// The name of the service.
    pub lock: String,
    /// The machine's node.
    pub node: String,
}

/// Two machines of a service, only one of which has `--claim`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct MissingClaim {
    /// The name of the service.
    pub lock: String,
    /// The node without the claim.
    pub missing_on: String,
    /// The node with the claim.
    pub present_on: String,
}

/// A service whose renewals arrive too late to keep its addresses assigned.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct LapsingService {
    /// The name of the service.
    pub lock: String,
    /// The holder's node.
    pub holder: String,
}

/// An address that has more than one claimant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct SharedAddress {
    /// The virtual IP.
    pub address: String,
    /// The services that have it.
    pub services: Affected<String>,
    /// Whether it is also the leader's virtual IP.
    pub is_leaders: bool,
}

/// An address of a working holder for which a waiter gets no reply.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct UnreachableAddress {
    /// The name of the service.
    pub lock: String,
    /// The virtual IP.
    pub address: String,
    /// The holder's node.
    pub holder: String,
    /// The first waiter that gets no reply.
    pub waiter: String,
}

/// Two machines that have the same position in the `--prefer` of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct TiedPreference {
    /// The name of the service.
    pub lock: String,
    /// The machines' nodes.
    pub nodes: [String; 2],
    /// Counted from 0.
    pub position: u8,
}

/// An installed service that has neither a holder nor a waiter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct StoppedService {
    /// The name of the service.
    pub lock: String,
    /// The voters on which its unit is enabled.
    pub enabled_on: Vec<String>,
}

/// A lock that its holder keeps for processes that it cannot kill.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct StuckHolder {
    /// The name of the lock.
    pub lock: String,
    /// The holder's node.
    pub holder: String,
    /// The processes.
    pub survivors: Survivors,
}

/// The processes of a command that have outlived SIGKILL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Survivors {
    /// The PID of the watchdog that renews the lock for them.
    pub watchdog: u32,
    /// Whether the command is a job.
    pub is_job: bool,
    /// A list such as `pid 4711 (python3)`.
    pub processes: String,
}
