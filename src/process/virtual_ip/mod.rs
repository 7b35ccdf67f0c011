//! The client of `ringrift-address`, the helper that assigns a virtual IP for the leader or for a
//! lock.
//!
//! Each renewal of the lease or the lock sends the helper a new expiry time. The helper removes the
//! address when the connection closes, so it never outlives the holder. See
//! `address/src/service.rs` for the server.
//!
//! # Invariants
//!
//! 1. The leader's address is added before `on_gain` runs, and its removal starts before the
//!    command is stopped and `on_lose` runs.
//! 2. No other machine may take over until it is gone. The kernel removes it by the last expiry
//!    time, even if the helper hangs.

mod helper;
mod lapses;

use core::net::IpAddr;
use core::time::Duration;
use ringrift_p2p_address::{LinkChanges, MIN_TIME_LEFT, Problem, Refusal, Request};
use rustix::process::geteuid;
use socket2::{Domain, SockAddr, Socket, Type};
use std::os::unix::net;
use std::{fs, io};
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Interest};
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::descendants::POLL_INTERVAL;
use crate::config::local_addrs::machine_has;
use crate::system::accounts::LocalAccounts;
use crate::system::clock::{Clock as _, SystemClock};
use crate::telemetry::log_targets;
pub use helper::Helper;
pub use ringrift_p2p_address::EXPIRY_MARGIN;
use ringrift_proto::locks::{ADDRESS_MARGIN, MIN_USABLE_GRANT};
use ringrift_proto::time::Instant;

// `proto` has its own copies, because it cannot depend on the helper.
const _: () = assert!(ADDRESS_MARGIN.as_nanos() == EXPIRY_MARGIN.as_nanos());
const _: () = assert!(MIN_USABLE_GRANT.as_nanos() == MIN_TIME_LEFT.as_nanos());

/// How long to wait for a response from the helper, and how long leader work waits for the address.
const TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for the response to a renewal. An overloaded machine may stall the helper for
/// seconds, and closing the connection would make it remove the address when it resumes.
const HOLD_TIMEOUT: Duration = Duration::from_secs(5);

/// The delay between attempts to add the address, which doubles with each failure.
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// How often [`monitor`] repeats its check while no link changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Whether the virtual IP is assigned, as of the latest renewal.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum AddressState {
    /// The helper has not responded yet or is restarting, or too little of the lease is left.
    Pending,
    Assigned,
    /// The last attempt failed for this reason. Another will follow.
    Failed(String),
}

/// A virtual IP that this machine holds.
#[derive(Debug)]
pub struct HeldAddress {
    ip: IpAddr,
    until: watch::Receiver<Instant>,
    state: watch::Receiver<AddressState>,
    task: JoinHandle<()>,
}

impl HeldAddress {
    /// Starts holding `ip` until the time in `until`, which advances with each renewal. Without
    /// renewals, the address may be removed up to [`EXPIRY_MARGIN`] earlier.
    pub fn hold(ip: IpAddr, until: watch::Receiver<Instant>) -> Self {
        let (sender, state) = watch::channel(AddressState::Pending);
        let assignment = keep_assigned(ip, until.clone(), sender);
        let lapses = lapses::log(ip, until.clone(), state.clone());
        let task = tokio::spawn(async move {
            tokio::join!(assignment, lapses);
        });
        Self { ip, until, state, task }
    }

    /// Subscribes to the address's state.
    pub fn state(&self) -> watch::Receiver<AddressState> {
        self.state.clone()
    }

    /// Waits for the address to be assigned, or for a timeout. The work starts even after a
    /// timeout, because a leader without the address is better than none; it then transfers
    /// leadership to a voter that can hold the address.
    pub async fn wait(&mut self) {
        let assigned = self.state.wait_for(|state| *state == AddressState::Assigned);
        let _ = timeout(TIMEOUT, assigned).await;
    }

    /// Starts removing the address. The returned future completes once it is gone.
    pub fn release(self) -> impl Future<Output = ()> {
        self.task.abort();
        let expiry = *self.until.borrow();
        wait_removed(Some(self.ip), expiry)
    }
}

