//! Limits the number of open connections, evicting idle ones to make room for new ones.
//!
//! A client that opens thousands of connections and never completes a request must not lock out a
//! load balancer's `/health`, even for the few seconds until those requests time out.
//!
//! Invariants:
//! 1. The number of connections never exceeds the limit.
//! 2. A connection with a complete request is not evicted before its response, and a subscriber of
//!    `/events` is never evicted.
//! 3. Eviction starts with the client that has the most connections, longest idle first, so a
//!    greedy client cannot starve others.
//! 4. A connection that has been idle for less than [`GRACE`] is not evicted; the new connection
//!    waits instead.
//! 5. A local user gets at most three quarters of the slots that others leave free, because
//!    requests that wait for a lock cannot be evicted.

use core::net::IpAddr;
use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;
use tokio::task::{AbortHandle, yield_now};
use tokio::time::{Instant, timeout};

use crate::http::access::peer::Peer;

/// The minimum time that a client gets to complete its request.
pub(super) const GRACE: Duration = Duration::from_millis(20);

/// Up to one connection in this many is evicted per batch, because finding candidates scans the
/// whole table.
const EVICTION_BATCH_DIVISOR: usize = 32;

/// Up to this many connections do not noticeably delay each other.
const LIGHT_LOAD: usize = 64;

/// A pool of connection slots.
#[derive(Debug)]
pub(in crate::http) struct Connections {
    capacity: usize,
    table: Mutex<Table>,
    freed: Notify,
}

#[derive(Debug, Default)]
struct Table {
    next_id: u64,
    open: BTreeMap<u64, Connection>,
    count_by_client: BTreeMap<ClientId, usize>,
}

/// The client that a connection counts towards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::http) enum ClientId {
    /// An IPv4 address, or the /64 network of an IPv6 one, since one host can use all of it.
    Net(IpAddr),
    User(u32),
}

#[derive(Debug)]
struct Connection {
    client: ClientId,
    /// When the connection started waiting for a request; `None` while one is being served.
    idle_since: Option<Instant>,
    task: Option<AbortHandle>,
}

/// A connection's slot in the pool. Dropping it frees the slot.
#[derive(Debug)]
pub(in crate::http) struct ConnectionSlot {
    connections: Arc<Connections>,
    id: u64,
}

impl ClientId {
    pub(in crate::http) fn of(ip: IpAddr) -> Self {
        match ip.to_canonical() {
            IpAddr::V6(v6) if !v6.is_loopback() => {
                let [a, b, c, d, ..] = v6.segments();
                Self::Net(IpAddr::from([a, b, c, d, 0, 0, 0, 0]))
            }
            ip => Self::Net(ip),
        }
    }

    /// Returns whether the client is on this machine.
    pub(in crate::http) const fn is_local(self) -> bool {
        match self {
            Self::Net(ip) => ip.is_loopback(),
            Self::User(_) => true,
        }
    }
}

impl From<Peer> for ClientId {
    fn from(peer: Peer) -> Self {
        match peer {
            Peer::Tcp(address) => Self::of(address.ip()),
            Peer::Unix(user) => Self::User(user.uid),
        }
    }
}

impl Connections {
    /// Creates an empty pool with `capacity` slots.
    pub(in crate::http) fn new(capacity: usize) -> Self {
        Self { capacity, table: Mutex::default(), freed: Notify::new() }
    }

    /// Returns a slot for a new connection, evicting idle connections if necessary. Returns `None`
    /// if all are busy.
    pub(in crate::http) async fn admit(
        self: &Arc<Self>,
        client: ClientId,
    ) -> Option<ConnectionSlot> {
        if let Some(slot) = self.take_free_slot(client) {
            return Some(slot);
        }

        let batch = (self.capacity / EVICTION_BATCH_DIVISOR).max(1);
        loop {
            // Let pending requests be read and aborted tasks finish.
            yield_now().await;
            if let Some(slot) = self.take_free_slot(client) {
                return Some(slot);
            }

            let eviction = {
                let mut table = self.table();
                let only_client = table.has_used_share(client, self.capacity).then_some(client);
                table.evict_idle(Instant::now(), batch, only_client)
            };
            let wait = match eviction {
                Eviction::Evicted => continue,
                Eviction::NotBefore(wait) => wait,
                Eviction::NoneIdle => return None,
            };

            // Retry when a slot is freed or the grace period ends.
            let _ = timeout(wait, self.freed.notified()).await;
        }
    }

