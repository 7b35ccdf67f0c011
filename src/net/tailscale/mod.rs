//! The state of Tailscale on this machine, as `tailscale status --json` reports it.
//!
//! [`monitor`] polls this state for `status`, metrics and alerts. [`userspace`] works around the
//! way that userspace mode delivers UDP, and [`localhost`] detects that it relays TCP.
//!
//! 1. The command has a timeout of three seconds, and at most eight megabytes of its output are
//!    read.
//! 2. A machine is found by its MagicDNS name, never by its host name, which is not unique.

pub mod localhost;
pub mod monitor;
mod names;
pub mod userspace;

use core::net::IpAddr;
use core::time::Duration;
use jiff::Timestamp;
use ringrift_proto::node::Status;
use ringrift_proto::tailscale::SharedLan;
use ringrift_wire::NodeId;
use serde_json::Value;
use std::process::Stdio;
use std::time::SystemTime;
use tokio::io::AsyncReadExt as _;

use crate::config::local_addrs::machine_has;
use crate::config::shared_range::SharedRange;
use crate::config::{Address, Config, Host, in_tailscale_range};
use crate::system::timestamp;
use crate::telemetry::tailscale::Outage;

/// Shorter than the five seconds for which the command waits for a daemon that is down.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Enough for a few thousand machines.
const MAX_OUTPUT: u64 = 8 << 20;

/// The state of Tailscale on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tailscale {
    /// Its `BackendState`, such as `Running`, `Stopped` or `NeedsLogin`.
    pub state: String,
    /// Whether Tailscale has a tun device, or `None` if it does not report this.
    pub has_interface: Option<bool>,
    /// The addresses of this machine.
    pub addresses: Vec<IpAddr>,
    /// Tailscale's own health warnings.
    pub warnings: Vec<String>,
    /// When this machine's key expires, or `None` if it never does.
    pub key_expires: Option<SystemTime>,
    /// The MagicDNS suffix, without leading or trailing dots; empty if there is none.
    domain: String,
    /// Every machine of the tailnet, this one first.
    machines: Vec<Machine>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Machine {
    /// The fully qualified name, normalized.
    name: String,
    addresses: Vec<IpAddr>,
    /// Whether traffic to the machine currently goes through a DERP relay.
    is_relayed: bool,
}

/// Why the state of Tailscale is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueryError {
    /// There is no `tailscale` command, as in a container next to Tailscale's.
    NotInstalled,
    NoResponse,
}

/// Runs `tailscale status`. The other machines are included only if `with_peers` is set.
///
/// # Errors
/// See [`QueryError`].
///
/// # Panics
/// Panics if called outside a tokio runtime with I/O and time enabled.
pub async fn try_query(with_peers: bool) -> Result<Tailscale, QueryError> {
    let mut command = tokio::process::Command::new("tailscale");
    command.args(["status", "--json"]);
    if !with_peers {
        command.arg("--peers=false");
    }
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true);
    crate::system::remove_private_variables(command.as_std_mut());
    let mut child = command.spawn().map_err(|_| QueryError::NotInstalled)?;

    let output = async {
        let mut text = Vec::new();
        child.stdout.take()?.take(MAX_OUTPUT).read_to_end(&mut text).await.ok()?;
        parse(&text)
    };
    let status = tokio::time::timeout(TIMEOUT, output).await;
    // The command may be hung, or have more output than was read.
    let _exited = child.kill().await;
    status.ok().flatten().ok_or(QueryError::NoResponse)
}

/// Returns the Tailscale address of the node `me`, which advertises `advertised`.
#[must_use]
pub fn own_address(config: &Config, me: NodeId, advertised: IpAddr) -> Option<IpAddr> {
    let ip = match config.hosts.get(&me).and_then(super::bind_addr::tailscale_addr) {
        Some(configured) => configured,
        None if in_tailscale_range(advertised) => advertised,
        None => return None,
    };
    if !is_declared(config, me, ip) && SharedRange::inspect().is_on_ethernet(ip) {
        return None;
    }
    Some(ip)
}

/// Returns whether the configuration gives `ip` as the Tailscale address of the host `id`.
fn is_declared(config: &Config, id: NodeId, ip: IpAddr) -> bool {
    config.hosts.get(&id).is_some_and(|host| host.declares_tailscale(ip))
}

