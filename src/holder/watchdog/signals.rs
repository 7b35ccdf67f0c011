//! Receives signals without installing handlers, so that a command inherits the signal dispositions
//! that the `lock` subcommand started with.

use nix::sys::signal::{SigSet, SigmaskHow, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use rustix::process::Pid;
use std::io;
use tokio::io::unix::AsyncFd;
use tokio::signal::unix::SignalKind;

use super::terminations::Sender;
use super::tree;
use crate::process::signals::read_proc_sigset;

/// The signals that ask a process to terminate.
pub const TERMINATION: [Signal; 4] =
    [Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTERM];

/// A signal that has arrived.
#[derive(Clone, Copy, Debug)]
pub struct ReceivedSignal {
    pub signal: Signal,
    /// Whether the kernel sent it, as it does for Ctrl-C.
    pub from_kernel: bool,
    /// The process that sent it with `kill(2)`, unless that is outside this PID namespace.
    pub from_process: Option<Pid>,
}

impl ReceivedSignal {
    /// Returns whether it asks the process to terminate.
    #[must_use]
    pub fn is_termination(&self) -> bool {
        TERMINATION.contains(&self.signal)
    }

    /// Finds out whether it comes from the job under `watchdog`. Call this promptly, because the sender
    /// may be about to exit.
    #[must_use]
    pub fn identify_sender(&self, watchdog: Pid) -> Sender {
        let Some(pid) = self.from_process else { return Sender::Outside };
        match tree::descends_from(pid, watchdog) {
            Some(true) => Sender::Job,
            Some(false) => Sender::Outside,
            None => Sender::Exited(pid.as_raw_pid()),
        }
    }
}

/// A queue of blocked signals, which always includes SIGCHLD.
#[derive(Debug)]
pub struct SignalQueue {
    queue: AsyncFd<SignalFd>,
    blocked: Vec<i32>,
}

impl SignalQueue {
    /// Blocks and queues those of `signals` that are not ignored. Call this before starting any
    /// thread.
    ///
    /// # Errors
    /// The signal descriptor cannot be created.
    pub fn new(signals: &[Signal]) -> io::Result<Self> {
        // If SIGCHLD is inherited as ignored, the kernel discards exit statuses. Like flock(1),
        // undo that.
        drop(tokio::signal::unix::signal(SignalKind::child())?);

        let ignored = read_proc_sigset("self", "SigIgn");
        let mut set: SigSet =
            signals.iter().copied().filter(|&signal| !ignored.contains(signal)).collect();
        set.add(Signal::SIGCHLD);
        let before = set.thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
        let added = set.iter().filter(|&signal| !before.contains(signal));

        let queue = SignalFd::with_flags(&set, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?;
        #[expect(
            deprecated,
            reason = "the replacement is unsafe, and SignalFd owns its descriptor"
        )]
        let queue = AsyncFd::new(queue)?;
        Ok(Self { queue, blocked: added.map(|signal| signal as i32).collect() })
    }

    /// Returns the signals that [`SignalQueue::new`] added to the mask.
    #[must_use]
    pub fn blocked(&self) -> &[i32] {
        &self.blocked
    }

    /// Waits until a signal may have arrived. The caller must then [`drain`](Self::drain) the
    /// queue.
    pub async fn wait(&self) {
        if let Ok(mut ready) = self.queue.readable().await {
            ready.clear_ready();
        }
    }

    /// Takes all pending signals.
    #[must_use]
    pub fn drain(&self) -> Vec<ReceivedSignal> {
        let mut received = Vec::new();
        while let Ok(Some(info)) = self.queue.get_ref().read_signal() {
            if let Ok(signal) = Signal::try_from(info.ssi_signo.cast_signed()) {
                let from_kernel = info.ssi_code == nix::libc::SI_KERNEL;
                // The sender of any other kind of signal can state a PID of its choice.
                let from_process = match info.ssi_code {
                    nix::libc::SI_USER => Pid::from_raw(info.ssi_pid.cast_signed()),
                    _ => None,
                };
                received.push(ReceivedSignal { signal, from_kernel, from_process });
            }
        }
        received
    }
}
