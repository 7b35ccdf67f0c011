//! The server: its two threads, and the path of a request from a listener to its handler.
//!
//! `accept` gives each `socket` a slot in `connections` and assigns it to a thread. `dispatch` then
//! serves a client's requests within the `limits`, and `forwarded` those of another node. Handlers
//! see the connection through `client`, and share what is in `state`.

mod accept;
pub(super) mod client;
pub(super) mod connections;
mod dispatch;
mod forwarded;
pub(super) mod limits;
pub(super) mod socket;
pub(super) mod state;

use core::net::SocketAddr;
use std::sync::Arc;
use std::{io, net, thread};
use tokio::net::{TcpListener, UnixListener};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;

use super::feed::EventReceiver;
use super::shared::Shared;
use accept::{Acceptor, accept_unix};
use connections::Connections;
use limits::Limits;
use socket::Listeners;
use state::Server;

/// A handle to a running server. Dropping it stops the server.
#[derive(Debug)]
pub struct Handle {
    addresses: Vec<SocketAddr>,
    /// Stopped in this order.
    _threads: Vec<RuntimeThread>,
}

/// A thread that drives a runtime. Dropping it stops the thread and cancels unfinished tasks.
#[derive(Debug)]
struct RuntimeThread {
    stop: Option<oneshot::Sender<()>>,
    thread: Option<thread::JoinHandle<()>>,
}

impl RuntimeThread {
    fn start(name: &str, runtime: Runtime) -> io::Result<Self> {
        let (stop, stopped) = oneshot::channel::<()>();
        let thread = thread::Builder::new().name(name.to_owned()).spawn(move || {
            // Returns when the sender is dropped.
            let _ = runtime.block_on(stopped);
            runtime.shutdown_background();
        })?;
        Ok(Self { stop: Some(stop), thread: Some(thread) })
    }
}

impl Handle {
    /// Returns the local addresses of the TCP listeners.
    #[must_use]
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }
}

impl Drop for RuntimeThread {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            // A panic was already reported by the thread itself.
            let _ = thread.join();
        }
    }
}

/// Starts serving the listeners on dedicated threads.
///
/// # Errors
/// Fails if a runtime or thread cannot be started, or if a listener is unusable.
pub fn spawn(
    listeners: impl Into<Listeners>,
    shared: Shared,
    events: EventReceiver,
    limits: Limits,
) -> io::Result<Handle> {
    let Listeners { tcp: listeners, unix } = listeners.into();
    let accept_runtime = new_runtime()?;
    let worker = new_runtime()?;
    let addresses = listeners.iter().map(net::TcpListener::local_addr).collect::<Result<_, _>>()?;
    let server = Arc::new(Server::new(shared, &events, limits)?);
    worker.spawn(Arc::clone(&server).log_events(events));

    let enter_guard = accept_runtime.enter();
    for listener in listeners {
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        let acceptor = Acceptor { server: Arc::clone(&server), worker: worker.handle().clone() };
        accept_runtime.spawn(acceptor.run(listener));
    }
    drop(enter_guard);

    let enter_guard = worker.enter();
    let unix_slots = Arc::new(Connections::new(limits.unix_connections));
    for listener in unix {
        listener.set_nonblocking(true)?;
        let listener = UnixListener::from_std(listener)?;
        worker.spawn(accept_unix(listener, Arc::clone(&unix_slots), Arc::clone(&server)));
    }
    drop(enter_guard);

    // The accept thread stops first.
    let threads = vec![
        RuntimeThread::start("http-accept", accept_runtime)?,
        RuntimeThread::start("http", worker)?,
    ];
    Ok(Handle { addresses, _threads: threads })
}

fn new_runtime() -> io::Result<Runtime> {
    // With `global_queue_interval(1)`, an event from the protocol loop is seen before a request
    // that arrived after it.
    Builder::new_current_thread().enable_all().global_queue_interval(1).build()
}

#[cfg(test)]
mod tests;
