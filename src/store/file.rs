//! Opens the files in the data directory without following symbolic links.
//!
//! The directory may have belonged to another account, whose links would redirect this node's writes.

use rustix::fs::OFlags;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// Opens a regular file. Anything else, such as a link or a FIFO, is [`ErrorKind::InvalidInput`].
pub(super) fn open(path: &Path, options: &mut OpenOptions) -> io::Result<File> {
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK;
    let problem = match options.mode(0o600).custom_flags(flags.bits().cast_signed()).open(path) {
        Ok(file) if file.metadata()?.is_file() => return Ok(file),
        Ok(_) => "it is not a regular file",
        Err(_) if path.is_symlink() => {
            "it is a symbolic link, which the node does not follow; stop the node, and move the \
             link's target into its place"
        }
        Err(error) => return Err(error),
    };
    Err(io::Error::new(ErrorKind::InvalidInput, problem))
}

/// Opens or creates a file whose contents the node can do without. A link in its place is removed.
pub(super) fn open_or_create(path: &Path) -> io::Result<File> {
    if path.is_symlink() {
        fs::remove_file(path)?;
    }
    open(path, File::options().read(true).write(true).create(true))
}

/// Creates an empty file, replacing any file or link of that name.
pub(super) fn create(path: &Path) -> io::Result<File> {
    if let Err(error) = fs::remove_file(path)
        && error.kind() != ErrorKind::NotFound
    {
        return Err(error);
    }
    open(path, File::options().read(true).write(true).create_new(true))
}
