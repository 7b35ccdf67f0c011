//! Finds the binary under test, and the other versions that `tests/releases` builds.

use std::env;
use std::path::PathBuf;

use crate::documents::file;
use crate::harness::skip_for_lack_of;
use crate::target::Target;

/// The release from which a cluster can be upgraded. `tests/releases` has its commit.
pub const PREVIOUS_RELEASE: &str = "2.2.0";

/// Returns the binary of the previous release. Skips the test if it has not been built.
pub fn previous_binary() -> PathBuf {
    cached(PREVIOUS_RELEASE)
}

/// Returns a file that `tests/releases` has exported from the previous release.
pub fn previous_file(name: &str) -> PathBuf {
    cached(&format!("{PREVIOUS_RELEASE}-{name}"))
}

fn cached(name: &str) -> PathBuf {
    let cache = || {
        let home = || env::home_dir().map(|home| home.join(".cache"));
        let cache = env::var_os("XDG_CACHE_HOME").map(PathBuf::from).or_else(home);
        cache.map(|cache| cache.join("ringrift-p2p/releases"))
    };
    let directory = env::var_os("RINGRIFT_RELEASES").map(PathBuf::from).or_else(cache);
    let path = directory.map(|directory| directory.join(name)).filter(|path| path.exists());
    path.unwrap_or_else(|| skip_for_lack_of("the previous release: run tests/releases"))
}

/// Returns the binary under test.
pub fn current_binary() -> PathBuf {
    PathBuf::from(Target::current().binary)
}

/// Returns the current code built with the next format version. Skips the test if that has not been
/// built.
pub fn next_version_binary() -> PathBuf {
    let binary = file("target/next-version/ringrift-p2p");
    if !binary.exists() {
        skip_for_lack_of("the next format version: run tests/releases --next-version");
    }
    binary
}
