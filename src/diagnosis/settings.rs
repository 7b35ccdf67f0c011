//! Reports nodes whose settings differ from this node's.

use std::collections::BTreeSet;

use super::{Kind, Problems};
use crate::config::settings::SECTIONS;

/// The maximum number of nodes listed by name.
const MAX_NAMED: usize = 5;

impl Problems<'_> {
    pub(super) fn check_settings(&mut self) {
        let status = self.context.view.status;
        let mismatches = &status.settings_mismatches;
        if mismatches.is_empty() {
            return;
        }

        let mut nodes: Vec<String> =
            mismatches.iter().take(MAX_NAMED).map(|mismatch| mismatch.id.to_string()).collect();
        if mismatches.len() > MAX_NAMED {
            nodes.push(format!("{} more", mismatches.len() - MAX_NAMED));
        }

        let indices: BTreeSet<_> =
            mismatches.iter().flat_map(|mismatch| &mismatch.sections).collect();
        let sections: Vec<String> = indices
            .into_iter()
            .filter_map(|&index| SECTIONS.get(index))
            .map(|section| format!("`{section}`"))
            .collect();

        let text = format!(
            "The settings of {} differ from those of {} in {}",
            nodes.join(", "),
            status.node,
            sections.join(", ")
        );
        let fix =
            "Give every machine the same configuration file, and restart the nodes one at a time";
        self.add(Kind::Configuration, text, fix.to_owned());
    }
}
