//! The log targets that are not the path of their module.
//!
//! The manual groups the lines of holders under `ringrift_p2p::cli::lock`, and those of leader work and
//! virtual IPs under `ringrift_p2p::work`, so that one filter in `RINGRIFT_LOG` selects each group.

pub const CANDIDATE: &str = "ringrift_p2p::cli::lock::candidate";
pub const CLAIM: &str = "ringrift_p2p::cli::lock::claim";
pub const HOLD: &str = "ringrift_p2p::cli::lock::hold";
pub const NOTIFY: &str = "ringrift_p2p::cli::lock::notify";
pub const TIMED_COMMAND: &str = "ringrift_p2p::work::timed_command";
pub const VIRTUAL_IP: &str = "ringrift_p2p::work::virtual_ip";
pub const LAPSES: &str = "ringrift_p2p::work::virtual_ip::lapses";
