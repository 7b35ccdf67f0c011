//! The `forward` section: local ports that are proxied to the leader or to a lock holder.

use core::fmt;
use core::net::IpAddr;
use core::time::Duration;
use ringrift_wire::{LockName, NodeId};
use serde_json::{Map, Value as Json};
use std::collections::BTreeMap;

use super::Host;
use super::duration::format_duration;
use super::raw::{Node, Value};
use super::scalar::{MONTHS_HINT, has_month_symbol, parse_duration, parse_integer};
use super::section::{HOUR, Section};

const DEFAULT_WAIT: Duration = Duration::from_secs(10);

/// The target of a forwarded port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Service {
    /// The port on the target machine.
    pub port: u16,
    /// The lock whose holder runs the service, or `None` for the leader.
    pub lock: Option<LockName>,
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(lock) = self.lock {
            write!(f, "{lock}:")?;
        }
        write!(f, "{}", self.port)
    }
}

/// The port forwarding table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forward {
    /// Maps each local port to its target.
    pub ports: BTreeMap<u16, Service>,
    /// How long a connection waits for the service to become reachable.
    pub wait: Duration,
}

impl Default for Forward {
    fn default() -> Self {
        Self { ports: BTreeMap::new(), wait: DEFAULT_WAIT }
    }
}

impl Forward {
    /// Serializes the section, or returns `None` if no port is forwarded.
    pub(super) fn to_value(&self) -> Option<Json> {
        if self.ports.is_empty() {
            return None;
        }

        let mut table = Map::new();
        for (local, service) in &self.ports {
            let target = match service.lock {
                Some(_) => Json::from(service.to_string()),
                None => Json::from(service.port),
            };
            table.insert(local.to_string(), target);
        }
        table.insert("wait".to_owned(), format_duration(self.wait).into());
        Some(Json::Object(table))
    }
}

/// Parses the `forward` section.
pub(super) fn read(top: &mut Section<'_>, hosts: &BTreeMap<NodeId, Host>) -> Forward {
    const REMEDY: &str = "use `LOCAL_PORT: LEADER_PORT`, as in {16379: 6379}, or `LOCAL_PORT: LOCK:HOLDER_PORT`, \
        as in {16379: redis:6379}";

    let mut forward = Forward::default();
    let Some(node) = top.take("forward") else { return forward };
    let Value::Map(_) = &node.value else {
        let problem = format!("expected a mapping of ports, got {}", node.value.kind());
        top.error("forward", problem, REMEDY);
        return forward;
    };

    for (key, value) in node.value.entries() {
        if key.value.is("wait") {
            if let Some(wait) = read_wait(top, value) {
                forward.wait = wait;
            }
        } else if let Some(local) = key.value.text().and_then(port)
            && let Some(target) = service(&value.value)
        {
            forward.ports.insert(local, target);
        } else {
            top.diagnostics.error("forward", Some(key.at), "invalid port mapping", REMEDY);
        }
    }

    check_targets(top, &forward, hosts);
    forward
}

/// Parses `forward.wait`, reporting an error if it is invalid.
fn read_wait(top: &Section<'_>, node: &Node) -> Option<Duration> {
    if let Some(text) = node.value.text()
        && let Ok(wait) = parse_duration(text)
        && wait <= HOUR
    {
        return Some(wait);
    }

    let problem = if node.value.text().is_some_and(has_month_symbol) {
        format!("invalid duration: {MONTHS_HINT}")
    } else {
        "invalid duration".to_owned()
    };
    let remedy = "use a duration from 0s to 1h, such as 5s";
    top.diagnostics.error("forward.wait", Some(node.at), problem, remedy);
    None
}

/// Reports a target whose port is also a local port, or whose lock is named like a host.
fn check_targets(top: &Section<'_>, forward: &Forward, hosts: &BTreeMap<NodeId, Host>) {
    let conflict = forward.ports.values().find(|target| forward.ports.contains_key(&target.port));
    if let Some(Service { port, lock }) = conflict {
        let owner = if lock.is_some() { "holder" } else { "leader" };
        let problem = format!(
            "port {port} is both a local port and a target, so it would conflict with the service on the {owner}'s machine"
        );
        top.error("forward", problem, "choose a different local port");
    }

    let named_like_host = forward
        .ports
        .values()
        .filter_map(|service| service.lock)
        .find(|lock| hosts.keys().any(|host| host.as_str() == lock.as_str()));
    if let Some(lock) = named_like_host {
        let problem = format!("{lock} is a host, but is used here as a lock name");
        let remedy =
            format!("use the name of a lock, or ignore this warning if {lock} is also a lock");
        top.warn("forward", problem, remedy);
    }
}

