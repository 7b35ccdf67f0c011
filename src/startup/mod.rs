//! What a node resolves and validates before it starts. `check` and `setup` apply the same rules in
//! advance.
//!
//! | Module | Purpose |
//! |---|---|
//! | `join` | fetches the configuration from a running node, for `run --join` |
//! | `labels` | reads the node's labels |
//! | `preflight` | finds the errors that prevent a start |
//! | `role` | validates the node's role: ordinary, witness or non-voting |

pub mod join;
pub mod labels;
pub mod preflight;
pub mod role;
