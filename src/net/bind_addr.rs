//! Determines which addresses a node binds, and waits until this machine has them.
//!
//! At boot, a node often starts before Tailscale or a network interface is up.
//! [`ports`](super::ports) does the actual binding.
//!
//! 1. Startup waits only for an address that the configuration file specifies, and for at most
//!    `bind_wait`.
//! 2. `bind: tailscale` means the host's Tailscale IP address in the file, or else the one that the
//!    `tailscale` command reports.

use core::fmt;
use core::net::IpAddr;
use core::time::Duration;
use ringrift_wire::NodeId;
use std::thread;
use std::time::Instant;
use tracing::info;

use super::tailscale::{self, Tailscale};
use crate::config::identity::{self, IdentityError};
use crate::config::local_addrs::machine_has;
use crate::config::{Address, Bind, Config, Env, Host, in_tailscale_range};
use crate::system::systemd::ServiceManager;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// How often the wait is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The minimum time that a service waits to identify its machine. Nobody is watching a service
/// start, and a failure would only cause a restart.
const MIN_SERVICE_WAIT: Duration = Duration::from_secs(10);

/// The extra startup time requested from the service manager at each attempt. It comfortably
/// exceeds [`RETRY_INTERVAL`] plus the duration of an attempt.
const START_EXTENSION: Duration = Duration::from_secs(10);

/// The addresses to bind. `None` leaves the choice to [`ports`](super::ports).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BindAddrs {
    pub gossip: Option<IpAddr>,
    pub http: Option<IpAddr>,
}

/// The error returned when this machine does not have the address to bind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BindAddrUnavailable {
    /// The configured value.
    bind: Bind,
    /// The address that the value refers to, if known.
    address: Option<IpAddr>,
    /// The state of Tailscale, if it was queried.
    tailscale: Option<Box<Tailscale>>,
    /// How long startup waited for the address.
    waited: Duration,
}

impl fmt::Display for BindAddrUnavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { bind, address, tailscale, waited } = self;
        match address {
            Some(ip) => {
                write!(
                    f,
                    "this machine does not have the address {ip} required by `bind: {bind}`"
                )?;
            }
            None => write!(f, "cannot determine an address for `bind: {bind}`")?,
        }
        if waited.as_secs() > 0 {
            write!(f, " after {} s", waited.as_secs())?;
        }

        if *bind != Bind::Tailscale {
            return f.write_str(
                "; correct the address, bring the interface up, or set `bind_wait` to wait for it",
            );
        }
        let Some(tailscale) = tailscale else {
            return f.write_str(
                "; the `tailscale` command is missing or not responding: start Tailscale, or bind \
                 an IP address",
            );
        };

        if let Some(outage) = tailscale.outage() {
            write!(f, "; {}", tailscale::outage_advice(outage))?;
        }
        if tailscale.is_userspace() {
            f.write_str(
                "; Tailscale runs in userspace mode, which has no address to bind: use `bind: 127.0.0.1`, \
                 where it delivers the tailnet's connections",
            )?;
        }

        match (address, tailscale.addresses.as_slice()) {
            (_, []) => Ok(()),
            (Some(ip), addresses) if addresses.contains(ip) => Ok(()),
            (_, addresses) => {
                let addresses: Vec<_> = addresses.iter().map(ToString::to_string).collect();
                write!(f, "; its Tailscale address is {}", addresses.join(" and "))
            }
        }
    }
}

impl core::error::Error for BindAddrUnavailable {}

/// Returns the addresses to bind, waiting up to `bind_wait` for this machine to have them.
///
/// # Errors
/// Fails if one of them is still unavailable after that time.
pub fn wait(config: &Config, me: NodeId) -> Result<BindAddrs, BindAddrUnavailable> {
    let timeout = config.hosts.get(&me).map_or(Duration::ZERO, |host| host.bind_wait);
    retry_until(timeout, || resolve(config, me), |_| true).map_err(|(error, waited)| {
        let tailscale = match (error.bind, error.tailscale) {
            (Bind::Tailscale, None) => tailscale::query_blocking(false).map(Box::new),
            (_, tailscale) => tailscale,
        };
        BindAddrUnavailable { tailscale, waited, ..error }
    })
}