/// Finds the members in Tailscale's range that a node at `own_ip` reaches over a LAN.
#[must_use]
pub fn shared_lan(config: &Config, status: &Status, own_ip: IpAddr) -> SharedLan {
    let members =
        status.members.iter().filter_map(|member| Some((member.id, member.address?.ip())));
    let voters = status.voter_set.voters().iter().map(|voter| (voter.id, voter.address.ip()));
    let mut candidates = Vec::new();
    for (id, ip) in members.chain(voters) {
        if in_tailscale_range(ip) && !is_declared(config, id, ip) {
            candidates.push(ip);
        }
    }

    // Next to Tailscale's container, a missing address is the only sign that its routes are missing.
    if candidates.is_empty()
        || is_declared(config, status.node, own_ip)
        || (in_tailscale_range(own_ip) && !machine_has(own_ip))
    {
        return SharedLan::default();
    }

    let range = SharedRange::inspect();
    candidates.into_iter().filter(|ip| range.is_on_lan(*ip)).collect()
}

/// Like [`try_query`], on a thread that may block.
///
/// # Errors
/// See [`QueryError`].
///
/// # Panics
/// Panics if called from within a tokio runtime.
pub fn try_query_blocking(with_peers: bool) -> Result<Tailscale, QueryError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|_| QueryError::NoResponse)?.block_on(try_query(with_peers))
}

/// Like [`try_query_blocking`], for callers that do not care why it fails.
///
/// # Panics
/// Panics if called from within a tokio runtime.
#[must_use]
pub fn query_blocking(with_peers: bool) -> Option<Tailscale> {
    try_query_blocking(with_peers).ok()
}

/// Parses the output of `tailscale status --json`.
pub(super) fn parse(text: &[u8]) -> Option<Tailscale> {
    let status: Value = serde_json::from_slice(text).ok()?;
    let mut local_machine = parse_machine(&status["Self"]);
    if local_machine.addresses.is_empty() {
        local_machine.addresses = parse_addresses(&status["TailscaleIPs"]);
    }
    let addresses = local_machine.addresses.clone();

    let mut machines = vec![local_machine];
    if let Some(peers) = status["Peer"].as_object() {
        machines.extend(peers.values().map(parse_machine));
    }

    let expiry = status["Self"]["KeyExpiry"].as_str();
    Some(Tailscale {
        state: status["BackendState"].as_str()?.to_owned(),
        has_interface: status["TUN"].as_bool(),
        addresses,
        warnings: parse_strings(&status["Health"]),
        key_expires: expiry.and_then(parse_time),
        domain: normalize(status["MagicDNSSuffix"].as_str().unwrap_or_default()),
        machines,
    })
}

fn parse_machine(entry: &Value) -> Machine {
    Machine {
        name: normalize(entry["DNSName"].as_str().unwrap_or_default()),
        addresses: parse_addresses(&entry["TailscaleIPs"]),
        // `Relay` is the peer's home relay, whether or not it is in use.
        is_relayed: entry["Active"] == true
            && !has_text(&entry["CurAddr"])
            && !has_text(&entry["PeerRelay"]),
    }
}

fn parse_addresses(value: &Value) -> Vec<IpAddr> {
    parse_strings(value).iter().filter_map(|ip| ip.parse().ok()).collect()
}

