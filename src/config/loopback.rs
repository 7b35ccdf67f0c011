//! Configurations for clusters that run on a single machine.

use core::net::{IpAddr, Ipv4Addr};
use core::time::Duration;

use super::convert::parse;
use super::error::ConfigErrors;
use super::http::ALL_USERS;
use super::{Address, Config, DEFAULT_PORT, Host, LoadedConfig};

/// How the voters on one machine are addressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// 127.0.0.1, 127.0.0.2 and so on, with the configured ports.
    Addresses,
    /// 127.0.0.1 with ports 8770, 8771 and so on, for machines with a single loopback address.
    Ports,
}

/// Returns the built-in configuration: five voters, ranked in alphabetical order.
///
/// # Errors
/// Fails only if the built-in configuration is invalid, which would be a bug.
pub fn loopback() -> Result<LoadedConfig, ConfigErrors> {
    // The lease is short so that a demo fails over quickly.
    built_in("400ms")
}

/// Like [`loopback`], with a lease that leaves a command time to stop.
pub(crate) fn loopback_for_work() -> Result<LoadedConfig, ConfigErrors> {
    built_in("2s")
}

fn built_in(lease: &str) -> Result<LoadedConfig, ConfigErrors> {
    parse(&format!(
        "cluster: ringrift-loopback\n\
         voters: [a, b, c, d, e]\n\
         election: {{heartbeat_interval: 100ms, lease: {lease}, peer_timeout: 2s, election_timeout: 500ms}}\n"
    ))
}

/// Moves the voters of `config` to loopback addresses, in list order. Timings, priorities and GPUs
/// are kept; other hosts, `bind` and `data_dir` are dropped. Unless the file names an admin group,
/// every local process is an admin, so that the buttons of the web page work.
#[must_use]
pub fn on_loopback(config: &Config, layout: Layout) -> Config {
    let mut loopback_config = config.clone();
    loopback_config.http.bind = None;
    loopback_config.http.admin_group.get_or_insert_with(|| ALL_USERS.to_owned());
    loopback_config.data_dir = None;
    loopback_config.hosts.clear();
    loopback_config.retired.clear();

    // There are far fewer than 254 voters.
    for (number, id) in (1_u8..=254).zip(&config.voters) {
        let mut host = match config.hosts.get(id) {
            Some(host) => host.clone(),
            None => Host::with_address(Address::Name(id.as_str().to_owned()), &config.http),
        };
        host.bind = None;
        host.http_bind = None;
        host.bind_wait = Duration::ZERO;
        host.tailscale_ip = None;
        host.more_addresses.clear();
        host.listed_fallbacks = 0;

        let last_octet = match layout {
            Layout::Addresses => number,
            Layout::Ports => {
                host.port = DEFAULT_PORT + u16::from(number - 1);
                host.http_port = host.port;
                1
            }
        };
        host.address = Address::Ip(IpAddr::V4(Ipv4Addr::new(127, 0, 0, last_octet)));
        loopback_config.hosts.insert(*id, host);
    }
    loopback_config
}
