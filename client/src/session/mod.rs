//! The client side of the lock protocol, shared by [`Lock`](crate::Lock) and the `lock` and `once`
//! commands.
//!
//! A [`Session`] is one attempt: it acquires a lock, keeps it alive and releases it.

mod acquire;
mod late_grants;
mod release;
mod renew;
mod service;
#[cfg(test)]
mod tests;
mod timing;

use core::net::IpAddr;
use core::time::Duration;
use hyper::body::Bytes;
use serde::{Deserialize, Serialize};
use std::io;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::api::{Health, LockRequest, LockResponse, RefusalResponse};
use crate::attempt::Attempt;
use crate::connection::{Connection, Error};
use crate::leadership::boot_clock;
use crate::token::Token;
pub use acquire::{AcquireError, Acquired, Limits, Waiting};
use late_grants::LateGrants;
pub use release::{Outcome, RELEASE_TIMEOUT, Report};
pub use renew::Status;
use service::Reporter;
pub use service::{CandidateReport, Condition, MAX_ADDRESSES, Service};
pub use timing::{FAILOVER, KILL_MARGIN, renewal_interval};

const MIN_TTL: Duration = Duration::from_secs(2);
const MAX_TTL: Duration = Duration::from_secs(3_600);
const DEFAULT_GRACE: Duration = Duration::from_secs(2);

/// JSON numbers are exact below this.
const ATTEMPT_LIMIT: u64 = 1 << 53;

/// How long the node keeps trying to reach a leader for one request.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// How much longer than it was asked to wait a node may take to reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// The minimum time between a failed request and its retry.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The lock to acquire, the node to ask, and the options of the acquisition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Config {
    /// The node, as `host:port`.
    pub node: String,
    /// The admin token to send.
    pub admin_token: Option<Token>,
    /// The name of the lock.
    pub name: String,
    /// `None` lets the leader choose.
    pub ttl: Option<Duration>,
    /// `None` means 2 s, or a quarter of the TTL if that is less.
    pub grace: Option<Duration>,
    /// The waiter with the lowest rank is next.
    pub rank: u8,
    /// Set if the lock guards a run of a job.
    pub job: Option<Job>,
    /// Set if the lock guards a service.
    pub service: Option<Service>,
}

/// An invocation of a job that should run once across the cluster.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Job {
    /// Invocations within this window count as the same run.
    pub within: Duration,
    /// When the job was invoked, as the time since the Unix epoch.
    pub due: Duration,
    /// Run the job even if it has already run.
    pub force: bool,
    /// Do not repeat a run that did not finish.
    pub no_retry: bool,
    /// Identifies the command, so that a later invocation of it can supersede this one.
    pub command_digest: Option<u64>,
    /// Another digest means other work, so fail rather than be skipped for another command of this machine.
    pub distinct_commands: bool,
    /// The slot for which a scheduler has started the job, as the time since the Unix epoch.
    pub slot: Option<Duration>,
}

impl Config {
    /// Checks the name, the TTL and the grace period.
    ///
    /// # Errors
    /// Describes the first one that is invalid.
    pub fn validate(&self) -> Result<(), String> {
        let name = &self.name;
        if !is_valid_name(name) {
            return Err(format!(
                "invalid lock name {name:?}: expected 1 to 63 letters, digits, '.', '_' or '-', starting with a \
                 letter or digit"
            ));
        }

        let ttl = self.ttl.unwrap_or(MAX_TTL);
        if !(MIN_TTL..=MAX_TTL).contains(&ttl) {
            return Err(format!("the TTL must be between 2s and 1h, got {ttl:?}"));
        }

        match self.grace {
            Some(grace) if grace >= ttl => {
                let limit = if self.ttl.is_some() { "TTL" } else { "maximum TTL" };
                Err(format!(
                    "the grace period ({grace:?}) must be shorter than the {limit} ({ttl:?})"
                ))
            }
            _ => Ok(()),
        }
    }
}

fn is_valid_name(name: &str) -> bool {
    name.len() <= 63
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-'))
}

/// A held lock's token and timing, as of the latest renewal. Instants are readings of
/// `CLOCK_BOOTTIME`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The fencing token.
    pub token: u64,
    /// When the lock lapses unless it is renewed.
    pub deadline: Duration,
    /// The TTL in effect.
    pub ttl: Duration,
    /// The grace period in effect, which is shortened if it would leave no time for renewals.
    pub grace: Duration,
    /// The longest interruption of renewals that does not stop the work.
    pub max_outage: Duration,
    /// The holder should stop its work and release the lock.
    pub yields: bool,
    term: u64,
}

