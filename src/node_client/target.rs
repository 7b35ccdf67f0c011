//! Finds the node that a command talks to: the local node by default, or one given by name or
//! address.

use core::net::SocketAddr;
use core::time::Duration;
use ringrift_client::api::StatusResponse;
use std::net::TcpStream;
use std::path::Path;

use super::NodeUrl;
use super::foreign_file::unless_redirected;
use crate::config::identity::{identify, or_host_name};
use crate::config::local_addrs::machine_has;
use crate::config::{
    self, Address, Config, DEFAULT_PORT, Env, LoadedConfig, SEARCH_PATHS, recorded_port,
};
use crate::exit::Failure;

/// A node, as the user has selected it. The default is the node on this machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct Target<'a> {
    /// The node's name or address.
    pub node: Option<&'a str>,
    pub url: Option<&'a str>,
    /// The configuration file in which to look up addresses.
    pub config: Option<&'a Path>,
}

impl Target<'_> {
    /// Resolves the HTTP address of the selected node.
    ///
    /// # Errors
    /// Exit status 64 if no node has that name, if the URL or the configuration is invalid, or if
    /// another user's file in the working directory would change the address.
    pub fn find(&self) -> Result<NodeUrl, Failure> {
        match (self.url, self.node) {
            (Some(url), _) => NodeUrl::from_arg(url),
            (None, None) => local(self.config),
            (None, Some(node)) => match self.name() {
                Some(name) => unless_redirected(self.config, |env| self.find_by_name(name, env)),
                None => NodeUrl::from_arg(node),
            },
        }
    }

    /// Returns the value of `--node`, unless it is an address rather than a name.
    pub fn name(&self) -> Option<&str> {
        self.node.filter(|node| !node.contains(':') && node.parse::<core::net::IpAddr>().is_err())
    }

    /// Returns the local node that belongs to the same cluster as the named node.
    pub fn local(&self) -> Result<NodeUrl, Failure> {
        local_in_cluster_of(self.name(), self.config)
    }

    fn find_by_name(&self, name: &str, env: &Env) -> Result<NodeUrl, Failure> {
        let local_node = listener_on(find_local_port(Some(name), self.config, env)?);
        let config =
            config::open_for(self.config, Some(name), env).ok().map(|loaded| loaded.config);
        let configured = config.as_ref().and_then(|config| address_in(config, name));

        // A file that was named explicitly takes precedence, unless `setup` has left the address out.
        let is_left_out =
            configured.is_none() && config.as_ref().is_some_and(|config| config.local.is_some());
        let local_status = if self.config.is_none() || is_left_out {
            local_node.read::<StatusResponse>("/status").ok().map(|(_, status)| status)
        } else {
            None
        };

        // Prefer the running node's view, because the file may predate an address change.
        if let Some(status) = &local_status {
            if status.node_id == name {
                return Ok(local_node);
            }
            if let Some(peer) = status.all_peers.get(name)
                && !peer.host.is_empty()
            {
                let host = match peer.host.parse() {
                    Ok(ip) => Address::Ip(ip),
                    Err(_) => Address::Name(peer.host.clone()),
                };
                return NodeUrl::from_arg(&host.with_port(peer.port));
            }
        }

        if let Some(addr) = configured {
            return NodeUrl::from_arg(&addr);
        }
        if is_left_out && local_status.is_none() {
            return Err(Failure::usage(format!(
                "the configuration has no address for {name}, and the node on this machine is not \
                 running: use --url"
            )));
        }
        Err(unknown_node(name, config.as_ref(), local_status.as_ref()))
    }
}

/// Returns an error that lists the nodes that the configuration and the local node know.
fn unknown_node(name: &str, config: Option<&Config>, status: Option<&StatusResponse>) -> Failure {
    let mut names = Vec::new();
    if let Some(config) = config {
        names.extend(config.hosts.keys().map(ToString::to_string));
    }
    if let Some(status) = status {
        names.extend(status.all_peers.keys().cloned());
    }
    names.sort_unstable();
    names.dedup();

    let hint = match names.as_slice() {
        [] => "this user can read no configuration file, and no node is running on this machine: \
               use --url, or sudo if the file is private"
            .to_owned(),
        names => format!("known nodes: {}", names.join(", ")),
    };
    Failure::usage(format!("unknown node {name}; {hint}"))
}

