//! Diagnoses the problems that an operator should know about, each with a remedy.
//!
//! The terminal, the web page and the alerts all show this one list, so they cannot contradict each
//! other during an incident. `/status` has the full text, and each code is a label value of
//! `ringrift_p2p_problem`.
//!
//! The list is a function of one [`Snapshot`]. Nothing here performs I/O or reads a clock.
//!
//! Guidelines:
//! 1. A normal, permanent condition is not a problem: people learn to ignore a list that is never
//!    empty.
//! 2. Each fault yields one entry, and the most severe comes first.
//! 3. Messages name actual nodes, and every command in them can be copied as is.

pub(crate) mod advice;
mod disks;
mod leader_work;
pub(crate) mod members;
mod paths;
mod services;
mod settings;
mod stalls;
mod tailscale;
mod unreadable;
mod work;

use ringrift_client::api::{Problem, Severity};
use ringrift_proto::node::RescueStatus;
use ringrift_proto::node::status::{Ineligible, VoteProblem, VoterStatus};
use ringrift_proto::node::{describe_unresponsive, format_list};
use ringrift_proto::time::format_duration;
use ringrift_wire::{Eligibility, NodeId};
use std::collections::BTreeSet;
use std::time::Duration;

use self::advice::{admin_command, command, keepalived_hint, rescue, sentence, unreachable_remedy};
use crate::config::FileState;
use crate::state::summary::{LatestSummary, Summary, VoterSummary, duration};
use crate::state::{Snapshot, plaintext_warning};
use crate::telemetry::work::Unhealthy;

macro_rules! kinds {
    ($($kind:ident = $code:literal $severity:ident: $meaning:literal,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        enum Kind { $($kind,)* }

        impl Kind {
            const ALL: &[Self] = &[$(Self::$kind),*];

            /// Returns the code, the severity and the description.
            const fn describe(self) -> (&'static str, Severity, &'static str) {
                match self { $(Self::$kind => ($code, Severity::$severity, $meaning),)* }
            }

            const fn code(self) -> &'static str {
                self.describe().0
            }

            const fn severity(self) -> Severity {
                self.describe().1
            }
        }
    };
}

// The documentation, the metric labels and the catch-all alert are derived from this table.
kinds! {
    NoQuorum = "no_quorum" Critical: "this node cannot reach a quorum of voters",
    NoLeader = "no_leader" Critical: "there is no leader, for a reason other than quorum loss",
    StoreFailed = "store_failed" Critical: "this node cannot write its vote store",
    LeaderUnhealthy = "leader_unhealthy" Critical:
        "the leader's work has not been served for its allowance, or its health check or command is failing and no healthy voter can take over",
    CommitsStalled = "commits_stalled" Critical:
        "a majority of the voters has not stored a change to the lock table for ten seconds",
    LocksQuarantined = "locks_quarantined" Critical:
        "the leader grants no locks, because the record of earlier grants may be incomplete",
    HolderSilent = "holder_silent" Critical: "the holder of a lock has not renewed it for 15 seconds",
    ServiceDown = "service_down" Critical:
        "a service has not been served for its allowance, has had no healthy machine for ten seconds, or is installed but has been stopped everywhere for 30",
    ServiceAddressLapsing = "service_address_lapsing" Critical:
        "late renewals have kept a held virtual IP down for five seconds, or interrupted it three times in a minute",
    ProgramFailing = "program_failing" Critical:
        "an installed program keeps failing within five minutes of its start, on every machine that runs it",
    ServiceClaimFailing = "service_claim_failing" Warning: "the `--claim` command of a service has failed on a machine, and not succeeded there since",
    ServiceNoFailover = "service_no_failover" Warning: "no other machine could take over a service",
    ServiceUnreachable = "service_unreachable" Warning:
        "a machine that waits for a service gets no reply from the holder's virtual IP",
    ServicePreferenceTied = "service_preference_tied" Warning:
        "two machines of a service claim the same position in `--prefer`",
    ServiceAddressesDiffer = "service_addresses_differ" Warning: "the machines of a service disagree about its addresses, or only some have `--claim`",
    ServiceAddressShared = "service_address_shared" Warning:
        "two services, or a service and the leader, claim the same address",
    TailscaleDown = "tailscale_down" Warning: "Tailscale is stopped or logged out on this machine, or its daemon is down",
    TailscaleKeyExpiring = "tailscale_key_expiring" Warning: "this machine's Tailscale key expires within two weeks",
    PathDown = "path_down" Warning: "a live host cannot be reached at one of the addresses in its list",
    LockTableFailed = "lock_table_failed" Warning: "this node or the leader cannot write its copy of the lock table",
    CannotTakeOver = "cannot_take_over" Warning:
        "a voter could not replace the leader, because it lacks the leader work or cannot run it, or its lock table is behind",
    JobFailed = "job_failed" Warning: "the latest run of a job failed, was interrupted or was lost",
    JobHistoryFull = "job_history_full" Warning: "the job history is at least 90% full, in total or for one user",
    SummaryMissing = "summary_missing" Warning:
        "this node cannot fetch the state of locks and jobs from the leader",
    WorkFailed = "work_failed" Warning: "a hook has failed on a voter, which temporarily cannot lead",
    HookFailed = "hook_failed" Warning: "the latest run of `on_lose` or `on_leader_change` on this node failed",
    Unhealthy = "unhealthy" Warning:
        "a follower's health check is failing or has not passed yet, or its command crashed",
    NoRedundancy = "no_redundancy" Warning: "the cluster has only two machines, which is too few to fail over",
    LeaderLost = "leader_lost" Warning: "the leader is not responding, but its lease has not expired yet",
    OtherKey = "other_key" Warning: "gossip from another node cannot be decrypted",
    OtherRelease = "other_release" Warning:
        "another node runs an incompatible release; upgrade the older one",
    NameTaken = "name_taken" Warning: "two processes use the same node name",
    VotersMissing = "voters_missing" Warning: "one or more voters are not responding",
    VoteNotCounted = "vote_not_counted" Warning: "a voter is reachable, but cannot vote or does not acknowledge the leader",
    VotersUnconnected = "voters_unconnected" Warning:
        "two voters cannot reach each other, although others reach both",
    OtherCluster = "other_cluster" Warning: "a node belongs to another cluster or still has its voter set, or another cluster keeps contacting this node",
    VoterSetsDiffer = "voter_sets_differ" Warning: "a voter missed the latest change to the voter set",
    LeadersDiffer = "leaders_differ" Warning: "voters have reported different leaders for more than ten seconds",
    OldLeaders = "old_leaders" Warning:
        "the legacy cluster that this node shadows has more than one leader",
    AddressRefused = "address_refused" Warning: "a node advertises an unusable address",
    MembersFull = "members_full" Warning: "`membership.max_members` has kept a node from joining in the last minute",
    DiskFull = "disk_full" Warning: "the disk that holds the vote store is full",
    ForwardFull = "forward_full" Warning: "`forward` has reached its connection limit in the last minute",
    KeyFileUnusable = "key_file_unusable" Warning: "this node would fail to read its gossip keys on the next start",
    Configuration = "configuration" Warning:
"the node warned about its configuration at startup, or its settings differ from another node's",
    Stalls = "stalls" Info: "short outages have deposed the leader or interrupted a virtual IP three times in three days",
    TailscaleRelayed = "tailscale_relayed" Info: "Tailscale reaches a voter only through a relay",
    SummaryIncomplete = "summary_incomplete" Info:
        "the leader is new or runs an earlier release, or cannot fetch a voter's faults, so some problems may be missing",
    Drained = "drained" Info: "a voter or this node is drained",
    Removed = "removed" Info: "an operator has replaced this node or removed it from the voters, but it is still running",
    FileChanged = "file_changed" Info:
        "the configuration file has changed since the node started",
}

