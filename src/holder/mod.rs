//! The lock holder: the program behind `lock` and `once`.
//!
//! With a command, this process acquires the lock and hands it to a [watchdog], which runs the
//! command. It then stays in the terminal's job only to relay signals and the exit status, and to
//! report the health of a service. Without a command, it holds the lock itself.
//!
//! | file | purpose |
//! |---|---|
//! | `run.rs` | the entry point; runs a command under the lock |
//! | `acquire.rs` | waits for the lock |
//! | `node.rs` | finds the node again if its port changes |
//! | `relay.rs` | starts the watchdog, and relays signals to it |
//! | `watchdog/` | the parent process of the command, which enforces the lock's deadline |
//! | `hold.rs` | holds a lock without a command |
//! | `candidate/` | decides what a service reports, when it claims, and when it gives up the lock |
//! | `driver.rs`, `task.rs` | feed the candidate, and carry out its decisions |
//! | `monitor.rs` | observes whether the addresses could be held, and whether they are reachable |
//! | `claim.rs`, `notify.rs` | run `--claim` and `--notify` |
//! | `addresses.rs` | the virtual IPs of a held lock |
//! | `wait_display.rs`, `outcome.rs` | explain a wait, and turn the outcome into an exit status |
//! | `history.rs`, `short_ttl.rs`, `stop_timeout.rs` | warn about a job's history, a short TTL, and a container's `--stop-timeout` |

mod acquire;
mod addresses;
pub mod candidate;
mod claim;
mod driver;
mod history;
mod hold;
mod monitor;
mod node;
mod notify;
mod outcome;
mod relay;
mod run;
mod short_ttl;
mod stop_timeout;
mod task;
mod wait_display;
pub mod watchdog;

pub use node::FindNode;
pub use run::{Options, run};