/// Returns the address of the node on this machine, using its configured port if there is one.
///
/// # Errors
/// Exit status 64 if `file` is given and cannot be loaded, or if another user's file in the working
/// directory would change the port.
pub fn local(file: Option<&Path>) -> Result<NodeUrl, Failure> {
    local_in_cluster_of(None, file)
}

fn local_in_cluster_of(node: Option<&str>, file: Option<&Path>) -> Result<NodeUrl, Failure> {
    unless_redirected(file, |env| find_local_port(node, file, env)).map(listener_on)
}

fn find_local_port(node: Option<&str>, file: Option<&Path>, env: &Env) -> Result<u16, Failure> {
    let installed = Path::new(SEARCH_PATHS[1]);
    let hidden_port = || match config::read(installed) {
        Ok(_) => DEFAULT_PORT,
        Err(_) => recorded_port::load(installed),
    };

    match config::open_for(file, node, env) {
        Ok(LoadedConfig { config, .. }) => {
            // Like a readable one, a private file beats another that does not list this machine.
            let is_stray = file.is_none()
                && env.config.is_none()
                && identify(node, env, &config, machine_has).is_err();
            let hidden = Some(hidden_port()).filter(|port| is_stray && *port != DEFAULT_PORT);
            Ok(hidden.or_else(|| local_port(&config, env)).unwrap_or(DEFAULT_PORT))
        }
        Err(error) if file.is_some() => Err(error.into()),
        Err(_) => Ok(hidden_port()),
    }
}

fn listener_on(port: u16) -> NodeUrl {
    // Under `ringrift-p2p cluster` the first voter may be down, so use the first one that listens.
    for last_octet in 1..=9 {
        let addr = SocketAddr::from(([127, 0, 0, last_octet], port));
        if TcpStream::connect_timeout(&addr, Duration::from_millis(100)).is_ok() {
            return NodeUrl::local(last_octet, port);
        }
    }
    NodeUrl::local(1, port)
}

/// Returns the HTTP port of this machine's node. If the machine cannot be identified, returns the
/// port that all hosts share, if any.
fn local_port(config: &Config, env: &Env) -> Option<u16> {
    if let Ok(me) = or_host_name(identify(None, env, config, machine_has), env, config) {
        let mut config = config.clone();
        config.merge_local_node(me);
        // A node that the file does not list uses the default port.
        return config.hosts.get(&me).map(|host| host.http_port);
    }

    let mut ports = config.hosts.values().map(|host| host.http_port);
    let first = ports.next()?;
    ports.all(|port| port == first).then_some(first)
}

/// Returns the HTTP address of a configured host.
fn address_in(config: &Config, name: &str) -> Option<String> {
    let id = name.parse().ok()?;
    Some(config.address_of(id)?.with_port(config.hosts.get(&id)?.http_port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_resolves_from_configuration() {
        let config = config::parse(
            "voters: [a, b, c]\nhosts:\n  a: {address: 10.0.0.1}\n  b: {address: 'fd7a::2', port: 9}\n  c: {address: c.example}\n",
        );
        let config = config.unwrap().config;
        let addresses = ["a", "b", "c", "d"].map(|name| address_in(&config, name));
        let addresses = addresses.each_ref().map(Option::as_deref);
        assert_eq!(
            addresses,
            [Some("10.0.0.1:8770"), Some("[fd7a::2]:9"), Some("c.example:8770"), None]
        );
    }

    #[test]
    fn local_node_uses_its_configured_port() {
        let port = |text: &str, name: Option<&str>| {
            let env = Env { node: name.map(ToOwned::to_owned), ..Env::default() };
            local_port(&config::parse(text).unwrap().config, &env)
        };
        let shared_port = "http: {port: 9000}\nvoters: [a]\nhosts:\n  a: {address: 198.51.100.1}\n";
        assert_eq!(port(shared_port, None), Some(9_000));
        let different_ports = "voters: [a, b]\nhosts:\n  a: {address: 198.51.100.1}\n  b: {address: 198.51.100.2, port: 9}\n";
        assert_eq!(
            (port(different_ports, None), port(different_ports, Some("b"))),
            (None, Some(9))
        );
    }

    #[test]
    fn address_is_accepted_as_node_name() {
        for typed in ["10.0.0.2", "10.0.0.2:8770", "http://10.0.0.2"] {
            let target = Target { node: Some(typed), ..Target::default() };
            assert_eq!(target.find().unwrap().authority(), "10.0.0.2:8770", "{typed}");
        }
    }
}
