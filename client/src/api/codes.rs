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
        /// A limit or an outdated voter prevents the request.
        Refused = "refused",
    }
}

named_enum! {
    /// The error codes that clients act on. Other codes are available only as strings.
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
        /// Another node has to found the cluster.
        NotFounder = "NOT_FOUNDER",
        /// The command applies only to a lock that is held.
        NotHeld = "NOT_HELD",
        /// This node is not the leader.
        NotLeader = "NOT_LEADER",
        /// The target of a move is not waiting for the lock.
        NotWaiting = "NOT_WAITING",
        /// The leader runs a release that does not support the request.
        OldLeader = "OLD_LEADER",
        /// A voter runs a release that does not support locks.
        OldVoter = "OLD_VOTER",
        /// No locks are granted, because the lock table may have lost grants.
        Quarantined = "QUARANTINED",
        /// `http.readers` does not allow this read.
        ReadRestricted = "READ_RESTRICTED",
        /// A later invocation of the job has replaced this one.
        Superseded = "SUPERSEDED",
        /// The command did not finish in time, and may still take effect.
        Timeout = "TIMEOUT",
        /// A limit on locks, waiters, jobs or voters has been reached.
        TooMany = "TOO_MANY",
        /// The invocation is older than the job's recorded history.
        TooOld = "TOO_OLD",
        /// An admin command arrived over TCP from localhost, so its user is unknown.
        Unidentified = "UNIDENTIFIED",
        /// A new leader is waiting for existing holders to renew.
        Unsettled = "UNSETTLED",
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
        /// The leader grants no locks, because the record of earlier grants may be incomplete.
        LocksQuarantined = "locks_quarantined",
        /// The node is still running, although an operator has replaced or removed it.
        Removed = "removed",
        /// The node cannot fetch the state of locks and jobs from the leader.
        SummaryMissing = "summary_missing",
    }
}
