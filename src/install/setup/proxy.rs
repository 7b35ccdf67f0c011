//! Chooses the proxy and the address of a machine on which Tailscale runs in userspace mode.

use core::net::IpAddr;
use std::env;
use std::sync::LazyLock;

use super::environment_file;
use super::options::SetupOptions;
use crate::config::in_tailscale_range;
use crate::exit::Failure;
use crate::net::tailscale;
use crate::peer::dial::Proxy;

const PROXY_HINT: &str = "start tailscaled with --socks5-server=localhost:1055, and add `--proxy \
    socks5://localhost:1055`";

/// Returns the proxy to use and save: `--proxy` if given, or else `ALL_PROXY` if Tailscale runs in
/// userspace mode. On other machines, that variable is meant for internet access.
///
/// # Errors
/// Exit status 64 if the URL is invalid or contains a password.
pub(super) fn choose(flag: Option<&str>) -> Result<Option<String>, Failure> {
    let Some(url) = flag.map(str::to_owned).or_else(from_env) else { return Ok(None) };
    parse(&url)?;
    if url.contains('@') {
        return Err(Failure::usage(
            "`setup` saves the proxy in a file that every user can read, so its URL must not \
             contain a password",
        ));
    }
    Ok(Some(url))
}

/// Refuses `--proxy` beside `--config`, because the proxy is saved in `node.json`, which a machine
/// with the user's own file does not have.
///
/// # Errors
/// Exit status 64.
pub(super) fn check_can_be_saved(options: &SetupOptions) -> Result<(), Failure> {
    if options.config.is_none() || options.proxy.is_none() {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "--proxy cannot be saved with --config. Give it to the node instead, and repeat this \
         command without it: add `--proxy URL` to RINGRIFT_OPTIONS in {}, or without a service, to \
         `ringrift-p2p run`",
        environment_file::PATH
    ))
    .nothing_changed())
}

fn from_env() -> Option<String> {
    let url = ["ALL_PROXY", "all_proxy"]
        .into_iter()
        .filter_map(|name| env::var(name).ok())
        .find(|value| !value.is_empty())?;
    if userspace_addresses().is_empty() { None } else { Some(url) }
}

pub(super) fn parse(url: &str) -> Result<Proxy, Failure> {
    Proxy::new(url, "").map_err(Failure::usage)
}

/// Returns the Tailscale address for a new cluster, or an `Err` that explains why it cannot be
/// used. Returns `None` unless Tailscale runs in userspace mode.
pub(super) fn bootstrap_address(has_proxy: bool) -> Option<Result<IpAddr, String>> {
    let address = userspace_addresses().first().copied()?;
    if has_proxy {
        return Some(Ok(address));
    }
    Some(Err(format!(
        "Tailscale runs in userspace mode without a proxy, so it is not used. To use it, \
         {PROXY_HINT} and `--address {address}`.\n"
    )))
}

/// Returns the Tailscale address at which `inviter` reaches this machine. `None` unless `inviter`
/// is on the tailnet and Tailscale runs in userspace mode.
///
/// # Errors
/// Exit status 64 if that address is needed but there is no proxy.
pub(super) fn joiner_address(inviter: &str, has_proxy: bool) -> Result<Option<IpAddr>, Failure> {
    let ip = match inviter.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) if in_tailscale_range(ip) => ip,
        _ => return Ok(None),
    };

    let own_ip =
        userspace_addresses().iter().copied().find(|own_ip| own_ip.is_ipv4() == ip.is_ipv4());
    if own_ip.is_some() && !has_proxy {
        return Err(Failure::usage(format!(
            "Tailscale runs in userspace mode here, so {inviter} is reachable only through its \
             proxy: {PROXY_HINT}"
        ))
        .nothing_changed());
    }
    Ok(own_ip)
}

/// Queries Tailscale once and caches the result, so that the proxy and the address are consistent.
fn userspace_addresses() -> &'static [IpAddr] {
    static ADDRESSES: LazyLock<Vec<IpAddr>> = LazyLock::new(|| {
        // Retry once. On a busy machine, a single timeout would otherwise select the LAN address.
        match tailscale::query_blocking(false).or_else(|| tailscale::query_blocking(false)) {
            Some(status) if status.is_running() && status.is_userspace() => status.addresses,
            _ => Vec::new(),
        }
    });
    &ADDRESSES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_invalid_url_or_password() {
        let url = "socks5://localhost:1055";
        assert_eq!(choose(Some(url)).unwrap().as_deref(), Some(url));
        for bad in ["localhost", "", "socks5://user:secret@localhost:1055"] {
            assert!(!choose(Some(bad)).unwrap_err().message.contains("secret"), "{bad}");
        }
    }
}
