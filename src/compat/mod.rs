//! The self-contained code that exists only for earlier releases or for `p2p_orchestrator`, the
//! Python program that this daemon replaces.
//!
//! Each submodule belongs to the layer of the module that it is named after, and is called only
//! from there or from above.
//!
//! | Module | Purpose |
//! |---|---|
//! | [`log_targets`] | the log targets of modules that have moved |
//! | [`state`] | the latest comparison with the orchestrator |
//! | [`http`] | legacy routes and JSON fields |
//! | [`shadow`] | compares this node with a running orchestrator |
//! | [`cli`] | legacy command lines, and `run --shadow` |
//!
//! The rest stays with the code that it is part of:
//!
//! - `peer::keyless` is the protocol of releases up to 0.2.0, but clusters without a key still use it.
//! - A single branch or optional field for an older node, file or installation is next to the
//!   current case.

pub mod cli;
pub mod http;
pub mod log_targets;
pub mod shadow;
pub mod state;
