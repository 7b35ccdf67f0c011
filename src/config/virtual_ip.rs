//! The `address` key, a virtual IP that follows the leader, and the notation that it shares with
//! `lock --address`.

use core::net::IpAddr;
use core::time::Duration;
use ipnet::IpNet;
use ringrift_proto::election::lease::{guard, under_drift};
use ringrift_wire::NodeId;
use std::collections::BTreeMap;

use super::duration::format_duration;
use super::error::{ConfigError, ProblemKind};
use super::raw::Value;
use super::scalar::{strip_quotes, trimmed};
use super::section::Section;
use super::{Address, ElectionConfig, Host, Warning, in_tailscale_range, is_tailscale};

/// The longest time by which the address can expire ahead of the lease, with a slow round trip.
const EXPIRY_MARGIN: Duration = Duration::from_millis(1_500);
const _: () = assert!(EXPIRY_MARGIN.as_nanos() > ringrift_p2p_address::EXPIRY_MARGIN.as_nanos());

const ONE_ADDRESS: &str =
    "the leader holds one address; for more, use `ringrift-p2p lock NAME --address IP`";

/// Why a text is not a usable virtual IP.
#[derive(Debug, thiserror::Error)]
enum Invalid {
    #[error("`{0}` is not an IP address")]
    Syntax(String),
    #[error("`{0}` lists several addresses")]
    Several(String),
    #[error("`{0}` has options after the address, as in keepalived.conf")]
    Options(String, IpAddr),
    #[error("`{0}` is a network, not an address in it")]
    Network(String, IpAddr),
    #[error("`{0}` is the broadcast address of its subnet")]
    Broadcast(String, IpAddr),
    #[error("{0} cannot move between machines")]
    Immovable(IpAddr),
}

impl Invalid {
    /// Returns the remedy, which is `for_several` if there is more than one address.
    fn remedy(&self, for_several: &str) -> String {
        match self {
            Self::Broadcast(..) => {
                "choose another address, or omit the prefix length if the block is routed"
                    .to_owned()
            }
            Self::Syntax(_) | Self::Network(..) => {
                "use an unused address on the machines' subnet, such as 10.0.0.100".to_owned()
            }
            Self::Several(_) => for_several.to_owned(),
            Self::Options(_, ip) => {
                format!("write only `{ip}`: the interface is the one on that address's subnet")
            }
            Self::Immovable(_) => "use `forward`, which works on any network".to_owned(),
        }
    }
}

/// Parses the value of `lock --address`.
///
/// # Errors
/// Returns the problem and its remedy.
pub fn parse_virtual_ip(text: &str) -> Result<IpAddr, String> {
    let ip = match parse(text) {
        // The last address of a routed block is usable. The helper refuses the actual broadcast
        // address of an interface.
        Ok(ip) | Err(Invalid::Broadcast(_, ip)) => ip,
        Err(invalid) => {
            return Err(format!("{invalid}; {}", invalid.remedy("repeat --address for each")));
        }
    };

    // A unit may start before its LAN is up, and then has to wait for an interface like any other.
    let is_unit = std::env::var_os("INVOCATION_ID").is_some();
    match tailnet_virtual_ip_error(ip) {
        Some(error) if !is_unit => Err(error),
        _ => Ok(ip),
    }
}

/// Returns an error if this machine takes `ip` for a Tailscale address. Parsing a configuration
/// does not check this, because the file must also load on a witness in another network.
#[must_use]
pub fn tailnet_virtual_ip_error(ip: IpAddr) -> Option<String> {
    if !is_tailscale(ip) {
        return None;
    }
    Some(format!(
        "{ip} is on none of this machine's LANs, and a Tailscale address cannot move between \
         machines; use `forward`, which works on any network"
    ))
}

fn parse(text: &str) -> Result<IpAddr, Invalid> {
    let mut words = words(text);
    let Some((ip, prefix_len)) = words.next().and_then(parse_word) else {
        return Err(Invalid::Syntax(text.to_owned()));
    };
    if let Some(word) = words.next() {
        return Err(match parse_word(word) {
            Some(_) => Invalid::Several(text.to_owned()),
            None => Invalid::Options(text.to_owned(), ip),
        });
    }

    if is_immovable(ip) {
        return Err(Invalid::Immovable(ip));
    }

    // Both addresses of a point-to-point subnet are usable.
    if let Ok(subnet) = IpNet::new(ip, prefix_len)
        && prefix_len + 1 < subnet.max_prefix_len()
    {
        if subnet.network() == ip {
            return Err(Invalid::Network(text.to_owned(), ip));
        }
        if ip.is_ipv4() && subnet.broadcast() == ip {
            return Err(Invalid::Broadcast(text.to_owned(), ip));
        }
    }
    Ok(ip)
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split([' ', '\t', '\n', ',']).filter(|word| !word.is_empty())
}

