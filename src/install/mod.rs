//! The installer, which changes this machine's files, users and systemd units.
//!
//! | Module | Purpose |
//! |---|---|
//! | [`setup`] | `setup`: turns a machine into a node, upgrades it, or removes it |
//! | [`lock`] | `lock --install`: runs a `lock` command line as a unit |
//! | [`prediction`] | predicts for `check` whether the installed node would start |
//! | [`unit`](mod@unit) | the model of the installed service, for `check` and `setup` |
//! | `command_line`, [`environment`] | read that service's arguments and its environment |
//! | [`lost_lines`] | finds the lines of its environment files that have no effect |
//! | `launch` | checks the service's working directory, `PATH` and program |
//! | `sandbox` | tests the access to files as the service would have it |
//! | `staged_file` | writes a file under a temporary name, and puts it in place |
//! | `durable` | syncs the directories that have changed |
//! | `quoting` | quotes text for a unit file |

mod command_line;
mod durable;
pub mod environment;
mod launch;
pub mod lock;
pub mod lost_lines;
pub mod prediction;
mod quoting;
mod sandbox;
pub mod setup;
mod staged_file;
pub mod unit;