/// Returns whether a `forward` value is meant for this program rather than another that shares the
/// file. A value for this program contains port numbers.
pub(super) fn is_ours(value: &Value) -> bool {
    match value {
        Value::Plain(text) | Value::Quoted(text) => text.contains(|c: char| c.is_ascii_digit()),
        Value::List(list) => list.iter().any(|item| is_ours(&item.value)),
        Value::Map(map) => {
            map.is_empty() || map.iter().any(|(key, _)| key.value.is("wait") || is_ours(&key.value))
        }
    }
}

fn port(text: &str) -> Option<u16> {
    // Unlike other integers, ports here may have leading zeros (read as decimal).
    let port = match text.parse::<u16>() {
        Ok(port) => port,
        Err(_) => u16::try_from(parse_integer(text).ok()?).ok()?,
    };
    (port != 0).then_some(port)
}

fn service(value: &Value) -> Option<Service> {
    let text = value.text()?;
    let Some((lock, target)) = text.rsplit_once(':') else {
        return Some(Service { port: port(text)?, lock: None });
    };

    // `localhost:PORT` is the same as `PORT`: the service is always local to the target machine.
    if lock.eq_ignore_ascii_case("localhost") {
        return Some(Service { port: port(target)?, lock: None });
    }
    // Reject an IP address, which would otherwise be taken for the name of a lock.
    if lock.parse::<IpAddr>().is_ok() {
        return None;
    }
    Some(Service { port: port(target)?, lock: Some(lock.parse().ok()?) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::parse;

    fn forward(text: &str) -> Result<Forward, String> {
        let loaded = parse(&format!("voters: [a]\nforward: {text}\n"));
        loaded.map(|loaded| loaded.config.forward).map_err(|errors| errors.to_string())
    }

    #[test]
    fn forward_to_leader() {
        let parsed = forward("{16379: 6379, wait: 500ms}").unwrap();
        assert_eq!(parsed.ports, BTreeMap::from([(16_379, Service { port: 6_379, lock: None })]));
        assert_eq!(parsed.wait, Duration::from_millis(500));
        for (invalid, expected) in [
            ("{6379: 6379}", "would conflict with the service"),
            ("{1: 2, 2: 3}", "port 2 is both"),
            ("{0: 1}", "{16379: 6379}"),
            ("{70000: 1}", "{16379: 6379}"),
            ("6379", "expected a mapping of ports, got a number"),
            ("{1: 10.0.0.1:2}", "{16379: redis:6379}"),
            ("{1: -x:2}", "{16379: redis:6379}"),
            ("{1: 'redis:'}", "{16379: redis:6379}"),
            ("{6379: redis:6379}", "the service on the holder's machine"),
            ("{1: 2, wait: soon}", "forward.wait"),
        ] {
            let error = forward(invalid).unwrap_err();
            assert!(error.contains(expected), "{invalid}: {error}");
        }
    }

    #[test]
    fn forward_to_lock_holder() {
        let parsed = forward("{16379: redis:6379}").unwrap();
        let lock = Some("redis".parse().unwrap());
        assert_eq!(parsed.ports, BTreeMap::from([(16_379, Service { port: 6_379, lock })]));
        let host = "voters: [redis]\nhosts: {redis: {address: 10.0.0.1}}\nforward: {1: redis:2}\n";
        let warnings = parse(host).unwrap().warnings;
        assert!(
            warnings.iter().any(|warning| warning.to_string().contains("redis is a host")),
            "{warnings:?}"
        );
    }

    #[test]
    fn duplicate_port_is_rejected_and_foreign_value_ignored() {
        assert!(
            forward("{16379: 6379, 16379: 6380}").unwrap_err().contains("first defined on line 2")
        );
        assert_eq!(forward("{agent: true}").unwrap(), Forward::default());
    }

    #[test]
    fn yaml_round_trip() {
        let config = parse("voters: [a]\nforward: {16379: 6379, 8000: web:80}\n").unwrap().config;
        assert_eq!(parse(&config.to_yaml()).unwrap().config.forward, config.forward);
    }
}
