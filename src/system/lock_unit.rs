//! Identifies the instances of `ringrift-lock@.service` that `lock --install` has created.
//!
//! Such an instance has a drop-in that starts with [`MARKER`]. There is no other record of it.

use core::time::Duration;
use ringrift_wire::LockName;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use super::unit_file;
use crate::config::scalar::parse_duration;

const DIRECTORY: &str = "/etc/systemd/system";

/// Holds the masks and edits of `systemctl --runtime`.
const RUNTIME_DIRECTORY: &str = "/run/systemd/system";

/// A unit that waits longer between runs may be reported as stopped, which takes 30 s.
const MAX_RESTART_DELAY: Duration = Duration::from_secs(20);

/// The first line of the drop-in. The package's `postrm` looks for it too.
pub(crate) const MARKER: &str = "# Written by `ringrift-p2p lock --install`.\n";

/// Set by `ringrift-lock@.service`. In any other unit, the status text belongs to the command.
pub(crate) const STATUS_VARIABLE: &str = "RINGRIFT_LOCK_STATUS";

/// Returns the variable `HOME` if this process runs in a lock's unit that lacks it.
///
/// systemd sets it only with `User=`. The template cannot have `User=root`, because an instance with
/// `DynamicUser=` would then run as root.
pub(crate) fn missing_home() -> Option<(String, String)> {
    if env::var_os(STATUS_VARIABLE).is_none() || env::var_os("HOME").is_some() {
        return None;
    }
    Some(("HOME".to_owned(), env::home_dir()?.to_str()?.to_owned()))
}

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
        let mut units = Vec::new();
        for path in children(directory) {
            let Some(lock) = lock_of_drop_in_directory(&path) else { continue };
            let unit = Self::below(directory, lock);
            if unit.installed_text().is_some() {
                units.push(unit);
            }
        }

        units.sort_by(|a, b| a.name.cmp(&b.name));
        units
    }

    /// Returns the contents of the drop-in, if `lock --install` wrote it.
    pub(crate) fn installed_text(&self) -> Option<String> {
        fs::read_to_string(&self.drop_in).ok().filter(|text| text.starts_with(MARKER))
    }

    /// Returns whether the options of `lock` select a node, which may belong to another cluster.
    fn selects_node(&self) -> bool {
        let text = self.installed_text().unwrap_or_default();
        let line = unit_file::start_commands(&text).next_back();

        // `--install` quotes only whole words. One may be shell code, such as "ping -c1 gateway".
        let line = line.unwrap_or_default().replace(r"\\", "_").replace(r#"\""#, "_");
        let mut words = Vec::new();
        for (index, part) in line.split('"').enumerate() {
            let is_quoted = index % 2 == 1;
            if is_quoted {
                words.push(part);
            } else {
                words.extend(part.split(' '));
            }
        }

        words
            .into_iter()
            .skip_while(|&word| word != "lock")
            .take_while(|&word| word != "--")
            .any(is_node_option)
    }

    /// Returns the unit file followed by its drop-ins, or nothing if the unit is masked. Earlier
    /// `directories` take precedence.
    ///
    /// # Errors
    /// One of the unit's files cannot be read.
    fn effective_text(&self, directories: [&Path; 2]) -> io::Result<String> {
        let names = [self.name.as_str(), "ringrift-lock@.service"];
        let paths = names.map(|name| directories.map(|directory| directory.join(name)));
        let mut text = match paths.as_flattened().iter().find(|path| path.exists()) {
            Some(path) => fs::read_to_string(path)?,
            // The packaged template applies.
            None => "Restart=always".to_owned(),
        };
        // A masked unit is empty, or a link to /dev/null.
        if text.is_empty() {
            return Ok(text);
        }

        let mut drop_ins = BTreeMap::new();
        for path in paths.as_flattened() {
            let directory = path.with_added_extension("d");
            if directory.exists() {
                for entry in fs::read_dir(directory)?.flatten() {
                    drop_ins.entry(entry.file_name()).or_insert_with(|| entry.path());
                }
            }
        }

        for file in drop_ins.values().filter(|file| file.extension() == Some("conf".as_ref())) {
            text.push('\n');
            text += &fs::read_to_string(file)?;
        }
        Ok(text)
    }
}

/// Extracts the lock from the path of a `ringrift-lock@LOCK.service.d` directory.
fn lock_of_drop_in_directory(path: &Path) -> Option<LockName> {
    let name = path.file_name()?.to_str()?;
    name.strip_prefix("ringrift-lock@")?.strip_suffix(".service.d")?.parse().ok()
}

fn is_node_option(word: &str) -> bool {
    ["--url", "--node", "--config", "-c"].iter().any(|name| word.starts_with(name))
}

/// Returns whether systemd always starts a unit with this text, and restarts it promptly even after
/// its program has succeeded.
fn runs_continuously(text: &str) -> bool {
    // The last assignment wins, and an empty one resets the setting.
    let mut settings = BTreeMap::new();
    settings.extend(unit_file::settings(text));
    settings.retain(|_, value| !value.is_empty());
    settings.get("Restart") == Some(&"always")
        && !settings.iter().any(|(key, value)| may_pause_unit(key, value))
}

fn may_pause_unit(key: &str, value: &str) -> bool {
    match key {
        "RestartSec" | "RestartMaxDelaySec" => {
            !parse_duration(value).is_ok_and(|delay| delay <= MAX_RESTART_DELAY)
        }
        "RestartPreventExitStatus" | "ExecCondition" => true,
        _ => key.starts_with("Condition"),
    }
}

