//! `run --join`: starts a node without a configuration file, by fetching the cluster's
//! configuration from a running node.

use core::time::Duration;
use ringrift_client::api::StatusResponse;
use serde_json::{Map, Value, json};
use std::env;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;
use tracing::{info, warn};

use crate::config::{self, Env, LoadedConfig, token};
use crate::exit::Failure;
use crate::net::encryption::keyring::Keyring;
use crate::node_client::block_on;
use crate::peer::dial::Proxy;
use crate::peer::endpoint::Endpoint;
use crate::store::text_file;

const CACHE_FILE: &str = "joined.yaml";

/// How long to wait for the first response. The service manager considers a start failed after 30
/// s.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);

/// Replaces [`JOIN_TIMEOUT`] if the configuration from an earlier join is cached.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(2);

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// How a node reaches its cluster.
#[derive(Clone, Debug)]
pub struct JoinSettings {
    /// The nodes to fetch the configuration from. If there are none, it is read from a file.
    pub nodes: Vec<String>,
    pub key_file: Option<PathBuf>,
    pub proxy: Option<String>,
}

impl JoinSettings {
    /// Returns the proxy for connections to other nodes. `saved` is the proxy saved by `setup`.
    ///
    /// # Errors
    /// Exit status 64 if the proxy URL is invalid.
    pub fn proxy(&self, saved: Option<&str>) -> Result<Option<Proxy>, Failure> {
        let no_proxy = first_variable(["NO_PROXY", "no_proxy"]).unwrap_or_default();
        let proxy = if let Some(url) = self.proxy.as_deref().or(saved) {
            Proxy::new(url, &no_proxy).map_err(Failure::usage)?
        } else if let Some(url) = first_variable(["ALL_PROXY", "all_proxy"]) {
            Proxy::new(&url, &no_proxy).map_err(Failure::usage)?.inherited()
        } else {
            return Ok(None);
        };
        Ok(Some(proxy))
    }

    /// Reads the configuration file, or fetches the configuration from the nodes given with
    /// `--join`.
    ///
    /// # Errors
    /// Exit status 64 if the file is missing or invalid, and 69 if no node responds or the cluster
    /// does not admit this node.
    pub fn config(
        &self,
        config_flag: Option<&Path>,
        node: Option<&str>,
        data_dir: Option<&Path>,
        env: &Env,
    ) -> Result<LoadedConfig, Failure> {
        if self.nodes.is_empty() {
            return Ok(config::open_for(config_flag, node, env)?);
        }

        let name = node.or(env.node.as_deref()).ok_or_else(|| {
            Failure::usage("--join: name this node with `--node NAME` or RINGRIFT_NODE_ID")
        })?;
        let endpoints = self.endpoints(env)?;

        let cache = cache_path(name, data_dir, env);
        let cached = cache.as_deref().and_then(|path| self.read_cache(path));

        let timeout = if cached.is_some() { REJOIN_TIMEOUT } else { JOIN_TIMEOUT };
        let fetched = block_on(fetch_first(&endpoints, Instant::now() + timeout))?;
        let status = match (fetched, cached) {
            (Ok(response), _) => response,
            (Err(error), Some(cached)) => {
                info!(error, "using the configuration cached from the last join");
                return Ok(cached);
            }
            (Err(error), None) => return Err(unavailable(error)),
        };

        let is_listed = status.node_id == name || status.all_peers.contains_key(name);
        if !status.admits_others && !is_listed {
            return Err(unavailable(format!(
                "the cluster does not admit a node named `{name}`: add it under `hosts` in the \
                 cluster's configuration, set `membership.open: true` there, or use a gossip key"
            )));
        }

        let text = config_from_status(&status).to_string();
        let loaded = self
            .parse(&text)
            .map_err(|error| unavailable(format!("{}: {error}", status.node_id)))?;
        if let Some(path) = cache
            && let Err(error) = write_cache(&path, &text)
        {
            warn!(%error, "cannot cache the configuration; a restart will need a reachable node");
        }
        info!(from = status.node_id, "fetched the configuration from another node");
        Ok(loaded)
    }

    /// Returns the nodes to join through, with the credentials to present to them.
    fn endpoints(&self, env: &Env) -> Result<Vec<Endpoint>, Failure> {
        let endpoints = Endpoint::parse_all(&self.nodes, self.proxy(None)?.as_ref())
            .map_err(|error| Failure::usage(format!("--join: {error}")))?;
        let token = token::find_read_token(env).map_err(Failure::usage)?;
        let key = match &self.key_file {
            Some(file) => {
                let keyring =
                    Keyring::read(file).map_err(|error| Failure::usage(error.to_string()))?;
                Some(keyring.first().clone())
            }
            None => None,
        };

        Ok(endpoints
            .into_iter()
            .map(|endpoint| endpoint.with_key(key.clone()).with_token(token.clone()))
            .collect())
    }

