//! Checks that no other user could have written a configuration's hooks, which run with the node's
//! privileges.
//!
//! The rules follow those of sshd for `authorized_keys`:
//!
//! 1. The file and its parent directories must be writable only by their owners. Private groups,
//!    sticky directories such as `/tmp`, and read-only mounts are allowed.
//! 2. An explicitly named file is trusted, and so is its owner. A file that was found in the
//!    working directory must belong to this user or root.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{StatVfsMountFlags, statvfs};
use rustix::process::geteuid;

use crate::config::error::ConfigError;
use crate::config::{Config, ConfigErrors, Env, Probe, foreign_owner};
use crate::system::accounts::LocalAccounts;

/// Checks that the hooks and the health command of `config`, if any, are safe to run. `flag` is the
/// value of `--config`.
///
/// # Errors
/// Another user could have modified them. The error names the path and the remedy.
pub fn may_run_hooks(config: &Config, flag: Option<&Path>, env: &Env) -> Result<(), ConfigErrors> {
    let runs_check =
        config.health.as_ref().is_some_and(|check| matches!(check.probe, Probe::Command(_)));
    if !runs_check && config.hooks.is_empty() {
        return Ok(());
    }
    let Some(path) = &config.path else { return Ok(()) };

    let is_explicit = flag.is_some() || env.config.is_some();
    let Err(Untrusted { cause, remedy }) = check_file(path, is_explicit) else { return Ok(()) };

    let problem = format!("{cause}, so another user could make this node run arbitrary commands");
    let key = if config.hooks.is_empty() { "health" } else { "hooks" };
    let error = ConfigError::new(key, None, problem, remedy);
    Err(ConfigErrors { path: Some(path.clone()), errors: vec![error], omitted_count: 0 })
}

/// Why another user could have written a file, and how to prevent that.
struct Untrusted {
    cause: String,
    remedy: String,
}

fn check_file(path: &Path, is_explicit: bool) -> Result<(), Untrusted> {
    let own_uid = geteuid().as_raw();
    if !is_explicit
        && path.is_relative()
        && let Some(owner) = foreign_owner(path, &[own_uid])
    {
        return Err(Untrusted {
            cause: format!("{} belongs to user {owner}", path.display()),
            remedy: "if you trust the file, specify it with --config".to_owned(),
        });
    }
    check_permissions(path, own_uid)
}

/// Checks that `path` and its parent directories are writable only by their owners.
fn check_permissions(path: &Path, own_uid: u32) -> Result<(), Untrusted> {
    let accounts = LocalAccounts::read();

    // If the path is a symlink, check the parent directories of both the link and its target.
    let ends = [std::path::absolute(path), fs::canonicalize(path)];
    for path in ends.iter().flatten().flat_map(|end| end.ancestors()) {
        let Ok(metadata) = fs::metadata(path) else { continue };
        if is_safe(path, &metadata) {
            continue;
        }

        let path = path.display();
        if metadata.mode() & 0o002 != 0 {
            return Err(Untrusted {
                cause: format!("{path} is world-writable"),
                remedy: format!("run `chmod o-w {path}`"),
            });
        }

        let group = metadata.gid();
        if !accounts.is_private_group(group, &[0, own_uid, metadata.uid()]) {
            return Err(Untrusted {
                cause: format!("{path} is writable by group {group}"),
                remedy: format!("run `chmod g-w {path}`"),
            });
        }
    }
    Ok(())
}

/// Returns whether other users cannot modify `path`: it is not writable by them, is a sticky
/// directory, or is on a read-only mount.
fn is_safe(path: &Path, metadata: &Metadata) -> bool {
    const STICKY: u32 = 0o1000;
    metadata.mode() & 0o022 == 0
        || (metadata.is_dir() && metadata.mode() & STICKY != 0)
        || statvfs(path).is_ok_and(|mounted| mounted.f_flag.contains(StatVfsMountFlags::RDONLY))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::load;
    use std::os::unix::fs::PermissionsExt as _;

    const HOOKS: &str = "voters: [a]\nhooks: {on_leader_change: [/bin/true]}\n";

    struct Fixture(tempfile::TempDir);

    impl Fixture {
        /// Creates `outer/inner/file`, with `modes` in that order.
        fn new(modes: [u32; 3], text: &str) -> Self {
            let fixture = Self(tempfile::tempdir().unwrap());
            let inner = fixture.0.path().join("outer/inner");
            fs::create_dir_all(&inner).unwrap();
            fs::write(inner.join("file"), text).unwrap();
            for (subpath, mode) in ["outer", "outer/inner", "outer/inner/file"].iter().zip(modes) {
                let mode = fs::Permissions::from_mode(mode);
                fs::set_permissions(fixture.0.path().join(subpath), mode).unwrap();
            }
            fixture
        }

        fn check(&self) -> Result<(), String> {
            let path = self.0.path().join("outer/inner/file");
            let config = load(&path).unwrap().config;
            may_run_hooks(&config, Some(&path), &Env::default()).map_err(|error| error.to_string())
        }
    }

    #[test]
    fn world_writable_hooks_are_rejected() {
        for (modes, subpath) in [
            ([0o755, 0o755, 0o646], "outer/inner/file"),
            ([0o755, 0o755, 0o1646], "outer/inner/file"),
            ([0o755, 0o757, 0o644], "outer/inner"),
            ([0o777, 0o755, 0o644], "outer"),
        ] {
            let fixture = Fixture::new(modes, HOOKS);
            let error = fixture.check().unwrap_err();
            let subpath = fixture.0.path().join(subpath);
            assert!(
                error.ends_with(&format!("; run `chmod o-w {}`", subpath.display())),
                "{error}"
            );
            assert_eq!(Fixture::new(modes, "voters: [a]\n").check(), Ok(()), "there are no hooks");
        }
    }

    #[test]
    fn common_permissions_are_accepted() {
        // Umask 022, and a sticky directory.
        for modes in [[0o755, 0o755, 0o644], [0o1777, 0o700, 0o600]] {
            assert_eq!(Fixture::new(modes, HOOKS).check(), Ok(()), "{modes:?}");
        }
    }

    /// Umask 002 is safe with per-user groups, but the user who runs this test may share a group.
    #[test]
    fn group_writable_hooks_need_a_private_group() {
        let fixture = Fixture::new([0o775, 0o775, 0o664], HOOKS);
        let metadata = fs::metadata(fixture.0.path()).unwrap();
        let expected = LocalAccounts::read().is_private_group(metadata.gid(), &[0, metadata.uid()]);
        assert_eq!(fixture.check().is_ok(), expected, "{:?}", fixture.check());
    }

    #[test]
    fn symlink_target_directories_are_checked() {
        let target = Fixture::new([0o777, 0o755, 0o644], HOOKS);
        let link = Fixture::new([0o755, 0o755, 0o644], HOOKS);
        let path = link.0.path().join("outer/inner/file");
        fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink(target.0.path().join("outer/inner/file"), &path).unwrap();
        assert!(link.check().unwrap_err().contains("chmod o-w"));
    }
}
