//! The `ringrift-p2p` daemon: gossip membership, and at most one leader among designated voters.
//!
//! This crate is a binary. Programs that talk to a node should use `ringrift_client` instead.
//!
//! The layers are listed lowest first. Each imports only from those before it.
//!
//! # Libraries
//!
//! | Layer | Purpose |
//! |---|---|
//! | `ringrift_wire` | encodes and decodes datagrams |
//! | `ringrift_client` | the client library, and the types of the HTTP API |
//! | `ringrift_proto` | membership, election and locks as state machines without I/O |
//!
//! # Foundations
//!
//! | Layer | Purpose |
//! |---|---|
//! | `config` | parses and validates the configuration |
//! | `telemetry` | logs, events and Prometheus metrics |
//! | `system` | clocks, randomness, scheduling and systemd |
//! | `store` | the vote store and the lock table on disk |
//! | `peer` | authenticated, encrypted TCP connections between nodes |
//! | `net` | gossip transport, encryption and address resolution |
//!
//! # The node
//!
//! | Layer | Purpose |
//! |---|---|
//! | `state` | the state that the threads of the process share |
//! | `diagnosis` | the problems that `status`, the web page and the metrics report |
//! | `http` | the HTTP API and the web page |
//! | `process` | child processes, health checks and virtual IPs |
//!
//! # Clients of a node
//!
//! | Layer | Purpose |
//! |---|---|
//! | `exit` | exit statuses, and the error type of the subcommands |
//! | `terminal` | tables, colors, progress messages and text formatting |
//! | `node_client` | the HTTP client with which subcommands talk to a node |
//!
//! # The node's event loop
//!
//! | Layer | Purpose |
//! |---|---|
//! | `work` | leader work: hooks, `exec`, and the supervisor that stops them |
//! | `forward` | local ports that proxy to the leader |
//! | `driver` | a node's threads and sockets, and the event loop around the protocol |
//!
//! # Commands
//!
//! | Layer | Purpose |
//! |---|---|
//! | `startup` | validates and starts a node, and gives the verdict of `check` |
//! | `holder` | the lock holder: `lock`, `once` and their watchdog |
//! | `install` | the installer: `setup` and `lock --install` |
//! | `rollout` | changes the configuration or the key of a whole cluster, over SSH |
//! | `netcheck` | the network test of `check --net` |
//! | `demo` | the demo cluster on one machine |
//! | `cli` | the arguments and the output of the subcommands |
//!
//! `internals` re-exports the items that this repository's tests need.

mod cli;
mod config;
mod demo;
mod diagnosis;
mod driver;
mod exit;
mod forward;
mod holder;
mod http;
mod install;
#[doc(hidden)]
pub mod internals;
mod net;
mod netcheck;
mod node_client;
mod peer;
mod process;
mod rollout;
mod startup;
mod state;
mod store;
mod system;
mod telemetry;
mod terminal;
mod work;

pub use cli::{Exit, main};

/// Compiles the Rust examples of the manual as doctests.
#[cfg(doctest)]
#[doc = include_str!("../docs/programs.md")]
pub struct Programs;
