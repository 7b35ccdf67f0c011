//! Probes the other voters for a network check. The `report` module interprets the results.
//!
//! How much can be measured depends on what is listening at the voter's address:
//! - Another check reports which probes arrived, which reveals the direction that fails.
//! - A running node rejects the probes without acting on them, and its metrics show how many it has
//!   rejected.
//! - Any other program, such as `p2p_orchestrator.py`, only proves that the TCP port is open.

use core::net::{IpAddr, SocketAddr};
use core::time::Duration;
use hyper::StatusCode;
use ringrift_client::api::GossipKeys;
use ringrift_wire::{MAX_DATAGRAM, NodeId};
use serde_json::Value;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Instant;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::keys::{self, LocalKeys};
use super::socket::{PADDING_PATH, Prober};
use crate::config::{Address, is_tailscale};
use crate::net::check::MIN_LEN;
use crate::net::peer_names::Resolver as _;
use crate::net::resolver::SystemResolver;
use crate::net::tailscale::Tailscale;
use crate::node_client::{HttpError, NodeUrl, get_json, get_with_timeout, is_restricted};
use crate::system::entropy::random_u64;

const HTTP_TIMEOUT: Duration = Duration::from_secs(2);

/// How often to retry a voter whose check has not started yet.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The maximum number of addresses tried per host name.
const MAX_ADDRESSES: usize = 8;

/// The number of short probes, which measure packet loss.
pub(super) const SHORT_PROBES: u16 = 50;

const PROBE_INTERVAL: Duration = Duration::from_millis(10);

/// How long to wait for replies after the last probe.
const REPLY_TIMEOUT: Duration = Duration::from_millis(700);

/// The probe lengths, in bytes, that test the path MTU.
const LENGTHS: [usize; 6] = [256, 512, 1_000, 1_100, 1_150, MAX_DATAGRAM];
const PROBES_PER_LENGTH: u16 = 3;

/// The minimum time between the two readings of a remote clock.
const CLOCK_SPAN: Duration = Duration::from_secs(3);

/// The number of samples per clock reading. The one with the shortest round trip is used.
const CLOCK_SAMPLES: usize = 3;

/// A voter to probe.
#[derive(Clone, Debug)]
pub(super) struct Target {
    pub(super) id: NodeId,
    pub(super) address: Address,
    /// The other addresses of the voter's list.
    pub(super) fallbacks: Vec<IpAddr>,
    /// The UDP port of the voter's check.
    pub(super) udp: u16,
    /// The TCP port of the voter's check.
    pub(super) tcp: u16,
    /// The UDP port of the voter's node.
    pub(super) gossip: u16,
    /// The TCP port of the voter's node.
    pub(super) http: u16,
}

impl Target {
    /// Returns whether the voter is on a tailnet that this machine reaches only through a proxy.
    pub(super) fn needs_proxy(&self, tailscale: &Tailscale) -> bool {
        if !tailscale.is_userspace() {
            return false;
        }
        match &self.address {
            Address::Ip(ip) => is_tailscale(*ip),
            Address::Name(name) => !tailscale.look_up(name).is_empty(),
        }
    }

    /// Returns the finding for a voter that is not probed because it needs a proxy.
    pub(super) fn untested(&self) -> VoterResult {
        let address = self.address.ip().map(|ip| SocketAddr::new(ip, self.gossip));
        let id = self.id.to_string();
        VoterResult {
            id,
            address,
            responder: Responder::Untested,
            port: self.http,
            ..VoterResult::default()
        }
    }
}

/// The kind of process that is listening on a voter's TCP port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Responder {
    /// Another check.
    Check,
    /// A running node.
    Node,
    /// A running node that does not let this machine read its API.
    Restricted,
    /// Some other program, with a description of its response.
    Other(String),
    /// The host is up, but refused the connection.
    Closed,
    /// Not probed: Tailscale runs in userspace mode here.
    Untested,
    /// The connection timed out or failed.
    #[default]
    Unresponsive,
}

