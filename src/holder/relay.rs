//! Runs a command under a [watchdog](crate::holder::watchdog), and relays signals to it.

use core::time::Duration;
use nix::sys::signal::{SigSet, Signal};
use ringrift_client::session::{CandidateReport, Outcome, RELEASE_TIMEOUT, Report, Session};
use ringrift_proto::time::Instant as BootInstant;
use rustix::process::{Pid, WaitOptions, waitpid};
use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::fd::{AsRawFd as _, OwnedFd, RawFd};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::addresses::{self, ips_of};
use super::candidate::Event;
use super::driver::Driver;
use super::outcome::note;
use super::watchdog::signals::{ReceivedSignal, SignalQueue};
use super::watchdog::{self, Assignment, Ending, FromWatchdog, Sender, ToWatchdog, tree};
use crate::config::KillMode;
use crate::config::token;
use crate::exit::{Exit, Failure};
use crate::process::SELF_EXE;
use crate::process::container::{Container, LOCK_TIMEOUT};
use crate::process::descendants::{self, REAPER, exit_code};
use crate::process::signals::read_proc_sigset;
use crate::system::entropy;
use crate::system::json_lines::{LineReader, to_line};
use crate::system::lock_unit::{STATUS_VARIABLE, missing_home};

/// The signals that are relayed. Job control signals act on `lock` itself, as they do on `flock`.
pub(super) const RELAYED: [Signal; 8] = [
    Signal::SIGHUP,
    Signal::SIGINT,
    Signal::SIGQUIT,
    Signal::SIGTERM,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
    Signal::SIGALRM,
    Signal::SIGWINCH,
];

/// How long a signal that systemd sends to each process of a unit may take to reach the
/// [`SignalObserver`].
const BROADCAST_SKEW: Duration = Duration::from_millis(10);

/// How long to wait for the orphans of a dead watchdog to exit after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for the addresses of a dead watchdog to be removed. It covers their kernel
/// lifetime, in case the helper is dead too.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(6);

/// How long a command has to pass its health check for the first time.
pub(super) const START_PERIOD: Duration = Duration::from_secs(60);

/// Returns whether `lock` reports its status to systemd.
pub(super) fn reports_status() -> bool {
    std::env::var_os(STATUS_VARIABLE).is_some_and(|value| !value.is_empty())
}

/// A command that is about to start.
pub(super) struct Launch {
    pub(super) command: Vec<OsString>,
    /// The processes that were started while waiting for the lock, if any.
    pub(super) spare: Option<SpareWatchdog>,
    /// See [`Assignment::fails_fast`].
    pub(super) fails_fast: bool,
    pub(super) kill_mode: KillMode,
    /// See [`Assignment::linger`].
    pub(super) linger: Option<Duration>,
    pub(super) has_check: bool,
}

/// Runs the command until it has exited and the lock has been released. Also returns the termination
/// signals that were received.
pub(super) async fn run(
    mut session: Session,
    launch: Launch,
    driver: &mut Driver<'_>,
    signals: &SignalQueue,
) -> Result<(Ending, SigSet), Failure> {
    let mut relay = match Relay::start(&mut session, launch, driver.report().clone(), signals) {
        Ok(relay) => relay,
        Err(error) => {
            session.cancel().await;
            return Err(Failure::unavailable(format!("cannot start the command: {error}")));
        }
    };

    let ending = relay.serve(driver, signals).await;
    driver.stop_checks();
    let Relay { mut watchdog, observer, inherited, received, container, .. } = relay;
    drop(observer);
    let status = watchdog.wait()?;
    if status.success()
        && let Some(ending) = &ending
    {
        return Ok((ending.clone(), received));
    }

    let code = exit_code(status.code(), std::os::unix::process::ExitStatusExt::signal(&status));
    let survivors = kill_orphans(&inherited).await;
    if !survivors.is_empty() {
        return Err(Failure::refused(format!(
            "the watchdog died ({status}); cannot kill {}, which still runs while the lock expires",
            tree::describe(&survivors)
        )));
    }

    if let Some(container) = container {
        for warning in container.kill(LOCK_TIMEOUT).await {
            note(&format!("warning: {warning}"));
        }
    }

    let interrupted = Report { outcome: Outcome::Interrupted, exit_status: Some(code) };
    let report = ending.as_ref().map_or(interrupted, Ending::report);
    // Only the watchdog knew the deadline of the addresses. If they may remain, let the lock expire.
    let removal = addresses::wait_removed(ips_of(session.config()), BootInstant::NEVER);
    if timeout(REMOVAL_TIMEOUT, removal).await.is_ok() {
        let _ = timeout(RELEASE_TIMEOUT, session.release(Some(report))).await;
    }

    let message = format!("the watchdog died ({status}), so the command was killed");
    let ending = ending.ok_or_else(|| Failure::new(Exit::Propagated(code), message))?;
    Ok((ending, received))
}

