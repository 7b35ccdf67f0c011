//! Waits for the lock, with or without a command.

use core::pin::pin;
use core::time::Duration;
use nix::sys::signal::Signal;
use ringrift_client::session::{AcquireError, Acquired, Limits, Session, Waiting};
use std::env;
use tokio::sync::Notify;

use super::candidate::Event;
use super::driver::Driver;
use super::outcome::{held_by_caller, not_acquired, request_failure};
use super::watchdog::signals::SignalQueue;
use crate::exit::Failure;

/// How long to wait for a node that may be starting.
const NODE_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a wait has ended without an answer.
pub(super) enum Aborted {
    Signalled(Signal),
    Failed(Failure),
}

pub(super) fn limits(wait: Option<Duration>) -> Limits {
    Limits { wait, connect: wait.map_or(NODE_TIMEOUT, |wait| wait.min(NODE_TIMEOUT)) }
}

/// Acquires the lock, and passes the grant to the candidate. If the wait is interrupted or times
/// out, this leaves the leader's queue.
///
/// `on_wait` is dropped as soon as the wait ends.
pub(super) async fn acquire(
    session: &mut Session,
    limits: Limits,
    driver: &mut Driver<'_>,
    signals: &SignalQueue,
    on_wait: impl FnMut(&Waiting),
) -> Result<Acquired, Aborted> {
    let service = session.config().service.as_ref();
    let has_command = service.is_none_or(|service| service.has_program);
    if service.is_some() {
        driver.report_to(session);
    }

    let result = tokio::select! {
        biased;
        signal = termination(signals) => Err(Aborted::Signalled(signal)),
        result = wait(session, limits, driver, on_wait) => result,
    };

    if let Ok(Ok(Acquired::Held(grant))) = &result {
        driver.show_holding(grant.token);
        driver.handle_grant(grant);
    } else {
        driver.handle(Event::Withdrawn);
    }

    let reason = match result {
        Ok(Ok(acquired)) => return Ok(acquired),
        Ok(Err(AcquireError::Request(error))) => {
            return Err(Aborted::Failed(request_failure(session.config(), error)));
        }
        Ok(Err(AcquireError::Limit(reason) | AcquireError::Denied(reason))) => reason,
        Ok(Err(AcquireError::Timeout(reason))) => {
            driver.run_during(session.cancel()).await;
            // Without a command, a signal is the normal way to stop, so it outranks the timeout.
            if !has_command && let Some(signal) = take_termination(signals) {
                return Err(Aborted::Signalled(signal));
            }
            reason
        }
        Err(aborted) => {
            driver.run_during(session.cancel()).await;
            return Err(aborted);
        }
    };
    Err(Aborted::Failed(not_acquired(session.config(), &reason, has_command)))
}

/// Runs the acquisition, unless it turns out that this process is part of the holder's command.
async fn wait(
    session: &mut Session,
    limits: Limits,
    driver: &mut Driver<'_>,
    mut on_wait: impl FnMut(&Waiting),
) -> Result<Result<Acquired, AcquireError>, Aborted> {
    driver.run_until_ready().await;
    driver.handle(Event::Waiting);

    let name = session.config().name.clone();
    let inherited_token = inherited_token(&name);
    let is_nested = Notify::new();
    let node = driver.node();
    let mut acquisition = pin!(session.acquire(limits, |waiting| {
        if inherited_token.is_some() && waiting.holder_token == inherited_token {
            return is_nested.notify_one();
        }
        node.observe(waiting);
        on_wait(waiting);
    }));

    let mut contact = node.subscribe();
    loop {
        tokio::select! {
            biased;
            () = is_nested.notified() => return Err(Aborted::Failed(held_by_caller(&name))),
            result = driver.run_during(&mut acquisition) => return Ok(result),
            Ok(()) = contact.changed() => {}
        }
        driver.show_waiting();
    }
}

/// Returns the token with which an enclosing `lock` or `once` has held the lock `name`. It may have
/// released the lock since, and its health check and notifications get only the name.
fn inherited_token(name: &str) -> Option<u64> {
    if env::var("RINGRIFT_LOCK").ok()? != name {
        return None;
    }
    env::var("RINGRIFT_TOKEN").ok()?.parse().ok()
}

/// Waits for a termination signal. Others are dropped, because there is no command to pass them to
/// yet.
pub(super) async fn termination(signals: &SignalQueue) -> Signal {
    loop {
        if let Some(signal) = take_termination(signals) {
            return signal;
        }
        signals.wait().await;
    }
}

fn take_termination(signals: &SignalQueue) -> Option<Signal> {
    signals
        .drain()
        .into_iter()
        .find(|received| received.is_termination())
        .map(|received| received.signal)
}
