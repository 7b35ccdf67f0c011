//! The address helper: a virtual IP that follows the leader or a lock, for clients that only know a
//! fixed address.
//!
//! Hooks alone cannot move an address safely: after a crash, the old leader keeps the address while
//! the new leader also assigns it. So this process assigns the address with a kernel lifetime that
//! ends before the lease does, and refreshes it as the lease is renewed. Whichever process dies,
//! the address is gone before another machine can take over.
//!
//! Changing addresses requires privileges that the node does not have, so the helper is a separate,
//! minimal process. It manages only the address given on its command line:
//! `ringrift-address 10.0.0.100`. `ringrift-p2p` links this crate, and runs the helper when it is
//! invoked under that name. The library has no stable API, and its decoders are public only for
//! the fuzz target.
//!
//! | Module | Purpose |
//! |---|---|
//! | `process` | starts the helper, accepts connections, and decides when it exits |
//! | `protocol` | parses and prints requests and responses |
//! | `service` | serves requests, and decides when the address is assigned |
//! | `lifetime` | chooses the address's kernel lifetime |
//! | `alarm` | wakes this process on time, even after SIGSTOP |
//! | `announcer` | repeats the announcement while the address is held |
//! | `neighbors` | announces the address, and detects duplicates |
//! | `pace` | limits the rate of ARP packets |
//! | `frame` | encodes and decodes the frames for that |
//! | `interface` | finds the interface for the address |
//! | `netlink` | lists, adds and removes addresses, watches links, and looks up routes |
//! | `rtnetlink` | decodes the kernel's responses |

mod alarm;
mod announcer;
pub mod frame;
mod interface;
mod lifetime;
mod neighbors;
mod netlink;
mod pace;
mod process;
mod protocol;
pub mod rtnetlink;
mod service;

use std::ffi::OsString;
use std::process::ExitCode;

pub use lifetime::{EXPIRY_MARGIN, MIN_TIME_LEFT};
pub use netlink::LinkChanges;
pub use protocol::{Problem, Refusal, Request};

/// The name of the helper's program.
pub const PROGRAM: &str = "ringrift-address";

/// The argument, after the address, that makes the helper private to its parent process.
///
/// Its standard input must be a socket. The helper writes one line to it: a [`Refusal`], or an
/// empty one if it has started. It exits once that socket and all connections are closed.
pub const PRIVATE: &str = "--private";

/// Runs the helper. `arguments` does not include the program name.
pub fn main(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let arguments: Vec<OsString> = arguments.collect();
    let ip = arguments.first().and_then(|ip| ip.to_str()?.parse().ok());
    let result = match (ip, arguments.as_slice()) {
        (Some(ip), [_]) => process::run(ip),
        (Some(ip), [_, mode]) if mode == PRIVATE => process::run_private(ip),
        _ => {
            eprintln!(
                "Holds a virtual IP while the ringrift-p2p node on this machine is the leader.\n\n\
                 Usage: ringrift-address <IP>\n\n\
                 Run it as root, and set `address: <IP>` in the node's configuration."
            );
            return ExitCode::from(64);
        }
    };

    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
