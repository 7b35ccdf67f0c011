//! The `hosts` section: each host's addresses, ports and ranking.

use core::net::IpAddr;
use core::time::Duration;
use ringrift_wire::NodeId;
use serde_json::Value as Json;
use std::collections::BTreeMap;

use super::address;
use super::bind::Bind;
use super::cross_checks;
use super::diagnostics::Diagnostics;
use super::error::Position;
use super::group::group;
use super::keys::{self, Schema, Suggestion, explain_joined};
use super::raw::{Node, Value};
use super::scalar::{escaped, parse_bool, parse_integer, strip_quotes, trimmed};
use super::section::{HOUR, Section};
use super::text::REPLACEMENT;
use super::{Address, DEFAULT_PORT, HostPriority, HttpConfig};

group! {
    /// One entry of `hosts`.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Host = "hosts.NAME" with
        /// The primary address.
        address: Address,
        /// The HTTP port: the host's `http.port`, else the top-level `http.port`, else the gossip
        /// port.
        http_port: u16,
        /// The HTTP bind address: the host's `http.bind`, else the top-level `http.bind`, else
        /// `bind`.
        http_bind: Option<Bind>,
        /// How long to wait at startup for the bind addresses to appear, up to an hour.
        bind_wait: Duration,
        priority: HostPriority;
        /// Whether the entry has no address and is not a bootstrap voter. `address` then defaults to
        /// the host's name; see [`super::Config::address_of`].
        omits_address: bool,
        /// Fallback addresses, in order of preference.
        more_addresses: Vec<IpAddr>,
        /// How many of those are written in `address`. A further one comes from `tailscale_ip`.
        listed_fallbacks: usize,
        /// Whether the entry has `is_ephemeral: true`, which changes the default of `standby`.
        is_ephemeral: bool,
        /// Whether such an entry also sets `standby`.
        overrides_ephemeral: bool,
        /// The value of `tailscale_ip`, shown in `/status`.
        tailscale_ip: Option<String>
    {
        /// UDP port for gossip and TCP port for HTTP.
        port: u16 = integer(1..=u16::MAX), or DEFAULT_PORT;
        /// Local IP address to listen on, or `tailscale` for the machine's Tailscale address.
        bind: Option<Bind> = bind(), "all addresses";
        /// Whether this host may be promoted to replace a dead voter. With
        /// [`is_ephemeral`](#inventory-keys), the default is `false`.
        standby: bool = boolean(), or true, to_value only_false, "`true`";
        /// Failure domain: a label shared by hosts that can fail together. An automatic
        /// replacement never gives a zone a new majority of the voters, but
        /// [filling a vacancy can](members.md#changes-of-the-voter-set).
        zone: Option<String> = zone();
        /// GPU model, as free text. Hosts with a GPU [rank](../operations.md#which-voter-leads) above
        /// those without, which outweighs a numeric `priority`.
        gpu: Option<String> = gpu();
    }
}

fn only_false(value: &bool) -> Option<Json> {
    (!value).then_some(Json::Bool(false))
}

/// Maximum number of addresses per host.
const MAX_ADDRESSES: usize = 8;

/// Parses a node name, reporting an error at `path` if it is invalid.
pub(super) fn node_id(
    path: &str,
    value: &Value,
    at: Position,
    diagnostics: &Diagnostics,
) -> Option<NodeId> {
    let raw_name = match value.text() {
        Some(text) if !value.is_null() && !value.is_boolean() => text,
        _ => {
            let problem = format!("expected a node name, got {}", value.kind());
            diagnostics.error(path, Some(at), problem, non_string_name_remedy(value));
            return None;
        }
    };

    let text = strip_quotes(raw_name);
    let problem = match text.parse() {
        Ok(id) if text.bytes().any(|byte| byte != b'.') => return Some(id),
        Ok(_) => {
            // The name is also used for the node's data directory.
            let remedy = "include a letter or a digit";
            diagnostics.error(path, Some(at), format!("`{text}` consists only of dots"), remedy);
            return None;
        }
        Err(error) => format!("`{}`: {error}", escaped(text)),
    };

    let remedy = match text.split_once(':') {
        Some((name, _)) => format!("write `{name}: `, with a space after the colon"),
        None if text.contains(REPLACEMENT) => "save the file as UTF-8".to_owned(),
        None if text.contains([' ', ',']) => {
            "a name must be one word; separate names with commas".to_owned()
        }
        None => "use 1 to 63 letters, digits, '.', '_' and '-'".to_owned(),
    };
    diagnostics.error(path, Some(at), problem, remedy);
    None
}

