//! Tracks whether the local node is the leader, so that an application can check before each
//! action.
//!
//! The check must not block, so a background thread polls the node and caches the term and the
//! expiry of the lease. The check compares that expiry with the clock. The thread polls several
//! times per lease, and immediately when an event reports a change of leader.
//!
//! # Invariants
//!
//! 1. A lease is counted from when the request was *sent*, on a clock that keeps running while the
//!    machine is suspended. A slow response shortens the lease, and never extends it.
//! 2. Once the lease has expired, the check fails, whatever the thread or the node does.
//! 3. If the node's process exits, the cached lease is discarded, because its successor may release
//!    it.

use arc_swap::ArcSwapOption;
use core::net::SocketAddr;
use core::time::Duration;
use std::io;
use std::sync::Arc;
use std::thread;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::events::EventStream;
use super::leader::{Leader, LeaderView, NodeClient, PollError};

/// A node that takes longer than this to respond is considered hung.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The minimum and maximum polling interval while the node is the leader.
const LEADER_POLL_RANGE: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(2));

/// The polling interval while the node is not the leader and its event stream is open.
const FOLLOWER_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The polling interval while the event stream is closed or the node is not responding.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Tokio's timers stop while the machine is suspended, so the wait for a lease to expire is split
/// into sleeps of at most this length.
const MAX_SLEEP: Duration = Duration::from_secs(1);

/// The leadership state at one point in time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// Whether the local node was responding.
    pub attached: bool,
    /// The fencing token, if the local node was the leader.
    pub token: Option<u64>,
    /// The leader, according to the local node.
    pub leader: Option<Leader>,
}

/// The local node's lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct KnownLease {
    term: u64,
    expires_at: Duration,
}

/// The state shared between the background thread and the handles.
#[derive(Debug)]
struct Shared {
    lease: ArcSwapOption<KnownLease>,
    now: fn() -> Duration,
}

impl Shared {
    fn token(&self) -> Option<u64> {
        let now = (self.now)();
        self.lease.load().as_ref().filter(|lease| now < lease.expires_at).map(|lease| lease.term)
    }
}

/// A handle for checking whether the node on this machine is the leader.
///
/// Cloning and checking are cheap, and each clone tracks changes independently. Dropping the last
/// clone stops the background thread. Only [`changed`](Self::changed) is asynchronous, and it works
/// with any runtime.
///
/// If the lease expires, [`is_leader`](Self::is_leader) becomes false before another node can be
/// elected. If leadership is given up early, because the node is stopped or an operator requests an
/// election, the next leader may start a few milliseconds before this handle learns of it. A
/// resource that must never have two writers has to compare fencing [`token`](Self::token)s; see
/// `examples/fencing.rs`.
///
/// # Examples
///
/// ```no_run
/// use ringrift_client::{LOCAL, Leadership};
///
/// let leadership = Leadership::attach(LOCAL)?;
/// loop {
///     if let Some(token) = leadership.token() {
///         println!("doing one unit of work with fencing token {token}");
///     }
///     std::thread::sleep(std::time::Duration::from_millis(100));
/// }
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Leadership {
    shared: Arc<Shared>,
    snapshots: watch::Receiver<Snapshot>,
}

impl Leadership {
    /// Starts a background thread that polls the node at `node`, which is [`LOCAL`](crate::LOCAL)
    /// by default.
    ///
    /// The node must run under the same kernel, because its lease is measured with this process's
    /// clock. It does not have to be running yet: [`is_leader`](Self::is_leader) is false until it
    /// responds.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub fn attach(node: SocketAddr) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (worker, leadership) = new_worker(boot_clock);

