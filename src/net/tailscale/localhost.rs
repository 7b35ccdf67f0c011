//! Detects whether connections from localhost may come from other machines.
//!
//! In userspace mode, `tailscaled` relays every connection from the tailnet to 127.0.0.1, whichever
//! address the node uses. A thread watches for that mode, so that no request has to wait for the
//! `tailscale` command. The verdict changes only on evidence: a daemon that does not respond, as
//! during its updates, leaves it as it is.

use core::net::IpAddr;
use core::sync::atomic::{AtomicBool, Ordering};
use core::time::Duration;
use std::sync::{Arc, mpsc};
use std::{io, thread};

use crate::config::in_tailscale_range;
use crate::config::local_addrs::machine_has;
use crate::config::shared_range::{is_tailscale_installed, tun_addresses};

/// Bounds the time for which a daemon that starts after the node goes unnoticed.
const INTERVAL: Duration = Duration::from_secs(5);

/// Once userspace mode is confirmed, noticing a change late is safe, and saves a process each time.
const USERSPACE_INTERVAL: Duration = Duration::from_secs(30);

/// How long startup waits for the first observation. A running daemon responds much sooner.
const STARTUP_TIMEOUT: Duration = Duration::from_millis(500);

/// How Tailscale delivers connections on this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// Through a network interface, which preserves their source address.
    Interface,
    /// From 127.0.0.1.
    Userspace,
    /// There is no evidence either way.
    Unknown,
}

/// Returns a flag that is set while localhost is shared with the tailnet. `own_ip` is the result of
/// [`own_address`](super::own_address). The thread ends once the flag has been dropped.
///
/// # Errors
/// Fails if the thread cannot be spawned.
pub fn watch(own_ip: Option<IpAddr>) -> io::Result<Arc<AtomicBool>> {
    // Without evidence, as next to Tailscale's container, a Tailscale address that is on no
    // interface suggests userspace mode.
    let is_shared = Arc::new(AtomicBool::new(own_ip.is_some_and(|ip| !machine_has(ip))));

    let flag = Arc::downgrade(&is_shared);
    let (observed, first_observation) = mpsc::sync_channel(1);
    thread::Builder::new().name("localhost".to_owned()).spawn(move || {
        while let Some(flag) = flag.upgrade() {
            let mode = detect_mode(own_ip);
            match mode {
                Mode::Interface => flag.store(false, Ordering::Relaxed),
                Mode::Userspace => flag.store(true, Ordering::Relaxed),
                Mode::Unknown => {}
            }
            // Only the first observation is awaited, so later sends may fail.
            let _ = observed.try_send(());
            thread::sleep(if mode == Mode::Userspace { USERSPACE_INTERVAL } else { INTERVAL });
        }
    })?;

    let _may_time_out = first_observation.recv_timeout(STARTUP_TIMEOUT);
    Ok(is_shared)
}

fn detect_mode(own_ip: Option<IpAddr>) -> Mode {
    let assigned_ip = own_ip.filter(|ip| machine_has(*ip));
    // Most machines need no process: they have either a tun device or no command.
    if assigned_ip.is_some_and(in_tailscale_range)
        || (own_ip.is_none() && !tun_addresses().is_empty())
    {
        return Mode::Interface;
    }

    if is_tailscale_installed()
        && let Some(status) = super::query_blocking(false)
        && let Some(has_interface) = status.has_interface
    {
        return if has_interface { Mode::Interface } else { Mode::Userspace };
    }

    // `tailscale_ip` may be outside Tailscale's ranges, and is then only weak evidence.
    if assigned_ip.is_some() { Mode::Interface } else { Mode::Unknown }
}
