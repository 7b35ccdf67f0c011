//! The table of problem codes, each with its severity and description.

use ringrift_client::api::Severity;

macro_rules! kinds {
    ($($kind:ident = $code:literal $severity:ident: $meaning:literal,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Kind { $($kind,)* }

        impl Kind {
            pub(super) const ALL: &[Self] = &[$(Self::$kind),*];

            /// Returns the code, the severity and the description.
            const fn describe(self) -> (&'static str, Severity, &'static str) {
                match self { $(Self::$kind => ($code, Severity::$severity, $meaning),)* }
            }

            pub(super) const fn code(self) -> &'static str {
                self.describe().0
            }

            pub(super) const fn severity(self) -> Severity {
                self.describe().1
            }
        }
    };
}

// The documentation, the metric labels and the catch-all alert are derived from this table.
kinds! {
    NoQuorum = "no_quorum" Critical: "this node cannot reach a quorum of voters",
    NoLeader = "no_leader" Critical: "there is no leader, for a reason other than quorum loss",
    TwoClusters = "two_clusters" Critical: "some members belong to another cluster, and both clusters have a leader",
    StoreFailed = "store_failed" Critical: "this node cannot write its vote store",
    LeaderUnhealthy = "leader_unhealthy" Critical:
        "the leader's work has not been served for its allowance, or its health check or command \
         is failing and no healthy voter can take over",
    WorkStopOverdue = "work_stop_overdue" Critical:
        "the leader's work has been stopped for longer than `work stop` announced",
    CommitsStalled = "commits_stalled" Critical:
        "a majority of the voters has not stored a change to the lock table for ten seconds",
    LocksQuarantined = "locks_quarantined" Critical:
        "the leader grants no locks, because the record of earlier grants may be incomplete",
    HolderSilent = "holder_silent" Critical: "the holder of a lock has not renewed it for 15 seconds",
    HolderStuck = "holder_stuck" Critical:
        "the holder of a lock keeps it for a process that still exists a minute after SIGKILL",
    ServiceDown = "service_down" Critical:
        "a service has not been served for its allowance, has had no healthy machine for ten \
         seconds, or is installed but has been stopped everywhere for 30",
    ServiceAddressLapsing = "service_address_lapsing" Critical:
        "late renewals have kept a held virtual IP down for five seconds, or interrupted it three times in a minute",
    ProgramFailing = "program_failing" Critical:
        "an installed program keeps failing within five minutes of its start, on every machine that runs it",
    ServiceClaimFailing = "service_claim_failing" Warning:
        "the `--claim` command of a service has failed on a machine, and not succeeded there since",
    ServiceNoFailover = "service_no_failover" Warning: "no other machine could take over a service",
    ServiceUnreachable = "service_unreachable" Warning:
        "a machine that waits for a service gets no reply from the holder's virtual IP",
    ServicePreferenceTied = "service_preference_tied" Warning:
        "two machines of a service claim the same position in `--prefer`",
    ServiceAddressesDiffer = "service_addresses_differ" Warning:
        "the machines of a service disagree about its addresses, or only some have `--claim`",
    ServiceAddressShared = "service_address_shared" Warning:
        "two services, or a service and the leader, claim the same address",
    TailscaleDown = "tailscale_down" Warning:
        "Tailscale is stopped or logged out on this machine, or its daemon is down",
    TailscaleKeyExpiring = "tailscale_key_expiring" Warning: "this machine's Tailscale key expires within two weeks",
    TailscaleMisnamed = "tailscale_misnamed" Warning:
        "a live host's MagicDNS name in the configuration leads to another machine, or to none",
    PathDown = "path_down" Warning: "a live host cannot be reached at one of the addresses in its list",
    LockTableFailed = "lock_table_failed" Warning: "this node or the leader cannot write its copy of the lock table",
    CannotTakeOver = "cannot_take_over" Warning:
        "a voter could not replace the leader, because it lacks the leader work or cannot run it, \
         or its lock table is behind",
    NoSuccessor = "no_successor" Warning: "every other voter that could replace the leader is drained",
    JobFailed = "job_failed" Warning: "the latest run of a job failed, was interrupted or was lost",
    JobOverdue = "job_overdue" Warning: "a job has stopped running regularly, or has been running for unusually long",
    JobNameShared = "job_name_shared" Warning:
        "in the last day, this node has refused a job's command because another command has the same name",
    JobHistoryFull = "job_history_full" Warning: "the job history is at least 90% full, in total or for one user",
    SummaryMissing = "summary_missing" Warning:
        "this node cannot fetch the state of locks and jobs from the leader",
    WorkStopped = "work_stopped" Warning: "an operator has stopped the leader's work",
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
    VoteNotCounted = "vote_not_counted" Warning:
        "a voter is reachable, but cannot vote or does not acknowledge the leader",
    VotersUnconnected = "voters_unconnected" Warning:
        "two voters cannot reach each other, although others reach both",
    OtherCluster = "other_cluster" Warning:
        "a node belongs to another cluster or still has its voter set, or another cluster keeps contacting this node",
    VoterSetsDiffer = "voter_sets_differ" Warning: "a voter missed the latest change to the voter set",
    LeadersDiffer = "leaders_differ" Warning: "voters have reported different leaders for more than ten seconds",
    OldLeaders = "old_leaders" Warning:
        "the Python cluster that this node shadows has more than one leader",
    StrangerIgnored = "stranger_ignored" Warning: "without a key, this node ignores gossip from an unlisted public address",
    StandbyExcluded = "standby_excluded" Warning:
        "without a key, the address of a live standby keeps it from being promoted",
    AddressRefused = "address_refused" Warning: "a node advertises an unusable address",
    MembersFull = "members_full" Warning: "`membership.max_members` has kept a node from joining in the last minute",
    DiskFull = "disk_full" Warning: "the disk that holds the vote store is full",
    ForwardFull = "forward_full" Warning: "`forward` has reached its connection limit in the last minute",
    KeyFileUnusable = "key_file_unusable" Warning: "this node would fail to read its gossip keys on the next start",
    KeyFileChanged = "key_file_changed" Warning: "the key file differs from the gossip keys that this node uses",
    Insecure = "insecure" Warning:
        "nodes are on public addresses without a gossip key, or voters accept plaintext despite one or refuse each other's admin token",
    Configuration = "configuration" Warning:
        "the node warned about its configuration at startup, or its settings differ from another node's",
    Stalls = "stalls" Info:
        "short outages have deposed the leader or interrupted a virtual IP three times in three days",
    TailscaleRelayed = "tailscale_relayed" Info: "Tailscale reaches a voter only through a relay",
    SummaryIncomplete = "summary_incomplete" Info:
        "the leader is new or cannot fetch a voter's faults, so some problems may be missing",
    Drained = "drained" Info: "a voter or this node is drained",
    Removed = "removed" Info:
        "an operator has replaced this node or removed it from the voters, but it is still running",
    FileChanged = "file_changed" Info:
        "the configuration file has changed since the node started",
}

/// Returns every problem code with its description.
pub fn problem_codes() -> impl Iterator<Item = (&'static str, &'static str)> {
    Kind::ALL.iter().map(|kind| kind.describe()).map(|(code, _, meaning)| (code, meaning))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringrift_client::api::ProblemCode;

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
}
