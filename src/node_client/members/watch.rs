//! `members --watch`: runs a command whenever the member list changes.
//!
//! The watcher polls the whole list, and compares it with the last one that the command accepted.
//! It therefore converges whatever it has missed, and merges the changes that occur during a run.

use core::convert::Infallible;
use core::time::Duration;
use rustix::fs::{MemfdFlags, memfd_create};
use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::process::Command;
use std::thread::sleep;

use super::list::MemberList;
use super::view::{View, watched_fields};
use crate::config::programs::why_not_executable;
use crate::exit::Failure;
use crate::node_client::NodeUrl;
use crate::state::member_filter::MemberFilter;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// Watches the members until the process is terminated.
///
/// # Errors
/// Exit status 64 if `program` cannot be executed.
pub fn run(
    node: &NodeUrl,
    filter: &MemberFilter,
    program: &str,
    arguments: &[String],
) -> Result<Infallible, Failure> {
    if let Some(problem) = why_not_executable(program) {
        return Err(Failure::usage(format!("cannot run the command: {problem}")));
    }
    let mut view = View::default();
    let mut accepted = None;
    let mut backoff = MIN_BACKOFF;
    loop {
        let list = next_list(node, &mut view).filtered(filter);
        let fields = Some(watched_fields(&list));
        if fields != accepted {
            if let Err(error) = run_command(program, arguments, &list.into_json()) {
                report(&format!("{program} failed ({error}); retrying in {} s", backoff.as_secs()));
                // The run may have been partly applied, so repeat it even if the list reverts.
                accepted = None;
                sleep(backoff);
                backoff = MAX_BACKOFF.min(backoff * 2);
                continue;
            }
            accepted = fields;
            backoff = MIN_BACKOFF;
        }
        sleep(POLL_INTERVAL);
    }
}

/// Polls the node until it returns a usable list, and reports why it has to wait.
fn next_list(node: &NodeUrl, view: &mut View) -> MemberList {
    let mut reported = String::new();
    loop {
        let reason = match MemberList::fetch(node).map(|list| view.update(list)) {
            Ok(Some(list)) => return list,
            Ok(None) => "it has just started, and may not know every member yet".to_owned(),
            Err(failure) => failure.message,
        };
        if reason != reported {
            report(&format!("waiting for the node: {reason}"));
            reported = reason;
        }
        sleep(POLL_INTERVAL);
    }
}

fn run_command(program: &str, arguments: &[String], input: &str) -> io::Result<()> {
    // Unlike a pipe, a file cannot block the watcher, or end early if the watcher is killed.
    let mut stdin = File::from(memfd_create("members", MemfdFlags::CLOEXEC)?);
    stdin.write_all(input.as_bytes())?;
    stdin.rewind()?;
    let status = Command::new(program).args(arguments).stdin(stdin).status()?;
    if status.success() { Ok(()) } else { Err(io::Error::other(status.to_string())) }
}

fn report(message: &str) {
    let _closed = writeln!(io::stderr(), "{message}");
}
