//! Tests the installed artifacts with the tools that consume them: service units, man pages,
//! completions, the package, alert rules and the dashboard.

mod booted;
mod container;
mod hosts;
mod installer;
mod migration;
mod notify;
mod package;
mod package_and_setup;
mod pages;
mod prometheus;
mod scraped;
mod setup;
mod timeline;
mod unit;
mod victoria_metrics;

use std::path::{Path, PathBuf};

use support::documents::Markdown;
use support::process::run_checked;

/// Returns the path of a file in the repository.
fn repo_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
}

/// Reads a file in the repository.
#[track_caller]
fn read_repo_file(name: &str) -> String {
    std::fs::read_to_string(repo_path(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// Extracts the shell commands below a heading, to be run as root with `set -e`. `grep` and `pgrep`
/// commands are expected to find nothing.
#[track_caller]
fn documented_commands(page: &str, heading: &str) -> String {
    let script = Markdown::read(page).section(heading).blocks("sh").concat();
    let lines = script.lines().map(|line| line.trim().replace("sudo ", ""));
    let lines = lines.map(|line| match line.starts_with("grep ") || line.starts_with("pgrep ") {
        true => format!("if {line}; then false; fi\n"),
        false => line + "\n",
    });
    lines.collect()
}

/// Returns this machine's architecture, as Debian and container images name it.
fn architecture() -> &'static str {
    if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" }
}

/// Returns the package that `dist/build` has built for this machine.
#[track_caller]
fn package() -> PathBuf {
    let name =
        format!("target/dist/ringrift-p2p_{}-1_{}.deb", env!("CARGO_PKG_VERSION"), architecture());
    let package = repo_path(&name);
    assert!(package.exists(), "{name} does not exist: run dist/build");
    package
}