    fn read_cache(&self, path: &Path) -> Option<LoadedConfig> {
        let text = fs::read_to_string(path).ok()?;
        self.parse(&text).ok()
    }

    /// Parses a fetched configuration, and adds this node's key file to it.
    fn parse(&self, text: &str) -> Result<LoadedConfig, String> {
        let mut text: Value = serde_json::from_str(text).map_err(|error| error.to_string())?;
        if let Some(file) = &self.key_file {
            // A configuration accepts only an absolute path.
            let file = std::path::absolute(file).map_err(|error| format!("--key-file: {error}"))?;
            let file = file.to_str().ok_or("--key-file: the path is not valid UTF-8")?;
            text["gossip"] = json!({ "key_file": file });
        }
        config::parse(&text.to_string()).map_err(|error| error.to_string())
    }
}

/// Returns the value of the first of these environment variables that is set and not empty.
fn first_variable(names: [&str; 2]) -> Option<String> {
    names.into_iter().find_map(|name| env::var(name).ok().filter(|text| !text.is_empty()))
}

fn unavailable(error: String) -> Failure {
    Failure::unavailable(format!("--join: {error}"))
}

fn cache_path(name: &str, data_dir: Option<&Path>, env: &Env) -> Option<PathBuf> {
    let dir = config::data_dir(data_dir, None, name.parse().ok()?, env)?;
    Some(dir.join(CACHE_FILE))
}

/// Caches the configuration next to the vote store, so that this node can restart even if no other
/// node is up, as after a power failure.
fn write_cache(path: &Path, text: &str) -> io::Result<()> {
    let dir = path.parent().unwrap_or(path);
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    text_file::write(dir, CACHE_FILE, text)
}

/// Polls the endpoints in turn until one returns its status or `deadline` passes.
async fn fetch_first(endpoints: &[Endpoint], deadline: Instant) -> Result<StatusResponse, String> {
    loop {
        let mut errors = Vec::new();
        for endpoint in endpoints {
            match fetch(endpoint).await {
                Ok(status) => return Ok(status),
                Err(error) => errors.push(format!("{}: {error}", endpoint.url)),
            }
        }

        if Instant::now() >= deadline {
            return Err(format!("no node responded: {}", errors.join("; ")));
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn fetch(endpoint: &Endpoint) -> Result<StatusResponse, String> {
    let body = endpoint.status().await?;
    serde_json::from_slice(&body).map_err(|error| format!("not a ringrift-p2p node: {error}"))
}

/// Reconstructs the cluster's configuration from a node's status.
fn config_from_status(status: &StatusResponse) -> Value {
    let mut hosts = Map::new();
    for id in &status.voter_node_ids {
        let (host, port) = if *id == status.node_id {
            (&status.network.advertise_host, status.network.advertise_port)
        } else if let Some(peer) = status.all_peers.get(id) {
            (&peer.host, peer.port)
        } else {
            (id, status.network.advertise_port)
        };
        hosts.insert(id.clone(), json!({ "address": host, "port": port }));
    }

    // JSON is valid YAML, so the result is parsed and validated like a configuration file.
    json!({
        "cluster": status.cluster,
        "voters": status.voter_node_ids,
        "election": { "lease_memory": status.lease_memory },
        "membership": { "open": true },
        "allow_public_plaintext": status.allow_public_plaintext == Some(true),
        "hosts": hosts,
        // Otherwise clients could bypass the cluster's restrictions by connecting to this node.
        "http": status.http,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joined_node_allows_public_plaintext_only_if_its_cluster_may() {
        for is_allowed in [false, true] {
            let status = StatusResponse {
                allow_public_plaintext: Some(is_allowed),
                ..StatusResponse::default()
            };
            assert_eq!(config_from_status(&status)["allow_public_plaintext"], is_allowed);
        }
    }

    #[test]
    fn key_file_is_relative_to_the_working_directory() {
        let join = JoinSettings { nodes: Vec::new(), key_file: Some("keys".into()), proxy: None };
        let config = join.parse(r#"{"voters": ["a"]}"#).unwrap().config;
        assert_eq!(config.gossip.key_file, Some(env::current_dir().unwrap().join("keys")));
    }
}
