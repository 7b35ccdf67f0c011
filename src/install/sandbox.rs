//! The service's view of this machine's files, which its credentials and its sandbox determine.

use nix::unistd::User;
use rustix::fs::{Access, access};
use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{
    CapabilitySet, CapabilitySets, set_capabilities, set_thread_gid, set_thread_groups,
    set_thread_uid,
};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::thread;

use crate::config::programs::locate;
use crate::config::{SERVICE_USER, STATE_DIRECTORY};
use crate::system::accounts::{find_group, find_user, groups_of};

/// The settings that hide directories from a service.
const HIDING_SETTINGS: [(&str, [&str; 2]); 2] =
    [("ProtectHome", ["/home", "/root"]), ("PrivateTmp", ["/tmp", "/var/tmp"])];

/// The settings that show a service files that are elsewhere for everyone else.
const MOUNT_SETTINGS: [&str; 4] = ["RootDirectory", "RootImage", "BindPaths", "BindReadOnlyPaths"];

/// The kernel reads this much of a script to find its interpreter.
const SCRIPT_HEADER_LEN: u64 = 256;

/// The credentials and the hidden directories of the service.
#[derive(Default)]
pub(super) struct Sandbox {
    /// `None` if the account is unknown, as with `DynamicUser=`.
    user: Option<User>,
    /// The groups, starting with the primary one.
    groups: Vec<Gid>,
    /// Whether a capability exempts the service from file permissions.
    ignores_permissions: bool,
    /// Each hidden directory, with the setting that hides it.
    hidden: Vec<(&'static str, &'static str)>,
    /// The writable directories, or `None` if the file system is not read-only.
    writable: Option<Vec<PathBuf>>,
    /// Whether the service has mounts of its own, so that its paths cannot be checked from outside.
    pub(super) has_own_mounts: bool,
}

impl Sandbox {
    /// Describes the unit whose settings `setting` returns. An unset one is empty.
    pub(super) fn new(setting: impl Fn(&str) -> String) -> Self {
        let user = match setting("User").as_str() {
            "" => find_user("root"),
            // Until `setup` has created this account, it owns no files, like nobody.
            SERVICE_USER => find_user(SERVICE_USER).or_else(|_| find_user("nobody")),
            name => find_user(name),
        };
        let user = user.ok();

        let mut groups = Vec::new();
        if let Some(user) = &user {
            let primary = find_group(&setting("Group")).unwrap_or(user.gid);
            groups.push(primary);
            groups.extend(groups_of(user, primary));
            groups.extend(setting("SupplementaryGroups").split_whitespace().filter_map(find_group));
        }

        let is_root = user.as_ref().is_some_and(|user| user.uid.is_root());
        let capabilities =
            setting(if is_root { "CapabilityBoundingSet" } else { "AmbientCapabilities" });

        let mut hidden = Vec::new();
        for (key, directories) in HIDING_SETTINGS {
            if matches!(setting(key).as_str(), "yes" | "true" | "on" | "1") {
                hidden.extend(directories.map(|directory| (directory, key)));
            }
        }

        let mut writable = vec![PathBuf::from(STATE_DIRECTORY)];
        for path in setting("ReadWritePaths").split_whitespace() {
            writable.push(path.trim_start_matches(['-', '+']).into());
        }

        Self {
            user,
            groups: groups.iter().map(|group| Gid::from_raw(group.as_raw())).collect(),
            ignores_permissions: capabilities.to_lowercase().contains("cap_dac_"),
            hidden,
            writable: (setting("ProtectSystem") == "strict").then_some(writable),
            has_own_mounts: MOUNT_SETTINGS.iter().any(|key| !setting(key).is_empty()),
        }
    }

    pub(super) const fn user(&self) -> Option<&User> {
        self.user.as_ref()
    }

    /// Runs `check` with the service's credentials, or with the caller's if it may not assume them.
    pub(super) fn run<T: Send>(&self, check: impl Fn() -> T + Sync) -> T {
        if self.ignores_permissions || !geteuid().is_root() {
            return check();
        }

        // Linux keeps credentials per thread.
        let result = thread::scope(|scope| {
            let thread = scope.spawn(|| {
                self.assume_credentials()?;
                Some(check())
            });
            thread.join().ok().flatten()
        });
        result.unwrap_or_else(check)
    }

    fn assume_credentials(&self) -> Option<()> {
        let user = self.user.as_ref()?;
        set_thread_groups(&self.groups).ok()?;
        set_thread_gid(*self.groups.first()?).ok()?;
        set_thread_uid(Uid::from_raw(user.uid.as_raw())).ok()?;

        // A service that runs as root has no capabilities either.
        let none = CapabilitySet::empty();
        set_capabilities(
            None,
            CapabilitySets { effective: none, permitted: none, inheritable: none },
        )
        .ok()
    }

