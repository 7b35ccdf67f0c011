//! The admin commands `step-down`, `transfer`, `drain`, `resume`, `trigger` and `reload-keys`.
//!
//! A refused command changes nothing and exits with status 75, so that scripts can distinguish it
//! from success and from an unreachable node.

use clap::Args;
use hyper::{Method, StatusCode};
use ringrift_client::api::{
    ErrorCode, GossipKeys, OperatorResponse, RefusalResponse, StatusResponse, TransferTarget,
    TriggerRequest, TriggerResponse,
};
use ringrift_wire::NodeId;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::target::{NamedArgs, TargetArgs};
use crate::config::token;
use crate::exit::{Exit, Failure};
use crate::http::NO_EXPLANATION;
use crate::node_client::{HttpError, NodeUrl, failure, parse, raw_json, request};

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

/// `step-down`: transfers leadership to the highest-ranked available voter.
///
/// # Errors
/// Exit status 64 for an invalid URL, 69 if the node is unreachable or its response is invalid, and
/// 75 if it refuses.
pub fn step_down(args: &NodeArgs) -> Result<String, Failure> {
    post(&args.node.target(), args.json, "/election/step_down", &(), |response| {
        describe_leader(&response)
    })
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
    let text = |response: OperatorResponse| {
        format!("{} is drained; {}", response.node_id, describe_leader(&response))
    };
    post(&args.node.target(), args.json, "/election/drain", &(), text)
}

/// `resume`: undoes a drain.
///
/// # Errors
/// See [`step_down`].
pub fn resume(args: &NodeArgs) -> Result<String, Failure> {
    post(&args.node.target(), args.json, "/election/resume", &(), describe_resume)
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
    let keys = match response.keys == before.keys {
        true => format!("the key file has not changed: {keys}\n"),
        false => format!("keys in use: {keys}; the first is used for encryption\n"),
    };
    match response.plaintext.as_deref().filter(|_| response.plaintext != before.plaintext) {
        Some("deny") => format!("plaintext is now rejected; {keys}"),
        Some("accept") => {
            format!("gossip is now encrypted, and plaintext is still accepted; {keys}")
        }
        Some(_) => format!("gossip is now sent in plaintext; {keys}"),
        None => keys,
    }
}

/// Sends an admin command, and returns the response as formatted by `describe`, or as raw JSON if
/// `json` is set. Pass `()` for an empty body.
///
/// A command for a named node is forwarded by the local node, so the caller needs neither its
/// address nor a token.
pub(super) fn post<T: DeserializeOwned>(
    target: &TargetArgs,
    json: bool,
    path: &str,
    body: &impl Serialize,
    describe: impl FnOnce(T) -> String,
) -> Result<String, Failure> {
    let body = serde_json::to_string(body).ok().filter(|body| body != "null").unwrap_or_default();
    let token = token::find_for_client()?;
    let send = |node: &NodeUrl, path: &str| {
        request(node, &Method::POST, path, body.clone(), token.as_ref())
    };
    let forwarded = match target.name().filter(|name| name.parse::<NodeId>().is_ok()) {
        Some(name) => {
            let local = target.local()?;
            Some((send(&local, &format!("{path}?node={name}")), local))
        }
        None => None,
    };
    let (sent, node) = match forwarded {
        // No node was named, or none is running on this machine.
        None | Some((Err(HttpError::Connect(_)), _)) => {
            let node = target.find()?;
            (send(&node, path), node)
        }
        Some(sent) => sent,
    };
    let addr = node.authority();
    let (status, response_body) = sent.map_err(|error| failure(&addr, &error))?;
    let invalid = |error| {
        let detail = format!("POST {path} returned {status}: {error}");
        failure(&addr, &HttpError::InvalidResponse(detail))
    };
    if status != StatusCode::OK {
        let refusal = parse(&response_body).map_err(invalid)?;
        return Err(refused(&addr, status, &refusal, token.is_some()));
    }
    let response = parse(&response_body).map_err(invalid)?;
    Ok(if json { raw_json(&response_body) } else { describe(response) })
}