/// The reason why a request did not produce a lock response.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The connection could not be opened, or it broke.
    #[error("{}", describe(.0))]
    Connection(Error),
    /// No reply arrived within this duration.
    #[error("the node did not reply within {0:.0?}")]
    Timeout(Duration),
    /// The node rejected the request with this HTTP status.
    #[error("the node rejected the request with status {}: {}", .0, .1.error)]
    Rejected(u16, Box<RefusalResponse>),
    /// The reply is not from a ringrift-p2p node.
    #[error("invalid reply from the node: {0}")]
    Malformed(String),
}

fn describe(error: &Error) -> String {
    match error {
        Error::Connect(cause) => format!("cannot connect to the node: {cause}"),
        Error::Http(cause) => format!("the request to the node failed: {cause}"),
        Error::Status(_) => format!("the request to the node failed: {error}"),
    }
}

/// The state of a session, from which another process on the same machine can resume it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Handover {
    config: Config,
    attempt: u64,
    grant: Option<Grant>,
    acquired_at: Duration,
}

/// One attempt to hold a lock.
#[derive(Debug)]
pub struct Session {
    config: Config,
    attempt: Attempt,
    /// The latest grant, kept after it has lapsed. Only `attempt` says whether the lock is held.
    grant: Option<Grant>,
    acquired_at: Duration,
    connection: Option<Connection>,
    /// See [`Session::follow_node`].
    node: Option<watch::Receiver<String>>,
    reporter: Reporter,
    late_grants: LateGrants,
    /// Only the response that first grants the lock says this, and a later one may confirm the grant.
    repeats_slot: bool,
}

impl Session {
    /// Creates a session with a random attempt ID.
    ///
    /// # Errors
    /// `config` is invalid, or the operating system provides no randomness.
    pub fn new(config: Config) -> io::Result<Self> {
        config.validate().map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let attempt = Attempt::new(getrandom::u64()? % ATTEMPT_LIMIT);
        Ok(Self {
            config,
            attempt,
            grant: None,
            acquired_at: Duration::ZERO,
            connection: None,
            node: None,
            reporter: Reporter::default(),
            late_grants: LateGrants::default(),
            repeats_slot: false,
        })
    }

    /// Returns the state for [`Session::resume`] and closes the connection. The caller must stop
    /// renewing.
    pub fn hand_over(&mut self) -> Handover {
        self.connection = None;
        Handover {
            config: self.config.clone(),
            attempt: self.attempt.id(),
            grant: self.held().cloned(),
            acquired_at: self.acquired_at,
        }
    }

    /// Resumes a session. If the lock has lapsed in the meantime, it can only be released.
    #[must_use]
    pub fn resume(Handover { config, attempt, grant, acquired_at }: Handover) -> Self {
        let mut attempt = Attempt::new(attempt);
        let now = boot_clock();
        if let Some(grant) = &grant {
            // A grant of no length that counts from the deadline restores that deadline.
            attempt.grant(now, grant.deadline, grant.token, Duration::ZERO);
        }
        if !attempt.is_held(now) {
            attempt.end();
        }

        Self {
            config,
            attempt,
            grant,
            acquired_at,
            connection: None,
            node: None,
            reporter: Reporter::default(),
            late_grants: LateGrants::default(),
            repeats_slot: false,
        }
    }

    /// Opens each new connection to the latest value of `node`, which replaces [`Config::node`].
    pub fn follow_node(&mut self, node: watch::Receiver<String>) {
        self.node = Some(node);
    }

    /// Sends the latest value of `report` with each request from now on. A change of the health, the
    /// penalty or the unreachable addresses is sent immediately.
    ///
    /// [`Session::report`] and [`Session::report_unreachable`] each override their part of it.
    pub fn report_candidate(&mut self, report: watch::Receiver<CandidateReport>) {
        self.reporter.follow_candidate(report);
    }

    /// Reports the health of the service from now on. Without this it is unchecked.
    pub fn report(&mut self, condition: watch::Receiver<Condition>) {
        self.reporter.follow(condition);
    }

    /// Reports the addresses that this machine cannot reach while it waits, or has removed as the
    /// holder.
    pub fn report_unreachable(&mut self, addresses: watch::Receiver<Vec<IpAddr>>) {
        self.reporter.follow_unreachable(addresses);
    }

