//! Clients that follow the leader, the services that they reach, and a store that checks every
//! write.
//!
//! A service runs next to each node. For each connection, it asks its node once for the leader's
//! fencing token. Every line from the client then becomes a write with that token to a shared
//! store. The store rejects a token lower than one it has seen, and records when and where each
//! write arrived.

use core::time::Duration;
use std::fs;
use std::io::{BufRead as _, BufReader, ErrorKind, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use crate::http::Client;
use crate::net::Net;
use crate::watch::{Tenure, outside_leases, stale};
use crate::{NAMES, wait_for};

/// The interval between two writes of a client.
const WRITE_INTERVAL: Duration = Duration::from_millis(5);

/// The shared store that the services write to.
#[derive(Debug, Default)]
pub struct Store(Mutex<StoreState>);

#[derive(Debug, Default)]
struct StoreState {
    highest_token: u64,
    rejected_writes: usize,
    /// The time and node of each write.
    arrivals: Vec<(Instant, usize)>,
}

impl Store {
    /// Records a write, and returns whether it was accepted.
    fn write(&self, arrived_at: Instant, node: usize, token: u64) -> bool {
        let mut state = self.0.lock().expect("the lock is not poisoned");
        state.arrivals.push((arrived_at, node));
        if token < state.highest_token {
            state.rejected_writes += 1;
            return false;
        }
        state.highest_token = token;
        true
    }

    /// Asserts that no write arrived at a node after its successor began to lead, and that at most
    /// `in_flight` writes arrived outside a lease.
    #[track_caller]
    pub fn check(&self, tenures: &[Tenure], in_flight: usize) {
        let state = self.0.lock().expect("the lock is not poisoned");
        let (total, rejected_writes) = (state.arrivals.len(), state.rejected_writes);
        let outside = outside_leases(tenures, &state.arrivals);
        println!(
            "{total} writes: {rejected_writes} refused for a lower token, {} outside of a lease",
            outside.len()
        );
        let stale = stale(tenures, state.arrivals.iter().copied());
        assert!(stale.is_empty(), "{} of {total} writes were stale: {stale:?}", stale.len());
        assert!(outside.len() <= in_flight, "{} of {total}: {outside:?}", outside.len());
    }
}

/// Starts the service of `node`, which responds to each line with the node's name.
pub fn serve(
    net: &Arc<Net>,
    address: SocketAddr,
    node: usize,
    http: SocketAddr,
    store: &Arc<Store>,
) {
    let listener = net.within(|| TcpListener::bind(address)).expect("bind the port");
    let (net, store) = (Arc::clone(net), Arc::clone(store));
    thread::spawn(move || {
        net.enter();
        for stream in listener.incoming().flatten() {
            let store = Arc::clone(&store);
            // The new thread inherits this thread's namespace.
            thread::spawn(move || handle_connection(&stream, node, http, &store));
        }
    });
}

fn handle_connection(
    mut stream: &TcpStream,
    node: usize,
    http: SocketAddr,
    store: &Store,
) -> Option<()> {
    let token = token(http)?;
    let mut lines = BufReader::new(stream).lines();
    loop {
        let queued_before = run_queue_time();
        lines.next()?.ok()?;
        // Exclude scheduling delay: the line arrived when this thread became runnable.
        let arrived_at = Instant::now() - (run_queue_time() - queued_before);
        let reply = if store.write(arrived_at, node, token) { NAMES[node] } else { "refused" };
        writeln!(stream, "{reply}").ok()?;
    }
}

/// Returns the total time that this thread has been runnable but not running.
fn run_queue_time() -> Duration {
    let stats = fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    Duration::from_nanos(stats.split(' ').nth(1).and_then(|nanos| nanos.parse().ok()).unwrap_or(0))
}

/// Returns the node's fencing token if it is the leader.
fn token(http: SocketAddr) -> Option<u64> {
    let deadline = Instant::now() + Duration::from_secs(1);
    let response =
        Client::connect(http).ok()?.request("GET", "/leader", || Instant::now() > deadline);
    let response = response.ok().filter(|response| response.status == 200)?;
    response.header("x-leader-term")?.parse().ok()
}

/// Writes a line, and returns the node that responded.
pub fn write(client: &mut BufReader<TcpStream>) -> std::io::Result<usize> {
    writeln!(client.get_mut(), "write")?;
    let mut line = String::new();
    client.read_line(&mut line)?;
    let node = NAMES.iter().position(|name| *name == line.trim_end());
    node.ok_or_else(|| ErrorKind::UnexpectedEof.into())
}

/// Connects, with `timeout` for both connecting and reading.
pub fn open(address: SocketAddr, timeout: Duration) -> std::io::Result<BufReader<TcpStream>> {
    let stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    Ok(BufReader::new(stream))
}

/// Clients that write continuously, each from one machine to one address.
pub struct Clients {
    stop: Arc<AtomicBool>,
    clients: Vec<(Arc<LastWrite>, JoinHandle<()>)>,
}

/// The time and node of a client's latest write.
#[derive(Default)]
struct LastWrite(Mutex<Option<(Instant, usize)>>);

impl LastWrite {
    fn get(&self) -> MutexGuard<'_, Option<(Instant, usize)>> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

impl Clients {
    /// Starts one client for each pair of source namespace and destination address.
    pub fn start(
        routes: impl IntoIterator<Item = (Arc<Net>, SocketAddr)>,
        timeout: Duration,
    ) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let start = |(net, address): (Arc<Net>, SocketAddr)| {
            let (stop, last) = (Arc::clone(&stop), Arc::new(LastWrite::default()));
            let last_write = Arc::clone(&last);
            let run = move || {
                net.enter();
                while !stop.load(Ordering::Relaxed) {
                    let Ok(mut client) = open(address, timeout) else {
                        thread::sleep(2 * WRITE_INTERVAL);
                        continue;
                    };
                    while let Ok(node) = write(&mut client) {
                        *last_write.get() = Some((Instant::now(), node));
                        if stop.load(Ordering::Relaxed) {
                            break;
                        }
                        thread::sleep(WRITE_INTERVAL);
                    }
                }
            };
            (last, thread::spawn(run))
        };
        let clients = routes.into_iter().map(start).collect();
        Self { stop, clients }
    }

    #[expect(clippy::len_without_is_empty, reason = "there is always a client")]
    pub fn len(&self) -> usize {
        self.clients.len()
    }

    /// Returns the time and node of the latest write by `client`, if it happened after `since`.
    pub fn last_write(&self, client: usize, since: Instant) -> Option<(Instant, usize)> {
        self.clients[client].0.get().filter(|&(written_at, _)| written_at > since)
    }

    /// Waits until every client has completed another write.
    #[track_caller]
    pub fn wait_all(&self) {
        let since = Instant::now();
        let all_have_written =
            || (0..self.len()).all(|client| self.last_write(client, since).is_some());
        wait_for("a write from every client", || all_have_written().then_some(()));
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for (_, thread) in self.clients.drain(..) {
            assert!(thread.join().is_ok() || thread::panicking(), "a client panicked");
        }
    }
}