/// The results for one voter.
#[derive(Clone, Debug, Default)]
pub(super) struct VoterResult {
    /// The voter's name in the local configuration.
    pub(super) id: String,
    /// The address that was probed.
    pub(super) address: Option<SocketAddr>,
    /// The address at which the local node reaches the voter, if that differs from `address`.
    pub(super) moved_to: Option<String>,
    /// Other addresses of the voter's host name, which did not respond although `address` did.
    pub(super) unresponsive_addresses: Vec<IpAddr>,
    /// The other addresses of the voter's list at which TCP or UDP fails.
    pub(super) failed_fallbacks: Vec<IpAddr>,
    pub(super) responder: Responder,
    /// Whether short HTTP responses arrive but long ones do not.
    pub(super) loses_large_packets: bool,
    /// The TCP port that was tried.
    pub(super) port: u16,
    /// The node name that the responder reported.
    pub(super) reported_name: Option<String>,
    /// The cluster name that the responder reported.
    pub(super) cluster: Option<String>,
    /// The gossip keys that a running node reported.
    pub(super) keys: Option<GossipKeys>,
    /// The number of short probes sent.
    pub(super) sent: u16,
    /// The number of short probes that arrived, if known.
    pub(super) arrived: Option<u16>,
    /// The number of short probes that were echoed.
    pub(super) echoed: u16,
    /// Whether datagrams from the voter reach this machine, if known.
    pub(super) inbound: Option<bool>,
    /// The length of the longest probe that was echoed or, for a running node, that arrived.
    pub(super) longest_probe: Option<usize>,
    pub(super) round_trip: Option<Duration>,
    /// The version and hash of the responder's voter list.
    pub(super) voters_hash: Option<String>,
    /// The relative drift of the remote clock and the error bound of that estimate. Positive means
    /// faster.
    pub(super) clock_drift: Option<(f64, f64)>,
}

impl VoterResult {
    pub(super) fn has_other_key(&self, local: &LocalKeys) -> bool {
        self.keys.as_ref().is_some_and(|theirs| local.conflict_with(theirs))
    }
}

/// Probes one voter, waiting up to `wait` for it to start responding.
///
/// If its name has several addresses, all are tried, and the first that both responds over HTTP and
/// receives datagrams is reported.
pub(super) async fn probe_voter(
    target: &Target,
    prober: &Prober,
    wait: Duration,
    resolver: &SystemResolver,
) -> VoterResult {
    let mut template =
        VoterResult { id: target.id.to_string(), port: target.tcp, ..VoterResult::default() };
    let addresses = resolve(target, prober, resolver).await;
    if addresses.is_empty() {
        return template;
    }

    let start = Instant::now();
    let mut candidates = loop {
        let candidates = identify_all(&addresses, target.tcp, &template).await;
        if candidates.iter().any(|candidate| candidate.url.is_some()) || start.elapsed() >= wait {
            break candidates;
        }
        sleep(RETRY_INTERVAL).await;
    };
    // No check is listening, but a node may be.
    if candidates.iter().all(|candidate| candidate.url.is_none()) && target.http != target.tcp {
        template.port = target.http;
        candidates = identify_all(&addresses, target.http, &template).await;
    }

    template.unresponsive_addresses = retain_preferred(&mut candidates, &template.id);
    let best = probe_best(candidates, target, prober).await;
    let mut finding = best.unwrap_or_else(|| template.clone());

    // One at a time, because a node has one counter for the probes of all its addresses.
    for candidate in identify_all(&target.fallbacks, template.port, &template).await {
        let ip = candidate.ip;
        if fails(candidate, target, prober).await {
            finding.failed_fallbacks.push(ip);
        }
    }

    finding.unresponsive_addresses = template.unresponsive_addresses;
    if finding.inbound.is_none() && prober.log().has_received_from(target.id) {
        finding.inbound = Some(true);
    }
    finding
}

/// Keeps the addresses where voter `id` responds, or else those where any check or node does, or
/// else all of them. Returns the others.
fn retain_preferred(candidates: &mut Vec<Candidate>, id: &str) -> Vec<IpAddr> {
    let rejected: Vec<Candidate> = if candidates.iter().any(|candidate| candidate.responds_as(id)) {
        candidates.extract_if(.., |candidate| !candidate.responds_as(id)).collect()
    } else if candidates.iter().any(|candidate| candidate.url.is_some()) {
        candidates.extract_if(.., |candidate| candidate.url.is_none()).collect()
    } else {
        Vec::new()
    };
    rejected.iter().map(|candidate| candidate.ip).collect()
}

/// Probes the addresses in turn until UDP works at one. If none does, returns the first result.
async fn probe_best(
    candidates: Vec<Candidate>,
    target: &Target,
    prober: &Prober,
) -> Option<VoterResult> {
    let mut first = None;
    for candidate in candidates {
        let finding = probe_address(candidate, target, prober).await;
        if finding.arrived.unwrap_or(finding.echoed) > 0 {
            return Some(finding);
        }
        if first.is_none() {
            first = Some(finding);
        }
    }
    first
}

