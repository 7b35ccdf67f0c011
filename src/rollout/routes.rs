//! Decides how to reach each node over SSH.

use core::fmt;
use ringrift_wire::NodeId;
use std::collections::BTreeMap;

use crate::config::raw::{self, Value};
use crate::config::scalar::strip_quotes;
use crate::config::text;

/// The way to a machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Route {
    /// The machine on which the rollout runs, which need not accept SSH connections from itself.
    Local,
    Ssh(Destination),
}

/// The arguments of `ssh` that select a machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Destination {
    pub(super) host: String,
    pub(super) user: Option<String>,
    pub(super) port: Option<String>,
}

impl Destination {
    pub(super) fn named(host: &str) -> Self {
        Self { host: host.to_owned(), ..Self::default() }
    }

    /// Returns the arguments for `ssh`.
    ///
    /// # Errors
    /// Fails if a part could be taken for an option or for shell code. `--` alone is not enough,
    /// because `ssh` also substitutes the parts into the user's `ProxyCommand`.
    pub(super) fn arguments(&self) -> Result<Vec<&str>, String> {
        let parts =
            [("-l", self.user.as_ref()), ("-p", self.port.as_ref()), ("--", Some(&self.host))];
        let mut arguments = Vec::new();
        for (option, value) in parts {
            let Some(value) = value else { continue };
            let is_plain = value.chars().all(|c| c.is_ascii_alphanumeric() || "._-:@/".contains(c));
            if !is_plain || value.starts_with('-') || value.contains("@-") {
                return Err(format!("`{}` is not safe to pass to ssh", value.escape_debug()));
            }
            arguments.extend([option, value]);
        }
        Ok(arguments)
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::Ssh(Destination { host, user, port }) = self else {
            return f.write_str("this machine");
        };

        f.write_str("ssh ")?;
        if let Some(port) = port {
            write!(f, "-p {} ", port.escape_debug())?;
        }
        if let Some(user) = user {
            write!(f, "{}@", user.escape_debug())?;
        }
        write!(f, "{}", host.escape_debug())
    }
}

/// The `ssh_host`, `ssh_user` and `ssh_port` of the hosts in a configuration file that is also an
/// inventory.
#[derive(Debug, Default)]
pub(super) struct Inventory(BTreeMap<String, Destination>);

impl Inventory {
    /// Reads the entries of a file. An invalid file has none.
    pub(super) fn parse(file: &[u8]) -> Self {
        let mut inventory = Self::default();
        let Ok(text) = text::decode(file) else { return inventory };
        let Ok(root) = raw::read(&text) else { return inventory };
        let Some(hosts) = entry(&root.value, "hosts") else { return inventory };

        for (name, host) in hosts.entries() {
            let Some(name) = name.value.text().map(strip_quotes) else { continue };
            let destination = Destination {
                host: scalar(&host.value, "ssh_host").unwrap_or_else(|| name.to_owned()),
                user: scalar(&host.value, "ssh_user"),
                port: scalar(&host.value, "ssh_port"),
            };
            inventory.0.entry(name.to_owned()).or_insert(destination);
        }
        inventory
    }

    /// Returns the route to a node. Its SSH name is its node name, unless the inventory has another.
    pub(super) fn route(&self, node: NodeId) -> Route {
        match self.0.get(node.as_str()) {
            Some(destination) => Route::Ssh(destination.clone()),
            None => Route::Ssh(Destination::named(node.as_str())),
        }
    }
}

fn entry<'a>(mapping: &'a Value, key: &str) -> Option<&'a Value> {
    let (_, node) = mapping.entries().into_iter().find(|(name, _)| name.value.is(key))?;
    Some(&node.value)
}

/// Returns the text under `key`, unless it is missing or empty.
fn scalar(mapping: &Value, key: &str) -> Option<String> {
    let value = entry(mapping, key)?;
    let text = strip_quotes(value.text()?);
    if value.is_null() || text.is_empty() { None } else { Some(text.to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments(inventory: &str, node: &str) -> Result<String, String> {
        let inventory = Inventory::parse(inventory.as_bytes());
        let Route::Ssh(destination) = inventory.route(node.parse().unwrap()) else { panic!() };
        destination.arguments().map(|arguments| arguments.join(" "))
    }

    #[test]
    fn inventory_overrides_the_node_name() {
        let inventory = "
base: &base {ssh_user: ubuntu}
hosts:
  a: {<<: *base, ssh_host: ssh5.example.com, ssh_port: 2222}
  b: {address: 10.0.0.2, ssh_host: null, ssh_user: ''}
  c: 10.0.0.3
";
        assert_eq!(arguments(inventory, "a").unwrap(), "-l ubuntu -p 2222 -- ssh5.example.com");
        assert_eq!(arguments(inventory, "b").unwrap(), "-- b");
        assert_eq!(arguments(inventory, "c").unwrap(), "-- c");
        assert_eq!(arguments(inventory, "unlisted").unwrap(), "-- unlisted");
    }

    #[test]
    fn no_name_reaches_ssh_as_an_option_or_as_shell_code() {
        assert!(arguments("", "-Fx").is_err());
        for entry in
            ["ssh_host: -oProxyCommand=x", "ssh_host: me@-Fx", "ssh_user: $(x)", "ssh_port: 1 2"]
        {
            assert!(arguments(&format!("hosts:\n  a:\n    {entry}"), "a").is_err(), "{entry}");
        }
    }
}
