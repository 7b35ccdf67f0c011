//! Coverage counters. A large sweep (a randomized test over many seeds) must hit every coverage
//! point, which shows that the faults really occur and have an effect.

/// A situation that some runs should reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(usize)]
pub(crate) enum CoveragePoint {
    LeaderElected,
    LeaderStopped,
    LeaseLapsed,
    TermRaisedWhileLeading,
    ElectionLost,
    RefusedPromised,
    RefusedVoted,
    RefusedTerm,
    RefusedAbstaining,
    PromiseReleased,
    ReleasedByNextProcess,
    RestartWithExactPromise,
    RestartAbstaining,
    ClusterBootstrapped,
    VotersChanged,
    VoterJoined,
    DiskWiped,
    KernelRebooted,
    ContainerRestarted,
    RuntimeLost,
    VolumeMoved,
    OlderStoreRestored,
    OlderStoreRefused,
    CrashInsideDrain,
    TornWriteKept,
    TornWriteLost,
    WriteFailed,
    StoreFailedEvent,
    LeaderPausedBeyondLease,
    PausedInsideDrain,
    DatagramLate,
    StreamStalled,
    StreamCut,
    DatagramDamaged,
    DatagramDuplicated,
    NoQuorum,
    MemberSuspected,
    MemberDied,
    MassLoss,
    HealedAndLed,
    LedByOutsiderAfterHeal,
    ConvergenceChecked,
    CorruptDatagramDecoded,
    DatagramReplayed,
    OlderBootReplayed,
    HostSuspended,
    WallClockSet,
    TwinStarted,
    ForeignAddress,
    NameInConflict,
    NameTaken,
    MemberMoved,
    MemberLeft,
    MemberRefuted,
    RefusedVoterSet,
    LeaseConfigured,
    HealthyLeaderLostQuorum,
    SteppedDown,
    Transferred,
    DrainDone,
    DrainedLeaderLeft,
    ResumeDone,
    NoTarget,
    TransferDone,
    WorkFailed,
    Unhealthy,
    Preempted,
    PreemptionSeen,
    WorkStarted,
    WorkDeferred,
    WorkRestarted,
    WorkStopConfirmed,
    ElectedDuringStop,
    WorkStoppedInTime,
    WorkKilled,
    StopReportDelayed,
    StopReportLost,
    LeaseExpiring,
    CrashReleaseSent,
    SupervisorKilled,
    SupervisorDiedToo,
    FreedBySupervisor,
    PlannedWhileHealed,
    MajoritySurvived,
    MajorityLost,
}

