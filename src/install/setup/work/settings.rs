//! The settings that the service would have with another drop-in, which systemd cannot be asked for.

use std::fs;
use std::path::{Path, PathBuf};

use super::drop_in;
use crate::install::setup::layout::RECIPE_UNITS;
use crate::install::setup::service::property;
use crate::system::unit_file;

/// The settings whose assignments add to the earlier ones.
const LISTS: [&str; 8] = [
    "After",
    "ReadWritePaths",
    "Environment",
    "UnsetEnvironment",
    "SystemCallFilter",
    "SupplementaryGroups",
    "CapabilityBoundingSet",
    "AmbientCapabilities",
];

/// The texts of the unit and of its drop-ins.
pub struct Settings {
    unit: String,
    ours: String,
    /// The administrator's drop-ins, in the order in which systemd applies them.
    others: Vec<(PathBuf, String)>,
}

impl Settings {
    /// Combines `unit` and the drop-in `ours` with the other drop-ins on this machine.
    pub(super) fn read(unit: String, ours: String) -> Self {
        // systemd knows of no drop-in before the unit is installed, nor of one since its last reload.
        let mut paths = drop_ins_in("/etc/systemd/system");
        paths.extend(property("DropInPaths").split_whitespace().map(PathBuf::from));
        paths.extend(drop_ins_in(RECIPE_UNITS));
        paths.sort_by(|a, b| a.file_name().cmp(&b.file_name()));

        let mut others = Vec::new();
        for path in paths {
            if path != Path::new(drop_in::PATH)
                && path.extension().is_some_and(|extension| extension == "conf")
                && let Ok(bytes) = fs::read(&path)
            {
                others.push((path, String::from_utf8_lossy(&bytes).into_owned()));
            }
        }

        // Of the drop-ins that share a name, systemd applies only the first.
        others.dedup_by(|(a, _), (b, _)| a.file_name() == b.file_name());
        Self { unit, ours, others }
    }

    /// Returns the effective value of a setting, which is empty if it is unset.
    pub fn value(&self, key: &str) -> String {
        let others = self.others.iter().map(|(_, text)| text);
        let mut values = Vec::new();
        for text in [&self.unit, &self.ours].into_iter().chain(others) {
            for (_, value) in unit_file::settings(text).filter(|(name, _)| *name == key) {
                if value.is_empty() || !LISTS.contains(&key) {
                    values.clear();
                }
                values.push(value);
            }
        }
        values.join(" ").trim().to_owned()
    }

    /// Returns each setting of ours that another drop-in changes, with the path of that drop-in.
    pub(super) fn overrides(&self) -> Vec<(&str, &Path)> {
        let mut overrides = Vec::new();
        for (path, text) in &self.others {
            for (key, value) in unit_file::settings(text) {
                let ours = unit_file::settings(&self.ours).rfind(|(name, _)| *name == key);
                let only_adds = LISTS.contains(&key) && !value.is_empty();
                if ours.is_some_and(|(_, our_value)| our_value != value) && !only_adds {
                    overrides.push((key, path.as_path()));
                }
            }
        }
        overrides.dedup();
        overrides
    }
}

/// Lists the service's drop-ins in one of systemd's unit directories.
fn drop_ins_in(directory: &str) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for name in ["ringrift-p2p", "p2p_orchestrator"] {
        if let Ok(entries) = fs::read_dir(format!("{directory}/{name}.service.d")) {
            paths.extend(entries.flatten().map(|entry| entry.path()));
        }
    }
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_different_value_overrides() {
        let other = "After=data.mount\nEnvironment=B=2\nProtectHome=no\nMemoryMax=1G\nUser=bob\n";
        let settings = Settings {
            unit: "User=ringrift-p2p\nProtectHome=yes\nGroup=ringrift-p2p\n".to_owned(),
            ours: "After=docker.service\nUser=ann\nProtectHome=no\nGroup=\nEnvironment=A=1\n"
                .to_owned(),
            others: vec![("override.conf".into(), other.to_owned())],
        };
        assert_eq!(settings.overrides(), [("User", Path::new("override.conf"))]);
        let values = ["User", "Group", "Environment"].map(|key| settings.value(key));
        assert_eq!(values, ["bob", "", "A=1 B=2"]);
    }
}
