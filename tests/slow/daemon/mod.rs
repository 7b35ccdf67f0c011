//! The end-to-end tests of the daemon that wait for more than ten seconds.

mod admin_tokens;
mod hooks;
mod leader_work;
mod lock_api;
mod lock_command;
mod locks;
mod members_watch;
mod planned_stops;
mod voters;
mod work_status;

/// Every node of the usual cluster.
const ALL: [usize; 3] = [0, 1, 2];

/// Every node of a test that needs five voters.
const ALL_FIVE: [usize; 5] = [0, 1, 2, 3, 4];
