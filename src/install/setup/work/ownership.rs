//! Hands the node's key and data to the user who runs it.
//!
//! Their previous owner may have processes that replace a file with a link at any moment, so each
//! file is opened without following links, and is changed only through its descriptor.

use nix::unistd::User;
use ringrift_wire::NodeId;
use rustix::fs::{AtFlags, CWD, Dir, FileType, Gid, Mode, OFlags, Uid, chownat, fstat, openat};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::refuse;
use crate::config::Config;
use crate::exit::Failure;
use crate::install::account::find_user;
use crate::install::setup::layout::Layout;
use crate::install::setup::steps::Step;

/// Returns the paths that must belong to the node's user, as far as they exist. A directory precedes
/// its contents.
pub(super) fn owned_paths(layout: &Layout, config: &Config, name: Option<NodeId>) -> Vec<PathBuf> {
    let mut paths = layout.state_dirs();
    if let Some(name) = name {
        let data_dir = layout.data_dir(config.data_dir.as_deref(), name);
        if let Some(parent) = &config.data_dir
            && is_dedicated_to(parent, &data_dir)
        {
            paths.push(parent.clone());
        }
        paths.push(data_dir);
    }

    // systemd hands a credential over itself.
    paths.extend(
        config.gossip.key_file.clone().filter(|file| !file.starts_with("/run/credentials")),
    );
    paths.retain(|path| path.exists());
    paths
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
/// Exit status 75 if that would follow a symbolic link.
pub(super) fn steps(paths: &[PathBuf], user: &str) -> Result<Vec<Step>, Failure> {
    let uid = find_user(user).ok().map(|user| user.uid.as_raw());
    let mut planned: Vec<&Path> = Vec::new();
    let mut steps = Vec::new();
    for path in paths {
        let previous_owner = fs::metadata(path)?.uid();
        if Some(previous_owner) == uid {
            continue;
        }
        if let Some(link) = untrusted_link(path) {
            return Err(refuse(&format!(
                "{} is a symbolic link, which `setup` does not follow: stop the service, and give \
                 the link's target to {user} yourself",
                link.display()
            )));
        }
        if planned.iter().any(|parent| path.starts_with(parent) && owner(parent) == owner(path)) {
            continue;
        }

        planned.push(path);
        let text = format!("change the owner of {} to {user}", path.display());
        let real_path = fs::canonicalize(path)?;
        let user = user.to_owned();
        steps.push(Step::new(text, move |_| {
            hand_over(&real_path, previous_owner, &find_user(&user)?)
        }));
    }
    Ok(steps)
}

/// Returns a symbolic link in `path`, unless root has made it for a parent directory.
pub(super) fn untrusted_link(path: &Path) -> Option<&Path> {
    path.ancestors().find(|ancestor| {
        fs::symlink_metadata(ancestor)
            .is_ok_and(|link| link.is_symlink() && (*ancestor == path || link.uid() != 0))
    })
}

/// Gives `user` the files of `previous_owner` at and below `path`.
fn hand_over(path: &Path, previous_owner: u32, user: &User) -> io::Result<()> {
    let mut file = open(CWD, "/")?;
    for component in path.iter().skip(1) {
        file = open(&file, component)?;
    }
    hand_over_tree(&file, previous_owner, user)
}

fn hand_over_tree(file: &OwnedFd, previous_owner: u32, user: &User) -> io::Result<()> {
    // Anyone else's file may be a hard link.
    let status = fstat(file)?;
    if ![previous_owner, user.uid.as_raw()].contains(&status.st_uid) {
        return Ok(());
    }

    // A directory changes after its contents, so that an interrupted run can be repeated.
    if FileType::from_raw_mode(status.st_mode) == FileType::Directory {
        let directory = openat(file, ".", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
        for entry in Dir::new(directory)? {
            let entry = entry?;
            if ![c".", c".."].contains(&entry.file_name()) {
                hand_over_tree(&open(file, entry.file_name())?, previous_owner, user)?;
            }
        }
    }

    let uid = Uid::from_raw(user.uid.as_raw());
    let gid = Gid::from_raw(user.gid.as_raw());
    Ok(chownat(file, "", Some(uid), Some(gid), AtFlags::EMPTY_PATH)?)
}

/// Opens an entry of `directory`. For a symbolic link, that is the link itself.
fn open(directory: impl AsFd, name: impl rustix::path::Arg) -> io::Result<OwnedFd> {
    Ok(openat(directory, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?)
}
