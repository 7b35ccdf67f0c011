//! Serves a client's requests, and keeps the virtual IP assigned for as long as its lease allows.
//!
//! See [`Request`] for the requests.
//!
//! Invariants:
//! 1. The address is assigned only while the connection that holds it is open, and never past that
//!    connection's deadline.
//! 2. This process removes the address on time, even after SIGSTOP: see [`Alarm`].
//! 3. The kernel removes it on time if this process is dead or frozen: see [`Lifetime`].
//! 4. After `release`, no earlier connection can bring the address back. This matters because a
//!    `hold` on an earlier connection may still be unread when another machine has taken over.
//! 5. The address is never taken from another host. When a lease starts, the previous one has
//!    expired, so no host should have it.
//! 6. The address is assigned only while its link has a carrier. Losing the carrier ends the hold,
//!    so the next `hold` that succeeds probes and announces again.

use core::net::IpAddr;
use core::time::Duration;
use std::io::{self, BufRead as _, BufReader, ErrorKind, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::alarm::{Alarm, now, wait_readable};
use crate::announcer::Announcer;
use crate::interface::{Interface, no_interface};
use crate::lifetime::Lifetime;
use crate::neighbors::{ATTEMPTS, Duplicate, Neighbors};
use crate::netlink::{self, LinkChanges};
use crate::protocol::{Refusal, Request};

/// No lease is longer than this. A later deadline means that the client uses a different clock.
const MAX_LEASE: Duration = Duration::from_secs(3_600);

/// The maximum age of a `check` request for which the client can still be waiting.
const MAX_REQUEST_AGE: Duration = Duration::from_secs(2);

/// How long an [`UnusedProbe`] stays valid. The client retries with its next renewal.
const MAX_PROBE_AGE: Duration = Duration::from_secs(1);

/// The state shared by all connections. The address is changed and announced only under its lock.
#[derive(Default)]
struct State {
    holder: Option<Holder>,
    /// The highest ID of a connection that has sent `release`.
    last_release_id: u64,
    /// Another host that had the address at a time when only this machine was entitled to it.
    duplicate: Option<Duplicate>,
    /// Before the address was assigned, its interface had another in the same subnet.
    had_subnet: bool,
    unused_probe: Option<UnusedProbe>,
}

/// A probe that found no duplicate, but ended too close to the deadline for an assignment.
///
/// The retry relies on it, because the rate limit on ARP would delay another probe just as long.
struct UnusedProbe {
    interface: Interface,
    ended_at: Duration,
}

/// The connection that holds the address.
struct Holder {
    id: u64,
    deadline: Duration,
}

impl State {
    fn is_held_by(&self, id: u64) -> bool {
        self.holder.as_ref().is_some_and(|holder| holder.id == id && now() < holder.deadline)
    }
}

#[derive(Clone, Default)]
pub(crate) struct SharedState(Arc<Mutex<State>>);

impl SharedState {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes the address, and keeps every connection from adding it again.
    pub(crate) fn close(&self, ip: IpAddr) -> io::Result<()> {
        let mut state = self.lock();
        state.last_release_id = u64::MAX;
        state.holder.take().map_or(Ok(()), |_| netlink::remove_virtual(ip))
    }
}

/// A connection from a client.
pub(crate) struct Connection {
    ip: IpAddr,
    id: u64,
    state: SharedState,
    held: Option<Hold>,
}

/// The resources of a connection that holds the address.
struct Hold {
    interface: Interface,
    lifetime: Lifetime,
    alarm: Alarm,
    link_changes: LinkChanges,
    announcer: Option<Announcer>,
}

impl Connection {
    /// Creates a connection. Later connections must have higher IDs.
    pub(crate) fn new(ip: IpAddr, id: u64, state: &SharedState) -> Self {
        Self { ip, id, state: state.clone(), held: None }
    }

    /// Serves requests until the client closes `stream`.
    pub(crate) fn serve(mut self, stream: &UnixStream) -> io::Result<()> {
        stream.set_nonblocking(true)?;
        let mut lines = BufReader::new(stream);
        let mut responses = stream;
        let mut line = String::new();

        loop {
            match lines.read_line(&mut line) {
                Ok(0) => return Ok(()),
                Ok(_) => {
                    let error = self.handle_request(&line).err().map(|error| error.to_string());
                    line.clear();
                    writeln!(responses, "{}", error.unwrap_or_default())?;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.wait(stream)?,
                Err(error) => return Err(error),
            }

            if let Err(error) = self.renew() {
                eprintln!("cannot keep {}: {error}", self.ip);
            }
        }
    }

    /// Waits for a request, for the next timer, or for a link to change.
    fn wait(&mut self, stream: &UnixStream) -> io::Result<()> {
        let Some(held) = &self.held else {
            return wait_readable([stream.as_fd()], None).map(drop);
        };

        held.alarm.set(held.lifetime.next_check(now()))?;
        let fds = [stream.as_fd(), held.alarm.as_fd(), held.link_changes.as_fd()];
        if let [_, _, true] = wait_readable(fds, None)? {
            held.link_changes.clear();
            match self.usable_interface() {
                Ok(interface) if interface == held.interface => return Ok(()),
                Ok(interface) => eprintln!("{} has changed", interface.name),
                Err(error) => eprintln!("cannot keep {}: {error}", self.ip),
            }
            self.end_hold();
        }
        Ok(())
    }

    fn handle_request(&mut self, line: &str) -> io::Result<()> {
        match Request::parse(line).ok_or(Refusal::UnknownRequest)? {
            Request::Hold(deadline) => self.hold(deadline),
            Request::Check(sent_at) => {
                let now = now();
                if sent_at > now || now > sent_at + MAX_REQUEST_AGE {
                    return Err(clock_mismatch());
                }
                self.check()
            }
            Request::Reach => self.reach(),
            Request::Release => {
                let mut state = self.state.lock();
                state.last_release_id = state.last_release_id.max(self.id);
                state.unused_probe = None;
                if state.holder.take_if(|holder| holder.id < self.id).is_some() {
                    netlink::remove_virtual(self.ip)?;
                    eprintln!("released {}", self.ip);
                }
                Ok(())
            }
        }
    }

    /// Checks whether this machine could hold the address.
    fn check(&self) -> io::Result<()> {
        let interface = self.usable_interface()?;
        // Probe only if a duplicate was seen. An unconditional probe would mistake the current
        // holder for one.
        let Some(duplicate) = self.state.lock().duplicate else { return Ok(()) };
        // If the same host has since been granted the address, its hold ID has changed.
        if Neighbors::open(self.ip, &interface)?.find_duplicate(ATTEMPTS)? == Some(duplicate) {
            return Err(duplicate_error(self.ip, duplicate));
        }
        self.state.lock().duplicate.take_if(|current| *current == duplicate);
        Ok(())
    }

    /// Checks that another host answers for the address. The result is not recorded, because that
    /// host is expected to be the rightful holder.
    fn reach(&self) -> io::Result<()> {
        let gets_reply = Neighbors::open(self.ip, &self.usable_interface()?)?.gets_reply()?;
        if gets_reply { Ok(()) } else { Err(Refusal::NoReply.into()) }
    }

    /// Returns the interface for the address, unless something else has assigned the address.
    fn usable_interface(&self) -> io::Result<Interface> {
        let ip = self.ip;
        let addresses = netlink::addresses(ip)?;
        if addresses.iter().any(|own| own.ip == ip && !own.is_virtual()) {
            return Err(Refusal::AlreadyAssigned(ip).into());
        }

        let interface = Interface::for_address(ip, &addresses)?;
        // While the address is assigned, its local route hides whether the route to its subnet still
        // exists. That route goes with the machine's own address.
        let has_subnet =
            addresses.iter().any(|own| own.interface == interface.index && own.is_neighbor(ip));

        let mut state = self.state.lock();
        if !addresses.iter().any(|own| own.ip == ip) {
            state.had_subnet = has_subnet;
        } else if state.had_subnet && !has_subnet {
            return Err(no_interface(ip));
        }
        Ok(interface)
    }

    /// Keeps the address assigned until `deadline`, and no longer.
    fn hold(&mut self, deadline: Duration) -> io::Result<()> {
        if deadline > now() + MAX_LEASE {
            return Err(clock_mismatch());
        }

        let shared = self.state.clone();
        let mut state = shared.lock();
        self.ensure_not_released(&state)?;
        let Some(held) = self.held.as_mut().filter(|_| state.is_held_by(self.id)) else {
            drop(state);
            self.end_hold();
            return self.assign(deadline).inspect_err(|_| self.end_hold());
        };

        held.set_deadline(deadline)?;
        state.holder = Some(Holder { id: self.id, deadline });
        drop(state);
        self.renew()
    }

    /// Fails if a later connection has released the address (invariant 4).
    fn ensure_not_released(&self, state: &State) -> io::Result<()> {
        if state.last_release_id > self.id {
            return Err(io::Error::other("the address has since been released"));
        }
        Ok(())
    }

    /// Probes for a duplicate, and then adds and announces the address.
    fn assign(&mut self, deadline: Duration) -> io::Result<()> {
        let ip = self.ip;
        // Subscribe first, so that no change after the lookup is missed.
        let link_changes = LinkChanges::subscribe()?;
        let interface = self.usable_interface()?;
        let neighbors = Neighbors::open(ip, &interface)?;

        let unused_probe = self.state.lock().unused_probe.take();
        let (duplicate, ended_at) = match unused_probe {
            Some(probe)
                if probe.interface == interface && now() < probe.ended_at + MAX_PROBE_AGE =>
            {
                (None, probe.ended_at)
            }
            _ => (neighbors.find_duplicate(ATTEMPTS)?, now()),
        };

        // The carrier may have been lost while probing.
        if self.usable_interface()? != interface {
            return Err(io::Error::other(format!("{} has changed", interface.name)));
        }

        let (lifetime, alarm) = (Lifetime::default(), Alarm::new()?);
        let mut held = Hold { interface, lifetime, alarm, link_changes, announcer: None };
        held.set_deadline(deadline)?;

        // Hold the lock until the address is announced, so that a release waits for the whole
        // operation.
        let mut state = self.state.lock();
        // If the lease has ended in the meantime, the probe may have found the rightful holder.
        self.ensure_not_released(&state)?;
        if held.lifetime.due(now()).is_none_or(|seconds| seconds == 0) {
            // After the deadline, another machine may be granted the address at any moment.
            if duplicate.is_none() && now() < deadline {
                state.unused_probe = Some(UnusedProbe { interface: held.interface, ended_at });
            }
            return Err(Refusal::Expiring.into());
        }

        state.duplicate = duplicate;
        if let Some(duplicate) = duplicate {
            return Err(duplicate_error(ip, duplicate));
        }

        state.holder = Some(Holder { id: self.id, deadline });
        held.update_lifetime(ip)?;
        announce(ip, &neighbors);
        drop(state);
        eprintln!("assigned {ip} to {}", held.interface.name);

        let (id, state) = (self.id, self.state.clone());
        held.announcer = Some(Announcer::start(neighbors, move |neighbors, duplicate| {
            let mut state = state.lock();
            if !state.is_held_by(id) {
                return;
            }

            state.duplicate = duplicate;
            match duplicate {
                // An announcement would divert that host's clients.
                Some(duplicate) => eprintln!("{}", duplicate_error(ip, duplicate)),
                None => announce(ip, neighbors),
            }
        })?);

        self.held = Some(held);
        Ok(())
    }

    /// Refreshes the kernel lifetime if that is due. Ends the hold at its deadline, or on failure.
    fn renew(&mut self) -> io::Result<()> {
        let Some(held) = &mut self.held else { return Ok(()) };
        let state = self.state.lock();
        let result = state.is_held_by(self.id).then(|| held.update_lifetime(self.ip));
        drop(state);
        if !matches!(result, Some(Ok(()))) {
            self.end_hold();
        }
        result.unwrap_or_else(|| Err(Refusal::Expired.into()))
    }

    /// Removes the address, unless another connection already holds it.
    fn end_hold(&mut self) {
        let mut state = self.state.lock();
        if state.holder.take_if(|holder| holder.id == self.id).is_some() {
            match netlink::remove_virtual(self.ip) {
                Ok(()) => eprintln!("removed {}", self.ip),
                Err(error) => eprintln!("cannot remove {}, leaving it to expire: {error}", self.ip),
            }
        }
        self.held = None;
    }
}

/// Removes the address when the connection closes, because the client has given it up or has died.
impl Drop for Connection {
    fn drop(&mut self) {
        self.end_hold();
    }
}

impl Hold {
    fn set_deadline(&mut self, deadline: Duration) -> io::Result<()> {
        self.lifetime.deadline = deadline;
        self.alarm.wake_process_at(deadline)
    }

    /// Sets the kernel lifetime if that is due. After an error, the address must be removed.
    fn update_lifetime(&mut self, ip: IpAddr) -> io::Result<()> {
        let mut due = self.lifetime.due(now());
        while let Some(seconds) = due {
            if seconds == 0 {
                return Err(Refusal::Expiring.into());
            }
            netlink::add(ip, self.interface.index, seconds)?;
            // This process may have been paused since it read the clock, so that the lifetime ends
            // too late and has to be shortened.
            let now = now();
            self.lifetime.record(now, seconds);
            due = self.lifetime.due(now);
        }
        Ok(())
    }
}

fn announce(ip: IpAddr, neighbors: &Neighbors) {
    if let Err(error) = neighbors.announce() {
        eprintln!("cannot announce {ip}: {error}");
    }
}

fn clock_mismatch() -> io::Error {
    io::Error::other(
        "the node and ringrift-address use different clocks: run both in the same time namespace",
    )
}

fn duplicate_error(ip: IpAddr, Duplicate { mac, .. }: Duplicate) -> io::Error {
    let details = format!(", with MAC address {mac}: choose a free address");
    Refusal::Duplicate { ip, details }.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Invariant 4: after being frozen, this process can read a stale `hold` when another node is
    /// already leader.
    #[test]
    fn stale_hold_is_rejected_after_release() {
        let state = SharedState::default();
        let connection = |id| Connection::new(IpAddr::from([127, 0, 0, 99]), id, &state);
        let (mut earlier_connection, mut later_connection) = (connection(1), connection(2));
        later_connection.handle_request("release\n").expect("there is nothing to remove");
        let until = now() + Duration::from_secs(10);
        let error =
            earlier_connection.handle_request(&format!("hold {}\n", until.as_nanos())).unwrap_err();
        assert!(error.to_string().contains("released"), "{error}");
    }
}