/// Returns whether TCP or UDP is known to fail at an address.
async fn fails(candidate: Candidate, target: &Target, prober: &Prober) -> bool {
    if candidate.url.is_none() {
        return candidate.finding.responder != Responder::Restricted;
    }
    probe_address(candidate, target, prober).await.arrived == Some(0)
}

/// One of a voter's addresses, and what is listening there.
#[derive(Debug)]
struct Candidate {
    ip: IpAddr,
    /// The URL of the check or node, if one responded.
    url: Option<NodeUrl>,
    finding: VoterResult,
}

impl Candidate {
    fn responds_as(&self, id: &str) -> bool {
        self.url.is_some() && self.finding.reported_name.as_deref() == Some(id)
    }
}

/// Identifies the responder at each address concurrently, preserving the order of `addresses`.
async fn identify_all(addresses: &[IpAddr], port: u16, template: &VoterResult) -> Vec<Candidate> {
    let mut tasks = Vec::new();
    for &ip in addresses {
        let mut finding = template.clone();
        tasks.push(tokio::spawn(async move {
            let url = identify(ip, port, &mut finding).await;
            Candidate { ip, url, finding }
        }));
    }
    join_all(tasks).await
}

/// Awaits all tasks and returns their results in order.
async fn join_all<T>(tasks: Vec<JoinHandle<T>>) -> Vec<T> {
    let mut results = Vec::new();
    for task in tasks {
        results.extend(task.await.ok());
    }
    results
}

/// Sends UDP probes to one address, using the method that suits the responder.
async fn probe_address(candidate: Candidate, target: &Target, prober: &Prober) -> VoterResult {
    let Candidate { ip, url, mut finding } = candidate;
    finding.address = Some(SocketAddr::new(ip, target.udp));
    let Ok(nonce) = random_u64() else { return finding };

    match (&finding.responder, url) {
        (Responder::Node, Some(url)) => {
            finding.address = Some(SocketAddr::new(ip, target.gossip));
            probe_node(&url, prober, nonce, &mut finding).await;
        }
        (responder, url) => {
            if *responder == Responder::Check && finding.port != target.tcp {
                // The check is listening on the node's ports.
                finding.address = Some(SocketAddr::new(ip, target.gossip));
            }
            probe_check(url.as_ref(), prober, nonce, &mut finding).await;
        }
    }
    finding
}

/// Resolves a voter's host name to the addresses that the probe socket can send to.
async fn resolve(target: &Target, prober: &Prober, resolver: &SystemResolver) -> Vec<IpAddr> {
    let name = match &target.address {
        Address::Ip(ip) => return vec![*ip],
        Address::Name(name) => name,
    };

    let resolved = resolver.look_up(name, target.udp).await.unwrap_or_default();
    let mut usable = Vec::new();
    for ip in resolved.into_iter().map(|resolved| resolved.ip().to_canonical()) {
        if prober.supports(ip) && !usable.contains(&ip) && usable.len() < MAX_ADDRESSES {
            usable.push(ip);
        }
    }
    usable
}

/// Records what is listening at a TCP port in `finding`. Returns its URL if it is a check or a
/// readable node.
async fn identify(ip: IpAddr, port: u16, finding: &mut VoterResult) -> Option<NodeUrl> {
    let url = NodeUrl::parse(&SocketAddr::new(ip, port).to_string()).ok()?;
    let mut resembles_node = false;
    for (path, responder, marker_field) in
        [("/check", Responder::Check, "check"), ("/status", Responder::Node, "voter_config_hash")]
    {
        let response = match get_with_timeout(HTTP_TIMEOUT, &url, path).await {
            Ok((StatusCode::OK, body)) => body,
            Ok((code, body)) if is_restricted(&body, code) => {
                finding.responder = Responder::Restricted;
                return None;
            }
            Ok((code, body)) => {
                let error: Value = serde_json::from_slice(&body).unwrap_or_default();
                resembles_node = error["error_code"].is_string();
                finding.responder = Responder::Other(format!("{path} returned {code}"));
                continue;
            }
            Err(HttpError::Connect(error)) if error.kind() == ErrorKind::ConnectionRefused => {
                finding.responder = Responder::Closed;
                return None;
            }
            // The short error for `/check` has arrived, but the long status has not.
            Err(HttpError::Timeout(_)) if resembles_node && is_black_hole(&url, path).await => {
                finding.responder = responder;
                finding.loses_large_packets = true;
                return None;
            }
            Err(HttpError::Connect(_) | HttpError::Timeout(_)) => {
                finding.responder = Responder::Unresponsive;
                return None;
            }
            Err(_) => {
                finding.responder = Responder::Other(String::from("it does not speak HTTP"));
                return None;
            }
        };

        let response: Value = serde_json::from_slice(&response).unwrap_or(Value::Null);
        if response[marker_field].is_null() {
            let description = "another program is listening, possibly the Python orchestrator";
            finding.responder = Responder::Other(String::from(description));
            continue;
        }

        finding.loses_large_packets =
            responder == Responder::Check && is_black_hole(&url, PADDING_PATH).await;
        finding.responder = responder;
        finding.reported_name = response["node_id"].as_str().map(str::to_owned);
        finding.cluster = response["cluster"].as_str().map(str::to_owned);
        finding.keys = keys::from_status(&response);
        finding.voters_hash = response["voter_config_hash"].as_str().map(str::to_owned);
        return Some(url);
    }
    None
}

