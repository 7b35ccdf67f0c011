//! Resolves host names with the system resolver, falling back to Tailscale.
//!
//! MagicDNS names resolve normally if Tailscale is allowed to configure the system resolver. If it
//! is not, as in many containers, the `tailscale` command still knows them.
//!
//! 1. The event loop never waits for the system resolver or for the command.
//! 2. At most one `tailscale` command runs at a time, and its result is cached for all lookups.

use core::cell::OnceCell;
use core::net::{IpAddr, SocketAddr};
use core::time::Duration;
use std::io;
use std::net::ToSocketAddrs as _;
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tracing::debug;

use super::peer_names::Resolver;
use super::tailscale::{self, Tailscale};

const CACHE_TTL: Duration = Duration::from_secs(5);

/// The result of a Tailscale query, and when it was obtained.
type CachedStatus = (Instant, Option<Tailscale>);

/// The asynchronous resolver. Both the system resolver and the Tailscale query run on blocking
/// threads.
#[derive(Clone, Debug, Default)]
pub struct SystemResolver {
    cache: Arc<Mutex<Option<CachedStatus>>>,
}

impl Resolver for SystemResolver {
    async fn look_up(&self, name: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        let resolved = tokio::net::lookup_host((name, port)).await.map(Iterator::collect::<Vec<_>>);
        if resolved.as_ref().is_ok_and(|ips| !ips.is_empty()) {
            return resolved;
        }

        let ips = self.look_up_in_tailscale(name).await;
        if ips.is_empty() {
            return resolved;
        }
        debug!(name, "resolved by Tailscale");
        Ok(ips.into_iter().map(|ip| SocketAddr::new(ip, port)).collect())
    }
}

impl SystemResolver {
    async fn look_up_in_tailscale(&self, name: &str) -> Vec<IpAddr> {
        // Concurrent lookups wait here and share the result.
        let mut cache = self.cache.lock().await;
        if cache.as_ref().is_none_or(|(cached_at, _)| cached_at.elapsed() > CACHE_TTL) {
            // Spawning a process may block.
            let status = tokio::task::spawn_blocking(|| tailscale::query_blocking(true)).await;
            *cache = Some((Instant::now(), status.ok().flatten()));
        }

        match &*cache {
            Some((_, Some(status))) => status.look_up(name).to_vec(),
            _ => Vec::new(),
        }
    }
}

/// A blocking resolver, which queries Tailscale at most once.
#[derive(Debug, Default)]
pub struct BlockingResolver {
    tailscale: OnceCell<Option<Tailscale>>,
}

impl BlockingResolver {
    /// Returns the addresses of a name, or an empty list if it does not resolve.
    pub fn look_up(&self, name: &str, port: u16) -> Vec<IpAddr> {
        let resolved = look_up_in_system(name, port);
        if !resolved.is_empty() {
            return resolved;
        }
        self.tailscale().map(|status| status.look_up(name).to_vec()).unwrap_or_default()
    }

    pub(super) fn tailscale(&self) -> Option<&Tailscale> {
        self.tailscale.get_or_init(|| tailscale::query_blocking(true)).as_ref()
    }
}

/// Returns the addresses that the system resolver has for a name. This blocks.
pub(super) fn look_up_in_system(name: &str, port: u16) -> Vec<IpAddr> {
    match (name, port).to_socket_addrs() {
        Ok(addresses) => addresses.map(|address| address.ip().to_canonical()).collect(),
        Err(_) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn ip_address_resolves_to_itself() {
        let resolved = SystemResolver::default().look_up("127.0.0.9", 7).await.unwrap();
        assert_eq!(resolved, ["127.0.0.9:7".parse().unwrap()]);
    }

    #[tokio::test]
    async fn unknown_name_fails() {
        assert!(SystemResolver::default().look_up("nowhere.invalid", 7).await.is_err());
    }
}
