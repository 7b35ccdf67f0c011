//! Sends admin commands to a node, and explains its refusals.

use hyper::{Method, StatusCode};
use ringrift_client::api::{ErrorCode, RefusalResponse};
use ringrift_wire::NodeId;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::target::Target;
use super::{HttpError, NodeUrl, failure, parse, raw_json, request};
use crate::config::token;
use crate::exit::{Exit, Failure};
use crate::http::NO_EXPLANATION;

/// Sends an admin command, and returns both the raw JSON response and its parsed form. Pass `()`
/// for an empty body.
///
/// A command for a named node is forwarded by the local node, so the caller needs neither its
/// address nor a token.
pub fn post<T: DeserializeOwned>(
    target: Target<'_>,
    path: &str,
    body: &impl Serialize,
) -> Result<(String, T), Failure> {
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
    Ok((raw_json(&response_body), parse(&response_body).map_err(invalid)?))
}

/// Converts a node's refusal into a one-line error with a remedy.
pub fn refused(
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

#[cfg(test)]
mod tests {
    use super::*;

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
