//! Refuses data from an earlier installation that would found or impose another cluster.
//!
//! `setup --remove` keeps the vote store. A running cluster ignores most foreign voter sets, but a
//! former voter can lead its old cluster again, and the empty nodes of a new cluster adopt the first
//! set that they hear of. Only the operator's command says which cluster is meant.
//!
//! A voter's own data must never be refused lightly, because its cluster may need that vote.

use core::net::Ipv4Addr;
use ringrift_proto::election::{is_rescue_term, names_hash};
use ringrift_proto::node::format_list;
use ringrift_wire::{NodeId, Voter, VoterSet, VoterSetId};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::SystemTime;

use super::layout::Layout;
use super::refuse;
use crate::config::{BOOTSTRAP_MARKER, Config};
use crate::exit::Failure;
use crate::peer::invitation::unix_minute;
use crate::peer::join::CurrentVoters;
use crate::store;

/// A data directory that ties the node `name` to some cluster.
pub(super) struct KeptData {
    name: NodeId,
    directory: PathBuf,
    /// Empty if the node was set up to found a cluster, but has never started.
    voters: VoterSet,
}

impl KeptData {
    /// Reads the node's data directory. The node itself reports a store that is unreadable.
    pub(super) fn find(layout: &Layout, config: &Config, name: NodeId) -> Option<Self> {
        let directory = layout.data_dir(config.data_dir.as_deref(), name);
        let voters = store::stored_voters(&directory, name).unwrap_or_default();
        if voters.is_empty() && !directory.join(BOOTSTRAP_MARKER).exists() {
            return None;
        }
        Some(Self { name, directory, voters })
    }

    /// Compares the data with a file that is about to be installed. Returns a warning if the data is
    /// either foreign or newer than the file.
    ///
    /// # Errors
    /// Exit status 75 if the data is another cluster's.
    pub(super) fn check_file(&self, config: &Config) -> Result<Option<String>, Failure> {
        if self.would_lead_alone() {
            if config.voters == [self.name] {
                return Ok(None);
            }
            return Err(self.refusal(&config.voters));
        }
        if self.is_described_by(config) {
            return Ok(None);
        }

        let is_listed = |id: NodeId| {
            config.voters.contains(&id) || (id != self.name && config.hosts.contains_key(&id))
        };
        if self.voters.len() == 1 || !self.voters.ids().any(is_listed) {
            return Err(refuse(&format!(
                "{}. If this is the same cluster, update `voters` in the file instead",
                self.describe_conflict(&config.voters)
            )));
        }
        Ok(Some(format!(
            "{}, and that takes precedence over `voters` in the file. If it is this cluster, update \
             the file. Otherwise stop the node and delete that directory, before you set up any \
             other machine",
            self.describe()
        )))
    }

    /// Compares the data with the cluster that has admitted this machine.
    ///
    /// # Errors
    /// Exit status 75 if the data could harm that cluster, or would keep the node out of it.
    pub(super) fn check_join(
        &self,
        config: &Config,
        current: &CurrentVoters,
    ) -> Result<(), Failure> {
        // The marker affects only a node that is the sole voter in its file.
        if self.voters.is_empty() && config.voters != [self.name] {
            return Ok(());
        }

        if current.stores.is_empty() {
            return self.check_file(config).map(drop);
        }

        let unix_now = unix_minute(SystemTime::now()) * 60;
        let current = to_voter_set(current);
        if self.may_join(&current, unix_now) {
            return Ok(());
        }
        Err(self.refusal(&current.ids().collect::<Vec<_>>()))
    }

    fn may_join(&self, current: &VoterSet, unix_now: u64) -> bool {
        let stored = &self.voters;
        if stored.is_related(current) {
            return true;
        }
        if self.would_lead_alone() {
            return false;
        }

        // A standby that has rescued the cluster shares no voter with the sets before the rescue.
        let has_same_id = stored.cluster == current.cluster;
        let is_rescued = is_rescue_term(current.id.term, unix_now);
        if has_same_id && is_rescued && stored.id.term < current.id.term {
            return true;
        }

        // Between equal cluster IDs, several voters prevail over a single one.
        let would_prevail = stored.len() > 1 && current.len() == 1;

        // The cluster may have replaced all its voters since this node left.
        let is_earlier =
            stored.id.term <= current.id.term && stored.id.version < current.id.version;
        has_same_id && is_earlier && !would_prevail
    }

    fn would_lead_alone(&self) -> bool {
        self.voters.ids().all(|id| id == self.name)
    }

    /// Returns whether the voters in `config` have founded the stored set, or are mostly in it.
    ///
    /// A node also requires them to be most of the set, because it has to choose between two sets.
    /// Here there is only one, and a file that predates the cluster's growth still describes it.
    fn is_described_by(&self, config: &Config) -> bool {
        let listed: BTreeSet<NodeId> = config.voters.iter().copied().collect();
        let shared = self.voters.ids().filter(|id| listed.contains(id)).count();
        2 * shared > listed.len() || self.voters.cluster == names_hash(listed)
    }

    fn describe(&self) -> String {
        let mut voters: Vec<NodeId> = self.voters.ids().collect();
        if voters.is_empty() {
            voters.push(self.name);
        }
        format!("{} holds the data of a cluster {}", self.directory.display(), whose(&voters))
    }

    fn refusal(&self, intended: &[NodeId]) -> Failure {
        refuse(&self.describe_conflict(intended))
    }

