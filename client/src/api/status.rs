//! `GET /status`: a node's complete view of the cluster.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

use super::summary::Summary;
use super::{
    ByName, Ineligibility, LeaseMode, LockInfo, MemberState, OldNodeFields, OldStatusFields,
    ProblemCode, Severity,
};

/// The response to `GET /status`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct StatusResponse {
    /// The responding node.
    pub node_id: String,
    /// `leader`, `follower`, `candidate` or `observer`.
    pub role: String,
    /// Whether the node is the leader.
    pub is_leader: bool,
    /// The current leader. The leader reports itself only while its lease is valid, and other nodes
    /// report it only if they have heard from it within the lease.
    pub leader_id: Option<String>,
    /// Like `leader_id`, but `None` while the leader is suspected.
    pub effective_leader_id: Option<String>,
    /// The highest term that the node has seen.
    pub term: u64,
    /// The seconds remaining on this node's lease, or 0 if it is not the leader.
    pub lease_ttl: f64,
    /// Why no leader is known, and what an operator can do about it.
    pub no_leader_reason: Option<String>,
    /// How long the leader has led, as far as this node knows.
    #[serde(default)]
    pub leader_for_seconds: Option<f64>,
    /// How long the leader's election took, if this node knows.
    #[serde(default)]
    pub leader_election_seconds: Option<f64>,
    /// How long this node has been without a leader, or `None` if it has one.
    #[serde(default)]
    pub no_leader_seconds: Option<f64>,
    /// The higher-priority voter that is due to preempt the leader.
    #[serde(default)]
    pub next_leader: Option<NextLeader>,
    /// The time since the last contact with the leader, or 0 on the leader itself.
    pub leader_last_seen_seconds: Option<f64>,
    /// The number of reachable peers, excluding this node.
    pub alive_peers: usize,
    /// The number of peers that have not left, excluding this node.
    pub total_peers: usize,
    /// The number of suspected peers, which still count as reachable.
    pub suspect_peers: usize,
    /// The number of peers that have been declared dead.
    pub dead_peers: usize,
    /// Every configured voter, including this node.
    pub voters: ByName<VoterInfo>,
    /// The names of the voters, in configuration order.
    pub voter_node_ids: Vec<String>,
    /// The number of voters that form a quorum.
    pub voter_quorum_size: usize,
    /// The number of reachable voters, including this node.
    pub voters_alive: usize,
    /// Whether a quorum is reachable.
    pub voter_quorum_ok: bool,
    /// The version of the voter set, which increases with each change.
    pub voter_config_version: u32,
    /// A hash of the voters' names, as 16 hexadecimal digits.
    pub voter_config_hash: String,
    /// The voters that have a different version of the voter set.
    pub voter_config_mismatch: Vec<String>,
    /// A summary of the voters' health.
    pub voter_health: VoterHealth,
    /// Every node that this node or a reachable voter considers the leader.
    pub leaders_reported: Vec<String>,
    /// The subset of `leaders_reported` that is eligible to lead.
    pub leaders_eligible: Vec<String>,
    /// The leader that most voters report.
    pub leader_consensus: LeaderConsensus,
    /// Whether the node's role agrees with its view of the leader.
    pub leadership_consistency: LeadershipConsistency,
    /// This node as others see it.
    #[serde(rename = "self")]
    pub this: NodeSummary,
    /// The reachable peers, or all peers with `?alive_only=false`.
    pub peers: ByName<PeerInfo>,
    /// A summary of every peer.
    pub all_peers: ByName<KnownPeer>,
    /// `leading`, `electing`, `following` or `waiting`.
    pub election_state: String,
    /// The number of elections that this node has taken part in or observed.
    pub election_count: u64,
    /// The number of leader changes that this node has observed.
    pub leader_changes: u64,
    /// The version of the node's binary.
    pub version: String,
    /// The ID of the node's process.
    pub pid: u32,
    /// The ID of the supervisor process.
    pub supervisor_pid: Option<u32>,
    /// The state of the leader hooks and command, or `None` if none are configured.
    pub work: Option<WorkInfo>,
    /// The time since the node started.
    pub uptime_seconds: f64,
    /// An alias of `uptime_seconds`.
    pub uptime: f64,
    /// When the response was generated.
    pub timestamp: String,
    /// The name of the cluster.
    #[serde(default)]
    pub cluster: String,
    /// The length of the leader's lease, in seconds.
    #[serde(default)]
    pub lease_length: f64,
    /// `auto` if the leader chooses the length of the lease, otherwise `fixed`.
    #[serde(default)]
    pub lease_mode: String,
    /// Why the lease is longer than the minimum, such as a pause or slow round trips. `None` if it
    /// is not.
    #[serde(default)]
    pub lease_reason: Option<String>,
    /// The leader that has become unresponsive, until its lease expires.
    #[serde(default)]
    pub leader_lost: Option<LostLeader>,
    /// Whether this node is drained, be it a voter or not; `None` if it does not say.
    #[serde(default)]
    pub drained: Option<bool>,
    /// The configuration that the node is running with.
    pub config_version: ConfigVersion,
    /// The node's advertised gossip address.
    pub network: AdvertisedAddress,
    /// How much of the cluster the node can reach.
    pub partition: PartitionInfo,
    /// The state of the node's vote store.
    pub vote_store: VoteStoreInfo,
    /// The state of gossip encryption.
    pub gossip: GossipKeys,
    /// Whether nodes that are not in the configuration may join.
    #[serde(default)]
    pub admits_others: bool,
    /// The setting of that name, which a node started with `--join` adopts; `None` if it does not say.
    #[serde(default)]
    pub allow_public_plaintext: Option<bool>,
    /// The comparison with the process that this node is to replace, or `None` outside shadow mode.
    pub shadow: Option<ShadowInfo>,
    /// Problems that need an operator's attention, most severe first.
    #[serde(default)]
    pub problems: Vec<Problem>,
    /// The locks that this node has granted as the leader; omitted if there are none. `GET /locks`
    /// lists them on every node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub locks: Vec<LockInfo>,
    /// The state of the work in the whole cluster; `None` while it is not known.
    pub summary: Option<Summary>,
    /// The node's conclusions from the other fields.
    pub verdicts: Verdicts,
    /// This node's `election.lease_memory`, which a node started with `--join` adopts.
    pub lease_memory: String,
    /// Why `lease_memory` has this value.
    pub lease_memory_reason: String,
    /// The access settings in the section `http`, which a node started with `--join` adopts.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub http: Map<String, Value>,
    /// Who may use this node's API.
    #[serde(default)]
    pub access: Option<AccessInfo>,
    /// Always 0. This field and the following ones exist for clients of the Python orchestrator.
    pub work_queue_size: u64,
    /// Always 0.
    pub active_jobs: u64,
    /// Always 0.
    pub selfplay_jobs: u64,
    /// Always 0.
    pub training_jobs: u64,
    /// Fields for clients of the Python orchestrator.
    #[serde(flatten)]
    pub old: OldStatusFields,
}