fn non_string_name_remedy(value: &Value) -> String {
    match value.entries().as_slice() {
        [(name, value)] if value.value.is_null() => {
            format!("remove the colon after `{}`", name.value.text().unwrap_or("NAME"))
        }
        [] => "put the name in quotes".to_owned(),
        _ => "write only the name; its address belongs under `hosts`".to_owned(),
    }
}

/// Returns the voters that are missing from `hosts`, unless `hosts` is empty.
pub(super) fn unlisted_voters(hosts: Option<&Value>, voters: &[(NodeId, Position)]) -> Vec<NodeId> {
    let Some(Value::Map(hosts)) = hosts else { return Vec::new() };
    if hosts.is_empty() {
        return Vec::new();
    }

    let listed: Vec<&str> =
        hosts.iter().filter_map(|(key, _)| key.value.text()).map(strip_quotes).collect();
    voters.iter().map(|(id, _)| *id).filter(|id| !listed.contains(&id.as_str())).collect()
}

/// Warns about voters' entries that are at the top level instead of under `hosts`, where they have
/// no effect.
pub(super) fn warn_unindented(top: &mut Section<'_>, voters: &[(NodeId, Position)]) {
    for (id, _) in voters {
        if let Some((at, _)) = top.take_entry(id.as_str()) {
            let remedy = "indent it under `hosts:`";
            top.diagnostics.warn(
                id.as_str(),
                Some(at),
                "this voter's entry is at the top level, where it is ignored",
                remedy,
            );
        }
    }
}

/// Parses the section. Returns the active hosts, including voters without an entry, and the names
/// of retired hosts. `voter_count` is `election.voter_count`.
pub(super) fn hosts(
    mut section: Section<'_>,
    voters: &[(NodeId, Position)],
    voter_count: u8,
    http: &HttpConfig,
) -> (BTreeMap<NodeId, Host>, Vec<NodeId>) {
    let mut hosts = BTreeMap::new();
    let mut retired = Vec::new();
    let mut positions: BTreeMap<NodeId, Position> = BTreeMap::new();
    let diagnostics = section.diagnostics;
    let promotes_hosts = usize::from(voter_count) > voters.len();

    for (name, at, entry) in section.take_remaining() {
        let path = format!("hosts.{name}");
        let Some(id) = node_id(&path, &Value::Quoted(name.into()), at, diagnostics) else {
            continue;
        };

        let is_voter = voters.iter().any(|(voter, _)| *voter == id);
        if let Some(marker) = retirement_marker(entry) {
            if !is_voter {
                retired.push(id);
                continue;
            }
            let problem =
                format!("this host is a voter, but `{marker}` marks it as out of service");
            let remedy =
                "remove that key, or replace the voter with `ringrift-p2p voters replace OLD NEW`";
            diagnostics.warn(&path, Some(entry.at), problem, remedy);
        }

        let is_group = entry.value.is_null() || entry.value.is_boolean();
        let host = match entry.value.text() {
            Some(text) if !is_group => match shorthand(name, text, is_voter, section.schema) {
                Ok(address) => Host::with_address(address, http),
                Err((problem, remedy)) => {
                    diagnostics.error(&path, Some(entry.at), problem, remedy);
                    continue;
                }
            },
            _ => {
                let keys = Section::new(path, Some(entry), section.schema, diagnostics);
                host(id, keys, is_voter, promotes_hosts, http)
            }
        };
        warn_mistyped_ip(name, &host, entry.at, diagnostics);
        hosts.insert(id, host);
        positions.insert(id, at);
    }

    for (id, at) in voters {
        if !hosts.contains_key(id) {
            let address = address::from_name(*id, "voters", Some(*at), diagnostics);
            hosts.insert(*id, Host::with_address(address, http));
        }
        positions.entry(*id).or_insert(*at);
    }

    cross_checks::check_distinct_addresses(&hosts, &positions, diagnostics);
    cross_checks::warn_loopback_voters(&hosts, &positions, voters, diagnostics);
    cross_checks::check_priorities(&hosts, &positions, voters, promotes_hosts, diagnostics);
    (hosts, retired)
}

