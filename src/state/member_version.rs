//! The fields that `GET /members?versions=true` adds to each member, and the request's time limits.

use core::time::Duration;
use serde::{Deserialize, Serialize};

/// The timeout for one member's response. It covers a handshake and a request over a relay.
pub(crate) const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum time that a member waits for its turn to be asked.
pub(crate) const QUEUE_TIMEOUT: Duration = Duration::from_secs(20);

/// The release that a member runs.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct MemberVersion {
    pub(crate) version: Option<String>,
    /// Why the version is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) version_error: Option<String>,
}

impl From<Result<String, String>> for MemberVersion {
    fn from(fetched: Result<String, String>) -> Self {
        match fetched {
            Ok(version) => Self { version: Some(version), version_error: None },
            Err(error) => Self { version: None, version_error: Some(error) },
        }
    }
}
