//! Sends admin commands to a node, and explains its refusals.

use core::net::SocketAddr;
use core::time::Duration;
use hyper::body::Bytes;
use hyper::{Method, StatusCode};
use nix::unistd::Uid;
use ringrift_client::api::{ErrorCode, RefusalResponse};
use ringrift_wire::NodeId;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::target::Target;
use super::{HttpError, failure, parse, raw_json, request};
use crate::config::token::NO_EXPLANATION;
use crate::config::token::{self, Token};
use crate::exit::{Exit, Failure};
use crate::terminal::text::shell_quoted;

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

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
    post_with_retries(target, path, || body, |_| false)
}

/// Like [`post`], but repeats the command for as long as `should_retry` accepts its refusal. `body` is
/// called for each attempt.
pub fn post_with_retries<T: DeserializeOwned, B: Serialize>(
    target: Target<'_>,
    path: &str,
    body: impl Fn() -> B,
    mut should_retry: impl FnMut(&RefusalResponse) -> bool,
) -> Result<(String, T), Failure> {
    let token = token::find_for_client()?;

    loop {
        let body =
            serde_json::to_string(&body()).ok().filter(|body| body != "null").unwrap_or_default();
        let (addr, status, response_body) = send(target, path, body, token.as_ref())?;
        let invalid = |error| {
            let detail = format!("POST {path} returned {status}: {error}");
            failure(&addr, &HttpError::InvalidResponse(detail))
        };
        if status == StatusCode::OK {
            return Ok((raw_json(&response_body), parse(&response_body).map_err(invalid)?));
        }

        let refusal: RefusalResponse = parse(&response_body).map_err(invalid)?;
        if !should_retry(&refusal) {
            return Err(refused(&addr, status, &refusal, token.is_some()));
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
}

/// Sends a command through the local node if it can be forwarded, and otherwise directly. Returns
/// the address that responded, and its response.
fn send(
    target: Target<'_>,
    path: &str,
    body: String,
    token: Option<&Token>,
) -> Result<(String, StatusCode, Bytes), Failure> {
    if let Some(name) = target.name()
        && name.parse::<NodeId>().is_ok()
    {
        let local = target.local()?;
        let separator = if path.contains('?') { '&' } else { '?' };
        let path = format!("{path}{separator}node={name}");
        match request(&local, &Method::POST, &path, body.clone(), token) {
            Ok((status, response)) => return Ok((local.authority(), status, response)),
            // No node is running on this machine.
            Err(HttpError::Connect(_)) => {}
            Err(error) => return Err(failure(&local.authority(), &error)),
        }
    }

    let node = target.find()?;
    match request(&node, &Method::POST, path, body, token) {
        Ok((status, response)) => Ok((node.authority(), status, response)),
        Err(error) => Err(failure(&node.authority(), &error)),
    }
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
        // Only a node that has a token gives this refusal to its own machine.
        (StatusCode::UNAUTHORIZED, _) if is_loopback(addr) => {
            missing_token_message(addr, Uid::effective().is_root())
        }
        (StatusCode::UNAUTHORIZED, _) => format!(
            "{addr} accepts commands only from its own machine or with its admin token: \
             run this there, or set {}",
            token::VARIABLE
        ),
        (StatusCode::FORBIDDEN, _) if code == Some(ErrorCode::NotAdmin) => {
            format!("permission denied: {error}. Or run `sudo {}`", absolute_command_line())
        }
        (StatusCode::FORBIDDEN, _) if code == Some(ErrorCode::Unidentified) => format!(
            "permission denied: {addr} cannot identify you, because its Unix socket is \
             unreachable or belongs to another ordinary user. Run this as the user of the node, \
             or set {}",
            token::VARIABLE
        ),
        (StatusCode::FORBIDDEN, _) => format!("{addr} refused the request: {error}"),
        (_, Some(Some(leader_addr))) => {
            let machine = match leader_id {
                Some(Some(leader)) => format!("{leader} ({leader_addr})"),
                _ => leader_addr.clone(),
            };
            let advice = if refusal.retry_for_seconds.is_some() {
                format!(
                    "See `ringrift-p2p status`, and try again. If {machine} is up, run this there"
                )
            } else {
                format!("Run this on {machine}")
            };
            let command = command_line(std::env::args());
            format!("{error_code}: {error}. Nothing has changed. {advice}: `{command}`")
        }
        _ => format!("{error_code}: {error}"),
    };

    let exit = if refusal.may_have_taken_effect() { Exit::Unavailable } else { Exit::Refused };
    Failure { error_code: code, ..Failure::new(exit, message) }
}

fn is_loopback(addr: &str) -> bool {
    addr.starts_with("localhost:")
        || addr.parse::<SocketAddr>().is_ok_and(|addr| addr.ip().is_loopback())
}

/// Says how to get the admin token of the node on this machine. Root can read it in the service's
/// environment file.
fn missing_token_message(addr: &str, is_root: bool) -> String {
    let variable = token::VARIABLE;
    if is_root {
        return format!("{addr} requires its admin token: set {variable} or {variable}_FILE");
    }
    format!(
        "{addr} requires its admin token: run `sudo {}`, or set {variable}",
        absolute_command_line()
    )
}

/// Returns this process's command line with the program's full path, because `sudo` may have a PATH
/// without /usr/local/bin.
fn absolute_command_line() -> String {
    let program = std::env::current_exe().unwrap_or_else(|_| "ringrift-p2p".into());
    let mut words = vec![shell_quoted(&program.to_string_lossy())];
    for argument in std::env::args_os().skip(1) {
        words.push(shell_quoted(&argument.to_string_lossy()));
    }
    words.join(" ")
}

/// Returns the command line without the options that select a node.
fn command_line(mut arguments: impl Iterator<Item = String>) -> String {
    let mut words = vec!["ringrift-p2p".to_owned()];
    let _program = arguments.next();
    while let Some(word) = arguments.next() {
        if matches!(word.as_str(), "--url" | "--node" | "--config" | "-c") {
            let _value = arguments.next();
        } else if !matches!(word.split_once('='), Some(("--url" | "--node" | "--config", _))) {
            words.push(word);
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
        let partial = read(r#"{"started":true,"error_code":"NOT_READY","error":"c was removed"}"#);
        assert_eq!(refused("x", StatusCode::CONFLICT, &partial, false).exit, Exit::Unavailable);
        let unauthorized = read(r#"{"error":"unauthorized"}"#);
        let failure = refused("x:1", StatusCode::UNAUTHORIZED, &unauthorized, false);
        assert!(failure.message.contains("run this there, or set RINGRIFT"), "{failure}");
        let failure = refused("x:1", StatusCode::UNAUTHORIZED, &unauthorized, true);
        assert!(failure.message.contains("rejected the admin token"), "{failure}");
    }

    #[test]
    fn own_machine_is_told_to_use_sudo_for_the_token() {
        let refusal = RefusalResponse { error: NO_EXPLANATION.to_owned(), ..Default::default() };
        for addr in ["127.0.0.1:8770", "[::1]:8770", "localhost:8770"] {
            let failure = refused(addr, StatusCode::UNAUTHORIZED, &refusal, false);
            assert!(failure.message.contains("requires its admin token"), "{failure}");
        }
        for is_root in [false, true] {
            assert_eq!(missing_token_message("x", is_root).contains("`sudo "), !is_root);
        }
    }

    #[test]
    fn suggested_command_omits_node_options() {
        let typed = "/usr/bin/ringrift-p2p transfer --url http://x --to b --node=c -c f --json";
        let command = command_line(typed.split(' ').map(ToOwned::to_owned));
        assert_eq!(command, "ringrift-p2p transfer --to b --json");
    }
}
