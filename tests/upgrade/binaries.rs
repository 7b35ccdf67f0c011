//! The binaries that a cluster is upgraded from and to. `tests/upgrade/releases` builds them.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::harness::skip_for_lack_of;

/// Returns the binary under test.
pub fn current_binary() -> PathBuf {
    PathBuf::from(env!("CARGO_BIN_EXE_ringrift-p2p"))
}

/// Returns the binary of an earlier release. Skips the test if it has not been built.
pub fn released_binary(release: &str) -> PathBuf {
    let cache = || {
        let home = || env::home_dir().map(|home| home.join(".cache"));
        let cache = env::var_os("XDG_CACHE_HOME").map(PathBuf::from).or_else(home);
        cache.map(|cache| cache.join("ringrift-p2p/releases"))
    };
    let directory = env::var_os("RINGRIFT_RELEASES").map(PathBuf::from).or_else(cache);
    let program = directory.map(|directory| directory.join(release)).filter(|path| path.exists());
    program.unwrap_or_else(|| {
        skip_for_lack_of("the binaries of earlier releases: run tests/upgrade/releases")
    })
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
