//! How a stop of the leader's work reaches every later leader.
//!
//! The stop is a field of the voter set. A leader changes it only when it wins a re-election, and
//! stamps the set with the new term (rule 3 of [`super::voters`]). A term has one winner, so one
//! set ID never identifies both states. The version, which counts changes of the voters, stays.
//!
//! Let a majority have stored a stop in term T, which is when the leader [is
//! confirmed](Core::is_confirmed). The winner of a later term has the vote of one of those voters,
//! so its set is not older (rule 2: votes follow sets). That set is the stopped one, or descends
//! from it. Voter changes and rescues copy the field, so only a proposal to start can have cleared
//! it.

use ringrift_wire::WorkStop;

use super::{Core, Role};

/// A change of [`VoterSet::work_stop`](ringrift_wire::VoterSet::work_stop).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum WorkProposal {
    Stop(WorkStop),
    Start,
}

impl WorkProposal {
    /// Returns the value of the field after the change.
    pub(super) const fn work_stop(self) -> Option<WorkStop> {
        match self {
            Self::Stop(stop) => Some(stop),
            Self::Start => None,
        }
    }
}

impl Core {
    /// Sets the change that this leader publishes with its next re-election, or withdraws it. The
    /// proposal ends with the leadership. Does nothing on a non-leader.
    pub const fn propose_work(&mut self, proposal: Option<WorkProposal>) {
        if let Role::Leader(leading) = &mut self.role {
            leading.work_proposal = proposal;
        }
    }

    /// Returns the change that is waiting for a re-election.
    #[must_use]
    pub const fn work_proposal(&self) -> Option<WorkProposal> {
        match &self.role {
            Role::Leader(leading) => leading.work_proposal,
            Role::Follower | Role::Candidate(_) => None,
        }
    }
}