/// Kills the processes that were reparented to this one when the watchdog died. Returns those that
/// survive.
async fn kill_orphans(inherited: &[Pid]) -> Vec<Pid> {
    let deadline = Instant::now() + KILL_TIMEOUT;
    loop {
        let mut orphans = descendants::children();
        orphans.retain(|pid| !inherited.contains(pid));
        let processes = descendants::with_descendants(orphans.clone());
        if processes.is_empty() || Instant::now() >= deadline {
            return processes;
        }

        tree::signal(&processes, rustix::process::Signal::KILL);
        sleep(descendants::POLL_INTERVAL).await;
        for orphan in orphans {
            let _ = waitpid(Some(orphan), WaitOptions::NOHANG);
        }
    }
}

fn spawn_watchdog(socket: OwnedFd) -> io::Result<Child> {
    let mut command = Command::new(SELF_EXE);
    command.arg0(REAPER).arg(watchdog::ARGUMENT).env_remove(token::VARIABLE).stdin(socket);
    command.envs(missing_home());
    if reports_status() {
        // `NOTIFY_SOCKET` stays, because the unit may have `Type=notify` for the command.
        command.env_remove(STATUS_VARIABLE);
    }
    command.spawn()
}

/// A watchdog that has no assignment yet. It exits when this is dropped.
pub(super) struct SpareWatchdog {
    watchdog: Child,
    stream: std::os::unix::net::UnixStream,
    observer: SignalObserver,
    /// See [`Assignment::stdin`].
    stdin: RawFd,
    /// The earlier children of this process: the address helpers, and any that were left behind by
    /// a shell that replaced itself with `lock`.
    inherited: Vec<Pid>,
}

impl SpareWatchdog {
    pub(super) fn spawn() -> io::Result<Self> {
        let inherited = descendants::children();
        descendants::become_subreaper()?;

        let (stream, theirs) = std::os::unix::net::UnixStream::pair()?;
        // Unlike `try_clone`, this leaves close-on-exec off.
        let duplicate = rustix::io::dup(io::stdin())?;
        let watchdog = spawn_watchdog(theirs.into())?;
        let stdin = duplicate.as_raw_fd();
        drop(duplicate);
        Ok(Self { watchdog, stream, observer: SignalObserver::spawn(), stdin, inherited })
    }

    /// Undoes the effect of signals that arrived during the wait. Returns `None` if one has killed
    /// the watchdog.
    fn refresh(mut self) -> Option<Self> {
        if !matches!(self.watchdog.try_wait(), Ok(None)) {
            return None;
        }
        tree::signal(&[Pid::from_child(&self.watchdog)], rustix::process::Signal::CONT);
        if self.observer.observed().iter().next().is_some() {
            self.observer = SignalObserver::spawn();
        }
        Some(self)
    }
}

struct Relay {
    watchdog: Child,
    stream: UnixStream,
    observer: SignalObserver,
    inherited: Vec<Pid>,
    container: Option<Container>,
    is_job: bool,
    /// The latest report that the watchdog has been given.
    report: CandidateReport,
    /// Signals that are held back for [`BROADCAST_SKEW`], until `relay_at`.
    pending: Vec<(ReceivedSignal, Sender)>,
    relay_at: Instant,
    /// The termination signals received so far.
    received: SigSet,
}

impl Relay {
    fn start(
        session: &mut Session,
        Launch { mut command, spare, fails_fast, kill_mode, linger, has_check }: Launch,
        report: CandidateReport,
        signals: &SignalQueue,
    ) -> io::Result<Self> {
        let spare = match spare.and_then(SpareWatchdog::refresh) {
            Some(spare) => spare,
            None => SpareWatchdog::spawn()?,
        };
        let SpareWatchdog { watchdog, stream: mut ours, observer, stdin, inherited } = spare;

        let container = Container::label(&mut command, &format!("{:016x}", entropy::random_u64()?));
        let is_job = session.config().job.is_some();
        let is_installed = reports_status() && !is_job;
        let assignment = Assignment {
            session: session.hand_over(),
            command,
            container: container.clone(),
            stdin,
            blocked: signals.blocked().to_vec(),
            parent: std::process::id(),
            report: if session.config().service.is_some() { Some(report.clone()) } else { None },
            has_check,
            fails_fast,
            kill_mode,
            linger,
            reports_failure: is_installed || session.config().service.is_some(),
        };

        // Everything that can fail comes before the assignment, which starts the command.
        ours.set_nonblocking(true)?;
        let stream = UnixStream::from_std(ours.try_clone()?)?;
        ours.set_nonblocking(false)?;
        ours.write_all(&to_line(&ToWatchdog::Start(Box::new(assignment))))?;
        let _ = ours.set_nonblocking(true);

        Ok(Self {
            watchdog,
            stream,
            observer,
            inherited,
            container,
            is_job,
            report,
            pending: Vec::new(),
            relay_at: Instant::now(),
            received: SigSet::empty(),
        })
    }

