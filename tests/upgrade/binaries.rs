//! The binaries that a cluster is upgraded from and to. `tests/upgrade/releases` builds them.

use std::path::{Path, PathBuf};
use std::process::Command;

pub use crate::support::releases::released_binary;

/// Returns the binary under test.
pub fn current_binary() -> PathBuf {
    PathBuf::from(env!("CARGO_BIN_EXE_ringrift-p2p"))
}

/// Returns the current code built with the next format version, rebuilding it if necessary.
pub fn next_version_binary() -> PathBuf {
    // Skip the test unless the script has been run before, because its first run takes minutes.
    released_binary("95b44bc");
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let output =
        Command::new(root.join("tests/upgrade/releases")).output().expect("failed to run command");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    root.join("target/next-version/ringrift-p2p")
}
