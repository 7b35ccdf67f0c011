//! Acquires the lock, runs the command, and turns the outcome into messages and an exit status.

use core::time::Duration;
use hyper::StatusCode;
use nix::sys::signal::{SigSet, Signal, raise};
use ringrift_client::api::{ErrorCode, ExtendedLockResponse};
use ringrift_client::session::{
    AcquireError, Acquired, Config, Grant, Limits, RequestError, Session, Waiting,
};
use ringrift_wire::UserName;
use std::ffi::OsString;
use std::io::{self, IsTerminal as _};

use super::candidate::Candidate;
use super::claim::Claimer;
use super::history::{self, format_node_and_time};
use super::hold;
use super::notify::Notifier;
use super::relay::{self, Launch, RELAYED, SpareWatchdog};
use super::short_ttl;
use super::watchdog::signals::SignalQueue;
use super::watchdog::{Ending, KillMode};
use crate::config::token;
use crate::exit::{Exit, Failure};
use crate::node_client::admin::refused;
use crate::node_client::{HttpError, block_on, failure};
use crate::process::descendants::exit_code;
use crate::process::health_check::ServiceCheck;
use crate::telemetry::log_queue::write_before_exit;
use crate::telemetry::logs::{self, Format};
use crate::terminal::Progress;
use crate::terminal::text::sanitize;
use ringrift_proto::time::format_duration;

/// How long to wait for a node that may be starting.
const NODE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long `once` waits for the lock before it warns. Time spent waiting for the same run on
/// another machine does not count.
const LONG_WAIT: Duration = Duration::from_secs(60);

/// What to do with a lock, beyond what its session needs to know.
#[derive(Debug, Default)]
pub struct Options {
    /// How long to wait for the lock. `None` waits indefinitely.
    pub wait: Option<Duration>,
    /// The program and its arguments. If it is empty, this process holds the lock itself.
    pub command: Vec<OsString>,
    pub kill_mode: KillMode,
    pub check: Option<ServiceCheck>,
    /// The shell code of `--claim`.
    pub claim: Option<String>,
    /// The shell code of `--notify`.
    pub notify: Option<String>,
}

/// Acquires the lock, and holds it until the command has exited or, without a command, until a
/// termination signal arrives.
///
/// # Errors
/// See the exit statuses in the help of `lock` and `once`.
pub fn run(config: &Config, options: &Options) -> Result<Exit, Failure> {
    block_on(async {
        let signals = SignalQueue::new(&RELAYED)?;
        let logs = config.service.as_ref().map(|_| logs::init(Format::Text)).transpose();
        let _logs = logs.map_err(|error| Failure::usage(error.to_string()))?;
        let candidate = Candidate::start(config, options.check.clone()).await?;
        let work = async {
            if !options.command.is_empty() {
                loop {
                    if let Some(exit) = run_command(config, options, &candidate, &signals).await? {
                        return Ok(exit);
                    }
                    candidate.set_waiting();
                }
            }
            let notifier = Notifier::new(config, options.notify.as_deref());
            let claimer = Claimer::new(config, options.claim.as_deref(), &candidate);
            let hold = async {
                tokio::select! {
                    result = hold::run(config, options.wait, &candidate, &notifier, &claimer, &signals) => result,
                    never = candidate.watch_health(Duration::ZERO) => match never {},
                }
            };
            notifier.deliver_during(hold).await.map(exit_for_signal)
        };
        tokio::select! {
            result = work => result,
            never = candidate.watch_addresses() => match never {},
            never = short_ttl::warn(config) => match never {},
        }
    })?
}

pub(super) fn limits(wait: Option<Duration>) -> Limits {
    Limits { wait, connect: wait.map_or(NODE_TIMEOUT, |wait| wait.min(NODE_TIMEOUT)) }
}

