//! For programs that run beside a node of ringrift-p2p.
//!
//! A program that may only run in one place asks [`Leadership`] before each piece of work; the answer is a value in memory
//! and a look at the clock. A program that wants to see what happens reads an [`EventStream`]. Everything else that a
//! node knows is JSON over HTTP, whose types are in [`api`]: the node writes them, and its own command line reads them.
//!
//! | file | what it has |
//! |---|---|
//! | `leadership` | [`Leadership`]: whether the node on this machine leads |
//! | `lock` | [`Lock`]: a named lock, held while this process works |
//! | `events` | [`EventStream`]: `GET /events` |
//! | [`sse`] | the text format of server-sent events |
//! | [`api`] | the JSON of every route |
//! | `leader` | what `GET /leader` says, asked over a kept connection |
//! | `connection` | one HTTP connection to a node |
//!
//! Nothing here knows the protocol: it reads what the node serves over HTTP.

#![warn(missing_docs)]

pub mod api;
#[doc(hidden)]
pub mod attempt;
mod connection;
mod events;
mod leader;
mod leadership;
mod lock;
pub mod sse;

use core::net::{IpAddr, Ipv4Addr, SocketAddr};

pub use connection::Error;
pub use events::EventStream;
pub use leader::Leader;
pub use leadership::{Leadership, Snapshot};
pub use lock::Lock;

/// The port of a node, for gossip (UDP) and HTTP (TCP), unless it is configured otherwise.
pub const DEFAULT_PORT: u16 = 8770;

/// Where the node on this machine listens, unless it is configured otherwise.
pub const LOCAL: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), DEFAULT_PORT);
