//! The `service` and `evidence` objects of `POST /locks/NAME`.

use core::net::IpAddr;
use serde::{Deserialize, Serialize};

/// Whether a client can provide its service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// There is no health check, or it applies only to the holder. This counts as healthy.
    #[default]
    Unchecked,
    /// The health check passes.
    Passing,
    /// The health check fails. The client gets the lock only if no healthy one wants it.
    Failing,
    /// The machine cannot hold an address, so the client is not given the lock.
    Unable,
}

impl Health {
    /// Returns whether the client counts as healthy.
    #[must_use]
    pub const fn is_healthy(self) -> bool {
        matches!(self, Self::Unchecked | Self::Passing)
    }
}

/// The options and the current health of a client whose lock guards a service.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ServiceReport {
    /// The virtual IPs that the holder assigns; at most four.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<IpAddr>,
    /// The preferred nodes, best first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub prefer: Vec<String>,
    /// Whether the holder runs a program. With addresses and no program, the default TTL is short.
    pub has_program: bool,
    /// Asks for that short default TTL without addresses. It has no effect with a program.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub short_ttl: bool,
    /// The client fails to point an outside resource at its machine. This only raises a problem.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub claim_failing: bool,
    /// The client's health.
    pub health: Health,
    /// Why the client is not healthy. The whole cluster can read the first 160 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// How long the client has been healthy during this attempt.
    pub healthy_seconds: f64,
    /// The addresses for which a waiting client gets no reply on its link. This only raises a
    /// warning. A holder lists the addresses that it has removed, which suppresses that warning.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<IpAddr>,
}

/// How far a client has come in providing its service. Its [`Health`] is reported separately.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// It has no grant that it could use.
    #[default]
    Waiting,
    /// Its addresses are not assigned.
    Assigning,
    /// Its program has not started, or has no verdict from its check yet.
    Starting,
    /// Its claim has not succeeded since it acquired the lock.
    Claiming,
    /// It provides the service, as long as it is healthy.
    Serving,
    /// Its program has been told to stop.
    Stopping,
}

/// What the leader needs to tell whether a service is up, and how long it may take to come up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Evidence {
    /// The client's stage.
    pub stage: Stage,
    /// Whether the client points an outside resource at its machine when it holds the lock.
    pub has_claim: bool,
    /// The client is failing only because its claim has failed, and so ranks above other failing
    /// clients.
    pub penalized: bool,
    /// How long its claim, or the first check of its program, may take. At least a minute is allowed.
    pub start_timeout_ms: u32,
    /// How long its program may take to stop in a handover.
    pub stop_timeout_ms: u32,
}
