//! I10: the reply to a voter change, a drain or a resume agrees with what happens.
//!
//! 1. If a refusal claims that nothing has changed, no majority confirms that command's change
//!    afterwards. Another command or an automatic rule may make the same change.
//! 2. If a drain or a resume is refused in that way, the node is as it was before.
//! 3. A voter change that succeeds is in the leader's voter set. The leader's own removal may
//!    still be pending.
//!
//! To tell who has made a change, the checker follows each voter set from the one that it replaces.
//! It does not check changes of address.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringrift_proto::election::record::VoteRecord;
use ringrift_proto::election::{Reply, VoterChange};
use ringrift_proto::node::Command;
use ringrift_wire::{NodeId, VoterSet, VoterSetId};

use super::Violation;
use crate::options::Nanos;

/// A node's place in a voter set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    Absent,
    Voter { store: u64 },
    Leaving,
}

impl Standing {
    fn of(id: NodeId, voters: &VoterSet) -> Self {
        match voters.get(id) {
            None => Self::Absent,
            Some(_) if voters.next == Some(id) => Self::Leaving,
            Some(voter) => Self::Voter { store: voter.store },
        }
    }
}

#[derive(Clone, Debug)]
struct RequestedChange {
    host: usize,
    change: VoterChange,
    /// The host's voter set when it received the command.
    before: Arc<VoterSet>,
}

impl RequestedChange {
    /// Returns whether `voters` has an effect of this change on the node `id`.
    fn has_affected(&self, id: NodeId, voters: &VoterSet) -> bool {
        let is_named = match self.change {
            VoterChange::Add(named) | VoterChange::Remove(named) => named == id,
            VoterChange::Replace { old, new } => old == id || new == id,
            VoterChange::Move { .. } => false,
        };
        is_named && Standing::of(id, voters) != Standing::of(id, &self.before)
    }

    fn is_complete(&self, voters: &VoterSet) -> bool {
        let stays = |id| matches!(Standing::of(id, voters), Standing::Voter { .. });
        match self.change {
            VoterChange::Add(id) | VoterChange::Move { id, .. } => stays(id),
            VoterChange::Remove(id) => !stays(id),
            VoterChange::Replace { old, new } => stays(new) && (old == new || !stays(old)),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Outcomes {
    /// The unanswered voter changes, by command ID.
    pending: BTreeMap<u64, RequestedChange>,
    /// The voter changes whose refusals claim that nothing has changed.
    refused: BTreeMap<u64, (RequestedChange, Reply)>,
    /// For each voter set, the command that has given a node its standing. Automatic changes have
    /// no entry.
    authors: BTreeMap<VoterSetId, BTreeMap<NodeId, u64>>,
    /// For each unanswered drain or resume, whether the node was drained before.
    was_drained: BTreeMap<u64, bool>,
}

impl Outcomes {
    /// Records a command that a process is about to handle.
    pub(crate) fn on_command(
        &mut self,
        host: usize,
        command_id: u64,
        command: &Command,
        record: &VoteRecord,
    ) {
        match *command {
            Command::ChangeVoters { change, .. } => {
                let before = Arc::clone(&record.voters);
                self.pending.insert(command_id, RequestedChange { host, change, before });
            }
            Command::Drain | Command::Resume => {
                self.was_drained.insert(command_id, record.drained);
            }
            _ => {}
        }
    }

    /// Discards the commands of a process that has exited.
    pub(crate) fn on_exit(&mut self, host: usize) {
        self.pending.retain(|_, requested| requested.host != host);
    }

    /// Records a host's voter set before and after an input. The first host to have a set has
    /// published it.
    pub(crate) fn on_voters(&mut self, host: usize, previous: &VoterSet, voters: &VoterSet) {
        if voters.id == previous.id || self.authors.contains_key(&voters.id) {
            return;
        }

        // A bootstrap and a rescue also set the target size, but begin a new term.
        let is_resized =
            voters.id.term == previous.id.term && voters.target_size != previous.target_size;
        let mut authors = self.authors.get(&previous.id).cloned().unwrap_or_default();
        for id in previous.ids().chain(voters.ids()) {
            if Standing::of(id, previous) == Standing::of(id, voters) {
                continue;
            }
            authors.remove(&id);
            if let Some((command_id, requested)) = self.publisher(host, is_resized)
                && requested.has_affected(id, voters)
                && previous.next != Some(id)
            {
                authors.insert(id, command_id);
            }
        }
        self.authors.insert(voters.id, authors);
    }

    /// Returns the command for which a host has published a set, or `None` for an automatic change.
    fn publisher(&self, host: usize, is_resized: bool) -> Option<(u64, &RequestedChange)> {
        for (&command_id, requested) in &self.pending {
            if requested.host == host {
                return Some((command_id, requested));
            }
        }

        // No automatic rule resizes a cluster of fixed size, so the host is acting on a refused command.
        for (&command_id, (requested, _)) in self.refused.iter().rev() {
            if is_resized && requested.host == host {
                return Some((command_id, requested));
            }
        }
        None
    }

    /// Checks a reply against the record of the process that sends it (rules 2 and 3).
    pub(crate) fn on_reply(
        &mut self,
        now: Nanos,
        command_id: u64,
        reply: &Reply,
        record: &VoteRecord,
    ) -> Result<(), Violation> {
        if let Some(was_drained) = self.was_drained.remove(&command_id)
            && claims_no_change(reply)
            && record.drained != was_drained
        {
            return violation(now, format!("#{command_id} has changed a drain despite {reply:?}"));
        }

        let Some(requested) = self.pending.remove(&command_id) else { return Ok(()) };
        if claims_no_change(reply) {
            self.refused.insert(command_id, (requested, reply.clone()));
        } else if matches!(reply, Reply::Done { .. }) && !requested.is_complete(&record.voters) {
            return violation(
                now,
                format!("{:?} is incomplete despite {reply:?}", requested.change),
            );
        }
        Ok(())
    }

    /// Checks a voter set that a majority has stored (rule 1).
    pub(crate) fn check_confirmed(&self, now: Nanos, set: VoterSetId) -> Result<(), Violation> {
        let Some(authors) = self.authors.get(&set) else { return Ok(()) };
        for command_id in authors.values() {
            if let Some((RequestedChange { change, .. }, reply)) = self.refused.get(command_id) {
                let detail = format!("#{command_id} {change:?} has taken effect despite {reply:?}");
                return violation(now, detail);
            }
        }
        Ok(())
    }
}

/// Returns whether the command line exits with status 75 after this reply.
fn claims_no_change(reply: &Reply) -> bool {
    match reply {
        Reply::Done { .. } => false,
        Reply::Refused(why) => why.code() != "TIMEOUT" && !why.has_partial_effect(),
        _ => true,
    }
}

fn violation(at: Nanos, detail: String) -> Result<(), Violation> {
    Err(Violation { at, rule: "outcomes", detail })
}