/// Returns whether the long response at `path` times out, although a short response arrives right
/// afterwards. That happens if packets above some size are dropped without an ICMP error.
async fn is_black_hole(url: &NodeUrl, path: &str) -> bool {
    matches!(get_with_timeout(HTTP_TIMEOUT, url, path).await, Err(HttpError::Timeout(_)))
        && get_with_timeout(HTTP_TIMEOUT, url, "/check").await.is_ok()
}

/// Probes another check, or the port where one is expected.
async fn probe_check(
    url: Option<&NodeUrl>,
    prober: &Prober,
    nonce: u64,
    finding: &mut VoterResult,
) {
    let Some(to) = finding.address else { return };
    let clock = read_clock(url, CHECK_CLOCK).await;

    let mut lengths = vec![MIN_LEN; usize::from(SHORT_PROBES)];
    for length in LENGTHS {
        lengths.extend([length; PROBES_PER_LENGTH as usize]);
    }
    for (sequence, &length) in (0..).zip(&lengths) {
        prober.send_probe(nonce, sequence, length, to).await;
        sleep(PROBE_INTERVAL).await;
    }
    sleep(REPLY_TIMEOUT).await;

    let round_trips = prober.log().round_trips(nonce);
    finding.sent = SHORT_PROBES;
    finding.echoed = count(round_trips.range(..SHORT_PROBES).count());
    finding.round_trip = round_trips.values().min().copied();
    finding.longest_probe = round_trips
        .keys()
        .filter_map(|&sequence| lengths.get(usize::from(sequence)).copied())
        .max();

    if let Some(url) = url
        && let Some(response) = get_json(HTTP_TIMEOUT, url, "/check").await
    {
        let numbers = response["received"][format!("{nonce:016x}")].as_array();
        let arrived = numbers.into_iter().flatten().filter_map(Value::as_u64);
        finding.arrived =
            Some(count(arrived.filter(|&sequence| sequence < u64::from(SHORT_PROBES)).count()));
    } else if finding.echoed > 0 {
        finding.arrived = Some(finding.echoed);
    }

    if finding.echoed > 0 {
        finding.inbound = Some(true);
    } else if finding.arrived.is_some_and(|arrived| arrived > 0) {
        finding.inbound = Some(false);
    }
    finding.clock_drift = measure_drift(clock, url, CHECK_CLOCK).await;
}

/// Probes a running node, which counts and drops the datagrams.
async fn probe_node(url: &NodeUrl, prober: &Prober, nonce: u64, finding: &mut VoterResult) {
    let Some(to) = finding.address else { return };
    let clock = read_clock(Some(url), NODE_CLOCK).await;
    finding.round_trip = measure_round_trip(url).await;

    let mut rejected = rejected_datagrams(url).await;
    finding.sent = SHORT_PROBES;
    let mut sequence = 0;
    for (length, probe_count) in [(MIN_LEN, SHORT_PROBES)]
        .into_iter()
        .chain(LENGTHS.map(|length| (length, PROBES_PER_LENGTH)))
    {
        for _ in 0..probe_count {
            prober.send_probe(nonce, sequence, length, to).await;
            sequence += 1;
            sleep(PROBE_INTERVAL).await;
        }
        sleep(REPLY_TIMEOUT / 2).await;

        let Some(after) = rejected_datagrams(url).await else { return };
        let Some(before) = rejected else { return };
        let delta = after.saturating_sub(before);
        rejected = Some(after);

        if length == MIN_LEN {
            finding.arrived = Some(count(usize::try_from(delta).unwrap_or(0)).min(SHORT_PROBES));
        }
        if delta > 0 {
            finding.longest_probe = Some(length);
        }
    }

    finding.clock_drift = measure_drift(clock, Some(url), NODE_CLOCK).await;
}

