//! Child processes and address helpers, which leader work and the lock holder both use.
//!
//! The caller decides when a program or an address must be gone. These modules enforce that time
//! from another process, so it holds even if the caller is killed or frozen.
//!
//! | file | purpose |
//! |---|---|
//! | `reaper.rs` | the parent process of each program, which kills it in time even if its owner cannot |
//! | `descendants.rs` | finds and kills a program's descendants |
//! | `container/` | stops the container of a `docker run` whose client is gone |
//! | `home.rs` | starts a program in the home directory of the node's user |
//! | `signals.rs` | lets a node and its reapers survive the signals that are meant for a program |
//! | `spawn.rs` | starts a program with another signal mask than its parent's |
//! | `timed_command/` | runs a short command with a time limit |
//! | `health_check.rs` | runs the health check of a node or of a service |
//! | `virtual_ip/` | the virtual IP of the leader or of a lock |

pub mod container;
pub mod descendants;
pub mod health_check;
mod home;
pub mod reaper;
pub mod signals;
pub(crate) mod spawn;
pub mod timed_command;
pub mod virtual_ip;

/// The path of this binary, which stays valid after the file is replaced.
pub const SELF_EXE: &str = "/proc/self/exe";
