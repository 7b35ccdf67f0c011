//! Opens, reads and creates the `votes` file.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read as _, Write as _};
use std::path::Path;

use super::error::io_error;
use super::slot::{self, Slot, Slots};
use super::{FileId, StoreError, create_file, file, sync_dir};

/// An open `votes` file and its newest slot.
pub(super) struct VotesFile {
    pub(super) file: File,
    pub(super) file_id: FileId,
    pub(super) index: u64,
    pub(super) slot: Slot,
    /// The raw bytes of that slot.
    pub(super) raw_slot: Vec<u8>,
}

/// Opens and locks the file. Returns `None` if it is missing or empty.
pub(super) fn open(path: &Path) -> Result<Option<VotesFile>, StoreError> {
    let file = match file::open(path, File::options().read(true).write(true)) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error("open", path)(error)),
    };
    // Lock this file too, in case the lock file was removed.
    if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
        return Err(StoreError::Locked { path: path.to_path_buf(), holder: None });
    }

    let file_id = file_id_of(&file, path)?;
    let mut content = read(&file, path)?;
    if content.is_empty() {
        return Ok(None);
    }

    let (index, slot) = newest_slot(&content, path)?;
    let mut raw_slot = content.split_off(if index == 0 { 0 } else { slot::STRIDE });
    raw_slot.truncate(slot::STRIDE);
    Ok(Some(VotesFile { file, file_id, index, slot, raw_slot }))
}

/// Reads the newest slot without locking the file. Returns `None` if it is missing or empty.
pub(super) fn peek(path: &Path) -> Result<Option<Slot>, StoreError> {
    let file = match file::open(path, File::options().read(true)) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error("read", path)(error)),
    };
    let content = read(&file, path)?;
    if content.is_empty() {
        return Ok(None);
    }
    let (_, slot) = newest_slot(&content, path)?;
    Ok(Some(slot))
}

fn read(file: &File, path: &Path) -> Result<Vec<u8>, StoreError> {
    let mut content = Vec::new();
    file.take(slot::FILE_LEN as u64).read_to_end(&mut content).map_err(io_error("read", path))?;
    Ok(content)
}

fn newest_slot(content: &[u8], path: &Path) -> Result<(u64, Slot), StoreError> {
    match slot::newest(content) {
        Ok(Some(newest)) => Ok(newest),
        Ok(None) => Err(StoreError::Damaged { path: path.to_path_buf() }),
        Err(version) => Err(StoreError::NewerFormat { path: path.to_path_buf(), version }),
    }
}

/// Creates `votes` under a temporary name and renames it, so that it always has a valid slot.
pub(super) fn create(
    data_dir: &Path,
    path: &Path,
    slot: Slot,
) -> Result<(Slots<File>, FileId), StoreError> {
    let temp_path = data_dir.join("votes.new");
    let mut file = create_file(&temp_path).map_err(io_error("create", &temp_path))?;
    // No other process can hold this lock, so a failure means that the file system does not support
    // locks.
    let _ = file.try_lock();
    let file_id = file_id_of(&file, &temp_path)?;

    let mut content = vec![0; slot::FILE_LEN];
    content[..slot::SLOT_LEN].copy_from_slice(&slot::encode(&slot));
    file.write_all(&content).map_err(io_error("write", path))?;
    file.sync_all().map_err(io_error("write", path))?;

    fs::rename(&temp_path, path).map_err(io_error("write", path))?;
    sync_dir(data_dir).map_err(io_error("write", path))?;
    Ok((Slots::new(file, 0, slot), file_id))
}

fn file_id_of(file: &File, path: &Path) -> Result<FileId, StoreError> {
    let metadata = file.metadata().map_err(io_error("read the metadata of", path))?;
    Ok(FileId::of(&metadata))
}
