//! The bounds of an exploration, and the mutations that disable protocol rules.

use core::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use core::time::Duration;
use ringrift_proto::time::Instant;
use ringrift_wire::{NodeId, Voter, VoterSet, VoterSetId};

/// The unit of time. A lease's guard interval, one hundredth of the lease, is always shorter.
pub const TICK: Duration = Duration::from_secs(1);
/// The instant to which every clock is reset before states are compared.
pub const NOW: Instant = Instant::from_nanos(100 * 1_000_000_000);

/// A placeholder address for every voter. The models never use it.
pub const ADDRESS: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 1));

/// The state that a restarted process recovers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Restart {
    /// The process recovers its exact promise.
    Proven,
    /// The process cannot recover its promise, as after a reboot, in a new container, or on a
    /// copied or moved disk. It abstains and releases nothing.
    Unproven,
}

/// A protocol rule that the model disables without modifying the core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mutation {
    /// A voter that may have forgotten a promise votes immediately.
    NoAbstention,
    /// A restarted voter abstains only for its own lease duration, not for the longest.
    OwnLeaseAbstained,
    /// The stored longest lease falls at a short heartbeat, although an earlier promise lasts longer.
    LongestLeaseIgnoresEarlierPromise,
    /// The stored longest lease may fall as soon as a forgotten promise has been folded into a new
    /// one, although the promise file may not have that one yet.
    LongestLeaseIgnoresPromiseFile,
    /// A lease is measured from the arrival of a reply.
    LeaseFromArrival,
    /// A lease is measured from the latest request, whichever one was acknowledged.
    LeaseFromLastSend,
    /// A leader keeps leading after it has released its term.
    ResumeAfterRelease,
    /// Votes still count after the candidate has given up.
    LateVotes,
    /// A release frees a promise whatever its term.
    ReleaseWithoutTerm,
    /// A leader releases the term of a failed re-election while it still leads.
    ReleaseAfterFailedReelection,
    /// A process on a copy of the store sends a crash release for the original.
    ReleaseFromCopiedStore,
    /// A voter votes although it has promised another process.
    VoteIgnoresPromise,
    /// A vote makes no promise.
    VoteWithoutPromise,
    /// A voter promises its own lease duration instead of the requested one.
    OwnLeasePromised,
    /// A new promise replaces one that would have lasted longer.
    ShortenedPromise,
    /// A voter replies before its promise file is written.
    ReplyBeforePromiseFile,
    /// A voter votes before its record is durable.
    VoteBeforeRecord,
    /// A leader makes no allowance for clock drift.
    NoDriftMargin,
    /// A quorum is smaller than a majority.
    SmallQuorum,
    /// A voter acknowledges a heartbeat although it has promised another process.
    HeartbeatOverPromise,
    /// Two processes run under the same name.
    DuplicateName,
    /// An abstaining voter acknowledges heartbeats of a lower term.
    AbstainerAcknowledgesLower,
}

/// The configuration to explore.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The name of each process, as an index into the voters.
    pub names: Vec<u8>,
    pub voters: u8,
    /// The highest term in which any voter campaigns.
    pub terms: u64,
    /// The lease with which each process is configured at first, in ticks. It is both the duration
    /// that the process requests and its maximum.
    pub lease: Vec<u8>,
    /// The other leases with which a process may be configured when it restarts.
    pub new_leases: Vec<u8>,
    /// The configured drift bound, rho.
    pub drift_ppm: u32,
    /// Total number of times that a clock skips or doubles a tick.
    pub deviations: u8,
    /// The minimum spacing of one clock's deviations, in ticks.
    pub deviation_spacing: u8,
    /// On each tick, every clock advances by either one or two.
    pub uneven_clocks: bool,
    /// Total number of crashes.
    pub crashes: u8,
    /// The ways in which a crashed process may restart.
    pub restarts: Vec<Restart>,
    /// Writes complete in a separate step.
    pub slow_writes: bool,
    /// Total number of failed writes.
    pub write_failures: u8,
    /// A leader also sends heartbeats that request a shorter promise.
    pub short_heartbeats: bool,
    /// Requests may still arrive after their candidacy or leadership has ended.
    pub late_requests: bool,
    /// Replies are delivered in a separate step.
    pub slow_replies: bool,
    /// Candidates and leaders need not retransmit on every tick.
    pub may_idle: bool,
    /// States that differ only by a permutation of the voters are merged.
    pub symmetric: bool,
    /// The processes that may campaign.
    pub candidates: Vec<u8>,
    /// Each candidate campaigns only in the term that matches its position, and never gives up
    /// voluntarily.
    pub campaigns_in_turn: bool,
    /// The processes that may crash.
    pub may_crash: Vec<u8>,
    pub mutation: Option<Mutation>,
}