        thread::Builder::new().name("leadership".to_owned()).spawn(move || {
            runtime.block_on(async {
                tokio::select! {
                    () = worker.poll(node) => {}
                    () = worker.expire_leases() => {}
                    () = worker.snapshots.closed() => {}
                }
            });
            // Nothing renews the lease any more.
            worker.shared.lease.store(None);
        })?;
        Ok(leadership)
    }

    /// Returns whether the local node is currently the leader. Never blocks.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.token().is_some()
    }

    /// Returns the fencing token, which is the term, if the local node is currently the leader.
    /// Never blocks.
    ///
    /// Every later leader has a higher token, so a resource that rejects tokens below the highest
    /// it has seen has only one writer at a time.
    #[must_use]
    pub fn token(&self) -> Option<u64> {
        self.shared.token()
    }

    /// Returns the current state.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        let mut snapshot = self.snapshots.borrow().clone();
        snapshot.token = self.token();
        snapshot
    }

    /// Waits until the leader or its term changes, or the node starts or stops responding, and
    /// returns the new state. Consecutive changes may be coalesced.
    ///
    /// A snapshot can be stale by the time it is returned, so call [`is_leader`](Self::is_leader)
    /// before each unit of work.
    ///
    /// # Errors
    /// Fails if the background thread has terminated unexpectedly. The application must then stop
    /// acting as the leader.
    ///
    /// # Cancel safety
    /// This method is cancel safe: the next call returns the change.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn work(mut leadership: ringrift_client::Leadership) {
    /// while let Ok(snapshot) = leadership.changed().await {
    ///     match snapshot.token {
    ///         Some(token) => println!("became the leader with fencing token {token}"),
    ///         None => println!("the leader is {:?}", snapshot.leader),
    ///     }
    /// }
    /// # }
    /// ```
    pub async fn changed(&mut self) -> io::Result<Snapshot> {
        if self.snapshots.changed().await.is_err() {
            return Err(io::Error::other("the leadership polling thread has terminated"));
        }
        self.snapshots.borrow_and_update();
        Ok(self.snapshot())
    }
}

/// Returns the time since boot, including time spent suspended.
pub(crate) fn boot_clock() -> Duration {
    #[cfg(target_os = "linux")]
    let clock = rustix::time::ClockId::Boottime;
    #[cfg(not(target_os = "linux"))]
    let clock = rustix::time::ClockId::Monotonic;
    let time = rustix::time::clock_gettime(clock);
    // The kernel never returns a negative time. If it did, the maximum would safely expire every
    // lease.
    Duration::try_from(time).unwrap_or(Duration::MAX)
}

/// Creates a worker and the first handle to its state.
fn new_worker(now: fn() -> Duration) -> (Worker, Leadership) {
    let shared = Arc::new(Shared { lease: ArcSwapOption::empty(), now });
    let (sender, snapshots) = watch::channel(Snapshot::default());
    let worker =
        Worker { shared: Arc::clone(&shared), snapshots: sender, lease_changed: Notify::new() };
    (worker, Leadership { shared, snapshots })
}

/// The state of the background thread.
struct Worker {
    shared: Arc<Shared>,
    snapshots: watch::Sender<Snapshot>,
    lease_changed: Notify,
}

impl Worker {
    /// Polls the node forever, periodically and whenever an event concerns the leader.
    async fn poll(&self, node: SocketAddr) {
        let mut client = NodeClient::new(node, REQUEST_TIMEOUT);
        let address = node.to_string();
        let mut events = None;

        loop {
            let result = client.leader(self.shared.now).await;
            let delay = self.apply(result);
            if let Some(stream) = &mut events {
                if let Ok(false) = timeout(delay, wait_for_leader_event(stream)).await {
                    events = None;
                }
                continue;
            }

            // The first event is `state`, which triggers another poll, so no change is missed in
            // between.
            let opened = EventStream::open(&address, None);
            events = timeout(delay.min(REQUEST_TIMEOUT), opened).await.ok().and_then(Result::ok);
            if events.is_none() {
                sleep(delay.min(RETRY_INTERVAL)).await;
            }
        }
    }

