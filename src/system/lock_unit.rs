//! Identifies the instances of `ringrift-lock@.service` that `lock --install` has created.
//!
//! Such an instance has a drop-in that starts with [`MARKER`]. There is no other record of it.

use ringrift_wire::LockName;
use std::fs;
use std::path::{Path, PathBuf};

const DIRECTORY: &str = "/etc/systemd/system";

/// The first line of the drop-in. The package's `postrm` looks for it too.
pub(crate) const MARKER: &str = "# Written by `ringrift-p2p lock --install`.\n";

/// The unit of one lock.
pub(crate) struct LockUnit {
    lock: LockName,
    pub(crate) name: String,
    pub(crate) drop_in: PathBuf,
}

impl LockUnit {
    pub(crate) fn new(lock: &LockName) -> Self {
        Self::below(Path::new(DIRECTORY), *lock)
    }

    fn below(directory: &Path, lock: LockName) -> Self {
        let name = format!("ringrift-lock@{lock}.service");
        // Drop-ins apply in order of their names, so the administrator's take precedence.
        let drop_in = directory.join(format!("{name}.d/00-install.conf"));
        Self { lock, name, drop_in }
    }

    /// Lists the units that `lock --install` has created, sorted by name.
    pub(crate) fn all_installed() -> Vec<Self> {
        Self::installed_below(Path::new(DIRECTORY))
    }

    fn installed_below(directory: &Path) -> Vec<Self> {
        let units = children(directory).filter_map(|path| {
            let name = path.file_name()?.to_str()?;
            let lock = name.strip_prefix("ringrift-lock@")?.strip_suffix(".service.d")?;
            Some(Self::below(directory, lock.parse().ok()?))
        });
        let mut units: Vec<_> = units.filter(|unit| unit.installed_text().is_some()).collect();
        units.sort_by(|a, b| a.name.cmp(&b.name));
        units
    }

    /// Returns the contents of the drop-in, if `lock --install` wrote it.
    pub(crate) fn installed_text(&self) -> Option<String> {
        fs::read_to_string(&self.drop_in).ok().filter(|text| text.starts_with(MARKER))
    }

    /// Returns whether systemd restarts the unit even after its program has succeeded, as it does
    /// unless a drop-in overrides `Restart=`.
    fn restarts_always(&self, directory: &Path) -> bool {
        let directories = [&format!("{}.d", self.name), "ringrift-lock@.service.d"];
        let files = directories.into_iter().flat_map(|name| children(&directory.join(name)));
        let mut files: Vec<_> =
            files.filter(|file| file.extension() == Some("conf".as_ref())).collect();
        files.sort_by(|a, b| a.file_name().cmp(&b.file_name()));
        let texts: Vec<_> = files.iter().flat_map(fs::read_to_string).collect();
        let mut settings =
            texts.iter().flat_map(|text| text.lines()).filter_map(|line| line.split_once('='));
        settings
            .rfind(|(key, _)| key.trim() == "Restart")
            .is_none_or(|(_, value)| value.trim() == "always")
    }
}

/// Lists the locks that this machine's installed units should always be holding or waiting for.
pub(crate) fn enabled_locks() -> Vec<LockName> {
    enabled_locks_below(Path::new(DIRECTORY))
}

fn enabled_locks_below(directory: &Path) -> Vec<LockName> {
    let wants = directory.join("multi-user.target.wants");
    let mut units = LockUnit::installed_below(directory);
    units.retain(|unit| wants.join(&unit.name).is_symlink() && unit.restarts_always(directory));
    units.into_iter().map(|unit| unit.lock).collect()
}

fn children(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_only_enabled_permanent_units_of_install() {
        let root = tempfile::tempdir().unwrap();
        let wants = root.path().join("multi-user.target.wants");
        fs::create_dir(&wants).unwrap();
        for (lock, text, is_enabled, edit) in [
            ("db.service", MARKER, true, "Nice=5"),
            ("disabled", MARKER, false, ""),
            ("finishes", MARKER, true, "Restart = on-failure"),
            ("manual", "[Service]", true, ""),
            ("web", MARKER, true, "Restart=no\nRestart=always\n#Restart=no"),
        ] {
            let unit = LockUnit::below(root.path(), lock.parse().unwrap());
            fs::create_dir(unit.drop_in.parent().unwrap()).unwrap();
            fs::write(&unit.drop_in, text).unwrap();
            fs::write(unit.drop_in.with_file_name("override.conf"), edit).unwrap();
            if is_enabled {
                std::os::unix::fs::symlink("../ringrift-lock@.service", wants.join(&unit.name))
                    .unwrap();
            }
        }
        let locks = enabled_locks_below(root.path());
        assert_eq!(locks.iter().map(LockName::as_str).collect::<Vec<_>>(), ["db.service", "web"]);
    }
}
