//! Compares the work of the voters that may lead.

use ringrift_client::api::summary::WorkSetup;
use ringrift_proto::election::Succession;
use ringrift_proto::node::Status;
use ringrift_wire::{Eligibility, NodeId};
use std::collections::{BTreeMap, BTreeSet};

use crate::state::leader_work::WorkPart;

/// The last report of each voter that may lead. Drained voters count, so that a drain does not change
/// any verdict.
pub(super) struct Coverage(BTreeMap<NodeId, Option<WorkSetup>>);

impl Coverage {
    pub(super) fn new(
        status: &Status,
        reports: &BTreeMap<String, WorkSetup>,
        own: WorkSetup,
    ) -> Self {
        let mut setups = BTreeMap::new();
        for voter in &status.voters {
            let setup = if voter.id == status.node {
                Some(own)
            } else {
                reports.get(voter.id.as_str()).copied()
            };
            let never_leads = voter.priority.eligibility == Eligibility::NeverLeads
                || setup.is_some_and(|setup| setup.never_leads);
            if !never_leads {
                setups.insert(voter.id, setup);
            }
        }
        Self(setups)
    }

    pub(super) fn may_lead(&self, voter: NodeId) -> bool {
        self.0.contains_key(&voter)
    }

    /// Returns whether at least half of the voters have `part`.
    fn is_required(&self, part: WorkPart) -> bool {
        let count = self.0.values().flatten().filter(|&&setup| part.runs_on(setup)).count();
        count > 0 && 2 * count >= self.0.len()
    }

    /// Returns a required part of the work that `setup` lacks.
    pub(super) fn missing_part(&self, setup: WorkSetup) -> Option<WorkPart> {
        WorkPart::ALL.into_iter().find(|&part| !part.runs_on(setup) && self.is_required(part))
    }

    /// Returns the voters that are known to lack a required part.
    pub(super) fn incomplete(&self) -> BTreeSet<NodeId> {
        let mut voters = BTreeSet::new();
        for (&id, &setup) in &self.0 {
            if setup.is_some_and(|setup| self.missing_part(setup).is_some()) {
                voters.insert(id);
            }
        }
        voters
    }

    /// Sorts the other voters by whether they could take the work over from `leader`. A voter that has
    /// not reported is neither equipped nor lacking.
    pub(super) fn succession(&self, leader: NodeId) -> Succession {
        let mut succession = Succession::default();
        let Some(&Some(own)) = self.0.get(&leader) else { return succession };
        let is_complete = self.missing_part(own).is_none();

        for (&id, &setup) in &self.0 {
            let Some(setup) = setup else { continue };
            let has_main_part = WorkPart::main_of(own).is_none_or(|part| part.runs_on(setup));
            let has_required_parts = self.missing_part(setup).is_none();
            if !is_complete && has_required_parts {
                succession.equipped.insert(id);
            } else if !has_main_part || (is_complete && !has_required_parts) {
                succession.lacking.insert(id);
            }
        }
        succession
    }
}
