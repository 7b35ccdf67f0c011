//! `check --net`: tests whether the voters can reach each other, even before any node is running.
//!
//! A check probes every other voter, and responds to the probes of other checks while it runs. With
//! `--listen`, it only responds.
//!
//! Invariants:
//! 1. If the node's UDP port is in use, by the node or by its predecessor `p2p_orchestrator.py`,
//!    the check uses an ephemeral port.
//! 2. It never sends a datagram that a node would act on, so it cannot disturb a running cluster.

mod disk;
mod probe;
mod report;
mod socket;

use core::net::{IpAddr, Ipv4Addr, SocketAddr};
use core::time::Duration;
use ringrift_client::api::{VoterEntry, VotersResponse};
use ringrift_wire::NodeId;
use serde_json::Value;
use std::io::{self, Write as _};
use std::sync::Arc;
use tokio::net::TcpListener;

use self::probe::{Responder, Target, VoterResult};
use self::report::{LocalHost, Report};
use self::socket::Prober;
use crate::config::{self, Address, Config, DEFAULT_PORT, Env, Host, is_tailscale};
use crate::exit::Failure;
use crate::net::bind_addr::{self, BindAddrUnavailable, BindAddrs};
use crate::net::ports::{self, BindError};
use crate::net::tailscale::{self, QueryError};
use crate::node_client::{NodeUrl, block_on, get_json};
use crate::startup::preflight::stored_voters;
use crate::telemetry::tailscale::Outage;
use crate::terminal::{ColorMode, Progress, print};

/// The timeout for requests to the node on this machine.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(2);

/// A member counts as reachable if it was seen within this many seconds. This is longer than the
/// time between two probes of the same member.
const RECENT_SECONDS: f64 = 15.0;

/// The options of a network check.
#[derive(Debug)]
pub struct Options {
    /// Whether to only respond to the checks of other machines.
    pub listen: bool,
    /// The UDP and TCP port to use instead of each host's configured ports.
    pub port: Option<u16>,
    /// How long to wait for the checks of other machines to start.
    pub wait: Duration,
    pub json: bool,
    pub color: ColorMode,
}

/// Checks the network and prints the results.
///
/// # Errors
/// Exit status 64 if this machine is not one of the hosts, and 69 if a problem was found or the
/// port for `--listen` is in use.
pub fn run(
    options: &Options,
    config: Config,
    me: Option<NodeId>,
    env: &Env,
) -> Result<(), Failure> {
    let me = me.ok_or_else(|| unidentified(&config))?;
    let binding = bind_addr::resolve(&config, me);
    block_on(check(options, Arc::new(config), me, env, binding))?
}

/// Explains why this machine matches no host. One cause is that Tailscale is down, so the machine
/// lacks its Tailscale address.
fn unidentified(config: &Config) -> Failure {
    let message = "cannot identify this machine as one of the hosts; name it with --node";
    let may_be_tailscale = |host: &Host| host.address.ip().is_none_or(is_tailscale);
    let outage = config
        .hosts
        .values()
        .any(may_be_tailscale)
        .then(|| outage_of(&tailscale::try_query_blocking(false)));
    match outage.flatten() {
        Some(outage) => Failure::usage(format!("{message}. {}", tailscale::outage_advice(outage))),
        None => Failure::usage(message),
    }
}

fn outage_of(tailscale: &Result<tailscale::Tailscale, QueryError>) -> Option<Outage> {
    match tailscale {
        Ok(status) => status.outage(),
        Err(QueryError::NoResponse) => Some(Outage::NotResponding),
        Err(QueryError::NotInstalled) => None,
    }
}

