//! Finds the binary under test, and the other versions that `tests/releases` builds.

use std::env;
use std::path::PathBuf;

use crate::documents::file;
use crate::harness::skip_for_lack_of;
use crate::target::Target;

/// The release that the gate upgrades from. Tests with older ones belong to `.ci/run old-releases`.
pub const PREVIOUS_RELEASE: &str = "1.3.5";

/// Returns the binary of an earlier release, by its name in `tests/releases`. Skips the test if it
/// has not been built.
pub fn released_binary(release: &str) -> PathBuf {
    let cache = || {
        let home = || env::home_dir().map(|home| home.join(".cache"));
        let cache = env::var_os("XDG_CACHE_HOME").map(PathBuf::from).or_else(home);
        cache.map(|cache| cache.join("ringrift-p2p/releases"))
    };
    let directory = env::var_os("RINGRIFT_RELEASES").map(PathBuf::from).or_else(cache);
    let program = directory.map(|directory| directory.join(release)).filter(|path| path.exists());
    program.unwrap_or_else(|| {
        let option = if release.starts_with(PREVIOUS_RELEASE) { "" } else { " --all" };
        skip_for_lack_of(&format!("an earlier release: run tests/releases{option}"))
    })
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
