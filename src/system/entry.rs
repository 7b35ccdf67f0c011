//! Lets root change files below a directory that another account can modify.
//!
//! That account can replace any name there with a symbolic link, also between a check and the change
//! that relies on it. So a path is resolved once, component by component, and every check and change
//! goes through the resulting descriptor.
//!
//! Root follows a link only if no other account can modify the directories that lead to it. The
//! link's owner proves nothing, because `chown -R` changes it too. For the same reason, root follows
//! no link in the service's state directory, which systemd hands from one user to the next.

use rustix::fs::{self as sys, AtFlags, CWD, Dir, Gid, Mode, OFlags, Uid};
use rustix::io::Errno;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{self, Path, PathBuf};
use std::rc::Rc;

use crate::config::STATE_DIRECTORY;

/// The kernel's own limit for one path.
const MAX_LINKS: usize = 40;

/// The error for a link that root does not follow.
#[derive(Debug, thiserror::Error)]
#[error("{} is a symbolic link that another account may control", .0.display())]
struct UntrustedLink(PathBuf);

pub fn is_untrusted_link(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<UntrustedLink>())
}

/// Returns whether another account could replace `path`, or a directory that leads to it.
pub fn is_replaceable(path: &Path) -> io::Result<bool> {
    let mut resolver = Resolver::new()?;
    match resolver.target(&path::absolute(path)?) {
        Err(error) if is_untrusted_link(&error) => Ok(true),
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(resolver.is_exposed),
    }
}

/// A name in an open directory. It need not exist. If it is a link, no method follows it.
#[derive(Debug)]
pub struct Entry {
    directory: Rc<File>,
    name: OsString,
}

impl Entry {
    /// Resolves all of `path` but its last component.
    pub fn resolve(path: &Path) -> io::Result<Self> {
        Resolver::new()?.entry(&path::absolute(path)?, None)
    }

    /// Like [`Self::resolve`], but creates missing parent directories with `mode`.
    pub fn create_parents(path: &Path, mode: u32) -> io::Result<Self> {
        Resolver::new()?.entry(&path::absolute(path)?, Some(mode))
    }

    /// Like [`Self::resolve`], but also follows a link in the last component.
    pub fn resolve_target(path: &Path) -> io::Result<Self> {
        Resolver::new()?.target(&path::absolute(path)?)
    }

    pub fn in_directory(directory: &File, name: impl Into<OsString>) -> io::Result<Self> {
        Ok(Self { directory: Rc::new(directory.try_clone()?), name: name.into() })
    }

    pub fn sibling(&self, name: impl Into<OsString>) -> Self {
        Self { directory: Rc::clone(&self.directory), name: name.into() }
    }

    pub fn name(&self) -> &OsStr {
        &self.name
    }

    /// Returns a descriptor that identifies the file, directory or link, but cannot read or write it.
    pub fn handle(&self) -> io::Result<File> {
        // Only the first form mounts an automounted directory.
        self.open(OFlags::PATH | OFlags::DIRECTORY).or_else(|_| self.open(OFlags::PATH))
    }

    /// Opens the file without blocking on a FIFO. A new file is private.
    pub fn open(&self, flags: OFlags) -> io::Result<File> {
        Ok(open(&self.directory, &self.name, flags | OFlags::NONBLOCK)?)
    }

    pub fn create_new(&self) -> io::Result<File> {
        self.open(OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)
    }

