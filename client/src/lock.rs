//! A named lock that a background thread keeps alive.

use arc_swap::ArcSwapOption;
use core::net::SocketAddr;
use core::time::Duration;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::connection::Error;
use super::leadership::boot_clock;
use super::session::{
    AcquireError, Acquired, Config, Grant, Limits, RELEASE_TIMEOUT, RequestError, Session, Status,
};
use super::token;

/// A cluster-wide named lock. It is renewed in the background and released when dropped.
///
/// Call [`token`](Self::token) before each unit of work, and drop the lock once it returns `None`.
/// A process can be frozen between that check and a write, so storage that must never see two
/// writers has to reject a token lower than the highest it has seen.
///
/// If the cluster has an admin token, it is found the way the `ringrift-p2p` command finds it: in
/// `RINGRIFT_CLUSTER_AUTH_TOKEN`, the file named by `RINGRIFT_CLUSTER_AUTH_TOKEN_FILE`,
/// `~/.ringrift/cluster_auth_token`, or `/etc/default/ringrift-p2p`.
///
/// # Examples
///
/// ```no_run
/// use ringrift_client::{LOCAL, Lock};
///
/// let lock = Lock::acquire(LOCAL, "backup")?;
/// while let Some(token) = lock.token() {
///     println!("one unit of work, with fencing token {token}");
/// }
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Debug)]
pub struct Lock {
    grant: Arc<ArcSwapOption<Grant>>,
    is_stopped: AtomicBool,
    /// Dropping the sender makes the thread release the lock.
    renewer: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Lock {
    /// Blocks until the lock is acquired, with the default [options](LockOptions).
    ///
    /// `node` is the address of the node on this machine, which is [`LOCAL`](crate::LOCAL) by
    /// default.
    ///
    /// # Errors
    /// See [`LockOptions::acquire`].
    pub fn acquire(node: SocketAddr, name: &str) -> io::Result<Self> {
        Self::options().acquire(node, name)
    }

    /// Returns a builder for acquiring a lock with a TTL, a grace period or a timeout.
    pub fn options() -> LockOptions {
        LockOptions::default()
    }

    /// Returns the fencing token if work may continue. Never blocks.
    ///
    /// Returns `None` if the lock is lost, if it is within its [grace period](LockOptions::grace)
    /// of expiring, or if an operator is moving it to another machine. Once it has returned `None`,
    /// it always does.
    #[must_use]
    pub fn token(&self) -> Option<u64> {
        let grant = self.grant.load();
        if let Some(grant) = grant.as_ref()
            && boot_clock() < grant.stop_at()
            && !grant.yields
            && !self.is_stopped.load(Ordering::Relaxed)
        {
            return Some(grant.token);
        }

        self.is_stopped.store(true, Ordering::Relaxed);
        None
    }

    /// Releases the lock. This is equivalent to dropping it.
    ///
    /// Blocks for up to 2 s. If the release does not reach the leader, the lock expires after its
    /// TTL.
    pub fn release(self) {
        drop(self);
    }
}

impl Drop for Lock {
    /// Releases the lock, blocking for up to 2 s. If the release does not get through, the lock
    /// expires after its TTL.
    fn drop(&mut self) {
        if let Some((release, thread)) = self.renewer.take() {
            drop(release);
            let _ = thread.join();
        }
    }
}

/// Options for acquiring a [`Lock`].
///
/// # Examples
///
/// ```no_run
/// use ringrift_client::{LOCAL, Lock};
/// use std::time::Duration;
///
/// let lock = Lock::options()
///     .ttl(Duration::from_secs(300))
///     .grace(Duration::from_secs(60))
///     .wait(Duration::from_secs(10))
///     .acquire(LOCAL, "train")?;
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct LockOptions {
    ttl: Option<Duration>,
    grace: Option<Duration>,
    wait: Option<Duration>,
}

impl LockOptions {
    /// Sets how long the lock outlives its last renewal, from 2 s to 1 h.
    ///
    /// A longer TTL survives longer outages, and delays the takeover when this machine is lost. The
    /// default is 13 s plus the grace period, or more in a cluster with a long lease.
    pub const fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Sets how long before the lock expires [`Lock::token`] starts returning `None`.
    ///
    /// Choose the longest time that one unit of work takes. It must be shorter than the TTL. The
    /// default is 2 s, or a quarter of the TTL if that is less.
    pub const fn grace(mut self, grace: Duration) -> Self {
        self.grace = Some(grace);
        self
    }