    /// Returns whether so few slots are free that keep-alive should be disabled.
    pub(super) fn is_nearly_full(&self) -> bool {
        self.table().open.len() > self.capacity - self.capacity / 4
    }

    /// Returns whether there are so few connections that either thread can serve any request.
    pub(super) fn is_lightly_loaded(&self) -> bool {
        self.table().open.len() <= LIGHT_LOAD
    }

    /// Registers the task that serves a connection. Eviction aborts this task.
    pub(super) fn set_task(&self, id: u64, task: AbortHandle) {
        if let Some(connection) = self.table().open.get_mut(&id) {
            connection.task = Some(task);
        }
    }

    fn take_free_slot(self: &Arc<Self>, client: ClientId) -> Option<ConnectionSlot> {
        let mut table = self.table();
        if table.open.len() >= self.capacity || table.has_used_share(client, self.capacity) {
            return None;
        }

        let id = table.next_id;
        table.next_id += 1;
        let idle_since = Some(Instant::now());
        table.open.insert(id, Connection { client, idle_since, task: None });
        *table.count_by_client.entry(client).or_default() += 1;
        drop(table);
        Some(ConnectionSlot { connections: Arc::clone(self), id })
    }

    /// Locks the table. Only the HTTP threads do so, and never across an await.
    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The result of an eviction attempt.
enum Eviction {
    Evicted,
    /// The first candidate becomes evictable after this delay.
    NotBefore(Duration),
    NoneIdle,
}

impl Table {
    /// Returns whether a local user holds three quarters of the slots that other clients leave free
    /// (invariant 5).
    fn has_used_share(&self, client: ClientId, capacity: usize) -> bool {
        let free = capacity.saturating_sub(self.open.len());
        matches!(client, ClientId::User(_))
            && self.count_by_client.get(&client).is_some_and(|&held| held >= 3 * free)
    }

    /// Evicts up to `batch` idle connections of the client that has the most connections. If
    /// `only_client` is set, no other client is considered.
    fn evict_idle(
        &mut self,
        now: Instant,
        batch: usize,
        only_client: Option<ClientId>,
    ) -> Eviction {
        let mut idle = Vec::new();
        for (&id, open) in &self.open {
            if open.task.is_none() || only_client.is_some_and(|client| open.client != client) {
                continue;
            }
            let Some(idle_since) = open.idle_since else { continue };
            let idle_for = now.saturating_duration_since(idle_since);
            let count = self.count_by_client.get(&open.client).copied().unwrap_or(0);
            idle.push((idle_for >= GRACE, count, idle_for, id));
        }

        // The best candidate sorts last.
        idle.sort_unstable();
        let Some(&(is_evictable, max_count, longest_idle, _)) = idle.last() else {
            return Eviction::NoneIdle;
        };
        if !is_evictable {
            return Eviction::NotBefore(GRACE.saturating_sub(longest_idle));
        }

        for &(is_evictable, count, _, id) in idle.iter().rev().take(batch) {
            if !is_evictable || count != max_count {
                break;
            }
            if let Some(connection) = self.remove(id)
                && let Some(task) = connection.task
            {
                task.abort();
            }
        }
        Eviction::Evicted
    }

    fn remove(&mut self, id: u64) -> Option<Connection> {
        let connection = self.open.remove(&id)?;
        if let Some(count) = self.count_by_client.get_mut(&connection.client) {
            *count -= 1;
            if *count == 0 {
                self.count_by_client.remove(&connection.client);
            }
        }
        Some(connection)
    }
}

impl ConnectionSlot {
    /// Returns the pool that this slot belongs to.
    pub(super) fn pool(&self) -> &Connections {
        &self.connections
    }

    /// Returns the ID to pass to [`Connections::set_task`].
    pub(in crate::http) const fn id(&self) -> u64 {
        self.id
    }

    /// Marks the connection as waiting for a request, which makes it evictable.
    pub(in crate::http) fn set_idle(&self) {
        self.set_idle_since(Some(Instant::now()));
    }

    /// Marks the connection as serving a request, which protects it from eviction.
    pub(in crate::http) fn set_busy(&self) {
        self.set_idle_since(None);
    }

