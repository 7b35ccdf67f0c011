//! Serializes a configuration as YAML, for `check` and for the nodes that `cluster` starts.

use serde_json::{Map, Value, json};

use super::yaml::{ToValue, collect_present, write_mapping};
use super::{Bind, Config, HealthCheck, Host, HostPriority, HttpConfig};

impl Config {
    /// Serializes the effective configuration, including defaults. The result parses back to the
    /// same configuration, except for `path`, `hash` and `explicit_keys`.
    #[must_use]
    pub fn to_yaml(&self) -> String {
        let mut text = String::new();
        write_mapping(&mut text, &self.to_map(), 0);
        text
    }

    pub(super) fn to_map(&self) -> Map<String, Value> {
        let standbys = if self.standbys.allow_unlisted { "all" } else { "hosts" };
        let hosts = self.hosts.iter().map(|(id, host)| (id.to_string(), host.to_value(&self.http)));
        let retired =
            self.retired.iter().map(|id| (id.to_string(), json!({ "p2p_enabled": false })));
        collect_present([
            ("cluster", Some(json!(self.cluster))),
            ("voters", Some(self.voters.iter().map(|id| id.as_str()).collect())),
            ("standbys", Some(standbys.into())),
            ("voters_replace_after", self.standbys.replace_after.to_value()),
            ("election", non_empty(self.election.keys())),
            ("membership", non_empty(self.membership.keys())),
            ("gossip", self.gossip.key_file.as_ref().map(|_| self.gossip.keys().into())),
            ("http", non_empty(self.http.keys())),
            ("data_dir", self.data_dir.to_value()),
            ("hooks", self.hooks.to_value(&self.election)),
            ("health", self.health.as_ref().map(HealthCheck::to_value)),
            ("forward", self.forward.to_value()),
            ("address", self.virtual_ip.map(|ip| json!(ip))),
            ("scheduling", non_empty(self.scheduling.keys())),
            ("hosts", Some(Value::Object(hosts.chain(retired).collect()))),
        ])
    }
}

impl Host {
    fn to_value(&self, default: &HttpConfig) -> Value {
        let addresses = self.address_list();
        let default_wait = Bind::default_wait([self.bind, self.http_bind]);
        // Omit values that match their defaults.
        let port = (self.http_port != default.port.unwrap_or(self.port)).then_some(self.http_port);
        let bind = self.http_bind.filter(|_| self.http_bind != default.bind.or(self.bind));
        // List the addressing keys first.
        let mut declared = self.keys();
        let mut keys = collect_present([
            (
                "address",
                match addresses.as_slice() {
                    _ if self.omits_address => None,
                    [] => Some(json!(self.address.to_string())),
                    _ => Some(json!(addresses)),
                },
            ),
            ("tailscale_ip", self.tailscale_ip.to_value()),
            ("port", declared.shift_remove("port")),
            ("bind", declared.shift_remove("bind")),
            ("bind_wait", self.bind_wait.to_value().filter(|_| self.bind_wait != default_wait)),
            ("http", non_empty(HttpConfig { port, bind, ..HttpConfig::defaults() }.keys())),
            ("priority", self.priority.to_value()),
        ]);
        keys.extend(declared);
        keys.into()
    }
}

impl ToValue for HostPriority {
    fn to_value(&self) -> Option<Value> {
        match self {
            Self::Order(order) => order.to_value(),
            Self::Never => Some("never".into()),
            Self::Unnumbered => None,
        }
    }
}

/// Converts `keys` to a mapping, or returns `None` if it is empty.
fn non_empty(keys: Map<String, Value>) -> Option<Value> {
    (!keys.is_empty()).then_some(Value::Object(keys))
}
