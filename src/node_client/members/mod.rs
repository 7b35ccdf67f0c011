//! Reads a node's member list, and watches it for changes.

pub mod list;
mod view;
pub mod watch;
