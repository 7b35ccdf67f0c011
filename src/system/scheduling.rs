//! Raises the node's priority and locks its memory, so that it meets its deadlines on a busy
//! machine.
//!
//! A failure is only a warning, since leases are safe without either. Threads that were spawned
//! earlier keep their priority, and so do the hooks and commands that they start.

use rustix::process::{Resource, Rlimit, getrlimit, setpriority_process, setrlimit};
use std::io;

use crate::config::Scheduling;

/// The desired limit on open files, most of which are connections.
const OPEN_FILE_LIMIT: u64 = 20_480;

/// Applies the settings to the calling thread and the threads that it spawns later. Returns a
/// warning for each setting that could not be applied.
#[must_use]
pub fn apply(settings: Scheduling) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(nice) = settings.nice
        && let Err(error) = setpriority_process(None, i32::from(nice))
    {
        let remedy = "grant CAP_SYS_NICE, or set LimitNICE= in the unit file";
        warnings.push(format!("cannot apply scheduling.nice {nice}: {error}; {remedy}"));
    }

    if settings.lock_memory
        && let Err(error) = lock_memory()
    {
        let remedy = "grant CAP_IPC_LOCK, or set LimitMEMLOCK=infinity in the unit file";
        warnings.push(format!("cannot apply scheduling.lock_memory: {error}; {remedy}"));
    }
    warnings
}

/// Locks all current and future memory, except for pages that are never touched.
///
/// Fails if `RLIMIT_MEMLOCK` applies: the call would succeed, but the node would crash once it
/// needed more memory than the limit.
fn lock_memory() -> io::Result<()> {
    use rustix::mm::{MlockAllFlags, mlockall};
    use rustix::thread::{CapabilitySet, capabilities};

    if let Some(limit) = getrlimit(Resource::Memlock).current
        && !capabilities(None)?.effective.contains(CapabilitySet::IPC_LOCK)
    {
        let reason = format!(
            "locked memory is limited to {limit} bytes, and the node would crash if it needed more"
        );
        return Err(io::Error::other(reason));
    }

    let flags = MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT;
    Ok(mlockall(flags)?)
}

/// Raises the limit on open files if possible, and returns the resulting limit.
pub fn raise_open_file_limit() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let target_limit = OPEN_FILE_LIMIT.min(limit.maximum.unwrap_or(OPEN_FILE_LIMIT));
    match limit.current {
        None => OPEN_FILE_LIMIT,
        Some(current) if current >= target_limit => current,
        Some(current) => {
            let raised = Rlimit { current: Some(target_limit), maximum: limit.maximum };
            if setrlimit(Resource::Nofile, raised).is_ok() { target_limit } else { current }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_names_the_remedy() {
        assert!(apply(Scheduling::default()).is_empty());
        // Success depends on the user's privileges. A separate thread keeps the priority from
        // affecting other tests.
        let thread =
            std::thread::spawn(|| apply(Scheduling { nice: Some(-1), lock_memory: false }));
        for warning in thread.join().unwrap() {
            assert!(warning.contains("CAP_SYS_NICE"), "{warning}");
        }
    }

    #[test]
    fn open_files_are_never_lowered() {
        let before = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        assert!(raise_open_file_limit() >= before.min(OPEN_FILE_LIMIT));
        let after = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        assert!(after >= before);
    }
}
