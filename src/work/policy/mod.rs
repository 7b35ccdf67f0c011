//! The policy for leader work.

mod failure_memory;
mod hang_timer;
pub mod health;
pub mod run_watch;