/// Returns the addresses to bind, without waiting.
///
/// # Errors
/// Fails if this machine does not have one of them.
pub fn resolve(config: &Config, me: NodeId) -> Result<BindAddrs, BindAddrUnavailable> {
    find(config, me, machine_has, || tailscale::query_blocking(false))
}

/// Determines this node's name, like [`identity::identify`].
///
/// If the name depends on an address that the machine does not have yet, this waits for up to the
/// longest `bind_wait` of any host. A service waits at least [`MIN_SERVICE_WAIT`], because it may
/// start before the network. Only then do the [fallbacks](or_fallback_name) count, unless there is
/// nothing to wait for.
///
/// # Errors
/// See [`identity::identify`].
pub fn identify(flag: Option<&str>, env: &Env, config: &Config) -> Result<NodeId, IdentityError> {
    let mut timeout =
        if ServiceManager::from_env().is_connected() { MIN_SERVICE_WAIT } else { Duration::ZERO };
    for host in config.hosts.values() {
        if let Address::Ip(ip) = host.address
            && !ip.is_loopback()
        {
            timeout = timeout.max(host.bind_wait);
        }
    }

    let identified = retry_until(
        timeout,
        || identify_now(flag, env, config, Tailscale::is_running),
        |error| {
            matches!(error, IdentityError::NotFound { .. }) && !is_host_name_certain(env, config)
        },
    );
    or_fallback_name(identified.map_err(|(error, _)| error), env, config)
}

/// If nothing else identifies this machine, falls back to its host name, and then to
/// [`identity::by_address_list`]. The host name does not overrule a running Tailscale, unless this
/// machine has run under that name before.
///
/// # Errors
/// Also fails with [`IdentityError::NameTaken`].
pub fn or_fallback_name(
    identified: Result<NodeId, IdentityError>,
    env: &Env,
    config: &Config,
) -> Result<NodeId, IdentityError> {
    if identified.is_ok() {
        return identified;
    }

    let name = match identity::or_host_name(identified, env, config) {
        Err(error @ IdentityError::NotFound { .. }) => {
            return identity::by_address_list(env, config, machine_has).ok_or(error);
        }
        identified => identified?,
    };
    if !identity::has_run_as(name, env, config)
        && let Some(Address::Name(host_name)) = config.address_of(name)
        && let Some(tailscale) = tailscale::query_blocking(true)
        && let Some(&holder) = tailscale.look_up(host_name).first()
        && !tailscale.addresses.contains(&holder)
    {
        return Err(IdentityError::NameTaken { name, holder });
    }
    Ok(name)
}

/// Returns whether the host name identifies this machine, and no late address would contradict it.
fn is_host_name_certain(env: &Env, config: &Config) -> bool {
    let Some(me) = identity::by_host_name(env, config) else { return false };
    if identity::has_run_as(me, env, config) {
        return true;
    }

    // A running Tailscale has had its say, but one that is starting may yet report another name.
    if config.hosts.values().any(|host| host.address.ip().is_some()) {
        return false;
    }
    match tailscale::try_query_blocking(false) {
        Ok(tailscale) => tailscale.is_running(),
        Err(error) => error == tailscale::QueryError::NotInstalled,
    }
}

/// Determines this node's name without waiting, and without regard to the host name.
///
/// If no configured address is local, this queries Tailscale, provided that its state is
/// `acceptable`. Tailscale knows the machine's MagicDNS name, and knows its address even in
/// userspace mode or while it is down.
///
/// # Errors
/// See [`identity::identify`].
pub fn identify_now(
    flag: Option<&str>,
    env: &Env,
    config: &Config,
    acceptable: impl Fn(&Tailscale) -> bool,
) -> Result<NodeId, IdentityError> {
    let result = identity::identify(flag, env, config, machine_has);
    if matches!(result, Err(IdentityError::NotFound { .. }))
        && config.hosts.values().any(may_be_on_tailnet)
        && let Some(tailscale) = tailscale::query_blocking(false).filter(acceptable)
        && let Some(me) = tailscale.own_host(config)
    {
        return Ok(me);
    }
    result
}

