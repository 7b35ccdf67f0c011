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
mod keys;
mod probe;
mod report;
mod socket;

use core::net::{IpAddr, Ipv4Addr, SocketAddr};
use core::time::Duration;
use ringrift_client::api::{MemberState, VoterEntry, VotersResponse};
use ringrift_wire::NodeId;
use serde_json::Value;
use std::io::{self, Write as _};
use std::sync::Arc;
use tokio::net::TcpListener;

use self::keys::LocalKeys;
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
    let may_use_tailscale =
        config.hosts.values().any(|host| host.address.ip().is_none_or(is_tailscale));
    if may_use_tailscale && let Some(outage) = outage_of(&tailscale::try_query_blocking(false)) {
        return Failure::usage(format!("{message}. {}", tailscale::outage_advice(outage)));
    }
    Failure::usage(message)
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
    let Listener { prober, ip, mut bind_errors } = listen(options, &config, me, binding)?;
    let (udp_port, tcp_port) = check_ports(options.port, &config, me);
    if options.listen {
        let message = format!(
            "{me} is listening for checks on UDP {udp_port} and TCP {tcp_port}; press Ctrl-C to stop\n"
        );
        print(&message)?;
        return Ok(tokio::signal::ctrl_c().await?);
    }

    let voters_hash = config.voters_hash();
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
    let members = query_local(&config, me, ip, "/members").await;
    let keys = LocalKeys::new(&config, &query_local(&config, me, ip, "/status").await);
    add_local_view(&mut findings, &members, &keys, &config);
    drop(progress);

    // If the local node holds the ports, it responds to other checks, so that is not a problem.
    if members.is_object() {
        bind_errors.clear();
    }
    let local = LocalHost {
        node: me.to_string(),
        port: udp_port,
        bind_errors,
        disk: disk.map_err(io::Error::from).flatten(),
        outage: outage_of(&tailscale),
        tailscale: tailscale.ok(),
        voters_hash,
        keys,
    };
    print_report(options, &Report { config: &config, local, findings })
}

/// This machine's end of a check.
struct Listener {
    prober: Arc<Prober>,
    /// The bound address, or `None` for all addresses.
    ip: Option<IpAddr>,
    /// The errors that keep other checks from probing this one.
    bind_errors: Vec<String>,
}

/// Binds the check's ports, and spawns the tasks that respond to other checks.
fn listen(
    options: &Options,
    config: &Arc<Config>,
    me: NodeId,
    binding: Result<BindAddrs, BindAddrUnavailable>,
) -> Result<Listener, Failure> {
    let mut bind_errors = Vec::new();
    let configured = match binding {
        Ok(configured) => configured,
        Err(error) => {
            bind_errors.push(error.to_string());
            BindAddrs::default()
        }
    };
    let own_ip = config.hosts.get(&me).and_then(|host| host.address.ip());
    let ip =
        ports::address_to_bind(own_ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into()), configured.gossip);
    let (udp_port, tcp_port) = check_ports(options.port, config, me);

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
            tokio::spawn(socket::serve_http(listener, Arc::clone(&prober), Arc::clone(config)));
        }
        Err(error) if options.listen => return Err(cannot_listen(&error)),
        Err(error) => bind_errors.push(error.to_string()),
    }
    Ok(Listener { prober, ip, bind_errors })
}

/// Completes the findings with what the local node reports at `/members`.
fn add_local_view(
    findings: &mut [VoterResult],
    members: &Value,
    keys: &LocalKeys,
    config: &Config,
) {
    let lists = config.address_lists();
    for finding in findings {
        // The node cannot hear this voter however well the network works.
        if finding.has_other_key(keys) {
            continue;
        }

        // If one address of a list is silent, the node may be hearing the voter at another.
        let has_list = lists.keys().any(|id| id.as_str() == finding.id);
        if !has_list || finding.responder != Responder::Unresponsive {
            finding.inbound = finding.inbound.or_else(|| is_reachable(members, &finding.id));
        }
        finding.moved_to = actual_address(members, finding);
    }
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
    match (port, config.hosts.get(&me)) {
        (Some(port), _) => (port, port),
        (None, Some(host)) => (host.port, host.http_port),
        (None, None) => (DEFAULT_PORT, DEFAULT_PORT),
    }
}

fn target(port: Option<u16>, config: &Config, me: NodeId, id: NodeId) -> Target {
    let host = config.hosts.get(&id);
    let (gossip, http) = check_ports(None, config, id);
    let (udp, tcp) = check_ports(port, config, id);
    let address = match host {
        Some(host) => host.address.clone(),
        None => Address::Name(id.to_string()),
    };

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
    let current: Vec<(NodeId, SocketAddr)> =
        match serde_json::from_value::<VotersResponse>(response) {
            Ok(voters) => voters.voters.iter().filter_map(parse_voter).collect(),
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
        let host = updated
            .hosts
            .entry(id)
            .or_insert_with(|| Host::with_address(Address::Ip(addr.ip()), &config.http));
        host.address = Address::Ip(addr.ip());
        host.port = addr.port();
    }
    Arc::new(updated)
}

fn parse_voter(voter: &VoterEntry) -> Option<(NodeId, SocketAddr)> {
    Some((voter.node_id.parse().ok()?, voter.address.parse().ok()?))
}

/// Fetches `path` from the node on this machine. Returns `Value::Null` if that node does not
/// respond.
async fn query_local(config: &Config, me: NodeId, ip: Option<IpAddr>, path: &str) -> Value {
    let (_, http) = check_ports(None, config, me);
    let addr = SocketAddr::new(ip.unwrap_or(Ipv4Addr::LOCALHOST.into()), http);
    let Ok(url) = NodeUrl::parse(&addr.to_string()) else { return Value::Null };
    let response = get_json(LOCAL_TIMEOUT, &url, path).await.unwrap_or_default();
    if response["node_id"] == me.as_str() { response } else { Value::Null }
}

/// Returns the address at which the local node reaches the voter, if the voter did not respond at
/// its configured address.
fn actual_address(members: &Value, finding: &VoterResult) -> Option<String> {
    if matches!(finding.responder, Responder::Check | Responder::Node | Responder::Untested) {
        return None;
    }

    let member = find_member(members, &finding.id)?;
    let addr = member["address"].as_str()?;
    let probed = finding.address?;
    if member_state(member)? != MemberState::Alive || addr == probed.to_string() {
        return None;
    }
    Some(addr.to_owned())
}

/// Returns whether the local node receives datagrams directly from member `id`, if that is known.
fn is_reachable(members: &Value, id: &str) -> Option<bool> {
    let member = find_member(members, id)?;
    let answered = member["probes"]["answered"].as_u64()?;
    let is_recent = member["last_seen_seconds"].as_f64().is_some_and(|ago| ago < RECENT_SECONDS);
    match member_state(member)? {
        MemberState::Alive if answered > 0 => Some(is_recent),
        MemberState::Suspect | MemberState::Dead => Some(false),
        _ => None,
    }
}

fn find_member<'a>(members: &'a Value, id: &str) -> Option<&'a Value> {
    members["members"].as_array()?.iter().find(|member| member["node_id"] == id)
}

fn member_state(member: &Value) -> Option<MemberState> {
    MemberState::from_name(member["state"].as_str()?)
}