async fn check(
    options: &Options,
    config: Arc<Config>,
    me: NodeId,
    env: &Env,
    binding: Result<BindAddrs, BindAddrUnavailable>,
) -> Result<(), Failure> {
    let (udp_port, tcp_port) = check_ports(options.port, &config, me);
    let own_ip = config.hosts.get(&me).and_then(|host| host.address.ip());
    let mut bind_errors = Vec::new();
    let configured = binding.unwrap_or_else(|error| {
        bind_errors.push(error.to_string());
        BindAddrs::default()
    });
    let own_ip = own_ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
    let ip = ports::address_to_bind(own_ip, configured.gossip);
    let socket = match ports::bind_udp(ip, udp_port) {
        Ok(socket) => socket,
        Err(error) if options.listen => return Err(cannot_listen(&error)),
        Err(error) => {
            bind_errors.push(error.to_string());
            ports::bind_udp(ip, 0).map_err(|error| cannot_listen(&error))?
        }
    };
    let prober = Arc::new(Prober::new(socket, me)?);
    let serving = Arc::clone(&prober);
    tokio::spawn(async move { serving.serve().await });
    match ports::bind_tcp(ip, tcp_port) {
        Ok(listener) => {
            let listener = TcpListener::from_std(listener)?;
            tokio::spawn(socket::serve_http(listener, Arc::clone(&prober), Arc::clone(&config)));
        }
        Err(error) if options.listen => return Err(cannot_listen(&error)),
        Err(error) => bind_errors.push(error.to_string()),
    }
    if options.listen {
        let message = format!(
            "{me} is listening for checks on UDP {udp_port} and TCP {tcp_port}; press Ctrl-C to stop\n"
        );
        print(&message)?;
        return Ok(tokio::signal::ctrl_c().await?);
    }
    let voters = config.voters_hash();
    let config = with_current_voters(config, me, ip, env).await;
    let others = config.voters.iter().filter(|id| **id != me);
    let targets: Vec<Target> = others.map(|&id| target(options.port, &config, me, id)).collect();
    let progress = Progress::start(format!("probing {} voters", targets.len()));
    let directory = config::data_dir(None, config.data_dir.as_deref(), me, env).unwrap_or_default();
    let disk = tokio::task::spawn_blocking(move || disk::measure(&directory));
    let tailscale_before = tailscale::try_query(true).await;
    let (proxied, direct): (Vec<_>, Vec<_>) = targets.into_iter().partition(|target| {
        tailscale_before.as_ref().is_ok_and(|tailscale| target.needs_proxy(tailscale))
    });
    let (mut findings, disk) = tokio::join!(probe::probe_all(direct, &prober, options.wait), disk);
    findings.extend(proxied.iter().map(Target::untested));
    // The probes have given Tailscale a few seconds to find direct paths.
    let tailscale =
        if tailscale_before.is_ok() { tailscale::try_query(true).await } else { tailscale_before };
    let (outage, tailscale) = (outage_of(&tailscale), tailscale.ok());
    let members = query_local(&config, me, ip, "/members").await;
    let lists = config.address_lists();
    for finding in &mut findings {
        // If one address of a list is silent, the node may be hearing the voter at another.
        let has_list = lists.keys().any(|id| id.as_str() == finding.id);
        if !has_list || finding.responder != Responder::Unresponsive {
            finding.inbound = finding.inbound.or_else(|| is_reachable(&members, &finding.id));
        }
        finding.moved_to = actual_address(&members, finding);
    }
    drop(progress);
    let disk = disk.map_err(io::Error::from).flatten();
    // If the local node holds the ports, it responds to other checks, so that is not a problem.
    if members.is_object() {
        bind_errors.clear();
    }
    let local = LocalHost {
        node: me.to_string(),
        port: udp_port,
        bind_errors,
        disk,
        tailscale,
        outage,
        voters_hash: voters,
    };
    print_report(options, &Report { config: &config, local, findings })
}

fn print_report(options: &Options, report: &Report<'_>) -> Result<(), Failure> {
    let mut text = String::new();
    if options.json {
        text = format!("{:#}\n", report.to_json());
    } else {
        report.render(&mut text, options.color.painter())?;
    }
    print(&text)?;
    let problem_count = report.advice().len();
    if problem_count == 0 {
        return Ok(());
    }
    let _ = io::stdout().flush();
    Err(Failure::unavailable(match problem_count {
        1 => String::from("1 problem found; see above"),
        _ => format!("{problem_count} problems found; see above"),
    }))
}

fn cannot_listen(error: &BindError) -> Failure {
    Failure::unavailable(format!("{error}; choose another --port, and use it on every machine"))
}

/// Returns the UDP and TCP ports of the check on a node: `port` if given, or else the node's own
/// ports.
fn check_ports(port: Option<u16>, config: &Config, me: NodeId) -> (u16, u16) {
    let host = config.hosts.get(&me);
    let configured = host.map_or((DEFAULT_PORT, DEFAULT_PORT), |host| (host.port, host.http_port));
    port.map_or(configured, |port| (port, port))
}

