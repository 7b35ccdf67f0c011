//! Starts a node, after resolving and validating its settings. `check` and `setup` apply the same
//! rules in advance.
//!
//! | Module | Purpose |
//! |---|---|
//! | `check` | decides whether a configuration would work, for `check` |
//! | `exposure` | refuses a new cluster on public addresses without a key |
//! | `join` | fetches the configuration from a running node, for `run --join` |
//! | `labels` | reads the node's labels |
//! | `node` | starts a node, for `run` and `exec` |
//! | `preflight` | finds the errors that prevent a start |
//! | `role` | validates the node's role: ordinary, witness or non-voting |
//! | `trust` | checks that no other user could have written the hooks |

pub mod check;
pub mod exposure;
pub mod join;
pub mod labels;
pub mod node;
pub mod preflight;
pub mod role;
pub mod trust;
