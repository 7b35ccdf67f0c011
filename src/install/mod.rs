//! The installer, which changes this machine's files, users and systemd units.
//!
//! | Module | Purpose |
//! |---|---|
//! | [`setup`] | `setup`: turns a machine into a node, upgrades it, or removes it |
//! | [`lock`] | `lock --install`: runs a `lock` command line as a unit |
//! | [`restart`] | predicts for `check` whether the installed node would start |
//! | `command_line` | reads the arguments of the installed service |

mod command_line;
pub mod lock;
pub mod restart;
pub mod setup;