/// Every coverage point with its description for the report.
pub(crate) const COVERAGE_POINTS: [(CoveragePoint, &str); 85] = [
    (CoveragePoint::LeaderElected, "a leader was elected"),
    (CoveragePoint::LeaderStopped, "a leader stopped on request"),
    (CoveragePoint::LeaseLapsed, "a lease lapsed"),
    (CoveragePoint::TermRaisedWhileLeading, "a leader raised its term while leading"),
    (CoveragePoint::ElectionLost, "an election was lost"),
    (CoveragePoint::RefusedPromised, "a vote was refused because of a promise"),
    (CoveragePoint::RefusedVoted, "a vote was refused because of an earlier one in the term"),
    (CoveragePoint::RefusedTerm, "something was refused because of a higher term"),
    (CoveragePoint::RefusedAbstaining, "a vote was refused by an abstaining voter"),
    (CoveragePoint::PromiseReleased, "a promise was released"),
    (CoveragePoint::ReleasedByNextProcess, "the next process released its predecessor's promises"),
    (CoveragePoint::RestartWithExactPromise, "a voter restarted with its exact promise"),
    (CoveragePoint::RestartAbstaining, "a voter restarted and abstained"),
    (CoveragePoint::ClusterBootstrapped, "a new cluster was bootstrapped"),
    (CoveragePoint::VotersChanged, "a node learned of newer voters"),
    (CoveragePoint::VoterJoined, "a voter that had lost its disk joined again"),
    (CoveragePoint::DiskWiped, "a disk was wiped"),
    (CoveragePoint::KernelRebooted, "a kernel rebooted"),
    (CoveragePoint::ContainerRestarted, "a container restarted"),
    (CoveragePoint::RuntimeLost, "a runtime directory was lost"),
    (CoveragePoint::VolumeMoved, "a volume moved to another host"),
    (CoveragePoint::OlderStoreRestored, "a disk was restored from a backup"),
    (CoveragePoint::OlderStoreRefused, "a start was refused because of a rolled-back store"),
    (CoveragePoint::CrashInsideDrain, "a process died between two outputs"),
    (CoveragePoint::TornWriteKept, "a write in progress at a crash was kept"),
    (CoveragePoint::TornWriteLost, "a write in progress at a crash was lost"),
    (CoveragePoint::WriteFailed, "a write failed"),
    (CoveragePoint::StoreFailedEvent, "a node noticed that its store failed"),
    (CoveragePoint::LeaderPausedBeyondLease, "a leader was paused beyond its lease"),
    (CoveragePoint::PausedInsideDrain, "a process was paused between two outputs"),
    (CoveragePoint::DatagramLate, "a datagram was delayed by more than a lease"),
    (CoveragePoint::StreamStalled, "a TCP stream stalled"),
    (CoveragePoint::StreamCut, "a TCP stream was cut in the middle of a datagram"),
    (CoveragePoint::DatagramDamaged, "a datagram was damaged"),
    (CoveragePoint::DatagramDuplicated, "a datagram arrived twice"),
    (CoveragePoint::NoQuorum, "no leader for longer than two leases"),
    (CoveragePoint::MemberSuspected, "a member was suspected"),
    (CoveragePoint::MemberDied, "a member was declared dead"),
    (CoveragePoint::MassLoss, "three or more hosts were lost together"),
    (CoveragePoint::HealedAndLed, "a healed quorum had a leader"),
    (CoveragePoint::LedByOutsiderAfterHeal, "a voter outside the healed quorum led"),
    (CoveragePoint::ConvergenceChecked, "a run lasted until membership had to converge"),
    (
        CoveragePoint::CorruptDatagramDecoded,
        "a corrupted datagram with a valid checksum was decoded",
    ),
    (CoveragePoint::DatagramReplayed, "a datagram was replayed"),
    (CoveragePoint::OlderBootReplayed, "a datagram from an exited process was replayed"),
    (CoveragePoint::HostSuspended, "a host was suspended"),
    (CoveragePoint::WallClockSet, "a wall clock was stepped"),
    (CoveragePoint::TwinStarted, "a twin started"),
    (CoveragePoint::ForeignAddress, "a voter's name was used at a foreign address"),
    (CoveragePoint::NameInConflict, "a member saw two processes with the same name"),
    (CoveragePoint::NameTaken, "a process was told that its name is taken"),
    (CoveragePoint::MemberMoved, "a member changed its address"),
    (CoveragePoint::MemberLeft, "a member was seen to have left"),
    (CoveragePoint::MemberRefuted, "a suspicion was refuted"),
    (CoveragePoint::RefusedVoterSet, "a vote was refused to a candidate that knew older voters"),
    (CoveragePoint::LeaseConfigured, "a host was restarted with another lease"),
    (CoveragePoint::HealthyLeaderLostQuorum, "a healthy leader lost its quorum"),
    (CoveragePoint::SteppedDown, "an operator made a leader step down"),
    (CoveragePoint::Transferred, "an operator named the next leader"),
    (CoveragePoint::DrainDone, "a drain was confirmed"),
    (CoveragePoint::DrainedLeaderLeft, "a drained leader handed over"),
    (CoveragePoint::ResumeDone, "a resume was confirmed"),
    (CoveragePoint::NoTarget, "a transfer found no target"),
    (CoveragePoint::TransferDone, "a transfer reported the new leader"),
    (CoveragePoint::WorkFailed, "a leader gave up because its work failed"),
    (CoveragePoint::Unhealthy, "an unhealthy leader handed over to a healthy voter"),
    (CoveragePoint::Preempted, "a higher-priority voter took over"),
    (CoveragePoint::PreemptionSeen, "a higher-priority voter took over in a healed quorum"),
    (CoveragePoint::WorkStarted, "leader work started"),
    (CoveragePoint::WorkDeferred, "leader work waited for that of an earlier term to stop"),
    (CoveragePoint::WorkRestarted, "an operator restarted the leader work"),
    (CoveragePoint::WorkStopConfirmed, "an operator stopped the leader work"),
    (CoveragePoint::ElectedDuringStop, "a leader was elected while the work was stopped"),
    (CoveragePoint::WorkStoppedInTime, "leader work stopped in time"),
    (CoveragePoint::WorkKilled, "leader work was killed"),
    (CoveragePoint::StopReportDelayed, "the exit of leader work was reported late"),
    (CoveragePoint::StopReportLost, "the exit of leader work was never reported"),
    (CoveragePoint::LeaseExpiring, "leader work was stopped because the lease was about to expire"),
    (CoveragePoint::CrashReleaseSent, "a supervisor sent a crash release"),
    (
        CoveragePoint::SupervisorKilled,
        "a supervisor killed a paused process before its lease expired",
    ),
    (CoveragePoint::SupervisorDiedToo, "a process died with its supervisor"),
    (CoveragePoint::FreedBySupervisor, "a crash release freed a promise"),
    (CoveragePoint::PlannedWhileHealed, "an operator moved leadership in a healed quorum"),
    (CoveragePoint::MajoritySurvived, "a majority of the disks survived"),
    (CoveragePoint::MajorityLost, "a majority of the disks was lost"),
];

/// How often each coverage point was hit.
#[derive(Clone, Debug)]
pub(crate) struct Coverage([u64; COVERAGE_POINTS.len()]);

impl Default for Coverage {
    fn default() -> Self {
        Self([0; COVERAGE_POINTS.len()])
    }
}

impl Coverage {
    pub(crate) fn hit(&mut self, point: CoveragePoint) {
        self.0[point as usize] += 1;
    }

    /// Returns how often a coverage point was hit.
    pub(crate) fn count(&self, point: CoveragePoint) -> u64 {
        self.0[point as usize]
    }

    /// Adds the counts of another run.
    pub(crate) fn add(&mut self, other: &Self) {
        for (total, count) in self.0.iter_mut().zip(other.0) {
            *total += count;
        }
    }

    /// Returns the descriptions of the coverage points that were never hit.
    pub(crate) fn missing(&self) -> Vec<&'static str> {
        let missing = COVERAGE_POINTS.iter().filter(|(point, _)| self.count(*point) == 0);
        missing.map(|(_, name)| *name).collect()
    }
}
