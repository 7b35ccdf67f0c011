//! The steps that `setup` executes, and the manifest of the files that it has written.
//!
//! Invariants:
//! 1. A file that an operator or another program has created or modified is never overwritten,
//!    unless the caller sets `overwrite`.
//! 2. Steps that are already done are omitted, so a second run does nothing.
//! 3. The step that starts the node comes last, so an interrupted run leaves nothing that would
//!    start on the next boot.

use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{
    DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, lchown,
};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::exit::Failure;
use crate::install::account::uid_and_gid;
use crate::terminal::print;

type Action = Box<dyn FnOnce(&mut Manifest) -> io::Result<()>>;

/// One change to the machine.
pub(super) struct Step {
    /// A description in the imperative, such as `start the service`.
    text: String,
    run: Action,
}

impl Step {
    pub(super) fn new(
        text: impl Into<String>,
        run: impl FnOnce(&mut Manifest) -> io::Result<()> + 'static,
    ) -> Self {
        Self { text: text.into(), run: Box::new(run) }
    }

    /// Executes the step without printing it, and returns its description.
    #[cfg(test)]
    pub(super) fn apply(self, manifest: &mut Manifest) -> String {
        (self.run)(manifest).unwrap();
        self.text
    }
}

/// Prints and executes each step. With `dry_run`, only prints them.
///
/// # Errors
/// Exit status 69 if a step fails. The steps before it remain in effect.
pub(super) fn execute(
    steps: Vec<Step>,
    manifest: &mut Manifest,
    dry_run: bool,
) -> Result<(), Failure> {
    for Step { text, run } in steps {
        print(&format!("{text}\n"))?;
        if !dry_run && let Err(error) = run(manifest) {
            let advice = match error.kind() {
                io::ErrorKind::ReadOnlyFilesystem => {
                    "Make it writable, or install manually with your own configuration file"
                }
                _ => "Fix the problem, then run the same command to continue",
            };
            return Err(Failure::unavailable(format!(
                "{text}: {error}\nThe earlier steps have completed. {advice}"
            )));
        }
    }
    Ok(())
}

/// The files that `setup` has written and their checksums, stored in the format of `sha256sum`.
#[derive(Debug)]
pub(super) struct Manifest {
    path: PathBuf,
    checksums: BTreeMap<PathBuf, String>,
}

impl Manifest {
    pub(super) fn read(path: &Path) -> Self {
        let text = fs::read_to_string(path).unwrap_or_default();
        let lines = text.lines().filter_map(|line| line.split_once("  "));
        let checksums = lines.map(|(sum, file)| (PathBuf::from(file), sum.to_owned())).collect();
        Self { path: path.to_owned(), checksums }
    }

    /// Returns whether `setup` wrote this file and it has not been modified since.
    pub(super) fn is_unmodified(&self, file: &Path) -> bool {
        self.checksums
            .get(file)
            .is_some_and(|sum| fs::read(file).is_ok_and(|bytes| checksum(&bytes) == *sum))
    }

    /// Returns whether `setup` has written this file, even if it was edited since.
    pub(super) fn lists(&self, file: &Path) -> bool {
        self.checksums.contains_key(file)
    }

    pub(super) fn files(&self) -> impl Iterator<Item = &Path> {
        self.checksums.keys().map(PathBuf::as_path)
    }

    /// Deletes the manifest itself.
    pub(super) fn delete(&self) -> io::Result<()> {
        let mut files = temporary_files(&self.path);
        files.push(self.path.clone());
        for file in files {
            if file.exists() {
                fs::remove_file(file)?;
            }
        }
        Ok(())
    }

    fn insert(&mut self, file: &Path, bytes: &[u8]) -> io::Result<()> {
        self.checksums.insert(file.to_owned(), checksum(bytes));
        let lines = self.checksums.iter().map(|(file, sum)| format!("{sum}  {}\n", file.display()));
        write(&self.path, lines.collect::<String>().as_bytes(), 0o600, None, true)
    }
}