fn parse_strings(value: &Value) -> Vec<String> {
    let Some(items) = value.as_array() else { return Vec::new() };
    items.iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

fn has_text(value: &Value) -> bool {
    value.as_str().is_some_and(|text| !text.is_empty())
}

/// Parses an RFC 3339 timestamp. One before 1970, such as Go's zero time, stands for no time.
fn parse_time(text: &str) -> Option<SystemTime> {
    let time: Timestamp = text.parse().ok()?;
    if time < Timestamp::UNIX_EPOCH {
        return None;
    }
    time.try_into().ok()
}

fn normalize(name: &str) -> String {
    name.trim_matches('.').to_ascii_lowercase()
}

impl Tailscale {
    /// Returns whether Tailscale is connected.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.state == "Running"
    }

    /// Returns whether Tailscale runs without a tun device.
    #[must_use]
    pub fn is_userspace(&self) -> bool {
        self.has_interface == Some(false)
    }

    /// Returns this machine's fully qualified MagicDNS name.
    fn dns_name(&self) -> Option<String> {
        self.machines.first().map(|machine| machine.name.clone()).filter(|name| !name.is_empty())
    }

    /// Resolves a name as MagicDNS does: a fully qualified name, or its first label within this
    /// tailnet. Finds nothing unless Tailscale is running, since no machine can be reached then.
    #[must_use]
    pub fn look_up(&self, name: &str) -> &[IpAddr] {
        match self.machines.iter().find(|machine| self.has_name(machine, name)) {
            Some(machine) if self.is_running() => &machine.addresses,
            _ => &[],
        }
    }

    fn has_name(&self, machine: &Machine, name: &str) -> bool {
        let name = normalize(name);
        let short = machine.name.strip_suffix(&self.domain).and_then(|rest| rest.strip_suffix('.'));
        !name.is_empty() && (machine.name == name || short == Some(&name))
    }

    /// Returns the only configured host that has this machine's Tailscale address or MagicDNS name.
    #[must_use]
    pub fn own_host(&self, config: &Config) -> Option<NodeId> {
        let local_machine = self.machines.first()?;
        let mut matches = config.hosts.iter().filter(|(_, host)| self.is_host(local_machine, host));
        match (matches.next(), matches.next()) {
            (Some((id, _)), None) => Some(*id),
            _ => None,
        }
    }

    fn is_host(&self, machine: &Machine, host: &Host) -> bool {
        match &host.address {
            Address::Ip(ip) => machine.addresses.contains(ip),
            Address::Name(name) => self.has_name(machine, name),
        }
    }

    /// Returns whether current traffic to `ip` goes through a DERP relay. That is also true of a
    /// peer that is down.
    #[must_use]
    pub fn is_relayed(&self, ip: IpAddr) -> bool {
        self.machines.iter().any(|machine| machine.is_relayed && machine.addresses.contains(&ip))
    }

    /// Returns why Tailscale is down, or `None` if it is running.
    #[must_use]
    pub fn outage(&self) -> Option<Outage> {
        let has_expired = self.key_expires.is_some_and(|expiry| expiry <= SystemTime::now());
        match self.state.as_str() {
            "Running" => None,
            "Stopped" => Some(Outage::Stopped),
            "NeedsLogin" if has_expired => Some(Outage::KeyExpired),
            "NeedsLogin" => Some(Outage::LoggedOut),
            "NeedsMachineAuth" => Some(Outage::NeedsApproval),
            _ => Some(Outage::Starting),
        }
    }

    /// Returns what is wrong with Tailscale and what to do about it, one sentence each.
    #[must_use]
    pub fn advice(&self) -> Vec<String> {
        if let Some(outage) = self.outage() {
            return vec![outage_advice(outage)];
        }
        let warnings = self.warnings.iter().map(|warning| format!("Tailscale reports: {warning}"));
        self.key_advice().into_iter().chain(warnings).collect()
    }

    /// Recommends disabling key expiry, however distant it is: machines that joined on the same day
    /// would all be disconnected on the same day.
    fn key_advice(&self) -> Option<String> {
        Some(format!(
            "this machine's Tailscale key expires at {:.0}, which will disconnect it: disable key expiry for it in \
             the Tailscale admin console",
            timestamp::from_system(self.key_expires?)
        ))
    }
}

/// Formats an outage and its remedy as one line.
#[must_use]
pub fn outage_advice(outage: Outage) -> String {
    let (cause, fix) = outage.explain();
    format!("{cause}. {fix}")
}

/// Output of the real daemon, recorded by
/// `UPDATE=1 cargo test --test tailnet recordings -- --ignored`.
#[cfg(test)]
pub(super) mod recorded {
    /// On the machine `a`, which has a direct path to `b` and reaches `c` through the relay.
    pub const RUNNING: &[u8] = include_bytes!("testdata/running.json");
    pub const USERSPACE: &[u8] = include_bytes!("testdata/userspace.json");
    pub const STOPPED: &[u8] = include_bytes!("testdata/stopped.json");
    pub const EXPIRED: &[u8] = include_bytes!("testdata/expired.json");
}

#[cfg(test)]
mod tests {
    use super::recorded::{EXPIRED, RUNNING, STOPPED, USERSPACE};
    use super::*;
    use crate::config;

