//! Holds a lock and any addresses without a command, and waits again whenever the lock moves.
//!
//! No watchdog is needed. If this process is killed or frozen, the helpers remove the addresses by
//! the lock's deadline, and the lock expires.

use core::future::pending;
use core::time::Duration;
use nix::sys::signal::Signal;
use ringrift_client::api::{ErrorCode, Health};
use ringrift_client::session::{
    AcquireError, Acquired, Config, Grant, Limits, RELEASE_TIMEOUT, Session, Status, Waiting,
};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tracing::{info, warn};

use super::addresses::{Addresses, ips_of};
use super::candidate::Candidate;
use super::claim::Claimer;
use super::notify::{Cause, Notifier};
use super::outcome::request_failure;
use super::run::{limits, termination};
use super::watchdog::signals::SignalQueue;
use crate::compat::log_targets;
use crate::config::local_addrs::machine_has;
use crate::exit::Failure;
use crate::system::clock::{Clock as _, MAX_SLEEP, SystemClock, Timer};
use crate::terminal::text::sanitize;

/// Why this machine stopped holding the lock.
enum End {
    Signalled(Signal),
    Moved,
    Lost(String),
}

/// Runs until a termination signal arrives, and returns it. With a limit on the wait, the user has
/// not asked to wait again, so this also ends when the lock moves or is lost.
pub(super) async fn run(
    config: &Config,
    wait: Option<Duration>,
    candidate: &Candidate,
    notifier: &Notifier<'_>,
    claimer: &Claimer<'_>,
    signals: &SignalQueue,
) -> Result<Signal, Failure> {
    let name = &config.name;
    let timer = Timer::new()?;
    let mut limits = limits(wait);
    loop {
        let mut session = Session::new(config.clone())?;
        session.request_short_ttl();
        candidate.report_to(&mut session);
        let grant = tokio::select! {
            biased;
            signal = termination(signals) => Err(signal),
            grant = acquire(&mut session, limits, candidate) => Ok(grant?),
            never = claimer.stand_by() => match never {},
        };
        let grant = match grant {
            Ok(grant) => grant,
            Err(signal) => {
                session.cancel().await;
                return Ok(signal);
            }
        };
        candidate.set_holding(grant.token);
        info!(target: log_targets::HOLD, lock = %name, token = grant.token, "acquired the lock");

        let mut addresses = Addresses::of(config);
        let tenure = async {
            let held = hold(
                &mut session,
                grant.clone(),
                &mut addresses,
                candidate,
                notifier,
                claimer,
                &timer,
            );
            let end = tokio::select! {
                biased;
                signal = termination(signals) => End::Signalled(signal),
                end = held => end,
            };
            addresses.remove();
            end
        };
        let end = claimer.claim_during(grant.token, tenure).await;
        match &end {
            End::Signalled(signal) => {
                info!(target: log_targets::HOLD, lock = %name, %signal, "releasing the lock")
            }
            End::Moved => {
                let reason = candidate.condition().borrow().reason.clone();
                let reason = reason.as_deref().unwrap_or("a preferred machine, a drain or a move");
                info!(target: log_targets::HOLD, lock = %name, reason, "handing over the lock");
            }
            End::Lost(reason) => {
                warn!(target: log_targets::HOLD, lock = %name, reason, "lost the lock")
            }
        }
        let cause = match (&end, candidate.condition().borrow().health) {
            (End::Signalled(_), _) => Cause::Stopped,
            (End::Lost(_), _) => Cause::LockLost,
            (End::Moved, Health::Failing) => Cause::Unhealthy,
            (End::Moved, Health::Unable) => Cause::AddressLost,
            (End::Moved, _) => Cause::Moved,
        };
        addresses.wait_removed().await;
        // The release comes first, unless the lock is lost: then it is likely to time out.
        if cause == Cause::LockLost {
            notifier.notify(cause);
        }
        let _ = timeout(RELEASE_TIMEOUT, session.release(None)).await;
        notifier.notify(cause);

        match (end, wait) {
            (End::Signalled(signal), _) => return Ok(signal),
            (End::Moved, Some(_)) => {
                return Err(Failure::refused(format!("the lock {name} moved to another machine")));
            }
            (End::Lost(reason), Some(_)) => {
                let reason = sanitize(&reason);
                return Err(Failure::refused(format!("the lock {name} was lost: {reason}")));
            }
            (End::Moved | End::Lost(_), None) => {}
        }
        candidate.set_waiting();
        // The node has replied before, so wait for it however long it is down.
        limits.connect = Duration::MAX;
    }
}

