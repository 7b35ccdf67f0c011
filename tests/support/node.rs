//! The command line of a node, and its promise file.
//!
//! Every test bed starts a node by passing [`Node::command`] to
//! [`Process::start`](crate::process::Process::start).

use ringrift_proto::hash::fnv1a;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::process::SUPERVISED_FLAG;

/// The options of a node. By default, it finds its own name and configuration, and runs under a
/// supervisor, as in production.
#[derive(Clone, Default)]
#[must_use]
pub struct Node {
    options: Vec<OsString>,
    /// The program that runs on the leader, with its arguments.
    work: Vec<OsString>,
}

impl Node {
    pub fn named(name: &str) -> Self {
        Self::default().option("--node", name)
    }

    pub fn config(self, path: impl AsRef<OsStr>) -> Self {
        self.option("--config", path)
    }

    pub fn data_dir(self, path: impl AsRef<OsStr>) -> Self {
        self.option("--data-dir", path)
    }

    pub fn address(self, address: &str) -> Self {
        self.option("--address", address)
    }

    /// Adds any other option that takes a value.
    pub fn option(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.options.push(name.into());
        self.options.push(value.as_ref().into());
        self
    }

    /// Keeps the promise with the node's other files instead of in [`promise_file`].
    pub fn promise_in_data_dir(mut self) -> Self {
        self.options.push("--promise-in-data-dir".into());
        self
    }

    /// Starts no supervisor, so that no crash release follows if the node is killed.
    pub fn without_supervisor(mut self) -> Self {
        // The flag makes the node assume that it already has a supervisor.
        self.options.push(SUPERVISED_FLAG.into());
        self
    }

    /// Runs this program and its arguments while the node leads.
    pub fn exec(mut self, work: &[&str]) -> Self {
        self.work = work.iter().map(OsString::from).collect();
        self
    }

    /// Adds the node's arguments to `program`, which runs a `ringrift-p2p` binary on some host.
    pub fn command(self, mut program: Command) -> Command {
        if self.work.is_empty() {
            program.arg("run").args(self.options);
        } else {
            program.arg("exec").args(self.options).arg("--").args(self.work);
        }
        program
    }
}

/// Returns the promise file of a node that runs as root, as it does in every test bed.
pub fn promise_file(name: &str, data_dir: &Path) -> PathBuf {
    let hash = fnv1a(data_dir.as_os_str().as_encoded_bytes().iter().copied());
    PathBuf::from(format!("/run/ringrift-p2p/{name}-{hash:016x}.promise"))
}