    /// Creates a directory. Returns `false` if the name is taken.
    pub fn create_dir(&self, mode: u32) -> io::Result<bool> {
        match sys::mkdirat(&self.directory, &self.name, Mode::from_raw_mode(mode)) {
            Ok(()) => Ok(true),
            Err(Errno::EXIST) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    pub fn create_symlink(&self, target: &Path) -> io::Result<()> {
        Ok(sys::symlinkat(target, &self.directory, &self.name)?)
    }

    pub fn hard_link(&self, new: &Self) -> io::Result<()> {
        Ok(sys::linkat(&self.directory, &self.name, &new.directory, &new.name, AtFlags::empty())?)
    }

    pub fn rename(&self, new: &Self) -> io::Result<()> {
        Ok(sys::renameat(&self.directory, &self.name, &new.directory, &new.name)?)
    }

    /// Removes a file or a link, if it exists.
    pub fn remove_file(&self) -> io::Result<()> {
        self.unlink(AtFlags::empty())
    }

    /// Removes an empty directory, if it exists.
    pub fn remove_dir(&self) -> io::Result<()> {
        self.unlink(AtFlags::REMOVEDIR)
    }

    /// Removes whatever has this name, with its contents. Mount points, their contents and the
    /// directories that lead to them remain. Returns whether the name is gone.
    pub fn remove_all(&self) -> io::Result<bool> {
        match self.handle() {
            Ok(handle) if is_same_mount(&handle, &self.directory)? => self.remove_tree(&handle),
            Ok(_) => Ok(false),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Like [`Self::remove_all`], but empties the directory that the caller has checked through
    /// `handle`, even if it is a mount point, or if another has taken its name since.
    pub fn remove_tree(&self, handle: &File) -> io::Result<bool> {
        if !handle.metadata()?.is_dir() {
            self.remove_file()?;
            return Ok(true);
        }

        let mut is_removable = is_same_mount(handle, &self.directory)?;
        for child in children(handle)? {
            is_removable &= child.remove_all()?;
        }
        if is_removable {
            self.remove_dir()?;
        }
        Ok(is_removable)
    }

    fn unlink(&self, flags: AtFlags) -> io::Result<()> {
        match sys::unlinkat(&self.directory, &self.name, flags) {
            Ok(()) | Err(Errno::NOENT) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

pub fn children(directory: &File) -> io::Result<Vec<Entry>> {
    let directory = Rc::new(open(directory, ".".as_ref(), OFlags::RDONLY)?);
    let mut children = Vec::new();
    for child in Dir::read_from(&directory)? {
        let name = OsStr::from_bytes(child?.file_name().to_bytes()).to_owned();
        if name != "." && name != ".." {
            children.push(Entry { directory: Rc::clone(&directory), name });
        }
    }
    Ok(children)
}

/// Returns whether two open files were reached through the same mount.
pub fn is_same_mount(a: &File, b: &File) -> io::Result<bool> {
    match (mount_id(a), mount_id(b)) {
        (Some(a), Some(b)) => Ok(a == b),
        // This misses a bind mount from the same file system.
        _ => Ok(a.metadata()?.dev() == b.metadata()?.dev()),
    }
}

/// Reads the ID from `/proc`, because `statx` reports it only since Linux 5.8.
fn mount_id(file: &File) -> Option<u64> {
    let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd())).ok()?;
    info.lines().find_map(|line| line.strip_prefix("mnt_id:"))?.trim().parse().ok()
}

/// Changes the owner of an open file, or of an [`Entry::handle`].
pub fn set_owner(file: &File, (uid, gid): (u32, u32)) -> io::Result<()> {
    let uid = Uid::from_raw(uid);
    let gid = Gid::from_raw(gid);
    Ok(sys::chownat(file, "", Some(uid), Some(gid), AtFlags::EMPTY_PATH)?)
}

pub fn set_directory_mode(directory: &File, mode: u32) -> io::Result<()> {
    Ok(sys::chmodat(directory, ".", Mode::from_raw_mode(mode), AtFlags::empty())?)
}

fn open(directory: impl AsFd, name: &OsStr, flags: OFlags) -> Result<File, Errno> {
    let flags = flags | OFlags::NOFOLLOW | OFlags::NOCTTY | OFlags::CLOEXEC;
    sys::openat(directory, name, flags, Mode::from_raw_mode(0o600)).map(File::from)
}

/// The state of one walk from the root directory.
struct Resolver {
    directory: Rc<File>,
    /// The path of `directory`, for errors.
    path: PathBuf,
    /// An unprivileged process follows every link.
    is_privileged: bool,
    /// Whether another account could have redirected the walk so far.
    is_exposed: bool,
    links_followed: usize,
}

impl Resolver {
    fn new() -> io::Result<Self> {
        Ok(Self {
            directory: Rc::new(open(CWD, "/".as_ref(), OFlags::PATH)?),
            path: PathBuf::new(),
            is_privileged: rustix::process::geteuid().is_root(),
            is_exposed: false,
            links_followed: 0,
        })
    }

    fn entry(&mut self, path: &Path, create_mode: Option<u32>) -> io::Result<Entry> {
        let (parent, name) = path.parent().zip(path.file_name()).unwrap_or((path, ".".as_ref()));
        self.walk(parent, create_mode)?;
        Ok(self.child(name))
    }

    fn target(&mut self, path: &Path) -> io::Result<Entry> {
        let entry = self.entry(path, None)?;
        match self.read_link(&entry.name)? {
            Some(target) => self.target(&target),
            None => Ok(entry),
        }
    }

    fn child(&self, name: &OsStr) -> Entry {
        Entry { directory: Rc::clone(&self.directory), name: name.to_owned() }
    }

    fn walk(&mut self, path: &Path, create_mode: Option<u32>) -> io::Result<()> {
        for name in path {
            if let Some(target) = self.read_link(name)? {
                self.walk(&target, None)?;
                continue;
            }

            match (self.enter(name), create_mode) {
                (Err(error), Some(mode)) if error.kind() == ErrorKind::NotFound => {
                    self.child(name).create_dir(mode)?;
                    self.enter(name)?;
                }
                (result, _) => result?,
            }
        }
        Ok(())
    }

    fn enter(&mut self, name: &OsStr) -> io::Result<()> {
        self.directory = Rc::new(open(&self.directory, name, OFlags::PATH | OFlags::DIRECTORY)?);
        self.path.push(name);

        let metadata = self.directory.metadata()?;
        let is_ours = [0, rustix::process::geteuid().as_raw()].contains(&metadata.uid());
        // In a sticky directory such as /tmp, others can add entries, but cannot replace ours.
        let is_shared = metadata.mode() & 0o022 != 0 && metadata.mode() & 0o1000 == 0;
        let is_state_directory = fs::metadata(STATE_DIRECTORY)
            .is_ok_and(|state| (state.dev(), state.ino()) == (metadata.dev(), metadata.ino()));
        self.is_exposed |= !is_ours || is_shared || is_state_directory;
        Ok(())
    }

    /// Returns the target of `name` if it is a link, and fails if that link must not be followed.
    fn read_link(&mut self, name: &OsStr) -> io::Result<Option<PathBuf>> {
        let target = match sys::readlinkat(&self.directory, name, Vec::new()) {
            Ok(target) => target,
            Err(Errno::INVAL | Errno::NOENT) => return Ok(None),
            Err(error) => return Err(error.into()),
        };

        let others_can_add = self.directory.metadata()?.mode() & 0o022 != 0;
        if self.is_privileged && (self.is_exposed || others_can_add) {
            return Err(io::Error::other(UntrustedLink(self.path.join(name))));
        }

        self.links_followed += 1;
        if self.links_followed > MAX_LINKS {
            return Err(Errno::LOOP.into());
        }
        Ok(Some(OsStr::from_bytes(target.as_bytes()).into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    /// Creates `target/file`, and the link `outer/inner/link` to `target`.
    fn tree(outer_mode: u32, inner_mode: u32) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (name, mode) in
            [("", 0o700), ("target", 0o755), ("outer", outer_mode), ("outer/inner", inner_mode)]
        {
            fs::create_dir_all(root.path().join(name)).unwrap();
            fs::set_permissions(root.path().join(name), fs::Permissions::from_mode(mode)).unwrap();
        }
        fs::write(root.path().join("target/file"), "").unwrap();
        symlink("../../target", root.path().join("outer/inner/link")).unwrap();
        root
    }

    fn resolver_at(root: &Path, is_privileged: bool) -> Resolver {
        let directory = Rc::new(File::open(root).unwrap());
        Resolver { directory, is_privileged, ..Resolver::new().unwrap() }
    }

    #[test]
    fn root_follows_only_links_that_nobody_else_can_replace() {
        for (outer_mode, inner_mode, is_followed) in [
            (0o755, 0o755, true),
            (0o1777, 0o755, true),
            (0o775, 0o755, false),
            (0o755, 0o757, false),
            (0o755, 0o1777, false),
        ] {
            let root = tree(outer_mode, inner_mode);
            symlink("outer/inner/link/file", root.path().join("chain")).unwrap();

            for path in ["outer/inner/link", "outer/inner/link/file", "chain"].map(Path::new) {
                match resolver_at(root.path(), true).target(path) {
                    Ok(entry) => assert!(is_followed && entry.open(OFlags::RDONLY).is_ok()),
                    Err(error) => assert!(!is_followed && is_untrusted_link(&error), "{error}"),
                }
                assert!(resolver_at(root.path(), false).target(path).is_ok());
            }
        }
    }

    #[test]
    fn link_cannot_redirect_a_resolved_path() {
        let root = tree(0o755, 0o755);
        let entry = Entry::resolve(&root.path().join("outer/new")).unwrap();
        fs::rename(root.path().join("outer"), root.path().join("moved")).unwrap();
        symlink("target", root.path().join("outer")).unwrap();

        entry.create_new().unwrap();
        assert!(root.path().join("moved/new").exists());
        assert!(!root.path().join("target/new").exists());
    }

    #[test]
    fn removal_spares_the_targets_of_links() {
        let root = tree(0o755, 0o755);
        Entry::resolve(&root.path().join("outer")).unwrap().remove_all().unwrap();
        assert!(!root.path().join("outer").exists());
        assert!(root.path().join("target/file").exists());
    }

    #[test]
    fn loop_of_links_is_an_error() {
        let root = tree(0o755, 0o755);
        symlink("loop", root.path().join("loop")).unwrap();
        let error = resolver_at(root.path(), true).target(Path::new("loop/file")).unwrap_err();
        assert_eq!(Errno::from_io_error(&error), Some(Errno::LOOP));
    }
}
