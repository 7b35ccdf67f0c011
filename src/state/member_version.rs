//! The time limits of `GET /members?versions=true`, which its client has to outlast.

use core::time::Duration;

/// The timeout for one member's response. It covers a handshake and a request over a relay.
pub(crate) const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum time that a member waits for its turn to be asked.
pub(crate) const QUEUE_TIMEOUT: Duration = Duration::from_secs(20);
