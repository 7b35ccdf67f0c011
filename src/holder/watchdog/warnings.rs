//! The warnings that the watchdog prints on the standard error of `lock`.

use ringrift_client::session::{Config, Grant};
use ringrift_proto::locks::MAX_TTL;
use ringrift_proto::time::format_duration;
use std::thread::{self, JoinHandle};

use crate::telemetry::log_queue::write_with_timeout;

/// Prints from other threads, so that a full pipe or a paused terminal never delays a deadline.
#[derive(Default)]
pub(super) struct Warnings {
    threads: Vec<JoinHandle<()>>,
    has_reported_margin: bool,
}

impl Warnings {
    pub(super) fn print(&mut self, text: String) {
        let spawned = thread::Builder::new().spawn(move || {
            write_with_timeout(&format!("warning: {}\n", text.replace(char::is_control, " ")));
        });
        if let Ok(thread) = spawned {
            self.threads.push(thread);
        }
    }

    /// Warns once if the grace period leaves too little of the TTL for a failover.
    pub(super) fn check_grant(&mut self, config: &Config, grant: &Grant) {
        if self.has_reported_margin || !grant.grace_leaves_no_margin(config) {
            return;
        }
        self.has_reported_margin = true;

        let Grant { ttl, grace, max_outage, .. } = *grant;
        let remedy = if ttl >= MAX_TTL { "shorten --grace" } else { "raise or omit --ttl" };
        self.print(format!(
            "with a TTL of {} and a grace period of {}, {} tolerates an outage of only {}, so a \
             leader failure may stop the command; {remedy}",
            format_duration(ttl),
            format_duration(grace),
            config.name,
            format_duration(max_outage),
        ));
    }
}

impl Drop for Warnings {
    fn drop(&mut self) {
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}
