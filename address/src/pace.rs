//! Limits the rate of this process's ARP packets.
//!
//! By default, a switch with dynamic ARP inspection disables a port that sends more than 15 a
//! second. Each address has its own process, so two addresses get seven each.

use core::time::Duration;
use std::sync::{Mutex, PoisonError};
use std::thread;

use crate::alarm::now;

/// A second, and a margin for a packet that is sent late.
const WINDOW: Duration = Duration::from_millis(1_100);

/// A request waits until the window has fewer packets than this. Announcements never wait, but at
/// most two follow a request. An ordinary takeover is not delayed.
const MAX_BEFORE_REQUEST: usize = 5;

/// When the latest packets were sent or are due, in ascending order.
static SENT: Mutex<[Option<Duration>; MAX_BEFORE_REQUEST]> = Mutex::new([None; MAX_BEFORE_REQUEST]);

/// Waits until a request may be sent, and counts it.
pub(crate) fn wait_for_request() {
    let due = count(|oldest| oldest.map_or(now(), |oldest| now().max(oldest + WINDOW)));
    thread::sleep(due.saturating_sub(now()));
}

pub(crate) fn count_announcement() {
    count(|_| now());
}

/// Replaces the oldest packet with one at the time that `due` derives from it.
fn count(due: impl FnOnce(Option<Duration>) -> Duration) -> Duration {
    let mut sent = SENT.lock().unwrap_or_else(PoisonError::into_inner);
    let due = due(sent[0]);
    sent[0] = sent[0].max(Some(due));
    sent.sort_unstable();
    due
}
