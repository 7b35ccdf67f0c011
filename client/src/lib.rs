//! A client for applications that run alongside a ringrift-p2p node.
//!
//! - [`Leadership`] reports whether this machine is the leader. The check only reads cached state
//!   and the clock, so it can precede every unit of work.
//! - [`Lock`] is a named, cluster-wide lock with a fencing token.
//! - [`EventStream`] follows the node's events.
//! - [`api`] has the request and response types of the HTTP API.
//!
//! The crate talks to the node over HTTP, and takes no part in the cluster protocol.
//!
//! # Examples
//!
//! ```no_run
//! use ringrift_client::{LOCAL, Leadership};
//!
//! let leadership = Leadership::attach(LOCAL)?;
//! // Even on the leader, there is no token until the node has responded.
//! let token = loop {
//!     if let Some(token) = leadership.token() {
//!         break token;
//!     }
//!     std::thread::sleep(std::time::Duration::from_millis(100));
//! };
//! println!("this machine is the leader, with fencing token {token}");
//! # Ok::<(), std::io::Error>(())
//! ```

#![warn(missing_docs)]

pub mod api;
#[doc(hidden)]
pub mod attempt;
mod connection;
#[doc(hidden)]
pub mod environment_file;
mod events;
#[doc(hidden)]
pub mod http;
mod leader;
mod leadership;
#[doc(hidden)]
pub mod listener;
mod lock;
#[doc(hidden)]
pub mod session;
pub mod sse;
#[doc(hidden)]
pub mod text;
#[doc(hidden)]
pub mod token;
#[doc(hidden)]
pub mod unix_socket;
#[doc(hidden)]
pub mod user_namespace;

use core::net::{IpAddr, Ipv4Addr, SocketAddr};

pub use connection::Error;
pub use events::EventStream;
pub use leader::Leader;
pub use leadership::{Leadership, Snapshot};
pub use lock::{Lock, LockOptions};

/// A node's default port, for both gossip (UDP) and HTTP (TCP).
pub const DEFAULT_PORT: u16 = 8770;

/// The default HTTP address of the node on this machine.
pub const LOCAL: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), DEFAULT_PORT);
