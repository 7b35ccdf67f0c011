//! The fixtures that the `daemon` suites of `processes` and `slow` have in common.

pub mod coordinator;
pub mod lock_api;
pub mod lock_command;
pub mod locks;
pub mod unix_socket;
pub mod voters;
pub mod work_status;