/// Returns every problem code with its description.
pub fn problem_codes() -> impl Iterator<Item = (&'static str, &'static str)> {
    Kind::ALL.iter().map(|kind| kind.describe()).map(|(code, _, meaning)| (code, meaning))
}

/// The disk usage, in percent, at which a disk counts as full.
const DISK_FULL_PERCENT: f64 = 98.0;

/// How long a condition must persist before it stops counting as transient.
const PERSISTENCE_THRESHOLD: Duration = Duration::from_secs(10);

/// Returns every code and whether it is active, for the metrics.
pub(crate) fn codes(context: &Snapshot<'_>) -> Vec<(&'static str, bool)> {
    let active = diagnose(context);
    Kind::ALL
        .iter()
        .map(|kind| (kind.code(), active.iter().any(|(found, _)| found == kind)))
        .collect()
}

/// Collects the problems found in one status. Each `check_*` method adds an entry if its condition
/// holds.
struct Problems<'a> {
    context: &'a Snapshot<'a>,
    latest: &'a LatestSummary,
    /// The current leader's summary and its age, if this node has a recent one.
    summary: Option<(&'a Summary, Duration)>,
    entries: Vec<(Kind, Problem)>,
}

/// Returns the current problems, most severe first.
pub fn problems(context: &Snapshot<'_>) -> Vec<Problem> {
    let mut entries = diagnose(context);
    entries.sort_by_key(|(kind, _)| kind.severity());
    entries.into_iter().map(|(_, problem)| problem).collect()
}

/// Runs every check, and returns the problems in the order in which they were found.
fn diagnose(context: &Snapshot<'_>) -> Vec<(Kind, Problem)> {
    let latest = context.info.summary.load();
    let summary = latest.get(context.view.leader, context.view.now);
    let mut problems = Problems { context, latest: &latest, summary, entries: Vec::new() };

    problems.check_leadership();
    problems.check_tailscale();
    problems.check_paths();
    problems.check_voters();
    problems.check_peers();
    problems.check_local_node();
    problems.check_lock_table();
    problems.check_work();
    problems.check_stalls();
    problems.check_forward_limit();
    problems.entries
}