fn warn_mistyped_ip(name: &str, host: &Host, at: Position, diagnostics: &Diagnostics) {
    if let Address::Name(text) = &host.address
        && address::is_mistyped_ip(text)
    {
        let problem =
            format!("`{text}` is treated as a host name, but looks like a mistyped IP address");
        let remedy = "check for letters in place of digits";
        diagnostics.warn(format!("hosts.{name}"), Some(at), problem, remedy);
    }
}

impl Host {
    /// Creates a host with defaults for everything but its address.
    pub(crate) fn with_address(address: Address, http: &HttpConfig) -> Self {
        let port = http.port.unwrap_or(DEFAULT_PORT);
        let wait = Bind::default_wait([None, http.bind]);
        Self::defaults(address, port, http.bind, wait, HostPriority::Unnumbered)
    }

    /// Returns whether `address` is a list of several.
    #[must_use]
    pub const fn has_address_list(&self) -> bool {
        self.listed_fallbacks > 0
    }

    /// Returns the entries of `address` if it is a list of several, and otherwise nothing.
    #[must_use]
    pub fn address_list(&self) -> Vec<IpAddr> {
        if !self.has_address_list() {
            return Vec::new();
        }
        let fallbacks = self.more_addresses.iter().copied().take(self.listed_fallbacks);
        self.address.ip().into_iter().chain(fallbacks).collect()
    }

    /// Sets the primary address, which must not be repeated as a fallback.
    pub(super) fn set_primary(&mut self, ip: IpAddr) {
        self.address = Address::Ip(ip);
        if let Some(index) = self.more_addresses.iter().position(|other| *other == ip) {
            self.more_addresses.remove(index);
            if index < self.listed_fallbacks {
                self.listed_fallbacks -= 1;
            }
        }
    }
}

/// Parses `NAME: ADDRESS`, which is shorthand for `NAME: {address: ADDRESS}`.
fn shorthand(
    name: &str,
    text: &str,
    is_voter: bool,
    schema: &Schema,
) -> Result<Address, (String, String)> {
    if !is_voter && schema.keys_of(keys::TOP).contains(&name) {
        let remedy =
            format!("remove its indentation, or write `{name}: {{address: ...}}` if it is a host");
        return Err((format!("`{name}` is a top-level key, not a host"), remedy));
    }
    if let Some(Suggestion::Joined(key)) =
        schema.suggest(keys::HOST, text, &Value::Plain(text.into()), 0)
    {
        return Err(explain_joined(key, text));
    }
    address::read(text).map_err(|(problem, remedy)| (problem, remedy.to_owned()))
}

