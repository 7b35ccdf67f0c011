//! Records each admin command, with the user and the machine that it came from.
//!
//! The node that executes a command records it, because the one that forwarded it may not be trusted
//! to. A refusal is not recorded: it has changed nothing, and clients repeat some refused commands
//! several times a second.

use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode};
use ringrift_client::api::RefusalResponse;
use ringrift_client::user_namespace::identifies_user;
use ringrift_proto::audit::{AdminCommand, Machine, Origin};
use ringrift_proto::node::Command;
use ringrift_wire::{NodeId, UserName};
use serde_json::Value;
use tokio::sync::oneshot;

use super::access::peer::Peer;
use super::response::HttpResponse;
use super::routes::operator;
use super::server::client::Client;
use super::server::state::Server;
use crate::peer::USER_HEADER;

impl Server {
    /// Identifies the sender of a command. Only root is believed if it names the user behind `sudo`.
    pub(super) async fn origin(&self, parts: &Parts, client: &Client) -> Origin {
        let this_machine = Machine::Node(self.shared.info.node);
        match client.peer {
            Peer::Unix(user) if !identifies_user(user.uid) => {
                Origin { user: None, machine: this_machine }
            }
            Peer::Unix(user) => {
                let name = match named_user(&parts.headers) {
                    Some(sudo_user) if user.uid == 0 => sudo_user,
                    _ => self.logins.name(user.uid).await,
                };
                Origin { user: Some(name), machine: this_machine }
            }
            Peer::Tcp(address) => {
                Origin { user: None, machine: Machine::Address(address.ip().to_canonical()) }
            }
        }
    }

    /// Emits the event for a command that this node has executed, unless it was refused.
    pub(super) fn record(&self, origin: Origin, path: &str, body: &[u8], response: &HttpResponse) {
        if !may_have_taken_effect(response) {
            return;
        }

        let (name, subject) = describe(path, body);
        let command =
            AdminCommand { name, subject, origin, has_succeeded: response.status.is_success() };
        let record = Command::RecordCommand(Box::new(command));

        // The response must not wait for a node that is stalled, nor the record be lost.
        let commands = self.shared.commands.clone();
        let (unread_reply, _) = oneshot::channel();
        tokio::spawn(async move { commands.send((record, unread_reply)).await.is_ok() });
    }
}

/// Returns the user that a request says it is made for.
pub(super) fn named_user(headers: &HeaderMap) -> Option<UserName> {
    headers.get(USER_HEADER)?.to_str().ok()?.parse().ok()
}

fn may_have_taken_effect(response: &HttpResponse) -> bool {
    if response.status == StatusCode::OK {
        return true;
    }
    let refusal = serde_json::from_str::<RefusalResponse>(&response.body);
    refusal.is_ok_and(|refusal| refusal.may_have_taken_effect())
}

/// Returns the name of a command as it is typed, and the node, lock or job that it names.
fn describe(path: &str, body: &[u8]) -> (&'static str, Option<NodeId>) {
    let body: Value = operator::parse(body).unwrap_or_default();
    let none = &Value::Null;
    let (name, subject) = match path {
        "/election/trigger" | "/election/start" => ("trigger", none),
        "/election/step_down" => ("step-down", none),
        "/election/transfer" => ("transfer", &body["to"]),
        "/election/drain" => ("drain", none),
        "/election/resume" => ("resume", none),
        "/election/clear_failures" => ("resume --keep-drain", none),
        "/work/restart" => ("work restart", none),
        "/work/stop" => ("work stop", none),
        "/work/start" => ("work start", none),
        "/keys/reload" => ("reload-keys", none),
        "/voters" if body["add"].is_string() => ("voters add", &body["add"]),
        "/voters" if body["remove"].is_string() => ("voters remove", &body["remove"]),
        "/voters" if body["replace"].is_array() => ("voters replace", &body["replace"][0]),
        "/voters" if body["rescue_without"].is_array() => ("voters rescue", none),
        "/voters" => ("voters init", none),
        "/locks" if body["break"].is_string() => ("locks break", &body["break"]),
        "/locks" => ("locks end-quarantine", none),
        "/jobs" => ("jobs forget", &body["forget"]),
        _ => match path.strip_prefix("/locks/") {
            Some(lock) => return ("locks move", lock.parse().ok()),
            None => ("unknown", none),
        },
    };
    (name, subject.as_str().and_then(|subject| subject.parse().ok()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::routes::routes;

    #[test]
    fn every_command_has_a_name() {
        let internal = ["/command", "/join/v2"];
        for (_, path) in
            routes().filter(|(method, path)| *method == "POST" && !internal.contains(path))
        {
            assert_ne!(describe(path, b"").0, "unknown", "{path}");
        }
    }

    #[test]
    fn subject_is_recorded_only_if_it_is_a_name() {
        let name = |text: &str| text.parse().ok();
        assert_eq!(describe("/voters", br#"{"remove": "b"}"#), ("voters remove", name("b")));
        assert_eq!(
            describe("/voters", br#"{"replace": ["c", "d"]}"#),
            ("voters replace", name("c"))
        );
        assert_eq!(describe("/locks/web", br#"{"move_to": "b"}"#), ("locks move", name("web")));
        assert_eq!(describe("/jobs", br#"{"forget": "a\nb"}"#), ("jobs forget", None));
    }
}
