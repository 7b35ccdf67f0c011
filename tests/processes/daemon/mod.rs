//! End-to-end tests of the daemon, with real processes and sockets on a private loopback interface.
//!
//! They cover the codec, driver, store, clocks, HTTP API and CLI together. They do not assert which
//! voter wins an election, because a voter that is descheduled for tens of milliseconds is
//! correctly passed over. The simulator checks the ranking.

mod access;
mod admin_token;
mod cluster_command;
mod dns_rebinding;
mod elections;
mod encryption;
mod escaped_work;
mod exec;
mod exit_status;
mod explanations;
mod forged_terms;
mod forward;
mod forward_tampering;
mod gossip_streams;
mod health;
mod history;
mod hooks;
mod http_guide;
mod labels;
mod leadership_checker;
mod lock_api;
mod lock_command;
mod locks;
mod member_versions;
mod members_watch;
mod operations_guide;
mod problems;
mod restarts;
mod runbook;
mod security_review;
mod strangers;
mod supervisor;
mod transfer;
mod unauthenticated_datagrams;
mod voters;
mod work_commands;
mod work_status;

use support::cluster::{Cluster, Timing, on_loopback};

/// Every node of the usual cluster.
const ALL: [usize; 3] = [0, 1, 2];

/// Every node of a test that needs five voters.
const ALL_FIVE: [usize; 5] = [0, 1, 2, 3, 4];

/// Creates the usual cluster without starting it: three voters, whose lease outlasts the test.
fn three_voters() -> Cluster {
    on_loopback(3, Timing::LONG)
}