fn target(port: Option<u16>, config: &Config, me: NodeId, id: NodeId) -> Target {
    let host = config.hosts.get(&id);
    let (gossip, http) = check_ports(None, config, id);
    let (udp, tcp) = check_ports(port, config, id);
    let address = host.map(|host| host.address.clone());
    let address = address.unwrap_or_else(|| Address::Name(id.to_string()));
    // The other addresses may be open only to the hosts that have a list.
    let mut fallbacks = Vec::new();
    if config.address_lists().contains_key(&me)
        && let Some(host) = host
    {
        fallbacks.extend(host.address_list().into_iter().skip(1));
    }
    Target { id, address, fallbacks, udp, tcp, gossip, http }
}

/// Replaces the voters in `config` with those known to the local node, or else with those of its
/// last run. The file's voters apply only at bootstrap.
async fn with_current_voters(
    config: Arc<Config>,
    me: NodeId,
    ip: Option<IpAddr>,
    env: &Env,
) -> Arc<Config> {
    let response = query_local(&config, me, ip, "/voters").await;
    let parse =
        |voter: VoterEntry| Some((voter.node_id.parse().ok()?, voter.address.parse().ok()?));
    let current: Vec<(NodeId, SocketAddr)> =
        match serde_json::from_value::<VotersResponse>(response) {
            Ok(voters) => voters.voters.into_iter().filter_map(parse).collect(),
            // A file that names the voters may have been edited in order to test other addresses.
            Err(_) if config.election.voter_count == 0 => Vec::new(),
            Err(_) => {
                let stored = stored_voters(&config, me, env).unwrap_or_default();
                stored.voters().iter().map(|voter| (voter.id, voter.address)).collect()
            }
        };
    if current.is_empty() {
        return config;
    }
    let mut updated = (*config).clone();
    updated.voters = current.iter().map(|(id, _)| *id).collect();
    for (id, addr) in current {
        let new_host = || Host::with_address(Address::Ip(addr.ip()), &config.http);
        let host = updated.hosts.entry(id).or_insert_with(new_host);
        (host.address, host.port) = (Address::Ip(addr.ip()), addr.port());
    }
    Arc::new(updated)
}

/// Fetches `path` from the node on this machine. Returns `Value::Null` if that node does not
/// respond.
async fn query_local(config: &Config, me: NodeId, ip: Option<IpAddr>, path: &str) -> Value {
    let (_, http) = check_ports(None, config, me);
    let addr =
        ip.map_or_else(|| format!("127.0.0.1:{http}"), |ip| SocketAddr::new(ip, http).to_string());
    let Ok(url) = NodeUrl::parse(&addr) else { return Value::Null };
    let response = get_json(LOCAL_TIMEOUT, &url, path).await.unwrap_or_default();
    if response["node_id"] == me.as_str() { response } else { Value::Null }
}

/// Returns the address at which the local node reaches the voter, if the voter did not respond at
/// its configured address.
fn actual_address(members: &Value, finding: &VoterResult) -> Option<String> {
    let entries = members["members"].as_array()?;
    let member = entries.iter().find(|member| member["node_id"] == finding.id.as_str())?;
    let (addr, probed) = (member["address"].as_str()?, finding.address?);
    let is_alive_elsewhere = member["state"] == "alive"
        && !matches!(finding.responder, Responder::Check | Responder::Node | Responder::Untested);
    (is_alive_elsewhere && addr != probed.to_string()).then(|| addr.to_owned())
}

/// Returns whether the local node receives datagrams directly from member `id`, if that is known.
fn is_reachable(members: &Value, id: &str) -> Option<bool> {
    let member = members["members"].as_array()?.iter().find(|member| member["node_id"] == id)?;
    let answered = member["probes"]["answered"].as_u64()?;
    let is_recent = member["last_seen_seconds"].as_f64().is_some_and(|ago| ago < RECENT_SECONDS);
    match member["state"].as_str()? {
        "alive" if answered > 0 => Some(is_recent),
        "suspect" | "dead" => Some(false),
        _ => None,
    }
}
