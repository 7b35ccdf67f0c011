//! Waits for one run of the leader's work, which a node and a term identify.

use core::time::Duration;
use ringrift_client::api::ElectionStatusResponse;
use ringrift_client::api::summary::WorkState;
use std::time::Instant;

use super::NodeUrl;
use crate::exit::{Exit, Failure};
use crate::state::summary::{self, SummaryResponse, duration};
use crate::state::work_run::{PATH, RunState, WorkResponse, WorkRun};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The timeout until the leader has reported its allowance.
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the node that was asked may take to show an outcome. Voters fetch the summary every two
/// seconds.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// A change in what [`wait_for_run`] waits for.
#[derive(Clone, Copy, Debug)]
pub enum Progress<'a> {
    /// The run of `term` has reached this step.
    Step { term: u64, step: &'a str },
    /// A later restart has replaced the run of `term`, so the outcome is that of `later_term`.
    Replaced { term: u64, later_term: u64 },
}

/// Polls `leader` through `node` until the run of `term` or a later one serves, and returns the report
/// both as JSON and parsed. `timeout` counts from `started_at`. Without one, the run has the work's
/// allowance from now.
///
/// # Errors
/// Exit status 1 if the run fails or is stopped, or leadership moves. 69 if the outcome is not known in time.
pub fn wait_for_run(
    node: &NodeUrl,
    leader: &str,
    mut term: u64,
    started_at: Instant,
    timeout: Option<Duration>,
    mut on_progress: impl FnMut(Progress<'_>),
) -> Result<(String, WorkRun), Failure> {
    let mut begun_after = started_at.elapsed();
    let mut allowance = begun_after + FIRST_REPORT_TIMEOUT;
    let mut step = String::new();

    loop {
        let detail = match node.read_as_admin::<WorkResponse>(&format!("{PATH}?node={leader}")) {
            Ok((json, report)) => {
                let run = WorkRun::outcome_of(term, report.run);
                if run.term > term && run.state != RunState::Stopped {
                    on_progress(Progress::Replaced { term, later_term: run.term });
                    term = run.term;
                    begun_after = started_at.elapsed();
                }
                allowance = begun_after + duration(report.allowance_seconds);

                match run.state {
                    RunState::Serving => return Ok((json, run)),
                    RunState::Failed => return Err(run_failure(leader, term, &run.detail)),
                    RunState::Stopped => {
                        let message = "an operator has run `work stop` in the meantime";
                        return Err(Failure::new(Exit::NoLeader, message));
                    }
                    RunState::Pending => run.detail,
                }
            }
            Err(_) => {
                if let Some(successor) = find_successor(node, leader) {
                    let why = format!("it does not respond, and {successor} leads now");
                    return Err(run_failure(leader, term, &why));
                }
                format!("waiting for {leader} to respond")
            }
        };

        if detail != step {
            on_progress(Progress::Step { term, step: &detail });
            step = detail;
        }
        if started_at.elapsed() >= timeout.unwrap_or(allowance) {
            return Err(Failure::unavailable(format!(
                "the run of term {term} on {leader} does not serve after {} s ({step}). It may yet do \
                 so: see `ringrift-p2p status`",
                started_at.elapsed().as_secs()
            )));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn run_failure(leader: &str, term: u64, why: &str) -> Failure {
    let message = format!(
        "the run of term {term} on {leader} has failed: {why}. Its output is in the node's log on {leader}, \
         even if leadership has moved since (under systemd: `sudo journalctl -u ringrift-p2p`). After a fix \
         or a rollback, run `ringrift-p2p work restart`"
    );
    Failure::new(Exit::NoLeader, message)
}

/// Returns the leader that `node` knows, if it is not `leader`.
fn find_successor(node: &NodeUrl, leader: &str) -> Option<String> {
    let (_, status) = node.read_as_admin::<ElectionStatusResponse>("/election/status").ok()?;
    status.leader_id.filter(|current| current != leader)
}

/// Waits briefly until `node` has a summary of `term` in which the work is served or stopped, so that a `status`
/// that follows the command agrees with it.
pub fn wait_for_summary(node: &NodeUrl, term: u64) {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    while Instant::now() < deadline {
        let Ok((_, response)) = node.read_as_admin::<SummaryResponse>(summary::PATH) else {
            return;
        };
        if let Some(summary) = response.summary
            && summary.term >= term
            && summary
                .work
                .is_none_or(|work| work.reason.is_none() && work.state != WorkState::Stopping)
        {
            return;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
