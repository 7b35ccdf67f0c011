//! Creates and reads the tokens with which a machine joins a cluster.

use core::net::{IpAddr, SocketAddr};
use core::time::Duration;
use ringrift_client::api::{MemberState, MembersResponse, StatusResponse, VotersResponse};
use ringrift_proto::transport_choice::is_stream_address;
use std::io::{self, BufRead, ErrorKind, IsTerminal as _};
use std::path::Path;
use std::time::SystemTime;
use std::{env, fs};

use super::advice::{ADD_KEY, CHANGE_GUIDE, ENCRYPTION_GUIDE};
use super::work::DropIn;
use crate::config::scalar::trimmed;
use crate::config::{self, Config, DEFAULT_PORT, Env, PlaintextPolicy, is_tailscale, local_addrs};
use crate::exit::Failure;
use crate::node_client::NodeUrl;
use crate::node_client::target::local;
use crate::peer::invitation::{Invitation, MAX_TTL, Secret, parse_keys};
use crate::startup::preflight::unreachable_api;
use crate::terminal::text::shell_quoted;

/// The environment variable from which `setup` reads a join token.
const JOIN_VARIABLE: &str = "RINGRIFT_JOIN_TOKEN";

/// Creates a token with the default lifetime for the node running on this machine.
pub(super) fn local_token(file: Option<&Path>) -> Result<Invitation, Failure> {
    for_local_node(file, MAX_TTL)
}

/// Creates a token for the node running on this machine.
pub fn for_local_node(file: Option<&Path>, ttl: Duration) -> Result<Invitation, Failure> {
    let env = Env::from_process();
    let config = config::open(file, &env)?.config;
    let source = source_of(&config);
    let hidden = match &config.path {
        Some(found) if file.is_none() && env.config.is_none() => config::hidden_by(found, &env),
        _ => None,
    };

    let mut result = for_node(&local(file)?, config, ttl);
    if let Err(failure) = &mut result
        && let Some(installed) = hidden
    {
        failure.message += &format!(
            "\nnote: ./{source} was read, not the installed file. To use that, add `--config {}`",
            installed.display()
        );
    }
    result
}

fn for_node(node: &NodeUrl, mut config: Config, ttl: Duration) -> Result<Invitation, Failure> {
    let (_, status) = node.read::<StatusResponse>("/status")?;
    if config.gossip.requires_key()
        && status.gossip.plaintext.as_deref() != Some(PlaintextPolicy::Deny.as_str())
    {
        return Err(Failure::usage(format!(
            "the node still accepts unencrypted gossip, so it admits no machine with a token. \
             Apply the configuration as in {ENCRYPTION_GUIDE}"
        )));
    }

    // The advice to create a key would overwrite the one in use.
    if config.gossip.key_file.is_none() && !status.gossip.keys.is_empty() {
        return Err(Failure::usage(format!(
            "the node uses a gossip key, but {} has no `gossip.key_file`. Specify the node's \
             configuration file with --config",
            source_of(&config)
        )));
    }

    let ip = own_address(node, &status)?;
    if ip.is_loopback() {
        return Err(Failure::usage(format!(
            "other machines cannot reach this node, because its address is {ip}"
        )));
    }

    let mut port = DEFAULT_PORT;
    if let Ok(id) = status.node_id.parse() {
        config.merge_local_node(id);
        if let Some(host) = config.hosts.get(&id) {
            if let Some(problem) = unreachable_api(host) {
                return Err(Failure::usage(problem));
            }
            port = host.http_port;
        }
    }

    token_with_ttl(&config, SocketAddr::new(ip, port), ttl, status.gossip.keys.first())
}

