//! What an operator installs beside the program, held against the programs that read it: the service unit, the manual
//! pages and completions, the package, the alert rules and the dashboard.

pub mod booted;
mod container;
pub mod hosts;
mod installer;
mod migration;
mod notify;
mod package;
mod pages;
mod prometheus;
mod runbook;
mod scraped;
mod setup;
mod unit;

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// A file of the project.
fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
}

/// The text of a file of the project.
#[track_caller]
fn text(name: &str) -> String {
    std::fs::read_to_string(file(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// The commands below a heading of a document, for a script of root that ends with the first failure. A search is to
/// find nothing.
#[track_caller]
fn commands(page: &str, heading: &str) -> String {
    let page = text(page);
    let (_, chapter) = page.split_once(&format!("\n## {heading}\n")).expect(heading);
    let chapter = chapter.split("\n## ").next().unwrap_or_default();
    let blocks = chapter.split("```sh\n").skip(1).filter_map(|it| it.split("```").next());
    let lines = blocks.flat_map(str::lines).map(|line| line.trim().replace("sudo ", ""));
    let lines = lines.map(|line| match line.starts_with("grep ") || line.starts_with("pgrep ") {
        true => format!("if {line}; then false; fi\n"),
        false => line + "\n",
    });
    lines.collect()
}

/// What Debian and containers call the architecture of this machine.
fn architecture() -> &'static str {
    if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" }
}

/// The package that `dist/build` has made for this machine.
#[track_caller]
fn package() -> PathBuf {
    let name =
        format!("target/dist/ringrift-p2p_{}-1_{}.deb", env!("CARGO_PKG_VERSION"), architecture());
    let package = file(&name);
    assert!(package.exists(), "{name} does not exist: run dist/build");
    package
}

/// Both outputs of a command that must succeed.
#[track_caller]
fn said(command: &mut Command) -> String {
    let Output { status, stdout, stderr } = command.output().expect("it starts");
    let said = [stdout, stderr].concat();
    let said = String::from_utf8_lossy(&said).into_owned();
    assert!(status.success(), "{command:?} ended with {status}:\n{said}");
    said
}