    /// The addresses of the `n`th machine of the test tailnet.
    fn addresses(n: u8) -> [IpAddr; 2] {
        [format!("100.64.0.{n}"), format!("fd7a:115c:a1e0:ab12:4843:cd96:6240:{n}")]
            .map(|ip| ip.parse().unwrap())
    }

    #[test]
    fn running_daemon_needs_no_advice() {
        for (output, is_userspace) in [(RUNNING, false), (USERSPACE, true)] {
            let status = parse(output).unwrap();
            assert_eq!(status.is_userspace(), is_userspace);
            assert_eq!(status.addresses, addresses(1));
            assert_eq!(status.advice(), [""; 0]);
        }
    }

    #[test]
    fn distinguishes_outages() {
        assert_eq!(parse(STOPPED).unwrap().outage(), Some(Outage::Stopped));
        let expired = parse(EXPIRED).unwrap();
        assert_eq!(expired.outage(), Some(Outage::KeyExpired));
        assert_eq!(Tailscale { key_expires: None, ..expired }.outage(), Some(Outage::LoggedOut));
    }

    #[test]
    fn warns_about_key_expiry() {
        let key_expires = parse_time("2127-06-20T09:30:12Z");
        let advice = Tailscale { key_expires, ..parse(RUNNING).unwrap() }.advice();
        assert!(advice[0].contains("expires at 2127-06-20"), "{advice:?}");
    }

    #[test]
    fn only_active_indirect_peer_is_relayed() {
        let status = parse(RUNNING).unwrap();
        assert_eq!([1, 2, 3].map(|n| status.is_relayed(addresses(n)[0])), [false, false, true]);
        assert!(!parse(EXPIRED).unwrap().is_relayed(addresses(3)[0]));
    }

    #[test]
    fn names_resolve_as_in_magic_dns() {
        let status = parse(RUNNING).unwrap();
        for name in ["b", "B", "b.test.ts.net", "b.test.ts.net."] {
            assert_eq!(status.look_up(name), addresses(2), "{name}");
        }
        assert_eq!(status.look_up("a"), addresses(1));
        for name in ["d", "b.test", "b.other.example", "", "."] {
            assert!(status.look_up(name).is_empty(), "{name:?}");
        }
        let shared_from_elsewhere = Tailscale { domain: "other.ts.net".to_owned(), ..status };
        assert!(shared_from_elsewhere.look_up("b").is_empty());
        assert_eq!(shared_from_elsewhere.look_up("b.test.ts.net"), addresses(2));
        assert!(parse(EXPIRED).unwrap().look_up("b").is_empty());
    }

    #[test]
    fn own_host_requires_unique_match() {
        let own_host = |x: &str, y: &str| {
            let text = format!("voters: [x]\nhosts: {{x: {{address: {x}}}, y: {{address: {y}}}}}");
            let found = parse(USERSPACE).unwrap().own_host(&config::parse(&text).unwrap().config);
            found.map(|id| id.to_string())
        };
        assert_eq!(own_host("100.64.0.2", "100.64.0.1").as_deref(), Some("y"));
        assert_eq!(own_host("a", "b").as_deref(), Some("x"));
        assert_eq!(own_host("b", "c"), None);
        assert_eq!(own_host("a", "100.64.0.1"), None);
    }

    #[test]
    fn other_output_is_ignored() {
        for text in [&b""[..], b"not running", b"[]", b"{\"BackendState\":1}"] {
            assert_eq!(parse(text), None);
        }
    }

    #[test]
    fn key_expiry_may_have_any_offset() {
        let expiry = |time: &str| {
            let status =
                serde_json::json!({"BackendState": "Running", "Self": {"KeyExpiry": time}});
            parse(status.to_string().as_bytes()).unwrap().key_expires
        };
        let expected = SystemTime::UNIX_EPOCH + Duration::from_millis(4_969_157_412_500);
        for time in ["09:30:12.5Z", "09:30:12.5+00:00", "15:00:12.5+05:30", "02:30:12.5-07:00"] {
            assert_eq!(expiry(&format!("2127-06-20T{time}")), Some(expected), "{time}");
        }
        for invalid in ["", "-", "2127-06-20T09:30:12", "2127-06-20T09:30:12+é:00"] {
            assert_eq!(expiry(invalid), None, "{invalid}");
        }
        assert_eq!(expiry("0001-01-01T00:00:00Z"), None, "a key that never expires");
    }
}