/// Returns the node's IP address. Its status has only the host name, if that is what is configured.
fn own_address(node: &NodeUrl, status: &StatusResponse) -> Result<IpAddr, Failure> {
    let host = &status.network.advertise_host;
    if let Ok(ip) = host.parse() {
        return Ok(ip);
    }

    // The node's own lookup of its name is the last resort, because a cloud's /etc/hosts maps that
    // name to a private address.
    let (_, voters) = node.read::<VotersResponse>("/voters")?;
    let (_, members) = node.read::<MembersResponse>("/members")?;
    if let Some(ip) = address_among_peers(&voters, &members, &status.node_id) {
        return Ok(ip);
    }

    if let Some(me) = members.members.iter().find(|member| member.is_self)
        && let Some(Ok(address)) = me.address.as_deref().map(str::parse::<SocketAddr>)
        && !address.ip().is_unspecified()
    {
        return Ok(address.ip());
    }
    Err(Failure::unavailable(format!("the node does not know its address yet: {host}")))
}

/// Returns the address at which the other nodes reach the node `me`, if that can be inferred.
fn address_among_peers(
    voters: &VotersResponse,
    members: &MembersResponse,
    me: &str,
) -> Option<IpAddr> {
    let mut registered = None;
    let mut others = Vec::new();
    for voter in &voters.voters {
        let Ok(address) = voter.address.parse::<SocketAddr>() else { continue };
        if address.ip().is_unspecified() || is_stream_address(address) {
            continue;
        }
        if voter.node_id == me {
            registered = Some(address.ip());
        } else {
            others.push(address.ip());
        }
    }

    // A sole voter has only the other members to go by, and has registered its own lookup.
    if others.is_empty() {
        registered = None;
        for member in &members.members {
            if !member.is_self
                && member.state() == Some(MemberState::Alive)
                && let Some(Ok(address)) = member.address.as_deref().map(str::parse::<SocketAddr>)
                && !is_stream_address(address)
            {
                others.push(address.ip());
            }
        }
    }

    // A worker has no entry, and the voter that bootstrapped the cluster has registered itself.
    let source = local_addrs::stable_source(*others.first()?);
    if others.into_iter().all(is_tailscale) && source.is_some_and(is_tailscale) {
        return source;
    }
    registered
}

/// Returns a warning if the cluster would ignore an invited machine that its file does not list.
pub fn closed_cluster_warning(file: Option<&Path>) -> Option<String> {
    let config = config::open(file, &Env::from_process()).ok()?.config;
    if config.membership.open {
        return None;
    }
    Some(format!(
        "this cluster admits only the machines under `hosts`. For any other, first add it there or \
         set `membership.open: true`, and apply that as in {CHANGE_GUIDE}"
    ))
}

/// Names the file from which `config` was read.
fn source_of(config: &Config) -> String {
    match &config.path {
        Some(path) => path.display().to_string(),
        None => "the configuration".to_owned(),
    }
}

/// Explains what to change in a cluster whose nodes do not need a key.
fn no_key_error(config: &Config) -> Failure {
    let source = source_of(config);
    let with_token = if config.gossip.key_file.is_some() {
        "remove `gossip.plaintext` from the configuration"
    } else {
        ADD_KEY
    };
    let without_token = if config.membership.open {
        "run `sudo ./ringrift-p2p setup --config FILE --node NAME` on the new machine, with a copy \
         of the configuration"
            .to_owned()
    } else {
        format!(
            "add the new machine under `hosts`, as in `hosts.NAME.address: HOST`, apply that as in \
             {CHANGE_GUIDE}, and run `sudo ./ringrift-p2p setup --config FILE` on it with the same \
             file"
        )
    };
    Failure::usage(format!(
        "according to {source}, this cluster does not require a gossip key, so it admits no \
         machine with a token.\n  \
         To use tokens, {with_token}, as in {ENCRYPTION_GUIDE}.\n  \
         Otherwise, {without_token}"
    ))
}

/// Creates a token with the default lifetime for the node at `addr`.
pub(super) fn token(config: &Config, addr: SocketAddr) -> Result<Invitation, Failure> {
    token_with_ttl(config, addr, MAX_TTL, None)
}