/// Converts a node's refusal into a one-line error with a remedy.
pub(super) fn refused(
    addr: &str,
    status: StatusCode,
    refusal: &RefusalResponse,
    had_token: bool,
) -> Failure {
    let RefusalResponse { error, error_code, address, leader_id, .. } = refusal;
    let code = refusal.error_code();
    let message = match (status, address) {
        (StatusCode::UNAUTHORIZED, _) if error != NO_EXPLANATION => {
            format!("{addr} refused the request: {error}")
        }
        (StatusCode::UNAUTHORIZED, _) if had_token => {
            format!("{addr} rejected the admin token: check {}", token::VARIABLE)
        }
        (StatusCode::UNAUTHORIZED, _) => format!(
            "{addr} accepts commands only from its own machine or with its admin token: \
             run this there, or set {}",
            token::VARIABLE
        ),
        (StatusCode::FORBIDDEN, _) if code == Some(ErrorCode::NotAdmin) => {
            // `sudo` may have a PATH without /usr/local/bin.
            let program = std::env::current_exe().unwrap_or_else(|_| "ringrift-p2p".into());
            let words = [program.into_os_string()].into_iter().chain(std::env::args_os().skip(1));
            let words: Vec<String> =
                words.map(|word| shell_quoted(&word.to_string_lossy())).collect();
            format!("permission denied: {error}. Or run `sudo {}`", words.join(" "))
        }
        (StatusCode::FORBIDDEN, _) if code == Some(ErrorCode::Unidentified) => format!(
            "permission denied: {addr} cannot identify you, because its Unix socket is \
             unreachable or belongs to another ordinary user. Run this as the user of the node, \
             or set {}",
            token::VARIABLE
        ),
        (StatusCode::FORBIDDEN, _) => format!("{addr} refused the request: {error}"),
        (_, Some(Some(leader_addr))) => {
            let leader = leader_id.clone().flatten();
            let machine = leader
                .map_or_else(|| leader_addr.clone(), |leader| format!("{leader} ({leader_addr})"));
            format!(
                "{error_code}: {error}. Nothing has changed. Run this on {machine}: `{}`. Nodes \
                 forward commands only if they have a gossip key or an admin token",
                command_line(std::env::args())
            )
        }
        _ => format!("{error_code}: {error}"),
    };
    // A command that timed out may still take effect, so it does not count as refused.
    let exit = if code == Some(ErrorCode::Timeout) { Exit::Unavailable } else { Exit::Refused };
    Failure { error_code: code, ..Failure::new(exit, message) }
}

fn shell_quoted(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-=:,@".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Returns the command line without the options that select a node.
fn command_line(mut arguments: impl Iterator<Item = String>) -> String {
    let mut words = vec!["ringrift-p2p".to_owned()];
    let _program = arguments.next();
    while let Some(word) = arguments.next() {
        match word.as_str() {
            "--url" | "--node" | "--config" | "-c" => drop(arguments.next()),
            _ if ["--url=", "--node=", "--config="]
                .iter()
                .any(|prefix| word.starts_with(prefix)) => {}
            _ => words.push(word),
        }
    }
    words.join(" ")
}

/// Describes the leader after a command.
fn describe_leader(response: &OperatorResponse) -> String {
    format_leader(response.leader_id.as_deref(), response.term, response.note.as_deref())
}

fn format_leader(leader: Option<&str>, term: u64, note: Option<&str>) -> String {
    let leader = match leader {
        Some(leader) => format!("{leader} leads in term {term}\n"),
        None => format!("no leader is known yet after term {term}\n"),
    };
    leader + &note.map(|note| format!("note: {note}\n")).unwrap_or_default()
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

    #[test]
    fn refusal_includes_a_remedy() {
        let read = |text: &str| parse::<RefusalResponse>(text.as_bytes()).unwrap();
        let refusal = read(
            r#"{"accepted":false,"error_code":"NOT_LEADER","error":"c does not lead","leader_id":"a",
                "address":"10.0.0.1:8770"}"#,
        );
        let failure = refused("x", StatusCode::CONFLICT, &refusal, false);
        assert_eq!(failure.exit, Exit::Refused);
        assert!(failure.message.contains("on a (10.0.0.1:8770)"), "{failure}");
        let timed_out = read(r#"{"error_code":"TIMEOUT","error":"no answer in time"}"#);
        let failure = refused("x", StatusCode::SERVICE_UNAVAILABLE, &timed_out, false);
        assert_eq!(failure.exit, Exit::Unavailable, "it may have changed something");
        let unauthorized = read(r#"{"error":"unauthorized"}"#);
        let failure = refused("x:1", StatusCode::UNAUTHORIZED, &unauthorized, false);
        assert!(failure.message.contains("run this there, or set RINGRIFT"), "{failure}");
        let failure = refused("x:1", StatusCode::UNAUTHORIZED, &unauthorized, true);
        assert!(failure.message.contains("rejected the admin token"), "{failure}");
    }

    #[test]
    fn suggested_command_omits_node_options() {
        let typed = "/usr/bin/ringrift-p2p transfer --url http://x --to b --node=c -c f --json";
        let command = command_line(typed.split(' ').map(ToOwned::to_owned));
        assert_eq!(command, "ringrift-p2p transfer --to b --json");
    }
}
