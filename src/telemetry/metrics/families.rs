//! The table of metric families, each with its type, labels, value and help text.
//!
//! To add a metric, add an entry. If it is updated when something happens rather than computed at
//! scrape time, also add a field to [`Totals`].

use core::time::Duration;
use prometheus::proto::MetricType;
use ringrift_client::api::ServiceInfo;
use ringrift_proto::election::auto_lease::LeaseCause;
use ringrift_proto::node::Status;
use ringrift_proto::node::status::{Health, MemberStatus};
use ringrift_wire::JobKey;
use ringrift_wire::NodeId;
use std::collections::BTreeSet;

use super::instruments::{AtomicValue, IntoSamples, Sample, SampleValue, samples_by_label};
use super::{Metrics, jobs, process, services};
use crate::telemetry::view::{Partition, View};

/// The declaration of a metric family.
#[derive(Clone, Copy, Debug)]
pub struct Family {
    pub name: &'static str,
    /// Counter, gauge or histogram.
    pub kind: MetricType,
    /// The label names.
    pub labels: &'static [&'static str],
    /// The help text, on one line.
    pub help: &'static str,
    pub(crate) samples: fn(&Scrape<'_>) -> Vec<Sample>,
}

/// The counters and gauges that are updated as things happen.
#[derive(Debug, Default)]
pub struct Totals {
    pub votes_granted: AtomicValue,
    pub locks_granted: AtomicValue,
    /// Datagrams that the kernel refused to send.
    pub unsent: AtomicValue,
    pub work_failures: AtomicValue,
    pub lease_resignations: AtomicValue,
    pub work_restarts: AtomicValue,
    pub work_crashes: AtomicValue,
    /// Whether a run of the leader's work is under way on this node.
    pub work_running: AtomicValue,
    pub clock_steps: AtomicValue,
    pub suspends: AtomicValue,
    /// The number of peers currently reached over TCP.
    pub peers_by_tcp: AtomicValue,
    /// In Unix seconds; 0 if the key does not expire.
    pub tailscale_key_expiry: AtomicValue,
    pub connections_refused: AtomicValue,
    /// The number of open forwarded connections.
    pub forward_connections: AtomicValue,
    pub forward_failures: AtomicValue,
    /// The number of subscribers of `/events`.
    pub event_readers: AtomicValue,
    pub event_readers_refused: AtomicValue,
    pub event_resets: AtomicValue,
    pub events_dropped: AtomicValue,
    /// Whether this shadow node disagrees with the orchestrator on each field in [`SHADOW_FIELDS`].
    pub shadow_disagrees: [AtomicValue; SHADOW_FIELDS.len()],
    /// When the orchestrator last responded, in Unix seconds.
    pub shadow_succeeded_at: AtomicValue,
    pub shadow_failures: AtomicValue,
}

/// The fields of `/status` that a shadow node compares.
pub const SHADOW_FIELDS: [&str; 3] = ["leader_id", "alive_peers", "voters_alive"];

/// The inputs of one scrape.
pub(crate) struct Scrape<'a> {
    pub(super) view: &'a View<'a>,
    pub(super) status: &'a Status,
    pub(super) metrics: &'a Metrics,
    pub(super) totals: &'a Totals,
    /// Every problem code, and whether it is active.
    pub(super) problems: &'a [(&'static str, bool)],
    pub(super) services: &'a [ServiceInfo],
    pub(super) overdue_jobs: &'a BTreeSet<JobKey>,
    pub(super) is_takeover_pending: bool,
    pub(super) process: process::ProcStatus,
}