impl StatusResponse {
    /// Returns the lease mode, or `None` if it is missing or this release does not know it.
    #[must_use]
    pub fn lease_mode(&self) -> Option<LeaseMode> {
        LeaseMode::from_name(&self.lease_mode)
    }
}

/// Who may use a node's API, with the defaults applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct AccessInfo {
    /// Who may read besides the members: `all`, `private`, and networks.
    pub readers: Vec<String>,
    /// Whether the read token admits other readers.
    pub read_token: bool,
    /// The local users who are admins without a token: `all`, or else some of `root`, `node_user` and
    /// `group:NAME`.
    pub admins: Vec<String>,
    /// Whether the admin token admits other admins.
    pub admin_token: bool,
}

/// A condition that needs an operator's attention.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Problem {
    /// A machine-readable code from a fixed set, also used as the label of `ringrift_p2p_problem`.
    pub code: String,
    /// `critical`, `warning` or `info`.
    pub severity: String,
    /// A human-readable description.
    pub text: String,
    /// The suggested remedy, with commands in backticks.
    pub fix: Option<String>,
}

impl Problem {
    /// Returns the code, if it is one that clients act on.
    #[must_use]
    pub fn code(&self) -> Option<ProblemCode> {
        ProblemCode::from_name(&self.code)
    }