    /// Returns the user's home directory, unless the service cannot see its contents.
    pub(super) fn visible_home(&self) -> Option<PathBuf> {
        let home = &self.user.as_ref()?.dir;
        if self.hides_contents(home) { None } else { Some(home.clone()) }
    }

    /// Explains why the service cannot see `path`, if the sandbox hides it.
    pub(super) fn why_hidden(&self, path: &Path) -> Option<String> {
        let target = if path.is_absolute() { fs::canonicalize(path).ok() } else { None };
        for path in [Some(path), target.as_deref()].into_iter().flatten() {
            for (directory, key) in &self.hidden {
                if path.parent().is_some_and(|parent| parent.starts_with(directory)) {
                    let path = path.display();
                    return Some(format!("the service cannot see {path} because of `{key}=`"));
                }
            }
        }
        None
    }

    /// Returns whether the sandbox hides the files in `directory`.
    pub(super) fn hides_contents(&self, directory: &Path) -> bool {
        self.hidden.iter().any(|(hidden, _)| directory.starts_with(hidden))
    }

    /// Explains how to make `directory` writable, if the sandbox protects it.
    pub(super) fn why_read_only(&self, directory: &Path) -> Option<String> {
        if self.writable.as_ref()?.iter().any(|path| directory.starts_with(path)) {
            return None;
        }
        Some(format!(
            "the service cannot write to {0}: add `ReadWritePaths={0}` with `systemctl edit \
             --force ringrift-p2p`",
            directory.display()
        ))
    }

    /// Explains why the service lacks this access to `path`, if it does.
    pub(super) fn why_inaccessible(&self, path: &Path, mode: Access) -> Option<String> {
        if let Some(reason) = self.why_hidden(path) {
            return Some(reason);
        }
        let error = self.run(|| access(path, mode)).err()?;
        Some(format!("{}: {}", path.display(), io::Error::from(error)))
    }

    /// Explains why the service cannot run `program`, which is an absolute path, if it cannot.
    pub(super) fn why_not_runnable(&self, program: &Path) -> Option<String> {
        if let Err(reason) = locate(program.as_os_str()) {
            return Some(reason);
        }
        if let Some(reason) = self.why_inaccessible(program, Access::EXEC_OK) {
            return Some(reason);
        }

        let mut header = Vec::new();
        File::open(program).ok()?.take(SCRIPT_HEADER_LEN).read_to_end(&mut header).ok()?;
        let name = program.display();
        let Some(interpreter) = interpreter(&header) else {
            let is_text = !header.contains(&0);
            return is_text.then(|| format!("{name} lacks a first line such as `#!/bin/sh`"));
        };
        if header.split(|byte| *byte == b'\n').next()?.ends_with(b"\r") {
            return Some(format!("{name} has Windows line endings"));
        }
        if interpreter.is_absolute()
            && let Some(reason) = self.why_inaccessible(interpreter, Access::EXEC_OK)
        {
            return Some(format!("the interpreter of {name} cannot be run: {reason}"));
        }
        self.why_inaccessible(program, Access::READ_OK)
    }
}

/// Returns the program that the first line of a script names.
fn interpreter(header: &[u8]) -> Option<&Path> {
    let line = header.strip_prefix(b"#!")?.trim_ascii_start();
    let path = line.split(u8::is_ascii_whitespace).next()?;
    Some(Path::new(OsStr::from_bytes(path)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn script_needs_a_working_interpreter() {
        let directory = tempfile::tempdir().unwrap();
        let script = directory.path().join("start");
        for (text, expected) in [
            ("#! /bin/sh -e\n", None),
            ("exec python\n", Some("lacks a first line")),
            ("#!/usr/bin/env sh\r\n", Some("Windows line endings")),
            ("#!/nonexistent/python\n", Some("/nonexistent/python: No such file")),
        ] {
            fs::write(&script, text).unwrap();
            fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
            let reason = Sandbox::default().why_not_runnable(&script);
            assert_eq!(reason.is_some(), expected.is_some(), "{text}: {reason:?}");
            assert!(reason.unwrap_or_default().contains(expected.unwrap_or_default()), "{text}");
        }
        assert_eq!(Sandbox::default().why_not_runnable(Path::new("/bin/sh")), None);
    }

    #[test]
    fn private_tmp_hides_only_the_contents() {
        let sandbox = Sandbox::new(|key| if key == "PrivateTmp" { "yes" } else { "" }.to_owned());
        assert!(sandbox.why_hidden(Path::new("/tmp/worker")).unwrap().contains("PrivateTmp="));
        assert_eq!(sandbox.why_hidden(Path::new("/tmp")), None);
        assert_eq!(sandbox.why_hidden(Path::new("/home/ann/worker")), None);
    }
}