impl Scrape<'_> {
    /// Returns the leader's 1-based index among the voters, or 0 if there is no leader.
    fn leader_index(&self) -> usize {
        match self.status.voters.iter().position(|voter| self.view.leader == Some(voter.id)) {
            Some(index) => index + 1,
            None => 0,
        }
    }

    fn elections(&self) -> Vec<Sample> {
        let node = self.status.node.as_str();
        self.metrics
            .elections
            .iter()
            .map(|(outcome, histogram)| histogram.sample(&[node, outcome.as_str()]))
            .collect()
    }

    fn peers_by_state(&self) -> Vec<Sample> {
        let states = [Health::Alive, Health::Suspect, Health::Dead, Health::Left, Health::Unknown];
        samples_by_label(states.map(|health| (health.into_str(), self.view.peers.in_state(health))))
    }

    /// The label `node_id` repeats `member`, for dashboards of the Python orchestrator.
    fn quorum_margin(&self) -> Vec<Sample> {
        let name = self.status.node.as_str();
        let margin = self.view.voters_alive as f64 - self.status.quorum as f64;
        vec![Sample::new(&[name, name], margin)]
    }

    /// The label `node` repeats `member`, for dashboards of the Python orchestrator.
    fn hosts(&self) -> Vec<Sample> {
        let mut samples = Vec::new();
        for id in self.labelled_nodes() {
            let labels = [id.as_str(), self.view.role_of(id).into_str(), id.as_str()];
            samples.push(Sample::new(&labels, self.view.is_reachable(id)));
        }
        samples
    }

    /// Returns the nodes that get their own series: the voters, and the configured hosts that have
    /// not been removed.
    fn labelled_nodes(&self) -> BTreeSet<NodeId> {
        let status = self.status;
        let mut nodes = BTreeSet::from_iter(status.voter_set.ids());
        for &id in &self.metrics.hosts {
            if id == status.node || status.member(id).is_some() {
                nodes.insert(id);
            }
        }
        nodes
    }

    /// Returns a sample for each labelled peer. A peer that has never been seen gets 0.
    fn peers<N: SampleValue + Default>(
        &self,
        extra_labels: &[&str],
        value: impl Fn(&MemberStatus) -> N,
    ) -> Vec<Sample> {
        let mut samples = Vec::new();
        for id in self.labelled_nodes() {
            if id == self.status.node {
                continue;
            }
            let value = self.status.member(id).map(&value).unwrap_or_default();
            samples.push(Sample::new(&[&[id.as_str()], extra_labels].concat(), value));
        }
        samples
    }

    /// Like [`Self::peers`], with the `transport` label added.
    fn links<N: SampleValue + Default>(&self, value: impl Fn(&MemberStatus) -> N) -> Vec<Sample> {
        self.peers(&["udp"], value)
    }
}

const fn health(peer: &MemberStatus) -> f64 {
    match peer.health {
        Health::Alive => 1.0,
        Health::Suspect => 0.5,
        Health::Dead | Health::Left | Health::Unknown => 0.0,
    }
}

macro_rules! families {
    ($($kind:ident $name:ident $({ $($label:ident),* })? = |$scrape:pat_param| $value:expr, $help:literal;)*) => {
        /// Every metric family that a node exports.
        pub const FAMILIES: &[Family] = &[$(Family {
            name: stringify!($name),
            kind: MetricType::$kind,
            labels: &[$($(stringify!($label)),*)?],
            help: $help,
            samples: |$scrape| IntoSamples::samples($value),
        }),*];
    };
}

