//! A client that keeps requesting a web page, and records when it gets none.

use core::ops::Range;
use core::time::Duration;
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Instant;

use crate::net::Net;

/// The time between two requests, and therefore the resolution of the outages.
pub const INTERVAL: Duration = Duration::from_millis(50);

const RESPONSE_TIMEOUT: Duration = Duration::from_millis(250);

#[derive(Default)]
struct State {
    outages: Vec<Range<Instant>>,
    failing_since: Option<Instant>,
    has_succeeded: bool,
}

/// A running client, which stops on drop.
pub struct Probe(Arc<Mutex<State>>);

impl Probe {
    /// Starts requesting `http://address/` from `net`, on a new connection each time.
    pub fn start(net: &Net, address: Ipv4Addr) -> Self {
        let probe = Self(Arc::default());
        let state = Arc::downgrade(&probe.0);
        let run = move || {
            while let Some(state) = state.upgrade() {
                let started_at = Instant::now();
                let is_served = request(address).unwrap_or(false);
                Self(state).record(started_at, is_served);
                thread::sleep(INTERVAL.saturating_sub(started_at.elapsed()));
            }
        };
        // A thread inherits the namespace of the one that spawns it.
        net.within(|| thread::spawn(run));
        probe
    }

    /// Returns whether the latest request succeeded.
    pub fn is_served(&self) -> bool {
        let state = self.state();
        state.has_succeeded && state.failing_since.is_none()
    }

    /// Returns the periods from a failed request to the next response. One that continues ends now.
    pub fn outages(&self) -> Vec<Range<Instant>> {
        let state = self.state();
        let current = state.failing_since.map(|since| since..Instant::now());
        state.outages.iter().cloned().chain(current).collect()
    }

    fn record(&self, started_at: Instant, is_served: bool) {
        let mut state = self.state();
        state.has_succeeded |= is_served;
        if !is_served {
            state.failing_since.get_or_insert(started_at);
        } else if let Some(since) = state.failing_since.take() {
            state.outages.push(since..Instant::now());
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("the client has not panicked")
    }
}

/// Returns whether the server at `address` responds with status 200.
pub fn request(address: Ipv4Addr) -> io::Result<bool> {
    let mut stream = TcpStream::connect_timeout(&SocketAddr::from((address, 80)), INTERVAL)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response)?;
    Ok(response.starts_with(b"HTTP/1.1 200"))
}
