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
            ("allow_public_plaintext", self.allow_public_plaintext.then_some(true.into())),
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
        // Omit values that match their defaults.
        let mut http = HttpConfig::defaults();
        if self.http_port != default.port.unwrap_or(self.port) {
            http.port = Some(self.http_port);
        }
        if self.http_bind != default.bind.or(self.bind) {
            http.bind = self.http_bind;
        }
        let default_wait = Bind::default_wait([self.bind, self.http_bind]);
        let bind_wait = if self.bind_wait == default_wait { None } else { Some(self.bind_wait) };

        // List the addressing keys first.
        let mut declared = self.keys();
        let mut keys = collect_present([
            ("address", self.address_value()),
            ("tailscale_ip", self.tailscale_ip.to_value()),
            ("port", declared.shift_remove("port")),
            ("bind", declared.shift_remove("bind")),
            ("bind_wait", bind_wait.to_value()),
            ("http", non_empty(http.keys())),
            ("priority", self.priority.to_value()),
        ]);
        keys.extend(declared);

        // An implied `standby` is omitted, because the settings digest must not depend on
        // `is_ephemeral`.
        if self.is_ephemeral {
            keys.insert("is_ephemeral".to_owned(), true.into());
            keys.shift_remove("standby");
        }
        if self.overrides_ephemeral {
            keys.insert("standby".to_owned(), self.standby.into());
        }
        keys.into()
    }

    fn address_value(&self) -> Option<Value> {
        if self.omits_address {
            return None;
        }
        match self.address_list().as_slice() {
            [] => Some(json!(self.address.to_string())),
            addresses => Some(json!(addresses)),
        }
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
    if keys.is_empty() { None } else { Some(Value::Object(keys)) }
}