impl Setup {
    /// Creates a setup with exact clocks and no crashes.
    pub fn new(voters: u8, terms: u64, lease: u8) -> Self {
        Self {
            names: (0..voters).collect(),
            voters,
            terms,
            lease: vec![lease; voters.into()],
            new_leases: Vec::new(),
            drift_ppm: 0,
            deviations: 0,
            deviation_spacing: 0,
            uneven_clocks: false,
            crashes: 0,
            restarts: vec![Restart::Proven, Restart::Unproven],
            slow_writes: false,
            write_failures: 0,
            short_heartbeats: false,
            late_requests: true,
            slow_replies: false,
            may_idle: false,
            symmetric: true,
            candidates: (0..voters).collect(),
            campaigns_in_turn: false,
            may_crash: (0..voters).collect(),
            mutation: None,
        }
    }

    pub fn with_mutation(self, mutation: Mutation) -> Self {
        Self { symmetric: false, mutation: Some(mutation), ..self }
    }

    /// Allows only these processes to campaign.
    pub fn with_candidates(self, candidates: &[u8]) -> Self {
        Self { candidates: candidates.to_vec(), ..self }
    }

    /// Allows `deviations` clock deviations within a rho of one third, which shortens a four-tick
    /// lease to two.
    pub fn drifting(self, deviations: u8) -> Self {
        let lease = vec![4; self.lease.len()];
        Self { deviations, deviation_spacing: 3, drift_ppm: 333_334, lease, ..self }
    }

    /// Makes the clocks uneven. A three-tick promise may then expire after two ticks, so the lease
    /// expires in less than two. This is the shortest lease with which a leader survives a tick.
    pub fn uneven(self) -> Self {
        let lease = vec![3; self.lease.len()];
        Self { uneven_clocks: true, drift_ppm: 333_334, lease, ..self }
    }

    /// Allows `crashes` crashes in total.
    pub fn crashing(self, crashes: u8) -> Self {
        Self { crashes, ..self }
    }

    /// Creates a setup in which the first voter leads with a three-tick lease, and also sends short
    /// heartbeats. The second may succeed it, and may restart twice with a lease of one tick or three.
    pub fn reconfigured_follower() -> Self {
        Self {
            new_leases: vec![1, 3],
            short_heartbeats: true,
            late_requests: false,
            campaigns_in_turn: true,
            may_crash: vec![1],
            ..Self::new(3, 2, 3).with_candidates(&[0, 1]).crashing(2)
        }
    }

    /// Returns whether `process` may campaign in `term`.
    pub fn may_campaign_in(&self, process: u8, term: u8) -> bool {
        let position = (1..).zip(&self.candidates).find(|(_, candidate)| **candidate == process);
        position.is_some_and(|(turn, _)| !self.campaigns_in_turn || term == turn)
    }

    /// Returns whether a restarted voter halts when its abstention ends. This confines a mutation
    /// to the abstention period, so that nothing else can cause the violation.
    pub fn halts_after_abstention(&self) -> bool {
        self.is(Mutation::AbstainerAcknowledgesLower)
    }

    pub fn is(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    /// Returns whether a process can have stored a longer lease than it is configured with.
    pub fn has_different_leases(&self) -> bool {
        let longest = self.longest_lease();
        self.lease.iter().chain(&self.new_leases).any(|&lease| lease < longest)
    }

    /// Returns the fixed voter set.
    pub fn voter_set(&self) -> VoterSet {
        voter_set(0..self.voters)
    }

    /// Returns the longest lease of any process, in ticks.
    pub fn longest_lease(&self) -> u8 {
        self.lease.iter().chain(&self.new_leases).copied().max().unwrap_or(0)
    }

    /// Returns every way in which a process that was configured with `lease` may restart, each with
    /// its next lease.
    pub fn restarts_from(&self, lease: u8) -> Vec<(Restart, u8)> {
        let mut leases = vec![lease];
        leases.extend(self.new_leases.iter().filter(|&&new| new != lease));

        let mut restarts = Vec::new();
        for &kind in &self.restarts {
            restarts.extend(leases.iter().map(|&lease| (kind, lease)));
        }
        restarts
    }

    /// Returns the names of the other voters.
    pub fn others(&self, process: u8) -> impl Iterator<Item = NodeId> {
        let me = self.names[usize::from(process)];
        (0..self.voters).filter(move |&voter| voter != me).map(id)
    }

    /// Returns the processes that use `name`.
    pub fn processes(&self, name: NodeId) -> impl Iterator<Item = u8> {
        let named = self.names.iter().enumerate().filter(move |&(_, &index)| id(index) == name);
        named.map(|(process, _)| u8::try_from(process).expect("too many processes for the model"))
    }
}

/// Returns a voter set in which every voter has its initial store.
pub fn voter_set(voters: impl Iterator<Item = u8>) -> VoterSet {
    let voter = |index| Voter { id: id(index), store: 1, address: ADDRESS };
    VoterSet::new(VoterSetId { term: 0, version: 1 }, voters.map(voter))
}

/// Returns the name of a voter: `a`, `b` and so on.
pub fn id(index: u8) -> NodeId {
    char::from(b'a' + index).to_string().parse().expect("a valid node ID")
}