/// Parses an address with an optional prefix length, as printed by `ip address`.
fn parse_word(word: &str) -> Option<(IpAddr, u8)> {
    let (ip, prefix_len) = word.split_once('/').unwrap_or((word, "0"));
    Some((ip.parse().ok()?, prefix_len.parse().ok()?))
}

/// Returns whether the address survives one lost heartbeat. The kernel counts its lifetime in whole
/// seconds.
fn outlasts_a_lost_heartbeat(election: &ElectionConfig) -> bool {
    let lease = election.lease.max;
    let usable = under_drift(lease, election.clock_drift_ppm).saturating_sub(guard(lease));
    let lifetime = usable.saturating_sub(EXPIRY_MARGIN).as_secs();
    Duration::from_secs(lifetime) > 2 * election.heartbeat_interval
}

/// Discards an `address` value that contains a space or is a mapping, with a warning. Another
/// program that shares the file may use the key for a postal address, for example.
///
/// Nodes have always started with such a value, so it is not an error even if it begins with an IP
/// address. `check` rejects it then: see [`ignores_virtual_ip`].
pub(super) fn skip_if_unusable(top: &mut Section<'_>) {
    if let Some(text) = top.peek("address").and_then(Value::text)
        && has_space(text)
        && let Err(invalid) = parse(strip_quotes(trimmed(text)))
        && matches!(invalid, Invalid::Several(_) | Invalid::Options(..))
        && let Some(node) = top.take("address")
    {
        top.diagnostics.add_warning(ConfigError {
            key: top.key_path("address"),
            at: Some(node.at),
            problem: format!("the virtual IP is ignored, because {invalid}"),
            remedy: invalid.remedy(ONE_ADDRESS),
            kind: ProblemKind::IgnoredVirtualIp,
        });
    }

    top.skip_if_foreign("address", |value| match value {
        Value::Plain(text) | Value::Quoted(text) => !has_space(text),
        Value::List(_) => true,
        Value::Map(_) => false,
    });
}

fn has_space(text: &str) -> bool {
    trimmed(text).contains(' ')
}

/// Returns whether `warning` is about a virtual IP that the node would not use.
#[must_use]
pub fn ignores_virtual_ip(warning: &Warning) -> bool {
    matches!(warning, Warning::Key(finding) if finding.kind == ProblemKind::IgnoredVirtualIp)
}

/// Parses and validates the virtual IP.
pub(super) fn read(
    top: &mut Section<'_>,
    election: &ElectionConfig,
    hosts: &BTreeMap<NodeId, Host>,
) -> Option<IpAddr> {
    if matches!(top.peek("address"), Some(Value::List(items)) if items.len() > 1) {
        top.take("address");
        top.error("address", "expected one address, got a list", ONE_ADDRESS);
        return None;
    }

    let ip = match parse(strip_quotes(top.text("address")?)) {
        Ok(ip) => ip,
        // Linux can assign such an address, so an existing cluster may depend on it.
        Err(invalid @ (Invalid::Network(_, ip) | Invalid::Broadcast(_, ip))) => {
            top.warn("address", invalid.to_string(), invalid.remedy(ONE_ADDRESS));
            ip
        }
        Err(invalid) => {
            top.error("address", invalid.to_string(), invalid.remedy(ONE_ADDRESS));
            return None;
        }
    };

    let owner = hosts
        .iter()
        .find(|(_, host)| host.address == Address::Ip(ip) || host.more_addresses.contains(&ip));
    if let Some((id, _)) = owner {
        let problem = format!("{ip} is already the address of {id}");
        top.error("address", problem, "choose an address that no machine uses");
    }

    if election.lease.is_fixed() && !outlasts_a_lost_heartbeat(election) {
        let problem = format!(
            "a lease of {} with heartbeats of {} is too short for a virtual IP, whose lifetime is counted in whole seconds",
            format_duration(election.lease.max),
            format_duration(election.heartbeat_interval)
        );
        let remedy = "omit `election.lease` and `election.heartbeat_interval`, or set only `election.lease: 4s`";
        top.error("address", problem, remedy);
    }
    Some(ip)
}