fn may_be_on_tailnet(host: &Host) -> bool {
    host.address.ip().is_none_or(in_tailscale_range)
}

/// Retries `attempt` until it succeeds, times out, or fails permanently. On failure, returns the
/// last error and the time spent waiting.
fn retry_until<T, E: fmt::Display>(
    timeout: Duration,
    attempt: impl Fn() -> Result<T, E>,
    is_transient: impl Fn(&E) -> bool,
) -> Result<T, (E, Duration)> {
    let started = Instant::now();
    let manager = ServiceManager::from_env();
    let mut next_log = Duration::ZERO;

    loop {
        let error = match attempt() {
            Ok(value) => {
                if !next_log.is_zero() {
                    let waited = started.elapsed().as_secs_f64();
                    info!(waited, "this node's address is now available");
                }
                return Ok(value);
            }
            Err(error) => error,
        };

        let waited = started.elapsed();
        if waited >= timeout || !is_transient(&error) {
            return Err((error, waited));
        }

        if waited >= next_log {
            next_log = waited + LOG_INTERVAL;
            let left = (timeout - waited).as_secs();
            info!(%error, left, "waiting for this node's address");
        }
        manager.extend_start("waiting for its address", START_EXTENSION);
        thread::sleep(RETRY_INTERVAL);
    }
}

/// Resolves the configured bind addresses. `is_local` returns whether this machine has an address.
fn find(
    config: &Config,
    me: NodeId,
    is_local: impl Fn(IpAddr) -> bool,
    query: impl Fn() -> Option<Tailscale>,
) -> Result<BindAddrs, BindAddrUnavailable> {
    let host = config.hosts.get(&me);
    let http = host.map_or(config.http.bind, |host| host.http_bind);
    let gossip = host.and_then(|host| host.bind);

    let mut addresses = BindAddrs::default();
    if let Some(bind) = gossip {
        addresses.gossip = Some(resolve_bind(bind, host, &is_local, &query)?);
    }
    if http == gossip {
        addresses.http = addresses.gossip;
    } else if let Some(bind) = http {
        addresses.http = Some(resolve_bind(bind, host, &is_local, &query)?);
    }
    Ok(addresses)
}

fn resolve_bind(
    bind: Bind,
    host: Option<&Host>,
    is_local: impl Fn(IpAddr) -> bool,
    query: impl Fn() -> Option<Tailscale>,
) -> Result<IpAddr, BindAddrUnavailable> {
    let configured = match bind {
        Bind::Ip(ip) => Some(ip),
        Bind::Tailscale => host.and_then(tailscale_addr),
    };
    if let Some(ip) = configured {
        if ip.is_unspecified() || is_local(ip) {
            return Ok(ip);
        }
        return Err(BindAddrUnavailable {
            bind,
            address: configured,
            tailscale: None,
            waited: Duration::ZERO,
        });
    }

    let tailscale = query();
    let addresses = tailscale.as_ref().map_or(&[][..], |status| &status.addresses);
    match addresses.iter().find(|ip| is_local(**ip)) {
        Some(ip) => Ok(*ip),
        None => Err(BindAddrUnavailable {
            bind,
            address: addresses.first().copied(),
            tailscale: tailscale.map(Box::new),
            waited: Duration::ZERO,
        }),
    }
}

