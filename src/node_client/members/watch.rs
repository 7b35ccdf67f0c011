//! `members --watch`: runs a command whenever the member list changes.
//!
//! The watcher polls the whole list, and compares it with the last one that the command accepted.
//! It therefore converges whatever it has missed, and merges the changes that occur during a run.

use core::time::Duration;
use ringrift_client::api::StatusResponse;
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::list::MemberList;
use super::view::{View, watched_fields};
use crate::config::programs::why_not_executable;
use crate::exit::Failure;
use crate::node_client::{NodeUrl, block_on};
use crate::process::descendants::with_descendants;
use crate::state::member_filter::MemberFilter;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// How long the current run may continue after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Watches the members until the process receives SIGTERM.
///
/// # Errors
/// Exit status 64 if `program` cannot be executed.
pub fn run(
    node: &NodeUrl,
    filter: &MemberFilter,
    program: &str,
    arguments: &[String],
) -> Result<(), Failure> {
    if let Some(problem) = why_not_executable(program) {
        return Err(Failure::usage(format!("cannot run the command: {problem}")));
    }

    let mut runner = Runner { program, arguments, child: None };
    block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        tokio::select! {
            biased;
            _ = terminate.recv() => {}
            () = follow(node, filter, &mut runner) => {}
        }
        runner.stop().await;
        Ok(())
    })?
}

/// Runs the command after each change, until this future is dropped.
async fn follow(node: &NodeUrl, filter: &MemberFilter, runner: &mut Runner<'_>) {
    let program = runner.program;
    let mut view = View::default();
    let mut accepted = None;
    let mut backoff = MIN_BACKOFF;
    let mut is_first_list = true;

    loop {
        let list = next_list(node, &mut view).await;
        if is_first_list {
            is_first_list = false;
            for warning in list.warnings(filter) {
                report(&format!("warning: {warning}"));
            }
        }

        let list = list.filtered(filter);
        let fields = Some(watched_fields(&list));
        if fields != accepted {
            if let Err(error) = runner.run(&list.into_json()).await {
                report(&format!("{program} failed ({error}); retrying in {} s", backoff.as_secs()));
                // The run may have been partly applied, so repeat it even if the list reverts.
                accepted = None;
                sleep(backoff).await;
                backoff = MAX_BACKOFF.min(backoff * 2);
                continue;
            }
            accepted = fields;
            backoff = MIN_BACKOFF;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Polls the node until it returns a usable list, and reports why it has to wait.
async fn next_list(node: &NodeUrl, view: &mut View) -> MemberList {
    let mut reported = String::new();
    loop {
        let reason = match poll(node.clone()).await {
            Ok((list, is_isolated)) => match view.update(list, is_isolated) {
                Some(list) => return list,
                None if is_isolated => "it has not reached another member yet".to_owned(),
                None => "it may not know every member yet".to_owned(),
            },
            Err(failure) => failure.message,
        };

        if reason != reported {
            report(&format!("waiting for the node: {reason}"));
            reported = reason;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the node's list, and whether the node is isolated; see [`View::update`].
async fn poll(node: NodeUrl) -> Result<(MemberList, bool), Failure> {
    let request = spawn_blocking(move || {
        let list = MemberList::fetch(&node)?;
        let is_isolated =
            !list.has_contact() && !node.read::<StatusResponse>("/status")?.1.is_leader;
        Ok((list, is_isolated))
    });
    request.await.map_err(io::Error::from)?
}

/// The command, and the process of its latest run.
struct Runner<'a> {
    program: &'a str,
    arguments: &'a [String],
    child: Option<Child>,
}

impl Runner<'_> {
    /// Runs the command once. If this future is dropped, the run continues until [`Self::stop`].
    async fn run(&mut self, input: &str) -> io::Result<()> {
        // Unlike a pipe, a file cannot block the watcher, or end early if the watcher is killed.
        let mut stdin = File::from(memfd_create("members", MemfdFlags::CLOEXEC)?);
        stdin.write_all(input.as_bytes())?;
        stdin.rewind()?;

        let child = Command::new(self.program).args(self.arguments).stdin(stdin).spawn()?;
        let status = self.child.insert(child).wait().await?;
        if status.success() { Ok(()) } else { Err(io::Error::other(status.to_string())) }
    }

    /// Waits for the current run, if there is one, and kills it after [`STOP_TIMEOUT`].
    async fn stop(self) {
        let Some(mut child) = self.child else { return };
        if timeout(STOP_TIMEOUT, child.wait()).await.is_ok() {
            return;
        }

        let seconds = STOP_TIMEOUT.as_secs();
        report(&format!("{} is still running after {seconds} s; killing it", self.program));
        // The process group also contains what earlier runs have started, such as a load balancer.
        let root = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        for pid in with_descendants(Vec::from_iter(root)) {
            let _may_have_exited = kill_process(pid, Signal::KILL);
        }
    }
}

fn report(message: &str) {
    let _closed = writeln!(io::stderr(), "{message}");
}
