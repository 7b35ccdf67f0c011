//! The lock holder: the program behind `lock` and `once`.
//!
//! With a command, this process acquires the lock and hands it to a [watchdog], which runs the
//! command. It then stays in the terminal's job only to relay signals and the exit status, and to
//! report the health of a service. Without a command, it holds the lock itself.
//!
//! | file | purpose |
//! |---|---|
//! | `run.rs` | the entry point; acquires the lock for a command |
//! | `relay.rs` | starts the watchdog, and relays signals to it |
//! | `watchdog/` | the parent process of the command, which enforces the lock's deadline |
//! | `hold.rs` | holds a lock without a command |
//! | `candidate.rs` | derives the condition that a service reports |
//! | `claim.rs`, `notify.rs` | run `--claim` and `--notify` |
//! | `addresses.rs` | the virtual IPs of a held lock |
//! | `wait_display.rs`, `outcome.rs` | explain a wait, and turn the outcome into an exit status |
//! | `history.rs`, `short_ttl.rs` | warn about a job's history and about a short TTL |

mod addresses;
mod candidate;
mod claim;
mod history;
mod hold;
mod notify;
mod outcome;
mod relay;
mod run;
mod short_ttl;
mod wait_display;
pub mod watchdog;

pub use run::{Options, run};
