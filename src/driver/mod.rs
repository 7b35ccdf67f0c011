//! The event loop, which performs all I/O around the sans-I/O protocol.
//!
//! A single loop owns the node (`ringrift_proto::node`). It waits for a datagram, a deadline or a
//! completed write, feeds that to the node, and executes the node's outputs.
//!
//! | file | purpose |
//! |---|---|
//! | `start.rs` | binds ports, opens the vote store, spawns threads and enters the loop |
//! | `engine/` | feeds inputs to the node and executes its outputs |
//! | `history.rs` | keeps this node's history in a file |
//! | `key_reload.rs` | loads the gossip keys at startup and on request |
//! | `network_watch.rs` | reports changes of this machine's addresses and routes |
//! | `original.rs` | keeps a clone of a machine from starting beside the original |
//! | `predecessor.rs` | waits at startup for a previous process that is still stopping |
//! | `receive.rs` | reads incoming datagrams, those from voters first |
//! | `shadow.rs` | compares a node of `run --shadow` with the Python orchestrator |
//! | `summary/` | compiles or fetches the state of the work in the whole cluster |
//!
//! # Invariants
//!
//! 1. Nothing in the loop blocks. The disk, the resolver, hooks and HTTP run on their own threads,
//!    and communicate through queues.
//! 2. Each iteration (a *turn*) is bounded: it handles due deadlines first, then a limited number
//!    of inputs of each kind. A flood of one kind delays the others by at most one turn.
//! 3. A stopping node exits within a second, even if its disk hangs. A planned shutdown adds the
//!    grace period of any leader work that is running.
//! 4. A violated invariant terminates the process immediately, with exit status 70.

pub mod engine;
mod history;
pub mod key_reload;
mod network_watch;
pub mod original;
mod predecessor;
pub mod receive;
mod shadow;
pub mod start;
pub mod summary;

use core::net::SocketAddr;
use ringrift_proto::node::{Command, Input, Reply};
use ringrift_wire::NodeId;
use std::io;
use std::sync::Arc;
use tokio::signal::unix::Signal;
use tokio::sync::{mpsc, oneshot};
use tracing::{info, warn};

use crate::http::LockCall;
use crate::net::encryption::PlaintextPolicy;
use crate::net::encryption::keyring::{Keyring, KeyringError};
use crate::net::transport::PeerTransport;
use crate::net::{bind_addr, ports};
use crate::store::disk_probe::DiskProbeResult;
use crate::store::worker::WriteResult;
use crate::system::clock::{Clock, Timer, sleep_duration};
use crate::system::systemd;
use crate::work::RunnerReport;
use crate::{store, work::supervisor};
use engine::{Engine, Protocol};
use predecessor::StopAnnouncement;
use receive::Receiver;

/// Maximum number of completed writes handled per turn.
const WRITES_PER_TURN: usize = 64;

/// Maximum number of commands handled per turn. Lock calls and resolved names each have the same
/// limit.
const COMMANDS_PER_TURN: usize = 16;

