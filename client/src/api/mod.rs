//! Request and response types for the HTTP API. The node and its command-line interface use these
//! same types.
//!
//! | route | type |
//! |---|---|
//! | `GET /status` | [`StatusResponse`] |
//! | `GET /election/status` | [`ElectionStatusResponse`] |
//! | `GET /members` | [`MembersResponse`] |
//! | `GET /health`, `GET /ready`, `GET /leader` | [`HealthResponse`], [`ReadyResponse`], [`LeaderResponse`] |
//! | `GET /sd` | a list of [`TargetGroup`] |
//! | `GET /events` | [`StateEvent`] for the `state` and `reset` events; for the others, see `docs/reference/events.md` |
//! | `POST /election/trigger` | [`TriggerRequest`], [`TriggerResponse`] |
//! | `POST /election/transfer` | [`TransferTarget`], [`OperatorResponse`] |
//! | `POST /election/step_down`, `drain`, `resume` | [`OperatorResponse`] |
//! | `GET /voters` | [`VotersResponse`] |
//! | `POST /voters` | [`VoterChangeRequest`], [`OperatorResponse`] |
//! | `GET /locks` | [`LocksResponse`] |
//! | `POST /locks` | [`LocksRequest`], [`OperatorResponse`] |
//! | `POST /locks/NAME` | [`LockRequest`], [`LockResponse`] |
//! | `GET /jobs`, `GET /jobs/NAME` | [`JobsResponse`] |
//! | `POST /jobs` | [`JobsRequest`], [`OperatorResponse`] |
//! | `POST /keys/reload` | [`GossipKeys`] |
//! | errors | [`RefusalResponse`] if a route above refuses a request, [`ErrorResponse`] for any other error |
//!
//! # Conventions
//!
//! - Durations are in seconds with microsecond precision, unless the field name says otherwise.
//!   Timestamps are RFC 3339 in UTC.
//! - Enumerated values such as roles and states are strings, so that a client can read responses
//!   from a newer node that has more of them. Methods such as [`MemberInfo::state`] and
//!   [`Problem::severity`] return them as enums.
//! - A value that the node does not know is `None` (`null` in JSON). It is never guessed.
//! - Responses are `#[non_exhaustive]`, because a release may add fields. Such a field has a default, so
//!   that a client can also read the responses of the previous release.
//! - Types named `Old*` hold the fields that only clients of the Python orchestrator read.

mod codes;
mod election;
mod jobs;
mod locks;
mod members;
mod old;
mod operator;
mod probes;
mod services;
mod status;
pub mod summary;
pub mod timeline;
mod voters;

use indexmap::IndexMap;
use serde::{Deserialize as _, Deserializer};

pub use codes::{
    ErrorCode, Ineligibility, JobOutcome, LeaseMode, LockState, MemberState, ProblemCode, Severity,
    Vote,
};
pub use election::{
    ElectionEnd, ElectionRecord, ElectionStatusResponse, LeaseInfo, PreemptionInfo, PromiseInfo,
    RankedVoter, Reasons, VoterResponseInfo, VoterWord,
};
pub use jobs::{JobInfo, JobRun, JobsRequest, JobsResponse};
pub use locks::{
    CandidateInfo, LockInfo, LockRequest, LockResponse, LocksRequest, LocksResponse, ServiceInfo,
};
pub use members::{
    Accusation, LinkInfo, MemberInfo, MembersResponse, ProbeCounts, RefutationInfo, SuspicionInfo,
    VoterReachability,
};
pub use old::{
    OldClusterStatus, OldGossipMetrics, OldHealthFields, OldNodeFields, OldPeer, OldStatusFields,
};
pub use operator::{
    ErrorResponse, OperatorResponse, RefusalResponse, TransferTarget, TriggerRequest,
    TriggerResponse,
};
pub use probes::{HealthResponse, LeaderResponse, ReadyResponse, StateEvent, TargetGroup};
pub use services::{Evidence, Health, ServiceReport, Stage};
pub use status::{
    AccessInfo, AdvertisedAddress, CommandExit, ComparedField, ConfigVersion, GossipKeys,
    KnownPeer, LeaderConsensus, LeadershipConsistency, LostLeader, NextLeader, NodeSummary,
    PartitionInfo, PeerInfo, Problem, ShadowInfo, StatusResponse, StopReport, Verdicts,
    VoteStoreInfo, VoterHealth, VoterInfo, VoterReach, WorkInfo,
};

pub use voters::{NextVoter, StandbyEntry, VoterChangeRequest, VoterEntry, VotersResponse};

/// A JSON object keyed by node name, which preserves the order of the response.
pub type ByName<T> = IndexMap<String, T>;

/// Distinguishes a null field from an absent one.
fn present<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Option<String>>, D::Error> {
    Option::deserialize(field).map(Some)
}