/// Lists the locks that this machine's installed units should always be holding or waiting for.
pub(crate) fn enabled_locks() -> Vec<LockName> {
    enabled_locks_below(Path::new(DIRECTORY), Path::new(RUNTIME_DIRECTORY))
}

fn enabled_locks_below(directory: &Path, runtime_directory: &Path) -> Vec<LockName> {
    let wants = directory.join("multi-user.target.wants");
    let mut locks = Vec::new();
    for unit in LockUnit::installed_below(directory) {
        if wants.join(&unit.name).is_symlink()
            && !unit.selects_node()
            && let Ok(text) = unit.effective_text([directory, runtime_directory])
            && runs_continuously(&text)
        {
            locks.push(unit.lock);
        }
    }
    locks
}

fn children(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    fn listed(root: &Path) -> Vec<LockName> {
        enabled_locks_below(root, &root.join("run"))
    }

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
                symlink("../ringrift-lock@.service", wants.join(&unit.name)).unwrap();
            }
        }
        let locks = listed(root.path());
        assert_eq!(locks.iter().map(LockName::as_str).collect::<Vec<_>>(), ["db.service", "web"]);
    }

    /// Installs and enables the unit of the lock `web`.
    fn install(arguments: &str) -> (tempfile::TempDir, LockUnit) {
        let root = tempfile::tempdir().unwrap();
        let unit = LockUnit::below(root.path(), "web".parse().unwrap());
        let wants = root.path().join("multi-user.target.wants");
        fs::create_dir(&wants).unwrap();
        symlink("../ringrift-lock@.service", wants.join(&unit.name)).unwrap();
        fs::create_dir(unit.drop_in.parent().unwrap()).unwrap();
        let text = format!("{MARKER}ExecStart=\nExecStart=/usr/bin/ringrift-p2p {arguments}\n");
        fs::write(&unit.drop_in, text).unwrap();
        (root, unit)
    }

    #[test]
    fn units_that_may_target_another_cluster_are_exempt() {
        for (arguments, is_exempt) in [
            ("lock web --url 127.0.0.1:1 -- app", true),
            (r#"lock web "--url=http://[::1]:1" -- app"#, true),
            ("lock web --node 10.0.0.2 -- app", true),
            ("lock web --notify=true --address 10.0.0.100", false),
            ("lock --config=/etc/other.yaml web -- app", true),
            (r#"lock web --health "echo -- \\" -c other.yaml"#, true),
            (r#"lock web --health "echo \" -c 1""#, false),
            ("lock web -- app -c app.conf --url x", false),
            (r#"-c "exec" sh ringrift-p2p lock web -- app"#, false),
        ] {
            let (root, _) = install(arguments);
            assert_eq!(listed(root.path()).is_empty(), is_exempt, "{arguments}");
        }
    }

    #[test]
    fn edited_masked_and_unreadable_units_are_exempt() {
        let (root, unit) = install("lock web -- app");
        let is_listed = || !listed(root.path()).is_empty();
        for (template, expected) in
            [("Restart=on-failure", false), ("[Service]", false), ("Restart=always", true)]
        {
            fs::write(root.path().join("ringrift-lock@.service"), template).unwrap();
            assert_eq!(is_listed(), expected, "{template}");
        }

        // Unlike a private file, a directory cannot be read even by root.
        let edit = unit.drop_in.with_file_name("override.conf");
        fs::create_dir(&edit).unwrap();
        assert!(!is_listed());
        fs::remove_dir(&edit).unwrap();

        fs::write(&edit, "Restart=always").unwrap();
        assert!(is_listed());
        symlink("/dev/null", root.path().join(&unit.name)).unwrap();
        assert!(!is_listed());
    }

    #[test]
    fn units_that_pause_on_purpose_are_exempt() {
        let (root, unit) = install("lock web -- app");
        for (edit, is_exempt) in [
            ("RestartSec=5min", true),
            ("RestartSec=30", true),
            ("RestartSec=5min\nRestartSec=500ms", false),
            ("RestartSec=5", false),
            ("RestartSteps=4\nRestartMaxDelaySec=1min 30s", true),
            ("RestartPreventExitStatus=0", true),
            ("RestartPreventExitStatus=0\nRestartPreventExitStatus=", false),
            ("ConditionPathExists=!/etc/maintenance", true),
            ("ExecCondition=/bin/is-weekday", true),
        ] {
            fs::write(unit.drop_in.with_file_name("override.conf"), edit).unwrap();
            assert_eq!(listed(root.path()).is_empty(), is_exempt, "{edit}");
        }
    }

    #[test]
    fn runtime_masks_and_edits_apply() {
        let (root, unit) = install("lock web -- app");
        fs::write(root.path().join("ringrift-lock@.service"), "Restart=always").unwrap();
        let edit = root.path().join("run/ringrift-lock@web.service.d/override.conf");
        fs::create_dir_all(edit.parent().unwrap()).unwrap();
        fs::write(&edit, "Restart=no").unwrap();
        assert!(listed(root.path()).is_empty());
        fs::remove_file(edit).unwrap();
        assert!(!listed(root.path()).is_empty());
        symlink("/dev/null", root.path().join("run").join(&unit.name)).unwrap();
        assert!(listed(root.path()).is_empty());
    }
}