/// Returns the shortest of several TCP handshakes. A whole request would take two round trips.
async fn measure_round_trip(url: &NodeUrl) -> Option<Duration> {
    let mut samples = Vec::new();
    for _ in 0..CLOCK_SAMPLES {
        samples.extend(url.time_handshake(HTTP_TIMEOUT).await);
    }
    samples.into_iter().min()
}

/// Returns the total number of datagrams that a node has rejected, for any reason.
async fn rejected_datagrams(url: &NodeUrl) -> Option<u64> {
    let (_, body) = get_with_timeout(HTTP_TIMEOUT, url, "/metrics").await.ok()?;
    let text = String::from_utf8_lossy(&body);
    let total: f64 = text
        .lines()
        .filter(|line| line.starts_with("ringrift_p2p_datagrams_rejected_total"))
        .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
        .sum();
    Some(total as u64)
}

/// The HTTP path and the JSON field that expose a remote clock, in seconds.
type ClockField = (&'static str, &'static str);
const CHECK_CLOCK: ClockField = ("/check", "clock_seconds");
const NODE_CLOCK: ClockField = ("/status", "uptime_seconds");

/// One reading of a remote clock.
#[derive(Clone, Copy, Debug)]
struct ClockReading {
    /// The local time halfway between request and response.
    at: Instant,
    rtt: Duration,
    /// The remote clock, in seconds.
    remote_seconds: f64,
}

async fn read_clock(url: Option<&NodeUrl>, (path, key): ClockField) -> Option<ClockReading> {
    let url = url?;
    let mut best: Option<ClockReading> = None;
    for _ in 0..CLOCK_SAMPLES {
        let start = Instant::now();
        let response = get_json(HTTP_TIMEOUT, url, path).await?;
        let rtt = start.elapsed();
        let reading =
            ClockReading { at: start + rtt / 2, rtt, remote_seconds: response[key].as_f64()? };
        if best.is_none_or(|best| rtt < best.rtt) {
            best = Some(reading);
        }
    }
    best
}

/// Takes a second reading at least [`CLOCK_SPAN`] after `before`, and returns the drift and its
/// error bound.
async fn measure_drift(
    before: Option<ClockReading>,
    url: Option<&NodeUrl>,
    field: ClockField,
) -> Option<(f64, f64)> {
    let before = before?;
    sleep(CLOCK_SPAN.saturating_sub(before.at.elapsed())).await;
    let after = read_clock(url, field).await?;
    rate(before, after)
}

fn rate(before: ClockReading, after: ClockReading) -> Option<(f64, f64)> {
    let local = after.at.checked_duration_since(before.at)?.as_secs_f64();
    let remote = after.remote_seconds - before.remote_seconds;
    // If the remote clock went backwards, the process has restarted.
    if local <= 0.0 || remote <= 0.0 {
        return None;
    }

    let error = (before.rtt + after.rtt).as_secs_f64() / 2.0 / local;
    Some((remote / local - 1.0, error))
}

fn count(number: usize) -> u16 {
    u16::try_from(number).unwrap_or(u16::MAX)
}

/// Probes all targets concurrently.
pub(super) async fn probe_all(
    targets: Vec<Target>,
    prober: &Arc<Prober>,
    wait: Duration,
) -> Vec<VoterResult> {
    let resolver = SystemResolver::default();
    let mut tasks = Vec::new();
    for target in targets {
        let prober = Arc::clone(prober);
        let resolver = resolver.clone();
        tasks.push(tokio::spawn(
            async move { probe_voter(&target, &prober, wait, &resolver).await },
        ));
    }
    join_all(tasks).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drift_error_depends_on_round_trip_time() {
        let ms = Duration::from_millis;
        let at = Instant::now();
        let reading = |seconds: u64, rtt, remote_seconds| ClockReading {
            at: at + ms(1_000 * seconds),
            rtt,
            remote_seconds,
        };
        let (rate, error) = rate(reading(0, ms(10), 100.0), reading(10, ms(30), 110.1)).unwrap();
        assert!((rate - 0.01).abs() < 1e-9 && (error - 0.002).abs() < 1e-9, "{rate} {error}");
        let restarted = super::rate(reading(0, ms(1), 100.0), reading(10, ms(1), 5.0));
        assert_eq!(restarted, None, "the process has restarted");
    }
}
