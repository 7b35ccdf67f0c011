//! Measures the latency of durable writes on the file system of the vote store.

use core::time::Duration;
use rustix::fs::{Mode, OFlags};
use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Instant;

use crate::system::entry::{Entry, is_untrusted_link};

const SAMPLES: usize = 20;

/// The size of each write in bytes, similar to a record in the vote store.
const WRITE_BYTES: usize = 512;

/// The measured write latency.
#[derive(Clone, Debug)]
pub(super) struct WriteLatency {
    /// The directory in which it was measured.
    pub(super) directory: PathBuf,
    pub(super) median: Duration,
    pub(super) longest: Duration,
}

/// Times writes to a temporary file in `directory`, or in its nearest existing ancestor.
///
/// # Errors
/// Fails if the directory is not writable.
pub(super) fn measure(directory: &Path) -> io::Result<WriteLatency> {
    let directory = directory.ancestors().find(|path| path.is_dir()).unwrap_or(Path::new("."));
    let path = directory.join(format!(".ringrift-check-{}", std::process::id()));
    let mut times = match Entry::resolve(&path) {
        Ok(entry) => {
            let measured = time_writes(entry.create_new()?);
            let _ = entry.remove_file();
            measured?
        }
        // A file without a name changes nothing in the link's target. It is not the first choice,
        // because some file systems lack such files, or do not sync them.
        Err(error) if is_untrusted_link(&error) => {
            let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
            time_writes(rustix::fs::open(directory, flags, Mode::empty())?.into())?
        }
        Err(error) => return Err(error),
    };

    times.sort_unstable();
    let longest = times.last().copied().unwrap_or_default();
    let median = times.get(times.len() / 2).copied().unwrap_or_default();
    Ok(WriteLatency { directory: directory.to_owned(), median, longest })
}

fn time_writes(mut file: File) -> io::Result<Vec<Duration>> {
    let mut times = Vec::with_capacity(SAMPLES);
    for _ in 0..SAMPLES {
        let start = Instant::now();
        file.write_all(&[0; WRITE_BYTES])?;
        file.sync_data()?;
        times.push(start.elapsed());
    }
    Ok(times)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measures_nearest_ancestor_and_cleans_up() {
        let dir = tempfile::tempdir().unwrap();
        let writes = measure(&dir.path().join("not/yet")).unwrap();
        assert_eq!(writes.directory, dir.path());
        assert!(writes.median <= writes.longest);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        assert!(measure(Path::new("/proc/self")).is_err());
    }
}