// In each entry, `s` is the `Scrape`.
families! {
    // Leadership and elections.
    GAUGE ringrift_p2p_is_leader = |s| s.view.is_leader,
        "1 if this node is the leader, evaluated at scrape time.";
    GAUGE ringrift_is_leader = |s| s.view.is_leader, "Alias of ringrift_p2p_is_leader.";
    GAUGE ringrift_p2p_leader_id = |s| s.leader_index(),
        "1-based index of the known leader in the sorted voter names; 0 if there is no leader.";
    COUNTER ringrift_p2p_leader_changes_total = |s| s.status.election.counters.leader_changes,
        "Number of times this node learned of a new leader.";
    GAUGE ringrift_p2p_leader_lease_seconds = |s| s.view.lease_left,
        "Time remaining on this node's leader lease; 0 if it is not the leader.";
    GAUGE ringrift_p2p_lease_length_seconds = |s| s.status.election.lease_length,
        "Length of the leader lease.";
    GAUGE ringrift_p2p_lease_covers_tailscale =
        |s| s.status.election.lease_cause == Some(LeaseCause::Tailscale),
        "1 if the lease is long in order to survive Tailscale's path changes and restarts.";
    GAUGE ringrift_p2p_lease_worst_gap_seconds =
        |s| s.status.election.worst_gap.map_or(Duration::ZERO, |gap| gap.length),
        "Longest pause between a leader and a voter within `election.lease_memory`, which \
        determines the automatic lease length.";
    GAUGE ringrift_p2p_drained = |s| s.status.drained,
        "1 if this node is drained: it does not lead, and queues last for locks, until resumed.";
    COUNTER ringrift_p2p_leader_heartbeats_acknowledged_total =
        |s| s.status.election.counters.heartbeats_acknowledged,
        "Heartbeats sent by this leader that voters acknowledged.";
    GAUGE ringrift_leader_agreement = |s| s.view.agreement().voters,
        "Number of voters that agree on the most commonly reported leader.";
    GAUGE ringrift_p2p_term = |s| s.view.term(), "Highest term known to this node.";
    COUNTER ringrift_p2p_election_count = |s| s.status.election.counters.elections,
        "Elections that this node took part in or observed, counted once per term. \
         The new term of a `work` command is not one.";
    GAUGE ringrift_p2p_election_in_progress = |s| s.status.election.in_progress,
        "1 if this node is a candidate.";
    HISTOGRAM ringrift_leader_election_latency_seconds{node_id, outcome} = |s| s.elections(),
        "Time from this node's first pre-vote to the outcome: won, lost or adopted (another node \
        won).";
    COUNTER ringrift_p2p_votes_granted_total = |s| &s.totals.votes_granted,
        "Votes granted by this voter.";
    COUNTER ringrift_p2p_votes_refused_total{reason} = |s| &s.metrics.votes_refused,
        "Votes and heartbeat acknowledgements refused by this voter.";
    COUNTER ringrift_p2p_transfers_total{cause, outcome} = |s| &s.metrics.transfers,
        "Leadership transfers from this node, by cause and outcome: a successor took over \
        (handed), none was ready at shutdown (released), nothing changed (no_target), or the \
        lease expired first.";
    // Quorum.
    GAUGE ringrift_p2p_quorum_status = |s| s.view.quorum_ok,
        "1 if a quorum of voters is reachable.";
    GAUGE ringrift_quorum_health_level = |s| s.view.quorum_level(),
        "Quorum health: 0 quorum lost, 1 bare quorum, 2 some voters unreachable, 3 all reachable.";
    GAUGE ringrift_quorum_alive_voters = |s| s.view.voters_alive,
        "Reachable voters, including this node.";
    GAUGE ringrift_quorum_total_voters = |s| s.status.voters.len(), "Number of voters.";
    GAUGE ringrift_quorum_margin{member, node_id} = |s| s.quorum_margin(),
        "Reachable voters minus the quorum size; negative if quorum is lost.";
    GAUGE ringrift_p2p_voter_set_mismatches =
        |s| s.status.voters.iter().filter(|voter| voter.set_mismatch).count(),
        "Voters whose voter set differs from this node's.";
    GAUGE ringrift_p2p_voter_set_version = |s| s.status.voter_set.id.version,
        "Version of the voter set, incremented by every change.";
    GAUGE ringrift_p2p_voters_wanted = |s| s.status.voter_set.target_size,
        "Target number of voters.";
    // Membership.
    GAUGE ringrift_p2p_alive_peers = |s| s.view.peers.reachable(),
        "Reachable peers, excluding this node.";
    GAUGE ringrift_p2p_active_peers = |s| s.view.peers.reachable(),
        "Alias of ringrift_p2p_alive_peers.";
    GAUGE ringrift_p2p_peer_count{status} = |s| s.peers_by_state(),
        "Peers by state, excluding this node.";
    GAUGE ringrift_cluster_peers_total = |s| s.view.peers.total(),
        "Peers that have not left, excluding this node.";
    GAUGE ringrift_cluster_peers_alive = |s| s.view.peers.reachable(),
        "The same as ringrift_p2p_alive_peers.";
    GAUGE ringrift_node_alive{member, role, node} = |s| s.hosts(),
        "1 if the voter or configured node is reachable, labelled with its role as seen here.";
    GAUGE ringrift_p2p_partition_detected = |s| s.view.partition() != Partition::None,
        "1 if this node cannot reach any peer, or cannot reach a quorum of voters.";
    GAUGE ringrift_p2p_rtt_seconds{peer, transport} =
        |s| s.links(|peer| peer.round_trip.unwrap_or_default()),
        "Smoothed round-trip time to the peer; 0 until measured.";
    GAUGE ringrift_p2p_packet_loss_rate{peer} =
        |s| s.peers(&[], |peer| f64::from(peer.loss_permille) / 1e3),
        "Fraction of recent probes to the peer that got no response, from 0 to 1.";
    GAUGE ringrift_p2p_transport_health{peer, transport} = |s| s.links(health),
        "1 if the peer is alive, 0.5 if it is suspected, otherwise 0.";
    COUNTER ringrift_p2p_transport_success_total{peer, transport} =
        |s| s.links(|peer| peer.probes_answered),
        "Probes to the peer that got a response.";
    COUNTER ringrift_p2p_transport_failure_total{peer, transport} =
        |s| s.links(|peer| peer.probes_failed),
        "Probes to the peer that got no response.";
    COUNTER ringrift_peer_failures_total = |s| s.status.counters.membership.suspicions_confirmed,
        "Suspicions that ended with the member being declared dead.";
    COUNTER ringrift_p2p_suspicions_raised_total =
        |s| s.status.counters.membership.suspicions_raised,
        "Suspicions raised by this node.";
    COUNTER ringrift_p2p_suspicions_refuted_total =
        |s| s.status.counters.membership.suspicions_refuted,
        "Suspicions refuted by the suspected member.";
    COUNTER ringrift_p2p_suspicions_confirmed_total =
        |s| s.status.counters.membership.suspicions_confirmed,
        "Suspicions that ended with the member being declared dead.";
    COUNTER ringrift_p2p_returns_held_off_total =
        |s| s.status.counters.membership.returns_suppressed,
        "Times that a dead member's return was delayed because it was flapping.";
    GAUGE ringrift_p2p_local_health = |s| s.status.local_health,
        "Lifeguard local health score: 0 if this node is keeping up, higher if it is slow.";
    GAUGE ringrift_p2p_peers_by_tcp = |s| &s.totals.peers_by_tcp,
        "Peers reached over TCP because UDP is blocked.";
    GAUGE ringrift_p2p_tailscale_key_expiry_timestamp_seconds = |s| &s.totals.tailscale_key_expiry,
        "Expiry time of this machine's Tailscale key, in Unix seconds; 0 if it does not expire or \
        Tailscale is not used.";
    // Shadow mode.
    GAUGE ringrift_p2p_shadow_disagreement{field} =
        |s| samples_by_label(SHADOW_FIELDS.into_iter().zip(&s.totals.shadow_disagrees)),
        "1 if this shadow node (run --shadow) disagreed with the orchestrator on the field in \
        the latest comparison.";
    GAUGE ringrift_p2p_shadow_last_success_timestamp_seconds = |s| &s.totals.shadow_succeeded_at,
        "Time of the orchestrator's latest response to this shadow node, in Unix seconds; 0 if \
        there has been none.";
    COUNTER ringrift_p2p_shadow_failures_total = |s| &s.totals.shadow_failures,
        "Failed requests from this shadow node to the orchestrator.";
    // Named locks.
    GAUGE ringrift_p2p_lock_held{lock} =
        |s| samples_by_label(s.status.locks.iter().map(|held| (held.lock, true))),
        "1 for each lock that is held. Only the leader exports it.";
    COUNTER ringrift_p2p_lock_changes_total = |s| &s.totals.locks_granted,
        "Locks that this node has granted as leader.";
    // Services.
    GAUGE ringrift_p2p_service_healthy{lock} = |s| services::healthy(s.services),
        "1 if the service has a holder that passes its health check or is unchecked, and is not reported as down.";
    GAUGE ringrift_p2p_service_can_fail_over{lock} = |s| services::can_fail_over(s.services),
        "1 if another healthy machine could take over the service.";
    GAUGE ringrift_p2p_service_holder{lock, holder} = |s| services::holders(s.services),
        "1 for the node that holds the service.";
    GAUGE ringrift_p2p_service_address{lock, address} = |s| services::addresses(s.services),
        "1 for each virtual IP of the service.";
    // Jobs, which only the leader exports.
    GAUGE ringrift_p2p_job_failed{name, user} =
        |s| jobs::samples(s.view, |job| Some(jobs::has_failed(job))),
        "1 if the job's last exit status is not 0, or its latest run was interrupted, lost or could \
         not start.";
    GAUGE ringrift_p2p_job_overdue{name, user} = |s| jobs::overdue(s.view, s.overdue_jobs),
        "1 if the job has stopped running regularly, or has been running for unusually long.";
    GAUGE ringrift_p2p_job_last_success_timestamp_seconds{name, user} =
        |s| jobs::samples(s.view, |job| Some(job.last_success_ms.unwrap_or(0) as f64 / 1e3)),
        "Time of the job's latest successful run, in Unix seconds; 0 if there has been none.";
    GAUGE ringrift_p2p_job_last_exit_status{name, user} =
        |s| jobs::samples(s.view, |job| jobs::last_finished(job)?.exit_status.map(u64::from)),
        "Exit status of the job's latest finished run.";
    GAUGE ringrift_p2p_job_last_outcome{name, user, outcome} = |s| jobs::outcomes(s.view),
        "1 for the outcome of the job's latest run: running, finished, interrupted, not_started or \
         lost.";
    // Gossip traffic.
    COUNTER ringrift_gossip_messages_sent = |s| s.metrics.sent.datagrams.total(),
        "Datagrams sent, summed over all kinds.";
    COUNTER ringrift_gossip_messages_received = |s| s.metrics.received.datagrams.total(),
        "Datagrams accepted, summed over all kinds.";
    COUNTER ringrift_gossip_state_updates = |s| s.status.counters.membership.updates_applied,
        "Updates applied to the membership table.";
    COUNTER ringrift_p2p_datagrams_sent_total{kind} = |s| &s.metrics.sent.datagrams,
        "Datagrams sent.";
    COUNTER ringrift_p2p_datagrams_received_total{kind} = |s| &s.metrics.received.datagrams,
        "Datagrams accepted.";
    COUNTER ringrift_p2p_sent_bytes_total{kind} = |s| &s.metrics.sent.bytes,
        "Bytes sent in datagrams.";
    COUNTER ringrift_p2p_received_bytes_total{kind} = |s| &s.metrics.received.bytes,
        "Bytes received in accepted datagrams.";
    COUNTER ringrift_p2p_datagrams_rejected_total{reason} = |s| &s.metrics.rejected,
        "Datagrams rejected because they were corrupt, undecryptable, from another cluster or a stranger, or probes of a network check.";
    COUNTER ringrift_p2p_datagrams_unsent_total = |s| &s.totals.unsent,
        "Datagrams that the kernel refused to send.";
    COUNTER ringrift_p2p_foreign_addresses_total = |s| s.status.counters.foreign_addresses,
        "Election messages that claimed to be from a voter but came from a different address.";
    COUNTER ringrift_p2p_name_conflicts_total = |s| s.status.counters.membership.name_conflicts,
        "Processes rejected because they used the name of a live member.";
    COUNTER ringrift_p2p_addresses_refused_total =
        |s| s.status.counters.membership.addresses_refused,
        "Advertised peer addresses rejected as unusable, such as loopback addresses.";
    GAUGE ringrift_p2p_problem{problem} = |s| samples_by_label(s.problems.iter().copied()),
        "1 if this node's /status lists a problem with this code.";
    GAUGE ringrift_p2p_lock_takeover_pending = |s| s.is_takeover_pending,
        "1 if there are silent locks, and each has a dead non-voting holder and a reachable waiter.";
    // This process.
    HISTOGRAM ringrift_p2p_loop_delay_seconds = |s| &s.metrics.loop_delay,
        "Delay between the protocol loop's deadline and when it actually ran.";
    HISTOGRAM ringrift_p2p_fsync_seconds = |s| &s.metrics.writes,
        "Duration of a durable write to the vote store, or of a disk check.";
    COUNTER ringrift_p2p_work_failures_total = |s| &s.totals.work_failures,
        "Times that this leader resigned because a hook, its program or its health check failed, or its lease was about to expire.";
    COUNTER ringrift_p2p_lease_resignations_total = |s| &s.totals.lease_resignations,
        "Times that this leader stopped its work because its lease was about to expire. These also count as work failures.";
    COUNTER ringrift_p2p_work_restarts_total = |s| &s.totals.work_restarts,
        "Times that the `exec` command exited and was restarted, or that `health.restart_after` restarted the work.";
    COUNTER ringrift_p2p_work_crashes_total = |s| &s.totals.work_crashes,
        "Restarts of the `exec` command after an exit that was not deliberate, as status 0 is.";
    GAUGE ringrift_p2p_work_running = |s| &s.totals.work_running,
        "1 if the leader's work runs on this node: `on_gain` has succeeded, and the command is neither waiting for a restart nor stopping.";
    COUNTER ringrift_p2p_clock_steps_total = |s| &s.totals.clock_steps,
        "Wall clock steps of at least half a second on this machine.";
    COUNTER ringrift_p2p_suspends_total = |s| &s.totals.suspends,
        "Suspensions of this machine that lasted at least half a second.";
    GAUGE ringrift_p2p_store_works = |s| s.status.election.store_works,
        "1 if the vote store is healthy: its latest write and its latest check succeeded.";
    COUNTER ringrift_p2p_queue_overflows_total = |s| s.status.counters.overflows,
        "Inputs and outputs dropped because a queue was full.";
    COUNTER ringrift_p2p_log_lines_dropped_total =
        |s| s.metrics.log.as_ref().map_or(0, |queue| queue.dropped()),
        "Log lines dropped because standard error was slow.";
    COUNTER ringrift_p2p_http_connections_refused_total = |s| &s.totals.connections_refused,
        "HTTP connections rejected because the connection limit was reached.";
    GAUGE ringrift_p2p_forward_connections = |s| &s.totals.forward_connections,
        "Connections that `forward` is serving on this node.";
    COUNTER ringrift_p2p_forward_failures_total = |s| &s.totals.forward_failures,
        "Local clients that `forward` reset: the service was unreachable, or the connection limit was reached.";
    GAUGE ringrift_p2p_event_readers = |s| &s.totals.event_readers,
        "Clients subscribed to /events.";
    COUNTER ringrift_p2p_event_readers_refused_total = |s| &s.totals.event_readers_refused,
        "Subscriptions to /events rejected because the subscriber limit was reached.";
    COUNTER ringrift_p2p_event_resets_total = |s| &s.totals.event_resets,
        "Times that a subscriber of /events missed events and was sent the current state instead.";
    COUNTER ringrift_p2p_events_dropped_total = |s| &s.totals.events_dropped,
        "Events dropped before reaching /events because the HTTP thread fell behind.";
    GAUGE ringrift_p2p_build_info{version} = |_| samples_by_label([(env!("CARGO_PKG_VERSION"), true)]),
        "Always 1, labelled with the version.";
    GAUGE ringrift_orchestrator_uptime_seconds = |s| s.view.now.since(s.status.started_at),
        "Time since the process started.";
    GAUGE process_start_time_seconds = |s| s.status.started_unix,
        "Start time of the process, in Unix seconds.";
    COUNTER process_cpu_seconds_total = |_| process::cpu_seconds(),
        "Total CPU time used by the process.";
    GAUGE process_resident_memory_bytes = |s| s.process.resident_bytes(),
        "Resident memory of the process.";
    GAUGE process_virtual_memory_bytes = |s| s.process.virtual_bytes(),
        "Virtual memory of the process.";
    GAUGE process_open_fds = |_| process::open_files(), "Open file descriptors.";
    GAUGE process_max_fds = |_| process::max_files(), "Maximum number of open file descriptors.";
    GAUGE process_threads = |s| s.process.threads(), "Number of threads.";
}
