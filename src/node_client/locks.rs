//! Sends the admin commands that change the lock table.
//!
//! A node retransmits such a command until a leader responds, and gives the same error whether or
//! not a leader has received it. Only a command that was never sent has certainly changed nothing.

use core::time::Duration;
use hyper::{Method, StatusCode};
use ringrift_client::api::{ElectionStatusResponse, ErrorCode};
use ringrift_proto::node::Refused;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Instant;

use super::target::Target;
use super::{NodeUrl, admin, failure, parse, request};
use crate::config::token;
use crate::exit::{Exit, Failure};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits until a node through which the command will pass knows a leader.
///
/// # Errors
/// Exit status 75 if there is still no leader after `timeout`, and 69 if the node is unreachable.
pub fn wait_for_leader(target: Target<'_>, timeout: Duration) -> Result<(), Failure> {
    let deadline = Instant::now() + timeout;
    while is_leaderless(target)? {
        if Instant::now() >= deadline {
            let refusal = Refused::NoLeader;
            let message = format!("{}: {refusal}", refusal.code());
            return Err(Failure::refused(message).nothing_changed());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

fn is_leaderless(target: Target<'_>) -> Result<bool, Failure> {
    if target.name().is_none() {
        return reports_no_leader(&target.find()?);
    }

    // The local node forwards the command, so the named one need not be reachable from here. If
    // neither responds, the command itself reports why.
    let local = reports_no_leader(&target.local()?);
    if local == Ok(false) {
        return Ok(false);
    }
    let named = target.find().and_then(|node| reports_no_leader(&node));
    Ok(named.or(local).unwrap_or(false))
}

fn reports_no_leader(node: &NodeUrl) -> Result<bool, Failure> {
    let token = token::find_for_client()?;
    match request(node, &Method::GET, "/election/status", String::new(), token.as_ref()) {
        Ok((StatusCode::OK, body)) => {
            Ok(parse::<ElectionStatusResponse>(&body).is_ok_and(|view| view.leader_id.is_none()))
        }
        // The command will be rejected too, with a more useful message.
        Ok(_) => Ok(false),
        Err(error) => Err(failure(&node.authority(), &error)),
    }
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
            // The leader may have refused only a retransmission.
            Some(_) if failure.exit == Exit::Unavailable => Err(failure.outcome_unknown(listing)),
            _ => Err(failure),
        },
    }
}