/// Returns the host's configured Tailscale address, if it is an IP address rather than a name.
pub(crate) fn tailscale_addr(host: &Host) -> Option<IpAddr> {
    if let Some(text) = &host.tailscale_ip
        && let Ok(ip) = text.parse()
    {
        return Some(ip);
    }
    match host.address {
        Address::Ip(ip) if in_tailscale_range(ip) => Some(ip),
        Address::Ip(_) | Address::Name(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config;
    use crate::net::tailscale::recorded::{RUNNING, USERSPACE};

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn status(text: &[u8]) -> Option<Tailscale> {
        tailscale::parse(text)
    }

    /// Resolves the bind addresses of a host `entry` on a machine that has the addresses `local`.
    fn resolve_entry(
        entry: &str,
        local: &[&str],
        query: impl Fn() -> Option<Tailscale>,
    ) -> Result<BindAddrs, String> {
        let config = config::parse(&format!("voters: [a]\nhosts:\n  a: {{{entry}}}")).unwrap();
        let local = |own: IpAddr| local.iter().any(|text| ip(text) == own);
        find(&config.config, "a".parse().unwrap(), local, query).map_err(|error| error.to_string())
    }

    fn both(text: &str) -> BindAddrs {
        BindAddrs { gossip: Some(ip(text)), http: Some(ip(text)) }
    }

    #[test]
    fn unconfigured_address_is_not_required() {
        let no_query = || panic!("Tailscale must not be queried");
        assert_eq!(resolve_entry("address: 100.64.0.1", &[], no_query), Ok(BindAddrs::default()));
        let all = resolve_entry("address: 100.64.0.1, bind: 0.0.0.0", &[], no_query);
        assert_eq!(all, Ok(both("0.0.0.0")));
    }

    #[test]
    fn configured_tailscale_ip_takes_precedence() {
        let no_query = || panic!("Tailscale must not be queried");
        let local = ["100.64.0.1", "fd7a:115c:a1e0::1", "10.0.0.1"];
        for (entry, binds) in [
            ("address: 10.0.0.1, tailscale_ip: 100.64.0.1", "100.64.0.1"),
            ("tailscale_ip: 'fd7a:115c:a1e0::1'", "fd7a:115c:a1e0::1"),
            ("address: 100.64.0.1", "100.64.0.1"),
        ] {
            let entry = format!("{entry}, bind: tailscale");
            assert_eq!(resolve_entry(&entry, &local, no_query), Ok(both(binds)), "{entry}");
        }
        let http_only =
            resolve_entry("tailscale_ip: 100.64.0.1, http: {bind: tailscale}", &local, no_query);
        assert_eq!(http_only, Ok(BindAddrs { gossip: None, http: Some(ip("100.64.0.1")) }));
    }

    #[test]
    fn falls_back_to_first_local_tailscale_address() {
        let query = || status(RUNNING);
        for entry in ["address: a.example", "address: 203.0.113.5"] {
            let entry = format!("{entry}, bind: tailscale");
            let v6 = "fd7a:115c:a1e0:ab12:4843:cd96:6240:1";
            assert_eq!(resolve_entry(&entry, &["100.64.0.1", v6], query), Ok(both("100.64.0.1")));
            assert_eq!(resolve_entry(&entry, &[v6], query), Ok(both(v6)));
            let error = resolve_entry(&entry, &["203.0.113.5"], query).unwrap_err();
            assert!(error.contains("100.64.0.1"), "{error}");
        }
    }

    #[test]
    fn errors_name_address_and_remedy() {
        let error = |entry: &str, query: fn() -> Option<Tailscale>| {
            resolve_entry(entry, &[], query).unwrap_err()
        };
        let address = error("address: 10.0.0.1, bind: 10.0.0.9", || None);
        assert!(address.contains("10.0.0.9") && address.contains("`bind_wait`"), "{address}");
        let absent = error("address: a.example, bind: tailscale", || None);
        assert!(absent.contains("start Tailscale"), "{absent}");
        let userspace = error("address: a.example, bind: tailscale", || status(USERSPACE));
        assert!(userspace.contains("bind: 127.0.0.1"), "{userspace}");
        let other = BindAddrUnavailable {
            bind: Bind::Tailscale,
            address: Some(ip("100.64.0.9")),
            tailscale: status(RUNNING).map(Box::new),
            waited: Duration::from_secs(60),
        };
        let other = other.to_string();
        assert!(other.contains("100.64.0.9") && other.contains("address is 100.64.0.1"), "{other}");
        assert!(other.contains("after 60 s"), "{other}");
    }
}