    /// Relays signals and the candidate's report until the watchdog exits. Returns what it
    /// reported.
    async fn serve(&mut self, driver: &mut Driver<'_>, signals: &SignalQueue) -> Option<Ending> {
        let mut lines = LineReader::default();
        let mut ending = None;
        loop {
            tokio::select! {
                () = signals.wait() => {}
                _ = self.stream.readable() => {}
                () = driver.step() => {}
                () = sleep_until(self.relay_at), if !self.pending.is_empty() => self.relay(signals),
            }

            let (messages, is_open) = lines.receive(&self.stream);
            self.collect(signals);
            for message in messages {
                match message {
                    FromWatchdog::Addresses(state) => driver.handle(Event::Assignment(state)),
                    FromWatchdog::Started => {
                        driver.handle(Event::CommandStarted);
                        driver.start_checks(START_PERIOD);
                    }
                    FromWatchdog::Flush => self.send(&ToWatchdog::Flushed),
                    FromWatchdog::Ended(reported) => ending = Some(reported),
                }
            }

            if !is_open {
                return ending;
            }
            if self.report != *driver.report() {
                self.report = driver.report().clone();
                self.send(&ToWatchdog::Report(self.report.clone()));
            }
        }
    }

    fn collect(&mut self, signals: &SignalQueue) {
        for received in signals.drain() {
            if received.signal == Signal::SIGCHLD {
                // The watchdog may have been suspended. Resume it, or it could not enforce the
                // lock's deadline.
                tree::signal(&[Pid::from_child(&self.watchdog)], rustix::process::Signal::CONT);
                continue;
            }

            let sender = self.identify_sender(&received);
            if received.is_termination() && sender != Sender::Job {
                self.send(&ToWatchdog::Terminating { number: received.signal as i32, sender });
                self.received.add(received.signal);
            }
            if self.pending.is_empty() {
                self.relay_at = Instant::now() + BROADCAST_SKEW;
            }
            // Even the job's own signal is pending in the observer, which `relay` clears.
            self.pending.push((received, sender));
        }
    }

    fn identify_sender(&self, received: &ReceivedSignal) -> Sender {
        if self.is_job && received.is_termination() {
            received.identify_sender(Pid::from_child(&self.watchdog))
        } else {
            Sender::Outside
        }
    }

    fn relay(&mut self, signals: &SignalQueue) {
        let observed = self.observer.take();
        self.collect(signals);

        for (received, sender) in core::mem::take(&mut self.pending) {
            let ReceivedSignal { signal, from_kernel, .. } = received;
            // The terminal sends these signals to the whole foreground process group. SIGHUP is
            // excluded, because it goes only to the session leader.
            let from_terminal = from_kernel
                && matches!(signal, Signal::SIGINT | Signal::SIGQUIT | Signal::SIGWINCH);
            let broadcast = from_terminal || observed.contains(signal);
            self.send(&ToWatchdog::Signal { number: signal as i32, broadcast, sender });
        }
    }

    fn send(&self, message: &ToWatchdog) {
        // If the watchdog has exited, `serve` finds the socket closed.
        let _ = rustix::io::write(&self.stream, &to_line(message));
    }
}

/// An idle sibling process that distinguishes a signal sent to the whole job from one sent to
/// `lock` alone.
///
/// The kernel does not report the difference, but it matters: `kill %1` and `systemctl stop` also
/// reach the command, which must not receive the signal twice. The observer inherits the signal
/// mask of `lock`, so such a signal stays pending in it. It runs `cat` rather than this binary so
/// that `kill $(pidof ringrift-p2p)` misses it. On a system without `cat`, such signals do arrive
/// twice.
struct SignalObserver(Option<Child>);

impl SignalObserver {
    fn spawn() -> Self {
        let mut cat = Command::new("/bin/cat");
        cat.env_clear().stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        Self(cat.spawn().ok())
    }

    /// Returns the signals observed so far, and clears them by respawning the process.
    fn take(&mut self) -> SigSet {
        core::mem::replace(self, Self::spawn()).observed()
    }

    fn observed(&self) -> SigSet {
        match &self.0 {
            Some(cat) => read_proc_sigset(&cat.id().to_string(), "ShdPnd"),
            None => SigSet::empty(),
        }
    }
}

impl Drop for SignalObserver {
    fn drop(&mut self) {
        if let Some(cat) = &mut self.0 {
            let _ = cat.kill().and_then(|()| cat.wait());
        }
    }
}