/// Creates a token from the key with the ID `active_key`, or else from the first in the key file.
fn token_with_ttl(
    config: &Config,
    addr: SocketAddr,
    ttl: Duration,
    active_key: Option<&String>,
) -> Result<Invitation, Failure> {
    let file = match &config.gossip.key_file {
        Some(file) if config.gossip.requires_key() => file,
        _ => return Err(no_key_error(config)),
    };
    let text = fs::read_to_string(file).map_err(|error| {
        let hint =
            if error.kind() == ErrorKind::PermissionDenied { "; run this with sudo" } else { "" };
        Failure::usage(format!("cannot read the key file {}: {error}{hint}", file.display()))
    })?;

    let keys = parse_keys(&text);
    let key = match active_key {
        Some(id) => keys.iter().find(|key| key.id().to_string() == *id).ok_or_else(|| {
            Failure::usage(format!(
                "the node uses the key {id}, which {} does not contain: run `ringrift-p2p \
                 reload-keys` first",
                file.display()
            ))
        })?,
        None => keys
            .first()
            .ok_or_else(|| Failure::usage(format!("{} contains no key", file.display())))?,
    };

    let node = match (addr.port(), addr.ip()) {
        (DEFAULT_PORT, IpAddr::V4(ip)) => ip.to_string(),
        (DEFAULT_PORT, IpAddr::V6(ip)) => format!("[{ip}]"),
        _ => addr.to_string(),
    };
    Ok(Invitation { nodes: vec![node], secret: Secret::new(key, SystemTime::now(), ttl) })
}

/// Returns the instructions for the next machine, as the second half of a sentence.
pub(super) fn default_instructions(token: &Invitation) -> String {
    instructions(token, MAX_TTL)
}

/// Like [`default_instructions`], for a token that is valid for `ttl`.
pub fn instructions(token: &Invitation, ttl: Duration) -> String {
    let ttl = if ttl == MAX_TTL { "an hour".to_owned() } else { config::format_duration(ttl) };

    // `echo` is built into the shell, so neither the process list nor sudo's log shows the token.
    let token = shell_quoted(&token.to_string());
    let command = format!("echo {token} | sudo ./ringrift-p2p setup --join -");
    match DropIn::installed() {
        None => format!("copy this binary to it and run this within {ttl}:\n\n    {command}\n"),
        Some(drop_in) => format!(
            "copy this binary and your program to it, and run this within {ttl}:\n\n    \
             {command} {}\n\n\
             Put any other options directly after `--join -`. A witness or a non-voting worker \
             needs\nneither the program nor the rest of that line.\n",
            drop_in.to_arguments()
        ),
    }
}

/// Returns the token for `setup`: the value of `--join`, standard input if that is `-`, or else
/// [`JOIN_VARIABLE`].
///
/// # Errors
/// Exit status 64 if the token is invalid.
pub(super) fn read_token(flag: Option<&str>) -> Result<Option<Invitation>, Failure> {
    let text = match flag {
        Some("-") => {
            if io::stdin().is_terminal() {
                eprint!("Join token: ");
            }
            first_line(io::stdin().lock())
                .map_err(|error| Failure::usage(format!("cannot read the join token: {error}")))?
                .ok_or_else(|| {
                    Failure::usage("--join -: expected a join token on standard input")
                })?
        }
        Some(text) => text.to_owned(),
        None => match env::var_os(JOIN_VARIABLE) {
            // Even an empty value means to join: a failed `$(invite)` must not bootstrap a second
            // cluster.
            Some(text) if text.is_empty() => {
                return Err(Failure::usage(format!("{JOIN_VARIABLE} is set, but empty")));
            }
            Some(text) => text.to_string_lossy().into_owned(),
            None => return Ok(None),
        },
    };
    text.parse().map(Some).map_err(Failure::usage)
}

/// Reads up to the first line that is not blank, and returns it.
fn first_line(input: impl BufRead) -> io::Result<Option<String>> {
    for line in input.take(4_096).lines() {
        let line = line?;
        if !trimmed(&line).is_empty() {
            return Ok(Some(line));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blank_lines_before_a_token_are_skipped() {
        let first_line = |input: &str| first_line(input.as_bytes()).unwrap();
        assert_eq!(first_line("\u{feff}\r\n \na/b\r\nyes\n").as_deref(), Some("a/b"));
        assert_eq!(first_line("\n\n"), None);
    }
}
