//! Operator requests, their responses, and error responses.

use serde::{Deserialize, Serialize};

use super::{ErrorCode, present};

/// The optional body of `POST /election/trigger`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TriggerRequest {
    /// The reason for the election, which the response echoes.
    pub reason: Option<String>,
}

/// The body of `POST /election/transfer`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferTarget {
    /// The voter that should become the leader.
    pub to: String,
}

/// The response to an accepted `POST /election/trigger`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct TriggerResponse {
    /// Always true.
    pub accepted: bool,
    /// False if another election is already in progress.
    pub started: bool,
    /// The reason from the request, or `election_already_in_progress`.
    pub reason: String,
    /// The responding node.
    pub node_id: String,
    /// The current leader's term, or the term above which an election was started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub term: Option<u64>,
    /// Omitted if an election was started. Otherwise the leader after the transfer, or null while
    /// none is known.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub leader_id: Option<Option<String>>,
    /// Additional information for the operator. Omitted whenever `leader_id` is.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub note: Option<Option<String>>,
}

/// The response to an accepted `POST /election/step_down`, `transfer`, `drain` or `resume`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct OperatorResponse {
    /// Always true.
    pub accepted: bool,
    /// The responding node.
    pub node_id: String,
    /// The current leader.
    pub leader_id: Option<String>,
    /// The leader's HTTP address, as `host:port`.
    pub address: Option<String>,
    /// The highest known term.
    pub term: u64,
    /// Additional information for the operator.
    pub note: Option<String>,
}

/// The response to a request that was refused or failed.
///
/// Nothing has changed, with these exceptions:
///
/// - `started` is true: the command may have taken effect, wholly or in part.
/// - `error_code` is `TIMEOUT`, or a route for locks or jobs has returned status 503: the outcome is
///   not known.
/// - `error_code` is `HOOK_FAILED`: the work is stopped, although `on_lose` has failed.
///
/// An [`ErrorResponse`] also deserializes as this type.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct RefusalResponse {
    /// Always false.
    #[serde(default)]
    pub accepted: bool,
    /// Whether any of the command may have taken effect. Omitted if the node is not the leader, and
    /// with `TIMEOUT`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started: Option<bool>,
    /// A machine-readable code, such as `NO_QUORUM`.
    #[serde(default)]
    pub error_code: String,
    /// A human-readable message.
    pub error: String,
    /// Only with `NOT_LEADER`: the leader to send the request to, or null while none is known.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub leader_id: Option<Option<String>>,
    /// The leader's HTTP address, as `host:port`. With `NOT_FOUNDER`, the address of the node to
    /// send the request to.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub address: Option<Option<String>>,
    /// How long to wait before retrying, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_after_seconds: Option<f64>,
    /// How long the cause may last, if waiting may cure it. The command was not executed, and may be
    /// repeated at any time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_for_seconds: Option<f64>,
}

impl RefusalResponse {
    /// Returns whether the command may have taken effect, wholly or in part.
    #[must_use]
    pub fn may_have_taken_effect(&self) -> bool {
        self.error_code() == Some(ErrorCode::Timeout) || self.started == Some(true)
    }

    /// Returns the error code, if it is one that [`ErrorCode`] lists.
    #[must_use]
    pub fn error_code(&self) -> Option<ErrorCode> {
        ErrorCode::from_name(&self.error_code)
    }
}

/// The response to an invalid or forbidden request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ErrorResponse {
    /// A human-readable message.
    pub error: String,
    /// A machine-readable code, such as `NOT_FOUND`.
    pub error_code: String,
}

impl ErrorResponse {
    /// Returns the error code, if it is one that [`ErrorCode`] lists.
    #[must_use]
    pub fn error_code(&self) -> Option<ErrorCode> {
        ErrorCode::from_name(&self.error_code)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinguishes_null_from_absent() {
        let read = |extra_fields: &str| -> TriggerResponse {
            let text = format!(
                r#"{{"accepted":true,"started":true,"reason":"x","node_id":"a","term":7{extra_fields}}}"#
            );
            let read = serde_json::from_str(&text).unwrap();
            assert_eq!(serde_json::to_string(&read).unwrap(), text);
            read
        };
        assert_eq!(read("").leader_id, None);
        assert_eq!(read(r#","leader_id":null"#).leader_id, Some(None));
        assert_eq!(read(r#","leader_id":"b""#).leader_id, Some(Some("b".to_owned())));
    }
}