impl<'a> Problems<'a> {
    /// Returns what the leader's summary says about a voter.
    fn voter_summary(&self, id: NodeId) -> Option<&'a VoterSummary> {
        self.summary?.0.voters.get(id.as_str())
    }

    fn add(&mut self, kind: Kind, mut text: String, fix: impl Into<Option<String>>) {
        if !text.ends_with(['.', '?']) {
            text.push('.');
        }
        let problem = Problem {
            code: kind.code().to_owned(),
            severity: kind.severity().as_str().to_owned(),
            text,
            fix: fix.into(),
        };
        self.entries.push((kind, problem));
    }

    fn check_leadership(&mut self) {
        let view = self.context.view;
        let status = view.status;
        if let Some(bootstrap) = &status.bootstrap {
            let unresponsive = self.without_unreadable(bootstrap.unresponsive.clone());
            let fix = if unresponsive.is_empty() {
                None
            } else {
                Some(unreachable_remedy(self.context, &unresponsive))
            };
            self.add(Kind::NoLeader, sentence(self.context, &status.no_leader_reason), fix);
        } else if !view.quorum_ok {
            self.report_no_quorum();
        } else if view.leader.is_none() && self.context.info.shadow.is_none() {
            // Shadows never lead, so a cluster of them has no leader.
            self.add(
                Kind::NoLeader,
                format!("There is no leader: {}", status.no_leader_reason),
                None,
            );
        }

        // Without a quorum, `report_no_quorum` already covers the missing leader.
        if view.quorum_ok {
            self.check_lost_leader();
        }
        self.check_reported_leaders();
        self.check_legacy_leaders();
    }

    fn check_lost_leader(&mut self) {
        let view = self.context.view;
        let Some(lost_leader) = view.lost_leader() else { return };
        let id = lost_leader.id;

        // An observer is not told of a resignation, but does learn that the leader's work failed.
        let has_resigned = view
            .voter(id)
            .is_some_and(|voter| voter.priority.eligibility == Eligibility::WorkFailed);
        if has_resigned {
            let text = format!(
                "The leader, {id}, has resigned because its work failed, and this node has not heard of a successor yet"
            );
            self.add(Kind::LeaderLost, text, None);
            return;
        }

        let silence = format_duration(view.now.since(lost_leader.heard_at));
        let lease_left = format_duration(view.now.until(lost_leader.valid_until()));
        let successor = view.top_voter_except(id);
        let successor = successor.as_ref().map_or("another voter", NodeId::as_str);
        let text = format!(
            "The leader, {id}, has not responded for {silence}; {successor} will take over within {lease_left}"
        );
        self.add(Kind::LeaderLost, text, unreachable_remedy(self.context, &[id]));
    }

    fn check_reported_leaders(&mut self) {
        let view = self.context.view;
        // A leader change takes a moment to reach every voter.
        if let Some(election) = view.status.election.history.first()
            && view.now.since(election.started_at + election.took) < PERSISTENCE_THRESHOLD
        {
            return;
        }

        let reported_leaders = view.leaders_reported();
        if reported_leaders.len() > 1 {
            let leaders: Vec<&str> = reported_leaders.iter().map(NodeId::as_str).collect();
            let text = format!("Voters report different leaders: {}", leaders.join(", "));
            self.add(Kind::LeadersDiffer, text, None);
        }
    }

    fn check_forward_limit(&mut self) {
        let Some(limit) = self.context.info.forward_limit.load_full() else { return };
        if !limit.is_recent(self.context.view.now) {
            return;
        }

        let text = format!(
            "`forward` has reached its limit of {} connections, so further clients wait and are then reset",
            limit.connections
        );
        let fix = "Use smaller connection pools, or raise this node's open file limit (LimitNOFILE=): it forwards \
                   one connection per ten file descriptors, up to 8,192";
        self.add(Kind::ForwardFull, text, fix.to_owned());
    }

    /// Reports a split brain in the legacy cluster that this node shadows.
    fn check_legacy_leaders(&mut self) {
        let Some(shadow) = &self.context.info.shadow else { return };
        let shadow = shadow.load_full();
        if shadow.leaders.len() <= 1 {
            return;
        }

        let text = format!(
            "The legacy cluster that this node shadows has {} leaders: {}",
            shadow.leaders.len(),
            format_list(&shadow.leaders)
        );
        let fix =
            "Each of them is assigning work. Restart p2p_orchestrator.py on all but one of them";
        self.add(Kind::OldLeaders, text, fix.to_owned());
    }

    /// Returns the unreachable voters.
    fn unreachable_voters(&self) -> Vec<NodeId> {
        self.voters_where(|voter| !self.context.view.is_reachable(voter.id))
    }

    fn voters_where(&self, predicate: impl Fn(&VoterStatus) -> bool) -> Vec<NodeId> {
        self.context
            .view
            .status
            .voters
            .iter()
            .filter(|voter| predicate(voter))
            .map(|voter| voter.id)
            .collect()
    }

    fn describe_silence(&self, ids: &[NodeId]) -> String {
        let view = self.context.view;
        describe_unresponsive(view.now, ids, |&id| {
            view.status.member(id).and_then(|member| member.last_heard)
        })
    }

    /// Filters out nodes whose gossip arrives but cannot be decoded, since a more specific problem
    /// covers them.
    fn without_unreadable(&self, mut unresponsive: Vec<NodeId>) -> Vec<NodeId> {
        let unreadable = self.unreadable();
        unresponsive.retain(|id| unreadable.iter().all(|(member, _)| member != id));
        unresponsive
    }

    fn report_no_quorum(&mut self) {
        let view = self.context.view;
        let missing = self.unreachable_voters();
        let needed = view.status.quorum.saturating_sub(view.voters_alive);
        let restore_hint = match needed {
            _ if needed >= missing.len() => String::new(),
            1 => ". Restoring one of them is enough".to_owned(),
            _ => format!(". Restoring {needed} of them is enough"),
        };

        let is_isolated = view.peers.total() > 0 && view.peers.reachable() == 0;
        let is_offline = is_isolated && self.context.info.tailscale.load().outage.is_some();
        let is_rescuing = matches!(view.status.rescue, Some(RescueStatus::InProgress(_)));
        let fix =
            if is_offline || is_rescuing || self.without_unreadable(missing.clone()).is_empty() {
                None
            } else if is_isolated {
                Some(
                    "This node cannot reach any other, so check this machine's network: `ip \
                     -brief address`, `ringrift-p2p check --net`"
                        .to_owned(),
                )
            } else {
                Some(unreachable_remedy(self.context, &missing) + &restore_hint)
            };
        self.add(Kind::NoQuorum, sentence(self.context, &view.status.no_leader_reason), fix);
    }

    fn check_voters(&mut self) {
        self.check_suppressed_voters();
        self.check_missing_voters();
        self.check_lost_stores();
        for voter in &self.context.view.status.voters {
            self.check_vote(voter);
        }
        self.check_foreign_voters();
        self.check_voter_sets();
        self.check_drained();
        self.check_health();
        self.check_remote_work_failures();
        self.check_voter_connectivity();
        self.check_redundancy();
    }

    /// Reports unreachable voters, unless a more specific problem covers them.
    fn check_missing_voters(&mut self) {
        let view = self.context.view;
        let lost_leader = view.lost_leader().map(|leader| leader.id);
        let mut missing = self.without_unreadable(self.unreachable_voters());
        missing.retain(|&id| lost_leader != Some(id));
        let Some(dead_voter) = missing.first() else { return };
        if !view.quorum_ok || view.status.bootstrap.is_some() {
            return;
        }

        let text = self.describe_silence(&missing) + self.bare_quorum_warning();
        let mut fix = unreachable_remedy(self.context, &missing);
        if let Some(standby) = view.status.standbys.iter().find(|&&id| view.is_reachable(id)) {
            let replace =
                admin_command(self.context, &format!("voters replace {dead_voter} {standby}"));
            fix += &format!(". If {dead_voter} is permanently gone: {replace}");
        }
        self.add(Kind::VotersMissing, text, fix);
    }

    /// Reports a voter that is reachable, but whose vote does not count.
    fn check_vote(&mut self, voter: &VoterStatus) {
        if let Some(text) = self.store_failure(voter) {
            self.report_store_failure(voter, text);
            return;
        }

        let Some(problem) = &voter.problem else { return };
        let id = voter.id;
        let (description, fix) = match problem {
            VoteProblem::LostStore if !self.context.view.quorum_ok => return,
            VoteProblem::LostStore => {
                ("has lost its vote store, and will vote again once the leader readmits it", None)
            }
            VoteProblem::Unacknowledged => {
                self.report_unacknowledged(id);
                return;
            }
            VoteProblem::Returning => {
                ("has a new address, and will vote again once the leader readmits it", None)
            }
            VoteProblem::Moved => (
                "responds from an address other than its registered one, so it cannot vote",
                self.context.gossip_address(id).map(|address| {
                    let add = admin_command(self.context, &format!("voters add {id}={address}"));
                    format!("If it has moved: {add}")
                }),
            ),
            VoteProblem::Undialled => (
                "is reachable only through its own outbound connections, so it cannot vote without a \
                 gossip key",
                Some("Give all nodes a key: `ringrift-p2p keygen`".to_owned()),
            ),
        };
        self.add(Kind::VoteNotCounted, format!("{id} {description}"), fix);
    }

    fn check_foreign_voters(&mut self) {
        // The election remembers a foreign node for minutes, even once the real voter is back.
        let mut foreign = self.context.view.status.election.foreign.clone();
        foreign.retain(|&id| !self.follows_leader(id));
        if foreign.is_empty() {
            return;
        }

        let belong = if foreign.len() == 1 { "belongs" } else { "belong" };
        let text = format!("{} {belong} to another cluster", format_list(&foreign));
        let fix = "Decide which cluster to keep. On each machine of the other one: stop the node, delete its data \
                   directory, and start it again";
        self.add(Kind::OtherCluster, text, fix.to_owned());
    }

    fn follows_leader(&self, id: NodeId) -> bool {
        self.context.view.leader != Some(id)
            && self.voter_summary(id).is_some_and(|seen| seen.unacknowledged_seconds.is_none())
    }

    fn check_voter_sets(&mut self) {
        let mismatched = self.voters_where(|voter| voter.set_mismatch);
        if !mismatched.is_empty() {
            let have = if mismatched.len() == 1 { "has" } else { "have" };
            let text = format!(
                "{} {have} missed the latest change to the voter set",
                format_list(&mismatched)
            );
            self.add(Kind::VoterSetsDiffer, text, None);
        }
    }

    fn check_drained(&mut self) {
        let drained = self.voters_where(|voter| voter.priority.eligibility == Eligibility::Drained);
        if let Some(first) = drained.first() {
            let (are, they) = if drained.len() == 1 { ("is", "it") } else { ("are", "they") };
            let text = format!(
                "{} {are} drained: {they} will not lead until resumed",
                format_list(&drained)
            );
            self.add(Kind::Drained, text, command(self.context, *first, "resume"));
        }

        let view = self.context.view;
        let status = view.status;
        if status.drained && view.voter(status.node).is_none() {
            let text = format!(
                "{} is drained: it queues last for locks and jobs until resumed",
                status.node
            );
            self.add(Kind::Drained, text, command(self.context, status.node, "resume"));
        }
    }

    /// Reports a voter that responds to probes, but not to the leader's heartbeats.
    fn report_unacknowledged(&mut self, id: NodeId) {
        let Some(leader) = self.context.view.leader else { return };
        if self.unconnected_voters().contains(&[id.min(leader), id.max(leader)]) {
            return;
        }

        let mut text =
            format!("{id} responds to probes, but has not acknowledged the leader, {leader}");
        if let Some((_, age)) = self.summary
            && let Some(voter) = self.voter_summary(id)
            && let Some(seconds) = voter.unacknowledged_seconds
        {
            text += &format!(", for {}", format_duration(duration(seconds) + age));
        }
        text += self.bare_quorum_warning();

        let address = self.context.gossip_address(id).map(|address| format!(", {address}"));
        let fix = format!(
            "If a node of another cluster has taken its address{}, stop that node and start {id}. \
             Otherwise, for the cause: `ringrift-p2p status --why {id}`",
            address.unwrap_or_default()
        );
        self.add(Kind::VoteNotCounted, text, fix);
    }

    /// Reports voters that respond again but are still listed as dead, because flap damping has
    /// suppressed them.
    fn check_suppressed_voters(&mut self) {
        let view = self.context.view;
        for id in view.status.voters.iter().map(|voter| voter.id) {
            let Some(until) = view.status.suppressed_until(id) else { continue };
            let text = format!(
                "{id} is responding again after repeated outages. It votes and may lead, but is \
                 listed as dead until it has been stable for another {}",
                format_duration(view.now.until(until))
            );
            let fix = format!("If the outages continue, check the network and the load of {id}");
            self.add(Kind::VotersMissing, text, fix);
        }
    }

    /// Reports other voters whose leader work has failed. This node's own failure is reported with
    /// its cause.
    fn check_remote_work_failures(&mut self) {
        let me = self.context.view.status.node;
        let failed = self.voters_where(|voter| {
            voter.id != me && voter.priority.eligibility == Eligibility::WorkFailed
        });
        if let Some(first) = failed.first() {
            let they = if failed.len() == 1 { "it" } else { "they" };
            let text = format!(
                "Leader work failed on {}, so {they} cannot lead for the time being",
                format_list(&failed)
            );
            self.add(Kind::WorkFailed, text, format!("For details: `ringrift-p2p status {first}`"));
        }
    }

    /// Reports a two-machine cluster. The second machine looks like a spare, but failover needs a
    /// third, because one of two machines is not a majority.
    fn check_redundancy(&mut self) {
        let view = self.context.view;
        if view.peers.total() != 1 || view.status.bootstrap.is_some() {
            return;
        }

        let required_voters = match view.status.voters.as_slice() {
            [only] => format!("{}, the only voter,", only.id),
            [_, _] => "either of them".to_owned(),
            _ => return,
        };
        let text = format!(
            "Two machines cannot fail over: while {required_voters} is down, there is no leader"
        );
        let fix = "Add a third machine. A small one will do: `sudo ringrift-p2p setup --join TOKEN --witness`";
        self.add(Kind::NoRedundancy, text, fix.to_owned());
    }

    /// Reports voters that have lost their vote store, if no quorum is left to elect a leader that
    /// could readmit them.
    fn check_lost_stores(&mut self) {
        let view = self.context.view;
        let lost = self.voters_where(|voter| voter.problem == Some(VoteProblem::LostStore));
        if lost.is_empty() || view.quorum_ok {
            return;
        }

        let (have, them) = if lost.len() == 1 { ("has", "it") } else { ("have", "them") };
        let text = format!(
            "{} {have} lost the vote store, and no quorum is left to readmit {them}",
            format_list(&lost)
        );
        self.add(Kind::VoteNotCounted, text, rescue(self.context));
    }

    /// Reports voters whose health check or leader work is failing.
    fn check_health(&mut self) {
        if let Some(leader) = self.unhealthy_leader() {
            let text =
                format!("{leader} is unhealthy, but remains the leader {}", self.reason_to_stay());
            self.report_unhealthy(Kind::LeaderUnhealthy, &[leader], text);
        }

        let view = self.context.view;
        let others = self.voters_where(|voter| {
            voter.priority.eligibility == Eligibility::Unhealthy
                && view.leader != Some(voter.id)
                && !self.only_lacks_work(voter.id)
        });
        if !others.is_empty() {
            let (are, they) =
                if others.len() == 1 { ("is", "it leads") } else { ("are", "they lead") };
            let text = format!(
                "{} {are} unhealthy, so {they} only if no healthy voter can",
                format_list(&others)
            );
            self.report_unhealthy(Kind::Unhealthy, &others, text);
        }
    }

    /// Completes `text` with the reason why this node, or else the first of `ids`, is unhealthy.
    fn report_unhealthy(&mut self, kind: Kind, ids: &[NodeId], mut text: String) {
        let Some(&first) = ids.first() else { return };
        let fix = if ids.contains(&self.context.view.status.node)
            && let Some(reason) = self.context.info.unhealthy.load_full()
        {
            text += &format!(". On this node, {reason}");
            self.unhealthy_remedy(&reason)
        } else {
            if let Some(seen) = self.voter_summary(first)
                && let Some(reason) = &seen.faults.unhealthy
            {
                text += &format!(". On {first}, {reason}");
            }
            format!("For details: `ringrift-p2p status {first}`")
        };

        if kind == Kind::LeaderUnhealthy
            && let Some(outage) = self.describe_work_outage()
        {
            text += &format!(". {outage}");
        }
        self.add(kind, text, fix);
    }

    fn unhealthy_remedy(&self, reason: &Unhealthy) -> String {
        match reason {
            Unhealthy::CheckPending => "Wait for the next run of the check".to_owned(),
            Unhealthy::Stranded => paths::stranded_remedy(&[self.context.view.status.node]),
            Unhealthy::Address(reason) => {
                let hint = keepalived_hint([reason.as_str()].into_iter());
                format!("Fix the cause; the node then recovers by itself{hint}")
            }
            Unhealthy::CheckFailing(_) | Unhealthy::HeldDown | Unhealthy::CrashLoop(_) => {
                let log_hint = if self.context.info.installation.is_service {
                    ": `sudo journalctl -u ringrift-p2p`"
                } else {
                    ""
                };
                if self.runs_command_that_fails_check() {
                    return format!(
                        "Check the log for details{log_hint}. If the program does not recover once the cause is fixed, {}",
                        self.restart_advice()
                    );
                }
                format!(
                    "Check the log for details{log_hint}. Once it is fixed: {}",
                    admin_command(self.context, "resume")
                )
            }
        }
    }

    /// Returns a warning to append if only a bare quorum is left, otherwise the empty string.
    fn bare_quorum_warning(&self) -> &'static str {
        let view = self.context.view;
        let is_operational = view.quorum_ok && view.status.bootstrap.is_none();
        if is_operational && view.voters_alive == view.status.quorum {
            ". If one more voter fails, no leader can be elected"
        } else {
            ""
        }
    }

    /// Returns whether a node has been listed as alive for long enough that the reachability rows,
    /// both its own and those of the others, should have caught up.
    fn is_steadily_alive(&self, id: NodeId) -> bool {
        let view = self.context.view;
        if let Some(member) = view.status.member(id)
            && view.now.since(member.since) < PERSISTENCE_THRESHOLD
        {
            return false;
        }
        view.is_reachable(id) && view.status.suppressed_until(id).is_none()
    }

    /// Returns the pairs of voters that cannot reach each other although other voters reach both.
    fn unconnected_voters(&self) -> BTreeSet<[NodeId; 2]> {
        let view = self.context.view;
        let mut pairs: BTreeSet<[NodeId; 2]> = BTreeSet::new();
        for row in &view.status.reachability {
            // Just after startup, this node has not heard from the others yet.
            let stable_since = row.stable_since.max(view.status.started_at);
            let is_fresh = view.now.since(stable_since) < PERSISTENCE_THRESHOLD;
            if is_fresh || !self.is_steadily_alive(row.reporter) {
                continue;
            }

            // A voter's first row reaches nobody. Tailscale can hold it back until a handshake has
            // completed, so that it replaces the later rows, which took the second path.
            let reaches_nobody = row.links.iter().all(|(_, link)| link.is_none());
            if reaches_nobody && row.reporter != view.status.node {
                continue;
            }

            for &(peer, link) in &row.links {
                if link.is_none() && self.is_steadily_alive(peer) {
                    pairs.insert([row.reporter.min(peer), row.reporter.max(peer)]);
                }
            }
        }
        pairs
    }

    fn check_voter_connectivity(&mut self) {
        for [first, second] in self.unconnected_voters() {
            let text = format!(
                "{first} and {second} cannot reach each other, although other voters reach both"
            );
            let fix = format!(
                "If one of them has just recovered from repeated outages, this clears within about two minutes. \
                 Otherwise allow UDP and TCP port {} between them in both directions. On {first}: \
                 `ringrift-p2p check --net`",
                self.context.info.address.port()
            );
            self.add(Kind::VotersUnconnected, text, fix);
        }
    }

    fn check_peers(&mut self) {
        let context = self.context;
        for member in &context.view.status.members {
            if let Some(text) = members::conflict(member) {
                let fix = "If it runs on a machine that was replaced, uninstall it there. Otherwise give it a different name with `--node`".to_owned();
                self.add(Kind::NameTaken, sentence(context, &text), fix);
            }
            if let Some(text) = members::address_refused(member) {
                self.add(Kind::AddressRefused, sentence(context, &text), None);
            }
        }

        if let Some(limit) = context.view.status.exceeded_member_limit {
            let text = format!(
                "A node cannot join, because this node has reached its limit of {limit} members"
            );
            let fix =
                "Raise `membership.max_members` on every node, and restart them one at a time";
            self.add(Kind::MembersFull, text, fix.to_owned());
        }

        self.check_settings();
        self.check_key_mismatch();
        self.check_version_mismatch();
        self.check_cluster_mismatch();
        self.check_foreign_gossip();
    }

    fn check_local_node(&mut self) {
        self.check_local_work();
        self.check_vote_store();
        self.check_removal();
        self.check_files();

        let context = self.context;
        let plaintext = plaintext_warning(&context.info.keys.load().public);
        for warning in context.info.warnings.iter().chain(&plaintext) {
            self.add(Kind::Configuration, sentence(context, warning), None);
        }
        if context.info.address.ip() == context.info.initial_ip
            && let Some(warning) = &context.info.initial_ip_warning
        {
            self.add(Kind::Configuration, sentence(context, warning), None);
        }
    }

    /// Reports the failures of this node's leader work and hooks.
    fn check_local_work(&mut self) {
        let context = self.context;
        let work = context.info.work.load();
        let log_location = if context.info.installation.is_service {
            "`sudo journalctl -u ringrift-p2p`"
        } else {
            "The node's log"
        };

        if let Some(Ineligible::WorkFailed { until }) = context.view.status.election.ineligible {
            let reason = work.failure.as_deref().unwrap_or("see the log");
            let remaining = format_duration(context.view.now.until(until));
            let text = format!(
                "Leader work failed on this node: {reason}. It may lead again in {remaining}"
            );
            let fix = format!(
                "{log_location} has its output. Once it is fixed, skip the wait with {}",
                admin_command(context, "resume")
            );
            self.add(Kind::WorkFailed, text, fix);
        }

        for reason in &work.hook_failures {
            let fix = format!(
                "{log_location} has its output. This clears when the hook next succeeds, or with {}",
                admin_command(context, "resume")
            );
            self.add(Kind::HookFailed, format!("On this node, {reason}"), fix);
        }
    }

    fn check_vote_store(&mut self) {
        let context = self.context;
        let status = context.view.status;
        if !status.election.store_works {
            let reason = status.election.store_problem.as_deref().unwrap_or("see the log");
            let text = format!(
                "This node cannot write its vote store, so it cannot vote or be elected: {reason}"
            );
            let fix = format!("Check the disk that holds {}", context.info.data_dir.display());
            self.add(Kind::StoreFailed, text, fix);
        }

        if let Some(disk) = context.usage.disk
            && disk >= DISK_FULL_PERCENT
        {
            let text = format!(
                "The disk that holds {} is {disk:.0}% full. The vote store is preallocated, but logs and other \
                 programs may fail",
                context.info.data_dir.display()
            );
            self.add(Kind::DiskFull, text, "Find out what is using the space: `df -h`".to_owned());
        }
    }

    /// Reports that this node was removed from the voters. A replaced machine that boots again
    /// becomes an observer, and its clients still compete for locks and jobs, which the operator
    /// may not expect.
    fn check_removal(&mut self) {
        let status = self.context.view.status;
        if !status.removed || status.voter_set.contains(status.node) {
            return;
        }

        let node = status.node;
        let text = format!(
            "This node, {node}, was replaced or removed from the voters, but commands on this machine still \
             acquire locks and run jobs"
        );
        let retire_step = match self.context.info.config.local {
            Some(_) => "run `sudo ringrift-p2p setup --remove`",
            None => "stop the node",
        };
        let fix = format!(
            "To retire the machine, disable its services and jobs, then {retire_step}. To make it a voter again: \
             {}",
            admin_command(self.context, &format!("voters add {node}"))
        );
        self.add(Kind::Removed, text, fix);
    }

    fn check_lock_table(&mut self) {
        let info = self.context.info;
        if let Some(error) = info.lock_table_error.load().as_deref() {
            let text = format!(
                "This node cannot write the lock table: {error}. Locks are granted only while a majority of the \
                 voters can"
            );
            let fix = format!("Check the disk that holds {}", info.data_dir.display());
            self.add(Kind::LockTableFailed, text, fix);
        }
    }

    /// Reports a configuration or key file that has changed since startup.
    fn check_files(&mut self) {
        if self.context.usage.file == FileState::InvalidKeyFile {
            let text =
                "The gossip key file is no longer usable, so this node would fail to restart";
            let fix = "It must belong to the node's user and have mode 600. To see the error: \
                       `sudo ringrift-p2p reload-keys`";
            self.add(Kind::KeyFileUnusable, text.to_owned(), fix.to_owned());
        }

        let Some(path) = &self.context.info.config.path else { return };
        let path = path.display();
        match self.context.usage.file {
            FileState::Unchanged | FileState::InvalidKeyFile => {}
            FileState::Changed => {
                let text = format!("{path} has changed since this node started");
                let restart_hint = if self.context.info.installation.is_service {
                    ": `sudo systemctl restart ringrift-p2p`"
                } else {
                    ""
                };
                let fix = format!("To apply it, restart the nodes one at a time{restart_hint}");
                self.add(Kind::FileChanged, text, fix);
            }
            FileState::Invalid => {
                let text = format!("{path} is no longer valid, so this node would fail to restart");
                let fix = format!("`ringrift-p2p check --config {path}`");
                self.add(Kind::Configuration, text, fix);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::fixtures::{context_at, info};
    use crate::telemetry::fixtures::{self, NOW};
    use ringrift_client::api::ProblemCode;
    use ringrift_proto::membership::Health;
    use ringrift_proto::node::status::{LinkQuality, ReachabilityRow, Status};

    /// Returns the text of each problem with this code that names `node`.
    fn texts(status: &Status, code: &str, node: NodeId) -> Vec<String> {
        let info = info();
        let problems = problems(&context_at(status, &info, NOW)).into_iter();
        let texts = problems.filter(|problem| problem.code == code).map(|problem| problem.text);
        texts.filter(|text| text.contains(node.as_str())).collect()
    }

    fn other_live_voter(status: &Status) -> NodeId {
        let mut voters = status.voters.iter().map(|voter| voter.id);
        let is_live = |id| status.member(id).is_some_and(|member| member.is_reachable());
        voters.find(|&id| id != status.node && is_live(id)).unwrap()
    }

    /// The critical problems that page through another metric than `ringrift_p2p_problem`, with that
    /// metric and the reason.
    const PAGED_INDIRECTLY: [(Kind, &str); 3] = [
        // A single node that is cut off reports these two, while the cluster works.
        (Kind::NoQuorum, "ringrift_quorum_margin"),
        (Kind::NoLeader, "ringrift_p2p_leader_id"),
        // This gauge has the same condition.
        (Kind::StoreFailed, "ringrift_p2p_store_works"),
    ];

    #[test]
    fn every_critical_problem_has_a_critical_alert() {
        let rules = include_str!("../../config/prometheus/alerts.yaml").split("- alert: ");
        let mut critical_conditions = String::new();
        for (condition, _) in
            rules.filter_map(|rule| rule.split_once("labels: {severity: critical}"))
        {
            critical_conditions += condition;
        }

        for &kind in Kind::ALL {
            let (code, Severity::Critical, _) = kind.describe() else { continue };
            let series = match PAGED_INDIRECTLY.iter().find(|(exception, _)| *exception == kind) {
                Some((_, metric)) => (*metric).to_owned(),
                None => format!("ringrift_p2p_problem{{problem=\"{code}\"}}"),
            };
            assert!(critical_conditions.contains(&series), "no critical alert uses {series}");
        }
    }

    #[test]
    fn client_codes_name_their_kinds() {
        for (code, kind) in [
            (ProblemCode::LocksQuarantined, Kind::LocksQuarantined),
            (ProblemCode::Removed, Kind::Removed),
            (ProblemCode::SummaryMissing, Kind::SummaryMissing),
        ] {
            assert_eq!(code.as_str(), kind.code());
        }
    }

    #[test]
    fn suppressed_voter_is_not_reported_as_unresponsive() {
        let mut status = fixtures::leader();
        let id = other_live_voter(&status);
        let voters_alive = status.voters_alive();
        let member = status.members.iter_mut().find(|member| member.id == id).unwrap();
        member.health = Health::Dead;
        member.accusations.responds_while_suppressed = true;
        member.accusations.suppressed_until = Some(NOW + Duration::from_secs(40));
        assert_eq!(status.voters_alive(), voters_alive);
        let texts = texts(&status, "voters_missing", id);
        assert!(matches!(&texts[..], [text] if text.contains("40 s")), "{texts:?}");
    }

    #[test]
    fn own_link_must_stay_down_as_long_as_that_of_another_voter() {
        let mut status = fixtures::leader();
        let id = other_live_voter(&status);
        for (seconds, expected) in [(9, 0), (10, 1)] {
            let stable_since = NOW - Duration::from_secs(seconds);
            let links = vec![(id, None)];
            status.reachability = vec![ReachabilityRow {
                reporter: status.node,
                received_at: NOW,
                stable_since,
                links,
            }];
            assert_eq!(texts(&status, "voters_unconnected", id).len(), expected);
        }
    }

    /// Returns a link from `reporter` that works, to a voter other than this node.
    fn working_link(status: &Status, reporter: NodeId) -> (NodeId, Option<LinkQuality>) {
        let peer = status.voters.iter().find(|voter| !voter.is_self && voter.id != reporter);
        (peer.unwrap().id, Some(LinkQuality { round_trip: Duration::ZERO, loss: 0 }))
    }

    #[test]
    fn delayed_first_row_is_not_reported_as_unconnected() {
        let mut status = fixtures::leader();
        let id = other_live_voter(&status);
        let (peer, link) = working_link(&status, id);
        let received_at = NOW - Duration::from_secs(30);
        for (link, expected) in [(None, 0), (link, 1)] {
            status.reachability = vec![ReachabilityRow {
                reporter: id,
                received_at,
                stable_since: received_at,
                links: vec![(status.node, None), (peer, link)],
            }];
            assert_eq!(texts(&status, "voters_unconnected", id).len(), expected);
        }
    }

    #[test]
    fn voter_that_has_just_returned_is_not_reported_as_unconnected() {
        let mut status = fixtures::leader();
        let id = other_live_voter(&status);
        let received_at = NOW - Duration::from_secs(30);
        status.reachability = vec![
            ReachabilityRow {
                reporter: status.node,
                received_at: NOW,
                stable_since: received_at,
                links: vec![(id, None)],
            },
            ReachabilityRow {
                reporter: id,
                received_at,
                stable_since: received_at,
                links: vec![(status.node, None), working_link(&status, id)],
            },
        ];
        assert_eq!(texts(&status, "voters_unconnected", id).len(), 1);

        let member = status.members.iter_mut().find(|member| member.id == id).unwrap();
        member.since = NOW - Duration::from_secs(1);
        assert!(texts(&status, "voters_unconnected", id).is_empty());
    }

    #[test]
    fn failed_work_on_another_voter_is_reported() {
        let mut status = fixtures::leader();
        let id = other_live_voter(&status);
        assert!(texts(&status, "work_failed", id).is_empty());
        let voter = status.voters.iter_mut().find(|voter| voter.id == id).unwrap();
        voter.priority.eligibility = Eligibility::WorkFailed;
        assert_eq!(texts(&status, "work_failed", id).len(), 1);
    }
}
