//! A journal of a cluster's hooks and commands, and its checker.
//!
//! All processes append to one file, so its order is the real order of events. The checker enforces
//! these rules:
//!
//! 1. Successive `on_gain` hooks have increasing terms.
//! 2. Once a term's `on_gain` has begun, no earlier term writes anything: its work has exited or
//!    was killed.
//! 3. `on_lose` runs at most once per term, and only for the latest term.

use core::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cluster::Cluster;

/// Wraps a hook's command in a `begin` and an `end` line.
const HOOK_SCRIPT: &str = r#"#!/bin/sh
what=$1
shift
record() { echo "$1 $what $RINGRIFT_TERM $RINGRIFT_NODE_ID leader=$RINGRIFT_LEADER before=$RINGRIFT_PREVIOUS_LEADER cause=$RINGRIFT_CAUSE" >> "$JOURNAL"; }
record begin
"$@"
code=$?
record end
exit $code
"#;

/// A script that writes 50 lines per second until it is killed. Prefix it with `trap '' TERM` to
/// ignore SIGTERM.
pub const TICKER: &str = r#"while :; do echo "tick exec $RINGRIFT_TERM $RINGRIFT_NODE_ID" >> "$JOURNAL"; sleep 0.02; done"#;

/// A journal entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// `begin`, `end` or `tick`.
    pub phase: String,
    /// `gain`, `lose`, `change` or `exec`.
    pub kind: String,
    /// The value of `RINGRIFT_TERM`.
    pub term: u64,
    pub node: String,
    /// The remainder of the line.
    pub rest: String,
}

/// The journal file.
pub struct Journal {
    path: PathBuf,
    script: PathBuf,
}

impl Journal {
    /// Creates an empty journal in the cluster's directory.
    pub fn of(cluster: &Cluster) -> Self {
        let dir = cluster.dir.path();
        let (path, script) = (dir.join("journal"), dir.join("hook.sh"));
        fs::write(&path, "").expect("write the journal");
        fs::write(&script, HOOK_SCRIPT).expect("write the hook script");
        Self { path, script }
    }

    /// Returns the path, which scripts expect in the variable `JOURNAL`.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Adds journaled hooks to the cluster's configuration, each as a name and a shell command.
    /// `extra` is appended to the `hooks` section.
    pub fn hook(&self, cluster: &Cluster, hooks: &[(&str, &str)], extra: &str) {
        let mut text = String::from("hooks:\n");
        for (name, command) in hooks {
            let kind = match *name {
                "on_gain" => "gain",
                "on_lose" => "lose",
                _ => "change",
            };
            let script = self.script.display();
            let _infallible =
                writeln!(text, "  {name}: [/bin/sh, {script}, {kind}, /bin/sh, -c, '{command}']");
        }
        text.push_str(extra);
        cluster.config.append(&text);
    }

    /// Returns the command of a supervised node, with `JOURNAL` set.
    pub fn command(&self, cluster: &Cluster, node: usize) -> Command {
        let mut command = cluster.supervised_command(node);
        command.env("JOURNAL", &self.path);
        command
    }

    /// Starts every node with [`Self::command`].
    pub fn start_all(&self, cluster: &mut Cluster) {
        for node in 0..cluster.len() {
            cluster.start_with(node, self.command(cluster, node));
        }
    }

    /// Returns all entries so far.
    pub fn lines(&self) -> Vec<Line> {
        let text = fs::read_to_string(&self.path).expect("read the journal");
        let line = |line: &str| {
            let mut words = line.splitn(5, ' ').map(ToOwned::to_owned);
            let (phase, kind) = (words.next()?, words.next()?);
            let (term, node) = (words.next()?.parse().ok()?, words.next()?);
            Some(Line { phase, kind, term, node, rest: words.next().unwrap_or_default() })
        };
        text.lines().filter_map(line).collect()
    }

    /// Counts the entries with this phase and kind.
    pub fn count(&self, phase: &str, kind: &str) -> usize {
        self.lines().iter().filter(|line| line.phase == phase && line.kind == kind).count()
    }

    /// Checks the rules in the module documentation, and returns the terms in which leader work
    /// started.
    #[track_caller]
    pub fn check(&self) -> Vec<u64> {
        let lines = self.lines();
        let mut started_terms = Vec::new();
        let mut ended_terms = Vec::new();
        for (index, line) in lines.iter().enumerate().filter(|(_, line)| line.kind != "change") {
            let latest_term = started_terms.last().copied();
            match (line.phase.as_str(), line.kind.as_str()) {
                ("begin", "gain") => {
                    assert!(
                        latest_term < Some(line.term),
                        "line {index}: {line:?} after {started_terms:?}"
                    );
                    started_terms.push(line.term);
                }
                (phase, kind) => {
                    // `exec` has no `on_gain` hook, so its first line marks the start of the term.
                    if kind == "exec" && latest_term < Some(line.term) {
                        started_terms.push(line.term);
                    }
                    let latest_term = started_terms.last().copied();
                    assert_eq!(
                        latest_term,
                        Some(line.term),
                        "work has overlapped: line {index}: {line:?} belongs to a stale term"
                    );
                    if (phase, kind) == ("begin", "lose") {
                        assert!(
                            !ended_terms.contains(&line.term),
                            "line {index}: {line:?} is a duplicate"
                        );
                        ended_terms.push(line.term);
                    }
                    let is_after_lose = ended_terms.contains(&line.term) && kind != "lose";
                    assert!(
                        !is_after_lose,
                        "line {index}: {line:?} was written after its term's on_lose began"
                    );
                }
            }
        }
        started_terms
    }
}
