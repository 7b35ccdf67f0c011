//! Writes a marker file to the data directory, for the node to act on when it next starts.

use std::fs::File;
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::node_files::{self, PathError};
use super::refuse;
use super::steps::Step;
use crate::config::STATE_DIRECTORY;
use crate::exit::Failure;
use crate::system::accounts::uid_and_gid;
use crate::system::entry::{Entry, children, is_untrusted_link, set_owner};

pub(super) struct Marker {
    pub(super) data_dir: PathBuf,
    pub(super) name: &'static str,
    pub(super) contents: String,
    /// The user who gets the marker and the directory, or `None` for the current one.
    pub(super) owner: Option<String>,
}

impl Marker {
    /// Returns the step that writes the marker, with the description `text`.
    ///
    /// # Errors
    /// Exit status 75 if the data directory is behind a link, or is not a node's.
    pub(super) fn step(self, text: String) -> Result<Step, Failure> {
        match self.open_data_dir() {
            Ok(_) => {}
            Err(PathError::Io(error)) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(refuse(&self.describe(&error))),
        }
        Ok(Step::new(text, move || self.write()))
    }

    fn describe(&self, error: &PathError) -> String {
        let remedy = match error {
            PathError::Io(error) if is_untrusted_link(error) => {
                "Replace that link with a bind mount"
            }
            _ => "Move it away, or change `data_dir` or the node's name",
        };
        format!("cannot use {}: {error}. {remedy}", self.data_dir.display())
    }

    /// Opens the data directory. If it is a configured one that changes owner, checks its contents.
    fn open_data_dir(&self) -> Result<File, PathError> {
        let directory = node_files::open(&Entry::resolve(&self.data_dir)?)?;
        let current_owner = directory.metadata()?.uid();
        if let Some(owner) = &self.owner
            && !uid_and_gid(owner).is_ok_and(|(uid, _)| uid == current_owner)
            && self.data_dir.parent() != Some(Path::new(STATE_DIRECTORY))
        {
            node_files::check_data_dir(&directory)?;
        }
        Ok(directory)
    }

    fn write(&self) -> io::Result<()> {
        let owner = self.owner.as_deref().map(uid_and_gid).transpose()?;
        if let Some(parent) = self.data_dir.parent() {
            create_parent(parent, owner)?;
        }
        Entry::resolve(&self.data_dir)?.create_dir(0o700)?;

        let directory =
            self.open_data_dir().map_err(|error| io::Error::other(self.describe(&error)))?;
        let marker = Entry::in_directory(&directory, self.name)?;
        marker.remove_file()?;
        let mut file = marker.create_new()?;
        file.write_all(self.contents.as_bytes())?;

        if let Some(owner) = owner {
            set_owner(&file, owner)?;
            set_owner(&directory, owner)?;
        }
        file.sync_all()
    }
}

/// Creates the parent of the data directory for `owner`. An existing one is the administrator's.
fn create_parent(path: &Path, owner: Option<(u32, u32)>) -> io::Result<()> {
    let entry = Entry::create_parents(path, 0o700)?;
    if entry.create_dir(0o700)?
        && let Some(owner) = owner
    {
        // Another directory may have taken its name meanwhile.
        let directory = entry.handle()?;
        if children(&directory)?.is_empty() {
            set_owner(&directory, owner)?;
        }
    }
    Ok(())
}