/// Returns whether `ip` cannot be reassigned to another machine, whatever the network.
fn is_immovable(ip: IpAddr) -> bool {
    let is_link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    is_link_local
        || (ip.is_ipv6() && in_tailscale_range(ip))
        || ip.is_loopback()
        || ip.is_unspecified()
        || ip.is_multicast()
}

#[cfg(test)]
mod tests {
    use super::{ignores_virtual_ip, parse_virtual_ip};
    use crate::config::{Config, parse};

    fn parse_with(text: &str) -> Result<Config, String> {
        let text = format!("voters: [a]\nhosts: {{a: {{address: 10.0.0.1}}}}\n{text}\n");
        parse(&text).map(|loaded| loaded.config).map_err(|errors| errors.to_string())
    }

    #[test]
    fn virtual_ip_must_be_unused_and_movable() {
        for valid in ["10.0.0.100", "10.0.0.100/24"] {
            let config = parse_with(&format!("address: {valid}")).unwrap();
            assert_eq!(config.virtual_ip, "10.0.0.100".parse().ok());
        }
        assert!(parse_with("address: 100.100.1.1").is_ok());
        assert!(parse_with("address: 'fd00::5/64'").is_ok());
        assert!(parse_with("address: 10.0.0.100\nelection: {lease: 4s}").is_ok());
        for (invalid, expected) in [
            ("address: ten", "not an IP address"),
            ("address: 10.0.0.100/x", "not an IP address"),
            ("address: [10.0.0.100, 'fd00::5']", "lock NAME --address"),
            ("address: 10.0.0.100,10.0.0.101", "lock NAME --address"),
            ("address: 10.0.0.1", "the address of a"),
            ("address: 'fd7a:115c:a1e0::1'", "use `forward`"),
            ("address: 127.0.0.9", "use `forward`"),
            ("address: 'fe80::9'", "use `forward`"),
            ("address: 10.0.0.100\nelection: {lease: 2}", "whole seconds"),
            (
                "address: 10.0.0.100\nelection: {lease: 4s, heartbeat_interval: 1400ms}",
                "heartbeats",
            ),
        ] {
            let error = parse_with(invalid).unwrap_err();
            assert!(error.contains(expected), "{invalid}: {error}");
        }
    }

    #[test]
    fn common_mistake_is_a_warning_with_the_cause() {
        for (value, cause, ip) in [
            ("10.0.0.100/24 dev eth0", "write only `10.0.0.100`", None),
            ("10.0.0.100 fd00::5", "lock NAME --address", None),
            ("10.0.0.100, 10.0.0.101", "lock NAME --address", None),
            ("10.0.0.0/24", "is a network", "10.0.0.0".parse().ok()),
            ("10.0.0.255/24", "broadcast", "10.0.0.255".parse().ok()),
        ] {
            let loaded = parse(&format!("voters: [a, b, c]\naddress: {value}\n")).unwrap();
            assert_eq!(loaded.config.virtual_ip, ip, "{value}");
            let warning = loaded.warnings.iter().find(|found| found.to_string().contains(cause));
            assert_eq!(warning.map(ignores_virtual_ip), Some(ip.is_none()), "{value}");
        }
    }

    #[test]
    fn option_names_the_cause() {
        for valid in ["10.0.0.4", "10.0.0.4/24", "10.0.0.4/31", "10.0.0.4/32"] {
            assert_eq!(parse_virtual_ip(valid), Ok([10, 0, 0, 4].into()));
        }
        for (invalid, expected) in [
            ("", "not an IP address"),
            ("10.0.0.100/24 dev eth0", "keepalived"),
            ("10.0.0.100,fd00::5", "repeat --address"),
            ("fd00::/64", "is a network"),
            ("fd7a:115c:a1e0::1", "cannot move"),
        ] {
            let error = parse_virtual_ip(invalid).unwrap_err();
            assert!(error.contains(expected), "{invalid}: {error}");
        }
    }

    #[test]
    fn option_accepts_the_last_address_of_a_routed_block() {
        assert_eq!(parse_virtual_ip("192.0.2.7/29"), Ok([192, 0, 2, 7].into()));
    }
}
