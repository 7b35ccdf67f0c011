//! Typed forms of the states and codes that responses carry as strings.

/// Declares an enum whose variants each have a name in the HTTP API.
macro_rules! named_enum {
    (
        $(#[$doc:meta])*
        pub enum $type:ident { $($(#[$variant_doc:meta])* $variant:ident = $name:literal,)* }
    ) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum $type { $($(#[$variant_doc])* $variant,)* }

        impl $type {
            /// Returns the name that responses use.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// Returns the variant with this name, if there is one.
            #[must_use]
            pub fn from_name(name: &str) -> Option<Self> {
                match name {
                    $($name => Some(Self::$variant),)*
                    _ => None,
                }
            }
        }
    };
}

named_enum! {
    /// The result of a lock request.
    pub enum LockState {
        /// This attempt holds the lock.
        Yours = "yours",
        /// Another attempt holds the lock.
        Held = "held",
        /// The leader cannot grant the lock yet, because it may have an unknown holder.
        Unsettled = "unsettled",
        /// The job must not run, usually because it already has.
        Done = "done",
        /// This attempt does not hold the lock.
        Free = "free",
        /// The request must be repeated with the returned term.
        NewLeader = "new_leader",
        /// A limit prevents the request, or this node may not hold locks.
        Refused = "refused",
    }
}

// The manual's list is generated from this table, so keep each description on one line. Append new
// codes, so that the released ones keep their discriminants.
named_enum! {
    /// The `error_code` of a response. A later release may add codes.
    pub enum ErrorCode {
        /// Another change of the voters has not finished.
        ChangeInProgress = "CHANGE_IN_PROGRESS",
        /// Another attempt holds the lock.
        Held = "HELD",
        /// The work is stopped, but the `on_lose` hook has failed.
        HookFailed = "HOOK_FAILED",
        /// The route does not support the method.
        MethodNotAllowed = "METHOD_NOT_ALLOWED",
        /// The lock whose holder was requested has none.
        NoHolder = "NO_HOLDER",
        /// The local user who sent an admin command is not an admin.
        NotAdmin = "NOT_ADMIN",
        /// The route does not exist, for example because the node runs an earlier release.
        NotFound = "NOT_FOUND",
        /// Another node has to bootstrap the cluster.
        NotFounder = "NOT_FOUNDER",
        /// The command applies only to a lock that is held.
        NotHeld = "NOT_HELD",
        /// This node is not the leader.
        NotLeader = "NOT_LEADER",
        /// The target of a move is not waiting for the lock.
        NotWaiting = "NOT_WAITING",
        /// No locks are granted, because the lock table may have lost grants.
        Quarantined = "QUARANTINED",
        /// `http.readers` does not allow this read.
        ReadRestricted = "READ_RESTRICTED",
        /// A later invocation of the job has replaced this one.
        Superseded = "SUPERSEDED",
        /// The request did not finish in time, and may still take effect.
        Timeout = "TIMEOUT",
        /// A limit on locks, waiters, jobs, voters or invalid join tokens has been reached.
        TooMany = "TOO_MANY",
        /// The invocation is older than the job's recorded history.
        TooOld = "TOO_OLD",
        /// An admin command arrived over TCP from localhost, so its user is unknown.
        Unidentified = "UNIDENTIFIED",
        /// A new leader is waiting for existing holders to renew.
        Unsettled = "UNSETTLED",
        /// The voter has restarted without a record of its last promise, and cannot vote yet.
        Abstaining = "ABSTAINING",
        /// The joining machine has the address of another node.
        AddressTaken = "ADDRESS_TAKEN",
        /// The replacement is a voter already.
        AlreadyAVoter = "ALREADY_A_VOTER",
        /// The inviting node's configuration does not allow a machine to join.
        BadConfig = "BAD_CONFIG",
        /// The request's body, query or path is invalid.
        BadRequest = "BAD_REQUEST",
        /// The request's body is larger than 64 KiB.
        BodyTooLarge = "BODY_TOO_LARGE",
        /// The node has too many connections, subscribers or queued commands. Try again.
        Busy = "BUSY",
        /// A node has a voter set, so no new cluster is bootstrapped.
        ClusterExists = "CLUSTER_EXISTS",
        /// A majority of the voters is not storing changes to the lock table.
        CommitsStalled = "COMMITS_STALLED",
        /// An election was triggered recently.
        Cooldown = "COOLDOWN",
        /// The node may not lead or take the lock: it is drained, removed or a witness, or its work has failed.
        Drained = "DRAINED",
        /// The join token has expired.
        Expired = "EXPIRED",
        /// The request may have been sent by a browser on behalf of another site.
        Forbidden = "FORBIDDEN",
        /// The route belongs to `p2p_orchestrator.py`, and is not provided.
        Gone = "GONE",
        /// The cluster has a leader, so it needs no rescue.
        HasLeader = "HAS_LEADER",
        /// A majority of the voters, or of another voter set, is reachable, which rules out a rescue.
        HasQuorum = "HAS_QUORUM",
        /// The lock is not broken, because its holder may still be running.
        HolderAlive = "HOLDER_ALIVE",
        /// An election, a transfer, a drain or another `work` command has not finished.
        InProgress = "IN_PROGRESS",
        /// The node has failed to generate a random number or to encrypt a response.
        Internal = "INTERNAL",
        /// The key file cannot be used, so the node keeps its keys.
        KeysUnchanged = "KEYS_UNCHANGED",
        /// The last voter cannot be removed.
        LastVoter = "LAST_VOTER",
        /// Another machine has the name of the joining one.
        NameTaken = "NAME_TAKEN",
        /// The cluster does not know the new voter's address.
        NoAddress = "NO_ADDRESS",
        /// The leader, or another node that the request needs, has not responded in time.
        NoAnswer = "NO_ANSWER",
        /// No voter set is known, so there is no cluster to rescue.
        NoCluster = "NO_CLUSTER",
        /// The cluster has no gossip key, so a machine cannot join with a token.
        NoKey = "NO_KEY",
        /// This node knows of no leader.
        NoLeader = "NO_LEADER",
        /// A bootstrap needs a majority of the configured voters.
        NoMajority = "NO_MAJORITY",
        /// The node that `setup --replace` names is not a member.
        NoMember = "NO_MEMBER",
        /// Too few voters are reachable, or have acknowledged the change.
        NoQuorum = "NO_QUORUM",
        /// The requested successor, or every other voter, is not ready to lead.
        NoTarget = "NO_TARGET",
        /// The leader has no command, hooks or address.
        NoWork = "NO_WORK",
        /// This node, or the one that the command names, is not a voter.
        NotAVoter = "NOT_A_VOTER",
        /// Another machine holds the lock.
        NotHolder = "NOT_HOLDER",
        /// A machine that the rescue declares lost is responding.
        NotLost = "NOT_LOST",
        /// A voter that the bootstrap declares missing is responding.
        NotMissing = "NOT_MISSING",
        /// The command could not be forwarded to another node, and was not executed.
        NotPassedOn = "NOT_PASSED_ON",
        /// The inviting node cannot reach the joining machine, or too few voters can reach a new voter.
        NotReached = "NOT_REACHED",
        /// The new voter does not acknowledge the leader's heartbeats.
        NotReady = "NOT_READY",
        /// A forwarded command comes from a newer release.
        OtherRelease = "OTHER_RELEASE",
        /// The voter's promise to the previous leader has not expired yet.
        Promised = "PROMISED",
        /// The node was resumed before its drain had completed.
        Resumed = "RESUMED",
        /// A member does not respond, but the rescue does not declare it lost.
        SilentNode = "SILENT_NODE",
        /// The node is shutting down.
        Stopping = "STOPPING",
        /// A vote store that the command needs cannot be written.
        Store = "STORE",
        /// The admin token is missing or wrong, or the caller may not send commands.
        Unauthorized = "UNAUTHORIZED",
        /// The voter set is no longer at `if_version`, or a member has a newer one than the rescuing node.
        Version = "VERSION",
        /// A witness cannot rescue the cluster.
        Witness = "WITNESS",
        /// An operator has stopped the leader's work.
        WorkStopped = "WORK_STOPPED",
        /// The join token is mistyped, predates a key change, or belongs to another cluster.
        WrongToken = "WRONG_TOKEN",
        /// Without a gossip key, only voters and listed hosts may hold locks.
        NotListed = "NOT_LISTED",
        /// A job's command was not run, because this machine has invoked another command under its name.
        SharedName = "SHARED_NAME",
    }
}

named_enum! {
    /// The state of a member, as the responding node sees it.
    pub enum MemberState {
        /// The member is responding.
        Alive = "alive",
        /// The member has missed a probe, and may still refute the suspicion.
        Suspect = "suspect",
        /// The member has stopped responding to the leader. Reported only for a lock's holder.
        Unresponsive = "unresponsive",
        /// The member has been declared dead.
        Dead = "dead",
        /// The member has shut down gracefully.
        Left = "left",
        /// The node has not heard from the member.
        Unknown = "unknown",
    }
}

named_enum! {
    /// The reason why a voter may not lead.
    pub enum Ineligibility {
        /// An operator has drained the voter.
        Drained = "drained",
        /// The voter is a witness.
        NeverLeads = "never_leads",
        /// The voter's leader work has failed recently.
        WorkFailed = "work_failed",
        /// The voter leads only if no healthy voter can.
        Unhealthy = "unhealthy",
    }
}

named_enum! {
    /// A voter's response to a candidate.
    pub enum Vote {
        /// The voter voted for the candidate.
        Granted = "granted",
        /// The voter declined to vote for the candidate.
        Refused = "refused",
        /// The voter did not respond.
        Silent = "silent",
    }
}

named_enum! {
    /// How the length of the leader's lease is chosen.
    pub enum LeaseMode {
        /// The leader chooses the length.
        Auto = "auto",
        /// The configuration sets the length.
        Fixed = "fixed",
    }
}

named_enum! {
    /// The outcome of a job's run.
    pub enum JobOutcome {
        /// The run has not ended yet.
        Running = "running",
        /// The command ran to its end, with any exit status.
        Finished = "finished",
        /// The command was stopped before it had finished.
        Interrupted = "interrupted",
        /// The command did not start.
        NotStarted = "not_started",
        /// The job's lock expired without a report.
        Lost = "lost",
    }
}

named_enum! {
    /// The severity of a problem. The most severe sorts first.
    #[derive(PartialOrd, Ord)]
    pub enum Severity {
        /// The cluster, or some of its work, is not functioning.
        Critical = "critical",
        /// The cluster is functioning, but another failure may stop it.
        Warning = "warning",
        /// A deliberate state that an operator may have forgotten about.
        Info = "info",
    }
}

named_enum! {
    /// The problem codes that clients act on. Other codes are available only as strings.
    pub enum ProblemCode {
        /// A voter, or the node itself, is drained.
        Drained = "drained",
        /// The node's configuration file has changes that the node has not applied.
        FileChanged = "file_changed",
        /// The leader grants no locks, because the record of earlier grants may be incomplete.
        LocksQuarantined = "locks_quarantined",
        /// The node is still running, although an operator has replaced or removed it.
        Removed = "removed",
        /// The node cannot fetch the state of locks and jobs from the leader.
        SummaryMissing = "summary_missing",
    }
}