    /// Returns the severity, or `None` if this release does not know it.
    #[must_use]
    pub fn severity(&self) -> Option<Severity> {
        Severity::from_name(&self.severity)
    }
}

/// The voter that is due to preempt a working leader.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct NextLeader {
    /// The voter's name.
    pub node_id: String,
    /// The time until it takes over, if known.
    pub in_seconds: Option<f64>,
}

/// A leader that has become unresponsive.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct LostLeader {
    /// The leader's name.
    pub node_id: String,
    /// The time since the last contact with the leader.
    pub seconds_ago: f64,
    /// The time until a successor can be elected, unless the leader returns.
    pub successor_within_seconds: f64,
    /// The likely successor: the highest-priority voter other than the lost leader.
    pub next: Option<String>,
}

/// A configured voter.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct VoterInfo {
    /// Whether the node is reachable.
    pub alive: bool,
    /// Whether this is the responding node.
    pub is_self: bool,
    /// The voter's gossip address, or its configured host name until that is resolved.
    pub address: String,
    /// `alive`, `suspect`, `dead`, `left` or `unknown`.
    pub state: String,
    /// The voter's rank, where 1 is best.
    pub priority: usize,
    /// The time since a datagram was last received from the node.
    pub last_seen_seconds: Option<f64>,
    /// The smoothed round-trip time.
    pub rtt_ms: Option<f64>,
    /// The voter's last vote, if known.
    pub voted_for: Option<String>,
    /// The voter's term.
    pub term: Option<u64>,
    /// Why the voter may not lead: `drained`, `never_leads` or `work_failed`. `unhealthy` means
    /// that it leads only if no healthy voter can. `None` if it is eligible.
    #[serde(default)]
    pub ineligible: Option<String>,
    /// How the voter is reached: `self`, `direct`, `indirect` (only through other nodes) or
    /// `unreachable`.
    pub detail: String,
    /// A description of a second live process with the same name, if there is one.
    pub conflict: Option<String>,
    /// A description of an address of this node that was rejected, and why.
    pub address_refused: Option<String>,
}

impl VoterInfo {
    /// Returns the state, or `None` if this release does not know it.
    #[must_use]
    pub fn state(&self) -> Option<MemberState> {
        MemberState::from_name(&self.state)
    }

    /// Returns why the voter may not lead. `None` also stands for a reason that this release does
    /// not know, so test the field to learn whether the voter is eligible.
    #[must_use]
    pub fn ineligibility(&self) -> Option<Ineligibility> {
        Ineligibility::from_name(self.ineligible.as_deref()?)
    }
}

/// A summary of the voters' health.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct VoterHealth {
    /// The number of configured voters.
    pub voters_total: usize,
    /// The number of reachable voters.
    pub voters_alive: usize,
    /// The unreachable voters.
    pub voters_offline: Vec<String>,
    /// The number of voters that form a quorum.
    pub quorum_size: usize,
    /// Whether a quorum is reachable.
    pub quorum_ok: bool,
    /// Whether the failure of one more voter would lose the quorum.
    pub quorum_threatened: bool,
    /// The reachability of each voter.
    pub voter_status: ByName<VoterReach>,
}

/// Whether and how the responding node can reach one voter. See
/// [`VoterReachability`](super::VoterReachability) for the links between other voters.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct VoterReach {
    /// Whether the node is reachable.
    pub alive: bool,
    /// As in [`VoterInfo::detail`].
    pub detail: String,
}

/// The leader that most voters report.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct LeaderConsensus {
    /// The leader's name.
    pub consensus_leader: Option<String>,
    /// The number of voters that report this leader.
    pub leader_agreement: usize,
    /// The number of configured voters.
    pub total_voters: usize,
}

