//! `member.json`: how this machine presents itself to the cluster, as saved by `setup`.
//!
//! Unlike `node.json`, this file does not affect how the configuration is interpreted, so it can
//! also accompany a configuration that `setup` did not write.

use ringrift_wire::Labels;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

use super::error::ConfigErrors;
use super::local::load_beside;

const FILE_NAME: &str = "member.json";

/// The contents of `member.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberOptions {
    #[serde(with = "labels")]
    pub labels: Labels,
    /// The node is never promoted to a voter automatically.
    pub non_voting: bool,
}

impl MemberOptions {
    /// Returns the path of the `member.json` next to the file `config`.
    #[must_use]
    pub fn path(config: &Path) -> PathBuf {
        config.with_file_name(FILE_NAME)
    }

    /// Reads the options that belong to the file `config`, or returns the defaults if there are
    /// none.
    ///
    /// # Errors
    /// The file exists and cannot be read or parsed.
    pub fn load(config: Option<&Path>) -> Result<Self, ConfigErrors> {
        let Some(config) = config else { return Ok(Self::default()) };
        Ok(load_beside(config, FILE_NAME)?.unwrap_or_default())
    }

    #[must_use]
    pub fn to_json(&self) -> String {
        serde_json::to_string_pretty(self).unwrap_or_default() + "\n"
    }
}

mod labels {
    use ringrift_wire::Labels;
    use serde::{Deserialize as _, Deserializer, Serializer, de};
    use std::collections::BTreeMap;

    pub(super) fn serialize<S: Serializer>(
        labels: &Labels,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_map(labels.as_map())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Labels, D::Error> {
        Labels::new(BTreeMap::<String, String>::deserialize(deserializer)?)
            .map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frozen_file_of_0_6_0_loads() {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/0.6.0");
        let options = MemberOptions::load(Some(&directory.join("distributed_hosts.yaml"))).unwrap();
        assert!(options.non_voting);
        assert_eq!(options.labels.as_map()["gpu"], "h100");
        assert_eq!(options.labels.as_map()["role"], "worker");
    }
}