/// Acquires the lock and runs the command.
///
/// Returns `None` if the caller should wait again, because the lock was handed over for want of an
/// address. A restarted `lock` would have a new helper, which knows nothing of a duplicate address,
/// so the lock would circle among the machines.
async fn run_command(
    config: &Config,
    options: &Options,
    candidate: &Candidate,
    signals: &SignalQueue,
) -> Result<Option<Exit>, Failure> {
    let wait = options.wait;
    let mut session = Session::new(config.clone())?;
    if config.service.is_some() {
        candidate.report_to(&mut session);
    }
    let mut display = WaitDisplay::new(config);
    let mut spare = None;
    let on_wait = |waiting: &Waiting| {
        display.update(waiting);
        // This shortens the handover. Most waiters for a job never run it.
        if spare.is_none() && config.job.is_none() {
            spare = SpareWatchdog::spawn().ok();
        }
    };
    let acquired = tokio::select! {
        biased;
        signal = termination(signals) => Err(signal),
        acquired = session.acquire(limits(wait), on_wait) => Ok(acquired),
        never = candidate.stand_by() => match never {},
    };
    drop(display);
    match acquired {
        Ok(Ok(Acquired::Held(Grant { token, .. }))) => {
            candidate.set_holding(token);
            let launch = Launch {
                command: options.command.clone(),
                kill_mode: options.kill_mode,
                spare,
                fails_fast: wait.is_some(),
            };
            let warn = async {
                history::warnings(config, token).await.iter().for_each(|text| note(text));
            };
            let (ended, ()) = tokio::join!(relay::run(session, launch, candidate, signals), warn);
            let (ending, received) = ended?;
            if matches!(ending, Ending::Unassigned(_)) && wait.is_none() {
                return Ok(received.iter().next().map(exit_for_signal));
            }
            exit_for_ending(config, ending, received.contains(Signal::SIGINT)).map(Some)
        }
        Ok(Ok(Acquired::Skipped(response)))
            if response.base.error_code() == Some(ErrorCode::Superseded) =>
        {
            session.cancel().await;
            Err(Failure::refused(format!(
                "skipped job {}: a later invocation of the same command superseded this one while \
                 it was waiting",
                config.name
            )))
        }
        Ok(Ok(Acquired::Skipped(response))) => skipped(config, &response).map(Some),
        Ok(Err(AcquireError::Request(error))) => Err(request_failure(config, error)),
        Ok(Err(AcquireError::Limit(reason))) => Err(not_acquired(config, &reason)),
        Ok(Err(AcquireError::Timeout(reason))) => {
            session.cancel().await;
            Err(not_acquired(config, &reason))
        }
        Err(signal) => {
            session.cancel().await;
            Ok(Some(exit_for_signal(signal)))
        }
    }
}

/// Waits for a termination signal. Others are dropped, because there is no command to pass them to
/// yet.
pub(super) async fn termination(signals: &SignalQueue) -> Signal {
    loop {
        if let Some(received) = signals.drain().iter().find(|received| received.is_termination()) {
            return received.signal;
        }
        signals.wait().await;
    }
}

fn exit_for_signal(signal: Signal) -> Exit {
    propagate(exit_code(None, Some(signal as i32)), signal == Signal::SIGINT)
}

/// Exits with the command's status.
///
/// After Ctrl-C, a shell abandons its script or loop only if the foreground process died of SIGINT,
/// so in that case this re-raises the signal.
fn propagate(status: u8, was_interrupted: bool) -> Exit {
    if was_interrupted && status == exit_code(None, Some(Signal::SIGINT as i32)) {
        let _ = SigSet::from(Signal::SIGINT).thread_unblock().and_then(|()| raise(Signal::SIGINT));
    }
    Exit::Propagated(status)
}