/// A check that a node's role agrees with its view of the leader.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct LeadershipConsistency {
    /// The node's role.
    pub role: String,
    /// The leader, according to the node.
    pub leader_id: Option<String>,
    /// The node's name.
    pub node_id: String,
    /// True if the node has the leader role exactly when it reports itself as the leader.
    pub is_consistent: bool,
}

/// The fields shared by `self` and each entry of `peers`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct NodeSummary {
    /// The node's name.
    pub node_id: String,
    /// The node's configured address or host name, or else the source address of its datagrams.
    pub host: String,
    /// The node's HTTP port.
    pub port: u16,
    /// Always `http`.
    pub scheme: String,
    /// The node's role.
    pub role: String,
    /// When the node was last heard from, in seconds since the Unix epoch, or 0 if never.
    pub last_heartbeat: f64,
    /// The leader, according to the node.
    pub leader_id: Option<String>,
    /// That leader's term.
    pub leader_term: Option<u64>,
    /// Whether a GPU is configured for the node.
    pub has_gpu: bool,
    /// The name of the GPU, or empty if there is none.
    pub gpu_name: String,
    /// The node's configured Tailscale address.
    pub tailscale_ip: Option<String>,
    /// The version of the node's binary. Only known for the responding node.
    pub version: Option<String>,
    /// Whether the node is a voter.
    pub is_voter: bool,
    /// `alive` or `dead`.
    pub status: String,
    /// Fields for clients of the Python orchestrator.
    #[serde(flatten)]
    pub old: OldNodeFields,
}

/// A peer, with the measurements that the responding node has made of it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct PeerInfo {
    /// The fields shared with `self`.
    #[serde(flatten)]
    pub node: NodeSummary,
    /// Whether the node is reachable.
    pub is_alive: bool,
    /// An alias of `is_alive`.
    pub alive: bool,
    /// `alive`, `suspect`, `dead`, `left` or `unknown`.
    pub state: String,
    /// Whether the peer may become the leader.
    pub leader_eligible: bool,
    /// The time since a datagram was last received from the node.
    pub seconds_since_heartbeat: Option<f64>,
    /// The smoothed round-trip time.
    pub rtt_ms: Option<f64>,
    /// The member's SWIM incarnation.
    pub incarnation: u32,
    /// As in [`VoterInfo::conflict`].
    pub conflict: Option<String>,
}

impl PeerInfo {
    /// Returns the state, or `None` if this release does not know it.
    #[must_use]
    pub fn state(&self) -> Option<MemberState> {
        MemberState::from_name(&self.state)
    }
}

/// A summary of a peer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct KnownPeer {
    /// The node's name.
    pub node_id: String,
    /// As in [`NodeSummary::host`].
    pub host: String,
    /// The node's HTTP port.
    pub port: u16,
    /// The node's role.
    pub role: String,
    /// `alive` or `dead`.
    pub status: String,
    /// `alive`, `suspect`, `dead`, `left` or `unknown`.
    pub state: String,
    /// Whether the node is reachable.
    pub is_alive: bool,
    /// When the node was last heard from, in seconds since the Unix epoch, or 0 if never.
    pub last_heartbeat: f64,
    /// The time since the node was last heard from.
    pub last_seen_seconds: Option<f64>,
    /// Always empty.
    pub capabilities: Vec<String>,
    /// Always 0.
    pub load_score: u64,
}

impl KnownPeer {
    /// Returns the state, or `None` if this release does not know it.
    #[must_use]
    pub fn state(&self) -> Option<MemberState> {
        MemberState::from_name(&self.state)
    }
}

/// Identifies the configuration that a node is running with.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ConfigVersion {
    /// The hash of the file.
    pub hash: String,
    /// The path of the file, or `None` for a built-in configuration.
    pub path: Option<String>,
}

