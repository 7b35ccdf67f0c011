//! `run --shadow`: runs a node alongside the Python orchestrator that it will replace. A shadow node
//! never leads and runs no hooks.

use clap::Args;
use ringrift_wire::NodeId;

use crate::config::{Config, HostPriority};
use crate::exit::Failure;
use crate::peer::dial::Proxy;
use crate::peer::endpoint::Endpoint;

/// The arguments that make a node a shadow.
#[derive(Clone, Debug, Default, Args)]
pub struct ShadowArgs {
    /// Run alongside the Python p2p_orchestrator at this URL and compare results, without ever
    /// leading
    ///
    /// Every second, the node compares its leader_id, alive_peers and voters_alive with the
    /// orchestrator's /status. Differences appear under `shadow` in its own /status and in the
    /// metric ringrift_p2p_shadow_disagreement. Every ten seconds, it queries the orchestrators of
    /// all voters and warns if they report more than one leader.
    ///
    /// A shadow voter votes, but never leads or runs hooks. With the hidden option --port
    /// PORT, all nodes use that port for gossip and HTTP regardless of the configuration, so start
    /// all shadows with the same port.
    #[arg(long, value_name = "URL", conflicts_with = "join")]
    pub shadow: Option<String>,
}

impl ShadowArgs {
    /// Returns the startup warning for a shadow node, or `None` for a regular node.
    pub(crate) fn warning(&self) -> Option<String> {
        let url = self.shadow.as_ref()?;
        Some(format!("this node is shadowing {url}: it never leads and runs no hooks"))
    }

    /// Adapts `config` for a shadow node, and returns the endpoints of the orchestrators: first
    /// the one given with `--shadow`, then those of the other voters. Returns `None` for a regular
    /// node.
    ///
    /// # Errors
    /// Exit status 64 if the URL is invalid.
    pub(crate) fn apply(
        &self,
        config: &mut Config,
        me: NodeId,
        port: Option<u16>,
        proxy: Option<&Proxy>,
    ) -> Result<Option<Vec<Endpoint>>, Failure> {
        let Some(url) = &self.shadow else { return Ok(None) };

        let mut urls = vec![url.clone()];
        for id in &config.voters {
            if *id != me
                && let Some(host) = config.hosts.get(id)
            {
                urls.push(host.address.with_port(host.http_port));
            }
        }
        let endpoints = Endpoint::parse_all(&urls, proxy)
            .map_err(|error| Failure::usage(format!("--shadow: {error}")))?;

        if let Some(host) = config.hosts.get_mut(&me) {
            host.priority = HostPriority::Never;
        }
        if let Some(port) = port {
            for host in config.hosts.values_mut() {
                host.port = port;
                host.http_port = port;
            }
        }

        config.hooks.on_gain = None;
        config.hooks.on_lose = None;
        config.hooks.on_leader_change = None;
        config.health = None;
        config.virtual_ip = None;
        Ok(Some(endpoints))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::parse;

    #[test]
    fn shadow_never_leads_and_runs_no_hooks() {
        let text = "voters: [a, b]\nhooks: {on_gain: [/x], on_lose: [/x], on_leader_change: [/x]}\nhosts:\n  \
                    a: {address: 10.0.0.1, priority: 1}\n  b: {address: 10.0.0.2, priority: 2}\n";
        let config = parse(text).unwrap().config;
        let me = "a".parse().unwrap();
        let mut shadow = config.clone();
        assert!(ShadowArgs::default().apply(&mut shadow, me, Some(9), None).unwrap().is_none());
        assert_eq!(shadow, config);
        let args = ShadowArgs { shadow: Some("localhost".to_owned()) };
        let endpoints = args.apply(&mut shadow, me, Some(9), None).unwrap().unwrap();
        let urls: Vec<_> = endpoints.iter().map(|endpoint| endpoint.url.as_str()).collect();
        assert_eq!(urls, ["http://localhost:8770", "http://10.0.0.2:8770"]);
        assert_eq!(shadow.hosts[&me].priority, HostPriority::Never);
        let other = &shadow.hosts[&"b".parse().unwrap()];
        assert_eq!((other.priority, other.port, other.http_port), (HostPriority::Order(2), 9, 9));
        let hooks = shadow.hooks;
        assert_eq!((hooks.on_gain, hooks.on_lose, hooks.on_leader_change), (None, None, None));
    }
}
