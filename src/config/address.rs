//! Parses and classifies host addresses.

use core::fmt;
use core::net::{IpAddr, SocketAddr};
use ringrift_wire::NodeId;

use super::diagnostics::Diagnostics;
use super::scalar::{escaped, strip_quotes};
use super::{Address, Position};

impl Address {
    /// Returns the IP address, or `None` for a host name.
    #[must_use]
    pub const fn ip(&self) -> Option<IpAddr> {
        match self {
            Self::Ip(ip) => Some(*ip),
            Self::Name(_) => None,
        }
    }

    /// Formats the address as `host:port` for a URL.
    #[must_use]
    pub fn with_port(&self, port: u16) -> String {
        match self {
            Self::Ip(ip) => SocketAddr::new(*ip, port).to_string(),
            Self::Name(name) => format!("{name}:{port}"),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(ip) => ip.fmt(f),
            Self::Name(name) => f.write_str(name),
        }
    }
}

/// Parses a unicast IP address or a host name.
///
/// # Errors
/// Returns the problem and its remedy.
pub(super) fn read(raw: &str) -> Result<Address, (String, &'static str)> {
    let text = strip_quotes(raw);
    if let Ok(ip) = text.parse::<IpAddr>() {
        let ip = ip.to_canonical();
        if ip.is_unspecified() || ip.is_multicast() || is_broadcast(ip) {
            let problem = format!("{text} is not a unicast address");
            return Err((problem, "use the address at which other nodes reach this host"));
        }
        return Ok(Address::Ip(ip));
    }

    let name = text.strip_suffix('.').unwrap_or(text);
    let last_is_number =
        name.rsplit('.').next().is_some_and(|last| last.bytes().all(|byte| byte.is_ascii_digit()));
    if text.len() > 253 || !name.split('.').all(is_label) || last_is_number {
        let problem = format!("`{}` is neither an IP address nor a host name", escaped(raw));
        let remedy = "use an IPv4 or IPv6 address without a port or brackets, or a host name";
        return Err((problem, remedy));
    }
    Ok(Address::Name(text.to_owned()))
}

/// Returns whether `label` may stand between two dots of a host name.
fn is_label(label: &str) -> bool {
    (1..=63).contains(&label.len())
        && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
}

/// Returns whether `ip` is the IPv4 broadcast address.
pub(super) fn is_broadcast(ip: IpAddr) -> bool {
    matches!(ip.to_canonical(), IpAddr::V4(v4) if v4.is_broadcast())
}

/// Returns whether `text` is a placeholder such as `100.x.x.x`.
pub(super) fn is_placeholder(text: &str) -> bool {
    text.split('.').count() == 4
        && text.split('.').all(|part| is_wildcard(part) || part.parse::<u8>().is_ok())
        && text.split('.').any(is_wildcard)
}

fn is_wildcard(octet: &str) -> bool {
    !octet.is_empty() && octet.bytes().all(|byte| matches!(byte, b'x' | b'X'))
}

/// Returns whether a host name looks like an IPv4 address with a typo, such as `10.0.0.l`.
pub(super) fn is_mistyped_ip(name: &str) -> bool {
    let labels: Vec<&str> = name.split('.').collect();
    let numeric_labels = labels.iter().filter(|label| label.parse::<u8>().is_ok()).count();
    let are_short = labels.iter().all(|label| label.len() <= 3);
    labels.len() == 4
        && (numeric_labels == 3 || (numeric_labels == 2 && are_short))
        && !is_placeholder(name)
}

/// Uses a host's name as its address, for a host without a configured one.
pub(super) fn from_name(
    id: NodeId,
    path: &str,
    position: Option<Position>,
    diagnostics: &Diagnostics,
) -> Address {
    read(id.as_str()).unwrap_or_else(|(problem, _)| {
        let remedy = format!("set an `address` under `hosts.{id}`");
        diagnostics.error(
            path,
            position,
            format!("a host without `address` is reached by its name, but {problem}"),
            remedy,
        );
        Address::Name(id.as_str().to_owned())
    })
}
