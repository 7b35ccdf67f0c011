//! The facts that Cargo tells a test or benchmark target at compile time, but not its libraries.

use std::sync::OnceLock;

static CURRENT: OnceLock<Target> = OnceLock::new();

/// The Cargo target that is running.
pub struct Target {
    pub name: &'static str,
    /// The path of the binary under test.
    pub binary: &'static str,
    /// A directory for temporary files in Cargo's target directory.
    pub temp_dir: &'static str,
}

impl Target {
    /// Called by [`register_target!`](crate::register_target).
    pub fn register(self) {
        assert!(CURRENT.set(self).is_ok(), "a target is already registered");
    }

    pub(crate) fn current() -> &'static Self {
        CURRENT.get().expect("`main` should call `support::register_target!()`")
    }
}

/// Describes the calling target to this library. A benchmark's `main` must call it first.
#[macro_export]
macro_rules! register_target {
    () => {
        $crate::target::Target::register($crate::target::Target {
            name: env!("CARGO_CRATE_NAME"),
            binary: env!("CARGO_BIN_EXE_ringrift-p2p"),
            temp_dir: env!("CARGO_TARGET_TMPDIR"),
        })
    };
}
