//! The JSON of every route, as types: the node writes them, its command line reads them, and so can you.
//!
//! | route | type |
//! |---|---|
//! | `GET /status` | [`StatusResponse`] |
//! | `GET /election/status` | [`ElectionStatusResponse`] |
//! | `GET /members` | [`MembersResponse`] |
//! | `GET /health`, `GET /ready`, `GET /leader` | [`HealthResponse`], [`ReadyResponse`], [`LeaderResponse`] |
//! | `GET /sd` | a list of [`TargetGroup`] |
//! | `GET /events` | [`StateEvent`] for the events `state` and `reset`; the others are in `docs/events.md` |
//! | `POST /election/trigger` | [`TriggerRequest`], [`TriggerResponse`] |
//! | `POST /election/transfer` | [`TransferTarget`], [`OperatorResponse`] |
//! | `POST /election/step_down`, `drain`, `resume` | [`OperatorResponse`] |
//! | `GET /voters` | [`VotersResponse`] |
//! | `POST /voters` | [`VoterChangeRequest`], [`OperatorResponse`] |
//! | `GET /locks` | [`ExtendedLocksResponse`], which extends [`LocksResponse`] |
//! | `POST /locks` | [`LocksRequest`], [`OperatorResponse`] |
//! | `POST /locks/NAME` | [`ExtendedLockRequest`] and [`ExtendedLockResponse`], which extend [`LockRequest`] and [`LockResponse`] |
//! | `GET /jobs`, `GET /jobs/NAME` | [`JobsResponse`] |
//! | `POST /keys/reload` | [`GossipKeys`] |
//! | a refusal of any of these | [`RefusalResponse`]; of any other route [`ErrorResponse`] |
//!
//! What they have in common:
//! - Times are seconds with microseconds after the point, unless the name says otherwise. Moments are RFC 3339 in UTC.
//! - Words such as a role or a state are texts, so that a client can read the answer of a later node that has more of them.
//! - A field is null where the node does not know; it is never guessed.
//! - A field that is added later gets `#[serde(default)]`, so that a new client can read the answer of an old node.

mod election;
mod jobs;
mod locks;
mod members;
mod old;
mod operator;
mod probes;
mod status;
mod voters;

use indexmap::IndexMap;

pub use election::{
    ElectionEnd, ElectionRecord, ElectionStatusResponse, LeaseInfo, PreemptionInfo, PromiseInfo,
    RankedVoter, Reasons, VoterWord,
};
pub use jobs::{JobInfo, JobRun, JobsResponse};
pub use locks::{
    ExtendedLockInfo, ExtendedLockRequest, ExtendedLockResponse, ExtendedLocksResponse, LockInfo,
    LockRequest, LockResponse, LocksRequest, LocksResponse,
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
pub use status::{
    AdvertisedAddress, CommandExit, ComparedField, ConfigVersion, GossipKeys, KnownPeer,
    LeaderConsensus, LeadershipConsistency, LostLeader, NextLeader, NodeSummary, PartitionInfo,
    PeerInfo, Problem, ShadowInfo, StatusResponse, VoteStoreInfo, VoterHealth, VoterInfo,
    VoterReach, WorkInfo,
};

pub use voters::{NextVoter, StandbyEntry, VoterChangeRequest, VoterEntry, VotersResponse};

/// An object whose keys are names of nodes, in the order of the answer.
pub type ByName<T> = IndexMap<String, T>;