pub(super) fn checksum(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A file that should exist with the given contents.
pub(super) struct DesiredFile {
    pub(super) path: PathBuf,
    pub(super) bytes: Vec<u8>,
    pub(super) mode: u32,
    /// The file's owner, or `None` for the current user.
    pub(super) owner: Option<String>,
    /// Replace the file even if it was edited.
    pub(super) overwrite: bool,
}

impl DesiredFile {
    pub(super) fn new(path: &Path, bytes: impl Into<Vec<u8>>, mode: u32) -> Self {
        Self { path: path.to_owned(), bytes: bytes.into(), mode, owner: None, overwrite: false }
    }

    /// Returns the step that writes the file, or `None` if it is up to date.
    ///
    /// # Errors
    /// Exit status 75 if the file exists with contents that `setup` did not write.
    pub(super) fn step(self, manifest: &Manifest) -> Result<Option<Step>, Failure> {
        let Self { path, bytes, mode, owner, overwrite } = self;
        let exists = match fs::read(&path) {
            // An interrupted run or a manual upgrade has replaced the file without updating its
            // checksum.
            Ok(existing)
                if existing == bytes && manifest.lists(&path) && !manifest.is_unmodified(&path) =>
            {
                true
            }
            Ok(existing) if existing == bytes => return Ok(change_owner(path, mode, owner)),
            Ok(_) if overwrite || manifest.is_unmodified(&path) => true,
            Err(error) if error.kind() == io::ErrorKind::NotFound => false,
            Ok(_) | Err(_) => {
                return Err(Failure::refused(format!(
                    "{} exists, but was not written by `setup` or has been modified: move it away \
                     and run the same command again",
                    path.display()
                ))
                .nothing_changed());
            }
        };

        let verb = if exists { "replace" } else { "write" };
        Ok(Some(Step::new(format!("{verb} {}", path.display()), move |manifest| {
            if exists {
                write(&path, &bytes, mode, owner.as_deref(), true)?;
                return manifest.insert(&path, &bytes);
            }
            // Record the file first, so that `--remove` finds it even if this run is interrupted.
            manifest.insert(&path, &bytes)?;
            write(&path, &bytes, mode, owner.as_deref(), false)
        })))
    }
}

/// Returns the step that changes a file's owner, or `None` if the owner is already correct.
fn change_owner(path: PathBuf, mode: u32, owner: Option<String>) -> Option<Step> {
    let owner = owner?;
    if let Ok(metadata) = fs::metadata(&path)
        && let Ok((user, _)) = uid_and_gid(&owner)
        && metadata.uid() == user
    {
        return None;
    }

    let text = format!("change the owner of {} to {owner}", path.display());
    Some(Step::new(text, move |_| {
        let (user, group) = uid_and_gid(&owner)?;
        lchown(&path, Some(user), Some(group))?;
        fs::set_permissions(&path, fs::Permissions::from_mode(mode))
    }))
}

/// Lists the temporary copies of `path` that interrupted runs have left behind.
pub(super) fn temporary_files(path: &Path) -> Vec<PathBuf> {
    let Some(directory) = path.parent() else { return Vec::new() };
    let Ok(entries) = fs::read_dir(directory) else { return Vec::new() };

    let prefix = format!(".{}.", path.file_name().unwrap_or_default().to_string_lossy());
    let mut files = Vec::new();
    for entry in entries.flatten() {
        let name = entry.file_name();
        if let Some(pid) = name.to_string_lossy().strip_prefix(&prefix)
            && pid.parse::<u32>().is_ok()
        {
            files.push(entry.path());
        }
    }
    files
}

/// Writes a file atomically, creating its parent directories. Fails if the file exists, unless
/// `overwrite` is set.
pub fn write(
    path: &Path,
    bytes: &[u8],
    mode: u32,
    owner: Option<&str>,
    overwrite: bool,
) -> io::Result<()> {
    if let Some(directory) = path.parent()
        && !directory.exists()
    {
        DirBuilder::new().recursive(true).mode(0o755).create(directory)?;
        // The service's user must be able to read what root installs, whatever root's umask is.
        if rustix::process::geteuid().is_root() {
            fs::set_permissions(directory, fs::Permissions::from_mode(0o755))?;
        }
    }

    for leftover in temporary_files(path) {
        fs::remove_file(leftover)?;
    }

    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let temporary = path.with_file_name(format!(".{name}.{}", std::process::id()));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
    file.write_all(bytes)?;
    if let Some(owner) = owner {
        let (user, group) = uid_and_gid(owner)?;
        lchown(&temporary, Some(user), Some(group))?;
    }
    file.set_permissions(fs::Permissions::from_mode(mode))?;
    file.sync_all()?;

    if overwrite {
        return fs::rename(temporary, path);
    }
    let linked = fs::hard_link(&temporary, path);
    fs::remove_file(temporary)?;
    linked
}

/// Runs a command with `input` on its standard input. If it fails, returns its standard error as
/// the error.
pub fn command(words: &[&str], input: &str) -> io::Result<()> {
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(input.as_bytes())?;
    }

    let output = child.wait_with_output()?;
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    if output.status.success() { Ok(()) } else { Err(io::Error::other(stderr)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn desired_file(path: &Path, text: &str) -> DesiredFile {
        DesiredFile::new(path, text, 0o640)
    }

    #[test]
    fn only_unmodified_files_are_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let (file, manifest) = (dir.path().join("a/b"), dir.path().join("record"));
        let apply = |text: &str| {
            let mut manifest = Manifest::read(&manifest);
            let step = desired_file(&file, text).step(&manifest)?;
            let verb = step.as_ref().map(|step| step.text.split(' ').next().unwrap().to_owned());
            step.map_or(Ok(()), |step| (step.run)(&mut manifest)).unwrap();
            Ok::<_, Failure>(verb)
        };
        assert_eq!(apply("one").unwrap().as_deref(), Some("write"));
        assert_eq!(apply("one").unwrap(), None);
        assert_eq!(apply("two").unwrap().as_deref(), Some("replace"));
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o640);
        fs::write(&file, "mine").unwrap();
        assert!(apply("three").unwrap_err().message.contains("move it away"));
        assert_eq!(fs::read_to_string(&file).unwrap(), "mine");
        fs::remove_file(&file).unwrap();
        assert_eq!(apply("three").unwrap().as_deref(), Some("write"));
    }
}
