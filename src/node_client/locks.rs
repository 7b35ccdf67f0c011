//! Sends the admin commands that change the lock table.
//!
//! A node retransmits such a command until a leader responds, and gives the same error whether or
//! not a leader has received it. Only a command that was never sent has certainly changed nothing.

use core::time::Duration;
use ringrift_client::api::{ElectionStatusResponse, ErrorCode};
use ringrift_proto::node::Refused;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Instant;

use super::admin;
use super::target::Target;
use crate::exit::Failure;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits until the node knows a leader. If the node cannot be asked, the command that follows
/// reports why.
///
/// # Errors
/// Exit status 75 if there is still no leader after `timeout`.
pub fn wait_for_leader(target: Target<'_>, timeout: Duration) -> Result<(), Failure> {
    let Ok(node) = target.find() else { return Ok(()) };
    let deadline = Instant::now() + timeout;

    while let Ok((_, status)) = node.read_as_admin::<ElectionStatusResponse>("/election/status")
        && status.leader_id.is_none()
    {
        if Instant::now() >= deadline {
            let refusal = Refused::NoLeader;
            let failure = Failure::refused(format!("{}: {refusal}", refusal.code()));
            return Err(failure.nothing_changed());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Sends a command. `listing` is the subcommand that shows whether it has taken effect.
///
/// # Errors
/// Exit status 69 if no leader has responded, and 75 if the command is refused.
pub fn post<T: DeserializeOwned>(
    target: Target<'_>,
    path: &str,
    body: &impl Serialize,
    listing: &str,
) -> Result<T, Failure> {
    match admin::post(target, path, body) {
        Ok((_, response)) => Ok(response),
        Err(failure) => match failure.error_code {
            Some(ErrorCode::NoLeader | ErrorCode::NoAnswer | ErrorCode::Stopping) => {
                Err(failure.outcome_unknown(listing))
            }
            _ => Err(failure),
        },
    }
}
