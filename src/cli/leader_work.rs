//! The line of `status` that describes the leader's work.

use ringrift_client::api::summary::{Summary, WorkState};
use ringrift_client::api::{StopReport, WorkInfo};

use crate::state::leader_work::state_word;
use crate::terminal::text::seconds;

/// Says where the work runs, for how long, and with how many restarts. `own` is the work of the node
/// that was asked, whose command includes the arguments for a local user.
pub(super) fn describe(
    own: Option<&WorkInfo>,
    summary: Option<&Summary>,
    stop: Option<StopReport>,
) -> Option<String> {
    let is_stopping = summary
        .and_then(|summary| summary.work.as_ref())
        .is_some_and(|work| work.state == WorkState::Stopping);
    if !is_stopping && let Some(stop) = stop {
        return Some(format!("stopped by an operator {} ago", seconds(stop.seconds.max(1) as f64)));
    }

    let own = own.filter(|own| own.term.is_some());
    let own_command = own.and_then(|own| own.command.as_deref());
    let Some(Summary { work: Some(work), leader_id, age_seconds, .. }) = summary else {
        return Some(prefix(own_command) + &own?.state);
    };

    let state = state_word(work.state)?;
    let command = own_command.or(work.program.as_deref());
    let mut text = format!("{}{state} on {leader_id}", prefix(command));

    if work.state != WorkState::Missing
        && let Some(running) = work.running_seconds
    {
        text += &format!(" for {}", seconds(running + age_seconds));
    }
    if work.program.is_some() {
        let noun = if work.restarts == 1 { "restart" } else { "restarts" };
        text += &format!(", {} {noun}", work.restarts);
    }
    if let Some(reason) = &work.reason {
        text += &format!("; {reason}");
    }
    Some(text)
}

fn prefix(command: Option<&str>) -> String {
    command.map(|command| format!("`{command}`: ")).unwrap_or_default()
}
