//! The released log targets of modules that have another path now.
//!
//! Every log line shows its target, and the filters in `RINGRIFT_LOG` select lines by it.

pub const CANDIDATE: &str = "ringrift_p2p::cli::lock::candidate";
pub const CLAIM: &str = "ringrift_p2p::cli::lock::claim";
pub const HOLD: &str = "ringrift_p2p::cli::lock::hold";
pub const NOTIFY: &str = "ringrift_p2p::cli::lock::notify";
pub const JOIN: &str = "ringrift_p2p::cli::join";
pub const REPLACE: &str = "ringrift_p2p::cli::setup::replace";
pub const TIMED_COMMAND: &str = "ringrift_p2p::work::timed_command";
pub const VIRTUAL_IP: &str = "ringrift_p2p::work::virtual_ip";
pub const LAPSES: &str = "ringrift_p2p::work::virtual_ip::lapses";
pub const RUN: &str = "ringrift_p2p::cli::run";
pub const HTTP_ACCEPT: &str = "ringrift_p2p::http::accept";
pub const HTTP_DISPATCH: &str = "ringrift_p2p::http::dispatch";