    /// Sets how long to wait for the lock. Zero fails if it is held. The default is to wait
    /// indefinitely.
    pub const fn wait(mut self, wait: Duration) -> Self {
        self.wait = Some(wait);
        self
    }

    /// Blocks until the lock is acquired.
    ///
    /// `name` is 1 to 63 letters, digits, `.`, `_` or `-`, starting with a letter or digit.
    ///
    /// # Errors
    /// - [`ErrorKind::InvalidInput`]: the name, the TTL, the grace period or the configured admin
    ///   token is invalid.
    /// - [`ErrorKind::TimedOut`]: the lock was not available within [`wait`](Self::wait).
    /// - [`ErrorKind::PermissionDenied`]: the node requires an admin token, or a different one.
    /// - [`ErrorKind::QuotaExceeded`]: the cluster has too many locks or waiters.
    /// - Any other kind: the first request to the node failed. Later outages are retried.
    pub fn acquire(&self, node: SocketAddr, name: &str) -> io::Result<Lock> {
        let admin_token =
            token::find().map_err(|error| io::Error::new(ErrorKind::InvalidInput, error))?;
        let session = Session::new(Config {
            node: node.to_string(),
            admin_token,
            name: name.to_owned(),
            ttl: self.ttl,
            grace: self.grace,
            rank: 0,
            service: None,
            job: None,
        })?;
        let limits = Limits { wait: self.wait, connect: Duration::ZERO };

        let grant = Arc::new(ArcSwapOption::empty());
        let (release, released) = oneshot::channel();
        let (acquired, result) = mpsc::channel();
        let shared = Arc::clone(&grant);
        let thread = thread::Builder::new().name("lock".to_owned()).spawn(move || {
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime.block_on(hold(session, limits, &shared, acquired, released)),
                Err(error) => drop(acquired.send(Err(error))),
            }
        })?;

        result.recv().map_err(io::Error::other)??;
        Ok(Lock { grant, is_stopped: AtomicBool::new(false), renewer: Some((release, thread)) })
    }
}

/// Runs the background thread: acquires the lock, renews it until `released` closes, and releases
/// it.
async fn hold(
    mut session: Session,
    limits: Limits,
    shared: &ArcSwapOption<Grant>,
    acquired: mpsc::Sender<io::Result<()>>,
    released: oneshot::Receiver<()>,
) {
    match acquire(&mut session, limits).await {
        Ok(grant) => shared.store(Some(Arc::new(grant))),
        Err(error) => {
            let _ = acquired.send(Err(error));
            return;
        }
    }
    let _ = acquired.send(Ok(()));

    let renewals = async {
        let publish = |status| match status {
            Status::Renewed(grant) => shared.store(Some(Arc::new(grant))),
            Status::Revoked(_) => shared.store(None),
            Status::Failed(_) => {}
        };
        session.keep_alive(publish).await;
        // Never complete: even an expired lock is released only once the program has stopped its
        // work and dropped the `Lock`.
        core::future::pending::<()>().await;
    };
    tokio::select! {
        () = renewals => {}
        _ = released => {}
    }

    let _ = timeout(RELEASE_TIMEOUT, session.release(None)).await;
}

async fn acquire(session: &mut Session, limits: Limits) -> io::Result<Grant> {
    match session.acquire(limits, |_| {}).await {
        Ok(Acquired::Held(grant)) => Ok(grant),
        Ok(Acquired::Skipped(_)) => {
            Err(io::Error::new(ErrorKind::InvalidData, "the node treated the lock as a job"))
        }
        Err(AcquireError::Timeout(reason)) => {
            session.cancel().await;
            Err(io::Error::new(ErrorKind::TimedOut, reason))
        }
        Err(AcquireError::Limit(reason)) => Err(io::Error::new(ErrorKind::QuotaExceeded, reason)),
        Err(AcquireError::Denied(reason)) => {
            Err(io::Error::new(ErrorKind::PermissionDenied, reason))
        }
        Err(AcquireError::Request(error)) => {
            let kind = match &error {
                RequestError::Connection(Error::Connect(cause)) => cause.kind(),
                RequestError::Rejected(401 | 403, _) => ErrorKind::PermissionDenied,
                _ => ErrorKind::Other,
            };
            Err(io::Error::new(kind, error))
        }
    }
}
