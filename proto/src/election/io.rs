//! The inputs and outputs of the election state machine.

use core::net::SocketAddr;
use core::time::Duration;
use ringrift_wire::{Beacon, LockResult, Message, NodeId, WorkStop};

use super::record::Persisted;
use super::{Event, LossCause, PeerHealth, Refused, StopCause, Succession, safety};
use crate::audit::AdminCommand;
use crate::locks::LockCommand;
use crate::sender::Sender;
use crate::time::Instant;

/// An input to the election state machine.
#[derive(Debug)]
pub enum Input<'a> {
    /// A deadline may have passed.
    Timeout,
    /// An election message from a voter or an invited node, received from that node's own address.
    Message {
        sender: Sender,
        message: &'a Message,
    },
    /// Asks a node for its voter set, subject to rate limiting.
    RequestVoterSet {
        from: NodeId,
    },
    /// Second-hand news of the leader.
    Beacon {
        from: NodeId,
        asked_at: Instant,
        beacon: &'a Beacon,
    },
    /// A voter acknowledged a membership ping.
    RoundTrip {
        voter: NodeId,
        took: Duration,
    },
    /// Membership has updated its view of a voter.
    PeerHealth {
        voter: NodeId,
        health: PeerHealth,
    },
    Persisted(Persisted),
    Fact(Fact),
    /// A command from an operator or client.
    Command {
        /// Echoed in [`Output::Reply`].
        command_id: u64,
        command: Command,
    },
    /// The process must stop sending: it resigns immediately and releases the promises that it can.
    Halt,
}

/// An observation reported by the driver, which is the code that performs I/O for this state
/// machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fact {
    /// The leader work of `term` has stopped, in response to [`Output::StopWork`].
    WorkEnded { term: u64 },
    /// Leader work failed or was stopped early: transfer leadership to a voter that is ready,
    /// or resign.
    GiveUp { cause: LossCause },
    /// Leader work has kept failing its health check: restart it in place.
    WorkHangs,
    /// An operator has restarted the work, so its earlier failures on this voter no longer count.
    ForgetWorkFailures,
    /// The exact reason why this voter gave up `term` as unhealthy, as a clause for the history.
    ExplainLoss { term: u64, text: &'static str },
    /// This voter's health has changed.
    SetHealth { is_healthy: bool },
    /// This voter's probation has started or ended. A voter on probation is healthy again after a
    /// recent failure as leader, and ranks between the other healthy voters and the unhealthy ones.
    SetProbation { is_on_probation: bool },
    /// The leader work's restrictions on a successor have changed.
    SetSuccession(Succession),
    /// A vote store check has completed or timed out.
    StoreChecked {
        /// An actionable description of the problem; `None` if the check passed.
        problem: Option<String>,
    },
}

/// A command for a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Force a new election.
    Trigger,
    /// Transfer leadership to the highest-ranked voter that is ready.
    StepDown,
    /// Transfer leadership to this voter.
    Transfer { to: NodeId },
    /// Refuse to lead until resumed. A leader transfers leadership.
    Drain,
    /// Allow the node to lead again.
    Resume,
    /// Clear the penalties for failed work, but keep a drain and the cooldown of a step-down.
    ClearFailures,
    /// Control the leader's work. Only valid on the leader, which replies with the term of the run.
    Work(WorkOperation),
    /// Change the voter set. Only valid on the leader.
    ChangeVoters {
        change: VoterChange,
        /// The new voter's UDP address, if the cluster does not know it yet.
        address: Option<SocketAddr>,
        /// If set, the change is only made if the voter set still has this version.
        if_version: Option<u32>,
    },
    /// Bootstrap a new cluster without these seed voters.
    StartWithout { missing: Vec<NodeId> },
    /// Recover from the permanent loss of a quorum. Handled by [`crate::node`].
    Rescue { lost: Vec<NodeId> },
    /// Undo the removal of a name, because a new machine joins under it. Handled by
    /// [`crate::node`].
    Readmit { id: NodeId },
    /// Send a lock request to the leader. Handled by [`crate::node`].
    Lock(Box<LockCommand>),
    /// Emit the event for a machine that joins with a token. Handled by [`crate::node`].
    RecordAdmission { name: NodeId, address: SocketAddr },
    /// Emit the event for an admin command. Handled by [`crate::node`].
    RecordCommand(Box<AdminCommand>),
    /// Resign and leave the cluster, because the process is shutting down. A leader may remain
    /// leader for up to a second while it looks for a successor.
    Stop,
}

/// What an operator wants done with the leader's work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkOperation {
    /// Stop the current run, and start another on the same leader.
    Restart,
    /// Run no work on any leader until `Start`. Repeating this changes only when the stop is overdue.
    Stop(WorkStop),
    Start,
}

/// A change to the voter set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoterChange {
    Add(NodeId),
    Remove(NodeId),
    /// Replaces one voter with another. Both may have the same name if that voter has lost its
    /// disk.
    Replace {
        old: NodeId,
        new: NodeId,
    },
    /// Changes a voter's address. Nodes that start later, or never reached the old address, can
    /// only learn it from the voter set.
    Move {
        id: NodeId,
        to: SocketAddr,
    },
}

/// The reply to a [`Command`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// An election has started.
    Started {
        /// The current term. The election will use a higher one.
        term: u64,
    },
    /// An election is already in progress.
    AlreadyInProgress,
    /// The command has completed.
    Done {
        /// The current leader, if known.
        leader: Option<NodeId>,
        /// The leader's term, or the term that ended if there is no leader.
        term: u64,
        /// Additional information for the operator.
        note: Option<String>,
    },
    /// Only the leader can execute this command.
    NotLeader {
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// Only the bootstrap node can execute this command.
    NotBootstrapNode {
        /// The bootstrap node, if known.
        bootstrap_node: Option<NodeId>,
    },
    Refused(Refused),
    /// The command was refused, but can be retried after the given delay.
    TryLater {
        why: Refused,
        after: Duration,
    },
    /// The response to a lock request.
    Lock {
        /// The leader's term.
        term: u64,
        /// `None` if the request named another term, and was therefore not sent.
        result: Option<LockResult>,
    },
}

/// An action for the caller to perform. Outputs must be processed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// A write or send requested by the safety core. Report the completion of a write with
    /// [`Input::Persisted`].
    Core(safety::Output),
    Notify(Event),
    /// Start leader work: the hooks and the `exec` command.
    StartWork {
        /// The fencing token of this run.
        term: u64,
    },
    /// Stop leader work, then report [`Fact::WorkEnded`].
    ///
    /// Until then this node remains leader, releases no promises and starts no other run. If it is
    /// giving up leadership, it stops renewing its lease after `by`, so leadership ends even if the work
    /// does not. `by` only exceeds the current lease if the lease is renewed until then. The request is
    /// repeated if a shutdown brings `by` forward.
    StopWork {
        /// The term that the work belongs to.
        term: u64,
        /// Why the work has to stop.
        cause: StopCause,
        /// The deadline by which the work must have stopped.
        by: Instant,
    },
    /// A round trip to a voter, measured by an election message.
    RoundTrip {
        voter: NodeId,
        took: Duration,
    },
    /// The reply to a command.
    Reply {
        /// The ID from [`Input::Command`].
        command_id: u64,
        reply: Reply,
    },
}