    fn set_idle_since(&self, idle_since: Option<Instant>) {
        if let Some(connection) = self.connections.table().open.get_mut(&self.id) {
            connection.idle_since = idle_since;
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.connections.table().remove(self.id);
        self.connections.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::future::pending;
    use tokio::task::JoinHandle;
    use tokio::time::advance;

    fn client_at(text: &str) -> ClientId {
        ClientId::of(text.parse().unwrap())
    }

    /// Opens a connection that stays idle.
    async fn open(pool: &Arc<Connections>, source: &str) -> (Arc<ConnectionSlot>, JoinHandle<()>) {
        let slot = Arc::new(pool.admit(client_at(source)).await.unwrap());
        let kept = Arc::clone(&slot);
        let task = tokio::spawn(async move {
            let _kept = kept;
            pending::<()>().await;
        });
        pool.set_task(slot.id(), task.abort_handle());
        (slot, task)
    }

    #[tokio::test(start_paused = true)]
    async fn evicts_longest_idle_connection() {
        let pool = Arc::new(Connections::new(3));
        let mut tasks = Vec::new();
        for id in 0..3 {
            let (slot, task) = open(&pool, "10.0.0.1").await;
            if id == 0 {
                slot.set_busy();
            }
            tasks.push((slot, task));
            advance(GRACE).await;
        }
        let (_slot, _task) = open(&pool, "10.0.0.1").await;
        yield_now().await;
        assert_eq!(
            [0, 1, 2].map(|index: usize| tasks[index].1.is_finished()),
            [false, true, false]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn one_user_cannot_take_or_evict_the_slots_of_others() {
        let pool = Arc::new(Connections::new(17));
        let [greedy, other] = [1_000, 1_001].map(ClientId::User);
        let (_idle, task) = open(&pool, "127.0.0.1").await;
        advance(GRACE).await;
        let mut waiting = Vec::new();
        while let Some(slot) = pool.admit(greedy).await {
            slot.set_busy();
            waiting.push(slot);
        }
        assert_eq!(waiting.len(), 12);
        assert!(pool.admit(other).await.is_some() && !task.is_finished());
    }

    #[tokio::test(start_paused = true)]
    async fn eviction_waits_for_grace_period() {
        let pool = Arc::new(Connections::new(1));
        let (_slot, task) = open(&pool, "10.0.0.1").await;
        let started_at = Instant::now();
        let (_second, _task) = open(&pool, "10.0.0.2").await;
        assert_eq!(started_at.elapsed(), GRACE);
        yield_now().await;
        assert!(task.is_finished());
    }

    #[tokio::test(start_paused = true)]
    async fn rejects_when_all_are_busy() {
        let pool = Arc::new(Connections::new(2));
        let (first, _task) = open(&pool, "10.0.0.1").await;
        let (second, _other) = open(&pool, "10.0.0.1").await;
        first.set_busy();
        second.set_busy();
        advance(GRACE).await;
        assert!(pool.admit(client_at("10.0.0.2")).await.is_none());
        second.set_idle();
        advance(GRACE).await;
        assert!(pool.admit(client_at("10.0.0.2")).await.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn evicts_from_largest_client_by_ipv6_prefix() {
        let pool = Arc::new(Connections::new(4));
        let (_small_client_slot, small_client) = open(&pool, "10.0.0.1").await;
        advance(GRACE).await;
        let mut large_client = Vec::new();
        for host in 1..=3 {
            large_client.push(open(&pool, &format!("2001:db8::{host}")).await);
            advance(GRACE).await;
        }
        let (_slot, _task) = open(&pool, "10.0.0.2").await;
        yield_now().await;
        assert!(
            !small_client.is_finished()
                && large_client[0].1.is_finished()
                && !large_client[1].1.is_finished()
        );
    }

    #[tokio::test(start_paused = true)]
    async fn drop_frees_slot_and_forgets_client() {
        let pool = Arc::new(Connections::new(4));
        let taken: Vec<_> = (0..4).map(|_| pool.take_free_slot(client_at("10.0.0.1"))).collect();
        assert!(taken.iter().all(Option::is_some) && pool.is_nearly_full());
        assert!(pool.take_free_slot(client_at("10.0.0.1")).is_none());
        drop(taken);
        assert!(pool.table().count_by_client.is_empty() && !pool.is_nearly_full());
    }
}
