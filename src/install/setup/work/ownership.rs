//! Hands the node's key and data to the user who runs it.
//!
//! Their previous owner may have processes that replace a file with a link at any moment. So each
//! path is opened when its step is planned, and is checked and changed only through that descriptor.

use ringrift_wire::NodeId;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

use crate::config::{Config, STATE_DIRECTORY};
use crate::exit::Failure;
use crate::install::setup::layout::Layout;
use crate::install::setup::node_files::{self, PathError};
use crate::install::setup::steps::Step;
use crate::system::accounts::uid_and_gid;
use crate::system::entry::{Entry, children, is_same_mount, set_directory_mode, set_owner};

/// A path that must belong to the node's user.
pub(super) struct OwnedPath {
    pub(super) path: PathBuf,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// A default directory, all of whose contents are the node's.
    DefaultDir,
    /// A directory below the state directory that the node only has to enter, such as a volume. Its
    /// contents keep their owner.
    Ancestor,
    /// A configured `data_dir` that contains only the node's data directory.
    DedicatedParent,
    /// A configured `<data_dir>/<name>`.
    DataDir,
    Key,
}

impl OwnedPath {
    /// Opens the path, and verifies that it holds what the configuration says.
    fn open(&self) -> Result<File, PathError> {
        let handle = match self.kind {
            Kind::Key => node_files::open_key(&self.path)?,
            _ => node_files::open(&Entry::resolve(&self.path)?)?,
        };

        match self.kind {
            Kind::DefaultDir | Kind::Ancestor if !handle.metadata()?.is_dir() => {
                return Err(PathError::NotDataDir);
            }
            Kind::DefaultDir | Kind::Ancestor | Kind::Key => {}
            Kind::DataDir => node_files::check_data_dir(&handle)?,
            Kind::DedicatedParent => match children(&handle)?.as_slice() {
                [data_dir] => node_files::check_data_dir(&data_dir.handle()?)?,
                _ => return Err(PathError::NotDataDir),
            },
        }
        Ok(handle)
    }

    pub(super) fn can_be_handed_over(&self) -> bool {
        self.open().is_ok()
    }
}

/// Returns the paths that must belong to the node's user, as far as they exist. A directory precedes
/// its contents.
pub(super) fn owned_paths(
    layout: &Layout,
    config: &Config,
    name: Option<NodeId>,
) -> Vec<OwnedPath> {
    let mut paths = Vec::new();
    for path in layout.state_dirs() {
        paths.push(OwnedPath { path, kind: Kind::DefaultDir });
    }

    match (&config.data_dir, name) {
        (Some(parent), Some(name)) => {
            let data_dir = layout.data_dir(Some(parent), name);
            if is_dedicated_to(parent, &data_dir) {
                paths.extend(ancestors(parent));
                paths.push(OwnedPath { path: parent.clone(), kind: Kind::DedicatedParent });
            } else {
                paths.extend(ancestors(&data_dir));
            }
            paths.push(OwnedPath { path: data_dir, kind: Kind::DataDir });
        }
        (Some(_), None) => {}
        (None, _) => {
            for path in layout.default_data_dirs(name) {
                paths.push(OwnedPath { path, kind: Kind::DefaultDir });
            }
        }
    }

    // systemd hands a credential over itself.
    if let Some(file) = &config.gossip.key_file
        && !file.starts_with("/run/credentials")
    {
        paths.extend(ancestors(file));
        paths.push(OwnedPath { path: file.clone(), kind: Kind::Key });
    }
    paths.retain(|owned| owned.path.exists());
    paths
}

/// Returns the directories between the state directory and `path` that have the same owner as `path`,
/// outermost first. Root keeps a directory that anyone can enter.
fn ancestors(path: &Path) -> Vec<OwnedPath> {
    let mut ancestors = Vec::new();
    for directory in below_state_directory(path) {
        let Ok(metadata) = fs::symlink_metadata(directory) else { continue };
        let is_public = metadata.uid() == 0 && metadata.mode() & 0o001 != 0;
        if Some(metadata.uid()) == owner(path) && !is_public {
            ancestors.push(OwnedPath { path: directory.to_owned(), kind: Kind::Ancestor });
        }
    }
    ancestors
}

/// Returns root's directories between the state directory and `data_dir`, if the node has yet to
/// create that.
pub(super) fn parents_of_new(data_dir: &Path) -> Vec<OwnedPath> {
    let mut parents = Vec::new();
    for directory in below_state_directory(data_dir) {
        if !data_dir.exists() && owner(directory) == Some(0) {
            parents.push(OwnedPath { path: directory.to_owned(), kind: Kind::Ancestor });
        }
    }
    parents
}

