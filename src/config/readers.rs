//! `http.readers`: the networks that may read the HTTP API, in addition to localhost and the
//! cluster's members.

use core::net::IpAddr;
use ipnet::IpNet;
use serde_json::Value as Json;

use super::is_private;
use super::raw::Value;
use super::scalar::{escaped, strip_quotes};
use super::section::Section;
use super::yaml::ToValue;

/// The networks that may read the HTTP API.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Readers {
    all: bool,
    private: bool,
    networks: Vec<IpNet>,
}

/// The default readers.
pub(super) static PRIVATE: Readers = Readers { all: false, private: true, networks: Vec::new() };

impl Readers {
    /// Returns whether read access is unrestricted.
    #[must_use]
    pub const fn is_all(&self) -> bool {
        self.all
    }

    /// Returns whether the entry `private` is present.
    #[must_use]
    pub const fn has_private(&self) -> bool {
        self.private
    }

    /// Returns whether `ip` has read access.
    #[must_use]
    pub fn includes(&self, ip: IpAddr) -> bool {
        self.all || (self.private && is_private(ip)) || self.lists(ip)
    }

    /// Returns whether `ip` is in an explicitly listed network.
    #[must_use]
    pub fn lists(&self, ip: IpAddr) -> bool {
        self.networks.iter().any(|network| network.contains(&ip.to_canonical()))
    }

    /// Returns the entries as they are written in the configuration.
    #[must_use]
    pub fn entries(&self) -> Vec<String> {
        let mut entries = Vec::new();
        if self.all {
            entries.push("all".to_owned());
        }
        if self.private {
            entries.push("private".to_owned());
        }
        entries.extend(self.networks.iter().map(ToString::to_string));
        entries
    }

    /// Adds one entry, or several that are separated by commas or spaces.
    fn insert(&mut self, entry: &Value) -> Result<(), String> {
        let Some(text) = entry.text().map(strip_quotes) else {
            return Err(format!("expected a network, got {}", entry.kind()));
        };

        let items = text.split(|c: char| c == ',' || c.is_whitespace()).map(strip_quotes);
        for item in items.filter(|item| !item.is_empty()) {
            if item.eq_ignore_ascii_case("all") {
                self.all = true;
            } else if item.eq_ignore_ascii_case("private") {
                self.private = true;
            } else {
                self.networks.push(to_canonical(parse_network(item)?));
            }
        }
        Ok(())
    }
}

/// Parses a network, or a single IP address.
fn parse_network(text: &str) -> Result<IpNet, String> {
    if let Ok(ip) = text.parse::<IpAddr>() {
        return Ok(ip.into());
    }
    text.parse().map_err(|_| format!("`{}` is not a network", escaped(text)))
}

/// Converts an IPv4-mapped network to IPv4, the form in which client addresses are compared.
fn to_canonical(network: IpNet) -> IpNet {
    let IpNet::V6(v6) = network else { return network };
    let Some(ip) = v6.addr().to_ipv4_mapped() else { return network };
    let Some(prefix_len) = v6.prefix_len().checked_sub(96) else { return network };
    IpNet::new(ip.into(), prefix_len).unwrap_or(network)
}

impl ToValue for Readers {
    fn to_value(&self) -> Option<Json> {
        Some(self.entries().into())
    }
}

impl Section<'_> {
    /// Takes one entry of [`Readers`], or a list of them.
    pub(super) fn readers(&mut self, name: &str) -> Option<Readers> {
        if self.take_empty(name, "[]") {
            return Some(Readers::default());
        }

        let node = self.take(name)?;
        let entries = match &node.value {
            Value::List(list) => list.as_slice(),
            _ => core::slice::from_ref(node),
        };

        let mut readers = Readers::default();
        for entry in entries {
            if let Err(problem) = readers.insert(&entry.value) {
                let remedy =
                    "use `all`, `private`, an IP address, or a network such as 203.0.113.0/24";
                self.diagnostics.error(self.key_path(name), Some(entry.at), problem, remedy);
            }
        }
        Some(readers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::parse;

    fn readers(value: &str) -> Result<Readers, String> {
        let loaded = parse(&format!("voters: [a]\nhttp: {{readers: {value}}}\n"));
        let config = loaded.map_err(|errors| errors.to_string())?.config;
        assert_eq!(parse(&config.to_yaml()).unwrap().config.http, config.http);
        Ok(config.http.readers.unwrap())
    }

    #[test]
    fn matches_keywords_networks_and_addresses() {
        let addresses =
            ["10.1.2.3", "100.64.0.9", "fd7a:115c:a1e0::1", "::ffff:203.0.113.9", "2001:db8::1"];
        for (value, expected) in [
            ("all", [true; 5]),
            ("Private", [true, true, true, false, false]),
            ("[]", [false; 5]),
            ("[private, 203.0.113.0/24]", [true, true, true, true, false]),
            ("[203.0.113.9, '2001:db8::/32']", [false, false, false, true, true]),
            ("203.0.113.10", [false; 5]),
            ("'10.0.0.0/8, 203.0.113.0/24,'", [true, false, false, true, false]),
            ("['private 2001:db8::/32']", [true, true, true, false, true]),
            ("'::ffff:10.1.2.0/126'", [true, false, false, false, false]),
            ("['::ffff:10.1.2.0/127', '::ffff:203.0.113.9']", [false, false, false, true, false]),
        ] {
            let readers = readers(value).unwrap();
            assert_eq!(
                addresses.map(|ip| readers.includes(ip.parse().unwrap())),
                expected,
                "{value}"
            );
        }
    }

    #[test]
    fn invalid_entry_is_an_error() {
        for value in
            ["privat", "[private, 10.0.0.0/33]", "example.com", "[[all]]", "{a: b}", "'all, x'"]
        {
            assert!(readers(value).unwrap_err().contains("http.readers"), "{value}");
        }
    }
}
