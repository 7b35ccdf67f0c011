//! Holds a lock and any addresses without a command, and waits again whenever the lock moves.
//!
//! No watchdog is needed. If this process is killed or frozen, the helpers remove the addresses by
//! the lock's deadline, and the lock expires.

use core::future::pending;
use core::pin::pin;
use core::time::Duration;
use nix::sys::signal::Signal;
use ringrift_client::api::{ErrorCode, Health};
use ringrift_client::session::{
    Acquired, Config, Grant, RELEASE_TIMEOUT, Session, Status, Waiting,
};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::acquire::{Aborted, acquire, limits, termination};
use super::addresses::{Addresses, ips_of};
use super::candidate::{End, Event};
use super::driver::Driver;
use super::notify::{Cause, Notifier};
use super::outcome::not_acquired;
use super::watchdog::signals::SignalQueue;
use crate::config::local_addrs::machine_has;
use crate::exit::Failure;
use crate::process::virtual_ip::AddressState;
use crate::telemetry::log_targets;
use crate::terminal::text::sanitize;

/// How often to look for addresses that the kernel has removed, which no event announces.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until a termination signal arrives, and returns it. With a limit on the wait, the user has
/// not asked to wait again, so this also ends when the lock moves or is lost.
pub(super) async fn run(
    config: &Config,
    wait: Option<Duration>,
    driver: &mut Driver<'_>,
    notifier: &Notifier<'_>,
    signals: &SignalQueue,
) -> Result<Signal, Failure> {
    let name = &config.name;
    let mut limits = limits(wait);
    loop {
        let mut session = driver.node().new_session(config)?;
        session.request_short_ttl();
        let grant = match acquire(&mut session, limits, driver, signals, log_waits(name)).await {
            Ok(Acquired::Held(grant)) => grant,
            Ok(Acquired::Skipped(_)) => {
                return Err(not_acquired(config, "the node treated the request as a job", false));
            }
            Err(Aborted::Signalled(signal)) => return Ok(signal),
            Err(Aborted::Failed(failure)) => return Err(failure),
        };
        info!(target: log_targets::HOLD, lock = %name, token = grant.token, "acquired the lock");

        let mut addresses = Addresses::of(config);
        let end = tokio::select! {
            biased;
            signal = termination(signals) => {
                driver.handle(Event::Signalled(signal));
                End::Signalled(signal)
            }
            end = hold(&mut session, grant, &mut addresses, driver, notifier) => end,
        };

        addresses.remove();
        driver.run_until_claim_exits().await;
        log_end(name, &end, driver.condition().reason.as_deref());
        let cause = cause_of(&end, driver.condition().health);
        driver.run_during(addresses.wait_removed()).await;

        // The release comes first, unless the lock is lost: then it is likely to time out.
        if cause == Cause::LockLost {
            notifier.notify(cause);
        }
        let _ = driver.run_during(timeout(RELEASE_TIMEOUT, session.release(None))).await;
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

        driver.show_waiting();
        // The node has replied before, so wait for it however long it is down.
        limits.connect = Duration::MAX;
    }
}

/// Logs why a tenure has ended. `problem` is why the service is unhealthy, if it is.
fn log_end(lock: &str, end: &End, problem: Option<&str>) {
    match end {
        End::Signalled(signal) => {
            info!(target: log_targets::HOLD, %lock, %signal, "releasing the lock");
        }
        End::Moved => {
            let reason = problem.unwrap_or("a preferred machine, a drain or a move");
            info!(target: log_targets::HOLD, %lock, reason, "handing over the lock");
        }
        End::Lost(reason) => {
            warn!(target: log_targets::HOLD, %lock, reason, "lost the lock");
        }
    }
}

fn cause_of(end: &End, health: Health) -> Cause {
    match (end, health) {
        (End::Signalled(_), _) => Cause::Stopped,
        (End::Lost(_), _) => Cause::LockLost,
        (End::Moved, Health::Failing) => Cause::Unhealthy,
        (End::Moved, Health::Unable) => Cause::AddressLost,
        (End::Moved, _) => Cause::Moved,
    }
}

/// Returns a callback that logs why the lock is not acquired yet, whenever that changes.
fn log_waits(lock: &str) -> impl FnMut(&Waiting) {
    let mut logged = String::new();
    move |waiting| {
        let state = wait_state(waiting);
        if logged != state {
            state.clone_into(&mut logged);
            info!(target: log_targets::HOLD, %lock, reason = waiting.reason, "waiting for the lock");
        }
    }
}

/// Returns what must change for a wait to be logged again.
fn wait_state(waiting: &Waiting) -> &str {
    // The reason names the holder. With any other code, it may include a changing duration.
    if waiting.error_code() == Some(ErrorCode::Held) {
        return &waiting.reason;
    }
    waiting.code.as_deref().unwrap_or(&waiting.reason)
}

/// Renews the lock and keeps its addresses assigned, until the candidate gives it up.
async fn hold(
    session: &mut Session,
    mut grant: Grant,
    addresses: &mut Addresses,
    driver: &mut Driver<'_>,
    notifier: &Notifier<'_>,
) -> End {
    let lock = session.config().name.clone();
    let ips = ips_of(session.config()).to_vec();
    let (publish, mut statuses) = mpsc::unbounded_channel();
    let mut renewals = pin!(async {
        session.keep_alive(|status| drop(publish.send(status))).await;
        pending().await
    });

    let mut were_assigned = false;
    loop {
        driver.handle(Event::Tick);
        if let Some(end) = driver.take_end() {
            return end;
        }

        addresses.hold(&grant);
        let state = addresses.state();
        let are_assigned = state == AddressState::Assigned;
        driver.handle(Event::Assignment(state));

        if are_assigned && !were_assigned && !ips.is_empty() {
            info!(target: log_targets::HOLD, %lock, addresses = ?ips, "assigned the addresses");
        } else if were_assigned && !are_assigned {
            warn!(target: log_targets::HOLD, %lock, addresses = ?ips, "lost an address");
        }
        were_assigned = are_assigned;

        if are_assigned {
            notifier.notify(Cause::Assigned);
        } else if !ips.iter().copied().any(machine_has) {
            notifier.notify(Cause::AddressLost);
        }

        // Renewals come first, because they may extend the deadline or end the tenure.
        tokio::select! {
            biased;
            Some(status) = statuses.recv() => match status {
                Status::Renewed(renewed) => {
                    driver.handle_grant(&renewed);
                    grant = renewed;
                }
                Status::Failed(reason) => driver.handle(Event::RenewalFailed(reason)),
                Status::Revoked(reason) => driver.handle(Event::Revoked(reason)),
            },
            () = addresses.changed() => {}
            () = driver.run_until_given_up() => {}
            () = sleep(POLL_INTERVAL) => {}
            never = &mut renewals => return never,
        }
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