/// Returns the directories between the state directory and `path`, outermost first.
pub(super) fn below_state_directory(path: &Path) -> Vec<&Path> {
    if path.components().any(|component| component == Component::ParentDir) {
        return Vec::new();
    }

    let mut directories = Vec::new();
    for directory in path.ancestors().skip(1) {
        if directory.parent().is_some_and(|parent| parent.starts_with(STATE_DIRECTORY)) {
            directories.insert(0, directory);
        }
    }
    directories
}

/// Returns whether `parent` is closed to other users, has the same owner as `data_dir`, and contains
/// nothing else. Any other directory is the administrator's.
fn is_dedicated_to(parent: &Path, data_dir: &Path) -> bool {
    let is_private = fs::symlink_metadata(parent).is_ok_and(|parent| parent.mode() & 0o001 == 0);
    let has_one_entry = fs::read_dir(parent).is_ok_and(|entries| entries.count() == 1);
    is_private && has_one_entry && owner(parent) == owner(data_dir)
}

fn owner(path: &Path) -> Option<u32> {
    fs::metadata(path).ok().map(|metadata| metadata.uid())
}

/// Returns the steps that give `paths` to `user`. The node must not be running during them.
///
/// # Errors
/// Exit status 75 if that would follow a symbolic link, or give away files that are not the node's.
pub(super) fn steps(paths: &[OwnedPath], user: &str) -> Result<Vec<Step>, Failure> {
    let uid = uid_and_gid(user).ok().map(|(uid, _)| uid);

    // Contents are opened before their directory, so that a refusal names the most specific path.
    let mut opened = Vec::new();
    for owned in paths.iter().rev() {
        // This follows links, which is safe because it can only skip a change.
        if owner(&owned.path) != uid {
            let handle = owned.open().map_err(|error| error.refusal(&owned.path, user))?;
            opened.push((owned, handle));
        }
    }

    let mut planned: Vec<(&OwnedPath, File)> = Vec::new();
    for (owned, handle) in opened.into_iter().rev() {
        if !is_covered(&owned.path, &handle, &planned)? {
            planned.push((owned, handle));
        }
    }
    Ok(planned.into_iter().map(|(owned, handle)| step(owned, handle, user.to_owned())).collect())
}

/// Returns whether handing over one of the `planned` directories includes `path`.
fn is_covered(path: &Path, handle: &File, planned: &[(&OwnedPath, File)]) -> io::Result<bool> {
    for (parent, parent_handle) in planned {
        let is_included = match parent.kind {
            Kind::Ancestor => path == parent.path,
            _ => path.starts_with(&parent.path),
        };
        if is_included
            && parent_handle.metadata()?.uid() == handle.metadata()?.uid()
            && is_same_mount(parent_handle, handle)?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

fn step(owned: &OwnedPath, handle: File, user: String) -> Step {
    let text = format!("change the owner of {} to {user}", owned.path.display());
    let kind = owned.kind;
    let step = Step::staged(text, move |_| {
        // Assigning the current owner detects a read-only or immutable file before the node stops.
        let current = handle.metadata()?;
        set_owner(&handle, (current.uid(), current.gid()))?;
        Ok(move || hand_over(&handle, kind, current.uid(), uid_and_gid(&user)?))
    });
    step.required_for_start()
}

/// Gives the files of `previous_owner` at and below `file` to a new user and group, except for
/// those on a volume that is mounted below it.
fn hand_over(
    file: &File,
    kind: Kind,
    previous_owner: u32,
    (uid, gid): (u32, u32),
) -> io::Result<()> {
    // Anyone else's file may be a hard link, and a symbolic link must never appear to be root's.
    let metadata = file.metadata()?;
    if ![previous_owner, uid].contains(&metadata.uid()) || (metadata.is_symlink() && uid == 0) {
        return Ok(());
    }
    if !metadata.is_dir() {
        return set_owner(file, (uid, gid));
    }

    // A directory changes after its contents, so that an interrupted run can be repeated.
    if kind != Kind::Ancestor {
        for child in children(file)? {
            let child = child.handle()?;
            if is_same_mount(&child, file)? {
                hand_over(&child, kind, previous_owner, (uid, gid))?;
            }
        }
    }
    set_owner(file, (uid, gid))?;

    // The previous owner must not keep the right to add links.
    if uid == 0 {
        set_directory_mode(file, file.metadata()?.mode() & 0o7755)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_directories_inside_the_state_directory_are_ancestors() {
        let state = Path::new(STATE_DIRECTORY);
        let expected = [state.join("disk"), state.join("disk/state")];
        assert_eq!(below_state_directory(&state.join("disk/state/a")), expected);

        for path in [state.join("a"), state.join("../../../etc/keys"), "/srv/data/a".into()] {
            assert!(below_state_directory(&path).is_empty(), "{}", path.display());
        }
    }
}
