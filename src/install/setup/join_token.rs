//! Creates and reads the tokens with which a machine joins a cluster.

use core::net::{IpAddr, SocketAddr};
use core::time::Duration;
use ringrift_client::api::StatusResponse;
use std::io::{self, BufRead, ErrorKind, IsTerminal as _};
use std::path::Path;
use std::time::SystemTime;
use std::{env, fs};

use super::work::DropIn;
use crate::config::scalar::trimmed;
use crate::config::{self, Config, DEFAULT_PORT, Env};
use crate::exit::Failure;
use crate::node_client::target::local;
use crate::peer::invitation::{Invitation, MAX_TTL, Secret, parse_keys};
use crate::startup::preflight::unreachable_api;

/// The environment variable from which `setup` reads a join token.
const JOIN_VARIABLE: &str = "RINGRIFT_JOIN_TOKEN";

/// Creates a token with the default lifetime for the node running on this machine.
pub(super) fn local_token(file: Option<&Path>) -> Result<Invitation, Failure> {
    for_local_node(file, MAX_TTL)
}

/// Creates a token for the node running on this machine.
pub fn for_local_node(file: Option<&Path>, ttl: Duration) -> Result<Invitation, Failure> {
    let mut config = config::open(file, &Env::from_process())?.config;
    let (_, status) = local(file)?.read::<StatusResponse>("/status")?;
    let host = &status.network.advertise_host;
    let ip: IpAddr = host.parse().map_err(|_| {
        Failure::unavailable(format!("the node does not know its address yet: {host}"))
    })?;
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
        _ => {
            let message = "gossip in this cluster is not encrypted, so a token cannot restrict who \
                joins. Copy the configuration file to the new machine, or first give all nodes a key \
                from `ringrift-p2p keygen`";
            return Err(Failure::usage(message));
        }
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
    let ttl = if ttl == MAX_TTL {
        "an hour".to_owned()
    } else {
        humantime::format_duration(ttl).to_string()
    };

    let command = format!("sudo ./ringrift-p2p setup --join {token}");
    match DropIn::installed() {
        None => format!("copy this binary to it and run this within {ttl}:\n\n    {command}\n"),
        Some(drop_in) => format!(
            "copy this binary and your program to it, and run this within {ttl}:\n\n    \
             {command} {}\n\n\
             Put any other options directly after the token. A witness or a non-voting worker \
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