    /// Asks for the default TTL of a virtual IP, even if the service has none.
    pub const fn request_short_ttl(&mut self) {
        self.reporter.short_ttl = true;
    }

    /// Reports the holder as failing with each renewal, for as long as `reason` has a value. This also
    /// applies to a plain lock and to a job, and does not affect the release.
    pub fn report_stuck(&mut self, reason: watch::Receiver<Option<String>>) {
        self.reporter.stuck = Some(reason);
    }

    /// Makes the release report that the program has failed, even if the lock is not a service.
    pub fn report_failure(&mut self, reason: String) {
        self.config
            .service
            .get_or_insert_with(|| Service { has_program: true, ..Service::default() });
        let condition = Condition { health: Health::Failing, reason: Some(reason) };
        self.report(watch::channel(condition).1);
    }

    /// Returns the configuration.
    #[must_use]
    pub const fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the grant if the lock is held now.
    pub fn held(&self) -> Option<&Grant> {
        if !self.attempt.is_held(boot_clock()) {
            return None;
        }
        self.grant.as_ref()
    }

    /// Builds a request with the fields that every operation shares.
    fn request(&mut self, leader_timeout: Duration) -> LockRequest {
        let Config { ttl, grace, .. } = self.config;
        let grace = match ttl {
            Some(ttl) => Some(self.config.grace_for(ttl)),
            None => grace,
        };

        LockRequest {
            attempt: Some(self.attempt.id()),
            ttl_seconds: ttl.map(|ttl| ttl.as_secs_f64()),
            grace_seconds: grace.map(|grace| grace.as_secs_f64()),
            timeout_seconds: Some(leader_timeout.as_secs_f64()),
            service: self.config.service.as_ref().map(|service| self.reporter.report(service)),
            ..LockRequest::default()
        }
    }

    /// Applies an offer to the attempt. Returns whether the lock is held.
    fn accept(&mut self, sent_at: Duration, offer: Grant) -> bool {
        let now = boot_clock();
        self.attempt.grant(now, sent_at, offer.token, offer.deadline.saturating_sub(sent_at));
        let Some((token, deadline)) = self.attempt.held(now) else { return false };
        self.grant = Some(Grant { token, deadline, ..offer });
        true
    }

    /// Sends one request. Cancelling it closes the connection, which withdraws a waiting acquire.
    async fn send(&mut self, request: &LockRequest) -> Result<LockResponse, RequestError> {
        let body = LockRequest {
            late: self.late_grants.is_late(),
            evidence: self.reporter.reported_evidence(),
            ..request.clone()
        };
        let body = serde_json::to_string(&body).map_err(malformed)?;

        let waits = [request.wait_seconds, request.timeout_seconds];
        let limit = REPLY_TIMEOUT + waits.into_iter().filter_map(duration).sum();
        let exchange = timeout(limit, self.post(body)).await;
        let reply = exchange.map_err(|_| RequestError::Timeout(limit))?;
        let (connection, status, body) = reply.map_err(RequestError::Connection)?;

        // A conflict and the lack of a leader are lock responses too.
        if !matches!(status, 200 | 409 | 503) {
            let refusal = serde_json::from_slice(&body).unwrap_or_default();
            return Err(RequestError::Rejected(status, refusal));
        }

        let response = serde_json::from_slice(&body).map_err(malformed)?;
        self.connection = Some(connection);
        Ok(response)
    }

    /// Posts `body` over the idle connection or a new one. Returns that connection with the
    /// response's status and body, so that only a valid response leads to its reuse.
    async fn post(&mut self, body: String) -> Result<(Connection, u16, Bytes), Error> {
        if self.connection.is_none()
            && let Some(node) = &self.node
        {
            self.config.node.clone_from(&node.borrow());
        }

        let Config { node, name, admin_token, .. } = &self.config;
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => Connection::open_identified(node, admin_token.as_ref()).await?,
        };
        let (status, body) = connection.post(node, &format!("/locks/{name}"), body).await?;
        Ok((connection, status, body))
    }
}

fn malformed(error: serde_json::Error) -> RequestError {
    RequestError::Malformed(error.to_string())
}

fn duration(seconds: Option<f64>) -> Option<Duration> {
    Duration::try_from_secs_f64(seconds?).ok()
}

fn elapsed(since: Duration) -> Duration {
    boot_clock().saturating_sub(since)
}

/// Sleeps until `delay` after `since`.
async fn pace(since: Duration, delay: Duration) {
    sleep(delay.saturating_sub(elapsed(since))).await;
}
