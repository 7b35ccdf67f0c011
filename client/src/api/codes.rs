//! Typed forms of the lock states and error codes that responses carry as strings.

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
        /// The route does not support the method.
        MethodNotAllowed = "METHOD_NOT_ALLOWED",
        /// The lock whose holder was requested has none.
        NoHolder = "NO_HOLDER",
        /// The local user who sent an admin command is not an admin.
        NotAdmin = "NOT_ADMIN",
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