/// Parses one entry of `hosts`. `promotes_hosts` is whether the cluster has more voters than the
/// file names.
fn host(
    id: NodeId,
    mut section: Section<'_>,
    is_voter: bool,
    promotes_hosts: bool,
    http_default: &HttpConfig,
) -> Host {
    let (configured, more_addresses) = addresses(&mut section);
    let tailscale = address(&mut section, "tailscale_ip");
    let http = HttpConfig::from_host_section(section.group("http"));
    let wait = section.duration("bind_wait", Duration::ZERO..=HOUR);
    let priority = priority(&mut section, is_voter, promotes_hosts);

    let explicit = match configured.as_ref().or(tailscale.as_ref()) {
        Some(address) => Some(address.clone()),
        None => ssh_address(&mut section),
    };
    let has_address = explicit.is_some();
    if is_voter && !has_address {
        let remedy = match section.names().find(|key| is_address(&section, key)) {
            Some(key) => format!("if `{key}` is its address, rename that key to `address`"),
            None => format!("set it explicitly, even if it is just the name: `address: {id}`"),
        };
        section.warn("", "no `address` is set, so the name is resolved as a host name", remedy);
    }

    // Other programs that share the file may use these keys for something else.
    section.skip_if_foreign("standby", |value| value.text().and_then(parse_bool).is_some());
    section.skip_if_foreign("zone", |value| value.text().is_some());
    section.skip_if_foreign("gpu", |value| value.text().is_some());
    let is_ephemeral = is_ephemeral(&mut section);
    let sets_standby = section.peek("standby").is_some_and(|value| !value.is_null());

    let address = match explicit {
        Some(address) => address,
        None => address::from_name(id, &section.key_path(""), section.at, section.diagnostics),
    };
    let defaults = Host {
        is_ephemeral,
        overrides_ephemeral: is_ephemeral && sets_standby,
        standby: !is_ephemeral,
        ..Host::with_address(address, http_default)
    };
    let (mut host, section) = defaults.read(section);
    host.omits_address = !is_voter && !has_address;
    host.listed_fallbacks = more_addresses.len();
    host.more_addresses = more_addresses;
    if let Some(Address::Ip(configured)) = &configured
        && let Some(Address::Ip(tailscale_ip)) = &tailscale
        && configured != tailscale_ip
        && !host.more_addresses.contains(tailscale_ip)
    {
        host.more_addresses.push(*tailscale_ip);
    }

    host.http_port = http.port.or(http_default.port).unwrap_or(host.port);
    host.http_bind = http.bind.or(http_default.bind).or(host.bind);
    let binds = [host.bind, host.http_bind];
    if wait.is_some() && binds == [None, None] {
        section.error(
            "bind_wait",
            "has no effect without a bind address",
            "set `bind` too, or remove it",
        );
    }
    host.bind_wait = wait.unwrap_or_else(|| Bind::default_wait(binds));

    host.priority = priority;
    host.tailscale_ip = tailscale.as_ref().map(ToString::to_string);
    host
}

/// Takes `is_ephemeral` if it is a boolean. The key belongs to the inventory, so it is not in the
/// schema, and neither another value nor a similar name is a mistake.
fn is_ephemeral(section: &mut Section<'_>) -> bool {
    let value = section.peek("is_ephemeral").and_then(Value::text).and_then(parse_bool);
    if value.is_some() {
        section.take("is_ephemeral");
    }
    value == Some(true)
}

/// Returns the key and value that mark a host as out of service, following the conventions of
/// `p2p_orchestrator`. Such a host would otherwise be reported as missing forever.
fn retirement_marker(entry: &Node) -> Option<String> {
    let states = ["retired", "offline", "proxy_only", "terminated", "archived", "setup"];
    for (key, value) in entry.value.entries() {
        let Some(key) = key.value.text() else { continue };
        let Some(text) = value.value.text() else { continue };
        let is_retired = match key {
            "status" => states.contains(&strip_quotes(text)),
            "p2p_enabled" => parse_bool(text) == Some(false),
            _ => false,
        };
        if is_retired {
            return Some(format!("{key}: {text}"));
        }
    }
    None
}

/// Returns whether `key` is an unknown key whose value is an IP address.
fn is_address(section: &Section<'_>, key: &str) -> bool {
    let text = section.peek(key).and_then(Value::text);
    let is_known = key.starts_with("ssh") || section.schema.keys_of(keys::HOST).contains(&key);
    !is_known && text.is_some_and(|text| strip_quotes(text).parse::<IpAddr>().is_ok())
}

