//! Creates the data directory, and locks it against other processes.

use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io::{Read, Write as _};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use super::error::io_error;
use super::{StoreError, file, is_disk_full, sync_dir};

/// Creates the directory if necessary, and checks that no other user can write to it.
pub(super) fn make_private_dir(path: &Path) -> Result<(), StoreError> {
    let existed = path.exists();
    let metadata = DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .and_then(|()| fs::metadata(path))
        .map_err(io_error("create the directory", path))?;

    let mode = metadata.permissions().mode() & 0o7777;
    if mode & 0o022 != 0 {
        return Err(StoreError::NotPrivate { path: path.to_path_buf(), mode });
    }

    if !existed && let Some(parent) = path.parent() {
        // A new directory's entry must be as durable as the files in it. The parent of a
        // single-component relative path is empty.
        let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
        sync_dir(parent).map_err(io_error("sync the directory", parent))?;
    }
    Ok(())
}

/// Acquires the store's lock. Also returns whether the previous process exited cleanly.
pub(super) fn lock(data_dir: &Path) -> Result<(File, bool), StoreError> {
    let path = data_dir.join("lock");
    let mut file = file::open_or_create(&path).map_err(io_error("open", &path))?;

    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let mut text = String::new();
            let _ = Read::by_ref(&mut file).take(32).read_to_string(&mut text);
            let holder = text.trim().parse().ok();
            return Err(StoreError::Locked { path: data_dir.to_path_buf(), holder });
        }
        Err(TryLockError::Error(error)) => return Err(io_error("lock", &path)(error)),
    }

    let pid_len = file.metadata().map_err(io_error("read the metadata of", &path))?.len();
    file.set_permissions(Permissions::from_mode(0o600)).map_err(io_error("write", &path))?;
    file.set_len(0).map_err(io_error("write", &path))?;
    match writeln!(file, "{}", std::process::id()) {
        // A voter can start on a full disk, since `votes` is preallocated.
        Err(error) if is_disk_full(&error) => {}
        written => written.map_err(io_error("write", &path))?,
    }
    Ok((file, pid_len == 0))
}

/// Returns whether a process has the store open.
pub fn is_locked(data_dir: &Path) -> bool {
    let lock = file::open(&data_dir.join("lock"), File::options().read(true));
    lock.is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Records a clean exit. If this fails, the next start merely counts as following a crash.
pub fn mark_clean(data_dir: &Path) {
    if let Ok(lock) = file::open(&data_dir.join("lock"), File::options().write(true)) {
        let _ = lock.set_len(0);
    }
}
