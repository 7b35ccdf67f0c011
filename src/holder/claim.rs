//! `lock --claim`: runs a command that points an outside resource at the holder.
//!
//! The [candidate](super::candidate) decides when.

use core::time::Duration;
use ringrift_client::session::Config;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::sleep;

use super::candidate::Event;
use super::node::NodeTracker;
use super::notify::fetch_node_id;
use super::task::Task;
use crate::process::timed_command::TimedCommand;

const NODE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Performs the candidate's actions for the claim, one at a time.
pub(super) struct ClaimRunner<'a> {
    config: &'a Config,
    node: &'a NodeTracker,
    /// The shell code.
    code: &'a str,
    /// The command of this tenure, except while `task` has it.
    command: Option<TimedCommand>,
    /// The preparation or the run. It returns `None` if it was stopped before a process started.
    task: Task<'a, Option<(TimedCommand, Event)>>,
    /// Dropping this stops `task`.
    stop: Option<oneshot::Sender<()>>,
}

impl<'a> ClaimRunner<'a> {
    pub(super) fn new(config: &'a Config, node: &'a NodeTracker, code: &'a str) -> Self {
        Self { config, node, code, command: None, task: Task::default(), stop: None }
    }

    pub(super) fn prepare(&mut self, token: u64, time_limit: Duration) {
        let Self { config, node, code, .. } = *self;
        let stopped = self.stop_signal();
        self.task.start(async move {
            tokio::select! {
                command = build(config, node, code, token, time_limit) => Some((command, Event::ClaimPrepared)),
                _ = stopped => None,
            }
        });
    }

    pub(super) fn start(&mut self) {
        let Some(command) = self.command.take() else { return };
        let mut stopped = self.stop_signal();
        self.task.start(async move {
            // The tenure may have ended before this future is first polled.
            if stopped.try_recv() == Err(TryRecvError::Closed) {
                return None;
            }
            let result = command.run_until(async { _ = stopped.await }).await;
            Some((command, Event::ClaimExited(result)))
        });
    }

    pub(super) fn stop(&mut self) {
        self.stop = None;
    }

    pub(super) const fn is_busy(&self) -> bool {
        self.task.is_running()
    }

    /// Waits until the preparation or the run has ended, and returns its result, if it has one. This
    /// is cancel safe.
    pub(super) async fn finished(&mut self) -> Option<Event> {
        let (command, event) = self.task.finished().await?;
        self.command = Some(command);
        Some(event)
    }

    fn stop_signal(&mut self) -> oneshot::Receiver<()> {
        let (stop, stopped) = oneshot::channel();
        self.stop = Some(stop);
        stopped
    }
}

/// Builds the command once the node has told its name. A node that stays down ends the tenure.
async fn build(
    config: &Config,
    node: &NodeTracker,
    code: &str,
    token: u64,
    time_limit: Duration,
) -> TimedCommand {
    let node_id = loop {
        match fetch_node_id(&node.address()).await {
            Some(node_id) => break node_id,
            None => sleep(NODE_RETRY_DELAY).await,
        }
    };

    let token = token.to_string();
    let variables = [
        ("RINGRIFT_LOCK", config.name.as_str()),
        ("RINGRIFT_NODE_ID", node_id.as_str()),
        ("RINGRIFT_TOKEN", token.as_str()),
    ];
    TimedCommand::shell(code, &variables, time_limit, false)
}