    fn describe_conflict(&self, intended: &[NodeId]) -> String {
        format!(
            "{}. {} is joining a different cluster, {}, which that data could split or take over. \
             Delete that directory, and repeat this command",
            self.describe(),
            self.name,
            whose(intended)
        )
    }
}

/// Rebuilds the inviting node's set for comparison. Its response omits the voters' addresses.
fn to_voter_set(current: &CurrentVoters) -> VoterSet {
    let address = (Ipv4Addr::UNSPECIFIED, 0).into();
    let mut voters = Vec::new();
    for (name, &store) in &current.stores {
        if let Ok(id) = name.parse() {
            voters.push(Voter { id, store, address });
        }
    }

    let mut set =
        VoterSet::new(VoterSetId { term: current.term, version: current.version }, voters);
    set.cluster = current.cluster;
    set
}

/// Returns a relative clause that names a cluster's voters.
fn whose(voters: &[NodeId]) -> String {
    match voters {
        [only] => format!("whose only voter is {only}"),
        _ => format!("whose voters are {}", format_list(voters)),
    }
}

#[cfg(test)]
mod tests {
    use ringrift_proto::election::RESCUE_LEAD_SECONDS;

    use super::super::fixtures::{OWN_IP, id};
    use super::*;
    use crate::config;

    /// Creates a set from one-letter names. A capital letter is a namesake with another vote store.
    fn set(founders: &str, voters: &str, version: u32) -> VoterSet {
        let name = |letter: char| id(&letter.to_lowercase().to_string());
        let voters = voters.chars().map(|letter| Voter {
            id: name(letter),
            store: letter.into(),
            address: (OWN_IP, 1).into(),
        });
        let mut set = VoterSet::new(VoterSetId { term: 1, version }, voters);
        set.cluster = names_hash(founders.chars().map(name));
        set
    }

    fn data_of_b(voters: VoterSet) -> KeptData {
        KeptData { name: id("b"), directory: PathBuf::new(), voters }
    }

    #[test]
    fn file_accepts_its_own_cluster_even_if_outdated() {
        for (case, stored, listed, expected) in [
            ("voter", set("abc", "abc", 1), "c, b, a", "accepted"),
            ("sole voter", set("b", "b", 1), "b", "accepted"),
            ("replaced, founding file", set("abc", "def", 7), "c, b, a", "accepted"),
            ("replaced, later file", set("axy", "acd", 7), "a, b, c", "accepted"),
            ("grown, earlier file", set("x", "abxyz", 7), "a, b, c", "accepted"),
            ("voter, outdated file", set("axy", "bde", 9), "a, b, c", "warned"),
            ("replaced, outdated file", set("a", "ade", 9), "a, b, c", "warned"),
            ("trial's founder", set("b", "b", 1), "a, b, c", "refused"),
            ("founder that never ran", VoterSet::default(), "a, b, c", "refused"),
            ("trial's standby", set("a", "a", 1), "a, b, c", "refused"),
            ("foreign worker", set("xyz", "xyz", 1), "a, c, d", "refused"),
            ("foreign voter", set("bxy", "bxy", 1), "a, c, d", "refused"),
        ] {
            let file = format!("voters: [{listed}]\nhosts: {{b: 127.0.0.1}}");
            let verdict = match data_of_b(stored).check_file(&config::parse(&file).unwrap().config)
            {
                Ok(None) => "accepted",
                Ok(Some(_)) => "warned",
                Err(_) => "refused",
            };
            assert_eq!(verdict, expected, "{case}");
        }
    }

    #[test]
    fn join_accepts_a_return_after_a_rescue_by_a_standby() {
        let mut current = set("a", "s", 4);
        current.id.term = 2 * RESCUE_LEAD_SECONDS;
        for voters in ["abc", "acd"] {
            let data = data_of_b(set("a", voters, 3));
            assert!(data.may_join(&current, 1), "{voters}");
            assert!(!data.may_join(&current, current.id.term), "{voters}");
        }
        assert!(!data_of_b(set("x", "bxy", 3)).may_join(&current, 1));
    }

    #[test]
    fn join_tells_a_return_from_an_arrival() {
        for (case, stored, current, expected) in [
            ("voter", set("a", "abc", 3), set("a", "abc", 3), true),
            ("sole voter", set("b", "b", 1), set("b", "b", 1), true),
            ("replaced voter", set("a", "abc", 3), set("a", "ade", 7), true),
            ("all voters replaced", set("a", "abc", 3), set("a", "def", 9), true),
            ("foreign standby", set("a", "AXY", 9), set("a", "acd", 3), false),
            ("foreign worker", set("x", "xyz", 3), set("a", "acd", 5), false),
            ("worker, all voters replaced", set("a", "acd", 3), set("a", "efg", 9), true),
            ("foreign voter", set("x", "bxy", 3), set("a", "acd", 5), false),
            ("voter among namesakes", set("a", "ABC", 3), set("a", "abc", 3), false),
            ("foreign rescuer", set("a", "B", 4), set("a", "abc", 5), false),
            ("voter after refounding", set("a", "Abc", 3), set("a", "a", 1), false),
            ("standby after refounding", set("a", "Acd", 3), set("a", "a", 1), false),
        ] {
            let current = to_voter_set(&CurrentVoters::from(&current));
            assert_eq!(data_of_b(stored).may_join(&current, 1), expected, "{case}");
        }
    }
}
