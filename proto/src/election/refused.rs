//! Why the protocol does not carry out a command: a code for programs, and a sentence for people.
//!
//! `src/http/` refuses what never reaches the protocol, and says at which address to ask instead.

use core::fmt;
use core::net::SocketAddr;
use core::time::Duration;
use ringrift_wire::{LockName, MAX_VOTERS, NodeId};

use crate::locks::{MAX_JOBS, MAX_LOCKS, MAX_RUNS, MAX_WAITERS};

/// A length of time, to a tenth of a second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seconds(pub Duration);

impl fmt::Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.1} s", self.0.as_secs_f64())
    }
}

macro_rules! refusals {
    ($($name:ident $({ $($field:ident: $type:ty),* })? = $code:literal, $sentence:literal;)*) => {
        /// Why a command is not carried out.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Refused { $($name $({ $($field: $type),* })?,)* }

        impl Refused {
            /// The word for programs.
            #[must_use]
            pub const fn code(&self) -> &'static str {
                match self { $(Self::$name $({ $($field: _),* })? => $code,)* }
            }
        }

        impl fmt::Display for Refused {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self { $(Self::$name $({ $($field),* })? => write!(f, $sentence),)* }
            }
        }
    };
}

refusals! {
    // Forced elections.
    Observer = "NOT_A_VOTER", "this node is an observer; ask a voter";
    Removed = "NOT_A_VOTER", "this node is no voter any more; ask another one";
    Drained = "DRAINED", "this node is drained: `ringrift-p2p resume`; ask another one";
    NeverLeads = "DRAINED", "this node is configured never to lead; ask another one";
    WorkFailed = "DRAINED", "this node has just failed at its work; ask another one";
    Stopping = "STOPPING", "this node is stopping; ask another one";
    StoreFailed = "STORE", "this node cannot write its vote store; ask another one";
    NoQuorum { why: String } = "NO_QUORUM", "{why}";
    JustForced { left: Seconds } = "COOLDOWN", "triggered a moment ago; try again in {left}";
    Promised { to: NodeId, left: Seconds } =
        "PROMISED", "the promise of this voter to {to} runs {left} more; an election follows by itself then";
    Abstaining { left: Seconds } =
        "ABSTAINING", "this voter restarted and abstains for {left} more; ask another one";
    NotHandedOver { leader: NodeId } =
        "TIMEOUT", "{leader} has not handed over in time; see /election/status";
    LeadsOn { leader: NodeId } =
        "NO_TARGET", "nothing has changed, {leader} leads on: no other voter is ready to lead";

    // Step-down, transfer, drain.
    NoSuchVoter { id: NodeId, voters: String } = "NO_TARGET", "{id} is no voter; the voters are {voters}";
    NamedIsNotReady { why: String } = "NO_TARGET", "nothing has changed, since it is not ready to lead: {why}";
    NobodyIsReady { why: String } =
        "NO_TARGET", "nothing has changed, since no other voter is ready to lead: {why}";
    HandingOver = "IN_PROGRESS", "leadership is being handed over already; ask /election/status";
    OtherCause { cause: &'static str } = "IN_PROGRESS", "leadership is given up for another reason: {cause}";
    DrainUnderWay = "IN_PROGRESS", "another drain or resume is being written";
    Resumed = "RESUMED", "this voter was resumed before the drain was done";
    DrainNotWritten =
        "STORE", "the vote store cannot be written: this holds until the process ends, and is written once the store \
                  works; see the log";

    // Changes of the voters.
    ChangeUnderWay =
        "CHANGE_IN_PROGRESS", "another change of the voters or of the leader is under way; nothing has changed";
    OtherVersion { version: u32 } = "VERSION", "the voters have changed meanwhile: version {version}";
    TooManyVoters = "TOO_MANY", "a cluster has at most {MAX_VOTERS} voters";
    LastVoter = "LAST_VOTER", "the last voter cannot be removed";
    NoVoter { id: NodeId } = "NOT_A_VOTER", "{id} is no voter; use `voters add`";
    VoterAlready { id: NodeId } = "ALREADY_A_VOTER", "{id} is a voter already; use `voters remove`";
    NoAddress { id: NodeId } = "NO_ADDRESS", "no node here knows where {id} is: write {id}=ADDRESS";
    Silent { id: NodeId } = "NOT_READY", "{id} does not acknowledge heartbeats; nothing has changed";
    SilentAt { id: NodeId, at: SocketAddr } =
        "NOT_READY", "{id} does not acknowledge heartbeats at {at}; nothing has changed";
    NotReached { id: NodeId } =
        "NOT_REACHED", "too few of the other voters reach {id}, so it would not help them if one fails; the voters are \
                        as before. See `ringrift-p2p check --net` there";
    TooFewAcknowledge =
        "NO_QUORUM", "too few of the other voters acknowledge heartbeats; nothing has changed";
    TableNotReplicated =
        "NO_QUORUM", "a majority of the voters has not stored the lock table yet; check their logs for disk errors, and \
                      try again";
    TakenBack = "NO_QUORUM", "no majority of the new voters has answered; the change was taken back";

    // The first start, and a rescue.
    ClusterExists =
        "CLUSTER_EXISTS", "the cluster exists already: add voters with `ringrift-p2p voters add`";
    NotConfigured { id: NodeId } = "NOT_A_VOTER", "{id} is not among the voters of the configuration";
    NotMissing { id: NodeId } = "NOT_MISSING", "{id} is there: it answers this node";
    TooFewLeft =
        "NO_MAJORITY", "too few voters are left: if the others are only cut off, they could start a cluster of their \
                        own. `ringrift-p2p check --net` tells whether they are. If they are gone for good, remove them \
                        from `voters` in the configuration";
    NoAnswer { names: String } = "NO_ANSWER", "these voters do not answer, or have another list: {names}";
    NoCluster = "NO_CLUSTER", "this node knows no voters; nothing has changed";
    HasLeader { leader: NodeId } =
        "HAS_LEADER", "{leader} leads, so there is nothing to rescue; nothing has changed";
    HasQuorum =
        "HAS_QUORUM", "a majority of the voters can be reached, and elects a leader by itself; nothing has changed";
    NotLost { id: NodeId } = "NOT_LOST", "{id} answers, so it is not lost; nothing has changed";
    MoreAreSilent { names: String } =
        "SILENT_NODE", "these do not answer either; if they are lost too, add {names}; nothing has changed";
    CannotRescue = "STORE", "this node cannot write its vote store; nothing has changed";

    // Locks.
    NoLeader = "NO_LEADER", "this node knows of no leader: it is partitioned, or an election is under way";
    LeaderUnresponsive { leader: NodeId } =
        "NO_ANSWER", "the leader, {leader}, did not respond: it is unreachable, or a majority of the voters cannot write \
                      the lock table";
    NotCommitted = "NO_ANSWER", "a majority of the voters has not stored the lock table in time";
    OldLeader { leader: NodeId } =
        "OLD_LEADER", "the leader, {leader}, runs an earlier release that does not support this: upgrade it";
    OldVoter { voter: NodeId } =
        "OLD_VOTER", "the voter {voter} runs an earlier release without locks, and would lose them if it led: upgrade it";
    Held { lock: LockName, by: NodeId } = "HELD", "{by} holds {lock}";
    NotHeld { lock: LockName } = "NOT_HELD", "no machine holds {lock}";
    NotWaiting { lock: LockName, by: NodeId, to: NodeId } =
        "NOT_WAITING", "{to} is not waiting for {lock}, which {by} holds";
    Unsettled { lock: LockName, seconds: u32 } =
        "UNSETTLED", "an earlier leader may have left grants that are not recorded: whether {lock} is held \
                      will be known within {seconds} s";
    Quarantined { lock: LockName, minutes: u32 } =
        "QUARANTINED", "the lock table may have lost grants, so {lock} is not granted for another {minutes} min; if all \
                        earlier lock holders have stopped, run `ringrift-p2p locks end-quarantine`";
    TooOld { lock: LockName } =
        "TOO_OLD", "this invocation of {lock} is older than its last {MAX_RUNS} runs, so it may have run already";
    TooManyLocks = "TOO_MANY", "too many locks are held: the limit is {MAX_LOCKS}";
    TooManyWaiters = "TOO_MANY", "too many clients are waiting for locks: the limit is {MAX_WAITERS}";
    TooManyJobs = "TOO_MANY", "too many jobs are running or within their window: the limit is {MAX_JOBS}";

    TooBusy = "TIMEOUT", "too many commands wait for the node";
}