/// A fatal error that stops a node.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A port cannot be bound.
    #[error(
        "{0}; stop the process that uses it, or set a different `port` for this node under `hosts`"
    )]
    Bind(#[from] ports::BindError),
    /// This machine does not have the bind address.
    #[error("{0}")]
    BindAddr(bind_addr::BindAddrUnavailable),
    /// The gossip socket or another operating system resource is unusable.
    #[error("system error: {0}")]
    Descriptor(#[from] io::Error),
    /// The vote store is unusable.
    #[error(transparent)]
    Store(#[from] store::StoreError),
    /// The key ring is unusable.
    #[error("{0}")]
    Keyring(KeyringError),
    /// The voters have accepted another live process with this node's name.
    #[error(
        "the name {name} is in use by another live process at {address}; stop that process, or \
         give this node a different name"
    )]
    NameTaken { name: NodeId, address: SocketAddr },
    /// This machine is a clone. The node must not be restarted automatically, because it would then
    /// start during the original's next restart.
    #[error(transparent)]
    Clone(#[from] original::OriginalIsRunning),
    /// A bug in this program.
    #[error("internal invariant violated, please report this bug: {0}")]
    Invariant(String),
}

/// The event loop's inputs, other than its sockets and its timer.
pub struct Sources {
    /// Completed writes to the vote store.
    pub writes: mpsc::Receiver<WriteResult>,
    /// Whether each write of the lock table succeeded.
    pub table_writes: mpsc::Receiver<bool>,
    pub commands: mpsc::Receiver<(Command, oneshot::Sender<Reply>)>,
    pub lock_calls: mpsc::Receiver<LockCall>,
    /// Resolved addresses of peers that are configured by host name.
    pub resolved: mpsc::Receiver<(NodeId, Vec<SocketAddr>)>,
    /// Changes of this machine's addresses and routes.
    pub network_changes: mpsc::Receiver<Input>,
    /// Reloaded key rings.
    pub keyrings: mpsc::Receiver<(Arc<Keyring>, PlaintextPolicy)>,
    /// SIGTERM and SIGINT.
    pub stop_signals: [Signal; 2],
    /// The socket to the supervisor, which closes when the supervisor dies. `None` after that.
    pub supervisor: Option<tokio::net::UnixStream>,
    pub disk_probes: mpsc::Receiver<DiskProbeResult>,
    /// Reports from the runner thread, or `None` if the node has no hooks, command or virtual IP.
    pub runner: Option<mpsc::UnboundedReceiver<RunnerReport>>,
    /// The service manager, whose watchdog the loop feeds.
    pub service_manager: systemd::ServiceManager,
    pub stop_announcement: StopAnnouncement,
}

/// The reason why the loop woke up.
enum Wakeup {
    Deadline,
    Datagram,
    Written(WriteResult),
    TableWritten(bool),
    DiskProbed(DiskProbeResult),
    LockCall(LockCall),
    Command((Command, oneshot::Sender<Reply>)),
    NetworkChanged(Input),
    Resolved((NodeId, Vec<SocketAddr>)),
    Stop,
    KeysReloaded((Arc<Keyring>, PlaintextPolicy)),
    SupervisorGone,
    Runner(RunnerReport),
    Failed(Error),
}

/// Runs the event loop until the node has stopped. Returns the exit status of the `exec` command,
/// if its exit is what stopped the node.
///
/// # Errors
/// See [`Error`].
pub async fn run_loop<M: Protocol, C: Clock + Copy>(
    mut engine: Engine<M, PeerTransport, C>,
    mut receiver: Receiver,
    clock: C,
    mut sources: Sources,
) -> Result<Option<u8>, Error> {
    let timer = Timer::new()?;
    let mut batch = Vec::with_capacity(receive::MAX_PER_TURN);
    loop {
        engine.tick();
        if let Some(error) = engine.take_error() {
            return Err(error);
        }
        if engine.is_finished() {
            engine.withdraw_crash_release();
            return Ok(engine.exit_code());
        }

        let now = clock.now();
        let status = engine.published_status();
        if let Some(report) = engine.socket().observe(now, &status) {
            engine.on_paths(report);
        }
        receiver.tick(now, &status);
        sources.service_manager.tick(now, &status);
        drop(status);

        let deadlines = [engine.next_deadline(), sources.service_manager.next_deadline()];
        let sleep = sleep_duration(now, deadlines.into_iter().flatten().min());
        let wakeup = wait(&timer, sleep, &receiver, &mut sources).await;

        // Handle deadlines that passed while the process was not running before any input that
        // arrived meanwhile.
        engine.tick();
        match wakeup {
            Wakeup::Deadline | Wakeup::Datagram => {}
            Wakeup::Written(result) => engine.on_written(result),
            Wakeup::TableWritten(succeeded) => engine.on_table_written(succeeded),
            Wakeup::LockCall(call) => engine.on_lock_call(call),
            Wakeup::DiskProbed(result) => engine.on_disk_probed(result),
            Wakeup::Command((command, reply)) => engine.on_command(command, Some(reply)),
            Wakeup::Resolved(resolved) => on_resolved(&mut engine, &mut receiver, resolved),
            Wakeup::NetworkChanged(change) => engine.on_network_change(change),
            Wakeup::Stop => {
                info!("stopping");
                begin_stop(&mut engine, &mut sources);
            }
            Wakeup::KeysReloaded((keyring, plaintext)) => engine.replace_keys(keyring, plaintext),
            Wakeup::SupervisorGone => {
                warn!("supervisor died; stopping");
                sources.supervisor = None;
                begin_stop(&mut engine, &mut sources);
            }
            Wakeup::Runner(report) => engine.on_runner_report(report),
            Wakeup::Failed(error) => return Err(error),
        }
        handle_queued(&mut engine, &mut receiver, &mut sources);

        let has_more = receiver.receive(&mut engine, clock.now(), &mut batch);
        engine.on_datagrams(&mut batch);
        if has_more || !sources.lock_calls.is_empty() {
            // Under a flood the socket is always readable, so yield to let the runtime poll timers
            // and signals.
            tokio::task::yield_now().await;
        }
    }
}

fn begin_stop<M: Protocol, C: Clock>(
    engine: &mut Engine<M, PeerTransport, C>,
    sources: &mut Sources,
) {
    sources.service_manager.stopping(engine.stop_timeout());
    sources.stop_announcement.publish();
    engine.stop();
}

/// Handles one turn's share of each queue, without waiting.
fn handle_queued<M: Protocol, C: Clock>(
    engine: &mut Engine<M, PeerTransport, C>,
    receiver: &mut Receiver,
    sources: &mut Sources,
) {
    for result in take(&mut sources.writes, WRITES_PER_TURN) {
        engine.on_written(result);
    }
    for (command, reply) in take(&mut sources.commands, COMMANDS_PER_TURN) {
        engine.on_command(command, Some(reply));
    }
    for call in take(&mut sources.lock_calls, COMMANDS_PER_TURN) {
        engine.on_lock_call(call);
    }
    for resolved in take(&mut sources.resolved, COMMANDS_PER_TURN) {
        on_resolved(engine, receiver, resolved);
    }
}

/// Waits for the next event. If several are ready, returns the most urgent.
async fn wait(
    timer: &Timer,
    sleep: core::time::Duration,
    receiver: &Receiver,
    sources: &mut Sources,
) -> Wakeup {
    let Sources { stop_signals: [terminate, interrupt], supervisor, runner, .. } = sources;

    tokio::select! {
        biased;
        _ = terminate.recv() => Wakeup::Stop,
        _ = interrupt.recv() => Wakeup::Stop,
        () = or_never(supervisor.as_ref().map(supervisor::wait_closed)) => Wakeup::SupervisorGone,
        result = timer.sleep(sleep) => match result {
            Ok(()) => Wakeup::Deadline,
            Err(error) => Wakeup::Failed(Error::Descriptor(error)),
        },
        report = or_never(runner.as_mut().map(mpsc::UnboundedReceiver::recv)) => match report {
            Some(report) => Wakeup::Runner(report),
            None => thread_exited("work"),
        },
        result = sources.disk_probes.recv() => match result {
            Some(result) => Wakeup::DiskProbed(result),
            None => thread_exited("disk probe"),
        },
        result = sources.writes.recv() => match result {
            Some(result) => Wakeup::Written(result),
            None => thread_exited("storage"),
        },
        succeeded = sources.table_writes.recv() => match succeeded {
            Some(succeeded) => Wakeup::TableWritten(succeeded),
            None => thread_exited("lock table"),
        },
        command = sources.commands.recv() => match command {
            Some(command) => Wakeup::Command(command),
            None => thread_exited("HTTP"),
        },
        Some(resolved) = sources.resolved.recv() => Wakeup::Resolved(resolved),
        Some(change) = sources.network_changes.recv() => Wakeup::NetworkChanged(change),
        Some(keys) = sources.keyrings.recv() => Wakeup::KeysReloaded(keys),
        Some(call) = sources.lock_calls.recv() => Wakeup::LockCall(call),
        ready = receiver.readable() => match ready {
            Ok(()) => Wakeup::Datagram,
            Err(error) => Wakeup::Failed(Error::Descriptor(error)),
        },
    }
}

fn thread_exited(name: &str) -> Wakeup {
    Wakeup::Failed(Error::Invariant(format!("the {name} thread exited")))
}

/// Awaits `future`, or never completes if it is `None`.
async fn or_never<F: Future>(future: Option<F>) -> F::Output {
    match future {
        Some(future) => future.await,
        None => core::future::pending().await,
    }
}

fn on_resolved<M: Protocol, C: Clock>(
    engine: &mut Engine<M, PeerTransport, C>,
    receiver: &mut Receiver,
    (peer, addresses): (NodeId, Vec<SocketAddr>),
) {
    receiver.on_resolved(peer, &addresses);
    engine.on_resolved(peer, addresses);
}

/// Takes up to `limit` items from a queue without waiting.
fn take<T>(queue: &mut mpsc::Receiver<T>, limit: usize) -> impl Iterator<Item = T> {
    core::iter::from_fn(|| queue.try_recv().ok()).take(limit)
}