fn exit_for_ending(
    config: &Config,
    ending: Ending,
    was_interrupted: bool,
) -> Result<Exit, Failure> {
    let name = &config.name;
    match ending {
        Ending::Signalled(status) if config.job.is_some() => {
            note(&format!(
                "warning: job {name} was interrupted by a signal and does not count as finished"
            ));
            Ok(propagate(status, was_interrupted))
        }
        Ending::Exited(status) | Ending::Signalled(status) => {
            Ok(propagate(status, was_interrupted))
        }
        Ending::Moved(_) => Err(Failure::refused(format!(
            "the lock {name} is moving to another machine, so the command was stopped"
        ))),
        Ending::Stopped { reason, .. } => Err(Failure::refused(format!(
            "the lock {name} was about to expire, so the command was stopped: {}",
            sanitize(&reason)
        ))),
        Ending::Lost { reason, .. } => {
            Err(Failure::refused(format!("the lock {name} was lost: {}", sanitize(&reason))))
        }
        Ending::Unassigned(reason) => {
            Err(Failure::refused(format!("{reason}; the command was not run")))
        }
        Ending::NotStarted { status, reason } => {
            Err(Failure::new(Exit::Propagated(status), reason))
        }
    }
}

fn not_acquired(config: &Config, reason: &str) -> Failure {
    Failure::refused(format!(
        "cannot acquire {}: {}; the command was not run",
        config.name,
        sanitize(reason)
    ))
}

fn skipped(config: &Config, response: &ExtendedLockResponse) -> Result<Exit, Failure> {
    let name = &config.name;
    if response.base.error_code() == Some(ErrorCode::TooOld) {
        return Err(Failure::refused(format!(
            "skipped job {name}: this invocation is older than its recorded history, so it may or \
             may not have run; check this machine's clock, or use --force to run it now"
        )));
    }
    let run = response.run.as_ref();
    // Root's runs count for every user, so they do not show who the node takes this caller for.
    let own_run = run.filter(|run| run.user != UserName::ROOT.as_str());
    if let Some(warning) = own_run.and_then(|run| history::unidentified_warning(config, run)) {
        note(&warning);
    }
    if let Some(run) = run.filter(|run| run.outcome != "finished") {
        return Err(Failure::refused(format!(
            "skipped job {name}: its run {} did not finish ({}), and --no-retry forbids another; \
             use --force to run it",
            format_node_and_time(run),
            sanitize(&run.outcome).replace('_', " "),
        )));
    }
    let mut message = format!("skipped job {name}: it has already run");
    if let Some(run) = run {
        let status = run.exit_status.map(|status| format!(" (exit status {status})"));
        message = format!("{message} {}{}", format_node_and_time(run), status.unwrap_or_default());
    }
    if response.repeated {
        let within = format_duration(config.job.map_or(Duration::ZERO, |job| job.within));
        note(&format!(
            "warning: {message}. This machine requested the same run twice: if the job is due \
             more often than every {within}, lower --within; to run it again now, use --force"
        ));
    } else if io::stderr().is_terminal() {
        note(&format!("{message}; use --force to run it again"));
    }
    Ok(Exit::Success)
}

pub(super) fn request_failure(config: &Config, error: RequestError) -> Failure {
    let node = &config.node;
    let has_token = config.admin_token.is_some();
    match error {
        RequestError::Connection(error) => failure(node, &error.into()),
        RequestError::Timeout(limit) => failure(node, &HttpError::Timeout(limit)),
        RequestError::Malformed(error) => failure(node, &HttpError::InvalidResponse(error)),
        RequestError::Rejected(404, _) => Failure::unavailable(format!(
            "{node} runs an earlier release, which has no locks: upgrade it"
        )),
        RequestError::Rejected(401, _) if !has_token => {
            let variable = token::VARIABLE;
            Failure::refused(if std::env::var_os("RINGRIFT_LOCK").is_some() {
                format!(
                    "{node} requires the admin token, and the enclosing `lock` or `once` \
                     withholds {variable} from its command: put the token in a file and set \
                     {variable}_FILE instead"
                )
            } else {
                format!(
                    "{node} requires the admin token: set {variable} or {variable}_FILE, or run \
                     this as a user who can read /etc/default/ringrift-p2p. A node without a \
                     token accepts only its own machine"
                )
            })
        }
        RequestError::Rejected(status, refusal) => {
            let status = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY);
            let failure = refused(node, status, &refusal, has_token);
            Failure { message: sanitize(&failure.message), ..failure }
        }
    }
}