    /// Applies the result of a poll, and returns the delay until the next one.
    fn apply(&self, view: Result<(LeaderView, Duration), PollError>) -> Duration {
        match view {
            Ok((view, sent_at)) => self.apply_view(view, sent_at),
            Err(PollError::Gone) => {
                self.shared.lease.store(None);
                self.publish_detached(None);
                RETRY_INTERVAL
            }
            // The lease remains valid: no other node can be elected before it expires.
            Err(PollError::Timeout) => {
                let leader = self.snapshots.borrow().leader.clone();
                self.publish_detached(leader);
                RETRY_INTERVAL
            }
        }
    }

    fn apply_view(&self, view: LeaderView, sent_at: Duration) -> Duration {
        let lease = view.own_lease.map(|(term, remaining)| {
            let expires_at = sent_at.saturating_add(remaining);
            Arc::new(KnownLease { term, expires_at })
        });
        self.shared.lease.store(lease);
        self.lease_changed.notify_one();
        self.publish(Snapshot { attached: true, token: self.shared.token(), leader: view.leader });

        let (shortest, longest) = LEADER_POLL_RANGE;
        match view.own_lease {
            Some((_, remaining)) => (remaining / 4).clamp(shortest, longest),
            None => FOLLOWER_POLL_INTERVAL,
        }
    }

    fn publish_detached(&self, leader: Option<Leader>) {
        self.publish(Snapshot { attached: false, token: self.shared.token(), leader });
    }

    /// Publishes a new snapshot whenever a lease expires.
    async fn expire_leases(&self) {
        loop {
            let Some(expires_at) = self.shared.lease.load().as_ref().map(|lease| lease.expires_at)
            else {
                self.lease_changed.notified().await;
                continue;
            };

            let remaining = expires_at.saturating_sub((self.shared.now)());
            if remaining.is_zero() {
                self.shared.lease.store(None);
                // The cached leader was this node, unless a later response reported another.
                let mut snapshot = self.snapshots.borrow().clone();
                if snapshot.token.take().is_some() {
                    snapshot.leader = None;
                }
                self.publish(snapshot);
                continue;
            }

            tokio::select! {
                () = sleep(remaining.min(MAX_SLEEP)) => {}
                () = self.lease_changed.notified() => {}
            }
        }
    }

    fn publish(&self, snapshot: Snapshot) {
        self.snapshots.send_if_modified(|last| {
            let changed = *last != snapshot;
            *last = snapshot;
            changed
        });
    }
}

