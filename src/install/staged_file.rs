//! Writes a file under a temporary name, so that putting it in place needs no more disk space.

use core::sync::atomic::{AtomicU32, Ordering};
use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use crate::system::entry::{Entry, set_owner};

/// Distinguishes the staged versions of one file.
static NEXT_ID: AtomicU32 = AtomicU32::new(0);

/// A complete file that does not have its name yet. Dropping it deletes it.
pub(super) struct StagedFile {
    file: File,
    temporary: Entry,
    destination: Entry,
}

impl StagedFile {
    /// Stages the contents of `path`, creating its parent directories.
    pub(super) fn new(path: &Path, bytes: &[u8], mode: u32) -> io::Result<Self> {
        let destination = Entry::create_parents(path, 0o755)?;
        let own_prefix = format!("{}{}-", temporary_prefix(path), std::process::id());
        for leftover in temporary_files(path) {
            let name = leftover.file_name().unwrap_or_default();
            if !name.to_string_lossy().starts_with(&own_prefix) {
                destination.sibling(name).remove_file()?;
            }
        }

        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let temporary = destination.sibling(format!("{own_prefix}{id}"));
        // In a container, an interrupted run may have had the same process ID.
        temporary.remove_file()?;

        let mut staged = Self { file: temporary.create_new()?, temporary, destination };
        staged.file.write_all(bytes)?;
        staged.file.set_permissions(Permissions::from_mode(mode))?;
        staged.file.sync_all()?;
        Ok(staged)
    }

    pub(super) fn set_owner(&self, owner: (u32, u32)) -> io::Result<()> {
        set_owner(&self.file, owner)?;
        self.file.sync_all()
    }

    /// Puts the file in place atomically, replacing any other.
    pub(super) fn commit(self) -> io::Result<()> {
        self.temporary.rename(&self.destination)
    }

    /// Like [`Self::commit`], but fails if the file exists.
    pub(super) fn commit_new(self) -> io::Result<()> {
        self.temporary.hard_link(&self.destination)
    }
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        // The next run removes what is left.
        let _ = self.temporary.remove_file();
    }
}

/// Makes the directories that root creates accessible to the service's user, whatever the umask was.
pub(super) fn reset_umask() {
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
}

/// Lists the staged copies of `path`, including those that interrupted runs have left behind.
pub(super) fn temporary_files(path: &Path) -> Vec<PathBuf> {
    let Some(directory) = path.parent() else { return Vec::new() };
    let Ok(entries) = fs::read_dir(directory) else { return Vec::new() };

    let prefix = temporary_prefix(path);
    let mut files = Vec::new();
    for entry in entries.flatten() {
        let name = entry.file_name();
        if let Some(suffix) = name.to_string_lossy().strip_prefix(&prefix)
            && suffix.splitn(2, '-').all(|number| number.parse::<u32>().is_ok())
        {
            files.push(entry.path());
        }
    }
    files
}

fn temporary_prefix(path: &Path) -> String {
    format!(".{}.", path.file_name().unwrap_or_default().to_string_lossy())
}