/// A node's advertised gossip address.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct AdvertisedAddress {
    /// The IP address or host name.
    pub advertise_host: String,
    /// The UDP port.
    pub advertise_port: u16,
}

/// How much of the cluster a node can reach.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct PartitionInfo {
    /// `none`, `minority` (no quorum is reachable) or `isolated` (no other node is reachable).
    pub partition_status: String,
    /// The fraction of nodes that are reachable, among those that have not left, including this
    /// node.
    pub health_ratio: f64,
}

/// The state of a voter's vote store.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct VoteStoreInfo {
    /// Whether votes can be persisted.
    pub works: bool,
    /// A description of the failure and its remedy.
    pub problem: Option<String>,
}

/// The state of gossip encryption. Also the response to `POST /keys/reload`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct GossipKeys {
    /// Whether datagrams are encrypted.
    pub sealed: bool,
    /// The value of `gossip.plaintext` in the configuration, or `None` without keys.
    pub plaintext: Option<String>,
    /// The public IDs of the keys. The first key is used for encryption.
    pub keys: Vec<String>,
    /// The IDs of the keys in the key file, which differ from `keys` until it is reloaded. Empty if
    /// the file is unusable.
    #[serde(default)]
    pub keys_in_file: Vec<String>,
    /// The file from which the keys were read; `None` without keys.
    #[serde(default)]
    pub key_file: Option<String>,
}

/// The state of the leader hooks and command.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct WorkInfo {
    /// `idle`, `running`, `restarting` or `ending`.
    pub state: String,
    /// The `exec` command, if one is configured.
    #[serde(default)]
    pub command: Option<String>,
    /// How many times this node has restarted the command, after an exit or by `health.restart_after`.
    #[serde(default)]
    pub restarts: u64,
    /// The command's most recent exit.
    #[serde(default)]
    pub last_exit: Option<CommandExit>,
    /// The term that the work is running in.
    pub term: Option<u64>,
    /// The most recent failure that made the leader resign.
    pub last_failure: Option<String>,
}

/// An exit of the `exec` command.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct CommandExit {
    /// The exit status, or 128 plus the signal that killed the command.
    pub code: u8,
    /// The time since the exit.
    pub seconds_ago: f64,
    /// How long the command ran.
    pub ran_seconds: f64,
}

/// Compares this node's view of the cluster with the Python orchestrator's view.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ShadowInfo {
    /// The URL of the other process.
    pub url: String,
    /// The time since the last comparison.
    pub compared_seconds_ago: Option<f64>,
    /// Why the last request to the other process failed.
    pub error: Option<String>,
    /// The fields of `/status` that are compared.
    pub fields: ByName<ComparedField>,
    /// The voters whose orchestrator claims to be the leader, sorted by name.
    #[serde(default)]
    pub leaders: Vec<String>,
}

/// One field of `/status`, as reported by both processes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ComparedField {
    /// This node's value.
    pub ours: Value,
    /// The other process's value.
    pub theirs: Value,
    /// Whether the values agree.
    pub agrees: bool,
    /// How long the values have differed.
    pub disagrees_seconds: Option<f64>,
}

/// The conclusions that `status` and the web page both show. The node draws them, so that the two
/// cannot disagree.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Verdicts {
    /// Why no other voter could replace the leader now, as a clause.
    pub no_failover: Option<String>,
    /// The vote of each voter, unless it is from an earlier term or lost the election.
    pub votes: BTreeMap<String, String>,
    /// The state of the leader's work, in one word.
    pub work: Option<String>,
    /// Set while an operator has stopped the leader's work.
    pub work_stop: Option<StopReport>,
}

/// A stop of the leader's work, as of the responding node's clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct StopReport {
    /// For how long the work has been stopped.
    pub seconds: u64,
    /// The age at which the stop is overdue.
    pub planned_seconds: u64,
}

impl StopReport {
    /// Returns whether the work has been stopped for longer than planned.
    #[must_use]
    pub const fn is_overdue(self) -> bool {
        self.seconds > self.planned_seconds
    }
}