/// Waits for an event that concerns the leader. Returns false if the stream has ended.
async fn wait_for_leader_event(events: &mut EventStream) -> bool {
    let relevant_events =
        ["leader_changed", "leadership_gained", "leadership_lost", "term_raised", "state", "reset"];
    while let Some(event) = events.next().await {
        if relevant_events.contains(&event.name.as_str()) {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    thread_local! {
        static NOW: Cell<Duration> = const { Cell::new(Duration::from_secs(1)) };
    }

    fn now() -> Duration {
        NOW.get()
    }

    fn advance(millis: u64) {
        NOW.set(NOW.get() + Duration::from_millis(millis));
    }

    fn leader_view(term: u64, millis: u64) -> LeaderView {
        let leader = Leader { id: "a".to_owned(), address: None, term };
        let own_lease = Some((term, Duration::from_millis(millis)));
        LeaderView { own_lease, leader: Some(leader) }
    }

    /// A slow response shortens the lease (invariant 1).
    #[test]
    fn lease_counts_from_send() {
        let (worker, leadership) = new_worker(now);
        let sent_at = now();
        advance(600);
        worker.apply(Ok((leader_view(7, 1_000), sent_at)));
        assert_eq!(leadership.token(), Some(7));
        advance(399);
        assert!(leadership.is_leader());
        advance(1);
        assert!(!leadership.is_leader());
        // A response that took longer than the lease grants nothing.
        let sent_at = now();
        advance(1_000);
        worker.apply(Ok((leader_view(7, 1_000), sent_at)));
        assert_eq!((leadership.token(), leadership.snapshot().token), (None, None));
    }

    /// A lease expires on time even if the node hangs (invariant 2).
    #[test]
    fn timeout_does_not_extend_lease() {
        let (worker, leadership) = new_worker(now);
        worker.apply(Ok((leader_view(7, 1_000), now())));
        advance(999);
        worker.apply(Err(PollError::Timeout));
        assert!(leadership.is_leader());
        advance(1);
        worker.apply(Err(PollError::Timeout));
        assert!(!leadership.is_leader());
    }

    /// The node's next process may release the lease (invariant 3).
    #[test]
    fn node_exit_discards_lease() {
        let (worker, leadership) = new_worker(now);
        worker.apply(Ok((leader_view(7, 1_000), now())));
        worker.apply(Err(PollError::Gone));
        assert_eq!(leadership.token(), None);
        assert_eq!(leadership.snapshot(), Snapshot::default());
    }

    #[test]
    fn step_down_takes_effect_immediately() {
        let (worker, leadership) = new_worker(now);
        worker.apply(Ok((leader_view(7, 1_000), now())));
        worker.apply(Ok((LeaderView { own_lease: None, ..leader_view(8, 0) }, now())));
        assert_eq!(leadership.token(), None);
        assert_eq!(leadership.snapshot().leader.map(|leader| leader.term), Some(8));
    }

    #[test]
    fn polls_well_before_lease_expires() {
        let (worker, _leadership) = new_worker(now);
        for millis in [100, 400, 60_000] {
            let delay = worker.apply(Ok((leader_view(7, millis), now())));
            assert!(delay * 4 <= Duration::from_millis(millis), "{delay:?}");
            assert!(delay >= LEADER_POLL_RANGE.0);
        }
    }

    #[tokio::test]
    async fn changed_fires_once_and_is_cancel_safe() {
        let (worker, mut leadership) = new_worker(now);
        let mut other = leadership.clone();
        worker.apply(Ok((leader_view(7, 1_000), now())));
        tokio::select! {
            biased;
            () = core::future::ready(()) => {}
            _ = leadership.changed() => {}
        }
        assert_eq!(leadership.changed().await.unwrap().token, Some(7));
        // A renewal is not a change.
        worker.apply(Ok((leader_view(7, 1_000), now())));
        tokio::select! {
            biased;
            _ = leadership.changed() => panic!("nothing has changed"),
            () = core::future::ready(()) => {}
        }
        assert_eq!(other.changed().await.unwrap().token, Some(7));
        drop(worker);
        assert!(leadership.changed().await.is_err());
    }

    #[tokio::test]
    async fn lease_expiry_is_a_change() {
        let (worker, mut leadership) = new_worker(boot_clock);
        worker.apply(Ok((leader_view(7, 30), boot_clock())));
        leadership.changed().await.unwrap();
        tokio::select! {
            () = worker.expire_leases() => panic!("`expire_leases` returned"),
            snapshot = leadership.changed() => {
                let snapshot = snapshot.unwrap();
                assert_eq!((snapshot.token, snapshot.leader), (None, None));
                assert!(snapshot.attached);
            }
        }
    }

    #[test]
    fn dropping_last_handle_stops_thread() {
        let leadership = Leadership::attach(SocketAddr::from(([127, 0, 0, 1], 1))).unwrap();
        let shared = Arc::downgrade(&leadership.shared);
        let other = leadership.clone();
        drop(leadership);
        assert!(!other.is_leader());
        drop(other);
        let deadline = std::time::Instant::now() + Duration::from_secs(60);
        while shared.upgrade().is_some() {
            assert!(std::time::Instant::now() < deadline, "the thread is still running");
            thread::yield_now();
        }
    }
}