fn note(text: &str) {
    write_before_exit(&format!("{text}\n"));
}

/// Tells the user why the lock has not been acquired yet: always on a terminal, elsewhere only if
/// something is wrong.
struct WaitDisplay {
    name: String,
    /// The value of `once --within`, or `None` for `lock`.
    within: Option<Duration>,
    progress: Option<(String, Progress)>,
    /// When the lock was last seen held by the run that this invocation belongs to.
    normal_wait_until: Duration,
    has_warned: bool,
}

impl WaitDisplay {
    fn new(config: &Config) -> Self {
        Self {
            name: config.name.clone(),
            within: config.job.map(|job| job.within),
            progress: None,
            normal_wait_until: Duration::ZERO,
            has_warned: false,
        }
    }

    fn update(&mut self, waiting: &Waiting) {
        let text = format!("waiting for {}: {}", self.name, sanitize(&waiting.reason));
        if let Some(detail) = self.warning(waiting).filter(|_| !self.has_warned) {
            self.has_warned = true;
            self.progress = None;
            note(&format!("{text}{detail}"));
        }
        if self.progress.as_ref().is_none_or(|(shown, _)| *shown != text) {
            // Erases the old line before the new one can appear.
            self.progress = None;
            self.progress = Some((text.clone(), Progress::start(text)));
        }
    }

    /// Returns details to append to the reason, if the wait is unusual enough to justify an email
    /// from cron.
    fn warning(&mut self, waiting: &Waiting) -> Option<String> {
        // These conditions persist until an operator acts, so warn immediately.
        if matches!(
            waiting.error_code(),
            Some(ErrorCode::OldLeader | ErrorCode::OldVoter | ErrorCode::Quarantined)
        ) {
            return Some(String::new());
        }
        // Waiting for the current run is normal however long it takes. A holder that acquired the
        // lock before the `--within` window is an earlier run that may be stuck.
        let window = waiting.waited.saturating_add(self.within?);
        if waiting.held_for.is_some_and(|held_for| held_for <= window) {
            self.normal_wait_until = waiting.waited;
        }
        (waiting.waited >= self.normal_wait_until + LONG_WAIT).then(|| {
            let held = waiting
                .held_for
                .map(|held_for| format!("; held for {}", format_duration(held_for)));
            let waited = format_duration(waiting.waited);
            format!("{} (waited {waited} so far; --wait sets a limit)", held.unwrap_or_default())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warns(within: Option<u64>, replies: &[(u64, Option<u64>)]) -> bool {
        let mut display = WaitDisplay {
            name: "nightly".to_owned(),
            within: within.map(Duration::from_secs),
            progress: None,
            normal_wait_until: Duration::ZERO,
            has_warned: false,
        };
        replies.iter().any(|&(waited, held_for)| {
            let (waited, held_for) =
                (Duration::from_secs(waited), held_for.map(Duration::from_secs));
            display.warning(&Waiting { waited, held_for, ..Waiting::default() }).is_some()
        })
    }

    #[test]
    fn only_unusual_waits_are_reported() {
        let current_run = [(0, Some(2)), (60, Some(62)), (7_200, Some(7_202)), (7_210, None)];
        assert!(!warns(Some(30), &current_run));
        assert!(!warns(Some(30), &[(0, Some(86_400)), (59, Some(86_459))]));
        assert!(warns(Some(30), &[(0, Some(86_400)), (60, Some(86_460))]), "yesterday's run hangs");
        assert!(warns(Some(30), &[(0, Some(2)), (60, Some(62)), (125, None)]), "no leader");
        assert!(!warns(None, &[(0, Some(86_400)), (600, None)]), "a lock waits indefinitely");
    }
}
