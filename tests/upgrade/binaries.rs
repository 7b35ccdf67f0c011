//! The binaries that a cluster is upgraded from and to. `tests/upgrade/releases` builds them.

use std::path::{Path, PathBuf};

use support::harness::skip_for_lack_of;
pub use support::releases::{PREVIOUS_RELEASE, released_binary};

/// Returns the binary under test.
pub fn current_binary() -> PathBuf {
    PathBuf::from(env!("CARGO_BIN_EXE_ringrift-p2p"))
}

/// Returns the current code built with the next format version. Skips the test if that has not been
/// built.
pub fn next_version_binary() -> PathBuf {
    let binary = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/next-version/ringrift-p2p");
    if !binary.exists() {
        skip_for_lack_of("the next format version: run tests/upgrade/releases --next-version");
    }
    binary
}