/// Waits until this machine no longer has the address, and no pending request from this or a
/// previous process can bring it back. Gives up at `expiry`, when the kernel must have removed it.
pub async fn wait_removed(ip: Option<IpAddr>, expiry: Instant) {
    let Some(ip) = ip else { return };

    let removal = async {
        loop {
            let cannot_return = match connect(ip) {
                Ok(mut helper) => request(&mut helper, Request::Release).await.is_ok(),
                // The helper is not running, so nothing can add the address again.
                Err(_) => true,
            };
            // The helper may have failed to remove the address.
            if cannot_return && !machine_has(ip) {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let _ = timeout(SystemClock.now().until(expiry), removal).await;
}

/// Checks that this machine could hold the address.
///
/// # Errors
/// Returns a description of the problem.
pub async fn check(ip: IpAddr) -> Result<(), String> {
    request_check(ip).await.map_err(|error| Problem::new(ip, &error).to_string())
}

/// Returns why this machine cannot hold the address, or `None` if it can, and keeps that up to date
/// until every receiver is dropped. The loss or return of a carrier shows at once.
pub async fn monitor(ip: IpAddr) -> watch::Receiver<Option<Problem>> {
    let links = Links::watch();
    let initial = request_check(ip).await.err().map(|error| Problem::new(ip, &error));
    let (sender, problem) = watch::channel(initial);

    tokio::spawn(async move {
        let mut was_reachable = true;
        while !sender.is_closed() {
            if was_reachable {
                let _ = timeout(CHECK_INTERVAL, links.changed()).await;
            } else {
                sleep(CHECK_INTERVAL).await;
            }

            let error = request_check(ip).await.err();
            let is_reachable = error.as_ref().is_none_or(|error| Refusal::of(error).is_some());
            // A restart or a stall of the helper is no reason for a failover, so it may miss one
            // check. With both timeouts, that allows a stall of 5 s.
            if is_reachable || !was_reachable {
                update(&sender, error.map(|error| Problem::new(ip, &error)));
            }
            was_reachable = is_reachable;
        }
    });
    problem
}

/// Sends one ARP request or neighbor solicitation for the address. Returns whether another host has
/// replied, or `None` if the request could not be sent.
pub async fn gets_reply(ip: IpAddr) -> Option<bool> {
    match request(&mut connect(ip).ok()?, Request::Reach).await {
        Ok(()) => Some(true),
        Err(error) if Refusal::of(&error) == Some(&Refusal::NoReply) => Some(false),
        Err(_) => None,
    }
}

async fn request_check(ip: IpAddr) -> io::Result<()> {
    // Expiry times use this process's clock, so the helper verifies that its own agrees.
    let sent_at = SystemClock.now();
    let check = Request::Check(Duration::from_nanos(sent_at.as_nanos()));
    match request(&mut connect(ip)?, check).await {
        // If this process has stalled too, the helper takes the old timestamp for another clock.
        Err(_) if SystemClock.now() >= sent_at + TIMEOUT => Err(not_responding()),
        result => result,
    }
}

/// Publishes `value`, and wakes the receivers only if it is new.
fn update<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    if *sender.borrow() != value {
        sender.send_replace(value);
    }
}

async fn keep_assigned(
    ip: IpAddr,
    mut until: watch::Receiver<Instant>,
    state: watch::Sender<AddressState>,
) {
    let links = Links::watch();
    let mut has_warned = false;
    let mut backoff = INITIAL_BACKOFF;
    let mut assigned_at = None;

    loop {
        let held: io::Result<()> = async {
            let mut helper = connect(ip)?;
            loop {
                let expiry = Duration::from_nanos(until.borrow_and_update().as_nanos());
                request(&mut helper, Request::Hold(expiry)).await?;
                if *state.borrow() != AddressState::Assigned && !machine_has(ip) {
                    return Err(io::Error::other("the address was not assigned to this machine"));
                }
                update(&state, AddressState::Assigned);
                backoff = INITIAL_BACKOFF;
                assigned_at = Some(SystemClock.now());

                tokio::select! {
                    renewed = until.changed() => if renewed.is_err() {
                        return Ok(());
                    },
                    // The helper drops the address with the carrier, and adds it only on request.
                    () = links.changed() => {}
                    // The helper has died, and its successor will remove the address.
                    _ = helper.fill_buf() => {}
                }
            }
        }
        .await;

        let Err(error) = held else { return };
        if !has_warned {
            has_warned = true;
            warn!(target: log_targets::VIRTUAL_IP, %ip, %error, "cannot assign the virtual IP");
        }

        // Only a renewal helps if the lease is about to expire.
        if matches!(Refusal::of(&error), Some(Refusal::Expiring | Refusal::Expired)) {
            update(&state, AddressState::Pending);
            if until.changed().await.is_err() {
                return;
            }
        } else {
            // As in `monitor`, a restart of the helper is no reason for a failover.
            let may_be_restarting = Refusal::of(&error).is_none()
                && assigned_at.is_some_and(|at| SystemClock.now() < at + TIMEOUT);
            if may_be_restarting {
                update(&state, AddressState::Pending);
            } else {
                update(&state, AddressState::Failed(Problem::new(ip, &error).to_string()));
            }
            backoff = match timeout(backoff, links.changed()).await {
                Ok(()) => INITIAL_BACKOFF,
                Err(_) => (backoff * 2).min(MAX_BACKOFF),
            };
        }
    }
}

/// Notifications of changes to this machine's links. If a sandbox forbids netlink there are none,
/// and the callers' timers take over.
struct Links(Option<AsyncFd<LinkChanges>>);

impl Links {
    fn watch() -> Self {
        let Ok(changes) = LinkChanges::subscribe() else { return Self(None) };
        #[expect(deprecated, reason = "the replacement is unsafe, and the descriptor is owned")]
        let registered = AsyncFd::with_interest(changes, Interest::READABLE);
        Self(registered.ok())
    }

    /// Waits until a link has changed since the last call. This is cancel-safe.
    async fn changed(&self) {
        if let Some(changes) = &self.0
            && let Ok(mut ready) = changes.readable().await
        {
            ready.clear_ready();
            return changes.get_ref().clear();
        }
        core::future::pending::<()>().await;
    }
}

fn connect(ip: IpAddr) -> io::Result<BufReader<UnixStream>> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    // A hung helper must not block this process.
    socket.set_nonblocking(true)?;
    socket.connect(&SockAddr::unix(format!("\0ringrift-address/{ip}"))?).map_err(|_| {
        let unit = format!("ringrift-address@{ip}");
        io::Error::other(format!("{unit} is not running; run `sudo systemctl enable --now {unit}`"))
    })?;
    let stream = UnixStream::from_std(net::UnixStream::from(socket))?;

    // Any user can bind the abstract socket while the helper is not running.
    let user = stream.peer_cred()?.uid();
    if !may_run_helper(user) {
        return Err(io::Error::other(format!(
            "the ringrift-address socket is held by an untrusted user (uid {user})"
        )));
    }
    Ok(BufReader::new(stream))
}

fn may_run_helper(user: u32) -> bool {
    if user == 0 || user == geteuid().as_raw() {
        return true;
    }
    // The node may run as root for its hooks, while the helper runs as the service user.
    LocalAccounts::read().service_uid() == Some(user) || is_unmapped(user)
}

/// Returns whether `user` is unmapped in this user namespace. A service with private users can
/// identify only root and itself.
fn is_unmapped(user: u32) -> bool {
    /// The overflow UID, which represents all unmapped users.
    const NOBODY: u32 = 65_534;
    let uid_map = fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
    user == NOBODY && !uid_map.split_whitespace().eq(["0", "0", "4294967295"])
}

fn not_responding() -> io::Error {
    io::Error::other("ringrift-address is not responding")
}

async fn request(helper: &mut BufReader<UnixStream>, request: Request) -> io::Result<()> {
    let mut response = String::new();
    let exchange = async {
        helper.get_mut().write_all(format!("{request}\n").as_bytes()).await?;
        helper.read_line(&mut response).await
    };

    let limit = if matches!(request, Request::Hold(_)) { HOLD_TIMEOUT } else { TIMEOUT };
    match timeout(limit, exchange).await.map_err(|_| not_responding())?? {
        0 => Err(io::Error::other("ringrift-address has stopped")),
        1 => Ok(()),
        _ => Err(Refusal::parse(response.trim_end()).into()),
    }
}
