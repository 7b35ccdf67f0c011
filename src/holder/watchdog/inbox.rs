//! The watchdog's end of its socket to `lock`, and the signals that it receives itself.

use core::time::Duration;
use nix::sys::signal::Signal;
use ringrift_client::api::Stage;
use ringrift_client::session::CandidateReport;
use rustix::process::getpid;
use std::io;
use std::os::fd::AsFd as _;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::timeout;

use super::driver::now;
use super::signals::{self, SignalQueue};
use super::terminations::{Sender, Terminations};
use super::{Assignment, FromWatchdog, ToWatchdog};
use crate::holder::addresses::Addresses;
use crate::process::virtual_ip::AddressState;
use crate::system::json_lines::{LineReader, to_line};

/// How long to wait for `lock` to forward the signals that it has received.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// See [`ToWatchdog::Signal`].
pub(super) struct RelayedSignal {
    pub(super) number: i32,
    pub(super) is_broadcast: bool,
    pub(super) sender: Sender,
}

/// The watchdog's inputs from `lock` and from the kernel.
pub(super) struct Inbox {
    stream: UnixStream,
    lines: LineReader<ToWatchdog>,
    signals: SignalQueue,
    /// Whether the command is a job, whose own signals do not interrupt it.
    pub(super) is_job: bool,
    /// Signals from `lock` that have yet to be forwarded.
    pub(super) relayed: Vec<RelayedSignal>,
    pub(super) terminations: Terminations,
    /// Whether the watchdog itself has received SIGTERM since the last tick.
    pub(super) has_received_sigterm: bool,
    /// Whether either has received a termination signal since this was last cleared.
    pub(super) has_new_termination: bool,
    /// The report that the session sends, if the lock is a service.
    pub(super) published: Option<watch::Sender<CandidateReport>>,
    /// The report to publish next, unless the command is stopping.
    next_report: Option<CandidateReport>,
    /// The state of the addresses that `lock` has been told.
    address_state: AddressState,
    is_flushed: bool,
    pub(super) is_open: bool,
}

impl Inbox {
    pub(super) fn open() -> io::Result<Self> {
        let stream =
            std::os::unix::net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        stream.set_nonblocking(true)?;
        Ok(Self {
            stream: UnixStream::from_std(stream)?,
            lines: LineReader::default(),
            signals: SignalQueue::new(&signals::TERMINATION)?,
            is_job: false,
            relayed: Vec::new(),
            terminations: Terminations::default(),
            has_received_sigterm: false,
            has_new_termination: false,
            published: None,
            next_report: None,
            address_state: AddressState::Pending,
            is_flushed: false,
            is_open: true,
        })
    }

    /// Waits for the first message. Returns `None` if `lock` dies first.
    pub(super) async fn assignment(&mut self) -> Option<Box<Assignment>> {
        while self.is_open {
            self.stream.readable().await.ok()?;
            if let Some(assignment) = self.read_messages() {
                return Some(assignment);
            }
        }
        None
    }

    /// Waits until there may be something to [`receive`](Self::receive), including the exit of a
    /// child.
    pub(super) async fn wait(&self) {
        tokio::select! {
            _ = self.stream.readable(), if self.is_open => {}
            () = self.signals.wait() => {}
        }
    }

    pub(super) fn receive(&mut self) {
        self.read_messages();
        for received in self.signals.drain() {
            if !received.is_termination() {
                continue;
            }

            let sender =
                if self.is_job { received.identify_sender(getpid()) } else { Sender::Outside };
            if !self.terminations.is_from_job(sender, now()) {
                self.terminations.record(received.signal as i32, sender, now());
                self.has_new_termination = true;
                self.has_received_sigterm |= received.signal == Signal::SIGTERM;
            }
        }
    }

    pub(super) const fn is_terminating(&self) -> bool {
        self.terminations.first().is_some()
    }

    /// Passes the state of the addresses to `lock`, and the report that `lock` derives to the session.
    pub(super) fn exchange_report(&mut self, addresses: &Addresses) {
        let Some(published) = &self.published else { return };
        let state = addresses.state();
        if state != self.address_state {
            self.send(&FromWatchdog::Addresses(state.clone()));
            self.address_state = state;
        }
        if let Some(next) = self.next_report.take() {
            published.send_replace(next);
        }
    }

    /// Overrides the candidate's stage, until the next [`Self::exchange_report`].
    pub(super) fn report_stage(&mut self, stage: Stage) {
        let Some(published) = &self.published else { return };
        published.send_modify(|report| {
            // A command that outlives the warning of an expiring lock serves again.
            self.next_report.get_or_insert_with(|| report.clone());
            if let Some(evidence) = &mut report.evidence {
                evidence.stage = stage;
            }
        });
    }

    fn read_messages(&mut self) -> Option<Box<Assignment>> {
        let (messages, is_open) = self.lines.receive(&self.stream);
        self.is_open &= is_open;

        let mut assignment = None;
        for message in messages {
            match message {
                ToWatchdog::Start(start) => assignment = Some(start),
                ToWatchdog::Report(report) => self.next_report = Some(report),
                ToWatchdog::Terminating { number, sender } => {
                    self.terminations.record(number, sender, now());
                    self.has_new_termination = true;
                }
                ToWatchdog::Signal { number, broadcast: is_broadcast, sender } => {
                    self.relayed.push(RelayedSignal { number, is_broadcast, sender });
                }
                ToWatchdog::Flushed => self.is_flushed = true,
            }
        }
        assignment
    }

    /// Waits until `terminations` reflects every signal that `lock` has received so far.
    pub(super) async fn flush(&mut self) {
        self.is_flushed = false;
        self.send(&FromWatchdog::Flush);
        let reply = async {
            self.receive();
            while self.is_open && !self.is_flushed && !self.is_terminating() {
                self.wait().await;
                self.receive();
            }
        };
        let _ = timeout(FLUSH_TIMEOUT, reply).await;
    }

    pub(super) fn send(&self, message: &FromWatchdog) {
        // The few short messages fit in the socket's buffer, and `lock` may be dead.
        let _ = rustix::io::write(&self.stream, &to_line(message));
    }
}