/// Takes `address`, which is one address or a list with the preferred address first.
fn addresses(section: &mut Section<'_>) -> (Option<Address>, Vec<IpAddr>) {
    let Some(Value::List(list)) = section.peek("address") else {
        return (address(section, "address"), Vec::new());
    };
    section.take("address");

    if list.is_empty() || list.len() > MAX_ADDRESSES {
        section.error("address", "invalid address list", "list 1 to 8 IP addresses");
        return (None, Vec::new());
    }

    let mut ips = Vec::new();
    for entry in list.iter() {
        match list_entry(entry) {
            Ok(ip) => ips.push(ip),
            Err(problem) => {
                let remedy = "list the host's IP addresses, separated by commas, without a port or a prefix length";
                section.error("address", problem, remedy);
            }
        }
    }

    let mut ips = ips.into_iter();
    (ips.next().map(Address::Ip), ips.collect())
}

/// Parses an entry of an address list, which must be a unicast IP address.
fn list_entry(entry: &Node) -> Result<IpAddr, String> {
    let text = entry.value.text().ok_or("an entry of the list is not an IP address")?;
    match address::read(text) {
        Ok(Address::Ip(ip)) => Ok(ip),
        Ok(Address::Name(name)) => {
            Err(format!("`{name}` is not an IP address, and a host name cannot be part of a list"))
        }
        Err((problem, _)) => Err(problem),
    }
}

/// Takes an IP address or a host name. An empty string counts as missing.
fn address(section: &mut Section<'_>, name: &str) -> Option<Address> {
    let text = section.text(name)?;
    if text.is_empty() {
        return None;
    }

    match address::read(text) {
        Ok(Address::Name(text)) if address::is_placeholder(&text) => {
            let problem = format!("`{text}` is a placeholder");
            section.warn(name, problem, "fill in the real address");
            Some(Address::Name(text))
        }
        Ok(address) => Some(address),
        Err((problem, remedy)) => {
            section.error(name, problem, remedy);
            None
        }
    }
}

/// Takes `ssh_host` as a fallback address, for files written for other programs. A host name or a
/// port other than 22 suggests a relay, whose address is not the host's.
fn ssh_address(section: &mut Section<'_>) -> Option<Address> {
    if let Some(port) = section.peek("ssh_port")
        && !port.is_null()
        && parse_integer(port.text()?) != Ok(22)
    {
        return None;
    }

    let ip: IpAddr = strip_quotes(section.peek("ssh_host")?.text()?).parse().ok()?;
    if ip.is_loopback() {
        return None;
    }

    section.take("ssh_host");
    Some(Address::Ip(ip))
}

/// Takes `priority`. For a host that is not a voter, it applies once the host is promoted.
fn priority(section: &mut Section<'_>, is_voter: bool, promotes_hosts: bool) -> HostPriority {
    let Some(node) = section.take("priority") else { return HostPriority::Unnumbered };
    if let Some(priority) = read_priority(&node.value) {
        return priority;
    }

    let remedy = "use an integer from 1 (highest) to 65535, or `never`";
    if let Some(word) = node.value.text()
        && keys::nearest(&word.to_lowercase(), &["never"], 1).is_some()
    {
        section.warn(
            "priority",
            "invalid priority, so this host may lead",
            "did you mean `never`?",
        );
    } else if promotes_hosts && !is_voter {
        section.warn("priority", "invalid priority, ignored", remedy);
    }

    // For hosts that are not voters, the key may belong to another program.
    if is_voter {
        section.error("priority", "invalid priority", remedy);
    }
    HostPriority::Unnumbered
}

fn read_priority(value: &Value) -> Option<HostPriority> {
    let text = strip_quotes(value.text()?);
    if text.eq_ignore_ascii_case("never") {
        return Some(HostPriority::Never);
    }
    match u16::try_from(parse_integer(text).ok()?) {
        Ok(0) | Err(_) => None,
        Ok(order) => Some(HostPriority::Order(order)),
    }
}