async fn acquire(
    session: &mut Session,
    limits: Limits,
    candidate: &Candidate,
) -> Result<Grant, Failure> {
    let config = session.config().clone();
    let name = &config.name;
    // An unchecked waiter counts as healthy, and would take the lock from an unhealthy holder.
    candidate.wait_until_checked().await;
    let mut logged = String::new();
    let log = |waiting: &Waiting| {
        let state = wait_state(waiting);
        if logged != state {
            state.clone_into(&mut logged);
            info!(target: log_targets::HOLD, lock = %name, reason = waiting.reason, "waiting for the lock");
        }
    };
    let acquired = tokio::select! {
        acquired = session.acquire(limits, log) => acquired,
        never = candidate.stand_by() => match never {},
    };
    let reason = match acquired {
        Ok(Acquired::Held(grant)) => return Ok(grant),
        Ok(Acquired::Skipped(_)) => "the node treated the request as a job".to_owned(),
        Err(AcquireError::Request(error)) => return Err(request_failure(&config, error)),
        Err(AcquireError::Limit(reason)) => reason,
        Err(AcquireError::Timeout(reason)) => {
            session.cancel().await;
            reason
        }
    };
    Err(Failure::refused(format!("cannot acquire {name}: {}", sanitize(&reason))))
}

/// Returns what must change for a wait to be logged again.
fn wait_state(waiting: &Waiting) -> &str {
    // The reason names the holder. With any other code, it may include a changing duration.
    if waiting.error_code() == Some(ErrorCode::Held) {
        return &waiting.reason;
    }
    waiting.code.as_deref().unwrap_or(&waiting.reason)
}

/// Renews the lock and keeps its addresses assigned.
async fn hold(
    session: &mut Session,
    mut grant: Grant,
    addresses: &mut Addresses,
    candidate: &Candidate,
    notifier: &Notifier<'_>,
    claimer: &Claimer<'_>,
    timer: &Timer,
) -> End {
    let (lock, ips) = (session.config().name.clone(), ips_of(session.config()).to_vec());
    let (publish, mut statuses) = mpsc::unbounded_channel();
    let renewals = async {
        session.keep_alive(|status| drop(publish.send(status))).await;
        pending().await
    };
    let serve = async {
        let (mut failure, mut were_assigned) = (None, false);
        loop {
            let now = Duration::from_nanos(SystemClock.now().as_nanos());
            if now >= grant.deadline {
                return End::Lost(failure.unwrap_or_else(|| "it was not renewed in time".into()));
            }
            if grant.yields {
                return End::Moved;
            }
            addresses.hold(&grant);
            candidate.set_assignment_problem(addresses.problem());
            let are_assigned = addresses.are_assigned();
            if are_assigned && !were_assigned {
                claimer.set_assigned();
                if !ips.is_empty() {
                    info!(target: log_targets::HOLD, %lock, addresses = ?ips, "assigned the addresses");
                }
            } else if were_assigned && !are_assigned {
                warn!(target: log_targets::HOLD, %lock, addresses = ?ips, "lost an address");
            }
            were_assigned = are_assigned;
            if are_assigned {
                notifier.notify(Cause::Assigned);
            } else if !ips.iter().copied().any(machine_has) {
                notifier.notify(Cause::AddressLost);
            }
            tokio::select! {
                biased;
                Some(status) = statuses.recv() => match status {
                    Status::Renewed(renewed) => (grant, failure) = (renewed, None),
                    Status::Failed(reason) => failure = Some(reason),
                    Status::Revoked(reason) => return End::Lost(reason),
                },
                () = addresses.changed() => {}
                _ = timer.sleep((grant.deadline - now).min(MAX_SLEEP)) => {}
            }
        }
    };
    tokio::select! {
        never = renewals => never,
        end = serve => end,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_holder_is_logged_but_a_countdown_is_not() {
        let state = |code: &str, reason: &str| {
            let (code, reason) = (Some(code.to_owned()), reason.to_owned());
            wait_state(&Waiting { code, reason, ..Waiting::default() }).to_owned()
        };
        assert_ne!(state("HELD", "web1 holds web"), state("HELD", "web2 holds web"));
        assert_eq!(state("UNSETTLED", "wait 9 s"), state("UNSETTLED", "wait 8 s"));
    }
}
