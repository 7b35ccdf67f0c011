//! Logs when the kernel removes a held address because renewals are late, and when it returns.
//!
//! A lapse is not an [`AddressState`], because it must neither move the lock nor cause a
//! notification.

use core::net::IpAddr;
use core::time::Duration;
use ringrift_p2p_address::{EXPIRY_MARGIN, MIN_TIME_LEFT};
use ringrift_proto::time::{Instant, format_duration};
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::{info, warn};

use super::AddressState;
use crate::config::local_addrs::machine_has;
use crate::system::clock::{Clock as _, SystemClock};
use crate::telemetry::log_targets;

/// How often an address is looked for once its lifetime may have ended.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs until the sender of `until` is dropped.
pub(super) async fn log(
    ip: IpAddr,
    mut until: watch::Receiver<Instant>,
    state: watch::Receiver<AddressState>,
) {
    let mut assured_until = Instant::ZERO;
    let mut lapsed_at = None;
    loop {
        let now = SystemClock.now();
        // Other reasons for a missing address are logged where they occur.
        let is_at_risk = now >= assured_until && *state.borrow() == AddressState::Assigned;
        match lapsed_at {
            None if is_at_risk && !machine_has(ip) => {
                warn!(target: log_targets::LAPSES, %ip, "the virtual IP has lapsed, because renewals are late");
                lapsed_at = Some(now);
            }
            Some(since) if machine_has(ip) => {
                info!(target: log_targets::LAPSES, %ip, down_for = %format_duration(now.since(since)), "the virtual IP is back");
                lapsed_at = None;
            }
            _ => {}
        }

        let deadline = *until.borrow_and_update();
        if now + MIN_TIME_LEFT <= deadline {
            assured_until = deadline - EXPIRY_MARGIN;
        }
        let wait = match lapsed_at {
            Some(_) => POLL_INTERVAL,
            None => now.until(assured_until).max(POLL_INTERVAL),
        };
        if let Ok(Err(_)) = timeout(wait, until.changed()).await {
            return;
        }
    }
}
