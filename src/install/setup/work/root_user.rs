//! Keeps other accounts from redirecting the data directory of a node that runs as root.
//!
//! The node follows no link inside that directory, but it does follow the path that leads there.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::ownership::{OwnedPath, below_state_directory};
use super::refuse;
use crate::exit::Failure;
use crate::install::setup::steps::Step;
use crate::system::accounts::find_user;
use crate::system::entry::{Entry, is_replaceable, is_untrusted_link};

pub fn is_root(user: &str) -> bool {
    find_user(user).is_ok_and(|user| user.uid.is_root())
}

/// Fails if another account could still redirect `data_dir` once the `owned` paths are root's.
/// Returns the step that looks for links again, after the previous owner has lost its access.
pub(super) fn check(data_dir: PathBuf, owned: &[OwnedPath]) -> Result<Step, Failure> {
    check_links(&data_dir)?;

    let outermost = owned.iter().map(|owned| &owned.path).find(|path| data_dir.starts_with(path));
    if is_replaceable(outermost.unwrap_or(&data_dir))? || has_shared_volume(&data_dir, owned) {
        return Err(refuse(&describe_replaceable(&data_dir)));
    }

    let text = format!("check {} for links", data_dir.display());
    let step = Step::new(text, move || {
        reject_foreign_link(&data_dir)?;
        if has_shared_volume(&data_dir, &[]) {
            return Err(io::Error::other(describe_replaceable(&data_dir)));
        }
        Ok(())
    });
    Ok(step.required_for_start())
}

/// Returns whether another account will still be able to write to a directory, such as a volume,
/// between the state directory and `data_dir`.
fn has_shared_volume(data_dir: &Path, owned: &[OwnedPath]) -> bool {
    for directory in below_state_directory(data_dir) {
        if owned.iter().all(|owned| owned.path != directory)
            && let Ok(metadata) = fs::symlink_metadata(directory)
            && (metadata.uid() != 0 || metadata.mode() & 0o022 != 0)
        {
            return true;
        }
    }
    false
}

fn describe_replaceable(data_dir: &Path) -> String {
    format!(
        "the node would write as root to {}, which another account could replace with a link: \
         make its parent directories writable only by root, or change `data_dir`",
        data_dir.display()
    )
}

/// Fails if the path of `data_dir` contains a link that another account may have made.
pub fn check_links(data_dir: &Path) -> Result<(), Failure> {
    reject_foreign_link(data_dir).map_err(|error| refuse(&error.to_string()))
}

fn reject_foreign_link(data_dir: &Path) -> io::Result<()> {
    let is_untrusted =
        Entry::resolve_target(data_dir).is_err_and(|error| is_untrusted_link(&error));
    // The link's directory may have just become root's.
    let is_foreign =
        fs::symlink_metadata(data_dir).is_ok_and(|link| link.is_symlink() && link.uid() != 0);
    if !is_untrusted && !is_foreign {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "the node would write as root to {}, through a symbolic link that another account may \
         control: replace the link with a bind mount, or set `data_dir` to the real directory",
        data_dir.display()
    )))
}
