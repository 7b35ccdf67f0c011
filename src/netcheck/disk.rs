//! Measures the latency of durable writes on the file system of the vote store.

use core::time::Duration;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Instant;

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
    let measured = time_writes(&path);
    // The file may never have been created.
    let _ = fs::remove_file(&path);

    let mut times = measured?;
    times.sort_unstable();
    let longest = times.last().copied().unwrap_or_default();
    let median = times.get(times.len() / 2).copied().unwrap_or_default();
    Ok(WriteLatency { directory: directory.to_owned(), median, longest })
}

fn time_writes(path: &Path) -> io::Result<Vec<Duration>> {
    let mut file = File::options().write(true).create_new(true).open(path)?;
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
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        assert!(measure(Path::new("/proc/self")).is_err());
    }
}