impl Section<'_> {
    fn zone(&mut self, name: &str) -> Option<String> {
        self.text(name).map(ToOwned::to_owned)
    }

    /// Takes a GPU model.
    fn gpu(&mut self, name: &str) -> Option<String> {
        let text = trimmed(self.any_scalar(name)?);
        if !names_a_gpu(text) {
            return None;
        }
        let model = if text.eq_ignore_ascii_case("true") { "yes" } else { text };
        Some(model.to_owned())
    }
}

/// Returns whether a `gpu` setting or label names a GPU, unlike `none` or `cpu`.
#[must_use]
pub fn names_a_gpu(text: &str) -> bool {
    const NO_GPU: [&str; 12] =
        ["", "-", "0", "none", "null", "no", "off", "false", "n/a", "cpu", "cpu-only", "cpu only"];
    !NO_GPU.contains(&strip_quotes(trimmed(text)).to_lowercase().as_str())
}

#[cfg(test)]
mod tests {
    use crate::config::parse;

    #[test]
    fn ssh_host_is_fallback_address_unless_relayed() {
        let text = "voters: [a, b, c, d, e]\nhosts:\n  a: {ssh_host: 10.0.0.1, ssh_port: '22'}\n  b: {ssh_host: relay.example}\n  \
                    c: {ssh_host: 10.0.0.9, ssh_port: 30015}\n  d: {ssh_host: localhost, ssh_port: 22}\n  \
                    e: {ssh_host: 10.0.0.9, ssh_port: 22, tailscale_ip: 100.64.0.5}\n";
        let config = parse(text).unwrap().config;
        let addresses: Vec<_> =
            config.hosts.values().map(|host| host.address.to_string()).collect();
        assert_eq!(addresses, ["10.0.0.1", "b", "c", "d", "100.64.0.5"]);
    }

    #[test]
    fn tailscale_ip_never_becomes_part_of_a_list() {
        let text = "voters: [a, b]\nhosts:\n  a: {address: 10.0.0.1, tailscale_ip: 100.64.0.1}\n  \
                    b: {address: [10.0.0.2, 10.1.0.2], tailscale_ip: 100.64.0.2}\n";
        let config = parse(text).unwrap().config;
        let joining = ("c".parse().unwrap(), "10.0.0.3:8770".parse().unwrap());
        let joined = config.for_joining_node(&[].into(), joining, "/k".as_ref());
        for text in [text, &config.to_yaml(), &joined] {
            let hosts = parse(text).unwrap().config.hosts.into_values().take(2);
            let counts: Vec<_> =
                hosts.map(|host| (host.address_list().len(), host.more_addresses.len())).collect();
            assert_eq!(counts, [(0, 1), (2, 2)], "{text}");
        }
    }

    #[test]
    fn malformed_list_entry_is_named() {
        for entry in ["10.1.0.1/32", "10.1.0.1:8770", "10.1.0.1 10.2.0.1", "0.0.0.0", "a.example"] {
            let text = format!("voters: [a]\nhosts:\n  a: {{address: [10.0.0.1, {entry}]}}\n");
            let error = parse(&text).unwrap_err().to_string();
            assert!(error.contains(entry), "{error}");
            assert_eq!(error.contains("part of a list"), entry == "a.example", "{error}");
        }
    }

    #[test]
    fn retired_hosts_are_excluded_unless_voters() {
        let text = "voters: [a]\nhosts:\n  a: {address: 10.0.0.1, status: offline, gpu: none}\n  \
                    b: {address: 10.0.0.2, status: retired}\n  c: {address: 10.0.0.3, p2p_enabled: no}\n  \
                    d: {address: 10.0.0.4, status: ready, gpu: A100}\n  e: {status: archived}\n";
        let config = parse(text).unwrap().config;
        let names: Vec<&str> = config.hosts.keys().map(|id| id.as_str()).collect();
        assert_eq!(names, ["a", "d"]);
        let gpus: Vec<_> = config.hosts.values().map(|host| host.gpu.as_deref()).collect();
        assert_eq!(gpus, [None, Some("A100")]);
    }
}
