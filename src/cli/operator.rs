//! The admin commands `step-down`, `transfer`, `drain`, `resume`, `trigger` and `reload-keys`.
//!
//! A refused command changes nothing and exits with status 75, so that scripts can distinguish it
//! from success and from an unreachable node.

use clap::Args;
use ringrift_client::api::{
    ErrorCode, GossipKeys, OperatorResponse, StatusResponse, TransferTarget, TriggerRequest,
    TriggerResponse,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::target::{NamedArgs, TargetArgs};
use crate::config::PlaintextPolicy;
use crate::exit::Failure;
use crate::node_client::admin;

/// The arguments of the admin commands that need only a node.
#[derive(Debug, Args)]
pub struct NodeArgs {
    /// The node to send the command to.
    #[command(flatten)]
    pub node: NamedArgs,
    /// Print the node's response as JSON
    #[arg(long)]
    pub json: bool,
}

/// The arguments of `resume`.
#[derive(Debug, Args)]
pub struct ResumeArgs {
    /// Only clear the failures; a drained node stays drained
    #[arg(long)]
    pub keep_drain: bool,
    /// The node to send the command to.
    #[command(flatten)]
    pub node: NamedArgs,
    /// Print the node's response as JSON
    #[arg(long)]
    pub json: bool,
}

/// The arguments of `transfer`.
#[derive(Debug, Args)]
pub struct TransferArgs {
    /// The voter that should become leader
    #[arg(value_name = "VOTER", required_unless_present = "to", conflicts_with = "to")]
    pub voter: Option<String>,
    /// Same as VOTER
    #[arg(long, value_name = "NAME")]
    pub to: Option<String>,
    /// The node to send the command to.
    #[command(flatten)]
    pub target: TargetArgs,
    /// Print the node's response as JSON
    #[arg(long)]
    pub json: bool,
}

/// The arguments of `trigger`.
#[derive(Debug, Args)]
pub struct TriggerArgs {
    /// Reason for the election, echoed in the response
    #[arg(long, value_name = "TEXT", default_value = "triggered")]
    pub reason: String,
    /// The node and the output format.
    #[command(flatten)]
    pub node: NodeArgs,
}

/// `step-down`: transfers leadership to the highest-ranked available voter. A node that is named
/// must be the leader.
///
/// # Errors
/// Exit status 64 for an invalid URL, 69 if the node is unreachable or its response is invalid, and
/// 75 if it refuses.
pub fn step_down(args: &NodeArgs) -> Result<String, Failure> {
    let target = args.node.target();
    let describe = |response| describe_leader(&response);
    let Some(node) = &target.node else {
        return post(&target, args.json, "/election/step_down", &(), describe);
    };

    match post(&target, args.json, "/election/step_down?forward=false", &(), describe) {
        // The usual advice, to repeat the command on the leader, would depose another node.
        Err(failure) if failure.error_code == Some(ErrorCode::NotLeader) => {
            let message = format!("NOT_LEADER: {node} is not the leader. Nothing has changed");
            Err(Failure { message, ..failure })
        }
        result => result,
    }
}

/// `transfer`: transfers leadership to a specific voter.
///
/// # Errors
/// See [`step_down`].
pub fn transfer(args: &TransferArgs) -> Result<String, Failure> {
    let to = args.to.clone().or_else(|| args.voter.clone()).unwrap_or_default();
    post(&args.target, args.json, "/election/transfer", &TransferTarget { to }, |response| {
        describe_leader(&response)
    })
}

/// `drain`: moves leadership, locks and new jobs away from the node until it is resumed.
///
/// # Errors
/// See [`step_down`].
pub fn drain(args: &NodeArgs) -> Result<String, Failure> {
    post(&args.node.target(), args.json, "/election/drain", &(), describe_drain)
}

fn describe_drain(response: OperatorResponse) -> String {
    format!("{} is drained; {}", response.node_id, describe_leader(&response))
}

/// `resume`: undoes a drain, and clears the node's failures.
///
/// # Errors
/// See [`step_down`].
pub fn resume(args: &ResumeArgs) -> Result<String, Failure> {
    let ResumeArgs { node, json, .. } = args;
    if !args.keep_drain {
        return post(&node.target(), *json, "/election/resume", &(), describe_resume);
    }

    post(&node.target(), *json, "/election/clear_failures", &(), describe_clearing)
}

fn describe_clearing(response: OperatorResponse) -> String {
    format!("the failures of {} are cleared; {}", response.node_id, describe_leader(&response))
}

fn describe_resume(response: OperatorResponse) -> String {
    // The node adds a note if something other than the drain keeps it from leading.
    let outcome = if response.note.is_some() { "is not drained" } else { "may lead again" };
    format!("{} {outcome}; {}", response.node_id, describe_leader(&response))
}

/// `trigger`: moves leadership to another voter, or starts an election if there is no leader.
///
/// # Errors
/// See [`step_down`].
pub fn trigger(args: &TriggerArgs) -> Result<String, Failure> {
    let reason = TriggerRequest { reason: Some(args.reason.clone()) };
    let NodeArgs { node, json } = &args.node;
    post(&node.target(), *json, "/election/trigger", &reason, describe_trigger)
}

/// `reload-keys`: makes the node reload its key file.
///
/// # Errors
/// See [`step_down`].
pub fn reload_keys(args: &NodeArgs) -> Result<String, Failure> {
    let before = args.node.target().find()?.read_as_admin::<StatusResponse>("/status")?.1.gossip;
    post(&args.node.target(), args.json, "/keys/reload", &(), |response| {
        describe_reload(&before, &response)
    })
}

/// Describes what a key reload has changed.
fn describe_reload(before: &GossipKeys, response: &GossipKeys) -> String {
    let keys = response.keys.join(", ");
    let keys = if response.keys == before.keys {
        format!("the key file has not changed: {keys}\n")
    } else {
        format!("keys in use: {keys}; the first is used for encryption\n")
    };
    if response.plaintext == before.plaintext {
        return keys;
    }

    let Some(policy) = response.plaintext.as_deref() else { return keys };
    if policy == PlaintextPolicy::Deny.as_str() {
        format!("plaintext is now rejected; {keys}")
    } else if policy == PlaintextPolicy::Accept.as_str() {
        format!("gossip is now encrypted, and plaintext is still accepted; {keys}")
    } else {
        format!("gossip is now sent in plaintext; {keys}")
    }
}

/// Sends an admin command, and returns the response as formatted by `describe`, or as raw JSON if
/// `json` is set. See [`admin::post`].
fn post<T: DeserializeOwned>(
    target: &TargetArgs,
    json: bool,
    path: &str,
    body: &impl Serialize,
    describe: impl FnOnce(T) -> String,
) -> Result<String, Failure> {
    let (raw, response) = admin::post(target.as_target(), path, body)?;
    Ok(if json { raw } else { describe(response) })
}

/// Describes the leader after a command.
fn describe_leader(response: &OperatorResponse) -> String {
    format_leader(response.leader_id.as_deref(), response.term, response.note.as_deref())
}

fn format_leader(leader: Option<&str>, term: u64, note: Option<&str>) -> String {
    let mut text = match leader {
        Some(leader) => format!("{leader} leads in term {term}\n"),
        None => format!("no leader is known yet after term {term}\n"),
    };
    if let Some(note) = note {
        text += &format!("note: {note}\n");
    }
    text
}

fn describe_trigger(response: TriggerResponse) -> String {
    let TriggerResponse { started, reason, node_id, term, leader_id, note, .. } = response;
    let term = term.unwrap_or_default();
    match leader_id {
        Some(leader) => format_leader(leader.as_deref(), term, note.flatten().as_deref()),
        None if started => format!("{node_id} started an election above term {term}\n"),
        None => format!("{node_id} did not start an election: {reason}\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reload_reports_changes() {
        let keys = |plaintext: &str, key: &str| GossipKeys {
            sealed: true,
            plaintext: Some(plaintext.to_owned()),
            keys: vec![key.to_owned()],
            keys_in_file: vec![key.to_owned()],
            key_file: None,
        };
        let unchanged = describe_reload(&keys("deny", "1"), &keys("deny", "1"));
        assert_eq!(unchanged, "the key file has not changed: 1\n");
        let policy_changed = describe_reload(&keys("accept", "1"), &keys("deny", "1"));
        assert_eq!(policy_changed, "plaintext is now rejected; the key file has not changed: 1\n");
        let keys_changed = describe_reload(&keys("deny", "1"), &keys("deny", "2"));
        assert!(keys_changed.starts_with("keys in use: 2"), "{keys_changed}");
    }

    #[test]
    fn response_names_the_leader() {
        let response = OperatorResponse {
            leader_id: Some("b".to_owned()),
            term: 7,
            ..OperatorResponse::default()
        };
        assert_eq!(describe_leader(&response), "b leads in term 7\n");
        let note = Some("x".to_owned());
        let response = OperatorResponse { term: 6, note, ..OperatorResponse::default() };
        assert_eq!(describe_leader(&response), "no leader is known yet after term 6\nnote: x\n");
    }

    #[test]
    fn trigger_reports_its_outcome() {
        let started = TriggerResponse {
            started: true,
            node_id: "a".to_owned(),
            term: Some(7),
            ..TriggerResponse::default()
        };
        assert_eq!(describe_trigger(started.clone()), "a started an election above term 7\n");
        let elected = TriggerResponse { leader_id: Some(Some("b".to_owned())), ..started.clone() };
        assert_eq!(describe_trigger(elected), "b leads in term 7\n");
        let reason = "election_already_in_progress".to_owned();
        let not_started = TriggerResponse { started: false, reason, ..started };
        assert!(describe_trigger(not_started).contains("election_already_in_progress"));
    }
}
