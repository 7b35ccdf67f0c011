//! The file `removals`: this node's copy of the cluster's removed nodes, one per line.
//!
//! Every node has a copy and gossip repairs it, so a failed write or a damaged file is only logged.

use core::fmt::Write as _;
use ringrift_wire::{Removal, RemovalState};
use std::path::Path;

use super::text_file;

pub const FILE: &str = "removals";

const STATES: [(RemovalState, &str); 3] = [
    (RemovalState::Readmitted, "readmitted"),
    (RemovalState::Demoted, "demoted"),
    (RemovalState::Decommissioned, "decommissioned"),
];

/// Reads the stored removals, skipping lines that cannot be parsed.
#[must_use]
pub fn read(data_dir: &Path) -> Vec<Removal> {
    text_file::read(data_dir, FILE).lines().filter_map(parse).collect()
}

fn parse(line: &str) -> Option<Removal> {
    let mut fields = line.split(' ');
    let name = u64::from_str_radix(fields.next()?, 16).ok()?;
    let revision = fields.next()?.parse().ok()?;
    let word = fields.next()?;
    let (state, _) = STATES.into_iter().find(|(_, candidate)| *candidate == word)?;
    Some(Removal { revision, state, name_hash: name })
}

/// Returns the contents of the file.
#[must_use]
pub fn format(removals: &[Removal]) -> String {
    let mut text = String::new();
    for Removal { revision, state, name_hash: name } in removals {
        let word =
            STATES.iter().find(|(candidate, _)| candidate == state).map_or("", |(_, word)| word);
        let _ = writeln!(text, "{name:016x} {revision} {word}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removals_round_trip_and_damaged_lines_are_skipped() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(read(dir.path()), []);
        let removals = STATES.map(|(state, _)| Removal { revision: 7, state, name_hash: u64::MAX });
        let text = format(&removals);
        std::fs::write(dir.path().join(FILE), format!("zz 1 demoted\n{text}1 2")).unwrap();
        assert_eq!(read(dir.path()), removals);
    }
}
